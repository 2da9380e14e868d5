//! The answers of a worker.

use concoord_protocol::message::{FromWorker, SnapshotId, StepProgress};
use concoord_protocol::version::Version;

use super::Journal;
use super::progress::{Awaited, UnexpectedAnswer};
use crate::peer::StepReport;
use crate::replica::Event;

impl Journal {
    /// Handles an answer of the worker. Returns an event for the replica if there is one.
    ///
    /// # Errors
    /// If the answer does not match the requests. Then the worker must be replaced.
    pub fn receive(&mut self, answer: FromWorker) -> Result<Option<Event>, UnexpectedAnswer> {
        if self.progress.is_invalid {
            return Ok(None);
        }
        match answer {
            FromWorker::Done { done, wake_at } => self.receive_done(done, wake_at),
            FromWorker::Restored(result) => {
                self.progress.answered(Awaited::Restored)?;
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
                self.progress.answered(Awaited::Checkpointed(id))?;
                if let Err(reason) = result {
                    tracing::error!("the checkpoint of the object's state failed: {reason}");
                }
                Ok(None)
            }
            FromWorker::CheckpointDue => Ok(Some(Event::CheckpointDue)),
            FromWorker::Slow(number) => Ok(self.hold(number)),
            FromWorker::Report(report) => Ok(Some(Event::WorkerReport(report))),
            FromWorker::Snapshot(..) | FromWorker::Loaded(..) | FromWorker::NotLoaded(_) => {
                Err(UnexpectedAnswer)
            }
        }
    }

    /// Holds back the answers from a slow step on, if the others may still skip that.
    fn hold(&mut self, number: u64) -> Option<Event> {
        let (attempt, version) = self.requests.attempt_at(number)?;
        if version < Version::V3 || number <= self.delivered || self.requests.is_skipped(number) {
            return None;
        }
        self.progress.held = Some(attempt.step);
        let report = StepReport { attempt, culprit: None };
        self.is_holding().then_some(Event::VerdictNeeded(number, report))
    }

    fn receive_done(
        &mut self,
        done: Vec<StepProgress>,
        wake_at: Option<u64>,
    ) -> Result<Option<Event>, UnexpectedAnswer> {
        let (mut new, mut answered) = (Vec::with_capacity(done.len()), None);
        for done in done {
            let Some(Awaited::Calls { first, last, read }) = self.progress.awaited.front_mut()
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
                answered = Some(number);
                if number < *last {
                    *first = number + 1;
                } else {
                    if *read {
                        self.requests.remove_read(number);
                    }
                    self.progress.awaited.pop_front();
                }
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
        if let Some(number) = answered {
            self.progress.has_answered = true;
            self.record.borrow_mut().answered(number);
        }
        let is_news = !new.is_empty() || wake_at != self.wake_at;
        self.wake_at = wake_at;
        Ok(is_news.then_some(Event::Done(new, wake_at)))
    }

    /// Returns whether the worker has finished the calls before the request for that state, so that
    /// it must now be writing the state.
    pub fn is_saving(&self, id: SnapshotId) -> bool {
        match self.progress.awaited.front() {
            _ if self.is_holding() => false,
            None => true,
            Some(Awaited::Calls { first, .. }) => {
                self.requests.last_call_before_state(id).is_none_or(|last| last < *first)
            }
            // These requests have their own timeout.
            Some(Awaited::Restored | Awaited::Checkpointed(_)) => false,
        }
    }
}
