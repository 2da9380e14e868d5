//! Manages the worker: the process that hosts the objects of Python classes.
//!
//! The supervisor keeps a process running, and the [journal](concoord_core::journal) contains the
//! requests that a new one needs. All these processes run the same code;
//! [`worker_switch`](crate::hosting::worker_switch) switches to other code.

mod migrated_process;
mod output;
mod process;
mod ready_made;
mod state_pipes;
mod supervisor;
#[cfg(test)]
mod tests;

use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;

use bytes::Bytes;
use concoord_core::journal::CheckpointProgress;
use concoord_core::replica::WorkerAction;
use concoord_protocol::code::Code;
use concoord_protocol::message::ExportPage;
use concoord_store::Tables;

pub(crate) use self::migrated_process::{MigratedProcess, export_saved_state};
pub use self::process::LoadError;
use self::process::Process;
use self::supervisor::{Host, start_and_supervise, supervise};
use crate::hosting::monitor::Monitor;
use crate::hosting::record_service::WorkerTables;
use crate::node::config::WorkerSpec;
use crate::node::inbox::Inbox;
use crate::storage::SharedStore;
use crate::task::Task;

/// The worker. Its process is replaced when it ends.
pub(crate) struct Worker {
    host: Rc<Host>,
    /// `None` once the worker is halted.
    supervisor: Cell<Option<Task>>,
}

impl Worker {
    /// Starts a worker from the files of this host, and waits until it has loaded its classes. Its
    /// answers go to the inbox.
    pub(crate) async fn from_local_files(
        spec: WorkerSpec,
        default_class: &str,
        inbox: Inbox,
    ) -> Result<Self, LoadError> {
        let tables = WorkerTables::new(SharedStore::detached(), Tables::new());
        let (process, code) = Process::start_from_files(&spec, default_class, &tables).await?;
        for warning in &process.warnings {
            tracing::warn!("{warning}");
        }
        let host = Host::new(spec, Arc::new(code), default_class, tables, inbox);
        Ok(Self {
            supervisor: Some(Task::spawn(supervise(Rc::clone(&host), process))).into(),
            host,
        })
    }

    /// Returns the code in the files of this host, and the warnings about its methods.
    pub(crate) async fn inspect(spec: &WorkerSpec) -> Result<(Code, Vec<String>), LoadError> {
        let tables = WorkerTables::new(SharedStore::detached(), Tables::new());
        let (mut process, code) = Process::start_from_files(spec, "", &tables).await?;
        Ok((code, std::mem::take(&mut process.warnings)))
    }

    /// Returns the code that stored source files are with the Python and the packages of this host.
    pub(crate) async fn inspect_stored(
        spec: &WorkerSpec,
        stored: &Code,
    ) -> Result<Code, LoadError> {
        let tables = WorkerTables::new(SharedStore::detached(), Tables::new());
        let (_, code) = Process::start_with_any_packages(spec, stored, &tables).await?;
        Ok(code)
    }

    /// Starts a worker with stored code, and waits until it has loaded its classes. Fails if this host
    /// lacks the Python or the packages of that code.
    pub(crate) async fn from_stored_code(
        spec: WorkerSpec,
        code: Arc<Code>,
        default_class: &str,
        inbox: Inbox,
    ) -> Result<Self, LoadError> {
        let tables = WorkerTables::new(SharedStore::detached(), Tables::new());
        let started = Process::start_matching(&spec, &code, default_class, &tables).await;
        let process = started.map_err(|mismatch| LoadError(mismatch.reasons))?;
        let host = Host::new(spec, code, default_class, tables, inbox);
        Ok(Self {
            supervisor: Some(Task::spawn(supervise(Rc::clone(&host), process))).into(),
            host,
        })
    }

    /// Starts a worker with the cluster's code. `Event::Restored` or `Event::NotLoaded` follows.
    pub(crate) fn from_code(
        spec: WorkerSpec,
        code: Arc<Code>,
        default_class: &str,
        store: SharedStore,
        inbox: Inbox,
    ) -> Self {
        let tables = WorkerTables::new(store, Tables::new());
        let host = Host::new(spec, code, default_class, tables, inbox);
        Self { supervisor: Some(Task::spawn(start_and_supervise(Rc::clone(&host)))).into(), host }
    }

