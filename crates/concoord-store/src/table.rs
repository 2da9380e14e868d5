//! The handle of a table, and the summary of its records.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError, Weak};

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::backend::{Record, StoreError, TableId};

/// See [`Summary::large_bytes`].
pub const LARGE_VALUE_BYTES: usize = 896 << 10;

/// How the name of a [staged](is_staged) table begins.
const STAGED: &str = "staged ";

/// Tables by their names.
pub type Tables = BTreeMap<String, Table>;

/// Whether the table with that name is *staged*: it collects the records that are going to replace
/// another table. Unlike a draft, a staged table is part of the head, and so survives a crash. It is no
/// data of users yet, so backups and quotas ignore it.
#[must_use]
pub fn is_staged(name: &str) -> bool {
    name.starts_with(STAGED)
}

/// Returns the name of the staged table that is going to replace the table with that name.
#[must_use]
pub fn staged_name(name: &str) -> String {
    format!("{STAGED}{name}")
}

/// Returns the name of the table that the staged table with that name is going to replace.
#[must_use]
pub fn unstaged_name(name: &str) -> &str {
    name.strip_prefix(STAGED).unwrap_or(name)
}

/// A handle of a table. A new one stands for an empty table, and belongs to the first store that
/// writes to it.
#[derive(Clone, Default)]
pub struct Table(pub(crate) Arc<TableState>);

#[derive(Default)]
pub(crate) struct TableState {
    pub(crate) id: OnceLock<TableId>,
    pub(crate) summary: Mutex<Summary>,
    pub(crate) followers: Mutex<Vec<Weak<Mutex<Writes>>>>,
}

/// Collects the keys that the store writes or deletes in a table, as long as it exists.
pub struct Follower(Arc<Mutex<Writes>>);

/// What the store has written to a table within some time.
#[derive(Default)]
pub(crate) struct Writes {
    pub(crate) keys: BTreeSet<Bytes>,
    /// The summaries that the table has had after these writes.
    pub(crate) summaries: Vec<Summary>,
}

impl Follower {
    /// Returns the keys since the last call. Each is collected after its write has become visible.
    #[must_use]
    pub fn take(&self) -> BTreeSet<Bytes> {
        self.take_writes().keys
    }

    pub(crate) fn take_writes(&self) -> Writes {
        std::mem::take(&mut lock(&self.0))
    }
}

impl Table {
    /// Starts to collect the keys that are written.
    #[must_use]
    pub fn follow(&self) -> Follower {
        let writes = Arc::default();
        lock(&self.0.followers).push(Arc::downgrade(&writes));
        Follower(writes)
    }

    /// Passes keys to the followers.
    pub(crate) fn written<'a>(&self, keys: &(impl Iterator<Item = &'a Bytes> + Clone)) {
        let mut followers = lock(&self.0.followers);
        followers.retain(|follower| follower.strong_count() > 0);
        for follower in followers.iter().filter_map(Weak::upgrade) {
            let mut writes = lock(&follower);
            writes.keys.extend(keys.clone().cloned());
            let summary = self.summary();
            if writes.summaries.last() != Some(&summary) {
                writes.summaries.push(summary);
            }
        }
    }

    pub(crate) fn id(&self) -> Option<TableId> {
        self.0.id.get().copied()
    }

    /// Returns the summary after the last write.
    #[must_use]
    pub fn summary(&self) -> Summary {
        *lock(&self.0.summary)
    }
}

impl PartialEq for Table {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

impl Eq for Table {}

impl fmt::Debug for Table {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Table").field(&self.id()).finish()
    }
}

/// Sums over the records of a table.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Summary {
    /// Number of records.
    pub records: u64,
    /// Bytes of their keys and values.
    pub bytes: u64,
    /// Bytes of the values above 896 KiB. The worker may keep their objects in memory for good.
    pub large_bytes: u64,
    /// The sum of the hashes of their keys and versions. Replicas compare it. They can't compare
    /// values, since equal objects may have different encodings.
    pub digest: u64,
    /// The sum of their checksums.
    pub(crate) checksums: u64,
}

type Operation = fn(u64, u64) -> u64;

impl Summary {
    /// Returns the summary of a table that has only this record.
    #[must_use]
    pub fn of(key: &[u8], record: &Record) -> Self {
        let mut summary = Self::default();
        summary.add(key, record);
        summary
    }

    pub(crate) fn add(&mut self, key: &[u8], record: &Record) {
        self.combine(key, record, u64::saturating_add, u64::wrapping_add);
    }

    /// After a lost write, this may be a record that was never added. The scan finds that by the
    /// hashes. Until then the sizes must stay plausible, since quotas use them.
    pub(crate) fn subtract(&mut self, key: &[u8], record: &Record) {
        self.combine(key, record, u64::saturating_sub, u64::wrapping_sub);
    }

    fn combine(&mut self, key: &[u8], record: &Record, sizes: Operation, hashes: Operation) {
        self.records = sizes(self.records, 1);
        self.bytes = sizes(self.bytes, (key.len() + record.value.len()) as u64);
        if record.value.len() > LARGE_VALUE_BYTES {
            self.large_bytes = sizes(self.large_bytes, record.value.len() as u64);
        }
        self.digest = hashes(self.digest, xxh3_64_with_seed(key, record.version));
        self.checksums = hashes(self.checksums, record.checksum.into());
    }
}

impl Record {
    pub(crate) fn new(key: &[u8], version: u64, value: Bytes) -> Self {
        Self { version, checksum: checksum(key, version, &value), value }
    }

    pub(crate) fn check(&self, key: &[u8]) -> Result<(), StoreError> {
        if self.checksum == checksum(key, self.version, &self.value) {
            return Ok(());
        }
        Err(StoreError::Damaged(format!("the record {:.80} has changed", key.escape_ascii())))
    }
}

fn checksum(key: &[u8], version: u64, value: &[u8]) -> u32 {
    let numbers = [key.len() as u64, version].map(u64::to_le_bytes);
    [numbers.as_flattened(), key, value].into_iter().fold(0, crc32c::crc32c_append)
}

/// Locks a mutex. A panic of another thread ends the replica, so poisoning says nothing new.
pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn record_that_was_never_added_spoils_only_the_hashes() {
        let mut summary = Summary::default();
        summary.subtract(b"key", &Record::new(b"key", 1, vec![0; 1 << 20].into()));
        assert_eq!((summary.records, summary.bytes, summary.large_bytes), (0, 0, 0));
        assert_ne!(summary, Summary::default());
    }
}
