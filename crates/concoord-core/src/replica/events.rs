//! Events, actions and configuration: the interface between a replica and the server.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use concoord_protocol::activity::WorkerReport;
use concoord_protocol::address::Address;
use concoord_protocol::call::{CallId, ConnectionId, Lack, ObjectName, Origin};
use concoord_protocol::code::{Code, Migration, UpgradeId};
use concoord_protocol::error::ExternalError;
use concoord_protocol::history::Batch;
use concoord_protocol::message::{
    Answer, HostedCall, Purpose, Request, SnapshotId, SnapshotMetadata, StepProgress, Welcome,
};
use concoord_protocol::quota::{ChosenQuotas, PerQuota};
use concoord_protocol::retention::{Erased, Erasure};
use concoord_protocol::unit::{Attempt, Culprit, Restrictions, SkippedUnit};
use concoord_protocol::version::Version;
use concoord_protocol::view::{ClusterId, Member, Process, ReplicaId, View};
use concoord_protocol::worker::Salt;
use concoord_store::{Checkpoint, NamedChanges, StoreError, Summaries, Tables};

use crate::error::FatalError;
use crate::format::durable::{Persist, Record, Snapshot};
use crate::peer::{PeerMessage, StepReport};
use crate::reconcile::{FinishedJob, Job, PartialCheckpoint};

/// The configuration of a replica.
#[derive(Clone, Debug)]
pub struct Config {
    /// This replica. Its id is new in each process, except for a durable replica.
    pub member: Member,
    /// Addresses of an existing cluster to join. If there are any, the replica never creates one.
    pub bootstrap: Vec<Address>,
    /// The sorted addresses of the replicas that found a cluster together, including this one. If
    /// both lists are empty, the replica creates a cluster alone.
    pub founders: Vec<Address>,
    /// See [`Rejoin::cluster`].
    pub rejoins: Option<ClusterId>,
    /// What an earlier replica with the same command has noted, if this one has no data.
    pub former_members: Option<FormerMembers>,
    /// A sentence that tells an operator how to give up the data, if this replica waits for others.
    pub fresh_start: String,
    /// The backup that a new cluster starts from, if any.
    pub restore: Option<Snapshot>,
    /// The seed of all random numbers of this replica.
    pub seed: u64,
    /// Random bytes. If this replica creates a cluster, they become part of the replicated state,
    /// and all replicas derive [session passwords](concoord_protocol::call::SessionPassword) from them.
    pub session_secret: [u8; 32],
    /// Random bytes that are new in each process. As a leader, this replica writes them to the log,
    /// unless it has taken over from another leader.
    pub salt: Salt,
    /// Whether this replica serves a folder of `concoord.open` or `concoord dev`, and so is meant to be the only member.
    pub stays_alone: bool,
    /// Whether this replica stays a member without a worker if the cluster's code does not load here.
    /// Otherwise the replica stops, unless it has served calls before.
    pub awaits_upgrade: bool,
    /// The interval of [`Event::Tick`].
    pub tick: Duration,
    /// Silence of the leader after which an election may start. A leader steps down if it has no
    /// contact with a quorum for this time.
    pub election_timeout: Duration,
    /// The interval of heartbeats.
    pub heartbeat: Duration,
    /// Silence of a client after which its session expires.
    pub session_timeout: Duration,
    /// Silence of a member after which it is removed, if the others have a quorum.
    pub dead_timeout: Duration,
    /// Whether `dead_timeout` also applies to durable members.
    pub removes_durable: bool,
    /// Bytes of log on disk after which the state is saved, at the latest.
    pub snapshot_bytes: usize,
    /// Bytes of log on disk that may wait for the worker. Little free space lowers this limit.
    pub backlog_limit: Option<u64>,
    /// How long the disk may take for a write. Beyond it a leader transfers leadership to a replica
    /// with a faster disk.
    pub disk_timeout: Duration,
    /// How long the worker may lag. Beyond it a leader transfers leadership to a replica with a
    /// faster worker. The time includes all attempts to find a call that crashes the worker.
    pub worker_timeout: Duration,
    /// How often the followers compare their hosted objects with the leader's, while those change.
    pub compare_interval: Duration,
    /// Whether refused connections prove that a member is dead.
    pub refused_is_dead: bool,
    /// How long a first replica waits for greetings of a cluster that it belonged to, before it
    /// starts a new one.
    pub greeting: Duration,
    /// The quotas that this replica gives a cluster which has none.
    pub quotas: QuotaConfig,
    /// Whether the replica returns [`Action::History`]. Otherwise it computes no records.
    pub keeps_history: bool,
}

