//! Persists the log of a durable replica, and holds back messages until their data is persisted.
//!
//! # Parallel writes
//!
//! A leader sends new entries to its followers while its own disk still writes them (Raft thesis,
//! section 10.2.1). So the disks of all replicas work at the same time:
//!
//! 1. [`Persistence::request`] turns the output of the library into a [`Persist`] with a number.
//!    The disk processes these in order.
//! 2. [`Persistence::send`] sends the messages of the same output. A message that reports persisted
//!    data waits for the disk: a vote, a request for votes, or the confirmation of new entries.
//!    Appends of a leader do not wait.
//! 3. [`Persistence::persisted`] releases the messages that have waited, and tells the library
//!    which output is persisted. Only then does a leader count itself among the replicas that have
//!    the entry.
//!
//! # Barriers
//!
//! After a new term, a new vote or a committed change of the members, the replica sends no message
//! until that is persisted. Otherwise the replica might, after a restart, vote twice in a term, or
//! count votes by a membership that the others know has ended.
//!
//! The commit index alone is no barrier, and is not written alone: a restarted replica learns it
//! from the leader. It is written together with new entries. So a replica that has persisted an
//! entry also knows, after a restart, which entries were committed when that one arrived.
//!
//! # Recovery
//!
//! After a restart, [`Recovery`] replays the records on disk on top of the latest snapshot. A crash
//! may have happened after a received snapshot was saved and before the record of it was written.
//! Then the log on disk still contains entries that the snapshot has replaced. Their terms tell
//! them apart.
//!
//! # Examples
//!
//! `tests/golden` shows these cases message by message:
//!
//! - `durable_parallel_writes.txt`: the disks of all replicas write at the same time
//! - `durable_vote.txt`: a vote waits for the disk
//! - `durable_restart.txt`: all replicas restart

use std::collections::VecDeque;

use bytes::Bytes;
use concoord_protocol::limits::UNPERSISTED_BYTES_MAX;
use concoord_protocol::view::{Cause, View};
use raft_rs::eraftpb::{ConfState, Entry, HardState};

use super::envelope::{change_of, entry_of};
use super::memory::MemoryLog;
use super::{Committed, Envelope};
use crate::error::ReplayError;
use crate::format::durable::{Persist, Record, RecordKind, Recovered, Snapshot};

/// The data that is on its way to the disk, and the messages that wait for it.
#[derive(Default)]
pub(super) struct Persistence {
    /// The greatest [`Persist::number`] so far.
    last_number: u64,
    /// Requests that are not confirmed.
    pending: VecDeque<Pending>,
    /// Bytes of these requests.
    bytes: usize,
    /// The library's number of its last output, whether that had to be persisted or not.
    last_ready: u64,
    /// Messages that wait, each with the number of the request that must be persisted first.
    waiting: Vec<(u64, Envelope)>,
    /// Messages to send now.
    released: Vec<Envelope>,
    /// No message is sent before this request is persisted.
    barrier: u64,
    /// The last hard state that was written.
    last_hard_state: HardState,
    pub(super) solo: Option<PendingSolo>,
}

/// This replica is about to continue alone.
pub(super) struct PendingSolo {
    /// It does so once this write is persisted.
    pub(super) write: u64,
    pub(super) term: u64,
    pub(super) view: View,
}

/// A request that is not confirmed.
struct Pending {
    number: u64,
    /// The library's number of the output that it belongs to.
    ready: u64,
    bytes: usize,
}

impl Persistence {
    /// Persists the output of one step of the library, if it contains anything to persist.
    /// `changes`: it commits a change of the members.
    pub(super) fn request(
        &mut self,
        ready: u64,
        snapshot: Option<Snapshot>,
        mut records: Vec<Record>,
        (now, changes): (&HardState, bool),
    ) -> Option<Persist> {
        self.last_ready = ready;
        let last = &self.last_hard_state;
        let is_barrier = changes || now.term != last.term || now.vote != last.vote;
        // The commit index alone is worth no write of its own.
        let brings_commit_index = !records.is_empty() && now.commit > last.commit;
        if is_barrier || brings_commit_index {
            records.push(Record {
                kind: RecordKind::HardState,
                index: now.commit,
                term: now.term,
                payload: Bytes::copy_from_slice(&now.vote.to_le_bytes()),
            });
            self.last_hard_state = now.clone();
        }
        let persist = (!records.is_empty()).then(|| self.add_request(snapshot, records));
        if is_barrier {
            self.barrier = self.last_number;
        }
        persist
    }

