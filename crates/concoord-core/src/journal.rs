//! The journal of a worker: the requests that bring a new worker to the same state.
//!
//! # The problem
//!
//! A worker runs the code of users, so it may crash or hang. The replica has already applied the
//! entries, and may have deleted them. So the objects must be rebuilt without its log.
//!
//! The journal stands between the two. It takes each [`WorkerAction`], says what to send to the
//! worker, and turns the answers into events. The server owns it, together with the process and its
//! pipes, and passes the time as the duration since any fixed moment.
//!
//! # The steps
//!
//! 1. The journal stores all requests since the worker's last complete checkpoint.
//! 2. When a worker crashes, a new one waits until the store has that checkpoint. It then runs the
//!    requests again.
//!
//! In version 1 the journal keeps a block of all objects instead, and gets a newer one when the
//! requests become too many (`version1`).
//!
//! # Invariants
//!
//! - Each worker runs the calls in the order of the log.
//! - The replica receives each answer once. The journal drops repeated answers.
//! - The journal skips a call or a checkpoint only if the replica says so, since both change results.
//!
//! # Failures
//!
//! - A unit hangs, or crashes the worker or the whole replica: its [mark](concoord_protocol::unit::Mark)
//!   names it. Once `crash_record` has barred it, new workers stop before its step, and the journal
//!   asks for a verdict ([`Event::VerdictNeeded`]). A read is simply refused.
//! - A step is slow, so it may time out elsewhere: its results wait for a verdict, too.
//! - Two workers crash at a checkpoint: the journal reports that, too ([`Event::CheckpointCrashed`]).
//! - Two workers crash while they write a snapshot or restore a state: that fails.
//!
//! # Files
//!
//! `sending` decides what the worker gets next, `answers` checks its results, `time_limits` how long
//! they take, `saved_states` takes what it writes to pipes, and `worker_ends` blames its end.

mod answers;
mod checkpoint_progress;
mod crash_record;
mod progress;
mod request_list;
mod saved_states;
mod sending;
#[cfg(test)]
mod tests;
mod time_limits;
mod version1;
mod worker_ends;

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use concoord_protocol::call::{Outcome, Refusal};
use concoord_protocol::error::ExternalError;
use concoord_protocol::message::{StepProgress, ToWorker};
use concoord_protocol::unit::{Place, SkippedUnit};

pub use self::checkpoint_progress::CheckpointProgress;
pub use self::crash_record::{CrashRecord, Evidence, EvidenceWriter};
use self::progress::Progress;
pub use self::progress::UnexpectedAnswer;
use self::request_list::RequestList;
pub use self::saved_states::SavedState;
pub use self::sending::NextMessage;
use self::version1::BlockSchedule;
use self::worker_ends::StateWork;
use crate::replica::{Event, WorkerAction};

/// The requests for one worker, and for the processes that replace it.
#[derive(Default)]
pub struct Journal {
    apply_timeout: Duration,
    load_timeout: Duration,
    saved_state: StartingState,
    checkpoints: CheckpointProgress,
    /// Whether any worker has received a request.
    is_used: bool,
    /// Earlier saved states. Another thread frees them, because this takes long.
    outdated: Vec<Bytes>,
    /// The requests since the saved state.
    requests: RequestList,
    /// The greatest number of a call whose answer the replica has received.
    delivered: u64,
    record: Rc<RefCell<CrashRecord>>,
    /// Whether the replica waits for [`Event::Restored`].
    is_restoring: bool,
    blocks: BlockSchedule,
    /// The last work on the state at which a worker has crashed.
    crashed_work: Option<StateWork>,
    /// The place of the object whose saving has hung there.
    hung_object: Option<Place>,
    /// The object that the last worker was saving when it ended.
    crashed_object: Option<concoord_protocol::call::ObjectName>,
    /// Whether a new worker would crash again. It is not started until the replica has decided what to
    /// do.
    failed: bool,
    /// When the next timer of the worker is due, according to its last answer.
    wake_at: Option<u64>,
    /// The number of the last export, and its result until that is taken.
    last_export: u64,
    exported: Option<Result<Bytes, ExternalError>>,
    progress: Progress,
}

/// The state that a new worker starts from.
#[derive(Default)]
enum StartingState {
    /// The one that it has when it has loaded its classes.
    #[default]
    Loaded,
    Block(Bytes),
    Store,
}

impl Journal {
    /// Starts without requests. A call may take `apply_timeout`; saving or restoring a state,
    /// `load_timeout`.
    #[must_use]
    pub fn new(apply_timeout: Duration, load_timeout: Duration) -> Self {
        Self { apply_timeout, load_timeout, ..Self::default() }
    }

    /// Sets the record of the replica. Call it before the first request.
    pub fn set_crash_record(&mut self, record: Rc<RefCell<CrashRecord>>) {
        self.record = record;
    }

