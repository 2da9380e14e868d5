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
//! 3. If checkpoints have been partial since, it gets the changes of the last one (`last_partial`).
//!
//! A log of version 1 begins with a dump of all objects. The journal keeps that dump and all later requests,
//! until the checkpoint that raises the version.
//!
//! # Invariants
//!
//! - Each worker runs the calls in the order of the log.
//! - The replica receives each answer once. The journal only compares a repeated one with the first
//!   (`first_answers`).
//! - The journal skips a call or a checkpoint only if the replica says so, since both change results.
//!
//! # Failures
//!
//! A unit gets `--apply-timeout`, which includes its guard and its constructor, but no waits for the
//! disk. The constants below change that for some units. Which objects a unit must load depends on the
//! cache of its worker. So loading has a limit of its own, and does not count towards the other one.
//!
//! - A unit hangs, or crashes the worker or the whole replica: the worker's last [mark](Mark) names it.
//!   Once `crash_record` has quarantined it, new workers stop before its step, and the journal asks for a
//!   verdict ([`Event::VerdictNeeded`]). A read is simply refused.
//! - A step is slow, so it may time out elsewhere: its results wait for a verdict, too.
//! - Two workers crash at a checkpoint: the journal reports that, too ([`Event::CheckpointCrashed`]).
//! - Two workers crash while they write a snapshot or restore a state: that fails.

mod checkpoint_progress;
mod crash_record;
mod first_answers;
mod last_partial;
mod progress;
mod request_list;
#[cfg(test)]
mod tests;

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use concoord_protocol::call::{CallId, Outcome, Refusal};
use concoord_protocol::error::ExternalError;
use concoord_protocol::message::{
    ExportPage, FromWorker, MethodCall, SnapshotId, StepProgress, ToWorker, write_frame,
};
use concoord_protocol::unit::{Attempt, Culprit, Mark, Place, SkippedUnit, UnitKind};
use concoord_protocol::version::Version;
use concoord_store::NamedChanges;

pub use self::checkpoint_progress::CheckpointProgress;
use self::crash_record::{Cause, WorkId, WorkerEnd};
pub use self::crash_record::{CrashRecord, Evidence, EvidenceWriter};
pub use self::last_partial::{LastPartial, PartialChanges, PartialWriter};
pub use self::progress::UnexpectedAnswer;
use self::progress::{Awaited, Progress};
use self::request_list::{LoggedStep, RequestList, state_id};
use crate::peer::StepReport;
use crate::reconcile::PartialCheckpoint;
use crate::replica::{Event, NamedStep, SavedChanges, WorkerAction};

/// The time limit of a method that has had a timeout before.
const SHORT_LIMIT: Duration = Duration::from_secs(2);

/// The short time limit of a method is raised to this many times the method's longest successful run,
/// up to the usual limit.
const LONGEST_RUN_FACTOR: u32 = 4;

/// A step that takes longer than the short limit divided by this factor waits for a verdict. So the
/// speeds of replicas may differ by this factor.
const SPEED_FACTOR: u32 = 10;

/// The limit of a step that can't be skipped any more, as a multiple of the usual limit.
const FINAL_STEP_FACTOR: u32 = 4;

/// How long a unit may load objects, as a multiple of its usual limit. The limit for saving caps this.
const LOADING_FACTOR: u32 = 4;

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
    last_partial: Rc<RefCell<LastPartial>>,
    /// Whether the replica waits for [`Event::Restored`].
    is_restoring: bool,
    /// The last work on the state at which a worker has crashed.
    crashed_work: Option<StateWork>,
    /// The place of the object whose saving has hung in `crashed_work`.
    hung_object: Option<Place>,
    /// The object that the last worker was saving when it ended.
    crashed_object: Option<concoord_protocol::call::ObjectName>,
    /// Whether a new worker would crash again. It is not started until the replica has decided what to
    /// do.
    failed: bool,
    /// When the next timer of the worker is due, according to its last answer.
    wake_at: Option<u64>,
    /// The first step that this worker has repeated with another result, until the server takes it.
    changed_step: Option<NamedStep>,
    /// The number of the last export.
    last_export: u64,
    /// The result of that export, until the server takes it.
    exported: Option<Result<Bytes, ExternalError>>,
    progress: Progress,
}

/// The state that a new worker starts from.
#[derive(Default)]
enum StartingState {
    /// The state of a worker that has only loaded its classes.
    #[default]
    Loaded,
    Dump(Bytes),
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

