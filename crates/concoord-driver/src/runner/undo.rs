//! Undoes an atomic method or a transaction, with savepoints.
//!
//! All objects share one log and one worker, so nothing runs between the calls of a step. Only the
//! undo takes work:
//!
//! 1. A transaction opens a savepoint. So does each atomic method.
//! 2. Before a call may change an object, the innermost savepoint takes its before image.
//! 3. If the method raises, the images are restored, and so are the records of items and indexes. The
//!    objects still count as changed.
//! 4. In any case, the savepoint around it takes over the images that it lacks.
//!
//! A crash needs no undo: the cluster skips the whole unit, and the next worker never runs it.

use std::sync::Arc;
use std::time::Instant;

use pyo3::exceptions::{PyException, PyTypeError};
use pyo3::prelude::*;

use super::Runner;
use super::before_image::BeforeImage;
use super::savepoints::{Images, Owner};
use crate::base::classes::Key;
use crate::base::object::Object;
use crate::objects::index_entries;
use crate::python::errors::{Signal, describe, exception, exit_if_out_of_memory};
use crate::python::host::Any;

/// The effects that a step had when a savepoint was opened, apart from those on objects and records.
struct Effects {
    woken_calls: usize,
    events: usize,
    notes: usize,
    removals: Vec<Key>,
}

/// An exception may contain parts of an object. It keeps them as they were when it was raised.
struct Copies<'py> {
    exception: Any<'py>,
    parts: Py<PyAny>,
}

impl<'py> Copies<'py> {
    fn of(py: Python<'py>, runner: &Runner, cause: &PyErr) -> PyResult<Option<Self>> {
        if !runner.rules().undoes_in_place {
            return Ok(None);
        }
        let exception = cause.value(py).clone().into_any();
        let parts = runner.host().copy_parts(py, &exception)?;
        Ok(Some(Self { exception, parts }))
    }
}

/// Runs code within a savepoint, and undoes its effects if `is_undone` says so.
pub(crate) fn with_savepoint<T>(
    py: Python<'_>,
    runner: &Runner,
    owner: Owner,
    code: impl FnOnce() -> PyResult<T>,
    is_undone: impl FnOnce(&PyResult<T>) -> bool,
) -> PyResult<T> {
    let savepoints = &runner.savepoints;
    let records = runner.objects.records();
    let depth = savepoints.depth();
    if depth == 0 {
        runner.used.clear();
    }
    let before = Effects {
        woken_calls: runner.woken.detach(py, runner.host())?,
        events: runner.outbox.count(),
        notes: runner.notes.count(),
        removals: runner.removals.to_vec(),
    };
    let position = records.begin_savepoint();
    savepoints.push(owner);

    let result = code();

    let is_undone = is_undone(&result);
    if is_undone {
        records.undo_to(position);
    }
    records.end_savepoint();
    // Hooks of the copied values may fetch items, which the images must get.
    let copies = match &result {
        Err(cause) if is_undone => Copies::of(py, runner, cause),
        Ok(_) | Err(_) => Ok(None),
    };
    let images = savepoints.pop();
    assert_eq!(savepoints.depth(), depth, "inner savepoints end first");
    if is_undone && let Err(error) = copies.and_then(|it| undo(py, runner, &images, &before, it)) {
        runner.host().fail_undo(py, &exception(py, &error))?;
    }
    for (key, image) in images {
        if savepoints.needs(&key) {
            savepoints.add(key, image);
        }
    }
    result
}

/// Runs code that changes an object, and undoes its effects if it raises this signal.
pub(crate) fn on_signal<T>(
    py: Python<'_>,
    runner: &Runner,
    signal: Signal,
    object: &Arc<Object>,
    code: impl FnOnce() -> PyResult<T>,
) -> PyResult<T> {
    let code = || {
        prepare(py, runner, object)?;
        code()
    };
    with_savepoint(py, runner, Owner::Method, code, |result| signal.is_in(py, result))
}

/// Lets the innermost savepoint undo the next changes of an object.
pub(crate) fn prepare(py: Python<'_>, runner: &Runner, object: &Arc<Object>) -> PyResult<()> {
    if !runner.savepoints.needs(&object.key) {
        return Ok(());
    }
    object.check_loaded()?;
    let start = Instant::now();
    let image = take_image(py, runner, object).map_err(|it| no_image(py, runner, object, it))?;
    runner.activity.add_undo(&object.key, start.elapsed());
    runner.savepoints.add(object.key.clone(), image);
    Ok(())
}

/// What an undo restores of an object.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Image {
    Whole,
    WithoutOpaqueParts,
}

/// As [`prepare`], also for an object that can't be pickled.
pub(crate) fn prepare_any(
    py: Python<'_>,
    runner: &Runner,
    object: &Arc<Object>,
) -> PyResult<Image> {
    let prepared = prepare(py, runner, object);
    if prepared.is_ok() || !runner.rules().undoes_unpicklable {
        return prepared.map(|()| Image::Whole);
    }
    let image = BeforeImage::take_without_pickle(py, &runner.objects, object)?;
    runner.savepoints.add(object.key.clone(), image);
    Ok(Image::WithoutOpaqueParts)
}

fn take_image(py: Python<'_>, runner: &Runner, object: &Arc<Object>) -> PyResult<BeforeImage> {
    let take =
        |arguments| BeforeImage::take(py, &runner.objects, object, arguments, runner.rules());
    let Some(arguments) = object.timer_arguments(py) else { return take(None) };
    // Only the undo of a whole timer restores its arguments.
    if runner.savepoints.depth() > arguments.depth {
        return take(None);
    }
    match take(Some(arguments.list.unbind())) {
        // A timer runs even if its arguments can't be pickled.
        Err(error) if error.is_instance_of::<PyException>(py) => {
            exit_if_out_of_memory(py, &error);
            object.take_timer_arguments();
            take(None)
        }
        image => image,
    }
}

/// Returns the exception for a call whose object has no before image, for this reason.
fn no_image(py: Python<'_>, runner: &Runner, object: &Object, reason: PyErr) -> PyErr {
    if runner.rules().contains_failures {
        exit_if_out_of_memory(py, &reason);
    }
    if !reason.is_instance_of::<PyException>(py) {
        return reason;
    }
    PyTypeError::new_err(format!(
        "a transaction or an atomic method can't use {}, which can't be pickled: {}",
        object.key.described(py),
        describe(py, &reason)
    ))
}

fn undo(
    py: Python<'_>,
    runner: &Runner,
    images: &Images,
    before: &Effects,
    copies: Option<Copies<'_>>,
) -> PyResult<()> {
    let host = runner.host();
    runner.woken.collect(py, host)?;
    for (key, image) in images {
        runner.frames().isolate(key, || image.restore(py, &runner.objects))?;
    }
    if let Some(Copies { exception, parts }) = copies {
        host.replace_parts(py, &exception, &parts)?;
    }
    // An object may have been loaded from a pickle. The end of a running method updates its indexes.
    for (key, image) in images.iter().filter(|(key, _)| !key.class.indexes.is_empty()) {
        if !runner.frames().is_changing(key)
            && let Some(instance) = image.object().instance(py)
        {
            index_entries::follow_copy(&runner.objects, image.object(), &instance)?;
        }
    }
    runner.woken.truncate(before.woken_calls);
    runner.outbox.truncate(before.events);
    runner.notes.undo(before.notes);
    runner.removals.restore(&before.removals);
    Ok(())
}
