//! Snapshots: how a replica saves its state, and passes it on.
//!
//! A snapshot replaces the log up to its index. A replica needs one
//! - on its own disk, if it is durable, so that the log there stays short,
//! - for a peer that needs entries which are no longer in the log,
//! - for a client that requested a backup.
//!
//! All three are the state in the store. `checkpoints` describes how it gets there. A peer or a
//! client gets a view of the store, which the server sends as a stream while later checkpoints are
//! written. `raft::snapshot_offers` describes the transfer to a peer.
//!
//! A peer gets the last checkpoint and the log after it, so that needs no quorum. It waits for a
//! newer one only if the members or the code have changed since.
//!
//! `old_versions::snapshots` has what a replica does until it has the first checkpoint after version 1.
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
//! - `checkpoint.txt`: a checkpoint, and a slow store
//! - `snapshot_lagging_follower.txt`: a follower lags behind the log
//! - `backup.txt`: a backup, and a cluster that starts from it

mod checkpoints;
mod closing;
mod crashed_checkpoint;
mod digests;
mod folder_schedule;
mod witness_log;

use std::collections::BTreeSet;
use std::time::Duration;

use concoord_protocol::call::ConnectionId;
use concoord_protocol::error::ExternalError;
use concoord_protocol::message::{Answer, SnapshotMetadata, TOO_MANY_BACKUPS};
use concoord_protocol::quota::{DiskStatus, QuotaStatus};
use concoord_protocol::view::{Change, Member, ReplicaId, View};
use concoord_store::{Checkpoint, Summaries, is_staged};
use tracing::Level;

use self::checkpoints::Checkpoints;
pub(crate) use self::checkpoints::{CheckpointKind, CheckpointStage};
use self::closing::Closing;
pub(crate) use self::closing::ClosingStep;
use self::crashed_checkpoint::CrashedCheckpoint;
use self::digests::Digests;
pub(crate) use self::digests::StoreDigest;
pub(crate) use self::folder_schedule::EntryKind;
use self::folder_schedule::FolderSchedule;
use self::witness_log::WitnessLog;
use crate::error::RestoreError;
use crate::format::durable::{Content, Persist, Record, Snapshot};
use crate::format::entry::Command;
use crate::format::wal::BLOCK;
use crate::machine::{Machine, StepResult, Switch};
use crate::old_versions::snapshots::{self as version1, Dump};
use crate::raft::{Audience, SnapshotPosition};
use crate::reconcile::{PartialCheckpoint, WrittenKeys};
use crate::replica::base::{Actions, Capturing, Facts};
use crate::replica::events::{Action, Config, SavedChanges, StoreAction};
use crate::replica::space::disks::Disks;
use crate::replica::space::quotas::{self, UsageMeter};

/// The pause after the worker has failed to write its objects. It doubles with each further failure.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// The longest such pause.
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(30);

/// A witness also shortens its log each time this many ticks (one minute) have passed, so that deleted
/// data leaves its disk.
const WITNESS_TICKS: u64 = 3000;

/// Maximum concurrent backups. Further clients must try again.
const BACKUPS_MAX: usize = 8;

/// How long a peer waits for a new snapshot before it gets the last one and a longer log.
const FALLBACK_AFTER: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(crate) struct Snapshots {
    checkpoints: Checkpoints,
    folder_schedule: FolderSchedule,
    closing: Option<Closing>,
    digests: Digests,
    /// The sizes and digests of the tables at the last stored checkpoint.
    summaries: Summaries,
    meter: UsageMeter,
    disks: Disks,
    /// The snapshot of version 1 that this replica has started from, until the store has a checkpoint.
    dump: Option<Dump>,
    schedule: SaveSchedule,
    backups: Vec<Backup>,
    /// Since when a peer has waited for a snapshot.
    peer_waits_since: Option<Duration>,
    /// A snapshot should include this entry, the last entry that added a member or changed the code.
    preferred_index: u64,
    /// A snapshot must include this entry: this replica has continued alone before it.
    required_index: u64,
    /// Whether the store is opening a view.
    is_opening: bool,
    failure: Option<Failure>,
    /// The checkpoints that have crashed the worker, since the last complete one.
    crashed_indexes: BTreeSet<u64>,
    /// The last checkpoint that the worker has ended, with any result.
    ended_index: u64,
    crashed: Option<CrashedCheckpoint>,
    witness_log: WitnessLog,
}

