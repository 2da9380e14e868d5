//! Snapshots while the cluster has version 1, whose state is one dump.
//!
//! This release writes no dump. A replica keeps the dump that it has started from and the log after it, until
//! its store has the first checkpoint. Two things come before that checkpoint, and need a majority: the entry
//! that raises the version, and the verdict on an old call that hangs. A voter of that majority may lag behind
//! the log. That voter then gets the dump.

use concoord_protocol::message::SnapshotId;

use super::Snapshots;
use crate::format::durable::Snapshot;
use crate::machine::Machine;
use crate::raft::SnapshotPosition;
use crate::replica::base::Capturing;
use crate::replica::events::{Action, WorkerAction};

/// The snapshot that this replica has started from.
#[derive(Clone)]
pub(super) struct Dump {
    pub(super) position: SnapshotPosition,
    snapshot: Snapshot,
}

impl Dump {
    /// Returns `None` if the machine has restored a snapshot of a later version.
    pub(super) fn of(snapshot: &Snapshot, machine: &Machine) -> Option<Self> {
        let position = SnapshotPosition::of(snapshot, &machine.state().view);
        has_dumps(machine).then(|| Self { position, snapshot: snapshot.clone() })
    }
}

/// Whether snapshots are dumps: the cluster has no store, and so no usage to measure.
pub(super) fn has_dumps(machine: &Machine) -> bool {
    !machine.state().has_store()
}

/// Applies a checkpoint of version 1: the worker pickles its objects, and loads them again. That changes the
/// order of their sets, and so the results of later calls.
pub(super) fn reload(parts: &mut Capturing<'_>) {
    let id = SnapshotId::Core(parts.machine.next_number());
    parts.actions.push(Action::Worker(WorkerAction::Checkpoint(id, parts.view().version)));
}

impl Snapshots {
    /// Offers the dump to the peers that lag. A peer that has joined after the dump can't use it, but a voter
    /// of that kind has a later state already.
    pub(super) fn offer_dump_if_any(&mut self, parts: &mut Capturing<'_>) {
        // The log lacks the change of the members by which this replica has continued alone.
        let usable = self.dump.clone().filter(|dump| dump.position.index >= self.required_index);
        let Some(Dump { position, snapshot }) = usable else { return };
        // A peer that can't use the dump keeps asking, and each offer sends a message to all peers.
        if !parts.consensus.offers_snapshot_at(position.index) {
            self.offer(position, snapshot, parts);
        }
    }
}
