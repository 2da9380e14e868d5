//! Encodes Python objects, and converts [`Value`]s to Python objects.
//!
//! An object can be encoded if its exact type is a type of [`Value`], or if it is a dataclass,
//! pydantic model, attrs class, named tuple, enum member or exception. A few further types, such as
//! `deque` and `range`, are called *common values*, and are encoded as instances. Any other
//! subclass would arrive as an instance of its base class, so it raises a `TypeError` that says how
//! to convert it. `bytearray` and `memoryview` are encoded as `bytes`.

mod common;
mod decoder;
mod encoder;
mod exception;
mod instance;
mod iso_text;
mod keys;
mod raised;
mod sketch;
mod unencodable;

use bytes::Bytes;
use concoord_json::AsPlainJson;
use concoord_protocol::limits::{ARGUMENT_BYTES_MAX, RESULT_BYTES_MAX};
use concoord_protocol::value::{Arguments, Collection, SizeLimit, Value, zones};
use concoord_protocol::version::Version;
use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;
use pyo3::sync::PyOnceLock;
use pyo3::types::{PyBytes, PyDict, PyEllipsis, PyTuple, PyType};

use self::common::Common;
pub use self::decoder::Decoder;
use self::encoder::{Encoder, SetOrder, Written};
pub use self::raised::encode_raised;
pub use self::sketch::{sketch, sketch_arguments};
use self::unencodable::Unencodable;
use crate::old_versions::OldZones;

/// The limit for the encoded size of a value that is not sent to a cluster, but stays in this
/// process.
const LOCAL_LIMIT: SizeLimit = SizeLimit::of(256 << 20);

/// The limit for a result in cluster version 1. That version's error must state the exact size of a
/// result that is too large, and an error for a part without an encoding takes precedence. So the
/// encoder keeps counting beyond the limit, up to 1 GiB. Release 2.0 needs many gigabytes of memory
/// to get that far.
const V1_RESULT_LIMIT: SizeLimit = SizeLimit::of(RESULT_BYTES_MAX).counted_up_to(1 << 30);

/// Where the arguments of a call go. This decides their size limit, and whether sets are sorted.
#[derive(Clone, Copy)]
pub enum Receiver {
    /// An object in a cluster.
    Cluster,
    /// A built-in object in this process.
    Local,
}

/// Encodes a value as CBOR, as in messages.
#[pyfunction]
#[pyo3(signature = (value, /))]
pub fn encode<'py>(value: &Bound<'py, PyAny>) -> PyResult<Bound<'py, PyBytes>> {
    Ok(PyBytes::new(value.py(), &encode_whole(value, OldZones::OffsetWithWarning, Common::Sent)?))
}

/// As [`encode`], but each value that older clients can't decode, such as a `deque`, also carries
/// the error message that such a client gets instead.
pub fn encode_with_errors(value: &Bound<'_, PyAny>) -> PyResult<Bytes> {
    encode_whole(value, OldZones::Offset, Common::WithError)
}

fn encode_whole(value: &Bound<'_, PyAny>, zones: OldZones, common: Common) -> PyResult<Bytes> {
    let encoder = Encoder::new(LOCAL_LIMIT, SetOrder::Sorted).with(zones).with_common(common);
    let too_large = |size| PyValueError::new_err(format!("the value takes {size}"));
    encoder.run(|to| to.object(value, 0)).map_err(|error| error.raise(value.py(), too_large))
}

/// Encodes a value, or returns `None` as soon as it exceeds the limit.
#[pyfunction]
#[pyo3(signature = (value, bytes_max, /))]
pub(crate) fn encode_within<'py>(
    value: &Bound<'py, PyAny>,
    bytes_max: usize,
) -> PyResult<Option<Bound<'py, PyBytes>>> {
    encode_with(value, bytes_max, OldZones::Offset)
}

/// Encodes the value of a job or an event, or returns `None` as soon as it exceeds `bytes_max`.
/// It differs from `encode_within` only before cluster version 6.
#[pyfunction]
#[pyo3(signature = (value, bytes_max, /))]
pub fn encode_to_store<'py>(
    value: &Bound<'py, PyAny>,
    bytes_max: usize,
) -> PyResult<Option<Bound<'py, PyBytes>>> {
    encode_with(value, bytes_max, OldZones::OffsetWithWarning)
}

