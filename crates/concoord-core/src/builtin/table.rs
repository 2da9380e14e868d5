//! A dictionary in insertion order, whose entries may belong to sessions.
//!
//! Keys that are not in normal form have an index, which is rebuilt on loading and used only if the
//! exact key is missing. Version 1 may have stored several spellings of one key. Each then finds
//! its own entry, and any other finds the normal one, or else the oldest. A second index does the
//! same for [equal keys](super::equal_keys) that versions before 6 have kept apart.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;
use std::ops::Bound;

use bytes::Bytes;
use concoord_protocol::call::SessionId;
use concoord_protocol::value::{Exception, Value};
use concoord_protocol::version::Version;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::equal_keys::common_id;
use super::key_forms::{KeyForms, StoredShapes, have_same_fields};
use super::stored_value::{Key, StoredValue};
use super::tracker::{self, Tracker};
use crate::error::RestoreError;
use crate::object::{
    BoundCall, Container, Context, ItemChange, Items, ListedItem, SavedItem, Warning,
};
use crate::old_versions::builtin as version1;

/// Maximum bytes of an id that is saved within the key of its entry.
const SHORT_ID_BYTES_MAX: usize = 256;

/// What a [`Table`] stores for a key.
pub(crate) trait TableItem: Sized {
    /// The few bytes of it that are not part of its value.
    type Detail: Clone + Debug + Ord + Serialize + DeserializeOwned;

    fn detail(&self) -> Self::Detail;

    /// Returns the value, without a copy.
    fn value(&self) -> Bytes;

    /// Creates the item that was saved.
    ///
    /// # Errors
    /// If the value is invalid.
    fn load(detail: Self::Detail, value: Bytes) -> Result<Self, RestoreError>;
}

/// A dictionary in insertion order, like a Python `dict`. An entry may belong to a session, and is
/// removed when the session ends.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "SavedTable<T>")]
pub(crate) struct Table<T: TableItem> {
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
    /// The keys whose common id is not their own id: the common id, and the number of the entry.
    #[serde(skip)]
    by_common_id: BTreeSet<(StoredValue, u64)>,
    /// This follows from the entries, too.
    #[serde(skip)]
    shapes: StoredShapes,
    #[serde(skip)]
    tracker: Tracker<Part<T::Detail>>,
}

/// What is saved under the number of an entry, in this order. Most entries have only the last part.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
enum Part<D> {
    /// The id of the key, unless it is short.
    LongId,
    /// The key as the caller passed it, if it differs from its id.
    Original,
    /// The value of the item.
    Value { short_id: Option<StoredValue>, owner: Option<SessionId>, detail: D },
}

/// The fields of a [`Table`] that a snapshot contains.
#[derive(Deserialize)]
struct SavedTable<T> {
    entries: BTreeMap<StoredValue, Entry<T>>,
    order: BTreeMap<u64, StoredValue>,
    owned: BTreeSet<(SessionId, u64)>,
    inserted: u64,
}

