//! Reads `CONCOORD_COMPAT` for the bindings, and for `concoord._base.compat`.

use concoord_os::Compat;
use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;

/// Returns the release whose behaviour the environment asks for.
pub(crate) fn from_env() -> PyResult<Compat> {
    Compat::from_env().map_err(PyValueError::new_err)
}

/// Returns the name of that release in the Python enum `Compat`.
#[pyfunction]
pub(crate) fn compat_release() -> PyResult<&'static str> {
    Ok(match from_env()? {
        Compat::V2_0 => "2.0",
        Compat::V2_1 => "2.1",
        Compat::V2_2 => "2.2",
        Compat::Latest => "latest",
    })
}
