//! Makes a *sketch* of any Python object for the history of calls: a value that has only the
//! object's beginning.
//!
//! Only some replicas may keep a history, so making a sketch must have no effect on the objects. It
//! runs no code of users, never fails, and takes a bounded time for an object of any size. An
//! object that can't be read in that way appears as `<Class>`.

use bytes::Bytes;
use concoord_protocol::history::{KEPT_BYTES_MAX, OMISSION};
use concoord_protocol::value::{Arguments, Exception, Instance, InstanceKind, Value};
use concoord_protocol::version::Version;
use pyo3::exceptions::PyBaseException;
use pyo3::prelude::*;
use pyo3::sync::PyOnceLock;
use pyo3::types::{
    PyBool, PyBytes, PyComplex, PyDict, PyFloat, PyFrozenSet, PyInt, PyList, PySet, PySlice,
    PyString, PyTuple, PyType,
};
use pyo3::{PyTypeInfo, intern};

use super::{Library, encode_result};

/// A sketch (the shortened value for the history) has at most this many items, and each string in
/// it has about this many bytes at most. That is more than a history record keeps, so the record
/// can tell that the value was cut.
const LENGTH_MAX: usize = KEPT_BYTES_MAX + 1;

/// A sketch also ends once its strings and names have this many bytes in total. This bounds the
/// memory, since a worker holds the sketches of all inner calls of a step at once.
const STRING_BYTES_MAX: usize = 4 * LENGTH_MAX;

const DEPTH_MAX: usize = 8;

/// The attributes of a class that name the fields of dataclasses and models.
const FIELD_LISTS: [&str; 3] = ["__dataclass_fields__", "__pydantic_fields__", "model_fields"];

/// Encodes the beginning of an object, for the history.
pub fn sketch(object: &Bound<'_, PyAny>) -> Bytes {
    Sketch::default().value(object, 0).encode().unwrap_or_default()
}

/// Encodes the beginning of a call's arguments, for the history.
pub fn sketch_arguments(args: &Bound<'_, PyTuple>, kwargs: &Bound<'_, PyDict>) -> Bytes {
    let mut sketch = Sketch::default();
    let positional = sketch.items(args.iter(), 0);
    let keyword = sketch.pairs(kwargs, 0).into_iter().filter_map(named).collect();
    Arguments { positional, keyword }.encode().unwrap_or_default()
}

#[derive(Default)]
struct Sketch {
    items: usize,
    string_bytes: usize,
}

impl Sketch {
    const fn has_room(&self) -> bool {
        self.items < LENGTH_MAX && self.string_bytes < STRING_BYTES_MAX
    }

    /// Adds the length of `bytes` to the total for [`STRING_BYTES_MAX`], and returns `bytes`
    /// unchanged.
    fn counted<'a>(&mut self, bytes: &'a [u8]) -> &'a [u8] {
        self.string_bytes += bytes.len();
        bytes
    }

    /// Returns the beginning of a text, and adds its length to the total for [`STRING_BYTES_MAX`].
    fn text(&mut self, text: &str) -> String {
        let beginning = text.split_at(text.ceil_char_boundary(LENGTH_MAX)).0;
        self.string_bytes += beginning.len();
        beginning.into()
    }

    fn value(&mut self, object: &Bound<'_, PyAny>, depth: usize) -> Value {
        self.items += 1;
        if depth > DEPTH_MAX {
            return OMISSION.into();
        }
        self.convert(object, depth).ok().flatten().unwrap_or_else(|| {
            Value::Str(
                self.text(&format!("<{}>", class_name(&object.get_type()).unwrap_or_default())),
            )
        })
    }

    fn convert(&mut self, object: &Bound<'_, PyAny>, depth: usize) -> PyResult<Option<Value>> {
        Ok(Some(if object.is_none() {
            Value::None
        } else if let Ok(bool) = object.cast_exact::<PyBool>() {
            bool.is_true().into()
        } else if object.is_exact_instance_of::<PyInt>()
            && let Ok(int) = object.extract::<i64>()
        {
            int.into()
        } else if let Ok(float) = object.cast_exact::<PyFloat>() {
            Value::Float(float.value())
        } else if object.is_exact_instance_of::<PyString>() {
            let text = beginning(object)?.cast_into::<PyString>()?.encode_utf8()?;
            Value::Str(self.text(&String::from_utf8_lossy(text.as_bytes())))
        } else if object.is_exact_instance_of::<PyBytes>() {
            Value::Bytes(self.counted(beginning(object)?.cast_into::<PyBytes>()?.as_bytes()).into())
        } else if let Ok(list) = object.cast::<PyList>() {
            Value::List(self.items(list.iter(), depth))
        } else if let Ok(tuple) = object.cast::<PyTuple>() {
            Value::Tuple(self.items(tuple.iter(), depth))
        } else if let Ok(dict) = object.cast::<PyDict>() {
            Value::Map(self.pairs(dict, depth))
        } else if let Ok(set) = object.cast_exact::<PySet>() {
            Value::Set(self.items(set.iter(), depth))
        } else if let Ok(set) = object.cast_exact::<PyFrozenSet>() {
            Value::FrozenSet(self.items(set.iter(), depth))
        } else if is_scalar(object)? {
            let encoded = encode_result(object, Version::V2)?;
            // Leave out a long number instead of cutting it, because its beginning would look like
            // another number.
            let is_short = encoded.len() < LENGTH_MAX;
            return Ok(is_short.then(|| Value::decode(self.counted(&encoded)).ok()).flatten());
        } else {
            return self.instance(object, depth);
        }))
    }

    fn items<'py>(
        &mut self,
        items: impl Iterator<Item = Bound<'py, PyAny>>,
        depth: usize,
    ) -> Vec<Value> {
        items.map_while(|it| self.has_room().then(|| self.value(&it, depth + 1))).collect()
    }

    fn pairs(&mut self, dict: &Bound<'_, PyDict>, depth: usize) -> Vec<(Value, Value)> {
        let pair = |(key, value)| {
            self.has_room().then(|| (self.value(&key, depth + 1), self.value(&value, depth + 1)))
        };
        dict.iter().map_while(pair).collect()
    }

    /// Converts an exception, a member of an enum, a dataclass or a model.
    fn instance(&mut self, object: &Bound<'_, PyAny>, depth: usize) -> PyResult<Option<Value>> {
        let (py, class) = (object.py(), object.get_type());
        let (module, name) = (own_text(&class, "__module__")?, class_name(&class)?);
        let base = PyBaseException::type_object(py);
        if class.is_subclass(&base)? {
            let (module, name) = (self.text(&module), self.text(&name));
            let args = base.getattr("args")?.call_method1("__get__", (object,))?;
            let args = self.items(args.cast_into::<PyTuple>()?.iter(), depth);
            let exception = Exception { module, name, args, ..Exception::default() };
            return Ok(Some(Value::Exception(exception.into())));
        }
        let (kind, names) = if class_attribute(&class, "_member_map_").is_some() {
            (InstanceKind::Enum, vec!["_name_".into(), "_value_".into()])
        } else if let Some(fields) = FIELD_LISTS.iter().find_map(|it| class_attribute(&class, it)) {
            (InstanceKind::Dataclass, fields.cast::<PyDict>()?.keys().extract::<Vec<String>>()?)
        } else {
            return Ok(None);
        };
        let (module, name, mut fields) = (self.text(&module), self.text(&name), Vec::new());
        for name in names {
            if let Some(value) = field(object, &name).filter(|_| self.has_room()) {
                let name = if kind == InstanceKind::Enum { name.replace('_', "") } else { name };
                fields.push((self.text(&name), self.value(&value, depth + 1)));
            }
        }
        let (hashable, ordered, uncompared) = (true, false, Vec::new());
        let instance = Instance { kind, hashable, ordered, module, name, fields, uncompared };
        Ok(Some(Value::Instance(instance.into())))
    }
}

