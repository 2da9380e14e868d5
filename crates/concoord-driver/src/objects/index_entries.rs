//! Updates the entries of a class's indexes when its objects change.
//!
//! Each object stores the sort keys of its present entries. So the old entries can always be found
//! and deleted, however the object's attributes have changed since.

use bytes::Bytes;
use pyo3::IntoPyObjectExt;
use pyo3::prelude::*;
use pyo3::types::PyTuple;

use super::pairs::{self, Pair};
use super::table::Objects;
use super::{key_kinds, keys, references};
use crate::base::classes::{Class, Index, Key};
use crate::base::object::Object;
use crate::formats::sort_key;
use crate::python::errors::{DuplicateError, exception, exit_if_out_of_memory};
use crate::python::host::Any;

/// Something that [`update`] has found about a new index entry. The caller of `update` decides
/// whether it is an error.
pub(crate) enum Finding {
    /// Another object has the same key in a unique index. The value has the record keys of such
    /// entries without the object's name, in order: one for each spelling of the key.
    TakenKey(Vec<Bytes>),
    /// The object now refers through an index with `references=` to this object (its parent), to
    /// which it did not refer before.
    NewParent(Key),
}

/// Updates the index entries of an object to match its attributes. Calls `judge` for each duplicate
/// key and each new parent, and stops if `judge` returns an error.
pub(crate) fn update(
    py: Python<'_>,
    objects: &Objects,
    object: &Object,
    mut judge: impl FnMut(&Index, Finding) -> PyResult<()>,
) -> PyResult<()> {
    let Some(instance) = object.instance(py) else { return Ok(()) };
    let class = &object.key.class;
    for index in &class.indexes {
        let Some(change) = Change::to(object, index, Entry::all_of(index, &instance)?) else {
            continue;
        };
        for new in change.added() {
            if let Some(common) = taken_key(objects, &object.key, index, new) {
                if has_only_moved(objects, &change, new) {
                    index.python.warn_of_shared_key(py)?;
                } else {
                    let mut prefixes = all_spellings(objects, index, new).unwrap_or_default();
                    prefixes.push(common);
                    prefixes.sort();
                    prefixes.dedup();
                    judge(index, Finding::TakenKey(prefixes))?;
                }
            }
            if index.reference.is_some()
                && !change.had_first_value(new)
                && let Some(parent) = references::parent(objects, index, &new.values)?
            {
                judge(index, Finding::NewParent(parent))?;
            }
        }
        change.delete_old(objects);
        for new in change.added() {
            if !change.old.iter().any(|old| sort_key::has_kinds_of(old, &new.sort_key)) {
                check_kind(objects, class, index, new)?;
            }
        }
        change.add_new(objects)?;
    }
    Ok(())
}

/// Updates the index entries of an object without checking any constraint. A duplicate key is
/// stored. An invalid key gives no entries in its index, and a warning in the log.
pub(crate) fn update_unchecked(py: Python<'_>, objects: &Objects, object: &Object) -> PyResult<()> {
    let Some(instance) = object.instance(py) else { return Ok(()) };
    for index in &object.key.class.indexes {
        let entries = match Entry::all_of(index, &instance) {
            Ok(entries) => entries,
            Err(error) => {
                exit_if_out_of_memory(py, &error);
                let described = object.key.described(py);
                let text = format!("{described} stays out of an index: {}", error.value(py));
                objects.host().warn(py, &text)?;
                Vec::new()
            }
        };
        if let Some(change) = Change::to(object, index, entries) {
            change.delete_old(objects);
            change.add_new(objects)?;
        }
    }
    Ok(())
}

/// Whether `copy`, which was loaded from the object's pickle, needs the same index entries as the
/// object has now. Always true before cluster version 4, which does not update the entries for such
/// a copy.
pub(crate) fn agree(objects: &Objects, object: &Object, copy: &Any<'_>) -> bool {
    let mut indexes = object.key.class.indexes.iter();
    !objects.rules().indexes_copies
        || indexes.all(|index| Change::to(object, index, Entry::valid(index, copy)).is_none())
}

