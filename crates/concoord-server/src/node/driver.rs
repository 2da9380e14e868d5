//! The driver: the one task that owns a replica.
//!
//! Each turn passes all pending events to the replica and performs the actions that it returns. The
//! driver also owns the components that these actions concern: clients, peers, processes and the
//! worker. Their tasks end with it.

use std::cell::RefCell;
use std::io;
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use concoord::Bootstrap;
use concoord_core::format::durable::{RecordKind, Recovered, Snapshot};
use concoord_core::journal::CrashRecord;
use concoord_core::replica::{Action, Config, Event, Hosting, QuotaConfig, Replica};
use concoord_protocol::address::Address;
use concoord_protocol::code::Code;
use concoord_protocol::view::{Member, ReplicaId, Role, View};
use concoord_store::Store;
use serde_json::{Value as Json, json};
use tokio::net::TcpListener;
use tokio::runtime::{Builder, LocalOptions, LocalRuntime};
use tokio::time::MissedTickBehavior;

use crate::access::AuditLog;
use crate::date::wall_ms;
use crate::fail_point::{before_action, maybe_abort};
use crate::history::{History, HistoryReaders};
use crate::hosting::worker_switch::WorkerSwitch;
use crate::hosting::{crash_file, local_code};
use crate::net::clients::Clients;
use crate::net::endpoint::Endpoint;
use crate::net::peers::Peers;
use crate::node::config::{
    Backup, DISK_TIMEOUT, ELECTION_TIMEOUT, GREETING, HEARTBEAT, ReplicaConfig, TICK,
};
use crate::node::default_quotas::default_quotas;
use crate::node::dns_publishers::DnsPublishers;
use crate::node::inbox::Inbox;
use crate::node::process_watch::{ProcessWatch, own_process};
use crate::node::replica_handle::ReplicaHandle;
use crate::node::run_error::RunError;
use crate::node::test_clock::TestClock;
use crate::observe::metrics::Metrics;
use crate::storage::{
    FolderOwner, Storage, StorageError, StorageEvent, StoreThread, stored_class, was_rebuilt,
};
use crate::task::Task;

/// How often the driver yields before a turn at most. It yields only if at least [`NEW_EVENTS_MIN`]
/// have arrived since the last time.
const COLLECT_MAX: usize = 16;
const NEW_EVENTS_MIN: usize = 2;

/// How long a replica that is stopped may take to leave the view.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(1);

/// How long one lookup of the names of other replicas may take.
const LOOK_UP_TIMEOUT: Duration = Duration::from_secs(10);

/// Pause between two lookups.
const LOOK_UP_PAUSE: Duration = Duration::from_secs(2);

/// Creates the runtime for [`run`]. It has one thread, so no other task on it may block.
///
/// # Errors
/// If the system can't provide the resources, such as file descriptors.
pub fn runtime() -> io::Result<LocalRuntime> {
    Builder::new_current_thread().enable_all().build_local(LocalOptions::default())
}

/// Runs a replica on `listener` until `shutdown` completes.
///
/// After `shutdown` the replica has one second to leave the view. `serving` is called once, when
/// the replica starts to serve calls. Returns the reason for the end as a sentence for operators.
///
/// # Errors
/// If the replica can't start or can't continue.
///
/// # Panics
/// Outside a [`LocalRuntime`] or `LocalSet`. [`runtime`] creates a suitable runtime.
pub async fn run(
    listener: TcpListener,
    mut config: ReplicaConfig,
    serving: impl FnOnce(),
    shutdown: impl Future<Output = ()>,
) -> Result<String, RunError> {
    config.check()?;
    if let Some(backup) = &config.restore {
        let added = local_code::add_classes_of(backup, &mut config.object);
        added.map_err(|error| RunError::Stopped(error.to_string()))?;
    } else if let Some(class) = config.data_dir.as_deref().and_then(stored_class) {
        config.object.class = class;
    }
    let endpoint = Endpoint::open(listener, &mut config)?;
    let mut shutdown = pin!(shutdown);
    let mut serving = Some(serving);
    let mut bootstrap = config.bootstrap.clone();
    // Only the first incarnation restores the backup. Later ones join an existing cluster.
    let mut restore = config.restore.take();
    let mut disk = Disk::default();
    loop {
        let mut driver = tokio::select! {
            driver = Driver::start(&endpoint, &config, &mut disk, bootstrap, restore.take()) => driver?,
            () = &mut shutdown => return Ok("stopped before it had started".into()),
        };
        let end = driver.drive(&mut disk, &mut serving, shutdown.as_mut()).await;
        driver.with_history(History::stop);
        match end {
            End::Stop(reason) => {
                crash_file::close(&driver.crash_record).await;
                return reason.map_err(RunError::Stopped);
            }
            End::Restart(addresses, reason) => {
                drop(driver);
                tracing::warn!("this replica restarts as a new member: {reason}");
                disk.discard(&addresses)?;
                bootstrap = [addresses, config.bootstrap.clone()].concat();
            }
        }
    }
}

