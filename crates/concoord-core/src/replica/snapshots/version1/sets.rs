//! Checkpoints and the fallback snapshot, for states that contain sets.
//!
//! The iteration order of a Python set depends on its history. A replica that starts from a
//! snapshot would iterate differently from one that has run all calls, and their objects would
//! diverge. If a state contains sets, replicas therefore capture it at the same index, which the
//! log names ([`Command::Checkpoint`]), and there each worker reloads its own snapshot.
//!
//! A checkpoint needs a quorum, and the quorum may need the very replica that waits for a snapshot.
//! So each replica with a worker keeps its last snapshot and, if its state contains sets, the log
//! after it. If no new snapshot is ready in time, the leader sends this *fallback
//! snapshot*. It also does so for a state without sets, if it still has the log after the fallback.

use std::time::Duration;

use concoord_protocol::message::SnapshotId;

use super::Capture;
use crate::format::durable::Snapshot;
use crate::format::entry::Command;
use crate::machine::Machine;
use crate::raft::{Consensus, SnapshotPosition};
use crate::replica::base::Capturing;
use crate::replica::events::{Action, WorkerAction};
use crate::replica::snapshots::Snapshots;
use crate::replica::snapshots::checkpoints::PROPOSAL_TIMEOUT;

/// Bytes of log after which a leader creates a new checkpoint, so that replicas that lag can start
/// from a recent one. It is rare, since calls wait meanwhile.
const CHECKPOINT_LOG_BYTES: usize = 32 << 20;

/// The shortest time between two checkpoints that only replace an old one. Calls wait for each
/// attempt, also if the state can't be written.
const RENEW_INTERVAL: Duration = Duration::from_secs(10);

#[derive(Default)]
pub(super) struct Sets {
    /// The worker has reported that the state contains sets.
    has_sets: bool,
    /// A checkpoint is needed, and when it was last proposed.
    pub(super) is_wanted: bool,
    proposed: Option<Duration>,
    renewed: Option<Duration>,
}

impl Snapshots {
    /// The worker found sets in its state. If it was to write a snapshot, that is of no use.
    pub(crate) fn handle_sets_found(&mut self, id: SnapshotId, parts: &mut Capturing<'_>) {
        self.dumps.sets.has_sets = true;
        self.dumps.sets.is_wanted = true;
        if self.dumps.capture.as_ref().is_some_and(|capture| id == SnapshotId::Core(capture.number))
        {
            self.discard();
            parts.consensus.abandon_snapshot();
        }
        self.keep_fallback_log(parts);
    }

    /// Whether the state has contained sets, here or on the replica that it came from.
    pub(super) fn has_sets(&self, machine: &Machine) -> bool {
        machine.has_worker() && (self.dumps.sets.has_sets || machine.state().last_checkpoint > 0)
    }

    /// Returns a checkpoint to propose if one is needed, repeatedly until one is applied.
    pub(crate) fn propose_reload(&mut self, machine: &Machine, now: Duration) -> Option<Command> {
        let checkpoints = &mut self.dumps.sets;
        if !checkpoints.is_wanted || machine.pending_upgrade().is_some() {
            return None;
        }
        // The last proposal may still be committed.
        if checkpoints.proposed.is_some_and(|at| now < at + PROPOSAL_TIMEOUT) {
            return None;
        }
        checkpoints.proposed = Some(now);
        Some(Command::Checkpoint(machine.state().last_checkpoint))
    }

    /// Applies the checkpoint in the entry of that index and term: the worker writes its
    /// state and reloads it.
    pub(crate) fn reload(&mut self, at: (u64, u64), parts: &mut Capturing<'_>) {
        self.dumps.sets.is_wanted = false;
        self.dumps.sets.proposed = None;
        let number = parts.machine.next_number();
        let position = parts.consensus.begin_snapshot_at(at, &parts.machine.state().view);
        // A capture that is under way contains sets, too.
        let before = self.dumps.capture.take();
        let save = self.is_dump_due(parts) || before.is_some_and(|capture| capture.save);
        let has_new_code = self.capture_started(save, parts);
        let state = parts.machine.capture();
        self.dumps.capture = Some(Capture { number, position, state, save, has_new_code });
        let checkpoint = WorkerAction::Checkpoint(SnapshotId::Core(number), parts.view().version);
        parts.actions.push(Action::Worker(checkpoint));
    }

    /// Sets the snapshot that a peer gets if no newer one is ready in time.
    pub(crate) fn set_fallback(
        &mut self,
        fallback: Option<(SnapshotPosition, Snapshot)>,
        parts: &mut Capturing<'_>,
    ) {
        // Without hosted objects a new snapshot is ready at once.
        self.dumps.fallback = if parts.machine.has_worker() { fallback } else { None };
        self.keep_fallback_log(parts);
    }

    /// Keeps the log after the fallback snapshot, for a peer that starts from it.
    pub(crate) fn keep_fallback_log(&self, parts: &mut Capturing<'_>) {
        // Without sets, a new snapshot needs no quorum.
        let is_needed = self.has_sets(parts.machine);
        let fallback = if is_needed { self.dumps.fallback.as_ref() } else { None };
        parts.consensus.keep_after(fallback.map(|(position, _)| position.index));
    }

    /// Returns the fallback snapshot, if the log still contains all entries after it.
    fn usable_fallback(&self, consensus: &Consensus) -> Option<&(SnapshotPosition, Snapshot)> {
        let fallback = self.dumps.fallback.as_ref()?;
        consensus.has_log_after(fallback.0.index).then_some(fallback)
    }

    /// Offers the fallback snapshot to a peer that has waited for a new one for too long.
    pub(super) fn offer_fallback(&mut self, parts: &mut Capturing<'_>) {
        if !self.has_peer_waited(parts) {
            return;
        }
        if let Some((position, snapshot)) = self.usable_fallback(parts.consensus).cloned() {
            self.offer(position, snapshot, parts);
        }
    }

    /// While there is a quorum, replaces a checkpoint that is missing or whose log has grown long.
    pub(crate) fn renew_checkpoint(&mut self, parts: &Capturing<'_>) {
        if parts.machine.state().has_store()
            || !self.has_sets(parts.machine)
            || !parts.consensus.is_leader()
            || self.is_pausing(parts.clock.now())
        {
            return;
        }
        // The last attempt may have failed: don't stop the calls again at once.
        let now = parts.clock.now();
        if self.dumps.sets.renewed.is_some_and(|renewed| now < renewed + RENEW_INTERVAL) {
            return;
        }
        let is_log_short = parts.consensus.bytes() < CHECKPOINT_LOG_BYTES;
        if self.usable_fallback(parts.consensus).is_none() || !is_log_short {
            self.dumps.sets.renewed = Some(now);
            self.dumps.sets.is_wanted = true;
        }
    }
}
