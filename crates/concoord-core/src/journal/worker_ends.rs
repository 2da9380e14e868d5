//! What follows from the end of a worker: which call or state is the cause, and when to give up.

use concoord_protocol::message::SnapshotId;

use super::Journal;
use super::progress::{Awaited, Progress};
use crate::replica::{Event, SavedChanges};

/// Number of successive crashes while saving or restoring a state, after which this has failed.
const CRASHES_MAX: u32 = 2;

impl Journal {
    /// Handles the end of the worker, whether it crashed or was killed. Returns an event for the
    /// core if there is one. The next worker starts from the saved state.
    pub fn worker_ended(&mut self) -> Option<Event> {
        let progress = std::mem::take(&mut self.progress);
        let unfinished_snapshot = self.requests.unfinished_snapshot();
        // A forked process may hang at one, and keep the worker from beginning the next.
        let forked = self.requests.sent_checkpoints().find(|it| !self.checkpoints.is_reported(*it));
        let checkpoint = match progress.awaited.front() {
            Some(Awaited::Checkpointed(id)) => {
                self.checkpoint_of(*id).map(|it| it.min(forked.unwrap_or(it)))
            }
            Some(Awaited::Restored | Awaited::Calls { .. }) => None,
            None => forked,
        };
        self.requests.rewind();
        self.record.borrow_mut().worker_ended();
        if progress.is_invalid || self.failed {
            return None;
        }
        let awaited = progress.awaited.front().copied();
        if let Some(Awaited::Calls { first, last, alone, .. }) = awaited {
            // `None` if the journal no longer has the call, because a state was restored since.
            let suspect = self.requests.first_call(&(first..=last))?;
            if alone && self.last_strike == Some(suspect) {
                let event = self.blame(suspect);
                self.failed = matches!(event, Some(Event::CallCrashed(_)));
                return event;
            }
            self.add_suspects(suspect, &progress);
            return None;
        }
        if awaited.is_none() && unfinished_snapshot.is_none() && checkpoint.is_none() {
            return None;
        }
        self.crashes += 1;
        if self.crashes < CRASHES_MAX {
            return None;
        }
        if let Some(number) = checkpoint {
            return self.give_up_checkpoint(number);
        }
        let reason = match awaited {
            Some(Awaited::Restored) if !self.is_restoring => return None,
            Some(Awaited::Restored) => "the worker crashes when it restores the state",
            // Without the checkpoint, sets would iterate differently from those of other replicas.
            Some(_) => "the worker crashes at a checkpoint of its state",
            None => {
                self.crashes = 0;
                let reason = "the worker crashes when it saves its state".into();
                return self.end_state(unfinished_snapshot?, Err(reason));
            }
        };
        self.is_restoring = false;
        self.failed = true;
        Some(Event::Restored(Err(reason.into())))
    }

    /// Adds the unanswered calls of a crashed worker to the suspects. `first` is the first of them.
    ///
    /// Earlier suspects remain: this crash may have had another cause than the one before.
    fn add_suspects(&mut self, first: u64, progress: &Progress) {
        self.last_strike = Some(first);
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
    fn give_up_checkpoint(&mut self, number: u64) -> Option<Event> {
        self.crashes = 0;
        self.requests.remove_state(SnapshotId::Core(number));
        let failed = SavedChanges::Failed("the worker crashes when it saves its objects".into());
        (!self.checkpoints.is_reported(number)).then(|| self.checkpoints.report(number, failed))
    }
}
