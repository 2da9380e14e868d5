//! Internal indexes of the timers, parked calls and locks of all objects. They find the objects
//! that a due timer or the end of a session concerns, without loading any other object.
//!
//! Each index is a range of keys in [`Records`]. When an object changes, its keys are not updated
//! at once, because an object may have thousands of parked calls. The object is only marked as
//! *stale*, and its keys are updated when the index is read or the object is saved.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use foldhash::HashMap;
use pyo3::prelude::*;

use super::keys::{self, DUE, FAILED, LOCKED, LOST_CALL, SESSION, Split, WALL_CLOCK};
use super::records::Records;
use crate::base::classes::{Class, Key};
use crate::base::object::Object;
use crate::python::cells::Exclusive;

/// The worker reads this many keys from the index of timers at once. It keeps at most twice as many
/// in memory.
const WINDOW_KEYS: usize = 256;

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum Clock {
    /// Log time, which timers of `call_later` follow.
    Log,
    /// Wall clock time, which timers of `call_at` follow.
    Wall,
}

impl Clock {
    pub(crate) const fn of(due: u64) -> Self {
        if due < WALL_CLOCK { Self::Log } else { Self::Wall }
    }

    fn of_key(key: &[u8]) -> Self {
        let [due] = keys::split(key).numbers;
        Self::of(due)
    }
}

/// A cache of the earliest keys in the index of timers, for one class and one clock.
struct Window {
    keys: BTreeSet<Vec<u8>>,
    /// `keys` contains every key of the index that is less than this key. `None` means that `keys`
    /// contains all keys of this class and clock.
    end: Option<Vec<u8>>,
}

impl Window {
    fn new(clock: Clock) -> Self {
        let first = if clock == Clock::Log { 0 } else { WALL_CLOCK };
        Self { keys: BTreeSet::new(), end: Some(keys::join(DUE, &[first], "")) }
    }

    /// Reads the next keys from the records, if this cache of the earliest timers is empty and the
    /// index may have more.
    fn refill(&mut self, records: &Records, class: &Class, clock: Clock) {
        if !self.keys.is_empty() {
            return;
        }
        let Some(start) = self.end.take() else { return };
        let page = records.keys(&class.name, DUE, &start, WINDOW_KEYS);
        let own = page.iter().filter(|key| Clock::of_key(key) == clock);
        self.keys.extend(own.map(|key| key.to_vec()));
        if self.keys.len() == WINDOW_KEYS {
            self.end = self.keys.pop_last();
        }
    }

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

#[derive(PartialEq, Eq, Hash)]
struct WindowId {
    class: usize,
    clock: Clock,
}

/// The earliest timer of one class and clock: when it is due, and which object has it.
pub(crate) struct FirstTimer {
    pub(crate) due: u64,
    pub(crate) key: Key,
}

/// The objects that have changed since their keys in an index were last updated.
#[derive(Default)]
struct Stale(Exclusive<HashMap<Key, Arc<Object>>>);

impl Stale {
    fn add(&self, object: &Arc<Object>) {
        self.0.with(|stale| stale.insert(object.key.clone(), Arc::clone(object)));
    }

    fn take(&self, key: &Key) -> Option<Arc<Object>> {
        self.0.with(|stale| stale.remove(key))
    }

    fn take_all(&self) -> HashMap<Key, Arc<Object>> {
        self.0.with(std::mem::take)
    }

    fn select(&self, is_wanted: impl Fn(&Object) -> bool + Send) -> Vec<Arc<Object>> {
        self.0.with(move |stale| stale.values().filter(|it| is_wanted(it)).cloned().collect())
    }
}

pub(crate) struct WaitIndexes {
    records: Arc<Records>,
    stale_timers: Stale,
    stale_sessions: Stale,
    windows: Exclusive<HashMap<WindowId, Window>>,
    /// The number of objects that have failed timers; `None` if they must be counted again.
    failed: Exclusive<Option<u64>>,
}

impl WaitIndexes {
    pub(super) fn new(records: Arc<Records>) -> Self {
        Self {
            records,
            stale_timers: Stale::default(),
            stale_sessions: Stale::default(),
            windows: Exclusive::default(),
            failed: Exclusive::default(),
        }
    }