fn encode_with<'py>(
    value: &Bound<'py, PyAny>,
    bytes_max: usize,
    zones: OldZones,
) -> PyResult<Option<Bound<'py, PyBytes>>> {
    let py = value.py();
    let encoder = Encoder::new(SizeLimit::of(bytes_max), SetOrder::Sorted).with(zones);
    match encoder.run(|to| to.object(value, 0)) {
        Ok(bytes) => Ok(Some(PyBytes::new(py, &bytes))),
        Err(error) if error.too_large().is_some() => Ok(None),
        Err(error) => Err(error.raise(py, |size| PyValueError::new_err(size.to_string()))),
    }
}

/// Returns how many bytes a value takes as a result of release 2.2; `None` if that exceeds
/// `bytes_max`. Fails for the types that release 2.2 can't encode, such as a `deque`.
#[pyfunction]
#[pyo3(signature = (value, bytes_max, /))]
pub(crate) fn basic_size(value: &Bound<'_, PyAny>, bytes_max: usize) -> PyResult<Option<usize>> {
    let encoder = Encoder::new(SizeLimit::of(bytes_max), SetOrder::Iterated);
    match encoder.with_common(Common::Refused).run(|to| to.object(value, 0)) {
        Ok(bytes) => Ok(Some(bytes.len())),
        Err(error) if error.too_large().is_some() => Ok(None),
        Err(error) => Err(error.raise(value.py(), |size| PyValueError::new_err(size.to_string()))),
    }
}

/// Decodes what `encode` returned.
#[pyfunction]
#[pyo3(signature = (encoded, /))]
pub(crate) fn decode<'py>(py: Python<'py>, encoded: &[u8]) -> PyResult<Bound<'py, PyAny>> {
    let value = Value::decode(encoded).map_err(|error| PyValueError::new_err(error.to_string()))?;
    Decoder::Strict.object(py, &value)
}

/// Decodes the value of an event, by the same rules as the result of a call.
#[pyfunction]
#[pyo3(signature = (encoded, /))]
pub(crate) fn decode_event<'py>(py: Python<'py>, encoded: &[u8]) -> PyResult<Bound<'py, PyAny>> {
    let unreadable =
        |error| own_error(py, "ConcoordError", format!("an event is unreadable: {error}"));
    to_python(py, &Value::decode(encoded).map_err(unreadable)?)
}

/// Returns a value as plain JSON, as the gateway writes it.
#[pyfunction]
#[pyo3(signature = (value, /))]
pub(crate) fn plain_json(value: &Bound<'_, PyAny>) -> PyResult<String> {
    let mut encoded = encode_whole(value, OldZones::Offset, Common::Sent)?;
    zones::remove(&mut encoded);
    let value = Value::decode(&encoded);
    Ok(AsPlainJson(&value.map_err(|error| PyValueError::new_err(error.to_string()))?).to_string())
}

/// Encodes the result of a hosted method.
pub fn encode_result(result: &Bound<'_, PyAny>, version: Version) -> PyResult<Bytes> {
    let py = result.py();
    let is_v1 = version < Version::V2;
    let limit = if is_v1 { V1_RESULT_LIMIT } else { SizeLimit::of(RESULT_BYTES_MAX) };
    let zones = OldZones::of_answers(version);
    let common = if version < Version::V4 { Common::Refused } else { Common::WithError };
    let encoder = Encoder::new(limit, SetOrder::Sorted).with(zones).with_common(common);
    let encoded = encoder.run(|to| to.object(result, 0));
    encoded.map_err(|error| {
        error.within("the result").raise(py, |size| {
            let words = format!("the result takes {size}");
            if is_v1 {
                PyValueError::new_err(words)
            } else {
                own_error(py, "ResultTooLargeError", words)
            }
        })
    })
}