/// How a replica finds its cluster after [`Action::Restart`], besides its original configuration.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Rejoin {
    /// The addresses to join through.
    pub addresses: Vec<Address>,
    /// The only cluster that the replica joins. It also asks other members of that cluster if they
    /// connect, since those at `addresses` may stop.
    pub cluster: Option<ClusterId>,
}

impl Rejoin {
    /// Joins through the members of that view.
    pub(crate) fn through(view: &View) -> Self {
        Self { addresses: view.addresses(), cluster: Some(view.cluster) }
    }
}

/// What a replica notes about its cluster outside of its data. If it loses the data, it asks these
/// members before it creates another cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FormerMembers {
    /// The cluster.
    pub cluster: ClusterId,
    /// The [founders](Config::founders) with which the replica was started.
    pub founders: Vec<Address>,
    /// The other members that have the objects on a disk.
    pub on_disk: Vec<Address>,
    /// The remaining members, whose objects end with their process.
    pub others: Vec<Address>,
}

impl FormerMembers {
    /// Returns what the replica at that address notes about a view; `None` if it is the only member.
    #[must_use]
    pub fn of(view: &View, own: &Address, founders: &[Address]) -> Option<Self> {
        let mut noted =
            Self { cluster: view.cluster, founders: founders.to_vec(), ..Self::default() };
        for (member, _) in view.members.iter().filter(|(member, _)| member.address != *own) {
            let has_disk = member.durable && !member.witness;
            let addresses = if has_disk { &mut noted.on_disk } else { &mut noted.others };
            addresses.push(member.address.clone());
        }
        let is_alone = noted.addresses().next().is_none();
        (!is_alone).then_some(noted)
    }

    pub(crate) fn addresses(&self) -> impl Iterator<Item = &Address> {
        self.on_disk.iter().chain(&self.others)
    }
}

/// How a replica chooses the first quotas of its cluster.
#[derive(Clone, Copy, Debug)]
pub struct QuotaConfig {
    /// Those that the operator has named.
    pub chosen: ChosenQuotas,
    /// Those that fit the host.
    pub defaults: PerQuota,
}

impl QuotaConfig {
    /// Quotas that are never reached.
    pub const UNLIMITED: Self = Self {
        chosen: ChosenQuotas { stored: None, memory: None },
        defaults: PerQuota { stored: u64::MAX, memory: u64::MAX },
    };

    /// Returns the quotas for a cluster with that usage. A default leaves it room to grow by half.
    pub(crate) fn above(self, usage: PerQuota) -> PerQuota {
        let with_room = |quota| usage.of(quota).saturating_add(usage.of(quota) / 2);
        self.chosen.or(PerQuota::from_fn(|quota| self.defaults.of(quota).max(with_room(quota))))
    }
}

