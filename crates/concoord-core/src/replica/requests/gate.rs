//! Holds back hosted calls before the log while the worker has enough to do.
//!
//! # Problem
//!
//! A call in the log must run. If more arrive than the worker can run, each one waits until its client has
//! given up, and its result is lost. The backlog also fills the memory, and then stops the log for locks.
//!
//! # Steps
//!
//! 1. The leader logs hosted calls up to a [budget](BUDGET) of unfinished work. The others wait in a
//!    [`FairQueue`]. So do the calls of a follower that has forwarded many bytes. Calls also wait for
//!    the [workers of the majority](MajorityPace), and while an upgrade has deferred many.
//! 2. A client whose call nears its timeout sends the deadline.
//! 3. A call that would end after its deadline is replaced by [`Command::Refuse`].
//!
//! # Invariants
//!
//! - A refused call never runs. The session table decides that, so a copy at another leader is harmless.
//! - The calls of a session are logged or refused in their order. A call of a built-in object waits here
//!   only behind an earlier call of its session.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use concoord_protocol::call::{Call, CallId, SessionId};
use concoord_protocol::limits::{
    CLIENT_WAITING_BYTES_MAX, DEFERRED_BYTES_MAX, FORWARDED_BYTES_MAX, SMALL_FRAME_BYTES,
    UNFINISHED_BYTES_MAX, WAITING_BYTES_MAX,
};
use concoord_protocol::view::ReplicaId;

use super::costs::{BUDGET, Cost, Costs};
use super::fair_queue::{Decision, FairQueue, Popped};
use super::majority_pace::MajorityPace;
use super::proposal_queue::{ProposalQueue, Queued};
use crate::format::entry::Command;
use crate::machine::Machine;

/// An estimate may be far too low. So a burst begins with this many unfinished calls, and their number
/// doubles each time that some end, as in the slow start of TCP.
const FIRST_WINDOW: usize = 20;

/// A wider window closes if it is not used for this time.
const WINDOW_TIME: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(super) struct Gate {
    /// How many calls may be unfinished.
    calls_max: usize,
    /// When `calls_max` falls back to [`FIRST_WINDOW`].
    calls_max_until: Duration,
    /// The commands of clients since the last turn.
    arrived: VecDeque<Queued>,
    pub(super) waiting: FairQueue<Queued>,
    /// Sessions whose first waiting call may have changed.
    changed: Vec<SessionId>,
    /// The calls that have passed, and are not proposed or forwarded yet.
    queued: Cost,
    /// The proposed calls that the worker has not finished, in the order of the log.
    batches: VecDeque<Batch>,
    /// The sum of these batches.
    pub(super) logged: Cost,
    /// The large calls that this leader has proposed and not applied. A copy from a client that has
    /// reconnected would take a slow link as long again.
    pub(super) large_calls: BTreeSet<CallId>,
    pub(super) majority: MajorityPace,
    pub(super) refused: u64,
}

/// The calls that were proposed in one turn.
struct Batch {
    /// The last entry with one of them.
    last_index: u64,
    cost: Cost,
}

/// What the gate needs in a turn.
pub(super) struct Passing<'a> {
    pub(super) machine: &'a Machine,
    pub(super) costs: &'a Costs,
    pub(super) queue: &'a mut ProposalQueue,
    pub(super) now: Duration,
    /// The time of the reads in the worker.
    pub(super) reads: Duration,
    /// The bytes on their way to the leader; `None` if this replica leads.
    pub(super) forwarded: Option<usize>,
    /// The limit that the disk sets for the bytes of unfinished calls.
    pub(super) bytes_max: usize,
    /// Whether the code is known to load on this host.
    pub(super) runs_methods: bool,
}

impl Passing<'_> {
    fn time_of(&self, queued: &Queued) -> Option<Duration> {
        self.costs.time_of(call_of(queued)?, self.machine)
    }
}

impl Gate {
    pub(super) fn add(&mut self, command: Arc<Command>, from: Option<ReplicaId>) {
        self.arrived.push_back(Queued { command, from });
    }

    pub(super) fn arrived(&self) -> impl Iterator<Item = &Command> {
        self.arrived.iter().map(|queued| &*queued.command)
    }

