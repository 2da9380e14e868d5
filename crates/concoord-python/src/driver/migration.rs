//! The records in an upgrade: the old worker exports a page of them, and the new one migrates it.
//!
//! Objects and items are migrated apart, and each again whenever it changes. Replicas see different
//! states on the way, so an earlier migration of a record must leave no trace in the new table. The
//! entries of indexes are not migrated, but built anew.

use std::collections::BTreeMap;

use bytes::Bytes;
use concoord_protocol::item_key::{self, ItemKey};
use concoord_protocol::message::{ExportPage, TablePart};
use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;

use super::classes::{Index, Key};
use super::errors::{describe, quoted};
use super::object::Object;
use super::objects::headers::Header;
use super::objects::keys::{self, DROPPED, HEADER, OBJECT};
use super::objects::pairs::Pair;
use super::objects::saver::Saver;
use super::objects::table::Objects;
use super::objects::{index_entries, mappings};

/// The numbers of the mappings that one upgrade creates differ only in so many bytes at their end.
const COUNTED_BYTES: usize = 3;

/// With so many duplicate keys, an upgrade fails before its end.
const DUPLICATES_MAX: usize = 10_000;

/// Its error shows so many of them, each with so many names.
const SHOWN_MAX: usize = 10;

/// Reads the stored records of a page. Returns the function that exports them, for a forked process.
pub(crate) fn export(
    py: Python<'_>,
    objects: &Objects,
    page: ExportPage,
) -> impl FnOnce() -> PyResult<Bytes> {
    let ExportPage { class, part, renamed, direction, .. } = page;
    let mut keys = Vec::new();
    if let TablePart::Records(records) = &part {
        keys.clone_from(records);
        Saver::note_export(objects);
    }
    let mut wanted: Vec<_> =
        keys.iter().filter_map(|key| Some(key.slice_ref(ItemKey::parse(key)?.head))).collect();
    wanted.dedup();
    wanted.extend(keys.iter().cloned().chain([HEADER.into()]));
    let records = objects.records.lock().get_stored(&class, &wanted);
    let records: BTreeMap<_, _> = wanted.into_iter().zip(records).collect();
    move || {
        if let TablePart::Types(listed) = &part {
            return objects
                .host
                .describe_types(py, &class, listed, &renamed, direction as u8)
                .map(Bytes::from_owner);
        }
        let stored = |key: &[u8]| records.get(key)?.as_ref().map(|it| (it.version, &*it.value));
        let (mut page, mut items) = (Vec::new(), Vec::new());
        for key in &keys {
            if key.starts_with(OBJECT) {
                page.push((keys::split::<0>(key).1.into(), stored(key)));
            } else if let Some(item) = ItemKey::parse(key).filter(|it| !it.sort_key.is_empty()) {
                let record = stored(item.head).zip(stored(key));
                let record =
                    record.map(|((_, attribute), (version, value))| (version, (attribute, value)));
                items.push((item.name.into(), item.head.into(), item.sort_key.into(), record));
            }
        }
        let page = (class, stored(HEADER).map(|it| it.1), page, items, part == TablePart::End);
        objects.host.export_page(py, page, &renamed, direction as u8).map(Bytes::from_owner)
    }
}

/// The keys of unique indexes that have had two objects, each with its class and index. That is an error
/// only at the end: one of the two may have given the key up, and is then migrated again.
#[derive(Default)]
pub(crate) struct Duplicates(BTreeMap<(String, Bytes), String>);

impl Duplicates {
    /// Fails if more keys than these still have two objects.
    fn check(&mut self, py: Python<'_>, objects: &Objects, tolerated: usize) -> PyResult<()> {
        let mut lines = Vec::new();
        self.0.retain(|(class, common), index| {
            let class = objects.classes.named(class).expect("its objects were migrated");
            let names = index_entries::names(objects, class, common, SHOWN_MAX);
            let names: Vec<_> = names.iter().map(|it| format!("{:.80}", quoted(py, it))).collect();
            lines.extend((names.len() > 1).then(|| format!("\n  {index}: {}", names.join(", "))));
            names.len() > 1
        });
        if lines.len() <= tolerated {
            return Ok(());
        }
        if let more @ 1.. = lines.len().saturating_sub(SHOWN_MAX) {
            lines.splice(SHOWN_MAX.., [format!("\n  and at least {more} more keys")]);
        }
        let text = "objects have the same key in a unique index. Change or remove all but one of each line:";
        Err(PyValueError::new_err(format!("{text}{}", lines.concat())))
    }
}

