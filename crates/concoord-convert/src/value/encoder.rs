//! Encodes Python objects, and stops at the limit for their size.
//!
//! The encoder writes bytes directly, so it takes no more memory than the limit. An object may
//! occur in a value many times: forty rounds of `v = [v, v]` make a value of 2^40 items. So the
//! encoder remembers where it has written each large object, and repeats these bytes.

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;
use concoord_protocol::limits::VALUE_DEPTH_MAX;
use concoord_protocol::value::{Collection, SizeLimit, Value, ValueWriter};
use num_bigint::BigInt;
use pyo3::exceptions::PyBaseException;
use pyo3::prelude::*;
use pyo3::sync::PyOnceLock;
use pyo3::types::{
    PyBool, PyByteArray, PyBytes, PyComplex, PyDict, PyFloat, PyFrozenSet, PyInt, PyList,
    PyMemoryView, PySet, PyString, PyTuple,
};

use super::Library;
use super::common::Common;
use super::unencodable::{Unencodable, brief};
use crate::old_versions::OldZones;

/// The encoder remembers the position of each object whose encoding has at least this many bytes,
/// and copies those bytes if the object occurs again. Smaller objects are simply encoded again.
const REMEMBERED_BYTES_MIN: usize = 1 << 10;

pub(super) type Written = Result<(), Unencodable>;

/// The order in which the elements of sets are written.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum SetOrder {
    /// The elements are sorted, so that equal sets have equal encodings.
    Sorted,
    /// The elements keep the order in which Python iterates over them. That order influences the
    /// order of the decoded set.
    Iterated,
}

pub(super) struct Encoder<'py> {
    pub(super) to: ValueWriter,
    set_order: SetOrder,
    old_zones: OldZones,
    pub(super) common: Common,
    /// Where each large object was written in the output, by the object's address and nesting
    /// depth. Each entry also holds a reference to the object, so that no other object can get its
    /// address.
    remembered: BTreeMap<(usize, usize), (Range<usize>, Bound<'py, PyAny>)>,
    /// What Python has found out about the classes of the instances so far. It lasts for one encoded
    /// value, because a program may change a class between two values.
    pub(super) examined: Option<Bound<'py, PyDict>>,
}

impl<'py> Encoder<'py> {
    pub(super) fn new(limit: SizeLimit, set_order: SetOrder) -> Self {
        let to = ValueWriter::new(limit);
        Self {
            to,
            set_order,
            old_zones: OldZones::Offset,
            common: Common::Sent,
            remembered: BTreeMap::new(),
            examined: None,
        }
    }

    pub(super) fn with(self, old_zones: OldZones) -> Self {
        Self { old_zones, ..self }
    }

    pub(super) fn with_common(self, common: Common) -> Self {
        Self { common, ..self }
    }

    /// Lets `write` use this encoder, and returns the encoded bytes.
    pub(super) fn run(
        mut self,
        write: impl FnOnce(&mut Self) -> Written,
    ) -> Result<Bytes, Unencodable> {
        write(&mut self)?;
        Ok(self.to.finish()?)
    }

    /// Writes an object. `depth` is the number of containers around it.
    pub(super) fn object(&mut self, object: &Bound<'py, PyAny>, depth: usize) -> Written {
        if depth > VALUE_DEPTH_MAX {
            return Err(Unencodable::too_deep());
        }
        self.to.check(1)?;
        // The most frequent types are tested first.
        let value = if object.is_none() {
            Value::None
        } else if object.is_exact_instance_of::<PyBool>() {
            Value::Bool(object.is_truthy()?)
        } else if object.is_exact_instance_of::<PyInt>() {
            self.int(object)?
        } else if let Ok(text) = object.cast_exact::<PyString>() {
            return self.str(text);
        } else if object.is_exact_instance_of::<PyFloat>() {
            Value::Float(object.extract()?)
        } else if let Ok(bytes) = object.cast_exact::<PyBytes>() {
            self.to.bytes(bytes.as_bytes());
            return Ok(());
        } else {
            return self.repeat_or_write(object, depth);
        };
        Ok(self.to.value(&value, depth)?)
    }

