//! Runs a method that has the decorator `concoord.atomic`. The method is not a unit of its own: it
//! runs in the frame of the unit that has called it.

use std::sync::Arc;

use concoord_convert::value::encode_with_errors;
use concoord_protocol::limits::RESULT_BYTES_MAX;
use pyo3::prelude::*;
use pyo3::types::PyTuple;

use super::{method_ends, methods};
use crate::base::frames::{Frame, Mode};
use crate::base::object::Object;
use crate::objects::changes::Switch;
use crate::python::errors::{Signal, TooLargeError, runtime_error};
use crate::python::host::{Any, Atomicity};
use crate::python::stack;
use crate::runner::savepoints::Owner;
use crate::runner::{Runner, undo, unused_items};

/// Calls `function`, the body of the atomic `method`, and undoes its effects if it fails with an
/// exception that is of no class in `keep_on`.
pub(super) fn run<'py>(
    runner: &Runner,
    method: &Any<'py>,
    keep_on: &Bound<'py, PyTuple>,
    function: impl FnOnce() -> PyResult<Any<'py>>,
) -> PyResult<Any<'py>> {
    let py = method.py();
    // Without a frame, the instance is an ordinary Python object outside of the replicated state,
    // so nothing is undone.
    let Some(frame) = runner.frames().top() else { return function() };
    let Some(object) = frame.changed() else { return function() };
    stack::check(py, runner.host())?;
    let is_for_client = runner.savepoints().depth() == 0 && is_called_by_client(&frame, method);
    let atomicity = frame.begin_atomic();
    if Switch::is_on() {
        return run_in_call(runner, object, atomicity, keep_on, function);
    }
    if !keep_on.is_empty() {
        return runtime_error(
            "replicas don't support keep_on yet: return a value instead of raising",
        );
    }
    unused_items::put_away(py, runner, &object.key)?;
    let result = undo::on_signal(py, runner, Signal::Failure, object, || {
        let result = function().and_then(|value| match object.instance(py) {
            Some(instance) if is_for_client => {
                methods::deliverable(runner, &frame, &instance, value)
            }
            _ => Ok(value),
        });
        match &result {
            Ok(value) if is_for_client => check_result(&frame, value)?,
            Ok(_) => {}
            Err(error) => match Signal::of(py, error) {
                Signal::Failure => return result,
                Signal::Wake if is_for_client => {
                    check_result(&frame, &error.value(py).getattr("returnvalue")?)?;
                }
                Signal::Wake => {}
                Signal::Park => check_can_wait(runner, &frame, method)?,
            },
        }
        method_ends::end_atomic(py, runner, object, atomicity)?;
        result
    });
    // The atomic method has not failed. So if this call has created the object, the object stays,
    // even if an outer decorator raises later.
    if matches!(frame.mode, Mode::Change(_)) && !Signal::Failure.is_in(py, &result) {
        runner.savepoints().take_tentative(&frame.key);
    }
    result
}

/// Runs an atomic method within a unit that is all or nothing itself.
fn run_in_call<'py>(
    runner: &Runner,
    object: &Arc<Object>,
    atomicity: Atomicity,
    keep_on: &Bound<'py, PyTuple>,
    function: impl FnOnce() -> PyResult<Any<'py>>,
) -> PyResult<Any<'py>> {
    let py = keep_on.py();
    let is_kept =
        |error: &PyErr| Signal::of(py, error) == Signal::Failure && error.is_instance(py, keep_on);
    let result = if atomicity == Atomicity::Whole {
        function()
    } else {
        unused_items::put_away(py, runner, &object.key)?;
        let code = || undo::prepare(py, runner, object).and_then(|()| function());
        undo::with_savepoint(py, runner, Owner::Method, code, |result| {
            Signal::Failure.is_in(py, result) && !result.as_ref().is_err_and(is_kept)
        })
    };
    if let Err(error) = &result
        && atomicity != Atomicity::Plain
        && is_kept(error)
    {
        runner.savepoints().keep(error.value(py).clone().into_any().unbind());
    }
    result
}

fn is_called_by_client(frame: &Frame, method: &Any<'_>) -> bool {
    let called =
        frame.command().and_then(|call| frame.key.class.public_method(method.py(), &call.method));
    called.is_some_and(|called| called.attribute.is(method))
}

/// Fails if the method wants to park a call that can't be parked. This is checked here, because the
/// method can still be undone.
fn check_can_wait(runner: &Runner, frame: &Frame, method: &Any<'_>) -> PyResult<()> {
    let is_clients_call = frame.command().is_some() && frame.route.depth == 0;
    if is_clients_call && runner.objects().classes().can_wake && runner.removals().is_empty() {
        return Ok(());
    }
    let name = method.getattr("__name__")?;
    runtime_error(format!("{name} would wait, but no method could wake this call"))
}

/// Fails if `result` can't be sent to the client. This is checked here, because the method can
/// still be undone.
fn check_result(frame: &Frame, result: &Any<'_>) -> PyResult<()> {
    if result.is_none() {
        return Ok(());
    }
    let encoded = encode_with_errors(result)?;
    if encoded.len() > RESULT_BYTES_MAX {
        return Err(TooLargeError::new_err(
            "the result of an atomic method may take at most 4 MiB",
        ));
    }
    frame.route.check_may_get(&encoded)
}
