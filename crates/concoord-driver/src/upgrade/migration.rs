//! Moves records during an upgrade. The old worker exports them one *page* (batch) at a time, and
//! the new worker migrates each page into a new table.
//!
//! Objects and the items of their `SortedDict`s are migrated separately. Calls continue meanwhile,
//! so a record is migrated again whenever it changes. Each replica migrates different intermediate
//! states. So an earlier migration of a record must leave no trace in the new table, or the
//! replicas would differ. Index entries are not migrated, but built anew.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use concoord_protocol::item_key::{self, ItemKey};
use concoord_protocol::message::{ExportPage, TablePart};
use concoord_store::Versioned;
use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;
use pyo3::pybacked::PyBackedBytes;

use super::violations::Violations;
use crate::base::classes::{Class, Index, Key};
use crate::base::object::Object;
use crate::objects::headers::Header;
use crate::objects::index_entries::{self, Finding};
use crate::objects::keys::{self, DROPPED, HEADER, OBJECT};
use crate::objects::pairs::Pair;
use crate::objects::saver::Saver;
use crate::objects::table::Objects;
use crate::objects::{mappings, object_records};
use crate::python::errors::{describe, exit_if_out_of_memory};
use crate::python::host::{Any, Unstored, Upgrade};

/// One upgrade gives all `SortedDict`s that it creates numbers with a common prefix. Only this many
/// bytes at the end differ.
const COUNTED_BYTES: usize = 3;

/// A batch of stored records that the old worker exports. `StoredPage` in
/// `_host/migration/pages.py` describes the fields.
#[derive(IntoPyObject)]
struct StoredPage<'a> {
    class_name: &'a str,
    header: Option<&'a [u8]>,
    objects: Vec<StoredObject<'a>>,
    items: Vec<StoredItem<'a>>,
    is_last: bool,
}

#[derive(IntoPyObject)]
struct StoredObject<'a> {
    name: &'a str,
    record: Option<StoredRecord<'a>>,
}

#[derive(IntoPyObject)]
struct StoredItem<'a> {
    name: &'a str,
    head: &'a [u8],
    sort_key: &'a [u8],
    attribute: Option<&'a [u8]>,
    record: Option<StoredRecord<'a>>,
}

#[derive(IntoPyObject)]
struct StoredRecord<'a> {
    version: u64,
    value: &'a [u8],
}

/// A batch of records after the new code has converted them. `MigratedPage` in
/// `_host/migration/pages.py` describes the fields.
#[derive(FromPyObject)]
struct MigratedPage<'py> {
    class_name: String,
    header: Option<PyBackedBytes>,
    objects: Vec<MigratedObject<'py>>,
    items: Vec<MigratedItem<'py>>,
    is_last: bool,
    is_renewal: bool,
}

#[derive(FromPyObject)]
struct MigratedObject<'py> {
    name: String,
    version: u64,
    unstored: Option<Unstored<'py>>,
}

#[derive(FromPyObject)]
struct MigratedItem<'py> {
    name: String,
    record_key: Vec<u8>,
    version: u64,
    pair: Option<Any<'py>>,
}

/// Reads the stored records of one page (a batch of records to migrate). Returns a function that
/// converts them for the new worker. The caller runs that function in a forked process.
pub(crate) fn export(
    py: Python<'_>,
    objects: &Objects,
    page: ExportPage,
) -> impl FnOnce() -> PyResult<Bytes> {
    let ExportPage { class, part, renamed, direction, .. } = page;
    let mut record_keys = Vec::new();
    if let TablePart::Records(keys) = &part {
        record_keys.clone_from(keys);
        Saver::note_export(objects);
    }
    let mut records = read_with_heads(objects, &class, &record_keys);
    move || {
        let host = objects.host();
        let exported = if let TablePart::Types(listed) = &part {
            host.describe_types(py, &class, listed, &renamed, direction as u8)
        } else {
            for (_, record) in records.iter_mut().filter(|(key, _)| key.starts_with(OBJECT)) {
                record.value = object_records::whole(&record.value)?;
            }
            let page = stored_page(&class, &record_keys, &records, part == TablePart::End);
            host.export_page(py, page, &renamed, direction as u8)
        };
        exported.map(Bytes::from_owner)
    }
}

/// Reads the records with these keys from the store, and the header of the class. For each item of
/// a `SortedDict`, also reads the head record, which names the attribute that holds the
/// `SortedDict`.
fn read_with_heads(objects: &Objects, class: &str, keys: &[Bytes]) -> BTreeMap<Bytes, Versioned> {
    let head = |key: &Bytes| Some(key.slice_ref(ItemKey::parse(key)?.head));
    let mut wanted: Vec<_> = keys.iter().filter_map(head).collect();
    wanted.dedup();
    wanted.extend_from_slice(keys);
    wanted.push(HEADER.into());
    let found = objects.records().get_stored(class, &wanted);
    wanted.into_iter().zip(found).filter_map(|(key, record)| Some((key, record?))).collect()
}

