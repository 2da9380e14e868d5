//! The output of the library: data to persist, messages, committed entries and confirmed reads.

use bytes::Bytes;
use raft_rs::eraftpb::{Entry, Message};
use raft_rs::{ProgressState, SnapshotStatus};

use super::envelope::{Envelope, change_of, conf_change, record_of};
use super::persistence::Persistence;
use super::{Committed, Consensus};
use crate::format::durable::{Persist, Record, RecordKind, Snapshot};

/// The output of the library, in the order in which it must be processed.
#[derive(Default)]
pub(crate) struct RaftOutput {
    /// Data to persist. [`Consensus::persisted`] confirms it.
    pub(crate) persist: Option<Persist>,
    pub(crate) messages: Vec<Envelope>,
    pub(crate) committed: Vec<Committed>,
    /// Confirmed reads: the number that [`Consensus::read`] returned, and the read index.
    pub(crate) reads: Vec<(u64, u64)>,
}

impl Consensus {
    /// Sends the commit index to the followers, unless an append has carried it already.
    ///
    /// By default the library sends each follower an empty append after each commit, which it
    /// answers. That would be half of all messages between replicas, although the next entry
    /// carries the commit index as well. So `skip_bcast_commit` is set, and the replica calls this
    /// function at each tick, after a change of the members, and if clients of a follower wait.
    pub(crate) fn broadcast_commit_index(&mut self) {
        let committed = self.commit_index();
        if self.is_leader() && self.sent_commit_index < committed {
            self.sent_commit_index = committed;
            self.node.raft.bcast_append();
        }
    }

    /// Clients of followers wait, so the followers must learn the commit index at once.
    pub(crate) const fn followers_wait(&mut self) {
        self.do_followers_wait = true;
    }

    /// Returns the next output, or `None` if there is none. The caller must process it completely
    /// before the next call.
    pub(crate) fn next_output(&mut self) -> Option<RaftOutput> {
        let output = self.take_output();
        if output.is_some() || !self.do_followers_wait {
            return output;
        }
        // Nothing else is left to process, so one message brings a follower all commits so far.
        self.do_followers_wait = self.commit_index() < self.last_index();
        self.broadcast_commit_index();
        self.take_output()
    }

    fn take_output(&mut self) -> Option<RaftOutput> {
        let released = self.persistence.as_mut().map(Persistence::release).unwrap_or_default();
        if self.is_going_solo() || released.is_empty() && !self.node.has_ready() {
            return None;
        }
        let mut output = RaftOutput { messages: released, ..RaftOutput::default() };
        if self.node.has_ready() {
            self.take_ready(&mut output);
        }
        Some(output)
    }

    fn take_ready(&mut self, output: &mut RaftOutput) {
        // Compact the log before the next committed entries are returned. The replica may take a
        // snapshot at each of these, and needs their terms for it. So they stay in the log until
        // they are applied.
        let applied = self.node.raft.raft_log.applied;
        let needed =
            if self.is_witness { Some(self.replicated_index) } else { self.needed_after() };
        self.node.mut_store().trim(applied, needed);
        let mut ready = self.node.ready();
        // Collect the confirmed reads. Their context contains our number after the id of this
        // replica.
        output.reads.extend(ready.take_read_states().into_iter().filter_map(|read| {
            let number = read.request_ctx.get(8..)?;
            Some((u64::from_le_bytes(number.try_into().ok()?), read.index))
        }));
        // Collect the messages. A snapshot may have been withdrawn since the library created its
        // message.
        let mut messages = ready.take_messages();
        messages.append(&mut ready.take_persisted_messages());
        let mut gone = Vec::new();
        let messages = messages
            .into_iter()
            .filter_map(|message| self.pack(message).map_err(|to| gone.push(to)).ok())
            .collect();
        // A snapshot replaces the log.
        if !ready.snapshot().is_empty() {
            self.node.mut_store().restore(ready.snapshot());
            let state = self.received_snapshot.take().expect("the state came with the message");
            self.applied_index = state.index;
            output.committed.push(Committed::Snapshot(state));
        }
        // Append new entries to the log, and overwrite uncommitted ones that conflict with them.
        let committed = ready.take_committed_entries();
        self.node.mut_store().append(ready.entries());
        if let Some(hard_state) = ready.hs() {
            self.node.mut_store().hard_state = hard_state.clone();
        }
        // Persist everything. Messages that depend on it are held back; the others are sent now.
        let number = ready.number();
        let is_persisted = if let Some(persistence) = self.persistence.as_mut() {
            let (snapshot, records) = data_to_persist(&ready, output.committed.first());
            let changes = committed.iter().any(|entry| change_of(entry).is_some());
            let hard_state = self.node.raft.hard_state();
            output.persist = persistence.request(number, snapshot, records, (&hard_state, changes));
            persistence.send(messages);
            output.messages.append(&mut persistence.release());
            persistence.oldest().is_none()
        } else {
            output.messages.extend(messages);
            true
        };
        // The library may continue while the data is being persisted.
        self.node.advance_append_async(ready);
        if is_persisted {
            self.node.on_persist_ready(number);
        }
        // The library requests another snapshot for these peers.
        for to in gone {
            self.node.report_snapshot(to, SnapshotStatus::Failure);
        }
        // Return the committed entries. Changes of the members take effect now.
        self.applied_index = committed.last().map_or(self.applied_index, |entry| entry.index);
        assert!(self.applied_index <= self.commit_index(), "only committed entries are applied");
        output.committed.extend(committed.into_iter().map(|entry| self.take_committed(entry)));
        self.step_down_if_removed();
        self.advance_apply();
        self.reset_election_timeout();
    }

