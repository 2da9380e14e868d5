//! Saves each object at the end of the call that has changed it, and undoes a failed call. Both use
//! the object's [shadow](crate::shadow).
//!
//! This replaces the [saver](super::saver) if a test sets the [`Switch`]. A log of calls can't rely
//! on it, because the bytes of a record then depend on when its object was loaded.

use std::sync::{Arc, LazyLock};

use bytes::Bytes;
use pyo3::exceptions::{PyException, PyTypeError};
use pyo3::prelude::*;

use super::table::Objects;
use super::{keys, mappings, saver};
use crate::base::classes::Key;
use crate::base::object::{Object, RecordSize, Tracked};
use crate::pickling::pickles::PickleSpool;
use crate::python::errors::{describe, exit_if_out_of_memory};
use crate::python::host::Any;
use crate::shadow::{Saved, Savepoint, Shadow, Tools};

/// How the driver saves objects. The variable `CONCOORD_TEST_CHANGES` chooses that.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Switch {
    /// Objects are saved at checkpoints.
    Off,
    /// `on`: each call is atomic, and saves its changes.
    On,
    /// `forgetting`: as `On`, but each batch gets a new driver, which has nothing but the records.
    Forgetting,
}

impl Switch {
    pub(crate) fn get() -> Self {
        static SWITCH: LazyLock<Switch> =
            LazyLock::new(|| match std::env::var("CONCOORD_TEST_CHANGES").as_deref() {
                Ok("on") => Switch::On,
                Ok("forgetting") => Switch::Forgetting,
                Ok(_) | Err(_) => Switch::Off,
            });
        *SWITCH
    }

    pub(crate) fn is_on() -> bool {
        Self::get() != Self::Off
    }
}

/// Call this before each [`Objects::change`]. At the first change since the last save, it gives the
/// object a shadow, or takes back what reads may have changed.
pub(crate) fn begin(py: Python<'_>, objects: &Objects, key: &Key) -> PyResult<()> {
    let is_first = objects.changed().get(key).is_none();
    let object = objects.keep_changed(py, key);
    object.with_tracking(|it| {
        it.is_untouched = false;
        it.is_saved = false;
    });
    if object.is_unloadable() {
        return Ok(());
    }
    if is_first {
        begin_first(py, objects, &object)?;
    }
    // An earlier save in this entry may have left the object with the version of its record.
    object.set_version(objects.index());
    Ok(())
}

fn begin_first(py: Python<'_>, objects: &Objects, object: &Object) -> PyResult<()> {
    if object.with_tracking(|it| std::mem::take(&mut it.may_be_changed_by_reads)) {
        return_to_record(py, objects, object)?;
    }
    match ensure_shadow(py, objects, object) {
        Ok(()) => object.with_tracking(|it| it.is_untouched = true),
        // No change of the object could be saved. Like an unloadable one, it can still be removed.
        Err(error) if error.is_instance_of::<PyException>(py) => {
            let reason =
                format!("it loads with a value that can't be stored: {}", describe(py, &error));
            objects.changed().remove(&object.key);
            objects.changed().add(&Object::unloadable(py, &object.key, &reason));
        }
        Err(error) => return Err(error),
    }
    Ok(())
}

/// Whether an undo can use the object's shadow. Otherwise the class decides what its state is, and
/// only its pickle can restore the instance in place.
pub(crate) fn can_undo(py: Python<'_>, objects: &Objects, object: &Object) -> PyResult<bool> {
    let Some(instance) = object.instance(py) else { return Ok(true) };
    Ok(objects.layouts().of(objects.host(), &instance)?.is_mutable)
}

/// Notes the present state of an object, and of the `arguments` of its running timer.
pub(crate) fn savepoint<'py>(
    py: Python<'py>,
    objects: &Objects,
    object: &Object,
    arguments: Option<Any<'py>>,
) -> PyResult<Savepoint> {
    if object.with_tracking(|it| std::mem::take(&mut it.is_untouched)) && arguments.is_none() {
        return Ok(Savepoint::SAVED);
    }
    let mut roots = roots(py, object)?;
    roots.extend(arguments);
    with_shadow(py, objects, object, |shadow, tools| shadow.savepoint(tools, &roots))
}