/// Input of a replica.
#[derive(Debug)]
pub enum Event {
    /// A tick has passed. The server may delay ticks while the replica is [idle](super::Replica::idle_until).
    Tick,
    /// A test has moved the clocks of all replicas forward by this time. Log time follows.
    ClockAdvanced(Duration),
    /// A client has connected, from this host and program.
    Connected(ConnectionId, Origin),
    /// The client of that connection gets no common values, for this reason.
    Limited(ConnectionId, Lack),
    /// A request of a client.
    Request(ConnectionId, Request),
    /// The connection of a client has closed.
    Disconnected(ConnectionId),
    /// A large request of a client is still being received, so the client is active.
    Receiving(ConnectionId),
    /// The connection has taken everything that was sent before [`Action::Drain`].
    Drained(ConnectionId),
    /// A message of a peer.
    Message(ReplicaId, PeerMessage),
    /// The stream to that peer is open. Messages arrive in order from now on.
    PeerReached(ReplicaId),
    /// A stream to or from that peer broke. This proves nothing.
    PeerLost(ReplicaId),
    /// The kernel reports the end of a process that [`Action::WatchProcess`] named. This proves its death.
    PeerDead(ReplicaId, Process),
    /// The command that [`Replica::begin_fence`](super::Replica::begin_fence) asked for has ended.
    Fenced(Result<(), ExternalError>),
    /// No connection to this address was possible. The flag is true if the host refused it, since
    /// nothing listens there.
    Unreached(Address, bool),
    /// The transfer of a snapshot to that peer has ended. The flag is true if it was successful.
    SnapshotSent(ReplicaId, bool),
    /// A replica at this address has answered our hello for [`Purpose::Stream`] or
    /// [`Purpose::Greet`].
    Welcomed(Address, Welcome),
    /// The bootstrap names of this replica were resolved to these addresses.
    Found(Vec<Address>),
    /// The worker has finished these calls. The number is the log time at which its next timer
    /// fires.
    Done(Vec<StepProgress>, Option<u64>),
    /// No worker can be started in place of a crashed one, with the reason; `Ok` once one runs
    /// again.
    WorkerAvailable(Result<(), ExternalError>),
    /// The worker waits until the log has a verdict on the step with this number.
    VerdictNeeded(u64, StepReport),
    /// The answer to [`WorkerAction::Abstain`]. It has no culprit if this replica has run the step.
    Abstained(StepReport),
    /// A read is refused, since it has hung or has crashed workers.
    ReadFailed(CallId, Culprit),
    /// Workers fail at a step that can't be skipped any more. Only another state helps.
    WorkerStuck,
    /// A new worker has repeated this step, with another result than the first time.
    AnswerChanged(Box<NamedStep>),
    /// What the worker has done since its last report.
    WorkerReport(Box<WorkerReport>),
    /// The worker is running this read, or none. The server looks at each tick.
    Reading(Option<CallId>),
    /// The worker has ended its part of the checkpoint with this number. These come in order.
    Changes(u64, SavedChanges),
    /// The checkpoint with this number has crashed the worker twice. The worker waits for
    /// [`WorkerAction::Skip`], or for another state.
    CheckpointCrashed(u64),
    /// The worker asks for a checkpoint, since many hosted objects have changed.
    CheckpointDue,
    /// The store has the checkpoint of [`StoreAction::Commit`], which has this index and term.
    Stored((u64, u64), Summaries),
    /// The space on the disk. A durable replica gets this before each [`Event::Stored`], and each second.
    DiskSpace(DiskSpace),
    /// The archive needs a checkpoint at this index or a later one.
    CheckpointWanted(u64),
    /// The answer to [`StoreAction::OpenView`].
    View(Snapshot),
    /// The answer to [`StoreAction::Run`].
    JobFinished(FinishedJob),
    /// The store can't be read or written. On a full disk the server tries again, and reports only a
    /// snapshot that would fit in place of the present state.
    StoreFailed(StoreError),
    /// The migration in the background for this upgrade has caught up, or failed.
    Migrated(UpgradeId, Result<(), ExternalError>),
    /// The worker has restored a snapshot or [loaded other code](CodeAction::Load), or failed to.
    Restored(Result<(), ExternalError>),
    /// No Python of this host can load the present code, for this reason. The server tries again now and
    /// then, and [`Event::Restored`] reports a success.
    NotLoaded(ExternalError),
    /// A worker has loaded some code, and has checked whether its ready-made classes are from this release.
    ReadyMadeChecked {
        /// The loaded code.
        code: Arc<Code>,
        /// The same code with the ready-made classes of this release; `None` if it has them already, or
        /// does not load with them.
        renewed: Option<Arc<Code>>,
    },
    /// No Python of this host can load the new code of this conversion, for this reason.
    NextNotLoaded(UpgradeId, ExternalError),
    /// The migration for this upgrade has succeeded and spared these classes, or has failed.
    Prepared(UpgradeId, Result<BTreeSet<String>, ExternalError>),
    /// The migration for a committed upgrade has failed, so the worker can't continue. The server
    /// tries again, and reports a success with [`Event::WorkerAvailable`].
    MigrationFailedAfterCommit(ExternalError),
    /// All data up to this [`Persist::number`] is persisted.
    Persisted(u64),
    /// The snapshot of [`Action::Save`] at this index is persisted, or the reason why it can't be.
    Saved(u64, Result<(), ExternalError>),
    /// The answer to [`Action::ReadLog`].
    LogRead(Result<Vec<Record>, ExternalError>),
    /// The replica must stop. It transfers leadership, leaves the cluster unless it is durable, and
    /// then returns [`Action::Stop`]. The replica of a folder first makes a last checkpoint.
    Leave,
}

/// Names a step of the worker for people.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NamedStep {
    /// Its entry.
    pub index: u64,
    /// The object that a client has called, if that is known.
    pub object: Option<ObjectName>,
    /// The method of that call; otherwise empty.
    pub method: String,
}

/// The worker's part of a checkpoint.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SavedChanges {
    /// The tables of all hosted classes, and what has changed since the last complete checkpoint.
    Complete(Tables, NamedChanges),
    /// A large object must be written by the next checkpoint.
    Incomplete,
    /// An object can't be written, for this reason.
    Failed(ExternalError),
    /// The same after [`WorkerAction::Compared`]. The other objects can be compared.
    Partial(ExternalError, PartialCheckpoint),
}

