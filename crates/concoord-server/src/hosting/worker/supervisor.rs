//! Sends a worker its requests, kills it if it takes too long, and replaces it if it has ended.

use std::cell::{Cell, RefCell};
use std::ffi::OsString;
use std::fs::File;
use std::io;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::{Bytes, BytesMut};
use concoord::transport::UnixWriter;
use concoord_core::journal::{Journal, NextMessage};
use concoord_core::reconcile::PartialCheckpoint;
use concoord_core::replica::{Event, SavedChanges};
use concoord_protocol::code::Code;
use concoord_protocol::error::ExternalError;
use concoord_protocol::message::{
    ExportPage, FromWorker, SnapshotId, ToWorker, Written, write_frame,
};
use concoord_protocol::unit::Mark;
use tokio::sync::{Notify, SetOnce, oneshot};
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use super::process::{Process, describe, next};
use super::state_pipes::{self, StatePipes};
use crate::fail_point::{before_worker_event, maybe_abort};
use crate::hosting::monitor::Monitor;
use crate::hosting::record_service::WorkerTables;
use crate::net::connection::Reader;
use crate::node::config::WorkerSpec;
use crate::node::inbox::Inbox;
use crate::task::Task;

/// Size of the buffer after which it is written to the worker.
const WRITE_BYTES: usize = 256 << 10;

/// Pause before a new worker is started. It doubles after each crash, so that a worker that always
/// crashes uses little processor time.
const RESTART_PAUSE: Duration = Duration::from_millis(100);

/// The longest pause. A worker that ran for longer resets the pause.
const RESTART_PAUSE_MAX: Duration = Duration::from_secs(5);

/// For how long a method of a folder may run before the programs learn that they wait for it.
const QUIET_TIME: Duration = Duration::from_secs(2);

/// How often the mark of the worker is read. A much longer interval is a pause of the whole host, which
/// is not the fault of a unit.
const OBSERVE_INTERVAL: Duration = Duration::from_millis(25);
const OBSERVE_INTERVAL_MAX: Duration = Duration::from_millis(250);

/// What outlives the processes of a worker.
pub(super) struct Host {
    pub(super) spec: WorkerSpec,
    pub(super) code: Arc<Code>,
    pub(super) default_class: String,
    pub(super) tables: WorkerTables,
    pub(super) journal: RefCell<Journal>,
    /// Notified when the journal has changed.
    pub(super) changed: Notify,
    pub(super) inbox: Inbox,
    /// Notified when the journal has changed, and so may release answers that it holds back.
    pub(super) released: Notify,
    /// Notified when an idle worker may have got work, and so must be checked again.
    needs_checks: Notify,
    pub(super) monitor: SetOnce<Rc<Monitor>>,
    /// Delivers the result of the last export.
    export_tx: Cell<Option<oneshot::Sender<Exported>>>,
    stored_checkpoints: Cell<u64>,
    /// See [`WorkerSpec::is_forgetful`].
    restart_due: Notify,
    /// Why the code does not load, as long as no process has loaded it.
    pub(super) load_failure: RefCell<Option<ExternalError>>,
    /// [`Process::command_for_renewal`] of the first process.
    pub(super) command_for_renewal: SetOnce<Option<Vec<OsString>>>,
}

type Exported = Result<Bytes, ExternalError>;

pub(super) async fn start_and_supervise(host: Rc<Host>) {
    let known_failure = host.load_failure.borrow().clone();
    let started = match known_failure {
        Some(reason) => Err(reason),
        None => Process::start(&host.spec, &host.code, &host.default_class, &host.tables)
            .await
            .map_err(|error| error.to_string().into()),
    };
    let process = match started {
        Ok(process) => process,
        Err(reason) => {
            host.load_failure.replace(Some(reason.clone()));
            // The core decides whether the replica stops. If it stays, the cause may go away.
            host.inbox.post(Event::NotLoaded(reason));
            let mut pause = RESTART_PAUSE_MAX;
            let process = host.replace(&mut pause).await;
            host.load_failure.take();
            process
        }
    };
    if !host.journal.borrow().is_restoring() {
        host.inbox.post(Event::Restored(Ok(())));
    }
    supervise(host, process).await;
}

enum ProcessEnd {
    Failed(String),
    /// This process takes over.
    Restarted(Box<Process>),
}

