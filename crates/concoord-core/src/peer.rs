//! The messages between replicas.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use concoord_protocol::call::{Call, CallId, Outcome, SessionId};
use concoord_protocol::code::UpgradeId;
use concoord_protocol::difference::Difference;
use concoord_protocol::error::ExternalError;
use concoord_protocol::message::AdminRequest;
use concoord_protocol::message::SnapshotHeader;
use concoord_protocol::quota::Refusing;
use concoord_protocol::unit::{Attempt, Culprit};
use concoord_protocol::view::{Member, ReplicaId, View};
use concoord_store::Summaries;
use serde::{Deserialize, Serialize};

use crate::format::entry::Command;
use crate::format::entry::StepId;
use crate::raft::Envelope;
use crate::reconcile::{CopyAnswer, CopyQuestion};

/// A message between replicas.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum PeerMessage {
    /// A message of the consensus library.
    Consensus(Envelope),
    /// Commands for the leader to propose, for clients of the sender.
    Forward(Vec<Command>),
    /// The sender asks to become a member.
    Join(Member),
    /// The sender asks to be removed, since it is about to stop or to join again.
    Leave,
    /// The sender has persisted the view with this recovery epoch and number.
    ViewPersisted(u64, u64),
    /// The receiver is no longer a member, as of this view.
    Removed(View),
    /// Clients of these sessions were active at the sender.
    ActiveSessions(Vec<SessionId>),
    /// Up to version 2, and ignored: this call has crashed the worker of the sender twice.
    CallCrashed(StepId),
    /// Up to version 2, and ignored: this call has run at the sender.
    CallRan(StepId),
    /// For the leader: a request of an operator. The sender repeats it until it has applied the
    /// change, or the operator has disconnected.
    Admin(AdminRequest),
    /// From the leader: it can't carry out this request. The text is the reason.
    AdminRefused(AdminRequest, String),
    /// From the leader to a witness: all voters with objects have the log up to this index.
    ReplicatedIndex(u64),
    /// The sender has this problem and should not lead.
    Unhealthy(HealthProblem),
    /// Up to version 3, and ignored: the worker of the leader has run all steps up to this one.
    WorkerProgress(u64),
    /// A message of the divergence check, within this recovery epoch and
    /// [fork](concoord_protocol::view::ForkPoint::id).
    Divergence(u64, u64, DivergenceMessage),
    /// For the leader: the sender has migrated its objects for this upgrade, or has failed to.
    Prepared(UpgradeId, Result<(), ExternalError>),
    /// For the leader: the sender has migrated its objects in the background, or has failed to.
    Migrated(UpgradeId, Result<(), ExternalError>),
    /// Up to version 3, and ignored: the digest of all tables at the checkpoint with this index and term.
    StoreDigest((u64, u64), u64),
    /// A message about a checkpoint that crashes a worker.
    Checkpoint(CheckpointMessage),
    /// How a step has ended at the sender. This and the following messages need version 3.
    Step(StepReport),
    /// The sender's disk would fill unless these calls are refused.
    Disk(Refusing),
    /// For the leader: the sender's log waits for its worker, and is about to fill its disk.
    LongLog,
    /// As [`PeerMessage::Prepared`] with a success. These classes need no migration.
    PreparedSparing(UpgradeId, BTreeSet<String>),
    /// The clients of these calls wait for so much longer.
    Deadlines(Vec<(CallId, Duration)>),
    /// From the leader, under this number: once this index is applied, run this read.
    Read(u64, u64, Call),
    /// For the leader: the outcome of the read with this number.
    ReadResult(u64, CallId, Outcome),
    /// For the leader: the sender will not answer its reads.
    ReadsDropped,
    /// A message of a comparison or a repair. This and the following messages need version 4.
    Copies(CopyMessage),
    /// The problem that the sender has reported has ended.
    Healthy,
    /// The digest of the state machine's table at the checkpoint with this index and term. The last number
    /// is the digest of the hosted answers, on which some keys of that table depend.
    MachineDigest((u64, u64), u64, u64),
    /// How the host of the sender is doing.
    Health(Box<HealthReport>),
    /// It was sent right before the health report with this time, but is not urgent.
    Tracer(Duration),
    /// The next bytes of the frames that have waited for the link. The server joins them, so the core
    /// never gets this.
    Piece(Bytes),
    /// Replaces [`PeerMessage::Health`] from cluster version 5 on.
    TimedHealth(Box<HealthReport>, LinkTiming),
    /// For the leader: the sender can't take part in this upgrade, for this reason. The upgrade may
    /// succeed without the sender. It needs version 5.
    Unable(UpgradeId, ExternalError),
}

impl PeerMessage {
    /// Whether this may overtake other messages that wait for a slow link. Elections and sessions must
    /// not wait for those.
    #[must_use]
    pub fn is_urgent(&self) -> bool {
        if let Self::Consensus(envelope) = self {
            return envelope.is_urgent();
        }
        matches!(self, Self::Health(_) | Self::TimedHealth(..) | Self::ActiveSessions(_))
    }

    /// Whether this is a health report or its tracer. Members send these at intervals, even if they
    /// receive nothing.
    #[must_use]
    pub const fn is_health_report(&self) -> bool {
        matches!(self, Self::Health(_) | Self::TimedHealth(..) | Self::Tracer(_))
    }
}

