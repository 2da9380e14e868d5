//! How far the checkpoints of a worker are on their way to the store.

use std::collections::BTreeSet;

use concoord_protocol::error::ExternalError;

use crate::replica::{Event, SavedChanges};

/// The last checkpoint at each stage, by its number.
#[derive(Clone, Default)]
pub struct CheckpointProgress {
    /// The last checkpoint that the replica has requested.
    pub requested: u64,
    /// The unreported checkpoints whose changes the replica needs even if they fail.
    pub(super) compared: BTreeSet<u64>,
    /// The last checkpoint whose result the replica has.
    reported: u64,
    /// The last checkpoint that the worker has completed.
    complete: u64,
    /// The last checkpoint that the store has.
    pub stored: u64,
    /// The number of the last reported checkpoint and the reason, if that checkpoint has failed.
    pub failure: Option<(u64, ExternalError)>,
}

impl CheckpointProgress {
    /// Whether the replica has the result of that checkpoint from an earlier worker.
    pub(super) const fn is_reported(&self, number: u64) -> bool {
        number <= self.reported
    }

    /// Whether only a further checkpoint can bring the changes up to that one into the store.
    pub const fn needs_another(&self, number: u64) -> bool {
        self.reported == self.requested && self.complete < number
    }

    /// Records the result of a checkpoint. Returns the event for the replica.
    pub(super) fn report(&mut self, number: u64, saved: SavedChanges) -> Event {
        self.reported = number;
        self.compared.retain(|compared| *compared > number);
        self.failure = match &saved {
            SavedChanges::Complete(..) => {
                self.complete = number;
                None
            }
            SavedChanges::Incomplete => None,
            SavedChanges::Failed(reason) | SavedChanges::Partial(reason, _) => {
                Some((number, reason.clone()))
            }
        };
        Event::Changes(number, saved)
    }

    /// Whether the store lacks the last complete checkpoint.
    pub const fn is_unstored(&self) -> bool {
        self.stored < self.complete
    }
}
