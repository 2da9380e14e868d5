//! How a shadow reads and writes the values of each class.

use std::sync::Arc;

use concoord_pickle::patched::Collection;
use foldhash::HashMap;
use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;
use pyo3::pybacked::PyBackedStr;
use pyo3::types::PyType;

use super::descriptor::Descriptor;
use crate::python::cells::Exclusive;
use crate::python::host::{Any, ShadowHost};

/// `Shape` in `_host/state/shapes.py` describes the fields.
#[derive(FromPyObject)]
pub(super) struct Shape {
    pub(super) cls: Py<PyAny>,
    pub(super) writing: Writing,
    pub(super) is_mutable: bool,
    pub(super) is_data_only: bool,
    pub(super) is_hashed_by_identity: bool,
    pub(super) descriptors: Vec<Descriptor>,
    pub(super) dict_position: Option<usize>,
    pub(super) unset: Py<PyAny>,
    #[pyo3(from_py_with = collection)]
    pub(super) collection: Option<Collection>,
    pub(super) read_items: Option<Py<PyAny>>,
}

/// `Writing` in `_host/state/shapes.py` describes the variants.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Writing {
    Text,
    BuiltIn,
    Counter,
    Reduced,
    Pickled,
    Opaque,
}

impl Shape {
    pub(super) fn is_opaque(&self) -> bool {
        self.writing == Writing::Opaque
    }

    pub(super) fn is_of(&self, value: &Any<'_>) -> bool {
        value.get_type_ptr().addr() == self.cls.as_ptr().addr()
    }

    /// Whether a value keeps its class and its parts for ever, as a tuple does.
    pub(super) fn is_fixed(&self) -> bool {
        !self.is_mutable && matches!(self.writing, Writing::Text | Writing::BuiltIn)
    }

    /// Whether the part at this position is a key of a dict, or an element of a set.
    pub(super) fn has_key_at(&self, position: usize) -> bool {
        let Some(item) = position.checked_sub(self.descriptors.len()) else { return false };
        match self.collection {
            Some(Collection::Dict) => item.is_multiple_of(2),
            Some(Collection::Set | Collection::FrozenSet) => true,
            Some(Collection::List | Collection::Tuple) | None => false,
        }
    }
}

/// The shapes by the address of a class, and by whether the value is that class itself.
#[derive(Default)]
pub(crate) struct Shapes(Exclusive<HashMap<(usize, bool), Known>>);

struct Known {
    /// Keeps the class alive, so that no other class gets its address.
    _class: Py<PyAny>,
    shape: Arc<Shape>,
}

impl Shapes {
    pub(super) fn of(&self, host: &ShadowHost, value: &Any<'_>) -> PyResult<Arc<Shape>> {
        let is_class = value.is_instance_of::<PyType>();
        let class = if is_class { value.clone() } else { value.get_type().into_any() };
        let id = (class.as_ptr().addr(), is_class);
        if let Some(shape) = self.0.with(|shapes| shapes.get(&id).map(|it| Arc::clone(&it.shape))) {
            return Ok(shape);
        }
        let shape = Arc::new(host.shape(value.py(), value)?.extract::<Shape>()?);
        let known = Known { _class: class.unbind(), shape: Arc::clone(&shape) };
        self.0.with(|shapes| shapes.insert(id, known));
        Ok(shape)
    }
}

impl FromPyObject<'_, '_> for Writing {
    type Error = PyErr;

    fn extract(value: Borrowed<'_, '_, PyAny>) -> PyResult<Self> {
        Ok(match &*value.getattr("name")?.extract::<PyBackedStr>()? {
            "TEXT" => Self::Text,
            "BUILT_IN" => Self::BuiltIn,
            "COUNTER" => Self::Counter,
            "REDUCED" => Self::Reduced,
            "PICKLED" => Self::Pickled,
            _ => Self::Opaque,
        })
    }
}

fn collection(class: &Any<'_>) -> PyResult<Option<Collection>> {
    if class.is_none() {
        return Ok(None);
    }
    Ok(Some(match class.cast::<PyType>()?.name()?.to_str()? {
        "dict" => Collection::Dict,
        "frozenset" => Collection::FrozenSet,
        "list" => Collection::List,
        "set" => Collection::Set,
        "tuple" => Collection::Tuple,
        other => return Err(PyValueError::new_err(format!("{other} is no built-in container"))),
    }))
}
