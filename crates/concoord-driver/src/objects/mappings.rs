//! The life cycle of a `SortedDict` (a *mapping*), from its creation until its items are deleted.
//!
//! 1. A mapping belongs to the object whose method has created it. The `SortedDict` instance in
//!    Python holds only the number of the mapping.
//! 2. Whenever the object is saved, each mapping with items gets its [head](item_key): a record
//!    that names the attribute that holds the mapping. A mapping that is no longer part of the
//!    object's state is *dropped* then. A mapping is also dropped when it is cleared, or when its
//!    object is removed.
//! 3. Dropping a mapping replaces its head by a tombstone record. Later log entries
//!    [delete](super::freeing) the items.

use concoord_protocol::item_key;
use pyo3::prelude::*;

use super::keys::DROPPED;
use super::pairs::Pair;
use super::table::Objects;
use crate::base::classes::Key;
use crate::base::object::Object;
use crate::formats::extra_records::Mapping;
use crate::python::host::{Any, Item, TakenItems};

/// This bit is set in the number of each `SortedDict` that a migration creates, and in no other
/// number.
pub(crate) const MIGRATED_BIT: u64 = 1 << 63;

/// Stores the `SortedDict`s in `created`, whose items are so far only in memory, as part of
/// `object`. They get consecutive numbers, starting at `first`.
pub(crate) fn adopt(
    objects: &Objects,
    object: &Object,
    created: &[Any<'_>],
    first: u64,
) -> PyResult<()> {
    let key = &object.key;
    for (number, value) in (first..).zip(created) {
        let mut mapping = Mapping::new(number);
        let head = item_key::head(&key.name, number);
        let TakenItems { items, next_key } =
            objects.host().take_items(value.py(), value, number)?;
        mapping.next_key = next_key;
        for Item { sort_key, pair } in items {
            let record = Pair::new(objects, &pair)?.dump(key)?;
            let record_key = [&*head, &sort_key].concat().into();
            objects.add_record(&key.class, record_key, object.version(), record);
            mapping.add_item(&sort_key);
        }
        object.with_extra_records(|extra| extra.add_mapping(number, mapping));
    }
    Ok(())
}

/// Call this before an object is saved. It drops each `SortedDict` that is no longer part of the
/// object's state, and writes the head record of each other `SortedDict` with items.
pub(crate) fn prepare_save(py: Python<'_>, objects: &Objects, object: &Object) -> PyResult<()> {
    if !object.has_mappings() {
        return Ok(());
    }
    let key = &object.key;
    let contents = object.contents(py)?.expect("an object with mappings exists");
    let mut attributes = key.class.format.find_mappings(py, &key.name, &contents)?;
    for (number, mut mapping) in object.with_extra_records(|extra| extra.take_mappings()) {
        let Some(attribute) = attributes.remove(&number) else {
            drop_one(objects, key, &mapping);
            continue;
        };
        if mapping.length() > 0 && mapping.head() != Some(&attribute) {
            let head = item_key::head(&key.name, mapping.id()).into();
            objects.add_record(&key.class, head, 0, attribute.clone().into());
            mapping.set_head(attribute);
        }
        object.with_extra_records(|extra| extra.add_mapping(number, mapping));
    }
    Ok(())
}

pub(crate) fn drop_all(objects: &Objects, object: &Object) {
    for mapping in object.with_extra_records(|extra| extra.take_mappings()).values() {
        drop_one(objects, &object.key, mapping);
    }
}

pub(crate) fn drop_one(objects: &Objects, Key { class, name }: &Key, mapping: &Mapping) {
    let head = item_key::head(name, mapping.id());
    if mapping.length() > 0 {
        objects.add_record(class, [DROPPED, &head].concat().into(), 0, head.clone().into());
        objects.headers().set_frees_at_ms(class, Some(0));
    }
    if mapping.head().is_some() {
        objects.delete_record(class, head.into());
    }
}
