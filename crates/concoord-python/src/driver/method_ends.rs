//! When the outermost method of an object ends, its open items are saved and its indexes are updated.
//!
//! | what fails | a plain method | an atomic method |
//! | --- | --- | --- |
//! | an item can't be saved | raises, and that item keeps its record | is undone |
//! | a key of an index is taken or invalid | is undone | is undone |

use std::cell::Cell;
use std::sync::Arc;

use pyo3::prelude::*;

use super::errors::{DuplicateError, RefusedError, Signal};
use super::items::write_back;
use super::object::Object;
use super::objects::index_entries;
use super::python::Atomicity;
use super::runner::Runner;
use super::runner::savepoints::Owner;

/// Runs all code that may change the object of the frame that was just entered.
pub(super) fn run<T>(
    py: Python<'_>,
    runner: &Runner,
    object: &Arc<Object>,
    atomicity: Atomicity,
    code: impl FnOnce() -> PyResult<T>,
) -> PyResult<T> {
    let key = &object.key;
    if !runner.frames.begin_method(atomicity) {
        return code();
    }
    let with_items = || {
        let result = code();
        let Some(open) = runner.frames.replace_open_items(key, None) else { return result };
        let Err(error) = write_back(runner, object, open.bind(py)) else { return result };
        // The other changes stay, so the calls that it has taken from a queue must be woken.
        if let Err(signal) = &result
            && Signal::of(py, signal) == Signal::Unblock
        {
            runner.host().unblock(py, signal.value(py))?;
        }
        Err(in_place_of(py, result, error))
    };
    if key.class.indexes.is_empty() {
        return with_items();
    }
    let is_refused = Cell::new(false);
    let with_indexes = || {
        // A wholly atomic method takes an image, which this savepoint then takes over.
        let needs_image = atomicity != Atomicity::Whole || !object.exists();
        // An object that can't be pickled has no image. A method must still be able to repair it.
        let no_image = needs_image.then(|| runner.prepare_undo(py, object).err()).flatten();
        let result = with_items();
        if runner.removals.lock().contains(key) {
            return result;
        }
        let updated = index_entries::update(py, &runner.objects, object, |index, _| {
            let error = DuplicateError::new_err(format!(
                "another object has this key in {}",
                index.python.0
            ));
            error.value(py).setattr("index", &index.name).and(Err(error))
        });
        let Err(error) = updated else { return result };
        is_refused.set(true);
        no_image.map_or(Ok(()), |reason| runner.host().fail_undo(py, reason.value(py)))?;
        Err(in_place_of(py, result, error))
    };
    runner.with_savepoint(py, Owner::Indexes, with_indexes, |_| is_refused.get())
}

/// Saves the open items at the end of the outermost method, while that can still be undone.
pub(super) fn end_atomic(
    py: Python<'_>,
    runner: &Runner,
    object: &Object,
    atomicity: Atomicity,
) -> PyResult<()> {
    let open = match atomicity {
        Atomicity::Plain => None,
        Atomicity::Wrapped => runner.frames.open_items(py, &object.key),
        Atomicity::Whole => runner.frames.replace_open_items(&object.key, None),
    };
    open.map_or(Ok(()), |open| write_back(runner, object, open.bind(py)))
}

/// Returns the exception of a method whose end has failed. A hook's refusal of a removal must stay one.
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
