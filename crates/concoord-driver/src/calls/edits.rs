//! Runs an edit: a call that replaces values of an object by their paths, and runs no method.
//! `_host/editing/edits.py` checks the arguments and replaces the values.

use std::sync::Arc;

use concoord_convert::arguments::Arguments;
use pyo3::prelude::*;

use super::method_ends;
use crate::base::classes::Key;
use crate::base::frames::Frame;
use crate::base::object::Object;
use crate::python::host::{Any, Atomicity, Edited};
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
        let instance = object.instance(py);
        let Edited { result, replaced } = runner.host().edit(
            py,
            &class.cls,
            name,
            instance,
            &given.args,
            given.kwargs.as_ref(),
        )?;
        undo::add_edit(runner, object, replaced);
        Ok(result)
    })
}
