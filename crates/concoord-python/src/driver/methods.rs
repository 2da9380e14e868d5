//! Calls constructors, methods and hooks, in a frame that the caller has entered.

use std::sync::Arc;

use pyo3::exceptions::{PyRuntimeError, PyTypeError};
use pyo3::intern;
use pyo3::prelude::*;
use pyo3::types::{PyDict, PyString, PyTuple};

use super::classes::{Key, Method, REMOVING_HOOK};
use super::errors::{NoSuchObjectError, RefusedError, Signal, exception, runtime_error};
use super::frames::{Frame, Mode};
use super::method_ends;
use super::object::Object;
use super::python::{Any, Arguments, Atomicity};
use super::runner::Runner;

pub(super) fn no_arguments(py: Python<'_>) -> Arguments<'_> {
    (PyTuple::empty(py), None)
}

/// Returns the name of the object of a frame.
pub(super) fn name<'py>(py: Python<'py>, frame: &Frame) -> Any<'py> {
    let given = frame.given_name.as_ref().map(|name| name.bind(py).clone());
    given.unwrap_or_else(|| PyString::new(py, &frame.key.name).into_any())
}

/// Returns the `Command` of the call that a frame may park.
pub(super) fn command<'py>(
    py: Python<'py>,
    runner: &Runner,
    frame: &Frame,
) -> PyResult<Option<Any<'py>>> {
    let Some(it) = frame.command() else { return Ok(None) };
    runner.host().command(py, it.id.session.0, it.thread, it.id.sequence, &it.method).map(Some)
}

pub(super) fn call<'py>(
    runner: &Runner,
    frame: &Frame,
    instance: &Any<'py>,
    method: &Method,
    (args, mut kwargs): Arguments<'py>,
) -> PyResult<Any<'py>> {
    let py = instance.py();
    if method.wants_command {
        let kwargs = kwargs.get_or_insert_with(|| PyDict::new(py));
        kwargs.set_item(intern!(py, "_concoord_command"), command(py, runner, frame)?)?;
    }
    method.bind.bind(py).call1((instance, &frame.key.class.cls))?.call(args, kwargs.as_ref())
}

/// Returns the instance for a read-only method: a temporary one if the object does not exist.
pub(super) fn instance_to_read<'py>(
    py: Python<'py>,
    runner: &Runner,
    frame: &Frame,
    method: &Method,
) -> PyResult<Any<'py>> {
    check_runs(method)?;
    runner.woken.collect(py, runner.host(), None)?;
    if let Some(instance) = runner.objects.find(py, &frame.key).instance(py) {
        return Ok(instance);
    }
    check_implicit(py, &frame.key)?;
    let create = |_: &Frame| frame.key.class.python.create_temporary(py, &name(py, frame));
    runner.frames.run(Frame::new(&frame.key, Mode::Load), create)
}

/// Calls a method that may change its object. Creates the object first, if need be.
pub(super) fn create_and_call<'py>(
    runner: &Runner,
    frame: &Frame,
    method: &Method,
    arguments: Arguments<'py>,
) -> PyResult<Any<'py>> {
    let py = arguments.0.py();
    check_runs(method)?;
    if let Some(instance) = changed(frame).instance(py) {
        return call(runner, frame, &instance, method, arguments);
    }
    if method.atomicity != Atomicity::Plain {
        runner.savepoints.lock().add_tentative(&frame.key);
    }
    let instance = create_default(py, runner, frame);
    let result = instance.and_then(|instance| call(runner, frame, &instance, method, arguments));
    let is_tentative = runner.savepoints.lock().take_tentative(&frame.key);
    if is_tentative && Signal::Failure.is_in(py, &result) {
        runner.remove(py, &frame.key)?;
    }
    result
}

/// Replaces an object by a new one, for `__concoordinit__`.
pub(super) fn reset(runner: &Runner, frame: &Frame, arguments: Arguments<'_>) -> PyResult<()> {
    let (py, object) = (arguments.0.py(), changed(frame));
    if !object.exists() {
        create_default(py, runner, frame)?;
    } else if frame.key.class.has(py, REMOVING_HOOK) {
        return runner.undoing(py, Signal::Failure, object, || {
            call_removing_hook(py, runner, frame)?;
            // A removal that the hook has caused concerns only the old object.
            runner.take_removal(&frame.key);
            create(runner, frame, arguments)
        });
    }
    create(runner, frame, arguments)
}

/// Creates an object in place of any old one. If the constructor fails, that stays.
pub(super) fn create(runner: &Runner, frame: &Frame, arguments: Arguments<'_>) -> PyResult<()> {
    let (py, object) = (arguments.0.py(), changed(frame));
    let last_old = object.waits(py).map(|waits| waits.latest_number(py)).transpose()?;
    let instance = construct(runner, frame, arguments)?;
    if last_old.is_some() {
        // Calls that wait for built-in objects get the same error.
        let error = PyRuntimeError::new_err("it was initialised anew while the call waited");
        runner.waits(py, object)?.forget_object(py, &exception(py, &error), last_old)?;
    }
    runner.objects.replace(object, Some(instance.unbind()));
    Ok(())
}