/// The data folder of a durable replica. It outlives the incarnations of the replica.
#[derive(Default)]
struct Disk(Option<Storage>);

impl Disk {
    /// Opens the data folder at the first start. Returns the persisted state, if there is any.
    fn open(&mut self, config: &ReplicaConfig) -> Result<Option<Recovered>, RunError> {
        let Some(folder) = &config.data_dir else { return Ok(None) };
        if self.0.is_some() {
            // An earlier incarnation opened the folder and has discarded its state.
            return Ok(None);
        }
        let owner =
            FolderOwner { class: config.object.class.clone(), witness: config.object.witness };
        let (storage, recovered) = Storage::open(folder, owner)?;
        self.0 = Some(storage);
        Ok(recovered)
    }

    /// Starts the thread of the store. Without a data folder, each incarnation has a new store.
    fn start_store(&self, history: Option<&History>, inbox: &Inbox) -> io::Result<StoreThread> {
        let Some(storage) = &self.0 else {
            return StoreThread::start(Store::in_memory(), || {}, |_| {}, inbox.clone());
        };
        // After a checkpoint, no restart produces the records before it again.
        let sync = history.map(History::syncer);
        let prepare = move || sync.iter().for_each(|sync| sync());
        StoreThread::start(storage.store().clone(), prepare, storage.truncator(), inbox.clone())
    }

    fn start_history(&self, config: &ReplicaConfig) -> io::Result<Option<Rc<History>>> {
        let limit = if config.object.witness { Some(0) } else { config.history_bytes };
        Ok(History::start(self.0.as_ref().map(Storage::history), limit)?.map(Rc::new))
    }

    fn discard(&mut self, rejoin: &[Address]) -> Result<(), StorageError> {
        self.0.as_mut().map_or(Ok(()), |storage| storage.discard(rejoin))
    }

    /// Returns the id of the replica. Without a data folder, each incarnation has a new one.
    fn replica_id(&self) -> io::Result<ReplicaId> {
        match &self.0 {
            Some(storage) => Ok(storage.replica()),
            None => Ok(ReplicaId(random()?)),
        }
    }

    /// Returns where the state of the replica is stored: a folder, or `memory`.
    fn location(&self) -> String {
        let Some(storage) = &self.0 else { return "memory".into() };
        let path = storage.path();
        std::path::absolute(path).unwrap_or_else(|_| path.into()).display().to_string()
    }

    /// Logs what was found in the data folder, if there is one.
    fn describe(&self, replica: &Replica) {
        if self.0.is_none() {
            return;
        }
        let location = self.location();
        match replica.status_without_digest().view {
            Some(view) => {
                let index = replica.applied();
                tracing::info!("data folder {location}: entry {index} of cluster {}", view.cluster);
            }
            None => tracing::info!("data folder {location}: it holds no state yet"),
        }
    }

    /// Opens the record of calls that kill the replica. Without a data folder, it records nothing.
    fn crash_record(&self, replica: &Replica) -> CrashRecord {
        let Some(storage) = &self.0 else { return CrashRecord::default() };
        let boot = concoord_os::own_identity().map(|process| process.boot).unwrap_or_default();
        crash_file::open(&storage.crash_record(), storage.replica(), boot, replica.last_index())
    }

    fn storage(&self) -> &Storage {
        self.0.as_ref().expect("only a durable replica asks for this")
    }

    /// Returns the next storage event. Without a data folder, it never returns.
    async fn next(&mut self) -> StorageEvent {
        match &mut self.0 {
            Some(storage) => storage.next().await,
            None => std::future::pending().await,
        }
    }
}

/// How an incarnation of the replica ends.
enum End {
    /// The process is done: `Ok` if the replica was stopped, `Err` if it can't continue.
    Stop(Result<String, String>),
    /// The replica discards its state and joins the cluster again through these addresses.
    Restart(Vec<Address>, String),
}

