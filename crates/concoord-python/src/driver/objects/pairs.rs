//! The value of an item, or of an entry of an index, is the pickle of a pair.

use bytes::Bytes;
use pyo3::prelude::*;

use super::table::Objects;
use crate::driver::classes::Key;
use crate::driver::errors::exit_if_out_of_memory;
use crate::driver::frames::{Frame, Mode};
use crate::driver::parts::{Parts, Wanted};
use crate::driver::python::Any;

/// A heavier pair is not taken apart.
const WEIGHT_MAX: usize = 1 << 18;

/// A pair that is about to be saved.
pub(crate) struct Pair<'a, 'py> {
    objects: &'a Objects,
    value: &'a Any<'py>,
    /// `None` unless it is plain, and so needs no checks.
    parts: Option<Parts>,
}

impl<'a, 'py> Pair<'a, 'py> {
    pub(crate) fn new(objects: &'a Objects, value: &'a Any<'py>) -> PyResult<Self> {
        let (roots, wanted) = ([value.clone().unbind()], Wanted::Plain { weight_max: WEIGHT_MAX });
        let parts = objects.layouts.take_apart(value.py(), &objects.host, roots, wanted)?;
        let parts = parts.filter(|it| !it.nodes().any(|node| node.layout.stays_in_object));
        Ok(Self { objects, value, parts })
    }

    pub(crate) fn is_mutable(&self) -> bool {
        self.parts.as_ref().is_none_or(|parts| parts.nodes().any(|node| node.layout.is_mutable))
    }

    /// Returns a record that can be loaded.
    pub(crate) fn dump(&self, owner: &Key) -> PyResult<Bytes> {
        let (py, Self { objects, value, parts }) = (self.value.py(), self);
        let pickled =
            apart(py, objects, owner, || objects.host.dump_pair(py, value, parts.is_some()))?;
        objects.with_types(&owner.class, |types| match parts {
            Some(parts) => types.add(parts, Vec::new()),
            None => types.add_unknown(),
        });
        Ok(Bytes::copy_from_slice(&pickled))
    }
}

/// Loads a pair. All replicas do so in the same units, so an error may be the result of a call.
pub(crate) fn load<'py>(
    py: Python<'py>,
    objects: &Objects,
    owner: &Key,
    record: &[u8],
) -> PyResult<Any<'py>> {
    apart(py, objects, owner, || objects.host.load_pair(py, record))
}

/// Runs code that must get nothing from the driver.
fn apart<T>(
    py: Python<'_>,
    objects: &Objects,
    owner: &Key,
    code: impl FnOnce() -> PyResult<T>,
) -> PyResult<T> {
    let result = objects.frames.run(Frame::new(owner, Mode::Load), |_| code());
    result.inspect_err(|error| exit_if_out_of_memory(py, error))
}
