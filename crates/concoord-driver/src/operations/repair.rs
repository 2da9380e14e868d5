//! Restores one object to the state that it has in a backup. Only operators can request this.
//!
//! A small object is restored by one call. A large object takes several calls, which first
//! [store its parts](crate::objects::staging) apart from the object. That is called *staging*.
//!
//! Several objects are also staged if one of them needs a key in a unique index that another one
//! has now. One transaction then removes all these objects from the indexes, and restores them.

use std::sync::Arc;

use bytes::Bytes;
use concoord_pickle::patched;
use concoord_protocol::item_key::{self, ItemKey};
use concoord_protocol::restore::Phase;
use concoord_protocol::value::Arguments;
use pyo3::prelude::*;
use pyo3::pybacked::PyBackedBytes;
use pyo3::types::PyTuple;

use crate::base::classes::Key;
use crate::base::object::Object;
use crate::formats::extra_records::Mapping;
use crate::objects::pairs::{self, Pair};
use crate::objects::staging::{Staged, Staging};
use crate::objects::table::Objects;
use crate::objects::{index_entries, mappings, references};
use crate::python::errors::{exception, removed, runtime_error};
use crate::python::host::Any;
use crate::runner::Runner;

const EXPIRED: &str = "the parts of this object have been dropped: try again";
const LACKS_ITEMS: &str = "the backup lacks items of this object";

/// An item of a `SortedDict` as the operator's client sends it: the key of its record, and the
/// record's value.
type SentItem = (PyBackedBytes, PyBackedBytes);

struct NewItem {
    key: Bytes,
    record: Bytes,
}

/// Returns which phase of a restore the call with these encoded arguments asks for.
pub(crate) fn phase(runner: &Runner, arguments: &[u8]) -> Phase {
    if !runner.rules().restores_in_parts {
        return Phase::Whole;
    }
    Phase::of(&Arguments::decode(arguments).unwrap_or_default())
}

