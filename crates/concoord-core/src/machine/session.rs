//! Sessions: each call of a client takes effect exactly once.
//!
//! # Problem
//!
//! A client that gets no reply can't know whether its call has run: the request, the reply or the
//! leader may be lost. So it sends the call again, perhaps through another replica, and the log may
//! contain the call several times. Two leaders can both have proposed it.
//!
//! # Solution
//!
//! The client numbers its calls. Replicas record in replicated state which numbers have run, and
//! with which outcome:
//!
//! 1. An entry opens the session ([`Sessions::open`]) and assigns its id.
//! 2. The client sends each call with the id of the session and a sequence number, from 1. A
//!    repeated call has the same number.
//! 3. When an entry with the call is applied, [`Sessions::admit`] looks the number up. An unknown
//!    number runs. For a known number the client gets the recorded outcome, now or as soon as there
//!    is one.
//! 4. The outcome is stored until the client has acknowledged it. Each call acknowledges earlier
//!    replies: all below `acked`, except the replies of *parked* calls. A parked call waits in its
//!    object, for example for a lock, and may end long after later calls. The list `received`
//!    acknowledges its reply. An idle client sends `Request::Acknowledge` if it has received large
//!    replies.
//! 5. The session ends when its client closes it, or when the client has been silent for the
//!    session timeout. This is an entry as well ([`Sessions::close`]). Calls of an ended session
//!    never run.
//!
//! # The order of a batch
//!
//! Calls may enter the log in any order, for example if a forwarded message is lost. So each call of
//! a batch names its [predecessor](Call::predecessor). A call that would overtake its predecessor
//! is [early](Sessions::is_early): it does not run and gets no record, and its client sends it
//! again.
//!
//! # Invariants
//!
//! - Duplicates are detected when entries are applied, not when calls are proposed. So all replicas
//!   agree on which copy of a call is the first.
//! - All replicas agree on whether a call runs. It runs if its number is at least `acked`, has no
//!   record, is within the window of calls after `acked`, and is not early. So a record at
//!   or above `acked` must never be deleted: the call would run again.
//! - Calls of hosted objects run in the worker, which may be faster on another replica. So replicas
//!   may differ in how far such a call is, and in the bytes of stored replies. Nothing that `apply`
//!   decides depends on these.
//! - A session id is never used again, not even after a recovery of the cluster from one replica.
//!
//! # Failures
//!
//! - A reply is lost: the client repeats the call and gets the stored outcome.
//! - A copy of a call is applied after the client has acknowledged its reply: the copy is refused
//!   ([`Refusal::Superseded`]).
//! - A client never acknowledges replies: further calls are refused beyond the window. If the
//!   stored replies exceed their limit, the leader expires the session.
//! - The session expires while a call is open: the client can't know whether the call has run
//!   ([`Refusal::SessionExpired`]).
//! - A replica restarts, or lags so far that it needs a snapshot: this table is part of the
//!   snapshot.
//!
//! # Examples
//!
//! `tests/golden` shows these cases message by message:
//!
//! - `call_repeated.txt`: a reply is lost
//! - `call_leader_dies.txt`: the leader dies after it has committed a call
//! - `call_superseded.txt`: a copy arrives after the client has acknowledged the reply
//! - `session_expiry.txt`: a client falls silent while it holds a lock

use std::collections::{BTreeMap, BTreeSet};

use concoord_protocol::call::{Call, EncodedOrigin, Origin, Outcome, Refusal, SessionId};
use concoord_protocol::limits::{
    CLIENT_REPLY_BYTES_MAX, CLIENT_SESSIONS_MAX, SESSION_PARKED_MAX, SESSION_REPLY_BYTES_MAX,
    SESSION_WINDOW, SESSIONS_MAX,
};
use serde::{Deserialize, Serialize, Serializer};

use super::records::{Kind, Loading, Saving};
use super::tracked::Tracked;
use crate::error::RestoreError;