/// Updates the index entries of an object to match `copy`, which was loaded from a pickle and
/// replaces the instance. Loading may have changed the keys, but there is no call that could be
/// refused for that. So an invalid key gives no entries, and a duplicate key is stored with a
/// warning.
pub(crate) fn follow_copy(objects: &Objects, object: &Object, copy: &Any<'_>) -> PyResult<()> {
    let py = copy.py();
    let key = &object.key;
    if !objects.rules().indexes_copies {
        return Ok(());
    }
    for index in &key.class.indexes {
        let Some(change) = Change::to(object, index, Entry::valid(index, copy)) else { continue };
        if change.added().any(|new| taken_key(objects, key, index, new).is_some()) {
            let text = format!(
                "{} is loaded with a key that another object has in the unique index {}: store \
                 the attributes of that index unchanged",
                key.described(py),
                index.python.0
            );
            objects.host().warn(py, &text)?;
        }
        change.delete_old(objects);
        change.add_new(objects)?;
    }
    Ok(())
}

/// Checks that `instance` could replace the object without a duplicate key in a unique index. If
/// not, fails with a `DuplicateError` whose attribute `owners` names the objects that have those
/// keys.
pub(crate) fn check_free(objects: &Objects, object: &Object, instance: &Any<'_>) -> PyResult<()> {
    let py = instance.py();
    let class = &object.key.class;
    let mut first_taken = None;
    let mut owners = Vec::new();
    for index in &class.indexes {
        let Some(change) = Change::to(object, index, Entry::all_of(index, instance)?) else {
            continue;
        };
        for new in change.added() {
            if let Some(common) = taken_key(objects, &object.key, index, new)
                && !has_only_moved(objects, &change, new)
            {
                first_taken.get_or_insert(index);
                owners.extend(names(objects, class, &common, 1));
            }
        }
    }
    let Some(index) = first_taken else { return Ok(()) };
    let error = duplicate(py, index)?;
    error.value(py).setattr("owners", owners)?;
    Err(error)
}

/// Returns the `DuplicateError` for a key that another object already has in the unique `index`.
pub(crate) fn duplicate(py: Python<'_>, index: &Index) -> PyResult<PyErr> {
    let error =
        DuplicateError::new_err(format!("another object has this key in {}", index.python.0));
    error.value(py).setattr("index", &index.name)?;
    Ok(error)
}

/// Deletes the entries of an object from all indexes of its class.
pub(crate) fn delete(objects: &Objects, object: &Object) {
    for index in &object.key.class.indexes {
        if let Some(change) = Change::to(object, index, Vec::new()) {
            change.delete_old(objects);
        }
    }
}

/// Returns the names of the first `count` objects that have one key in an index. `common` is the
/// record key of their entries, without the object's name at its end.
pub(crate) fn names(objects: &Objects, class: &Class, common: &[u8], count: usize) -> Vec<String> {
    let found = objects.records().keys(&class.name, common, b"", count);
    found.iter().map(|key| String::from_utf8_lossy(&key.slice(common.len()..)).into()).collect()
}

/// One entry of an object in an index: the values of the indexed attributes, and their encoding.
struct Entry<'py> {
    values: Bound<'py, PyTuple>,
    sort_key: Vec<u8>,
}

impl<'py> Entry<'py> {
    /// Returns the entries that an instance needs in an index, sorted by key. If several have equal
    /// keys, only the first is kept.
    fn all_of(index: &Index, instance: &Any<'py>) -> PyResult<Vec<Self>> {
        let mut entries = Vec::new();
        for values in index.python.read(instance.py(), instance)? {
            entries.push(Self { sort_key: sort_key_in(index, &values)?, values });
        }
        entries.sort_by(|one, other| one.sort_key.cmp(&other.sort_key));
        entries.dedup_by(|one, other| one.sort_key == other.sort_key);
        Ok(entries)
    }

    /// As [`Entry::all_of`], but returns an empty list instead of an error if any key is invalid.
    fn valid(index: &Index, instance: &Any<'py>) -> Vec<Self> {
        let entries = Self::all_of(index, instance);
        entries.inspect_err(|error| exit_if_out_of_memory(instance.py(), error)).unwrap_or_default()
    }
}

/// The entries that an object has in one index (`old`), and the entries that it needs there
/// (`new`). Both lists are sorted.
struct Change<'a, 'py> {
    object: &'a Object,
    index: &'a Index,
    old: Vec<Vec<u8>>,
    new: Vec<Entry<'py>>,
}