/// Encodes the arguments of a call. An argument that is `...` is omitted, so that the replica uses
/// its default.
///
/// `name` returns the name of the positional argument at an index, for errors.
pub fn encode_arguments<'py>(
    positional: &Bound<'py, PyTuple>,
    keyword: Option<&Bound<'py, PyDict>>,
    receiver: Receiver,
    name: impl Fn(usize) -> Option<String>,
) -> PyResult<Bytes> {
    let py = positional.py();
    let is_given = |argument: &Bound<'_, PyAny>| !argument.is_exact_instance_of::<PyEllipsis>();
    let positional: Vec<_> = positional.iter().enumerate().filter(|it| is_given(&it.1)).collect();
    let keyword = keyword.into_iter().flat_map(|keyword| keyword.iter());
    let keyword: Vec<_> = keyword.filter(|it| is_given(&it.1)).collect();
    if positional.is_empty() && keyword.is_empty() {
        return Ok(Bytes::new());
    }
    let argument_name = |index| match name(index) {
        Some(name) => format!("argument '{name}'"),
        None => format!("argument {}", index + 1),
    };
    let write = |encoder: &mut Encoder<'py>| -> Written {
        encoder.to.begin(Collection::List, 2);
        encoder.to.begin(Collection::List, positional.len());
        for (position, (index, argument)) in positional.iter().enumerate() {
            if *index != position {
                let reason = "the argument before it was left out with ...: pass it by name";
                return Err(Unencodable::value(reason).within(argument_name(*index)));
            }
            encoder.object(argument, 1).map_err(|error| error.within(argument_name(*index)))?;
        }
        encoder.to.begin_map(keyword.len());
        for (key, argument) in &keyword {
            let key = key.extract::<String>()?;
            encoder.to.str(&key);
            encoder
                .object(argument, 1)
                .map_err(|error| error.within(format!("argument '{key}'")))?;
        }
        Ok(())
    };
    let encoder = match receiver {
        Receiver::Cluster => Encoder::new(SizeLimit::of(ARGUMENT_BYTES_MAX), SetOrder::Sorted),
        Receiver::Local => Encoder::new(LOCAL_LIMIT, SetOrder::Iterated),
    };
    let too_large = |size| own_error(py, "TooLargeError", format!("the arguments take {size}"));
    encoder.with(OldZones::Named).run(write).map_err(|error| error.raise(py, too_large))
}

/// Converts the result of a client's call to a Python object. A part that Python can't represent
/// becomes a stand-in.
pub fn to_python<'py>(py: Python<'py>, value: &Value) -> PyResult<Bound<'py, PyAny>> {
    Decoder::Lenient.object(py, value)
}

/// Converts the arguments of a call for a Python function.
pub fn arguments_to_python<'py>(
    py: Python<'py>,
    arguments: &Arguments,
) -> PyResult<(Bound<'py, PyTuple>, Option<Bound<'py, PyDict>>)> {
    let positional = arguments.positional.iter().map(|it| Decoder::Checking.object(py, it));
    let positional = PyTuple::new(py, positional.collect::<PyResult<Vec<_>>>()?)?;
    if arguments.keyword.is_empty() {
        return Ok((positional, None));
    }
    let keyword = PyDict::new(py);
    for (name, value) in &arguments.keyword {
        keyword.set_item(name, Decoder::Checking.object(py, value)?)?;
    }
    Ok((positional, Some(keyword)))
}

/// Creates an exception of a class in `concoord.exception`.
pub fn own_error(py: Python<'_>, class: &str, words: String) -> PyErr {
    let error = py.import("concoord.exception").and_then(|it| it.call_method1(class, (words,)));
    error.map_or_else(|error| error, PyErr::from_value)
}

/// The Python classes that the encoding supports and that pyo3 has no types for. They are imported
/// at their first use.
struct Library {
    datetime: Py<PyType>,
    date: Py<PyType>,
    time: Py<PyType>,
    timedelta: Py<PyType>,
    decimal: Py<PyType>,
    uuid: Py<PyType>,
    unreadable: Py<PyType>,
}

impl Library {
    fn of(py: Python<'_>) -> PyResult<&Self> {
        static LIBRARY: PyOnceLock<Library> = PyOnceLock::new();
        LIBRARY.get_or_try_init(py, || {
            let class = |module: &str, name: &str| -> PyResult<Py<PyType>> {
                Ok(py.import(module)?.getattr(name)?.cast_into::<PyType>()?.unbind())
            };
            // Get the class from one of its instances. A worker replaces the classes in the module
            // `datetime`, and the original class is needed here.
            let of_instance = |module: &str, name: &str| -> PyResult<Py<PyType>> {
                Ok(py.import(module)?.getattr(name)?.getattr("min")?.get_type().unbind())
            };
            Ok(Self {
                datetime: of_instance("datetime", "datetime")?,
                date: of_instance("datetime", "date")?,
                time: of_instance("datetime", "time")?,
                timedelta: class("datetime", "timedelta")?,
                decimal: class("decimal", "Decimal")?,
                uuid: class("uuid", "UUID")?,
                unreadable: class("concoord.standin", "Unreadable")?,
            })
        })
    }
}