/// The upper 32 bits of a session id are the recovery epoch in which the session was opened. A
/// replica that continues alone may lack sessions that the others have opened. With a higher epoch,
/// its new ids can't equal the ids of those.
const RECOVERY_EPOCH_SHIFT: u32 = 32;

/// All open sessions.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Sessions {
    open: Tracked<SessionId, Session>,
    /// The greatest id so far, also of ended sessions. The next id is greater.
    opened: u64,
    /// The number of open sessions for each [`Origin::client_name`].
    counts: BTreeMap<String, usize>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Session {
    /// The client has received all replies below this number, except the replies of parked calls.
    acked: u64,
    /// The calls from `acked` on that were applied, and earlier calls that are parked, were parked,
    /// or are still in the worker.
    calls: BTreeMap<u64, CallState>,
    /// Bytes of the stored replies. Replicas may differ in it, since their workers finish at
    /// different times. So nothing that is decided while entries are applied may depend on it.
    reply_bytes: usize,
    /// Number of calls that are parked at built-in objects, or were and have a stored reply. Calls
    /// of hosted objects don't count.
    parked: usize,
    origin: SessionOrigin,
}

/// An origin, and its form for the worker. Only the first is stored.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(from = "Origin")]
struct SessionOrigin {
    plain: Origin,
    encoded: EncodedOrigin,
}

impl From<Origin> for SessionOrigin {
    fn from(plain: Origin) -> Self {
        Self { encoded: EncodedOrigin::new(&plain), plain }
    }
}

impl Serialize for SessionOrigin {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.plain.serialize(serializer)
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum CallState {
    /// The worker executes the call.
    Running {
        /// The client has acknowledged the reply already, which a replica with a faster worker has
        /// sent.
        received: bool,
    },
    /// The call has ended without being parked.
    Done(Outcome),
    /// The call is parked at a built-in object.
    Parked,
    /// The call was parked at a built-in object and has ended. `acked` does not cover its reply.
    Woken(Outcome),
    /// As `Parked`, at a hosted object.
    HostedParked,
    /// As `Woken`, at a hosted object.
    HostedWoken(Outcome),
}

/// What to do with a call of an applied entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Admission {
    /// Run the call: this is its first copy.
    Run,
    /// Send this reply. This copy of the call does not run.
    Reply(Outcome),
    /// Do nothing. The call is running, and its reply follows.
    Running,
    /// Tell the client that the call is parked. Its reply may take any time.
    Parked,
}

/// How a call ended, as far as this replica knows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CallStatus {
    /// The call has not been applied here, or has not ended.
    Unknown,
    /// The call has run.
    Ran,
    /// All replicas skipped the call, since it crashed its object.
    Skipped,
    /// The call has ended, and its record was deleted: no client needs the reply.
    Deleted,
}

impl Sessions {
    /// Opens a session for a client at `origin`.
    pub(crate) fn open(
        &mut self,
        recovery_epoch: u64,
        origin: Origin,
    ) -> Result<SessionId, Refusal> {
        if self.open.len() >= SESSIONS_MAX {
            return Err(Refusal::TooManySessions);
        }
        if let Some(name) = &origin.client_name {
            let count = self.counts.entry(name.clone()).or_default();
            if *count >= CLIENT_SESSIONS_MAX {
                return Err(Refusal::SessionQuota(name.clone()));
            }
            *count += 1;
        }
        self.opened = (self.opened + 1).max(recovery_epoch << RECOVERY_EPOCH_SHIFT);
        let id = SessionId(self.opened);
        self.open.insert(id, Session { origin: origin.into(), ..Session::default() });
        Ok(id)
    }

    /// Returns the host and program of the session's client.
    pub(crate) fn origin(&self, id: SessionId) -> Option<&Origin> {
        self.open.get(&id).map(|session| &session.origin.plain)
    }

    /// Returns the same for the worker. It is unknown if the session has ended.
    pub(super) fn encoded_origin(&self, id: SessionId) -> EncodedOrigin {
        self.open.get(&id).map(|session| session.origin.encoded.clone()).unwrap_or_default()
    }