/// Output of a replica, in the order in which the server must process it.
///
/// [`Action::Persist`] and [`Action::Save`] must keep their order, but may finish after all other
/// actions. A message that depends on persisted data is returned only after [`Event::Persisted`].
#[derive(Debug)]
pub enum Action {
    /// Send this to a client, if it is still connected.
    Answer(ConnectionId, Answer),
    /// Report with [`Event::Drained`] when this connection has taken everything that was sent.
    /// Close it if it takes nothing for [`UNREAD_TIMEOUT`](concoord_protocol::limits::UNREAD_TIMEOUT).
    Drain(ConnectionId),
    /// Close the connection of a client that exceeds its limits or must use another replica.
    Disconnect(ConnectionId),
    /// Persist this data, and confirm it with [`Event::Persisted`]. Only
    /// [durable](concoord_protocol::view::Member::durable) replicas return this.
    Persist(Persist),
    /// Persist this snapshot, and confirm it with [`Event::Saved`]. Then the log that it replaces
    /// may be deleted. Other data may be persisted meanwhile.
    Save(Snapshot),
    /// Read the segment of the log with the persisted entry at this index. Answer with its records,
    /// as [`Event::LogRead`].
    ReadLog(u64),
    /// Pass this to the store. It works in order, in a thread of its own.
    Store(StoreAction),
    /// Watch this process, which belongs to that peer, if it runs on the same host. Report its end
    /// with [`Event::PeerDead`].
    WatchProcess(ReplicaId, Process),
    /// Send this to a peer. It may be lost, but messages to one peer stay in order, except that
    /// [urgent](PeerMessage::is_urgent) ones may overtake the others. A message with
    /// a snapshot ([`Envelope::take_snapshot`](crate::raft::Envelope::take_snapshot)) needs a
    /// connection of its own, and [`Event::SnapshotSent`] reports the result.
    Send(ReplicaId, PeerMessage),
    /// Send all earlier messages to that peer, and close the streams from it. It connects again, and
    /// learns from the answer to its hello whether it is still a member.
    HangUp(ReplicaId),
    /// Pass this to the worker, or to the part of the server that replaces the worker.
    Worker(WorkerAction),
    /// Keep a connection to these addresses from now on, and to no others. Dial again when one
    /// breaks.
    Contacts(Vec<Contact>),
    /// Send this backup to the client that requested it.
    Backup(ConnectionId, SnapshotMetadata, Snapshot),
    /// Append these records to the history. After a restart, some come again.
    History(Batch),
    /// Erase records of the history, also those that are still to come.
    EraseFromHistory(Erasure),
    /// Take these objects out of the backups in the data folder. After a restart, some come again.
    EraseFromBackups(Erased),
    /// The view has changed.
    View(View),
    /// This replica has started a new cluster.
    NewCluster(ClusterId),
    /// Calls are answered from now on: the replica is a voter, or a learner that stays one, and its
    /// cluster has a leader.
    Serving,
    /// A log message for operators.
    Note(tracing::Level, String),
    /// Start this replica again with a new id. Its state is useless. Close all connections of
    /// clients. The text is the reason, for operators.
    Restart(Rejoin, String),
    /// Stop the process: `Ok` if the replica was asked to stop, `Err` if it can't continue.
    Stop(Result<StopReason, FatalError>),
}

/// A request to the store.
#[derive(Debug)]
pub enum StoreAction {
    /// Write this checkpoint, and confirm it with [`Event::Stored`]. Then the log that it replaces may
    /// be deleted.
    Commit(Checkpoint),
    /// Answer with the last checkpoint, as [`Event::View`].
    OpenView,
    /// Run this, and answer with [`Event::JobFinished`].
    Run(Job),
}

/// Why a replica stops without an error.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StopReason {
    /// It was asked to stop, and stays a member or had no cluster to leave.
    Stopped,
    /// It was asked to stop, and has left its cluster.
    Left,
    /// An operator has removed it.
    Dismissed,
}

impl fmt::Display for StopReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Stopped => "stopped",
            Self::Left => "left the cluster",
            Self::Dismissed => {
                "an operator removed this replica from its cluster; to join again, delete its data \
                 folder if it has one, and start it with -b"
            }
        })
    }
}

