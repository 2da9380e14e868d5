//! The messages between clients and replicas.

use std::fmt;
use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::activity::Activity;
use crate::address::Address;
use crate::call::{Call, CallId, Outcome, Refusal, SessionId, SessionPassword};
use crate::code::Code;
use crate::difference::Difference;
use crate::history_query::HistoryStatus;
use crate::host::HostReport;
use crate::interface::Interface;
use crate::message::{EventPoll, SnapshotHeader, SnapshotMetadata};
use crate::quota::{DiskStatus, QuotaStatus};
use crate::retention::Retention;
use crate::token_report::TokenReport;
use crate::view::{Member, ReplicaId, View};

/// A request of a client.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Request {
    /// Open a session. [`Answer::Opened`] follows.
    Open,
    /// Call a method in an open session. [`Answer::Reply`] follows.
    Call(Call),
    /// Keep this session open. [`Answer::Alive`] follows, once for each request.
    KeepAlive(SessionId),
    /// Delete the replies of all calls below `acked`, and of the parked calls in `received`: the
    /// client has received them. Calls acknowledge replies as well. An idle client sends this with
    /// a keep-alive after large replies. There is no answer.
    Acknowledge {
        /// The session.
        session: SessionId,
        /// See [`Call::acked`].
        acked: u64,
        /// See [`Call::received`].
        received: Vec<u64>,
    },
    /// End this session and release what it holds. [`Answer::Closed`] follows.
    Close(SessionId),
    /// Cancel this call: no caller waits for its reply any more. If it is parked it ends, and if it
    /// has not run it never will. Its [`Answer::Reply`] follows.
    Cancel(CallId),
    /// Return the interface of this class, or that of the default object if the name is empty.
    /// [`Answer::Interface`] or [`Answer::NoInterface`] follows.
    Interface(String),
    /// Return the status of the replica and its cluster. [`Answer::Status`] follows.
    Status,
    /// Change the members. [`Answer::Admin`] follows.
    Admin(AdminRequest),
    /// Send a backup that contains all calls that were answered before this request.
    /// [`Answer::Backup`] and [`Answer::Part`]s follow, or [`Answer::NoBackup`]. A client that is
    /// no operator gets [`AdminResponse::Refused`].
    Backup,
    /// Change the key file of this replica. [`Answer::Admin`] follows. The server handles this
    /// itself, so keys never enter the log.
    Keys(KeyChange),
    /// Return the names of the hosted and the embedded classes. Unlike a call, this needs no
    /// session. [`Answer::ClassNames`] follows.
    ClassNames,
    /// Return the quotas and the usage. [`Answer::Quotas`] follows.
    Quotas,
    /// Return the next events of an object. No other open poll of the connection may have this number.
    /// [`Answer::Events`] follows.
    Events(u64, EventPoll),
    /// No reader waits for the poll with this number any more. It may still be answered.
    CancelEvents(u64),
    /// Return how much history the replica has. [`Answer::History`] follows.
    History,
    /// The caller will wait this much longer for the reply to the call. If the worker has no time
    /// for the call until then, its reply is [`Refusal::Cancelled`].
    Deadline(CallId, Duration),
    /// [`Answer::Window`] follows.
    Window,
    /// Let other members run the hosted reads of this connection. There is no answer.
    ReadAtFollowers,
    /// Return what the worker does. That needs no worker. [`Answer::Activity`] follows.
    Activity,
    /// Return the space on the disk. [`Answer::Disk`] follows.
    Disk,
    /// Return what is kept of the past. [`Answer::Retention`] follows.
    Retention,
    /// Return the differences between copies. [`Answer::Differences`] follows. It needs version 4.
    Differences,
    /// Return the faults of the host. [`Answer::Host`] follows. It needs version 4.
    Host,
    /// Like [`Request::Backup`], but the backup has only the tables with these names, which spaces
    /// separate. SQL queries read such a backup, and it can't be restored. It needs version 5.
    Tables(String),
    /// Return the tokens that end soon or are refused. [`Answer::Tokens`] follows. It needs version 5.
    Tokens,
    /// Check that a worker on this host can load this code. The server handles this itself, and
    /// changes nothing. [`Answer::Admin`] follows. It needs version 5.
    TryCode(Box<Code>),
    /// Like [`Request::Backup`], but the backup is the last checkpoint of this replica, and may lack
    /// answered calls. That needs no worker. It needs version 5.
    LastCheckpoint,
    /// Return where the cluster keeps its data. [`Answer::Storage`] follows. It needs version 6.
    Storage,
}

