//! Calls of clients and their outcomes.

use std::fmt;
use std::net::IpAddr;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_128;

use crate::limits::ORIGIN_TEXT_BYTES_MAX;

/// The id of a client's session, the replicated record that makes its calls take effect exactly
/// once. A log entry assigns it, so it is unique in the cluster.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct SessionId(pub u64);

impl fmt::Display for SessionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

/// Proves that a client has opened its session. The id does not: ids count up, and lists of lock
/// holders show them. The server computes and checks passwords.
#[derive(Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SessionPassword(pub [u8; 32]);

impl fmt::Debug for SessionPassword {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SessionPassword(..)")
    }
}

/// Describes a client. The client reports host, process and program, which are not checked. Its
/// replica adds the other fields.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Origin {
    /// The name of the host.
    pub host: String,
    /// The process id.
    pub process: u32,
    /// The name of the program.
    pub program: String,
    /// The address from which the client has connected, as its replica sees it.
    pub address: Option<IpAddr>,
    /// The name in the client's token. Clients with the same name share their quotas. `None` for an
    /// operator, to whom the core applies no quotas.
    pub client_name: Option<String>,
}

impl Origin {
    /// Truncates the texts to [`ORIGIN_TEXT_BYTES_MAX`] bytes each.
    #[must_use]
    pub fn bounded(mut self) -> Self {
        for text in [&mut self.host, &mut self.program] {
            text.truncate(text.floor_char_boundary(ORIGIN_TEXT_BYTES_MAX));
        }
        self
    }
}

/// Why a client gets no common values, such as a `deque`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Lack {
    /// It is older than release 2.3. Only the logs of versions 4 and 5 have such calls.
    Release,
    /// Its token lacks the right. It still gets marks, such as that for the object itself.
    Right,
}

/// An [`Origin`] that is encoded once, for all calls of its session. The default is an unknown one.
///
/// Each call has it, so a worker needs no table of sessions, whichever calls it repeats or skips.
/// The worker decodes it only if a method asks for its caller.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct EncodedOrigin(Bytes);

impl EncodedOrigin {
    /// Encodes the parts that methods see.
    #[must_use]
    pub fn new(Origin { client_name, host, program, .. }: &Origin) -> Self {
        let encoded = postcard::to_vec(&(client_name, host, program));
        Self(encoded.expect("encoding into memory can't fail").into())
    }

    /// Returns the encoding.
    #[must_use]
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    /// Returns these parts; `None` for an unknown origin.
    #[must_use]
    pub fn decode(bytes: &[u8]) -> Option<Origin> {
        let (client_name, host, program) = postcard::from_bytes(bytes).ok()?;
        Some(Origin { host, program, client_name, ..Origin::default() })
    }

    /// Adds why the client gets no common values. [`Self::decode`] ignores that in all releases.
    #[must_use]
    pub fn with_lack(&self, lack: Lack) -> Self {
        let encoded = postcard::serialize_with_flavor(&lack, self.0.to_vec());
        Self(encoded.expect("encoding into memory can't fail").into())
    }

    /// Returns what [`Self::with_lack`] has added.
    #[must_use]
    pub fn lack(&self) -> Option<Lack> {
        let (_, rest) = postcard::take_from_bytes::<(Option<&str>, &str, &str)>(&self.0).ok()?;
        postcard::from_bytes(rest).ok()
    }
}

/// A connection of a client to one replica. Other replicas may use the same number for another
/// connection. A newer connection has a greater number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ConnectionId(pub u64);

/// A thread or task of a client. Objects such as locks distinguish their holders by it.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct Caller {
    /// The session.
    pub session: SessionId,
    /// See [`Call::thread`].
    pub thread: u64,
}

/// The id of a call. It is the same for each copy of the call.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct CallId {
    /// The session of the client.
    pub session: SessionId,
    /// The number of the call within the session.
    pub sequence: u64,
}

/// The name of an object. The first call with a name creates the object.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ObjectName {
    /// The dotted name of the class; empty for the class that the cluster was started with.
    pub class: String,
    /// The name within the class, of at most [`crate::limits::NAME_BYTES_MAX`] bytes; empty for the
    /// default object of the class.
    pub name: String,
}

impl ObjectName {
    /// Returns whether this is the object that the cluster was started with.
    #[must_use]
    pub const fn is_default(&self) -> bool {
        self.class.is_empty() && self.name.is_empty()
    }
}

impl fmt::Display for ObjectName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self.class.rsplit('.').next().unwrap_or_default(), self.name.as_str()) {
            ("", "") => write!(f, "the cluster's object"),
            (class, "") => write!(f, "{class}"),
            ("", name) => write!(f, "{name:?}"),
            (class, name) => write!(f, "{class} {name:?}"),
        }
    }
}

