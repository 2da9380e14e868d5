//! Applies a *patch*, which replaces records of a running worker by other records. These come from
//! the leader, or from an earlier worker of this replica.
//!
//! The repair of a replica usually replaces its worker. But an object that can't be pickled exists
//! only in the worker's memory, and would be lost. So while such an object exists, the worker keeps
//! running, and a patch replaces its other objects.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use concoord_protocol::item_key::ItemKey;
use concoord_store::{Changes, NamedChanges, Versioned};
use pyo3::prelude::*;

use super::keys::{
    self, DROPPED, DUE, FAILED, INDEX_ENTRY, LOCKED, LOST_CALL, OBJECT, SESSION, STAGING, TYPES,
};
use super::pairs;
use super::saver::is_placeholder;
use super::table::Objects;
use crate::base::classes::{Class, Key};

/// Applies a patch (records from the leader or from an earlier worker) to the records of the last
/// checkpoint. No step may have run since that checkpoint.
pub(crate) fn apply(py: Python<'_>, objects: &Objects, patch: &NamedChanges) -> PyResult<()> {
    let mut has_changed = false;
    for (table, changes) in &patch.0 {
        let class = objects.classes().named(table)?;
        let kept = kept_names(objects, class, changes);
        // Don't take the leader's list of the types that the class's records contain. That list may
        // lack the types in the records that this worker keeps.
        for (key, new) in changes.iter().filter(|(key, _)| *key != TYPES) {
            let owner = if kept.is_empty() { None } else { owner(py, objects, class, key, new)? };
            if owner.is_some_and(|owner| kept.contains(&owner)) {
                continue;
            }
            let version = new.map_or(0, |new| new.version);
            objects.records().set(class, key.clone(), version, new.map(|it| it.value.clone()));
            objects.types().add_unknown(class);
            has_changed = true;
        }
    }
    if has_changed { objects.reload(py) } else { Ok(()) }
}

/// Drops each unsaved object for which the patch has a new record. Returns the names of the objects
/// whose records the patch must not change: the remaining unsaved objects, and the objects that the
/// leader could not save.
fn kept_names(objects: &Objects, class: &Arc<Class>, changes: &Changes) -> BTreeSet<String> {
    let mut kept = BTreeSet::new();
    for (key, new) in changes.iter().filter(|(key, _)| key.starts_with(OBJECT)) {
        let name = keys::name(key);
        if new.is_some_and(|new| is_placeholder(&new.value)) {
            kept.insert(name.into());
        } else {
            objects.changed().remove(&Key::new(class, name));
        }
    }
    kept.extend(objects.changed().of_class(class).iter().map(|it| it.key.name.to_string()));
    kept
}

/// Returns the name of the object to which the record with this key belongs; `None` for a record of
/// the whole class.
fn owner(
    py: Python<'_>,
    objects: &Objects,
    class: &Arc<Class>,
    key: &Bytes,
    new: Option<&Versioned>,
) -> PyResult<Option<String>> {
    let name = match key.get(..1).unwrap_or_default() {
        OBJECT | LOCKED | LOST_CALL | FAILED => Some(keys::name(key)),
        DUE => Some(keys::split::<1>(key).name),
        SESSION => Some(keys::split::<2>(key).name),
        DROPPED | STAGING => key.get(1..).and_then(ItemKey::parse).map(|head| head.name),
        INDEX_ENTRY => {
            // The key of an index entry does not show where the object's name begins. So read the
            // name from the entry's value.
            let record = new.cloned().or_else(|| objects.records().get(class, key.clone()));
            let Some(record) = record else { return Ok(None) };
            let pair = pairs::load(py, objects, &Key::new(class, ""), &record.value)?;
            return pair.get_item(0)?.extract().map(Some);
        }
        _ => ItemKey::parse(key).map(|item| item.name),
    };
    Ok(name.map(Into::into))
}
