//! Finds the objects that a due timer or the end of a session concerns, without loading the others.
//!
//! The indexes are ranges of [`Records`]. They follow a changed object only when they are read or
//! saved, since an object may have thousands of parked calls.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use foldhash::HashMap;
use pyo3::prelude::*;

use super::keys::{self, DUE, FAILED, LOCKED, LOST_CALL, SESSION, WALL_CLOCK};
use super::records::Records;
use crate::driver::classes::{Class, Key};
use crate::driver::exclusive::Exclusive;
use crate::driver::object::Object;

/// So many keys of timers are read at once. Twice as many stay in memory.
const WINDOW_KEYS: usize = 256;

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum Clock {
    /// For `call_later`.
    Log,
    /// For `call_at`.
    Wall,
}

impl Clock {
    pub(crate) const fn of(due: u64) -> Self {
        if due < WALL_CLOCK { Self::Log } else { Self::Wall }
    }

    fn of_key(key: &[u8]) -> Self {
        let ([due], _) = keys::split(key);
        Self::of(due)
    }
}

/// The first keys of the timers of one class and clock.
struct Window {
    keys: BTreeSet<Vec<u8>>,
    /// It has all keys before this one; `None` if it has all.
    end: Option<Vec<u8>>,
}

impl Window {
    fn set(&mut self, key: &[u8], exists: bool) {
        if !exists {
            self.keys.remove(key);
        } else if self.end.as_deref().is_none_or(|end| key < end) {
            self.keys.insert(key.to_vec());
            if self.keys.len() > 2 * WINDOW_KEYS {
                self.end = self.keys.pop_last();
            }
        }
    }
}

type Stale = Exclusive<HashMap<Key, Arc<Object>>>;

pub(crate) struct WaitIndexes {
    records: Arc<Exclusive<Records>>,
    /// The objects whose keys may be outdated.
    stale_timers: Stale,
    stale_sessions: Stale,
    windows: Exclusive<HashMap<(usize, Clock), Window>>,
    /// The number of objects with failed timers, once they were counted.
    failed: Exclusive<Option<u64>>,
}

impl WaitIndexes {
    pub(super) fn new(records: Arc<Exclusive<Records>>) -> Self {
        let (stale_timers, stale_sessions, windows, failed) = Default::default();
        Self { records, stale_timers, stale_sessions, windows, failed }
    }

    /// Notes the keys that the store has for an object that was just loaded.
    pub(super) fn note_stored(py: Python<'_>, object: &Object) -> PyResult<()> {
        let keys = (timer_keys(py, object)?, session_keys(py, object)?);
        let mut fields = object.fields.lock();
        (fields.timer_keys, fields.session_keys) = keys;
        Ok(())
    }

    /// The waits of an object may change.
    pub(crate) fn invalidate(&self, object: &Arc<Object>) {
        for stale in [&self.stale_timers, &self.stale_sessions] {
            stale.lock().insert(object.key.clone(), Arc::clone(object));
        }
    }

    /// Updates all keys of an object.
    pub(super) fn update(&self, py: Python<'_>, object: &Object) -> PyResult<()> {
        for stale in [&self.stale_timers, &self.stale_sessions] {
            stale.lock().remove(&object.key);
        }
        self.update_timers(py, object)?;
        self.update_sessions(py, object)
    }

    fn update_timers(&self, py: Python<'_>, object: &Object) -> PyResult<()> {
        let new = timer_keys(py, object)?;
        self.replace(&object.key.class, &mut object.fields.lock().timer_keys, new);
        Ok(())
    }

    pub(crate) fn update_sessions(&self, py: Python<'_>, object: &Object) -> PyResult<()> {
        let new = session_keys(py, object)?;
        self.replace(&object.key.class, &mut object.fields.lock().session_keys, new);
        Ok(())
    }

    fn replace(&self, class: &Class, old: &mut BTreeSet<Vec<u8>>, new: BTreeSet<Vec<u8>>) {
        for key in old.symmetric_difference(&new) {
            self.set(class, key, new.contains(key));
        }
        *old = new;
    }

    fn set(&self, class: &Class, key: &[u8], exists: bool) {
        if key.starts_with(DUE)
            && let Some(window) = self.windows.lock().get_mut(&(class.number, Clock::of_key(key)))
        {
            window.set(key, exists);
        } else if key.starts_with(FAILED)
            && let Some(count) = &mut *self.failed.lock()
        {
            *count = count.saturating_add_signed(if exists { 1 } else { -1 });
        }
        self.records.lock().set(class, Bytes::copy_from_slice(key), 0, exists.then(Bytes::new));
    }

