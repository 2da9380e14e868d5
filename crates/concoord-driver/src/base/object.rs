//! One hosted object in memory. An [`Object`] without an instance stands for an object that does
//! not exist.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use pyo3::prelude::*;
use pyo3::types::PyList;

use super::classes::Key;
use crate::formats::contents::Contents;
use crate::formats::extra_records::ExtraRecords;
use crate::python::cells::{Exclusive, Slot};
use crate::python::errors::ObjectCrashedError;
use crate::python::host::{Any, ObjectWaits, ShadowHost};
use crate::shadow::Shadow;

pub(crate) struct Object {
    pub(crate) key: Key,
    instance: Slot,
    /// The object's *waits*: its parked calls, its timers, and the locks in it that sessions own.
    /// The slot is empty until the object first needs one of these.
    waits: Slot,
    /// The arguments of the object's running timer: see [`TimerArguments::list`].
    timer_arguments: Slot<PyList>,
    /// Whether the object has a record that can't be loaded. `instance` is then Python's `None`.
    is_unloadable: AtomicBool,
    state: Exclusive<State>,
}

#[derive(Default)]
struct State {
    /// The header of the class counts the sessions that have ended. This is the count up to which
    /// this object has had its calls of `__concoord_lost__`.
    sessions_seen: u64,
    extra_records: ExtraRecords,
    /// The index of the last log entry that has changed the object.
    version: u64,
    size: RecordSize,
    /// The last entry that has changed the object. This is the worker's own count of entries, not a
    /// log index.
    entry: u64,
    /// The number of the last timer that the object had set before `entry`. Timers with higher
    /// numbers were set in that entry, and must not fire in it.
    last_old_timer: u64,
    /// For the arguments of the object's running timer: see [`TimerArguments::depth`].
    timer_depth: usize,
    /// The keys that the index of timers currently has for this object.
    timer_keys: BTreeSet<Vec<u8>>,
    /// The keys that the indexes of sessions currently have for this object.
    session_keys: BTreeSet<Vec<u8>>,
    /// If the object can't be loaded: the error message that its calls get.
    load_failure: String,
    tracking: Tracking,
}

/// What `objects::changes` knows about an object.
#[derive(Default)]
pub(crate) struct Tracking {
    /// It is missing until the object is first used, and while code works with it.
    pub(crate) shadow: Option<Box<Tracked>>,
    /// The version in the object's record.
    pub(crate) version: u64,
    pub(crate) has_opaque: bool,
    /// Whether the object surely equals its record, so that a savepoint needs no scan.
    pub(crate) is_untouched: bool,
    /// Whether the running step has saved the object, and not changed it again.
    pub(crate) is_saved: bool,
    /// Whether a read has run since the last save, and may have left a change unnoticed.
    pub(crate) may_be_changed_by_reads: bool,
}

pub(crate) struct Tracked {
    pub(crate) shadow: Shadow,
    pub(crate) host: ShadowHost,
}

#[derive(Clone, Copy, Default)]
pub(crate) struct RecordSize {
    /// The size of the object's record; 0 if the object has no record.
    pub(crate) bytes: usize,
    /// Whether the object is *large*. A forked process saves such an object, and the worker keeps
    /// the instance instead of loading it again from the new record.
    pub(crate) is_large: bool,
}

/// The arguments of the timer that is running. If the timer's whole method is undone, the undo also
/// restores these arguments, so that a retry gets the original values.
pub(crate) struct TimerArguments<'py> {
    /// The list `[args, kwargs]`. If an undo can't restore an argument in place, it puts a copy
    /// into this list.
    pub(crate) list: Bound<'py, PyList>,
    /// The deepest nesting of atomic methods at which an undo still covers the timer's whole
    /// method: 1 if that method is wholly atomic, and otherwise 0. The savepoint that protects
    /// indexes is not counted.
    pub(crate) depth: usize,
}

impl Object {
    pub(crate) fn absent(key: Key) -> Arc<Self> {
        Arc::new(Self {
            key,
            instance: Slot::empty(),
            waits: Slot::empty(),
            timer_arguments: Slot::empty(),
            is_unloadable: AtomicBool::new(false),
            state: Exclusive::default(),
        })
    }

    /// Returns a placeholder for an object whose record can't be loaded. Calls of the object raise
    /// `reason`, but the object can still be removed.
    pub(crate) fn unloadable(py: Python<'_>, key: &Key, reason: &str) -> Arc<Self> {
        let object = Self::absent(key.clone());
        let message = format!("{} can't be loaded: {reason}", key.described(py));
        object.instance.replace(Some(py.None()));
        object.is_unloadable.store(true, Ordering::Relaxed);
        object.state.with(|state| {
            state.load_failure = message;
            // A size above 0 says that the object has a record. The true size does not matter,
            // since nothing of the record is in memory.
            state.size.bytes = 1;
        });
        object
    }

    pub(crate) fn is_unloadable(&self) -> bool {
        self.is_unloadable.load(Ordering::Relaxed)
    }

    /// Fails with `ObjectCrashedError`, which has the reason, if the object can't be loaded.
    pub(crate) fn check_loaded(&self) -> PyResult<()> {
        if !self.is_unloadable() {
            return Ok(());
        }
        Err(ObjectCrashedError::new_err(self.state.with(|state| state.load_failure.clone())))
    }

    pub(crate) fn exists(&self) -> bool {
        self.instance.is_set()
    }