/// A step of a key rotation. Each step may be repeated.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum KeyChange {
    /// Accept this key, which is given in its text form.
    Accept(String),
    /// Make this key the primary key.
    MakePrimary(String),
    /// Remove the key with this id.
    Remove(String),
}

impl fmt::Debug for KeyChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("KeyChange(..)")
    }
}

/// A request of an operator to change the members.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum AdminRequest {
    /// Add the replica at this address. It was started alone.
    Add(Address),
    /// Remove this member. It does not join again by itself.
    Remove(MemberSelector),
    /// Promote this learner to a voter.
    Promote(MemberSelector),
    /// Make the replica that receives this continue alone, even if the others have committed
    /// entries without it.
    ForceSolo,
    /// Make this voter the leader. It needs version 3.
    Lead(MemberSelector),
}

impl fmt::Display for AdminRequest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Add(address) => write!(f, "members add {address}"),
            Self::Remove(member) => write!(f, "members remove {member}"),
            Self::Promote(member) => write!(f, "members promote {member}"),
            Self::ForceSolo => f.write_str("force-solo"),
            Self::Lead(member) => write!(f, "members lead {member}"),
        }
    }
}

/// Selects a member.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum MemberSelector {
    /// By its id.
    Id(ReplicaId),
    /// By its address.
    Address(Address),
}

impl fmt::Display for MemberSelector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Id(id) => id.fmt(f),
            Self::Address(address) => address.fmt(f),
        }
    }
}

/// The response to an [`AdminRequest`]. The text is for operators.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AdminResponse {
    /// The change is committed, and applied by this replica. Nothing follows.
    Done(String),
    /// The change is in progress. The text says what it waits for. Another response follows.
    Waiting(String),
    /// The change is not possible. Nothing has changed, and nothing follows.
    Refused(String),
    /// The change is not possible now, since there is no quorum. Nothing has changed, and nothing
    /// follows.
    NotNow(String),
}

/// An answer to a client.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Answer {
    /// The session is open.
    Opened(SessionId),
    /// No session could be opened.
    NotOpened(Refusal),
    /// The outcome of a call.
    Reply {
        /// The sequence number of the call.
        sequence: u64,
        /// The outcome.
        outcome: Outcome,
    },
    /// The call is parked: its reply may take any time.
    Parked {
        /// The sequence number of the call.
        sequence: u64,
    },
    /// The session is open. The leader has recorded that the client is active since it sent the
    /// request.
    Alive(SessionId),
    /// The session is closed.
    Closed(SessionId),
    /// The interface of the class.
    Interface(Interface),
    /// The cluster hosts no objects of this class.
    NoInterface(Refusal),
    /// The status of the replica.
    Status(Box<Status>),
    /// There is a new leader at this address. Sent without a request.
    Leader(Address),
    /// Open calls wait. The text is the reason, for users. The calls continue as soon as possible.
    /// Sent without a request.
    Waiting(String),
    /// The session has expired. Its open calls will not be answered. Sent without a request.
    Expired(SessionId),
    /// The progress of the admin request on this connection.
    Admin(AdminResponse),
    /// A backup follows, in [`Answer::Part`]s.
    Backup(SnapshotMetadata, SnapshotHeader),
    /// The next part of a backup, at most [`CHUNK_BYTES`](crate::limits::CHUNK_BYTES).
    Part(Bytes),
    /// There is no backup. The text is the reason, for operators.
    NoBackup(String),
    /// The replicas that serve clients have changed; these are all of them. Sent without a request.
    Members(Vec<Address>),
    /// The password of a new session, for [`ClientHello::password`](super::ClientHello::password).
    /// The server sends it right before [`Answer::Opened`].
    Password(SessionPassword),
    /// The names of the hosted classes, followed by the names of the embedded classes.
    ClassNames(Vec<String>),
    /// The quotas and the usage; `None` if the cluster has no quotas.
    Quotas(Option<QuotaStatus>),
    /// The answer to the poll with this number: a [page](super::answered_poll), or an error.
    Events(u64, Outcome),
    /// How much history the replica has.
    History(HistoryStatus),
    /// The replica has dropped this call: it has no memory for the call, or the call came before its
    /// [predecessor](Call::predecessor). The client must send the call again later, or cancel it.
    Busy {
        /// The sequence number of the call.
        sequence: u64,
    },
    /// The number of a call may be so far above [`Call::acked`].
    Window(u64),
    /// What the worker does, if the client may read all objects.
    Activity(Result<Box<Activity>, Refusal>),
    /// The space on the disk; `None` without a data folder.
    Disk(Option<DiskStatus>),
    /// The answer to [`Request::Retention`].
    Retention(Box<Retention>),
    /// The differences of the last day, the latest first, if the client may read all objects.
    Differences(Result<Vec<Difference>, Refusal>),
    /// The answer to [`Request::Host`].
    Host(Box<HostReport>),
    /// The answer to [`Request::Tokens`]. A client that may not read all objects gets only the entries
    /// with its own name.
    Tokens(Box<TokenReport>),
    /// The answer to [`Request::Storage`].
    Storage(StorageMode),
}

