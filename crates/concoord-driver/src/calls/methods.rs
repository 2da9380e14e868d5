//! Calls constructors, methods and the hook `__concoord_removing__`. The caller must already have
//! entered a frame of the object.

use std::sync::Arc;

use concoord_convert::arguments::Arguments;
use pyo3::exceptions::{PyRuntimeError, PyTypeError};
use pyo3::intern;
use pyo3::prelude::*;
use pyo3::sync::PyOnceLock;
use pyo3::types::{PyDict, PyList, PyString, PyTuple};

use super::method_ends;
use crate::base::classes::{Key, Method, REMOVING_HOOK};
use crate::base::frames::{Frame, Mode};
use crate::base::object::Object;
use crate::objects::changes::Switch;
use crate::objects::reads;
use crate::objects::references;
use crate::pickling::parts::is_scalar;
use crate::python::errors::{NoSuchObjectError, RefusedError, Signal, exception, runtime_error};
use crate::python::host::{Any, Atomicity, TimerMethod};
use crate::runner::duties::Kind;
use crate::runner::unit::{Access, Cause, Unit};
use crate::runner::{Runner, undo};

/// Calls the method of a user.
pub(super) fn call<'py>(
    runner: &Runner,
    frame: &Frame,
    instance: &Any<'py>,
    method: &Method,
    mut arguments: Arguments<'py>,
) -> PyResult<Any<'py>> {
    let py = instance.py();
    if method.wants_command {
        let kwargs = arguments.kwargs.get_or_insert_with(|| PyDict::new(py));
        kwargs.set_item(intern!(py, "_concoord_command"), command(py, runner, frame)?)?;
    }
    frame.set_keeps_changes(method.atomicity != Atomicity::Whole);
    let bound = method.bind.bind(py).call1((instance, &frame.key.class.cls))?;
    let call = || deliverable(runner, frame, instance, arguments.pass_to(&bound)?);
    if Switch::is_on() && matches!(frame.mode, Mode::Read) {
        return reads::run(py, runner.objects(), &frame.key, &method.name, call);
    }
    call()
}

/// Converts a method's result into what its caller gets, if the result is an iterator, a view, or
/// the object itself. Other results stay as they are. Reading an iterator may run code of the
/// object, so this conversion counts as a part of the method.
pub(super) fn deliverable<'py>(
    runner: &Runner,
    frame: &Frame,
    instance: &Any<'py>,
    result: Any<'py>,
) -> PyResult<Any<'py>> {
    static COUNT: PyOnceLock<Py<PyAny>> = PyOnceLock::new();
    let is_usual = is_scalar(&result)
        || result.is_exact_instance_of::<PyList>()
        || result.is_exact_instance_of::<PyDict>()
        || result.is_exact_instance_of::<PyTuple>();
    if is_usual || !runner.rules().sends_common_values {
        return Ok(result);
    }
    let py = result.py();
    let count = COUNT.import(py, "sys", "getrefcount")?;
    let unshared: usize = count.call1((&PyList::empty(py),))?.extract()?;
    let is_shared = count.call1((&result,))?.extract::<usize>()? > unshared;
    runner.host().deliverable(py, instance, &result, is_shared, frame.route.depth > 0)
}

/// Returns the Python `Command` that identifies the client's call; `None` if the frame may not park
/// that call.
pub(super) fn command<'py>(
    py: Python<'py>,
    runner: &Runner,
    frame: &Frame,
) -> PyResult<Option<Any<'py>>> {
    let Some(it) = frame.command() else { return Ok(None) };
    runner.host().command(py, it.id.session.0, it.thread, it.id.sequence, &it.method).map(Some)
}

/// Returns the instance on which a read-only method runs. If the object does not exist, this
/// creates a temporary instance, which is not stored.
pub(super) fn instance_to_read<'py>(
    py: Python<'py>,
    runner: &Runner,
    frame: &Frame,
    method: &Method,
) -> PyResult<Any<'py>> {
    let key = &frame.key;
    check_runs(method)?;
    runner.collect_woken(py)?;
    if let Some(instance) = runner.objects().find_loaded(py, key)?.instance(py) {
        return Ok(instance);
    }
    check_implicit(py, key)?;
    let unit = Unit::new(py, Kind::Constructor, key, Access::Only(Mode::Isolated));
    Ok(runner.run(py, unit, |_, _| key.class.python.create_temporary(py, &frame.name(py)))?)
}

