//! What built-in objects wait for: parked calls with their deadlines, timers, and the ends of
//! sessions.
//!
//! The worker stores the same for hosted objects, as part of their state.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use concoord_protocol::call::{CallId, SessionId};
use serde::{Deserialize, Serialize};

use super::directory::ObjectId;
use super::records::{Kind, Loading, Saving};
use super::tracked::Tracked;
use crate::error::RestoreError;

const LAST_CALL: CallId = CallId { session: SessionId(u64::MAX), sequence: u64::MAX };

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "Encoded")]
pub(crate) struct Waits {
    parked: Tracked<CallId, Parked>,
    /// The parked calls of each object.
    by_object: BTreeSet<(ObjectId, CallId)>,
    timers: Tracked<(ObjectId, u64), u64>,
    /// All timers and deadlines, in the order in which they are due by log time.
    due: BTreeSet<(u64, Due)>,
    /// What each session holds of each object.
    held: Tracked<(SessionId, ObjectId), Held>,
    /// The holders of each object.
    #[serde(skip)]
    holders: BTreeSet<(ObjectId, SessionId)>,
    /// The timers of each object: when each is due, and its number.
    #[serde(skip)]
    schedules: BTreeMap<ObjectId, BTreeSet<(u64, u64)>>,
}

/// The fields of [`Waits`] that a snapshot of version 1 has.
#[derive(Deserialize)]
struct Encoded {
    parked: Tracked<CallId, Parked>,
    by_object: BTreeSet<(ObjectId, CallId)>,
    timers: Tracked<(ObjectId, u64), u64>,
    due: BTreeSet<(u64, Due)>,
    held: Tracked<(SessionId, ObjectId), Held>,
}