/// Returns the first [`LENGTH_MAX`] elements of a `str` or `bytes`.
fn beginning<'py>(string: &Bound<'py, PyAny>) -> PyResult<Bound<'py, PyAny>> {
    // Create the slice only once, because each call of `PySlice::new` leaks the objects for its
    // bounds.
    static SLICE: PyOnceLock<Py<PySlice>> = PyOnceLock::new();
    let py = string.py();
    let slice = SLICE.get_or_init(py, || PySlice::new(py, 0, LENGTH_MAX as isize, 1).unbind());
    string.get_item(slice)
}

fn named((name, value): (Value, Value)) -> Option<(String, Value)> {
    if let Value::Str(name) = name { Some((name, value)) } else { None }
}

/// Whether `object` is a number, a date, a time or a UUID whose encoding runs only code of the
/// standard library.
fn is_scalar(object: &Bound<'_, PyAny>) -> PyResult<bool> {
    let (py, class) = (object.py(), object.get_type());
    let Library { datetime, date, time, timedelta, decimal, uuid, .. } = Library::of(py)?;
    if class.is(datetime) || class.is(time) {
        let module = own_text(&object.getattr(intern!(py, "tzinfo"))?.get_type(), "__module__")?;
        return Ok(["builtins", "datetime", "zoneinfo"].contains(&&*module));
    }
    Ok([date, timedelta, decimal, uuid].into_iter().any(|each| class.is(each))
        || object.is_exact_instance_of::<PyInt>()
        || object.is_exact_instance_of::<PyComplex>())
}

/// Reads an attribute of a class through `type` itself, so that no code of a custom metaclass runs.
fn own_attribute<'py>(class: &Bound<'py, PyAny>, name: &str) -> PyResult<Bound<'py, PyAny>> {
    let of_type = PyType::type_object(class.py()).getattr(intern!(class.py(), "__dict__"))?;
    of_type.get_item(name)?.call_method1(intern!(class.py(), "__get__"), (class,))
}

fn own_text(class: &Bound<'_, PyType>, name: &str) -> PyResult<String> {
    own_attribute(class, name)?.extract()
}

fn class_name(class: &Bound<'_, PyType>) -> PyResult<String> {
    own_text(class, "__qualname__")
}

/// Looks up `name` in the `__dict__` of a class and of its bases, without running any descriptor.
fn class_attribute<'py>(class: &Bound<'py, PyType>, name: &str) -> Option<Bound<'py, PyAny>> {
    let bases = own_attribute(class, "__mro__").ok()?.cast_into::<PyTuple>().ok()?;
    bases.iter().find_map(|base| own_attribute(&base, "__dict__").ok()?.get_item(name).ok())
}

/// Reads a field of an instance from its slot or from its `__dict__`, without running code of its
/// class.
fn field<'py>(object: &Bound<'py, PyAny>, name: &str) -> Option<Bound<'py, PyAny>> {
    let stored = |name| {
        let descriptor = class_attribute(&object.get_type(), name)?;
        let kind = class_name(&descriptor.get_type()).ok()?;
        let is_plain = kind == "member_descriptor" || kind == "getset_descriptor";
        is_plain.then(|| descriptor.call_method1("__get__", (object,)).ok())?
    };
    stored(name).or_else(|| stored("__dict__")?.cast::<PyDict>().ok()?.get_item(name).ok()?)
}
