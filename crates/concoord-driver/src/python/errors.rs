//! The exceptions that the driver raises or handles.

use std::sync::atomic::{AtomicBool, Ordering};

use pyo3::exceptions::{PyMemoryError, PyRuntimeError};
use pyo3::import_exception;
use pyo3::prelude::*;
use pyo3::types::PyString;

use super::host::Any;

import_exception!(concoord.exception, BlockingReturn);
import_exception!(concoord.exception, UnblockingReturn);
import_exception!(concoord.exception, ObjectRemovedError);
import_exception!(concoord.exception, BrokenReferenceError);
import_exception!(concoord.exception, DuplicateError);
import_exception!(concoord.exception, NoSuchObjectError);
import_exception!(concoord.exception, QuotaError);
import_exception!(concoord.exception, RefusedError);
import_exception!(concoord.exception, ObjectCrashedError);
import_exception!(concoord.exception, TooLargeError);
import_exception!(concoord._host.state.pickling, NoStackError);

const BLOCKED_METHOD: &str = "blocked_method";

/// What an exception of a method means. Two classes of exceptions are not failures, but signals to
/// the driver.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Signal {
    Failure,
    /// The method has raised `BlockingReturn`: its call must be parked.
    Park,
    /// The method has raised `UnblockingReturn`: it has succeeded with a result, and wakes parked
    /// calls.
    Wake,
}

impl Signal {
    pub(crate) fn of(py: Python<'_>, error: &PyErr) -> Self {
        if error.is_instance_of::<BlockingReturn>(py) {
            Self::Park
        } else if error.is_instance_of::<UnblockingReturn>(py) {
            Self::Wake
        } else {
            Self::Failure
        }
    }

    pub(crate) fn is_in<T>(self, py: Python<'_>, result: &PyResult<T>) -> bool {
        result.as_ref().is_err_and(|error| Self::of(py, error) == self)
    }
}

/// Returns the Python exception object of `error`, with its traceback. Before Python 3.12, only
/// `into_value` attaches the traceback.
pub(crate) fn exception<'py>(py: Python<'py>, error: &PyErr) -> Any<'py> {
    error.clone_ref(py).into_value(py).into_bound(py).into_any()
}

/// Whether this process is a worker. Otherwise it is a user's test with `LocalObjects`.
pub(crate) static IS_WORKER: AtomicBool = AtomicBool::new(false);

/// Ends the worker if `error` comes from a lack of memory or stack. Such an error must not become
/// the result of a call, because other replicas may have enough memory.
pub(crate) fn exit_if_out_of_memory(py: Python<'_>, error: &PyErr) {
    let is_exhausted = error.is_instance_of::<NoStackError>(py) || is_from_allocator(py, error);
    if is_exhausted && IS_WORKER.load(Ordering::Relaxed) {
        error.display(py);
        std::process::exit(1);
    }
}

/// Whether `error` is a `MemoryError` from a failed allocation, rather than from a `raise`
/// statement.
fn is_from_allocator(py: Python<'_>, error: &PyErr) -> bool {
    if !error.is_instance_of::<PyMemoryError>(py) {
        return false;
    }
    // Python's allocator raises a `MemoryError` without a message. Numpy raises its own subclass,
    // with the text below.
    let text = describe(py, error);
    let has_usual_text = text == "MemoryError" || text.contains(": Unable to allocate");
    has_usual_text && !is_from_raise(py, error).unwrap_or(false)
}

/// Whether the innermost frame of the error's traceback was executing a `raise` statement.
fn is_from_raise(py: Python<'_>, error: &PyErr) -> PyResult<bool> {
    let mut last = exception(py, error).getattr("__traceback__")?;
    while let Some(next) = last.getattr("tb_next")?.extract::<Option<Any<'_>>>()? {
        last = next;
    }
    let code = last.getattr("tb_frame")?.getattr("f_code")?.getattr("co_code")?;
    let raise = py.import("opcode")?.getattr("opmap")?.get_item("RAISE_VARARGS")?;
    code.get_item(last.getattr("tb_lasti")?)?.eq(raise)
}

pub(crate) fn runtime_error<T>(text: impl Into<String>) -> PyResult<T> {
    Err(PyRuntimeError::new_err(text.into()))
}

/// Returns the exception for the calls that wait at an object that is removed.
pub(crate) fn removed(py: Python<'_>, name: &str) -> PyErr {
    ObjectRemovedError::new_err(format!("{} was removed", quoted(py, name)))
}

/// Returns the exception for a unit that the cluster has agreed to skip, because it hangs or
/// crashes workers.
pub(crate) fn skipped() -> PyErr {
    ObjectCrashedError::new_err("it has crashed the worker or exceeded its time limit")
}

/// Returns the exception for a method that would create an object while a quota refuses that.
pub(crate) fn over_quota(py: Python<'_>, name: &str) -> PyErr {
    let name = quoted(py, name);
    QuotaError::new_err(format!(
        "the cluster is above a quota, so the object {name:.200} is not created"
    ))
}

/// Returns the exception that a method gets if it calls a blocked method.
pub(crate) fn blocked(py: Python<'_>, method: &str) -> PyErr {
    let error =
        ObjectCrashedError::new_err(format!("{method} is blocked: see `concoord calls list`"));
    match error.value(py).setattr(BLOCKED_METHOD, method) {
        Ok(()) => error,
        Err(failure) => failure,
    }
}

/// Whether [`blocked`] has created this exception. The type alone does not tell, because a user's
/// method can raise the same type.
pub(crate) fn is_from_block(py: Python<'_>, error: &PyErr) -> bool {
    let error = error.value(py);
    error.is_exact_instance_of::<ObjectCrashedError>()
        && error.hasattr(BLOCKED_METHOD).unwrap_or(false)
}

/// Returns a text in quotes, as Python's `repr` would write it.
pub(crate) fn quoted(py: Python<'_>, text: &str) -> String {
    format!("{:?}", PyString::new(py, text))
}

/// Returns the class and the message of an exception.
pub(crate) fn describe(py: Python<'_>, error: &PyErr) -> String {
    let class = error.get_type(py).name().map(|it| it.to_string()).unwrap_or_default();
    let message = error.value(py).str().map(|it| it.to_string()).unwrap_or_default();
    if message.is_empty() { class } else { format!("{class}: {message}") }
}

/// Writes a number with commas between thousands.
pub(crate) fn grouped(number: usize) -> String {
    match number / 1000 {
        0 => number.to_string(),
        thousands => format!("{},{:03}", grouped(thousands), number % 1000),
    }
}