    /// A new leader may find its own removal in its log, and commit it.
    fn step_down_if_removed(&mut self) {
        if self.is_leader() && !self.node.raft.promotable() {
            // Until the others know of the commit, they may need the vote of this replica.
            self.broadcast_commit_index();
            self.node.raft.become_follower(self.term(), raft_rs::INVALID_ID);
        }
    }

    /// Reports applied entries to the library. It accepts only entries that are persisted.
    pub(super) fn advance_apply(&mut self) {
        let to = self.applied_index.min(self.node.raft.raft_log.persisted);
        if to > self.node.raft.raft_log.applied {
            self.node.advance_apply_to(to);
        }
    }

    /// Encodes a message and adds the state to a snapshot. Returns the receiver as the error if
    /// that snapshot is no longer offered.
    fn pack(&self, message: Message) -> Result<Envelope, u64> {
        let to = message.to;
        let snapshot_index = message.get_snapshot().get_metadata().index;
        let mut envelope = Envelope::pack(message);
        if envelope.has_snapshot() {
            let offer = self.node.store().offers.state(to, snapshot_index).ok_or(to)?;
            envelope.put_snapshot(offer.state.clone(), offer.content.clone());
        }
        Ok(envelope)
    }

    /// Returns the index after which this leader must keep the log, so that the peer that lags most
    /// can continue from it. A peer that gets a snapshot needs the log after the snapshot. Peers
    /// that need earlier entries than the log contains are ignored: they get a snapshot.
    fn needed_after(&self) -> Option<u64> {
        if !self.is_leader() {
            return None;
        }
        let me = self.node.raft.id;
        let start = self.node.store().start();
        let peers = self.node.raft.prs().iter().filter(|(id, _)| **id != me);
        peers
            .map(|(_, peer)| match peer.state {
                ProgressState::Snapshot => peer.pending_snapshot,
                // The leader has not found yet where the logs match, and tries this index next.
                ProgressState::Probe => peer.matched.max(peer.next_idx - 1),
                ProgressState::Replicate => peer.matched,
            })
            .filter(|has| *has >= start)
            .min()
    }

    fn take_committed(&mut self, entry: Entry) -> Committed {
        let index = entry.index;
        let Some(change) = change_of(&entry) else { return Committed::of(entry) };
        let change = match self.node.apply_conf_change(&conf_change(&entry)) {
            Ok(members) => {
                self.node.mut_store().members = members;
                Some(change)
            }
            Err(error) => {
                tracing::error!(%error, ?change, "the consensus library refused a change of the members");
                None
            }
        };
        Committed::Change { index, term: entry.term, change }
    }
}

/// Returns the snapshot and the records to persist.
fn data_to_persist(
    ready: &raft_rs::Ready,
    restored: Option<&Committed>,
) -> (Option<Snapshot>, Vec<Record>) {
    let mut records = Vec::with_capacity(ready.entries().len() + 2);
    let mut snapshot = None;
    if let Some(Committed::Snapshot(restored)) = restored {
        // Recovery drops all entries before this record, so the new ones must follow it.
        records.push(Record {
            kind: RecordKind::Restored,
            index: restored.index,
            term: restored.term,
            payload: Bytes::new(),
        });
        snapshot = Some(restored.clone());
    }
    records.extend(ready.entries().iter().map(record_of));
    (snapshot, records)
}
