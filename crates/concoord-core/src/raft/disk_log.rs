//! Lets a leader send log entries that are no longer in its memory, but still on its disk.
//!
//! # Problem
//!
//! A peer that lags needs a checkpoint and all entries after it. While an object can't be saved, no new
//! checkpoint completes, and the entries after the last checkpoint no longer fit into memory.
//!
//! # Steps
//!
//! 1. When the log in memory deletes an entry after the last checkpoint, [`DiskLog`] keeps its term.
//!    For the Raft library, the entry is still in the log.
//! 2. A peer that needs such an entry gets append messages without entries. The peer's answers show
//!    where its log ends, even after a lost message.
//! 3. Once the peer has confirmed all entries that were sent, [`Consensus::take_disk_read`] returns the
//!    index of its next entry. The server reads the log segment with that entry. So at most one segment
//!    is being sent to a peer at a time.
//! 4. [`Consensus::handle_disk_read`] keeps only the entries whose terms match the log, since a segment
//!    may also contain entries that a later leader has replaced. The entries stay in memory until the
//!    peer has them.
//!
//! A witness gets a snapshot instead of these entries, since a snapshot for a witness needs no
//! checkpoint.

use std::collections::{BTreeMap, BTreeSet};

use concoord_protocol::error::ExternalError;
use raft_rs::eraftpb::{Entry, Message, MessageType};
use raft_rs::{INVALID_INDEX, Progress, ProgressState, Storage};

use super::envelope::entry_of;
use super::{Audience, Consensus};
use crate::format::durable::{Record, RecordKind};

#[derive(Default)]
pub(super) struct DiskLog {
    /// The disk has all entries after this index; `None` if no entries may be read from the disk.
    kept_after: Option<u64>,
    /// Maps the first index of each term to that term. The entries on disk start after the first key,
    /// and end where those in memory start.
    terms: BTreeMap<u64, u64>,
    /// The entries that were read from the disk for peers. Each part is a list of consecutive entries.
    parts: Vec<Vec<Entry>>,
    reading: Reading,
    /// The peers that have got an empty append in this heartbeat interval.
    probed: BTreeSet<u64>,
}

#[derive(Clone, Copy, Default)]
enum Reading {
    #[default]
    Nothing,
    /// The server is reading the entries from this index on.
    From(u64),
    /// The last read of the disk has failed. The next read waits for this many ticks.
    Paused(usize),
}

impl DiskLog {
    /// Remembers the term of an entry that is deleted from memory, if the entry stays on disk.
    pub(super) fn keep_term(&mut self, index: u64, term: u64) {
        let is_kept = self.kept_after.is_some_and(|kept_after| kept_after <= index);
        if is_kept && self.term(index) != Some(term) {
            self.terms.insert(index, term);
        }
    }

    /// Records that the disk has all entries after `index`, and forgets the terms of earlier entries.
    /// The log in memory starts after `memory_start`.
    fn keep_after(&mut self, index: Option<u64>, memory_start: u64) {
        self.kept_after = index;
        let Some(index) = index.filter(|index| *index < memory_start) else { return self.clear() };
        if let Some(term) = self.term(index) {
            self.terms = self.terms.split_off(&index);
            self.terms.insert(index, term);
        }
    }

    pub(super) fn clear(&mut self) {
        self.terms.clear();
        self.parts.clear();
    }

    /// Returns the index after which the entries on disk start; `None` if all entries are in memory.
    pub(super) fn start(&self) -> Option<u64> {
        self.terms.keys().next().copied()
    }

    /// Returns the term at an index before the start of the log in memory, if it is known.
    pub(super) fn term(&self, index: u64) -> Option<u64> {
        self.terms.range(..=index).next_back().map(|(_, term)| *term)
    }

    /// Returns the consecutive entries from `index` on that were already read from the disk.
    pub(super) fn entries_from(&self, index: u64) -> &[Entry] {
        self.parts.iter().find_map(|part| part_from(part, index)).unwrap_or_default()
    }
}

/// Returns the entries of a part from that index on; `None` if the part lacks that entry.
fn part_from(part: &[Entry], index: u64) -> Option<&[Entry]> {
    let at = part.binary_search_by_key(&index, |entry| entry.index).ok()?;
    part.get(at..)
}

/// The error when a leader can't read an entry from its disk that a peer needs.
#[derive(Debug, thiserror::Error)]
#[error(
    "a member lacks entry {index}, which can't be read from the log on disk: {reason}. If that \
     lasts, move the leader's role with `concoord members lead`"
)]
pub(crate) struct UnreadableEntry {
    index: u64,
    reason: ExternalError,
}

impl Consensus {
    /// Records that the disk has all entries after `index`. With `None`, peers get only entries that
    /// are in memory.
    pub(crate) fn keep_on_disk_after(&mut self, index: Option<u64>) {
        let log = self.node.mut_store();
        log.disk.keep_after(index, log.memory_start());
    }

