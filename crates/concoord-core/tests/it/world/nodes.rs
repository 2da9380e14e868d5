//! Processes of replicas: start, pause, crash and stop.

use std::sync::Arc;
use std::time::Duration;

use concoord_core::error::{FatalError, RestoreError};
use concoord_core::replica::{Config, Event, Hosting, QuotaConfig, Rejoin, Replica};
use concoord_protocol::address::Address;
use concoord_protocol::limits::{COMPARE_INTERVAL, DEAD_TIMEOUT};
use concoord_protocol::message::{AdminRequest, MemberSelector, Request};
use concoord_protocol::version::Versions;
use concoord_protocol::view::{Member, Process, ReplicaId};
use concoord_protocol::worker::Salt;

use super::disk::{Disk, End};
use super::lock_clients::SESSION_TIMEOUT;
use super::stores::StoreThread;
use super::workers::Worker;
use super::{Node, SimEvent, TICK, Time, World};
use crate::list::{LIST, List};

impl World {
    /// Adds a node, on which a replica can be started. Returns its index.
    pub(crate) fn add_node(&mut self) -> usize {
        let at = self.nodes.len();
        let address = Address::from(([127, 0, 0, 1], 14_000 + u16::try_from(at).unwrap()));
        self.nodes.push(Node {
            address,
            bootstrap: Vec::new(),
            replica: None,
            id: ReplicaId(0),
            incarnation: 0,
            list: Arc::default(),
            paused_until: 0,
            clock_ms: 0,
            waiting: Vec::new(),
            worker: Worker::default(),
            crash_file: Default::default(),
            partial_file: Default::default(),
            disk: Disk::default(),
            served: false,
            learner: false,
            environment: 0,
            backlog_limit: None,
            versions: self.release,
            was_asked_to_stop: false,
            stopped: None,
        });
        at
    }

    /// Adds a node and starts a replica on it, which joins through another one.
    pub(crate) fn join(&mut self, through: usize) -> usize {
        let newcomer = self.add_node();
        self.start(newcomer, vec![self.address(through)]);
        newcomer
    }

    pub(crate) fn start(&mut self, node: usize, bootstrap: Vec<Address>) {
        self.nodes[node].bootstrap.clone_from(&bootstrap);
        self.start_incarnation(node, Rejoin { addresses: bootstrap, cluster: None });
    }

    pub(super) fn start_incarnation(&mut self, node: usize, rejoin: Rejoin) {
        let Rejoin { addresses: mut bootstrap, cluster: rejoins } = rejoin;
        self.trace(node, || format!("start {bootstrap:?}"));
        let mut id = ReplicaId(self.random.number() | 1);
        let seed = self.random.number();
        let process = Some(self.process(node, self.nodes[node].incarnation + 1));
        let durable = self.durable && !self.in_memory.contains(&node);
        let slot = &mut self.nodes[node];
        let (mut recovered, mut tail) = (None, 0);
        if durable {
            match slot.disk.recover(&mut self.random) {
                Some((own, found, torn)) => (id, recovered, tail) = (own, Some(found), torn),
                None => slot.disk.begin(id, &mut self.random),
            }
            bootstrap.extend_from_slice(&slot.disk.rejoin);
        } else {
            slot.disk.thread = StoreThread::default();
        }
        if recovered.is_some() {
            self.record("recovered");
        } else {
            slot.crash_file = Default::default();
            slot.partial_file = Default::default();
            self.clusters.lose_data(node);
        }
        if tail > 0 {
            self.record("torn tail truncated");
        }
        let slot = &mut self.nodes[node];
        let witness = self.witnesses.contains(&node);
        let first_release = self.first_release.filter(|_| (node, slot.incarnation) == (0, 0));
        let member = Member {
            process,
            durable,
            learner: slot.learner,
            witness,
            versions: first_release.unwrap_or(slot.versions),
            ..Member::new(id, slot.address.clone())
        };
        let hosting = self.new_objects(node);
        let own_code = Arc::clone(&hosting.code);
        let backlog_limit = self.nodes[node].backlog_limit;
        let former_members = self.former_members(node).filter(|_| recovered.is_none());
        let config = self.config(member, bootstrap, seed);
        let config = Config { rejoins, former_members, backlog_limit, ..config };
        let slot = &mut self.nodes[node];
        slot.replica = Some(match recovered {
            Some(recovered) => match Replica::recover(config, hosting, recovered) {
                Err(FatalError::Version(_) | FatalError::Restore(RestoreError::Version(_))) => {
                    return self.record("old release refused its data");
                }
                Err(error @ FatalError::Restore(_)) if self.has_damaged_store => {
                    slot.stopped = Some(Err(error));
                    return self.record("damaged store refused");
                }
                recovered => recovered.unwrap(),
            },
            None => Replica::new(config, hosting),
        });
        slot.id = id;
        slot.incarnation += 1;
        (slot.was_asked_to_stop, slot.stopped) = (false, None);
        slot.waiting.clear();
        // The new process is not paused.
        (slot.served, slot.paused_until) = (false, 0);
        let incarnation = slot.incarnation;
        let first = self.now + self.random.below(TICK);
        self.schedule(first, SimEvent::Tick(node, incarnation));
        if self.has_ready_made {
            self.check_ready_made(node, own_code);
        }
        self.dial(node);
    }

