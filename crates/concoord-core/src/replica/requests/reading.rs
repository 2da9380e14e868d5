//! Runs the reads of clients once the leader has confirmed them. `reads` explains the protocol.

use concoord_protocol::call::{Call, ConnectionId, Outcome};
use concoord_protocol::message::Answer;

use super::Requests;
use super::reads::{Read, ReadKind};
use super::replies::Replies;
use super::waiting_readers::ReaderId;
use crate::machine::Machine;
use crate::replica::base::{Actions, Leader, Proposing};
use crate::replica::events::{Action, WorkerAction};

impl Requests {
    /// Requests one read index for all new reads.
    ///
    /// A client that gets an answer relies on its session for the whole timeout, from the time when
    /// it sent the request. So the replica first reports these sessions to the leader, on the same
    /// stream.
    pub(crate) fn request_read_index(&mut self, parts: &mut Proposing<'_>) {
        let Proposing { leader, clock, consensus, actions, .. } = parts;
        if !self.reads.needs_index(clock.ticks()) {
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
        let reads = self.reads.take_queued(clock.ticks());
        if let Leader::Other(leader) = *leader {
            self.activity.mark_unreported(reads.iter().filter_map(|read| read.kind.session()));
            self.activity.report(leader, actions);
        }
        let number = consensus.read();
        self.reads.await_index(number, clock.now(), reads);
    }

    /// These requests got their read index.
    pub(crate) fn confirm_reads(&mut self, confirmed: Vec<(u64, u64)>) {
        self.reads.confirm(confirmed);
    }

    /// Runs the reads whose index is applied. Returns the connections whose backup may start now. The
    /// machine changes only in that it numbers the reads for the worker.
    pub(crate) fn run_confirmed_reads(
        &mut self,
        applied: u64,
        machine: &mut Machine,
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
                        self.readers.confirmed(ReaderId(connection, number), applied, machine);
                    }
                }
            }
        }
        let calls = self.reads.take_hosted(machine);
        if !calls.is_empty() {
            let (time_ms, version) = (machine.state().time_ms, machine.state().view.version);
            actions.push(Action::Worker(WorkerAction::Read { time_ms, version, calls }));
        }
        backups
    }

    /// Runs a read on the present state, or passes it to the worker.
    fn answer_read(
        &mut self,
        connection: ConnectionId,
        call: Call,
        machine: &Machine,
        actions: &mut Actions,
    ) {
        let Some(replies) = self.connections.replies(connection) else { return };
        let Some(call) = replies.admit(call) else { return };
        if let Some(outcome) = machine.read(&call) {
            replies.send(connection, (call.sequence, outcome), actions);
            self.connections.discharge(connection, call.arguments.len());
        } else if let Some(call) = replies.admit_to_worker(call) {
            self.reads.host(connection, call);
        }
    }

    /// The worker has returned the result of a read.
    pub(crate) fn reply_read(
        &mut self,
        number: u64,
        outcome: Outcome,
        machine: &Machine,
        actions: &mut Actions,
    ) {
        let Some(read) = self.reads.hosted_ended(number) else { return };
        let Some(replies) = self.connections.replies(read.connection) else { return };
        replies.hosted_ended();
        let outcome = if read.is_description { machine.name_parties(outcome) } else { outcome };
        replies.send(read.connection, (read.sequence, outcome), actions);
        self.connections.discharge(read.connection, read.bytes);
        self.run_waiting_reads(read.connection, machine, actions);
    }

    /// That connection has taken everything that was sent.
    pub(crate) fn drained(
        &mut self,
        connection: ConnectionId,
        machine: &Machine,
        actions: &mut Actions,
    ) {
        if let Some(replies) = self.connections.replies(connection) {
            replies.drained(connection, actions);
        }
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
        while let Some(read) = self.connections.replies(connection).and_then(Replies::next_read) {
            self.answer_read(connection, read, machine, actions);
        }
    }

    /// Returns the number of the first read that the worker has not answered.
    pub(crate) fn oldest_hosted_read(&self) -> Option<u64> {
        self.reads.oldest_hosted()
    }
}
