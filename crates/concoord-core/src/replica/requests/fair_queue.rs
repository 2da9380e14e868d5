//! The calls that wait for the worker, and their deadlines.
//!
//! The client that has had the least of the worker's time comes next. A client is the name in a token. Its
//! sessions take turns, and the calls of a session keep their order.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use concoord_protocol::call::{CallId, SessionId};

/// The time for a commit, and for the way of the reply or the refusal to the client.
const REPLY_TIME: Duration = Duration::from_millis(150);

/// A deadline may come before its call, or without one. So deadlines have a limit of their own.
const DEADLINES_MAX: usize = 100_000;

/// How long the queue remembers a deadline that has passed.
const DEADLINE_KEPT: Duration = Duration::from_secs(2);

pub(super) struct FairQueue<T> {
    calls: BTreeMap<CallId, SizedCall<T>>,
    bytes: usize,
    /// By the names in their tokens.
    clients: BTreeMap<String, Client>,
    /// The client of each session that waits for its turn. Its calls may have gone.
    sessions: BTreeMap<SessionId, String>,
    deadlines: BTreeMap<CallId, Duration>,
    /// The deadlines of those calls that are here.
    by_deadline: BTreeSet<(Duration, CallId)>,
}

struct SizedCall<T> {
    call: T,
    bytes: usize,
}

#[derive(Default)]
struct Client {
    /// The estimated time of its calls that have left the queue to run.
    served: Duration,
    bytes: usize,
    turns: VecDeque<SessionId>,
}

/// What becomes of a call that leaves the queue.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Decision {
    /// It runs, and takes about this time.
    Run(Duration),
    /// It would end after its deadline.
    Refuse,
}

/// A call that leaves the queue.
pub(super) struct Popped<T> {
    pub(super) id: CallId,
    pub(super) call: T,
    pub(super) decision: Decision,
}

impl<T> Default for FairQueue<T> {
    fn default() -> Self {
        Self {
            calls: BTreeMap::new(),
            bytes: 0,
            clients: BTreeMap::new(),
            sessions: BTreeMap::new(),
            deadlines: BTreeMap::new(),
            by_deadline: BTreeSet::new(),
        }
    }
}

impl<T> FairQueue<T> {
    pub(super) fn len(&self) -> usize {
        self.calls.len()
    }

    /// Whether it has no call, and no session waits for its turn.
    pub(super) fn is_unused(&self) -> bool {
        self.clients.is_empty()
    }

    pub(super) const fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn bytes_of(&self, client: &str) -> usize {
        self.clients.get(client).map_or(0, |client| client.bytes)
    }

    pub(super) fn get(&self, id: CallId) -> Option<&T> {
        self.calls.get(&id).map(|sized| &sized.call)
    }

    pub(super) fn first_of(&self, session: SessionId) -> Option<CallId> {
        let (first, _) = self.calls.range(CallId { session, sequence: 0 }..).next()?;
        if first.session == session { Some(*first) } else { None }
    }

    pub(super) fn find(&self, is_wanted: impl Fn(&T) -> bool) -> Vec<CallId> {
        self.calls.iter().filter(|(_, sized)| is_wanted(&sized.call)).map(|(id, _)| *id).collect()
    }

    /// Replaces any earlier copy of the call.
    pub(super) fn push(&mut self, id: CallId, client: &str, call: T, bytes: usize) {
        self.remove(id);
        if let Entry::Vacant(session) = self.sessions.entry(id.session) {
            // A new client starts level with the least served one, so it gains nothing from being idle.
            let served = self.clients.values().map(|it| it.served).min().unwrap_or_default();
            let new = || Client { served, ..Client::default() };
            let owner = self.clients.entry(client.into()).or_insert_with(new);
            owner.turns.push_back(id.session);
            session.insert(client.into());
        }
        self.client_of(id).bytes += bytes;
        self.bytes += bytes;
        self.calls.insert(id, SizedCall { call, bytes });
        if let Some(at) = self.deadlines.get(&id) {
            self.by_deadline.insert((*at, id));
        }
    }

    pub(super) fn remove(&mut self, id: CallId) -> Option<T> {
        let SizedCall { call, bytes } = self.calls.remove(&id)?;
        self.client_of(id).bytes -= bytes;
        self.bytes -= bytes;
        if let Some(at) = self.deadlines.get(&id) {
            self.by_deadline.remove(&(*at, id));
        }
        Some(call)
    }