    /// Gives a node an empty list and a new worker. Returns how its replica hosts the list.
    fn new_objects(&mut self, node: usize) -> Hosting {
        let slot = &mut self.nodes[node];
        slot.list = Arc::default();
        let store = slot.disk.thread.store.clone();
        slot.worker =
            Worker::new(store, slot.crash_file.open(), &slot.partial_file, &self.unit_times);
        slot.worker.environment = slot.environment;
        // The files of a host import only in the first environment.
        if self.witnesses.contains(&node) || slot.environment != 0 {
            Hosting::new(&LIST.class)
        } else if self.hosted {
            let mut hosting = crate::list::hosted(&LIST);
            if self.has_ready_made {
                hosting.code = Arc::new(self.with_ready_made(node, &hosting.code));
            }
            hosting
        } else {
            let list = Arc::clone(&slot.list);
            crate::list::embedded(move || List(Arc::clone(&list)))
        }
    }

    fn config(&self, member: Member, bootstrap: Vec<Address>, seed: u64) -> Config {
        let is_founder = self.founders.contains(&member.address) && !member.witness;
        let keeps_history = member.address.port() != super::recorded::UNRECORDED_PORT;
        let config = Config {
            member,
            bootstrap,
            restore: None,
            seed,
            tick: Duration::from_micros(TICK),
            election_timeout: Duration::from_millis(500),
            heartbeat: Duration::from_millis(50),
            session_timeout: Duration::from_micros(SESSION_TIMEOUT),
            dead_timeout: Duration::from_secs(3),
            snapshot_bytes: self.snapshot_bytes,
            disk_timeout: Duration::from_secs(1),
            worker_timeout: Duration::from_secs(5),
            compare_interval: Duration::from_secs(2),
            refused_is_dead: self.refused_is_dead,
            session_secret: [1; 32],
            salt: Salt(u128::from(seed).to_le_bytes()),
            stays_alone: false,
            awaits_upgrade: self.awaits_upgrades,
            founders: if is_founder { self.founders.clone() } else { Vec::new() },
            removes_durable: self.removes_durable,
            greeting: Duration::from_millis(300),
            quotas: QuotaConfig::UNLIMITED,
            keeps_history,
            rejoins: None,
            former_members: None,
            fresh_start: "To start afresh, delete the files".into(),
            backlog_limit: None,
        };
        if !self.has_default_timeouts {
            return config;
        }
        Config {
            election_timeout: Duration::from_secs(1),
            heartbeat: Duration::from_millis(100),
            dead_timeout: DEAD_TIMEOUT,
            worker_timeout: Duration::from_mins(2),
            compare_interval: COMPARE_INTERVAL,
            ..config
        }
    }

    /// Ends the process without notice.
    pub(crate) fn crash(&mut self, node: usize, end: End) {
        self.trace(node, || format!("crashes: {end:?}"));
        self.record(if end == End::Killed { "killed" } else { "power lost" });
        if self.is_committing(node) {
            self.record("crash during a checkpoint");
        }
        self.nodes[node].replica = None;
        self.end_process(node);
        self.nodes[node].disk.end = Some(end);
        self.nodes[node].paused_until = 0;
        self.break_streams(node);
        self.close_connections(node, end);
        self.report_death(node);
    }

    /// The data of a replica in memory ends with its process.
    pub(super) fn end_process(&mut self, node: usize) {
        if !self.nodes[node].disk.is_of(self.nodes[node].id) {
            self.clusters.lose_data(node);
        }
    }

