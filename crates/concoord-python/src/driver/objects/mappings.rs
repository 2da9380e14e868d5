//! The life of a `SortedDict`, from its creation until its items are freed.
//!
//! 1. A mapping belongs to the object in whose method it is created. The value in Python is only a number.
//! 2. Whenever the object is saved, each mapping with items gets its [head](item_key). One that is no
//!    longer part of the state is *dropped*. So is one that is cleared, or whose object is removed.
//! 3. Dropping replaces the head by a mark. Later log entries delete the items, a part at a time.

use std::sync::Arc;

use bytes::Bytes;
use concoord_protocol::item_key;
use pyo3::prelude::*;

use super::keys::{self, DROPPED};
use super::pairs::Pair;
use super::table::Objects;
use crate::driver::classes::{Class, Key};
use crate::driver::object::Object;
use crate::driver::owned::Mapping;
use crate::driver::python::Any;

/// A log entry frees so many items of a class, in so many mappings.
const FREED_ITEMS_MAX: usize = 1000;
const FREED_MAPPINGS_MAX: usize = 100;

/// The next part follows after this log time, so that the store keeps up.
const PAUSE_MS: u64 = 20;

/// Gives an object the mappings that were created for it in memory. They get numbers from `first` on.
pub(crate) fn adopt(
    objects: &Objects,
    object: &Object,
    created: &[Any<'_>],
    first: u64,
) -> PyResult<()> {
    let (key, version) = (&object.key, object.fields.lock().version);
    for (number, value) in (first..).zip(created) {
        let (mut mapping, head) = (Mapping::new(number), item_key::head(&key.name, number));
        for (sort_key, pair) in objects.host.take_items(value.py(), value, number)? {
            let record = Pair::new(objects, &pair)?.dump(key)?;
            objects.add_record(&key.class, [&*head, &sort_key].concat().into(), version, record);
            (mapping.length, mapping.last) = (mapping.length + 1, sort_key);
        }
        object.fields.lock().owned.mappings.insert(number, mapping);
    }
    Ok(())
}

/// Does step 2 for an object that is about to be saved.
pub(crate) fn prepare_save(py: Python<'_>, objects: &Objects, object: &Object) -> PyResult<()> {
    if object.fields.lock().owned.mappings.is_empty() {
        return Ok(());
    }
    let (key, contents) =
        (&object.key, object.contents(py).expect("an object with mappings exists"));
    let mut attributes = key.class.format.find_mappings(py, &key.name, &contents)?;
    object.fields.lock().owned.mappings.retain(|number, mapping| {
        let Some(attribute) = attributes.remove(number) else {
            drop_one(objects, key, mapping);
            return false;
        };
        if mapping.length > 0 && mapping.head.as_ref() != Some(&attribute) {
            let head = item_key::head(&key.name, mapping.id).into();
            objects.add_record(&key.class, head, 0, attribute.clone().into());
            mapping.head = Some(attribute);
        }
        true
    });
    Ok(())
}

pub(crate) fn drop_all(objects: &Objects, Object { key, fields }: &Object) {
    for mapping in std::mem::take(&mut fields.lock().owned.mappings).values() {
        drop_one(objects, key, mapping);
    }
}

pub(crate) fn drop_one(objects: &Objects, Key { class, name }: &Key, mapping: &Mapping) {
    let head = item_key::head(name, mapping.id);
    if mapping.length > 0 {
        objects.add_record(class, [DROPPED, &head].concat().into(), 0, head.clone().into());
        objects.headers.lock().of(class).frees_at_ms = Some(0);
    }
    if mapping.head.is_some() {
        objects.delete_record(class, head.into());
    }
}

/// Frees the next items of dropped mappings, if it is time for that.
pub(crate) fn free_due(objects: &Objects, clock_ms: u64) {
    for class in &objects.classes.by_name {
        if objects.headers.lock().of(class).frees_at_ms.is_some_and(|due| due <= clock_ms) {
            let has_more = free_next(objects, class);
            objects.headers.lock().of(class).frees_at_ms = has_more.then_some(clock_ms + PAUSE_MS);
        }
    }
}

/// Returns whether more may be left. The value of a mark is the key at which to continue.
fn free_next(objects: &Objects, class: &Arc<Class>) -> bool {
    let marks = objects.records.lock().keys(&class.name, DROPPED, b"", FREED_MAPPINGS_MAX);
    let mut left = FREED_ITEMS_MAX;
    for mark in &marks {
        let start =
            objects.records.lock().get(class, mark.clone()).expect("it was just listed").value;
        let items =
            objects.records.lock().keys(&class.name, &mark.slice(DROPPED.len()..), &start, left);
        left -= items.len();
        let next = items.last().filter(|_| left == 0).map(|last| Bytes::from(keys::after(last)));
        for item in items {
            objects.delete_record(class, item);
        }
        if let Some(next) = next {
            objects.replace_record(class, mark.clone(), 0, next);
            return true;
        }
        objects.delete_record(class, mark.clone());
    }
    marks.len() == FREED_MAPPINGS_MAX
}