/// The worker's last attempt to write its objects has failed.
struct Failure {
    reason: ExternalError,
    at: Duration,
    pause: Duration,
}

/// When a durable witness writes a snapshot file.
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

impl SaveSchedule {
    fn saved(&mut self, snapshot_bytes: usize) {
        self.log_bytes = 0;
        self.state_bytes = snapshot_bytes;
    }

    /// Whether a durable replica has logged enough, or has another reason.
    fn is_due(&self, has_reason: bool, parts: &Capturing<'_>) -> bool {
        // Before it is a member, its state is worth nothing.
        parts.config.member.durable
            && parts.phase.has_joined()
            && (self.log_bytes >= self.due_bytes || has_reason)
            && !self.is_saving
    }
}

/// Where the state comes from.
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

    /// The replica has applied the log that it found on its disk.
    pub(crate) fn replayed(&self, parts: &mut Capturing<'_>) {
        self.keep_log(parts);
    }

    /// These records and this snapshot are being written to disk.
    pub(crate) fn count(&mut self, persist: &Persist, config: &Config) {
        self.schedule.log_bytes += log_bytes(&persist.records);
        if let Some(snapshot) = &persist.snapshot {
            self.schedule.saved(snapshot.size());
            self.schedule.due_bytes = config.snapshot_bytes.max(snapshot.size());
            if matches!(snapshot.content, Content::Tables(_)) {
                self.checkpoints.installs(persist.number);
            }
        }
    }

    /// All writes up to that number are persisted.
    pub(crate) fn persisted(&mut self, number: u64) {
        self.checkpoints.persisted(number);
    }

    /// This replica continues from that snapshot.
    pub(crate) fn installed(&mut self, snapshot: &Snapshot, parts: &mut Capturing<'_>) {
        self.dump = Dump::of(snapshot, parts.machine);
        self.meter.note_checkpoint(snapshot.index, parts.machine);
        let answers = parts.machine.state().answers;
        self.checkpoints.restart(snapshot, parts.config.member.durable, answers);
        if let Content::Tables(view) = &snapshot.content {
            self.summaries = view.summaries();
        }
        (self.preferred_index, self.required_index) = (0, 0);
        self.forget_failures();
        self.keep_log(parts);
    }

    /// The state machine has switched to a state that an operator has uploaded.
    pub(crate) fn switched(&mut self, switch: Switch, parts: &mut Capturing<'_>) {
        self.dump = None;
        self.preferred_index = switch.checkpoint.index;
        self.meter.note_checkpoint(switch.checkpoint.index, parts.machine);
        self.checkpoints.switch(switch, parts.machine.state().answers);
        self.forget_failures();
        self.keep_log(parts);
    }

    /// Forgets the checkpoints that have failed for a state which was replaced.
    fn forget_failures(&mut self) {
        self.failure = None;
        self.crashed_indexes.clear();
        self.ended_index = 0;
        self.crashed = None;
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

    /// This replica continues alone after that entry. The log does not contain this change, so a
    /// replica that started from an earlier snapshot would miss it.
    pub(crate) fn went_solo(&mut self, index: u64, parts: &mut Capturing<'_>) {
        self.required_index = index + 1;
        self.keep_log(parts);
    }

    /// The entry at that index has committed an upgrade. A replica that starts from an earlier
    /// snapshot needs the old Python and the old packages.
    pub(crate) fn code_changed(&mut self, index: u64) {
        (self.preferred_index, self.failure) = (index, None);
    }

    /// Keeps the log after the snapshot that a peer would get.
    fn keep_log(&self, parts: &mut Capturing<'_>) {
        let dump_index = self.dump.as_ref().map(|dump| dump.position.index);
        let index = dump_index.or_else(|| self.checkpoints.indexes().next());
        parts.consensus.keep_after(index);
        if parts.config.member.durable {
            parts.consensus.keep_on_disk_after(index);
        }
    }
}

/// Checkpoints.
impl Snapshots {
    /// Counts an applied entry with the given numbers of commands and bytes.
    pub(crate) const fn applied(&mut self, kind: EntryKind, commands: usize, bytes: usize) {
        self.checkpoints.count(commands, bytes);
        self.folder_schedule.entry_applied(kind);
    }