    /// Empties the caches of the indexes, after a patch has replaced records by the leader's or an
    /// earlier worker's. A patch directly follows a checkpoint, so no object has outdated keys
    /// then.
    pub(super) fn forget_loaded(&self) {
        self.windows.with(HashMap::clear);
        self.failed.with(|count| *count = None);
    }

    /// Notes in an object that was just loaded which index keys the store has for it. Later updates
    /// then write only the differences.
    pub(super) fn note_stored(py: Python<'_>, object: &Object) -> PyResult<()> {
        if !object.has_waits() {
            return Ok(());
        }
        let timers = timer_keys(py, object)?;
        object.with_timer_keys(|keys| *keys = timers);
        let sessions = session_keys(py, object)?;
        object.with_session_keys(|keys| *keys = sessions);
        Ok(())
    }

    /// Marks the index keys of an object as outdated, because its timers, parked calls or locks may
    /// change.
    pub(crate) fn invalidate(&self, object: &Arc<Object>) {
        self.stale_timers.add(object);
        self.stale_sessions.add(object);
    }

    /// Brings the keys of an object up to date, in the index of timers and in the indexes of
    /// sessions.
    pub(super) fn update(&self, py: Python<'_>, object: &Object) -> PyResult<()> {
        self.stale_timers.take(&object.key);
        self.stale_sessions.take(&object.key);
        self.update_timers(py, object)?;
        self.update_sessions(py, object)
    }

    fn update_timers(&self, py: Python<'_>, object: &Object) -> PyResult<()> {
        let new = timer_keys(py, object)?;
        object.with_timer_keys(|old| self.replace(&object.key.class, old, new));
        Ok(())
    }

    pub(crate) fn update_sessions(&self, py: Python<'_>, object: &Object) -> PyResult<()> {
        let new = session_keys(py, object)?;
        object.with_session_keys(|old| self.replace(&object.key.class, old, new));
        Ok(())
    }

    fn replace(&self, class: &Arc<Class>, old: &mut BTreeSet<Vec<u8>>, new: BTreeSet<Vec<u8>>) {
        for key in old.symmetric_difference(&new) {
            self.set(class, key, new.contains(key));
        }
        *old = new;
    }

    fn set(&self, class: &Arc<Class>, key: &[u8], exists: bool) {
        if key.starts_with(DUE) {
            let id = WindowId { class: class.number, clock: Clock::of_key(key) };
            self.windows.with(|windows| {
                if let Some(window) = windows.get_mut(&id) {
                    window.set(key, exists);
                }
            });
        } else if key.starts_with(FAILED) {
            let change = if exists { 1 } else { -1 };
            self.failed.with(|count| *count = count.map(|it| it.saturating_add_signed(change)));
        }
        let value = if exists { Some(Bytes::new()) } else { None };
        self.records.set(class, Bytes::copy_from_slice(key), 0, value);
    }

    /// Handles an object that has failed to load: lists it among the objects with failed timers,
    /// and deletes its index keys in `due`.
    pub(crate) fn set_aside(&self, py: Python<'_>, object: &Key, due: &[Bytes]) -> PyResult<()> {
        // Apply pending updates of the object's keys first. Replicas apply them at different times,
        // and a later update must not bring the deleted keys back.
        let stale = [self.stale_timers.take(object), self.stale_sessions.take(object)];
        for stale in stale.iter().flatten() {
            self.update(py, stale)?;
        }
        self.failed.with(|count| *count = None);
        self.set(&object.class, &failed_key(object), true);
        for key in due {
            self.set(&object.class, key, false);
        }
        Ok(())
    }

