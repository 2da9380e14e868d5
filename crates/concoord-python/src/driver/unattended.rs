//! Runs the units for which no client waits: timers, and the hooks for sessions.
//!
//! From version 3 on, one that raises or is skipped stays with its object as a *failed
//! timer*. One is postponed if its method is blocked, or if it calls a blocked one and is wholly undone.

use std::sync::Arc;

use bytes::Bytes;
use concoord_protocol::unit::{LOAD, UnitKind};
use pyo3::prelude::*;
use pyo3::types::{PyDict, PyList, PyString, PyTuple};

use super::classes::Key;
use super::errors::{ObjectCrashedError, describe, exit_if_out_of_memory, is_from_block};
use super::frames::Frame;
use super::method_ends;
use super::methods::{report_failure, unblocked};
use super::object::{Object, TimerArguments};
use super::objects::set_aside::Unloaded;
use super::parts::is_scalar;
use super::python::{Any, Timer};
use super::runner::Runner;

/// A timer of a blocked method is tried again after this time.
const POSTPONED_MS: u64 = 30_000;

/// Loads an object in a unit of its own, so that no call gets the blame. Returns false if the object is
/// set aside. It then loses the keys in the indexes that are `due`.
pub(super) fn load(py: Python<'_>, runner: &Runner, key: &Key, due: &[Bytes]) -> PyResult<bool> {
    let objects = &runner.objects;
    if runner.rules().contains_failures && !objects.is_set_aside(key) {
        objects.units.lock().begin_next(UnitKind::Hook, key, LOAD);
        if objects.follow_verdict() {
            let (number, time_ms) =
                (objects.unique_number(&key.class, 0), runner.context.lock().time_ms);
            let unloaded = Unloaded { number, time_ms, ended: Vec::new() };
            objects
                .headers
                .lock()
                .of(&key.class)
                .set_aside
                .objects
                .insert(key.name.to_string(), unloaded);
        } else {
            objects.find(py, key);
        }
        objects.units.lock().end();
    }
    if objects.is_set_aside(key) {
        return objects.wait_indexes.set_aside(py, key, due).map(|()| false);
    }
    Ok(true)
}

/// Makes the call of a timer, or with a session that of `call_when_lost`.
pub(super) fn fire(
    runner: &Runner,
    key: &Key,
    timer: Timer<'_>,
    session: Option<u64>,
) -> PyResult<()> {
    runner.begin_unit(timer.method.py(), ("timer", key.names(), timer.number))?;
    run(runner, key, timer, session)
}

pub(super) fn call_hook(
    runner: &Runner,
    key: &Key,
    hook: &str,
    args: Bound<'_, PyTuple>,
    session: Option<u64>,
) -> PyResult<()> {
    let (method, kwargs) = (PyString::new(args.py(), hook), PyDict::new(args.py()));
    run(runner, key, Timer { due: 0, number: 0, method, args, kwargs }, session)
}