    pub(crate) fn instance<'py>(&self, py: Python<'py>) -> Option<Any<'py>> {
        self.instance.get(py)
    }

    /// Replaces the instance. To create or remove an object, use `Objects::replace`, which also
    /// updates the number of objects in the class.
    pub(crate) fn set_instance(&self, instance: Option<Py<PyAny>>) {
        self.is_unloadable.store(false, Ordering::Relaxed);
        self.instance.replace(instance);
    }

    pub(crate) fn has_waits(&self) -> bool {
        self.waits.is_set()
    }

    /// Returns the object's parked calls, timers and locks, for reading. To change them, use
    /// `Runner::waits`, which also collects the calls that the change wakes.
    pub(crate) fn waits(&self, py: Python<'_>) -> Option<ObjectWaits> {
        self.waits.get(py).map(|waits| ObjectWaits(waits.unbind()))
    }

    pub(crate) fn set_waits(&self, waits: Option<ObjectWaits>) {
        self.waits.replace(waits.map(|waits| waits.0));
    }

    /// Passes the object's waits (its parked calls, timers and locks) to `question`. If the object
    /// has none, returns the default value of `T`.
    pub(crate) fn ask<T: Default>(
        &self,
        py: Python<'_>,
        question: impl FnOnce(ObjectWaits) -> PyResult<T>,
    ) -> PyResult<T> {
        match self.waits(py) {
            Some(waits) => question(waits),
            None => Ok(T::default()),
        }
    }

    /// Returns everything that belongs in the object's record; `None` if the object does not exist.
    pub(crate) fn contents<'py>(&self, py: Python<'py>) -> PyResult<Option<Bound<'py, Contents>>> {
        let Some(instance) = self.instance(py) else { return Ok(None) };
        let extra_records = self.with_extra_records(|extra| extra.clone()).into_dict(py)?;
        let contents = Contents {
            instance: instance.unbind(),
            waits: self.waits.get(py).map(Bound::unbind),
            sessions_seen: self.sessions_seen(),
            extra_records,
        };
        Bound::new(py, contents).map(Some)
    }

    pub(crate) fn set_contents(&self, contents: &Bound<'_, Contents>) -> PyResult<()> {
        let py = contents.py();
        let Contents { instance, waits, sessions_seen, .. } = contents.get();
        let extra_records = contents.get().read_extra_records(py)?;
        self.state.with(|state| {
            state.sessions_seen = *sessions_seen;
            state.extra_records = extra_records;
        });
        self.instance.replace(Some(instance.clone_ref(py)));
        self.waits.replace(waits.as_ref().map(|waits| waits.clone_ref(py)));
        Ok(())
    }

    pub(crate) fn sessions_seen(&self) -> u64 {
        self.state.with(|state| state.sessions_seen)
    }

    pub(crate) fn set_sessions_seen(&self, count: u64) {
        self.state.with(|state| state.sessions_seen = count);
    }

    pub(crate) fn with_extra_records<T>(
        &self,
        code: impl FnOnce(&mut ExtraRecords) -> T + Send,
    ) -> T {
        self.state.with(|state| code(&mut state.extra_records))
    }

    pub(crate) fn with_tracking<T>(&self, code: impl FnOnce(&mut Tracking) -> T + Send) -> T {
        self.state.with(|state| code(&mut state.tracking))
    }

    pub(crate) fn set_migration(&self, number: u64) {
        self.with_extra_records(|extra| extra.migration = number);
    }

    pub(crate) fn has_mappings(&self) -> bool {
        self.with_extra_records(|extra| extra.has_mappings())
    }

    pub(crate) fn version(&self) -> u64 {
        self.state.with(|state| state.version)
    }

    pub(crate) fn set_version(&self, version: u64) {
        self.state.with(|state| state.version = version);
    }

    pub(crate) fn size(&self) -> RecordSize {
        self.state.with(|state| state.size)
    }

    pub(crate) fn set_size(&self, size: RecordSize) {
        self.state.with(|state| state.size = size);
    }

    /// Makes the next checkpoint save the object like a small one: in the worker itself, not in a
    /// forked process.
    pub(crate) fn unset_large(&self) {
        self.state.with(|state| state.size.is_large = false);
    }

    /// Notes that the running entry changes the object. `entry` is the worker's count of entries,
    /// and `index` is the log index. Returns the count at the previous change.
    pub(crate) fn note_change(&self, entry: u64, index: u64) -> u64 {
        self.state.with(|state| {
            if state.entry != entry {
                state.version = index;
            }
            std::mem::replace(&mut state.entry, entry)
        })
    }

    pub(crate) fn last_old_timer(&self) -> u64 {
        self.state.with(|state| state.last_old_timer)
    }

    pub(crate) fn set_last_old_timer(&self, number: u64) {
        self.state.with(|state| state.last_old_timer = number);
    }

    /// Returns the arguments of the object's running timer, so that a savepoint can copy them.
    /// Returns `None` if no timer runs, or if its arguments are all scalars or can't be pickled.
    pub(crate) fn timer_arguments<'py>(&self, py: Python<'py>) -> Option<TimerArguments<'py>> {
        let list = self.timer_arguments.get(py)?;
        Some(TimerArguments { list, depth: self.state.with(|state| state.timer_depth) })
    }

    pub(crate) fn set_timer_arguments(&self, TimerArguments { list, depth }: TimerArguments<'_>) {
        self.state.with(|state| state.timer_depth = depth);
        self.timer_arguments.replace(Some(list.unbind()));
    }

    pub(crate) fn take_timer_arguments(&self) -> Option<Py<PyList>> {
        self.timer_arguments.replace(None)
    }

    pub(crate) fn with_timer_keys<T>(
        &self,
        code: impl FnOnce(&mut BTreeSet<Vec<u8>>) -> T + Send,
    ) -> T {
        self.state.with(|state| code(&mut state.timer_keys))
    }

    pub(crate) fn with_session_keys<T>(
        &self,
        code: impl FnOnce(&mut BTreeSet<Vec<u8>>) -> T + Send,
    ) -> T {
        self.state.with(|state| code(&mut state.session_keys))
    }
}
