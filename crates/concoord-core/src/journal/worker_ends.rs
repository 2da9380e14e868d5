//! What follows from the end of a worker: which call or state is the cause, and when to give up.

use concoord_protocol::message::SnapshotId;

use super::Journal;
use super::progress::{Awaited, Progress};
use crate::replica::{Event, SavedChanges};

/// Work on the whole state, at which a worker may crash.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum StateWork {
    Restore,
    Checkpoint(u64),
    /// A checkpoint of version 1.
    Reload(SnapshotId),
    Snapshot(SnapshotId),
}

impl Journal {
    /// Handles the end of the worker, whether it crashed or was killed. Returns an event for the
    /// replica if there is one. The next worker starts from the saved state.
    pub fn worker_ended(&mut self) -> Option<Event> {
        let work = self.state_work();
        let progress = std::mem::take(&mut self.progress);
        self.requests.rewind();
        self.record.borrow_mut().worker_ended();
        if progress.is_invalid || self.failed {
            return None;
        }
        if let Some(&Awaited::Calls { first, last, alone, .. }) = progress.awaited.front() {
            // `None` if the journal no longer has the call, because a state was restored since.
            let suspect = self.requests.first_call(&(first..=last))?;
            if alone && self.last_strike == Some(suspect) {
                let event = self.blame(suspect);
                self.failed = matches!(event, Some(Event::CallCrashed(_)));
                return event;
            }
            self.last_strike = Some(suspect);
            self.add_suspects(suspect, &progress);
            return None;
        }
        let work = work?;
        let is_repeated = self.crashed_work.replace(work) == Some(work);
        // A later call may be the cause, since the worker collects its answers. Suspects are sent only
        // after all earlier answers, so the next crash shows which it is.
        let later_call = progress.awaited.iter().find_map(|awaited| {
            let &Awaited::Calls { first, last, .. } = awaited else { return None };
            self.requests.first_call(&(first..=last))
        });
        if let Some(suspect) = later_call {
            self.add_suspects(suspect, &progress);
            return None;
        }
        if is_repeated { self.blame_work(work) } else { None }
    }

    /// Returns what the worker does with its state, unless it owes the result of an earlier call.
    fn state_work(&self) -> Option<StateWork> {
        // A forked process may hang at one, and keep the worker from beginning the next.
        let forked = self.requests.sent_checkpoints().find(|it| !self.checkpoints.is_reported(*it));
        match self.progress.awaited.front() {
            Some(Awaited::Calls { .. }) => None,
            Some(Awaited::Restored) => Some(StateWork::Restore),
            Some(&Awaited::Checkpointed(id)) => Some(match self.checkpoint_of(id) {
                Some(number) => StateWork::Checkpoint(number.min(forked.unwrap_or(number))),
                None => StateWork::Reload(id),
            }),
            None => forked
                .map(StateWork::Checkpoint)
                .or_else(|| self.requests.unfinished_snapshot().map(StateWork::Snapshot)),
        }
    }

    /// Handles work that is known to crash workers.
    fn blame_work(&mut self, work: StateWork) -> Option<Event> {
        let reason = match work {
            StateWork::Snapshot(id) => {
                return self
                    .end_state(id, Err("the worker crashes when it saves its state".into()));
            }
            // Without it, sets would iterate differently from those of replicas that complete it.
            StateWork::Checkpoint(number) => {
                self.failed = true;
                return Some(Event::CheckpointCrashed(number));
            }
            StateWork::Restore if !self.is_restoring => return None,
            StateWork::Restore => "the worker crashes when it restores the state",
            StateWork::Reload(_) => "the worker crashes at a checkpoint of its state",
        };
        self.is_restoring = false;
        self.failed = true;
        Some(Event::Restored(Err(reason.into())))
    }

    /// Adds the unanswered calls of a crashed worker to the suspects. `first` is the first of them.
    ///
    /// Earlier suspects remain: this crash may have had another cause than the one before.
    fn add_suspects(&mut self, first: u64, progress: &Progress) {
        let mut last = first;
        for awaited in &progress.awaited {
            if let Awaited::Calls { last: of_request, .. } = awaited {
                last = *of_request;
            }
        }
        self.suspects = Some(match &self.suspects {
            None => first..=last,
            Some(before) => first.min(*before.start())..=last.max(*before.end()),
        });
    }

    /// Handles a call that is known to crash workers.
    pub(super) fn blame(&mut self, number: u64) -> Option<Event> {
        if self.requests.is_read(number)? {
            // A read does not change the state, so this replica can refuse it alone.
            self.requests.skip(number);
            return Some(self.crash_event(number));
        }
        // All replicas must skip the call, so the replica has to decide it.
        Some(Event::CallCrashed(number))
    }

    /// Gives up a checkpoint at which workers crash. The objects stay in memory, and the log stays.
    pub(super) fn skip_checkpoint(&mut self, number: u64) -> Option<Event> {
        self.failed = false;
        // If a skipped call has let a new worker start, that one may have received this checkpoint.
        self.progress.is_invalid |= self.checkpoint_of(SnapshotId::Core(number)).is_some();
        self.requests.remove_state(SnapshotId::Core(number));
        let failed = SavedChanges::Failed("the worker crashes when it saves its objects".into());
        (!self.checkpoints.is_reported(number)).then(|| self.checkpoints.report(number, failed))
    }
}
