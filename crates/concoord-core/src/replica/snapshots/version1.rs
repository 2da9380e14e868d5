//! Snapshots in protocol version 1, where the state is one dump.
//!
//! The disk, peers and backups share one capture at a time ([`Snapshots::capture`]):
//!
//! 1. The replica copies sessions, members and built-in objects at the index that it has applied.
//! 2. A worker writes the hosted objects from a forked process, so that calls continue. Results of
//!    calls that it ran before the fork arrive later; they are recorded in the copy as well.
//! 3. The finished snapshot goes to the disk, to the clients, and to peers that lag.
//!
//! `sets` describes what differs for a state that contains Python sets.

mod sets;

use bytes::Bytes;
use concoord_protocol::error::ExternalError;
use concoord_protocol::message::SnapshotId;
use tracing::Level;

use self::sets::Sets;
use super::Snapshots;
use crate::format::durable::{Content, Snapshot};
use crate::machine::{CapturedState, Machine, StepResult};
use crate::raft::{Consensus, SnapshotPosition};
use crate::replica::base::Capturing;
use crate::replica::events::{Action, WorkerAction};

#[derive(Default)]
pub(super) struct Dumps {
    capture: Option<Capture>,
    sets: Sets,
    /// The last finished snapshot, or the one that this replica started from. A peer gets it if no
    /// newer one is ready in time. `None` after this replica continued alone: the log doesn't
    /// contain that change of the members.
    fallback: Option<(SnapshotPosition, Snapshot)>,
    /// Whether an upgrade was committed since the last capture began.
    is_code_outdated: bool,
}

/// A snapshot whose hosted objects the worker is writing.
struct Capture {
    /// The number of the request to the worker.
    number: u64,
    position: SnapshotPosition,
    state: CapturedState,
    /// Whether it is also for the disk of this replica.
    save: bool,
    /// Whether it replaces snapshots with outdated code.
    has_new_code: bool,
}

/// Whether snapshots are dumps: the cluster has no store, and so no usage to measure.
pub(super) fn has_dumps(machine: &Machine) -> bool {
    !machine.state().has_store()
}

impl Dumps {
    /// Adds the result of the step with that number to a capture after it.
    pub(super) fn record(&mut self, number: u64, result: &StepResult) {
        if let Some(capture) = self.capture.as_mut().filter(|capture| number < capture.number) {
            capture.state.late.push(result.clone());
        }
    }
}

impl Snapshots {
    /// This replica continues from that snapshot. If that is a dump, peers can get it, too.
    pub(super) fn install_fallback(&mut self, snapshot: &Snapshot, parts: &mut Capturing<'_>) {
        let position = SnapshotPosition::of(snapshot, parts.view());
        let dump = has_dumps(parts.machine).then(|| (position, snapshot.clone()));
        self.set_fallback(dump, parts);
    }

    /// Discards the capture that is under way: its state is no longer that of this replica.
    pub(super) fn discard(&mut self) {
        if let Some(capture) = self.dumps.capture.take() {
            self.schedule.is_saving &= !capture.save;
            self.dumps.is_code_outdated |= capture.has_new_code;
        }
    }

    /// An upgrade is committed. Replaces the snapshot on disk and the fallback snapshot: a replica
    /// that starts from one of them would need the old Python and the old packages.
    pub(super) fn replace_dumps(&mut self, consensus: &mut Consensus) {
        // The old worker may be killed before it has written its objects.
        if self.dumps.capture.is_some() {
            self.discard();
            consensus.abandon_snapshot();
        }
        self.dumps.is_code_outdated = true;
    }

