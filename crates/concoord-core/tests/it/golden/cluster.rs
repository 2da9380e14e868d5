//! A small cluster in virtual time. Every message, write and step of a worker takes
//! [`LATENCY`], so the output does not depend on chance.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::atomic::Ordering;
use std::time::Duration;

use concoord_core::format::durable::Snapshot;
use concoord_core::peer::PeerMessage;
use concoord_core::replica::{Action, Config, Event, Hosting, QuotaConfig, Replica};
use concoord_protocol::address::Address;
use concoord_protocol::message::Purpose;
use concoord_protocol::view::{Member, Process, ReplicaId, Role, View};
use concoord_protocol::worker::Salt;

use super::describe::Printed;
use super::golden_counter::{COUNTER, Counter};
use super::golden_disk::Disk;
use super::scripted_worker::Worker;
use super::users::Users;
use crate::transfer;

const TICK: Duration = Duration::from_millis(10);
pub(super) const LATENCY: Duration = Duration::from_millis(1);
/// Wall-clock time at the start, milliseconds since 1970.
const EPOCH_MS: u64 = 1_700_000_000_000;
/// The nodes are numbered from 1, so ids of replicas are `node + NODES * restarts`.
const NODES: usize = 10;

/// How the replicas are started.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Options {
    durable: bool,
    /// Whether the counter runs in a worker.
    hosted: bool,
    witness: bool,
    /// Whether the kernel reports the death of a process to the other replicas.
    same_host: bool,
    /// Whether replicas save their state after a few entries, which it then replaces.
    short_log: bool,
    /// Whether a new cluster starts from the last backup.
    restore: bool,
}

impl Options {
    pub(super) fn parse(words: &[&str]) -> Result<Self, String> {
        let mut options = Self::default();
        for word in words {
            match *word {
                "durable" => options.durable = true,
                "hosted" => options.hosted = true,
                "witness" => options.witness = true,
                "same-host" => options.same_host = true,
                "short-log" => options.short_log = true,
                "restore" => options.restore = true,
                _ => return Err(format!("unknown option {word}")),
            }
        }
        Ok(options)
    }

    /// Adds the options of a replica that is started alone.
    pub(super) fn merge(&mut self, other: Self) {
        self.durable |= other.durable;
        self.hosted |= other.hosted;
        self.same_host |= other.same_host;
        self.restore |= other.restore;
    }
}

/// What happens at some time to a node. A step is dropped if its process has ended before.
pub(super) enum Step {
    Tick,
    Input(Box<Event>),
    /// A message arrives from that node, on the stream with that number.
    Deliver(usize, u64, Box<PeerMessage>),
    Dial(Address, Purpose),
    Synced,
    Store,
    Work,
}

impl From<Event> for Step {
    fn from(event: Event) -> Self {
        Self::Input(Box::new(event))
    }
}

#[derive(Default)]
pub(super) struct Node {
    pub(super) replica: Option<Replica>,
    pub(super) id: Option<ReplicaId>,
    /// How many processes have run here.
    pub(super) processes: u64,
    /// How many ids the replicas here have had.
    ids: usize,
    pub(super) counter: Counter,
    pub(super) disk: Disk,
    pub(super) worker: Worker,
    is_witness: bool,
    /// The last leadership, commit index and view that were printed.
    leads: bool,
    committed: u64,
    view: Option<View>,
}

#[derive(Default)]
pub(super) struct Cluster {
    pub(super) options: Options,
    pub(super) now: Duration,
    nodes: BTreeMap<usize, Node>,
    /// Steps in the order of time, with the node and its process.
    steps: BTreeMap<(Duration, u64), (usize, u64, Step)>,
    scheduled: u64,
    /// Open streams between nodes, each with its number.
    pub(super) streams: BTreeMap<(usize, usize), u64>,
    pub(super) stream_count: u64,
    pub(super) cut: BTreeSet<(usize, usize)>,
    pub(super) dialling: BTreeSet<(usize, u64, Address, Purpose)>,
    pub(super) users: Users,
    pub(super) last_backup: Option<Snapshot>,
    /// Whether messages of the divergence check are printed.
    pub(super) shows_digests: bool,
    /// Whether heartbeats and other noise are printed.
    pub(super) shows_all: bool,
    /// For each sender and receiver.
    pub(super) printed: BTreeMap<(usize, usize), Printed>,
    /// Whether the present block of the script has several commands.
    pub(super) has_many_commands: bool,
    is_muted: bool,
    output: String,
    last_message: Option<LastMessage>,
}

/// The message on the last line of the output.
struct LastMessage {
    sender: usize,
    receivers: BTreeSet<usize>,
    text: String,
    /// Where the line begins in the output.
    start: usize,
}