    /// Sends the messages that need not wait for the disk.
    pub(super) fn send(&mut self, messages: Vec<Envelope>) {
        for message in messages {
            let needed = if message.needs_persistence() { self.last_number } else { self.barrier };
            if self.oldest().is_none_or(|oldest| needed < oldest) {
                self.released.push(message);
            } else {
                self.waiting.push((needed, message));
            }
        }
    }

    /// Persists the snapshot after which the log starts.
    pub(super) fn request_initial(&mut self, snapshot: Snapshot) -> Persist {
        let record = Record {
            kind: RecordKind::Restored,
            index: snapshot.index,
            term: snapshot.term,
            payload: Bytes::new(),
        };
        self.add_request(Some(snapshot), vec![record])
    }

    /// Gives a request its number, and records it as not confirmed.
    fn add_request(&mut self, snapshot: Option<Snapshot>, records: Vec<Record>) -> Persist {
        self.last_number += 1;
        let bytes = records.iter().map(Record::size).sum::<usize>()
            + snapshot.as_ref().map_or(0, Snapshot::size);
        self.bytes += bytes;
        self.pending.push_back(Pending { number: self.last_number, ready: self.last_ready, bytes });
        Persist { number: self.last_number, snapshot, records }
    }

    /// Persists that this replica continues alone with that view.
    pub(super) fn request_solo(&mut self, record: Record, view: View) -> Persist {
        let term = record.term;
        let persist = self.add_request(None, vec![record]);
        self.solo = Some(PendingSolo { write: persist.number, term, view });
        persist
    }

    /// All requests up to that number are persisted. Returns up to which output the library may
    /// consider its data as persisted.
    pub(super) fn persisted(&mut self, number: u64) -> Option<u64> {
        let done = self.pending.partition_point(|pending| pending.number <= number);
        let mut persisted_ready = None;
        for pending in self.pending.drain(..done) {
            self.bytes -= pending.bytes;
            persisted_ready = Some(pending.ready);
        }
        let free = self.waiting.extract_if(.., |(needed, _)| *needed <= number);
        self.released.extend(free.map(|(_, message)| message));
        if self.pending.is_empty() {
            // Outputs since then contained nothing to persist.
            persisted_ready.map(|_| self.last_ready)
        } else {
            persisted_ready
        }
    }

    /// The library is restarted and numbers its outputs from the beginning.
    pub(super) fn reset(&mut self) {
        self.pending.clear();
        self.bytes = 0;
        self.waiting.clear();
        self.released.clear();
        self.last_ready = 0;
    }

    /// Takes the messages to send now.
    pub(super) fn release(&mut self) -> Vec<Envelope> {
        std::mem::take(&mut self.released)
    }

    /// Returns the first unconfirmed number.
    pub(super) fn oldest(&self) -> Option<u64> {
        self.pending.front().map(|pending| pending.number)
    }

    /// Returns the last unconfirmed number.
    pub(super) fn latest(&self) -> Option<u64> {
        self.pending.back().map(|pending| pending.number)
    }

    /// Whether so much data waits for the disk that this replica accepts no more entries. Otherwise
    /// a leader could fill the memory of a replica whose disk is full or stuck.
    pub(super) const fn is_full(&self) -> bool {
        self.bytes > UNPERSISTED_BYTES_MAX
    }
}

/// No log reaches this index or term.
const NUMBER_MAX: u64 = u64::MAX / 2;

/// The log that a restarted replica finds on its disk.
pub(crate) struct Recovery {
    /// Index and term of the snapshot.
    start: (u64, u64),
    entries: VecDeque<Entry>,
    hard_state: HardState,
    /// The views with which the replica has continued alone, each with the last index that was
    /// applied before.
    solo_views: Vec<(u64, View)>,
    /// Whether the next entries are void: they belong to a log that the snapshot has replaced. That
    /// log has another term at the index of the snapshot.
    are_entries_void: bool,
}

