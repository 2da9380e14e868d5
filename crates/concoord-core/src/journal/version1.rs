//! The journal of version 1, which keeps a dump of all objects, and when it requests a newer one.

use concoord_protocol::error::ExternalError;
use concoord_protocol::message::{SnapshotId, ToWorker};
use concoord_protocol::version::Version;

use super::request_list::RequestList;
use super::{Journal, SavedState, StartingState};
use crate::replica::Event;

#[derive(Default)]
pub(super) struct DumpSchedule {
    /// The number of the last snapshot that the journal requested itself.
    number: u64,
    /// Whether that snapshot is still in progress.
    is_pending: bool,
    /// The state contains sets, so that only a checkpoint of all replicas can replace the journal.
    has_sets: bool,
    /// Successive failures to save the state. Each doubles the limits of the journal, so that
    /// attempts become rarer.
    failures: u32,
}

impl Journal {
    /// Handles the dump with that id, or the reason why there is none.
    pub(super) fn end_dump(
        &mut self,
        id: SnapshotId,
        result: Result<SavedState, ExternalError>,
    ) -> Option<Event> {
        let is_snapshot =
            matches!(self.requests.sent_state_request(id), Some(ToWorker::Snapshot(_)));
        match result {
            // The version was raised meanwhile.
            Ok(_) if self.checkpoints.requested > 0 => {
                self.requests.remove_snapshot(id);
                None
            }
            Ok(SavedState { has_sets: true, .. }) if is_snapshot => {
                // The replica proposes a checkpoint, which then replaces the journal.
                self.dumps.found_sets();
                self.requests.remove_snapshot(id);
                Some(Event::SetsFound(id))
            }
            Ok(SavedState { bytes, .. }) => {
                self.dumps.saved(id);
                self.set_saved_state(StartingState::Dump(bytes.clone()));
                self.requests.remove_until_state(id);
                Some(Event::Snapshot(id, Ok(bytes)))
            }
            Err(reason) => {
                self.dumps.failed(id);
                self.requests.remove_snapshot(id);
                if matches!(id, SnapshotId::Journal(_)) {
                    tracing::warn!("the object's state can't be saved: {reason}");
                }
                Some(Event::Snapshot(id, Err(reason)))
            }
        }
    }
}

impl DumpSchedule {
    /// Requests a newer state if too many calls would have to run again. If the state has sets, the
    /// core requests it, because the log must name the index of a checkpoint.
    pub(super) fn request_if_due(
        &mut self,
        version: Version,
        requests: &mut RequestList,
    ) -> Option<Event> {
        if version >= Version::V2 || self.is_pending {
            return None;
        }
        let factor = 2_usize.saturating_pow(self.failures);
        if !requests.exceed_limit(factor) {
            return None;
        }
        self.number += 1;
        self.is_pending = true;
        let id = SnapshotId::Journal(self.number);
        if self.has_sets {
            return Some(Event::SetsFound(id));
        }
        requests.push(ToWorker::Snapshot(id));
        None
    }

    /// A snapshot was of no use, since the state has sets.
    const fn found_sets(&mut self) {
        self.has_sets = true;
        self.is_pending = true;
    }

    /// A checkpoint or a restored state takes the place of the requested snapshot.
    pub(super) const fn cancel(&mut self) {
        self.is_pending = false;
    }

    /// The snapshot with that id is complete. It may be one of the replica.
    fn saved(&mut self, id: SnapshotId) {
        self.failures = 0;
        self.ended(id);
    }

    fn ended(&mut self, id: SnapshotId) {
        if id == SnapshotId::Journal(self.number) {
            self.is_pending = false;
        }
    }

    /// The snapshot with that id has failed.
    fn failed(&mut self, id: SnapshotId) {
        self.failures = self.failures.saturating_add(1);
        self.ended(id);
    }
}