/// Returns the values of an object to a savepoint, including its parked calls, timers and locks.
pub(crate) fn undo(
    py: Python<'_>,
    objects: &Objects,
    object: &Object,
    savepoint: Savepoint,
) -> PyResult<()> {
    let roots = with_shadow(py, objects, object, |shadow, tools| shadow.undo(tools, savepoint))?;
    let state = roots.get(1).filter(|state| !state.is_none()).map(Bound::as_unbound);
    object.ask(py, |waits| waits.restore(py, state))
}

/// Writes the records of all these objects, or fails and writes none.
pub(crate) fn save(py: Python<'_>, objects: &Objects, all: &[Arc<Object>]) -> PyResult<()> {
    let mut prepared = Vec::with_capacity(all.len());
    for object in all {
        match prepare(py, objects, object) {
            Ok(saved) => prepared.push(saved),
            Err(error) => {
                for (object, _) in all.iter().zip(prepared) {
                    object.with_tracking(|it| it.shadow.as_mut().map(|it| it.shadow.abandon()));
                }
                return Err(unsaved(py, objects, object, error));
            }
        }
    }
    all.iter().zip(prepared).try_for_each(|(object, saved)| write(py, objects, object, saved))
}

/// Saves the objects that a step has changed outside of its calls, and returns all changed objects
/// to the cache.
pub(crate) fn end_step(py: Python<'_>, objects: &Objects) -> PyResult<()> {
    // In a unit test, a method may itself call `LocalObjects`. Its own step saves everything.
    if objects.frames().count() > 0 {
        return Ok(());
    }
    for object in objects.changed().take_unsaved() {
        if !object.with_tracking(|it| it.is_saved)
            && let Err(error) = save(py, objects, std::slice::from_ref(&object))
        {
            // Only the code of a lock can do that, and no caller could be told.
            error.display(py);
            return_to_record(py, objects, &object)?;
        }
        objects.wait_indexes().update(py, &object)?;
        objects.cache().drop_changed(&object.key, 0);
        if object.exists() && !object.is_unloadable() {
            objects.keep(py, &object);
        }
    }
    objects.backlog().remove_all();
    Ok(())
}

/// Writes what concerns whole classes. After this, the records have all that the driver needs.
pub(crate) fn end_batch(py: Python<'_>, objects: &Objects) -> PyResult<()> {
    end_step(py, objects)?;
    saver::save_class_records(py, objects, objects.rules())
}

fn prepare(py: Python<'_>, objects: &Objects, object: &Object) -> PyResult<Saved> {
    let Key { class, name } = &object.key;
    let Some(instance) = object.instance(py) else { return Ok(Saved::Unchanged) };
    if object.is_unloadable() {
        return Ok(Saved::Unchanged);
    }
    mappings::prepare_save(py, objects, object)?;
    if !instance.get_type().is(&class.cls) {
        return Err(PyTypeError::new_err(format!("its class is now {}", instance.get_type())));
    }
    if !can_undo(py, objects, object)? {
        let contents = object.contents(py)?.expect("it has an instance");
        objects.frames().isolate(&object.key, || {
            let spool = class.format.dump_any(py, name, &contents)?;
            let pickled = spool.cast::<PickleSpool>()?.borrow_mut().take()?;
            class.format.load(py, name, &*pickled)
        })?;
    }
    let roots = objects.frames().isolate(&object.key, || roots(py, object))?;
    with_shadow(py, objects, object, |shadow, tools| shadow.prepare(tools, &roots))
}