/// Where a cluster keeps its data. A replica that joins without an option does the same.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum StorageMode {
    /// At least one member has a data folder.
    Disk,
    /// In memory, as the operator has asked.
    Memory,
    /// In memory, although nobody has asked for that. So it takes nothing but counters.
    OnlyCounters,
}

/// The status of a replica and its cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Status {
    /// The replica that answers.
    pub replica: Member,
    /// The class of the default object.
    pub class: String,
    /// The view of the replica; `None` before it has joined a cluster.
    pub view: Option<View>,
    /// The leader, as far as the replica knows.
    pub leader: Option<ReplicaId>,
    /// The current term.
    pub term: u64,
    /// The commit index, as far as the replica knows.
    pub committed: u64,
    /// The last entry that the replica has applied, including all its calls.
    pub applied: u64,
    /// A digest of the results up to that entry. It is the same on all replicas. 0 while the worker
    /// has unfinished calls, and for a witness.
    pub digest: u64,
    /// Number of open sessions.
    pub sessions: u64,
    /// The last entry up to which the hosted objects of all replicas are known to have returned the
    /// same results.
    pub verified_index: u64,
    /// Describes how this replica has diverged from the others; empty if it has not, as far as it
    /// knows.
    pub divergence: String,
    /// Number of client connections to this replica.
    pub connections: u64,
    /// Number of calls since the cluster was created, up to the last applied entry.
    pub calls: u64,
    /// Number of calls in the last full second.
    pub calls_per_second: u64,
    /// Whether calls are answered now: the replica has contact with a leader that has a quorum. For
    /// a witness: whether it votes and follows a leader.
    pub ready: bool,
    /// The reason why it is not ready, for operators. If it is ready, this is empty, or has warnings:
    /// that its state can't be saved, or that a method is slow or blocked.
    pub reason: String,
    /// Milliseconds since the replica started.
    pub uptime_ms: u64,
    /// The state of the name server and the Route 53 publisher, for operators; empty if there is
    /// nothing to report.
    pub dns_status: String,
    /// A histogram of the time that this replica took to answer calls: for each bucket, its upper
    /// bound in microseconds and its number of calls. The last bound is [`u64::MAX`].
    pub latencies: Vec<(u64, u64)>,
}

impl Status {
    /// The beginning of [`Status::reason`] at a replica that awaits an upgrade, whether the replica is
    /// ready or not. `Status` can't get a field for this, since earlier releases decode it.
    pub const AWAITS_UPGRADE: &str = "awaits an upgrade";

    /// Whether the replica runs no methods, because its Python or its packages don't fit the cluster.
    #[must_use]
    pub fn awaits_upgrade(&self) -> bool {
        self.reason.starts_with(Self::AWAITS_UPGRADE)
    }

    /// Whether the replica is ready and answers calls. A witness and a replica that awaits an upgrade
    /// may be ready, but they only vote.
    #[must_use]
    pub fn serves_calls(&self) -> bool {
        self.ready && !self.replica.witness && !self.awaits_upgrade()
    }
}
