//! Pickles, loads and copies *plain* values without Python's module `pickle`, which is slower. A
//! value is plain if it consists of built-in types and simple classes. `_host/state/plain.py` says
//! which classes qualify.
//!
//! For each class in a value, `pickle` asks the import system and calls the audit hook. For a small
//! record, that takes most of the time. This module finds a class with two lookups in dicts.
//!
//! This module writes the same bytes as `pickle`, and its loaded values share the same objects. So
//! no result depends on which of the two has done the work. No code of a user runs here, so each
//! function can give up halfway and return `None`. The caller then uses `pickle`, which also raises
//! any error. The one exception to the shared objects is [`Plain::copy_mutable_parts`].

mod copier;
mod reader;
mod writer;

use std::sync::Arc;

use pyo3::exceptions::PyException;
use pyo3::prelude::*;
use pyo3::sync::PyOnceLock;
use pyo3::types::{PyBytes, PyDict, PyModule, PyString, PyType};

use self::copier::Copier;
pub(crate) use self::copier::Receiver;
use self::reader::Reader;
use self::writer::Writer;
use super::parts::{Layout, Layouts};
use crate::python::host::{Any, Host};

/// This module handles only pickles that are shorter than this. From this size on, `pickle` would
/// split its output into several frames (the chunks of the pickle protocol).
const BYTES_MAX: usize = 64 << 10;

/// Why this module gives up on a value, and leaves it to Python's `pickle`.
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

    /// Loads a pickle, and ignores any bytes after its end. Returns `None` if Python's `pickle`
    /// must load it.
    pub(crate) fn load<'py>(self, py: Python<'py>, pickled: &[u8]) -> PyResult<Option<Any<'py>>> {
        if pickled.len() >= BYTES_MAX {
            return Ok(None);
        }
        or_none(py, Reader::new(py, self, pickled).read())
    }

    /// Makes a deep copy of a value that passes from one object to another. Returns `None` if
    /// Python must make the copy.
    pub(crate) fn copy<'py>(self, value: &Any<'py>) -> PyResult<Option<Any<'py>>> {
        let py = value.py();
        let mut writer = Writer::new(self);
        if or_none(py, writer.write(value))?.is_none() || writer.has_part_of_object {
            return Ok(None);
        }
        self.load(py, &writer.into_pickle())
    }

    /// A faster [`Self::copy`], whose result shares the immutable parts with the original. A pickle
    /// shows which parts are shared, so this copy must never become part of an object's state.
    pub(crate) fn copy_mutable_parts<'py>(
        self,
        value: &Any<'py>,
        receiver: Receiver,
    ) -> PyResult<Option<Any<'py>>> {
        or_none(value.py(), Copier::new(self, receiver).copy(value))
    }

    /// Returns the layout of an instance, unless `copyreg` has a custom reducer for its class. That is
    /// checked each time, because a module that a method imports may register a reducer at any moment.
    fn layout_of_plain(self, instance: &Any<'_>) -> Attempt<Arc<Layout>> {
        static REDUCERS: PyOnceLock<Py<PyDict>> = PyOnceLock::new();
        let layout = self.layouts.of(self.host, instance)?;
        if layout.plain.is_none()
            || REDUCERS.import(instance.py(), "copyreg", "dispatch_table")?.contains(&layout.cls)?
        {
            return Err(Stop::NotPlain);
        }
        Ok(layout)
    }

    /// Returns the layout of a class, if `pickle` would find that class under its name.
    fn layout_of_global(self, class: &Any<'_>) -> Attempt<Arc<Layout>> {
        let py = class.py();
        let layout = self.layouts.of(self.host, class)?;
        let global = layout.global_name.as_ref().ok_or(Stop::NotPlain)?;
        if !find_global(global.module.bind(py), global.name.bind(py))?.is(class) {
            return Err(Stop::NotPlain);
        }
        Ok(layout)
    }
}

/// Converts a failed attempt to `None`, so that the caller falls back to Python's `pickle`. Only an
/// interruption such as `KeyboardInterrupt` stays an error.
fn or_none<T>(py: Python<'_>, attempt: Attempt<T>) -> PyResult<Option<T>> {
    match attempt {
        Ok(done) => Ok(Some(done)),
        Err(Stop::Raised(error)) if !error.is_instance_of::<PyException>(py) => Err(error),
        Err(Stop::Raised(_) | Stop::NotPlain) => Ok(None),
    }
}

/// Looks up a class by its module and its dotted name, as `pickle` does. This imports nothing: the
/// module must be imported already.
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
        // Look into a class only if its metaclass is `type`. Another metaclass may run code of a
        // user when an attribute is read.
        let outer = outer.cast_exact::<PyType>().map_err(|_| Stop::NotPlain)?;
        Ok(outer.getattr(name)?)
    })
}

/// Exposes this module to Python, so that tests can compare it with `pickle`. `_concoord.pyi`
/// describes the methods.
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

    fn copy_mutable_parts<'py>(&self, value: &Any<'py>) -> PyResult<Option<Any<'py>>> {
        self.plain().copy_mutable_parts(value, Receiver::Method)
    }
}