    /// Ends a session. Returns false if it does not exist.
    pub(crate) fn close(&mut self, id: SessionId) -> bool {
        let Some(session) = self.open.remove(&id) else { return false };
        if let Some(name) = session.origin.plain.client_name
            && let Some(count @ 2..) = self.counts.remove(&name)
        {
            self.counts.insert(name, count - 1);
        }
        true
    }

    /// Ends all sessions of a state that replaces the state with the `old` sessions. Returns the epoch
    /// for [`Sessions::open`] from now on. It is greater than `old_epoch`, and than the epoch in any id
    /// of both states.
    pub(super) fn close_all(&mut self, old: &Self, old_epoch: u64) -> u64 {
        self.open.extract(.., |_| true);
        self.counts.clear();
        let last_epoch = self.opened.max(old.opened) >> RECOVERY_EPOCH_SHIFT;
        let epoch = last_epoch.max(old_epoch) + 1;
        self.opened = epoch << RECOVERY_EPOCH_SHIFT;
        epoch
    }

    /// Whether that id has a later epoch than all ids so far.
    pub(crate) const fn is_of_later_epoch(&self, id: SessionId) -> bool {
        id.0 >> RECOVERY_EPOCH_SHIFT > self.opened >> RECOVERY_EPOCH_SHIFT
    }

    pub(crate) fn contains(&self, id: SessionId) -> bool {
        self.open.contains_key(&id)
    }

    pub(crate) fn ids(&self) -> impl Iterator<Item = SessionId> {
        self.open.keys().copied()
    }

    pub(crate) fn len(&self) -> usize {
        self.open.len()
    }

    /// Returns the greatest session id so far, also of ended sessions.
    pub(crate) const fn opened(&self) -> u64 {
        self.opened
    }

    /// Returns the sessions that exceed the limit of stored replies or that of recorded calls. The
    /// size of a reply is known only after the call has run, so the call can't be refused for it.
    pub(crate) fn overfull(&self) -> BTreeSet<SessionId> {
        let mut overfull = BTreeSet::new();
        // For each client name: the bytes of all its sessions, and its largest session.
        let mut clients = BTreeMap::<&str, (usize, (usize, SessionId))>::new();
        for (id, session) in self.open.iter() {
            if session.is_overfull() {
                overfull.insert(*id);
            }
            if let Some(name) = &session.origin.plain.client_name {
                let (bytes, largest) = clients.entry(name).or_default();
                *bytes += session.reply_bytes;
                *largest = (session.reply_bytes, *id).max(*largest);
            }
        }
        for (bytes, (_, largest)) in clients.into_values() {
            if bytes > CLIENT_REPLY_BYTES_MAX {
                overfull.insert(largest);
            }
        }
        overfull
    }

    /// Decides whether a call of an applied entry runs. After [`Admission::Run`], record a call for
    /// the worker with [`Sessions::start`], and each outcome with [`Sessions::store_outcome`].
    pub(crate) fn admit(&mut self, call: &Call, window: u64) -> Admission {
        let Some(session) = self.open.get_mut(&call.session) else {
            return Admission::Reply(Outcome::Refused(Refusal::SessionExpired));
        };
        session.acknowledge(call.acked);
        session.receive(&call.received);
        match session.calls.get(&call.sequence) {
            Some(CallState::Running { .. }) => Admission::Running,
            Some(CallState::Parked | CallState::HostedParked) => Admission::Parked,
            Some(
                CallState::Done(outcome)
                | CallState::Woken(outcome)
                | CallState::HostedWoken(outcome),
            ) => Admission::Reply(outcome.clone()),
            // The call has run, and its record was deleted. Sequence numbers start at 1.
            None if call.sequence < session.acked || call.sequence == 0 => {
                Admission::Reply(Outcome::Refused(Refusal::Superseded))
            }
            // Without this limit, a faulty client could fill the memory with records. A client that
            // keeps to its window never reaches it.
            None if call.sequence - session.acked > window => {
                Admission::Reply(Outcome::Refused(Refusal::TooManyCalls))
            }
            None => Admission::Run,
        }
    }

