//! When the journal of version 1 requests a newer block of all objects.

use concoord_core::replica::Event;
use concoord_protocol::message::{SnapshotId, ToWorker};

use super::requests::Requests;

#[derive(Default)]
pub(super) struct BlockSchedule {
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

impl BlockSchedule {
    /// Requests a newer state if too many calls would have to run again. If the state has sets, the
    /// core requests it, because the log must name the index of a checkpoint.
    pub(super) fn request_if_due(&mut self, requests: &mut Requests) -> Option<Event> {
        if self.is_pending || !requests.exceed_limit(2_usize.saturating_pow(self.failures)) {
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
    pub(super) const fn found_sets(&mut self) {
        (self.has_sets, self.is_pending) = (true, true);
    }

    /// A checkpoint or a restored state takes the place of the requested snapshot.
    pub(super) const fn cancel(&mut self) {
        self.is_pending = false;
    }

    /// The snapshot with that id is complete. It may be one of the core.
    pub(super) fn saved(&mut self, id: SnapshotId) {
        self.failures = 0;
        self.is_pending &= id != SnapshotId::Journal(self.number);
    }

    /// The snapshot with that id has failed.
    pub(super) fn failed(&mut self, id: SnapshotId) {
        self.failures = self.failures.saturating_add(1);
        self.is_pending &= id != SnapshotId::Journal(self.number);
    }
}