    /// Writes an object, or its `repr` if the object has no encoding.
    pub(super) fn object_or_repr(&mut self, object: &Bound<'py, PyAny>, depth: usize) -> Written {
        let start = self.to.size();
        // Write a value such as a `deque` as its `repr` here. Clients of release 2.2 expect that,
        // and could not decode the value itself.
        let common = std::mem::replace(&mut self.common, Common::Refused);
        let written = self.object(object, depth);
        self.common = common;
        match written {
            Err(error) if error.too_large().is_none() => {
                self.forget_from(start);
                self.to.truncate(start);
                let repr = object.repr().map_or_else(|_| "...".into(), |repr| repr.to_string());
                Ok(self.to.value(&Value::Str(repr), depth)?)
            }
            written => written,
        }
    }

    fn int(&self, object: &Bound<'py, PyAny>) -> Result<Value, Unencodable> {
        if let Ok(int) = object.extract::<i64>() {
            return Ok(Value::Int(int));
        }
        let bits: usize = object.call_method0("bit_length")?.extract()?;
        self.to.check(bits / 8)?;
        let signed = PyDict::new(object.py());
        signed.set_item("signed", true)?;
        let bytes = object.call_method("to_bytes", (bits / 8 + 1, "little"), Some(&signed))?;
        let bytes = bytes.cast_into::<PyBytes>().map_err(PyErr::from)?;
        Ok(Value::BigInt(BigInt::from_signed_bytes_le(bytes.as_bytes())))
    }

    fn str(&mut self, text: &Bound<'py, PyString>) -> Written {
        // Check the length first, because getting the UTF-8 may make Python allocate a copy of the
        // whole text.
        self.to.check(text.len()?)?;
        self.to.str(text.to_str().map_err(|_| {
            Unencodable::value("cannot encode a str with a lone surrogate: it is not Unicode text")
        })?);
        Ok(())
    }

    fn repeat_or_write(&mut self, object: &Bound<'py, PyAny>, depth: usize) -> Written {
        let key = (object.as_ptr().addr(), depth);
        if let Some((position, _)) = self.remembered.get(&key) {
            self.to.repeat(position.clone());
            return Ok(());
        }
        let start = self.to.size();
        self.compound(object, depth)?;
        let position = start..self.to.size();
        if position.len() >= REMEMBERED_BYTES_MIN {
            self.remembered.insert(key, (position, object.clone()));
        }
        Ok(())
    }

    /// Forgets the positions of the objects that were written from `start` on, because those bytes
    /// were removed or reordered.
    fn forget_from(&mut self, start: usize) {
        if self.to.size() - start >= REMEMBERED_BYTES_MIN {
            self.remembered.retain(|_, (position, _)| position.start < start);
        }
    }

    fn compound(&mut self, object: &Bound<'py, PyAny>, depth: usize) -> Written {
        if object.is_exact_instance_of::<PyList>() {
            self.collection(Collection::List, object, depth)
        } else if object.is_exact_instance_of::<PyTuple>() {
            self.collection(Collection::Tuple, object, depth)
        } else if let Ok(dict) = object.cast_exact::<PyDict>() {
            self.dict(dict, depth)
        } else if object.is_exact_instance_of::<PySet>() {
            self.collection(Collection::Set, object, depth)
        } else if object.is_exact_instance_of::<PyFrozenSet>() {
            self.collection(Collection::FrozenSet, object, depth)
        } else if let Ok(complex) = object.cast_exact::<PyComplex>() {
            Ok(self.to.value(&Value::Complex(complex.real(), complex.imag()), depth)?)
        } else if let Ok(bytes) = object.cast_exact::<PyByteArray>() {
            self.to.check(bytes.len())?;
            self.to.bytes(&bytes.to_vec());
            Ok(())
        } else if object.is_exact_instance_of::<PyMemoryView>() {
            self.to.check(object.getattr("nbytes")?.extract()?)?;
            self.object(&object.call_method0("tobytes")?, depth)
        } else if let Ok(exception) = object.cast::<PyBaseException>() {
            self.exception(exception, depth)
        } else {
            self.of_library(object, depth)
        }
    }

