//! What the current process of a worker has received, and which answers it owes.

use std::collections::VecDeque;
use std::time::Duration;

use concoord_protocol::message::{SnapshotId, StepProgress};
use concoord_store::NamedChanges;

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
    /// When the worker began to work on the first of `awaited`.
    pub(super) since: Option<Duration>,
    /// The last checkpoint that the worker knows to be stored.
    pub(super) stored: u64,
    /// Changes of checkpoints that this worker has completed, and an earlier one could not.
    pub(super) carried: NamedChanges,
    /// Whether the worker has run a call that must be skipped, so that its state is wrong.
    pub(super) is_invalid: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Awaited {
    Restored,
    Checkpointed(SnapshotId),
    /// `alone` means that the worker has no other request, to find out which call crashes it.
    Calls {
        first: u64,
        last: u64,
        read: bool,
        alone: bool,
    },
}

/// The worker sent an answer that does not match its requests.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("it sent an unexpected answer")]
pub struct UnexpectedAnswer;

impl Progress {
    /// Remembers that the worker owes an answer. Its time starts now if it has nothing else to do.
    pub(super) fn expect(&mut self, awaited: Awaited, now: Duration) {
        if self.awaited.is_empty() {
            self.since = Some(now);
        }
        self.awaited.push_back(awaited);
    }

    /// The worker has answered the first request, which must be this one. The time of the next one
    /// starts now.
    pub(super) fn answered(
        &mut self,
        awaited: Awaited,
        now: Duration,
    ) -> Result<(), UnexpectedAnswer> {
        if self.awaited.front() != Some(&awaited) {
            return Err(UnexpectedAnswer);
        }
        self.awaited.pop_front();
        self.since = Some(now);
        Ok(())
    }
}
