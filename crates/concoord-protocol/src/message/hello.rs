//! The first messages of a connection, by which both sides identify themselves.

use std::sync::Arc;

use serde::{Deserialize, Deserializer, Serialize};

use crate::address::Address;
use crate::call::{Origin, SessionId, SessionPassword};
use crate::code::Code;
use crate::fingerprint::Fingerprint;
use crate::version::{Version, Versions};
use crate::view::{ClusterId, Member, View, ViewId};

/// The first message of a connection.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Hello {
    /// A client.
    Client(ClientHello),
    /// A replica, or a process that wants to become one.
    Peer(PeerHello),
}

/// The hello of a client.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClientHello {
    /// The class of the client's proxy. The replica refuses the connection if the cluster has no
    /// such objects. `None` stands for the class of the default object.
    pub class: Option<String>,
    /// The session that the client continues. The replica ignores it if it belongs to another
    /// cluster.
    pub session: Option<(ClusterId, SessionId)>,
    /// The password of that session.
    pub password: SessionPassword,
    /// Host and program of the client. The replica adds the address.
    pub origin: Origin,
    /// The protocol versions that the client supports.
    pub versions: Versions,
}

/// The hello of a replica.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PeerHello {
    /// The sender.
    pub member: Member,
    /// Identifies the view of the sender; `None` before it has joined a cluster.
    pub view_id: Option<ViewId>,
    /// The class of the default object.
    pub class: String,
    /// Identifies the code that the sender has.
    pub fingerprint: Fingerprint,
    /// The purpose of the connection.
    pub purpose: Purpose,
    /// The embedded classes in the program of the sender. Release 2.0 ends its hello before this
    /// field, and its replicas must still be told how to upgrade.
    #[serde(skip_serializing_if = "Vec::is_empty", deserialize_with = "empty_at_end")]
    pub embedded: Vec<String>,
}

fn empty_at_end<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<String>, D::Error> {
    Ok(Vec::deserialize(from).unwrap_or_default())
}

/// The purpose of a connection between replicas.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Purpose {
    /// To send messages.
    Stream,
    /// To find out which replica uses an address. The connection ends after the welcome.
    Greet,
    /// To send one snapshot, so that heartbeats don't wait behind it. The sender starts with a
    /// `Transfer`. The receiver answers with `Received`, and gets the missing part in frames of
    /// at most [`CHUNK_BYTES`](crate::limits::CHUNK_BYTES). Then it confirms the transfer with
    /// another `Received`.
    Snapshot,
}

/// The answer to a hello.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Welcome {
    /// For a client: the connection is accepted.
    Client {
        /// The cluster.
        cluster: ClusterId,
        /// The replica that answers.
        replica: Address,
        /// The leader, if it is known. Calls are fastest there.
        leader: Option<Address>,
        /// All replicas that serve clients.
        members: Vec<Address>,
        /// The class of the default object.
        class: String,
        /// The session timeout in milliseconds.
        session_timeout_ms: u64,
        /// The protocol version of this connection.
        version: Version,
    },
    /// For a replica: the connection is accepted.
    Peer {
        /// The replica that answers.
        member: Member,
        /// The view of that replica; `None` before it has joined a cluster.
        view: Option<View>,
        /// The code of that replica, if the receiver is joining and has other code.
        code: Option<Arc<Code>>,
    },
    /// For a replica: it is no longer a member, as of this view. It may join again as a new
    /// replica.
    Removed(View),
    /// The connection is refused. The text is the reason, for operators.
    Refused(String),
    /// The replica is not ready yet. The text is the reason, for operators. The sender should try
    /// again.
    NotYet(String),
    /// The key or token is not valid, or does not allow this connection. The text says what to do.
    Denied(String),
    /// An answer to another replica: the answering replica is a founder, a learner or a witness that
    /// has no data and knows of no cluster.
    Empty {
        /// Its address.
        address: Address,
        /// Its list of founders. A learner or a witness sends an empty list.
        founders: Vec<Address>,
    },
    /// For a replica without data: the answering replica has no data either, but does not help to
    /// found a cluster.
    AwaitsCluster,
    /// For a replica: its cluster has this version, which its release does not support.
    Unsupported(Version),
}
