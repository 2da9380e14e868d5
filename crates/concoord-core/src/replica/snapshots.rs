//! Snapshots: when a replica captures its state, and what it does with the result.
//!
//! A snapshot replaces the log up to its index. A replica needs one
//! - for a peer that needs entries which are no longer in the log,
//! - on its own disk, if it is durable, so that the log there stays short,
//! - for a client that requested a backup.
//!
//! All three share one capture at a time ([`Snapshots::capture`]):
//!
//! 1. The replica copies sessions, members and built-in objects at the index that it has applied.
//! 2. A worker writes the hosted objects from a forked process, so that calls continue. Results of
//!    calls that it ran before the fork arrive later; they are recorded in the copy as well.
//! 3. The finished snapshot goes to the disk, to the clients, and to peers that lag.
//!    `raft::snapshot_offers` describes the transfer to a peer.
//!
//! `checkpoints` describes what differs for a state that contains Python sets.
//!
//! # States that can't be saved
//!
//! If the worker fails to write its objects, the next attempt probably fails, too. So peers and the
//! disk wait for a pause that doubles with each failure. The replica tries again after each pause,
//! even if nobody needs a snapshot, so that [`Snapshots::failure`] ends when the state is repaired.
//!
//! # Examples
//!
//! `tests/golden` shows these cases message by message:
//!
//! - `snapshot_lagging_follower.txt`: a follower lags behind the log
//! - `snapshot_sets.txt`: a checkpoint for a state with sets
//! - `snapshot_fallback.txt`: no new checkpoint can be committed
//! - `backup.txt`: a backup, and a cluster that starts from it

mod checkpoints;
mod witness_log;

use std::time::Duration;

use bytes::Bytes;
use concoord_protocol::call::ConnectionId;
use concoord_protocol::error::ExternalError;
use concoord_protocol::message::{Answer, SnapshotId, SnapshotMetadata};
use concoord_protocol::view::{Change, Member, View};
use tracing::Level;

use self::witness_log::WitnessLog;
use crate::error::RestoreError;
use crate::format::durable::{Persist, Record, Snapshot};
use crate::format::wal::BLOCK;
use crate::machine::{CapturedState, State};
use crate::raft::{Audience, Consensus, SnapshotPosition};
use crate::replica::base::Capturing;
use crate::replica::events::{Action, Config, WorkerAction};

/// Maximum concurrent backups. Further clients must try again.
const BACKUPS_MAX: usize = 8;

/// The pause after the worker has failed to write its objects. It doubles with each further failure.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// The longest such pause.
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(30);

#[derive(Default)]
pub(crate) struct Snapshots {
    capture: Option<Capture>,
    schedule: SaveSchedule,
    backups: Vec<Backup>,
    checkpoints: Checkpoints,
    /// The last finished snapshot, or the one that this replica started from. A peer gets it if no
    /// newer one is ready in time. `None` after this replica continued alone: the log doesn't
    /// contain that change of the members.
    fallback: Option<(SnapshotPosition, Snapshot)>,
    /// Since when a peer has waited for a snapshot.
    peer_waits_since: Option<Duration>,
    /// Whether an upgrade was committed since the last capture began.
    is_code_outdated: bool,
    failure: Option<Failure>,
    witness_log: WitnessLog,
}

/// The worker's last attempt to write its objects has failed.
struct Failure {
    reason: ExternalError,
    at: Duration,
    pause: Duration,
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

/// When a durable replica writes its state to disk.
#[derive(Default)]
struct SaveSchedule {
    /// Bytes of log that were written since the last snapshot.
    log_bytes: usize,
    /// The next snapshot is due once the log has grown to this size.
    due_bytes: usize,
    /// Bytes of the last snapshot.
    state_bytes: usize,
    is_saving: bool,
}

struct Backup {
    connection: ConnectionId,
    /// The snapshot must contain this entry.
    index: u64,
}

#[derive(Default)]
struct Checkpoints {
    /// The worker has reported that the state contains sets.
    has_sets: bool,
    /// A checkpoint is needed, and when it was last proposed.
    is_wanted: bool,
    proposed: Option<Duration>,
    renewed: Option<Duration>,
}

impl SaveSchedule {
    fn saved(&mut self, snapshot_bytes: usize) {
        self.log_bytes = 0;
        self.state_bytes = snapshot_bytes;
    }
}

impl Snapshots {
    /// `due_bytes`: how much a durable replica logs before it writes the first snapshot.
    pub(crate) fn new(due_bytes: usize) -> Self {
        let schedule = SaveSchedule { due_bytes, ..SaveSchedule::default() };
        Self { schedule, ..Self::default() }
    }

    /// A replica started from these records and a snapshot of that size.
    pub(crate) fn recovered(&mut self, records: &[Record], snapshot_bytes: usize) {
        self.schedule.saved(snapshot_bytes);
        self.schedule.log_bytes = log_bytes(records);
        self.schedule.due_bytes = self.schedule.due_bytes.max(snapshot_bytes);
    }