    /// Whether a new call must not run yet, because an earlier call of its batch may still run.
    pub(crate) fn is_early(&self, call: &Call) -> bool {
        let Some(predecessor) = call.predecessor() else { return false };
        let Some(session) = self.open.get(&call.session) else { return false };
        if predecessor < session.acked {
            // No call below `acked` can begin any more.
            return false;
        }
        match session.calls.get(&predecessor) {
            // A call can be cancelled before its own predecessor has run, so that record proves
            // nothing. All replicas agree, since a cancelled hosted call is never stored as `Done`.
            None | Some(CallState::Done(Outcome::Refused(Refusal::Cancelled))) => true,
            Some(_) => false,
        }
    }

    /// Whether the session of a call has not ended, and no copy of the call was applied.
    pub(crate) fn is_new(&self, &Call { session, sequence, .. }: &Call) -> bool {
        let Some(open) = self.open.get(&session) else { return session.0 > self.opened };
        sequence >= open.acked && !open.calls.contains_key(&sequence)
    }

    /// Returns how a call ended. The worker must not be executing the call.
    pub(crate) fn call_status(&self, id: SessionId, sequence: u64) -> CallStatus {
        let Some(session) = self.open.get(&id) else {
            return if id.0 <= self.opened { CallStatus::Deleted } else { CallStatus::Unknown };
        };
        match session.calls.get(&sequence) {
            Some(
                CallState::Parked
                | CallState::HostedParked
                | CallState::Woken(_)
                | CallState::HostedWoken(_),
            ) => CallStatus::Ran,
            Some(CallState::Done(outcome)) => {
                if *outcome == Outcome::Refused(Refusal::ObjectCrashed) {
                    CallStatus::Skipped
                } else {
                    CallStatus::Ran
                }
            }
            Some(CallState::Running { .. }) => CallStatus::Unknown,
            None if sequence < session.acked => CallStatus::Deleted,
            None => CallStatus::Unknown,
        }
    }

    /// Returns the stored outcome of a call, if the call has ended and the client has not
    /// acknowledged the reply.
    pub(crate) fn outcome(&self, id: SessionId, sequence: u64) -> Option<&Outcome> {
        match self.open.get(&id)?.calls.get(&sequence)? {
            CallState::Done(outcome)
            | CallState::Woken(outcome)
            | CallState::HostedWoken(outcome) => Some(outcome),
            CallState::Running { .. } | CallState::Parked | CallState::HostedParked => None,
        }
    }

    /// Returns whether a call is parked, as far as this replica knows.
    pub(crate) fn is_parked(&self, id: SessionId, sequence: u64) -> bool {
        let state = self.open.get(&id).and_then(|session| session.calls.get(&sequence));
        matches!(state, Some(CallState::Parked | CallState::HostedParked))
    }

    /// Returns whether any call is parked at a hosted object.
    pub(crate) fn has_parked_hosted_calls(&self) -> bool {
        let is_parked = |id| {
            let calls = self.open.get(&id).map(|session| &session.calls);
            calls.is_some_and(|calls| calls.values().any(|call| *call == CallState::HostedParked))
        };
        self.ids().any(is_parked)
    }

    /// Records that the worker executes a call.
    pub(crate) fn start(&mut self, id: SessionId, sequence: u64) {
        if let Some(session) = self.open.get_mut(&id) {
            session.calls.insert(sequence, CallState::Running { received: false });
        }
    }

    /// Records the outcome of a call that was not parked. It is stored until the client has
    /// acknowledged it or the session ends.
    pub(crate) fn store_outcome(&mut self, id: SessionId, sequence: u64, outcome: &Outcome) {
        let Some(session) = self.open.get_mut(&id) else { return };
        if sequence < session.acked {
            // The worker of another replica was faster, and the client has received its reply.
            session.calls.remove(&sequence);
            return;
        }
        session.store_reply(sequence, outcome.clone());
    }

