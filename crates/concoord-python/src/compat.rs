//! Passes the value of `CONCOORD_COMPAT` to `concoord._base.compat`.

use concoord_os::Compat;
use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;

/// Returns the release whose behaviour the environment asks for.
#[pyfunction]
pub(crate) fn compat_release() -> PyResult<&'static str> {
    Ok(match Compat::from_env().map_err(PyValueError::new_err)? {
        Compat::V2_0 => "2.0",
        Compat::V2_1 => "2.1",
    })
}