    /// Discards the capture that is under way: its state is no longer that of this replica.
    pub(crate) fn discard(&mut self) {
        if let Some(capture) = self.capture.take() {
            self.schedule.is_saving &= !capture.save;
            self.is_code_outdated |= capture.has_new_code;
        }
    }

    /// The copy of the state, if the worker ran the call of that number before the capture.
    pub(crate) fn captured_state_before(&mut self, number: u64) -> Option<&mut State> {
        let capture = self.capture.as_mut().filter(|capture| number < capture.number)?;
        Some(&mut capture.state.state)
    }

    /// A client waits for a backup that contains this entry.
    pub(crate) fn request_backup(&mut self, connection: ConnectionId, index: u64) {
        if !self.backups.iter().any(|backup| backup.connection == connection) {
            self.backups.push(Backup { connection, index });
        }
    }

    pub(crate) fn disconnected(&mut self, connection: ConnectionId) {
        self.backups.retain(|backup| backup.connection != connection);
    }

    /// These records and this snapshot are being written to disk.
    pub(crate) fn count(&mut self, persist: &Persist, config: &Config) {
        self.schedule.log_bytes += log_bytes(&persist.records);
        if let Some(snapshot) = &persist.snapshot {
            self.schedule.saved(snapshot.size());
            self.schedule.due_bytes = config.snapshot_bytes.max(snapshot.size());
        }
    }

    /// This replica continues from that snapshot.
    pub(crate) fn installed(&mut self, snapshot: &Snapshot, parts: &mut Capturing<'_>) {
        let position = SnapshotPosition::of(snapshot, parts.view());
        self.set_fallback(Some((position, snapshot.clone())), parts);
        self.discard();
        self.failure = None;
    }

    /// A witness continues from that membership-only snapshot, from the leader or from the disk.
    /// Returns the view in it.
    pub(crate) fn installed_by_witness(
        &mut self,
        snapshot: &Snapshot,
    ) -> Result<View, RestoreError> {
        self.witness_log.restore(snapshot)
    }

    /// The members have changed, by the entry at that index.
    pub(crate) fn members_changed(&mut self, index: u64, change: &Change, me: &Member) {
        self.witness_log.record(index, change, me);
    }

    /// This replica continues alone. The log does not contain this change, so a replica that
    /// started from an earlier snapshot would miss it.
    pub(crate) fn went_solo(&mut self, parts: &mut Capturing<'_>) {
        self.set_fallback(None, parts);
        self.discard();
    }

    /// An upgrade is committed. Replaces the snapshot on disk and the fallback snapshot: a replica
    /// that starts from one of them would need the old Python and the old packages.
    pub(crate) fn code_changed(&mut self, consensus: &mut Consensus) {
        // The old worker may be killed before it has written its objects.
        if self.capture.is_some() {
            self.discard();
            consensus.abandon_snapshot();
        }
        self.is_code_outdated = true;
        self.failure = None;
    }

    /// Returns why the worker could not write its objects, if its last attempt has failed.
    pub(crate) fn failure(&self) -> Option<&ExternalError> {
        self.failure.as_ref().map(|failure| &failure.reason)
    }

    /// Whether the pause after a failure has not ended.
    fn is_pausing(&self, now: Duration) -> bool {
        self.failure.as_ref().is_some_and(|failure| now < failure.at + failure.pause)
    }

    /// Starts a snapshot if a peer, the disk or a client needs one. `is_valid`: this replica has
    /// the same state as the others, as far as it knows. A diverged state must not spread.
    pub(crate) fn turn(&mut self, is_valid: bool, parts: &mut Capturing<'_>) {
        if parts.config.member.witness {
            let is_due = self.is_save_due(parts);
            if let Some(snapshot) = self.witness_log.shorten(is_due, parts.consensus) {
                self.schedule.saved(snapshot.size());
                self.schedule.is_saving = true;
                parts.actions.push(Action::Save(snapshot));
            }
            return;
        }
        // A witness needs only the members, which are ready at once.
        if parts.consensus.take_snapshot_request(Audience::Witnesses) {
            let position = parts.consensus.position();
            let snapshot = Snapshot {
                index: position.index,
                term: position.term,
                state: witness_log::encode(parts.view()),
                object: None,
            };
            parts.consensus.offer_snapshot(Audience::Witnesses, position, snapshot);
        }
        let has_peer_asked = parts.consensus.take_snapshot_request(Audience::Replicas);
        // During an upgrade, snapshots for the disk and for backups wait. A peer still gets one,
        // since the quorum may need that peer.
        let is_outdated = self.is_code_outdated && !self.schedule.is_saving;
        // A backup does not wait for the pause after a failure: its client gets the reason.
        let is_pausing = self.is_pausing(parts.clock.now());
        let is_due = is_outdated || self.is_save_due(parts) || self.failure.is_some();
        let is_wanted = is_due && !is_pausing || !self.backups.is_empty();
        let is_needed =
            has_peer_asked && !is_pausing || is_wanted && parts.machine.pending_upgrade().is_none();
        // The last worker of a cluster may still owe results, which no snapshot of it would add.
        let is_complete = parts.machine.has_worker() || parts.machine.steps().count() == 0;
        if is_needed && is_valid && is_complete && self.capture.is_none() {
            // With sets, all replicas must capture the state at the same index.
            if self.has_sets(parts.machine) {
                self.checkpoints.is_wanted = true;
            } else {
                self.capture(parts);
            }
        }
        if has_peer_asked {
            self.offer_fallback(parts);
        }
    }

