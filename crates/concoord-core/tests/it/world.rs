//! A simulated cluster: replicas, their disks and network, and their clients run in one thread and
//! in virtual time. One seed determines the whole run.

mod backups;
pub(crate) mod checks;
mod client_connections;
pub(crate) mod clients;
mod clusters;
pub(crate) mod disk;
mod environments;
pub(crate) mod event_clients;
mod hosted_objects;
mod inspect;
mod list_clients;
mod lock_clients;
mod migrations;
mod network;
mod nodes;
mod ready_made;
mod recorded;
mod store_file;
pub(crate) mod stores;
pub(crate) mod unit_times;
mod worker_process;
pub(crate) mod workers;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use concoord_core::error::FatalError;
use concoord_core::format::durable::Snapshot;
use concoord_core::peer::PeerMessage;
use concoord_core::replica::{Action, Event, Replica, StopReason};
use concoord_protocol::address::Address;
use concoord_protocol::call::ConnectionId;
use concoord_protocol::message::{Answer, Purpose, Request};
use concoord_protocol::version::{Version, Versions};
use concoord_protocol::view::{ClusterId, Member, ReplicaId, Role};
use concoord_test::Random;

use self::checks::Checks;
use self::client_connections::{Connection, ConnectionEvent};
use self::clients::{Client, ClientEvent, ClientId};
use self::clusters::Clusters;
use self::disk::{Disk, End};
use self::event_clients::EventClients;
use self::list_clients::ListClient;
use self::lock_clients::LockClients;
pub(crate) use self::network::Link;
use self::network::{Stream, is_snapshot};
use self::recorded::Histories;
pub(crate) use self::worker_process::Noise;
use self::workers::Worker;
use crate::history::Operation;

// A node of an older release runs this build with fewer versions. Below version 4, that is only good for
// writing the log of an old cluster without faults: see `old_versions`.

/// The protocol versions of release 2.0.
pub(crate) const RELEASE_2_0: Versions = Versions { min: Version::V1, max: Version::V1 };

/// The protocol versions of release 2.1.
pub(crate) const RELEASE_2_1: Versions = Versions { min: Version::V1, max: Version::V2 };

/// The protocol versions of release 2.2.
pub(crate) const RELEASE_2_2: Versions = Versions { min: Version::V1, max: Version::V3 };

/// The protocol versions of release 2.3.
pub(crate) const RELEASE_2_3: Versions = Versions { min: Version::V1, max: Version::V4 };

/// The versions of release 2.4.
pub(crate) const RELEASE_2_4: Versions = Versions { min: Version::V1, max: Version::V5 };

/// The versions of the next minor release, to which a cluster moves one replica at a time.
pub(crate) const NEXT_RELEASE: Versions =
    Versions { min: Versions::SUPPORTED.max, max: Version(Versions::SUPPORTED.max.0 + 1) };

/// Microseconds.
pub(crate) type Time = u64;

const TICK: Time = 10_000;
/// Wall-clock time at the start of a run.
const EPOCH_MS: u64 = 1_700_000_000_000;

/// An entry of the event queue. The first two fields of most variants are a node and its
/// incarnation: the event is dropped if the node has been restarted since.
enum SimEvent {
    Tick(usize, u64),
    /// The node connects to an address.
    Dial(usize, u64, Address, Purpose),
    Input(usize, u64, Event),
    /// A message arrives on a stream. It is dropped if that stream has ended.
    Deliver {
        from: usize,
        /// The sender's id, and the receiver's incarnation at the time of sending.
        ends: (ReplicaId, u64),
        to: usize,
        stream: u64,
        message: Box<PeerMessage>,
    },
    ToReplica(ConnectionId, ConnectionEvent),
    ToClient(ClientId, ClientEvent),
    LockTimer(usize),
    /// The worker of that node can take its next request.
    Work(usize, u64),
    /// The disk has finished the current write.
    Synced(usize, u64),
    Saved(usize, u64),
    /// The thread of the store makes progress.
    Store(usize, u64),
    DiskFails(usize, u64),
}