/// Replaces the records of an exported page. An `upgrade` has an id, a time and a log time.
pub(crate) fn migrate(
    py: Python<'_>,
    objects: &Objects,
    duplicates: &mut Duplicates,
    pipe: i32,
    upgrade: (u64, u64, u64),
) -> PyResult<()> {
    let (class, header, page, items, is_last) = objects.host.migrate_page(py, pipe, upgrade)?;
    let class = objects.classes.named(&class)?;
    let failed = |key: &Key, error| {
        PyValueError::new_err(format!(
            "{} can't be migrated: {}",
            key.described(py),
            describe(py, &error)
        ))
    };
    // Methods get lower numbers, and other upgrades have another id and time.
    let first_number = 1 << 63 | upgrade.0.wrapping_add(upgrade.1) << (8 * COUNTED_BYTES);
    let keys: Vec<_> = page.iter().map(|(name, _)| Key::new(class, name)).collect();
    objects.fetch(&keys);
    for (key, (_, migrated)) in keys.iter().zip(page) {
        let object = objects.keep_changed(py, key);
        if object.exists() {
            delete_owned(objects, &object, first_number);
        }
        let (contents, created) = migrated.map(|(version, it)| ((version, it.0), it.1)).unzip();
        objects.overwrite(py, &object, contents);
        let note = |index: &Index, common| {
            duplicates.0.insert((class.name.clone(), common), index.python.0.to_string());
            Ok(())
        };
        mappings::adopt(objects, &object, &created.unwrap_or_default(), first_number)
            .and_then(|()| mappings::prepare_save(py, objects, &object))
            .and_then(|()| index_entries::update(py, objects, &object, note))
            .map_err(|error| failed(key, error))?;
    }
    for (name, head, sort_key, migrated) in items {
        let (owner, key) = (Key::new(class, &name), [head, sort_key].concat().into());
        if let Some((version, pair)) = migrated {
            let record =
                Pair::new(objects, &pair)?.dump(&owner).map_err(|it| failed(&owner, it))?;
            objects.add_record(class, key, version, record);
        } else {
            objects.delete_record(class, key);
        }
    }
    if is_last || duplicates.0.len() > 2 * DUPLICATES_MAX {
        duplicates.check(py, objects, if is_last { 0 } else { DUPLICATES_MAX })?;
    }

    let mut old = Header::load(py, &objects.host, header.as_deref())?;
    // The migration has loaded the objects that were set aside, and the new table has all their keys.
    for name in old.set_aside.objects.clone().keys() {
        old.take_back(name);
    }
    if !class.has_lost_hook {
        (old.pending, old.walk) = (Vec::new(), None);
    }
    old.frees_at_ms = objects.records.lock().keys(&class.name, DROPPED, b"", 1).pop().map(|_| 0);
    let mut headers = objects.headers.lock();
    let new = headers.of(class);
    *new = Header { count: new.count, strikes: new.strikes, ..old };
    Ok(())
}

/// Deletes the further records that an earlier migration of an object has written.
fn delete_owned(objects: &Objects, object: &Object, first_number: u64) {
    let Key { class, name } = &object.key;
    index_entries::delete(objects, object);
    mappings::drop_all(objects, object);
    let mut created = item_key::head(name, first_number);
    created.truncate(created.len() - COUNTED_BYTES);
    for prefix in [[DROPPED, &item_key::prefix(name)].concat(), created] {
        let found = objects.records.lock().keys(&class.name, &prefix, b"", usize::MAX);
        for key in found {
            objects.delete_record(class, key);
        }
    }
}