    /// Whether a durable replica has logged enough to write its state.
    fn is_save_due(&self, parts: &Capturing<'_>) -> bool {
        // Before it is a member, its state is worth nothing.
        parts.config.member.durable
            && parts.phase.has_joined()
            && (self.schedule.log_bytes >= self.schedule.due_bytes || self.is_code_outdated)
            && !self.schedule.is_saving
    }

    /// Captures the state after the last applied entry.
    fn capture(&mut self, parts: &mut Capturing<'_>) {
        debug_assert!(self.capture.is_none(), "there is one capture at a time");
        let save = self.is_save_due(parts);
        let has_new_code = self.capture_started(save, parts);
        let position = parts.consensus.begin_snapshot();
        let state = parts.machine.capture();
        if parts.machine.has_worker() {
            let number = parts.machine.next_number();
            self.capture = Some(Capture { number, position, state, save, has_new_code });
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
        (save || !parts.config.member.durable) && std::mem::take(&mut self.is_code_outdated)
    }

    /// The worker has written its objects, or failed to. The server may have requested that itself.
    pub(crate) fn handle_worker_snapshot(
        &mut self,
        id: SnapshotId,
        result: Result<Bytes, ExternalError>,
        parts: &mut Capturing<'_>,
    ) {
        let last_pause = self.failure.take().map(|failure| failure.pause);
        if let Err(reason) = &result {
            let pause = last_pause.map_or(RETRY_PAUSE, |pause| RETRY_PAUSE_MAX.min(2 * pause));
            self.failure = Some(Failure { reason: reason.clone(), at: parts.clock.now(), pause });
        }
        // The capture may have been discarded, and another one begun since.
        let capture = self.capture.take_if(|capture| id == SnapshotId::Core(capture.number));
        let Some(capture) = capture else { return };
        match result {
            Ok(object) => self.finish(capture, object, parts),
            Err(reason) => {
                parts.consensus.abandon_snapshot();
                for Backup { connection, .. } in self.backups.drain(..) {
                    let text = format!("no snapshot of the object: {reason}");
                    parts.actions.answer(connection, Answer::NoBackup(text));
                }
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
        let Capture { position, state, save, .. } = capture;
        debug_assert!(
            self.fallback.as_ref().is_none_or(|(last, _)| last.index <= position.index),
            "a new snapshot is not older than the last one"
        );
        let snapshot = Snapshot {
            index: position.index,
            term: position.term,
            state: state.encode(),
            object: Some(object),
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

    /// The disk has the snapshot at that index, or can't store it.
    pub(crate) fn handle_saved(
        &mut self,
        index: u64,
        result: Result<(), ExternalError>,
        parts: &mut Capturing<'_>,
    ) {
        let schedule = &mut self.schedule;
        let snapshot_bytes = parts.config.snapshot_bytes;
        schedule.is_saving = false;
        match result {
            // The next snapshot waits for at least as many bytes of log as this one has, so a large
            // state is written less often.
            Ok(()) => schedule.due_bytes = snapshot_bytes.max(schedule.state_bytes),
            Err(reason) => {
                // The log keeps growing: try again soon, but not at once.
                schedule.due_bytes = schedule.log_bytes + snapshot_bytes / 4;
                let text = format!("the snapshot at {index} could not be saved: {reason}");
                parts.actions.note(Level::ERROR, text);
            }
        }
    }

    fn offer(&mut self, position: SnapshotPosition, snapshot: Snapshot, parts: &mut Capturing<'_>) {
        self.peer_waits_since = None;
        parts.consensus.offer_snapshot(Audience::Replicas, position, snapshot);
    }

    /// Sends the snapshot to the clients whose backup it satisfies.
    fn send_backups(&mut self, snapshot: &Snapshot, parts: &mut Capturing<'_>) {
        let view = parts.view();
        let metadata = SnapshotMetadata {
            class: parts.machine.default_class().into(),
            cluster: Some(view.cluster),
            recovery_epoch: view.recovery_epoch,
            written_ms: parts.clock.wall_ms(),
        };
        let ready = self.backups.extract_if(.., |backup| backup.index <= snapshot.index);
        for (at, Backup { connection, .. }) in ready.enumerate() {
            let action = if at < BACKUPS_MAX {
                Action::Backup(connection, metadata.clone(), snapshot.clone())
            } else {
                let busy = "too many backups are in progress: try again when one has ended";
                Action::Answer(connection, Answer::NoBackup(busy.into()))
            };
            parts.actions.push(action);
        }
    }
}

/// Bytes of log that these records take, at least: records that are written together take whole
/// blocks.
fn log_bytes(records: &[Record]) -> usize {
    records.iter().map(Record::size).sum::<usize>().next_multiple_of(BLOCK)
}