struct Node {
    address: Address,
    /// The addresses to join through in its last command.
    bootstrap: Vec<Address>,
    replica: Option<Replica>,
    id: ReplicaId,
    incarnation: u64,
    list: Arc<Mutex<Vec<i64>>>,
    paused_until: Time,
    /// Offset of the node's wall clock, in milliseconds.
    clock_ms: i64,
    /// Events that arrived while the process was paused.
    waiting: Vec<Event>,
    worker: Worker,
    crash_file: unit_times::CrashFile,
    partial_file: workers::PartialFile,
    disk: Disk,
    served: bool,
    /// Whether the replica is started with `--learner`.
    learner: bool,
    /// The Python and the packages that the next process on this node finds.
    environment: u8,
    backlog_limit: Option<u64>,
    /// The protocol versions of the installed release.
    versions: Versions,
    was_asked_to_stop: bool,
    pub(crate) stopped: Option<Result<StopReason, FatalError>>,
}

pub(crate) struct World {
    seed: u64,
    pub(crate) now: Time,
    pub(crate) random: Random,
    /// By time, and then in the order of scheduling. The boxes keep the map from moving large events.
    queue: BTreeMap<(Time, u64), Box<SimEvent>>,
    count: u64,
    nodes: Vec<Node>,
    streams: BTreeMap<(usize, usize), Stream>,
    dialling: BTreeSet<(usize, u64, Address, Purpose)>,
    cut: BTreeSet<(usize, usize)>,
    /// Replicas that were told to stop.
    leaving: BTreeSet<ReplicaId>,
    clients: Vec<Client>,
    connections: BTreeMap<ConnectionId, Connection>,
    list_clients: Vec<ListClient>,
    lock_clients: LockClients,
    pub(crate) events: EventClients,
    pub(crate) history: Vec<Operation>,
    /// Whether all nodes share a host, so that replicas detect each other's process deaths.
    pub(crate) same_host: bool,
    pub(crate) loss_percent: u64,
    /// Streams that broke while messages were still on their way.
    closing_streams: BTreeMap<u64, (usize, usize)>,
    checks: Checks,
    clusters: Clusters,
    histories: Histories,
    /// Iteration order of the sets after a given number of calls of an entry, and the node that
    /// reported it first.
    iteration_orders: BTreeMap<(ClusterId, u64, usize), (usize, u64)>,
    disk_was_lost: bool,
    /// The index of the latest change of the members in the log of any replica.
    latest_change: u64,
    /// Whether messages to one peer may overtake each other. The server never does that.
    pub(crate) reorders_messages: bool,
    /// Whether the list runs in a worker of each replica.
    pub(crate) hosted: bool,
    /// Whether the state contains sets. Their order then depends on the checkpoints.
    pub(crate) has_sets: bool,
    /// Whether the first code of the cluster has ready-made classes.
    pub(crate) has_ready_made: bool,
    /// Whether replicas persist their log.
    pub(crate) durable: bool,
    /// Bytes of log after which a replica saves its state.
    pub(crate) snapshot_bytes: usize,
    /// The protocol versions of the release on new nodes.
    pub(crate) release: Versions,
    /// An older release for the first process of the first node. The version is raised when it has
    /// gone.
    pub(crate) first_release: Option<Versions>,
    /// The share of checkpoints that a worker does not complete.
    pub(crate) failed_checkpoints_percent: u64,
    /// Whether all workers have an object that they can't save.
    pub(crate) has_unsaved_object: bool,
    /// What a test has done to a store.
    has_damaged_store: bool,
    /// Whether a worker has run a call that crashes those in `crash_on_poison`.
    has_run_poison: bool,
    /// Nodes that run as witnesses.
    pub(crate) witnesses: BTreeSet<usize>,
    /// Nodes whose worker crashes when a negative item is appended.
    pub(crate) crash_on_poison: BTreeSet<usize>,
    /// Nodes whose worker crashes at each checkpoint.
    pub(crate) crash_at_checkpoints: BTreeSet<usize>,
    /// Whether workers also crash at random moments.
    pub(crate) workers_crash: bool,
    /// How many appends the worker of a node still has to skip. Each one makes its object diverge.
    appends_to_skip: BTreeMap<usize, u64>,
    /// What each append does besides, at each node that has an entry.
    pub(crate) noise: BTreeMap<usize, Noise>,
    /// How many times as long as usual the worker of a node takes.
    pub(crate) slowness: BTreeMap<usize, u64>,
    /// How long each write to the log of a node takes, at least.
    pub(crate) write_times: BTreeMap<usize, Time>,
    /// How much later than usual all messages of other replicas arrive at a node.
    pub(crate) inbound_delays: BTreeMap<usize, Time>,
    /// What is wrong with the link on which a node sends.
    pub(crate) links: BTreeMap<usize, Link>,
    /// Whether all new clients move to the leader. Otherwise some stay at their replica.
    pub(crate) clients_follow_leader: bool,
    /// Whether elections and the limit of a worker take as long as in the server.
    pub(crate) has_default_timeouts: bool,
    /// How much longer the store of a node takes for each request.
    pub(crate) store_delays: BTreeMap<usize, Time>,
    /// Whether workers and the network never have their rare long delays.
    pub(crate) is_steady: bool,
    /// Whether any object has diverged in this run.
    has_diverged: bool,
    /// Nodes that keep their log in memory although others are durable.
    pub(crate) in_memory: BTreeSet<usize>,
    /// Whether clients append negative items now and then.
    pub(crate) sends_poison: bool,
    pub(crate) unit_times: unit_times::UnitTimes,
    /// The items whose clients were told that their calls have not run.
    pub(crate) refused: Vec<i64>,
    /// Whether clients request upgrades now and then.
    pub(crate) sends_upgrades: bool,
    /// Whether replicas are started with `--await-upgrade`.
    pub(crate) awaits_upgrades: bool,
    /// The share of migrations that fail.
    pub(crate) failed_migrations_percent: u64,
    /// Bytes of unused payload in each append.
    pub(crate) padding: usize,
    /// Whether each message is checked against the frame limit.
    pub(crate) checks_frames: bool,
    /// Messages sent between replicas so far.
    pub(crate) messages_sent: u64,
    /// Bytes of forwarded calls, counted if `checks_frames` is on.
    pub(crate) forwarded_bytes: usize,
    traced: bool,
    /// Whether the test makes two clusters of one. Disables the checks that would fail then.
    pub(crate) expects_split_brain: bool,
    /// Whether no replica may die while links are cut.
    pub(crate) no_deaths_while_cut: bool,
    /// Whether learners in memory never die. The leader may have logged a promotion already.
    pub(crate) spares_learners: bool,
    /// The list in `-b` of the nodes that have one of these addresses.
    pub(crate) founders: Vec<Address>,
    /// Whether silent durable members are removed, as with an explicit `--dead-timeout`.
    pub(crate) removes_durable: bool,
    /// Whether replicas take a refused connection as proof of death, as `--refused-is-dead` does.
    pub(crate) refused_is_dead: bool,
    /// Whether connections across a cut link are refused, as by a firewall, rather than dropped.
    pub(crate) cut_links_refuse: bool,
    /// Answers to connections that a test opened itself.
    answers: Vec<(u64, Answer)>,
    /// The connections that wait for a backup, each with the length of the list that clients had seen.
    backups: BTreeMap<ConnectionId, usize>,
    /// A copy of the last backup that any replica has sent.
    last_backup: Option<(ConnectionId, Snapshot)>,
    /// Log messages, with the node that logged them.
    pub(crate) notes: Vec<(usize, tracing::Level, String)>,
    /// How long a snapshot takes on its own connection; 0: as long as any message.
    pub(crate) snapshot_time: Time,
}