    fn client_of(&mut self, id: CallId) -> &mut Client {
        let client = self.sessions.get(&id.session).and_then(|name| self.clients.get_mut(name));
        client.expect("a session with calls waits for its turn")
    }

    /// Takes the next call, which the worker would begin at `start`.
    pub(super) fn pop(
        &mut self,
        start: Duration,
        time_of: impl FnOnce(&T) -> Duration,
    ) -> Option<Popped<T>> {
        let id = loop {
            let client = self.clients.values_mut().min_by_key(|client| client.served)?;
            let Some(session) = client.turns.pop_front() else {
                self.clients.retain(|_, client| !client.turns.is_empty());
                continue;
            };
            if let Some(id) = self.first_of(session) {
                break id;
            }
            self.sessions.remove(&session);
        };
        let call = self.remove(id)?;
        let time = time_of(&call);
        let reply_at = start + time + REPLY_TIME;
        if self.deadlines.get(&id).is_some_and(|deadline| reply_at > *deadline) {
            self.client_of(id).turns.push_front(id.session);
            return Some(Popped { id, call, decision: Decision::Refuse });
        }
        let client = self.client_of(id);
        client.served += time;
        client.turns.push_back(id.session);
        Some(Popped { id, call, decision: Decision::Run(time) })
    }

    pub(super) fn set_deadline(&mut self, id: CallId, at: Duration) {
        let is_queued = self.calls.contains_key(&id);
        let has_room = is_queued || self.deadlines.len() < DEADLINES_MAX;
        let is_earlier = self.deadlines.get(&id).is_none_or(|known| at < *known);
        if !has_room || !is_earlier {
            return;
        }
        if let Some(later) = self.deadlines.insert(id, at) {
            self.by_deadline.remove(&(later, id));
        }
        if is_queued {
            self.by_deadline.insert((at, id));
        }
    }

    pub(super) fn has_deadline(&self, id: CallId) -> bool {
        self.deadlines.contains_key(&id)
    }

    /// Returns a call whose refusal must be sent now to arrive in time. Each is returned once.
    pub(super) fn next_overdue(&mut self, now: Duration) -> Option<CallId> {
        let &(deadline, id) = self.by_deadline.first()?;
        if deadline > now + REPLY_TIME {
            return None;
        }
        self.by_deadline.pop_first();
        Some(id)
    }

    pub(super) fn forget_deadlines(&mut self, now: Duration) {
        self.deadlines.retain(|_, at| now < *at + DEADLINE_KEPT);
    }

    /// Drops all calls. They keep their deadlines if they return.
    pub(super) fn clear(&mut self) {
        *self = Self { deadlines: std::mem::take(&mut self.deadlines), ..Self::default() };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn id(session: u64, sequence: u64) -> CallId {
        CallId { session: SessionId(session), sequence }
    }

    #[test]
    fn tokens_get_equal_time_and_their_sessions_take_turns() {
        let mut queue = FairQueue::default();
        for sequence in 1..=3 {
            for (session, client, seconds) in [(1, "a", 3), (2, "a", 3), (3, "b", 1)] {
                queue.push(id(session, sequence), client, SECOND * seconds, 10);
            }
        }
        assert_eq!((queue.bytes(), queue.bytes_of("b")), (90, 30));
        let order = std::iter::from_fn(|| queue.pop(Duration::ZERO, |time| *time));
        let order: Vec<_> =
            order.map(|Popped { id, .. }| 10 * id.session.0 + id.sequence).collect();
        assert_eq!(order, [11, 31, 32, 33, 21, 12, 22, 13, 23]);
        assert!(queue.bytes() == 0 && queue.sessions.is_empty() && queue.clients.is_empty());
    }

    #[test]
    fn call_is_refused_once_it_would_end_too_late() {
        let mut queue = FairQueue::default();
        for (sequence, seconds) in [(1, 2), (2, 3), (3, 1)] {
            queue.set_deadline(id(1, sequence), SECOND * seconds);
            queue.push(id(1, sequence), "", (), 0);
        }
        assert_eq!([(); 2].map(|()| queue.next_overdue(SECOND)), [Some(id(1, 3)), None]);
        let decisions = [(); 2].map(|()| queue.pop(SECOND, |()| SECOND).unwrap().decision);
        assert_eq!(decisions, [Decision::Refuse, Decision::Run(SECOND)]);
    }
}