    /// Undoes [`WaitIndexes::set_aside`] once the object has been loaded: writes all its index keys
    /// again.
    pub(super) fn take_back(&self, object: &Object) {
        let class = &object.key.class;
        self.failed.with(|count| *count = None);
        self.set(class, &failed_key(&object.key), false);
        let restore = |keys: &mut BTreeSet<Vec<u8>>| {
            for key in &*keys {
                self.set(class, key, true);
            }
        };
        object.with_timer_keys(restore);
        object.with_session_keys(restore);
    }

    pub(crate) fn first_timer(
        &self,
        py: Python<'_>,
        class: &Arc<Class>,
        clock: Clock,
    ) -> PyResult<Option<FirstTimer>> {
        for object in self.stale_timers.take_all().values() {
            self.update_timers(py, object)?;
        }
        Ok(self.windows.with(|windows| {
            let id = WindowId { class: class.number, clock };
            let window = windows.entry(id).or_insert_with(|| Window::new(clock));
            window.refill(&self.records, class, clock);
            let Split { numbers: [due], name } = keys::split(window.keys.first()?);
            Some(FirstTimer { due, key: Key::new(class, name) })
        }))
    }

    /// Returns how many objects have failed timers.
    pub(crate) fn count_failed(&self, py: Python<'_>, classes: &[Arc<Class>]) -> PyResult<u64> {
        // An object gets its key for failed timers as soon as a timer fails. But the key is deleted
        // only by a later update, so update the listed objects before counting.
        if self.failed.with(|count| *count != Some(0)) {
            let is_listed =
                |it: &Object| it.with_session_keys(|of| of.contains(&failed_key(&it.key)));
            for object in self.stale_sessions.select(is_listed) {
                self.update_sessions(py, &object)?;
            }
        }
        let count_all = || classes.iter().map(|class| self.count_failed_in(class)).sum();
        Ok(self.failed.with(|count| *count.get_or_insert_with(count_all)))
    }

    fn count_failed_in(&self, class: &Class) -> u64 {
        let mut count = 0;
        let mut start = Vec::new();
        loop {
            let page = self.records.keys(&class.name, FAILED, &start, WINDOW_KEYS);
            let Some(last) = page.last() else { return count };
            count += page.len() as u64;
            start = keys::after(last);
        }
    }

    /// Brings the indexes of sessions up to date. Then returns their first `count` keys that begin
    /// with `prefix` and are not less than `start`.
    pub(crate) fn session_keys(
        &self,
        py: Python<'_>,
        table: &str,
        prefix: &[u8],
        start: &[u8],
        count: usize,
    ) -> PyResult<Vec<Bytes>> {
        for object in self.stale_sessions.take_all().values() {
            self.update_sessions(py, object)?;
        }
        Ok(self.records.keys(table, prefix, start, count))
    }
}

fn failed_key(object: &Key) -> Vec<u8> {
    keys::join(FAILED, &[], &object.name)
}

fn timer_keys(py: Python<'_>, object: &Object) -> PyResult<BTreeSet<Vec<u8>>> {
    let timers = object.ask(py, |waits| waits.first_timers(py))?;
    if timers.is_empty() || !object.exists() {
        return Ok(BTreeSet::new());
    }
    Ok(timers.iter().map(|timer| keys::join(DUE, &[timer.due], &object.key.name)).collect())
}

fn session_keys(py: Python<'_>, object: &Object) -> PyResult<BTreeSet<Vec<u8>>> {
    let summary = object.ask(py, |waits| waits.summary(py))?;
    let name = &object.key.name;
    let mut all = Vec::new();
    for (session, sequences) in summary.sessions {
        for sequence in sequences {
            all.push(keys::join(SESSION, &[session, sequence], name));
        }
    }
    if summary.has_owned_locks {
        all.push(keys::join(LOCKED, &[], name));
    }
    if summary.has_lost_calls {
        all.push(keys::join(LOST_CALL, &[], name));
    }
    if summary.has_failed_timers {
        all.push(failed_key(&object.key));
    }
    Ok(all.into_iter().collect())
}