    /// Requests a checkpoint if the schedule of a folder has one due. Call this at each tick of a folder.
    pub(crate) fn tick_folder(&mut self, facts: Facts<'_>) {
        if self.folder_schedule.tick(self.stage(facts), facts) {
            self.want_checkpoint(facts.machine.state().last_checkpoint + 1, facts);
        }
    }

    /// Returns the local time at which the schedule of a folder has its next checkpoint.
    pub(crate) fn folder_due_at(&self) -> Option<Duration> {
        // After a failure, checkpoints are repeated at their own pace.
        if self.failure.is_none() { self.folder_schedule.due_at() } else { None }
    }

    /// Whether a folder has had a write after that local time, and no checkpoint since.
    pub(crate) fn has_write_since(&self, time: Duration) -> bool {
        self.folder_schedule.has_write_since(time)
    }

    pub(crate) fn stage(&self, facts: Facts<'_>) -> CheckpointStage {
        self.checkpoints.stage(facts.machine)
    }

    /// Returns a checkpoint to propose, if one is needed.
    pub(crate) fn propose(&mut self, facts: Facts<'_>) -> Option<Command> {
        self.checkpoints.propose(facts)
    }

    /// Begins the checkpoint after the entry with that index and term.
    pub(crate) fn checkpoint(
        &mut self,
        at: (u64, u64),
        kind: CheckpointKind,
        parts: &mut Capturing<'_>,
    ) {
        if version1::has_dumps(parts.machine) {
            return version1::reload(parts);
        }
        self.meter.note_checkpoint(at.0, parts.machine);
        self.checkpoints.begin(at, kind, parts);
        self.folder_schedule.checkpoint_began();
        self.keep_log(parts);
    }

    /// Begins the checkpoint after an entry that has added a member or raised the version.
    pub(crate) fn checkpoint_view(&mut self, at: (u64, u64), parts: &mut Capturing<'_>) {
        self.preferred_index = at.0;
        self.checkpoint(at, CheckpointKind::Ordinary, parts);
    }

    /// The step with that number has changed the events of hosted objects.
    pub(crate) fn record_events(&mut self, number: u64, machine: &mut Machine) {
        self.checkpoints.record_events(number, machine);
    }

    /// Adds the result of the step with that number to the snapshots after it.
    pub(crate) fn record(&mut self, number: u64, result: &StepResult) {
        self.checkpoints.record(number, result);
    }

    /// The worker has many changed objects.
    pub(crate) fn worker_is_due(&mut self, facts: Facts<'_>) {
        // After a failure, checkpoints are repeated at their own pace.
        if self.failure.is_none() {
            self.checkpoints.worker_is_due(facts);
        }
    }

    /// Requests a checkpoint at that index or a later one. It would only prolong the pause of an upgrade.
    pub(crate) fn want_checkpoint(&mut self, index: u64, facts: Facts<'_>) {
        if self.failure.is_none() && !facts.machine.state().is_paused() {
            self.checkpoints.want(index);
        }
    }

    pub(crate) fn stored_index(&self) -> Option<u64> {
        self.checkpoints.stored()
    }

    /// Returns the index of the first checkpoint that the store has yet to get.
    pub(crate) fn unstored_index(&self) -> Option<u64> {
        self.checkpoints.first_unstored()
    }

    /// Whether the store is writing a checkpoint or a snapshot.
    pub(crate) fn is_writing(&self) -> bool {
        self.checkpoints.is_writing()
    }

    /// Returns the keys of hosted tables that were written since the last call.
    pub(crate) fn take_written_keys(&mut self) -> WrittenKeys {
        self.checkpoints.take_written_keys()
    }

    /// Writes the checkpoint of a repair. The replica then continues from it, as from a snapshot.
    pub(crate) fn write_repair(&mut self, checkpoint: Checkpoint, actions: &mut Actions) {
        self.checkpoints.write_repair(checkpoint, actions);
    }

    /// Returns the bytes of a table at the last stored checkpoint.
    pub(crate) fn stored_bytes(&self, table: &str) -> u64 {
        self.summaries.0.get(table).map_or(0, |summary| summary.bytes)
    }

