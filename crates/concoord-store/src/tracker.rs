//! Finds the records in which the head differs from an earlier one.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};

use bytes::Bytes;

use crate::backend::StoreError;
use crate::changes::Versioned;
use crate::reader::View;
use crate::store::{Head, Store};
use crate::table::{Follower, Summary, TableState};

/// Beyond so many changed keys, a table counts as new. That limits the memory.
const KEYS_MAX: usize = 2_000_000;

/// Knows what has changed since the last head that was [confirmed](Tracker::confirm). Before the first
/// one, all tables are new. It keeps no table from being deleted.
#[derive(Default)]
pub struct Tracker(BTreeMap<String, Tracked>);

struct Tracked {
    table: Weak<TableState>,
    follower: Follower,
    /// `None` for a new table.
    changed: Option<BTreeSet<Bytes>>,
}

impl Tracker {
    /// Returns the head. The other methods refer to it from now on.
    ///
    /// # Errors
    /// If the store can't be read.
    pub fn head(&mut self, store: &Store) -> Result<Option<Head>, StoreError> {
        let mut written = Vec::new();
        let head = store.head_and(|tables| {
            self.0.retain(|name, it| {
                tables.get(name).is_some_and(|table| Arc::as_ptr(&table.0) == it.table.as_ptr())
            });
            for (name, table) in tables {
                let new = || Tracked {
                    table: Arc::downgrade(&table.0),
                    follower: table.follow(),
                    changed: None,
                };
                written.push(self.0.entry(name.clone()).or_insert_with(new).follower.take());
            }
        });
        for (tracked, mut written) in self.0.values_mut().zip(written) {
            if let Some(changed) = &mut tracked.changed {
                changed.append(&mut written);
            }
            tracked.changed.take_if(|changed| changed.len() > KEYS_MAX);
        }
        head
    }

    /// Returns the names of the new tables. They replace earlier ones with these names.
    pub fn new_tables(&self) -> impl Iterator<Item = &String> {
        self.0.iter().filter(|(_, it)| it.changed.is_none()).map(|(name, _)| name)
    }

    /// Whether a table is new, or a record was written.
    #[must_use]
    pub fn has_changes(&self) -> bool {
        self.0.values().any(|it| it.changed.as_ref().is_none_or(|keys| !keys.is_empty()))
    }

    /// Visits the table, the key and the record of each change. A deleted key has no record.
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

    /// Forgets the changes up to the head.
    pub fn confirm(&mut self) {
        for tracked in self.0.values_mut() {
            tracked.changed = Some(BTreeSet::new());
        }
    }
}