impl World {
    #[expect(clippy::too_many_lines, reason = "it has a line for each field")]
    pub(crate) fn new(seed: u64) -> Self {
        let mut random = Random::new(seed);
        let same_host = random.chance(70);
        Self {
            seed,
            now: 0,
            random,
            queue: BTreeMap::new(),
            count: 0,
            nodes: Vec::new(),
            streams: BTreeMap::new(),
            dialling: BTreeSet::new(),
            cut: BTreeSet::new(),
            leaving: BTreeSet::new(),
            clients: Vec::new(),
            connections: BTreeMap::new(),
            list_clients: Vec::new(),
            lock_clients: LockClients::default(),
            events: EventClients::default(),
            history: Vec::new(),
            same_host,
            loss_percent: 0,
            closing_streams: BTreeMap::new(),
            checks: Checks::default(),
            clusters: Clusters::default(),
            histories: Histories::new(),
            iteration_orders: BTreeMap::new(),
            disk_was_lost: false,
            latest_change: 0,
            reorders_messages: false,
            hosted: false,
            has_sets: false,
            has_ready_made: false,
            durable: false,
            snapshot_bytes: 20_000,
            release: Versions::SUPPORTED,
            first_release: None,
            failed_checkpoints_percent: 0,
            has_unsaved_object: false,
            has_damaged_store: false,
            has_run_poison: false,
            witnesses: BTreeSet::new(),
            crash_on_poison: BTreeSet::new(),
            crash_at_checkpoints: BTreeSet::new(),
            workers_crash: false,
            appends_to_skip: BTreeMap::new(),
            noise: BTreeMap::new(),
            slowness: BTreeMap::new(),
            write_times: BTreeMap::new(),
            inbound_delays: BTreeMap::new(),
            links: BTreeMap::new(),
            clients_follow_leader: false,
            has_default_timeouts: false,
            store_delays: BTreeMap::new(),
            is_steady: false,
            has_diverged: false,
            in_memory: BTreeSet::new(),
            sends_poison: false,
            unit_times: Default::default(),
            refused: Vec::new(),
            sends_upgrades: false,
            awaits_upgrades: false,
            failed_migrations_percent: 0,
            padding: 0,
            checks_frames: false,
            messages_sent: 0,
            forwarded_bytes: 0,
            snapshot_time: 0,
            traced: std::env::var_os("SIM_TRACE").is_some(),
            expects_split_brain: false,
            no_deaths_while_cut: false,
            spares_learners: false,
            founders: Vec::new(),
            removes_durable: true,
            refused_is_dead: false,
            cut_links_refuse: false,
            answers: Vec::new(),
            backups: BTreeMap::new(),
            last_backup: None,
            notes: Vec::new(),
        }
    }