    /// Sets the last partial checkpoint of the replica. Call it before the first request.
    pub fn set_last_partial(&mut self, last_partial: Rc<RefCell<LastPartial>>) {
        self.last_partial = last_partial;
    }

    /// Starts the journal of a worker that has migrated this dump, or its tables.
    pub fn start_from(&mut self, dump: Option<Bytes>) {
        // Without a dump, the worker opens the tables again: the old worker has changed those that
        // were not migrated.
        self.progress.has_saved_state = dump.is_some();
        self.saved_state = dump.map_or(StartingState::Store, StartingState::Dump);
        self.is_used = true;
    }

    /// Replaces the requests by the steps and the reads of a journal with other code, whose worker has
    /// run none of them. Call it before the first request is sent. Each read keeps its place, since it
    /// must see the steps before it. The checkpoints between these steps are left out: they belong to
    /// states with the other code.
    pub fn repeat_steps_of(&mut self, other: &Self) {
        self.requests = other.requests.steps_and_reads();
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
            WorkerAction::Apply { index, time_ms, rewound_ms, salt, clock_ms, version, calls } => {
                self.requests.push(ToWorker::Apply {
                    index,
                    time_ms,
                    rewound_ms,
                    salt,
                    clock_ms,
                    version,
                    calls,
                });
            }
            WorkerAction::Read { time_ms, rewound_ms, version, calls } => {
                self.requests.push(ToWorker::Read { time_ms, rewound_ms, version, calls });
            }
            WorkerAction::Checkpoint(id, version) => {
                self.requests.push(ToWorker::Checkpoint(id, version));
            }
            WorkerAction::Restore(state) => self.restore(StartingState::Dump(state)),
            WorkerAction::Open(_) => self.restore(StartingState::Store),
            WorkerAction::SaveChanges(number, version) => {
                self.checkpoints.requested = number;
                self.requests.push(ToWorker::SaveChanges(number, version));
            }
            WorkerAction::Stored(number) => {
                self.checkpoints.stored = number;
                if !self.checkpoints.is_unstored() {
                    self.last_partial.borrow_mut().handle_stored();
                }
            }
            WorkerAction::Compared(number) => {
                self.checkpoints.compared.insert(number);
            }
            WorkerAction::Patch(changes) => self.patch(changes),
            WorkerAction::Skip(number) if self.requests.has_checkpoint(number) => {
                return self.skip_checkpoint(number);
            }
            WorkerAction::Skip(number) => return self.skip(number, None),
            WorkerAction::SkipUnit(number, unit) => return self.skip(number, Some(unit)),
            WorkerAction::Abstain(attempt, culprit) => return Some(self.abstain(attempt, culprit)),
            WorkerAction::Limit(limits) => self.record.borrow_mut().set_limits(limits),
            WorkerAction::Code(_) => unreachable!("each version of the code has its own journal"),
        }
        None
    }

    /// A patch fits only the worker that has written the last checkpoint. Any other may have other objects.
    fn patch(&mut self, changes: NamedChanges) {
        if self.progress.own_checkpoint != self.checkpoints.requested {
            tracing::warn!("the worker has ended before it got the leader's objects");
            return;
        }
        self.progress.add_patch(&changes);
        if self.progress.partial_at == Some(self.progress.own_checkpoint) {
            self.last_partial.borrow_mut().patch(changes);
        }
    }

    fn set_saved_state(&mut self, state: StartingState) {
        if let StartingState::Dump(dump) = std::mem::replace(&mut self.saved_state, state) {
            self.outdated.push(dump);
        }
    }

    fn restore(&mut self, state: StartingState) {
        self.set_saved_state(state);
        self.checkpoints = CheckpointProgress::default();
        // The running worker restores the state, too, and then gets all requests that are left.
        self.requests.keep_reads();
        self.progress.has_saved_state = false;
        // Replace a worker whose answers are held back: they belong to a step without a verdict. Nor can
        // one continue that has a part of a patch.
        if self.is_holding() || !self.progress.patch.is_empty() {
            self.progress.is_invalid = true;
        }
        self.is_restoring = true;

        // Earlier crashes say nothing about the new state.
        self.crashed_work = None;
        self.failed = false;
    }

    /// Skips a unit, or the whole step of version 1 or 2.
    fn skip(&mut self, number: u64, unit: Option<SkippedUnit>) -> Option<Event> {
        let Some(LoggedStep { attempt, .. }) = self.requests.step(number) else {
            tracing::error!("call {number} can't be skipped: the saved state already includes it");
            return None;
        };
        // The log of version 1 or 2 may skip a step twice.
        if self.requests.is_skipped(number) {
            return None;
        }
        self.record.borrow_mut().quarantine(attempt);
        self.failed = false;
        if self.requests.is_sent(number) {
            self.progress.is_invalid = true;
        }
        let whole = SkippedUnit { place: Place::Own, blocks: Vec::new() };
        self.requests.skip(number, unit.unwrap_or(whole));

        // A step ends if its own call is skipped. The replica learns that only once.
        if !self.requests.is_skipped(number) || number <= self.delivered {
            return None;
        }
        let ended = StepProgress::Ended(number, Outcome::Refused(Refusal::ObjectCrashed));
        Some(Event::Done(vec![ended], self.wake_at))
    }

    /// Quarantines an attempt that has not failed here, unless the replica may have externalized its step.
    fn abstain(&mut self, attempt: Attempt, culprit: Culprit) -> Event {
        let number = self.requests.number_of(attempt.step);
        let is_delivered = match number {
            Some(number) => number <= self.delivered,
            None => attempt.step <= self.requests.last_step(),
        };
        // An earlier process of this replica may have answered the step.
        if is_delivered || self.record.borrow().is_final(attempt.step) {
            return Event::Abstained(StepReport { attempt, culprit: None });
        }
        self.record.borrow_mut().abstain(attempt, &culprit);
        if number.is_some_and(|number| self.requests.is_sent(number)) {
            self.progress.is_invalid = true;
        }
        Event::Abstained(StepReport { attempt, culprit: Some(culprit) })
    }

    /// Returns earlier saved states, to be freed by another thread.
    pub fn take_outdated(&mut self) -> Vec<Bytes> {
        std::mem::take(&mut self.outdated)
    }

    /// Lets a new worker continue from the saved state. The end of this one counts against no unit.
    pub const fn invalidate_worker(&mut self) {
        self.progress.is_invalid = true;
    }

    /// Whether the worker must be replaced, as after it has run a call that must be skipped.
    pub fn is_invalid(&self) -> bool {
        self.progress.is_invalid
    }

    /// Whether a new worker must not be started until the replica has decided what to do.
    pub fn has_failed(&self) -> bool {
        self.failed
    }
}