fn create_default<'py>(py: Python<'py>, runner: &Runner, frame: &Frame) -> PyResult<Any<'py>> {
    check_implicit(py, &frame.key)?;
    match construct(runner, frame, no_arguments(py)) {
        Err(error) if Signal::of(py, &error) != Signal::Failure => {
            let (class, signal) = (&frame.key.class.name, error.get_type(py).name()?);
            runtime_error(format!("the constructor of {class} can't raise {signal}"))
                .inspect_err(|refusal| refusal.set_cause(py, Some(error)))
        }
        created => {
            created.inspect(|it| runner.objects.replace(changed(frame), Some(it.clone().unbind())))
        }
    }
}

/// Runs the constructor. If that fails, its timers are stopped.
fn construct<'py>(
    runner: &Runner,
    frame: &Frame,
    (args, kwargs): Arguments<'py>,
) -> PyResult<Any<'py>> {
    let (py, object, Key { class, name }) = (args.py(), changed(frame), &frame.key);
    let last_old = object.ask(py, |waits| waits.latest_number(py))?;
    let frame = Frame { mode: Mode::Construct(Arc::clone(object)), ..frame.clone() };
    let created = runner.frames.run(frame, |_| {
        let instance = class.cls.bind(py).call(args, kwargs.as_ref())?;
        // Only now, since it may set a timer before it stores the function in an attribute.
        for (method, is_lost_call) in object.ask(py, |waits| waits.methods_after(py, last_old))? {
            class.python.check_method(py, Some(instance.clone()), name, &method, is_lost_call)?;
        }
        Ok(instance)
    });
    if created.is_err() {
        object.ask(py, |waits| waits.stop_timers_after(py, last_old))?;
    }
    created
}

/// Removes the object, unless its hook refuses. Returns whether it existed.
pub(super) fn remove(py: Python<'_>, runner: &Runner, frame: &Frame) -> PyResult<bool> {
    let key = &frame.key;
    let events = runner.outbox.lock().count();
    if key.class.has(py, REMOVING_HOOK)
        && let Err(error) = method_ends::run(py, runner, changed(frame), Atomicity::Plain, || {
            call_removing_hook(py, runner, frame)
        })
    {
        if error.value(py).is_exact_instance_of::<RefusedError>() {
            return Err(error);
        }
        // A broken object must not be able to stay for ever.
        runner.outbox.lock().truncate(events);
        report_failure(runner, key, &PyString::new(py, REMOVING_HOOK), &error)?;
    }
    runner.remove(py, key)
}

fn call_removing_hook(py: Python<'_>, runner: &Runner, frame: &Frame) -> PyResult<()> {
    let Some(instance) = changed(frame).instance(py) else { return Ok(()) };
    let frame = Frame { has_command: false, ..frame.clone() };
    let result =
        runner.frames.run(frame, |_| unblocked(py, runner, instance.call_method0(REMOVING_HOOK)));
    if Signal::Block.is_in(py, &result) {
        return runtime_error(format!("{REMOVING_HOOK} can't wait"));
    }
    result.map(drop)
}

/// If a method has raised `UnblockingReturn`, wakes the calls and returns its result.
pub(super) fn unblocked<'py>(
    py: Python<'py>,
    runner: &Runner,
    result: PyResult<Any<'py>>,
) -> PyResult<Any<'py>> {
    match result {
        Err(error) if Signal::of(py, &error) == Signal::Unblock => {
            runner.host().unblock(py, error.value(py))
        }
        other => other,
    }
}

pub(super) fn report_failure(
    runner: &Runner,
    key: &Key,
    method: &Any<'_>,
    error: &PyErr,
) -> PyResult<()> {
    let py = method.py();
    runner.host().report_failure(
        py,
        key.class.cls.bind(py),
        &key.name,
        method,
        &exception(py, error),
    )
}

/// Refuses the call of an absent object, if its class has only those that were created.
fn check_implicit(py: Python<'_>, key: &Key) -> PyResult<()> {
    if key.class.is_explicit {
        return Err(NoSuchObjectError::new_err(format!("{} does not exist", key.described(py))));
    }
    Ok(())
}

/// Refuses a generator or a coroutine, whose code a call would not run.
fn check_runs(method: &Method) -> PyResult<()> {
    method.refusal.clone().map_or(Ok(()), |reason| Err(PyTypeError::new_err(reason)))
}

const fn changed(frame: &Frame) -> &Arc<Object> {
    frame.changed().expect("the frame may change its object")
}
