//! Pickles, loads and copies *plain* values without the module `pickle`.
//!
//! For each class in a value, `pickle` asks the import system and calls the audit hook. That takes most of
//! its time for a small record. Here a class is two lookups in dicts.
//!
//! A pickle from here has the same bytes as that of `pickle`, and loads with the same identities. So no
//! result depends on which of them has done the work. No code of a user runs here, and so each function
//! may give up halfway and return `None`: the caller then uses `pickle`, which also raises any error.
//!
//! `_host/state/plain.py` says which classes are plain.

mod opcodes;
mod reader;
mod writer;

use pyo3::exceptions::PyException;
use pyo3::prelude::*;
use pyo3::sync::PyOnceLock;
use pyo3::types::{PyBytes, PyDict, PyModule, PyString, PyType};

use self::reader::Reader;
use self::writer::Writer;
use super::parts::Layouts;
use crate::python::host::{Any, Host};

/// A plain pickle is shorter than this. From this size on, `pickle` begins a further frame.
const BYTES_MAX: usize = 64 << 10;

/// Why a value is left to `pickle`.
enum Stop {
    NotPlain,
    Raised(PyErr),
}

impl From<PyErr> for Stop {
    fn from(error: PyErr) -> Self {
        Self::Raised(error)
    }
}

type Attempt<T> = Result<T, Stop>;

#[derive(Clone, Copy)]
pub(crate) struct Plain<'a> {
    pub(crate) layouts: &'a Layouts,
    pub(crate) host: &'a Host,
}

impl Plain<'_> {
    pub(crate) fn dump(self, value: &Any<'_>) -> PyResult<Option<Vec<u8>>> {
        let mut writer = Writer::new(self);
        let written = or_none(value.py(), writer.write(value))?;
        Ok(written.map(|()| writer.into_pickle()))
    }

    /// Ignores bytes after the pickle.
    pub(crate) fn load<'py>(self, py: Python<'py>, pickled: &[u8]) -> PyResult<Option<Any<'py>>> {
        if pickled.len() >= BYTES_MAX {
            return Ok(None);
        }
        or_none(py, Reader::new(py, self, pickled).read())
    }

    /// Copies a value for another object.
    pub(crate) fn copy<'py>(self, value: &Any<'py>) -> PyResult<Option<Any<'py>>> {
        let py = value.py();
        let mut writer = Writer::new(self);
        if or_none(py, writer.write(value))?.is_none() || writer.has_part_of_object {
            return Ok(None);
        }
        self.load(py, &writer.into_pickle())
    }
}

/// Only an interruption of the program is raised.
fn or_none<T>(py: Python<'_>, attempt: Attempt<T>) -> PyResult<Option<T>> {
    match attempt {
        Ok(done) => Ok(Some(done)),
        Err(Stop::Raised(error)) if !error.is_instance_of::<PyException>(py) => Err(error),
        Err(Stop::Raised(_) | Stop::NotPlain) => Ok(None),
    }
}

/// Returns what has this name now, in a module that is imported.
fn find_global<'py>(module: &Any<'py>, name: &Bound<'py, PyString>) -> Attempt<Any<'py>> {
    static MODULES: PyOnceLock<Py<PyDict>> = PyOnceLock::new();
    let modules = MODULES.import(name.py(), "sys", "modules")?;
    let module = modules.get_item(module)?.ok_or(Stop::NotPlain)?;
    let globals = module.cast_exact::<PyModule>().map_err(|_| Stop::NotPlain)?.dict();
    let Some((outermost, inner)) = name.to_str()?.split_once('.') else {
        return globals.get_item(name)?.ok_or(Stop::NotPlain);
    };
    let outermost = globals.get_item(outermost)?.ok_or(Stop::NotPlain)?;
    inner.split('.').try_fold(outermost, |outer, name| {
        // Another metaclass may run its own code for an attribute.
        let outer = outer.cast_exact::<PyType>().map_err(|_| Stop::NotPlain)?;
        Ok(outer.getattr(name)?)
    })
}

/// Lets tests compare both ways. `_concoord.pyi` describes the methods.
#[pyclass(frozen, module = "concoord._concoord")]
pub(crate) struct PlainPickles {
    layouts: Layouts,
    host: Host,
}

impl PlainPickles {
    const fn plain(&self) -> Plain<'_> {
        Plain { layouts: &self.layouts, host: &self.host }
    }
}

#[pymethods]
impl PlainPickles {
    #[new]
    fn new(host: Host) -> Self {
        Self { layouts: Layouts::default(), host }
    }

    fn dump<'py>(&self, value: &Any<'py>) -> PyResult<Option<Bound<'py, PyBytes>>> {
        Ok(self.plain().dump(value)?.map(|pickled| PyBytes::new(value.py(), &pickled)))
    }

    fn load<'py>(&self, py: Python<'py>, pickled: &[u8]) -> PyResult<Option<Any<'py>>> {
        self.plain().load(py, pickled)
    }

    fn copy<'py>(&self, value: &Any<'py>) -> PyResult<Option<Any<'py>>> {
        self.plain().copy(value)
    }
}
