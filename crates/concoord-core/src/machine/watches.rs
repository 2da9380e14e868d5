//! Watches: subscriptions to the changes of objects, and the changes that watchers have not taken
//! yet.
//!
//! A watcher requests the changes after the last step that it has received, and its call is parked
//! while there are none. A watcher that lags by 16,384 changes or 4 MiB gets a `WatchLostError`.
//!
//! The machine does not see what a hosted method changes. So each call that is not read-only counts
//! as a change before it runs, even if it then raises; timers and hooks don't count. The
//! fingerprint of the code tells which methods are recorded. Only their calls keep arguments.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use concoord_protocol::call::{CallId, Caller, SessionId};
use concoord_protocol::limits::{SESSION_WATCHES_MAX, WATCH_BYTES_MAX, WATCH_CHANGES_MAX};
use serde::{Deserialize, Serialize};

use super::directory::ObjectId;
use super::records::{Kind, Loading, Saving};
use super::tracked::Tracked;
use crate::error::RestoreError;
use crate::object::Output;

/// Maximum changes in one reply.
const TAKEN_MAX: usize = 1024;

/// Maximum bytes of changes in one reply. A single larger change is sent alone.
const TAKEN_BYTES_MAX: usize = 1 << 20;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Watches {
    watched: Tracked<ObjectId, Watch>,
    /// Parked calls of watchers.
    waiting: Tracked<(ObjectId, CallId), ()>,
    /// The number of watches of each session.
    of_session: BTreeMap<SessionId, usize>,
}

/// An object with watchers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Watch {
    /// All changes after this step are stored.
    since: u64,
    /// The last step up to which each watcher has taken the changes.
    watchers: BTreeMap<Caller, u64>,
    /// The changes of each step, in order.
    changes: VecDeque<(u64, Vec<Bytes>)>,
    bytes: usize,
}

/// The reply to a watcher.
#[derive(Debug, PartialEq)]
pub(super) enum Taken {
    /// These changes, each with its step.
    Changes(Vec<(u64, Vec<Bytes>)>),
    /// There are no changes yet.
    Nothing,
    /// Changes that the watcher has not taken were deleted.
    Missed,
    /// The session has too many watches.
    TooMany,
}

impl Watches {
    /// Starts a watch at the present step. Returns false, and changes nothing, if the session has
    /// too many.
    pub(super) fn begin(&mut self, object: ObjectId, caller: Caller, now: u64) -> bool {
        if !self.add(object, caller) {
            return false;
        }
        let watch = self.watched.get_or_insert_with(object, || Watch {
            since: now,
            watchers: BTreeMap::new(),
            changes: VecDeque::new(),
            bytes: 0,
        });
        watch.watchers.insert(caller, now);
        true
    }

    /// Counts a watch, unless it exists already. Returns false if the session has too many.
    fn add(&mut self, object: ObjectId, caller: Caller) -> bool {
        let is_known =
            self.watched.get(&object).is_some_and(|watch| watch.watchers.contains_key(&caller));
        let count = self.of_session.entry(caller.session).or_default();
        if !is_known && *count >= SESSION_WATCHES_MAX {
            return false;
        }
        *count += usize::from(!is_known);
        true
    }

    /// Whether that parked call waits for changes.
    pub(super) fn is_waiting(&self, object: ObjectId, call: CallId) -> bool {
        self.waiting.contains_key(&(object, call))
    }

    /// Returns the changes after a step. The watcher has taken all changes up to it.
    pub(super) fn take(&mut self, object: ObjectId, caller: Caller, after: u64) -> Taken {
        if self.watched.get(&object).is_none_or(|watch| watch.since > after) {
            return Taken::Missed;
        }
        if !self.add(object, caller) {
            return Taken::TooMany;
        }
        let Some(watch) = self.watched.get_mut(&object) else { return Taken::Missed };
        watch.watchers.insert(caller, after);
        watch.trim();
        let mut bytes = 0;
        let mut taken = Vec::new();
        for change in watch.changes.iter().filter(|(step, _)| *step > after).take(TAKEN_MAX) {
            bytes += change.1.iter().map(Bytes::len).sum::<usize>();
            // A large change is sent alone. Together with others it might exceed the size of a
            // reply.
            if bytes > TAKEN_BYTES_MAX && !taken.is_empty() {
                break;
            }
            taken.push(change.clone());
        }
        if taken.is_empty() { Taken::Nothing } else { Taken::Changes(taken) }
    }

    /// Ends a watch.
    pub(super) fn end(&mut self, object: ObjectId, caller: Caller) {
        let Some(watch) = self.watched.get_mut(&object) else { return };
        if watch.watchers.remove(&caller).is_none() {
            return;
        }
        watch.trim();
        if watch.watchers.is_empty() {
            self.watched.remove(&object);
        }
        self.drop_from(caller.session);
    }

