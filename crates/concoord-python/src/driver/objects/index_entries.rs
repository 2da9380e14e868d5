//! Keeps the indexes that a class declares in step with its objects.
//!
//! Each object remembers the sort keys of its entries. So these are found again, whatever has become of
//! its attributes.

use bytes::Bytes;
use pyo3::IntoPyObjectExt;
use pyo3::prelude::*;
use pyo3::types::PyTuple;

use super::pairs::{self, Pair};
use super::table::Objects;
use super::{key_kinds, keys};
use crate::driver::classes::{Class, Index, Key};
use crate::driver::errors::{DuplicateError, exception, exit_if_out_of_memory};
use crate::driver::object::Object;
use crate::driver::python::Any;
use crate::sort_key;

/// Gives an object the entries that its attributes call for. If another object has the same key in a
/// unique index, `on_duplicate` gets the index and the common beginning of their entries.
pub(crate) fn update(
    py: Python<'_>,
    objects: &Objects,
    object: &Object,
    mut on_duplicate: impl FnMut(&Index, Bytes) -> PyResult<()>,
) -> PyResult<()> {
    let Some(instance) = object.instance(py) else { return Ok(()) };
    let class = &object.key.class;
    for index in &class.indexes {
        let new = Entry::of(index, &instance)?;
        if is_listed(object, index, new.as_ref()) {
            continue;
        }
        if let Some(new) = &new
            && let Some(common) = taken_key(objects, &object.key, index, new)
        {
            if has_only_moved(objects, object, index, new) {
                index.python.warn_of_shared_key(py)?;
            } else {
                on_duplicate(index, common)?;
            }
        }
        let old_key = unlist(objects, object, index);
        if let Some(new) = new {
            if old_key.is_none_or(|old| !sort_key::has_kinds_of(&old, &new.sort_key)) {
                warn_of_kind(objects, class, index, &new)?;
            }
            list(objects, object, index, new)?;
        }
    }
    Ok(())
}

/// Whether the entries of an object are those of this copy of it, or need not be.
pub(crate) fn agree(objects: &Objects, object: &Object, copy: &Any<'_>) -> bool {
    let mut indexes = object.key.class.indexes.iter();
    !objects.rules().indexes_copies
        || indexes.all(|index| is_listed(object, index, Entry::valid(index, copy).as_ref()))
}

/// Gives an object the entries of the copy that takes its place. Its class has made that copy while it
/// was loaded, so no call could be refused: an invalid key is left out, and a taken one is shared.
pub(crate) fn follow_copy(objects: &Objects, object: &Object, copy: &Any<'_>) -> PyResult<()> {
    let py = copy.py();
    let key = &object.key;
    if !objects.rules().indexes_copies {
        return Ok(());
    }
    for index in &key.class.indexes {
        let new = Entry::valid(index, copy);
        if is_listed(object, index, new.as_ref()) {
            continue;
        }
        if new.as_ref().is_some_and(|new| taken_key(objects, key, index, new).is_some()) {
            let text = format!(
                "{} is loaded with a key that another object has in the unique index {}: store \
                 the attributes of that index unchanged",
                key.described(py),
                index.python.0
            );
            objects.host().warn(py, &text)?;
        }
        unlist(objects, object, index);
        if let Some(new) = new {
            list(objects, object, index, new)?;
        }
    }
    Ok(())
}

/// Fails if other objects have keys of unique indexes that this instance would need in the place of the
/// object's. The error lists their names as `owners`.
pub(crate) fn check_free(objects: &Objects, object: &Object, instance: &Any<'_>) -> PyResult<()> {
    let py = instance.py();
    let class = &object.key.class;
    let mut first_taken = None;
    let mut owners = Vec::new();
    for index in &class.indexes {
        let Some(new) = Entry::of(index, instance)? else { continue };
        if !is_listed(object, index, Some(&new))
            && let Some(common) = taken_key(objects, &object.key, index, &new)
            && !has_only_moved(objects, object, index, &new)
        {
            first_taken.get_or_insert(index);
            owners.extend(names(objects, class, &common, 1));
        }
    }
    let Some(index) = first_taken else { return Ok(()) };
    let error = duplicate(py, index)?;
    error.value(py).setattr("owners", owners)?;
    Err(error)
}

/// Returns the error for a key that another object has.
pub(crate) fn duplicate(py: Python<'_>, index: &Index) -> PyResult<PyErr> {
    let error =
        DuplicateError::new_err(format!("another object has this key in {}", index.python.0));
    error.value(py).setattr("index", &index.name)?;
    Ok(error)
}

/// Deletes all entries of an object.
pub(crate) fn delete(objects: &Objects, object: &Object) {
    let Key { class, name } = &object.key;
    for (index, sort_key) in object.with_extra_records(|extra| extra.take_index_keys()) {
        objects.delete_record(class, keys::index_entry(&index, &sort_key, name));
    }
}

