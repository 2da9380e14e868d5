//! Switches between workers with different code, as the core's [`CodeAction`]s demand.
//!
//! During an upgrade there are two workers: the current one, and one with the new code that
//! migrates a copy of the objects. In this module, *commit* means the decision to switch to the new
//! code ([`CodeAction::Commit`]), not the commit of an entry in Raft.
//!
//! A replica that lags or replays its log may apply the commit before its own migration has ended.
//! The requests after the commit then wait here.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use concoord_core::replica::{CodeAction, Event, WorkerAction};
use concoord_protocol::code::{Code, Migration};
use concoord_protocol::version::Version;
use tokio::time::{sleep, timeout};

use crate::hosting::journal::CrashRecord;
use crate::hosting::worker::{LoadError, MigratedProcess, Worker};
use crate::node::config::WorkerSpec;
use crate::node::inbox::Inbox;
use crate::task::Task;

/// Pause before a failed migration is repeated. The leader may commit the upgrade without this
/// replica's result, so a failure is not final.
const RETRY_PAUSE: Duration = Duration::from_secs(2);

/// Maximum length of the reason why a migration has failed. It becomes part of a log entry.
const REASON_CHARS_MAX: usize = 8 << 10;

pub(crate) struct WorkerSwitch {
    spec: WorkerSpec,
    inbox: Inbox,
    crash_record: Rc<RefCell<CrashRecord>>,
    /// `None` if the replica has no hosted classes, or no code yet.
    current: Option<Rc<Worker>>,
    next: Option<NextWorker>,
    /// A commit whose migration has not ended, and all requests after it.
    waiting: VecDeque<WorkerAction>,
}

/// The worker with the new code.
struct NextWorker {
    progress: Rc<MigrationProgress>,
    _migration: Task,
}

#[derive(Default)]
struct MigrationProgress {
    is_committed: Cell<bool>,
    result: Cell<Option<Successor>>,
}

/// What replaces the worker at a commit.
enum Successor {
    Process(Box<MigratedProcess>),
    /// The new code is empty.
    NoWorker,
}

impl WorkerSwitch {
    pub(crate) fn new(
        spec: WorkerSpec,
        inbox: Inbox,
        worker: Option<Worker>,
        crash_record: Rc<RefCell<CrashRecord>>,
    ) -> Self {
        let current = worker.inspect(|worker| worker.set_crash_record(&crash_record)).map(Rc::new);
        Self { spec, inbox, crash_record, current, next: None, waiting: VecDeque::new() }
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
            // Bypass the queue: the old worker may be stuck at this call, which blocks the
            // migration.
            WorkerAction::Skip(number) if !self.is_waiting(number) => {
                self.waiting.push_front(action);
            }
            WorkerAction::Apply { .. }
            | WorkerAction::Read { .. }
            | WorkerAction::Snapshot(_)
            | WorkerAction::Checkpoint(..)
            | WorkerAction::Skip(_)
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
                CodeAction::Prepare(migration, version) => {
                    self.prepare(migration.clone(), *version);
                }
                CodeAction::Abort => self.next = None,
                CodeAction::Commit(_) => {
                    if !self.try_commit() {
                        return self.waiting.push_front(action);
                    }
                }
            }
        }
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
        self.replace(Some(Worker::from_code(spec, code, default_class, inbox)));
    }

    fn prepare(&mut self, migration: Migration, version: Version) {
        let progress = Rc::<MigrationProgress>::default();
        let attempt =
            Attempt { spec: self.spec.clone(), worker: self.current.clone(), migration, version };
        let task = migrate(attempt, Rc::clone(&progress), self.inbox.clone());
        self.next = Some(NextWorker { progress, _migration: Task::spawn(task) });
    }

    /// Switches to the next worker. Returns false if its migration has not succeeded yet.
    fn try_commit(&mut self) -> bool {
        let progress = &self.next.as_ref().expect("the core prepares before it commits").progress;
        progress.is_committed.set(true);
        let Some(successor) = progress.result.take() else { return false };
        self.next = None;
        self.replace(match successor {
            Successor::Process(migrated) => Some(Worker::adopt(
                self.spec.clone(),
                *migrated,
                &self.default_class(),
                self.inbox.clone(),
            )),
            Successor::NoWorker => None,
        });
        true
    }

    /// Cancels the migration and all waiting requests except reads. The state that follows replaces
    /// their effects. Returns the code of the last cancelled commit.
    fn cancel_migration(&mut self) -> Option<Arc<Code>> {
        self.next = None;
        let committed = self.waiting.iter().rev().find_map(|action| {
            let WorkerAction::Code(CodeAction::Commit(code)) = action else { return None };
            Some(Arc::clone(code))
        });
        self.waiting.retain(|action| matches!(action, WorkerAction::Read { .. }));
        committed
    }

    fn replace(&mut self, worker: Option<Worker>) {
        if let Some(worker) = &worker {
            worker.set_crash_record(&self.crash_record);
            // The core does not repeat reads, so the new worker takes over the unanswered ones.
            for read in self.current.iter().flat_map(|old| old.reads()) {
                worker.request(read);
            }
        }
        self.current = worker.map(Rc::new);
        // Problems of the old worker no longer matter.
        self.inbox.post(Event::WorkerAvailable(Ok(())));
    }
}

/// An attempt to migrate the objects of a worker, or to start the first one.
struct Attempt {
    spec: WorkerSpec,
    worker: Option<Rc<Worker>>,
    migration: Migration,
    version: Version,
}

impl Attempt {
    async fn run(&self) -> Result<Successor, LoadError> {
        let Self { spec, worker, migration, version } = self;
        let default_class = worker.as_ref().map_or("", |worker| worker.default_class());
        let state = async {
            let Some(worker) = worker else { return Ok(Bytes::new()) };
            worker.export(migration, *version).await
        };
        let successor = async {
            if migration.code.is_empty() {
                // Nobody needs the state, but it shows that the worker has finished its steps.
                return state.await.map(|_| Successor::NoWorker);
            }
            let migrated = MigratedProcess::run(spec, default_class, migration, *version, state);
            Ok(Successor::Process(Box::new(migrated.await?)))
        };
        // The leader aborts a pending upgrade in time, but not one that it has already committed.
        let limit = migration.timeout.saturating_add(spec.load_timeout);
        let successor = timeout(limit, successor).await;
        successor.map_err(|_| LoadError(format!("the migration did not end within {limit:?}")))?
    }
}

/// Repeats the migration until it succeeds, and reports each result.
async fn migrate(attempt: Attempt, progress: Rc<MigrationProgress>, inbox: Inbox) {
    let migration = &attempt.migration;
    loop {
        let reason = match attempt.run().await {
            Ok(migrated) => {
                progress.result.set(Some(migrated));
                return inbox.post(Event::Prepared(migration.id, Ok(())));
            }
            Err(error) => format!("{:.REASON_CHARS_MAX$}", error.to_string()).into(),
        };
        inbox.post(if progress.is_committed.get() {
            Event::MigrationFailedAfterCommit(reason)
        } else {
            Event::Prepared(migration.id, Err(reason))
        });
        sleep(RETRY_PAUSE).await;
    }
}
