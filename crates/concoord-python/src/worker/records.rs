//! The records of a worker, as its Python part reads and writes them. `_concoord.pyi` describes the
//! methods.

use std::io;
use std::os::unix::net::UnixStream;

use bytes::Bytes;
use concoord_protocol::message::CacheLimit;
use concoord_store::remote::Remote;
use concoord_store::{Overlay, Source, Versioned};
use pyo3::prelude::*;
use pyo3::pybacked::PyBackedBytes;
use pyo3::types::PyBytes;

/// The records of a worker: those in the store, and its own changes that are not there yet.
#[pyclass(module = "concoord._concoord")]
pub(crate) struct Records {
    pub(super) overlay: Overlay<Remote<UnixStream>>,
    cache: CacheLimit,
}

type Found<'py> = Vec<Option<(u64, Bound<'py, PyBytes>)>>;

impl Records {
    pub(super) fn new(socket: UnixStream, cache: CacheLimit) -> Self {
        Self { overlay: Overlay::new(Remote::new(socket)), cache }
    }
}

#[pymethods]
impl Records {
    #[getter]
    const fn cache_limit(&self) -> (u64, bool) {
        match self.cache {
            CacheLimit::Bytes(bytes) => (bytes, false),
            CacheLimit::Objects(count) => (count, true),
        }
    }

    fn get<'py>(&mut self, py: Python<'py>, table: &str, keys: Vec<PyBackedBytes>) -> Found<'py> {
        to_python(py, self.overlay.get(table, &copies(&keys)))
    }

    fn get_stored<'py>(
        &mut self,
        py: Python<'py>,
        table: &str,
        keys: Vec<PyBackedBytes>,
    ) -> Found<'py> {
        to_python(py, self.overlay.source().get(table, &copies(&keys)))
    }

    fn keys<'py>(
        &mut self,
        py: Python<'py>,
        table: &str,
        prefix: &[u8],
        start: &[u8],
        count: usize,
    ) -> Vec<Bound<'py, PyBytes>> {
        let keys = self.overlay.keys(table, prefix, start, count).unwrap_or_else(|_| exit());
        keys.iter().map(|key| PyBytes::new(py, key)).collect()
    }

    fn set(&mut self, table: &str, key: &[u8], version: u64, value: Option<PyBackedBytes>) {
        let record = value.map(|value| Versioned { version, value: Bytes::from_owner(value) });
        self.overlay.set(table, Bytes::copy_from_slice(key), record);
    }

    fn encode_changes<'py>(&self, py: Python<'py>) -> Bound<'py, PyBytes> {
        PyBytes::new(py, &self.overlay.changes().encode())
    }

    fn hand_over(&mut self, checkpoint: u64) {
        self.overlay.hand_over(checkpoint);
    }

    fn take_back(&mut self) {
        self.overlay.take_back();
    }

    fn reset(&mut self) {
        self.overlay.reset();
    }

    fn stop_replica(&mut self, reason: String) {
        self.overlay.source().fail(reason);
        exit()
    }
}

fn copies(keys: &[PyBackedBytes]) -> Vec<Bytes> {
    keys.iter().map(|key| Bytes::copy_from_slice(key)).collect()
}

fn to_python(py: Python<'_>, found: io::Result<Vec<Option<Versioned>>>) -> Found<'_> {
    let found = found.unwrap_or_else(|_| exit()).into_iter();
    found.map(|record| record.map(|it| (it.version, PyBytes::new(py, &it.value)))).collect()
}

/// Ends the process, since the replica has gone. A failed read must never become the exception of a
/// call.
fn exit() -> ! {
    std::process::exit(1)
}