/// What to send next to the worker.
#[derive(Debug, PartialEq, Eq)]
pub enum NextMessage {
    /// Nothing for now.
    Nothing,
    /// Frames, which were written to the buffer.
    Frame,
    /// A request to save the state with that id, together with a pipe for the state.
    SaveState(ToWorker, SnapshotId),
    /// A request to restore this state, together with a pipe that contains it.
    RestoreState(Bytes),
}

/// A step or read that the worker must not get.
struct QuarantinedCall {
    /// Its position among the unsent calls of its request.
    position: usize,
    id: WorkId,
    culprit: Culprit,
}

/// What a worker gets next: the saved state, then the requests up to a quarantined step.
impl Journal {
    /// Returns what to send next to the worker. Writes a frame to `to`.
    pub fn send(&mut self, to: &mut BytesMut) -> NextMessage {
        let next = self.next_message(to);
        if !self.progress.awaited.is_empty() {
            self.is_used = true;
        }
        next
    }

    fn next_message(&mut self, to: &mut BytesMut) -> NextMessage {
        if self.failed || self.progress.is_invalid {
            return NextMessage::Nothing;
        }
        // Until the store has the last complete checkpoint, a new worker would read a mix of two.
        if !self.progress.has_saved_state && self.checkpoints.is_unstored() {
            return NextMessage::Nothing;
        }
        if !self.progress.has_saved_state {
            self.progress.has_saved_state = true;
            match &self.saved_state {
                StartingState::Loaded => {}
                StartingState::Dump(dump) => {
                    let dump = dump.clone();
                    self.progress.awaited.push_back(Awaited::Restored);
                    return NextMessage::RestoreState(dump);
                }
                StartingState::Store => {
                    self.progress.awaited.push_back(Awaited::Restored);
                    write_frame(&ToWorker::Open, to);
                    return NextMessage::Frame;
                }
            }
        }
        if let Some(frame) = self.progress.patch.pop_front() {
            if matches!(&frame, ToWorker::Patch(piece) if piece.is_empty()) {
                self.progress.awaited.push_back(Awaited::Patched);
            }
            write_frame(&frame, to);
            return NextMessage::Frame;
        }
        let stored = self.checkpoints.stored;
        let is_news = self.progress.stored < stored;
        self.progress.stored = stored;
        if is_news {
            write_frame(&ToWorker::Stored(stored), to);
            return NextMessage::Frame;
        }
        let Some(request) = self.requests.next() else { return NextMessage::Nothing };
        if let Some(id) = state_id(request) {
            let request = request.clone();
            if let ToWorker::SaveChanges(number, _) = request {
                self.requests.write_skips(number..=number, to);
                if self.checkpoints.compared.contains(&number) {
                    write_frame(&ToWorker::Compared(number), to);
                }
                self.return_to_last_partial(number);
            }
            self.requests.mark_next_sent();
            if matches!(request, ToWorker::Checkpoint(..) | ToWorker::SaveChanges(..)) {
                self.progress.awaited.push_back(Awaited::Checkpointed(id));
            }
            return NextMessage::SaveState(request, id);
        }
        let is_read = matches!(request, ToWorker::Read { .. });
        self.refuse_blocked_reads();
        let count = self.first_quarantined().map_or(usize::MAX, |quarantined| quarantined.position);
        let Some(numbers) = self.requests.write_calls(count, to) else {
            return NextMessage::Nothing;
        };
        let (first, last) = numbers.into_inner();
        self.progress.awaited.push_back(Awaited::Calls { first, last, is_read });
        NextMessage::Frame
    }

