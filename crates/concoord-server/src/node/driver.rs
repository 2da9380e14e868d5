//! The driver: the one task that owns a replica.
//!
//! Each turn passes all pending events to the replica and performs the actions that it returns. The
//! driver also owns the components that these actions concern: clients, peers, processes and the
//! worker. Their tasks end with it.

mod durability;
mod erasing;
mod folder_notes;
mod members_file;
mod name_lookup;
mod performing;
mod restoring;
mod startup;
mod stored_code;
mod ticks;
mod worker_batch;

use std::cell::RefCell;
use std::io;
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use concoord_core::replica::{Action, Event, Rejoin, Replica};
use concoord_protocol::code::Code;
use tokio::net::TcpListener;
use tokio::runtime::{Builder, LocalOptions, LocalRuntime};

pub(super) use self::durability::Disk;
use self::folder_notes::FolderNotes;
use self::members_file::MembersFile;
use self::ticks::Ticks;
use self::worker_batch::WorkerBatch;
use crate::access::AuditLog;
use crate::archiver::Archiver;
use crate::date::wall_ms;
use crate::fail_point::maybe_abort;
use crate::history::History;
use crate::hosting::local_code;
use crate::hosting::monitor::Monitor;
use crate::hosting::worker_switch::WorkerSwitch;
use crate::net::clients::Clients;
use crate::net::endpoint::Endpoint;
use crate::net::peers::Peers;
use crate::node::config::{ReplicaConfig, TICK};
use crate::node::dns_publishers::DnsPublishers;
use crate::node::inbox::Inbox;
use crate::node::local_replica::FrontEnd;
use crate::node::process_watch::ProcessWatch;
use crate::node::run_error::RunError;
use crate::node::test_clock::TestClock;
use crate::observe::metrics::Metrics;
use crate::storage::{BackupEraser, StorageEvent, StoreThread, stored_class};
use crate::task::Task;

/// How often the driver yields before a turn at most. It yields only if at least [`NEW_EVENTS_MIN`]
/// have arrived since the last time.
const COLLECT_MAX: usize = 16;
const NEW_EVENTS_MIN: usize = 2;

/// How long a replica that is stopped may take to leave the view.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(1);

/// The same with hosted objects. Their last comparison comes first, and may take a second.
const HOSTED_LEAVE_TIMEOUT: Duration = Duration::from_secs(2);

/// The same for a folder, whose last checkpoint may be large. The core gives up earlier if a call hangs.
const FOLDER_LEAVE_TIMEOUT: Duration = Duration::from_mins(1);

/// How long [`run`] waits for its files to close. Short, so that a hanging disk can't block the exit.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

/// The same for a folder. Its user may copy it next, and closing the store also removes SQLite's WAL.
const FOLDER_CLOSE_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) const STILL_LOCKED: &str =
    "the data folder stays locked until its files are closed: check the disk";

/// Creates the runtime for [`run`]. It has one thread, so no other task on it may block.
///
/// # Errors
/// If the system can't provide the resources, such as file descriptors.
pub fn runtime() -> io::Result<LocalRuntime> {
    Builder::new_current_thread().enable_all().build_local(LocalOptions::default())
}

/// Runs a replica on `listener` until `shutdown` completes. With `None`, it serves only the Unix socket.
///
/// After `shutdown` the replica has up to two seconds to leave the view. A replica that
/// [stays alone](ReplicaConfig::stays_alone) has up to a minute for its last checkpoint. `serving` is
/// called once, when the replica starts to serve calls. Returns the reason for the end as a sentence for
/// operators.
///
/// At the end it waits up to one second for its files to close, or ten if it stays alone. Until they
/// have, the data folder stays locked. To restart a replica within one process, prefer a
/// [`Node`](crate::Node), which waits longer.
///
/// # Errors
/// If the replica can't start or can't continue.
///
/// # Panics
/// Outside a [`LocalRuntime`] or `LocalSet`. [`runtime`] creates a suitable runtime.
pub async fn run(
    listener: impl Into<Option<TcpListener>>,
    config: ReplicaConfig,
    serving: impl FnOnce(),
    shutdown: impl Future<Output = ()>,
) -> Result<String, RunError> {
    let (disk, unlocked) = Disk::new();
    let close_timeout = if config.stays_alone { FOLDER_CLOSE_TIMEOUT } else { CLOSE_TIMEOUT };
    let running = run_boxed(listener.into(), config, Box::new(serving), Box::pin(shutdown), disk);
    let reason = running.await;
    if tokio::time::timeout(close_timeout, unlocked).await.is_err() {
        tracing::warn!("{STILL_LOCKED}");
    }
    reason
}

