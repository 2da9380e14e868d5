//! Shortens encoded values for the history, and decodes what is left.
//!
//! Shortening copies the first items, and so takes the same time for any size. The lengths of
//! collections stay as they were. So the result is no valid value, and the decoder completes it.

use minicbor::Decoder;
use minicbor::data::Type;

use super::{Arguments, Instance, InstanceKind, Value, tag};

/// Longer values are shortened to about this many bytes.
pub const KEPT_BYTES_MAX: usize = 512;

/// Stands for the missing rest of a string or a collection.
pub const OMISSION: &str = "…";

/// Each string in a long value keeps at most this many bytes. Their length then fits into one byte.
const STRING_BYTES_MAX: usize = 200;

/// Deeper collections are decoded only if they are complete.
const DEPTH_MAX: usize = 16;

/// The major types of CBOR that matter here.
const BYTES: u8 = 2;
const TEXT: u8 = 3;
const TAG: u8 = 6;

/// Replaces the contents of `to` by the beginning of an encoded value.
pub(crate) fn shorten(mut from: &[u8], to: &mut Vec<u8>) {
    to.clear();
    let mut is_tagged = false;
    while to.len() < KEPT_BYTES_MAX
        && let Some((major, head, content)) = take_item(&mut from)
    {
        match content.split_at_checked(STRING_BYTES_MAX).filter(|(_, rest)| !rest.is_empty()) {
            None => [head, content].iter().for_each(|bytes| to.extend_from_slice(bytes)),
            // A part of a number would look like another number.
            Some(_) if is_tagged => return,
            Some((first, _)) => {
                let (first, mark) = if major == TEXT {
                    (first.utf8_chunks().next().map_or("", |it| it.valid()).as_bytes(), OMISSION)
                } else {
                    (first, "...")
                };
                to.extend_from_slice(&[major << 5 | 24, (first.len() + mark.len()) as u8]);
                to.extend_from_slice(first);
                to.extend_from_slice(mark.as_bytes());
            }
        }
        is_tagged = major == TAG;
    }
}

/// Takes the head of the next item, and its content if it is a string. Also returns its major type.
fn take_item<'a>(from: &mut &'a [u8]) -> Option<(u8, &'a [u8], &'a [u8])> {
    let first = *from.first()?;
    let (major, small) = (first >> 5, first & 31);
    let head = from.split_off(..if small < 24 { 1 } else { 1 + (1 << (small - 24)) })?;
    let length = match (major, head) {
        (BYTES | TEXT, [_, length @ ..]) if small >= 24 => {
            length.iter().fold(0, |sum, byte| sum << 8 | usize::from(*byte))
        }
        (BYTES | TEXT, _) => small.into(),
        _ => 0,
    };
    // An indefinite length is invalid here.
    from.split_off(..length).filter(|_| small < 28).map(|content| (major, head, content))
}

/// Returns the module, the class and the encoded list of `args` of an encoded exception.
pub(crate) fn split_exception(bytes: &[u8]) -> Option<(&str, &str, &[u8])> {
    let mut from = Decoder::new(bytes);
    from.tag().and_then(|_| from.array()).ok()?;
    let (module, name, start) = (from.str().ok()?, from.str().ok()?, from.position());
    from.skip().ok()?;
    Some((module, name, bytes.get(start..from.position())?))
}

/// Decodes a value as far as possible.
pub(crate) fn value(bytes: &[u8]) -> Value {
    read(&mut Decoder::new(bytes), 0)
}

/// Decodes arguments as far as possible.
pub(crate) fn arguments(bytes: &[u8]) -> Arguments {
    if bytes.is_empty() {
        return Arguments::default();
    }
    let from = &mut Decoder::new(bytes);
    let positional = from.array().ok().and_then(|_| items(from, 0));
    Arguments {
        keyword: positional.as_ref().and_then(|_| named(from, 0)).unwrap_or_default(),
        positional: positional.unwrap_or_else(|| vec![OMISSION.into()]),
    }
}

/// Reads a value whose encoding may be cut off. After a cut-off value, the decoder is at the end of
/// its input.
fn read(from: &mut Decoder<'_>, depth: usize) -> Value {
    let mut whole = from.clone();
    if let Ok(value) = Value::read(&mut whole, depth) {
        *from = whole;
        return value;
    }
    let beginning = if depth < DEPTH_MAX { read_beginning(from, depth) } else { None };
    from.set_position(from.input().len());
    beginning.unwrap_or_else(|| OMISSION.into())
}

fn read_beginning(from: &mut Decoder<'_>, depth: usize) -> Option<Value> {
    let kind = from.datatype().ok()?;
    if kind == Type::Array {
        return items(from, depth).map(Value::List);
    }
    if kind == Type::Map {
        return pairs(from, depth).map(Value::Map);
    }
    match from.tag().ok()?.as_u64() {
        tag::TUPLE => items(from, depth).map(Value::Tuple),
        tag::SET => items(from, depth).map(Value::Set),
        tag::FROZEN_SET => items(from, depth).map(Value::FrozenSet),
        tag::INSTANCE => {
            from.array().ok()?;
            Some(Value::Instance(Box::new(Instance {
                kind: *InstanceKind::ALL.get(usize::from(from.u8().ok()?))?,
                hashable: from.bool().ok()?,
                ordered: from.bool().ok()?,
                module: from.str().ok()?.into(),
                name: from.str().ok()?.into(),
                fields: named(from, depth)?,
                uncompared: named(from, depth).unwrap_or_default(),
            })))
        }
        _ => None,
    }
}

/// Calls `read_one` `count` times, but only once at the end of the input.
fn repeat<T>(
    from: &mut Decoder<'_>,
    count: u64,
    read_one: impl Fn(&mut Decoder<'_>) -> T,
) -> Vec<T> {
    let mut all = Vec::new();
    for _ in 0..count {
        let is_at_end = from.position() >= from.input().len();
        all.push(read_one(from));
        if is_at_end {
            break;
        }
    }
    all
}

fn items(from: &mut Decoder<'_>, depth: usize) -> Option<Vec<Value>> {
    let count = from.array().ok()??;
    Some(repeat(from, count, |from| read(from, depth + 1)))
}

fn pairs(from: &mut Decoder<'_>, depth: usize) -> Option<Vec<(Value, Value)>> {
    let count = from.map().ok()??;
    Some(repeat(from, count, |from| (read(from, depth + 1), read(from, depth + 1))))
}

fn named(from: &mut Decoder<'_>, depth: usize) -> Option<Vec<(String, Value)>> {
    let name = |key| if let Value::Str(name) = key { name } else { OMISSION.into() };
    Some(pairs(from, depth)?.into_iter().map(|(key, value)| (name(key), value)).collect())
}