impl From<Encoded> for Waits {
    fn from(Encoded { parked, by_object, timers, due, held }: Encoded) -> Self {
        let holders = held.keys().map(|(session, object)| (*object, *session)).collect();
        let mut schedules = BTreeMap::<_, BTreeSet<_>>::new();
        for ((object, timer), at) in timers.iter() {
            schedules.entry(*object).or_default().insert((*at, *timer));
        }
        Self { parked, by_object, timers, due, held, holders, schedules }
    }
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
        self.schedules.entry(object).or_default().insert((at, timer));
    }

    pub(super) fn cancel_timer(&mut self, object: ObjectId, timer: u64) {
        let Some(at) = self.timers.remove(&(object, timer)) else { return };
        self.due.remove(&(at, Due::Timer(object, timer)));
        let schedule = self.schedules.get_mut(&object).expect("each timer is listed");
        schedule.remove(&(at, timer));
        if schedule.is_empty() {
            self.schedules.remove(&object);
        }
    }

    pub(super) fn hold(&mut self, session: SessionId, object: ObjectId, since: Since) {
        self.held.get_or_insert_with((session, object), || Held { count: 0, since }).count += 1;
        self.holders.insert((object, session));
    }

    pub(super) fn free(&mut self, session: SessionId, object: ObjectId) {
        if let Some(held) = self.held.get_mut(&(session, object)) {
            held.count -= 1;
            if held.count == 0 {
                self.held.remove(&(session, object));
                self.holders.remove(&(object, session));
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
            Due::Timer(object, timer) => self.cancel_timer(object, timer),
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
        let held = self.held.extract(all, |_| true);
        let objects: Vec<_> = held.into_iter().map(|((_, object), _)| object).collect();
        for object in &objects {
            self.holders.remove(&(*object, session));
        }
        objects
    }

    /// Returns the holders of an object, and since when each holds it.
    pub(super) fn holders(&self, object: ObjectId) -> impl Iterator<Item = (Since, SessionId)> {
        let holders = self.holders.range(of_object(object));
        holders.filter_map(|&(object, it)| Some((self.held.get(&(it, object))?.since, it)))
    }

    /// Returns the parked calls of an object, and since when each waits.
    pub(super) fn waiters(&self, object: ObjectId) -> impl Iterator<Item = (Since, CallId)> {
        self.at(object).into_iter().filter_map(|call| Some((self.parked.get(&call)?.since, call)))
    }

    /// Returns the first object from this one on that has holders or parked calls.
    pub(super) fn next_in_use(&self, from: ObjectId) -> Option<ObjectId> {
        let held = self.holders.range((from, SessionId(0))..).next().map(|it| it.0);
        let awaited = self.by_object.range((from, CallId::default())..).next().map(|it| it.0);
        held.into_iter().chain(awaited).min()
    }

    /// Returns the parked calls of that object, ordered by session.
    pub(super) fn at(&self, object: ObjectId) -> Vec<CallId> {
        let calls = (object, CallId::default())..=(object, LAST_CALL);
        self.by_object.range(calls).map(|(_, call)| *call).collect()
    }

    /// Returns the timers of an object: when each is due, and its number.
    pub(crate) fn timers(&self, object: ObjectId) -> impl Iterator<Item = (u64, u64)> {
        self.timers.range((object, 0)..=(object, u64::MAX)).map(|((_, timer), at)| (*at, *timer))
    }

    /// Returns the same in the order in which they are due.
    pub(super) fn schedule(&self, object: ObjectId) -> impl ExactSizeIterator<Item = &(u64, u64)> {
        self.schedules.get(&object).map(BTreeSet::iter).unwrap_or_default()
    }

    /// Whether the object has no parked calls and no timers.
    pub(crate) fn is_idle(&self, object: ObjectId) -> bool {
        let calls = (object, CallId::default())..=(object, LAST_CALL);
        self.by_object.range(calls).next().is_none() && !self.schedules.contains_key(&object)
    }

    /// Deletes an object that has no parked calls.
    pub(super) fn remove(&mut self, object: ObjectId) {
        let timers = self.timers.extract((object, 0)..=(object, u64::MAX), |_| true);
        for ((object, timer), at) in timers {
            self.due.remove(&(at, Due::Timer(object, timer)));
        }
        self.schedules.remove(&object);
        for (_, session) in self.holders.extract_if(of_object(object), |_| true) {
            self.held.remove(&(session, object));
        }
    }
}

const fn of_object(object: ObjectId) -> RangeInclusive<(ObjectId, SessionId)> {
    (object, SessionId(0))..=(object, SessionId(u64::MAX))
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
        Ok(Self::from(Encoded {
            by_object: parked.iter().map(|(call, parked)| (parked.object, *call)).collect(),
            due: deadlines.chain(of_timers).collect(),
            held: from.map(Kind::Held)?,
            parked,
            timers,
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Decoding builds the indexes anew.
    fn assert_indexed(waits: &Waits) {
        let decoded: Waits = postcard::from_bytes(&postcard::to_vec(waits).unwrap()).unwrap();
        assert_eq!((&decoded.holders, &decoded.schedules), (&waits.holders, &waits.schedules));
    }

    #[test]
    fn timers_of_an_object_are_kept_in_the_order_in_which_they_are_due() {
        let (mut waits, map) = (Waits::default(), ObjectId(7));
        for (timer, at) in [(1, 50), (2, 40), (3, 30), (4, 20), (1, 35)] {
            waits.set_timer(map, timer, at);
            waits.set_timer(ObjectId(8), timer, at + 100);
        }
        waits.cancel_timer(map, 3);
        assert_eq!(waits.take_due(20), Some(Due::Timer(map, 4)));
        assert_eq!(Vec::from_iter(waits.schedule(map)), [&(35, 1), &(40, 2)]);
        assert_indexed(&waits);
        waits.remove(ObjectId(8));
        while waits.take_due(40).is_some() {}
        assert!(waits.schedules.is_empty() && waits.is_idle(map));
    }

    #[test]
    fn holders_and_waiters_are_found_by_their_object() {
        let (mut waits, since) = (Waits::default(), Since::default());
        for (session, object) in [(1, 2), (1, 2), (2, 2), (2, 3), (3, 4), (3, 6), (4, 6)] {
            waits.hold(SessionId(session), ObjectId(object), since);
        }
        waits.park(CallId { session: SessionId(1), sequence: 1 }, ObjectId(5), None, since);
        waits.free(SessionId(1), ObjectId(2));
        waits.free(SessionId(3), ObjectId(4));
        waits.take_held(SessionId(2));
        assert_eq!(Vec::from_iter(waits.holders(ObjectId(2))), [(since, SessionId(1))]);
        let next = [0, 3, 6, 7].map(|from| waits.next_in_use(ObjectId(from)).map(|it| it.0));
        assert_eq!(next, [Some(2), Some(5), Some(6), None]);
        waits.remove(ObjectId(6));
        assert_eq!(waits.held.len(), 1);
        assert_indexed(&waits);
    }
}
