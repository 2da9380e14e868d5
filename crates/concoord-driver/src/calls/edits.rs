//! Runs an edit: a call that replaces or deletes values of an object by their paths, and runs no
//! method. `_host/editing/edits.py` checks the arguments and changes the values.

use std::sync::Arc;

use concoord_convert::arguments::Arguments;
use pyo3::prelude::*;

use super::method_ends;
use crate::base::classes::Key;
use crate::base::frames::Frame;
use crate::base::object::Object;
use crate::python::host::{Any, Atomicity, Edited, EditedObject};
use crate::runner::{Runner, undo};

/// Edits the object of `frame`, and updates its indexes. If this fails, the object is unchanged.
pub(super) fn run<'py>(
    runner: &Runner,
    frame: &Frame,
    object: &Arc<Object>,
    given: &Arguments<'py>,
) -> PyResult<Any<'py>> {
    let py = given.py();
    let Key { class, name } = &frame.key;
    // Like a wholly atomic method, an edit prepares its own undo.
    method_ends::run(py, runner, frame, Atomicity::Whole, || {
        let before = undo::before_edit(runner, object);
        let edited = EditedObject {
            class_name: &class.name,
            name,
            instance: object.instance(py),
            waits: object.waits(py),
            is_recorded: runner.notes().shows_values(),
        };
        let Edited { result, replaced, noted } =
            runner.host().edit(py, edited, &given.args, given.kwargs.as_ref())?;
        if let Some(before) = before {
            undo::add_edit(runner, object, before, replaced);
        }
        if let Some(noted) = noted {
            runner.notes().add_edit(&noted);
        }
        Ok(result)
    })
}
