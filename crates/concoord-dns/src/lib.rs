//! Domain names of a cluster: the DNS records that lead clients to its replicas, and a name server
//! that answers with them.
//!
//! ```text
//! replica ─ ClusterState ─▶ zone ─▶ thread of its own: UDP · TCP ─ query ─▶ answer
//! ```
//!
//! The replica reports each change of its cluster as a [`ClusterState`], through a watch channel.
//! The name server here and the publisher for Amazon Route 53 receive it and derive the records
//! with [`Zone::new`]. The replica never waits for them.
//!
//! `docs/design/dns.md` lists the answers and limits.

mod answer;
mod delegation;
mod lookup;
mod rate_limit;
mod server;
mod sockets;
mod zone;

pub use answer::{Transport, respond};
use concoord_protocol::message::Status;
use concoord_protocol::view::{ReplicaId, View};
pub use delegation::{Delegation, DelegationCheck, DelegationProblem, NameServer};
pub use server::{DnsSpec, start};
pub use sockets::{BindError, DnsSockets};
pub use zone::{Record, Zone, parse_domain};

/// The port of name servers.
pub const PORT: u16 = 53;

/// The largest datagram that no network fragments, in bytes (DNS flag day 2020).
const DATAGRAM_BYTES_MAX: u16 = 1232;

/// The state of a cluster as one of its replicas sees it, as far as DNS records depend on it. The
/// default value is the state before the replica's first report.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClusterState {
    /// The members; `None` until the replica has joined.
    pub view: Option<View>,
    /// The leader, if the replica knows one.
    pub leader: Option<ReplicaId>,
    /// The term of the leader.
    pub term: u64,
    /// The replica that reports this.
    pub replica: Option<ReplicaId>,
    /// Whether that replica serves calls.
    pub ready: bool,
    /// Why the replica is not ready; empty if it is ready. If it is not, `view` may be out of date.
    pub reason: String,
    /// The class of the cluster's object.
    pub class: String,
}

impl From<Status> for ClusterState {
    fn from(status: Status) -> Self {
        let Status { view, leader, term, replica, ready, reason, class, .. } = status;
        Self { view, leader, term, replica: Some(replica.id), ready, reason, class }
    }
}
