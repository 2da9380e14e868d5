//! Processes that take part in a migration, before one of them becomes the worker.

use std::sync::Arc;

use bytes::Bytes;
use concoord_protocol::code::{Code, Migration};
use concoord_protocol::message::ToWorker;
use concoord_protocol::version::Version;
use concoord_store::{NamedChanges, Tables};

use super::process::{LoadError, Process, next};
use super::state_pipes::decode_changes;
use crate::hosting::record_service::WorkerTables;
use crate::node::config::WorkerSpec;
use crate::storage::SharedStore;

/// A process with new code that has migrated the objects, or is doing so.
pub(crate) struct MigratedProcess {
    pub(super) process: Process,
    pub(super) code: Arc<Code>,
    pub(crate) tables: WorkerTables,
    /// The state after the migration, if that is a dump and not in the tables.
    pub(crate) dump: Option<Bytes>,
}

impl MigratedProcess {
    /// Starts a process with the new code, and migrates the dump that `old_state` returns.
    pub(crate) async fn run(
        (spec, store): (&WorkerSpec, SharedStore),
        default_class: &str,
        migration: &Migration,
        version: Version,
        old_state: impl Future<Output = Result<Bytes, LoadError>>,
    ) -> Result<Self, LoadError> {
        let (code, tables) = (Arc::clone(&migration.code), WorkerTables::new(store, Tables::new()));
        let (mut process, old_state) =
            tokio::try_join!(Process::start(spec, &code, default_class, &tables), old_state)?;
        let dump = Some(process.migrate(migration, version, old_state).await?);
        Ok(Self { process, code, tables, dump })
    }

    /// Starts a process with the new code, which writes its objects into these tables.
    pub(crate) async fn start(
        spec: &WorkerSpec,
        code: Arc<Code>,
        tables: WorkerTables,
    ) -> Result<Self, LoadError> {
        let process = Process::start(spec, &code, "", &tables).await?;
        Ok(Self { process, code, tables, dump: None })
    }

    pub(crate) fn code(&self) -> &Code {
        &self.code
    }

    pub(crate) fn is_running(&mut self) -> bool {
        matches!(self.process.child.try_wait(), Ok(None))
    }

    /// Continues with these tables.
    pub(crate) async fn open(&mut self, tables: Tables) -> Result<(), LoadError> {
        self.tables.replace(self.tables.store(), tables);
        self.process.tell(&ToWorker::Open).await.map_err(gone)?;
        next(&mut self.process.reader).await.map(drop).map_err(gone)
    }

    /// Returns why a table needs a migration, if it does. The old code has `described` its types.
    pub(crate) async fn compare_types(
        &mut self,
        described: Bytes,
        version: Version,
    ) -> Result<Option<String>, LoadError> {
        match self.process.pass(described, ToWorker::CompareTypes(version)).await {
            Ok(reason) => Ok(reason),
            Err(_) => Err(self.process.crash().await),
        }
    }

    /// Starts a process that exports the objects in these tables, with any versions of the packages.
    pub(crate) async fn exporter(
        spec: &WorkerSpec,
        code: Arc<Code>,
        tables: WorkerTables,
    ) -> Result<Self, LoadError> {
        let (process, _) = Process::start_with_any_packages(spec, &code, &tables).await?;
        Ok(Self { process, code, tables, dump: None })
    }

    /// Migrates an exported page. Returns the changes of the tables.
    pub(crate) async fn migrate_page(
        &mut self,
        &Migration { id, time_ms, rewound_ms, salt, clock_ms, .. }: &Migration,
        version: Version,
        page: Bytes,
    ) -> Result<NamedChanges, LoadError> {
        let migrate = ToWorker::MigratePage { id, time_ms, rewound_ms, salt, clock_ms, version };
        let changes =
            self.process.convert(page, migrate, ToWorker::SaveChanges(0, version)).await?;
        decode_changes(changes).await.map_err(LoadError)
    }

    /// Tells the process that its tables have these changes.
    pub(crate) async fn confirm_page(&mut self) -> Result<(), LoadError> {
        self.process.tell(&ToWorker::Stored(0)).await.map_err(gone)
    }
}

fn gone(error: impl std::fmt::Display) -> LoadError {
    LoadError(format!("the worker crashed during the migration: {error}"))
}

/// Converts a saved state to the form that other code can migrate, with the code that wrote it.
/// The packages of that code may have other versions by now.
pub(crate) async fn export_saved_state(
    spec: &WorkerSpec,
    code: &Code,
    default_class: &str,
    state: Bytes,
) -> Result<Bytes, LoadError> {
    Process::export_with_any_packages(spec, code, default_class, state).await
}
