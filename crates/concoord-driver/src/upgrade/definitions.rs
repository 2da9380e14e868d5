//! Lets the pickles of an upgrade refer to classes and functions by number instead of by name.
//! Looking up those names would take longer than loading the rest of a small object.

use foldhash::fast::RandomState;
use indexmap::IndexMap;
use pyo3::prelude::*;
use pyo3::types::{PyDict, PyFrozenSet, PyFunction, PySet, PyType};

use crate::pickling::parts::is_scalar;

/// Numbers the classes and functions that a pickler meets. `_concoord.pyi` describes the methods.
#[pyclass(module = "concoord._concoord")]
pub(crate) struct Definitions {
    /// The classes and functions that were met so far, by their addresses. The position of each is
    /// its number.
    found: IndexMap<usize, Py<PyAny>, RandomState>,
    note_keys: Py<PyAny>,
}

#[pymethods]
impl Definitions {
    #[new]
    fn new(note_keys: Py<PyAny>) -> Self {
        Self { found: IndexMap::default(), note_keys }
    }

    fn persistent_id(&mut self, value: &Bound<'_, PyAny>) -> PyResult<Option<usize>> {
        if is_scalar(value) {
            return Ok(None);
        }
        if value.is_instance_of::<PyType>() || is_named_function(value)? {
            return Ok(Some(
                self.found.insert_full(value.as_ptr().addr(), value.clone().unbind()).0,
            ));
        }
        let is_set = value.is_instance_of::<PySet>() || value.is_instance_of::<PyFrozenSet>();
        if is_set
            || value.cast::<PyDict>().is_ok_and(|it| it.iter().any(|(key, _)| !is_scalar(&key)))
        {
            self.note_keys.call1(value.py(), (value,))?;
        }
        Ok(None)
    }

    fn found(&self) -> Vec<&Py<PyAny>> {
        self.found.values().collect()
    }
}

/// Whether `value` is a function other than a lambda. A lambda must be pickled with its object,
/// because its default arguments may refer to other parts of that object.
fn is_named_function(value: &Bound<'_, PyAny>) -> PyResult<bool> {
    let name = pyo3::intern!(value.py(), "__name__");
    Ok(value.is_exact_instance_of::<PyFunction>() && value.getattr(name)?.ne("<lambda>")?)
}