    /// Records that a call is parked at a built-in object. Returns false, and changes nothing, if
    /// the session has too many parked calls.
    pub(crate) fn park(&mut self, id: SessionId, sequence: u64) -> bool {
        let Some(session) = self.open.get_mut(&id) else { return false };
        if session.parked >= SESSION_PARKED_MAX {
            return false;
        }
        session.parked += 1;
        session.calls.insert(sequence, CallState::Parked);
        true
    }

    /// Records that a call is parked at a hosted object.
    pub(crate) fn park_hosted(&mut self, id: SessionId, sequence: u64) {
        let Some(session) = self.open.get_mut(&id) else { return };
        match session.calls.get_mut(&sequence) {
            // The client has the reply from a faster replica, so no record is needed.
            Some(CallState::Running { received: true }) => {
                session.calls.remove(&sequence);
            }
            Some(state) => *state = CallState::HostedParked,
            None => {}
        }
    }

    /// Records the outcome of a parked call. Does nothing if the client has already received the
    /// reply from another replica.
    pub(crate) fn store_parked_outcome(&mut self, id: SessionId, sequence: u64, outcome: &Outcome) {
        let Some(session) = self.open.get_mut(&id) else { return };
        match session.calls.get_mut(&sequence) {
            Some(state @ CallState::Parked) => {
                session.reply_bytes += outcome.size();
                *state = CallState::Woken(outcome.clone());
            }
            Some(state @ CallState::HostedParked) => {
                session.reply_bytes += outcome.size();
                *state = CallState::HostedWoken(outcome.clone());
            }
            Some(
                CallState::Running { .. }
                | CallState::Done(_)
                | CallState::Woken(_)
                | CallState::HostedWoken(_),
            )
            | None => {}
        }
    }

    /// Returns whether a call was parked and has ended.
    pub(crate) fn was_parked(&self, id: SessionId, sequence: u64) -> bool {
        let state = self.open.get(&id).and_then(|session| session.calls.get(&sequence));
        matches!(state, Some(CallState::Woken(_) | CallState::HostedWoken(_)))
    }

    /// Deletes replies that the client has received: all below `acked`, and those in `received` of
    /// calls that were parked.
    pub(crate) fn acknowledge(&mut self, id: SessionId, acked: u64, received: &[u64]) {
        if let Some(session) = self.open.get_mut(&id) {
            session.acknowledge(acked);
            session.receive(received);
        }
    }

    /// Deletes all stored replies, as if the clients had acknowledged them.
    pub(super) fn forget_replies(&mut self) {
        let with_replies = self.open.iter().filter(|(_, session)| session.reply_bytes > 0);
        let calls = with_replies.map(|(id, it)| (*id, Vec::from_iter(it.calls.keys().copied())));
        for (id, mut sequences) in Vec::from_iter(calls) {
            let acked = sequences.last().map_or(0, |last| last + 1);
            sequences.retain(|sequence| !self.is_parked(id, *sequence));
            self.acknowledge(id, acked, &sequences);
        }
    }

    /// Returns the bytes of the stored replies of a session.
    pub(crate) fn reply_bytes(&self, id: SessionId) -> usize {
        self.open.get(&id).map_or(0, |session| session.reply_bytes)
    }

    /// Cancels a call that has not been applied, so that it never runs. Returns false, and changes
    /// nothing, if the call has been applied.
    pub(crate) fn cancel_if_new(&mut self, id: SessionId, sequence: u64, window: u64) -> bool {
        let Some(session) = self.open.get_mut(&id) else { return true };
        let is_new = sequence >= session.acked && !session.calls.contains_key(&sequence);
        if is_new {
            // `sequence` may be far above `acked`: reads have sequence numbers too, but bypass the
            // log. A client keeps to the window, so it has received all
            // replies below that distance.
            session.acknowledge(sequence.saturating_sub(window));
            // Without this record, a copy of the call that is applied later would run.
            session.store_reply(sequence, Outcome::Refused(Refusal::Cancelled));
        }
        is_new
    }
}

/// Checkpoints.
impl Sessions {
    pub(super) fn without_records(&self) -> Self {
        Self { opened: self.opened, ..Self::default() }
    }