impl<'a, 'py> Change<'a, 'py> {
    /// Compares the object's present entries in `index` with `new`. Returns `None` if they are the
    /// same.
    fn to(object: &'a Object, index: &'a Index, new: Vec<Entry<'py>>) -> Option<Self> {
        let joined = joined_keys(&new);
        let name = &index.name;
        let old = object.with_extra_records(|extra| {
            let listed = extra.index_keys(name);
            if listed == joined { None } else { Some(listed.to_vec()) }
        })?;
        let old = sort_key::chunks(&old, index.attribute_count).map(<[u8]>::to_vec).collect();
        Some(Self { object, index, old, new })
    }

    fn added(&self) -> impl Iterator<Item = &Entry<'py>> {
        self.new.iter().filter(|new| self.old.binary_search(&new.sort_key).is_err())
    }

    fn had_first_value(&self, entry: &Entry<'_>) -> bool {
        let first = sort_key::chunks(&entry.sort_key, 1).next().unwrap_or_default();
        let next = self.old.partition_point(|old| **old < *first);
        self.old.get(next).is_some_and(|old| old.starts_with(first))
    }

    fn record_key(&self, sort_key: &[u8]) -> Bytes {
        keys::index_entry(&self.index.name, sort_key, &self.object.key.name)
    }

    fn delete_old(&self, objects: &Objects) {
        let mut kept = Vec::new();
        for old in &self.old {
            if self.new.binary_search_by(|new| new.sort_key.cmp(old)).is_ok() {
                kept.extend_from_slice(old);
            } else {
                objects.delete_record(&self.object.key.class, self.record_key(old));
            }
        }
        self.set_listed(kept);
    }

    fn add_new(&self, objects: &Objects) -> PyResult<()> {
        let owner = &self.object.key;
        // Pickle all entries before writing any, so that an error leaves no entry half added.
        let mut records = Vec::new();
        for Entry { values, sort_key } in self.added() {
            let pair = (&*owner.name, values).into_bound_py_any(values.py())?;
            records.push((self.record_key(sort_key), Pair::new(objects, &pair)?.dump(owner)?));
        }
        for (key, record) in records {
            objects.add_record(&owner.class, key, 0, record);
        }
        self.set_listed(joined_keys(&self.new));
        Ok(())
    }

    fn set_listed(&self, sort_keys: Vec<u8>) {
        let index = &self.index.name;
        self.object.with_extra_records(|extra| extra.set_index_keys(index, sort_keys));
    }
}

