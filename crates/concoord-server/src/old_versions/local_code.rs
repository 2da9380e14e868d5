//! A backup of cluster version 1 has all hosted objects in one dump.

use bytes::Bytes;
use concoord_core::format::durable::Content;
use concoord_protocol::code::{Code, Migration};
use concoord_protocol::version::Version;

use crate::hosting::local_code::backup_error::{BackupError, or_by_position};
use crate::hosting::worker::{MigratedProcess, export_saved_state};
use crate::node::config::{FieldMatching, ObjectSpec};
use crate::storage::SharedStore;

/// Returns the dump of a backup after a migration.
pub(crate) async fn migrate_dump(
    mut dump: Bytes,
    saved: &Code,
    migration: &Migration,
    fields: FieldMatching,
    ObjectSpec { worker, class, .. }: &ObjectSpec,
    store: &SharedStore,
) -> Result<Content, BackupError> {
    // Only the backup's own code knows the names of the fields.
    if fields == FieldMatching::ByName && !saved.is_empty() {
        let exported = export_saved_state(worker, saved, class, dump.clone()).await;
        dump = or_by_position(exported, saved, &migration.code)?.unwrap_or(dump);
    }
    let (spec, dump) = ((worker, store.clone()), std::future::ready(Ok(dump)));
    Ok(MigratedProcess::run(spec, class, migration, Version::default(), dump).await?.dump.into())
}