/// A request to the worker. [`ToWorker`](concoord_protocol::message::ToWorker) describes the requests of the same
/// name. The server itself handles `Skip`, `SkipUnit`, `Limit` and `Code`.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "see ToWorker")]
pub enum WorkerAction {
    Apply {
        index: u64,
        time_ms: u64,
        /// By how much operators have set the time back so far.
        rewound_ms: u64,
        salt: Option<Salt>,
        clock_ms: u64,
        version: Version,
        calls: Vec<HostedCall>,
    },
    Read {
        time_ms: u64,
        /// By how much operators have set the time back so far.
        rewound_ms: u64,
        version: Version,
        calls: Vec<HostedCall>,
    },
    Checkpoint(SnapshotId, Version),
    Restore(Bytes),
    /// Continue with the objects in these tables. Like `Restore`, this cancels all earlier requests
    /// except reads, and [`Event::Restored`] follows.
    Open(Tables),
    /// [`Event::Changes`] follows.
    SaveChanges(u64, Version),
    Stored(u64),
    /// The replicas compare their copies at the next checkpoint, which has this number and may fail.
    Compared(u64),
    /// Change the objects of the last checkpoint in the running worker. A new worker does not repeat that.
    Patch(NamedChanges),
    /// Skip the call with this number, as all replicas do. If the worker is stuck at the call or
    /// has run it, the server starts a new worker from the last snapshot and omits the call.
    /// [`Event::Done`] then reports [`Refusal::ObjectCrashed`](concoord_protocol::call::Refusal::ObjectCrashed)
    /// for it. The number may also be that of [`Event::CheckpointCrashed`]: that checkpoint fails.
    Skip(u64),
    /// Skip one unit of the step with this number, as all replicas do.
    SkipUnit(u64, SkippedUnit),
    /// Quarantine this attempt, which has failed at the leader. [`Event::Abstained`] follows.
    Abstain(Attempt, Culprit),
    Limit(Limits),
    Code(CodeAction),
}

/// What the log has decided about the time limits of a worker.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Limits {
    /// No further unit of the steps up to this one will be skipped.
    pub decided: u64,
    /// The penalties and blocks.
    pub restrictions: Restrictions,
}

/// A change of the code that the worker runs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CodeAction {
    /// Replace the worker by one with this code, whose objects are in their initial state. Like
    /// [`WorkerAction::Restore`], this cancels all earlier requests except reads.
    /// [`Event::Restored`] follows. The text is the default class. Empty code needs no worker.
    Load(Arc<Code>, String),
    /// Let a second worker migrate the stored objects into drafts, and again those that later
    /// checkpoints change. [`Event::Migrated`] follows once few are left.
    Migrate(Migration, Version),
    /// Like `Migrate`, for a conversion: the present worker takes no part. Until `Finish`, a conversion
    /// outlives `Load` and [`WorkerAction::Open`], and continues with the opened tables. The same
    /// action follows each `Open`, and begins the conversion again only if it has ended.
    Convert(Migration, Version),
    /// No object changes after the last checkpoint. Finish that migration. [`Event::Prepared`]
    /// follows.
    Finish,
    /// Both in one, in version 1: after all earlier requests, copy all objects to a second worker and
    /// migrate them there.
    Prepare(Migration),
    /// Replace the worker by the second one, which has this code. Later requests wait until the
    /// migration has succeeded. Unfinished snapshots may be lost. Exactly these classes are spared.
    /// After a conversion, the second worker first runs the steps that the present one has got. Without
    /// a second worker, later requests wait until `Load` or [`WorkerAction::Open`] cancels them.
    Commit(Arc<Code>, BTreeSet<String>),
    /// Kill the second worker, if there is one.
    Abort,
}

impl From<CodeAction> for Action {
    fn from(action: CodeAction) -> Self {
        Self::Worker(WorkerAction::Code(action))
    }
}

/// An address that the server must keep a connection to.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Contact {
    /// The address.
    pub address: Address,
    /// The replica there; `None` if it is not known.
    pub id: Option<ReplicaId>,
    /// The purpose of the connection.
    pub purpose: Purpose,
}

/// A measurement of the disk with the data folder, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DiskSpace {
    /// The size of the file system.
    pub size: u64,
    /// Its free space, with the replica's reserve.
    pub free: u64,
    /// The pages that the store uses.
    pub store: u64,
    /// What neither those nor foreign files take: the free space, the unused pages, the log and the history.
    pub left: u64,
    /// How much of that the operator wants to keep.
    pub margin: Option<u64>,
    /// Whether the last attempt to write a checkpoint has failed for lack of space.
    pub is_store_waiting: bool,
}