    pub(super) fn save(&mut self, to: &mut Saving) {
        to.map(Kind::Session, &mut self.open);
    }

    pub(super) fn load(&mut self, from: Loading<'_>) -> Result<(), RestoreError> {
        self.open = from.map(Kind::Session)?;
        for name in
            self.open.values().filter_map(|session| session.origin.plain.client_name.clone())
        {
            *self.counts.entry(name).or_default() += 1;
        }
        Ok(())
    }
}

impl Session {
    /// Deletes the replies below `acked`, except the replies of parked calls.
    fn acknowledge(&mut self, acked: u64) {
        if acked <= self.acked {
            return;
        }
        // Running calls keep their records until the worker reports the end: they may get parked.
        let mut release = |state: &CallState| {
            let CallState::Done(outcome) = state else { return false };
            self.reply_bytes -= outcome.size();
            true
        };
        // Most sessions have a single record, and need no search.
        if self.calls.len() > 1 {
            self.calls.extract_if(self.acked..acked, |_, state| release(state)).for_each(drop);
        } else if let Some(only) = self.calls.first_entry()
            && (self.acked..acked).contains(only.key())
            && release(only.get())
        {
            only.remove();
        }
        self.acked = acked;
    }

    /// Deletes the replies to these calls, which were parked. Numbers from `acked` on are ignored:
    /// without its record, such a call would run again.
    fn receive(&mut self, received: &[u64]) {
        for sequence in received.iter().filter(|sequence| **sequence < self.acked) {
            match self.calls.get_mut(sequence) {
                Some(CallState::Running { received }) => *received = true,
                Some(CallState::Woken(outcome)) => {
                    self.reply_bytes -= outcome.size();
                    self.parked -= 1;
                    self.calls.remove(sequence);
                }
                Some(CallState::HostedWoken(outcome)) => {
                    self.reply_bytes -= outcome.size();
                    self.calls.remove(sequence);
                }
                // The worker of another replica was faster: here the call is still parked.
                Some(CallState::HostedParked) => {
                    self.calls.remove(sequence);
                }
                // A correct client does not report these: a call that is parked at a built-in
                // object has no reply yet, and `acked` covers the others.
                Some(CallState::Parked | CallState::Done(_)) | None => {}
            }
        }
    }

    fn store_reply(&mut self, sequence: u64, outcome: Outcome) {
        self.reply_bytes += outcome.size();
        if let Some(CallState::Done(before)) = self.calls.insert(sequence, CallState::Done(outcome))
        {
            self.reply_bytes -= before.size();
        }
    }

