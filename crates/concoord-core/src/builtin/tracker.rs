//! What has happened to the items of a container since it was saved.
//!
//! A container tells its [`Tracker`] of each item that it adds or removes. The key of an item is a
//! number and a detail: small data that belongs to the value. So the value needs no envelope, and
//! the store shares its bytes with the container.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::stored_value::StoredValue;
use crate::error::RestoreError;
pub(crate) use crate::object::INVALID_ITEMS;
use crate::object::{ItemChange, Items};

/// The unsaved changes of the items of a container, whose keys have details of the type `D`.
///
/// A new tracker records nothing, and its first save reports all items.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Tracker<D = ()>(Option<BTreeMap<(u64, D), Unsaved>>);

/// How an item differs from the saved one.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Unsaved {
    Added(Bytes),
    Replaced(Bytes),
    Removed,
}

impl<D> Default for Tracker<D> {
    fn default() -> Self {
        Self(None)
    }
}

impl<D: Ord + Serialize + DeserializeOwned> Tracker<D> {
    /// Passes the saved items to `each` in the order of their numbers, and returns their tracker.
    ///
    /// # Errors
    /// If a key is invalid, or if `each` fails.
    pub(crate) fn load(
        items: Items<'_>,
        mut each: impl FnMut((u64, D), Bytes) -> Result<(), RestoreError>,
    ) -> Result<Self, RestoreError> {
        for (key, value) in items {
            let (number, detail) = key.split_first_chunk().ok_or(INVALID_ITEMS)?;
            each((u64::from_be_bytes(*number), decode(detail)?), value)?;
        }
        Ok(Self(Some(BTreeMap::new())))
    }

    /// Records a new item. The container must not have had one with this key.
    pub(crate) fn add(&mut self, key: (u64, D), value: impl Into<Bytes>) {
        let Some(unsaved) = &mut self.0 else { return };
        match unsaved.entry(key) {
            Entry::Vacant(entry) => {
                entry.insert(Unsaved::Added(value.into()));
            }
            Entry::Occupied(mut entry) => {
                entry.insert(Unsaved::Replaced(value.into()));
            }
        }
    }

    /// Records the removal of an item that the container has had.
    pub(crate) fn remove(&mut self, key: (u64, D)) {
        let Some(unsaved) = &mut self.0 else { return };
        match unsaved.entry(key) {
            Entry::Occupied(entry) if matches!(entry.get(), Unsaved::Added(_)) => {
                entry.remove();
            }
            Entry::Occupied(mut entry) => {
                entry.insert(Unsaved::Removed);
            }
            Entry::Vacant(entry) => {
                entry.insert(Unsaved::Removed);
            }
        }
    }

    /// Records the removal of all items.
    pub(crate) fn clear(&mut self) {
        self.0 = None;
    }

    /// Whether the next save reports all items.
    pub(crate) const fn saves_all(&self) -> bool {
        self.0.is_none()
    }

    /// Reports the changes in the order of their numbers. `all` are the items of the container, in
    /// any order. They are read only if the tracker [saves all](Tracker::saves_all).
    pub(crate) fn save(
        &mut self,
        changes: &mut Vec<ItemChange>,
        all: impl Iterator<Item = ((u64, D), impl Into<Bytes>)>,
    ) {
        let Some(unsaved) = self.0.replace(BTreeMap::new()) else {
            let mut all: Vec<_> = all.collect();
            all.sort_unstable_by(|(one, _), (other, _)| one.cmp(other));
            changes.push(ItemChange::Clear);
            let put = |(key, value)| ItemChange::Put(item_key(&key), Into::into(value));
            changes.extend(all.into_iter().map(put));
            return;
        };
        changes.extend(unsaved.into_iter().map(|(key, change)| match change {
            Unsaved::Added(value) | Unsaved::Replaced(value) => {
                ItemChange::Put(item_key(&key), value)
            }
            Unsaved::Removed => ItemChange::Delete(item_key(&key)),
        }));
    }
}

/// Encodes the state of a container besides its items.
pub(crate) fn encode(state: &impl Serialize) -> Vec<u8> {
    postcard::to_vec(state).expect("encoding into memory can't fail")
}

/// Decodes what [`encode`] has returned.
///
/// # Errors
/// If the bytes are invalid.
pub(crate) fn decode<T: DeserializeOwned>(state: &[u8]) -> Result<T, RestoreError> {
    postcard::from_bytes(state).map_err(RestoreError::InvalidObject)
}

/// Takes the value of a saved item, without a copy.
///
/// # Errors
/// If the bytes are no value.
pub(crate) fn stored(value: Bytes) -> Result<StoredValue, RestoreError> {
    value.try_into().or(Err(INVALID_ITEMS))
}

fn item_key((number, detail): &(u64, impl Serialize)) -> Vec<u8> {
    encode(&(number.to_be_bytes(), detail))
}