fn write(py: Python<'_>, objects: &Objects, object: &Object, saved: Saved) -> PyResult<()> {
    let Key { class, name } = &object.key;
    let records = objects.records();
    let key = keys::object(name);
    let version = object.version();
    let old_bytes = object.size().bytes;
    if !object.exists() {
        // A failed constructor may have created `SortedDict`s, too.
        mappings::drop_all(objects, object);
        if old_bytes > 0 {
            objects.backlog().add_record(old_bytes, 0);
            records.set(class, key, version, None);
        }
        object.set_size(RecordSize::default());
        drop(object.with_tracking(std::mem::take));
        return Ok(());
    }
    let bytes = match saved {
        Saved::Unchanged => {
            object.set_version(object.with_tracking(|it| it.version));
            old_bytes
        }
        Saved::Whole(record) => {
            let bytes = record.len();
            objects.backlog().add_record(old_bytes, bytes);
            records.set(class, key, version, Some(Bytes::copy_from_slice(&record)));
            bytes
        }
        Saved::Patch(patch) => {
            let bytes = patch.len();
            objects.backlog().add_record(0, bytes);
            records.append(class, key, version, patch.into());
            old_bytes + bytes
        }
    };
    if object.is_unloadable() {
        return Ok(());
    }
    object.set_size(RecordSize { bytes, is_large: false });
    let version = object.version();
    object.with_tracking(|it| it.version = version);
    let timers = object.ask(py, |waits| waits.signatures(py))?;
    let has_own_format = !can_undo(py, objects, object)?;
    with_shadow(py, objects, object, |shadow, tools| {
        match shadow.fresh_layouts(tools)? {
            Some(layouts) if !has_own_format => {
                objects.types().add_layouts(class, &layouts, &timers);
            }
            Some(_) | None => objects.types().add_unknown(class),
        }
        shadow.accept();
        Ok(())
    })
}

/// Returns the values whose tuple is the record of an object.
fn roots<'py>(py: Python<'py>, object: &Object) -> PyResult<Vec<Any<'py>>> {
    match object.contents(py)? {
        Some(contents) => object.key.class.format.roots(py, &object.key.name, &contents),
        None => Ok(Vec::new()),
    }
}

/// Gives an object that equals its record a shadow, unless it has one.
pub(super) fn ensure_shadow(py: Python<'_>, objects: &Objects, object: &Object) -> PyResult<()> {
    if object.with_tracking(|it| it.shadow.is_some()) {
        return Ok(());
    }
    let version = object.version();
    object.with_tracking(|it| it.version = version);
    let roots = objects.frames().isolate(&object.key, || roots(py, object))?;
    let taken = with_shadow(py, objects, object, |shadow, tools| {
        shadow.savepoint(tools, &roots)?;
        shadow.accept();
        Ok(())
    });
    taken.inspect_err(|_| drop(object.with_tracking(|it| it.shadow.take())))
}

/// Gives an object the state of its record. No method of the object may be running.
pub(super) fn return_to_record(py: Python<'_>, objects: &Objects, object: &Object) -> PyResult<()> {
    if can_undo(py, objects, object)? {
        return undo(py, objects, object, Savepoint::SAVED);
    }
    drop(object.with_tracking(|it| it.shadow.take()));
    match objects.load(py, &object.key).contents(py)? {
        Some(contents) => object.set_contents(&contents),
        None => Ok(()),
    }
}

/// Lends the shadow of an object to `code`, which may run hooks of the user's classes. An object
/// without a shadow gets an empty shadow, as if the object had no record.
pub(super) fn with_shadow<'py, T>(
    py: Python<'py>,
    objects: &Objects,
    object: &Object,
    code: impl FnOnce(&mut Shadow, Tools<'_, 'py>) -> PyResult<T>,
) -> PyResult<T> {
    objects.frames().isolate(&object.key, || {
        let shapes = objects.shapes();
        let plain = objects.plain();
        let mut tracked = if let Some(tracked) = object.with_tracking(|it| it.shadow.take()) {
            tracked
        } else {
            let host = objects.host().shadow_host(py, &object.key.name)?;
            let shadow = Shadow::new(Tools { py, host: &host, shapes, plain })?;
            Box::new(Tracked { shadow, host })
        };
        let Tracked { shadow, host } = &mut *tracked;
        let result = code(shadow, Tools { py, host, shapes, plain });
        object.with_tracking(|it| {
            it.has_opaque = tracked.shadow.has_opaque();
            it.shadow = Some(tracked);
        });
        result.inspect_err(|error| exit_if_out_of_memory(py, error))
    })
}

/// Returns the error for a call that has left a state which can't be saved.
fn unsaved(py: Python<'_>, objects: &Objects, object: &Object, reason: PyErr) -> PyErr {
    exit_if_out_of_memory(py, &reason);
    if !reason.is_instance_of::<PyException>(py) {
        return reason;
    }
    let attribute = saver::unpicklable_attribute(py, objects, object, &reason);
    let place = attribute.map(|it| format!(" (in {it})")).unwrap_or_default();
    PyTypeError::new_err(format!(
        "the call was undone, because {} could not be stored: {}{place}",
        object.key.described(py),
        describe(py, &reason)
    ))
}
