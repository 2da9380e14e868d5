//! Runs the reads of clients once the leader has confirmed them. `reads` explains the protocol.

use std::time::Duration;

use concoord_protocol::call::{Call, CallId, ConnectionId, Outcome, Refusal};
use concoord_protocol::message::Answer;
use concoord_protocol::operation::Operation;
use concoord_protocol::view::{Member, ReplicaId};

use super::delegation::{Assignment, ClientRead, DelegatedRead, Delegation};
use super::hosted::{Asker, Dequeued, OpenRead};
use super::{Read, ReadKind, Reads};
use crate::machine::Machine;
use crate::peer::PeerMessage;
use crate::raft::ConfirmedRead;
use crate::replica::base::{Actions, Facts, Leader, Proposing};
use crate::replica::events::{Action, WorkerAction};
use crate::replica::readiness::ReportedProblems;
use crate::replica::requests::Requests;
use crate::replica::requests::events::waiting::ReaderId;

/// A member that lacks more entries gets no reads.
const LAG_ENTRIES_MAX: u64 = 1000;

impl Requests {
    /// Requests one read index for all new reads.
    ///
    /// A client that gets an answer relies on its session for the whole timeout, from the time when
    /// it sent the request. So the replica first reports these sessions to the leader, on the same
    /// stream.
    pub(crate) fn request_read_index(&mut self, parts: &mut Proposing<'_>) {
        let Proposing { leader, clock, consensus, actions, .. } = parts;
        let needs_index = self.reads.needs_index(clock.ticks());
        if !needs_index && !self.reads.has_overdue() {
            return;
        }
        let may_ask = match leader {
            // The reads stay in the queue.
            Leader::Unknown => false,
            Leader::Other(_) => true,
            // A new leader may not know all committed entries yet.
            Leader::ThisReplica => {
                consensus.is_established_leader() && !self.has_contested_expiration(consensus)
            }
        };
        if !may_ask {
            return;
        }
        let mut report = |reads: &[Read]| {
            if let Leader::Other(leader) = *leader {
                self.activity.mark_unreported(reads.iter().filter_map(|read| read.kind.session()));
                self.activity.report(leader, actions);
            }
        };
        while let Some((first, reads)) = self.reads.take_overdue(clock.now()) {
            report(reads);
            self.reads.add_attempt(first, consensus.read());
        }
        if needs_index {
            let reads = self.reads.take_queued(clock.ticks());
            report(&reads);
            self.reads.await_index(consensus.read(), clock.now(), reads);
        }
    }

    /// These requests got their read index.
    pub(crate) fn confirm_reads(&mut self, confirmed: Vec<ConfirmedRead>) {
        self.reads.confirm(confirmed);
    }

    /// Runs the reads whose index is applied. Returns the connections whose backup may start now.
    pub(crate) fn run_confirmed_reads(
        &mut self,
        applied: u64,
        machine: &Machine,
        actions: &mut Actions,
    ) -> Vec<ConnectionId> {
        let mut backups = Vec::new();
        while let Some(reads) = self.reads.take_confirmed(applied) {
            for Read { connection, kind } in reads {
                match kind {
                    ReadKind::Call(call) => self.answer_read(connection, call, machine, actions),
                    ReadKind::KeepAlive(session) => {
                        self.connections.discharge(connection, 0);
                        let is_open = machine.state().sessions.contains(session);
                        let answer =
                            if is_open { Answer::Alive(session) } else { Answer::Expired(session) };
                        actions.answer(connection, answer);
                    }
                    ReadKind::Backup => backups.push(connection),
                    ReadKind::Events(number) => {
                        self.readers.confirmed(ReaderId { connection, number }, applied, machine);
                    }
                }
            }
        }
        while let Some(DelegatedRead { read, .. }) =
            self.delegated.pop_front_if(|delegated| delegated.index <= applied)
        {
            match machine.read(&read.call) {
                Some(outcome) => self.end_read(read, outcome, machine, actions),
                None => self.hosted_reads.add(read),
            }
        }
        backups
    }

