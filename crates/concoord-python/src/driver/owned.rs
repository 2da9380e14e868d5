//! Which further records belong to an object. Its own record has this list.

use std::collections::BTreeMap;

use pyo3::prelude::*;

#[derive(Clone, Default, FromPyObject, IntoPyObject, IntoPyObjectRef)]
#[pyo3(from_item_all)]
pub(crate) struct Owned {
    /// Its sort key in each index that has it, by the name of the index.
    pub(crate) keys: BTreeMap<String, Vec<u8>>,
    /// Each `SortedDict`, by the number that the value in Python has.
    pub(crate) mappings: BTreeMap<u64, Mapping>,
}

impl Owned {
    pub(crate) fn is_empty(&self) -> bool {
        self.keys.is_empty() && self.mappings.is_empty()
    }
}

/// What is known of a `SortedDict` without reading its items.
#[derive(Clone, Default, FromPyObject, IntoPyObject, IntoPyObjectRef)]
#[pyo3(from_item_all)]
pub(crate) struct Mapping {
    /// The keys of its records contain this. It changes when the mapping is cleared.
    pub(crate) id: u64,
    pub(crate) length: u64,
    /// No item has a sort key outside of these two. So appending reads nothing, and taking items from one
    /// end does not pass over those that were just deleted.
    pub(crate) first: Vec<u8>,
    pub(crate) last: Vec<u8>,
    /// The value of its head, if that has a record.
    pub(crate) head: Option<String>,
}

impl Mapping {
    pub(crate) fn new(id: u64) -> Self {
        Self { id, ..Self::default() }
    }
}
