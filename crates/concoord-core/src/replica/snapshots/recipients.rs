//! The peers and the clients that wait for a snapshot.

use std::time::Duration;

use concoord_protocol::call::ConnectionId;
use concoord_protocol::error::ExternalError;
use concoord_protocol::message::{Answer, SnapshotMetadata};

use super::Snapshots;
use crate::format::durable::{Content, Snapshot};
use crate::raft::{Audience, SnapshotPosition};
use crate::replica::base::Capturing;
use crate::replica::events::{Action, StoreAction};

/// Maximum concurrent backups. Further clients must try again.
const BACKUPS_MAX: usize = 8;

/// How long a peer waits for a new snapshot before it gets the last one and a longer log.
const FALLBACK_AFTER: Duration = Duration::from_secs(1);

pub(super) struct Backup {
    connection: ConnectionId,
    /// The snapshot must contain this entry.
    index: u64,
}

impl Snapshots {
    /// A client waits for a backup that contains this entry.
    pub(crate) fn request_backup(&mut self, connection: ConnectionId, index: u64) {
        if !self.backups.iter().any(|backup| backup.connection == connection) {
            self.backups.push(Backup { connection, index });
        }
    }

    pub(crate) fn disconnected(&mut self, connection: ConnectionId) {
        self.backups.retain(|backup| backup.connection != connection);
    }

    /// Opens a view of the store if that has what a peer or a client needs. Otherwise requests a
    /// checkpoint.
    pub(super) fn prepare_view(&mut self, has_peer_asked: bool, parts: &mut Capturing<'_>) {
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
        index >= self.required_index && parts.consensus.has_log_after(index)
    }

    /// A peer asks for a snapshot. Returns whether it has waited too long for a new one.
    pub(super) fn has_peer_waited(&mut self, parts: &Capturing<'_>) -> bool {
        let now = parts.clock.now();
        now >= *self.peer_waits_since.get_or_insert(now) + FALLBACK_AFTER
    }

    /// The store has opened a view. Gives it to the clients and the peers that wait.
    pub(crate) fn handle_view(&mut self, snapshot: Snapshot, parts: &mut Capturing<'_>) {
        self.is_opening = false;
        let summary = snapshot.summary().expect("this replica has encoded the state");
        // The calls that wait for an upgrade would be lost in a backup.
        if summary.is_paused {
            for backup in &mut self.backups {
                backup.index = backup.index.max(snapshot.index + 1);
            }
        }
        self.send_backups(&snapshot, parts);
        if self.peer_waits_since.is_some() && self.is_usable(snapshot.index, parts) {
            self.offer(SnapshotPosition::of(&snapshot, &summary.view), snapshot, parts);
        }
    }

    pub(super) fn offer(
        &mut self,
        position: SnapshotPosition,
        snapshot: Snapshot,
        parts: &mut Capturing<'_>,
    ) {
        self.peer_waits_since = None;
        if let Content::Tables(view) = &snapshot.content {
            // A larger snapshot takes longer. The log is in memory, and no quota counts it.
            let stored: u64 = view.summaries().0.values().map(|table| table.bytes).sum();
            let memory = parts.machine.state().quotas.limits.map_or(u64::MAX, |it| it.memory);
            parts.consensus.hold_log(position.index, (stored / 4).min(memory / 2));
        }
        parts.consensus.offer_snapshot(Audience::Replicas, position, snapshot);
    }

    pub(super) fn refuse_backups(&mut self, reason: &ExternalError, parts: &mut Capturing<'_>) {
        for Backup { connection, .. } in self.backups.drain(..) {
            let text = format!("no snapshot of the object: {reason}");
            parts.actions.answer(connection, Answer::NoBackup(text));
        }
    }

    /// Sends the snapshot to the clients whose backup it satisfies.
    pub(super) fn send_backups(&mut self, snapshot: &Snapshot, parts: &mut Capturing<'_>) {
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
