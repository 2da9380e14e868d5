//! Does the work that follows the outermost method of an object: saves the object's open items, and
//! updates its indexes. An *open item* is an item of a `SortedDict` whose value the method may have
//! changed in place.
//!
//! | what fails | a plain method | an atomic method |
//! | --- | --- | --- |
//! | an item can't be saved | raises, and that item keeps its record | is undone |
//! | a key of an index is taken or invalid, or names a missing object | is undone | is undone |

use std::cell::Cell;

use pyo3::prelude::*;

use crate::base::classes::Index;
use crate::base::frames::Frame;
use crate::base::object::Object;
use crate::collections::items::write_back;
use crate::objects::changes::Switch;
use crate::objects::index_entries::{self, Finding};
use crate::objects::references;
use crate::python::errors::{RefusedError, Signal};
use crate::python::host::Atomicity;
use crate::runner::partly_run;
use crate::runner::savepoints::Owner;
use crate::runner::undo::Image;
use crate::runner::{Runner, undo, unused_items};

/// Runs `code`, which may change the object of `frame`. If this is the object's outermost frame,
/// then saves the changed items of the object and updates its indexes. All code that may change an
/// object must run through this function.
pub(crate) fn run<T>(
    py: Python<'_>,
    runner: &Runner,
    frame: &Frame,
    atomicity: Atomicity,
    code: impl FnOnce() -> PyResult<T>,
) -> PyResult<T> {
    let result = run_and_write(py, runner, frame, atomicity, code);
    // An exception from `keep_on` counts only if nothing has replaced it on its way here.
    if Switch::is_on()
        && let Some(kept) = runner.savepoints().take_kept()
        && result.as_ref().is_err_and(|error| error.value(py).is(&kept))
    {
        runner.savepoints().keep(kept);
    }
    result
}

fn run_and_write<T>(
    py: Python<'_>,
    runner: &Runner,
    frame: &Frame,
    atomicity: Atomicity,
    code: impl FnOnce() -> PyResult<T>,
) -> PyResult<T> {
    if !runner.frames().is_outermost(frame) {
        if Switch::is_on() {
            frame.begin_method(atomicity);
        }
        return code();
    }
    frame.begin_method(atomicity);
    let object = frame.changed().expect("the frame may change its object");
    object.check_loaded()?;
    if frame.key.class.indexes.is_empty() {
        return save_items(py, runner, object, code());
    }
    let judge = |index: &Index, finding| judge(py, runner, index, finding);
    if Switch::is_on() {
        let result = save_items(py, runner, object, code());
        if runner.removals().contains(&frame.key) || is_undone(py, runner, &result) {
            return result;
        }
        // The savepoint of the unit undoes the method if an index refuses a key.
        return match index_entries::update(py, runner.objects(), object, judge) {
            Ok(()) => result,
            Err(error) => Err(in_place_of(py, result, error)),
        };
    }
    let is_refused = Cell::new(false);
    let with_indexes = || {
        // If an index refuses the change, the object must be restored from a copy. A wholly atomic
        // method takes that copy itself, and this savepoint then takes it over.
        let needs_image = atomicity != Atomicity::Whole || !object.exists();
        // Run the method even if the object can't be pickled, since the method may be meant to
        // repair the object.
        let image =
            if needs_image { undo::prepare_any(py, runner, object) } else { Ok(Image::Whole) };
        let result = save_items(py, runner, object, code());
        if runner.removals().contains(&frame.key) {
            return result;
        }
        let Err(error) = index_entries::update(py, runner.objects(), object, judge) else {
            return result;
        };
        is_refused.set(true);
        match image {
            Ok(image) => frame.set_keeps_changes(image == Image::WithoutOpaqueParts),
            Err(reason) => runner.host().fail_undo(py, reason.value(py))?,
        }
        Err(in_place_of(py, result, error))
    };
    let result =
        undo::with_savepoint(py, runner, Owner::Indexes, with_indexes, |_| is_refused.get());
    // The undo may have replaced the instance by a copy from a pickle. The copy's keys may differ,
    // so update the index entries to match them.
    if is_refused.get()
        && let Some(instance) = object.instance(py)
    {
        index_entries::follow_copy(runner.objects(), object, &instance)?;
    }
    result
}

/// Whether a method has failed, so that its unit will be undone anyway.
fn is_undone<T>(py: Python<'_>, runner: &Runner, result: &PyResult<T>) -> bool {
    Signal::Failure.is_in(py, result) && !runner.savepoints().has_kept()
}

fn judge(py: Python<'_>, runner: &Runner, index: &Index, finding: Finding) -> PyResult<()> {
    let Finding::NewParent(parent) = finding else {
        return Err(index_entries::duplicate(py, index)?);
    };
    if !runner.objects().exists(&parent) || runner.removals().contains(&parent) {
        return Err(references::missing(py, index, &parent));
    }
    Ok(())
}

/// If an atomic method is the outermost method of its object, saves the items that it may have
/// changed in place. This happens inside of the method's savepoint, so that a failure still undoes
/// the method.
pub(super) fn end_atomic(
    py: Python<'_>,
    runner: &Runner,
    object: &Object,
    atomicity: Atomicity,
) -> PyResult<()> {
    let frames = runner.frames();
    if atomicity != Atomicity::Plain {
        unused_items::take_all_out(py, runner, &object.key, b"")?;
    }
    let open = match atomicity {
        Atomicity::Plain => None,
        Atomicity::Wrapped => frames.open_items(py, &object.key),
        Atomicity::Whole => {
            frames.replace_open_items(&object.key, None).map(|it| it.into_bound(py))
        }
    };
    match open {
        Some(open) => write_back(runner, object, &open),
        None => Ok(()),
    }
}

/// Saves the items that a method may have changed in place, after the method has ended with
/// `result`. Returns `result`, or the error if an item can't be saved.
fn save_items<T>(
    py: Python<'_>,
    runner: &Runner,
    object: &Object,
    result: PyResult<T>,
) -> PyResult<T> {
    unused_items::take_all_out(py, runner, &object.key, b"")?;
    let Some(open) = runner.frames().replace_open_items(&object.key, None) else { return result };
    let Err(error) = write_back(runner, object, open.bind(py)) else { return result };
    // The call fails, but the method's other changes remain. So the parked calls that the method
    // has taken from a queue must still be woken.
    if let Err(signal) = &result
        && Signal::of(py, signal) == Signal::Wake
    {
        runner.host().unblock(py, signal.value(py))?;
    }
    Err(in_place_of(py, result, partly_run::unsendable(py, runner, error)))
}

/// Chooses the exception for the caller, if saving items or updating indexes has failed with
/// `error` after a method ended with `result`. Usually `error` wins. But a `RefusedError`, by which
/// a hook refuses a removal, must stay the exception.
fn in_place_of<T>(py: Python<'_>, result: PyResult<T>, error: PyErr) -> PyErr {
    match result {
        Ok(_) => {}
        Err(refusal) if refusal.value(py).is_exact_instance_of::<RefusedError>() => {
            refusal.set_cause(py, Some(error));
            return refusal;
        }
        Err(earlier) => error.set_cause(py, Some(earlier)),
    }
    error
}
