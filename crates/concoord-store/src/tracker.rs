//! Finds the records in which the head differs from an earlier one.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::{Arc, Weak};

use bytes::Bytes;

use crate::backend::StoreError;
use crate::changes::Versioned;
use crate::reader::View;
use crate::store::{Head, Store, Summaries};
use crate::table::{Follower, Summary, TableState, Writes, is_staged};

/// If more than this many keys of a table have changed, the tracker forgets them, and treats the
/// whole table as new. This limits the tracker's memory.
const KEYS_MAX: usize = 2_000_000;

/// For a table that counts as new, the tracker remembers the written keys for this many of the
/// latest heads (checkpoints that it has seen). [`Tracker::continue_from`] uses these keys.
const RECENT_HEADS: usize = 4;

/// Knows what has changed since the last head that was [confirmed](Tracker::confirm). Before the first
/// one, all tables are new. It keeps no table from being deleted.
#[derive(Default)]
pub struct Tracker(BTreeMap<String, Tracked>);

struct Tracked {
    table: Weak<TableState>,
    follower: Follower,
    /// `None` for a new table.
    changed: Option<BTreeSet<Bytes>>,
    /// For a new table: its writes up to each of the last heads, with its summary at that head.
    recent: VecDeque<Writes>,
}

impl Tracked {
    fn add(&mut self, mut writes: Writes) {
        if let Some(changed) = &mut self.changed {
            changed.append(&mut writes.keys);
            self.changed.take_if(|changed| changed.len() > KEYS_MAX);
            return;
        }
        self.recent.push_back(writes);
        while self.recent.len() > RECENT_HEADS
            || self.recent.iter().map(|writes| writes.keys.len()).sum::<usize>() > KEYS_MAX
        {
            self.recent.pop_front();
        }
    }
}

impl Tracker {
    /// Returns the head without its staged tables. The other methods refer to it from now on.
    ///
    /// # Errors
    /// If the store can't be read.
    pub fn head(&mut self, store: &Store) -> Result<Option<Head>, StoreError> {
        let mut written = Vec::new();
        let mut head = store.head_and(|tables| {
            self.0.retain(|name, it| {
                tables.get(name).is_some_and(|table| Arc::as_ptr(&table.0) == it.table.as_ptr())
            });
            for (name, table) in tables.iter().filter(|(name, _)| !is_staged(name)) {
                let new = || Tracked {
                    table: Arc::downgrade(&table.0),
                    follower: table.follow(),
                    changed: None,
                    recent: VecDeque::new(),
                };
                let mut writes =
                    self.0.entry(name.clone()).or_insert_with(new).follower.take_writes();
                writes.summaries.push(table.summary());
                written.push(writes);
            }
        });
        for (tracked, writes) in self.0.values_mut().zip(written) {
            tracked.add(writes);
        }
        if let Ok(Some(head)) = &mut head {
            head.view.retain(|name| !is_staged(name));
        }
        head
    }

    /// Continues from a state of another store. If a new table has recently been equal to the one of that
    /// state, only its changes since then count. Returns whether that holds for any table with records.
    pub fn continue_from(&mut self, other: &Summaries) -> bool {
        let mut has_continued = false;
        for (name, tracked) in &mut self.0 {
            let Some(summary) = other.0.get(name) else { continue };
            let recent = &mut tracked.recent;
            let Some(at) = recent.iter().rposition(|it| it.summaries.contains(summary)) else {
                continue;
            };
            // These may include keys that were written just before. They do no harm.
            tracked.changed = Some(recent.drain(..).skip(at).flat_map(|it| it.keys).collect());
            has_continued |= summary.records > 0;
        }
        has_continued
    }

    /// Returns the names of the new tables. They replace earlier ones with these names.
    pub fn new_tables(&self) -> impl Iterator<Item = &String> {
        self.0.iter().filter(|(_, it)| it.changed.is_none()).map(|(name, _)| name)
    }

    /// Whether all tables are new, as they are after a restore.
    #[must_use]
    pub fn is_all_new(&self) -> bool {
        self.0.values().all(|it| it.changed.is_none())
    }

    /// Whether a table is new, or a record was written.
    #[must_use]
    pub fn has_changes(&self) -> bool {
        self.0.values().any(|it| it.changed.as_ref().is_none_or(|keys| !keys.is_empty()))
    }

    /// Calls `visit` with the table, the key and the record of each change. A deleted key has no
    /// record.
    ///
    /// # Errors
    /// If the view of the head can't be read, or `visit` fails.
    pub fn visit<E: From<StoreError>>(
        &self,
        view: &View,
        mut visit: impl FnMut(&str, Bytes, Option<Versioned>) -> Result<(), E>,
    ) -> Result<(), E> {
        for ((name, table), tracked) in view.tables.iter().zip(self.0.values()) {
            if let Some(keys) = &tracked.changed {
                for key in keys {
                    visit(name, key.clone(), view.reader.get(table, key)?)?;
                }
                continue;
            }
            let mut found = Summary::default();
            for read in view.reader.records(table, &[]) {
                let (key, record) = read?;
                found.add(&key, &record);
                visit(name, key, Some(Versioned { version: record.version, value: record.value }))?;
            }
            if view.summaries.get(name) != Some(&found) {
                return Err(StoreError::other_records(name).into());
            }
        }
        Ok(())
    }

    /// Makes all tables new.
    pub fn forget(&mut self) {
        for tracked in self.0.values_mut() {
            tracked.changed = None;
        }
    }

    /// Forgets the changes up to the head.
    pub fn confirm(&mut self) {
        for tracked in self.0.values_mut() {
            tracked.changed = Some(BTreeSet::new());
            tracked.recent.clear();
        }
    }
}