impl LastMessage {
    fn is(&self, sender: usize, text: &str) -> bool {
        (self.sender, self.text.as_str()) == (sender, text)
    }
}

impl Cluster {
    /// Starts that many replicas, and waits until all serve. Prints only the result.
    pub(super) fn form(&mut self, replicas: usize, options: Options) {
        self.options = options;
        self.is_muted = true;
        for node in 1..=replicas {
            self.node(node).is_witness = options.witness && node == replicas;
            self.start(node, (node > 1).then_some(1));
            if !self.node(node).is_witness {
                self.run_until(node, Role::Voter);
            }
        }
        self.run_until(replicas, Role::Voter);
        self.run(Duration::from_secs(1));
        self.is_muted = false;
        let leader = self.running().into_iter().find(|node| self.node(*node).leads).unwrap();
        let status = self.node(leader).replica.as_ref().unwrap().status();
        let members = members(&status.view.unwrap());
        self.print(format_args!("{leader} leads in term {}, members {members}", status.term));
    }

    fn run_until(&mut self, node: usize, role: Role) {
        let end = self.now + Duration::from_secs(20);
        let role_of = |this: &Self| {
            let node = this.nodes.get(&node)?;
            node.view.as_ref()?.role(node.id?)
        };
        while role_of(self) != Some(role) {
            assert!(self.now < end, "the cluster does not form");
            self.run(TICK);
        }
    }

    /// Starts a process. It joins the cluster of that node, if there is one.
    pub(super) fn start(&mut self, at: usize, join: Option<usize>) {
        let bootstrap = join.map(|join| self.address(join)).into_iter().collect();
        self.start_process(at, bootstrap);
    }

    pub(super) fn start_process(&mut self, at: usize, bootstrap: Vec<Address>) {
        let (address, options) = (self.address(at), self.options);
        let restore = self.last_backup.clone().filter(|_| options.restore && bootstrap.is_empty());
        let node = self.node(at);
        node.processes += 1;
        let recovered = if options.durable { node.disk.recover() } else { None };
        let id = match node.id {
            Some(id) if recovered.is_some() => id,
            _ => {
                node.ids += 1;
                node.disk = Disk::default();
                ReplicaId((at + NODES * (node.ids - 1)) as u64)
            }
        };
        node.id = Some(id);
        let restore = restore.map(|it| transfer::copy(it, &node.disk.thread.store).unwrap());
        (node.worker, node.counter) = (Worker::default(), Counter::default());
        (node.leads, node.committed, node.view) = (false, 0, None);
        let hosting = if node.is_witness {
            Hosting::new(&COUNTER.class)
        } else if options.hosted {
            crate::list::hosted(&COUNTER)
        } else {
            let counter = node.counter.clone();
            crate::list::embedded(move || counter.clone())
        };
        let process = Some(process(options, at, node.processes));
        let (durable, witness) = (options.durable, node.is_witness);
        let member = Member { process, durable, witness, ..Member::new(id, address) };
        let config = Config {
            member,
            bootstrap,
            restore,
            seed: id.0 + 1_000 * node.processes,
            tick: TICK,
            election_timeout: Duration::from_millis(500),
            heartbeat: Duration::from_millis(50),
            session_timeout: Duration::from_secs(10),
            dead_timeout: Duration::from_secs(3),
            snapshot_bytes: if options.short_log { 12_000 } else { 1_000_000 },
            disk_timeout: Duration::from_secs(1),
            worker_timeout: Duration::from_secs(5),
            compare_interval: Duration::from_secs(50),
            refused_is_dead: false,
            session_secret: [1; 32],
            salt: Salt([1; 16]),
            stays_alone: false,
            awaits_upgrade: false,
            founders: Vec::new(),
            removes_durable: false,
            greeting: Duration::from_millis(300),
            quotas: QuotaConfig::UNLIMITED,
            keeps_history: false,
            rejoins: None,
            former_members: None,
            fresh_start: String::new(),
            backlog_limit: None,
        };
        node.replica = Some(match recovered {
            Some(recovered) => Replica::recover(config, hosting, recovered).unwrap(),
            None => Replica::new(config, hosting),
        });
        self.schedule(at, Step::Tick);
        self.dial(at);
    }

    pub(super) fn kill(&mut self, at: usize) {
        self.node(at).replica = None;
        self.end_process(at);
    }

    /// Breaks the streams of an ended process. On the same host, the kernel reports its death.
    pub(super) fn end_process(&mut self, at: usize) {
        self.break_streams(at);
        let (id, options) = (self.id(at), self.options);
        let process = process(options, at, self.node(at).processes);
        for other in self.running() {
            if options.same_host {
                self.schedule(other, Event::PeerDead(id, process.clone()).into());
            }
        }
    }

