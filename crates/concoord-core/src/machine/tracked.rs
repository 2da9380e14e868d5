//! A map that knows which of its entries the next checkpoint must write.

use std::collections::BTreeMap;
use std::ops::{Deref, RangeBounds};

use serde::{Deserialize, Serialize};

/// An ordered map that tracks its changes. It is encoded and compared like a `BTreeMap`.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(transparent)]
pub(crate) struct Tracked<K: Ord, V> {
    entries: BTreeMap<K, V>,
    /// The changed keys, each with whether the store has it. `None` until the first checkpoint, which
    /// writes all entries.
    #[serde(skip, default = "Option::default")]
    changed: Option<BTreeMap<K, bool>>,
    /// A key in `changed`. A call touches its session and its object several times in a row.
    #[serde(skip, default = "Option::default")]
    latest: Option<K>,
}

impl<K: Ord + Clone, V> Tracked<K, V> {
    /// Returns a map with entries that the store has.
    pub(super) fn stored(entries: BTreeMap<K, V>) -> Self {
        Self { entries, changed: Some(BTreeMap::new()), latest: None }
    }

    fn mark(&mut self, key: &K, existed: bool) {
        if let Some(changed) = &mut self.changed
            && !changed.contains_key(key)
        {
            changed.insert(key.clone(), existed);
        }
    }

    fn mark_removed(&mut self, key: &K) {
        self.latest = None;
        // An entry that comes and goes between two checkpoints costs the store nothing.
        if let Some(changed) = &mut self.changed
            && changed.remove(key) != Some(false)
        {
            changed.insert(key.clone(), true);
        }
    }

    pub(super) fn insert(&mut self, key: K, value: V) -> Option<V> {
        let old = self.entries.insert(key.clone(), value);
        self.mark(&key, old.is_some());
        old
    }

    pub(super) fn remove(&mut self, key: &K) -> Option<V> {
        self.entries.remove(key).inspect(|_| self.mark_removed(key))
    }

    pub(super) fn get_mut(&mut self, key: &K) -> Option<&mut V> {
        let value = self.entries.get_mut(key)?;
        if let Some(changed) = self.changed.as_mut().filter(|_| self.latest.as_ref() != Some(key)) {
            changed.entry(key.clone()).or_insert(true);
            self.latest = Some(key.clone());
        }
        Some(value)
    }

    pub(super) fn get_or_insert_with(&mut self, key: K, new: impl FnOnce() -> V) -> &mut V {
        let mut existed = true;
        let value = self.entries.entry(key.clone()).or_insert_with(|| {
            existed = false;
            new()
        });
        if let Some(changed) = self.changed.as_mut().filter(|_| self.latest.as_ref() != Some(&key))
        {
            changed.entry(key.clone()).or_insert(existed);
            self.latest = Some(key);
        }
        value
    }

    /// Removes the entries in a range whose keys are `wanted`, and returns them.
    pub(super) fn extract(
        &mut self,
        range: impl RangeBounds<K>,
        wanted: impl Fn(&K) -> bool,
    ) -> Vec<(K, V)> {
        let removed: Vec<_> = self.entries.extract_if(range, |key, _| wanted(key)).collect();
        removed.iter().for_each(|(key, _)| self.mark_removed(key));
        removed
    }

    /// Visits each key that has changed since the last call, with its value if it has one.
    pub(super) fn take_changes(&mut self, mut visit: impl FnMut(&K, Option<&mut V>)) {
        self.latest = None;
        match self.changed.replace(BTreeMap::new()) {
            Some(changed) => changed.keys().for_each(|key| visit(key, self.entries.get_mut(key))),
            None => self.entries.iter_mut().for_each(|(key, value)| visit(key, Some(value))),
        }
    }
}

impl<K: Ord, V> Default for Tracked<K, V> {
    fn default() -> Self {
        BTreeMap::new().into()
    }
}

impl<K: Ord, V> From<BTreeMap<K, V>> for Tracked<K, V> {
    fn from(entries: BTreeMap<K, V>) -> Self {
        Self { entries, changed: None, latest: None }
    }
}

impl<K: Ord, V> Deref for Tracked<K, V> {
    type Target = BTreeMap<K, V>;

    fn deref(&self) -> &Self::Target {
        &self.entries
    }
}

impl<K: Ord, V: PartialEq> PartialEq for Tracked<K, V> {
    fn eq(&self, other: &Self) -> bool {
        self.entries == other.entries
    }
}

impl<K: Ord, V: Eq> Eq for Tracked<K, V> {}
