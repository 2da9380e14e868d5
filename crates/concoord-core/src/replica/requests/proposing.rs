//! Empties the queue of commands: a leader proposes them, and the others forward them.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use concoord_protocol::limits::{FORWARDED_BYTES_MAX, SMALL_FRAME_BYTES};
use concoord_protocol::view::ReplicaId;

use super::Requests;
use super::gate::Passing;
use super::pending::RequestKey;
use crate::format::entry::{Command, in_parts, pack};
use crate::machine::State;
use crate::peer::PeerMessage;
use crate::replica::base::{Leader, Proposing};

/// How long a durable leader collects calls while an entry is uncommitted. It is longer than disks
/// and network of one site take, and short compared to a round trip between continents.
const BATCH_DELAY_MAX: Duration = Duration::from_millis(10);

/// How many of the queued commands a leader may propose.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Capacity {
    /// As many as the consensus takes.
    Any,
    /// Only verdicts and comparisons: workers wait for them. Calls stay in the queue. There they
    /// count towards the limits of their clients; in a worker that lags they would fill the memory.
    Verdicts,
    /// No command, because the cluster version must be raised first.
    AwaitsVersionRaise,
}

/// What an attempt to empty the queue has done for its calls.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum QueueProgress {
    /// The first ones are proposed or left to the leader, or the queue has none.
    CallsMoved,
    CallsWait,
}

impl Requests {
    /// Proposes the queued commands, or forwards them to the leader. A leader keeps about `bytes_max`
    /// of them under way.
    pub(crate) fn propose(
        &mut self,
        capacity: Capacity,
        bytes_max: usize,
        parts: &mut Proposing<'_>,
    ) -> QueueProgress {
        self.collects_until = None;
        self.pass_gate(bytes_max, parts);
        match parts.leader {
            Leader::ThisReplica => self.propose_entries(capacity, bytes_max, parts),
            Leader::Other(leader) => {
                for commands in in_parts(self.take_to_forward(parts.clock.now())) {
                    parts.actions.send(leader, PeerMessage::Forward(commands));
                }
                self.gate.queue_forwarded();
                QueueProgress::CallsMoved
            }
            Leader::Unknown => {
                // All open requests stay in `pending`, and are submitted again when there is a leader.
                self.clear_queue();
                self.leader = None;
                QueueProgress::CallsWait
            }
        }
    }

    /// Returns when this leader must have a turn to propose the commands that it has collected.
    pub(crate) fn next_proposal(&self) -> Option<Duration> {
        if self.queue.len() > 0 { self.collects_until } else { None }
    }

    /// Queues the commands of clients that need not wait, and passes new deadlines to the replicas at
    /// which their calls may be.
    fn pass_gate(&mut self, bytes_max: usize, parts: &mut Proposing<'_>) {
        let leader = if let Leader::Other(id) = parts.leader { Some(id) } else { None };
        if !self.new_deadlines.is_empty() {
            let message = PeerMessage::Deadlines(std::mem::take(&mut self.new_deadlines));
            parts.actions.send_to_each(self.delegation.busy_members().chain(leader), &message);
        }
        // The queue may have calls that are forwarded again.
        let forwarded = if leader.is_some() {
            let queued: usize = self.queue.iter().map(Command::size).sum();
            Some(self.pending.sent_bytes() + queued)
        } else {
            None
        };
        let passing = Passing {
            machine: parts.machine,
            costs: &self.costs,
            queue: &mut self.queue,
            now: parts.clock.now(),
            reads: self.hosted_reads.cost.time,
            forwarded,
            bytes_max,
            runs_methods: parts.runs_methods,
        };
        self.gate.pass(parts.consensus.applied_index(), passing);
    }

    /// Whether this leader must still write its salt in that term.
    fn lacks_salt(&self, state: &State, term: u64) -> bool {
        // A failover keeps the salt. The old leader may have fired a timer that is still due here, and
        // that timer must draw the same values again. But after `force-solo`, the others may live on.
        let has_other_voters = state.view.voters().count() > 1;
        let keeps_salt = self.has_followed && has_other_voters && state.salt.is_some();
        state.has_salts() && self.salted_term != Some(term) && !keeps_salt
    }