    /// Passes the hosted reads to other members, or to the worker. Returns whether any has gone to a member.
    /// The machine changes only in that it numbers the reads.
    pub(crate) fn dispatch_reads(
        &mut self,
        applied: u64,
        (now, wall_ms): (Duration, u64),
        machine: &mut Machine,
        actions: &mut Actions,
    ) -> bool {
        if self.to_delegate.is_empty() && !self.hosted_reads.has_work() {
            return false;
        }
        let mut has_delegated = false;
        let has_no_writes = machine.steps().count() == 0 && self.gate.logged.calls == 0;
        for ClientRead { connection, call } in self.to_delegate.drain(..) {
            let is_idle = has_no_writes && self.hosted_reads.is_empty();
            let is_kept = is_idle && self.delegation.try_keep(&call, now);
            let assignment =
                if is_kept { None } else { self.delegation.assign(connection, &call, now) };
            match assignment {
                Some(Assignment { member, number }) => {
                    actions.send(member, PeerMessage::Read(number, applied, call));
                    has_delegated = true;
                }
                None => self.hosted_reads.add(OpenRead::of_client(connection, call)),
            }
        }
        let Dequeued { to_run, to_refuse, harmful } =
            self.hosted_reads.take(machine, &self.costs, now, self.gate.logged.time);
        for read in to_refuse {
            self.end_read(read, Outcome::Refused(Refusal::Cancelled), machine, actions);
        }
        for read in harmful {
            self.end_read(read, Outcome::Refused(Refusal::ObjectCrashed), machine, actions);
        }
        if !to_run.is_empty() {
            // No read sees an earlier time than the writes before it.
            let time_ms = machine.state().time_ms.max(wall_ms);
            let version = machine.state().view.version;
            let rewound_ms = machine.state().rewound_ms;
            let read = WorkerAction::Read { time_ms, rewound_ms, version, calls: to_run };
            actions.push(Action::Worker(read));
        }
        has_delegated
    }

    /// The leader has delegated a read, which needs the entries up to that index.
    pub(crate) fn handle_delegated(
        &mut self,
        from: ReplicaId,
        number: u64,
        index: u64,
        call: Call,
    ) {
        self.delegating_leader = Some(from);
        let read = OpenRead { asker: Asker::Leader(from, number), call };
        self.delegated.push_back(DelegatedRead { index, read });
    }

    /// A member has run the read that it got under that number.
    pub(crate) fn handle_read_result(
        &mut self,
        from: ReplicaId,
        number: u64,
        id: CallId,
        outcome: Outcome,
        facts: Facts<'_>,
        actions: &mut Actions,
    ) {
        let ended = self.delegation.end(from, (number, id), &outcome, facts.now());
        if let Some(ClientRead { connection, call }) = ended {
            self.end_read(OpenRead::of_client(connection, call), outcome, facts.machine, actions);
        }
    }

    /// The code has changed, so a method that was short may be slow now.
    pub(crate) fn forget_short_methods(&mut self) {
        self.delegation.forget_methods();
    }

    /// Chooses the members that get reads. Call it at each tick. `has_worker` concerns this replica.
    pub(crate) fn choose_read_members(
        &mut self,
        problems: &ReportedProblems,
        has_worker: bool,
        facts: Facts<'_>,
    ) {
        let mut able = Vec::new();
        if facts.is_serving_leader() {
            for (member, _) in &facts.view().members {
                if can_run_reads(member, problems, facts) {
                    able.push(member.id);
                }
            }
        }
        self.delegation.may_keep = has_worker;
        self.delegation.rule_out_slow_reads(facts.now());
        let answer_timeout = facts.config.worker_timeout / 3;
        for id in self.delegation.follow(&able, facts.now(), answer_timeout) {
            self.take_back_reads(id);
        }
        self.to_delegate.extend(self.delegation.take_late(facts.health_reports, facts.now()));
    }

    /// That member may never answer its reads, so this replica runs them.
    pub(crate) fn take_back_reads(&mut self, id: ReplicaId) {
        for ClientRead { connection, call } in self.delegation.remove(id) {
            self.hosted_reads.add(OpenRead::of_client(connection, call));
        }
    }

    /// Forgets all reads. No client waits for them, and a leader runs its own again.
    pub(crate) fn drop_reads(&mut self, actions: &mut Actions) {
        if let Some(leader) = self.delegating_leader.take() {
            actions.send(leader, PeerMessage::ReadsDropped);
        }
        self.reads = Reads::default();
        self.delegation = Delegation::default();
        self.to_delegate.clear();
        self.delegated.clear();
        self.hosted_reads.clear();
    }

