//! Keeps room on Python's stack for the worker's own work.

use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;
use pyo3::sync::PyOnceLock;

use super::host::Host;

/// A stack is *shallow* if it has fewer frames than the recursion limit divided by this number.
/// Such a stack has room, even if each frame counts several times towards the limit. The number
/// decides which calls fail, so all releases must use the same one.
const SHALLOW_DIVISOR: usize = 5;

/// Raises `RecursionError` if too little of the stack is left for an inner call or an atomic method.
pub(crate) fn check(py: Python<'_>, host: &Host) -> PyResult<()> {
    if is_shallow(py)? { Ok(()) } else { host.check_stack(py) }
}

/// Python tells that a frame is missing only by an exception. Catching it here needs neither a
/// frame nor a traceback, which makes this test cheaper than the same one in Python.
fn is_shallow(py: Python<'_>) -> PyResult<bool> {
    static GET_LIMIT: PyOnceLock<Py<PyAny>> = PyOnceLock::new();
    static GET_FRAME: PyOnceLock<Py<PyAny>> = PyOnceLock::new();
    let limit: usize = GET_LIMIT.import(py, "sys", "getrecursionlimit")?.call0()?.extract()?;
    // The innermost frame has the number 0.
    let number = (limit / SHALLOW_DIVISOR).saturating_sub(1);
    match GET_FRAME.import(py, "sys", "_getframe")?.call1((number,)) {
        Ok(_) => Ok(false),
        Err(error) if error.is_instance_of::<PyValueError>(py) => Ok(true),
        Err(error) => Err(error),
    }
}
