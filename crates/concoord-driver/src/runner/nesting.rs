//! Enforces the limits for inner calls. Also copies their arguments and results, so that two
//! objects never share a mutable value.

use concoord_convert::arguments::Arguments;
use foldhash::HashSet;
use pyo3::IntoPyObjectExt;
use pyo3::exceptions::PyRecursionError;
use pyo3::prelude::*;
use pyo3::types::PyTuple;

use crate::base::classes::Key;
use crate::base::frames::Frame;
use crate::pickling::parts::is_scalar;
use crate::pickling::plain::{Plain, Receiver};
use crate::python::cells::Exclusive;
use crate::python::errors::{exception, grouped, runtime_error};
use crate::python::host::{Any, Host};

/// How deeply inner calls may be nested.
const DEPTH_MAX: usize = 32;

/// How many objects one call may use through `concoord.get`. The limit is needed because all
/// objects that the call changes stay in memory.
const OBJECTS_MAX: usize = 10_000;

/// Between calls, the set of used objects keeps its memory for this many objects.
const USUAL_OBJECTS: usize = 16;

/// The objects that the running call has used through `concoord.get`.
#[derive(Default)]
pub(super) struct UsedObjects(Exclusive<HashSet<Key>>);

impl UsedObjects {
    pub(super) fn add(&self, key: &Key) -> PyResult<()> {
        self.0.with(|used| {
            if used.len() == OBJECTS_MAX && !used.contains(key) {
                let limit = grouped(OBJECTS_MAX);
                return runtime_error(format!(
                    "a call may use at most {limit} objects through concoord.get"
                ));
            }
            used.insert(key.clone());
            Ok(())
        })
    }

    pub(super) fn clear(&self) {
        self.0.with(|used| {
            if !used.is_empty() {
                used.clear();
                used.shrink_to(USUAL_OBJECTS);
            }
        });
    }
}

/// Fails if an inner call from the frame `outer` would be nested more than [`DEPTH_MAX`] deep.
pub(super) fn check_depth(outer: &Frame) -> PyResult<()> {
    if outer.route.depth == DEPTH_MAX {
        let text = format!("calls through concoord.get may be nested at most {DEPTH_MAX} deep");
        return Err(PyRecursionError::new_err(text));
    }
    Ok(())
}

pub(super) fn copy_arguments<'py>(
    plain: Plain<'_>,
    Arguments { args, kwargs }: &Arguments<'py>,
) -> PyResult<Arguments<'py>> {
    if let Some(kwargs) = kwargs
        && !kwargs.is_empty()
    {
        // Copy the positional and the keyword arguments together. A value that occurs in both then
        // stays one shared value.
        let both = (args, kwargs).into_bound_py_any(args.py())?;
        let (args, kwargs) = copy(plain, &both)?.extract()?;
        return Ok(Arguments { args, kwargs });
    }
    Ok(Arguments { args: copy(plain, args)?.cast_into()?, kwargs: None })
}

/// Returns a deep copy of `value`, which shares nothing mutable with the original.
pub(super) fn copy<'py>(plain: Plain<'_>, value: &Any<'py>) -> PyResult<Any<'py>> {
    let has_only_scalars = |tuple: &Bound<'_, PyTuple>| tuple.iter().all(|it| is_scalar(&it));
    if is_scalar(value) || value.cast_exact().is_ok_and(has_only_scalars) {
        return Ok(value.clone());
    }
    match plain.copy(value)? {
        Some(copy) => Ok(copy),
        None => plain.host.copy(value.py(), value),
    }
}

/// A faster [`copy`], for a result in a row of a client's search. This copy may share immutable parts
/// with the original. Only read-only methods run for a row, so no object can store the copy.
pub(super) fn copy_in_row<'py>(
    plain: Plain<'_>,
    value: &Any<'py>,
    receiver: Receiver,
) -> PyResult<Any<'py>> {
    match plain.copy_mutable_parts(value, receiver)? {
        Some(copied) => Ok(copied),
        None => copy(plain, value),
    }
}

/// Returns a copy of an inner call's exception for the calling method, so that the two objects
/// share no values.
pub(super) fn copy_error(py: Python<'_>, host: &Host, error: &PyErr) -> PyErr {
    match host.raised_again(py, &exception(py, error)) {
        Ok(copy) => PyErr::from_value(copy),
        Err(failure) => failure,
    }
}
