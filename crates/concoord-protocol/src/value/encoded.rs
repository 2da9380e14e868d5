//! Checks and copies encoded values without decoding them.
//!
//! A [`Value`] takes 32 bytes for each item, whose encoding may have one byte. Most values of
//! built-in objects are only stored and returned, so they stay encoded.
//!
//! Keys, instances, exceptions, the arguments of `update` and `put_all`, and all that a client or a
//! worker receives are still decoded as a whole, which takes up to 128 MiB. A `PriorityQueue` keeps
//! its items decoded. `pytest -s -m '' -k memory_cap` measures large reads and calls.

use minicbor::Decoder;
use minicbor::data::Type;

use super::{Collection, SizeLimit, Value, ValueError, ValueWriter, check_length, length, tag};
use crate::limits::VALUE_DEPTH_MAX;

/// The arguments of a call, each as valid bytes for [`Value::decode`].
#[derive(Debug, Default, PartialEq, Eq)]
pub struct EncodedArguments<'a> {
    /// The positional arguments.
    pub positional: Vec<&'a [u8]>,
    /// The keyword arguments, each with its name.
    pub keyword: Vec<(&'a str, &'a [u8])>,
}

impl<'a> EncodedArguments<'a> {
    /// Checks arguments, and finds the bytes of each.
    ///
    /// # Errors
    /// If [`Arguments::decode`](super::Arguments::decode) would fail.
    pub fn split(bytes: &'a [u8]) -> Result<Self, ValueError> {
        let mut arguments = Self::default();
        if bytes.is_empty() {
            return Ok(arguments);
        }
        let mut from = Decoder::new(bytes);
        check_length(&mut from, 2)?;
        for _ in 0..length(from.array()?)? {
            arguments.positional.push(argument(&mut from)?);
        }
        for _ in 0..length(from.map()?)? {
            arguments.keyword.push((from.str()?, argument(&mut from)?));
        }
        match bytes.len() - from.position() {
            0 => Ok(arguments),
            trailing => Err(ValueError::Trailing(trailing)),
        }
    }
}

/// Returns the item of an encoded tuple or list at that index, without reading the later ones.
#[must_use]
pub fn encoded_item(encoded: &[u8], index: u64) -> Option<&[u8]> {
    let mut from = Decoder::new(encoded);
    let kind = from.datatype().ok()?;
    collection(&mut from, kind)?;
    from.array().ok()?.filter(|count| index < *count)?;
    (0..index).try_for_each(|_| argument(&mut from).map(drop)).ok()?;
    argument(&mut from).ok()
}

fn argument<'a>(from: &mut Decoder<'a>) -> Result<&'a [u8], ValueError> {
    let start = from.position();
    copy(from, &mut ValueWriter::new(SizeLimit::of(0)), 1)?;
    Ok(from.input().get(start..from.position()).expect("the decoder has read these bytes"))
}

impl ValueWriter {
    /// Writes an encoded value that is inside of `depth` others. This has the same effect as to
    /// decode and write it: integers get their shortest form, and sets are sorted.
    ///
    /// # Errors
    /// If the bytes begin with no value, or if it nests too deep here.
    pub fn copy(&mut self, encoded: &[u8], depth: usize) -> Result<(), ValueError> {
        copy(&mut Decoder::new(encoded), self, depth)
    }
}

fn copy(from: &mut Decoder<'_>, to: &mut ValueWriter, depth: usize) -> Result<(), ValueError> {
    if depth > VALUE_DEPTH_MAX {
        return Err(ValueError::TooDeep);
    }
    // Small integers, booleans and None have one byte, so a value may have millions of them.
    if let Some(byte @ (0x00..=0x17 | 0x20..=0x37 | 0xf4..=0xf6)) =
        from.input().get(from.position())
    {
        to.encoded(&[*byte]);
        from.set_position(from.position() + 1);
        return Ok(());
    }
    let kind = from.datatype()?;
    if kind == Type::String {
        to.str(from.str()?);
    } else if kind == Type::Bytes {
        to.bytes(from.bytes()?);
    } else if kind == Type::Map {
        let count = length(from.map()?)?;
        to.begin_map(count as usize);
        for _ in 0..count {
            copy(from, to, depth + 1)?;
            copy(from, to, depth + 1)?;
        }
    } else if let Some(collection) = collection(from, kind) {
        let count = length(from.array()?)?;
        to.collection((collection, count as usize), 0..count, |to, _| copy(from, to, depth + 1))?;
    } else {
        Value::read(from, depth)?.write(to, depth)?;
    }
    Ok(())
}

/// Reads the tag of a collection. Reads nothing if another value follows.
fn collection(from: &mut Decoder<'_>, kind: Type) -> Option<Collection> {
    if kind != Type::Tag {
        return (kind == Type::Array).then_some(Collection::List);
    }
    let mut ahead = from.clone();
    let collection = match ahead.tag().ok()?.as_u64() {
        tag::TUPLE => Collection::Tuple,
        tag::SET => Collection::Set,
        tag::FROZEN_SET => Collection::FrozenSet,
        _ => return None,
    };
    *from = ahead;
    Some(collection)
}
