//! Changes of records that are on their way to the store.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Read};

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
    #[expect(clippy::missing_panics_doc, reason = "it can't panic")]
    pub fn of(&mut self, table: &str) -> &mut Changes {
        // `entry` would copy the name each time.
        if !self.0.contains_key(table) {
            self.0.insert(table.into(), Changes::default());
        }
        self.0.get_mut(table).expect("it was just added")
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
        postcard::to_vec(self).expect("encoding into memory can't fail")
    }

    /// Decodes the result of [`NamedChanges::encode`]; `None` for other bytes.
    #[must_use]
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        postcard::from_bytes(bytes).ok()
    }

    /// Decodes the result of [`NamedChanges::encode`] as it arrives. Unlike postcard, this copies no
    /// value, and needs no buffer for all of them.
    ///
    /// # Errors
    /// If the bytes end early, or are something else.
    pub fn read(from: &mut impl Read) -> io::Result<Self> {
        let mut all = Self::default();
        for _ in 0..read_number(from)? {
            let table = String::from_utf8(read_bytes(from)?).map_err(io::Error::other)?;
            let changes = all.0.entry(table).or_default();
            for _ in 0..read_number(from)? {
                changes.cleared.insert(read_bytes(from)?.into());
            }
            for _ in 0..read_number(from)? {
                let key = read_bytes(from)?;
                match read_number(from)? {
                    0 => changes.delete(key),
                    1 => changes.put(key, read_number(from)?, read_bytes(from)?),
                    _ => return Err(io::ErrorKind::InvalidData.into()),
                }
            }
        }
        Ok(all)
    }

    /// Returns the approximate memory of each changed record.
    pub fn sizes(&self) -> impl Iterator<Item = usize> {
        self.0.values().flat_map(Changes::iter).map(|(key, record)| {
            RECORD_BYTES + key.len() + record.map_or(0, |record| record.value.len())
        })
    }
}

/// Reads seven bits from each byte, the lowest first.
fn read_number(from: &mut impl Read) -> io::Result<u64> {
    let mut number = 0;
    for shift in (0..u64::BITS).step_by(7) {
        let mut byte = [0];
        from.read_exact(&mut byte)?;
        let byte = u8::from_le_bytes(byte);
        number |= u64::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Ok(number);
        }
    }
    Err(io::ErrorKind::InvalidData.into())
}

fn read_bytes(from: &mut impl Read) -> io::Result<Vec<u8>> {
    let length = u32::try_from(read_number(from)?).map_err(io::Error::other)?;
    // The system provides a page only when its bytes arrive.
    let mut bytes = Vec::new();
    bytes.try_reserve_exact(length as usize)?;
    if from.take(length.into()).read_to_end(&mut bytes)? < length as usize {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    Ok(bytes)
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changes_are_read_as_they_were_encoded_and_never_in_part() {
        let mut changes = NamedChanges::default();
        changes.of("empty");
        changes.of("shop.Cart").clear("prefix");
        changes.of("shop.Cart").delete("gone");
        changes.of("shop.Cart").put("", u64::MAX, vec![7; 300]);
        changes.of("shop.Café").put("key", 128, "");
        let encoded = changes.encode();
        assert_eq!(NamedChanges::read(&mut &*encoded).unwrap(), changes);
        for length in 0..encoded.len() {
            assert!(NamedChanges::read(&mut encoded.split_at(length).0).is_err());
        }
    }
}