/// Returns the future that runs the replica.
///
/// Rust compiles a generic or `async` function in each crate that uses it. The boxes keep the code of
/// the whole server in this crate, so it is compiled once, and with this crate's optimizations.
pub(super) fn run_boxed<'a>(
    listener: Option<TcpListener>,
    config: ReplicaConfig,
    serving: Box<dyn FnOnce() + 'a>,
    shutdown: Pin<Box<dyn Future<Output = ()> + 'a>>,
    disk: Disk,
) -> Pin<Box<dyn Future<Output = Result<String, RunError>> + 'a>> {
    Box::pin(run_incarnations(listener, config, serving, shutdown, disk))
}

async fn run_incarnations(
    listener: Option<TcpListener>,
    mut config: ReplicaConfig,
    serving: impl FnOnce(),
    shutdown: impl Future<Output = ()>,
    mut disk: Disk,
) -> Result<String, RunError> {
    config.check()?;
    // This depends on the class of the command, which the stored one replaces below.
    let members_file = MembersFile::new(&config);
    if let Some(backup) = &config.restore {
        let added = local_code::add_classes_of(backup, &mut config.object);
        added.map_err(|error| RunError::Stopped(error.to_string()))?;
        config.object.worker.accept_stored_code();
    } else if let Some(class) = config.data_dir.as_deref().and_then(stored_class) {
        config.object.class = class;
        config.object.worker.accept_stored_code();
    }
    let folder = config.data_dir.as_ref().and_then(|it| std::path::absolute(it).ok());
    config.object.worker.spool_folder = folder;
    let endpoint = Endpoint::open(listener, &mut config)?;
    let mut shutdown = pin!(shutdown);
    let mut serving = Some(serving);
    let mut rejoin = Rejoin { addresses: config.bootstrap.clone(), cluster: None };
    // Only the first incarnation restores the backup. Later ones join an existing cluster.
    let mut restore = config.restore.take();
    loop {
        let starting =
            Driver::start(&endpoint, &config, &mut disk, &members_file, rejoin, restore.take());
        let mut driver = tokio::select! {
            driver = starting => driver?,
            () = &mut shutdown => return Ok("stopped before it had started".into()),
        };
        let end = driver.drive(&mut disk, &mut serving, shutdown.as_mut()).await;
        driver.with_history(History::stop);
        match end {
            End::Stop(reason) => {
                driver.monitor.close().await;
                if reason.is_ok() && driver.closes_after_erasure() {
                    driver.purge_store().await;
                }
                if let (Ok(_), Some(backups)) = (&reason, &driver.backups) {
                    backups.catch_up().await;
                }
                return reason.map_err(RunError::Stopped);
            }
            End::Restart(Rejoin { addresses, cluster }, reason) => {
                drop(driver);
                tracing::warn!("this replica restarts as a new member: {reason}");
                disk.discard(&addresses)?;
                let addresses = [addresses, config.bootstrap.clone()].concat();
                rejoin = Rejoin { addresses, cluster };
            }
        }
    }
}

/// How an incarnation of the replica ends.
enum End {
    /// The process is done: `Ok` if the replica was stopped, `Err` if it can't continue.
    Stop(Result<String, String>),
    /// The replica discards its state and joins the cluster again.
    Restart(Rejoin, String),
}

/// One incarnation of the replica. A new one begins when the replica has to join again.
struct Driver {
    replica: Rc<RefCell<Replica>>,
    inbox: Inbox,
    clients: Rc<Clients>,
    peers: Peers,
    processes: ProcessWatch,
    workers: WorkerSwitch,
    worker_batch: WorkerBatch,
    store: StoreThread,
    archiver: Option<Rc<RefCell<Archiver>>>,
    history: Option<Rc<History>>,
    monitor: Rc<Monitor>,
    /// `None` unless [`ReplicaConfig::notes_members`] is set.
    members_file: Option<MembersFile>,
    /// The code in the files of this host.
    local_code: Arc<Code>,
    dns: Rc<DnsPublishers>,
    audit: Rc<AuditLog>,
    folder_notes: FolderNotes,
    metrics: Rc<Metrics>,
    started: Instant,
    /// Whether this incarnation has applied an erasure, or has started from a state that had one.
    has_erased: bool,
    /// `None` without a data folder.
    backups: Option<Arc<BackupEraser>>,
    _erasing: Option<Task>,
    test_clock: TestClock,
    front_end: Option<Rc<FrontEnd>>,
    _network_tasks: Vec<Task>,
    _name_lookup: Option<Task>,
    _fencing: Option<Task>,
}

