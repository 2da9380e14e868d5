//! What the current process of a worker has received, and which answers it owes.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use concoord_protocol::message::{SnapshotId, StepProgress, ToWorker};
use concoord_protocol::unit::{Attempt, Mark};
use concoord_store::NamedChanges;

/// A frame has at most this many bytes of a patch.
const PATCH_PIECE_BYTES: usize = 1 << 20;

/// What the current worker has received and answered, besides the position in the requests.
#[derive(Default)]
pub(super) struct Progress {
    /// Whether the worker has received the saved state.
    pub(super) has_saved_state: bool,
    /// The answers that the worker still owes, in order.
    pub(super) awaited: VecDeque<Awaited>,
    /// Calls that were woken by a call whose own result is still missing. They are passed to the
    /// core together with it. Otherwise, if the worker crashed before, the next one would wake them
    /// a second time.
    pub(super) woken: Vec<StepProgress>,
    /// The last mark that was observed.
    pub(super) mark: Option<Mark>,
    /// How long the unit of that mark has run, without loading objects.
    pub(super) age: Duration,
    /// How long it has waited for those.
    pub(super) loading_time: Duration,
    /// Whether the worker has repeated a step with another result.
    pub(super) has_changed_answer: bool,
    /// Whether the worker has answered a request since that observation.
    pub(super) has_answered: bool,
    /// The last slow step that needed a verdict.
    pub(super) held: Option<u64>,
    /// The last quarantined attempt that was reported.
    pub(super) reported: Option<Attempt>,
    /// The last checkpoint that the worker knows to be stored.
    pub(super) stored: u64,
    /// The last checkpoint whose result the replica has from this worker.
    pub(super) own_checkpoint: u64,
    /// The frames of a patch that the worker must get before any further request.
    pub(super) patch: VecDeque<ToWorker>,
    /// The checkpoint after which the worker has the changes of the last partial one.
    pub(super) partial_at: Option<u64>,
    /// Changes of checkpoints that this worker has completed, and an earlier one could not.
    pub(super) carried: NamedChanges,
    /// Whether the worker has run a call that must be skipped, so that its state is wrong.
    pub(super) is_invalid: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Awaited {
    Restored,
    Checkpointed(SnapshotId),
    Patched,
    Calls { first: u64, last: u64, is_read: bool },
}

/// The worker sent an answer that does not match its requests.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("it sent an unexpected answer")]
pub struct UnexpectedAnswer;

impl Progress {
    pub(super) fn add_patch(&mut self, changes: &NamedChanges) {
        let encoded = Bytes::from(changes.encode());
        let pieces = encoded.chunks(PATCH_PIECE_BYTES).map(|piece| encoded.slice_ref(piece));
        self.patch.extend(pieces.chain([Bytes::new()]).map(ToWorker::Patch));
    }

    /// The worker has answered the first request, which must be this one.
    pub(super) fn answered(&mut self, awaited: Awaited) -> Result<(), UnexpectedAnswer> {
        self.has_answered = true;
        if self.awaited.front() != Some(&awaited) {
            return Err(UnexpectedAnswer);
        }
        self.awaited.pop_front();
        Ok(())
    }
}