/// What each member tells each other one about its host, as often as a leader sends heartbeats.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HealthReport {
    /// Its local time.
    pub sent_at: Duration,
    /// The time by its own clock, milliseconds since 1970.
    pub wall_ms: u64,
    /// The members whose health reports it gets.
    pub heard: Vec<ReplicaId>,
    /// How far the tracers of the receiver are behind its health reports there.
    pub backlog: Duration,
    /// Its leader, if it has contact with one.
    pub leader: Option<ReplicaId>,
    /// Its commit index.
    pub committed: u64,
    /// The longest time of its last writes to the log; `None` if it has not written lately.
    pub write_time: Option<Duration>,
    /// What its disk has no space for.
    pub disk_needs: Refusing,
    /// `None` if it has no worker, or that waits for a repair.
    pub worker: Option<WorkerHealth>,
    /// The time that it uses; `None` until it has heard the clocks of a majority.
    pub agreed_ms: Option<u64>,
}

/// What the receiver of a health report needs to measure its link with the sender.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LinkTiming {
    /// The [`HealthReport::sent_at`] of the receiver's last report, plus the time since that report
    /// has arrived. The receiver subtracts this from its local time, and gets the round trip. `None`
    /// if the sender has no recent report of the receiver.
    pub echo: Option<Duration>,
    /// For how long the sender has sent all its health reports on time.
    pub punctual_for: Duration,
}

/// How the worker of a member is doing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WorkerHealth {
    /// It has run all steps up to this entry.
    pub finished: u64,
    /// How long ago the member has learned that another worker had run the next one. The time of
    /// recent reads does not count.
    pub behind: Duration,
    /// The share of the last seconds that steps have taken at most; `None` while it lacks some that others
    /// have run.
    pub load_percent: Option<u16>,
    /// The read that it is running.
    pub reading: Option<CallId>,
    /// How many steps it has run since its replica has loaded a state.
    pub steps_run: u64,
}

/// Messages by which a follower compares its copy with the leader's, and repairs it. Each index is that
/// of a [`Command::Compare`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[expect(missing_docs, reason = "the variants describe their fields")]
pub enum CopyMessage {
    /// For the leader: the sender waits for the summaries of the checkpoint at this index.
    Request(u64),
    /// From the leader: it answers questions about its checkpoint at this index, which has these tables.
    Shared(u64, Summaries),
    /// From the leader: it does not have that checkpoint, or no longer.
    NotShared(u64),
    /// For the leader: the next question, or the last one again. Their numbers begin with 1.
    Question { index: u64, number: u64, question: CopyQuestion },
    /// From the leader: the answer to the question with this number.
    Answer { index: u64, number: u64, answer: CopyAnswer },
    /// For the leader: the sender has no further question. It may know that its copy is equal now.
    End { index: u64, is_equal: bool },
    /// The sender has found this difference.
    Found(Box<Difference>),
}

/// How an attempt at a step has ended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StepReport {
    /// The attempt.
    pub attempt: Attempt,
    /// The unit at which it has failed; `None` if it has run.
    pub culprit: Option<Culprit>,
}

/// Messages by which a replica learns whether the checkpoint at an index crashes only its own worker.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CheckpointMessage {
    /// The checkpoint has crashed the sender's worker twice. The receiver answers once its own worker has
    /// a result.
    Crashed(u64),
    /// The sender has completed it, or a later one.
    Completed(u64),
    /// It has failed at the sender, too.
    Failed(u64),
}

/// A reason why a replica should not lead.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum HealthProblem {
    /// Its disk or its worker is too slow.
    Slow,
    /// No worker can be started for its objects.
    NoWorker,
    /// Only cluster versions up to 3 send this. It keeps the numbers of the later variants.
    Diverged,
    /// It needs a snapshot, which fits on its disk only in place of its state. From version 3 on.
    NoSpace,
    /// Its hosted objects are not the leader's, and wait for their repair. From version 4 on.
    NeedsRepair,
    /// Its disk is full, unlike that of another voter. From version 4 on.
    FullDisk,
}

impl HealthProblem {
    /// Returns a greater number for a worse problem, and 0 for none.
    pub(crate) const fn severity(problem: Option<Self>) -> u8 {
        match problem {
            None => 0,
            Some(Self::Slow) => 1,
            Some(Self::FullDisk) => 2,
            Some(Self::NeedsRepair) => 3,
            Some(Self::NoWorker) => 4,
            Some(Self::Diverged) => 5,
            Some(Self::NoSpace) => 6,
        }
    }
}

/// Messages by which replicas compare their answers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum DivergenceMessage {
    /// From the leader: asks for the digest at that index.
    Ask {
        /// The index.
        index: u64,
        /// All replicas gave the same answers up to this entry.
        verified_index: u64,
    },
    /// To the leader: the digest at that index.
    Digest {
        /// The index.
        index: u64,
        /// The digest.
        digest: u64,
    },
    /// Up to version 3, and ignored: the receiver has diverged from that replica.
    Diverged(ReplicaId),
    /// Asks for the latest answers.
    List,
    /// The latest answers of the sender.
    Answers(AnswerList),
    /// From the leader: the digest of the receiver at this index is not its own. This and the following
    /// message need version 4.
    Differs(u64),
    /// For the leader: the sender has taken the state at this index, so earlier digests don't count.
    Replaced(u64),
}

/// The latest answers of a replica.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AnswerList {
    /// All answers to entries after this one are listed.
    pub(crate) start: u64,
    /// The digest at `start`.
    pub(crate) digest: u64,
    /// All calls of entries up to this one have run.
    pub(crate) end: u64,
    /// The steps, each with the hash of its answer, shortened.
    pub(crate) answers: Vec<(StepId, u32)>,
}

/// The first message on a connection for [`Purpose::Snapshot`](concoord_protocol::message::Purpose::Snapshot).
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Transfer {
    /// The message, without the state of its snapshot.
    pub message: PeerMessage,
    /// Identifies the snapshot. If a connection breaks, the next one continues the transfer.
    pub header: SnapshotHeader,
}

/// How many bytes of the snapshot have arrived. Sent at the start, so that the rest follows, and at
/// the end.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Received(pub u64);
