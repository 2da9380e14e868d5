//! How far the checkpoints of a worker are on their way to the store.

use concoord_core::replica::{Event, SavedChanges};
use concoord_protocol::error::ExternalError;

/// The last checkpoint at each stage, by its number.
#[derive(Clone, Default)]
pub(crate) struct CheckpointProgress {
    pub(crate) requested: u64,
    /// The last one whose result the core has.
    reported: u64,
    complete: u64,
    pub(crate) stored: u64,
    /// The last one and the reason, if that has failed.
    pub(crate) failure: Option<(u64, ExternalError)>,
}

impl CheckpointProgress {
    /// Whether the core has the result of that checkpoint from an earlier worker.
    pub(super) const fn is_reported(&self, number: u64) -> bool {
        number <= self.reported
    }

    /// Whether only a further checkpoint can bring the changes up to that one into the store.
    pub(crate) const fn needs_another(&self, number: u64) -> bool {
        self.reported == self.requested && self.complete < number
    }

    /// Records the result of a checkpoint. Returns the event for the core.
    pub(super) fn report(&mut self, number: u64, saved: SavedChanges) -> Event {
        self.reported = number;
        self.failure = match &saved {
            SavedChanges::Complete(..) => {
                self.complete = number;
                None
            }
            SavedChanges::Incomplete => None,
            SavedChanges::Failed(reason) => Some((number, reason.clone())),
        };
        Event::Changes(number, saved)
    }

    /// Whether the store lacks the last complete checkpoint.
    pub(super) const fn is_unstored(&self) -> bool {
        self.stored < self.complete
    }
}
