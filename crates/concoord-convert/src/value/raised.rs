//! Encodes the exception that a hosted method has raised, so that it always reaches the caller.
//!
//! If an argument or attribute has no encoding, its `repr` takes its place. If the exception is too
//! large for a reply, its large parts are shortened, with a remark that says so.

use bytes::Bytes;
use concoord_protocol::limits::RESULT_BYTES_MAX;
use concoord_protocol::value::{Exception, ExceptionDetails, SizeLimit, Value};
use concoord_protocol::version::Version;
use pyo3::exceptions::PyBaseException;
use pyo3::prelude::*;

use super::exception::Parts;
use super::{Encoder, SetOrder, Unencodable, Written};
use crate::old_versions::OldZones;

/// Limit for a traceback, in bytes.
const TRACEBACK_BYTES_MAX: usize = 32 << 10;

/// Limit for each argument and attribute of an exception that is too large, in bytes.
const PART_BYTES_MAX: usize = 16 << 10;

/// An exception that is too large keeps at most this many arguments, and at most this many
/// attributes.
const PARTS_MAX: usize = 64;

/// Encodes an exception in at most [`RESULT_BYTES_MAX`] bytes.
pub fn encode_raised(py: Python<'_>, error: &PyErr, version: Version) -> Bytes {
    // Before Python 3.12, only `into_value` stores the traceback in the exception.
    let exception = error.clone_ref(py).into_value(py).into_bound(py);
    let mut parts = Parts::of(&exception).unwrap_or_else(|_| {
        let Ok(message) = exception.to_string().into_pyobject(py);
        let (module, name) = ("builtins".into(), "Exception".into());
        Parts { module, name, args: vec![message.into_any()], bases: vec![], attributes: vec![] }
    });
    let zones = OldZones::of_answers(version);
    let whole =
        encode(&parts, zones, Encoder::object_or_repr, || traceback(&exception, "text", version));
    if let Ok(bytes) = whole {
        return bytes;
    }
    if version >= Version::V2 {
        parts.args.truncate(PARTS_MAX);
        parts.attributes.truncate(PARTS_MAX);
        if let Ok(bytes) = encode(&parts, zones, cut, || traceback(&exception, "frames", version)) {
            return bytes;
        }
    }
    let Parts { module, name, bases, .. } = parts;
    let details = ExceptionDetails::new(bases, vec![]);
    let bare = Exception { module, name, details, ..Exception::default() };
    Value::Exception(Box::new(bare)).encode().expect("names can be encoded")
}

fn encode<'py>(
    parts: &Parts<'py>,
    zones: OldZones,
    write: impl Fn(&mut Encoder<'py>, &Bound<'py, PyAny>, usize) -> Written,
    traceback: impl FnOnce() -> String,
) -> Result<Bytes, Unencodable> {
    // Start at depth 1. The exception then stays within the nesting limit if the client passes it
    // on as an argument.
    Encoder::new(SizeLimit::of(RESULT_BYTES_MAX), SetOrder::Sorted)
        .with(zones)
        .run(|encoder| encoder.exception_parts(parts, 1, write, traceback))
}

/// Writes an argument or attribute of an exception. If it exceeds [`PART_BYTES_MAX`], writes only
/// its beginning.
fn cut<'py>(encoder: &mut Encoder<'py>, part: &Bound<'py, PyAny>, depth: usize) -> Written {
    let small = Encoder::new(SizeLimit::of(PART_BYTES_MAX), SetOrder::Sorted);
    if let Ok(bytes) = small.run(|small| small.object_or_repr(part, depth)) {
        return Ok(encoder.to.copy(&bytes, depth)?);
    }
    let beginning = part.py().import("concoord._base.tracebacks")?.call_method1("cut", (part,))?;
    encoder.object_or_repr(&beginning, depth)
}

/// Formats the traceback with a function of `concoord._base.tracebacks`, and limits its size.
fn traceback(exception: &Bound<'_, PyBaseException>, function: &str, version: Version) -> String {
    let module = exception.py().import("concoord._base.tracebacks");
    let text = module.and_then(|module| module.call_method1(function, (exception,))?.extract());
    let mut text: String = text.unwrap_or_default();
    if text.len() <= TRACEBACK_BYTES_MAX {
        return text;
    }
    if version < Version::V2 {
        return text.split_off(text.ceil_char_boundary(text.len() - TRACEBACK_BYTES_MAX));
    }
    // Cut the middle, and keep both ends. If the message is long, the stack frames are at the
    // beginning. If the stack is deep, the actual error is at the end.
    let start = text.floor_char_boundary(TRACEBACK_BYTES_MAX / 2);
    let end = text.ceil_char_boundary(text.len() - TRACEBACK_BYTES_MAX / 2);
    text.replace_range(start..end, &format!("\n[{} bytes were cut]\n", end - start));
    text
}
