//! Tells a client if its call has failed, and yet has left changes.
//!
//! The class of an error may promise that the call had no effect. But the same error can end a plain
//! method halfway. It then becomes a `PartlyRunError`, too.

use pyo3::exceptions::PyException;
use pyo3::prelude::*;

use super::Runner;
use crate::python::errors::exception;
use crate::python::host::Any;

/// Returns what the client gets for an exception of the running call.
pub(crate) fn raised(py: Python<'_>, runner: &Runner, error: PyErr) -> PyErr {
    if !keeps_changes(runner) {
        return error;
    }
    into_error(runner.host().mark_if_own(py, &exception(py, &error)))
}

/// Returns what it gets if the result can't be sent or an item can't be saved, for this reason.
pub(crate) fn unsendable(py: Python<'_>, runner: &Runner, reason: PyErr) -> PyErr {
    if !keeps_changes(runner) {
        return reason;
    }
    into_error(runner.host().mark_partly_run(py, &exception(py, &reason)))
}

/// Returns the value or the exception with which a parked call ends. Its method has run until it waited.
pub(crate) fn woken<'py>(runner: &Runner, value: Any<'py>) -> PyResult<Any<'py>> {
    if runner.rules().marks_partly_run && value.is_instance_of::<PyException>() {
        return runner.host().mark_if_own(value.py(), &value);
    }
    Ok(value)
}

fn keeps_changes(runner: &Runner) -> bool {
    let is_in_transaction = runner.savepoints().depth() > 0;
    let has_changed = runner.frames().top().is_some_and(|frame| frame.keeps_changes());
    runner.rules().marks_partly_run && has_changed && !is_in_transaction
}

fn into_error(marked: PyResult<Any<'_>>) -> PyErr {
    marked.map_or_else(|failure| failure, PyErr::from_value)
}