    /// Subtracts a watch of that session.
    fn drop_from(&mut self, session: SessionId) {
        if let Some(count) = self.of_session.get_mut(&session) {
            *count -= 1;
            if *count == 0 {
                self.of_session.remove(&session);
            }
        }
    }

    /// Ends all watches of a session. Returns the objects that have no watcher left.
    pub(super) fn end_session(&mut self, session: SessionId) -> Vec<ObjectId> {
        if self.of_session.remove(&session).is_none() {
            return Vec::new();
        }
        let concerned = self.watched.iter().filter(|(_, watch)| {
            watch.watchers.keys().any(|caller| caller.session == session)
                || watch.has_taken_changes()
        });
        let mut objects: Vec<ObjectId> = concerned.map(|(object, _)| *object).collect();
        objects.retain(|object| {
            let watch = self.watched.get_mut(object).expect("it was just found");
            watch.watchers.retain(|caller, _| caller.session != session);
            watch.trim();
            watch.watchers.is_empty() && self.watched.remove(object).is_some()
        });
        objects
    }

    /// Records that a parked call waits for the next change.
    pub(super) fn wait(&mut self, object: ObjectId, call: CallId) {
        self.waiting.insert((object, call), ());
    }

    /// Removes and returns all calls that wait for a change of that object.
    pub(super) fn take_waiting(&mut self, object: ObjectId) -> Vec<CallId> {
        let last = CallId { session: SessionId(u64::MAX), sequence: u64::MAX };
        let all = (object, CallId::default())..=(object, last);
        self.waiting.extract(all, |_| true).into_iter().map(|((_, call), ())| call).collect()
    }

    /// Removes a call. Returns whether it waited for a change.
    pub(super) fn unpark(&mut self, object: ObjectId, call: CallId) -> bool {
        self.waiting.remove(&(object, call)).is_some()
    }

    /// Returns the objects that have watchers.
    pub(super) fn objects(&self) -> impl Iterator<Item = ObjectId> {
        self.watched.keys().copied()
    }

    /// Returns the number of watchers of that object.
    pub(crate) fn count(&self, object: ObjectId) -> usize {
        self.watched.get(&object).map_or(0, |watch| watch.watchers.len())
    }

    pub(super) fn remove(&mut self, object: ObjectId) {
        let Some(watch) = self.watched.remove(&object) else { return };
        for caller in watch.watchers.into_keys() {
            self.drop_from(caller.session);
        }
    }

    /// Records a change. Returns false if the object has no watchers.
    pub(super) fn notify(&mut self, object: ObjectId, step: u64, change: &Output) -> bool {
        let Some(watch) = self.watched.get_mut(&object) else { return false };
        let Ok(change) = change.encode() else { return false };
        watch.bytes += change.len();
        // Watchers continue after a step, so all changes of one step stay together.
        match watch.changes.back_mut().filter(|(last, _)| *last == step) {
            Some((_, changes)) => changes.push(change),
            None => watch.changes.push_back((step, vec![change])),
        }
        // A watcher that is too slow misses changes, and must start a new watch.
        while watch.changes.len() > WATCH_CHANGES_MAX || watch.bytes > WATCH_BYTES_MAX {
            watch.drop_first();
        }
        true
    }
}

/// Checkpoints.
impl Watches {
    pub(super) fn save(&mut self, to: &mut Saving) {
        to.map(Kind::Watch, &mut self.watched);
        to.map(Kind::Watcher, &mut self.waiting);
    }

    pub(super) fn load(from: Loading<'_>) -> Result<Self, RestoreError> {
        let watched: Tracked<ObjectId, Watch> = from.map(Kind::Watch)?;
        let mut of_session = BTreeMap::new();
        for caller in watched.values().flat_map(|watch| watch.watchers.keys()) {
            *of_session.entry(caller.session).or_default() += 1;
        }
        Ok(Self { watched, waiting: from.map(Kind::Watcher)?, of_session })
    }
}

impl Watch {
    /// Whether [`Watch::trim`] would delete a change.
    fn has_taken_changes(&self) -> bool {
        let taken = self.watchers.values().copied().min().unwrap_or(self.since);
        self.changes.front().is_some_and(|(step, _)| *step <= taken)
    }

    /// Deletes the changes that all watchers have taken.
    fn trim(&mut self) {
        let taken = self.watchers.values().copied().min().unwrap_or(self.since);
        while self.changes.front().is_some_and(|(step, _)| *step <= taken) {
            self.drop_first();
        }
    }

    fn drop_first(&mut self) {
        if let Some((step, changes)) = self.changes.pop_front() {
            self.since = step;
            self.bytes -= changes.iter().map(Bytes::len).sum::<usize>();
        }
    }
}
