//! The log in memory. The library reads it as its [`Storage`]; it feeds peers that lag.

use std::collections::VecDeque;

use concoord_protocol::limits::{CHECKPOINT_LOG_BYTES_MAX, LOG_BYTES_MAX, LOG_HELD_BYTES_MAX};
use raft_rs::eraftpb::{ConfState, Entry, HardState, Snapshot};
use raft_rs::{Error, GetEntriesContext, RaftState, Storage, StorageError};

use super::disk_log::DiskLog;
use super::snapshot_offers::{Audience, SnapshotOffers};

/// The entries after `memory_start`, and the state that the library needs to start.
#[derive(Default)]
pub(super) struct MemoryLog {
    entries: VecDeque<Entry>,
    /// Index and term of the last deleted entry, or of the snapshot that the log starts after.
    memory_start: (u64, u64),
    bytes: usize,
    /// The deleted entries that peers can still get.
    pub(super) disk: DiskLog,
    pub(super) hard_state: HardState,
    pub(super) members: ConfState,
    /// The snapshots for peers that lag behind the log.
    pub(super) offers: SnapshotOffers,
    /// The index of the last checkpoint. The log after it is kept for peers that start from there.
    pub(super) checkpoint_index: Option<u64>,
    /// The index of the last snapshot for a peer, and the bytes of log to keep until that peer has
    /// caught up. A large snapshot takes long, and the log grows meanwhile.
    pub(super) catching_up: Option<(u64, usize)>,
}

impl MemoryLog {
    /// Creates an empty log that starts after the entry with this index and term.
    pub(super) fn after(index: u64, term: u64, members: ConfState) -> Self {
        let hard_state = HardState { term, commit: index, ..HardState::default() };
        Self { memory_start: (index, term), hard_state, members, ..Self::default() }
    }

    pub(super) fn append(&mut self, entries: &[Entry]) {
        let Some(first) = entries.first() else { return };
        // A new leader replaces uncommitted entries of the last one.
        self.truncate(first.index - 1);
        assert_eq!(first.index, self.last_index() + 1, "entries are appended without gaps");
        self.bytes += entries.iter().map(size).sum::<usize>();
        self.entries.extend(entries.iter().cloned());
    }

    /// Deletes the entries after `last`.
    pub(super) fn truncate(&mut self, last: u64) {
        while self.last_index() > last {
            let gone = self
                .entries
                .pop_back()
                .expect("deleted entries are committed, so no leader replaces them");
            self.bytes -= size(&gone);
        }
    }

    /// Replaces the log by a snapshot.
    pub(super) fn restore(&mut self, snapshot: &Snapshot) {
        let metadata = snapshot.get_metadata();
        self.entries.clear();
        self.bytes = 0;
        self.disk.clear();
        self.memory_start = (metadata.index, metadata.term);
        self.hard_state.commit = metadata.index;
        self.members = metadata.get_conf_state().clone();
        self.offers.withdraw(Audience::Replicas);
        self.offers.withdraw(Audience::Witnesses);
    }

    /// Once the log exceeds [`LOG_BYTES_MAX`], deletes the oldest applied entries until half of
    /// this size is left. It keeps
    /// - the entries after `needed`, for a peer that lags, up
    ///   to [`LOG_HELD_BYTES_MAX`] or the limit of `catching_up`,
    /// - the entries after the last checkpoint, up to [`CHECKPOINT_LOG_BYTES_MAX`]. Beyond it, only
    ///   a durable replica still has them, in its [`DiskLog`].
    pub(super) fn trim(&mut self, applied: u64, needed: Option<u64>) {
        if self.bytes <= LOG_BYTES_MAX {
            return;
        }
        let mut to = applied;
        let is_short = self.bytes <= LOG_HELD_BYTES_MAX;
        self.catching_up.take_if(|(index, _)| is_short && needed.is_none_or(|it| it > *index));
        if is_short || self.catching_up.is_some_and(|(_, bytes)| self.bytes <= bytes) {
            to = needed.map_or(to, |needed| needed.min(to));
        }
        if self.bytes <= CHECKPOINT_LOG_BYTES_MAX {
            to = self.checkpoint_index.map_or(to, |checkpoint| checkpoint.min(to));
        }
        // Delete more than necessary, so that this is not repeated with each new entry.
        while self.bytes > LOG_BYTES_MAX / 2 && self.memory_start.0 < to {
            let Some(gone) = self.entries.pop_front() else { return };
            self.bytes -= size(&gone);
            self.disk.keep_term(self.memory_start.0, self.memory_start.1);
            self.memory_start = (gone.index, gone.term);
        }
    }

