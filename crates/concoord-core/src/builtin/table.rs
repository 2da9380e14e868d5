//! A dictionary in insertion order, whose entries may belong to sessions.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use concoord_protocol::call::SessionId;
use concoord_protocol::value::Exception;
use concoord_protocol::version::Version;
use serde::{Deserialize, Serialize};

use super::stored_value::{Key, StoredValue};
use crate::object::{BoundCall, Context};

/// A dictionary in insertion order, like a Python `dict`. An entry may belong to a session, and is
/// removed when the session ends.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "SavedTable<T>")]
pub(crate) struct Table<T> {
    entries: BTreeMap<StoredValue, Entry<T>>,
    /// The ids of the keys in insertion order, by the numbers of their entries.
    order: BTreeMap<u64, StoredValue>,
    /// The numbers of the entries that belong to sessions.
    owned: BTreeSet<(SessionId, u64)>,
    /// The number of the latest entry.
    inserted: u64,
    /// The keys that are not in normal form: the id of that form, and the number of the entry. It
    /// follows from the entries alone, in any version.
    #[serde(skip)]
    respelled: BTreeSet<(StoredValue, u64)>,
}

/// The fields of a [`Table`] that a snapshot contains.
#[derive(Deserialize)]
struct SavedTable<T> {
    entries: BTreeMap<StoredValue, Entry<T>>,
    order: BTreeMap<u64, StoredValue>,
    owned: BTreeSet<(SessionId, u64)>,
    inserted: u64,
}

