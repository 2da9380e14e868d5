//! Lists the records that belong to an object besides its own: entries of indexes, and items. Also
//! has the number of its last migration.
//!
//! The object's own record contains this list, so the names of the fields are a stored format.

use std::collections::BTreeMap;

use concoord_store::KeyRange;
use pyo3::prelude::*;
use pyo3::types::PyDict;

/// Each `SortedDict` of an object, by the number that the value in Python has.
pub(crate) type Mappings = BTreeMap<u64, Mapping>;

#[derive(Clone, Default, FromPyObject)]
#[pyo3(from_item_all)]
pub(crate) struct ExtraRecords {
    /// The sort keys of the object's entries, in order and joined, by the name of their index.
    keys: BTreeMap<String, Vec<u8>>,
    mappings: Mappings,
    /// The record omits 0, so that of a class without numbered migrations is as in release 2.2.
    #[pyo3(default)]
    pub(crate) migration: u64,
}

impl ExtraRecords {
    /// Returns the dict for the record, unless there is nothing to list.
    pub(crate) fn into_dict(self, py: Python<'_>) -> PyResult<Option<Py<PyAny>>> {
        if self.keys.is_empty() && self.mappings.is_empty() && self.migration == 0 {
            return Ok(None);
        }
        let dict = PyDict::new(py);
        dict.set_item("keys", self.keys)?;
        dict.set_item("mappings", self.mappings)?;
        if self.migration > 0 {
            dict.set_item("migration", self.migration)?;
        }
        Ok(Some(dict.into_any().unbind()))
    }

    pub(crate) fn index_keys(&self, index: &str) -> &[u8] {
        self.keys.get(index).map_or(&[], Vec::as_slice)
    }

    pub(crate) fn set_index_keys(&mut self, index: &str, sort_keys: Vec<u8>) {
        if sort_keys.is_empty() {
            self.keys.remove(index);
        } else {
            self.keys.insert(index.into(), sort_keys);
        }
    }

    pub(crate) fn has_mappings(&self) -> bool {
        !self.mappings.is_empty()
    }

    pub(crate) fn mapping(&mut self, number: u64) -> Option<&mut Mapping> {
        self.mappings.get_mut(&number)
    }

    pub(crate) fn add_mapping(&mut self, number: u64, mapping: Mapping) {
        self.mappings.insert(number, mapping);
    }

    pub(crate) fn take_mappings(&mut self) -> Mappings {
        std::mem::take(&mut self.mappings)
    }

    pub(crate) fn set_mappings(&mut self, mappings: Mappings) {
        self.mappings = mappings;
    }

    /// Follows the object to another table, which has neither its entries nor its heads.
    pub(crate) fn change_table(&mut self) {
        self.keys.clear();
        for mapping in self.mappings.values_mut() {
            mapping.head = None;
        }
    }
}

/// What is known of a `SortedDict` without reading its items.
#[derive(Clone, Default, FromPyObject, IntoPyObject)]
#[pyo3(from_item_all)]
pub(crate) struct Mapping {
    /// The keys of its records contain this. It changes when the mapping is cleared.
    id: u64,
    length: u64,
    /// No item has a sort key outside of `first` and `last`. So appending reads nothing, and taking
    /// items from one end does not pass over those that were just deleted.
    first: Vec<u8>,
    last: Vec<u8>,
    /// The value of its head, if that has a record.
    head: Option<String>,
}

impl Mapping {
    pub(crate) fn new(id: u64) -> Self {
        Self { id, ..Self::default() }
    }

    /// Returns one of which only its head is known, to drop it.
    pub(crate) fn of_head(id: u64) -> Self {
        Self { id, length: 1, head: Some(String::new()), ..Self::default() }
    }

    /// Returns one that has items but no head, to drop it.
    pub(crate) fn without_head(id: u64, length: u64) -> Self {
        Self { id, length, ..Self::default() }
    }

    pub(crate) const fn id(&self) -> u64 {
        self.id
    }

    pub(crate) const fn length(&self) -> u64 {
        self.length
    }

    pub(crate) fn last(&self) -> &[u8] {
        &self.last
    }

    pub(crate) fn head(&self) -> Option<&str> {
        self.head.as_deref()
    }

    pub(crate) fn set_head(&mut self, attribute: String) {
        self.head = Some(attribute);
    }

    /// Follows the items to new records, which have no head yet.
    pub(crate) fn change_id(&mut self, id: u64) {
        self.id = id;
        self.head = None;
    }

    pub(crate) fn may_contain(&self, sort_key: &[u8]) -> bool {
        self.length > 0 && *sort_key <= *self.last
    }

    pub(crate) fn add_item(&mut self, sort_key: &[u8]) {
        self.length += 1;
        if *sort_key < *self.first {
            self.first = sort_key.into();
        }
        if *sort_key > *self.last {
            self.last = sort_key.into();
        }
    }

    pub(crate) const fn remove_item(&mut self) {
        self.length -= 1;
    }

    /// Returns the part of a range of sort keys that may have items.
    pub(crate) fn clamp(&self, range: &KeyRange) -> KeyRange {
        let end = [&self.last[..], &[0]].concat();
        let mut clamped = range.clone();
        if *range.start < *self.first {
            clamped.start = self.first.clone().into();
        }
        if *range.stop > *end {
            clamped.stop = end.into();
        }
        clamped
    }

    /// Moves a bound to the first item that a scan has found, if the scan began at that bound.
    pub(crate) fn tighten(&mut self, scanned: &KeyRange, found: &[u8]) {
        if scanned.is_reverse && *scanned.stop > *self.last {
            self.last = found.into();
        } else if !scanned.is_reverse && *scanned.start <= *self.first {
            self.first = found.into();
        }
    }
}
