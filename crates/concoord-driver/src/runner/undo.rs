//! Undoes an atomic method or a transaction, with savepoints.
//!
//! All objects share one log and one worker, so nothing else runs between the calls of a step, and
//! no locks are needed. Only the undo takes work:
//!
//! 1. A transaction opens a savepoint. So does each atomic method.
//! 2. Before a call may change an object, the innermost savepoint takes the object's *before
//!    image*: a copy of its present state.
//! 3. If the method raises, the objects are restored from their images. The records of items and
//!    indexes are restored too. The objects still count as changed.
//! 4. When a savepoint ends, with or without an undo, the surrounding savepoint takes over the
//!    images of the objects for which it has none yet.
//!
//! An edit needs no before image. The savepoint [keeps the replaced values](super::edit_image)
//! instead.
//!
//! A crash needs no undo: the cluster skips the whole unit, and the next worker never runs it.

use std::sync::Arc;
use std::time::Instant;

use concoord_protocol::unit::UnitKind;
use pyo3::exceptions::{PyException, PyTypeError};
use pyo3::prelude::*;

use super::Runner;
use super::before_image::BeforeImage;
use super::edit_image::EditImage;
use super::savepoints::{Owner, Saved};
use crate::base::classes::Key;
use crate::base::object::Object;
use crate::formats::extra_records::ExtraRecords;
use crate::objects::index_entries;
use crate::python::errors::{Signal, describe, exception, exit_if_out_of_memory};
use crate::python::host::Any;

/// The step's side effects at the moment when a savepoint was opened, so that an undo can return to
/// them. Changes of objects and records are tracked elsewhere.
struct Effects {
    woken_calls: usize,
    events: usize,
    notes: usize,
    removals: Vec<Key>,
}

/// Copies of the values in an exception, taken before an undo. The exception may refer to parts of
/// an object, which the undo changes. With the copies, it still shows the values from when it was
/// raised.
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
    // Copy the exception's values while the savepoint is still open. Copying may run code of a user
    // that fetches items of a `SortedDict`, and the savepoint's copies of the objects must include
    // those items.
    let copies = match &result {
        Err(cause) if is_undone => Copies::of(py, runner, cause),
        Ok(_) | Err(_) => Ok(None),
    };
    let saved = savepoints.pop();
    assert_eq!(savepoints.depth(), depth, "inner savepoints end first");
    if is_undone && let Err(error) = copies.and_then(|it| undo(py, runner, &saved, &before, it)) {
        runner.host().fail_undo(py, &exception(py, &error))?;
    }
    for edit in saved.edits {
        if savepoints.needs(edit.key()) {
            savepoints.add_edit(edit);
        }
    }
    for (key, image) in saved.images {
        if savepoints.needs(&key) {
            savepoints.add(key, image);
        }
    }
    result
}

/// Runs `code`, which changes `object`, within a savepoint. Undoes its effects if it raises the
/// kind of exception that `signal` names.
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

/// Makes the next changes of an object undoable: gives the innermost savepoint a before image (a
/// copy of the present state) of the object, unless it has one.
pub(crate) fn prepare(py: Python<'_>, runner: &Runner, object: &Arc<Object>) -> PyResult<()> {
    if !runner.savepoints.needs(&object.key) {
        return Ok(());
    }
    object.check_loaded()?;
    let start = Instant::now();
    let image = take_image(py, runner, object).map_err(|it| no_image(py, runner, object, it))?;
    runner.activity.add_copy(UnitKind::Undo, &object.key, object.size().bytes, start.elapsed());
    runner.savepoints.add(object.key.clone(), image);
    Ok(())
}

/// Returns what [`add_edit`] needs from before an edit, or `None` if nothing can undo the edit, or
/// if a before image covers it.
pub(crate) fn before_edit(runner: &Runner, object: &Object) -> Option<ExtraRecords> {
    if !runner.savepoints.needs(&object.key) {
        return None;
    }
    Some(object.with_extra_records(|extra| extra.clone()))
}

/// Keeps the values that an edit has just `replaced`, so that the edit can be undone.
pub(crate) fn add_edit(
    runner: &Runner,
    object: &Arc<Object>,
    before: ExtraRecords,
    replaced: Py<PyAny>,
) {
    runner.savepoints.add_edit(EditImage::new(object, before, replaced));
}

/// How much of an object an undo can restore: everything, or everything except the values that only
/// `pickle` could copy.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Image {
    Whole,
    WithoutOpaqueParts,
}

/// As [`prepare`], but also works for an object that can't be pickled. The result says how complete
/// an undo will be.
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
    // This savepoint covers only a part of the timer's method. Only an undo of the whole method
    // restores the timer's arguments.
    if runner.savepoints.depth() > arguments.depth {
        return take(None);
    }
    match take(Some(arguments.list.unbind())) {
        // The timer must run even if its arguments can't be pickled. So copy the object for the
        // undo again, without them.
        Err(error) if error.is_instance_of::<PyException>(py) => {
            exit_if_out_of_memory(py, &error);
            object.take_timer_arguments();
            take(None)
        }
        image => image,
    }
}

/// Returns the exception for a call that can't run, because copying its object for a possible undo
/// has failed with `reason`.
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
    Saved { images, edits }: &Saved,
    before: &Effects,
    copies: Option<Copies<'_>>,
) -> PyResult<()> {
    let host = runner.host();
    runner.woken.collect(py, host)?;
    for (key, image) in images {
        runner.frames().isolate(key, || image.restore(py, &runner.objects))?;
    }
    for edit in edits.iter().rev() {
        runner.frames().isolate(edit.key(), || edit.restore(py, &runner.objects))?;
    }
    if let Some(Copies { exception, parts }) = copies {
        host.replace_parts(py, &exception, &parts)?;
    }
    // The undo may have loaded an object from a pickle, which can change its index keys. Update the
    // index entries now, unless a method of the object is still running: that method updates them
    // when it ends.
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