    /// Proposes the queue as few entries.
    fn propose_entries(
        &mut self,
        capacity: Capacity,
        bytes_max: usize,
        parts: &mut Proposing<'_>,
    ) -> QueueProgress {
        // Propose nothing while a change of the members is pending. Otherwise an entry after the
        // removal of a third voter could be committed with the vote of that one. If the leader then
        // dies, the other remaining voter continues alone, without that entry.
        if parts.consensus.is_changing() || capacity == Capacity::AwaitsVersionRaise {
            return QueueProgress::CallsWait;
        }
        let state = parts.machine.state();
        let since = parts.clock.now().saturating_sub(parts.config.session_timeout);
        self.activity.drop_outdated_expirations(&mut self.queue, &state.sessions, since);
        // While the disks write, collect calls for one larger entry. Many small entries would each
        // cost a write on every disk.
        if parts.config.member.durable
            && parts.consensus.uncommitted() > 0
            && capacity == Capacity::Any
            && parts.clock.now() < self.proposed_at + BATCH_DELAY_MAX
            && !self.queue.fills_entry()
        {
            self.collects_until = Some(self.proposed_at + BATCH_DELAY_MAX);
            return QueueProgress::CallsWait;
        }
        let term = parts.consensus.term();
        let has_log_time = parts.catch_up.start(parts.clock, parts.consensus, parts.machine);
        let times = parts.catch_up.entry_times(parts.clock, term, state);
        let (capacity, origin, firing) = if has_log_time {
            let has_verdict = self.queue.iter().next().is_some_and(Command::may_free_a_worker);
            let firing = parts.catch_up.firing(has_verdict, state);
            (capacity, parts.catch_up.new_origin(parts.clock, state), firing)
        } else {
            (Capacity::Verdicts, None, None)
        };
        // Timers of objects fire when an entry is applied. Propose one if no call does it in time.
        if capacity == Capacity::Any {
            let log_ms = state.restores.log_time_of(times.clock_ms);
            if firing.is_none()
                && let Some(command) = self.timers.next(log_ms, &mut self.gate.majority, parts)
            {
                self.queue.push(command);
            }
            self.drop_abandoned();
        }
        let most = if capacity == Capacity::Verdicts {
            // `enqueue_first` puts verdicts and comparisons at the front.
            self.queue.iter().take_while(|command| command.may_free_a_worker()).count()
        } else {
            self.queue.len()
        };
        // The salt shares an entry with the first other commands, so nothing runs in this term without it.
        let has_commands = most > 0 || origin.is_some() || firing.is_some();
        let needs_salt = has_commands && self.lacks_salt(state, term);
        let salt = if needs_salt { Some(Command::Salt(parts.config.salt)) } else { None };
        // These precede the queue, whatever the capacity is. They all fit into the first entry.
        let first = [salt, origin, firing];
        let commands = first.iter().flatten().chain(self.queue.iter().take(most));
        let mut proposed = 0;
        for (entry, commands) in pack(times, commands) {
            // The consensus refuses entries while too many are uncommitted. The rest stays in the
            // queue.
            if parts.consensus.uncommitted_bytes() > bytes_max {
                break;
            }
            let is_accepted = parts.consensus.propose(entry);
            if !is_accepted {
                break;
            }
            proposed += commands;
        }
        let index = parts.consensus.last_index();
        if proposed > 0 {
            for command in first.iter().flatten() {
                self.note_first_command(command, (index, term), parts);
                proposed -= 1;
            }
        }
        self.take_proposed(proposed, capacity, index, parts.clock.now())
    }