    /// Starts a capture if a peer, the disk or a client needs one.
    pub(super) fn turn_dumps(
        &mut self,
        has_peer_asked: bool,
        is_valid: bool,
        parts: &mut Capturing<'_>,
    ) {
        // During an upgrade, snapshots for the disk and for backups wait. A peer still gets one,
        // since the quorum may need that peer.
        let is_outdated = self.dumps.is_code_outdated && !self.schedule.is_saving;
        // A backup does not wait for the pause after a failure: its client gets the reason.
        let is_pausing = self.is_pausing(parts.clock.now());
        let is_due = is_outdated || self.is_dump_due(parts) || self.failure.is_some();
        let is_wanted = is_due && !is_pausing || !self.backups.is_empty();
        let is_needed =
            has_peer_asked && !is_pausing || is_wanted && parts.machine.pending_upgrade().is_none();
        // The last worker of a cluster may still owe results, which no snapshot of it would add.
        let is_complete = parts.machine.has_worker() || parts.machine.steps().count() == 0;
        if is_needed && is_valid && is_complete && self.dumps.capture.is_none() {
            // With sets, all replicas must capture the state at the same index.
            if self.has_sets(parts.machine) {
                self.dumps.sets.is_wanted = true;
            } else {
                self.capture(parts);
            }
        }
        if has_peer_asked {
            self.offer_fallback(parts);
        }
    }

    /// Whether a durable replica must write its state.
    fn is_dump_due(&self, parts: &Capturing<'_>) -> bool {
        self.schedule.is_due(self.dumps.is_code_outdated, parts)
    }

    /// Captures the state after the last applied entry.
    fn capture(&mut self, parts: &mut Capturing<'_>) {
        debug_assert!(self.dumps.capture.is_none(), "there is one capture at a time");
        let save = self.is_dump_due(parts);
        let has_new_code = self.capture_started(save, parts);
        let position = parts.consensus.begin_snapshot();
        let state = parts.machine.capture();
        if parts.machine.has_worker() {
            let number = parts.machine.next_number();
            self.dumps.capture = Some(Capture { number, position, state, save, has_new_code });
            parts.actions.push(Action::Worker(WorkerAction::Snapshot(SnapshotId::Core(number))));
        } else {
            // An empty object, and not none: that would be the snapshot of a witness.
            self.finish(
                Capture { number: 0, position, state, save, has_new_code },
                Bytes::new(),
                parts,
            );
        }
    }

    /// `save`: the capture is also for the disk. Returns [`Capture::has_new_code`].
    fn capture_started(&mut self, save: bool, parts: &Capturing<'_>) -> bool {
        self.schedule.is_saving |= save;
        (save || !parts.config.member.durable) && std::mem::take(&mut self.dumps.is_code_outdated)
    }

    /// The worker has written its objects, or failed to. The server may have requested that itself.
    pub(crate) fn handle_worker_snapshot(
        &mut self,
        id: SnapshotId,
        result: Result<Bytes, ExternalError>,
        parts: &mut Capturing<'_>,
    ) {
        self.set_failure(result.as_ref().err(), parts);
        // The capture may have been discarded, and another one begun since.
        let capture = self.dumps.capture.take_if(|capture| id == SnapshotId::Core(capture.number));
        let Some(capture) = capture else { return };
        match result {
            Ok(object) => self.finish(capture, object, parts),
            Err(reason) => {
                parts.consensus.abandon_snapshot();
                self.refuse_backups(&reason, parts);
                if capture.save {
                    self.handle_saved(capture.position.index, Err(reason), parts);
                } else {
                    parts
                        .actions
                        .note(Level::ERROR, format!("no snapshot of the object: {reason}"));
                }
            }
        }
    }

    /// Gives the snapshot to the disk, to clients and to peers.
    fn finish(&mut self, capture: Capture, object: Bytes, parts: &mut Capturing<'_>) {
        let Capture { position, mut state, save, .. } = capture;
        debug_assert!(
            self.dumps.fallback.as_ref().is_none_or(|(last, _)| last.index <= position.index),
            "a new snapshot is not older than the last one"
        );
        let snapshot = Snapshot {
            index: position.index,
            term: position.term,
            state: state.encode(),
            content: Content::Dump(object),
        };
        if save {
            self.schedule.saved(snapshot.size());
            parts.actions.push(Action::Save(snapshot.clone()));
        }
        // A cluster that starts from a backup must not resume an upgrade.
        if state.state.upgrade.is_none() {
            self.send_backups(&snapshot, parts);
        }
        self.set_fallback(Some((position.clone(), snapshot.clone())), parts);
        self.offer(position, snapshot, parts);
    }
}
