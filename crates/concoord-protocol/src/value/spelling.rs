//! The normal form of values that have several spellings.
//!
//! Python writes each date, time and decimal in one way. Other clients have many, such as
//! `2026-01-31T10:00:00.000Z`, and may repeat an element of a set. An edit of a program may reorder
//! the fields of a dataclass. Values are stored and returned as they were written. The normal form
//! only decides which of them are equal. So it is part of the protocol: a change needs a new
//! version.

mod decimal;
mod times;

use std::collections::BTreeSet;

use minicbor::data::Type;
use minicbor::{Decoder, Encoder};

use super::{InstanceKind, Value, ValueError, length, tag, vec_write};

/// The first uncompared attribute of a model whose sender only passes some fields on. It describes
/// the sender and not the value, so the normal form lacks it.
const PASSED_ON: &str = "__passed_on__";

impl Value {
    /// Returns the normal form of a date, time, `timedelta` or decimal; `None` if it is invalid, and
    /// for any other value.
    #[must_use]
    pub fn normal_spelling(&self) -> Option<Self> {
        if let Self::DateTime(text) = self {
            times::date_time(text).map(Self::DateTime)
        } else if let Self::Date(text) = self {
            times::date(text).map(Self::Date)
        } else if let Self::Time(text) = self {
            times::time(text).map(Self::Time)
        } else if let Self::Decimal(text) = self {
            decimal::normalize(text).map(Self::Decimal)
        } else if let Self::TimeDelta { days, seconds, microseconds } = *self {
            times::delta(days, seconds, microseconds)
        } else {
            None
        }
    }
}

/// Whether an encoded value may have other spellings. This quick check rules out most values.
pub fn may_vary(encoded: &[u8]) -> bool {
    may_vary_before(encoded, encoded.len())
}

/// Whether a part with several spellings may begin before this position. It looks for the bytes of
/// tags, and so may mistake the content of a number or text for one.
fn may_vary_before(encoded: &[u8], end: usize) -> bool {
    // Integers, bytes and texts have no parts.
    encoded.first().is_some_and(|first| *first >= 0x80)
        && (0..end).any(|at| match encoded.get(at..) {
            Some([0xc0 | 0xd9, ..]) => true,
            Some([0xda, rest @ ..]) => !rest.starts_with(&(tag::TUPLE as u32).to_be_bytes()),
            _ => false,
        })
}

/// Whether two valid encodings have the same normal form.
pub fn is_same(one: &[u8], other: &[u8]) -> bool {
    if one == other {
        return true;
    }
    let shared = one.iter().zip(other).take_while(|(one, other)| one == other).count();
    may_vary_before(one, shared + 1) && may_vary(other) && normal(one) == normal(other)
}

/// Returns the normal form of a valid encoding, without decoding it. Invalid dates, times and
/// decimals stay as they are.
pub fn normal(encoded: &[u8]) -> Vec<u8> {
    let mut to = Vec::with_capacity(encoded.len());
    write_normal(&mut Decoder::new(encoded), &mut to).expect("the encoding is valid");
    to
}

fn write_normal(from: &mut Decoder<'_>, to: &mut Vec<u8>) -> Result<(), ValueError> {
    let start = from.position();
    let kind = from.datatype()?;
    let parts = if kind == Type::Array {
        length(from.array()?)?
    } else if kind == Type::Map {
        2 * length(from.map()?)?
    } else if kind == Type::Tag {
        match from.tag()?.as_u64() {
            tag::SET | tag::FROZEN_SET => {
                to.extend_from_slice(read_since(from, start));
                return write_elements(from, to);
            }
            tag::INSTANCE => {
                to.extend_from_slice(read_since(from, start));
                return write_instance(from, to);
            }
            tag::DATE_TIME
            | tag::NAIVE_DATE_TIME
            | tag::DATE
            | tag::TIME
            | tag::TIME_DELTA
            | tag::DECIMAL => {
                from.set_position(start);
                let value = Value::read(from, 0)?;
                to.extend_from_slice(&value.normal_spelling().unwrap_or(value).encode()?);
                return Ok(());
            }
            _ => 1,
        }
    } else {
        from.skip()?;
        0
    };
    to.extend_from_slice(read_since(from, start));
    (0..parts).try_for_each(|_| write_normal(from, to))
}

/// Writes the elements of a set in the order of their normal forms, and each only once.
fn write_elements(from: &mut Decoder<'_>, to: &mut Vec<u8>) -> Result<(), ValueError> {
    let mut elements = BTreeSet::new();
    for _ in 0..length(from.array()?)? {
        let mut element = Vec::new();
        write_normal(from, &mut element)?;
        elements.insert(element);
    }
    vec_write(Encoder::new(&mut *to).array(elements.len() as u64));
    to.extend(elements.into_iter().flatten());
    Ok(())
}

/// Writes the fields of a dataclass in the order of their names. A named tuple equals a tuple, and
/// so keeps its order.
fn write_instance(from: &mut Decoder<'_>, to: &mut Vec<u8>) -> Result<(), ValueError> {
    let start = from.position();
    from.array()?;
    let kind = InstanceKind::ALL.get(usize::from(from.u8()?)).copied();
    // Whether it is hashable and ordered, its module and its class.
    (0..4).try_for_each(|_| from.skip())?;
    to.extend_from_slice(read_since(from, start));
    let mut fields = Vec::new();
    for _ in 0..length(from.map()?)? {
        let (name, mut value) = (from.str()?, Vec::new());
        write_normal(from, &mut value)?;
        fields.push((name, value));
    }
    if kind == Some(InstanceKind::Dataclass) {
        fields.sort();
    }
    vec_write(Encoder::new(&mut *to).map(fields.len() as u64));
    for (name, value) in fields {
        vec_write(Encoder::new(&mut *to).str(name));
        to.extend(value);
    }
    write_uncompared(from, to)
}

/// Writes the attributes that `==` ignores, except for [`PASSED_ON`].
fn write_uncompared(from: &mut Decoder<'_>, to: &mut Vec<u8>) -> Result<(), ValueError> {
    let start = from.position();
    let count = length(from.map()?)?;
    if count == 0 || from.str()? != PASSED_ON {
        from.set_position(start);
        return write_normal(from, to);
    }
    from.skip()?;
    vec_write(Encoder::new(&mut *to).map(count - 1));
    (2..2 * count).try_for_each(|_| write_normal(from, to))
}

fn read_since<'a>(from: &Decoder<'a>, start: usize) -> &'a [u8] {
    from.input().get(start..from.position()).expect("the decoder has read these bytes")
}