impl<T: TableItem> From<SavedTable<T>> for Table<T> {
    fn from(SavedTable { entries, order, owned, inserted }: SavedTable<T>) -> Self {
        let respelled = entries
            .iter()
            .filter_map(|(id, entry)| Some((entry.key(id).normal_id()?, entry.number)))
            .collect();
        let by_common_id =
            entries.iter().filter_map(|(id, entry)| Some((common_id(id)?, entry.number))).collect();
        let mut shapes = StoredShapes::default();
        entries.iter().for_each(|(id, entry)| shapes.add(entry.key(id)));
        let tracker = Tracker::default();
        Self { entries, order, owned, inserted, respelled, by_common_id, shapes, tracker }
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

/// What is needed to undo a change of a [`Table`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Before<T: TableItem>(Saved<T>);

#[derive(Clone, Debug, PartialEq, Eq)]
enum Saved<T: TableItem> {
    Entry { id: StoredValue, entry: Option<Entry<T>>, inserted: u64 },
    All(Box<Table<T>>),
}

impl<T: TableItem> Entry<T> {
    /// Returns the key as the caller passed it.
    fn key<'a>(&'a self, id: &'a StoredValue) -> &'a StoredValue {
        self.original.as_ref().unwrap_or(id)
    }

    /// Returns the key under which the value is saved.
    fn value_key(&self, id: &StoredValue) -> (u64, Part<T::Detail>) {
        let short_id = (id.size() <= SHORT_ID_BYTES_MAX).then(|| id.clone());
        (self.number, Part::Value { short_id, owner: self.owner, detail: self.item.detail() })
    }

    /// Returns the keys and values under which the entry is saved.
    fn parts(&self, id: &StoredValue) -> impl Iterator<Item = ((u64, Part<T::Detail>), Bytes)> {
        let long_id = (id.size() > SHORT_ID_BYTES_MAX).then_some(id);
        let long_id = long_id.map(|id| ((self.number, Part::LongId), id.into()));
        let original =
            self.original.as_ref().map(|key| ((self.number, Part::Original), key.into()));
        long_id.into_iter().chain(original).chain([(self.value_key(id), self.item.value())])
    }
}

impl<T: TableItem> Default for Table<T> {
    fn default() -> Self {
        Self {
            entries: BTreeMap::new(),
            order: BTreeMap::new(),
            owned: BTreeSet::new(),
            inserted: 0,
            respelled: BTreeSet::new(),
            by_common_id: BTreeSet::new(),
            shapes: StoredShapes::default(),
            tracker: Tracker::default(),
        }
    }
}

impl<T: TableItem> Table<T> {
    pub(crate) fn len(&self) -> usize {
        self.entries.len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Returns the key as it is stored here, for the other methods. From version 4 on, its id has no
    /// names of zones, and it may lack fields that its class has gained.
    pub(crate) fn resolve(&self, key: Key, version: Version) -> Key {
        if version < Version::V4 || !key.original.may_vary() {
            return self.respell(key, version);
        }
        let forms = KeyForms::of(&key);
        let present =
            if version < Version::V6 { forms.present() } else { forms.present_with_zones(&key) };
        let present = self.respell(present, version);
        if self.entries.contains_key(&present.id) {
            return present;
        }
        let stored = |earlier: Key| {
            let wanted = earlier.original.clone();
            let Key { id, .. } = self.respell(earlier, version);
            let original = self.entries.get(&id)?.key(&id).clone();
            have_same_fields(&original, &wanted).then_some(Key { id, original })
        };
        forms.earlier().find_map(stored).unwrap_or(present)
    }

    /// Returns the key as it is spelled here. From version 2 on, that may be another spelling. Version 1
    /// may have stored several: then the exact one comes first, then the normal form, then the oldest.
    fn respell(&self, key: Key, version: Version) -> Key {
        if version1::distinguishes_spellings(version)
            || !(key.id.may_vary() || (version >= Version::V6 && !self.by_common_id.is_empty()))
            || self.entries.contains_key(&key.id)
        {
            return key;
        }
        let normal = key.original.normal_id().unwrap_or_else(|| key.id.clone());
        let mut found = self.entry_in(&self.respelled, &normal);
        if found.is_none() && version >= Version::V6 {
            let common = common_id(&key.id).unwrap_or_else(|| key.id.clone());
            found = self.entry_in(&self.by_common_id, &common);
        }
        found.map_or(key, |(id, entry)| Key { id: id.clone(), original: entry.key(id).clone() })
    }

    /// Returns the entry with this id, or else the oldest one that an index lists under the id.
    fn entry_in(
        &self,
        index: &BTreeSet<(StoredValue, u64)>,
        id: &StoredValue,
    ) -> Option<(&StoredValue, &Entry<T>)> {
        self.entries.get_key_value(id).or_else(|| {
            let mut others = index.range((id.clone(), 0)..=(id.clone(), u64::MAX));
            self.entries.get_key_value(self.order.get(&others.next()?.1)?)
        })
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

    /// Changes the item of a key. Returns whether there is one.
    pub(crate) fn change(&mut self, key: &Key, change: impl FnOnce(&mut T)) -> bool {
        let Some(entry) = self.entries.get_mut(&key.id) else { return false };
        self.tracker.remove(entry.value_key(&key.id));
        change(&mut entry.item);
        self.tracker.add(entry.value_key(&key.id), entry.item.value());
        true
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

    /// Names a class of this key that had other fields, or another module, when some key was stored.
    pub(crate) fn changed_class(&self, key: &Key) -> Option<Warning> {
        KeyForms::of(key).changed_class(&self.shapes)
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
            let original = (key.original != key.id).then_some(key.original);
            self.insert(key.id, Entry { number, original, owner, item });
            self.add_owner(number, owner, context);
            return None;
        };
        let number = entry.number;
        self.tracker.remove(entry.value_key(&key.id));
        let before = std::mem::replace(&mut entry.item, item);
        let former = std::mem::replace(&mut entry.owner, owner);
        self.tracker.add(entry.value_key(&key.id), entry.item.value());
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
        self.forget(&key.id, &entry);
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
        self.by_common_id.clear();
        self.shapes = StoredShapes::default();
        self.tracker.clear();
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

    /// Returns what is needed to undo the next change of a key. `None` means all keys.
    pub(crate) fn before(&self, key: Option<&Key>) -> Before<T>
    where
        T: Clone,
    {
        let Some(Key { id, .. }) = key else { return Before(Saved::All(Box::new(self.clone()))) };
        let entry = self.entries.get(id).cloned();
        Before(Saved::Entry { id: id.clone(), entry, inserted: self.inserted })
    }

    /// Undoes the last change, without effects on sessions.
    pub(crate) fn undo(&mut self, Before(saved): Before<T>) {
        let (id, entry) = match saved {
            Saved::All(table) => return *self = *table,
            Saved::Entry { id, entry, inserted } => {
                self.inserted = inserted;
                (id, entry)
            }
        };
        if let Some(number) = self.entries.get(&id).map(|changed| changed.number)
            && let Some((_, Entry { owner: Some(owner), .. })) = self.take(number)
        {
            self.owned.remove(&(owner, number));
        }
        if let Some(entry) = entry {
            self.owned.extend(entry.owner.map(|owner| (owner, entry.number)));
            self.insert(id, entry);
        }
    }

    fn insert(&mut self, id: StoredValue, entry: Entry<T>) {
        self.respelled.extend(entry.key(&id).normal_id().map(|normal| (normal, entry.number)));
        self.by_common_id.extend(common_id(&id).map(|common| (common, entry.number)));
        self.shapes.add(entry.key(&id));
        self.order.insert(entry.number, id.clone());
        entry.parts(&id).for_each(|(part, value)| self.tracker.add(part, value));
        self.entries.insert(id, entry);
    }

    /// Reports the changed entries, and returns the rest of the state.
    pub(crate) fn save(&mut self, changes: &mut Vec<ItemChange>) -> Vec<u8> {
        self.tracker.save(changes, self.entries.iter().flat_map(|(id, entry)| entry.parts(id)));
        tracker::encode(&self.inserted)
    }

    /// Creates the table that was saved.
    ///
    /// # Errors
    /// If the state or an item is invalid.
    pub(crate) fn load(state: &[u8], items: Items<'_>) -> Result<Self, RestoreError> {
        let inserted = tracker::decode(state)?;
        let (mut entries, mut order, mut owned) =
            (BTreeMap::new(), BTreeMap::new(), BTreeSet::new());
        let (mut long_id, mut original) = (None, None);
        let tracker = Tracker::load(items, |(number, part), value| {
            match part {
                Part::LongId => long_id = Some(tracker::stored(value)?),
                Part::Original => original = Some(tracker::stored(value)?),
                Part::Value { short_id, owner, detail } => {
                    let id = long_id.take().xor(short_id).ok_or(tracker::INVALID_ITEMS)?;
                    let item = T::load(detail, value)?;
                    order.insert(number, id.clone());
                    owned.extend(owner.map(|owner| (owner, number)));
                    entries.insert(id, Entry { number, original: original.take(), owner, item });
                }
            }
            Ok(())
        })?;
        Ok(Self { tracker, ..SavedTable { entries, order, owned, inserted }.into() })
    }

    fn take(&mut self, number: u64) -> Option<(StoredValue, Entry<T>)> {
        let id = self.order.remove(&number)?;
        let entry = self.entries.remove(&id)?;
        self.forget(&id, &entry);
        Some((entry.original.clone().unwrap_or(id), entry))
    }

    /// Handles the removal of an entry: its saved parts, its shapes and its spelling go too.
    fn forget(&mut self, id: &StoredValue, entry: &Entry<T>) {
        entry.parts(id).for_each(|(part, _)| self.tracker.remove(part));
        self.shapes.remove(entry.key(id));
        if !self.respelled.is_empty()
            && let Some(normal) = entry.key(id).normal_id()
        {
            self.respelled.remove(&(normal, entry.number));
        }
        if let Some(common) = common_id(id) {
            self.by_common_id.remove(&(common, entry.number));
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

impl<T: TableItem> Container for Table<T> {
    fn size(&self) -> usize {
        self.len()
    }

    fn listed(&self, start: usize) -> Box<dyn Iterator<Item = ListedItem<'_>> + '_> {
        let before = self.order.keys().nth(start).map_or(u64::MAX, |number| number - 1);
        // A table without values is a set.
        Box::new(self.after(before).map(|(_, key, item)| match item.value() {
            value if value.is_empty() => ListedItem::Encoded(key.into()),
            value => ListedItem::Entry(key.into(), value),
        }))
    }

    fn find(&self, key: &Value) -> Option<Bytes> {
        self.get(&Key::of(key).ok()?).map(T::value)
    }

    fn saved(&self, records: &[(Bytes, Bytes)]) -> Result<SavedItem, RestoreError> {
        let one = Self::load(&tracker::encode(&0_u64), &mut records.iter().cloned())?;
        let (id, entry) = one.entries.first_key_value().ok_or(tracker::INVALID_ITEMS)?;
        let key = entry.key(id).value();
        let item = match Value::decode(&entry.item.value()) {
            Ok(value) => SavedItem { key: Some(key), ..SavedItem::of(value) },
            Err(_) => SavedItem::of(key),
        };
        Ok(SavedItem { session: entry.owner, timer: Some(entry.number), ..item })
    }
}