    /// The waiting calls of that session will only get a refusal, so they need no room.
    pub(super) fn session_ended(&mut self, session: SessionId) {
        self.changed.push(session);
    }

    /// Whether the calls that wait take so much memory that this client must keep further ones.
    pub(super) fn is_full_for(&self, client: &str) -> bool {
        let own = self.waiting.bytes_of(client);
        own > CLIENT_WAITING_BYTES_MAX || own > 0 && self.waiting.bytes() > WAITING_BYTES_MAX
    }

    /// Moves the commands that need not wait to the queue of proposals.
    pub(super) fn pass(&mut self, applied: u64, mut parts: Passing<'_>) {
        let parts = &mut parts;
        self.end_batches(parts.machine.steps().finished(applied), parts.now);
        while let Some(queued) = self.arrived.pop_front() {
            self.sort(queued, parts);
        }
        while let Some(id) = self.waiting.next_overdue(parts.now) {
            let needs_worker =
                self.waiting.get(id).is_some_and(|queued| parts.time_of(queued).is_some());
            if needs_worker {
                self.refuse(id, parts);
            }
        }
        while !self.waiting.is_unused() {
            self.pass_built_in(parts);
            if !self.is_open(parts) {
                return;
            }
            let start = parts.now + parts.reads + self.logged.time + self.queued.time;
            let time_of = |queued: &Queued| parts.time_of(queued).unwrap_or_default();
            let Some(Popped { id, call, decision }) = self.waiting.pop(start, time_of) else {
                return;
            };
            match decision {
                Decision::Refuse => self.refuse(id, parts),
                Decision::Run(time) => {
                    self.release(call, Some(time), parts);
                    self.changed.push(id.session);
                }
            }
        }
        self.changed.clear();
    }

    /// Forgets the batches up to the entry that the worker has `finished`, and widens the window.
    fn end_batches(&mut self, finished: u64, now: Duration) {
        while let Some(batch) = self.batches.pop_front_if(|batch| batch.last_index <= finished) {
            let window = self.window(now);
            let is_half_used = 2 * self.logged.calls >= window;
            if is_half_used {
                self.calls_max = 2 * self.logged.calls.min(window);
                self.calls_max_until = now + WINDOW_TIME;
            }
            self.logged -= batch.cost;
            self.majority.add(batch.last_index, batch.cost);
        }
    }

    pub(super) const fn close_window(&mut self) {
        self.calls_max_until = Duration::ZERO;
    }

    fn window(&self, now: Duration) -> usize {
        if now < self.calls_max_until { self.calls_max } else { FIRST_WINDOW }
    }

    fn is_open(&self, parts: &Passing<'_>) -> bool {
        let Self { queued, logged, .. } = self;
        match parts.forwarded {
            // Together with the largest call, this leaves room for the other commands.
            Some(bytes) => bytes + queued.bytes < FORWARDED_BYTES_MAX / 4,
            // A call in the log may have been answered, so a conversion would have to repeat it.
            None if !parts.runs_methods => false,
            // With half of the budget in each entry, the worker runs one while the next is committed.
            None => {
                let bytes = queued.bytes + logged.bytes.max(parts.machine.steps().bytes());
                let deferred = parts.machine.state().deferred_bytes();
                let calls = queued.calls + logged.calls;
                queued.share < BUDGET / 2
                    && queued.share + logged.share < BUDGET
                    && calls < self.window(parts.now)
                    && bytes < parts.bytes_max.min(UNFINISHED_BYTES_MAX / 2)
                    && bytes + deferred < DEFERRED_BYTES_MAX / 2
                    && self.majority.has_room(calls)
            }
        }
    }

