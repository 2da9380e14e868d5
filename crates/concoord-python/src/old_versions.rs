//! Converts the built-in objects within the pickles of a backup of format 1.

use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;

/// Converts the state of one built-in object from a backup of format 1: see
/// [`concoord_server::old_versions::format1::convert_object`].
#[pyfunction]
#[pyo3(signature = (class_, state, /))]
pub(crate) fn convert_old_object(class_: &str, state: &[u8]) -> PyResult<Vec<u8>> {
    concoord_server::old_versions::format1::convert_object(class_, state)
        .map_err(|error| PyValueError::new_err(format!("a {class_} object is invalid ({error})")))
}