/// Calls a method that may change its object. Creates the object first, if need be.
pub(super) fn create_and_call<'py>(
    runner: &Runner,
    frame: &Frame,
    method: &Method,
    arguments: Arguments<'py>,
) -> PyResult<Any<'py>> {
    let py = arguments.py();
    check_runs(method)?;
    if let Some(instance) = changed(frame).instance(py) {
        return call(runner, frame, &instance, method, arguments);
    }
    if method.atomicity != Atomicity::Plain && !Switch::is_on() {
        runner.savepoints().add_tentative(&frame.key);
    }
    let instance = create_default(py, runner, frame);
    let result = instance.and_then(|instance| call(runner, frame, &instance, method, arguments));
    let is_tentative = runner.savepoints().take_tentative(&frame.key);
    if is_tentative && Signal::Failure.is_in(py, &result) {
        runner.remove(py, &frame.key)?;
    }
    result
}

/// Replaces an object by a newly constructed one, for a call of `__concoordinit__`.
pub(super) fn reset(runner: &Runner, frame: &Frame, arguments: Arguments<'_>) -> PyResult<()> {
    let py = arguments.py();
    let object = changed(frame);
    if !object.exists() {
        create_default(py, runner, frame)?;
    } else if frame.key.class.has(py, REMOVING_HOOK) {
        return undo::on_signal(py, runner, Signal::Failure, object, || {
            call_removing_hook(py, runner, frame)?;
            // If the hook has asked to remove its object, that meant the old object. The new object
            // must stay.
            runner.removals().take(&frame.key);
            create(runner, frame, arguments)
        });
    }
    create(runner, frame, arguments)
}

/// Runs the constructor, and replaces any existing instance by the new one. If the constructor
/// fails, the existing instance stays.
pub(super) fn create(runner: &Runner, frame: &Frame, arguments: Arguments<'_>) -> PyResult<()> {
    let py = arguments.py();
    let object = changed(frame);
    let last_old = object.waits(py).map(|waits| waits.latest_number(py)).transpose()?;
    let instance = construct(runner, frame, arguments)?;
    if last_old.is_some() {
        // The calls that are parked at the old object fail. Built-in objects use the same error for
        // this.
        let error = PyRuntimeError::new_err("it was initialised anew while the call waited");
        runner.waits(py, object)?.forget_object(py, &exception(py, &error), last_old)?;
    }
    runner.objects().replace(object, Some(instance.unbind()));
    Ok(())
}

fn create_default<'py>(py: Python<'py>, runner: &Runner, frame: &Frame) -> PyResult<Any<'py>> {
    check_implicit(py, &frame.key)?;
    match construct(runner, frame, Arguments::none(py)) {
        Ok(instance) => {
            runner.objects().replace(changed(frame), Some(instance.clone().unbind()));
            Ok(instance)
        }
        Err(error) if Signal::of(py, &error) == Signal::Failure => Err(error),
        Err(signal) => {
            let class = &frame.key.class.name;
            let name = signal.get_type(py).name()?;
            let error =
                PyRuntimeError::new_err(format!("the constructor of {class} can't raise {name}"));
            error.set_cause(py, Some(signal));
            Err(error)
        }
    }
}

/// Runs the constructor, and returns the new instance. If the constructor fails, the timers that it
/// has set are stopped.
fn construct<'py>(runner: &Runner, frame: &Frame, arguments: Arguments<'py>) -> PyResult<Any<'py>> {
    let py = arguments.py();
    let object = changed(frame);
    let Key { class, name } = &frame.key;
    references::check_creation(py, runner.objects(), &frame.key)?;
    let last_old = object.ask(py, |waits| waits.latest_number(py))?;
    let access = Access::Only(Mode::Construct(Arc::clone(object)));
    let unit = Unit {
        cause: Cause::Outer(frame),
        arguments,
        ..Unit::new(py, Kind::Constructor, &frame.key, access)
    };
    let created = runner.run(py, unit, |_, given| -> PyResult<_> {
        let instance = given.pass_to(class.cls.bind(py))?;
        // Check the methods of the new timers only after the constructor has ended. It may set a
        // timer first, and store the timer's function in an attribute later.
        let timers = object.ask(py, |waits| waits.methods_after(py, last_old))?;
        for TimerMethod { method, is_lost_call } in timers {
            class.python.check_method(py, Some(instance.clone()), name, &method, is_lost_call)?;
        }
        Ok(instance)
    });
    if created.is_err() {
        object.ask(py, |waits| waits.stop_timers_after(py, last_old))?;
    }
    Ok(created?)
}

