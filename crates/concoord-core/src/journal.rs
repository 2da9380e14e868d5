//! The journal of a worker: the requests that bring a new worker to the same state.
//!
//! # The problem
//!
//! A worker runs the code of users, so it may crash or hang. The core has already applied the
//! entries, and may have deleted them. So the server must be able to rebuild the objects by itself.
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
//! - The core receives each answer once. The journal drops repeated answers.
//! - The journal skips a call only if the core says so, since all replicas must skip the same calls.
//!
//! # Failures
//!
//! - A call crashes the worker: the new worker runs the unanswered calls one by one. If two workers
//!   in a row crash at the same call, the journal reports it ([`Event::CallCrashed`]).
//! - A call kills the replica, too: `crash_record` finds it across restarts.
//! - Workers crash repeatedly while they save or restore a state: the snapshot or the restore fails.

mod checkpoint_progress;
mod crash_file;
mod crash_record;
mod progress;
mod requests;
#[cfg(test)]
mod tests;
mod version1;

use std::cell::RefCell;
use std::ops::RangeInclusive;
use std::rc::Rc;
use std::time::{Duration, Instant};

use bytes::{Bytes, BytesMut};
use concoord_core::replica::{Event, SavedChanges, WorkerAction};
use concoord_protocol::call::{Outcome, Refusal};
use concoord_protocol::message::{
    ExportPage, FromWorker, SnapshotId, StepProgress, ToWorker, write_frame,
};
use concoord_protocol::version::Version;
use tokio::sync::oneshot;

pub(crate) use self::checkpoint_progress::CheckpointProgress;
pub(crate) use self::crash_record::CrashRecord;
use self::progress::{Awaited, Progress, UnexpectedAnswer};
use self::requests::{Requests, state_id};
use self::version1::BlockSchedule;

/// Number of successive crashes while saving or restoring a state, after which this has failed.
const CRASHES_MAX: u32 = 2;

#[derive(Default)]
pub(crate) struct Journal {
    apply_timeout: Duration,
    load_timeout: Duration,
    saved_state: StartingState,
    checkpoints: CheckpointProgress,
    /// Whether any worker has received a request.
    is_used: bool,
    /// Earlier saved states. Another thread frees them, because this takes long.
    outdated: Vec<Bytes>,
    /// The requests since the saved state.
    requests: Requests,
    /// The greatest number of a call whose answer the core has received.
    delivered: u64,
    /// The calls that a worker had received and not answered when it crashed. They run one by one,
    /// because any of them may be the cause: the worker may have been further than its answers.
    suspects: Option<RangeInclusive<u64>>,
    /// The first unanswered call at the last crash. If the next worker crashes while it runs this
    /// call alone, the call is the cause.
    last_strike: Option<u64>,
    /// The suspects from before the last restart. The journals of all versions of the code share it.
    record: Rc<RefCell<CrashRecord>>,
    /// The last suspect of that record that was reported.
    reported: u64,
    /// Whether the core waits for [`Event::Restored`].
    is_restoring: bool,
    blocks: BlockSchedule,
    /// Number of successive crashes while saving or restoring a state.
    crashes: u32,
    /// Whether a new worker would crash again. It is not started until the core has decided what to
    /// do.
    failed: bool,
    /// When the next timer of the worker is due, according to its last answer.
    wake_at: Option<u64>,
    /// The number of the last export. `export_tx` delivers its result.
    last_export: u64,
    export_tx: Option<oneshot::Sender<Result<Bytes, String>>>,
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

/// The state of a worker.
#[derive(Debug)]
pub(crate) struct SavedState {
    pub(crate) bytes: Bytes,
    /// See [`concoord_protocol::message::Written::has_sets`].
    pub(crate) has_sets: bool,
}

/// What to send next to the worker.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum NextMessage {
    /// Nothing for now.
    Nothing,
    /// A frame, which was written to the buffer.
    Frame,
    /// A request to save the state with that id, together with a pipe for the state.
    SaveState(ToWorker, SnapshotId),
    /// A request to restore this state, together with a pipe that contains it.
    RestoreState(Bytes),
}

impl Journal {
    pub(crate) fn new(apply_timeout: Duration, load_timeout: Duration) -> Self {
        Self { apply_timeout, load_timeout, ..Self::default() }
    }

    pub(crate) fn set_crash_record(&mut self, record: Rc<RefCell<CrashRecord>>) {
        self.record = record;
    }

    /// Starts the journal of a worker that has migrated this block, or its tables.
    pub(crate) fn start_from(&mut self, block: Option<Bytes>) {
        // Otherwise it opens the tables again: the old worker has changed those that were not migrated.
        self.progress.has_saved_state = block.is_some();
        self.saved_state = block.map_or(StartingState::Store, StartingState::Block);
        self.is_used = true;
    }

