//! Gives an object the state that it has in a backup. Only operators can request that.

use std::sync::Arc;

use bytes::Bytes;
use concoord_protocol::item_key;
use pyo3::prelude::*;
use pyo3::pybacked::PyBackedBytes;
use pyo3::types::PyTuple;

use super::classes::Key;
use super::errors::{exception, removed, runtime_error};
use super::extra_records::Mapping;
use super::object::Object;
use super::objects::mappings;
use super::objects::pairs::{self, Pair};
use super::objects::table::Objects;
use super::python::Any;
use super::runner::Runner;

/// The key and the record of an item, as the operation sends them.
type SentItem = (PyBackedBytes, PyBackedBytes);

struct NewItem {
    key: Bytes,
    record: Bytes,
}

/// Returns whether the object existed. The caller updates its indexes, as after a method.
pub(super) fn restore(
    runner: &Runner,
    object: &Arc<Object>,
    arguments: &Bound<'_, PyTuple>,
) -> PyResult<bool> {
    let py = arguments.py();
    let objects = runner.objects();
    let key = &object.key;
    let (_, record, sent_items): (Any<'_>, PyBackedBytes, Vec<SentItem>) = arguments.extract()?;

    // All that may fail comes first. An undo would have to pickle the present state, which may be broken.
    let saved = runner.frames().isolate(key, || key.class.format.load(py, &key.name, &record))?;
    let saved = saved.get();
    let mut restored = saved.read_extra_records(py)?.take_mappings();
    let mut new_items = Vec::new();
    for (number, mapping) in &mut restored {
        let old_head = item_key::head(&key.name, mapping.id());
        // The items under the old id may still be there, until they are freed.
        let last = if number & mappings::MIGRATED_BIT == 0 { *number } else { 0 };
        mapping.change_id(objects.unique_number(&key.class, last));
        new_items.extend(move_items(py, objects, key, &sent_items, &old_head, mapping)?);
    }

    let existed = object.exists();
    mappings::drop_all(objects, object);
    objects.replace(object, Some(saved.instance.clone_ref(py)));
    object.with_extra_records(|extra| extra.set_mappings(restored));
    object.unset_large();
    for NewItem { key: item, record } in new_items {
        objects.add_record(&key.class, item, object.version(), record);
    }
    if saved.waits.is_some() || object.has_waits() {
        let error = exception(py, &removed(py, &key.name));
        runner.waits(py, object)?.take_over(py, saved.waits.as_ref(), &error, !existed)?;
    }
    Ok(existed)
}

/// Returns the items of a mapping, which the backup has under another head. `sent` is in order.
fn move_items(
    py: Python<'_>,
    objects: &Objects,
    owner: &Key,
    sent: &[SentItem],
    old_head: &[u8],
    mapping: &Mapping,
) -> PyResult<Vec<NewItem>> {
    let head = item_key::head(&owner.name, mapping.id());
    let first = sent.partition_point(|(key, _)| **key <= *old_head);
    let mut items = Vec::new();
    for (key, record) in sent.iter().skip(first) {
        let Some(sort_key) = key.strip_prefix(old_head) else { break };
        let pair = pairs::load(py, objects, owner, record)?;
        let record = Pair::new(objects, &pair)?.dump(owner)?;
        items.push(NewItem { key: [&head, sort_key].concat().into(), record });
    }
    if items.len() as u64 != mapping.length() {
        return runtime_error("the backup lacks items of this object");
    }
    Ok(items)
}