/// Keeps a worker running until this task is dropped.
pub(super) async fn supervise(host: Rc<Host>, mut process: Process) {
    host.command_for_renewal
        .set(process.command_for_renewal.take())
        .expect("a host has one supervisor");
    let (mut pause, monitor) = (RESTART_PAUSE, host.monitor.wait().await);
    loop {
        host.tables.store().platform.send_replace(process.platform.clone());
        let started = Instant::now();
        let end = tokio::select! {
            reason = host.serve(&mut process, monitor) => ProcessEnd::Failed(reason),
            next = host.restarted_process() => {
                host.journal.borrow_mut().invalidate_worker();
                ProcessEnd::Restarted(Box::new(next))
            }
        };
        process.kill().await;
        host.observe(monitor, Duration::ZERO);
        monitor.clear_mark();
        let is_invalid = host.journal.borrow().is_invalid();
        let unit = monitor.statistics.borrow_mut().interrupt().filter(|_| !is_invalid);
        let during = unit.as_ref().map(|unit| format!("during {unit}, ")).unwrap_or_default();
        let classes = host.code.classes().join(" and ");
        if let ProcessEnd::Failed(reason) = &end {
            tracing::warn!("the worker of {classes} is replaced: {during}{reason}");
        }
        let event = host.journal.borrow_mut().worker_ended();
        host.deliver(event);
        host.deliver_export();
        // A unit ends only a few workers.
        if unit.is_some() || is_invalid || started.elapsed() > RESTART_PAUSE_MAX {
            pause = RESTART_PAUSE;
        }
        process = match end {
            ProcessEnd::Failed(_) => host.replace(&mut pause).await,
            ProcessEnd::Restarted(next) => *next,
        };
    }
}

impl Host {
    pub(super) fn new(
        spec: WorkerSpec,
        code: Arc<Code>,
        default_class: &str,
        tables: WorkerTables,
        inbox: Inbox,
    ) -> Rc<Self> {
        let journal = RefCell::new(Journal::new(spec.apply_timeout, spec.load_timeout));
        Rc::new(Self {
            spec,
            code,
            default_class: default_class.into(),
            tables,
            journal,
            changed: Notify::new(),
            inbox,
            released: Notify::new(),
            needs_checks: Notify::new(),
            monitor: SetOnce::new(),
            export_tx: Cell::new(None),
            stored_checkpoints: Cell::new(0),
            restart_due: Notify::new(),
            load_failure: RefCell::default(),
            command_for_renewal: SetOnce::new(),
        })
    }

    /// The store has another checkpoint. Restarts the process at the first, second, fourth and so on.
    pub(super) fn count_checkpoint(&self) {
        let count = self.stored_checkpoints.get() + 1;
        self.stored_checkpoints.set(count);
        if self.spec.is_forgetful && count.is_power_of_two() {
            self.restart_due.notify_one();
        }
    }

    /// Returns a new process once a restart is due. The old one serves meanwhile, so no call waits for
    /// the imports.
    async fn restarted_process(&self) -> Process {
        loop {
            self.restart_due.notified().await;
            let started = Process::start(&self.spec, &self.code, &self.default_class, &self.tables);
            if let Ok(process) = started.await {
                return process;
            }
        }
    }

    /// See [`Journal::export`].
    pub(super) fn export(&self, page: Option<ExportPage>) -> oneshot::Receiver<Exported> {
        let (export_tx, export_rx) = oneshot::channel();
        self.export_tx.set(Some(export_tx));
        self.journal.borrow_mut().export(page);
        self.changed.notify_one();
        export_rx
    }

    /// Passes on the last export, if that has ended.
    fn deliver_export(&self) {
        if let Some(exported) = self.journal.borrow_mut().take_exported()
            && let Some(export_tx) = self.export_tx.take()
        {
            // The upgrade may have been aborted.
            drop(export_tx.send(exported));
        }
    }

    pub(super) fn deliver(&self, event: Option<Event>) {
        if let Some(event) = event {
            maybe_abort(before_worker_event(&event));
            self.inbox.post(event);
        }
    }

    /// Serves a worker until it must be replaced. Returns the reason.
    async fn serve(self: &Rc<Self>, process: &mut Process, monitor: &Monitor) -> String {
        let Process { child, reader, writer, states, .. } = process;
        let reason = tokio::select! {
            ended = self.write(writer, states, monitor) => ended,
            error = self.read(reader, states, monitor) => error,
            reason = self.check(states, monitor) => reason,
            ended = child.wait() => describe(ended),
        };
        if self.journal.borrow().has_timed_out() {
            process.end_with_stack().await;
        }
        process.tail.append_to(reason)
    }