    /// The worker has ended its part of the checkpoint with that number. Returns a partial checkpoint to
    /// compare, with its index.
    pub(crate) fn handle_changes(
        &mut self,
        number: u64,
        saved: SavedChanges,
        parts: &mut Capturing<'_>,
    ) -> Option<(u64, PartialCheckpoint)> {
        // The crashed checkpoint has ended after all, because a call was skipped or the code has changed.
        if let Some(crashed) = self.crashed.take_if(|crashed| crashed.number <= number) {
            self.crashed_indexes.remove(&crashed.index);
        }
        self.ended_index = self.checkpoints.index_of(number).unwrap_or(self.ended_index);
        match saved {
            SavedChanges::Complete(tables, changes) => {
                self.set_failure(None, parts);
                self.crashed_indexes.clear();
                self.checkpoints.complete(number, tables, changes);
            }
            SavedChanges::Incomplete => {
                self.checkpoints.abandon(number);
                self.checkpoints.want(parts.machine.state().last_checkpoint);
            }
            SavedChanges::Failed(reason) => self.fail(number, &reason, parts),
            SavedChanges::Partial(reason, partial) => {
                let index = self.checkpoints.note_partial(number, &partial.changes);
                self.fail(number, &reason, parts);
                return Some((index?, partial));
            }
        }
        None
    }

    fn fail(&mut self, number: u64, reason: &ExternalError, parts: &mut Capturing<'_>) {
        self.checkpoints.abandon(number);
        self.set_failure(Some(reason), parts);
        self.refuse_backups(reason, parts);
        parts.actions.note(Level::ERROR, format!("the state can't be saved: {reason}"));
    }

    /// The store has written a checkpoint. Returns its digest if it belongs to the present state.
    pub(crate) fn handle_stored(
        &mut self,
        summaries: Summaries,
        parts: &mut Capturing<'_>,
    ) -> Option<StoreDigest> {
        // An offer that no peer has taken would keep the store from reusing space.
        parts.consensus.abandon_snapshot();
        let answers = self.checkpoints.written(parts)?;
        self.summaries = summaries;
        self.dump = None;
        self.keep_log(parts);
        Some(StoreDigest::of(&self.summaries, answers))
    }

    /// The store of a member had that digest at a checkpoint. Returns whether this proves that the
    /// store of this replica is wrong.
    pub(crate) fn handle_digest(
        &mut self,
        of: ReplicaId,
        digest: ((u64, u64), StoreDigest),
        facts: Facts<'_>,
        actions: &mut Actions,
    ) -> bool {
        self.digests.record(of, digest, facts, actions)
    }

    /// Sends the digest of the store to the other members, if that is due.
    pub(crate) fn report_digest(&mut self, facts: Facts<'_>, actions: &mut Actions) {
        self.digests.report(facts, actions);
    }

    /// Compares the usage with the quotas and the disks. Returns the commands that a leader must propose.
    pub(crate) fn measure_usage(
        &mut self,
        facts: Facts<'_>,
        actions: &mut Actions,
    ) -> Vec<Command> {
        let mut store = self.checkpoints.store_state(&self.summaries, self.failure.is_some());
        // Entries that only advance the time add no data. An idle folder needs no new measurement.
        if facts.serves_folder()
            && !self.folder_schedule.has_unsaved_writes()
            && let Some(bytes) = &mut store.bytes_since_stored
        {
            *bytes = 0;
        }
        let mut commands = Vec::new();
        self.meter.note_changes(facts, actions);
        if !version1::has_dumps(facts.machine) {
            let measurement = self.meter.tick(store, facts);
            if measurement.needs_checkpoint {
                self.checkpoints.want(facts.machine.state().last_checkpoint + 1);
            }
            if let Some(command) = measurement.command {
                commands.push(command);
            }
        }
        self.checkpoints.bytes_max = self.disks.checkpoint_bytes_max();
        commands.extend(self.measure_disks(facts, actions));
        commands
    }

    /// Compares the usage with the disks. Returns the command that a leader must propose, if any.
    pub(crate) fn measure_disks(
        &mut self,
        facts: Facts<'_>,
        actions: &mut Actions,
    ) -> Option<Command> {
        let store = self.checkpoints.store_state(&self.summaries, self.failure.is_some());
        self.disks.tick(store, facts, actions)
    }

    pub(crate) const fn disks(&self) -> &Disks {
        &self.disks
    }

    /// Returns what is known of the members' disks, to pass it their reports.
    pub(crate) const fn disks_mut(&mut self) -> &mut Disks {
        &mut self.disks
    }

    pub(crate) fn disk_status(&self) -> Option<DiskStatus> {
        self.disks.status(self.checkpoints.store_state(&self.summaries, self.failure.is_some()))
    }