    /// Whether no worker has got a request.
    pub(crate) const fn is_unused(&self) -> bool {
        !self.is_used
    }

    pub(crate) const fn checkpoints(&self) -> &CheckpointProgress {
        &self.checkpoints
    }

    /// Requests a page of objects for a migration, or the block of all after the calls so far. That
    /// needs no checkpoint, even if it contains sets.
    pub(crate) fn export(
        &mut self,
        page: Option<ExportPage>,
    ) -> oneshot::Receiver<Result<Bytes, String>> {
        let (export_tx, export_rx) = oneshot::channel();
        self.export_tx = Some(export_tx);
        self.last_export += 1;
        let id = SnapshotId::Export(self.last_export);
        self.requests.push(page.map_or(ToWorker::Snapshot(id), |it| ToWorker::ExportPage(id, it)));
        export_rx
    }

    fn export_ended(&mut self, id: SnapshotId, result: Result<Bytes, String>) {
        self.requests.remove_snapshot(id);
        if let Some(export_tx) =
            self.export_tx.take_if(|_| id == SnapshotId::Export(self.last_export))
        {
            // The upgrade may have been aborted.
            drop(export_tx.send(result));
        }
    }

    /// Returns the unanswered reads.
    pub(crate) fn reads(&self) -> Vec<WorkerAction> {
        self.requests.reads().collect()
    }

    /// Whether [`Event::Restored`] will follow.
    pub(crate) const fn is_restoring(&self) -> bool {
        self.is_restoring
    }