    /// Tells the journal what the worker is running. Returns whether that has exceeded its limit.
    fn observe(&self, monitor: &Monitor, passed: Duration) -> bool {
        let mut journal = self.journal.borrow_mut();
        let has_timed_out = journal.observe(monitor.mark(), passed);
        let running = journal.running().map(|(mark, age)| (mark.clone(), age));
        if let Some((mark, age)) = &running {
            self.announce_long_unit(mark, *age, passed);
        }
        monitor.statistics.borrow_mut().running = running;
        has_timed_out
    }

    /// Tells the programs of a folder once which method they wait for. After a restart, that may be
    /// a call that no running program has made. `passed` is the time since the last look.
    fn announce_long_unit(&self, mark: &Mark, age: Duration, passed: Duration) {
        let is_folder = self.spec.breakpoint_lock.is_some();
        let quiet_time = QUIET_TIME.max(self.spec.slow_call);
        let has_become_long = age >= quiet_time && age.saturating_sub(passed) < quiet_time;
        if is_folder && has_become_long && !mark.unit.method.is_empty() {
            let limit = self.spec.apply_timeout;
            tracing::warn!(
                "waiting for {}, which has run for {quiet_time:?}. It is stopped after {limit:?} at \
                 the latest",
                mark.unit
            );
        }
    }

    /// Sends requests. Returns when the worker can't be written to or must be replaced.
    async fn write(
        &self,
        writer: &UnixWriter,
        states: &RefCell<StatePipes>,
        monitor: &Monitor,
    ) -> String {
        let mut out = BytesMut::new();
        let (slow_step, slow_unit) = (self.journal.borrow().slow_step(), self.spec.slow_call);
        write_frame(&ToWorker::Observe { slow_step, slow_unit }, &mut out);
        monitor.clear_mark();
        let sent = async { state_pipes::send(writer, &mut out, monitor.descriptor()?).await };
        if let Err(error) = sent.await {
            return format!("it can't be written to: {error}");
        }
        loop {
            if self.journal.borrow().has_failed() {
                return "it could not restore the state".into();
            }
            let next = self.journal.borrow_mut().send(&mut out);
            // Collect frames, so that one system call writes many of them.
            if next == NextMessage::Frame && out.len() < WRITE_BYTES {
                continue;
            }
            if next == NextMessage::Nothing && out.is_empty() {
                let report = self.journal.borrow_mut().report_quarantined();
                match report {
                    Some(event) => self.deliver(Some(event)),
                    None => self.changed.notified().await,
                }
                self.needs_checks.notify_one();
                continue;
            }
            if let Err(error) = send(next, &mut out, writer, states).await {
                return format!("it can't be written to: {error}");
            }
        }
    }

    /// Handles the answers of the worker. Returns when it has closed its socket or sent nonsense.
    async fn read(
        self: &Rc<Self>,
        reader: &mut Reader,
        states: &RefCell<StatePipes>,
        monitor: &Monitor,
    ) -> String {
        loop {
            while self.journal.borrow().is_holding() {
                self.released.notified().await;
            }
            let answer = match next(reader).await {
                // The state itself comes through a pipe, and may still be on its way.
                Ok(FromWorker::Snapshot(id, written)) => {
                    let written = written.map_err(|error| error.to_string());
                    let checkpoint = self.journal.borrow().checkpoint_of(id);
                    match checkpoint {
                        Some(number) => {
                            if let Err(reason) = self.receive_changes(number, written, states).await
                            {
                                return reason;
                            }
                        }
                        None => self.receive_state(id, written, states),
                    }
                    continue;
                }
                Ok(answer) => answer,
                Err(error) => return error.to_string(),
            };
            if let FromWorker::Report(report) = &answer {
                monitor.statistics.borrow_mut().add(report);
            }
            let received = self.journal.borrow_mut().receive(answer);
            let changed = self.journal.borrow_mut().take_changed_answer();
            self.deliver(changed);
            match received {
                Ok(event) => self.deliver(event),
                Err(error) => return error.to_string(),
            }
            // The next request may have waited for this answer.
            self.changed.notify_one();
        }
    }

    /// Handles a state that the worker has written, as soon as its pipe is read to the end.
    fn receive_state(
        self: &Rc<Self>,
        id: SnapshotId,
        written: Result<Written, String>,
        states: &RefCell<StatePipes>,
    ) {
        let mut states = states.borrow_mut();
        let Some(reader) = states.take(id) else { return };
        let host = Rc::clone(self);
        states.add_task(Task::spawn(async move {
            let state = reader.finish(written).await.map_err(Into::into);
            host.journal.borrow_mut().receive_state(id, state);
            host.deliver_export();
            host.free_outdated();
            host.changed.notify_one();
        }));
    }

