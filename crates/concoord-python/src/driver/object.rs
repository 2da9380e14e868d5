//! An object in memory, or the absence of one.

use std::collections::BTreeSet;
use std::sync::Arc;

use pyo3::prelude::*;

use super::classes::Key;
use super::exclusive::Exclusive;
use super::owned::Owned;
use super::python::{Any, Contents, ObjectWaits};

pub(crate) struct Object {
    pub(crate) key: Key,
    pub(crate) fields: Exclusive<Fields>,
}

#[derive(Default)]
pub(crate) struct Fields {
    pub(crate) instance: Option<Py<PyAny>>,
    /// Its parked calls, timers and owned locks; `None` until it first needs them.
    pub(crate) waits: Option<ObjectWaits>,
    /// `__concoord_lost__` was called for so many of the sessions that its header counts.
    pub(crate) sessions_seen: u64,
    pub(crate) owned: Owned,
    /// The index of the last entry that has changed it.
    pub(crate) version: u64,
    /// The size of its record; 0 if it has none.
    pub(crate) size: usize,
    /// Whether it stays in memory as it is, while a forked process saves it.
    pub(crate) is_large: bool,
    /// The last entry that has changed it, as this worker counts them.
    pub(crate) entry: u64,
    /// The number of its last timer before that entry.
    pub(crate) last_old_timer: u64,
    /// The arguments of the running timer, unless they are scalars or can't be pickled.
    pub(crate) timer_arguments: Option<TimerArguments>,
    /// The keys that point to it in the index of timers, and in those of sessions.
    pub(crate) timer_keys: BTreeSet<Vec<u8>>,
    pub(crate) session_keys: BTreeSet<Vec<u8>>,
}

/// The arguments of the timer that is running. An undo of the whole timer restores them for a retry.
pub(crate) struct TimerArguments {
    /// `[args, kwargs]`. The undo replaces what it can't restore in place.
    pub(crate) list: Py<PyAny>,
    /// 1 if the method is wholly atomic, and otherwise 0. The savepoint for indexes doesn't count.
    pub(crate) depth: usize,
}

impl Object {
    pub(crate) fn absent(key: Key) -> Arc<Self> {
        Arc::new(Self { key, fields: Exclusive::default() })
    }

    pub(crate) fn exists(&self) -> bool {
        self.fields.lock().instance.is_some()
    }

    pub(crate) fn instance<'py>(&self, py: Python<'py>) -> Option<Any<'py>> {
        self.fields.lock().instance.as_ref().map(|instance| instance.bind(py).clone())
    }

    /// Returns its waits to read them. Only the runner hands them out for a change.
    pub(crate) fn waits(&self, py: Python<'_>) -> Option<ObjectWaits> {
        self.fields.lock().waits.as_ref().map(|waits| waits.clone_ref(py))
    }

    /// Asks its waits. Without any, the answer is the default.
    pub(crate) fn ask<T: Default>(
        &self,
        py: Python<'_>,
        question: impl FnOnce(ObjectWaits) -> PyResult<T>,
    ) -> PyResult<T> {
        self.waits(py).map_or_else(|| Ok(T::default()), question)
    }

    pub(crate) fn contents(&self, py: Python<'_>) -> Option<Contents> {
        let (instance, waits) = (self.instance(py)?.unbind(), self.waits(py));
        let Fields { sessions_seen, owned, .. } = &*self.fields.lock();
        Some((instance, waits, *sessions_seen, (!owned.is_empty()).then(|| owned.clone())))
    }

    pub(crate) fn set_contents(&self, (instance, waits, sessions_seen, owned): Contents) {
        let mut fields = self.fields.lock();
        (fields.instance, fields.waits) = (Some(instance), waits);
        (fields.sessions_seen, fields.owned) = (sessions_seen, owned.unwrap_or_default());
    }
}
