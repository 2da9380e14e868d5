//! Encodes the keys of indexes and of `SortedDict`, so that their bytes sort as Python sorts the
//! values.
//!
//! A *sort key* is one byte for the kind of value, followed by a number, a text or further sort
//! keys. Equal values have the same sort key. No sort key is a prefix of another sort key, so
//! several can be concatenated without a separator. Sort keys are part of the format of the store.
//! They are never decoded: each record also contains its key as a Python value.

use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;
use pyo3::sync::PyOnceLock;
use pyo3::types::{PyBytes, PyInt, PyString, PyTuple};

const BYTES_MAX: usize = 1024;
const DEPTH_MAX: usize = 16;

/// The first byte of a sort key says which kind of value it encodes. `_values/sort_kinds.py` lists
/// all kinds.
const NONE: u8 = 0x08;
const NUMBER: u8 = 0x10;
const TEXT: u8 = 0x20;
const BYTES: u8 = 0x28;
const MEMBER: u8 = 0x30;
const AWARE_DATETIME: u8 = 0x44;
const UUID: u8 = 0x60;
const TUPLE: u8 = 0x70;

/// The byte after the kind says whether a number is zero, finite or infinite. For a negative
/// number, this byte and all following ones are inverted.
const ZERO: u8 = 0x80;
const FINITE: u8 = 0x81;
const INFINITE: u8 = 0x82;

/// Marks the end of a text, of the digits of a number, or of a tuple.
const END: u8 = 0;

/// Returns the sort key of a value.
#[pyfunction]
pub(crate) fn sort_key(value: &Bound<'_, PyAny>) -> PyResult<Vec<u8>> {
    let mut key = Vec::with_capacity(32);
    write(value, 0, &mut key).map(|()| key)
}

/// Returns the key of an index entry: the concatenated sort keys of the indexed attributes. Unlike
/// in other keys, an attribute may be `None`.
#[pyfunction(name = "index_key")]
pub(crate) fn joined(values: &Bound<'_, PyTuple>) -> PyResult<Vec<u8>> {
    let mut key = Vec::with_capacity(32);
    for value in values {
        if value.is_none() {
            key.extend([NONE, ZERO]);
        } else {
            write(&value, 0, &mut key)?;
        }
    }
    Ok(key)
}

/// Splits concatenated sort keys after the first `count` of them. Returns `None` if there are
/// fewer.
pub(crate) fn split(bytes: &[u8], count: usize) -> Option<(&[u8], &[u8])> {
    let rest = (0..count).try_fold(bytes, |rest, _| skip(rest))?;
    Some(bytes.split_at(bytes.len() - rest.len()))
}

/// Splits concatenated sort keys into chunks of `count` sort keys each.
pub(crate) fn chunks(mut bytes: &[u8], count: usize) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || {
        let (chunk, rest) = split(bytes, count)?;
        bytes = rest;
        Some(chunk)
    })
}

/// A quick test for a `datetime` with a time zone in these sort keys. False means that there is
/// none. True means only that there may be one.
pub(crate) fn may_have_zone(bytes: &[u8]) -> bool {
    bytes.contains(&AWARE_DATETIME)
}

/// Returns what follows the first sort key in these bytes.
fn skip(bytes: &[u8]) -> Option<&[u8]> {
    match bytes {
        [TEXT | BYTES | MEMBER | UUID, rest @ ..] => after(END, rest),
        [TUPLE, items @ ..] => {
            let mut rest = items;
            while *rest.first()? != END {
                rest = skip(rest)?;
            }
            rest.get(1..)
        }
        [_, FINITE, _, _, digits @ ..] => after(END, digits),
        [_, sign, _, _, digits @ ..] if *sign == !FINITE => after(!END, digits),
        [_, _, rest @ ..] => Some(rest),
        [] | [_] => None,
    }
}

/// Two keys that first differ in the kind of a value, such as a number and a text. Python could not
/// compare these keys. The fields are the two bytes for the kinds.
#[derive(Clone, Copy, IntoPyObject)]
pub(crate) struct Clash {
    kind: u8,
    stored_kind: u8,
}

/// Checks whether `key` first differs from the stored keys in the kind of a value. `neighbours` are
/// the stored keys just before and after `key`. Checking these is enough, because one of them has
/// the longest common prefix with `key` of all stored keys.
pub(crate) fn clash(key: &[u8], neighbours: &[&[u8]]) -> Option<Clash> {
    let shared = |other: &[u8]| std::iter::zip(key, other).take_while(|(a, b)| a == b).count();
    let nearest = neighbours.iter().max_by_key(|other| shared(other))?;
    let at = shared(nearest);
    let clash = Clash { kind: *key.get(at)?, stored_kind: *nearest.get(at)? };
    let is_kind = parts(key).any(|part| key.len() - part.len() == at);
    let are_values = [clash.kind, clash.stored_kind].iter().all(|it| ![END, NONE].contains(it));
    if is_kind && are_values { Some(clash) } else { None }
}

