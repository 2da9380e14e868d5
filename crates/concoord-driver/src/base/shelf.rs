//! Keeps the open items that are [put away](crate::runner::unused_items).

use bytes::Bytes;
use foldhash::HashMap;
use pyo3::prelude::*;

#[derive(Default)]
pub(crate) struct Shelf {
    /// By the keys of their records.
    items: HashMap<Bytes, Shelved>,
    /// These keys in the order of their numbers, also of the items that were taken out.
    order: Vec<Bytes>,
}

pub(crate) struct Shelved {
    pub(crate) pair: Py<PyAny>,
    /// How many items were put away before it.
    pub(crate) number: usize,
}

impl Shelf {
    pub(crate) const fn next_number(&self) -> usize {
        self.order.len()
    }

    /// The item must not be on the shelf.
    pub(crate) fn put(&mut self, key: Bytes, pair: Py<PyAny>) {
        self.items.insert(key.clone(), Shelved { pair, number: self.order.len() });
        self.order.push(key);
    }

    pub(crate) fn take(&mut self, key: &[u8]) -> Option<Shelved> {
        self.items.remove(key)
    }

    /// Returns keys in their order.
    pub(crate) fn keys_with(&self, prefix: &[u8]) -> Vec<Bytes> {
        let mut keys =
            Vec::from_iter(self.items.keys().filter(|it| it.starts_with(prefix)).cloned());
        keys.sort_unstable();
        keys
    }

    /// Takes the items from this number on.
    pub(crate) fn take_from(&mut self, number: usize) -> Vec<Shelved> {
        let later = self.order.split_off(number.min(self.order.len()));
        later.iter().filter_map(|key| self.items.remove(key)).collect()
    }
}
