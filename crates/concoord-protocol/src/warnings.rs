//! Warnings for the caller of a hosted method. They need cluster version 4.
//!
//! They precede the encoding of the result or the exception: a tag that no value has, and a text with a line
//! for each warning. So they are stored with the reply, and a repeated call gets them, too. A server
//! removes them for clients of earlier versions.

use bytes::Bytes;
use minicbor::Decoder;

use crate::call::Outcome;
use crate::limits::RESULT_BYTES_MAX;
use crate::value::{SizeLimit, ValueWriter, zones};

/// The encoding of the tag 0x63630009.
const TAG: &[u8] = b"\xdacc\x00\x09";

/// The encoding of an outcome, in its two parts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Warned<'a> {
    /// A line for each warning. It is empty if there is none.
    pub warnings: &'a str,
    /// The result or the exception.
    pub value: &'a [u8],
}

impl<'a> Warned<'a> {
    /// Splits the bytes of an outcome.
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
    /// Adds warnings, unless this is a refusal or would become too large.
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

    /// Removes what only Python clients from version 4 on read: warnings, and the names of time zones.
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
