//! What follows from the end of a worker: which call or state is the cause, and when to give up.

use concoord_protocol::message::{SnapshotId, ToWorker};
use concoord_protocol::unit::{Mark, Place, SkippedUnit, UnitKind};
use concoord_protocol::version::Version;

use super::Journal;
use super::crash_record::WorkerEnd;
use super::progress::Awaited;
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
    /// Handles the end of the worker, whose last mark was [observed](Journal::observe). Returns an event
    /// for the replica if there is one. The next worker starts from the saved state.
    pub fn worker_ended(&mut self) -> Option<Event> {
        let event = match self.progress.mark.clone() {
            _ if self.progress.is_invalid || self.failed => None,
            // The next steps have run on a state that a verdict may still change.
            _ if self.is_holding() => None,
            Some(mark) if mark.unit.kind == UnitKind::Saving => self.ended_in_checkpoint(&mark),
            Some(mark) => self.ended_in_unit(&mark),
            None => self.state_work().and_then(|work| self.ended_in_work(work)),
        };
        self.progress = Default::default();
        self.requests.rewind();
        event
    }

    fn ended_in_unit(&mut self, mark: &Mark) -> Option<Event> {
        let is_settled =
            mark.attempt.is_some_and(|attempt| self.record.borrow().is_settled(attempt.step));
        // The step is gone if a state was restored since.
        let has_verdicts =
            mark.attempt.is_none() || self.requests.attempt_at(mark.number)?.1 >= Version::V3;
        // Otherwise the replica may have to discard its state, so one timeout is not enough.
        let is_proof = self.has_timed_out() && has_verdicts && !is_settled;
        let ending = if is_proof { WorkerEnd::Timeout } else { WorkerEnd::Crash };
        let was_slow = self.progress.age > self.short_limit();
        self.failed = self.record.borrow_mut().count_end(mark, ending, was_slow) && is_settled;
        self.failed.then_some(Event::WorkerStuck)
    }

    fn ended_in_checkpoint(&mut self, mark: &Mark) -> Option<Event> {
        let work = StateWork::Checkpoint(mark.number);
        let request = self.requests.sent_state_request(SnapshotId::Core(mark.number))?;
        let can_skip_object = matches!(request, ToWorker::SaveChanges(_, it) if *it >= Version::V3);
        self.crashed_object = (mark.place != Place::Own).then(|| mark.unit.object.clone());
        if can_skip_object && mark.place != Place::Own && self.has_timed_out() {
            self.hung_object = Some(mark.place);
            return self.blame_work(work);
        }
        self.ended_in_work(work)
    }

    fn ended_in_work(&mut self, work: StateWork) -> Option<Event> {
        self.hung_object = None;
        let is_repeated = self.crashed_work.replace(work) == Some(work);
        if is_repeated { self.blame_work(work) } else { None }
    }

    /// Returns what the worker does with its state, if it runs no unit.
    fn state_work(&self) -> Option<StateWork> {
        // A forked process may hang at one, and keep the worker from beginning the next.
        let forked = self.requests.sent_checkpoints().find(|it| !self.checkpoints.is_reported(*it));
        match self.progress.awaited.iter().find(|it| !matches!(it, Awaited::Calls { .. })) {
            Some(Awaited::Restored) => Some(StateWork::Restore),
            Some(&Awaited::Checkpointed(id)) => Some(match self.checkpoint_of(id) {
                Some(number) => StateWork::Checkpoint(number.min(forked.unwrap_or(number))),
                None => StateWork::Reload(id),
            }),
            Some(Awaited::Calls { .. }) | None => forked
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

    /// Gives up a checkpoint at which workers crash. The objects stay in memory, and the log stays.
    pub(super) fn skip_checkpoint(&mut self, number: u64) -> Option<Event> {
        self.failed = false;
        // If a skipped call has let a new worker start, that one may have received this checkpoint.
        self.progress.is_invalid |= self.checkpoint_of(SnapshotId::Core(number)).is_some();
        if let Some(place) = self.hung_object.take() {
            // The checkpoint fails all the same. But the worker learns what to leave out of later ones.
            self.requests.skip(number, SkippedUnit { place, blocks: Vec::new() });
            return None;
        }
        self.requests.remove_state(SnapshotId::Core(number));
        let object = self.crashed_object.take().map(|it| format!(", at {it}")).unwrap_or_default();
        let failed = SavedChanges::Failed(
            format!("the worker crashes when it saves its objects{object}").into(),
        );
        (!self.checkpoints.is_reported(number)).then(|| self.checkpoints.report(number, failed))
    }
}