/// A condition of a call: it runs only if something is still held with a fencing token.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Guard {
    /// The lock, or another object that issues fencing tokens.
    pub object: ObjectName,
    /// The fencing token.
    pub token: u64,
}

impl Guard {
    /// Parses `CLASS/NAME/TOKEN`. The name may contain slashes.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let (class, rest) = text.split_once('/')?;
        let (name, token) = rest.rsplit_once('/')?;
        let object = ObjectName { class: class.into(), name: name.into() };
        Some(Self { object, token: token.parse().ok()? })
    }

    /// Returns the refusal of a call whose guard has failed.
    #[must_use]
    pub fn refusal(&self) -> Refusal {
        Refusal::Fenced { object: self.object.to_string(), token: self.token }
    }
}

/// Identifies a call across sessions. Of all calls with the same key and client name, only the
/// first one runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct IdempotencyKey([u8; 16]);

impl IdempotencyKey {
    /// Hashes a text that the client has chosen.
    #[must_use]
    pub fn new(text: &str) -> Self {
        Self(xxh3_128(text.as_bytes()).to_le_bytes())
    }
}

/// A call of a method of an object.
///
/// `(session, sequence)` identifies it. The client may send it any number of times and through any
/// replica, and it takes effect once.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Call {
    /// The session of the client.
    pub session: SessionId,
    /// The number of this call within its session, from 1. Calls may arrive in any order.
    pub sequence: u64,
    /// The client has received the replies to all its calls with a lower sequence number, except
    /// for parked calls. The replicas delete their stored copies of these replies.
    pub acked: u64,
    /// Parked calls whose replies the client has received. The replicas delete these replies. The
    /// last number may instead name the call's [predecessor](Call::predecessor).
    pub received: Vec<u64>,
    /// The client's number of the thread or task that makes the call.
    pub thread: u64,
    /// The call is refused unless this still holds when it is applied.
    pub guard: Option<Box<Guard>>,
    /// The name of the object.
    pub object: ObjectName,
    /// The name of a method that [`crate::interface::is_callable`] permits, or an access to an
    /// attribute such as `_stored:total` (see [`crate::facet`]).
    pub method: String,
    /// CBOR as [`crate::value::Arguments`] encodes it; empty for a call without arguments.
    pub arguments: Bytes,
    /// The key, if the call may be repeated in another session.
    pub idempotency_key: Option<IdempotencyKey>,
}

/// In [`Call::received`], this bit marks the number of the predecessor. No sequence number is that
/// large, so cluster versions before 5 ignore a marked number.
const PREDECESSOR_BIT: u64 = 1 << 63;

impl Call {
    /// Returns the sequence number of the call that this call must not overtake, or 0 for the first
    /// such call of a session. Only the calls of a batch have a predecessor.
    #[must_use]
    pub fn predecessor(&self) -> Option<u64> {
        self.received.last()?.checked_sub(PREDECESSOR_BIT)
    }

    /// Sets the [predecessor](Self::predecessor), which takes one place in `received`. Replicas of
    /// all releases log a call whose `received` is not empty, even if the call only reads.
    pub fn set_predecessor(&mut self, sequence: u64) {
        self.received.push(PREDECESSOR_BIT | sequence);
    }

    /// Returns the parked calls that this call acknowledges.
    pub fn received_replies(&self) -> impl Iterator<Item = u64> {
        self.received.iter().copied().filter(|number| *number < PREDECESSOR_BIT)
    }

    /// Returns the id of the call.
    #[must_use]
    pub const fn id(&self) -> CallId {
        CallId { session: self.session, sequence: self.sequence }
    }

    /// Returns the approximate size in bytes.
    pub const fn size(&self) -> usize {
        let words = self.method.len() + self.object.class.len() + self.object.name.len();
        self.arguments.len() + words + 8 * self.received.len() + 64
    }
}

/// The kind of access that a call needs. The server compares it with the rights of the client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    /// The call reads the interfaces, or the outcome for an idempotency key of its own client name.
    /// It needs no right. A query of the history gets only what its client may read.
    Public,
    /// The call reads or watches its object.
    Read,
    /// The call reads any objects of its class.
    ReadClass,
    /// The call may change its object.
    Write,
    /// The call initializes its object again, or deletes it.
    Reset,
    /// The call reads the state of its object, including what no method returns.
    Inspect,
    /// The call replaces values in the state of its object, without a method.
    Edit,
    /// The call lists the objects of the cluster.
    List,
    /// The call revokes tokens.
    Revoke,
    /// The call reads or replaces the code of the hosted classes.
    Code,
    /// The call sets the cluster's time back.
    Clock,
    /// The call changes the quotas.
    Quotas,
    /// The call blocks methods, or lists the failed timers of all objects.
    Operate,
    /// The call is a transaction. Each of its [calls](crate::transaction::calls) needs its access.
    Inner,
}

