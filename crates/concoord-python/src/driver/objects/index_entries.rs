//! Keeps the indexes that a class declares in step with its objects.
//!
//! Each object remembers the sort keys of its entries. So these are found again, whatever has become of
//! its attributes.

use bytes::Bytes;
use pyo3::IntoPyObjectExt;
use pyo3::prelude::*;
use pyo3::types::PyTuple;

use super::keys;
use super::pairs::Pair;
use super::table::Objects;
use crate::driver::classes::{Class, Index, Key};
use crate::driver::errors::exception;
use crate::driver::object::Object;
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
    let Key { class, name } = &object.key;
    for index in &class.indexes {
        let values = index.python.read(py, &instance)?;
        let new = values.as_ref().map(|values| sort_key_in(index, values)).transpose()?;
        if object.with_extra_records(|extra| extra.index_key(&index.name) == new.as_deref()) {
            continue;
        }
        if let Some(old) = object.with_extra_records(|extra| extra.take_index_key(&index.name)) {
            objects.delete_record(class, keys::index_entry(&index.name, &old, name));
        }
        let Some(new) = new else { continue };
        let common = keys::index_entry(&index.name, &new, "");
        if index.is_unique && !names(objects, class, &common, 1).is_empty() {
            on_duplicate(index, common)?;
        }
        let pair = (&**name, values).into_bound_py_any(py)?;
        let record = Pair::new(objects, &pair)?.dump(&object.key)?;
        objects.add_record(class, keys::index_entry(&index.name, &new, name), 0, record);
        object.with_extra_records(|extra| extra.add_index_key(&index.name, new));
    }
    Ok(())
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

/// Returns the sort key for the values of an object. An error names the index.
fn sort_key_in(index: &Index, values: &Bound<'_, PyTuple>) -> PyResult<Vec<u8>> {
    let py = values.py();
    match sort_key::joined(values) {
        Ok(key) => Ok(key),
        Err(error) => Err(PyErr::from_value(index.python.refusal(py, &exception(py, &error))?)),
    }
}
