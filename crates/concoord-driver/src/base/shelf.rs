//! Holds the items of a `SortedDict` that a running method has fetched, but no longer refers to.
//! Savepoints don't copy the items on this *shelf*: see [`crate::runner::unused_items`].

use bytes::Bytes;
use foldhash::HashMap;
use pyo3::prelude::*;

#[derive(Default)]
pub(crate) struct Shelf {
    /// The fetched `SortedDict` items to which no method refers any more, by the keys of their
    /// records.
    items: HashMap<Bytes, Shelved>,
    /// The record keys of all items that were put on the shelf of unused items, in that order. A
    /// key stays here when its item is taken out.
    order: Vec<Bytes>,
}

pub(crate) struct Shelved {
    pub(crate) pair: Py<PyAny>,
    /// How many items were put on the shelf of unused items before this item.
    pub(crate) number: usize,
}

impl Shelf {
    pub(crate) const fn next_number(&self) -> usize {
        self.order.len()
    }

    /// Puts an item on the shelf of unused items, which savepoints don't copy. The shelf must not
    /// have an item with this key already.
    pub(crate) fn put(&mut self, key: Bytes, pair: Py<PyAny>) {
        self.items.insert(key.clone(), Shelved { pair, number: self.order.len() });
        self.order.push(key);
    }

    pub(crate) fn take(&mut self, key: &[u8]) -> Option<Shelved> {
        self.items.remove(key)
    }

    /// Returns the sorted keys of the unused items on the shelf whose keys begin with `prefix`.
    pub(crate) fn keys_with(&self, prefix: &[u8]) -> Vec<Bytes> {
        let mut keys =
            Vec::from_iter(self.items.keys().filter(|it| it.starts_with(prefix)).cloned());
        keys.sort_unstable();
        keys
    }

    /// Removes and returns the items whose [`Shelved::number`] is at least `number`.
    pub(crate) fn take_from(&mut self, number: usize) -> Vec<Shelved> {
        let later = self.order.split_off(number.min(self.order.len()));
        later.iter().filter_map(|key| self.items.remove(key)).collect()
    }
}