    /// Handles the changes of a checkpoint. No later answer may overtake them.
    ///
    /// # Errors
    /// If changes that the worker has handed over are lost. The next worker writes them again.
    async fn receive_changes(
        &self,
        number: u64,
        written: Result<Written, String>,
        states: &RefCell<StatePipes>,
    ) -> Result<(), String> {
        let Some(reader) = states.borrow_mut().take(SnapshotId::Core(number)) else {
            return Ok(());
        };
        let saved = match written {
            Err(reason) => match reader.finish_partial_changes().await {
                Some(changes) => {
                    let tables = self.tables.keep(&self.code.classes());
                    SavedChanges::Partial(reason.into(), PartialCheckpoint { tables, changes })
                }
                None => SavedChanges::Failed(reason.into()),
            },
            Ok(Written { has_sets: true, .. }) => SavedChanges::Incomplete,
            Ok(written) => {
                let changes = reader.finish_changes(written).await?;
                SavedChanges::Complete(self.tables.keep(&self.code.classes()), changes)
            }
        };
        let event = self.journal.borrow_mut().receive_changes(number, saved);
        self.deliver(event);
        self.free_outdated();
        self.changed.notify_one();
        Ok(())
    }

    /// Frees old states in another thread: for hundreds of megabytes, this takes tens of
    /// milliseconds.
    pub(super) fn free_outdated(&self) {
        let outdated = self.journal.borrow_mut().take_outdated();
        if !outdated.is_empty() {
            spawn_blocking(move || drop(outdated));
        }
    }

    /// Returns when a worker that is alive must be replaced, with the reason.
    async fn check(&self, states: &RefCell<StatePipes>, monitor: &Monitor) -> String {
        let load_timeout = self.spec.load_timeout;
        loop {
            let (start, disk_time) = (Instant::now(), self.tables.disk_time());
            sleep(OBSERVE_INTERVAL).await;
            if self.is_at_breakpoint() {
                continue;
            }
            let excused = self.tables.disk_time().saturating_sub(disk_time);
            let passed = start.elapsed().saturating_sub(excused).min(OBSERVE_INTERVAL_MAX);
            if self.observe(monitor, passed) {
                return "it did not answer a request in time".into();
            }
            if self.journal.borrow().is_invalid() {
                return "it has run a call that must be skipped".into();
            }
            let is_saving = |id| self.journal.borrow().is_saving(id);
            if states.borrow_mut().stalled(Instant::now(), is_saving) > load_timeout {
                return format!("saving its state made no progress for {load_timeout:?}");
            }
            let is_idle = self.journal.borrow().is_worker_idle() && states.borrow().is_empty();
            if is_idle {
                self.needs_checks.notified().await;
            }
        }
    }

    fn is_at_breakpoint(&self) -> bool {
        let Some(path) = &self.spec.breakpoint_lock else { return false };
        File::open(path).is_ok_and(|file| file.try_lock_shared().is_err())
    }

    /// Starts a new worker. Tries again until one has loaded the code.
    async fn replace(&self, pause: &mut Duration) -> Process {
        let mut has_failed = false;
        loop {
            sleep(*pause).await;
            *pause = RESTART_PAUSE_MAX.min(*pause * 2);
            // Wait until the core has decided what to do, if a new worker would crash again.
            while self.journal.borrow().has_failed() {
                self.changed.notified().await;
            }
            match Process::start(&self.spec, &self.code, &self.default_class, &self.tables).await {
                Ok(process) => {
                    self.deliver(has_failed.then_some(Event::WorkerAvailable(Ok(()))));
                    return process;
                }
                Err(reason) => {
                    has_failed = true;
                    self.deliver(Some(Event::WorkerAvailable(Err(reason.to_string().into()))));
                }
            }
        }
    }
}

/// Writes the buffer and the next message.
async fn send(
    next: NextMessage,
    out: &mut BytesMut,
    writer: &UnixWriter,
    states: &RefCell<StatePipes>,
) -> io::Result<()> {
    match next {
        NextMessage::Frame | NextMessage::Nothing => state_pipes::send_bytes(writer, out).await,
        NextMessage::SaveState(request, id) => {
            write_frame(&request, out);
            let pipe = if matches!(request, ToWorker::SaveChanges(..)) {
                states.borrow_mut().read_changes(id)?
            } else {
                states.borrow_mut().read(id)?
            };
            state_pipes::send(writer, out, pipe).await
        }
        NextMessage::RestoreState(state) => {
            write_frame(&ToWorker::Restore, out);
            state_pipes::send(writer, out, state_pipes::write(state)?).await
        }
    }
}