impl Recovery {
    /// Replays the records on top of the snapshot.
    ///
    /// # Errors
    /// If the records form no valid log.
    pub(crate) fn new(recovered: Recovered) -> Result<(Self, Snapshot), ReplayError> {
        let Recovered { snapshot, records } = recovered;
        check_numbers(snapshot.index, snapshot.term)?;
        let mut this = Self {
            start: (snapshot.index, snapshot.term),
            entries: VecDeque::new(),
            hard_state: HardState {
                term: snapshot.term,
                commit: snapshot.index,
                ..HardState::default()
            },
            solo_views: Vec::new(),
            are_entries_void: false,
        };
        for record in records {
            this.replay(record)?;
        }
        // The commit index is written after the entries that it covers, so all of these must be
        // there. Void entries were never committed.
        let last = this.last_index();
        let committed = this.commit_index();
        if committed > last {
            return Err(ReplayError::Truncated { last, committed });
        }
        Ok((this, snapshot))
    }

    fn replay(&mut self, record: Record) -> Result<(), ReplayError> {
        check_numbers(record.index, record.term)?;
        match record.kind {
            RecordKind::Entry | RecordKind::Change => {
                // An entry replaces all earlier records from its index on.
                self.entries.truncate(to_usize(record.index.saturating_sub(self.start.0 + 1)));
                if record.index <= self.start.0 {
                    self.are_entries_void =
                        record.index == self.start.0 && record.term != self.start.1;
                    return Ok(());
                }
                if self.are_entries_void {
                    return Ok(());
                }
                let last = self.last_index();
                if record.index != last + 1 {
                    return Err(ReplayError::Gap { last, next: record.index });
                }
                self.entries.push_back(entry_of(record)?);
            }
            RecordKind::HardState => {
                let vote = record.payload.first_chunk().ok_or(ReplayError::MissingVote)?;
                // A lower term is from before the snapshot, which was received from a leader of a
                // later term.
                if record.term >= self.start.1 {
                    self.hard_state.term = record.term;
                    self.hard_state.vote = u64::from_le_bytes(*vote);
                }
                self.hard_state.commit = self.hard_state.commit.max(record.index);
            }
            RecordKind::Restored => {
                if record.index > self.start.0 {
                    return Err(ReplayError::MissingSnapshot {
                        needed: record.index,
                        latest: self.start.0,
                    });
                }
                // The log starts after a received snapshot.
                self.entries.clear();
                self.are_entries_void = false;
            }
            RecordKind::Alone => {
                let view: View =
                    postcard::from_bytes(&record.payload).map_err(ReplayError::InvalidView)?;
                if view.fork.cause == Cause::Forced {
                    // `Consensus::drop_uncommitted_changes` has deleted these entries before this
                    // record was written.
                    let first_change = self
                        .entries
                        .iter()
                        .position(|entry| entry.index > record.index && change_of(entry).is_some());
                    self.entries.truncate(first_change.unwrap_or(usize::MAX));
                }
                self.solo_views.push((record.index, view));
                self.hard_state.term = record.term;
                self.hard_state.vote = 0;
                self.hard_state.commit = self.hard_state.commit.max(record.index);
            }
        }
        Ok(())
    }

    fn last_index(&self) -> u64 {
        self.entries.back().map_or(self.start.0, |entry| entry.index)
    }

    /// Returns the last index that is known to be committed.
    pub(crate) fn commit_index(&self) -> u64 {
        self.hard_state.commit
    }

    /// Returns the encoded commands of each entry after the snapshot, whether it is committed or not.
    pub(crate) fn packed_commands(&self) -> impl Iterator<Item = &[u8]> {
        let entries = self.entries.iter().filter(|entry| change_of(entry).is_none());
        entries.map(|entry| &entry.data[..]).filter(|data| !data.is_empty())
    }

    /// Returns what to apply after the snapshot: the committed entries, and in their places the
    /// views with which the replica has continued alone.
    pub(crate) fn replayed(&self) -> impl Iterator<Item = Replayed> {
        let committed = self.entries.iter().take_while(|entry| entry.index <= self.commit_index());
        let after_snapshot = committed.flat_map(|entry| {
            let entry_itself = Replayed::Committed(Committed::of(entry.clone()));
            std::iter::once(entry_itself).chain(self.solo_at(entry.index))
        });
        self.solo_at(self.start.0).chain(after_snapshot)
    }