    /// Runs a read on the present state, or passes it to the worker.
    fn answer_read(
        &mut self,
        connection: ConnectionId,
        call: Call,
        machine: &Machine,
        actions: &mut Actions,
    ) {
        let Some(mut replies) = self.connections.replies(connection) else { return };
        let Some(call) = replies.admit(call) else { return };
        if let Some(outcome) = machine.read(&call) {
            self.send_result(connection, call, outcome, actions);
        } else if let Some(call) = replies.admit_to_worker(call) {
            if self.connections.reads_at_followers(connection) {
                self.to_delegate.push(ClientRead { connection, call });
            } else {
                self.hosted_reads.add(OpenRead::of_client(connection, call));
            }
        }
    }

    /// The worker has returned the result of a read.
    pub(crate) fn reply_read(
        &mut self,
        number: u64,
        outcome: Outcome,
        facts: Facts<'_>,
        actions: &mut Actions,
    ) {
        let Some(read) = self.hosted_reads.end(number) else { return };
        self.delegation.end_own(read.call.id(), &outcome, facts.now());
        let machine = facts.machine;
        // These results list sessions, whose origins the worker does not know.
        let is_description = matches!(
            Operation::of(&read.call.method),
            Some(Operation::Describe | Operation::ListHeldHosted)
        );
        let outcome = if is_description { machine.name_parties(outcome) } else { outcome };
        self.end_read(read, outcome, machine, actions);
    }

    fn end_read(
        &mut self,
        OpenRead { asker, call }: OpenRead,
        outcome: Outcome,
        machine: &Machine,
        actions: &mut Actions,
    ) {
        match asker {
            // The leader may have fired these timers, if a class is not deterministic.
            Asker::Leader(id, _) if machine.steps().has_left_timers() => {
                actions.send(id, PeerMessage::ReadsDropped);
            }
            Asker::Leader(id, number) => {
                actions.send(id, PeerMessage::ReadResult(number, call.id(), outcome));
            }
            Asker::Client(connection) => {
                let Some(mut replies) = self.connections.replies(connection) else { return };
                replies.hosted_ended(&outcome);
                self.send_result(connection, call, outcome, actions);
                self.run_waiting_reads(connection, machine, actions);
            }
        }
    }

    fn send_result(
        &mut self,
        to: ConnectionId,
        read: Call,
        result: Outcome,
        actions: &mut Actions,
    ) {
        let Some(mut replies) = self.connections.replies(to) else { return };
        if !replies.accept(&result) {
            return replies.repeat(read);
        }
        replies.send_result(read.sequence, result, actions);
        self.connections.discharge(to, read.arguments.len());
    }

    /// Resumes the next connection that waits for the budget of replies. Call it at each tick, too: a
    /// turn need not end with a full window.
    pub(crate) fn grant_reply_turn(&mut self, machine: &Machine, actions: &mut Actions) {
        while let Some(connection) = self.connections.budget.next_turn() {
            if let Some(mut replies) = self.connections.replies(connection) {
                replies.grant_turn();
                self.readers.drained(connection);
                return self.run_waiting_reads(connection, machine, actions);
            }
        }
    }

    /// That connection has taken everything that was sent.
    pub(crate) fn drained(
        &mut self,
        connection: ConnectionId,
        machine: &Machine,
        actions: &mut Actions,
    ) {
        if let Some(mut replies) = self.connections.replies(connection) {
            replies.drained(actions);
        }
        self.grant_reply_turn(machine, actions);
        self.readers.drained(connection);
        self.run_waiting_reads(connection, machine, actions);
    }

    /// Runs queued reads of that connection, as many as are admitted.
    fn run_waiting_reads(
        &mut self,
        connection: ConnectionId,
        machine: &Machine,
        actions: &mut Actions,
    ) {
        while let Some(read) =
            self.connections.replies(connection).and_then(|mut it| it.next_read())
        {
            self.answer_read(connection, read, machine, actions);
        }
    }

    /// Returns the number of the first read that the worker has not answered.
    pub(crate) fn oldest_hosted_read(&self) -> Option<u64> {
        self.hosted_reads.oldest()
    }
}

/// Whether this leader may delegate reads to that member.
fn can_run_reads(member: &Member, problems: &ReportedProblems, facts: Facts<'_>) -> bool {
    if member.witness || member.id == facts.id() {
        return false;
    }
    let matched = facts.consensus.matched(member.id);
    let keeps_up = matched > 0 && facts.consensus.applied_index() <= matched + LAG_ENTRIES_MAX;
    let is_healthy = problems.of(member.id, facts.now()).is_none();
    keeps_up && is_healthy && facts.is_reachable(member.id)
}