fn stored_page<'a>(
    class_name: &'a str,
    record_keys: &'a [Bytes],
    records: &'a BTreeMap<Bytes, Versioned>,
    is_last: bool,
) -> StoredPage<'a> {
    let value = |key: &[u8]| records.get(key).map(|record| &*record.value);
    let header = value(HEADER);
    let mut page = StoredPage { class_name, header, objects: vec![], items: vec![], is_last };
    for key in record_keys {
        let record =
            records.get(key).map(|it| StoredRecord { version: it.version, value: &it.value });
        if key.starts_with(OBJECT) {
            page.objects.push(StoredObject { name: keys::name(key), record });
        } else if let Some(ItemKey { name, head, sort_key, .. }) = ItemKey::parse(key)
            && !sort_key.is_empty()
        {
            page.items.push(StoredItem { name, head, sort_key, attribute: value(head), record });
        }
    }
    page
}

/// Reads a batch of records from `pipe`, where the old worker has exported it, converts it with the
/// new code, and writes the resulting records. They replace any earlier migration of the same
/// records.
pub(crate) fn migrate(
    py: Python<'_>,
    objects: &Objects,
    violations: &mut Violations,
    pipe: i32,
    upgrade: Upgrade,
) -> PyResult<()> {
    let page: MigratedPage<'_> = objects.host().migrate_page(py, pipe, upgrade)?.extract()?;
    let class = objects.classes().named(&page.class_name)?;
    // Choose numbers for new `SortedDict`s that can't be in use. The `SortedDict`s that methods
    // create lack `MIGRATED_BIT`, and other upgrades have another id and time.
    let of_upgrade = upgrade.id.wrapping_add(upgrade.time_ms) << (8 * COUNTED_BYTES);
    let first_number = mappings::MIGRATED_BIT | of_upgrade;
    let keys: Vec<_> = page.objects.iter().map(|object| Key::new(class, &object.name)).collect();
    objects.fetch(&keys);
    for (key, migrated) in keys.iter().zip(page.objects) {
        let collected = if page.is_renewal { None } else { Some(&mut *violations) };
        let stored = store_object(py, objects, key, migrated, first_number, collected);
        stored.map_err(|error| failure(py, key, &error))?;
    }
    for item in page.items {
        store_item(py, objects, class, item)?;
    }

    let headers = objects.headers();
    headers.take_over(class, Header::load(py, objects.host(), page.header.as_deref())?);
    let has_dropped = !objects.records().keys(&class.name, DROPPED, b"", 1).is_empty();
    headers.set_frees_at_ms(class, if has_dropped { Some(0) } else { None });
    if page.is_renewal {
        // The user has changed no constraint, and so gets no refusal for what is stored.
        return Ok(());
    }
    violations.note_class(class);
    if page.is_last {
        violations.check_all(py, objects)
    } else {
        violations.check_number(py, objects)
    }
}

/// Writes one migrated object to the new table, or removes it there if it no longer exists. The
/// `SortedDict`s that the migration has created for it get numbers from `first_number` on.
/// Without `violations`, the constraints of its indexes are not checked.
fn store_object(
    py: Python<'_>,
    objects: &Objects,
    key: &Key,
    migrated: MigratedObject<'_>,
    first_number: u64,
    mut violations: Option<&mut Violations>,
) -> PyResult<()> {
    let object = objects.keep_changed(py, key);
    if let Some(violations) = &mut violations {
        violations.forget(key);
    }
    if object.exists() {
        delete_extra_records(objects, &object, first_number);
    }
    let Some(unstored) = migrated.unstored else {
        objects.clear(&object);
        return Ok(());
    };
    objects.overwrite(&object, migrated.version, &unstored.contents)?;
    mappings::adopt(objects, &object, &unstored.mappings, first_number)?;
    mappings::prepare_save(py, objects, &object)?;
    let Some(violations) = violations else {
        return index_entries::update_unchecked(py, objects, &object);
    };
    let updated = index_entries::update(py, objects, &object, |index: &Index, finding| {
        if let Finding::TakenKey(prefixes) = finding {
            violations.add_duplicate(key, index, prefixes);
        }
        Ok(())
    });
    if let Err(error) = updated {
        exit_if_out_of_memory(py, &error);
        violations.add_invalid(key, failure(py, key, &error).value(py).to_string());
    }
    Ok(())
}

fn store_item(
    py: Python<'_>,
    objects: &Objects,
    class: &Arc<Class>,
    item: MigratedItem<'_>,
) -> PyResult<()> {
    let Some(pair) = item.pair else {
        objects.delete_record(class, item.record_key.into());
        return Ok(());
    };
    let owner = Key::new(class, &item.name);
    let record = Pair::new(objects, &pair)?.dump(&owner).map_err(|it| failure(py, &owner, &it))?;
    objects.add_record(class, item.record_key.into(), item.version, record);
    Ok(())
}

/// Deletes the index entries and the `SortedDict` records that an earlier migration of this object
/// has written in the same upgrade.
fn delete_extra_records(objects: &Objects, object: &Object, first_number: u64) {
    let Key { class, name } = &object.key;
    index_entries::delete(objects, object);
    mappings::drop_all(objects, object);
    let tombstones = [DROPPED, &item_key::prefix(name)].concat();
    let mut created = item_key::head(name, first_number);
    created.truncate(created.len() - COUNTED_BYTES);
    for prefix in [tombstones, created] {
        for key in objects.records().keys(&class.name, &prefix, b"", usize::MAX) {
            objects.delete_record(class, key);
        }
    }
}

fn failure(py: Python<'_>, key: &Key, error: &PyErr) -> PyErr {
    let object = key.described(py);
    PyValueError::new_err(format!("{object} can't be migrated: {}", describe(py, error)))
}