    /// Returns the views with which the replica has continued alone after that entry.
    fn solo_at(&self, index: u64) -> impl Iterator<Item = Replayed> {
        let views = self.solo_views.iter().filter(move |(at, _)| *at == index);
        views.map(|(_, view)| Replayed::Solo(view.clone()))
    }

    pub(super) fn into_log(self, members: ConfState) -> MemoryLog {
        let (index, term) = self.start;
        let mut log = MemoryLog::after(index, term, members);
        let entries: Vec<Entry> = self.entries.into();
        log.append(&entries);
        log.hard_state = self.hard_state;
        log
    }
}

/// Counting on from these numbers must not overflow.
fn check_numbers(index: u64, term: u64) -> Result<(), ReplayError> {
    if index.max(term) > NUMBER_MAX {
        return Err(ReplayError::InvalidPosition { index, term });
    }
    Ok(())
}

/// A step of the recovery, after the snapshot.
pub(crate) enum Replayed {
    Committed(Committed),
    Solo(View),
}

fn to_usize(count: u64) -> usize {
    usize::try_from(count).unwrap_or(usize::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(index: u64, term: u64) -> Record {
        Record { kind: RecordKind::Entry, index, term, payload: Bytes::new() }
    }

    fn last(snapshot: (u64, u64), records: Vec<Record>) -> Result<u64, ReplayError> {
        let (index, term) = snapshot;
        let snapshot = Snapshot { index, term, state: Bytes::new(), content: None.into() };
        Recovery::new(Recovered { snapshot, records }).map(|(recovery, _)| recovery.last_index())
    }

    #[test]
    fn log_continues_from_the_snapshot() {
        let records = |from, to| (from..=to).map(|index| entry(index, 1)).collect::<Vec<_>>();
        assert_eq!(last((5, 1), records(1, 9)), Ok(9));
        assert_eq!(last((5, 1), records(6, 9)), Ok(9));
        assert_eq!(last((5, 1), records(1, 3)), Ok(5));
        last((5, 1), records(7, 9)).unwrap_err();
        let rewritten = [records(1, 9), vec![entry(7, 2)]].concat();
        assert_eq!(last((5, 1), rewritten), Ok(7));
    }

    #[test]
    fn log_without_all_committed_entries_is_refused() {
        let entries = || (1..=9).map(|index| entry(index, 1)).collect::<Vec<_>>();
        let committed = |index| Record {
            kind: RecordKind::HardState,
            payload: Bytes::from_static(&[0; 8]),
            ..entry(index, 1)
        };
        assert_eq!(last((5, 1), [entries(), vec![committed(9)]].concat()), Ok(9));
        // With a snapshot of another term, all entries after it are void.
        last((5, 0), [entries(), vec![committed(9)]].concat()).unwrap_err();
        last((5, 1), [entries(), vec![committed(10)]].concat()).unwrap_err();
        // None of these entries was known to be committed.
        assert_eq!(last((5, 2), [entries(), vec![committed(4)]].concat()), Ok(5));
    }

    #[test]
    fn too_large_index_or_term_is_refused() {
        for kind in [RecordKind::Entry, RecordKind::HardState, RecordKind::Alone] {
            last((0, 0), vec![Record { kind, ..entry(1, u64::MAX) }]).unwrap_err();
            last((0, 0), vec![Record { kind, ..entry(u64::MAX, 1) }]).unwrap_err();
        }
        last((u64::MAX, 1), vec![]).unwrap_err();
    }

    #[test]
    fn entries_that_a_received_snapshot_replaced_are_void() {
        let old = || (1..=9).map(|index| entry(index, 1)).collect::<Vec<_>>();
        assert_eq!(last((5, 2), old()), Ok(5), "the crash came before the record of the snapshot");
        let restored =
            Record { kind: RecordKind::Restored, index: 5, term: 2, payload: Bytes::new() };
        assert_eq!(last((5, 2), [old(), vec![restored, entry(6, 2)]].concat()), Ok(6));
        last((4, 1), vec![Record { kind: RecordKind::Restored, ..entry(5, 2) }]).unwrap_err();
    }
}
