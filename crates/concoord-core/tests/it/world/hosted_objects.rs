//! The objects of a simulated worker, as records and as a dump.
//!
//! All objects of all classes append to the same list, so one table has them all: a record for each
//! page of the list, and one for each name.

use std::collections::BTreeSet;
use std::io;

use bytes::Bytes;
use concoord_protocol::call::{ObjectName, Outcome};
use concoord_protocol::classes::ClassKind;
use concoord_protocol::message::{Listed, Query};
use concoord_protocol::value::Value;
use concoord_store::{KeyRange, Overlay, Source, Store, StoreError, Table, Tables, Versioned};

/// The name of the table.
pub(super) const TABLE: &str = "test.Objects";

/// Items of the list in one record.
const PAGE_ITEMS: usize = 16;

const PAGE: u8 = b'p';
const NAME: u8 = b'n';

/// The record of an object that no client reads, and whose method may not be deterministic.
pub(super) const NOISE: &[u8] = b"onoisy";

/// The class and the name of each object.
pub(super) type Names = BTreeSet<(String, String)>;

/// The table in the store of the replica.
pub(super) struct StoredTable {
    pub(super) store: Store,
    pub(super) table: Table,
}

impl Source for StoredTable {
    fn get(&mut self, _: &str, keys: &[Bytes]) -> io::Result<Vec<Option<Versioned>>> {
        let reader = self.store.reader().map_err(io::Error::other)?;
        keys.iter().map(|key| reader.get(&self.table, key).map_err(io::Error::other)).collect()
    }

    fn keys(&mut self, _: &str, range: &KeyRange, n: usize) -> io::Result<Vec<Bytes>> {
        let keys = self.store.reader().and_then(|it| it.keys_in(&self.table, range, n));
        keys.map_err(io::Error::other)
    }
}

/// Each change goes to the records at once. The list itself belongs to the node.
pub(super) struct HostedObjects {
    pub(super) records: Overlay<StoredTable>,
    pub(super) names: Names,
}

impl HostedObjects {
    /// Starts with that table, before anything is loaded from it.
    pub(super) fn new(store: Store, table: Table) -> Self {
        Self { records: Overlay::new(StoredTable { store, table }), names: Names::new() }
    }

    pub(super) fn tables(&mut self) -> Tables {
        [(TABLE.into(), self.records.source().table.clone())].into()
    }

    /// Reads the list and the names from the records.
    pub(super) fn read(&mut self) -> Result<(Vec<i64>, Names), StoreError> {
        let failed = |error: io::Error| error.downcast::<StoreError>().unwrap();
        let keys = self
            .records
            .keys(TABLE, &KeyRange::with_prefix(&[], &[]), usize::MAX)
            .map_err(failed)?;
        let (mut list, mut names) = (Vec::new(), Names::new());
        for (key, record) in keys.iter().zip(self.records.get(TABLE, &keys).map_err(failed)?) {
            if key[0] == PAGE {
                list.extend(postcard::from_bytes::<Vec<i64>>(&record.unwrap().value).unwrap());
            } else if key[0] == NAME {
                names.insert(postcard::from_bytes(&key[1..]).unwrap());
            }
        }
        Ok((list, names))
    }

    /// Sets the record of the last page of the list.
    pub(super) fn appended(&mut self, list: &[i64], version: u64) {
        let page = (list.len() - 1) / PAGE_ITEMS;
        let key = [&[PAGE][..], &page.to_be_bytes()].concat();
        let value = postcard::to_vec(&list[page * PAGE_ITEMS..]).unwrap().into();
        self.records.set(TABLE, key.into(), Some(Versioned { version, value }));
    }

    pub(super) fn set_noise(&mut self, noise: u64, version: u64) {
        let value = noise.to_le_bytes().to_vec().into();
        self.records.set(TABLE, NOISE.into(), Some(Versioned { version, value }));
    }

    /// Creates an object or deletes it. Returns whether it existed.
    pub(super) fn set_exists(&mut self, name: (String, String), exists: bool) -> bool {
        let key = postcard::serialize_with_flavor(&name, vec![NAME]).unwrap();
        let existed = if exists { !self.names.insert(name) } else { self.names.remove(&name) };
        if exists != existed {
            let record = exists.then(|| Versioned { version: 0, value: Bytes::new() });
            self.records.set(TABLE, key.into(), record);
        }
        existed
    }

    /// Moves the objects of a class to another one, or deletes them.
    pub(super) fn move_class(&mut self, old: &str, new: Option<&str>) {
        for name in self.names_of(old).map(String::from).collect::<Vec<_>>() {
            self.set_exists((old.into(), name.clone()), false);
            if let Some(new) = new {
                self.set_exists((new.into(), name), true);
            }
        }
    }

    fn names_of(&self, class: &str) -> impl Iterator<Item = &str> {
        self.names.iter().filter(move |(of, _)| of == class).map(|(_, name)| name.as_str())
    }

    /// Completes the result of an operation on that object.
    pub(super) fn answer(&self, object: &ObjectName, query: &Query) -> Outcome {
        let value = match query {
            Query::Describe(described, missing) | Query::Waits(described, missing, _) => {
                let exists = self.names.contains(&name_of(object));
                return if exists { described } else { missing }.clone();
            }
            Query::Schemas
            | Query::State(..)
            | Query::Held(_)
            | Query::FailedTimers(_)
            | Query::HasCascade => Value::None,
            Query::Classes(list) => {
                let mut list = list.clone();
                for class in list.classes.iter_mut().filter(|it| it.kind == ClassKind::Hosted) {
                    class.objects = self.names_of(&class.name).count() as u64;
                }
                list.to_value()
            }
            Query::Names(parts, count) => {
                let pair = |class: &str, name: &str| Value::Tuple(vec![class.into(), name.into()]);
                let pairs = parts.iter().flat_map(|part| match part {
                    Listed::Object(object) => vec![pair(&object.class, &object.name)],
                    Listed::Class(class, prefix, after) => {
                        let names = self
                            .names_of(class)
                            .filter(|it| it.starts_with(prefix) && Some(*it) > after.as_deref());
                        names.map(|name| pair(class, name)).collect()
                    }
                });
                Value::List(pairs.take(*count).collect())
            }
        };
        Outcome::Returned(value.encode().unwrap())
    }

    /// Returns the dump of version 1.
    pub(super) fn dump(&self, list: &[i64]) -> Bytes {
        postcard::to_vec(&(list, &self.names)).unwrap().into()
    }

    /// Takes the objects of a dump, and returns its list. The first checkpoint writes all of them.
    pub(super) fn restore(&mut self, dump: &[u8]) -> Vec<i64> {
        let (list, names): (Vec<i64>, Names) = postcard::from_bytes(dump).unwrap();
        for end in (1..=list.len()).filter(|end| end % PAGE_ITEMS == 0 || *end == list.len()) {
            self.appended(&list[..end], 0);
        }
        for name in names {
            self.set_exists(name, true);
        }
        list
    }
}

impl Default for HostedObjects {
    fn default() -> Self {
        Self::new(Store::in_memory(), Table::default())
    }
}

pub(super) fn name_of(object: &ObjectName) -> (String, String) {
    (object.class.clone(), object.name.clone())
}
