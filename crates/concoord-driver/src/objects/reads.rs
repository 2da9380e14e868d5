//! Keeps the changes of a read-only method out of its object's record. This applies only while the
//! [`Switch`](super::changes::Switch) is on.

use pyo3::prelude::*;

use super::changes::{can_undo, ensure_shadow, return_to_record, savepoint, undo, with_shadow};
use super::table::Objects;
use crate::base::classes::Key;
use crate::base::object::Object;
use crate::python::errors::runtime_error;
use crate::shadow::{SMALL_BYTES, Savepoint};

/// Runs a read-only method, and makes sure that nothing which it changes is stored. Fails if it has
/// assigned an attribute, or has changed an ordinary value of a small object.
pub(crate) fn run<T>(
    py: Python<'_>,
    objects: &Objects,
    key: &Key,
    method: &str,
    code: impl FnOnce() -> PyResult<T>,
) -> PyResult<T> {
    let Some(object) = objects.in_memory(key).filter(|object| object.exists()) else {
        return code();
    };
    let is_changed = objects.changed().get(key).is_some();
    let is_inner = objects.frames().count() > 1;
    if is_inner && is_changed && !is_compared_whole(&object) {
        objects.changed().note_costly_read();
    }
    let (result, has_changed) = if can_undo(py, objects, &object)? {
        read_with_shadow(py, objects, &object, is_changed, code)?
    } else {
        read_own_format(py, objects, &object, is_changed, code)?
    };
    if has_changed && result.is_ok() {
        let class = &key.class.name;
        return runtime_error(format!(
            "{class}.{method} is read-only, but has changed its object, which was undone: remove \
             the change or @concoord.readonly"
        ));
    }
    result
}

/// Whether a method has read a large or opaque object with unsaved changes, since this was last
/// called. Each such read costs a scan and an undo, so it is better to save each call by itself.
pub(crate) fn take_costly(objects: &Objects) -> bool {
    objects.changed().take_costly_read()
}

fn is_compared_whole(object: &Object) -> bool {
    object.size().bytes <= SMALL_BYTES && !object.with_tracking(|it| it.has_opaque)
}

/// Returns the result of a read, and whether the read must fail for a change. `is_changed` says
/// whether the running step or group has changed the object.
fn read_with_shadow<T>(
    py: Python<'_>,
    objects: &Objects,
    object: &Object,
    is_changed: bool,
    code: impl FnOnce() -> PyResult<T>,
) -> PyResult<(PyResult<T>, bool)> {
    let before = if is_changed {
        savepoint(py, objects, object, None)?
    } else {
        ensure_shadow(py, objects, object)?;
        Savepoint::SAVED
    };
    let result = code();
    let is_small = object.size().bytes <= SMALL_BYTES;
    let has_changed = with_shadow(py, objects, object, |shadow, tools| {
        Ok(if is_small { shadow.has_changed(tools) } else { shadow.has_assignment(tools) })
    })?;
    let is_sure = is_compared_whole(object);
    if has_changed || (is_changed && !is_sure) {
        undo(py, objects, object, before)?;
    } else if !is_sure {
        object.with_tracking(|it| it.may_be_changed_by_reads = true);
    }
    Ok((result, has_changed))
}

/// As [`read_with_shadow`], for an instance whose class decides what its state is. The method may
/// assign the attributes that the class leaves out of its state, such as a cache.
fn read_own_format<T>(
    py: Python<'_>,
    objects: &Objects,
    object: &Object,
    is_changed: bool,
    code: impl FnOnce() -> PyResult<T>,
) -> PyResult<(PyResult<T>, bool)> {
    let Key { class, name } = &object.key;
    let host = objects.host();
    let instance = object.instance(py).expect("the object exists");
    let stored = Some(instance.as_unbound());
    // The instance may share values with its timers and parked calls, so one pickle has both.
    let waits = if is_changed { object.waits(py) } else { None };
    let waits = waits.map(|waits| waits.copy_state(py)).transpose()?.map(|copy| copy.state);
    let pickle = || {
        let dump = || class.format.pickle_for_undo(py, stored, waits.as_ref(), None);
        objects.frames().isolate(&object.key, dump)
    };
    let is_equal_to =
        |old: &Py<PyAny>| pickle().and_then(|it| it.bind(py).eq(old)).unwrap_or(false);

    let pickled = if is_changed { Some(pickle()?) } else { None };
    let before = host.attribute_values(py, &instance)?;
    let result = code();
    let after = host.attribute_values(py, &instance)?;
    let mut has_assigned = !after.iter().map(Py::as_ptr).eq(before.iter().map(Py::as_ptr));
    if has_assigned && let Ok(with_assignments) = pickle() {
        host.set_attribute_values(py, &instance, &before)?;
        has_assigned = !is_equal_to(&with_assignments);
        host.set_attribute_values(py, &instance, &after)?;
    }
    match pickled {
        Some(old) if is_equal_to(&old) => {}
        Some(old) => {
            let undo = || class.format.undo(py, name, stored, &old);
            let copies = objects.frames().isolate(&object.key, undo)?;
            object.ask(py, |waits| waits.restore(py, copies.waits.as_ref()))?;
        }
        None if has_assigned => return_to_record(py, objects, object)?,
        None => object.with_tracking(|it| it.may_be_changed_by_reads = true),
    }
    Ok((result, has_assigned))
}
