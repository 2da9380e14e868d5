//! The task that prepares the next worker for an upgrade, and reports how far it is.

mod version1;

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use concoord_core::replica::Event;
use concoord_protocol::code::Migration;
use concoord_protocol::version::Version;
use tokio::time::sleep;

use crate::hosting::migration::{Migrator, check_removed};
use crate::hosting::worker::{LoadError, MigratedProcess, Worker};
use crate::node::config::WorkerSpec;
use crate::node::inbox::Inbox;
use crate::storage::SharedStore;

/// Pause before a failed migration is repeated. The leader may commit the upgrade without this
/// replica's result, so a failure is not final.
const RETRY_PAUSE: Duration = Duration::from_secs(2);

/// Maximum length of the reason why a migration has failed. It becomes part of a log entry.
const REASON_CHARS_MAX: usize = 8 << 10;

/// How often the task looks whether a checkpoint is stored, or the pause has begun.
const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// The pause may begin when a round has migrated no more records than this.
const FEW_RECORDS: usize = 2000;

#[derive(Default)]
pub(super) struct MigrationProgress {
    /// The last checkpoint of the current worker that changes objects, once the pause has begun.
    pub(super) last_checkpoint: Cell<Option<u64>>,
    pub(super) is_committed: Cell<bool>,
    pub(super) result: Cell<Option<Successor>>,
}

/// What replaces the worker at a commit.
pub(super) enum Successor {
    Process(Box<MigratedProcess>),
    /// The new code is empty.
    NoWorker,
}

/// Migrates the objects of a worker, or starts the first one.
pub(super) struct Attempt {
    pub(super) spec: WorkerSpec,
    pub(super) store: SharedStore,
    pub(super) inbox: Inbox,
    pub(super) worker: Option<Rc<Worker>>,
    /// The checkpoint of that worker at which the upgrade began.
    pub(super) first_checkpoint: u64,
    pub(super) migration: Migration,
    pub(super) progress: Rc<MigrationProgress>,
}

impl Attempt {
    /// Repeats the migration until it succeeds, and reports each result.
    pub(super) async fn repeat(self, version: Version) {
        let id = self.migration.id;
        loop {
            let result = if version < Version::V2 {
                self.migrate_block().await
            } else {
                self.migrate_tables(version).await
            };
            let reason = match result {
                Ok(migrated) => {
                    self.progress.result.set(Some(migrated));
                    return self.inbox.post(Event::Prepared(id, Ok(())));
                }
                Err(error) => format!("{:.REASON_CHARS_MAX$}", error.to_string()).into(),
            };
            self.inbox.post(if self.progress.is_committed.get() {
                Event::MigrationFailedAfterCommit(reason)
            } else {
                Event::Prepared(id, Err(reason))
            });
            sleep(RETRY_PAUSE).await;
        }
    }

    async fn migrate_tables(&self, version: Version) -> Result<Successor, LoadError> {
        let Self { spec, store, worker, migration, progress, .. } = self;
        self.await_checkpoint(self.first_checkpoint).await?;
        let mut migrator = None;
        if !migration.code.is_empty() {
            let classes = worker
                .iter()
                .flat_map(|old| old.code().classes().into_iter().map(move |it| (old, it)));
            let tables =
                classes.map(|(old, class)| (class.clone(), old.tables().of(&class))).collect();
            let exporter = worker.as_ref().map(|old| {
                (Rc::clone(old), migration.changes.migrated_classes(old.code(), &migration.code))
            });
            let started =
                Migrator::start(spec, (store.clone(), tables), exporter, migration, version)
                    .await?;
            let migrator = migrator.insert(started);
            migrator.migrate_all().await?;
            // If objects change faster than they migrate, the pause must take the rest.
            let mut last = usize::MAX;
            while let count @ FEW_RECORDS.. = migrator.catch_up().await?
                && count < last
            {
                last = count;
            }
        }
        self.inbox.post(Event::Migrated(migration.id, Ok(())));
        while progress.last_checkpoint.get().is_none() {
            sleep(POLL_INTERVAL).await;
            if let Some(migrator) = &mut migrator {
                migrator.catch_up().await?;
            }
        }
        self.await_checkpoint(progress.last_checkpoint.get().unwrap_or_default()).await?;
        let Some(mut migrator) = migrator else { return Ok(Successor::NoWorker) };
        migrator.catch_up().await?;
        Ok(Successor::Process(Box::new(migrator.finish().await?)))
    }

    /// Waits until the store has that checkpoint of the old worker. Checks its objects then.
    async fn await_checkpoint(&self, number: u64) -> Result<(), LoadError> {
        let Some(worker) = &self.worker else { return Ok(()) };
        loop {
            let progress = worker.checkpoints();
            if progress.stored >= number {
                return check_removed(worker.tables(), &self.migration).await;
            }
            let needs_another = progress.needs_another(number);
            if let Some((_, reason)) = progress.failure.filter(|(failed, _)| *failed >= number) {
                return Err(LoadError(reason.to_string()));
            }
            // No later checkpoint can complete it: after the commit, they wait for the new worker.
            if needs_another && self.progress.is_committed.get() {
                return Err(LoadError("the checkpoint before the commit is incomplete".into()));
            }
            sleep(POLL_INTERVAL).await;
        }
    }
}