    pub(super) fn leave(&mut self, at: usize) {
        self.step(at, Event::Leave);
    }

    pub(super) fn node(&mut self, at: usize) -> &mut Node {
        self.nodes.entry(at).or_default()
    }

    pub(super) fn id(&mut self, at: usize) -> ReplicaId {
        self.node(at).id.unwrap()
    }

    /// Returns the node that the replica with this id runs on.
    pub(super) fn node_of(&self, id: ReplicaId) -> Option<usize> {
        self.nodes.iter().find(|(_, node)| node.id == Some(id)).map(|(at, _)| *at)
    }

    pub(super) fn running(&self) -> Vec<usize> {
        let running = self.nodes.iter().filter(|(_, node)| node.replica.is_some());
        running.map(|(at, _)| *at).collect()
    }

    #[expect(clippy::unused_self, reason = "the address of a node belongs to the cluster")]
    pub(super) fn address(&self, node: usize) -> Address {
        Address::from(([10, 0, 0, u8::try_from(node).unwrap()], 14_000))
    }

    pub(super) fn schedule(&mut self, node: usize, step: Step) {
        self.schedule_in(LATENCY, node, step);
    }

    pub(super) fn schedule_in(&mut self, delay: Duration, at: usize, step: Step) {
        self.scheduled += 1;
        let process = self.node(at).processes;
        self.steps.insert((self.now + delay, self.scheduled), (at, process, step));
    }

    pub(super) fn run(&mut self, time: Duration) {
        let end = self.now + time;
        while let Some(next) = self.steps.first_entry().filter(|next| next.key().0 <= end) {
            self.now = next.key().0;
            let (at, process, step) = next.remove();
            let node = self.node(at);
            if node.replica.is_none() || node.processes != process {
                continue;
            }
            match step {
                Step::Tick => {
                    self.schedule_in(TICK, at, Step::Tick);
                    self.step(at, Event::Tick);
                }
                Step::Input(event) => self.step(at, *event),
                Step::Deliver(from, stream, message) => self.deliver(from, at, stream, *message),
                Step::Dial(address, purpose) => self.connect(at, address, purpose),
                Step::Synced => self.synced(at),
                Step::Store => self.run_store(at),
                Step::Work => self.work(at),
            }
        }
        self.now = end;
    }

    /// Passes an event to a replica, and performs the resulting actions.
    pub(super) fn step(&mut self, at: usize, event: Event) {
        let (now, mut actions) = (self.now, Vec::new());
        let Some(replica) = self.node(at).replica.as_mut() else { return };
        replica.step(event);
        replica.turn(now, EPOCH_MS + now.as_millis() as u64, &mut actions);
        self.print_progress(at);
        for action in actions {
            self.perform(at, action);
        }
    }

    fn perform(&mut self, at: usize, action: Action) {
        match action {
            Action::Answer(connection, answer) => self.answer(at, connection, answer),
            Action::Backup(connection, _, snapshot) => self.back_up(at, connection, snapshot),
            Action::Send(to, message) => self.send(at, to, message),
            Action::HangUp(id) => {
                if let Some(from) = self.node_of(id) {
                    self.break_stream(from, at);
                }
            }
            Action::Contacts(_) => self.dial(at),
            Action::Persist(persist) => self.persist(at, persist),
            Action::Save(snapshot) => self.save(at, snapshot),
            Action::ReadLog(_) => unreachable!("these logs fit into memory"),
            Action::Store(action) => self.ask_store(at, action),
            Action::Worker(action) => self.ask_worker(at, action),
            Action::WatchProcess(id, process) => {
                let is_running = self.running().into_iter().any(|other| {
                    let processes = self.node(other).processes;
                    self::process(self.options, other, processes) == process
                });
                if self.options.same_host && !is_running {
                    self.schedule(at, Event::PeerDead(id, process).into());
                }
            }
            Action::NewCluster(_) => self.print(format_args!("{at} starts a cluster")),
            Action::History(_) | Action::EraseFromHistory(_) => {
                unreachable!("these replicas keep no history")
            }
            Action::EraseFromBackups(_) => unreachable!("no scenario erases an object"),
            Action::Serving => self.print(format_args!("{at} serves clients")),
            Action::Stop(reason) => {
                let reason = reason.map_or_else(|error| error.to_string(), |it| it.to_string());
                self.print(format_args!("{at} stops: {reason}"));
                self.kill(at);
            }
            Action::Restart(rejoin, reason) => {
                self.print(format_args!("{at} starts again: {reason}"));
                self.end_process(at);
                self.node(at).disk = Disk::default();
                self.start_process(at, rejoin.addresses);
            }
            Action::Disconnect(connection) => {
                let user = self.user(connection);
                self.print(format_args!("{at} closes the connection of {user}"));
            }
            Action::Drain(connection) => {
                self.schedule(at, Event::Drained(connection).into());
            }
            // The messages of the election show it as well.
            Action::Note(_, text) if text.starts_with("quorum lost") => {}
            Action::Note(level, text) if level <= tracing::Level::WARN => {
                self.print(format_args!("{at} logs: {text}"));
            }
            Action::Note(..) | Action::View(_) => {}
        }
    }

