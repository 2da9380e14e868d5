//! When the outermost method of an object ends, its open items and its indexes follow.
//!
//! | what fails | a plain method | an atomic method |
//! | --- | --- | --- |
//! | an item can't be saved | raises, and that item keeps its record | is undone |
//! | a key of an index is taken or invalid | is undone | is undone |

use std::cell::Cell;
use std::sync::Arc;

use pyo3::prelude::*;

use super::errors::DuplicateError;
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
        match runner.frames.replace_open_items(key, None) {
            Some(open) => unless_failed(py, result, write_back(runner, object, open.bind(py))),
            None => result,
        }
    };
    if key.class.indexes.is_empty() {
        return with_items();
    }
    let is_refused = Cell::new(false);
    let with_indexes = || {
        // Otherwise the method takes the image, and this savepoint takes it over.
        if atomicity != Atomicity::Whole || !object.exists() {
            runner.prepare_undo(py, object)?;
        }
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
        is_refused.set(updated.is_err());
        unless_failed(py, result, updated)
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

fn unless_failed<T>(py: Python<'_>, result: PyResult<T>, end: PyResult<()>) -> PyResult<T> {
    let Err(error) = end else { return result };
    if let Err(earlier) = result {
        error.set_cause(py, Some(earlier));
    }
    Err(error)
}
