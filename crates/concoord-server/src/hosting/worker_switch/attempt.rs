//! The task that prepares the next worker for an upgrade, and reports how far it is.

use std::cell::{Cell, OnceCell, RefCell};
use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use concoord_core::replica::Event;
use concoord_protocol::activity::MigrationStatus;
use concoord_protocol::code::{Code, Migration};
use concoord_protocol::version::Version;
use tokio::time::sleep;

use super::rehearsed::RehearsedProcess;
use crate::hosting::local_code::conversion_exporter;
use crate::hosting::migration::{Migrator, Old, check_removed};
use crate::hosting::record_service::WorkerTables;
use crate::hosting::worker::{LoadError, MigratedProcess, Worker};
use crate::node::config::WorkerSpec;
use crate::node::inbox::Inbox;
use crate::old_versions::worker_switch as version1;
use crate::storage::SharedStore;

/// Pause before a failed migration is repeated. The leader may commit the upgrade without this
/// replica's result, so a failure is not final.
const RETRY_PAUSE: Duration = Duration::from_secs(2);

/// Maximum length of the reason why a migration has failed. It becomes part of a log entry.
const REASON_CHARS_MAX: usize = 256 << 10;

/// How often the task looks whether a checkpoint is stored, or the pause has begun.
const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// The pause may begin when a round has migrated no more records than this.
const FEW_RECORDS: usize = 2000;

#[derive(Default)]
pub(super) struct MigrationProgress {
    /// The last checkpoint of the current worker that changes objects, once the pause has begun.
    pub(super) last_checkpoint: Cell<Option<u64>>,
    /// The classes that the commit has spared.
    pub(super) committed: OnceCell<BTreeSet<String>>,
    pub(super) result: Cell<Option<Successor>>,
}

/// What replaces the worker at a commit.
pub(super) enum Successor {
    Process(Box<MigratedProcess>),
    /// The new code is empty.
    NoWorker,
}

/// Why an attempt has failed.
enum Failure {
    /// The new code of a conversion does not load on this host.
    NotLoaded(LoadError),
    Migration(LoadError),
}

impl From<LoadError> for Failure {
    fn from(error: LoadError) -> Self {
        Self::Migration(error)
    }
}

/// Migrates the objects of a worker, or starts the first one.
pub(super) struct Attempt {
    pub(super) spec: WorkerSpec,
    pub(super) store: SharedStore,
    pub(super) inbox: Inbox,
    pub(super) old_code: Arc<Code>,
    /// The worker with that code. A conversion has none.
    pub(super) worker: Option<Rc<Worker>>,
    /// The tables that a conversion reads.
    pub(super) converted: Option<WorkerTables>,
    /// The checkpoint of that worker at which the upgrade began.
    pub(super) first_checkpoint: u64,
    pub(super) migration: Migration,
    pub(super) rehearsed: Option<RehearsedProcess>,
    pub(super) progress: Rc<MigrationProgress>,
    pub(super) status: Rc<RefCell<MigrationStatus>>,
}

impl Attempt {
    /// Repeats the migration until it succeeds, and reports each result.
    pub(super) async fn repeat(self, version: Version) {
        let id = self.migration.id;
        loop {
            let result = if version < Version::V2 {
                self.migrate_dump().await.map_err(Failure::from)
            } else {
                self.migrate_tables(version).await
            };
            let is_committed = self.progress.committed.get().is_some();
            let text = |error: LoadError| {
                String::from_iter(error.to_string().chars().take(REASON_CHARS_MAX)).into()
            };
            let event = match result {
                Ok(migrated) => {
                    self.progress.result.set(Some(migrated));
                    // After a commit, this only wakes the replica.
                    return self.inbox.post(Event::Prepared(id, Ok(BTreeSet::new())));
                }
                Err(Failure::NotLoaded(error)) if is_committed => Event::NotLoaded(text(error)),
                Err(Failure::NotLoaded(error)) => Event::NextNotLoaded(id, text(error)),
                Err(Failure::Migration(error)) if is_committed => {
                    Event::MigrationFailedAfterCommit(text(error))
                }
                Err(Failure::Migration(error)) => Event::Prepared(id, Err(text(error))),
            };
            self.inbox.post(event);
            sleep(RETRY_PAUSE).await;
        }
    }

    async fn migrate_dump(&self) -> Result<Successor, LoadError> {
        let Self { spec, store, worker, migration, .. } = self;
        let process = version1::migrate_dump(spec, store, worker.as_deref(), migration).await?;
        Ok(Successor::Process(Box::new(process)))
    }