    /// Takes this many commands from the queue. They are in the log, at or before `index`.
    fn take_proposed(
        &mut self,
        proposed: usize,
        capacity: Capacity,
        index: u64,
        now: Duration,
    ) -> QueueProgress {
        if proposed > 0 {
            self.proposed_at = now;
        }
        let empties_queue = proposed == self.queue.len();
        let may_include_calls = proposed > 0 && capacity == Capacity::Any;
        if empties_queue || may_include_calls {
            self.gate.queue_proposed(index);
        }
        let Self { queue, activity, timers, gate, .. } = self;
        queue.take(proposed, |command| {
            if let Command::Expire(session) = *command {
                activity.expire(session, index);
            } else if let Command::Fire(1..) = *command {
                timers.proposed(index);
            } else if let Some(call) = command.call()
                && call.size() > SMALL_FRAME_BYTES
            {
                gate.large_calls.insert(call.id());
            }
        });
        let has_moved = capacity == Capacity::Any && (proposed > 0 || empties_queue);
        if has_moved { QueueProgress::CallsMoved } else { QueueProgress::CallsWait }
    }

    /// Records that a command that was not in the queue is in the log, at or before this index.
    fn note_first_command(
        &mut self,
        command: &Command,
        (index, term): (u64, u64),
        parts: &mut Proposing<'_>,
    ) {
        parts.catch_up.proposed(command, index);
        if let Command::Salt(_) = command {
            self.salted_term = Some(term);
        } else if let Command::Fire(_) = command {
            self.timers.proposed_in(term, index);
        }
    }

    /// Takes the commands that may be forwarded now from the queue. They keep their order, so the
    /// calls of a client are committed in order unless a message is lost.
    fn take_to_forward(&mut self, now: Duration) -> Vec<Command> {
        self.drop_abandoned();
        let mut commands = 0;
        for command in self.queue.iter() {
            if self.pending.sent_bytes() >= FORWARDED_BYTES_MAX {
                break;
            }
            self.pending.forward(command, now);
            commands += 1;
        }
        let mut taken = Vec::with_capacity(commands);
        self.queue.take(commands, |command| taken.push(Arc::unwrap_or_clone(command)));
        taken
    }

    /// Removes calls of closed connections from the queue, and sessions for them. The calls of a
    /// session that is closing stay, since nobody will send them again.
    pub(super) fn drop_abandoned(&mut self) {
        if self.abandoned == 0 {
            return;
        }
        self.abandoned = 0;
        let Self { queue, gate, pending, .. } = self;
        let mut closing = BTreeSet::new();
        for command in queue.iter().chain(gate.arrived()) {
            if let Command::Close(session) = command {
                closing.insert(*session);
            }
        }
        let stays = |command: &Command| {
            // A refusal may be for the client of another replica.
            if matches!(command, Command::Refuse(_)) {
                return true;
            }
            match RequestKey::of(command) {
                Some(RequestKey::Call(call)) if closing.contains(&call.session) => true,
                Some(key @ (RequestKey::Open(_) | RequestKey::Call(_))) => pending.contains(key),
                Some(RequestKey::Cancel(_) | RequestKey::Close(_)) | None => true,
            }
        };
        queue.retain_own(stays);
        gate.retain_own(stays);
    }

    /// Queues a command of this replica.
    pub(crate) fn enqueue(&mut self, command: Command) {
        self.queue.push(command);
    }

    /// Queues a checkpoint or a refusal of data. The calls in the queue could fill the disk before it.
    pub(crate) fn enqueue_before_calls(&mut self, command: Command) {
        self.queue.push_before_calls(command);
    }

    /// Queues a verdict or a comparison before all other commands: they may wait for it.
    pub(crate) fn enqueue_first(&mut self, first: Command) {
        if !self.queue.iter().any(|command| *command == first) {
            self.queue.push_first(first);
        }
    }

    /// Queues commands that another replica has forwarded.
    pub(crate) fn handle_forwarded(
        &mut self,
        from: ReplicaId,
        commands: Vec<Command>,
        now: Duration,
    ) {
        for command in commands {
            if let Some(call) = command.call() {
                // The client was active at that replica.
                self.activity.renew(call.session, now);
            } else if command == Command::Compare {
                self.enqueue_first(command);
                continue;
            } else if matches!(command, Command::Checkpoint(_)) {
                self.queue.push_before_calls(command);
                continue;
            }
            self.gate.add(command.into(), Some(from));
        }
    }
}
