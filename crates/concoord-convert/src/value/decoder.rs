//! Converts [`Value`]s to Python objects.

use concoord_protocol::value::{Value, zones};
use num_bigint::{BigInt, Sign};
use pyo3::exceptions::{
    PyArithmeticError, PyAttributeError, PyLookupError, PyTypeError, PyValueError,
};
use pyo3::prelude::*;
use pyo3::types::{
    PyBool, PyBytes, PyComplex, PyDict, PyFloat, PyFrozenSet, PyInt, PyList, PySet, PyString,
    PyTuple, PyType,
};

use super::Library;

/// Converts values to Python objects. Other languages can send values that Python refuses, such as
/// the 32nd day of a month or a set of lists. The variants differ in how they treat such a value.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Decoder {
    /// An invalid value raises the exception that Python raises for it.
    Strict,
    /// Like `Strict`, but pydantic models must also satisfy their constraints. This is used for the
    /// arguments of methods.
    Checking,
    /// An invalid part of a value becomes a stand-in object. This is used for the results that a
    /// client gets. An exception would make all items of a `Map` unreadable, and would put an item
    /// back into its `Queue`.
    Lenient,
}

impl Decoder {
    /// Converts a value to a Python object.
    pub fn object<'py>(self, py: Python<'py>, value: &Value) -> PyResult<Bound<'py, PyAny>> {
        match self.create(py, value) {
            Err(error) if self == Self::Lenient && is_about_value(py, &error) => {
                // Python accepts fewer spellings of dates and times than the gateway does. So try
                // again with the normal spelling.
                if let Some(Ok(object)) = value.normal_spelling().map(|it| self.create(py, &it)) {
                    return Ok(object);
                }
                let encoded = value.encode().unwrap_or_default();
                let parts = (value.kind(), error.to_string(), PyBytes::new(py, &encoded));
                Library::of(py)?.unreadable.bind(py).call1(parts)
            }
            created => created,
        }
    }

    pub(super) fn tuple<'py>(
        self,
        py: Python<'py>,
        items: &[Value],
    ) -> PyResult<Bound<'py, PyTuple>> {
        PyTuple::new(py, self.objects(py, items)?)
    }

    fn objects<'py>(self, py: Python<'py>, items: &[Value]) -> PyResult<Vec<Bound<'py, PyAny>>> {
        items.iter().map(|item| self.object(py, item)).collect()
    }

    fn create<'py>(self, py: Python<'py>, value: &Value) -> PyResult<Bound<'py, PyAny>> {
        Ok(match value {
            Value::None => py.None().into_bound(py),
            Value::Bool(value) => PyBool::new(py, *value).to_owned().into_any(),
            Value::Int(value) => value.into_pyobject(py)?.into_any(),
            Value::BigInt(value) => big_int_to_python(py, value)?,
            Value::Float(value) => PyFloat::new(py, *value).into_any(),
            Value::Str(value) => PyString::new(py, value).into_any(),
            Value::Bytes(value) => PyBytes::new(py, value).into_any(),
            Value::List(items) => PyList::new(py, self.objects(py, items)?)?.into_any(),
            Value::Tuple(items) => self.tuple(py, items)?.into_any(),
            Value::Map(pairs) => {
                let dict = PyDict::new(py);
                let keys = self.keys(py, pairs.iter().map(|(key, _)| key))?;
                for (key, (_, value)) in keys.into_iter().zip(pairs) {
                    dict.set_item(key, self.object(py, value)?)?;
                }
                dict.into_any()
            }
            Value::Set(items) => PySet::new(py, self.keys(py, items.iter())?)?.into_any(),
            Value::FrozenSet(items) => {
                PyFrozenSet::new(py, self.keys(py, items.iter())?)?.into_any()
            }
            Value::DateTime(text) if zones::without_name(text) != text => {
                py.import("concoord._values.zones")?.call_method1("parse", (text,))?
            }
            Value::DateTime(text) => from_iso(py, &Library::of(py)?.datetime, &utc(text))?,
            Value::Date(text) => from_iso(py, &Library::of(py)?.date, text)?,
            Value::Time(text) => from_iso(py, &Library::of(py)?.time, &utc(text))?,
            Value::TimeDelta { days, seconds, microseconds } => {
                Library::of(py)?.timedelta.bind(py).call1((days, seconds, microseconds))?
            }
            Value::Decimal(text) => Library::of(py)?.decimal.bind(py).call1((text,))?,
            Value::Uuid(bytes) => {
                let named = PyDict::new(py);
                named.set_item("bytes", PyBytes::new(py, bytes))?;
                Library::of(py)?.uuid.bind(py).call((), Some(&named))?
            }
            Value::Complex(re, im) => PyComplex::from_doubles(py, *re, *im).into_any(),
            Value::Exception(exception) => self.exception(py, exception)?,
            Value::Instance(instance) => self.instance(py, instance)?,
        })
    }
}

/// Whether `error` was caused by the value that was converted, rather than by a signal or a lack of
/// memory.
fn is_about_value(py: Python<'_>, error: &PyErr) -> bool {
    error.is_instance_of::<PyValueError>(py)
        || error.is_instance_of::<PyTypeError>(py)
        || error.is_instance_of::<PyArithmeticError>(py)
        || error.is_instance_of::<PyLookupError>(py)
        || error.is_instance_of::<PyAttributeError>(py)
}

fn big_int_to_python<'py>(py: Python<'py>, value: &BigInt) -> PyResult<Bound<'py, PyAny>> {
    let (sign, bytes) = value.to_bytes_le();
    let int = py.get_type::<PyInt>().call_method1("from_bytes", (bytes, "little"))?;
    if sign == Sign::Minus { int.neg() } else { Ok(int) }
}

fn from_iso<'py>(py: Python<'py>, class: &Py<PyType>, text: &str) -> PyResult<Bound<'py, PyAny>> {
    class.bind(py).call_method1("fromisoformat", (text,))
}

/// Replaces a final `Z` by `+00:00`, because Python 3.10 does not accept `Z` as the offset of UTC.
fn utc(text: &str) -> String {
    text.strip_suffix('Z').map_or_else(|| text.to_owned(), |local| format!("{local}+00:00"))
}