    /// Prints an event of a node if `SIM_TRACE` is set.
    fn trace(&self, node: usize, what: impl FnOnce() -> String) {
        if self.traced {
            eprintln!("{:>10} node {node}: {}", self.now, what());
        }
    }

    fn schedule(&mut self, time: Time, event: SimEvent) {
        self.count += 1;
        self.queue.insert((time, self.count), Box::new(event));
    }

    /// Sends a request to a node on a connection of the test's own.
    pub(crate) fn request(&mut self, node: usize, connection: u64, request: Request) {
        let incarnation = self.nodes[node].incarnation;
        self.schedule(
            self.now,
            SimEvent::Input(node, incarnation, Event::Request(ConnectionId(connection), request)),
        );
    }

    /// Returns a connection id that is not in use.
    pub(crate) fn connection(&mut self) -> u64 {
        self.count += 1;
        10_000_000 + self.count
    }

    pub(crate) fn run_for(&mut self, time: Time) {
        self.run_until(time, |_| false);
    }

    /// Runs until `done` returns true. Panics if that takes more time than `limit`.
    #[track_caller]
    pub(crate) fn wait_for(&mut self, limit: Time, done: impl Fn(&Self) -> bool) {
        self.run_until(limit, &done);
        assert!(done(self), "{}", self.dump());
    }