    /// Gives a new worker the changes of the last partial checkpoint, if that follows the same steps as
    /// the checkpoint with this number.
    fn return_to_last_partial(&mut self, number: u64) {
        let last_partial = self.last_partial.borrow();
        if self.progress.partial_at.is_none()
            && !last_partial.is_empty()
            && let Some(span) = self.requests.span_before(number)
            && let Some(changes) = last_partial.of(span)
        {
            self.progress.patch.push_back(ToWorker::Revert);
            self.progress.add_patch(changes);
            self.progress.partial_at = Some(number);
        }
    }

    /// Refuses the reads of blocked methods in the next request.
    fn refuse_blocked_reads(&mut self) {
        let record = self.record.borrow();
        self.requests.refuse_reads(|MethodCall { object, method, .. }| {
            record.restrictions().is_blocked(&object.class, &object.name, method)
        });
    }

    /// Returns the first unsent call of the next request that must not run.
    fn first_quarantined(&self) -> Option<QuarantinedCall> {
        let is_read = matches!(self.requests.next()?, ToWorker::Read { .. });
        let calls = self.requests.unsent_calls();
        let first_step = calls.first()?.first_token;
        let mut record = self.record.borrow_mut();
        let has_suspects = if is_read {
            record.suspects_a_read()
        } else {
            record.suspects_a_step_from(first_step)
        };
        if !has_suspects {
            return None;
        }
        for (position, call) in calls.iter().enumerate() {
            let id = if is_read {
                // A read that is already refused has no call.
                let Some(read) = call.step.call() else { continue };
                WorkId::Read(read.id)
            } else {
                WorkId::Step(self.requests.attempt(call))
            };
            if let Some(culprit) = record.check(id, call.number) {
                return Some(QuarantinedCall { position, id, culprit });
            }
        }
        None
    }

    /// Refuses a read that has hung, or has crashed workers. A read does not change the state, so this
    /// replica needs no verdict. The returned event makes the other replicas refuse the read, too.
    fn refuse_read(&mut self, read: CallId, culprit: Culprit) -> Event {
        self.requests.refuse_read(read);
        self.record.borrow_mut().forget_read(read);
        Event::ReadFailed(read, culprit)
    }

    /// Returns an event for the replica if the worker is idle, and its next call must not run. Call it
    /// when there is nothing to send.
    pub fn report_quarantined(&mut self) -> Option<Event> {
        if !self.progress.awaited.is_empty() || self.failed {
            return None;
        }
        let QuarantinedCall { position, id, culprit } = self.first_quarantined()?;
        if position > 0 {
            return None;
        }
        let number = self.requests.unsent_calls().first()?.number;
        match id {
            WorkId::Read(read) => Some(self.refuse_read(read, culprit)),
            WorkId::Step(attempt) => {
                if self.progress.reported == Some(attempt) {
                    return None;
                }
                self.progress.reported = Some(attempt);
                // A step without units is skipped as a whole, and causes no penalty.
                let has_units = self.requests.step(number)?.has_units();
                let culprit = if has_units { culprit } else { Culprit::default() };
                Some(Event::VerdictNeeded(number, StepReport { attempt, culprit: Some(culprit) }))
            }
        }
    }
}