    /// Lets a new command pass, or makes it wait.
    fn sort(&mut self, queued: Queued, parts: &mut Passing<'_>) {
        let queued = without_needless_bytes(queued, parts.machine);
        let time = parts.time_of(&queued);
        if let Some(call) = call_of(&queued) {
            let id = call.id();
            if self.large_calls.contains(&id) {
                return;
            }
            let needs_worker = time.is_some();
            let lacks_room = needs_worker && (self.waiting.len() > 0 || !self.is_open(parts));
            let follows_waiting_call = self.waiting.first_of(id.session).is_some();
            if lacks_room || follows_waiting_call {
                let client = parts.machine.state().client_name(call);
                // Followers forward few bytes at a time, so most calls of such a flood have lost their
                // connections.
                let is_flooded = self.waiting.bytes_of(client) > 2 * WAITING_BYTES_MAX;
                let is_forwarded = queued.from.is_some();
                if lacks_room && is_flooded && is_forwarded && self.waiting.get(id).is_none() {
                    return self.refuse(id, parts);
                }
                if !needs_worker {
                    self.changed.push(id.session);
                }
                let bytes = Cost::of(call, Duration::ZERO).bytes;
                return self.waiting.push(id, client, queued, bytes);
            }
        } else if let Command::Cancel(id) = *queued.command {
            self.remove(id);
        } else if let Command::Close(session) = *queued.command {
            self.flush_session(session, parts);
        }
        self.release(queued, time, parts);
    }

    /// Releases the waiting calls of a session that closes, and refuses those that have a deadline. A
    /// client need not await its calls before it closes, and its locks must not wait for them.
    fn flush_session(&mut self, session: SessionId, parts: &mut Passing<'_>) {
        while let Some(id) = self.waiting.first_of(session) {
            if self.waiting.has_deadline(id) || parts.forwarded.is_none() && !parts.runs_methods {
                self.refuse(id, parts);
            } else {
                let call = self.waiting.remove(id).expect("the call waits");
                let time = parts.time_of(&call);
                self.release(call, time, parts);
            }
        }
    }

    /// Releases the calls that have waited only for earlier ones of their sessions.
    fn pass_built_in(&mut self, parts: &mut Passing<'_>) {
        while let Some(session) = self.changed.pop() {
            while let Some(id) = self.waiting.first_of(session) {
                let call = self.waiting.get(id).expect("the call waits");
                if parts.time_of(call).is_some() {
                    break;
                }
                let call = self.waiting.remove(id).expect("the call waits");
                self.release(call, None, parts);
            }
        }
    }

    fn release(&mut self, queued: Queued, time: Option<Duration>, parts: &mut Passing<'_>) {
        if let Some(call) = call_of(&queued)
            && let Some(time) = time
        {
            self.queued += Cost::of(call, time);
        }
        parts.queue.push_queued(queued);
    }

    fn refuse(&mut self, id: CallId, parts: &mut Passing<'_>) {
        self.remove(id);
        self.refused += 1;
        parts.queue.push(Command::Refuse(id));
    }

    fn remove(&mut self, id: CallId) {
        self.waiting.remove(id);
        self.changed.push(id.session);
    }

    /// The calls that have passed are in the log up to this index.
    pub(super) fn queue_proposed(&mut self, last_index: u64) {
        let cost = std::mem::take(&mut self.queued);
        if cost.bytes > 0 {
            self.logged += cost;
            self.batches.push_back(Batch { last_index, cost });
        }
    }

    /// The calls that have passed are on their way to the leader.
    pub(super) fn queue_forwarded(&mut self) {
        self.queued = Cost::default();
    }

    /// Removes commands of this replica, unless `stays` returns true.
    pub(super) fn retain_own(&mut self, stays: impl Fn(&Command) -> bool) {
        let stays = |it: &Queued| it.from.is_some() || stays(&it.command);
        self.arrived.retain(stays);
        for id in self.waiting.find(|it| !stays(it)) {
            self.remove(id);
        }
    }

    /// Drops all commands. Their replicas submit them again to the next leader.
    pub(super) fn clear(&mut self) {
        self.waiting.clear();
        let waiting = std::mem::take(&mut self.waiting);
        *self = Self { waiting, refused: self.refused, ..Self::default() };
    }
}

/// The copy of a large call that was applied only fetches its reply, so it needs no arguments.
fn without_needless_bytes(queued: Queued, machine: &Machine) -> Queued {
    let Some(call) = call_of(&queued) else { return queued };
    if call.size() <= SMALL_FRAME_BYTES || machine.state().sessions.is_new(call) {
        return queued;
    }
    let bare = Call { arguments: Bytes::new(), ..call.clone() };
    Queued { command: Arc::new(Command::Call(bare)), ..queued }
}

fn call_of(queued: &Queued) -> Option<&Call> {
    queued.command.call()
}
