//! The records in an upgrade: the old worker exports a page of them, and the new one migrates it.

use bytes::Bytes;
use concoord_protocol::message::ExportPage;
use pyo3::prelude::*;

use super::classes::Key;
use super::objects::headers::Header;
use super::objects::keys::{self, HEADER};
use super::objects::saver::Saver;
use super::objects::table::Objects;

/// Reads the stored records of a page. Returns the function that exports them, for a forked process.
pub(crate) fn export(
    py: Python<'_>,
    objects: &Objects,
    page: ExportPage,
) -> impl FnOnce() -> PyResult<Bytes> {
    let ExportPage { class, names, renamed, .. } = page;
    let wanted: Vec<_> = names.iter().map(|it| keys::object(it)).chain([HEADER.into()]).collect();
    let mut records = objects.records.lock().get_stored(&class, &wanted);
    Saver::note_export(objects);
    move || {
        let header = records.pop().flatten().map(|header| header.value);
        let records = records.iter().map(|it| it.as_ref().map(|it| (it.version, &*it.value)));
        let page = (class, header.as_deref(), names.into_iter().zip(records).collect());
        objects.host.export_page(py, page, &renamed).map(Bytes::from_owner)
    }
}

/// Replaces the objects of an exported page. An `upgrade` has an id, a time and a log time.
pub(crate) fn migrate(
    py: Python<'_>,
    objects: &Objects,
    pipe: i32,
    upgrade: (u64, u64, u64),
) -> PyResult<()> {
    let (class, header, page) = objects.host.migrate_page(py, pipe, upgrade)?;
    let class = objects.classes.named(&class)?;
    let keys: Vec<_> = page.iter().map(|(name, _)| Key::new(class, name)).collect();
    objects.fetch(&keys);
    for (key, (_, migrated)) in keys.iter().zip(page) {
        objects.overwrite(py, key, migrated);
    }
    let mut old = Header::load(py, &objects.host, header.as_deref())?;
    // The migration has loaded the objects that were set aside, and the new table has all their keys.
    for name in old.set_aside.objects.clone().keys() {
        old.take_back(name);
    }
    if !class.has_lost_hook {
        (old.pending, old.walk) = (Vec::new(), None);
    }
    let mut headers = objects.headers.lock();
    let new = headers.of(class);
    *new = Header { count: new.count, strikes: new.strikes, ..old };
    Ok(())
}
