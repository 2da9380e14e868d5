//! Pickles and loads *pairs*. The record of an item of a `SortedDict` is the pickled pair of its
//! key and its value. The record of an index entry is the pickled pair of the object's name and its
//! key.

use bytes::Bytes;
use pyo3::prelude::*;

use super::table::Objects;
use crate::base::classes::Key;
use crate::pickling::parts::{Parts, Wanted};
use crate::python::errors::exit_if_out_of_memory;
use crate::python::host::Any;

/// A pair that contains more values than this is not analyzed. It is then treated as if loading it
/// could run code of a user.
const VALUES_MAX: usize = 1 << 18;

/// An item or an index entry that is about to be saved, as a Python tuple of two values.
pub(crate) struct Pair<'a, 'py> {
    objects: &'a Objects,
    value: &'a Any<'py>,
    /// The containers and instances in the pair, if the pair is data-only: if its pickle loads
    /// without code of a user, and so needs no check. Otherwise `None`.
    parts: Option<Parts>,
}

impl<'a, 'py> Pair<'a, 'py> {
    pub(crate) fn new(objects: &'a Objects, value: &'a Any<'py>) -> PyResult<Self> {
        let wanted = Wanted::DataOnly { values_max: VALUES_MAX };
        let parts = objects.take_apart(value.py(), [value.clone().unbind()], wanted)?;
        let parts = parts.filter(|parts| !parts.nodes().any(|node| node.layout.stays_in_object));
        Ok(Self { objects, value, parts })
    }

    pub(crate) fn is_mutable(&self) -> bool {
        self.parts.as_ref().is_none_or(|parts| parts.nodes().any(|node| node.layout.is_mutable))
    }

    /// Whether exactly `count` references lead to the pair, and no outside reference leads to a
    /// mutable part of it. If so, no other code can change the pair.
    pub(crate) fn has_only_references(&self, count: usize) -> PyResult<bool> {
        let py = self.value.py();
        let Some(parts) = &self.parts else { return Ok(false) };
        Ok(parts.has_only_references(py, count) && !parts.have_weak_references(py)?)
    }

    /// Pickles the pair, and returns its record. Fails if that record could not be loaded again.
    pub(crate) fn dump(&self, owner: &Key) -> PyResult<Bytes> {
        let Self { objects, value, parts } = self;
        let py = value.py();
        let dump = || objects.host().dump_pair(py, value, parts.is_some());
        let plain = if parts.is_some() { objects.plain().dump(value)? } else { None };
        let record = match plain {
            Some(pickled) => Bytes::copy_from_slice(&pickled),
            None => Bytes::copy_from_slice(&isolated(py, objects, owner, dump)?),
        };
        match parts {
            Some(parts) => objects.types().add(&owner.class, parts, &[]),
            None => objects.types().add_unknown(&owner.class),
        }
        Ok(record)
    }
}

/// Loads the pair in a record. All replicas load a pair at the same point of the same call, so an
/// error here may safely become the result of that call.
pub(crate) fn load<'py>(
    py: Python<'py>,
    objects: &Objects,
    owner: &Key,
    record: &[u8],
) -> PyResult<Any<'py>> {
    match objects.plain().load(py, record)? {
        Some(pair) => Ok(pair),
        None => isolated(py, objects, owner, || objects.host().load_pair(py, record)),
    }
}

fn isolated<T>(
    py: Python<'_>,
    objects: &Objects,
    owner: &Key,
    code: impl FnOnce() -> PyResult<T>,
) -> PyResult<T> {
    objects.frames().isolate(owner, code).inspect_err(|error| exit_if_out_of_memory(py, error))
}