/// How a call ended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Outcome {
    /// The method returned this value (CBOR, [`crate::value::Value`]).
    Returned(Bytes),
    /// The method raised this exception (CBOR, a [`crate::value::Value::Exception`]).
    Raised(Bytes),
    /// The call has no result. [`Refusal`] gives the reason.
    Refused(Refusal),
}

impl Outcome {
    /// Returns the approximate size in bytes of the stored outcome.
    #[must_use]
    pub fn size(&self) -> usize {
        match self {
            Self::Returned(bytes) | Self::Raised(bytes) => bytes.len() + 48,
            Self::Refused(_) => 48,
        }
    }
}

/// Why a call has no result.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum Refusal {
    /// The client was silent for the session timeout, or the session belongs to a former cluster. A
    /// call without a reply may have run or not.
    #[error("the session has expired")]
    SessionExpired,
    /// The client has already acknowledged the reply to this call.
    #[error("the client has acknowledged the reply to this call, and it was deleted")]
    Superseded,
    /// The session has too many open or parked calls, or too many watches.
    #[error(
        "too many calls, queries of the history or watches are open; a session may have {} watches",
        crate::limits::SESSION_WATCHES_MAX
    )]
    TooManyCalls,
    /// The cluster has [`crate::limits::SESSIONS_MAX`] sessions.
    #[error("the cluster has the maximum number of sessions")]
    TooManySessions,
    /// The method does not exist, or clients may not call it.
    #[error("'{class}' object has no public method '{method}'")]
    NoSuchMethod {
        /// The class of the object.
        class: String,
        /// The name of the method.
        method: String,
    },
    /// The cluster hosts no such class, or the name is invalid.
    #[error("{0}")]
    NoSuchObject(String),
    /// The guard of the call failed: its fencing token is no longer valid.
    #[error("{object} is no longer held with fencing token {token}")]
    Fenced {
        /// The object of the guard.
        object: String,
        /// The fencing token of the guard.
        token: u64,
    },
    /// The client has cancelled the call before it ended.
    #[error("the call was cancelled")]
    Cancelled,
    /// The arguments are larger than [`crate::limits::ARGUMENT_BYTES_MAX`].
    #[error("the arguments take {bytes} bytes, {max} is the most")]
    TooLarge {
        /// The size of the arguments.
        bytes: u64,
        /// The maximum size.
        max: u64,
    },
    /// [`crate::value::Arguments`] can't decode the arguments.
    #[error("the arguments can't be decoded: {0}")]
    Malformed(String),
    /// The call crashed the worker, or did not return within the apply timeout, on a majority of
    /// the replicas. So all replicas skip it. Calls of a blocked method get this, too.
    #[error(
        "the object crashed or did not return within the apply timeout; the call was skipped. So is each call of a blocked method: see `concoord calls list`"
    )]
    ObjectCrashed,
    /// The token of the client does not allow the call. The text names the missing right.
    #[error("{0}")]
    Denied(String),
    /// The clients with this name have [`crate::limits::CLIENT_SESSIONS_MAX`] sessions.
    #[error(
        "client {0} has used its quota of sessions: close some, or use tokens with other names"
    )]
    SessionQuota(String),
    /// An earlier call had the same [`IdempotencyKey`]. As the reply to
    /// [`Operation::GetOutcome`](crate::operation::Operation::GetOutcome): that call has not ended.
    #[error("the first call with this idempotency key is still in progress: repeat the request")]
    Repeated,
    /// An earlier call had the same key, and another object, method or arguments.
    #[error("another call, or the same one in another session, has used this idempotency key")]
    KeyReused,
    /// The first call with this key has run, but its outcome is not stored.
    #[error("the first call with this idempotency key has run, but its result is not stored")]
    OutcomeLost,
    /// The clients with this name have [`crate::limits::CLIENT_IDEMPOTENCY_KEYS_MAX`] keys.
    #[error("this client has used its quota of idempotency keys: wait until some have expired")]
    IdempotencyQuota,
}

impl Refusal {
    /// Returns whether a replica may send this without asking the leader. Then it does not show that
    /// the session is alive.
    #[must_use]
    pub const fn may_be_local(&self) -> bool {
        matches!(
            self,
            Self::Denied(_)
                | Self::TooLarge { .. }
                | Self::NoSuchObject(_)
                | Self::NoSuchMethod { .. }
                | Self::Malformed(_)
        )
    }
}
