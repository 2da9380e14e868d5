//! What precedes the bytes of a snapshot, in a backup and in a transfer to a replica.

use serde::{Deserialize, Serialize};

use crate::view::ClusterId;

/// The reason with which a replica refuses a backup that would succeed later.
pub const TOO_MANY_BACKUPS: &str = "too many backups are in progress: try again when one has ended";

/// Describes the origin of a snapshot.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SnapshotMetadata {
    /// The class of the object that the cluster was started with.
    pub class: String,
    /// The cluster, if the writer knew it.
    pub cluster: Option<ClusterId>,
    /// The recovery epoch of the cluster.
    pub recovery_epoch: u64,
    /// The time of writing, milliseconds since 1970.
    pub written_ms: u64,
}

/// Identifies a snapshot during its transfer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SnapshotHeader {
    /// The index of the last entry that the snapshot includes.
    pub index: u64,
    /// The term of that entry.
    pub term: u64,
    /// Bytes of the state, without the hosted objects.
    pub state: u64,
    /// Bytes of the hosted objects.
    pub object: Option<u64>,
    /// The digest of the whole snapshot.
    pub digest: u64,
}

impl SnapshotHeader {
    /// Returns the size of the snapshot in bytes; `None` if the number overflows.
    #[must_use]
    pub fn bytes(&self) -> Option<u64> {
        self.state.checked_add(self.object.unwrap_or(0))
    }
}
