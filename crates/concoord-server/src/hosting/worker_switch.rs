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

use concoord_core::replica::{CodeAction, Event, WorkerAction};
use concoord_protocol::code::{Code, Migration};
use concoord_protocol::version::Version;
use tokio::time::sleep;

use crate::hosting::journal::CrashRecord;
use crate::hosting::worker::{MigratedProcess, Worker};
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
    result: Cell<Option<MigratedProcess>>,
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

    /// Performs a request of the core. The answer is delivered as an event.
    pub(crate) fn request(&mut self, action: WorkerAction) {
        match action {
            WorkerAction::Code(CodeAction::Load(_)) | WorkerAction::Restore(_) => {
                self.cancel_migration();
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
                self.current().request(action);
                continue;
            };
            match code_action {
                CodeAction::Load(code) => self.load(Arc::clone(code)),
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

    fn current(&self) -> &Rc<Worker> {
        self.current.as_ref().expect("only a replica with code has requests for a worker")
    }

    /// Whether the call with that number is still in the queue, so that no worker has it yet.
    fn is_waiting(&self, number: u64) -> bool {
        self.waiting.iter().any(|action| {
            let WorkerAction::Apply { calls, .. } = action else { return false };
            calls.iter().any(|call| call.number == number)
        })
    }

    fn load(&mut self, code: Arc<Code>) {
        self.replace(Worker::from_code(self.spec.clone(), code, self.inbox.clone()));
    }

    fn prepare(&mut self, migration: Migration, version: Version) {
        let progress = Rc::<MigrationProgress>::default();
        let worker = Rc::clone(self.current());
        let task = migrate(worker, migration, version, Rc::clone(&progress), self.inbox.clone());
        self.next = Some(NextWorker { progress, _migration: Task::spawn(task) });
    }

    /// Switches to the next worker. Returns false if its migration has not succeeded yet.
    fn try_commit(&mut self) -> bool {
        let progress = &self.next.as_ref().expect("the core prepares before it commits").progress;
        progress.is_committed.set(true);
        let Some(migrated) = progress.result.take() else { return false };
        self.next = None;
        self.replace(Worker::adopt(self.spec.clone(), migrated, self.inbox.clone()));
        true
    }

    /// Cancels the migration and all waiting requests except reads. The state that follows replaces
    /// their effects.
    fn cancel_migration(&mut self) {
        self.next = None;
        // The core assumes that the worker has the code of the last commit.
        let committed = self.waiting.iter().rev().find_map(|action| {
            let WorkerAction::Code(CodeAction::Commit(code)) = action else { return None };
            Some(Arc::clone(code))
        });
        self.waiting.retain(|action| matches!(action, WorkerAction::Read { .. }));
        if let Some(code) = committed {
            self.load(code);
        }
    }

    fn replace(&mut self, worker: Worker) {
        worker.set_crash_record(&self.crash_record);
        // The core does not repeat reads, so the new worker takes over the unanswered ones.
        for read in self.current.iter().flat_map(|old| old.reads()) {
            worker.request(read);
        }
        self.current = Some(Rc::new(worker));
        // Problems of the old worker no longer matter.
        self.inbox.post(Event::WorkerAvailable(Ok(())));
    }
}

/// Repeats the migration until it succeeds, and reports each result.
async fn migrate(
    worker: Rc<Worker>,
    migration: Migration,
    version: Version,
    progress: Rc<MigrationProgress>,
    inbox: Inbox,
) {
    loop {
        let reason = match worker.migrate(&migration, version).await {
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