/// Returns the first names of the objects whose entries differ only in those names.
pub(crate) fn names(objects: &Objects, class: &Class, common: &[u8], count: usize) -> Vec<String> {
    let found = objects.records().keys(&class.name, common, b"", count);
    found.iter().map(|key| String::from_utf8_lossy(&key.slice(common.len()..)).into()).collect()
}

/// What an index says about an object.
struct Entry<'py> {
    values: Bound<'py, PyTuple>,
    sort_key: Vec<u8>,
}

impl<'py> Entry<'py> {
    /// Returns `None` if the index leaves the instance out.
    fn of(index: &Index, instance: &Any<'py>) -> PyResult<Option<Self>> {
        let Some(values) = index.python.read(instance.py(), instance)? else { return Ok(None) };
        Ok(Some(Self { sort_key: sort_key_in(index, &values)?, values }))
    }

    /// Returns `None` for an invalid key, too.
    fn valid(index: &Index, instance: &Any<'py>) -> Option<Self> {
        let entry = Self::of(index, instance);
        entry.inspect_err(|error| exit_if_out_of_memory(instance.py(), error)).ok()?
    }
}

fn is_listed(object: &Object, index: &Index, entry: Option<&Entry<'_>>) -> bool {
    let sort_key = entry.map(|entry| &*entry.sort_key);
    object.with_extra_records(|extra| extra.index_key(&index.name) == sort_key)
}

/// Returns the common beginning of the entries, if a unique index has this key already.
fn taken_key(objects: &Objects, key: &Key, index: &Index, entry: &Entry<'_>) -> Option<Bytes> {
    if !index.is_unique {
        return None;
    }
    let common = keys::index_entry(&index.name, &entry.sort_key, "");
    if !names(objects, &key.class, &common, 1).is_empty() {
        return Some(common);
    }
    if !sort_key::may_have_zone(&entry.sort_key) {
        return None;
    }
    // Another object may have got the same local time under older rules of the zone.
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

/// Returns the sort key that the values of a stored entry have under the present rules of their zones.
fn sort_key_now(py: Python<'_>, objects: &Objects, key: &Key, stored: Bytes) -> Option<Vec<u8>> {
    let record = objects.records().get(&key.class, stored)?;
    let pair = pairs::load(py, objects, key, &record.value).ok()?;
    sort_key::joined(pair.get_item(1).ok()?.cast::<PyTuple>().ok()?).ok()
}

/// Warns the caller of a method if its new key is of another kind than those in the index.
fn warn_of_kind(objects: &Objects, class: &Class, index: &Index, new: &Entry<'_>) -> PyResult<()> {
    if !objects.rules().warns_callers || objects.frames().count() == 0 {
        return Ok(());
    }
    let prefix = keys::index_entry(&index.name, b"", "");
    match key_kinds::clash(objects, class, &prefix, &new.sort_key) {
        Some(clash) => index.python.warn_of(new.values.py(), clash),
        None => Ok(()),
    }
}

/// Whether the stored entry has the same values as the new one. Then no method has changed them: the
/// host has new rules for the zone of a `datetime`.
fn has_only_moved(objects: &Objects, object: &Object, index: &Index, new: &Entry<'_>) -> bool {
    let key = &object.key;
    let stored_values_now = || {
        let old = object.with_extra_records(|it| it.index_key(&index.name).map(<[u8]>::to_vec))?;
        sort_key_now(new.values.py(), objects, key, keys::index_entry(&index.name, &old, &key.name))
    };
    objects.rules().survives_zone_changes && stored_values_now().as_ref() == Some(&new.sort_key)
}

/// Deletes the entry of an object, and returns its sort key.
fn unlist(objects: &Objects, object: &Object, index: &Index) -> Option<Vec<u8>> {
    let Key { class, name } = &object.key;
    let old = object.with_extra_records(|extra| extra.take_index_key(&index.name))?;
    objects.delete_record(class, keys::index_entry(&index.name, &old, name));
    Some(old)
}

fn list(objects: &Objects, object: &Object, index: &Index, new: Entry<'_>) -> PyResult<()> {
    let Key { class, name } = &object.key;
    let Entry { values, sort_key } = new;
    let pair = (&**name, &values).into_bound_py_any(values.py())?;
    let record = Pair::new(objects, &pair)?.dump(&object.key)?;
    objects.add_record(class, keys::index_entry(&index.name, &sort_key, name), 0, record);
    object.with_extra_records(|extra| extra.add_index_key(&index.name, sort_key));
    Ok(())
}

/// Returns the sort key for the values of an object. An error names the index.
fn sort_key_in(index: &Index, values: &Bound<'_, PyTuple>) -> PyResult<Vec<u8>> {
    let py = values.py();
    match sort_key::joined(values) {
        Ok(key) => Ok(key),
        Err(error) => Err(PyErr::from_value(index.python.refusal(py, &exception(py, &error))?)),
    }
}