    /// Runs until `done` returns true, but not longer than `limit`.
    pub(crate) fn run_until(&mut self, limit: Time, mut done: impl FnMut(&Self) -> bool) {
        let end = self.now + limit;
        while let Some((&(time, _), _)) = self.queue.first_key_value() {
            if done(self) {
                return;
            }
            if time > end {
                break;
            }
            self.now = time;
            let (_, event) = self.queue.pop_first().unwrap();
            self.run_event(*event);
        }
        self.now = self.now.max(end);
    }

    fn run_event(&mut self, event: SimEvent) {
        match event {
            SimEvent::Tick(node, incarnation)
                if self.nodes[node].incarnation == incarnation && self.is_up(node) =>
            {
                self.schedule(self.now + TICK, SimEvent::Tick(node, incarnation));
                // A paused process misses its ticks.
                if !self.is_paused(node) {
                    let waiting = std::mem::take(&mut self.nodes[node].waiting);
                    for event in waiting {
                        self.nodes[node].replica.as_mut().unwrap().step(event);
                    }
                    self.maintain_store(node);
                    self.advance_migration(node);
                    self.step_replica(node, Event::Tick);
                }
            }
            SimEvent::Dial(node, incarnation, address, purpose)
                if self.nodes[node].incarnation == incarnation =>
            {
                self.dialling.remove(&(node, incarnation, address.clone(), purpose));
                self.try_dial(node, address, purpose);
            }
            SimEvent::Input(node, incarnation, event)
                if self.nodes[node].incarnation == incarnation =>
            {
                self.step_replica(node, event);
            }
            SimEvent::Deliver { from, ends, to, stream, message } => {
                self.deliver_or_drop((from, to), ends, stream, *message);
            }
            SimEvent::ToReplica(connection, event) => self.serve_connection(connection, event),
            SimEvent::ToClient(client, event) => self.step_client(client, event),
            SimEvent::LockTimer(client) => self.run_lock_client(client),
            SimEvent::Work(node, incarnation) if self.is_current(node, incarnation) => {
                self.run_worker(node);
            }
            SimEvent::Synced(node, incarnation) if self.is_current(node, incarnation) => {
                self.synced(node);
            }
            SimEvent::Saved(node, incarnation) if self.is_current(node, incarnation) => {
                self.saved(node);
            }
            SimEvent::Store(node, incarnation) if self.is_current(node, incarnation) => {
                self.run_store(node);
            }
            SimEvent::DiskFails(node, incarnation) if self.is_current(node, incarnation) => {
                self.disk_failed(node);
            }
            SimEvent::Tick(..)
            | SimEvent::Work(..)
            | SimEvent::Synced(..)
            | SimEvent::Saved(..)
            | SimEvent::Store(..)
            | SimEvent::DiskFails(..)
            | SimEvent::Dial(..)
            | SimEvent::Input(..) => {}
        }
    }

    /// Delivers a message, unless its stream has broken since it was sent.
    fn deliver_or_drop(
        &mut self,
        (from, to): (usize, usize),
        ends: (ReplicaId, u64),
        stream: u64,
        message: PeerMessage,
    ) {
        let open = self.streams.get(&(from, to)).is_some_and(|now| now.number == stream);
        let late = !open && self.closing_streams.contains_key(&stream);
        if late {
            self.record("late message");
        }
        if open || late && self.nodes[to].incarnation == ends.1 {
            self.deliver(from, ends.0, to, message);
        } else if is_snapshot(&message) {
            self.record("snapshot interrupted");
            let incarnation = self.nodes[from].incarnation;
            if let PeerMessage::Consensus(envelope) = message {
                self.snapshot_lost(from, incarnation, envelope.to());
            }
        }
    }

    fn is_current(&self, node: usize, incarnation: u64) -> bool {
        self.nodes[node].incarnation == incarnation && self.is_up(node)
    }