    /// Lists an object that is set aside as failed, and removes these of its keys.
    pub(crate) fn set_aside(&self, py: Python<'_>, object: &Key, due: &[Bytes]) -> PyResult<()> {
        // Replicas update keys at different times, and that must not undo this.
        let stale = [&self.stale_timers, &self.stale_sessions].map(|it| it.lock().remove(object));
        stale.iter().flatten().try_for_each(|it| self.update(py, it))?;
        *self.failed.lock() = None;
        self.set(&object.class, &keys::join(FAILED, &[], &object.name), true);
        for key in due {
            self.set(&object.class, key, false);
        }
        Ok(())
    }

    /// Undoes [`WaitIndexes::set_aside`].
    pub(super) fn take_back(&self, Object { key: object, fields }: &Object) {
        *self.failed.lock() = None;
        self.set(&object.class, &keys::join(FAILED, &[], &object.name), false);
        let fields = fields.lock();
        for key in fields.timer_keys.iter().chain(&fields.session_keys) {
            self.set(&object.class, key, true);
        }
    }

    /// Returns when the first timer of a class is due, and its object.
    pub(crate) fn first_timer(
        &self,
        py: Python<'_>,
        class: &Arc<Class>,
        clock: Clock,
    ) -> PyResult<Option<(u64, Key)>> {
        let stale = std::mem::take(&mut *self.stale_timers.lock());
        stale.values().try_for_each(|object| self.update_timers(py, object))?;
        let mut windows = self.windows.lock();
        let window = windows.entry((class.number, clock)).or_insert_with(|| {
            let first = if clock == Clock::Log { 0 } else { WALL_CLOCK };
            Window { keys: BTreeSet::new(), end: Some(keys::join(DUE, &[first], "")) }
        });
        if let Some(start) = window.end.take_if(|_| window.keys.is_empty()) {
            let page = self.records.lock().keys(&class.name, DUE, &start, WINDOW_KEYS);
            let own = page.iter().filter(|key| Clock::of_key(key) == clock);
            window.keys.extend(own.map(|key| key.to_vec()));
            if window.keys.len() == WINDOW_KEYS {
                window.end = window.keys.pop_last();
            }
        }
        let first = window.keys.first().map(|key| keys::split(key));
        Ok(first.map(|([due], name)| (due, Key::new(class, name))))
    }

    /// Returns how many objects have failed timers.
    pub(crate) fn count_failed(&self, py: Python<'_>, classes: &[Arc<Class>]) -> PyResult<u64> {
        // An object gets that key at once, but loses it like any other.
        let had_any = |it: &&Arc<Object>| {
            it.fields.lock().session_keys.contains(&keys::join(FAILED, &[], &it.key.name))
        };
        if *self.failed.lock() != Some(0) {
            let stale: Vec<_> =
                self.stale_sessions.lock().values().filter(had_any).cloned().collect();
            stale.iter().try_for_each(|object| self.update_sessions(py, object))?;
        }
        let count = |class: &Arc<Class>| {
            let page =
                |start: &[u8]| self.records.lock().keys(&class.name, FAILED, start, WINDOW_KEYS);
            let pages =
                std::iter::successors(Some(page(b"")), |it| Some(page(&keys::after(it.last()?))));
            pages.map(|keys| keys.len() as u64).sum::<u64>()
        };
        Ok(*self.failed.lock().get_or_insert_with(|| classes.iter().map(count).sum()))
    }

    /// Returns the first keys with a prefix in an index of sessions, from `start` on.
    pub(crate) fn session_keys(
        &self,
        py: Python<'_>,
        table: &str,
        prefix: &[u8],
        start: &[u8],
        count: usize,
    ) -> PyResult<Vec<Bytes>> {
        let stale = std::mem::take(&mut *self.stale_sessions.lock());
        stale.values().try_for_each(|object| self.update_sessions(py, object))?;
        Ok(self.records.lock().keys(table, prefix, start, count))
    }
}

fn timer_keys(py: Python<'_>, object: &Object) -> PyResult<BTreeSet<Vec<u8>>> {
    let timers = object.ask(py, |waits| waits.first_timers(py))?;
    let timers = timers.iter().filter(|_| object.exists());
    Ok(timers.map(|timer| keys::join(DUE, &[timer.due], &object.key.name)).collect())
}

fn session_keys(py: Python<'_>, object: &Object) -> PyResult<BTreeSet<Vec<u8>>> {
    let (calls, has_owned, has_lost_calls, has_failed) =
        object.ask(py, |waits| waits.sessions(py))?;
    let name = &object.key.name;
    let kinds = [
        has_owned.then_some(LOCKED),
        has_lost_calls.then_some(LOST_CALL),
        has_failed.then_some(FAILED),
    ];
    let flags = kinds.into_iter().flatten().map(|kind| keys::join(kind, &[], name));
    let calls = calls.iter().map(|call| keys::join(SESSION, &[call.0, call.1], name));
    Ok(calls.chain(flags).collect())
}