    /// Prints changes of the leader, of its commit index, and of its view.
    fn print_progress(&mut self, at: usize) {
        let node = self.node(at);
        let status = node.replica.as_ref().unwrap().status_without_digest();
        let leads = status.leader == Some(status.replica.id);
        let mut lines = Vec::new();
        if leads != std::mem::replace(&mut node.leads, leads) {
            lines.push(if leads {
                format!("{at} becomes the leader of term {}", status.term)
            } else {
                format!("{at} steps down")
            });
        }
        let committed = std::mem::replace(&mut node.committed, status.committed);
        if leads && status.committed > committed {
            lines.push(format!("{at} commits up to {}", status.committed));
        }
        let view = std::mem::replace(&mut node.view, status.view.clone());
        if let Some(view) = status.view.filter(|now| leads && view.as_ref() != Some(now)) {
            lines.push(format!("{at} has the members {}", members(&view)));
        }
        for line in lines {
            self.print(format_args!("{line}"));
        }
    }

    pub(super) fn print_status(&mut self) {
        for at in self.nodes.keys().copied().collect::<Vec<_>>() {
            let node = self.node(at);
            let Some(replica) = &node.replica else {
                self.print(format_args!("{at} is not running"));
                continue;
            };
            let status = replica.status();
            let role = if replica.leads() { "leads" } else { "follows" };
            let (term, applied) = (status.term, status.applied);
            let mut line = format!("{at} {role} term={term} applied={applied}");
            if !node.is_witness {
                line += &format!(" value={}", node.counter.0.load(Ordering::Relaxed));
            }
            if let Some(view) = &status.view {
                line += &format!(" members {}", members(view));
                if view.recovery_epoch > 0 {
                    line += &format!(" epoch={}", view.recovery_epoch);
                }
            }
            if !status.ready {
                line += &format!(", not ready: {}", status.reason);
            }
            self.print(format_args!("{line}"));
        }
    }

    /// Prints a line, with short names for replicas and addresses.
    pub(super) fn print(&mut self, line: fmt::Arguments<'_>) {
        if self.is_muted {
            return;
        }
        self.last_message = None;
        let mut line = line.to_string();
        for (at, node) in &self.nodes {
            for restarts in 0..node.ids {
                let id = ReplicaId((at + NODES * restarts) as u64);
                line = line.replace(&id.to_string(), &format!("{at}{}", "'".repeat(restarts)));
            }
            line = line.replace(&self.address(*at).to_string(), &format!("host{at}"));
        }
        // The rest is advice for operators.
        line.truncate(line.find("; calls continue when").unwrap_or(line.len()));
        line.push('\n');
        if !self.output.ends_with(&line) {
            self.output += &line;
        }
    }

    /// Prints a message. The same message to several receivers takes one line.
    pub(super) fn print_message(&mut self, from: usize, to: usize, text: &str) {
        let mut receivers = BTreeSet::from([to]);
        if let Some(last) = self.last_message.take_if(|last| last.is(from, text)) {
            self.output.truncate(last.start);
            receivers.extend(last.receivers);
        }
        let start = self.output.len();
        let to: Vec<String> = receivers.iter().map(ToString::to_string).collect();
        self.print(format_args!("{from} -> {} {text}", to.join(",")));
        if !self.is_muted {
            self.last_message =
                Some(LastMessage { sender: from, receivers, text: text.into(), start });
        }
    }

    pub(super) fn take_output(&mut self) -> String {
        self.last_message = None;
        std::mem::take(&mut self.output)
    }
}

fn process(options: Options, node: usize, started: u64) -> Process {
    let boot = if options.same_host { String::new() } else { node.to_string() };
    Process { boot, namespace: 0, pid: u32::try_from(node).unwrap(), started }
}

/// Lists the members of a view.
fn members(view: &View) -> String {
    let member = |(member, role): &(Member, Role)| {
        let witness = if member.witness { " (witness)" } else { "" };
        let learner = if *role == Role::Learner { " (learner)" } else { "" };
        format!("{}{witness}{learner}", member.id)
    };
    view.members.iter().map(member).collect::<Vec<_>>().join(", ")
}