    /// Passes an event to a replica and performs the resulting actions.
    fn step_replica(&mut self, node: usize, event: Event) {
        // Events that arrived during a pause are handled first, at the next tick.
        if self.is_paused(node) || !self.nodes[node].waiting.is_empty() {
            self.nodes[node].waiting.push(event);
            return;
        }
        let Some(replica) = self.nodes[node].replica.as_mut() else { return };
        replica.step(event);
        let mut actions = Vec::new();
        let clock_ms = EPOCH_MS.saturating_add_signed(self.nodes[node].clock_ms);
        let replica = self.nodes[node].replica.as_mut().unwrap();
        replica.turn(Duration::from_micros(self.now), clock_ms + self.now / 1000, &mut actions);
        self.record_progress(node);
        for action in actions {
            self.check_action(node, &action);
            self.perform(node, action);
        }
        self.check_node(node);
    }

    fn rejoin(
        &mut self,
        node: usize,
        mut rejoin: concoord_core::replica::Rejoin,
        reason: &impl std::fmt::Debug,
    ) {
        self.trace(node, || format!("restart {rejoin:?} {reason:?}"));
        self.break_streams(node);
        self.close_connections(node, End::Killed);
        self.nodes[node].disk.discard(rejoin.addresses.clone());
        if rejoin.addresses.is_empty() {
            rejoin.addresses.clone_from(&self.nodes[node].bootstrap);
        }
        self.start_incarnation(node, rejoin);
    }

    fn perform(&mut self, node: usize, action: Action) {
        match action {
            Action::Answer(connection, answer) => self.answer(connection, answer),
            Action::Send(id, message) => self.send(node, id, message),
            Action::HangUp(id) => {
                if let Some(from) = self.nodes.iter().position(|node| node.id == id) {
                    self.break_stream(from, node);
                }
            }
            Action::Contacts(_) => self.dial(node),
            Action::NewCluster(_) => self.record("cluster created"),
            Action::History(_) | Action::EraseFromHistory(_) | Action::EraseFromBackups(_) => {}
            Action::Serving => self.nodes[node].served = true,
            Action::Stop(reason) => {
                self.trace(node, || format!("stop {reason:?}"));
                self.nodes[node].replica = None;
                self.nodes[node].stopped = Some(reason);
                self.end_process(node);
                self.break_streams(node);
                self.close_connections(node, End::Killed);
                self.report_death(node);
            }
            Action::Restart(rejoin, reason) => self.rejoin(node, rejoin, &reason),
            Action::Drain(connection) => {
                self.record("replies delayed");
                let (incarnation, when) =
                    (self.nodes[node].incarnation, self.now + self.random.below(20_000));
                self.schedule(when, SimEvent::Input(node, incarnation, Event::Drained(connection)));
            }
            Action::Disconnect(connection) => {
                self.record("disconnected");
                self.disconnect(connection);
            }
            Action::WatchProcess(id, process) => {
                if !self.is_running(&process) {
                    self.report_death_to(node, id, process);
                }
            }
            Action::Persist(persist) => self.persist(node, persist),
            Action::Save(snapshot) => self.save(node, &snapshot),
            Action::ReadLog(index) => self.read_log(node, index),
            Action::Store(action) => self.ask_store(node, action),
            Action::Backup(connection, _, snapshot) => {
                self.check_backup(node, connection, snapshot);
            }
            Action::Note(level, text) => {
                self.trace(node, || text.clone());
                self.notes.push((node, level, text));
            }
            Action::View(view) => self.trace(node, || {
                let member = |(member, role): &(Member, Role)| {
                    format!(" {} {} {role:?}", member.address.port(), member.id)
                };
                let members: Vec<String> = view.members.iter().map(member).collect();
                format!(
                    "view {} of recovery epoch {}:{}",
                    view.number,
                    view.recovery_epoch,
                    members.join(",")
                )
            }),
            Action::Worker(action) => self.ask_worker(node, action),
        }
    }
}
