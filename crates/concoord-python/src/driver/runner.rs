//! The state of the running step: its frames, its savepoints, and the effects that these undo.
//!
//! The code of users returns here through the functions of `concoord`. So all methods take `&self`,
//! and none keeps a part locked while such code runs.

mod before_image;
pub(crate) mod notes;
pub(crate) mod outbox;
pub(crate) mod savepoints;
pub(crate) mod woken;

use std::sync::Arc;
use std::time::Instant;

use foldhash::HashSet;
use pyo3::exceptions::{PyException, PyTypeError};
use pyo3::prelude::*;

use self::before_image::BeforeImage;
pub(crate) use self::before_image::KeptParts;
use self::notes::Notes;
use self::outbox::Outbox;
use self::savepoints::{Owner, Savepoint, Savepoints};
use self::woken::Woken;
use super::classes::Key;
use super::errors::{Signal, describe, exception, exit_if_out_of_memory, removed};
use super::exclusive::Exclusive;
use super::frames::{Frame, Frames, Mode};
use super::object::Object;
use super::objects::records::Records;
use super::objects::table::Objects;
use super::objects::{index_entries, mappings};
use super::python::{Host, ObjectWaits, Rules};
use super::units::Units;

/// What is known about the running step.
#[derive(Clone, Copy, Default)]
pub(crate) struct Context {
    pub(crate) rules: Rules,
    /// The log time, and the time of day.
    pub(crate) clock_ms: u64,
    pub(crate) time_ms: u64,
    /// The least fencing token that the step may issue.
    pub(crate) first_token: u64,
    /// How many items its running unit has loaded, assigned and deleted.
    pub(crate) touched_items: usize,
}

pub(crate) struct Runner {
    pub(crate) objects: Objects,
    pub(crate) frames: Arc<Frames>,
    pub(crate) context: Exclusive<Context>,
    pub(crate) savepoints: Exclusive<Savepoints>,
    pub(crate) outbox: Exclusive<Outbox>,
    pub(crate) woken: Woken,
    pub(crate) notes: Notes,
    /// The objects that the running call has used through `concoord.get`.
    pub(crate) used: Exclusive<HashSet<Key>>,
    /// The objects that are removed once their methods have ended.
    pub(crate) removals: Exclusive<Vec<Key>>,
}

impl Runner {
    pub(crate) fn new(
        py: Python<'_>,
        host: Host,
        records: Arc<Exclusive<Records>>,
        units: Arc<Exclusive<Units>>,
    ) -> PyResult<Self> {
        let (frames, context, savepoints, outbox, woken, used, removals) = Default::default();
        let objects = Objects::open(py, host, records, units, Arc::clone(&frames))?;
        let notes = Notes::new(objects.host.unrecorded(py)?);
        Ok(Self { objects, frames, context, savepoints, outbox, woken, notes, used, removals })
    }

    pub(crate) const fn host(&self) -> &Host {
        &self.objects.host
    }

    pub(crate) fn rules(&self) -> Rules {
        self.context.lock().rules
    }

