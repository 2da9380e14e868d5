//! An object in memory, or the absence of one.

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
use crate::python::host::{Any, ObjectWaits};

pub(crate) struct Object {
    pub(crate) key: Key,
    instance: Slot,
    /// Its parked calls, timers and owned locks; empty until it first needs them.
    waits: Slot,
    /// See [`TimerArguments::list`].
    timer_arguments: Slot<PyList>,
    /// Whether it has a record that can't be loaded. Its instance is then Python's `None`.
    is_unloadable: AtomicBool,
    state: Exclusive<State>,
}

#[derive(Default)]
struct State {
    /// For how many of the sessions that its header counts `__concoord_lost__` was called.
    sessions_seen: u64,
    extra_records: ExtraRecords,
    /// The index of the last entry that has changed it.
    version: u64,
    size: RecordSize,
    /// The last entry that has changed it, as this worker counts them.
    entry: u64,
    /// The number of its last timer before that entry.
    last_old_timer: u64,
    /// See [`TimerArguments::depth`].
    timer_depth: usize,
    /// The keys that point to it in the index of timers.
    timer_keys: BTreeSet<Vec<u8>>,
    /// The keys that point to it in the indexes of sessions.
    session_keys: BTreeSet<Vec<u8>>,
    /// The message for its calls, if it can't be loaded.
    load_failure: String,
}

#[derive(Clone, Copy, Default)]
pub(crate) struct RecordSize {
    /// 0 if the object has no record.
    pub(crate) bytes: usize,
    /// Whether the object stays in memory as it is, while a forked process saves it.
    pub(crate) is_large: bool,
}

/// The arguments of the timer that is running. An undo of the whole timer restores them for a retry.
pub(crate) struct TimerArguments<'py> {
    /// `[args, kwargs]`. The undo replaces what it can't restore in place.
    pub(crate) list: Bound<'py, PyList>,
    /// 1 if the method is wholly atomic, and otherwise 0. The savepoint for indexes doesn't count.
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

    /// Returns what stands for an object whose record can't be loaded. It can only be removed.
    pub(crate) fn unloadable(py: Python<'_>, key: &Key, reason: &str) -> Arc<Self> {
        let object = Self::absent(key.clone());
        let message = format!("{} can't be loaded: {reason}", key.described(py));
        object.instance.replace(Some(py.None()));
        object.is_unloadable.store(true, Ordering::Relaxed);
        object.state.with(|state| {
            state.load_failure = message;
            // It has a record, of which nothing is in memory.
            state.size.bytes = 1;
        });
        object
    }

    pub(crate) fn is_unloadable(&self) -> bool {
        self.is_unloadable.load(Ordering::Relaxed)
    }

    /// Raises the reason if the object can't be loaded.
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

    /// Replaces the instance, for `Objects::replace`. That also counts the objects.
    pub(crate) fn set_instance(&self, instance: Option<Py<PyAny>>) {
        self.is_unloadable.store(false, Ordering::Relaxed);
        self.instance.replace(instance);
    }

    pub(crate) fn has_waits(&self) -> bool {
        self.waits.is_set()
    }

    /// Returns its waits to read them. Only the runner hands them out for a change.
    pub(crate) fn waits(&self, py: Python<'_>) -> Option<ObjectWaits> {
        self.waits.get(py).map(|waits| ObjectWaits(waits.unbind()))
    }

    pub(crate) fn set_waits(&self, waits: Option<ObjectWaits>) {
        self.waits.replace(waits.map(|waits| waits.0));
    }

    /// Asks its waits. Without any, the answer is the default.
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

    /// Returns what its record must contain; `None` if it does not exist.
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

    /// Makes the next checkpoint save it like a small object.
    pub(crate) fn unset_large(&self) {
        self.state.with(|state| state.size.is_large = false);
    }

    /// Notes that an entry changes it. Returns the entry of the change before.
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

    /// Returns the arguments of the running timer, unless they are scalars or can't be pickled.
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