fn joined_keys(entries: &[Entry<'_>]) -> Vec<u8> {
    let mut joined = Vec::new();
    for entry in entries {
        joined.extend_from_slice(&entry.sort_key);
    }
    joined
}

/// Checks whether a unique index already has the key of `entry`. If so, returns the record key of
/// the existing entry, without the object's name at its end.
fn taken_key(objects: &Objects, key: &Key, index: &Index, entry: &Entry<'_>) -> Option<Bytes> {
    if !index.is_unique || (!index.is_none_unique && entry.values.iter().any(|it| it.is_none())) {
        return None;
    }
    let common = keys::index_entry(&index.name, &entry.sort_key, "");
    if !names(objects, &key.class, &common, 1).is_empty() {
        return Some(common);
    }
    if let Some(common) = taken_in_other_spelling(objects, key, index, entry) {
        return Some(common);
    }
    if !sort_key::may_have_zone(&entry.sort_key) {
        return None;
    }
    // The key may contain a time with a zone. Another object may have stored the same local time
    // when the zone had other rules, and so under another sort key.
    let py = entry.values.py();
    let earlier = index.python.earlier_sort_keys(py, &entry.values);
    let earlier = earlier.inspect_err(|error| exit_if_out_of_memory(py, error)).ok()?;
    earlier.iter().find_map(|old| {
        let common = keys::index_entry(&index.name, old, "");
        let owner = names(objects, &key.class, &common, 1).pop().filter(|it| **it != *key.name)?;
        let stored = keys::index_entry(&index.name, old, &owner);
        if sort_key_now(py, objects, key, stored)? == entry.sort_key { Some(common) } else { None }
    })
}

/// As [`taken_key`], for an object that has the key of `entry` but spells the name of the parent
/// differently, such as `"7"` for `7`.
fn taken_in_other_spelling(
    objects: &Objects,
    key: &Key,
    index: &Index,
    entry: &Entry<'_>,
) -> Option<Bytes> {
    let spellings = all_spellings(objects, index, entry)?;
    let own = keys::index_entry(&index.name, &entry.sort_key, "");
    spellings
        .into_iter()
        .filter(|common| *common != own)
        .find(|common| names(objects, &key.class, common, 2).iter().any(|it| **it != *key.name))
}

/// Returns the record key of `entry` for each spelling of its parent's name, without the object's
/// name at its end. Returns `None` if the entry names no parent.
fn all_spellings(objects: &Objects, index: &Index, entry: &Entry<'_>) -> Option<Vec<Bytes>> {
    if index.reference.is_none() || !objects.rules().refuses_mixed_keys {
        return None;
    }
    let py = entry.values.py();
    let (_, rest) = sort_key::split(&entry.sort_key, 1)?;
    // A value that is no name gets its error when the parent is looked up.
    let parent = index.python.parent_name(py, &entry.values);
    let parent = parent.inspect_err(|error| exit_if_out_of_memory(py, error)).ok()??;
    let spellings = index.python.keys_for_name(py, &parent);
    let spellings = spellings.inspect_err(|error| exit_if_out_of_memory(py, error)).ok()?;
    let sort_keys = spellings.iter().map(|spelling| [&**spelling, rest].concat());
    Some(sort_keys.map(|it| keys::index_entry(&index.name, &it, "")).collect())
}

/// Encodes the values of a stored entry again, and returns the sort key that they have now. It
/// differs from the stored sort key if the rules of a time zone have changed.
fn sort_key_now(py: Python<'_>, objects: &Objects, key: &Key, stored: Bytes) -> Option<Vec<u8>> {
    let record = objects.records().get(&key.class, stored)?;
    let pair = pairs::load(py, objects, key, &record.value).ok()?;
    sort_key::joined(pair.get_item(1).ok()?.cast::<PyTuple>().ok()?).ok()
}

/// Fails if a method has left a new key of another kind than the keys in the index, such as a number
/// among texts. Before cluster version 6, the method's caller only gets a warning.
fn check_kind(objects: &Objects, class: &Class, index: &Index, new: &Entry<'_>) -> PyResult<()> {
    if !objects.rules().warns_callers || objects.frames().count() == 0 {
        return Ok(());
    }
    // The name of a parent may have any of its spellings, so compare only what follows it.
    let has_name = index.reference.is_some() && objects.rules().refuses_mixed_keys;
    let (name, compared) =
        sort_key::split(&new.sort_key, usize::from(has_name)).expect("a key has a value");
    if compared.is_empty() {
        return Ok(());
    }
    let prefix = keys::index_entry(&index.name, name, "");
    match key_kinds::clash(objects, class, &prefix, compared) {
        Some(clash) => index.python.report(new.values.py(), clash),
        None => Ok(()),
    }
}

/// Whether the object already has an entry with the same values as `new`, under another sort key.
/// In that case no method has changed the key. Only its encoding has changed, because the host has
/// new rules for the time zone of a `datetime`.
fn has_only_moved(objects: &Objects, change: &Change<'_, '_>, new: &Entry<'_>) -> bool {
    if !objects.rules().survives_zone_changes || !sort_key::may_have_zone(&new.sort_key) {
        return false;
    }
    change.old.iter().any(|old| {
        let now =
            sort_key_now(new.values.py(), objects, &change.object.key, change.record_key(old));
        now.as_ref() == Some(&new.sort_key)
    })
}

/// Returns the sort key for the values of an object's indexed attributes. If a value is invalid,
/// the error message names the index.
fn sort_key_in(index: &Index, values: &Bound<'_, PyTuple>) -> PyResult<Vec<u8>> {
    let py = values.py();
    match sort_key::joined(values) {
        Ok(key) => Ok(key),
        Err(error) => Err(PyErr::from_value(index.python.refusal(py, &exception(py, &error))?)),
    }
}
