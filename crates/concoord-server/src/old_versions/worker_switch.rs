//! In cluster version 1, an upgrade migrates all objects as one dump while calls wait.

use concoord_protocol::code::Migration;
use concoord_protocol::version::Version;
use tokio::time::timeout;

use crate::hosting::worker::{LoadError, MigratedProcess, Worker};
use crate::node::config::WorkerSpec;
use crate::storage::SharedStore;

/// Returns a process with the new code, which has migrated the objects of `worker`.
pub(crate) async fn migrate_dump(
    spec: &WorkerSpec,
    store: &SharedStore,
    worker: Option<&Worker>,
    migration: &Migration,
) -> Result<MigratedProcess, LoadError> {
    let worker = worker.expect("version 1 adds no first worker");
    let (class, dump) = (worker.default_class(), worker.export(None));
    let migrated = MigratedProcess::run((spec, store.clone()), class, migration, Version::V1, dump);
    // The leader aborts a pending upgrade in time, but not an upgrade that it has already
    // committed.
    let limit = migration.timeout.saturating_add(spec.load_timeout);
    let late = |_| LoadError(format!("the migration did not end within {limit:?}"));
    timeout(limit, migrated).await.map_err(late)?
}
