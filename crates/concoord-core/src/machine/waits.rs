//! What built-in objects wait for: parked calls with their deadlines, timers, and the ends of
//! sessions.
//!
//! The worker stores the same for hosted objects, as part of their state.

use std::collections::BTreeSet;

use concoord_protocol::call::{CallId, SessionId};
use serde::{Deserialize, Serialize};

use super::directory::ObjectId;
use super::records::{Kind, Loading, Saving};
use super::tracked::Tracked;
use crate::error::RestoreError;

const LAST_CALL: CallId = CallId { session: SessionId(u64::MAX), sequence: u64::MAX };

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Waits {
    parked: Tracked<CallId, Parked>,
    /// The parked calls of each object.
    by_object: BTreeSet<(ObjectId, CallId)>,
    timers: Tracked<(ObjectId, u64), u64>,
    /// All timers and deadlines, in the order in which they are due by log time.
    due: BTreeSet<(u64, Due)>,
    /// What each session holds of each object.
    held: Tracked<(SessionId, ObjectId), Held>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Parked {
    object: ObjectId,
    until: Option<u64>,
    since: Since,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Held {
    /// How often the session has acquired the object.
    count: u64,
    since: Since,
}

/// The time at which something began. The step gives the order within one entry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct Since {
    pub(super) step: u64,
    /// The time of the entry, milliseconds since 1970.
    pub(super) time_ms: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) enum Due {
    Timer(ObjectId, u64),
    Deadline(CallId),
}

impl Waits {
    pub(super) fn park(
        &mut self,
        call: CallId,
        object: ObjectId,
        until: Option<u64>,
        since: Since,
    ) {
        if let Some(until) = until {
            self.due.insert((until, Due::Deadline(call)));
        }
        self.parked.insert(call, Parked { object, until, since });
        self.by_object.insert((object, call));
    }

    /// Ends the wait of a call. Returns its object, if the call was parked.
    pub(super) fn unpark(&mut self, call: CallId) -> Option<ObjectId> {
        let Parked { object, until, .. } = self.parked.remove(&call)?;
        if let Some(until) = until {
            self.due.remove(&(until, Due::Deadline(call)));
        }
        self.by_object.remove(&(object, call));
        Some(object)
    }

    pub(super) fn set_timer(&mut self, object: ObjectId, timer: u64, at: u64) {
        self.cancel_timer(object, timer);
        self.timers.insert((object, timer), at);
        self.due.insert((at, Due::Timer(object, timer)));
    }

    pub(super) fn cancel_timer(&mut self, object: ObjectId, timer: u64) {
        if let Some(at) = self.timers.remove(&(object, timer)) {
            self.due.remove(&(at, Due::Timer(object, timer)));
        }
    }

    pub(super) fn hold(&mut self, session: SessionId, object: ObjectId, since: Since) {
        self.held.get_or_insert_with((session, object), || Held { count: 0, since }).count += 1;
    }

    pub(super) fn free(&mut self, session: SessionId, object: ObjectId) {
        if let Some(held) = self.held.get_mut(&(session, object)) {
            held.count -= 1;
            if held.count == 0 {
                self.held.remove(&(session, object));
            }
        }
    }

    pub(super) fn is_parked(&self, call: CallId) -> bool {
        self.parked.contains_key(&call)
    }

    /// Returns the log time at which the next timer or deadline is due.
    pub(super) fn next(&self) -> Option<u64> {
        self.due.first().map(|(at, _)| *at)
    }

    /// Takes the first timer or deadline that is due. The call of a deadline is still parked.
    pub(super) fn take_due(&mut self, clock_ms: u64) -> Option<Due> {
        let (at, due) = *self.due.first().filter(|(at, _)| *at <= clock_ms)?;
        self.due.remove(&(at, due));
        match due {
            Due::Timer(object, timer) => {
                self.timers.remove(&(object, timer));
            }
            Due::Deadline(call) => {
                if let Some(parked) = self.parked.get_mut(&call) {
                    parked.until = None;
                }
            }
        }
        Some(due)
    }

    /// Returns the parked calls of that session.
    pub(super) fn of_session(&self, session: SessionId) -> Vec<CallId> {
        let first = CallId { session, sequence: 0 };
        let last = CallId { session, sequence: u64::MAX };
        self.parked.range(first..=last).map(|(call, _)| *call).collect()
    }

    /// Removes everything that a session holds, and returns the objects.
    pub(super) fn take_held(&mut self, session: SessionId) -> Vec<ObjectId> {
        let all = (session, ObjectId(0))..=(session, ObjectId(u64::MAX));
        self.held.extract(all, |_| true).into_iter().map(|((_, object), _)| object).collect()
    }

    /// Returns each held object with its holders, and since when each holds it.
    pub(super) fn holders(&self) -> impl Iterator<Item = (ObjectId, SessionId, Since)> {
        self.held.iter().map(|((session, object), held)| (*object, *session, held.since))
    }

    /// Returns each object with parked calls, with these calls, and since when each waits.
    pub(super) fn waiters(&self) -> impl Iterator<Item = (ObjectId, CallId, Since)> {
        self.by_object.iter().map(|(object, call)| {
            let since = self.parked.get(call).map_or_else(Since::default, |parked| parked.since);
            (*object, *call, since)
        })
    }

    /// Returns the parked calls of that object, ordered by session.
    pub(super) fn at(&self, object: ObjectId) -> Vec<CallId> {
        let calls = (object, CallId::default())..=(object, LAST_CALL);
        self.by_object.range(calls).map(|(_, call)| *call).collect()
    }

    /// Returns the timers of an object: when each is due, and its number.
    pub(super) fn timers(&self, object: ObjectId) -> impl Iterator<Item = (u64, u64)> {
        self.timers.range((object, 0)..=(object, u64::MAX)).map(|((_, timer), at)| (*at, *timer))
    }

    /// Whether the object has no parked calls and no timers.
    pub(super) fn is_idle(&self, object: ObjectId) -> bool {
        let calls = (object, CallId::default())..=(object, LAST_CALL);
        self.by_object.range(calls).next().is_none()
            && self.timers.range((object, 0)..=(object, u64::MAX)).next().is_none()
    }

    /// Deletes an object that has no parked calls.
    pub(super) fn remove(&mut self, object: ObjectId) {
        let timers = self.timers.extract((object, 0)..=(object, u64::MAX), |_| true);
        for ((object, timer), at) in timers {
            self.due.remove(&(at, Due::Timer(object, timer)));
        }
        self.held.extract(.., |(_, at)| *at == object);
    }
}

/// Checkpoints.
impl Waits {
    pub(super) fn save(&mut self, to: &mut Saving) {
        to.map(Kind::Parked, &mut self.parked);
        to.map(Kind::Timer, &mut self.timers);
        to.map(Kind::Held, &mut self.held);
    }

    pub(super) fn load(from: Loading<'_>) -> Result<Self, RestoreError> {
        let parked: Tracked<CallId, Parked> = from.map(Kind::Parked)?;
        let timers: Tracked<(ObjectId, u64), u64> = from.map(Kind::Timer)?;
        let deadlines =
            parked.iter().filter_map(|(call, it)| Some((it.until?, Due::Deadline(*call))));
        let of_timers =
            timers.iter().map(|((object, timer), at)| (*at, Due::Timer(*object, *timer)));
        Ok(Self {
            by_object: parked.iter().map(|(call, parked)| (parked.object, *call)).collect(),
            due: deadlines.chain(of_timers).collect(),
            held: from.map(Kind::Held)?,
            parked,
            timers,
        })
    }
}