    /// Returns the index that the log starts after, including the entries that are only on disk.
    pub(super) fn start(&self) -> u64 {
        self.disk.start().unwrap_or(self.memory_start.0)
    }

    /// Returns the index that the entries in memory start after.
    pub(super) const fn memory_start(&self) -> u64 {
        self.memory_start.0
    }

    pub(super) fn is_only_on_disk(&self, index: u64) -> bool {
        self.start() < index && index <= self.memory_start()
    }

    /// Returns the entries after `index`, the last one first.
    pub(super) fn tail(&self, index: u64) -> impl Iterator<Item = &Entry> {
        self.entries.iter().rev().take_while(move |entry| entry.index > index)
    }

    /// Returns that entry, if it is in memory.
    pub(super) fn entry(&self, index: u64) -> Option<&Entry> {
        self.entries.get(self.at(index)?)
    }

    pub(super) fn last_index(&self) -> u64 {
        self.entries.back().map_or(self.memory_start.0, |entry| entry.index)
    }

    fn at(&self, index: u64) -> Option<usize> {
        usize::try_from(index.checked_sub(self.memory_start.0 + 1)?).ok()
    }
}

fn size(entry: &Entry) -> usize {
    entry.data.len() + entry.context.len() + size_of::<Entry>()
}

/// Copies the first entries, up to that size.
fn first_entries<'a>(all: impl Iterator<Item = &'a Entry>, bytes_max: u64) -> Vec<Entry> {
    let mut bytes = 0;
    let mut entries = Vec::new();
    for entry in all {
        bytes += size(entry) as u64;
        // The library needs at least one entry, however large that is.
        if bytes > bytes_max && !entries.is_empty() {
            break;
        }
        entries.push(entry.clone());
    }
    entries
}

impl Storage for MemoryLog {
    fn initial_state(&self) -> raft_rs::Result<RaftState> {
        Ok(RaftState::new(self.hard_state.clone(), self.members.clone()))
    }

    fn entries(
        &self,
        low: u64,
        high: u64,
        bytes_max: impl Into<Option<u64>>,
        _: GetEntriesContext,
    ) -> raft_rs::Result<Vec<Entry>> {
        let bytes_max = bytes_max.into().unwrap_or(u64::MAX);
        // Only appends ask for entries this old, and an append may be empty.
        if self.is_only_on_disk(low) {
            let entries = self.disk.entries_from(low).iter();
            return Ok(first_entries(entries.take_while(|entry| entry.index < high), bytes_max));
        }
        let compacted = Error::Store(StorageError::Compacted);
        let (Some(from), Some(to)) = (self.at(low), self.at(high)) else { return Err(compacted) };
        Ok(first_entries(self.entries.range(from..to), bytes_max))
    }

    fn term(&self, index: u64) -> raft_rs::Result<u64> {
        if index == self.memory_start.0 {
            return Ok(self.memory_start.1);
        }
        let Some(at) = self.at(index) else {
            return self.disk.term(index).ok_or(Error::Store(StorageError::Compacted));
        };
        self.entries.get(at).map(|entry| entry.term).ok_or(Error::Store(StorageError::Unavailable))
    }

    fn first_index(&self) -> raft_rs::Result<u64> {
        Ok(self.start() + 1)
    }

    fn last_index(&self) -> raft_rs::Result<u64> {
        Ok(self.last_index())
    }

    fn snapshot(&self, index_min: u64, to: u64) -> raft_rs::Result<Snapshot> {
        let offered = self.offers.get(to, index_min.max(self.start()));
        offered.ok_or(Error::Store(StorageError::SnapshotTemporarilyUnavailable))
    }
}
