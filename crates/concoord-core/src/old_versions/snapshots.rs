//! Snapshots while the cluster has version 1, whose state is one dump.
//!
//! This release writes no dump. A replica keeps the dump that it has started from and the log after it, until
//! its store has the first checkpoint. Two things come before that checkpoint, and need a majority: the entry
//! that raises the version, and the verdict on an old call that hangs. A voter of that majority may lag behind
//! the log. That voter then gets the dump.

use concoord_protocol::message::SnapshotId;

use crate::format::durable::Snapshot;
use crate::machine::Machine;
use crate::raft::SnapshotPosition;
use crate::replica::base::Capturing;
use crate::replica::events::{Action, WorkerAction};

/// The snapshot that this replica has started from.
pub(crate) struct Dump {
    pub(crate) position: SnapshotPosition,
    pub(crate) snapshot: Snapshot,
}

impl Dump {
    /// Returns `None` if the machine has restored a snapshot of a later version.
    pub(crate) fn of(snapshot: &Snapshot, machine: &Machine) -> Option<Self> {
        let position = SnapshotPosition::of(snapshot, &machine.state().view);
        has_dumps(machine).then(|| Self { position, snapshot: snapshot.clone() })
    }

    /// Whether to offer the dump to the peers that lag. A peer that has joined after the dump can't use it,
    /// but a voter of that kind has a later state already. A snapshot must include the entry at
    /// `required_index`.
    pub(crate) fn must_be_offered(&self, required_index: u64, parts: &Capturing<'_>) -> bool {
        // The log lacks the change of the members by which this replica has continued alone.
        let is_usable = self.position.index >= required_index;
        // A peer that can't use the dump keeps asking, and each offer sends a message to all peers.
        is_usable && !parts.consensus.offers_snapshot_at(self.position.index)
    }
}

/// Whether snapshots are dumps: the cluster has no store, and so no usage to measure.
pub(crate) fn has_dumps(machine: &Machine) -> bool {
    !machine.state().has_store()
}

/// Applies a checkpoint of version 1: the worker pickles its objects, and loads them again. That changes the
/// order of their sets, and so the results of later calls.
pub(crate) fn reload(parts: &mut Capturing<'_>) {
    let id = SnapshotId::Core(parts.machine.next_number());
    parts.actions.push(Action::Worker(WorkerAction::Checkpoint(id, parts.view().version)));
}