/// Removes the frame's object, unless `__concoord_removing__` or a child prevents that. Returns
/// whether the object existed.
///
/// If the removal `is_forced`, the hook prevents it only with a `RefusedError`. Otherwise an object
/// with a broken hook could never be removed.
pub(crate) fn remove(
    py: Python<'_>,
    runner: &Runner,
    frame: &Frame,
    is_forced: bool,
) -> PyResult<bool> {
    let key = &frame.key;
    let has_hook = key.class.has(py, REMOVING_HOOK);
    references::check_removal(py, runner.objects(), key)?;
    if has_hook && let Err(reason) = changed(frame).check_loaded() {
        if !is_forced {
            runner.host().note_kept_object(py, reason.value(py))?;
            return Err(reason);
        }
        report_failed_removal(py, runner, key, &reason)?;
    } else if has_hook {
        let earlier_events = runner.outbox().count();
        if let Err(error) = run_removing_hook(py, runner, frame) {
            let is_refusal = error.value(py).is_exact_instance_of::<RefusedError>()
                || (runner.rules().obeys_failed_removing_hooks
                    && error.is_instance_of::<RefusedError>(py));
            if is_refusal || !is_forced {
                let hook = PyString::new(py, REMOVING_HOOK);
                frame.set_keeps_changes(!key.class.python.is_wholly_atomic(py, &hook)?);
                if !is_refusal {
                    runner.host().note_kept_object(py, error.value(py))?;
                }
                return Err(error);
            }
            runner.outbox().truncate(earlier_events);
            report_failure(runner, key, &PyString::new(py, REMOVING_HOOK), &error)?;
            report_failed_removal(py, runner, key, &error)?;
        }
        // The hook may have created a child that refers to the object, and so prevents its removal.
        frame.set_keeps_changes(true);
        references::check_removal(py, runner.objects(), key)?;
    }
    runner.remove(py, key)
}

/// Runs `__concoord_removing__` as the outermost method of its object, so that items and indexes
/// are written afterwards.
pub(crate) fn run_removing_hook(py: Python<'_>, runner: &Runner, frame: &Frame) -> PyResult<()> {
    method_ends::run(py, runner, frame, Atomicity::Plain, || call_removing_hook(py, runner, frame))
}

/// Warns the caller that `__concoord_removing__` has failed or could not run, and that the object
/// is removed all the same. Also records this in the history.
fn report_failed_removal(
    py: Python<'_>,
    runner: &Runner,
    key: &Key,
    error: &PyErr,
) -> PyResult<()> {
    if !runner.rules().warns_callers {
        return Ok(());
    }
    runner.notes().add_failed_hook(py, key, REMOVING_HOOK, error);
    runner.host().warn_of_removal(py, &key.class.name, error.value(py))
}

fn call_removing_hook(py: Python<'_>, runner: &Runner, frame: &Frame) -> PyResult<()> {
    let Some(instance) = changed(frame).instance(py) else { return Ok(()) };
    let unit = Unit {
        cause: Cause::Outer(frame),
        ..Unit::new(py, Kind::RemovingHook, &frame.key, Access::Only(frame.mode.clone()))
    };
    let hook = |_: &Frame, _| wake_calls(py, runner, instance.call_method0(REMOVING_HOOK));
    let result = runner.run(py, unit, hook).map_err(PyErr::from);
    if Signal::Park.is_in(py, &result) {
        return runtime_error(format!("{REMOVING_HOOK} can't wait"));
    }
    result.map(drop)
}

/// If a method has raised `UnblockingReturn`, wakes the parked calls that it names, and returns the
/// result that it carries. Any other `result` is returned unchanged.
pub(crate) fn wake_calls<'py>(
    py: Python<'py>,
    runner: &Runner,
    result: PyResult<Any<'py>>,
) -> PyResult<Any<'py>> {
    match result {
        Err(error) if Signal::of(py, &error) == Signal::Wake => {
            runner.host().unblock(py, error.value(py))
        }
        other => other,
    }
}

/// Logs the exception of a timer or a hook.
pub(crate) fn report_failure(
    runner: &Runner,
    key: &Key,
    method: &Any<'_>,
    error: &PyErr,
) -> PyResult<()> {
    let py = method.py();
    let cls = key.class.cls.bind(py);
    runner.host().report_failure(py, cls, &key.name, method, &exception(py, error))
}

/// Fails with `NoSuchObjectError` if the class needs explicit creation. Call this before a call
/// creates its missing object implicitly.
fn check_implicit(py: Python<'_>, key: &Key) -> PyResult<()> {
    if key.class.is_explicit {
        return Err(NoSuchObjectError::new_err(format!("{} does not exist", key.described(py))));
    }
    Ok(())
}

/// Fails if the method is a generator function or a coroutine function. Calling such a method would
/// not run its body.
fn check_runs(method: &Method) -> PyResult<()> {
    match &method.refusal {
        Some(reason) => Err(PyTypeError::new_err(reason.clone())),
        None => Ok(()),
    }
}

const fn changed(frame: &Frame) -> &Arc<Object> {
    frame.changed().expect("the frame may change its object")
}
