//! Lets Python read the records with one prefix: the entries of an index, or the items of a mapping.

use std::sync::Arc;

use bytes::Bytes;
use concoord_store::KeyRange;
use pyo3::prelude::*;
use pyo3::pybacked::PyBackedBytes;
use pyo3::types::PyBytes;

use super::classes::Key;
use super::objects::pairs;
use super::python::Any;
use super::runner::Runner;

/// Its methods take and return keys without the prefix. `_concoord.pyi` describes them.
#[pyclass(frozen, module = "concoord._concoord")]
pub(crate) struct RecordRange {
    pub(super) runner: Arc<Runner>,
    /// An object of the class that has the records.
    owner: Key,
    prefix: Vec<u8>,
}

impl RecordRange {
    pub(super) fn new(runner: &Arc<Runner>, owner: &Key, prefix: Vec<u8>) -> Self {
        Self { runner: Arc::clone(runner), owner: owner.clone(), prefix }
    }

    pub(super) fn key(&self, sort_key: &[u8]) -> Bytes {
        [&self.prefix, sort_key].concat().into()
    }

    pub(super) fn sort_keys<'py>(
        &self,
        py: Python<'py>,
        (start, stop, is_reverse): (&[u8], &[u8], bool),
        count: usize,
    ) -> Vec<Bound<'py, PyBytes>> {
        // The prefix itself may be the key of a head.
        let range = KeyRange { start: self.key(start.max(&[0])), stop: self.key(stop), is_reverse };
        let keys =
            self.runner.objects.records.lock().keys_in(&self.owner.class.name, &range, count);
        keys.iter().map(|key| PyBytes::new(py, key.split_at(self.prefix.len()).1)).collect()
    }

    pub(super) fn record(&self, sort_key: &[u8]) -> Option<Bytes> {
        Some(self.runner.objects.records.lock().get(&self.owner.class, self.key(sort_key))?.value)
    }
}

#[pymethods]
impl RecordRange {
    fn scan<'py>(
        &self,
        py: Python<'py>,
        span: (PyBackedBytes, PyBackedBytes, bool),
        count: usize,
    ) -> Vec<Bound<'py, PyBytes>> {
        self.sort_keys(py, (&span.0, &span.1, span.2), count)
    }

    pub(super) fn read_ahead(&self, sort_keys: Vec<PyBackedBytes>) {
        let keys = sort_keys.into_iter().map(|it| self.key(&it)).collect();
        self.runner.objects.records.lock().fill_cache(&self.owner.class, keys);
    }

    pub(super) fn peek<'py>(&self, py: Python<'py>, sort_key: &[u8]) -> PyResult<Option<Any<'py>>> {
        let record = self.record(sort_key);
        record.map(|it| pairs::load(py, &self.runner.objects, &self.owner, &it)).transpose()
    }
}