    /// Adds a request of the core. Returns an event for the core if there is one at once.
    pub(crate) fn add(&mut self, action: WorkerAction) -> Option<Event> {
        match action {
            WorkerAction::Apply { index, time_ms, clock_ms, version, calls } => {
                self.requests.push(ToWorker::Apply { index, time_ms, clock_ms, version, calls });
                if version < Version::V2 {
                    return self.blocks.request_if_due(&mut self.requests);
                }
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
            WorkerAction::SaveChanges(number) => {
                self.checkpoints.requested = number;
                self.requests.push(ToWorker::SaveChanges(number));
            }
            WorkerAction::Stored(number) => self.checkpoints.stored = number,
            WorkerAction::Skip(number) => return self.skip(number),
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
        self.is_restoring = true;
        self.blocks.cancel();

        // Earlier crashes say nothing about the new state.
        self.suspects = None;
        self.last_strike = None;
        self.crashes = 0;
        self.failed = false;
    }

    fn skip(&mut self, number: u64) -> Option<Event> {
        let Some(may_have_run) = self.requests.skip(number) else {
            tracing::error!("call {number} can't be skipped: the saved state already includes it");
            return None;
        };
        self.failed = false;
        self.progress.is_invalid |= may_have_run;
        (number > self.delivered).then(|| self.crash_event(number))
    }

    /// Returns what to send next to the worker. Writes a frame to `to`.
    pub(crate) fn send(&mut self, now: Instant, to: &mut BytesMut) -> NextMessage {
        let next = self.next_message(now, to);
        self.is_used |= !self.progress.awaited.is_empty();
        next
    }

    fn next_message(&mut self, now: Instant, to: &mut BytesMut) -> NextMessage {
        // A suspect runs alone. If the worker crashes now, no other request can be the cause.
        let first = self.progress.awaited.front();
        if self.failed || matches!(first, Some(Awaited::Calls { alone: true, .. })) {
            return NextMessage::Nothing;
        }
        // Until the store has the last complete checkpoint, a new worker would read a mix of two.
        if !self.progress.has_saved_state && self.checkpoints.is_unstored() {
            return NextMessage::Nothing;
        }
        if !std::mem::replace(&mut self.progress.has_saved_state, true) {
            match &self.saved_state {
                StartingState::Loaded => {}
                StartingState::Block(block) => {
                    let block = block.clone();
                    self.progress.expect(Awaited::Restored, now);
                    return NextMessage::RestoreState(block);
                }
                StartingState::Store => {
                    self.progress.expect(Awaited::Restored, now);
                    write_frame(&ToWorker::Open, to);
                    return NextMessage::Frame;
                }
            }
        }
        let stored = self.checkpoints.stored;
        if std::mem::replace(&mut self.progress.stored, stored) < stored {
            write_frame(&ToWorker::Stored(stored), to);
            return NextMessage::Frame;
        }
        let Some(request) = self.requests.next() else { return NextMessage::Nothing };
        if let Some(id) = state_id(request) {
            let request = request.clone();
            self.requests.mark_next_sent();
            if matches!(request, ToWorker::Checkpoint(..) | ToWorker::SaveChanges(_)) {
                self.progress.expect(Awaited::Checkpointed(id), now);
            }
            return NextMessage::SaveState(request, id);
        }
        let read = matches!(request, ToWorker::Read { .. });
        let unsent = self.requests.unsent_calls().expect("all other requests have calls");
        let alone = self.suspects.as_ref().is_some_and(|suspects| suspects.start() <= unsent.end())
            || self.record.borrow().has_suspect(unsent);
        if alone && (!self.progress.awaited.is_empty() || self.next_with_all_strikes().is_some()) {
            return NextMessage::Nothing;
        }
        let (first, last) = self.requests.write_calls(alone, to);
        if alone && !self.requests.is_skipped(first) {
            self.record.borrow_mut().begin(first);
        }
        self.progress.expect(Awaited::Calls { first, last, read, alone }, now);
        NextMessage::Frame
    }

    /// Returns the next call if it must not run, because it has killed earlier processes.
    fn next_with_all_strikes(&self) -> Option<u64> {
        let next = *self.requests.unsent_calls()?.start();
        (self.record.borrow().has_all_strikes(next) && !self.requests.is_skipped(next))
            .then_some(next)
    }

    /// Returns an event for the core if the worker is idle, and its next call must not run. Call it
    /// when there is nothing to send.
    pub(crate) fn report_suspect(&mut self) -> Option<Event> {
        let is_idle = self.progress.awaited.is_empty() && !self.failed;
        let number =
            self.next_with_all_strikes().filter(|number| is_idle && *number > self.reported)?;
        self.reported = number;
        self.blame(number)
    }

    /// Handles an answer of the worker. Returns an event for the core if there is one.
    ///
    /// # Errors
    /// If the answer does not match the requests. Then the worker must be replaced.
    pub(crate) fn receive(
        &mut self,
        answer: FromWorker,
        now: Instant,
    ) -> Result<Option<Event>, UnexpectedAnswer> {
        match answer {
            FromWorker::Done { done, wake_at } => self.receive_done(done, wake_at, now),
            FromWorker::Restored(result) => {
                self.progress.answered(Awaited::Restored, now)?;
                if !self.progress.has_saved_state
                    || self.progress.awaited.contains(&Awaited::Restored)
                {
                    // The core has requested another state since. Only that answer counts.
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
            FromWorker::Snapshot(..) | FromWorker::Loaded(_) | FromWorker::NotLoaded(_) => {
                Err(UnexpectedAnswer)
            }
        }
    }

    fn receive_done(
        &mut self,
        done: Vec<StepProgress>,
        wake_at: Option<u64>,
        now: Instant,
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

    /// Returns the event for a call that crashed the worker.
    fn crash_event(&self, number: u64) -> Event {
        let crashed = Outcome::Refused(Refusal::ObjectCrashed);
        Event::Done(vec![StepProgress::Ended(number, crashed)], self.wake_at)
    }

    /// Handles the state that was requested under that id, or the reason why there is none.
    /// Returns an event for the core if there is one.
    pub(crate) fn receive_state(
        &mut self,
        id: SnapshotId,
        result: Result<SavedState, String>,
    ) -> Option<Event> {
        // The state may have been restored since. Then nobody needs this one.
        let request = self.requests.sent_state_request(id)?;
        let is_snapshot = matches!(request, ToWorker::Snapshot(_));
        self.crashes = 0;
        match result {
            Ok(SavedState { bytes, .. }) if matches!(id, SnapshotId::Export(_)) => {
                self.export_ended(id, Ok(bytes));
                None
            }
            // The version was raised meanwhile.
            Ok(_) if self.checkpoints.requested > 0 => {
                self.requests.remove_snapshot(id);
                None
            }
            Ok(SavedState { has_sets: true, .. }) if is_snapshot => {
                // The core proposes a checkpoint, which then replaces the journal.
                self.blocks.found_sets();
                self.requests.remove_snapshot(id);
                Some(Event::SetsFound(id))
            }
            Ok(SavedState { bytes, .. }) => {
                self.blocks.saved(id);
                self.set_saved_state(StartingState::Block(bytes.clone()));
                self.requests.remove_until_state(id);
                Some(Event::Snapshot(id, Ok(bytes)))
            }
            Err(reason) => self.state_not_saved(id, reason),
        }
    }

    /// Returns the number of the checkpoint whose changes have that id, if they are such.
    pub(crate) fn checkpoint_of(&self, id: SnapshotId) -> Option<u64> {
        let ToWorker::SaveChanges(number) = self.requests.sent_state_request(id)? else {
            return None;
        };
        Some(*number)
    }

    /// Handles the end of a checkpoint. Returns an event for the core if there is one.
    pub(crate) fn receive_changes(
        &mut self,
        number: u64,
        mut saved: SavedChanges,
    ) -> Option<Event> {
        // The next worker repeats this checkpoint without the skipped call.
        if self.progress.is_invalid {
            return None;
        }
        // A repeated checkpoint also says nothing about the crashes at a later one.
        if self.checkpoints.is_reported(number) {
            if let SavedChanges::Complete(_, changes) = saved {
                self.progress.carried.merge(changes);
            }
            return None;
        }
        self.crashes = 0;
        if let SavedChanges::Complete(_, changes) = &mut saved {
            let own = std::mem::replace(changes, std::mem::take(&mut self.progress.carried));
            changes.merge(own);
            self.set_saved_state(StartingState::Store);
            self.requests.remove_until_state(SnapshotId::Core(number));
        }
        Some(self.checkpoints.report(number, saved))
    }

    /// Gives up a checkpoint at which workers crash. The objects stay in memory, and the log stays.
    fn give_up_checkpoint(&mut self, number: u64) -> Option<Event> {
        self.crashes = 0;
        self.requests.remove_state(SnapshotId::Core(number));
        let failed = SavedChanges::Failed("the worker crashes when it saves its objects".into());
        (!self.checkpoints.is_reported(number)).then(|| self.checkpoints.report(number, failed))
    }

    fn state_not_saved(&mut self, id: SnapshotId, reason: String) -> Option<Event> {
        if matches!(id, SnapshotId::Export(_)) {
            self.export_ended(id, Err(reason));
            return None;
        }
        self.blocks.failed(id);
        self.requests.remove_snapshot(id);
        if matches!(id, SnapshotId::Journal(_)) {
            tracing::warn!("the object's state can't be saved: {reason}");
        }
        Some(Event::Snapshot(id, Err(reason.into())))
    }

    /// The worker has read the store at that time. So it had not hung until then.
    pub(crate) fn restart_timeout(&mut self, read: Instant) {
        self.progress.since = self.progress.since.max(Some(read));
    }

    /// Returns how long the current request may still take; `None` if the worker is idle.
    pub(crate) fn time_left(&self, now: Instant) -> Option<Duration> {
        let timeout = match self.progress.awaited.front()? {
            Awaited::Restored | Awaited::Checkpointed(_) => self.load_timeout,
            Awaited::Calls { .. } => self.apply_timeout,
        };
        let taken = now.saturating_duration_since(self.progress.since?);
        Some(timeout.saturating_sub(taken))
    }

    /// Returns whether the worker has finished the calls before the request for that state, so that
    /// it must now be writing the state.
    pub(crate) fn is_saving(&self, id: SnapshotId) -> bool {
        match self.progress.awaited.front() {
            None => true,
            Some(Awaited::Calls { first, .. }) => {
                self.requests.last_call_before_state(id).is_none_or(|last| last < *first)
            }
            // These requests have their own timeout.
            Some(Awaited::Restored | Awaited::Checkpointed(_)) => false,
        }
    }

    /// Returns earlier saved states, to be freed by another thread.
    pub(crate) fn take_outdated(&mut self) -> Vec<Bytes> {
        std::mem::take(&mut self.outdated)
    }

    /// Whether the worker must be replaced, because it has run a call that must be skipped.
    pub(crate) fn is_invalid(&self) -> bool {
        self.progress.is_invalid
    }

    #[cfg(test)]
    pub(crate) fn saved_state_is(&self, state: &Bytes) -> bool {
        matches!(&self.saved_state, StartingState::Block(block) if block == state)
    }

    /// Whether a new worker must not be started until the core has decided what to do.
    pub(crate) fn has_failed(&self) -> bool {
        self.failed
    }

    /// Handles the end of the worker, whether it crashed or was killed. Returns an event for the
    /// core if there is one. The next worker starts from the saved state.
    pub(crate) fn worker_ended(&mut self) -> Option<Event> {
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
                return self.state_not_saved(unfinished_snapshot?, reason);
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
    fn blame(&mut self, number: u64) -> Option<Event> {
        if self.requests.is_read(number)? {
            // A read does not change the state, so this replica can refuse it alone.
            self.requests.skip(number);
            return Some(self.crash_event(number));
        }
        // All replicas must skip the call, so the core has to decide it.
        Some(Event::CallCrashed(number))
    }
}
