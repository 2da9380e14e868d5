//! Changes of records that are on their way to the store.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::table::Tables;

/// Approximate memory of a changed record, besides its key and value.
const RECORD_BYTES: usize = 160;

/// A value with its version.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Versioned {
    /// Tells this value from the earlier ones of its key. It must be the same on all replicas: the
    /// index of a log entry, or 0.
    pub version: u64,
    /// The value, of less than 4 GiB.
    pub value: Bytes,
}

/// Changes of one table.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Changes {
    /// The records whose keys begin with one of these are deleted first.
    pub(crate) cleared: BTreeSet<Bytes>,
    pub(crate) records: BTreeMap<Bytes, Option<Versioned>>,
}

impl Changes {
    /// Sets a record.
    pub fn put(&mut self, key: impl Into<Bytes>, version: u64, value: impl Into<Bytes>) {
        self.records.insert(key.into(), Some(Versioned { version, value: value.into() }));
    }

    /// Deletes a record, if it exists.
    pub fn delete(&mut self, key: impl Into<Bytes>) {
        self.records.insert(key.into(), None);
    }

    /// Deletes all records whose keys begin with `prefix`.
    pub fn clear(&mut self, prefix: impl Into<Bytes>) {
        let prefix = prefix.into();
        let changed = self.records.range(prefix.clone()..).map(|(key, _)| key.clone());
        for key in changed.take_while(|key| key.starts_with(&prefix)).collect::<Vec<_>>() {
            self.records.remove(&key);
        }
        self.cleared.insert(prefix);
    }

    /// Adds changes that come after these.
    pub fn merge(&mut self, later: Self) {
        if self.records.is_empty() && self.cleared.is_empty() {
            *self = later;
            return;
        }
        later.cleared.into_iter().for_each(|prefix| self.clear(prefix));
        self.records.extend(later.records);
    }

    /// Returns the changed records in order; `None` for a deleted one.
    pub fn iter(&self) -> impl Iterator<Item = (&Bytes, Option<&Versioned>)> {
        self.records.iter().map(|(key, record)| (key, record.as_ref()))
    }
}

/// Changes of several tables, by their names.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NamedChanges(pub BTreeMap<String, Changes>);

impl NamedChanges {
    /// Returns the changes of that table.
    pub fn of(&mut self, table: &str) -> &mut Changes {
        self.0.entry(table.into()).or_default()
    }

    /// Adds changes that come after these.
    pub fn merge(&mut self, later: Self) {
        for (table, changes) in later.0 {
            self.0.entry(table).or_default().merge(changes);
        }
    }

    /// Encodes the changes for another process.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        postcard::to_stdvec(self).expect("encoding into memory can't fail")
    }

    /// Decodes the result of [`NamedChanges::encode`]; `None` for other bytes.
    #[must_use]
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        postcard::from_bytes(bytes).ok()
    }

    /// Returns the approximate memory of each changed record.
    pub fn sizes(&self) -> impl Iterator<Item = usize> {
        self.0.values().flat_map(Changes::iter).map(|(key, record)| {
            RECORD_BYTES + key.len() + record.map_or(0, |record| record.value.len())
        })
    }
}

/// Takes a store from its last head to a new one.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Checkpoint {
    /// The index of the last log entry that the new state includes.
    pub index: u64,
    /// The term of that entry.
    pub term: u64,
    /// The part of the state that is no record. Each checkpoint writes all of it.
    pub state: Bytes,
    /// All tables of the new state.
    pub tables: Tables,
    /// The changes of these tables.
    pub changes: NamedChanges,
}

impl Checkpoint {
    /// Returns one checkpoint that has the effect of this one and then the later one.
    #[must_use]
    pub fn then(mut self, later: Self) -> Self {
        // The later checkpoint may drop a table, or give it another name.
        let renamed = self.changes.0.into_iter().filter_map(|(name, changes)| {
            let table = self.tables.get(&name);
            if table == later.tables.get(&name) {
                return Some((name, changes));
            }
            let (name, _) = later.tables.iter().find(|(_, other)| Some(*other) == table)?;
            Some((name.clone(), changes))
        });
        self.changes = NamedChanges(renamed.collect());
        self.changes.merge(later.changes);
        Self { changes: self.changes, ..later }
    }
}
