//! File-like objects through which Python writes and reads the pickle of a large object. They avoid
//! a second copy of the pickle in memory.

use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::sync::LazyLock;

use bytes::Bytes;
use concoord_os::Spool;
use concoord_protocol::worker::SPOOL_VARIABLE;
use pyo3::IntoPyObjectExt;
use pyo3::exceptions::PyMemoryError;
use pyo3::prelude::*;
use pyo3::types::{PyBytes, PySlice};

use crate::python::host::Any;

/// A pickle up to this size is copied into a `bytes` object, because Python loads `bytes` faster
/// than it reads a file.
const COPIED_BYTES_MAX: usize = 1 << 20;

fn spool_folder() -> Option<&'static Path> {
    static FOLDER: LazyLock<Option<PathBuf>> = LazyLock::new(|| {
        let folder = std::env::var_os(SPOOL_VARIABLE);
        folder.filter(|it| !it.is_empty()).map(PathBuf::from)
    });
    FOLDER.as_deref()
}

/// Reads an answer of the store. A very large answer may be kept in a temporary file, so that it
/// takes less memory.
pub(crate) fn read_answer(from: &mut dyn Read, length: u64) -> io::Result<Bytes> {
    Spool::read(spool_folder(), from, length)
}

/// Collects the pieces of a pickle while Python writes it.
#[pyclass(module = "concoord._concoord")]
pub(crate) struct PickleSpool(Spool);

#[pymethods]
impl PickleSpool {
    #[new]
    fn new() -> Self {
        Self(Spool::new(spool_folder()))
    }

    #[pyo3(signature = (piece, /))]
    pub(crate) fn append(&mut self, piece: &[u8]) -> PyResult<()> {
        self.0.append(piece).map_err(|error| lack_of_memory(&error))
    }
}

impl PickleSpool {
    pub(crate) fn take(&mut self) -> PyResult<Bytes> {
        let spool = std::mem::replace(&mut self.0, Spool::new(None));
        spool.finish().map_err(|error| lack_of_memory(&error))
    }
}

/// Reports a failure to buffer a pickle as a `MemoryError`, which ends the worker. It must not
/// count as a failure of the object, because other replicas may be able to save the object.
fn lack_of_memory(error: &io::Error) -> PyErr {
    PyMemoryError::new_err(error.to_string())
}

/// Returns a pickle in the form that Python loads: a small pickle as `bytes`, and a large one as a
/// file object.
pub(crate) fn for_loading<'py>(py: Python<'py>, pickled: &Bytes) -> PyResult<Any<'py>> {
    if pickled.len() <= COPIED_BYTES_MAX {
        return Ok(PyBytes::new(py, pickled).into_any());
    }
    PickleFile { unread: pickled.clone() }.into_bound_py_any(py)
}

/// A file object that reads a pickle from memory. It has only the methods that `pickle.load` needs.
#[pyclass]
struct PickleFile {
    unread: Bytes,
}

#[pymethods]
impl PickleFile {
    fn read<'py>(&mut self, py: Python<'py>, count: usize) -> PyResult<Bound<'py, PyBytes>> {
        let part = self.unread.split_to(count.min(self.unread.len()));
        // Unlike `PyBytes::new`, `new_with` raises `MemoryError` if the allocation fails.
        PyBytes::new_with(py, part.len(), |to| {
            to.copy_from_slice(&part);
            Ok(())
        })
    }

    /// Fills a `memoryview` with the next bytes. They are copied in pieces, so that no large
    /// temporary copy is needed.
    fn readinto(&mut self, view: &Any<'_>) -> PyResult<usize> {
        let py = view.py();
        let count = view.len()?.min(self.unread.len());
        for start in (0..count).step_by(COPIED_BYTES_MAX) {
            let end = count.min(start + COPIED_BYTES_MAX);
            let place = PySlice::new(py, start.cast_signed(), end.cast_signed(), 1);
            view.set_item(place, self.read(py, end - start)?)?;
        }
        Ok(count)
    }

    fn readline<'py>(&mut self, py: Python<'py>) -> PyResult<Bound<'py, PyBytes>> {
        let end = self.unread.iter().position(|byte| *byte == b'\n');
        self.read(py, end.map_or(usize::MAX, |at| at + 1))
    }
}
