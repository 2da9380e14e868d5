//! Tells a client if its call has failed, but has still changed the object.
//!
//! Some error classes of ConCoord promise that the call had no effect. But such an error can also
//! end a method that is not atomic halfway, and that method keeps its changes. In that case, the
//! error also becomes an instance of `PartlyRunError`.

use pyo3::exceptions::PyException;
use pyo3::prelude::*;

use super::Runner;
use crate::objects::changes::Switch;
use crate::python::errors::exception;
use crate::python::host::Any;

/// Returns the exception for the client, after the running method has raised `error`. If the
/// method's changes remain and `error` is an error of ConCoord, it is marked as a `PartlyRunError`.
pub(crate) fn raised(py: Python<'_>, runner: &Runner, error: PyErr) -> PyErr {
    if !keeps_changes(runner) {
        return error;
    }
    into_error(runner.host().mark_if_own(py, &exception(py, &error)))
}

/// Returns the exception for the client, if the method's result can't be sent or one of its items
/// can't be saved. If the method's changes remain, `reason` is marked as a `PartlyRunError`.
pub(crate) fn unsendable(py: Python<'_>, runner: &Runner, reason: PyErr) -> PyErr {
    if !keeps_changes(runner) {
        return reason;
    }
    into_error(runner.host().mark_partly_run(py, &exception(py, &reason)))
}

/// Returns the value with which a parked call ends. If that is an error of ConCoord, it is marked
/// as a `PartlyRunError`, because the call's method had already run up to the point where it
/// waited.
pub(crate) fn woken<'py>(runner: &Runner, value: Any<'py>) -> PyResult<Any<'py>> {
    if runner.rules().marks_partly_run && value.is_instance_of::<PyException>() {
        return runner.host().mark_if_own(value.py(), &value);
    }
    Ok(value)
}

fn keeps_changes(runner: &Runner) -> bool {
    let is_in_transaction = runner.savepoints().depth() > 0;
    let has_changed = runner.frames().top().is_some_and(|frame| frame.keeps_changes());
    runner.rules().marks_partly_run && has_changed && !is_in_transaction && !Switch::is_on()
}

fn into_error(marked: PyResult<Any<'_>>) -> PyErr {
    marked.map_or_else(|failure| failure, PyErr::from_value)
}