impl Driver {
    /// Takes turns until this incarnation ends.
    async fn drive(
        &mut self,
        disk: &mut Disk,
        serving: &mut Option<impl FnOnce()>,
        mut shutdown: Pin<&mut impl Future<Output = ()>>,
    ) -> End {
        let mut ticks = Ticks::new();
        let mut leave_timeout = pin!(tokio::time::sleep(Duration::MAX));
        let mut leaving = false;
        // Until when a folder that must close goes on with its erasures.
        let mut erasing_until = None;
        let mut timer_deadline = None;
        // All turns use the same buffers.
        let mut events = Vec::new();
        let mut actions = Vec::new();
        let mut storage_actions = Vec::new();
        loop {
            // Whether to ask the replica after this turn if it is idle. Turns for calls don't ask.
            let mut may_sleep = false;
            tokio::select! {
                () = self.inbox.woken() => {}
                event = disk.next() => {
                    if let Some(end) = self.on_storage_event(event) {
                        return end;
                    }
                }
                () = ticks.next() => {
                    self.tick(1);
                    may_sleep = true;
                }
                () = sleep_until(timer_deadline) => {}
                () = &mut shutdown, if !leaving => {
                    leaving = true;
                    let erasing = self.begin_stop();
                    erasing_until = erasing.map(|time| Instant::now() + time);
                    let limit = erasing.unwrap_or_default() + self.leave_timeout();
                    leave_timeout.set(tokio::time::sleep(limit));
                }
                () = &mut leave_timeout, if leaving => {
                    let reason = if self.replica.borrow().serves_folder() {
                        "stopped; the last checkpoint has not ended in time"
                    } else {
                        "stopped; the other members have not answered in time"
                    };
                    return End::Stop(Ok(reason.into()));
                }
            }
            if let Some(left_out) = ticks.resume() {
                may_sleep = left_out > 0 || self.inbox.len() == 0;
                self.end_sleep(left_out, &mut actions);
            }
            self.collect_events().await;
            self.workers.advance();
            timer_deadline = self.turn(&mut events, &mut actions);
            maybe_abort("driver::turn");
            let end = self.perform_all((&mut actions, &mut storage_actions), disk, serving);
            if let Some(end) = end {
                return end;
            }
            self.stop_after_erasing(&mut erasing_until);
            if may_sleep && let Some(until) = self.replica.borrow().idle_until() {
                ticks.stop();
                timer_deadline = Some(self.started + until);
            }
        }
    }

    /// Performs the actions of a turn. `storage_actions` is an empty buffer.
    fn perform_all(
        &mut self,
        (actions, storage_actions): (&mut Vec<Action>, &mut Vec<Action>),
        disk: &mut Disk,
        serving: &mut Option<impl FnOnce()>,
    ) -> Option<End> {
        let mut end = None;
        for action in actions.drain(..) {
            if matches!(action, Action::Persist(_) | Action::Save(_)) {
                storage_actions.push(action);
            } else {
                end = self.perform(action, disk, serving).or(end);
            }
        }
        // Start the slowest path first: messages to peers, whose disks must persist them, then
        // this disk. Answers to clients go last. They depend on neither: the core returns an
        // answer only after what it depends on is persisted.
        self.peers.flush();
        for action in storage_actions.drain(..) {
            end = self.perform(action, disk, serving).or(end);
        }
        // An operator who learns that a class has a new name may restart with that name at once.
        self.folder_notes.follow(&self.replica.borrow());
        self.clients.flush();
        // A client may wait for one of the steps.
        if !self.clients.is_empty() || self.replica.borrow().leads() {
            self.send_batch();
        }
        end
    }

    /// Does the periodic work of the driver, and passes that many ticks to the replica.
    fn tick(&mut self, count: u32) {
        self.publish();
        self.send_batch();
        self.with_history(|history| history.tick(self.replica.borrow().agreed_ms()));
        self.advance_archive();
        self.replica.borrow_mut().step(Event::Reading(self.monitor.running_read()));
        self.inbox.post_ticks(count);
    }

