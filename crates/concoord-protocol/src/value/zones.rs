//! Removes the names of time zones from encoded values. A name follows the text of a `datetime` in
//! brackets, as in RFC 9557: `2027-03-27T12:00:00+01:00[Europe/Berlin]`.
//!
//! Only Python code understands these names, so they must be removed before a value goes to any other
//! receiver. The UTC offset is kept, so the value still means the same moment.

use bytes::Bytes;
use minicbor::Decoder;
use minicbor::data::Type;
use minicbor::decode::Error;

use super::{SizeLimit, ValueWriter, tag};

/// The byte that encodes [`tag::DATE_TIME`] in CBOR.
const DATE_TIME_BYTE: u8 = 0xc0;

/// Returns the text of a `datetime` without the name of its zone.
#[must_use]
pub fn without_name(text: &str) -> &str {
    match text.split_once('[') {
        Some((moment, _)) if text.ends_with(']') => moment,
        _ => text,
    }
}

/// A quick test of whether an encoded value may contain the name of a time zone. If the result is
/// false, the value certainly contains none.
#[must_use]
pub fn may_have_names(encoded: &[u8]) -> bool {
    encoded.contains(&DATE_TIME_BYTE) && encoded.contains(&b']')
}

/// Returns a copy of an encoded value, or of encoded arguments, without the names of time zones.
/// Returns `None` if there is no name to remove, or if the encoding is invalid.
#[must_use]
pub fn removed(encoded: &[u8]) -> Option<Bytes> {
    rewrite(encoded).ok()?
}

/// Removes the names of time zones from an encoded value, in place.
pub fn remove(encoded: &mut Bytes) {
    if let Some(plain) = removed(encoded) {
        *encoded = plain;
    }
}

/// Copies an encoded value, and leaves out the names of time zones. Returns `None` if it has none.
///
/// In CBOR, the length of an array or map counts items, not bytes. So a text can be shortened
/// without updating the containers around it.
fn rewrite(encoded: &[u8]) -> Result<Option<Bytes>, Error> {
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
    use crate::value::{Arguments, Value};

    const PLAIN: &str = "2027-03-27T12:00:00+01:00";
    const ZONED: &str = "2027-03-27T12:00:00+01:00[Europe/Berlin]";

    /// Returns encoded arguments that contain `time` in several places. They also contain a string
    /// and a byte string that only look like a `datetime` with a zone, and must not be changed.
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
    fn cut_encoding_causes_no_panic() {
        let whole = arguments(ZONED);
        for end in 0..whole.len() {
            assert!(removed(&whole[..end]).is_none_or(|plain| plain.len() < end));
        }
    }
}
