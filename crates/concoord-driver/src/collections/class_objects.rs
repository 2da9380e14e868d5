//! Lets Python list the objects of one class by name, and read their stored attributes.

use std::sync::Arc;

use concoord_protocol::facet::ALL_STORED;
use concoord_store::KeyRange;
use pyo3::prelude::*;

use crate::base::classes::{Class, Key};
use crate::objects::keys;
use crate::objects::names::Names;
use crate::python::errors::blocked;
use crate::python::host::Any;
use crate::python::stack;
use crate::runner::Runner;

/// [`ClassObjects::read`] stops once the records of its objects take this many bytes. That bounds
/// the memory of a search, and the time for which other calls wait.
const READ_BYTES_MAX: usize = 2 << 20;

/// The objects of one class, for a search. `_concoord.pyi` describes the methods.
#[pyclass(frozen, module = "concoord._concoord")]
pub(crate) struct ClassObjects {
    runner: Arc<Runner>,
    class: Arc<Class>,
}

impl ClassObjects {
    pub(crate) fn new(runner: &Arc<Runner>, class: &Arc<Class>) -> Self {
        Self { runner: Arc::clone(runner), class: Arc::clone(class) }
    }

    /// Begins to list the names that are at least `start` and less than `stop`, in UTF-8.
    fn between(&self, start: &[u8], stop: &[u8], is_reverse: bool) -> Names<'_> {
        let key = |name: &[u8]| [keys::OBJECT, name].concat().into();
        let range = KeyRange { start: key(start), stop: key(stop), is_reverse };
        self.runner.objects().names_in(&self.class, range)
    }
}

#[pymethods]
impl ClassObjects {
    fn names(
        &self,
        start: &[u8],
        stop: &[u8],
        is_reverse: bool,
        offset: usize,
        count: usize,
    ) -> Vec<String> {
        let mut names = self.between(start, stop, is_reverse);
        names.skip(offset);
        names.take(count)
    }

    fn count(
        &self,
        start: &[u8],
        stop: &[u8],
        is_reverse: bool,
        count: usize,
    ) -> (usize, Option<String>) {
        let mut names = self.between(start, stop, is_reverse);
        let counted = names.skip(count);
        if counted.count < count || names.skip(1).count == 0 {
            return (counted.count, None);
        }
        (counted.count, counted.last.map(|key| keys::name(&key).to_owned()))
    }

    fn total(&self) -> u64 {
        self.runner.objects().headers().count(&self.class)
    }

    fn exist(&self, names: Vec<String>) -> Vec<bool> {
        self.runner.objects().exist(&self.class, &names)
    }

    fn read<'py>(&self, names: Vec<String>, reader: &Any<'py>) -> PyResult<Any<'py>> {
        let py = reader.py();
        // Only some replicas must load an object, but all must fail alike if the stack is too deep.
        stack::check(py, self.runner.host())?;
        let wanted = Vec::from_iter(names.iter().map(|name| Key::new(&self.class, name)));
        let headers = self.runner.objects().headers();
        if wanted.iter().any(|key| headers.is_blocked(key, ALL_STORED)) {
            return Err(blocked(py, &format!("{}.{ALL_STORED}", self.class.name)));
        }
        self.runner.objects().peek(py, &wanted, READ_BYTES_MAX, |objects| {
            let instances = Vec::from_iter(objects.iter().map(|object| object.instance(py)));
            reader.call1((instances,))
        })
    }
}
