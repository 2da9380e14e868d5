//! The answers of a worker, and how long they may take.

use std::time::Duration;

use concoord_protocol::message::{FromWorker, SnapshotId, StepProgress};

use super::Journal;
use super::progress::{Awaited, UnexpectedAnswer};
use crate::replica::Event;

impl Journal {
    /// Handles an answer of the worker. Returns an event for the replica if there is one.
    ///
    /// # Errors
    /// If the answer does not match the requests. Then the worker must be replaced.
    pub fn receive(
        &mut self,
        answer: FromWorker,
        now: Duration,
    ) -> Result<Option<Event>, UnexpectedAnswer> {
        match answer {
            FromWorker::Done { done, wake_at } => self.receive_done(done, wake_at, now),
            FromWorker::Restored(result) => {
                self.progress.answered(Awaited::Restored, now)?;
                if !self.progress.has_saved_state
                    || self.progress.awaited.contains(&Awaited::Restored)
                {
                    // The replica has requested another state since. Only that answer counts.
                    return Ok(None);
                }
                self.failed = result.is_err();
                Ok(std::mem::take(&mut self.is_restoring).then_some(Event::Restored(result)))
            }
            FromWorker::Checkpointed(id, result) => {
                self.progress.answered(Awaited::Checkpointed(id), now)?;
                if let Err(reason) = result {
                    tracing::error!("the checkpoint of the object's state failed: {reason}");
                }
                Ok(None)
            }
            FromWorker::CheckpointDue => Ok(Some(Event::CheckpointDue)),
            FromWorker::Snapshot(..) | FromWorker::Loaded(..) | FromWorker::NotLoaded(_) => {
                Err(UnexpectedAnswer)
            }
        }
    }

    fn receive_done(
        &mut self,
        done: Vec<StepProgress>,
        wake_at: Option<u64>,
        now: Duration,
    ) -> Result<Option<Event>, UnexpectedAnswer> {
        let mut new = Vec::with_capacity(done.len());
        for done in done {
            let Some(Awaited::Calls { first, last, read, .. }) = self.progress.awaited.front_mut()
            else {
                return Err(UnexpectedAnswer);
            };
            let number = done.number();
            if !(*first..=*last).contains(&number) {
                return Err(UnexpectedAnswer);
            }
            // A call may wake others. Their results come before its own, which is the last one.
            let is_last = done.is_last();
            if is_last {
                // Each call has the whole timeout.
                self.progress.since = Some(now);
                if number < *last {
                    *first = number + 1;
                } else {
                    if *read {
                        self.requests.remove_read(number);
                    }
                    self.progress.awaited.pop_front();
                }
                self.record.borrow_mut().end(number);
                // All suspects have run.
                self.suspects.take_if(|suspects| *suspects.end() <= number);
            }
            // Drop answers that an earlier worker has already given.
            if number > self.delivered && !self.requests.is_skipped(number) {
                self.progress.woken.push(done);
                if is_last {
                    self.delivered = number;
                    new.append(&mut self.progress.woken);
                }
            }
        }
        let is_news = !new.is_empty() || wake_at != self.wake_at;
        self.wake_at = wake_at;
        Ok(is_news.then_some(Event::Done(new, wake_at)))
    }

    /// The worker has read the store at that time. So it had not hung until then.
    pub fn restart_timeout(&mut self, read: Duration) {
        self.progress.since = self.progress.since.max(Some(read));
    }

    /// Returns how long the current request may still take; `None` if the worker is idle.
    pub fn time_left(&self, now: Duration) -> Option<Duration> {
        let timeout = match self.progress.awaited.front()? {
            Awaited::Restored | Awaited::Checkpointed(_) => self.load_timeout,
            Awaited::Calls { .. } => self.apply_timeout,
        };
        let taken = now.saturating_sub(self.progress.since?);
        Some(timeout.saturating_sub(taken))
    }

    /// Returns whether the worker has finished the calls before the request for that state, so that
    /// it must now be writing the state.
    pub fn is_saving(&self, id: SnapshotId) -> bool {
        match self.progress.awaited.front() {
            None => true,
            Some(Awaited::Calls { first, .. }) => {
                self.requests.last_call_before_state(id).is_none_or(|last| last < *first)
            }
            // These requests have their own timeout.
            Some(Awaited::Restored | Awaited::Checkpointed(_)) => false,
        }
    }
}
