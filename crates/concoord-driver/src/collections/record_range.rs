//! Lets Python read the records whose keys share a prefix: the entries of one index, or the items
//! of one `SortedDict`.

use std::sync::Arc;

use bytes::Bytes;
use concoord_store::KeyRange;
use pyo3::prelude::*;
use pyo3::pybacked::PyBackedBytes;
use pyo3::types::PyBytes;

use crate::base::classes::Key;
use crate::formats::sort_key::Clash;
use crate::objects::index_search::{Counted, Plan, Search, Tally};
use crate::objects::{key_kinds, pairs};
use crate::python::host::Any;
use crate::runner::Runner;

/// A Python object that reads the records whose keys begin with one prefix.
///
/// Its methods take and return keys without the prefix. `_concoord.pyi` describes them.
#[pyclass(frozen, module = "concoord._concoord")]
pub(crate) struct RecordRange {
    runner: Arc<Runner>,
    /// An object of the class whose table has the records.
    owner: Key,
    prefix: Vec<u8>,
}

impl RecordRange {
    pub(crate) fn new(runner: &Arc<Runner>, owner: &Key, prefix: Vec<u8>) -> Self {
        Self { runner: Arc::clone(runner), owner: owner.clone(), prefix }
    }

    pub(super) fn runner(&self) -> &Runner {
        &self.runner
    }

    pub(super) fn key(&self, sort_key: &[u8]) -> Bytes {
        [&self.prefix, sort_key].concat().into()
    }

    /// Returns the first `count` keys in the range `span`, without the prefix, as Python `bytes`.
    pub(super) fn sort_keys<'py>(
        &self,
        py: Python<'py>,
        span: &KeyRange,
        count: usize,
    ) -> Vec<Bound<'py, PyBytes>> {
        self.without_prefix(py, &self.keys(span, count))
    }

    /// Returns the first `count` keys in the range `span`. The results include the prefix, and
    /// `span` does not.
    pub(super) fn keys(&self, span: &KeyRange, count: usize) -> Vec<Bytes> {
        self.runner.objects().records().keys_in(&self.owner.class.name, &self.range(span), count)
    }

    /// Returns how many records have keys in the range `span`. Stops counting at `count`.
    pub(super) fn count_keys(&self, span: &KeyRange, count: usize) -> usize {
        self.runner.objects().records().skip(&self.owner.class.name, &self.range(span), count).count
    }

    fn range(&self, span: &KeyRange) -> KeyRange {
        // Exclude the key that is just the prefix. In a `SortedDict`, that record is not an item:
        // it names the attribute that holds the `SortedDict`.
        let start = if span.start.is_empty() { &[0] } else { &*span.start };
        KeyRange { start: self.key(start), stop: self.key(&span.stop), is_reverse: span.is_reverse }
    }

    fn without_prefix<'py>(&self, py: Python<'py>, keys: &[Bytes]) -> Vec<Bound<'py, PyBytes>> {
        let sort_keys = keys.iter().filter_map(|key| key.get(self.prefix.len()..));
        sort_keys.map(|sort_key| PyBytes::new(py, sort_key)).collect()
    }

    fn search<'a>(&'a self, plan: &'a Plan) -> PyResult<Search<'a>> {
        let class = &self.owner.class;
        Search::new(self.runner.objects().records(), class, plan)
    }

    pub(super) fn record(&self, sort_key: &[u8]) -> Option<Bytes> {
        Some(self.runner.objects().records().get(&self.owner.class, self.key(sort_key))?.value)
    }
}

#[pymethods]
impl RecordRange {
    fn scan<'py>(
        &self,
        py: Python<'py>,
        start: &[u8],
        stop: &[u8],
        is_reverse: bool,
        count: usize,
    ) -> Vec<Bound<'py, PyBytes>> {
        self.sort_keys(py, &span(start, stop, is_reverse), count)
    }

    fn find<'py>(
        &self,
        py: Python<'py>,
        plan: Plan,
        offset: usize,
        count: usize,
    ) -> PyResult<Vec<Bound<'py, PyBytes>>> {
        Ok(self.without_prefix(py, &self.search(&plan)?.rows(offset, count)?))
    }

    fn count<'py>(
        &self,
        py: Python<'py>,
        plan: Plan,
        count: usize,
    ) -> PyResult<(usize, Option<Bound<'py, PyBytes>>)> {
        let Counted { count, next } = self.search(&plan)?.count(count)?;
        Ok((count, self.without_prefix(py, next.as_slice()).pop()))
    }

    fn tally<'py>(
        &self,
        py: Python<'py>,
        plan: Plan,
        first: &[u8],
        last: &[u8],
        count: usize,
    ) -> PyResult<(Vec<usize>, Option<Bound<'py, PyBytes>>)> {
        let Tally { counts, next } = self.search(&plan)?.tally(first, last, count)?;
        Ok((counts, self.without_prefix(py, next.as_slice()).pop()))
    }

    pub(super) fn clash(&self, sort_key: &[u8]) -> Option<Clash> {
        key_kinds::clash(self.runner.objects(), &self.owner.class, &self.prefix, sort_key)
    }

    pub(super) fn read_ahead(&self, sort_keys: Vec<PyBackedBytes>) {
        let keys = sort_keys.into_iter().map(|sort_key| self.key(&sort_key)).collect();
        self.runner.objects().records().fill_cache(&self.owner.class, keys);
    }

    pub(super) fn peek<'py>(&self, py: Python<'py>, sort_key: &[u8]) -> PyResult<Option<Any<'py>>> {
        let Some(record) = self.record(sort_key) else { return Ok(None) };
        pairs::load(py, self.runner.objects(), &self.owner, &record).map(Some)
    }
}

pub(super) fn span(start: &[u8], stop: &[u8], is_reverse: bool) -> KeyRange {
    KeyRange {
        start: Bytes::copy_from_slice(start),
        stop: Bytes::copy_from_slice(stop),
        is_reverse,
    }
}