fn run(runner: &Runner, key: &Key, mut timer: Timer<'_>, session: Option<u64>) -> PyResult<()> {
    let (py, name) = (timer.method.py(), timer.method.clone());
    let (object, method) = (runner.change(py, key)?, name.to_str().unwrap_or_default());
    let Some(instance) = object.instance(py) else { return Ok(()) };
    let later = runner.context.lock().clock_ms + POSTPONED_MS;
    if runner.objects.headers.lock().is_blocked(key, method) {
        return keep(runner, &object, Timer { due: later, ..timer }, None);
    }
    let kind = if session.is_some() { UnitKind::Hook } else { UnitKind::Timer };
    runner.objects.units.lock().begin_next(kind, key, method);
    runner.notes.begin_unit(
        key,
        method,
        &(timer.args.clone(), Some(timer.kwargs.clone())),
        session,
    );
    let arguments = arguments_to_undo(runner, key, &timer)?;
    let are_mutable = arguments.is_some();
    object.fields.lock().timer_arguments = arguments;
    let result = if runner.objects.follow_verdict() {
        Err(ObjectCrashedError::new_err("it has crashed the worker or exceeded its time limit"))
    } else {
        runner.frames.run(Frame::changing(&object), |_| {
            let call = || instance.call_method(&name, &timer.args, Some(&timer.kwargs));
            let atomicity = key.class.python.atomicity(py, &name)?;
            unblocked(py, runner, method_ends::run(py, runner, &object, atomicity, call))
        })
    };
    let arguments = object.fields.lock().timer_arguments.take();
    let are_restored = !are_mutable || arguments.is_some();
    if let Some(arguments) = arguments {
        (timer.args, timer.kwargs) =
            arguments.list.cast_bound::<PyList>(py)?.to_tuple().extract()?;
    }
    runner.notes.end(py, &result);
    runner.outbox.lock().end_unit(result.is_ok());
    let mut failed = None;
    if result.as_ref().is_err_and(|it| is_from_block(py, it))
        && are_restored
        && key.class.python.is_wholly_atomic(py, &name)?
    {
        // All of it was undone, so it can run again.
        keep(runner, &object, Timer { due: later, ..timer }, None)?;
    } else if let Err(error) = result {
        if runner.rules().contains_failures {
            exit_if_out_of_memory(py, &error);
            timer.due = runner.context.lock().time_ms;
            failed = Some((timer, describe(py, &error)));
        }
        report_failure(runner, key, &name, &error)?;
    }
    runner.finish_removals(py)?;
    runner.objects.units.lock().end();

    // The check of the arguments runs their code, which may crash even if the timer was skipped. So it is
    // a unit, too. It gets a number even if the timer succeeds, so later units keep theirs.
    if are_mutable {
        runner.objects.units.lock().begin_unmeasured(kind, key, method);
    }
    if let (Some((timer, error)), Some(instance)) = (failed, object.instance(py)) {
        if !are_mutable || are_restored && can_be_saved(runner, key, &instance, &timer) {
            keep(runner, &object, timer, Some(error))?;
        } else {
            runner.host().report_dropped(py, method, "its arguments can't be saved")?;
        }
    }
    runner.objects.units.lock().end();
    Ok(())
}

/// A running timer is no longer in its object's waits, so the before image would miss its arguments.
fn arguments_to_undo(
    runner: &Runner,
    key: &Key,
    timer: &Timer<'_>,
) -> PyResult<Option<TimerArguments>> {
    let (py, Timer { method, args, kwargs, .. }) = (timer.args.py(), timer);
    if !runner.rules().contains_failures
        || args.iter().chain(kwargs.values()).all(|it| is_scalar(&it))
    {
        return Ok(None);
    }
    Ok(Some(TimerArguments {
        list: PyList::new(py, [args.as_any(), kwargs.as_any()])?.into_any().unbind(),
        depth: usize::from(key.class.python.is_wholly_atomic(py, method)?),
    }))
}

/// Whether a checkpoint could save the arguments of a timer.
fn can_be_saved<'py>(runner: &Runner, key: &Key, instance: &Any<'py>, timer: &Timer<'py>) -> bool {
    if runner.objects.follow_verdict() {
        return false;
    }
    let (py, arguments) = (instance.py(), (&timer.args, &timer.kwargs));
    let result = key.class.format.check_part(py, &key.name, instance, arguments);
    result.inspect_err(|error| exit_if_out_of_memory(py, error)).is_ok()
}

/// Gives a call back to its object: as a failed timer if it has an error, or else as a pending one.
fn keep(
    runner: &Runner,
    object: &Arc<Object>,
    Timer { due, mut number, method, args, kwargs }: Timer<'_>,
    error: Option<String>,
) -> PyResult<()> {
    let (py, waits) = (args.py(), runner.waits(args.py(), object)?);
    if number == 0 {
        number = runner.objects.unique_number(&object.key.class, waits.latest_number(py)?);
    }
    runner.objects.wait_indexes.invalidate(object);
    waits.keep(py, (due, number), (method, args, kwargs), error)?;
    runner.objects.wait_indexes.update_sessions(py, object)
}