    /// Returns the quotas and the usage; `None` if the cluster has no quotas.
    pub(crate) fn quota_status(&self, facts: Facts<'_>) -> Option<QuotaStatus> {
        quotas::status(&self.summaries, facts)
    }

    /// Checks that the quotas let a replica join.
    pub(crate) fn check_member(
        &self,
        new: &Member,
        facts: Facts<'_>,
    ) -> Result<(), quotas::NeedsDataFolder> {
        quotas::check_member(new, &self.summaries, facts)
    }

    /// Whether the store lags so far that the replica must take no further calls.
    pub(crate) fn is_full(&self) -> bool {
        self.checkpoints.is_full()
    }

    /// Returns the index of the stored checkpoint, if calls wait for the next one.
    pub(crate) fn stalled_at(&self) -> Option<u64> {
        self.is_full().then(|| self.checkpoints.stored().unwrap_or(0))
    }

    /// Returns how many bytes of calls may be under way. They add to a checkpoint that is due.
    pub(crate) fn unfinished_bytes_max(&self) -> usize {
        self.checkpoints.bytes_max.unwrap_or(usize::MAX) / 2
    }

    /// Returns the memory of the checkpoints that have collected behind a worker that lags.
    pub(crate) fn queued_bytes(&self) -> usize {
        self.checkpoints.queued_bytes()
    }

    /// Whether calls have made more changes than the disk should get at once.
    pub(crate) fn exceeds_disk_limit(&self) -> bool {
        self.checkpoints.exceeds_disk_limit()
    }

    /// Returns why the worker could not write its objects, if its last attempt has failed.
    pub(crate) fn failure(&self) -> Option<&ExternalError> {
        self.failure.as_ref().map(|failure| &failure.reason)
    }

    /// Whether the pause after a failure has not ended.
    fn is_pausing(&self, now: Duration) -> bool {
        self.failure.as_ref().is_some_and(|failure| now < failure.at + failure.pause)
    }

    /// Records why the worker could not write its objects, or that it could.
    fn set_failure(&mut self, reason: Option<&ExternalError>, parts: &Capturing<'_>) {
        let last_pause = self.failure.take().map(|failure| failure.pause);
        let pause = last_pause.map_or(RETRY_PAUSE, |pause| RETRY_PAUSE_MAX.min(2 * pause));
        let at = parts.clock.now();
        self.failure = reason.map(|reason| Failure { reason: reason.clone(), at, pause });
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
}

/// Each turn.
impl Snapshots {
    /// Starts a snapshot if a peer, the disk or a client needs one. `is_valid`: this replica has
    /// the same state as the others, as far as it knows. A diverged state must not spread.
    pub(crate) fn turn(&mut self, is_valid: bool, parts: &mut Capturing<'_>) {
        if parts.config.member.witness {
            let is_due = self.schedule.is_due(parts.clock.is_every(WITNESS_TICKS), parts);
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
                content: Content::Nothing,
            };
            parts.consensus.offer_snapshot(Audience::Witnesses, position, snapshot);
        }
        let has_peer_asked = parts.consensus.take_snapshot_request(Audience::Replicas);
        if has_peer_asked
            && let Some(dump) = &self.dump
            && dump.must_be_offered(self.required_index, parts)
        {
            self.offer(dump.position.clone(), dump.snapshot.clone(), parts);
        }
        if version1::has_dumps(parts.machine) {
            return;
        }
        self.checkpoints.turn(parts);
        if is_valid && parts.phase.has_joined() {
            self.prepare_view(has_peer_asked, parts);
        }
    }
}

struct Backup {
    connection: ConnectionId,
    /// The snapshot must contain this entry. With 0, the client wants the last checkpoint as it is.
    index: u64,
}

/// The peers and the clients that wait for a snapshot.
impl Snapshots {
    /// A client waits for a backup that contains this entry.
    pub(crate) fn request_backup(&mut self, connection: ConnectionId, index: u64) {
        if !self.backups.iter().any(|backup| backup.connection == connection) {
            self.backups.push(Backup { connection, index });
        }
    }

    /// A client waits for a backup of the last checkpoint.
    pub(crate) fn request_last_checkpoint(&mut self, connection: ConnectionId) {
        self.request_backup(connection, 0);
    }

    pub(crate) fn disconnected(&mut self, connection: ConnectionId) {
        self.backups.retain(|backup| backup.connection != connection);
    }