    /// If the code of `earlier` is the same and has not loaded, this new worker reports that failure at
    /// once, and tries again only after a pause. Otherwise each repair of a replica that awaits an
    /// upgrade would start Python.
    pub(crate) fn inherit_load_failure(&self, earlier: &Self) {
        if earlier.code() == self.code() {
            self.host.load_failure.replace(earlier.host.load_failure.borrow().clone());
        }
    }

    /// Ends the process, and starts no other one. The journal stays.
    pub(crate) fn halt(&self) {
        self.supervisor.take();
    }

    /// See [`Journal::repeat_steps_of`](concoord_core::journal::Journal::repeat_steps_of).
    pub(crate) fn repeat_steps_of(&self, other: &Self) {
        self.host.journal.borrow_mut().repeat_steps_of(&other.host.journal.borrow());
    }

    /// Continues with the process that has migrated the objects.
    pub(crate) fn adopt(
        spec: WorkerSpec,
        migrated: MigratedProcess,
        default_class: &str,
        inbox: Inbox,
    ) -> Self {
        let MigratedProcess { process, code, tables, dump } = migrated;
        let host = Host::new(spec, code, default_class, tables, inbox);
        host.journal.borrow_mut().start_from(dump);
        Self { supervisor: Some(Task::spawn(supervise(Rc::clone(&host), process))).into(), host }
    }

    /// Makes this the worker that the replica observes. Call it before the first request.
    pub(crate) fn set_monitor(&self, monitor: &Rc<Monitor>) {
        self.host.journal.borrow_mut().set_crash_record(Rc::clone(&monitor.record));
        self.host.journal.borrow_mut().set_last_partial(Rc::clone(&monitor.last_partial));
        monitor.largest.borrow_mut().tables = Some(self.host.tables.clone());
        assert!(self.host.monitor.set(Rc::clone(monitor)).is_ok(), "a worker has one replica");
    }

    /// Returns a task that tells the replica whether the code has the ready-made classes of this release.
    pub(crate) fn check_ready_made(&self) -> Task {
        Task::spawn(ready_made::check(Rc::clone(&self.host)))
    }

    pub(crate) fn code(&self) -> &Arc<Code> {
        &self.host.code
    }

    pub(crate) fn default_class(&self) -> &str {
        &self.host.default_class
    }

    pub(crate) fn tables(&self) -> &WorkerTables {
        &self.host.tables
    }

    /// Whether the process has no objects but those that it has started with.
    pub(crate) fn is_unused(&self) -> bool {
        self.host.journal.borrow().is_unused()
    }

    /// Whether `Event::Restored` is yet to follow.
    pub(crate) fn is_restoring(&self) -> bool {
        self.host.journal.borrow().is_restoring()
    }

    pub(crate) fn checkpoints(&self) -> CheckpointProgress {
        self.host.journal.borrow().checkpoints().clone()
    }

    /// Returns a page of objects for a migration. Without one, returns the dump of all objects: the
    /// worker must then get no calls meanwhile.
    pub(crate) async fn export(&self, page: Option<ExportPage>) -> Result<Bytes, LoadError> {
        let exported = self.host.export(page).await.expect("one migration runs at a time");
        exported.map_err(|reason| LoadError(reason.to_string()))
    }

    /// Returns the reads that this worker has not answered.
    pub(crate) fn reads(&self) -> Vec<WorkerAction> {
        self.host.journal.borrow().reads()
    }

    /// Sends a request of the core to the worker. The answer is delivered as an event.
    pub(crate) fn request(&self, action: WorkerAction) {
        if let WorkerAction::Open(tables) = &action {
            debug_assert!(self.is_unused(), "a process reads the same tables all its life");
            self.host.tables.replace(self.host.tables.store(), tables.clone());
        }
        if let WorkerAction::Stored(1..) = action {
            self.host.count_checkpoint();
        }
        let event = self.host.journal.borrow_mut().add(action);
        self.host.deliver(event);
        self.host.free_outdated();
        self.host.changed.notify_one();
        self.host.released.notify_one();
    }
}