/// Stores one part of a large object for the restore with the number `restore`. Parts must arrive
/// in order, and part 0 starts again.
pub(crate) fn stage(
    runner: &Runner,
    object: &Object,
    arguments: &Bound<'_, PyTuple>,
    restore: u64,
    part: u64,
) -> PyResult<()> {
    let py = arguments.py();
    let objects = runner.objects();
    let key = &object.key;
    let (_, piece, sent_items): (Any<'_>, PyBackedBytes, Vec<SentItem>) = arguments.extract()?;
    if part == 0 {
        Staging::load(objects, key, restore).end(objects, key, restore);
    }
    let mut staging = Staging::load(objects, key, restore);
    if staging.parts != part {
        return runtime_error(EXPIRED);
    }
    // Check all items before writing any, so that an invalid item leaves nothing half written.
    let mut items = Vec::new();
    for (sent_key, record) in &sent_items {
        if let Some(item) = ItemKey::parse(sent_key).filter(|it| !it.sort_key.is_empty()) {
            items.push((item, checked_record(py, objects, key, record)?));
        }
    }
    if !piece.is_empty() {
        staging.add_piece_of_record(objects, key, Bytes::copy_from_slice(&piece));
    }
    for (item, record) in items {
        let mapping = staging.mapping(objects, key, item.id());
        mapping.add(objects, key, item.sort_key, object.version(), record);
    }
    staging.save(objects, key, restore, runner.context().clock_ms());
    Ok(())
}

/// Deletes the index entries of an object, so that another restored object can take its unique
/// keys. A later call of the same transaction restores the object, with new entries.
pub(crate) fn unlist(runner: &Runner, object: &Object) -> PyResult<()> {
    if runner.savepoints().depth() == 0 {
        return runtime_error("only a transaction can take an object out of its indexes");
    }
    index_entries::delete(runner.objects(), object);
    Ok(())
}

/// Restores an object from the record and the items in the arguments of one call. Returns whether
/// the object existed. The caller must update the object's indexes, as after a method.
pub(crate) fn restore_whole(
    runner: &Runner,
    object: &Arc<Object>,
    arguments: &Bound<'_, PyTuple>,
) -> PyResult<bool> {
    let py = arguments.py();
    let (_, record, sent_items): (Any<'_>, PyBackedBytes, Vec<SentItem>) = arguments.extract()?;
    restore(py, runner, object, &record, |mapping, new_id| {
        let old_head = item_key::head(&object.key.name, mapping.id());
        mapping.change_id(new_id);
        move_items(py, runner.objects(), &object.key, &sent_items, &old_head, mapping)
    })
}

/// As [`restore_whole`], but takes the record and the items that earlier calls of the restore with
/// this number have stored.
pub(crate) fn restore_staged(
    py: Python<'_>,
    runner: &Runner,
    object: &Arc<Object>,
    number: u64,
) -> PyResult<bool> {
    let objects = runner.objects();
    let key = &object.key;
    let mut staging = Staging::load(objects, key, number);
    if staging.parts == 0 {
        return runtime_error(EXPIRED);
    }
    let record = staging.record(objects, key);
    let existed = restore(py, runner, object, &record, |mapping, new_id| {
        let staged = staging.take(mapping.id()).unwrap_or(Staged { id: new_id, length: 0 });
        mapping.change_id(staged.id);
        if staged.length == mapping.length() { Ok(Vec::new()) } else { runtime_error(LACKS_ITEMS) }
    })?;
    staging.end(objects, key, number);
    // If the class had no objects at a checkpoint since the items were stored, its list of the
    // types in its records was emptied then. The list may therefore lack the types in these items.
    objects.forget_types(&key.class);
    Ok(existed)
}

/// Replaces an object by the contents of `record`, and returns whether the object existed.
///
/// `move_mapping` is called for each `SortedDict` in the record, with an unused id. It must give
/// the `SortedDict` a new id, and return the items that still need to be written.
fn restore(
    py: Python<'_>,
    runner: &Runner,
    object: &Arc<Object>,
    record: &[u8],
    mut move_mapping: impl FnMut(&mut Mapping, u64) -> PyResult<Vec<NewItem>>,
) -> PyResult<bool> {
    let objects = runner.objects();
    let key = &object.key;

    // Do everything that may fail before changing the object. An undo is no alternative: it would
    // have to pickle the present state, which may be broken.
    references::check_creation(py, objects, key)?;
    let record = patched::whole(record)?;
    let saved = runner.frames().isolate(key, || key.class.format.load(py, &key.name, &*record))?;
    let saved = saved.get();
    if runner.rules().restores_in_parts {
        index_entries::check_free(objects, object, saved.instance.bind(py))?;
    }
    let mut listed = saved.read_extra_records(py)?;
    let mut restored = listed.take_mappings();
    let mut new_items = Vec::new();
    for (number, mapping) in &mut restored {
        // Each `SortedDict` needs a new id, because the table may still have items under the old id
        // that wait to be deleted.
        let last = if number & mappings::MIGRATED_BIT == 0 { *number } else { 0 };
        new_items.extend(move_mapping(mapping, objects.unique_number(&key.class, last))?);
    }

    let existed = object.exists();
    mappings::drop_all(objects, object);
    objects.replace(object, Some(saved.instance.clone_ref(py)));
    object.with_extra_records(|extra| extra.set_mappings(restored));
    object.set_migration(listed.migration);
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

/// Selects the items of one `SortedDict` from `sent`, which must be sorted. In the backup, their
/// keys begin with `old_head`. The returned items have keys for the new id of `mapping`.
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
        let record = checked_record(py, objects, owner, record)?;
        items.push(NewItem { key: [&head, sort_key].concat().into(), record });
    }
    if items.len() as u64 != mapping.length() {
        return runtime_error(LACKS_ITEMS);
    }
    Ok(items)
}

/// Checks an item from a backup by loading it. Returns the item pickled again.
fn checked_record(py: Python<'_>, objects: &Objects, owner: &Key, sent: &[u8]) -> PyResult<Bytes> {
    let pair = pairs::load(py, objects, owner, sent)?;
    Pair::new(objects, &pair)?.dump(owner)
}
