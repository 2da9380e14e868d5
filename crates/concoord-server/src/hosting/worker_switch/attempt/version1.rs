//! In cluster version 1, an upgrade migrates all objects as one dump while calls wait.

use concoord_protocol::version::Version;
use tokio::time::timeout;

use super::{Attempt, Successor};
use crate::hosting::worker::{LoadError, MigratedProcess};

impl Attempt {
    pub(super) async fn migrate_dump(&self) -> Result<Successor, LoadError> {
        let Self { spec, store, worker, migration, .. } = self;
        let worker = worker.as_ref().expect("version 1 adds no first worker");
        let (class, dump) = (worker.default_class(), worker.export(None));
        let migrated =
            MigratedProcess::run((spec, store.clone()), class, migration, Version::V1, dump);
        // The leader aborts a pending upgrade in time, but not an upgrade that it has already
        // committed.
        let limit = migration.timeout.saturating_add(spec.load_timeout);
        let late = |_| LoadError(format!("the migration did not end within {limit:?}"));
        Ok(Successor::Process(Box::new(timeout(limit, migrated).await.map_err(late)??)))
    }
}