    /// Returns the index from which the server must read the log on disk, if a peer waits for that
    /// entry. Also frees the entries that were read earlier, once no peer needs them.
    pub(crate) fn take_disk_read(&mut self) -> Option<u64> {
        let disk = &self.node.store().disk;
        disk.start()?;
        let mut unconfirmed = Vec::new();
        let mut missing = None;
        for (_, peer) in self.peers_on_disk() {
            let index = peer.matched + 1;
            unconfirmed.push(index);
            if peer.recent_active && peer.next_idx == index && disk.entries_from(index).is_empty() {
                // Read the highest index first, so that a peer beyond a damaged segment still advances.
                missing = missing.max(Some(index));
            }
        }

        let disk = &mut self.node.mut_store().disk;
        disk.parts.retain(|part| unconfirmed.iter().any(|index| part_from(part, *index).is_some()));
        if !matches!(disk.reading, Reading::Nothing) {
            return None;
        }
        let index = missing?;
        disk.reading = Reading::From(index);
        Some(index)
    }

    /// Takes the records that the server has read from the log on disk, and sends their entries to the
    /// peers that wait for them.
    ///
    /// # Errors
    /// If the read has failed, or the records lack the requested entry. The read is repeated after a
    /// pause.
    pub(crate) fn handle_disk_read(
        &mut self,
        records: Result<Vec<Record>, ExternalError>,
    ) -> Result<(), UnreadableEntry> {
        let reading = std::mem::take(&mut self.node.mut_store().disk.reading);
        let Reading::From(index) = reading else { return Ok(()) };
        // A checkpoint or a snapshot may have replaced the entry meanwhile.
        if !self.node.store().is_only_on_disk(index) {
            return Ok(());
        }
        match records.and_then(|records| self.consecutive_entries(index, records)) {
            Ok(part) => self.node.mut_store().disk.parts.push(part),
            Err(reason) => {
                self.node.mut_store().disk.reading = Reading::Paused(self.timing.election);
                return Err(UnreadableEntry { index, reason });
            }
        }
        let peers: Vec<u64> = self.peers_on_disk().map(|(id, _)| id).collect();
        for id in peers {
            self.node.raft.send_append(id);
        }
        Ok(())
    }

    pub(super) fn tick_disk_log(&mut self) {
        let disk = &mut self.node.mut_store().disk;
        if let Reading::Paused(ticks) = disk.reading {
            disk.reading = ticks.checked_sub(1).map_or(Reading::Nothing, Reading::Paused);
        }
        if self.ticks.is_multiple_of(self.timing.heartbeat as u64) {
            disk.probed.clear();
        }
        if self.is_leader() {
            self.send_snapshots_to_witnesses();
        }
    }

    /// Requests or sends a snapshot for each witness whose next entry is only on disk.
    fn send_snapshots_to_witnesses(&mut self) {
        let log = self.node.store();
        let index_min = log.memory_start();
        let witnesses = self.node.raft.prs().iter().filter(|(id, peer)| {
            log.is_only_on_disk(peer.next_idx) && log.offers.audience(**id) == Audience::Witnesses
        });
        for id in Vec::from_iter(witnesses.map(|(id, _)| *id)) {
            self.set_snapshot_request(id, index_min);
            self.node.raft.send_append(id);
            // Withdraw the request at once. Otherwise, if the witness answered before the transfer has
            // ended, the Raft library would keep the request, and send another snapshot.
            self.set_snapshot_request(id, INVALID_INDEX);
        }
    }

    fn set_snapshot_request(&mut self, id: u64, index_min: u64) {
        if let Some(peer) = self.node.raft.mut_prs().get_mut(id) {
            peer.pending_request_snapshot = index_min;
        }
    }

    /// Whether to send this message. A peer whose next entry is only on disk gets at most one empty
    /// append in each heartbeat interval. The Raft library creates an empty append for each new entry,
    /// without any limit, and a peer whose own disk is stuck would keep all its answers to them in
    /// memory.
    pub(super) fn admit_probe(&mut self, message: &Message) -> bool {
        let log = self.node.mut_store();
        let is_probe = message.get_msg_type() == MessageType::MsgAppend
            && message.entries.is_empty()
            && log.is_only_on_disk(message.index + 1);
        !is_probe || log.disk.probed.insert(message.to)
    }

    /// Returns the consecutive entries from index `first` on that `records` contains. Skips records
    /// whose term does not match the log.
    fn consecutive_entries(
        &self,
        first: u64,
        records: Vec<Record>,
    ) -> Result<Vec<Entry>, ExternalError> {
        let log = self.node.store();
        let mut entries = Vec::new();
        for record in records {
            let index = first + entries.len() as u64;
            let is_entry = matches!(record.kind, RecordKind::Entry | RecordKind::Change);
            if is_entry && record.index == index && log.term(index) == Ok(record.term) {
                entries.push(entry_of(record).map_err(|error| error.to_string())?);
            }
        }
        if entries.is_empty() { Err("its segment lacks the entry".into()) } else { Ok(entries) }
    }

    /// At a leader, returns the replicas with objects whose first unconfirmed entry is only on disk.
    fn peers_on_disk(&self) -> impl Iterator<Item = (u64, &Progress)> {
        let peers = self.node.raft.prs().iter().map(|(id, peer)| (*id, peer));
        let log = self.node.store();
        peers.filter(move |(id, peer)| {
            self.is_leader()
                && peer.state != ProgressState::Snapshot
                && log.is_only_on_disk(peer.matched + 1)
                && log.offers.audience(*id) == Audience::Replicas
        })
    }
}
