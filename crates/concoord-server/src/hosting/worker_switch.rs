//! Switches between workers with different code, as the core's [`CodeAction`]s demand.
//!
//! During an upgrade there are two workers: the current one, and one with the new code that
//! migrates a copy of the objects. In this module, *commit* means the decision to switch to the new
//! code ([`CodeAction::Commit`]), not the commit of an entry in Raft.
//!
//! A replica that lags or replays its log may apply the commit before its own migration has ended.
//! The requests after the commit then wait here.

mod attempt;
mod rehearsed;

use std::collections::{BTreeSet, VecDeque};
use std::rc::Rc;
use std::sync::Arc;

use concoord_core::replica::{CodeAction, Event, WorkerAction};
use concoord_protocol::code::{Code, Migration, UpgradeId};
use concoord_protocol::version::Version;
use concoord_store::Tables;

use self::attempt::{Attempt, MigrationProgress, Successor};
use self::rehearsed::RehearsedProcess;
use crate::hosting::monitor::Monitor;
use crate::hosting::record_service::WorkerTables;
use crate::hosting::worker::Worker;
use crate::node::config::WorkerSpec;
use crate::node::inbox::Inbox;
use crate::storage::SharedStore;
use crate::task::Task;

pub(crate) struct WorkerSwitch {
    spec: WorkerSpec,
    store: SharedStore,
    inbox: Inbox,
    monitor: Rc<Monitor>,
    /// `None` if the replica has no hosted classes, or no code yet.
    current: Option<Rc<Worker>>,
    /// See [`Worker::check_ready_made`].
    ready_made_check: Option<Task>,
    next: Option<NextWorker>,
    /// `None` if this replica keeps no process of a rehearsal.
    rehearsed: Option<RehearsedProcess>,
    /// A commit whose migration has not ended, and all requests after it.
    waiting: VecDeque<WorkerAction>,
}

/// The worker with the new code.
struct NextWorker {
    progress: Rc<MigrationProgress>,
    conversion: Option<Conversion>,
    _migration: Task,
}

/// A migration that reads the store without the current worker.
struct Conversion {
    id: UpgradeId,
    /// The tables to convert. A repair may replace them.
    tables: WorkerTables,
}

impl WorkerSwitch {
    pub(crate) fn new(
        spec: WorkerSpec,
        store: SharedStore,
        inbox: Inbox,
        worker: Option<Worker>,
        monitor: Rc<Monitor>,
    ) -> Self {
        if let Some(worker) = &worker {
            worker.set_monitor(&monitor);
            worker.tables().replace(store.clone(), Tables::new());
        }
        let ready_made_check = worker.as_ref().map(Worker::check_ready_made);
        let current = worker.map(Rc::new);
        Self {
            spec,
            store,
            inbox,
            monitor,
            current,
            ready_made_check,
            next: None,
            rehearsed: None,
            waiting: VecDeque::new(),
        }
    }

    /// Lets the process of a rehearsal serve the upgrade that follows.
    pub(crate) fn keep_rehearsed_processes(&mut self) {
        self.rehearsed = Some(RehearsedProcess::default());
    }

    pub(crate) const fn spec(&self) -> &WorkerSpec {
        &self.spec
    }

    /// Performs a request of the core. The answer is delivered as an event.
    pub(crate) fn request(&mut self, action: WorkerAction) {
        match action {
            WorkerAction::Code(CodeAction::Load(..)) | WorkerAction::Restore(_) => {
                let committed = self.cancel_migration();
                // The core assumes that the worker has the code of the last commit.
                if let (Some(code), WorkerAction::Restore(_)) = (committed, &action) {
                    self.load(code, &self.default_class());
                }
                // Only reads are left in the queue. They must see the restored state, so this
                // request goes first.
                self.waiting.push_front(action);
            }
            WorkerAction::Open(ref tables) => {
                let committed = self.cancel_migration();
                if let Some(conversion) = self.conversion() {
                    conversion.tables.replace(self.store.clone(), tables.clone());
                }
                // A worker that is still at earlier requests must not read the new tables.
                let used = self.current.as_ref().filter(|worker| !worker.is_unused());
                if let Some(code) = committed.or_else(|| used.map(|it| Arc::clone(it.code()))) {
                    self.load(code, &self.default_class());
                }
                self.waiting.push_front(action);
            }
            // The migration may wait for these.
            WorkerAction::Stored(_) | WorkerAction::Limit(_) | WorkerAction::Abstain(..) => {
                self.waiting.push_front(action);
            }
            // Bypass the queue: the old worker may be stuck at this call, which blocks the
            // migration.
            WorkerAction::Skip(number) | WorkerAction::SkipUnit(number, _)
                if !self.is_waiting(number) =>
            {
                self.waiting.push_front(action);
            }
            WorkerAction::Apply { .. }
            | WorkerAction::Read { .. }
            | WorkerAction::Checkpoint(..)
            | WorkerAction::SaveChanges(..)
            | WorkerAction::Compared(_)
            | WorkerAction::Patch(_)
            | WorkerAction::Skip(_)
            | WorkerAction::SkipUnit(..)
            | WorkerAction::Code(_) => self.waiting.push_back(action),
        }
        self.advance();
    }