    fn collection(&mut self, kind: Collection, items: &Bound<'py, PyAny>, depth: usize) -> Written {
        let is_set = matches!(kind, Collection::Set | Collection::FrozenSet);
        let (start, count) = (self.to.size(), items.len()?);
        self.to.check(count)?;
        self.to.begin(kind, count);
        let mut starts = Vec::new();
        let mut index = 0;
        for item in items.try_iter()? {
            if is_set && self.set_order == SetOrder::Sorted {
                self.to.begin_element(&mut starts);
            }
            if let Err(error) = self.object(&item?, depth + 1) {
                return Err(error.inside(depth, || {
                    if is_set { "an element of the set".into() } else { format!("item {index}") }
                }));
            }
            index += 1;
        }
        // The collection may have changed meanwhile: encoding an item may run Python code, which
        // lets other threads run.
        if index != count {
            return Err(Unencodable::value("its size changed while it was encoded"));
        }
        if self.to.sort(&starts) {
            self.forget_from(start);
        }
        Ok(())
    }

    fn dict(&mut self, dict: &Bound<'py, PyDict>, depth: usize) -> Written {
        self.to.check(2 * dict.len())?;
        // Iterate over a copy. The encoding of a datetime runs the Python code of its time zone,
        // which may change the dict.
        let pairs: Vec<_> = dict.iter().collect();
        self.to.begin_map(pairs.len());
        for (key, value) in pairs {
            self.object(&key, depth + 1)
                .map_err(|error| error.inside(depth, || format!("key {}", brief(&key))))?;
            self.object(&value, depth + 1)
                .map_err(|error| error.inside(depth, || format!("value of {}", brief(&key))))?;
        }
        Ok(())
    }

    /// Returns the text of a `datetime` or a `time`, with the name of its zone if it has one: see
    /// [`concoord_protocol::value::zones`]. Fails if the zone would be lost.
    fn text_with_zone(&self, time: &Bound<'py, PyAny>) -> PyResult<String> {
        static TEXT_OF: PyOnceLock<Py<PyAny>> = PyOnceLock::new();
        let text_of = TEXT_OF.import(time.py(), "concoord._values.zones", "text_of")?;
        text_of.call1((time, self.old_zones.name()))?.extract()
    }

    fn of_library(&mut self, object: &Bound<'py, PyAny>, depth: usize) -> Written {
        let class = object.get_type();
        let library = Library::of(object.py())?;
        let text = |method: &str| -> PyResult<String> { object.call_method0(method)?.extract() };
        let int = |name: &str| -> PyResult<i64> { object.getattr(name)?.extract() };
        let value = if class.is(&library.datetime) {
            Value::DateTime(match super::iso_text::of_datetime(object)? {
                Some(usual) => usual,
                None => self.text_with_zone(object)?,
            })
        } else if class.is(&library.date) {
            Value::Date(text("isoformat")?)
        } else if class.is(&library.time) {
            Value::Time(self.text_with_zone(object)?)
        } else if class.is(&library.timedelta) {
            Value::TimeDelta {
                days: int("days")?,
                seconds: int("seconds")?,
                microseconds: int("microseconds")?,
            }
        } else if class.is(&library.decimal) {
            Value::Decimal(text("__str__")?)
        } else if class.is(&library.uuid) {
            Value::Uuid(object.getattr("bytes")?.extract()?)
        } else if class.is(&library.unreadable) {
            let encoded: Vec<u8> = object.getattr("encoded")?.extract()?;
            return Ok(self.to.copy(&encoded, depth)?);
        } else {
            return self.instance(object, depth);
        };
        Ok(self.to.value(&value, depth)?)
    }
}
