//! Keeps the names of the objects that match a condition of `where`, from one page of a search to
//! the next.
//!
//! If a search can't look its rows up in the index of a condition, it lists all names that match the
//! condition. A client reads a long result with one request for each page. Without this cache, each
//! of these requests would list the names again.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use foldhash::HashSet;

/// The cache has at most this many conditions, because each write of a record checks all of them.
const CONDITIONS_MAX: usize = 16;

/// The memory that a name or a prefix takes besides its own bytes.
const OVERHEAD_BYTES: usize = 48;

/// A condition of `where`, as the keys that it selects.
#[derive(PartialEq, Eq)]
pub(super) struct Condition {
    pub(super) table: String,
    /// The prefix that all keys of the condition's index share.
    pub(super) index_prefix: Bytes,
    /// An entry matches if its key begins with one of these prefixes.
    pub(super) prefixes: Vec<Bytes>,
}

/// The objects that match a condition.
#[derive(Default)]
pub(super) struct Matches {
    pub(super) names: HashSet<Box<[u8]>>,
    /// The number of matching index entries. An object may have several.
    pub(super) key_count: usize,
}

pub(super) struct ConditionCache {
    /// The oldest entry comes first.
    entries: VecDeque<Entry>,
    bytes_max: usize,
}

struct Entry {
    condition: Condition,
    matches: Arc<Matches>,
    bytes: usize,
}

impl ConditionCache {
    pub(super) const fn new(bytes_max: usize) -> Self {
        Self { entries: VecDeque::new(), bytes_max }
    }

    pub(super) fn get(&self, condition: &Condition) -> Option<Arc<Matches>> {
        let entry = self.entries.iter().find(|entry| entry.condition == *condition)?;
        Some(Arc::clone(&entry.matches))
    }

    /// Adds a condition if it fits, and drops the oldest ones to make room.
    pub(super) fn add(&mut self, condition: Condition, matches: Arc<Matches>) {
        let names = matches.names.iter().map(|name| name.len());
        let prefixes = condition.prefixes.iter().map(Bytes::len);
        let bytes = names.chain(prefixes).map(|length| length + OVERHEAD_BYTES).sum();
        if bytes > self.bytes_max {
            return;
        }
        self.entries.push_back(Entry { condition, matches, bytes });
        while self.entries.len() > CONDITIONS_MAX || self.bytes() > self.bytes_max {
            self.entries.pop_front();
        }
    }

    /// Drops the conditions whose index contains this key. Call this for each changed record.
    pub(super) fn invalidate(&mut self, table: &str, key: &[u8]) {
        self.entries.retain(|Entry { condition, .. }| {
            !key.starts_with(&condition.index_prefix) || condition.table != table
        });
    }

    pub(super) fn clear(&mut self) {
        self.entries.clear();
    }

    pub(super) fn bytes(&self) -> usize {
        self.entries.iter().map(|entry| entry.bytes).sum()
    }
}