    /// Performs the waiting requests, up to a commit whose migration has not ended. Call it in each
    /// turn.
    pub(crate) fn advance(&mut self) {
        while let Some(action) = self.waiting.pop_front() {
            let WorkerAction::Code(code_action) = &action else {
                // Only reads can be left for a worker that has gone, and their clients have been
                // disconnected.
                if let Some(worker) = &self.current {
                    worker.request(action);
                }
                continue;
            };
            match code_action {
                CodeAction::Load(code, default_class) => self.load(Arc::clone(code), default_class),
                CodeAction::Prepare(migration) => self.prepare(migration.clone(), Version::V1),
                CodeAction::Migrate(migration, version) => {
                    self.prepare(migration.clone(), *version);
                }
                CodeAction::Convert(migration, version) => {
                    if self.conversion().is_none_or(|it| it.id != migration.id) {
                        self.prepare(migration.clone(), *version);
                    }
                }
                CodeAction::Finish => {
                    let last = self.current.as_ref().map_or(0, |it| it.checkpoints().requested);
                    let next = self.next.as_ref().expect("the core migrates before it finishes");
                    next.progress.last_checkpoint.set(Some(last));
                }
                CodeAction::Abort => self.next = None,
                CodeAction::Commit(_, spared) => {
                    if !self.try_commit(spared) {
                        return self.waiting.push_front(action);
                    }
                }
            }
        }
    }

    fn conversion(&self) -> Option<&Conversion> {
        self.next.as_ref()?.conversion.as_ref()
    }

    fn default_class(&self) -> String {
        self.current.as_ref().map(|worker| worker.default_class().into()).unwrap_or_default()
    }

    /// Whether the call with that number is still in the queue, so that no worker has it yet.
    fn is_waiting(&self, number: u64) -> bool {
        self.waiting.iter().any(|action| {
            let WorkerAction::Apply { calls, .. } = action else { return false };
            calls.iter().any(|call| call.number == number)
        })
    }

    fn load(&mut self, code: Arc<Code>, default_class: &str) {
        if code.is_empty() {
            self.inbox.post(Event::Restored(Ok(())));
            return self.replace(None);
        }
        let (spec, inbox) = (self.spec.clone(), self.inbox.clone());
        let worker = Worker::from_code(spec, code, default_class, self.store.clone(), inbox);
        if let Some(earlier) = &self.current {
            worker.inherit_load_failure(earlier);
        }
        self.replace(Some(worker));
    }

    fn prepare(&mut self, migration: Migration, version: Version) {
        let progress = Rc::<MigrationProgress>::default();
        let conversion = migration.options.conversion.map(|_| {
            let tables = self.current.as_ref().map(|it| it.tables().all()).unwrap_or_default();
            Conversion { id: migration.id, tables: WorkerTables::new(self.store.clone(), tables) }
        });
        let attempt = Attempt {
            spec: self.spec.clone(),
            store: self.store.clone(),
            inbox: self.inbox.clone(),
            old_code: self.current.as_ref().map(|it| Arc::clone(it.code())).unwrap_or_default(),
            // A conversion must not keep a worker alive that a repair replaces.
            worker: if conversion.is_some() { None } else { self.current.clone() },
            converted: conversion.as_ref().map(|it| it.tables.clone()),
            first_checkpoint: self.current.as_ref().map_or(0, |it| it.checkpoints().requested),
            migration,
            rehearsed: self.rehearsed.clone(),
            progress: Rc::clone(&progress),
            status: Rc::clone(&self.monitor.migration),
        };
        let task = attempt.repeat(version);
        self.next = Some(NextWorker { progress, conversion, _migration: Task::spawn(task) });
    }

    /// Switches to the next worker. Returns false if its migration has not succeeded yet.
    fn try_commit(&mut self, spared: &BTreeSet<String>) -> bool {
        let is_migration = self.next.as_ref().is_some_and(|next| next.conversion.is_none());
        if !is_migration && let Some(old) = &self.current {
            // The old code might still load, and run the steps that the next worker repeats.
            old.halt();
        }
        let Some(NextWorker { progress, .. }) = &self.next else { return false };
        progress.committed.get_or_init(|| spared.clone());
        let Some(successor) = progress.result.take() else { return false };
        self.next = None;
        // After a restart, a migration that exports nothing may end before the old worker has its state.
        if !is_migration || self.current.as_ref().is_some_and(|old| old.is_restoring()) {
            self.inbox.post(Event::Restored(Ok(())));
        }
        let old = self.current.clone();
        self.replace(match successor {
            Successor::Process(migrated) => Some(Worker::adopt(
                self.spec.clone(),
                *migrated,
                &self.default_class(),
                self.inbox.clone(),
            )),
            Successor::NoWorker => None,
        });
        if !is_migration && let Some((new, old)) = self.current.as_ref().zip(old) {
            new.repeat_steps_of(&old);
        }
        true
    }

    /// Cancels the migration and all waiting requests except reads. The state that follows replaces
    /// their effects. Returns the code of the last cancelled commit.
    ///
    /// A conversion that is not finishing yet goes on, since it follows the changes of the store.
    fn cancel_migration(&mut self) -> Option<Arc<Code>> {
        self.next.take_if(|next| {
            next.conversion.is_none() || next.progress.last_checkpoint.get().is_some()
        });
        let committed = self.waiting.iter().rev().find_map(|action| {
            let WorkerAction::Code(CodeAction::Commit(code, _)) = action else { return None };
            Some(Arc::clone(code))
        });
        self.waiting.retain(|action| matches!(action, WorkerAction::Read { .. }));
        committed
    }

    fn replace(&mut self, worker: Option<Worker>) {
        self.monitor.forget_worker();
        if let Some(worker) = &worker {
            worker.set_monitor(&self.monitor);
            // The core does not repeat reads, so the new worker takes over the unanswered ones.
            for read in self.current.iter().flat_map(|old| old.reads()) {
                worker.request(read);
            }
        }
        self.ready_made_check = worker.as_ref().map(Worker::check_ready_made);
        self.current = worker.map(Rc::new);
        // Problems of the old worker no longer matter.
        self.inbox.post(Event::WorkerAvailable(Ok(())));
    }
}