    async fn migrate_tables(&self, version: Version) -> Result<Successor, Failure> {
        let Self { migration, progress, .. } = self;
        self.status.replace(MigrationStatus {
            code: migration.code.digest(),
            ..MigrationStatus::default()
        });
        self.await_checkpoint(self.first_checkpoint).await?;
        if migration.code.is_empty() {
            self.await_pause(None).await?;
            return Ok(Successor::NoWorker);
        }
        let mut migrator = match &self.converted {
            Some(tables) => self.start_conversion(tables, version).await?,
            None => self.start(version).await?,
        };
        self.migrate_needed(&mut migrator, version).await?;
        // Calls may have stored further types meanwhile.
        self.migrate_needed(&mut migrator, version).await?;
        // If objects change faster than they migrate, the pause must take the rest.
        let mut last = usize::MAX;
        while let count @ FEW_RECORDS.. = migrator.catch_up().await?
            && count < last
        {
            last = count;
        }
        self.await_pause(Some(&mut migrator)).await?;
        // This repeats only if the commit spares other classes.
        loop {
            let spared = self.migrate_needed(&mut migrator, version).await?;
            migrator.catch_up().await?;
            migrator.finish().await?;
            self.inbox.post(Event::Prepared(migration.id, Ok(spared.clone())));
            if let Some(rehearsed) = &self.rehearsed
                && migration.options.is_rehearsal
                && self.converted.is_none()
                && !migrator.has_drafts()
            {
                rehearsed.keep(migrator.into_process());
                // A rehearsal has no commit. Its abort ends this task.
                return std::future::pending().await;
            }
            while progress.committed.get().is_none() {
                sleep(POLL_INTERVAL).await;
            }
            if progress.committed.get() == Some(&spared) {
                return Ok(Successor::Process(Box::new(migrator.into_process())));
            }
        }
    }

    async fn start(&self, version: Version) -> Result<Migrator, LoadError> {
        let tables = self.worker.iter().flat_map(|old| {
            old.code().classes().into_iter().map(|class| (class.clone(), old.tables().of(&class)))
        });
        let (store, worker, migration) =
            (self.store.clone(), self.worker.clone(), self.migration.clone());
        let tables = WorkerTables::new(store.clone(), tables.collect());
        let old = Old { store, tables, worker, migration, version };
        let status = Rc::clone(&self.status);
        let kept = self.rehearsed.as_ref().and_then(|it| it.take(&self.migration.code));
        // A rehearsal never reuses the process: each `open` begins with one, and must import anew.
        if let Some(process) = kept
            && !self.migration.options.is_rehearsal
        {
            return Ok(Migrator::with_process(process, old, status));
        }
        Migrator::start(&self.spec, old, status).await
    }

    /// Starts the new worker, and a process that exports the `tables` in place of the old worker.
    async fn start_conversion(
        &self,
        tables: &WorkerTables,
        version: Version,
    ) -> Result<Migrator, Failure> {
        let Self { spec, store, old_code, migration, .. } = self;
        let old = Old {
            store: store.clone(),
            tables: tables.clone(),
            worker: None,
            migration: migration.clone(),
            version,
        };
        let started = Migrator::start(spec, old, Rc::clone(&self.status)).await;
        let mut migrator = started.map_err(Failure::NotLoaded)?;
        migrator.set_exporter(conversion_exporter(old_code, migration, spec, tables).await?);
        Ok(migrator)
    }

    /// Migrates the classes that need it and have no draft yet. Returns the spared ones.
    async fn migrate_needed(
        &self,
        migrator: &mut Migrator,
        version: Version,
    ) -> Result<BTreeSet<String>, LoadError> {
        let Migration { code, changes, .. } = &self.migration;
        let old = &self.old_code;
        let spared = match self.progress.committed.get() {
            Some(spared) => spared.clone(),
            None if version < Version::V3 || self.converted.is_some() => BTreeSet::new(),
            None => migrator.find_spared(&changes.sparable_classes(old, code)).await?,
        };
        let mut classes = changes.migrated_classes(old, code);
        classes.retain(|class| !spared.contains(class));
        if self.progress.committed.get().is_none() {
            migrator.check_space(&classes)?;
        }
        migrator.migrate(&classes).await.map(|()| spared)
    }

    /// Reports that the pause may begin, and waits until the store has its checkpoint.
    async fn await_pause(&self, mut migrator: Option<&mut Migrator>) -> Result<(), LoadError> {
        self.inbox.post(Event::Migrated(self.migration.id, Ok(())));
        loop {
            if let Some(number) = self.progress.last_checkpoint.get() {
                return self.await_checkpoint(number).await;
            }
            sleep(POLL_INTERVAL).await;
            if let Some(migrator) = &mut migrator {
                migrator.catch_up().await?;
            }
        }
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
            if needs_another && self.progress.committed.get().is_some() {
                return Err(LoadError("the checkpoint before the commit is incomplete".into()));
            }
            sleep(POLL_INTERVAL).await;
        }
    }
}
