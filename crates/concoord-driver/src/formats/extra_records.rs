//! Lists the records that belong to an object besides its main record: its entries in indexes, and
//! the items of its `SortedDict`s (*mappings*). The list also has the number of the object's last
//! migration.
//!
//! The object's main record contains this list, so the names of the fields are a stored format and
//! must not change.

use std::collections::BTreeMap;

use concoord_store::KeyRange;
use pyo3::intern;
use pyo3::prelude::*;
use pyo3::types::PyDict;

/// The `SortedDict`s of one object. The key is the number by which the `SortedDict` instance in
/// Python refers to its data.
pub(crate) type Mappings = BTreeMap<u64, Mapping>;

#[derive(Clone, Default, FromPyObject)]
#[pyo3(from_item_all)]
pub(crate) struct ExtraRecords {
    /// For each index, by its name: the sort keys of the object's entries, sorted and concatenated.
    keys: BTreeMap<String, Vec<u8>>,
    mappings: Mappings,
    /// The number of the last migration that the object has had. The record omits a 0, so that a
    /// class without numbered migrations has the same records as in release 2.2.
    #[pyo3(default)]
    pub(crate) migration: u64,
}

impl ExtraRecords {
    /// Converts this list of an object's extra records to the dict that the object's record stores.
    /// Returns `None` if the list is empty.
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

    /// Call this when the object is copied to another table. That table has no index entries and no
    /// head records (which name the attribute of each `SortedDict`) for the object yet, so this
    /// forgets them.
    pub(crate) fn change_table(&mut self) {
        self.keys.clear();
        for mapping in self.mappings.values_mut() {
            mapping.head = None;
        }
    }
}

/// What an object's record says about one of its `SortedDict`s, so that this is known without
/// reading any item.
#[derive(Clone, Default, FromPyObject)]
#[pyo3(from_item_all)]
pub(crate) struct Mapping {
    /// Identifies the records of the items: their keys contain this id. Clearing the `SortedDict`
    /// gives it a new id.
    id: u64,
    length: u64,
    /// Bounds for the sort keys of the items: no item is below `first` or above `last`. With these
    /// bounds, appending an item needs no read of the store. And a scan from either end need not
    /// pass over the items that were just deleted there.
    first: Vec<u8>,
    last: Vec<u8>,
    /// The value of the *head record*, which names the attribute that holds this `SortedDict`;
    /// `None` if that record has not been written.
    head: Option<String>,
    /// The least key that `SortedDict.append` may still use. The record omits a 0, so that a mapping
    /// without appended items has the same record as in release 2.3.
    #[pyo3(default)]
    pub(crate) next_key: u64,
}

impl<'py> IntoPyObject<'py> for Mapping {
    type Target = PyDict;
    type Output = Bound<'py, PyDict>;
    type Error = PyErr;

    fn into_pyobject(self, py: Python<'py>) -> PyResult<Self::Output> {
        // The names must be interned: pickle writes a string only once if it is the same object, and
        // the bytes of records must equal those of earlier releases.
        let dict = PyDict::new(py);
        dict.set_item(intern!(py, "id"), self.id)?;
        dict.set_item(intern!(py, "length"), self.length)?;
        dict.set_item(intern!(py, "first"), self.first)?;
        dict.set_item(intern!(py, "last"), self.last)?;
        dict.set_item(intern!(py, "head"), self.head)?;
        if self.next_key > 0 {
            dict.set_item(intern!(py, "next_key"), self.next_key)?;
        }
        Ok(dict)
    }
}

impl Mapping {
    pub(crate) fn new(id: u64) -> Self {
        Self { id, ..Self::default() }
    }

    /// Describes a stored `SortedDict` of which only the id is known. The result claims to have
    /// items and a head record (which names its attribute), so that dropping it deletes both.
    pub(crate) fn of_head(id: u64) -> Self {
        Self { id, length: 1, head: Some(String::new()), ..Self::default() }
    }

    /// Describes a `SortedDict` that has `length` items and no head record (which would name its
    /// attribute). The result is only good for dropping those items.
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

    /// Notes that the items have been copied to records under a new id. No head record, which names
    /// the attribute of the `SortedDict`, exists for that id yet.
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

    /// Narrows a range of sort keys to the part between `first` and `last`, where items may be.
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

    /// Narrows `first` or `last` after a scan of the range `scanned`, whose first result was
    /// `found`. If the scan began at or outside of that bound, no item lies between the bound and
    /// `found`.
    pub(crate) fn tighten(&mut self, scanned: &KeyRange, found: &[u8]) {
        if scanned.is_reverse && *scanned.stop > *self.last {
            self.last = found.into();
        } else if !scanned.is_reverse && *scanned.start <= *self.first {
            self.first = found.into();
        }
    }
}