    /// Begins a call, a timer or a hook, with a seed for its random numbers.
    pub(crate) fn begin_unit<'py>(
        &self,
        py: Python<'py>,
        seed: impl IntoPyObject<'py>,
    ) -> PyResult<()> {
        self.context.lock().touched_items = 0;
        self.host().begin_unit(py, seed)
    }

    /// Returns an object or its absence, for a step that may change it.
    pub(crate) fn change(&self, py: Python<'_>, key: &Key) -> PyResult<Arc<Object>> {
        self.woken.collect(py, self.host(), Some(key))?;
        self.objects.change(py, key)
    }

    /// Returns the waits of a changed object, for one operation.
    pub(crate) fn waits(&self, py: Python<'_>, object: &Arc<Object>) -> PyResult<ObjectWaits> {
        self.woken.watch(py, self.host(), object)?;
        if let Some(waits) = object.waits(py) {
            return Ok(waits);
        }
        let waits = self.host().new_waits(py)?;
        object.fields.lock().waits = Some(waits.clone_ref(py));
        self.objects.wait_indexes.invalidate(object);
        Ok(waits)
    }

    /// Changes the waits of an object in a frame, since its locks may wake calls then.
    pub(crate) fn with_waits<T>(
        &self,
        py: Python<'_>,
        key: &Key,
        change: impl FnOnce(ObjectWaits) -> PyResult<T>,
    ) -> PyResult<T> {
        let object = self.change(py, key)?;
        self.frames.run(Frame::changing(&object), |_| change(self.waits(py, &object)?))
    }

    /// Removes an object now. Returns whether it existed.
    pub(crate) fn remove(&self, py: Python<'_>, key: &Key) -> PyResult<bool> {
        if !self.objects.exists(key) {
            return Ok(false);
        }
        let object = self.change(py, key)?;
        self.objects.replace(&object, None);
        self.frames.replace_open_items(key, None);
        index_entries::delete(&self.objects, &object);
        mappings::drop_all(&self.objects, &object);
        if object.waits(py).is_some() {
            let error = exception(py, &removed(py, &key.name));
            self.with_waits(py, key, |waits| waits.forget_object(py, &error, None))?;
        }
        Ok(true)
    }

    /// Removes an object once its methods have ended.
    pub(crate) fn remove_later(&self, key: &Key) {
        let mut removals = self.removals.lock();
        if !removals.contains(key) {
            self.notes.add_removal(key);
            removals.push(key.clone());
        }
    }

    /// Returns whether an object was to be removed.
    pub(crate) fn take_removal(&self, key: &Key) -> bool {
        self.removals.lock().extract_if(.., |each| each == key).count() > 0
    }

    /// Removes the objects whose methods have asked for that.
    pub(crate) fn finish_removals(&self, py: Python<'_>) -> PyResult<()> {
        let removals = std::mem::take(&mut *self.removals.lock());
        removals.iter().rev().try_for_each(|key| self.remove(py, key).map(drop))
    }

    /// Runs code within a savepoint, and undoes its effects if `is_undone` says so.
    pub(crate) fn with_savepoint<T>(
        &self,
        py: Python<'_>,
        owner: Owner,
        code: impl FnOnce() -> PyResult<T>,
        is_undone: impl FnOnce(&PyResult<T>) -> bool,
    ) -> PyResult<T> {
        let depth = self.savepoints.lock().depth();
        if depth == 0 {
            self.forget_used();
        }
        let woken = self.woken.detach(py, self.host())?;
        let (events, removals) = (self.outbox.lock().count(), self.removals.lock().clone());
        let (images, notes) = (Default::default(), self.notes.count());
        let records = self.objects.records.lock().begin_savepoint();
        self.savepoints.lock().push(Savepoint { owner, images, woken, events, notes, removals });
        let result = code();
        let savepoint = self.savepoints.lock().pop();
        assert_eq!(self.savepoints.lock().depth(), depth, "inner savepoints end first");
        let is_undone = is_undone(&result);
        self.objects.records.lock().end_savepoint(is_undone.then_some(records));
        if is_undone && let Err(error) = self.undo(py, &savepoint, result.as_ref().err()) {
            self.host().fail_undo(py, &exception(py, &error))?;
        }
        for (key, image) in savepoint.images {
            if self.savepoints.lock().needs(&key) {
                self.savepoints.lock().add(key, image);
            }
        }
        result
    }

    /// Runs code that changes an object, and undoes its effects if it raises this signal.
    pub(crate) fn undoing<T>(
        &self,
        py: Python<'_>,
        signal: Signal,
        object: &Arc<Object>,
        code: impl FnOnce() -> PyResult<T>,
    ) -> PyResult<T> {
        let code = || self.prepare_undo(py, object).and_then(|()| code());
        self.with_savepoint(py, Owner::Method, code, |result| signal.is_in(py, result))
    }

    fn take_image(&self, py: Python<'_>, object: &Arc<Object>) -> PyResult<BeforeImage> {
        // Only the undo of a whole timer restores its arguments.
        let arguments = object.fields.lock().timer_arguments.as_ref().and_then(|it| {
            (self.savepoints.lock().depth() <= it.depth).then(|| it.list.clone_ref(py))
        });
        let has_arguments = arguments.is_some();
        match BeforeImage::take(py, &self.objects, object, arguments, self.rules()) {
            // A timer runs even if its arguments can't be pickled.
            Err(error) if has_arguments && error.is_instance_of::<PyException>(py) => {
                exit_if_out_of_memory(py, &error);
                object.fields.lock().timer_arguments = None;
                self.take_image(py, object)
            }
            image => image,
        }
    }

    /// Lets the innermost savepoint undo the next changes of an object.
    pub(crate) fn prepare_undo(&self, py: Python<'_>, object: &Arc<Object>) -> PyResult<()> {
        if !self.savepoints.lock().needs(&object.key) {
            return Ok(());
        }
        let start = Instant::now();
        let image = self.take_image(py, object).map_err(|error| {
            if self.rules().contains_failures {
                exit_if_out_of_memory(py, &error);
            }
            if !error.is_instance_of::<PyException>(py) {
                return error;
            }
            PyTypeError::new_err(format!(
                "a transaction or an atomic method can't use {}, which can't be pickled: {}",
                object.key.described(py),
                describe(py, &error)
            ))
        })?;
        self.objects.units.lock().add_undo(&object.key, start.elapsed());
        self.savepoints.lock().add(object.key.clone(), image);
        Ok(())
    }

    fn undo(&self, py: Python<'_>, savepoint: &Savepoint, cause: Option<&PyErr>) -> PyResult<()> {
        self.woken.collect(py, self.host(), None)?;
        // The exception may contain parts of an object. It keeps them as they were when it was raised.
        let cause = cause.filter(|_| self.rules().undoes_in_place).map(|it| it.value(py));
        let copies = cause.map(|cause| self.host().copy_parts(py, cause)).transpose()?;
        for (key, image) in &savepoint.images {
            self.frames.run(Frame::new(key, Mode::Load), |_| image.restore(py, &self.objects))?;
        }
        if let Some((cause, copies)) = cause.zip(copies) {
            self.host().replace_parts(py, cause, &copies)?;
        }
        self.woken.truncate(savepoint.woken);
        self.outbox.lock().truncate(savepoint.events);
        self.notes.undo(savepoint.notes);
        self.removals.lock().clone_from(&savepoint.removals);
        Ok(())
    }

    pub(crate) fn forget_used(&self) {
        let mut used = self.used.lock();
        used.clear();
        used.shrink_to(16);
    }
}