    /// Notifies the other replicas on the same host that the process has ended.
    pub(super) fn report_death(&mut self, node: usize) {
        let (id, process) = (self.nodes[node].id, self.process(node, self.nodes[node].incarnation));
        for other in self.up() {
            self.report_death_to(other, id, process.clone());
        }
    }

    pub(super) fn report_death_to(&mut self, to: usize, id: ReplicaId, process: Process) {
        if self.same_host {
            let when = self.now + 100 + self.random.below(3_000);
            let incarnation = self.nodes[to].incarnation;
            self.schedule(when, SimEvent::Input(to, incarnation, Event::PeerDead(id, process)));
        }
    }

    /// The process id of one incarnation of a node.
    pub(super) fn process(&self, node: usize, incarnation: u64) -> Process {
        let boot = if self.same_host { String::new() } else { node.to_string() };
        Process { boot, namespace: 0, pid: node as u32, started: incarnation }
    }

    pub(super) fn is_running(&self, wanted: &Process) -> bool {
        self.up().iter().any(|node| self.process(*node, self.nodes[*node].incarnation) == *wanted)
    }

    /// Asks the replica whether to run its fence command, as the server does.
    pub(crate) fn begin_fence(&mut self, node: usize) -> bool {
        !self.is_paused(node) && self.nodes[node].replica.as_mut().unwrap().begin_fence().is_some()
    }

    pub(crate) fn end_fence(&mut self, node: usize, result: Result<(), String>) {
        self.step_replica(node, Event::Fenced(result.map_err(Into::into)));
    }

    pub(crate) fn pause(&mut self, node: usize, time: Time) {
        self.nodes[node].paused_until = self.now + time;
    }

    /// Starts replicas on that node with `--learner` from now on.
    pub(crate) fn set_learner(&mut self, node: usize) {
        self.nodes[node].learner = true;
    }

    /// From now on, the node starts its replicas with `--backlog-limit`.
    pub(crate) fn set_backlog_limit(&mut self, node: usize, bytes: u64) {
        self.nodes[node].backlog_limit = Some(bytes);
    }

    /// Installs another release on a stopped node.
    pub(crate) fn install(&mut self, node: usize, versions: Versions) {
        self.nodes[node].versions = versions;
    }

    /// Gives a stopped node another address.
    pub(crate) fn move_to(&mut self, node: usize, address: Address) {
        self.nodes[node].address = address;
        self.clusters.lose_members_file(node);
    }

    /// Tells the replicas without a leader the addresses of all nodes, as a domain name would.
    pub(crate) fn look_up_names(&mut self) {
        let addresses: Vec<_> = self.nodes.iter().map(|node| node.address.clone()).collect();
        for node in self.up() {
            if !self.nodes[node].replica.as_ref().is_some_and(Replica::has_leader) {
                self.step_replica(node, Event::Found(addresses.clone()));
            }
        }
    }

    /// Asks a replica to stop. It leaves the cluster first, unless it is durable.
    pub(crate) fn leave(&mut self, node: usize) {
        let incarnation = self.nodes[node].incarnation;
        if !self.durable {
            self.leaving.insert(self.nodes[node].id);
        }
        self.nodes[node].was_asked_to_stop = true;
        self.schedule(self.now, SimEvent::Input(node, incarnation, Event::Leave));
    }

    /// Ends the replicas that were asked to stop and still run. The server does so after a second.
    pub(crate) fn time_out_leaves(&mut self) {
        for node in self.up() {
            if self.nodes[node].was_asked_to_stop {
                self.crash(node, End::Killed);
            }
        }
    }

    /// An operator asks the replica `through` to remove a member. Unlike [`Self::leave`], this also
    /// removes a durable one.
    pub(crate) fn remove(&mut self, node: usize, through: usize) {
        let id = self.nodes[node].id;
        self.leaving.insert(id);
        let connection = self.connection();
        let remove = AdminRequest::Remove(MemberSelector::Id(id));
        self.request(through, connection, Request::Admin(remove));
    }

    /// Sets the offset of the node's wall clock.
    pub(crate) fn set_clock(&mut self, node: usize, ahead_ms: i64) {
        self.record("clock jump");
        self.nodes[node].clock_ms = ahead_ms;
    }
}