/// Whether the first values in `other` have the same kinds as the values in `key`.
pub(crate) fn has_kinds_of(other: &[u8], key: &[u8]) -> bool {
    let kinds = |bytes| parts(bytes).map(<[u8]>::first);
    kinds(key).eq(kinds(other).take(parts(key).count()))
}

/// Returns each suffix of `key` that starts at a value, at the beginning of a tuple, or at the end
/// of a tuple.
fn parts(key: &[u8]) -> impl Iterator<Item = &[u8]> {
    let rests = std::iter::successors(Some(key), |rest| match *rest {
        [TUPLE | END, inner @ ..] => Some(inner),
        other => skip(other),
    });
    rests.filter(|rest| !rest.is_empty())
}

fn after(end: u8, bytes: &[u8]) -> Option<&[u8]> {
    bytes.get(bytes.iter().position(|byte| *byte == end)? + 1..)
}

fn write(value: &Bound<'_, PyAny>, depth: usize, to: &mut Vec<u8>) -> PyResult<()> {
    static SIMPLIFY: PyOnceLock<Py<PyAny>> = PyOnceLock::new();
    if let Ok(text) = value.cast::<PyString>() {
        to.push(TEXT);
        write_bytes(text.to_str()?.as_bytes(), to);
    } else if let Some(number) = value.cast::<PyInt>().ok().and_then(|it| it.extract::<i64>().ok())
    {
        to.push(NUMBER);
        write_number(&number.to_string(), to).ok_or_else(too_large)?;
    } else if let Ok(tuple) = value.cast::<PyTuple>() {
        if depth == DEPTH_MAX {
            return Err(too_large());
        }
        to.push(TUPLE);
        tuple.iter().try_for_each(|item| write(&item, depth + 1, to))?;
        to.push(END);
    } else {
        let simplify = SIMPLIFY.import(value.py(), "concoord._values.sort_kinds", "simplify")?;
        let (kind, simple): (u8, Bound<'_, PyAny>) = simplify.call1((value,))?.extract()?;
        to.push(kind);
        match simple.cast::<PyBytes>() {
            Ok(bytes) => write_bytes(bytes.as_bytes(), to),
            Err(_) => write_number(simple.str()?.to_str()?, to).ok_or_else(too_large)?,
        }
    }
    if to.len() > BYTES_MAX { Err(too_large()) } else { Ok(()) }
}

fn write_bytes(bytes: &[u8], to: &mut Vec<u8>) {
    for &byte in bytes.iter().take(BYTES_MAX) {
        if byte <= 1 {
            to.extend([1, byte + 1]);
        } else {
            to.push(byte);
        }
    }
    to.push(END);
}

/// Encodes the text of an `int` or a `Decimal` as its sign, its exponent, and its digits, two in
/// each byte. Returns `None` if the exponent is out of range.
fn write_number(text: &str, to: &mut Vec<u8>) -> Option<()> {
    let start = to.len();
    let unsigned = text.trim_start_matches('-');
    let (mantissa, exponent) = unsigned.split_once(['E', 'e']).unwrap_or((unsigned, "0"));
    let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
    let digits = [whole, fraction].concat();
    match digits.trim_start_matches('0') {
        "" => {
            to.push(ZERO);
            return Some(());
        }
        "Infinity" => to.push(INFINITE),
        digits => {
            let exponent =
                exponent.parse::<i64>().ok()? + digits.len() as i64 - fraction.len() as i64;
            to.push(FINITE);
            to.extend(u16::try_from(exponent + 0x8000).ok()?.to_be_bytes());
            for pair in digits.trim_end_matches('0').as_bytes().chunks(2).take(BYTES_MAX) {
                let digit = |at: usize| pair.get(at).map_or(0, |digit| digit - b'0');
                to.push(1 + 10 * digit(0) + digit(1));
            }
            to.push(END);
        }
    }
    if text.starts_with('-') {
        to.iter_mut().skip(start).for_each(|byte| *byte = !*byte);
    }
    Some(())
}

fn too_large() -> PyErr {
    PyValueError::new_err(format!(
        "the key is too large: it may take {BYTES_MAX} bytes, and nest {DEPTH_MAX} tuples"
    ))
}