    /// Brings an idle replica up to date, as [`Replica::idle_until`] requires.
    fn end_sleep(&mut self, left_out_ticks: u32, actions: &mut Vec<Action>) {
        if left_out_ticks > 0 {
            self.replica.borrow_mut().turn(self.started.elapsed(), wall_ms(), actions);
            self.tick(left_out_ticks);
        }
    }

    fn leave_timeout(&self) -> Duration {
        let replica = self.replica.borrow();
        if replica.serves_folder() {
            FOLDER_LEAVE_TIMEOUT
        } else if replica.has_leader() && !replica.code().is_empty() {
            HOSTED_LEAVE_TIMEOUT
        } else {
            LEAVE_TIMEOUT
        }
    }

    /// Passes a storage event to the replica. Returns how the replica ends if its disk failed.
    fn on_storage_event(&self, event: StorageEvent) -> Option<End> {
        maybe_abort("driver::stored");
        match event {
            StorageEvent::Persisted(number) => self.inbox.post(Event::Persisted(number)),
            StorageEvent::Saved(index, result) => {
                self.inbox.post(Event::Saved(index, result.map_err(Into::into)));
            }
            StorageEvent::Read(records) => {
                self.inbox.post(Event::LogRead(records.map_err(Into::into)));
            }
            StorageEvent::Full(reason) => {
                self.with_history(History::make_room);
                tracing::error!("{reason}; this replica confirms no entries until there is space");
            }
            StorageEvent::SpaceAvailable => tracing::info!("the disk has space again"),
            StorageEvent::Failed(reason) => {
                let advice = "this replica stops, because the state of its disk is unknown";
                return Some(End::Stop(Err(format!("{reason}: {advice}; the others continue"))));
            }
        }
        None
    }

    /// Yields while events keep arriving, so that tasks with readable sockets can post theirs for
    /// this turn. Each log entry and each message to a peer then carries more calls. Two events, such
    /// as the answers of two followers, are not worth it: yielding costs a system call.
    async fn collect_events(&self) {
        let mut collected = 1;
        for _ in 0..COLLECT_MAX {
            let pending = self.inbox.len();
            if pending < collected + NEW_EVENTS_MIN {
                return;
            }
            collected = pending;
            tokio::task::yield_now().await;
        }
    }

    /// Passes all pending events to the replica and collects the actions of one turn. Returns the
    /// deadline of the next timer of an object, if it is less than one tick away.
    fn turn(&mut self, events: &mut Vec<Event>, actions: &mut Vec<Action>) -> Option<Instant> {
        let start = Instant::now();
        self.inbox.take(events);
        self.metrics.record_events(events, start);
        let mut replica = self.replica.borrow_mut();
        if let Some(time) = self.test_clock.take_advance() {
            replica.step(Event::ClockAdvanced(time));
        }
        replica.set_test_offset(self.test_clock.offset_ms());
        for event in events.drain(..) {
            replica.step(event);
        }
        let now = self.started.elapsed();
        replica.turn(now, wall_ms(), actions);
        self.metrics.record_turn(start, actions, replica.leader_term());
        if let Some(secret) = replica.session_secret() {
            self.store.shared.secret.follow(secret);
        }
        if let Some(front_end) = &self.front_end {
            front_end.set_applied(replica.applied());
        }
        if !replica.code().interfaces.is_empty() {
            self.monitor.record_progress(replica.last_run_step(), now);
        }
        replica.next_timer().filter(|at| *at < now + TICK).map(|at| self.started + at)
    }

    fn send_batch(&mut self) {
        for action in self.worker_batch.take() {
            self.metrics.record_worker_request(&action);
            self.workers.request(action);
        }
    }

    fn with_history(&self, act: impl FnOnce(&History)) {
        if let Some(history) = &self.history {
            act(history);
        }
    }

    fn advance_archive(&self) {
        if let Some(event) =
            self.archiver.as_ref().and_then(|it| it.borrow_mut().tick(&self.replica.borrow()))
        {
            self.inbox.post(event);
        }
    }

    fn publish(&self) {
        self.dns.publish(|| self.replica.borrow().status_without_digest());
    }
}

/// Sleeps until `deadline`. Without one, it never returns.
async fn sleep_until(deadline: Option<Instant>) {
    match deadline {
        Some(deadline) => tokio::time::sleep_until(deadline.into()).await,
        None => std::future::pending().await,
    }
}