impl<T> From<SavedTable<T>> for Table<T> {
    fn from(SavedTable { entries, order, owned, inserted }: SavedTable<T>) -> Self {
        let respelled = entries
            .iter()
            .filter_map(|(id, entry)| Some((entry.key(id).normal_id()?, entry.number)))
            .collect();
        Self { entries, order, owned, inserted, respelled }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Entry<T> {
    number: u64,
    /// The key as the caller passed it, if it differs from its id.
    original: Option<StoredValue>,
    owner: Option<SessionId>,
    item: T,
}

impl<T> Entry<T> {
    /// Returns the key as the caller passed it.
    fn key<'a>(&'a self, id: &'a StoredValue) -> &'a StoredValue {
        self.original.as_ref().unwrap_or(id)
    }
}

impl<T> Default for Table<T> {
    fn default() -> Self {
        Self {
            entries: BTreeMap::new(),
            order: BTreeMap::new(),
            owned: BTreeSet::new(),
            inserted: 0,
            respelled: BTreeSet::new(),
        }
    }
}

impl<T> Table<T> {
    pub(crate) fn len(&self) -> usize {
        self.entries.len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Returns the key as it is spelled here, for the other methods. From version 2 on, that may be
    /// another spelling. Version 1 may have stored several: then the exact one comes first, then
    /// the normal form, then the oldest.
    pub(crate) fn resolve(&self, key: Key, version: Version) -> Key {
        if version < Version::V2 || !key.id.may_vary() || self.entries.contains_key(&key.id) {
            return key;
        }
        let normal = key.original.normal_id().unwrap_or_else(|| key.id.clone());
        let found = self.entries.get_key_value(&normal).or_else(|| {
            let mut others = self.respelled.range((normal.clone(), 0)..=(normal.clone(), u64::MAX));
            self.entries.get_key_value(self.order.get(&others.next()?.1)?)
        });
        found.map_or(key, |(id, entry)| Key { id: id.clone(), original: entry.key(id).clone() })
    }

    /// Returns the first argument of a call as a [resolved](Table::resolve) key.
    ///
    /// # Errors
    /// As for [`Key::of`].
    pub(crate) fn key_of(&self, call: &BoundCall<'_>) -> Result<Key, Exception> {
        Ok(self.resolve(Key::of(call.required(0))?, call.version))
    }

    pub(crate) fn get(&self, key: &Key) -> Option<&T> {
        self.entries.get(&key.id).map(|entry| &entry.item)
    }

    pub(crate) fn get_mut(&mut self, key: &Key) -> Option<&mut T> {
        self.entries.get_mut(&key.id).map(|entry| &mut entry.item)
    }

    /// Returns the number of the entry with this key. It never changes and is never used again.
    pub(crate) fn number(&self, key: &Key) -> Option<u64> {
        self.entries.get(&key.id).map(|entry| entry.number)
    }

    /// Returns the keys and items in insertion order.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (&StoredValue, &T)> {
        self.numbered().map(|(_, key, item)| (key, item))
    }

    /// Returns the numbers, keys and items of all entries in insertion order.
    pub(crate) fn numbered(&self) -> impl Iterator<Item = (u64, &StoredValue, &T)> {
        self.after(0)
    }

    /// Returns the numbers, keys and items of the entries after this number in insertion order.
    pub(crate) fn after(&self, number: u64) -> impl Iterator<Item = (u64, &StoredValue, &T)> {
        let rest = (Bound::Excluded(number), Bound::Unbounded);
        self.order.range(rest).filter_map(|(number, id)| {
            let entry = self.entries.get(id)?;
            Some((*number, entry.key(id), &entry.item))
        })
    }

    pub(crate) fn keys(&self) -> impl Iterator<Item = &StoredValue> {
        self.iter().map(|(key, _)| key)
    }

    /// Sets the item of a key, and returns the old one. The entry now belongs to `owner`, or to no
    /// session. An existing key keeps its position and its original form, as in a `dict`.
    pub(crate) fn put(
        &mut self,
        key: Key,
        item: T,
        owner: Option<SessionId>,
        context: &mut Context<'_>,
    ) -> Option<T> {
        let Some(entry) = self.entries.get_mut(&key.id) else {
            self.inserted += 1;
            let number = self.inserted;
            self.respelled.extend(key.original.normal_id().map(|normal| (normal, number)));
            let original = (key.original != key.id).then_some(key.original);
            self.order.insert(number, key.id.clone());
            self.entries.insert(key.id, Entry { number, original, owner, item });
            self.add_owner(number, owner, context);
            return None;
        };
        let number = entry.number;
        let before = std::mem::replace(&mut entry.item, item);
        let former = std::mem::replace(&mut entry.owner, owner);
        // If the owner stays the same, it already holds the entry.
        if owner != former {
            self.add_owner(number, owner, context);
            self.remove_owner(number, former, context);
        }
        Some(before)
    }

    /// Removes a key and returns its item.
    pub(crate) fn remove(&mut self, key: &Key, context: &mut Context<'_>) -> Option<T> {
        let entry = self.entries.remove(&key.id)?;
        self.order.remove(&entry.number);
        self.forget_spelling(&key.id, &entry);
        self.remove_owner(entry.number, entry.owner, context);
        Some(entry.item)
    }

    /// Removes the entry with this number, and returns its key and item.
    pub(crate) fn remove_number(
        &mut self,
        number: u64,
        context: &mut Context<'_>,
    ) -> Option<(StoredValue, T)> {
        let (key, entry) = self.take(number)?;
        self.remove_owner(number, entry.owner, context);
        Some((key, entry.item))
    }

    /// Removes all entries.
    pub(crate) fn clear(&mut self, context: &mut Context<'_>) {
        for (owner, _) in std::mem::take(&mut self.owned) {
            context.free(owner);
        }
        self.entries.clear();
        self.order.clear();
        self.respelled.clear();
    }

    /// Removes and returns the entries of an ended session in insertion order.
    pub(crate) fn lost(&mut self, session: SessionId) -> Vec<(u64, StoredValue, T)> {
        let mut lost = Vec::new();
        while let Some(owned) = self.owned.range((session, 0)..=(session, u64::MAX)).next().copied()
        {
            self.owned.remove(&owned);
            let taken = self.take(owned.1);
            lost.extend(taken.map(|(key, entry)| (owned.1, key, entry.item)));
        }
        lost
    }

    fn take(&mut self, number: u64) -> Option<(StoredValue, Entry<T>)> {
        let id = self.order.remove(&number)?;
        let entry = self.entries.remove(&id)?;
        self.forget_spelling(&id, &entry);
        Some((entry.original.clone().unwrap_or(id), entry))
    }

    fn forget_spelling(&mut self, id: &StoredValue, entry: &Entry<T>) {
        if !self.respelled.is_empty()
            && let Some(normal) = entry.key(id).normal_id()
        {
            self.respelled.remove(&(normal, entry.number));
        }
    }

    fn add_owner(&mut self, number: u64, owner: Option<SessionId>, context: &mut Context<'_>) {
        if let Some(owner) = owner {
            self.owned.insert((owner, number));
            context.hold(owner);
        }
    }

    fn remove_owner(&mut self, number: u64, owner: Option<SessionId>, context: &mut Context<'_>) {
        if let Some(owner) = owner {
            self.owned.remove(&(owner, number));
            context.free(owner);
        }
    }
}