    /// Starts the journal of a worker that has migrated this block, or its tables.
    pub fn start_from(&mut self, block: Option<Bytes>) {
        // Otherwise it opens the tables again: the old worker has changed those that were not migrated.
        self.progress.has_saved_state = block.is_some();
        self.saved_state = block.map_or(StartingState::Store, StartingState::Block);
        self.is_used = true;
    }

    /// Whether no worker has got a request.
    pub const fn is_unused(&self) -> bool {
        !self.is_used
    }

    /// Returns how far the checkpoints are.
    pub const fn checkpoints(&self) -> &CheckpointProgress {
        &self.checkpoints
    }

    /// Returns the unanswered reads.
    pub fn reads(&self) -> Vec<WorkerAction> {
        self.requests.reads().collect()
    }

    /// Whether [`Event::Restored`] will follow.
    pub const fn is_restoring(&self) -> bool {
        self.is_restoring
    }

    /// Adds a request of the replica. Returns an event for the replica if there is one at once.
    pub fn add(&mut self, action: WorkerAction) -> Option<Event> {
        match action {
            WorkerAction::Apply { index, time_ms, clock_ms, version, calls } => {
                self.requests.push(ToWorker::Apply { index, time_ms, clock_ms, version, calls });
                return self.blocks.request_if_due(version, &mut self.requests);
            }
            WorkerAction::Read { time_ms, version, calls } => {
                self.requests.push(ToWorker::Read { time_ms, version, calls });
            }
            WorkerAction::Snapshot(id) => self.requests.push(ToWorker::Snapshot(id)),
            WorkerAction::Checkpoint(id, version) => {
                self.blocks.cancel();
                self.requests.push(ToWorker::Checkpoint(id, version));
            }
            WorkerAction::Restore(state) => self.restore(StartingState::Block(state)),
            WorkerAction::Open(_) => self.restore(StartingState::Store),
            WorkerAction::SaveChanges(number, version) => {
                self.checkpoints.requested = number;
                self.requests.push(ToWorker::SaveChanges(number, version));
            }
            WorkerAction::Stored(number) => self.checkpoints.stored = number,
            WorkerAction::Skip(number) if self.requests.has_checkpoint(number) => {
                return self.skip_checkpoint(number);
            }
            WorkerAction::Skip(number) => return self.skip(number, None),
            WorkerAction::SkipUnit(number, unit) => return self.skip(number, Some(unit)),
            WorkerAction::Limit(limits) => self.record.borrow_mut().set_limits(limits),
            WorkerAction::Code(_) => unreachable!("each version of the code has its own journal"),
        }
        None
    }

    fn set_saved_state(&mut self, state: StartingState) {
        if let StartingState::Block(block) = std::mem::replace(&mut self.saved_state, state) {
            self.outdated.push(block);
        }
    }

    fn restore(&mut self, state: StartingState) {
        self.set_saved_state(state);
        self.checkpoints = CheckpointProgress::default();
        // The running worker restores the state, too, and then gets all requests that are left.
        self.requests.keep_reads();
        self.progress.has_saved_state = false;
        // It must not reveal a step that has no verdict.
        self.progress.is_invalid |= self.is_holding();
        self.is_restoring = true;
        self.blocks.cancel();

        // Earlier crashes say nothing about the new state.
        self.crashed_work = None;
        self.failed = false;
    }

    /// Skips a unit, or the whole step of version 1 or 2.
    fn skip(&mut self, number: u64, unit: Option<SkippedUnit>) -> Option<Event> {
        let Some((attempt, _)) = self.requests.attempt_at(number) else {
            tracing::error!("call {number} can't be skipped: the saved state already includes it");
            return None;
        };
        // The log of such a version may skip a step twice.
        if self.requests.is_skipped(number) {
            return None;
        }
        self.record.borrow_mut().bar(attempt);
        self.failed = false;
        self.progress.is_invalid |= self.requests.is_sent(number);
        let whole = SkippedUnit { place: Place::Own, blocks: Vec::new() };
        self.requests.skip(number, unit.unwrap_or(whole));
        let ended = StepProgress::Ended(number, Outcome::Refused(Refusal::ObjectCrashed));
        let has_ended = self.requests.is_skipped(number) && number > self.delivered;
        has_ended.then(|| Event::Done(vec![ended], self.wake_at))
    }

    /// Returns earlier saved states, to be freed by another thread.
    pub fn take_outdated(&mut self) -> Vec<Bytes> {
        std::mem::take(&mut self.outdated)
    }

    /// Whether the worker must be replaced, because it has run a call that must be skipped.
    pub fn is_invalid(&self) -> bool {
        self.progress.is_invalid
    }

    /// Whether a new worker must not be started until the replica has decided what to do.
    pub fn has_failed(&self) -> bool {
        self.failed
    }
}