    fn is_overfull(&self) -> bool {
        self.reply_bytes > SESSION_REPLY_BYTES_MAX
            || self.calls.len() > 2 * SESSION_PARKED_MAX + SESSION_WINDOW as usize
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use concoord_protocol::limits::RESULT_BYTES_MAX;

    use concoord_protocol::limits::SESSION_CALLS_MAX;

    use super::*;

    fn call(session: SessionId, sequence: u64, acked: u64) -> Call {
        Call { session, sequence, acked, method: "increment".into(), ..Call::default() }
    }

    fn returned(byte: u8) -> Outcome {
        Outcome::Returned(Bytes::copy_from_slice(&[byte]))
    }

    fn named(name: &str) -> Origin {
        Origin { client_name: Some(name.into()), ..Origin::default() }
    }

    #[test]
    fn session_quota_of_one_client_leaves_room_for_others() {
        let mut sessions = Sessions::default();
        for _ in 0..CLIENT_SESSIONS_MAX {
            sessions.open(0, named("web")).unwrap();
        }
        assert_eq!(sessions.open(0, named("web")), Err(Refusal::SessionQuota("web".into())));
        sessions.open(0, named("cron")).unwrap();
        sessions.close(SessionId(1));
        sessions.open(0, named("web")).unwrap();
    }

    #[test]
    fn largest_session_is_overfull_if_its_client_exceeds_the_quota_of_replies() {
        let mut sessions = Sessions::default();
        let reply = Outcome::Returned(vec![0; CLIENT_REPLY_BYTES_MAX / 100].into());
        let [_, largest, _] = [("web", 50), ("web", 60), ("cron", 70)].map(|(name, replies)| {
            let id = sessions.open(0, named(name)).unwrap();
            (1..=replies).for_each(|sequence| sessions.store_outcome(id, sequence, &reply));
            id
        });
        assert_eq!(sessions.overfull(), [largest].into());
        sessions.close(largest);
        assert_eq!(sessions.overfull(), [].into());
    }

    #[test]
    fn repeated_call_does_not_run_and_gets_stored_reply() {
        let mut sessions = Sessions::default();
        let id = sessions.open(0, Origin::default()).unwrap();
        assert_eq!(sessions.admit(&call(id, 1, 1), SESSION_CALLS_MAX), Admission::Run);
        sessions.store_outcome(id, 1, &returned(7));
        assert_eq!(
            sessions.admit(&call(id, 1, 1), SESSION_CALLS_MAX),
            Admission::Reply(returned(7))
        );
    }

    #[test]
    fn cancelled_call_beyond_window_never_runs() {
        let mut sessions = Sessions::default();
        let id = sessions.open(0, Origin::default()).unwrap();
        // All earlier calls were reads, which bypass the log.
        let number = 10 * SESSION_CALLS_MAX;
        assert!(sessions.cancel_if_new(id, number, SESSION_CALLS_MAX));
        let cancelled = Admission::Reply(Outcome::Refused(Refusal::Cancelled));
        assert_eq!(sessions.admit(&call(id, number, number - 5), SESSION_CALLS_MAX), cancelled);
        assert_eq!(
            sessions.admit(&call(id, number - 1, number - 5), SESSION_CALLS_MAX),
            Admission::Run
        );
    }

    #[test]
    fn session_ids_are_unique_across_recovery_epochs() {
        let mut sessions = Sessions::default();
        let first = sessions.open(0, Origin::default()).unwrap();
        let mut alone = sessions.clone();
        let lost: Vec<_> = (0..10).map(|_| sessions.open(0, Origin::default()).unwrap()).collect();
        let opened: Vec<_> = (0..10).map(|_| alone.open(1, Origin::default()).unwrap()).collect();
        assert!(opened.iter().all(|id| !lost.contains(id) && *id > first), "{opened:?}");
        assert!(opened.is_sorted());
        assert!(alone.open(2, Origin::default()).unwrap() > *opened.last().unwrap());
    }

    #[test]
    fn calls_run_in_any_order_of_their_numbers() {
        let mut sessions = Sessions::default();
        let id = sessions.open(0, Origin::default()).unwrap();
        for sequence in [3, 1, 2] {
            assert_eq!(sessions.admit(&call(id, sequence, 1), SESSION_CALLS_MAX), Admission::Run);
            sessions.store_outcome(id, sequence, &returned(0));
        }
    }

    #[test]
    fn call_after_a_cancelled_predecessor_is_early_until_that_is_acknowledged() {
        let mut sessions = Sessions::default();
        let id = sessions.open(0, Origin::default()).unwrap();
        let mut third = call(id, 3, 1);
        third.set_predecessor(2);
        assert!(sessions.is_early(&third));
        sessions.cancel_if_new(id, 2, SESSION_CALLS_MAX);
        assert!(sessions.is_early(&third), "the first call may still run");
        sessions.acknowledge(id, 3, &[]);
        assert!(!sessions.is_early(&third));
    }

    #[test]
    fn acknowledged_call_is_deleted_and_never_runs_again() {
        let mut sessions = Sessions::default();
        let id = sessions.open(0, Origin::default()).unwrap();
        sessions.admit(&call(id, 1, 1), SESSION_CALLS_MAX);
        sessions.store_outcome(id, 1, &returned(7));
        assert_eq!(sessions.admit(&call(id, 2, 2), SESSION_CALLS_MAX), Admission::Run);
        assert_eq!(
            sessions.admit(&call(id, 1, 1), SESSION_CALLS_MAX),
            Admission::Reply(Outcome::Refused(Refusal::Superseded))
        );
        assert_eq!(sessions.open[&id].reply_bytes, 0);
    }

    #[test]
    fn copy_of_running_call_does_not_run() {
        let mut sessions = Sessions::default();
        let id = sessions.open(0, Origin::default()).unwrap();
        assert_eq!(sessions.admit(&call(id, 1, 1), SESSION_CALLS_MAX), Admission::Run);
        sessions.start(id, 1);
        assert_eq!(sessions.admit(&call(id, 1, 1), SESSION_CALLS_MAX), Admission::Running);
    }

    #[test]
    fn calls_of_ended_session_never_run() {
        let mut sessions = Sessions::default();
        let id = sessions.open(0, Origin::default()).unwrap();
        assert!(sessions.close(id));
        assert_eq!(
            sessions.admit(&call(id, 1, 1), SESSION_CALLS_MAX),
            Admission::Reply(Outcome::Refused(Refusal::SessionExpired))
        );
        assert_ne!(sessions.open(0, Origin::default()).unwrap(), id);
    }

    #[test]
    fn session_with_too_many_unacknowledged_replies_is_listed() {
        let mut sessions = Sessions::default();
        let id = sessions.open(0, Origin::default()).unwrap();
        let large = Outcome::Returned(Bytes::from(vec![0; SESSION_REPLY_BYTES_MAX / 2]));
        let run = |sessions: &mut Sessions, sequence, acked, received: &[u64]| {
            let received = received.to_vec();
            let admission =
                sessions.admit(&Call { received, ..call(id, sequence, acked) }, SESSION_CALLS_MAX);
            assert_eq!(admission, Admission::Run);
            sessions.start(id, sequence);
        };
        run(&mut sessions, 1, 1, &[]);
        sessions.park_hosted(id, 1);
        sessions.store_parked_outcome(id, 1, &large);
        run(&mut sessions, 2, 1, &[]);
        sessions.store_outcome(id, 2, &large);
        assert_eq!(sessions.overfull(), [id].into());
        run(&mut sessions, 3, 3, &[]);
        assert_eq!(sessions.overfull().len(), 0);
        run(&mut sessions, 4, 3, &[1]);
        assert_eq!(sessions.open[&id].reply_bytes, 0);
        for sequence in 5..=2 * SESSION_PARKED_MAX as u64 + SESSION_WINDOW + 44 {
            run(&mut sessions, sequence, sequence, &[]);
            sessions.park_hosted(id, sequence);
        }
        assert_eq!(sessions.overfull(), [id].into());
    }

    #[test]
    fn whole_window_of_calls_with_largest_replies_runs() {
        let mut sessions = Sessions::default();
        let id = sessions.open(0, Origin::default()).unwrap();
        let large = Outcome::Returned(Bytes::from(vec![0; RESULT_BYTES_MAX]));
        for sequence in 1..=SESSION_CALLS_MAX {
            assert_eq!(sessions.admit(&call(id, sequence, 1), SESSION_CALLS_MAX), Admission::Run);
            sessions.store_outcome(id, sequence, &large);
        }
        assert!(sessions.overfull().is_empty());
        let refused = Admission::Reply(Outcome::Refused(Refusal::TooManyCalls));
        assert_eq!(sessions.admit(&call(id, SESSION_CALLS_MAX + 2, 1), SESSION_CALLS_MAX), refused);
        sessions.acknowledge(id, SESSION_CALLS_MAX + 1, &[]);
        assert_eq!(sessions.reply_bytes(id), 0);
        let superseded = Admission::Reply(Outcome::Refused(Refusal::Superseded));
        assert_eq!(
            sessions.admit(&call(id, 1, 1), SESSION_CALLS_MAX),
            superseded,
            "a late copy does not run"
        );
        assert_eq!(
            sessions.admit(&call(id, SESSION_CALLS_MAX + 2, 1), SESSION_CALLS_MAX),
            Admission::Run
        );
    }
}
