//! Attaches warnings for the caller to the reply of a hosted method.
//!
//! The warnings are put in front of the encoded result or exception. They consist of a CBOR tag
//! that no value uses, and a text with one line for each warning. So the warnings are stored with
//! the reply, and a client that repeats the call gets them again.

use bytes::Bytes;
use minicbor::Decoder;

use crate::call::Outcome;
use crate::limits::RESULT_BYTES_MAX;
use crate::value::{SizeLimit, ValueWriter, zones};

/// The bytes that announce warnings at the start of a reply: the CBOR tag 0x63630009.
const TAG: &[u8] = b"\xdacc\x00\x09";

/// The bytes of a reply, split into the warnings and the value that follows them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Warned<'a> {
    /// The warnings, one on each line. Empty if the reply has no warnings.
    pub warnings: &'a str,
    /// The encoded result or exception.
    pub value: &'a [u8],
}

impl<'a> Warned<'a> {
    /// Splits the bytes of a result or exception into the warnings, if there are any, and the
    /// value.
    #[must_use]
    pub fn split(encoded: &'a [u8]) -> Self {
        Self::after_tag(encoded).unwrap_or(Self { warnings: "", value: encoded })
    }

    fn after_tag(encoded: &'a [u8]) -> Option<Self> {
        let rest = encoded.strip_prefix(TAG)?;
        let mut from = Decoder::new(rest);
        let warnings = from.str().ok()?;
        Some(Self { warnings, value: rest.get(from.position()..)? })
    }
}

impl Outcome {
    /// Puts warnings in front of the result or exception. Does nothing if the call was refused, or
    /// if the warnings would make the reply exceed its size limit.
    pub fn add_warnings(&mut self, warnings: &[String]) {
        let (Self::Returned(encoded) | Self::Raised(encoded)) = self else { return };
        if warnings.is_empty() {
            return;
        }
        let mut to = ValueWriter::new(SizeLimit::of(RESULT_BYTES_MAX));
        to.encoded(TAG);
        to.str(&warnings.join("\n"));
        to.encoded(encoded);
        if let Ok(warned) = to.finish() {
            *encoded = warned;
        }
    }

    /// Removes and returns the warnings.
    pub fn take_warnings(&mut self) -> Vec<String> {
        let (Self::Returned(encoded) | Self::Raised(encoded)) = self else { return Vec::new() };
        let Warned { warnings, value } = Warned::split(encoded);
        let warnings = warnings.lines().map(str::to_owned).collect();
        if value.len() < encoded.len() {
            *encoded = Bytes::slice_ref(encoded, value);
        }
        warnings
    }

    /// Removes the warnings and the names of time zones from a reply. Only Python clients understand them.
    pub fn make_plain(&mut self) {
        self.take_warnings();
        if let Self::Returned(encoded) | Self::Raised(encoded) = self {
            zones::remove(encoded);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::value::Value;

    fn returned(value: &Value) -> Outcome {
        Outcome::Returned(value.encode().unwrap())
    }

    #[test]
    fn warnings_come_off_as_they_were_added() {
        let warnings = ["one".to_owned(), "two".to_owned()];
        let mut outcome = returned(&Value::Int(7));
        outcome.add_warnings(&warnings);
        assert_eq!(outcome.take_warnings(), warnings);
        assert_eq!(outcome, returned(&Value::Int(7)));
        assert!(outcome.take_warnings().is_empty());
    }

    #[test]
    fn plain_outcome_has_no_warning_and_no_zone() {
        let mut outcome = returned(&Value::DateTime("2027-01-31T10:00:00+00:00[UTC]".into()));
        outcome.add_warnings(&["one".to_owned()]);
        outcome.make_plain();
        assert_eq!(outcome, returned(&Value::DateTime("2027-01-31T10:00:00+00:00".into())));
    }

    #[test]
    fn largest_result_gets_no_warning() {
        let largest = returned(&Value::Bytes(vec![0; RESULT_BYTES_MAX - 5]));
        let mut outcome = largest.clone();
        outcome.add_warnings(&["one".to_owned()]);
        assert_eq!(outcome, largest);
    }
}