/// One incarnation of the replica. A new one begins when the replica has to join again.
struct Driver {
    replica: Rc<RefCell<Replica>>,
    inbox: Inbox,
    clients: Rc<Clients>,
    peers: Peers,
    processes: ProcessWatch,
    workers: WorkerSwitch,
    store: StoreThread,
    history: Option<Rc<History>>,
    crash_record: Rc<RefCell<CrashRecord>>,
    /// The code in the files of this host.
    local_code: Arc<Code>,
    dns: Rc<DnsPublishers>,
    audit: Rc<AuditLog>,
    metrics: Rc<Metrics>,
    started: Instant,
    test_clock: TestClock,
    _acceptor: Task,
    _name_lookup: Option<Task>,
}

impl Driver {
    async fn start(
        endpoint: &Endpoint,
        config: &ReplicaConfig,
        disk: &mut Disk,
        mut bootstrap: Vec<Address>,
        backup: Option<Backup>,
    ) -> Result<Self, RunError> {
        let process = own_process().filter(|_| !config.hides_process);
        // The tasks that start here post events, which the first turn handles.
        let inbox = Inbox::default();
        let has_cluster = !bootstrap.is_empty()
            || config.join_names.is_some()
            || config.data_dir.as_deref().and_then(stored_class).is_some();
        let (hosting, worker) = local_code::load(&config.object, has_cluster, &inbox).await?;
        let local_code = Arc::clone(&hosting.code);
        let is_first = disk.0.is_none();
        let recovered = disk.open(config)?;
        if recovered.is_some() && backup.is_some() {
            let text = "the data folder holds a replica already: name an empty one with \
                        --data-dir, or start that replica with `concoord replica`";
            return Err(RunError::Stopped(text.into()));
        }
        let history = disk.start_history(config)?;
        let store = disk.start_store(history.as_deref(), &inbox)?;
        let restore = restore(backup, config, &local_code, &store).await?;
        if let (Some(storage), None) = (&disk.0, &recovered) {
            // If this replica has discarded its state, it must join its cluster again, not create another.
            bootstrap.extend_from_slice(storage.rejoin());
        }
        if must_join_founders(config, &hosting) {
            bootstrap.extend_from_slice(&config.founders);
        }
        let member = Member { process: process.clone(), ..own_member(endpoint, config, disk)? };
        let keeps_history = history.is_some();
        let core = Config { bootstrap, restore, keeps_history, ..core_config(config, member)? };
        let replica = create_replica(core, hosting, recovered, config.join_names.is_some())?;
        if is_first {
            disk.describe(&replica);
        }

        let crash_record = Rc::new(RefCell::new(disk.crash_record(&replica)));
        let spec = config.object.worker.clone();
        let replica = Rc::new(RefCell::new(replica));
        let handle = ReplicaHandle::new(Rc::clone(&replica), inbox.clone());
        let metrics = Rc::new(Metrics::new(handle.clone(), history.clone()));
        let readers =
            HistoryReaders::new(history.clone(), handle.clone(), config.advertise.to_string());
        let (clients, peers, acceptor) =
            endpoint.attach(&handle, &inbox, &metrics, &store.shared, readers)?;
        let names = config.join_names.clone();
        let lookup = names.map(|names| Task::spawn(look_up(names, handle, inbox.clone())));
        Ok(Self {
            replica,
            clients,
            peers,
            processes: ProcessWatch::new(process, inbox.clone()),
            workers: WorkerSwitch::new(
                spec,
                store.shared.clone(),
                inbox.clone(),
                worker,
                Rc::clone(&crash_record),
            ),
            store,
            history,
            crash_record,
            local_code,
            inbox,
            dns: Rc::clone(&endpoint.dns),
            audit: Rc::clone(&endpoint.audit),
            metrics,
            started: Instant::now(),
            test_clock: TestClock::from_environment(),
            _acceptor: acceptor,
            _name_lookup: lookup,
        })
    }

