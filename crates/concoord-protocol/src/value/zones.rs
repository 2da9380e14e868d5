//! The names of time zones, which follow a `datetime` as in RFC 9557:
//! `2027-03-27T12:00:00+01:00[Europe/Berlin]`.
//!
//! Only Python reads them, and only from version 4 on. Whatever passes a value to another reader removes
//! them first. The offset stays, and with it the moment.

use bytes::Bytes;
use minicbor::Decoder;
use minicbor::data::Type;
use minicbor::decode::Error;

use super::{SizeLimit, ValueWriter, tag};
use crate::call::Call;
use crate::operation::Operation;

/// The encoding of [`tag::DATE_TIME`].
const DATE_TIME_BYTE: u8 = 0xc0;

/// What the byte strings of an encoding are.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ByteStrings {
    Data,
    /// The arguments of the calls of a transaction.
    Encodings,
}

/// Returns the text of a `datetime` without the name of its zone.
#[must_use]
pub fn without_name(text: &str) -> &str {
    match text.split_once('[') {
        Some((moment, _)) if text.ends_with(']') => moment,
        _ => text,
    }
}

/// A quick test: returns false only if the encoding has no name.
#[must_use]
pub fn may_have_names(encoded: &[u8]) -> bool {
    encoded.contains(&DATE_TIME_BYTE) && encoded.contains(&b']')
}

/// Removes all names from a value or from arguments. Returns `None` if there is none, or if the encoding
/// is invalid.
#[must_use]
pub fn removed(encoded: &[u8]) -> Option<Bytes> {
    rewrite(encoded, ByteStrings::Data).ok()?
}

/// Removes all names from these bytes.
pub fn remove(encoded: &mut Bytes) {
    if let Some(plain) = removed(encoded) {
        *encoded = plain;
    }
}

/// As [`removed`], for the arguments of a call, or those of the calls of a transaction.
pub(crate) fn removed_from_arguments(call: &Call) -> Option<Bytes> {
    let is_transaction = call.method == Operation::Transaction.method();
    let strings = if is_transaction { ByteStrings::Encodings } else { ByteStrings::Data };
    rewrite(&call.arguments, strings).ok()?
}

/// All lengths are definite, and count items. So a text can be replaced without regard to what contains it.
fn rewrite(encoded: &[u8], strings: ByteStrings) -> Result<Option<Bytes>, Error> {
    if !may_have_names(encoded) {
        return Ok(None);
    }
    let mut from = Decoder::new(encoded);
    let mut to = ValueWriter::new(SizeLimit::NONE);
    let mut copied = 0;
    let mut follows_tag = false;
    while from.position() < encoded.len() {
        let before = encoded.get(copied..from.position()).unwrap_or_default();
        let kind = from.datatype()?;
        let is_date_time = std::mem::take(&mut follows_tag);
        if kind == Type::Tag {
            follows_tag = from.tag()?.as_u64() == tag::DATE_TIME;
        } else if kind == Type::Array {
            from.array()?;
        } else if kind == Type::Map {
            from.map()?;
        } else if kind == Type::String && is_date_time {
            let text = from.str()?;
            if without_name(text) != text {
                to.encoded(before);
                to.str(without_name(text));
                copied = from.position();
            }
        } else if kind == Type::Bytes && strings == ByteStrings::Encodings {
            if let Some(plain) = removed(from.bytes()?) {
                to.encoded(before);
                to.bytes(&plain);
                copied = from.position();
            }
        } else {
            from.skip()?;
        }
    }
    if copied == 0 {
        return Ok(None);
    }
    to.encoded(encoded.get(copied..).unwrap_or_default());
    Ok(Some(to.into_bytes()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::call::ObjectName;
    use crate::transaction;
    use crate::value::{Arguments, Value};

    const PLAIN: &str = "2027-03-27T12:00:00+01:00";
    const ZONED: &str = "2027-03-27T12:00:00+01:00[Europe/Berlin]";

    /// Returns arguments with this time, and with data that only looks like a time with a zone.
    fn arguments(time: &str) -> Bytes {
        let time = Value::DateTime(time.into());
        let opaque = Value::DateTime(ZONED.into()).encode().unwrap().to_vec();
        let nested = Value::Map(vec![(time.clone(), Value::Tuple(vec![time.clone()]))]);
        let positional = vec![time, ZONED.into(), Value::Bytes(opaque), nested, Value::Float(1.5)];
        Arguments { positional, keyword: Vec::new() }.encode().unwrap()
    }

    #[test]
    fn only_the_names_of_zones_are_removed() {
        assert_eq!(removed(&arguments(ZONED)), Some(arguments(PLAIN)));
        assert_eq!(removed(&arguments(PLAIN)), None);
    }

    #[test]
    fn calls_of_a_transaction_lose_their_zones() {
        let call_with = |time: &str| {
            let inner =
                transaction::argument(&ObjectName::default(), "put", &arguments(time), None);
            let outer = Arguments { positional: vec![inner], keyword: Vec::new() };
            let method = Operation::Transaction.method().into();
            Call { method, arguments: outer.encode().unwrap(), ..Call::default() }
        };
        assert_eq!(call_with(ZONED).before_version_4(), Some(call_with(PLAIN)));
    }

    #[test]
    fn cut_encoding_causes_no_panic() {
        let whole = arguments(ZONED);
        for end in 0..whole.len() {
            assert!(removed(&whole[..end]).is_none_or(|plain| plain.len() < end));
        }
    }
}