    /// Opens a view of the store if that has what a peer or a client needs. Otherwise requests a
    /// checkpoint.
    fn prepare_view(&mut self, has_peer_asked: bool, parts: &mut Capturing<'_>) {
        let stored = self.checkpoints.stored();
        // A backup does not wait for the pause after a failure: its client gets the reason.
        let is_pausing = self.is_pausing(parts.clock.now());
        if self.failure.is_some() && !is_pausing {
            self.checkpoints.want(parts.machine.state().last_checkpoint);
        }
        let mut opens = false;
        if let Some(index) = self.backups.iter().map(|backup| backup.index).min() {
            opens = stored >= Some(index);
            if !parts.machine.state().is_paused() {
                self.checkpoints.want(index);
            }
        }
        if has_peer_asked {
            let is_patient = !self.has_peer_waited(parts);
            let usable = stored.filter(|index| self.is_usable(*index, parts));
            opens |= usable.is_some_and(|index| index >= self.preferred_index || !is_patient);
            if !is_pausing {
                let after_stored = stored.filter(|_| usable.is_none()).map_or(0, |index| index + 1);
                self.checkpoints
                    .want(after_stored.max(self.preferred_index).max(self.required_index));
            }
        }
        if opens && !std::mem::replace(&mut self.is_opening, true) {
            parts.actions.push(Action::Store(StoreAction::OpenView));
        }
    }

    /// Whether a peer can continue from the checkpoint at that index.
    fn is_usable(&self, index: u64, parts: &Capturing<'_>) -> bool {
        // Rely on the disk only while checkpoints fail: a complete one deletes that log, perhaps
        // during the transfer.
        let log_stays_on_disk = self.failure.is_some() && parts.consensus.start() <= index;
        index >= self.required_index && (parts.consensus.has_log_after(index) || log_stays_on_disk)
    }

    /// A peer asks for a snapshot. Returns whether it has waited too long for a new one.
    fn has_peer_waited(&mut self, parts: &Capturing<'_>) -> bool {
        let now = parts.clock.now();
        now >= *self.peer_waits_since.get_or_insert(now) + FALLBACK_AFTER
    }

    /// The store has opened a view. Gives it to the clients and the peers that wait.
    pub(crate) fn handle_view(&mut self, snapshot: Snapshot, parts: &mut Capturing<'_>) {
        self.is_opening = false;
        let summary = snapshot.own_summary().expect("this replica has encoded the state");
        // The calls that wait for an upgrade would be lost in a backup.
        if summary.is_paused {
            for backup in self.backups.iter_mut().filter(|backup| backup.index > 0) {
                backup.index = backup.index.max(snapshot.index + 1);
            }
        }
        self.send_backups(&snapshot, parts);
        if self.peer_waits_since.is_some() && self.is_usable(snapshot.index, parts) {
            self.offer(SnapshotPosition::of(&snapshot, &summary.view), snapshot, parts);
        }
    }

    fn offer(&mut self, position: SnapshotPosition, snapshot: Snapshot, parts: &mut Capturing<'_>) {
        self.peer_waits_since = None;
        if let Content::Tables(view) = &snapshot.content {
            // A larger snapshot takes longer. The log is in memory, and no quota counts it.
            let stored: u64 = view.summaries().0.values().map(|table| table.bytes).sum();
            let memory = parts.machine.state().quotas.limits.map_or(u64::MAX, |it| it.memory);
            parts.consensus.hold_log(position.index, (stored / 4).min(memory / 2));
        }
        parts.consensus.offer_snapshot(Audience::Replicas, position, snapshot);
    }

    fn refuse_backups(&mut self, reason: &ExternalError, parts: &mut Capturing<'_>) {
        for Backup { connection, .. } in self.backups.drain(..) {
            let text = format!("no snapshot of the object: {reason}");
            parts.actions.answer(connection, Answer::NoBackup(text));
        }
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
        let mut snapshot = snapshot.clone();
        snapshot.content.retain_tables(|name| !is_staged(name));
        let ready = self.backups.extract_if(.., |backup| backup.index <= snapshot.index);
        for (at, Backup { connection, .. }) in ready.enumerate() {
            let action = if at < BACKUPS_MAX {
                Action::Backup(connection, metadata.clone(), snapshot.clone())
            } else {
                Action::Answer(connection, Answer::NoBackup(TOO_MANY_BACKUPS.into()))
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
