//! What a replica asks the cluster of `-b` before it starts.

use std::time::Duration;

use concoord_protocol::message::{Answer, Request, StorageMode};
use concoord_protocol::view::ClusterId;

use crate::exit::Failure;
use crate::replica_connection::ReplicaConnection;

/// Timeout for looking up the names of `-b`, and for each answer.
pub(super) const ANSWER_TIMEOUT: Duration = Duration::from_secs(3);

/// A cluster of which a member has answered.
pub(super) struct RunningCluster {
    pub(super) id: ClusterId,
    /// The class of its default object.
    pub(super) class: String,
    pub(super) storage: StorageMode,
}

impl RunningCluster {
    /// Tries each address once.
    pub(super) fn ask(boot: &str) -> Result<Self, Failure> {
        let mut connection = ReplicaConnection::open(boot, ANSWER_TIMEOUT)?;
        connection.send(&Request::Storage).map_err(Failure::failed)?;
        loop {
            let answer = connection.receive(ANSWER_TIMEOUT).map_err(Failure::failed)?;
            if let Answer::Storage(storage) = answer {
                return Ok(Self { id: connection.cluster, class: connection.class, storage });
            }
        }
    }
}
