//! Passes the messages of peers to the library, except those that it must not get.

use raft_rs::StateRole;
use raft_rs::eraftpb::{Entry, Message, MessageType};

use super::Consensus;
use super::envelope::{Envelope, is_well_formed};
use super::persistence::Persistence;

impl Consensus {
    /// Processes a message of a peer. `is_log_full`: the worker has too many calls to run, so the
    /// replica accepts no more entries. It still accepts a snapshot, which replaces these calls.
    pub(crate) fn receive(&mut self, mut envelope: Envelope, is_log_full: bool) {
        if self.is_going_solo() {
            return;
        }
        let asks_vote = envelope.is_vote_request();
        let state = envelope.take_snapshot();
        let Some(message) = envelope.unpack() else { return };
        // Requests for a read index contain an entry, too.
        let brings_log =
            message.get_msg_type() == MessageType::MsgAppend && !message.entries.is_empty();
        // Drop data for which there is no room, as if it were lost. The peer repeats it.
        if brings_log && is_log_full {
            return;
        }
        let is_disk_full = self.persistence.as_ref().is_some_and(Persistence::is_full);
        if is_disk_full && (brings_log || message.has_snapshot()) {
            return;
        }
        if !self.is_plausible(&message) {
            tracing::warn!(from = message.from, "dropped an invalid message");
            return;
        }
        // A replica votes even if it does not know yet that it was promoted: the others may need
        // its vote. Only a replica without any log can't judge candidates.
        if !asks_vote || self.last_index() > 0 {
            // Errors only report an outdated message or a sender that is not a member.
            drop(self.node.step(message));
        }
        // The library has the metadata of the snapshot now. Keep the state that belongs to it.
        if let Some(state) = state
            && let Some(accepted) = self.node.raft.raft_log.unstable_snapshot()
            && accepted.get_metadata().index == state.index
        {
            self.received_snapshot = Some(state);
        }
        self.reset_election_timeout();
    }

    /// Whether a correct replica can have sent this message. The library panics on some that are
    /// impossible.
    #[expect(
        clippy::wildcard_enum_match_arm,
        reason = "the library relies on nothing in the others"
    )]
    fn is_plausible(&self, message: &Message) -> bool {
        let log = &self.node.raft.raft_log;
        let role = self.node.raft.state;
        match message.get_msg_type() {
            _ if !is_well_formed(message) => false,
            // The sender no longer leads. The library answers with the new term and ignores the
            // entries.
            MessageType::MsgAppend if (1..self.term()).contains(&message.term) => true,
            MessageType::MsgAppend => {
                let committed_term = log.term(log.committed).unwrap_or(0);
                if message.index >= log.committed && message.log_term < committed_term {
                    return false;
                }
                // Entries are consecutive, and agree with the committed ones.
                (1..).zip(message.entries.iter()).all(|(at, entry)| {
                    message.index.checked_add(at) == Some(entry.index) && self.may_append(entry)
                })
            }
            MessageType::MsgAppendResponse => {
                !self.is_leader() || message.index <= log.last_index() || message.reject
            }
            // A candidate asks for votes only after it has persisted its log.
            MessageType::MsgRequestVoteResponse if role == StateRole::Candidate => {
                self.node.raft.promotable() && log.persisted == log.last_index()
            }
            MessageType::MsgRequestPreVoteResponse if role == StateRole::PreCandidate => {
                self.may_campaign()
            }
            MessageType::MsgTimeoutNow => !self.is_leader() && self.may_campaign(),
            MessageType::MsgHeartbeat => message.commit <= log.last_index(),
            _ => true,
        }
    }

    /// Whether the log accepts that entry: it replaces no committed one.
    fn may_append(&self, entry: &Entry) -> bool {
        let log = &self.node.raft.raft_log;
        entry.index > log.committed
            || log.term(entry.index).is_ok_and(|term| term == entry.term)
            // The committed entry is deleted, so nothing can be compared.
            || entry.index < log.first_index()
    }
}
