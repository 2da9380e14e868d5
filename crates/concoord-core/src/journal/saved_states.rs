//! What a worker writes to pipes: the changes of a checkpoint, an export, or a block.

use bytes::Bytes;
use concoord_protocol::error::ExternalError;
use concoord_protocol::message::{ExportPage, SnapshotId, ToWorker};

use super::{Journal, StartingState};
use crate::replica::{Event, SavedChanges};

/// The state of a worker.
#[derive(Debug)]
pub struct SavedState {
    /// What it has written.
    pub bytes: Bytes,
    /// See [`concoord_protocol::message::Written::has_sets`].
    pub has_sets: bool,
}

impl Journal {
    /// Returns the number of the checkpoint whose changes have that id, if they are such.
    pub fn checkpoint_of(&self, id: SnapshotId) -> Option<u64> {
        let ToWorker::SaveChanges(number, _) = self.requests.sent_state_request(id)? else {
            return None;
        };
        Some(*number)
    }

    /// Handles the end of a checkpoint. Returns an event for the replica if there is one.
    pub fn receive_changes(&mut self, number: u64, mut saved: SavedChanges) -> Option<Event> {
        // The next worker repeats this checkpoint without the skipped call.
        if self.progress.is_invalid {
            return None;
        }
        if self.checkpoints.is_reported(number) {
            if let SavedChanges::Complete(_, changes) = saved {
                self.progress.carried.merge(changes);
            }
            return None;
        }
        if let SavedChanges::Complete(_, changes) = &mut saved {
            let own = std::mem::replace(changes, std::mem::take(&mut self.progress.carried));
            changes.merge(own);
            self.set_saved_state(StartingState::Store);
            self.requests.remove_until_state(SnapshotId::Core(number));
        }
        Some(self.checkpoints.report(number, saved))
    }

    /// Requests a page of objects for a migration, or the block of all after the calls so far. That
    /// needs no checkpoint, even if it contains sets. Earlier exports are dropped.
    pub fn export(&mut self, page: Option<ExportPage>) {
        self.exported = None;
        self.last_export += 1;
        let id = SnapshotId::Export(self.last_export);
        self.requests.push(page.map_or(ToWorker::Snapshot(id), |it| ToWorker::ExportPage(id, it)));
    }

    /// Returns the result of the last export, once.
    pub const fn take_exported(&mut self) -> Option<Result<Bytes, ExternalError>> {
        self.exported.take()
    }

    /// Handles the export or the block with that id, or the reason why there is none. Returns an
    /// event for the replica if there is one.
    pub fn receive_state(
        &mut self,
        id: SnapshotId,
        result: Result<SavedState, ExternalError>,
    ) -> Option<Event> {
        // The state may have been restored since. Then nobody needs this one.
        self.requests.sent_state_request(id).filter(|_| !self.progress.is_invalid)?;
        self.end_state(id, result)
    }

    pub(super) fn end_state(
        &mut self,
        id: SnapshotId,
        result: Result<SavedState, ExternalError>,
    ) -> Option<Event> {
        let SnapshotId::Export(number) = id else { return self.end_block(id, result) };
        self.requests.remove_snapshot(id);
        if number == self.last_export {
            self.exported = Some(result.map(|state| state.bytes));
        }
        None
    }
}
