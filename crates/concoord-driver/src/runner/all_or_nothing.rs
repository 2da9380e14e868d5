//! Makes a unit, a transaction or a group of calls atomic, and saves its changes. This applies only
//! while the [`Switch`](changes::Switch) is on.

use std::cell::Cell;
use std::sync::Arc;

use pyo3::prelude::*;

use super::savepoints::Owner;
use super::{Runner, undo};
use crate::base::object::Object;
use crate::objects::changes::{self};

/// How code has ended, as far as its changes are concerned.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Ending {
    Succeeded,
    /// It has raised an exception that its method names in `keep_on`.
    Kept,
    Undone,
}

/// Runs `code`, and undoes it if it fails. `has_failed` tells a failure that is not an error, such
/// as an exception that is encoded already.
///
/// The outermost such code also saves the objects that it has changed. If one can't be saved, the
/// code is undone, and that is its error. If the code `is_last` in its step, as a client's call is,
/// the end of the step need not look at those objects again.
pub(crate) fn run<T>(
    py: Python<'_>,
    runner: &Runner,
    owner: Owner,
    is_last: bool,
    code: impl FnOnce() -> PyResult<T>,
    has_failed: impl FnOnce(&T) -> bool,
) -> (PyResult<T>, Ending) {
    let is_outermost = runner.savepoints.count() == 0;
    let ending = Cell::new(Ending::Undone);
    let with_save = || {
        let result = code();
        let is_kept = runner.savepoints.take_kept().is_some();
        let has_succeeded = result.as_ref().is_ok_and(|output| !has_failed(output));
        if has_succeeded || is_kept {
            if is_outermost {
                let objects = to_save(runner);
                changes::save(py, &runner.objects, &objects)?;
                objects.iter().for_each(|object| object.with_tracking(|it| it.is_saved = is_last));
            }
            ending.set(if has_succeeded { Ending::Succeeded } else { Ending::Kept });
        }
        result
    };
    let is_undone = |_: &PyResult<T>| ending.get() == Ending::Undone;
    (undo::with_savepoint(py, runner, owner, with_save, is_undone), ending.get())
}

/// Returns the objects that the outermost savepoint covers, unless their removal is pending.
fn to_save(runner: &Runner) -> Vec<Arc<Object>> {
    let mut objects = runner.savepoints.objects();
    objects.retain(|object| !runner.removals.contains(&object.key));
    objects
}