    /// Takes turns until this incarnation ends.
    async fn drive(
        &mut self,
        disk: &mut Disk,
        serving: &mut Option<impl FnOnce()>,
        mut shutdown: Pin<&mut impl Future<Output = ()>>,
    ) -> End {
        let mut ticks = tokio::time::interval(TICK);
        // If this process was stopped or had no CPU time, the missed ticks don't count as silence
        // of the peers.
        ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
        let mut leave_timeout = pin!(tokio::time::sleep(Duration::MAX));
        let mut leaving = false;
        let mut timer_deadline = None;
        // All turns use the same buffers.
        let mut events = Vec::new();
        let mut actions = Vec::new();
        let mut storage_actions = Vec::new();
        loop {
            tokio::select! {
                () = self.inbox.woken() => {}
                event = disk.next() => {
                    if let Some(end) = self.on_storage_event(event) {
                        return end;
                    }
                }
                _ = ticks.tick() => {
                    self.publish();
                    self.with_history(History::flush);
                    self.inbox.post(Event::Tick);
                }
                () = sleep_until(timer_deadline) => {}
                () = &mut shutdown, if !leaving => {
                    leaving = true;
                    leave_timeout.set(tokio::time::sleep(LEAVE_TIMEOUT));
                    self.inbox.post(Event::Leave);
                }
                () = &mut leave_timeout, if leaving => {
                    let reason = "stopped; the other members have not answered in time";
                    return End::Stop(Ok(reason.into()));
                }
            }
            self.collect_events().await;
            self.workers.advance();
            timer_deadline = self.turn(&mut events, &mut actions);
            maybe_abort("driver::turn");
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
            self.clients.flush();
            if let Some(end) = end {
                return end;
            }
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
    /// this turn. Each log entry and each message to a peer then carries more calls. A lone event is
    /// not worth it, since yielding costs a system call.
    async fn collect_events(&self) {
        let mut collected = 0;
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
        for event in events.drain(..) {
            replica.step(event);
        }
        let now = self.started.elapsed();
        replica.turn(now, wall_ms().saturating_add(self.test_clock.offset_ms()), actions);
        self.metrics.record_turn(start, actions, replica.leader_term());
        if !replica.code().interfaces.is_empty() {
            self.crash_record.borrow_mut().record_progress(replica.last_run_step(), now);
        }
        replica.next_timer().filter(|at| *at < now + TICK).map(|at| self.started + at)
    }

    /// Performs an action of the replica. Messages are only queued: they are sent at the end of the
    /// turn. Returns how the replica ends, if the action ends it.
    fn perform(
        &mut self,
        action: Action,
        disk: &Disk,
        serving: &mut Option<impl FnOnce()>,
    ) -> Option<End> {
        maybe_abort(before_action(&action));
        match action {
            Action::Answer(connection, answer) => self.clients.answer(connection, answer),
            Action::Send(to, message) => self.peers.send(to, message),
            Action::HangUp(peer) => self.peers.hang_up(peer),
            Action::Worker(action) => {
                let step_of = |number| self.replica.borrow().step_of(number);
                self.crash_record.borrow_mut().examine(&action, step_of);
                self.workers.request(action);
            }
            Action::Contacts(contacts) => self.peers.follow(&contacts),
            Action::Backup(connection, metadata, snapshot) => {
                self.clients.send_backup(connection, metadata, snapshot, self.store.shared.clone());
            }
            Action::View(view) => self.audit.change("members", &members_as_json(&view)),
            Action::NewCluster(cluster) => {
                tracing::info!("NEW CLUSTER {cluster} in {}", disk.location());
            }
            Action::WatchProcess(id, process) => self.processes.watch(id, process),
            Action::Persist(persist) => {
                // Such a record is written alone.
                if let Some(last) = persist.records.last().filter(|it| it.kind == RecordKind::Alone)
                {
                    self.with_history(|history| history.rewind(last.index));
                }
                disk.storage().persist(persist);
            }
            Action::Save(snapshot) => disk.storage().save(snapshot),
            Action::Store(action) => {
                self.with_history(History::flush);
                self.store.request(action);
            }
            Action::History(batch) => self.with_history(|history| history.append(&batch)),
            Action::Serving => {
                // Publish first: a user who sees that calls are served may query the DNS at once.
                self.publish();
                if let Some(serving) = serving.take() {
                    local_code::report_difference(
                        &self.local_code,
                        self.workers.spec().packages,
                        &self.replica.borrow(),
                    );
                    serving();
                }
            }
            Action::Note(level, text) => log(level, &text),
            Action::Drain(connection) => self.clients.drain(connection),
            Action::Disconnect(connection) => self.clients.disconnect(connection),
            Action::Restart(bootstrap, reason) => return Some(End::Restart(bootstrap, reason)),
            Action::Stop(Ok(reason)) => return Some(End::Stop(Ok(reason.to_string()))),
            Action::Stop(Err(error)) => return Some(End::Stop(Err(error.to_string()))),
        }
        None
    }

    fn with_history(&self, act: impl FnOnce(&History)) {
        if let Some(history) = &self.history {
            act(history);
        }
    }

    fn publish(&self) {
        self.dns.publish(|| self.replica.borrow().status_without_digest());
    }
}

/// Returns this replica as a member, without its process.
fn own_member(endpoint: &Endpoint, config: &ReplicaConfig, disk: &Disk) -> io::Result<Member> {
    Ok(Member {
        durable: disk.0.is_some(),
        learner: config.learner,
        witness: config.object.witness,
        domain: endpoint.dns.domain.clone(),
        ..Member::new(disk.replica_id()?, config.advertise.clone())
    })
}

/// Returns the state of a backup, with its tables in the store.
async fn restore(
    backup: Option<Backup>,
    config: &ReplicaConfig,
    local_code: &Code,
    store: &StoreThread,
) -> Result<Option<Snapshot>, RunError> {
    let Some(backup) = backup else { return Ok(None) };
    let migrated = local_code::migrate_backup(backup, &config.object, local_code, &store.shared);
    migrated.await.map(Some).map_err(|error| RunError::Stopped(error.to_string()))
}

/// A founder can only join if it has no class, or if it has belonged to a cluster.
fn must_join_founders(config: &ReplicaConfig, hosting: &Hosting) -> bool {
    let has_class =
        hosting.classes.get(&hosting.default_class).is_some() || !hosting.code.is_empty();
    !has_class || config.data_dir.as_deref().is_some_and(was_rebuilt)
}

/// Creates the replica from its persisted state, or a new one if there is none. If it is `joining`,
/// a new replica waits for the addresses of members, and never starts a cluster.
fn create_replica(
    config: Config,
    hosting: Hosting,
    recovered: Option<Recovered>,
    joining: bool,
) -> Result<Replica, RunError> {
    if let Some(recovered) = recovered {
        maybe_abort("driver::recover");
        return Replica::recover(config, hosting, recovered)
            .map_err(|error| RunError::Stopped(error.to_string()));
    }
    let replica = Replica::new(config, hosting);
    Ok(if joining { replica.joining() } else { replica })
}

/// Returns the configuration of the core, without replicas to join and without a state to restore.
fn core_config(config: &ReplicaConfig, member: Member) -> io::Result<Config> {
    let mut session_secret = [0; 32];
    getrandom::fill(&mut session_secret).map_err(io::Error::other)?;
    Ok(Config {
        session_secret,
        member,
        bootstrap: Vec::new(),
        founders: config.founders.clone(),
        restore: None,
        seed: random()?,
        tick: TICK,
        election_timeout: ELECTION_TIMEOUT,
        heartbeat: HEARTBEAT,
        session_timeout: config.session_timeout,
        dead_timeout: config.dead_timeout,
        removes_durable: config.removes_durable,
        snapshot_bytes: config.snapshot_bytes,
        disk_timeout: DISK_TIMEOUT,
        worker_timeout: config.object.worker.diagnosis_timeout(),
        refused_is_dead: config.refused_is_dead,
        greeting: GREETING,
        keeps_history: false,
        quotas: QuotaConfig {
            chosen: config.quotas,
            defaults: default_quotas(config.data_dir.as_deref())?,
        },
    })
}

/// Looks up the names of other replicas whenever this one has no leader. If all members that it
/// knew have moved or were replaced, only the names lead to the current ones.
async fn look_up(names: Bootstrap, replica: ReplicaHandle, inbox: Inbox) {
    let mut last_error = String::new();
    loop {
        match concoord::tokio::look_up(&names, LOOK_UP_TIMEOUT).await {
            Ok(addresses) => {
                inbox.post(Event::Found(addresses.into_iter().map(Address::Ip).collect()));
                last_error.clear();
            }
            // Log each error once, not at every attempt.
            Err(error) if error.to_string() != last_error => {
                last_error = error.to_string();
                tracing::debug!("no replica to join was found: {last_error}");
            }
            Err(_) => {}
        }
        tokio::time::sleep(LOOK_UP_PAUSE).await;
        while replica.has_leader() {
            tokio::time::sleep(LOOK_UP_PAUSE).await;
        }
    }
}

/// Sleeps until `deadline`. Without one, it never returns.
async fn sleep_until(deadline: Option<Instant>) {
    match deadline {
        Some(deadline) => tokio::time::sleep_until(deadline.into()).await,
        None => std::future::pending().await,
    }
}

fn members_as_json(view: &View) -> Json {
    let members = view.members.iter().map(|(Member { id, address, .. }, role)| {
        json!({ "id": id.to_string(), "address": address, "voter": *role == Role::Voter })
    });
    members.collect()
}

fn log(level: tracing::Level, text: &str) {
    match level {
        tracing::Level::ERROR => tracing::error!("{text}"),
        tracing::Level::WARN => tracing::warn!("{text}"),
        tracing::Level::INFO => tracing::info!("{text}"),
        tracing::Level::DEBUG => tracing::debug!("{text}"),
        tracing::Level::TRACE => tracing::trace!("{text}"),
    }
}

fn random() -> io::Result<u64> {
    getrandom::u64().map_err(io::Error::other)
}
