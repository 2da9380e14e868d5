//! An estimate of the changes that pile up while no checkpoint completes.

use std::collections::BTreeMap;

use bytes::Bytes;
use concoord_store::Changes;

#[derive(Default)]
pub(super) struct Backlog {
    /// The last change of each record of the state machine. The store reuses the pages of earlier ones.
    records: BTreeMap<Bytes, Change>,
    record_bytes: usize,
    largest_record: usize,
    /// The size of the log entries of incomplete checkpoints. Only the worker knows some of their changes.
    entry_bytes: usize,
}

struct Change {
    /// The index of its checkpoint.
    index: u64,
    bytes: usize,
}

impl Backlog {
    /// The checkpoint at that index waits behind another one, with these changes.
    pub(super) fn add(&mut self, index: u64, changes: &Changes) {
        for ((key, _), bytes) in changes.iter().zip(changes.sizes()) {
            self.record_bytes += bytes;
            self.largest_record = self.largest_record.max(bytes);
            if let Some(earlier) = self.records.insert(key.clone(), Change { index, bytes }) {
                self.record_bytes -= earlier.bytes;
            }
        }
    }

    /// The checkpoint at that index stays incomplete. The entries since the previous one have so many bytes.
    pub(super) fn abandon(&mut self, index: u64, entry_bytes: usize) {
        self.forget_records(index);
        self.entry_bytes += entry_bytes;
    }

    /// The checkpoint at that index is complete, with the changes of all earlier ones.
    pub(super) fn complete(&mut self, index: u64) {
        self.forget_records(index);
        self.entry_bytes = 0;
    }

    fn forget_records(&mut self, last_index: u64) {
        self.records.retain(|_, change| change.index > last_index);
        let sizes = self.records.values().map(|change| change.bytes);
        self.record_bytes = sizes.clone().sum();
        self.largest_record = sizes.max().unwrap_or(0);
    }

    pub(super) const fn bytes(&self) -> usize {
        self.record_bytes + self.entry_bytes
    }

    pub(super) const fn largest_record(&self) -> usize {
        self.largest_record
    }
}