/// The answers of a worker.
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
                if !self.is_restoring {
                    return Ok(None);
                }
                self.is_restoring = false;
                Ok(Some(Event::Restored(result)))
            }
            FromWorker::Checkpointed(id, result) => {
                self.progress.answered(Awaited::Checkpointed(id))?;
                if let Err(reason) = result {
                    tracing::error!("the checkpoint of the object's state failed: {reason}");
                }
                Ok(None)
            }
            FromWorker::Patched => {
                self.progress.answered(Awaited::Patched)?;
                self.crashed_work.take_if(|work| *work == StateWork::Patch);
                Ok(None)
            }
            FromWorker::CheckpointDue => Ok(Some(Event::CheckpointDue)),
            FromWorker::Slow(number) => Ok(self.hold(number)),
            FromWorker::Report(report) => {
                self.record.borrow_mut().learn_run_times(&report);
                Ok(Some(Event::WorkerReport(report)))
            }
            FromWorker::Snapshot(..) | FromWorker::Loaded { .. } | FromWorker::NotLoaded(_) => {
                Err(UnexpectedAnswer)
            }
        }
    }

    /// Returns an event if an answer has shown that this worker repeats a step with another result. Call
    /// it after [`Journal::receive`].
    pub fn take_changed_answer(&mut self) -> Option<Event> {
        self.changed_step.take().map(|step| Event::AnswerChanged(Box::new(step)))
    }

    /// Holds back the answers from a slow step on, if the other replicas may still skip that step.
    fn hold(&mut self, number: u64) -> Option<Event> {
        let step = self.requests.step(number)?;
        if !step.has_units() || number <= self.delivered || self.requests.is_skipped(number) {
            return None;
        }
        self.progress.held = Some(step.attempt.step);
        if !self.is_holding() {
            return None;
        }
        Some(Event::VerdictNeeded(number, StepReport { attempt: step.attempt, culprit: None }))
    }

    fn receive_done(
        &mut self,
        done: Vec<StepProgress>,
        wake_at: Option<u64>,
    ) -> Result<Option<Event>, UnexpectedAnswer> {
        let mut new = Vec::with_capacity(done.len());
        let mut answered = None;
        for done in done {
            let Some(Awaited::Calls { first, last, is_read }) = self.progress.awaited.front_mut()
            else {
                return Err(UnexpectedAnswer);
            };
            let number = done.number();
            if !(*first..=*last).contains(&number) {
                return Err(UnexpectedAnswer);
            }
            if !*is_read && !self.requests.check_answer(&done) && !self.progress.has_changed_answer
            {
                // Later steps probably follow from this one.
                self.progress.has_changed_answer = true;
                self.changed_step = self.requests.name_step(number);
            }
            // A call may wake others. Their results come before its own, which is the last one.
            let is_last = done.is_last();
            if is_last {
                answered = Some(number);
                if number < *last {
                    *first = number + 1;
                } else {
                    if *is_read {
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
        if new.is_empty() && wake_at == self.wake_at {
            return Ok(None);
        }
        self.wake_at = wake_at;
        Ok(Some(Event::Done(new, wake_at)))
    }

    /// Returns whether the worker has finished the calls before the request for that state, so that
    /// it must now be writing the state.
    pub fn is_saving(&self, id: SnapshotId) -> bool {
        if self.is_holding() {
            return false;
        }
        match self.progress.awaited.front() {
            None => true,
            Some(Awaited::Calls { first, .. }) => {
                self.requests.last_call_before_state(id).is_none_or(|last| last < *first)
            }
            // These requests have their own timeout.
            Some(Awaited::Restored | Awaited::Checkpointed(_) | Awaited::Patched) => false,
        }
    }
}

/// How long a worker may take for one unit.
impl Journal {
    /// Takes the present mark of the worker, and the time that has `passed` since the last call.
    /// Returns whether the worker has exceeded its limit, and must be killed.
    pub fn observe(&mut self, mark: Option<Mark>, passed: Duration) -> bool {
        let is_running = !self.is_holding() && !self.progress.awaited.is_empty();
        let progress = &mut self.progress;
        let old_count = progress.mark.as_ref().map(|mark| mark.count);
        let new_count = mark.as_ref().map(|mark| mark.count);
        let is_same_unit = !progress.has_answered && new_count == old_count;
        if !is_running || !is_same_unit {
            progress.age = Duration::ZERO;
            progress.loading_time = Duration::ZERO;
        } else if mark.as_ref().is_some_and(|mark| mark.is_loading) {
            progress.loading_time += passed;
        } else {
            progress.age += passed;
        }
        progress.has_answered = false;
        progress.mark = mark;
        self.has_timed_out()
    }

    /// Whether the worker has nothing to do, so that [`Journal::observe`] is needless until the journal
    /// changes.
    pub fn is_worker_idle(&self) -> bool {
        self.progress.awaited.is_empty() && self.progress.mark.is_none()
    }

    /// Returns the last mark, and for how long its unit has run.
    pub fn running(&self) -> Option<(&Mark, Duration)> {
        let Progress { mark, age, loading_time, .. } = &self.progress;
        mark.as_ref().map(|mark| (mark, *age + *loading_time))
    }

    /// Returns the time of a step above which the worker must send [`FromWorker::Slow`].
    pub fn slow_step(&self) -> Duration {
        self.short_limit() / SPEED_FACTOR
    }

    /// Whether the next answers belong to a slow step that has no verdict yet. They must not be read.
    pub fn is_holding(&self) -> bool {
        self.progress.held.is_some_and(|step| !self.record.borrow().is_final(step))
    }

    fn short_limit(&self) -> Duration {
        SHORT_LIMIT.min(self.apply_timeout)
    }

    /// Whether the unit of the last mark has exceeded its limit.
    pub fn has_timed_out(&self) -> bool {
        self.progress.age > self.limit() || self.progress.loading_time > self.loading_limit()
    }

    fn loading_limit(&self) -> Duration {
        let longest = self.load_timeout.max(self.apply_timeout);
        self.apply_timeout.saturating_mul(LOADING_FACTOR).min(longest)
    }

    fn limit(&self) -> Duration {
        let Some(mark) = &self.progress.mark else {
            let runs_calls = matches!(self.progress.awaited.front(), Some(Awaited::Calls { .. }));
            return if runs_calls { self.apply_timeout } else { self.load_timeout };
        };
        let record = self.record.borrow();
        if mark.unit.kind == UnitKind::Saving {
            self.load_timeout
        } else if record.is_in_final_step(mark) {
            self.apply_timeout.saturating_mul(FINAL_STEP_FACTOR)
        } else if record.restrictions().has_short_limit(&mark.unit)
            && !self.requests.is_retried(mark.number)
            && self.requests.step(mark.number).is_none_or(LoggedStep::has_units)
        {
            let needed = record.longest_run(&mark.unit).saturating_mul(LONGEST_RUN_FACTOR);
            needed.clamp(self.short_limit(), self.apply_timeout)
        } else {
            self.apply_timeout
        }
    }
}

/// What a worker writes to pipes: the changes of a checkpoint, an export, or a dump.
impl Journal {
    /// Returns the number of the checkpoint whose changes have that id; `None` for any other state.
    pub fn checkpoint_of(&self, id: SnapshotId) -> Option<u64> {
        let ToWorker::SaveChanges(number, _) = self.requests.sent_state_request(id)? else {
            return None;
        };
        Some(*number)
    }

    /// Handles the end of a checkpoint. Returns an event for the replica if there is one.
    pub fn receive_changes(&mut self, number: u64, mut saved: SavedChanges) -> Option<Event> {
        // The next worker repeats this checkpoint without the skipped call.
        if self.progress.is_invalid {
            return None;
        }
        if self.checkpoints.is_reported(number) {
            if let SavedChanges::Complete(_, changes) = saved {
                self.progress.carried.merge(changes);
            }
            return None;
        }
        if let SavedChanges::Complete(_, changes) = &mut saved {
            // The carried changes are older, so the changes of this checkpoint overwrite them.
            let mut all = std::mem::take(&mut self.progress.carried);
            all.merge(std::mem::take(changes));
            *changes = all;
            self.last_partial.borrow_mut().forget();
            self.progress.partial_at = None;
            self.set_saved_state(StartingState::Store);
            self.requests.remove_until_state(SnapshotId::Core(number));
        }
        if let SavedChanges::Partial(reason, PartialCheckpoint { changes, .. }) = &mut saved {
            let later = std::mem::replace(changes, self.progress.carried.clone());
            changes.merge(later);
            if self.is_before_last_partial(number) {
                // These changes are about to be replaced, so they must not be compared.
                saved = SavedChanges::Failed(reason.clone());
            } else if let Some(span) = self.requests.span_before(number) {
                self.last_partial.borrow_mut().keep(span, changes.clone());
                self.progress.partial_at = Some(number);
            }
        }
        self.progress.own_checkpoint = number;
        Some(self.checkpoints.report(number, saved))
    }

    /// Whether the worker has written that checkpoint before it got the changes of the last partial one.
    fn is_before_last_partial(&self, number: u64) -> bool {
        if let Some(partial_at) = self.progress.partial_at {
            return number <= partial_at;
        }
        let span = self.requests.span_before(number);
        span.is_some_and(|span| self.last_partial.borrow().is_ahead_of(span))
    }

    /// Requests a page of objects for a migration, or else the dump of all objects after the calls so far. An
    /// export needs no checkpoint, even if it contains sets. Earlier exports are dropped.
    pub fn export(&mut self, page: Option<ExportPage>) {
        self.exported = None;
        self.last_export += 1;
        let id = SnapshotId::Export(self.last_export);
        let request = match page {
            Some(page) => ToWorker::ExportPage(id, page),
            None => ToWorker::Snapshot(id),
        };
        self.requests.push(request);
    }

    /// Returns the result of the last export, once.
    pub const fn take_exported(&mut self) -> Option<Result<Bytes, ExternalError>> {
        self.exported.take()
    }

    /// Handles the export with that id, or the reason why there is none. A checkpoint of version 1 also
    /// writes a dump, which nobody needs: only its reloading of the objects matters.
    pub fn receive_state(&mut self, id: SnapshotId, result: Result<Bytes, ExternalError>) {
        // The state may have been restored since. Then nobody needs this one.
        if self.requests.sent_state_request(id).is_some() && !self.progress.is_invalid {
            self.end_state(id, result);
        }
    }

    fn end_state(&mut self, id: SnapshotId, result: Result<Bytes, ExternalError>) {
        self.requests.remove_snapshot(id);
        if id == SnapshotId::Export(self.last_export) {
            self.exported = Some(result);
        }
    }
}

/// Work on the whole state, at which a worker may crash.
#[derive(Clone, Copy, PartialEq, Eq)]
enum StateWork {
    Restore,
    Patch,
    Checkpoint(u64),
    /// A checkpoint of version 1.
    Reload(SnapshotId),
    Snapshot(SnapshotId),
}

/// What follows from the end of a worker: which call or state is the cause, and when to give up.
impl Journal {
    /// Handles the end of the worker, whose last mark was [observed](Journal::observe). Returns an event
    /// for the replica if there is one. The next worker starts from the saved state.
    pub fn worker_ended(&mut self) -> Option<Event> {
        let event = self.count_worker_end();
        self.progress = Progress::default();
        self.requests.rewind();
        event
    }

    /// Counts the end of the worker against the work that it was doing.
    fn count_worker_end(&mut self) -> Option<Event> {
        if self.progress.is_invalid || self.failed {
            return None;
        }
        // The later steps have run on a state that a verdict may still change.
        if self.is_holding() {
            return None;
        }
        match self.progress.mark.clone() {
            Some(mark) if mark.unit.kind == UnitKind::Saving => self.ended_in_checkpoint(&mark),
            Some(mark) => self.ended_in_unit(&mark),
            None => {
                let work = self.state_work()?;
                self.ended_in_work(work)
            }
        }
    }

    fn ended_in_unit(&mut self, mark: &Mark) -> Option<Event> {
        let is_final = self.record.borrow().is_in_final_step(mark);
        let is_read = mark.attempt.is_none();
        // The step is gone if a state was restored since.
        let can_skip_unit = is_read || self.requests.step(mark.number)?.has_units();
        // One timeout counts only like a crash if much is at stake. A final step costs the replica its
        // state. A step without units may have been answered: releases before 2.2 kept no record of that.
        let is_proof = self.has_timed_out() && can_skip_unit && !is_final;
        let ending = if is_proof { WorkerEnd::Timeout } else { WorkerEnd::Crash };
        let was_slow = self.progress.age > self.short_limit();
        let cause = self.record.borrow_mut().count_end(mark, ending, was_slow);
        if cause == Cause::Proven && is_final {
            self.failed = true;
            return Some(Event::WorkerStuck);
        }
        // The client may repeat the read at another replica before a new worker has started here. So the
        // others must learn of the read now.
        if cause == Cause::Proven && is_read {
            let culprit = self.record.borrow_mut().check(WorkId::Read(mark.call), mark.number)?;
            return Some(self.refuse_read(mark.call, culprit));
        }
        None
    }

    fn ended_in_checkpoint(&mut self, mark: &Mark) -> Option<Event> {
        let work = StateWork::Checkpoint(mark.number);
        let request = self.requests.sent_state_request(SnapshotId::Core(mark.number))?;
        let can_skip_object =
            matches!(request, ToWorker::SaveChanges(_, version) if *version >= Version::V3);
        let was_saving_object = mark.place != Place::Own;
        self.crashed_object = if was_saving_object { Some(mark.unit.object.clone()) } else { None };
        if can_skip_object && was_saving_object && self.has_timed_out() {
            self.hung_object = Some(mark.place);
            return self.give_up(work);
        }
        self.ended_in_work(work)
    }

    fn ended_in_work(&mut self, work: StateWork) -> Option<Event> {
        self.hung_object = None;
        if self.crashed_work == Some(work) {
            return self.give_up(work);
        }
        self.crashed_work = Some(work);
        None
    }

    /// Returns what the worker does with its state, if it runs no unit.
    fn state_work(&self) -> Option<StateWork> {
        // A forked process may hang at a checkpoint, and keep the worker from beginning the next one.
        let unreported =
            self.requests.sent_checkpoints().find(|number| !self.checkpoints.is_reported(*number));
        let awaited =
            self.progress.awaited.iter().find(|awaited| !matches!(awaited, Awaited::Calls { .. }));
        match awaited {
            Some(Awaited::Restored) => Some(StateWork::Restore),
            Some(Awaited::Patched) => Some(StateWork::Patch),
            Some(&Awaited::Checkpointed(id)) => {
                let Some(number) = self.checkpoint_of(id) else {
                    return Some(StateWork::Reload(id));
                };
                let oldest = unreported.map_or(number, |unreported| unreported.min(number));
                Some(StateWork::Checkpoint(oldest))
            }
            Some(Awaited::Calls { .. }) | None => match unreported {
                Some(number) => Some(StateWork::Checkpoint(number)),
                None => self.requests.unfinished_snapshot().map(StateWork::Snapshot),
            },
        }
    }

    /// Gives up work that is known to crash workers.
    fn give_up(&mut self, work: StateWork) -> Option<Event> {
        let reason = match work {
            StateWork::Snapshot(id) => {
                self.end_state(id, Err("the worker crashes when it saves its state".into()));
                return None;
            }
            // The replica must decide: without this checkpoint, its sets would iterate differently from
            // the sets of replicas that complete it.
            StateWork::Checkpoint(number) => {
                self.failed = true;
                return Some(Event::CheckpointCrashed(number));
            }
            StateWork::Patch => {
                tracing::error!(
                    "workers crash at the records of the last partial checkpoint: methods that are \
                     not deterministic may lose what they have written"
                );
                self.last_partial.borrow_mut().forget();
                return None;
            }
            StateWork::Restore if !self.is_restoring => return None,
            StateWork::Restore => "the worker crashes when it restores the state",
            StateWork::Reload(_) => "the worker crashes at a checkpoint of its state",
        };
        self.is_restoring = false;
        self.failed = true;
        Some(Event::Restored(Err(reason.into())))
    }

    /// Skips a checkpoint at which workers crash. The objects stay in memory, and the log stays.
    fn skip_checkpoint(&mut self, number: u64) -> Option<Event> {
        self.failed = false;
        // If a skipped call has let a new worker start, that one may have received this checkpoint.
        if self.checkpoint_of(SnapshotId::Core(number)).is_some() {
            self.progress.is_invalid = true;
        }
        if let Some(place) = self.hung_object.take() {
            // The checkpoint fails all the same. But the worker learns what to leave out of later ones.
            self.requests.skip(number, SkippedUnit { place, blocks: Vec::new() });
            return None;
        }
        self.requests.remove_state(SnapshotId::Core(number));
        let object = self.crashed_object.take();
        if self.checkpoints.is_reported(number) {
            return None;
        }
        let suffix = object.map(|object| format!(", at {object}")).unwrap_or_default();
        let reason = format!("the worker crashes when it saves its objects{suffix}");
        Some(self.checkpoints.report(number, SavedChanges::Failed(reason.into())))
    }
}
