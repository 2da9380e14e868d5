//! Checkpoints: how the changes of the state reach the store.
//!
//! # Problem
//!
//! The log can be deleted only up to a state that the replica has saved. Saving must cost what has
//! changed, and must not stop calls. The state has two owners, the state machine and the worker, and
//! the worker may be many entries behind. Saving also changes hosted objects: a Python set that is
//! loaded again iterates in another order. So all replicas must save at the same entries.
//!
//! # Steps
//!
//! 1. The log names the entries. The leader proposes [`Command::Checkpoint`] when enough has
//!    changed. An entry that adds a member, ends version 1 or advances an upgrade is a
//!    checkpoint as well. A folder has more checkpoints: see `folder_schedule`.
//! 2. After such an entry, the state machine hands over its changed records. The worker is asked for
//!    its own, behind the steps that it has yet to run.
//! 3. Results of those steps arrive later. The checkpoint lists them beside the state, and a replica
//!    that starts from it records them first. Their events are added to its records.
//! 4. The worker encodes each changed object, and replaces it by what it loads from that record.
//! 5. The store writes both parts and the index in one transaction, in its own thread. Checkpoints
//!    that have waited for it are merged, as far as the disk has space for such a transaction, and
//!    unless the replicas compare their copies there.
//! 6. The worker is told, and may forget the records. The log before the checkpoint can go.
//!
//! # Invariants
//!
//! - The store has the state after one entry, and that entry is a checkpoint.
//! - No change is lost: the changes of an incomplete checkpoint are part of the next complete one.
//! - The store gets checkpoints in order, one at a time, and only after the snapshot that they
//!   continue.
//! - Whether a replica stores a checkpoint affects no result. Only the entry does.
//! - Replicas have the same keys and versions at a checkpoint. `digests` compares them.
//!
//! # Failures
//!
//! - The replica crashes: it starts from the last stored checkpoint, and applies the log after it.
//! - The worker crashes: a new one starts from its last complete checkpoint, once that is stored.
//! - An object can't be encoded: the checkpoint is incomplete, and the log stays. The worker still
//!   loads all other objects again, and `health::copies` still compares them.
//! - Workers crash at a checkpoint: `crashed_checkpoint` decides whether to continue without it.
//! - The store is slow or its disk is full: changes collect, and beyond [`UNSTORED_BYTES_MAX`] the
//!   replica takes no further calls. `space::disks` lowers that limit for a nearly full disk.

use std::collections::VecDeque;
use std::time::Duration;

use concoord_protocol::limits::{CHECKPOINT_CALLS, CHECKPOINT_ENTRY_BYTES, UNSTORED_BYTES_MAX};
use concoord_store::{
    Changes, Checkpoint, LARGE_VALUE_BYTES, NamedChanges, Summaries, Table, Tables,
};

use crate::format::durable::{Content, Snapshot};
use crate::format::entry::Command;
use crate::format::wal::BLOCK;
use crate::machine::{CapturedState, Machine, StepResult, Switch, TABLE};
use crate::reconcile::WrittenKeys;
use crate::replica::base::{Actions, Capturing, Facts};
use crate::replica::events::{Action, StoreAction, WorkerAction};
use crate::replica::space::StoreState;

/// A checkpoint that is not applied within this time is proposed again.
const PROPOSAL_TIMEOUT: Duration = Duration::from_secs(1);

/// Approximate memory of a changed record, besides its key and value.
const RECORD_BYTES: usize = 160;

/// Approximate memory of an entry in the log, besides its commands.
const ENTRY_BYTES: usize = 256;

#[derive(Default)]
pub(super) struct Checkpoints {
    /// The table of the state machine.
    table: Table,
    /// Those that wait for the worker, in order.
    open: VecDeque<Open>,
    /// The state machine's changes of incomplete ones.
    carried: Changes,
    /// The staged tables of incomplete ones, with their new records.
    carried_staged: Option<Checkpoint>,
    /// The log of incomplete ones, on disk.
    unsaved_log_bytes: usize,
    /// The index of the last incomplete one.
    abandoned: Option<u64>,
    /// The complete ones that wait for the store, in order.
    ready: VecDeque<Complete>,
    writing: Writing,
    /// The number of the write to the disk that puts the last snapshot into the store.
    installing: Option<u64>,
    /// The index of the state in the store, if that belongs to this log.
    stored: Option<u64>,
    /// Whether a worker may wait for the store. The log may have removed the last one already.
    has_asked_worker: bool,
    /// The count of erasures at the last complete one.
    erasures: u64,
    schedule: Schedule,
    /// The keys of hosted tables that a follower has written since its last comparison.
    written: WrittenKeys,
    /// How many bytes of log or of changes a checkpoint should have at most, given the free space on the disk.
    pub(super) bytes_max: Option<usize>,
}

/// What the store is doing.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Writing {
    #[default]
    Nothing,
    Checkpoint {
        index: u64,
        number: Option<u64>,
        bytes: usize,
        answers: u64,
    },
    /// A checkpoint of a state that a snapshot has replaced since.
    Outdated,
}

struct Open {
    /// Steps with a lower number come before it.
    number: u64,
    index: u64,
    term: u64,
    state: CapturedState,
    changes: Changes,
    /// The staged tables of a pending restore, with their new records.
    staged: Checkpoint,
    /// Approximate memory of `changes` and `staged`, and of the results that have arrived since.
    bytes: usize,
    has_worker: bool,
    kind: CheckpointKind,
    /// The log since the one before, on disk.
    log_bytes: usize,
}

struct Complete {
    /// `None` for a snapshot or an uploaded state, of which the worker has written nothing.
    number: Option<u64>,
    checkpoint: Checkpoint,
    /// Approximate memory of the changes.
    bytes: usize,
    log_bytes: usize,
    kind: CheckpointKind,
    /// The digest of the answers of hosted objects.
    answers: u64,
}

/// Whether the store needs exactly this checkpoint.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum CheckpointKind {
    /// A later one may include it.
    Ordinary,
    /// The replicas compare their stores there.
    Compared,
}

/// How far the checkpoints are that have begun.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum CheckpointStage {
    /// The worker has yet to run steps that come before the next checkpoint.
    WaitsForSteps,
    /// The worker or the store is writing a checkpoint.
    Saving,
    /// All are stored, or have failed.
    Ended,
}

/// When to propose the next one.
#[derive(Default)]
struct Schedule {
    /// What was applied since the last one: calls, bytes in memory, and bytes on disk.
    calls: usize,
    bytes: usize,
    disk_bytes: usize,
    /// The size of the largest record of the last one; `None` after a start or a snapshot.
    largest_record: Option<usize>,
    is_wanted: bool,
    proposed: Option<Duration>,
}

/// When checkpoints are made.
impl Checkpoints {
    /// Counts an applied entry with the given numbers of commands and bytes.
    pub(super) const fn count(&mut self, commands: usize, bytes: usize) {
        self.schedule.calls += commands;
        self.schedule.bytes += bytes + ENTRY_BYTES;
        self.schedule.disk_bytes += bytes.next_multiple_of(BLOCK);
    }

    /// This replica needs a checkpoint at that index or a later one.
    pub(super) fn want(&mut self, index: u64) {
        self.schedule.is_wanted |= self.latest().is_none_or(|latest| latest < index);
    }

    /// The worker has many changed objects. Ignored while a checkpoint is open: it may save them.
    pub(super) fn worker_is_due(&mut self, facts: Facts<'_>) {
        self.schedule.is_wanted |= self.open.is_empty() && facts.is_serving_leader();
    }

    /// Returns a checkpoint to propose if one is needed, repeatedly until one is applied.
    pub(super) fn propose(&mut self, facts: Facts<'_>) -> Option<Command> {
        let schedule = &mut self.schedule;
        // A large object is written as a whole. So it is written less often.
        let largest = schedule.largest_record.unwrap_or(0);
        let factor = 1 + largest / (CHECKPOINT_ENTRY_BYTES / 4);
        let is_due = schedule.calls / factor >= CHECKPOINT_CALLS
            || schedule.bytes / factor >= CHECKPOINT_ENTRY_BYTES
            || schedule.disk_bytes >= facts.config.snapshot_bytes.max(largest);
        // The leader may have more space than this replica.
        let lacks_space = self.bytes_max.is_some_and(|max| schedule.disk_bytes >= max.max(largest));
        let is_needed = schedule.is_wanted
            || self.open.is_empty() && (lacks_space || is_due && facts.is_serving_leader());
        // The last proposal may still be committed.
        if !is_needed || schedule.proposed.is_some_and(|at| facts.now() < at + PROPOSAL_TIMEOUT) {
            return None;
        }
        schedule.proposed = Some(facts.now());
        Some(Command::Checkpoint(facts.machine.state().last_checkpoint))
    }
}

/// The way of a checkpoint.
impl Checkpoints {
    /// Begins the checkpoint after the entry with that index and term.
    pub(super) fn begin(
        &mut self,
        (index, term): (u64, u64),
        kind: CheckpointKind,
        parts: &mut Capturing<'_>,
    ) {
        let log_bytes = self.schedule.disk_bytes;
        self.schedule =
            Schedule { largest_record: self.schedule.largest_record, ..Schedule::default() };
        let (number, has_worker) = (parts.machine.next_number(), parts.machine.has_worker());
        let (state, changes) = parts.machine.checkpoint(index);
        let staged = parts.machine.take_staged();
        self.open.push_back(Open {
            number,
            index,
            term,
            state,
            bytes: memory_of(&changes) + staged.changes.sizes().sum::<usize>(),
            changes,
            staged,
            has_worker,
            kind,
            log_bytes,
        });
        if has_worker {
            self.has_asked_worker = true;
            if kind == CheckpointKind::Compared {
                parts.actions.push(Action::Worker(WorkerAction::Compared(number)));
            }
            let save = WorkerAction::SaveChanges(number, parts.view().version);
            parts.actions.push(Action::Worker(save));
        }
    }

    /// Adds the result of the step with that number to the checkpoints after it.
    pub(super) fn record(&mut self, number: u64, result: &StepResult) {
        for open in self.open.iter_mut().filter(|open| number < open.number) {
            open.state.late.push(result.clone());
            open.bytes += result.size();
        }
    }

    /// Adds the events of the step with that number to the first checkpoint after it. No later step
    /// has reported any yet.
    pub(super) fn record_events(&mut self, number: u64, machine: &mut Machine) {
        if let Some(open) = self.open.iter_mut().find(|open| number < open.number) {
            let events = machine.late_events();
            open.bytes += memory_of(&events);
            open.changes.merge(events);
        }
    }

    /// Takes the first open checkpoint, unless it comes after that number.
    fn take_open(&mut self, number: u64) -> Option<Open> {
        self.open.front().filter(|open| open.number <= number)?;
        self.open.pop_front()
    }

    /// Gives up the checkpoints up to that number.
    pub(super) fn abandon(&mut self, number: u64) {
        while let Some(open) = self.take_open(number) {
            self.carried.merge(open.changes);
            self.carried_staged = Some(self.with_carried_staged(open.staged));
            self.abandoned = Some(open.index);
            self.unsaved_log_bytes += open.log_bytes;
        }
    }

    /// Adds the staged records of incomplete checkpoints to the `staged` tables of a later checkpoint.
    fn with_carried_staged(&mut self, staged: Checkpoint) -> Checkpoint {
        self.carried_staged.take().unwrap_or_default().then(staged)
    }

    /// Returns the index of the checkpoint with that number. The last incomplete one stands for all
    /// that the worker has ended.
    pub(super) fn index_of(&self, number: u64) -> Option<u64> {
        let open = self.open.iter().find(|open| open.number == number);
        open.map(|open| open.index).or(self.abandoned)
    }

    /// The open checkpoint with that number is partial. Returns its index if the replicas can compare their
    /// copies there. That needs a store with all complete checkpoints.
    pub(super) fn note_partial(&mut self, number: u64, changes: &NamedChanges) -> Option<u64> {
        let open = self.open.iter().find(|open| open.number == number)?;
        if self.is_writing() || !self.ready.is_empty() {
            return None;
        }
        for (table, changes) in &changes.0 {
            self.written.add(table, changes);
        }
        Some(open.index)
    }

    /// Whether the checkpoint at that index, or a later one, is complete.
    pub(super) fn has_completed(&self, index: u64) -> bool {
        self.indexes().rev().nth(self.open.len()).is_some_and(|last| last >= index)
    }

    /// Completes the checkpoint with that number by the tables and the changes of the worker.
    pub(super) fn complete(&mut self, number: u64, mut tables: Tables, mut changes: NamedChanges) {
        // A worker that an upgrade has replaced may not have answered the earlier ones.
        self.abandon(number - 1);
        let Some(mut open) = self.take_open(number) else { return };
        self.carried.merge(open.changes);
        let erasures = open.state.erasures();
        // The late results may contain what was just erased, and an idle cluster would keep them.
        self.schedule.is_wanted |= std::mem::replace(&mut self.erasures, erasures) != erasures
            && !open.state.late.is_empty();
        tables.insert(TABLE.into(), self.table.clone());
        *changes.of(TABLE) = std::mem::take(&mut self.carried);
        let staged = self.with_carried_staged(open.staged);
        tables.extend(staged.tables);
        changes.merge(staged.changes);
        self.unsaved_log_bytes = 0;
        self.schedule.largest_record = Some(changes.sizes().max().unwrap_or(0));
        let mut bytes: usize = changes.sizes().sum();
        let mut log_bytes = open.log_bytes;
        let Open { index, term, kind, .. } = open;
        let answers = open.state.answers();
        let mut checkpoint =
            Checkpoint { index, term, state: open.state.encode(), tables, changes };
        let may_merge = |earlier: &mut Complete| {
            let fits = self.bytes_max.is_none_or(|max| earlier.bytes + bytes <= max);
            fits && earlier.kind == CheckpointKind::Ordinary
        };
        if let Some(earlier) = self.ready.pop_back_if(may_merge) {
            checkpoint = earlier.checkpoint.then(checkpoint);
            bytes += earlier.bytes;
            log_bytes += earlier.log_bytes;
        }
        self.ready.push_back(Complete {
            number: Some(number),
            checkpoint,
            bytes,
            log_bytes,
            kind,
            answers,
        });
    }

    /// Passes the complete checkpoints to the store, if that is idle.
    pub(super) fn turn(&mut self, parts: &mut Capturing<'_>) {
        // The last worker of a cluster may still owe results.
        let (unfinished, _) = parts.machine.steps().numbers();
        let is_complete =
            |open: &&Open| !open.has_worker && unfinished.is_none_or(|first| first > open.number);
        if let Some(open) = self.open.iter().rfind(is_complete) {
            self.complete(open.number, Tables::new(), NamedChanges::default());
        }
        if !self.is_writing()
            && let Some(Complete { number, checkpoint, bytes, answers, .. }) =
                self.ready.pop_front()
        {
            self.writing = Writing::Checkpoint { index: checkpoint.index, number, bytes, answers };
            self.note_written_keys(&checkpoint, parts);
            parts.actions.push(Action::Store(StoreAction::Commit(checkpoint)));
        }
    }

    fn note_written_keys(&mut self, checkpoint: &Checkpoint, parts: &Capturing<'_>) {
        if parts.consensus.is_leader() {
            self.written = WrittenKeys::default();
            return;
        }
        for (table, changes) in checkpoint.changes.0.iter().filter(|(table, _)| *table != TABLE) {
            self.written.add(table, changes);
        }
    }

    pub(super) fn stage(&self, machine: &Machine) -> CheckpointStage {
        if self.is_writing() || !self.ready.is_empty() {
            return CheckpointStage::Saving;
        }
        let Some(open) = self.open.front() else { return CheckpointStage::Ended };
        let (first_unfinished, _) = machine.steps().numbers();
        if first_unfinished.is_some_and(|first| first < open.number) {
            CheckpointStage::WaitsForSteps
        } else {
            CheckpointStage::Saving
        }
    }

    pub(super) fn take_written_keys(&mut self) -> WrittenKeys {
        std::mem::take(&mut self.written)
    }

    /// Whether the store is writing a checkpoint or a snapshot.
    pub(super) fn is_writing(&self) -> bool {
        self.writing != Writing::Nothing || self.installing.is_some()
    }

    /// The store has written a checkpoint. Returns the digest of its answers if it belongs to the present
    /// state.
    pub(super) fn written(&mut self, parts: &mut Capturing<'_>) -> Option<u64> {
        let Writing::Checkpoint { index, number, answers, .. } = std::mem::take(&mut self.writing)
        else {
            return None;
        };
        self.stored = Some(index);
        let for_worker = number.filter(|_| self.has_asked_worker);
        parts.actions.extend(for_worker.map(|number| Action::Worker(WorkerAction::Stored(number))));
        Some(answers)
    }
}

/// Snapshots that replace the state.
impl Checkpoints {
    /// Passes the checkpoint of a repair to the store, which must be idle. [`Checkpoints::restart`] follows.
    pub(super) fn write_repair(&mut self, checkpoint: Checkpoint, actions: &mut Actions) {
        assert!(!self.is_writing(), "the store has what the repair was made for");
        self.writing = Writing::Outdated;
        actions.push(Action::Store(StoreAction::Commit(checkpoint)));
    }

    /// The replica continues from that snapshot. A durable one finds it in its store, or persists it.
    pub(super) fn restart(&mut self, snapshot: &Snapshot, is_durable: bool, answers: u64) {
        self.forget_all();
        let Content::Tables(view) = &snapshot.content else { return };
        self.table = view.tables().get(TABLE).cloned().unwrap_or_default();
        if is_durable {
            self.stored = Some(snapshot.index);
        } else {
            let kind = CheckpointKind::Ordinary;
            let complete = |checkpoint| Complete {
                number: None,
                checkpoint,
                bytes: 0,
                log_bytes: 0,
                kind,
                answers,
            };
            self.ready.extend(snapshot.as_checkpoint().map(complete));
        }
    }

    /// The state machine has switched to an uploaded state. The checkpoint of that state replaces all
    /// checkpoints that the store has yet to get, and takes over their staged records.
    pub(super) fn switch(&mut self, Switch { staged, checkpoint }: Switch, answers: u64) {
        let ready = self.ready.drain(..).map(|ready| ready.checkpoint);
        let open = self.open.drain(..).map(|open| open.staged);
        let unstored = ready.chain(self.carried_staged.take()).chain(open).chain([staged]);
        let checkpoint = unstored.fold(Checkpoint::default(), Checkpoint::then).then(checkpoint);
        self.forget_all();
        self.table = checkpoint.tables.get(TABLE).cloned().unwrap_or_default();
        self.ready.push_back(Complete {
            number: None,
            bytes: checkpoint.changes.sizes().sum(),
            checkpoint,
            log_bytes: 0,
            kind: CheckpointKind::Ordinary,
            answers,
        });
    }

    /// Forgets the checkpoints of a state that was replaced. The store may still be writing one of them.
    fn forget_all(&mut self) {
        let writing =
            if self.writing == Writing::Nothing { self.writing } else { Writing::Outdated };
        *self = Self { writing, installing: self.installing, ..Self::default() };
    }

    /// The write with that number persists a snapshot with tables.
    pub(super) const fn installs(&mut self, number: u64) {
        self.installing = Some(number);
    }

    /// All writes up to that number are persisted.
    pub(super) fn persisted(&mut self, number: u64) {
        self.installing.take_if(|write| *write <= number);
    }

    /// Returns the index of the state that the store has now.
    pub(super) fn stored(&self) -> Option<u64> {
        self.stored.filter(|_| self.installing.is_none())
    }

    /// Describes the store for the measurements of space.
    pub(super) fn store_state<'a>(
        &self,
        summaries: &'a Summaries,
        is_failing: bool,
    ) -> StoreState<'a> {
        StoreState {
            summaries,
            stored_index: self.stored(),
            bytes_since_stored: self.bytes_since_stored(),
            unstored_bytes: self.unstored_bytes(),
            unsaved_log_bytes: self.unsaved_log_bytes,
            backlog_bytes: self.backlog_bytes(),
            may_save_large_record: self.may_save_large_record(),
            is_failing,
        }
    }

    /// Returns the bytes of the entries after the stored state; `None` if a later one is under way.
    fn bytes_since_stored(&self) -> Option<usize> {
        (self.latest() == self.stored()).then_some(self.schedule.bytes)
    }

    /// Whether a checkpoint is under way, and the last one had a large record or is unknown.
    fn may_save_large_record(&self) -> bool {
        self.latest() != self.stored()
            && self.schedule.largest_record.is_none_or(|it| it > LARGE_VALUE_BYTES)
    }

    /// Returns the indexes that the store has or will get, in order.
    pub(super) fn indexes(&self) -> impl DoubleEndedIterator<Item = u64> {
        let writing =
            if let Writing::Checkpoint { index, .. } = self.writing { Some(index) } else { None };
        let known = self.stored.into_iter().chain(writing);
        let ready = self.ready.iter().map(|ready| ready.checkpoint.index);
        known.chain(ready).chain(self.open.iter().map(|open| open.index))
    }

    /// Returns the index of the first checkpoint that the store has yet to get.
    pub(super) fn first_unstored(&self) -> Option<u64> {
        self.indexes().nth(self.stored.iter().count())
    }

    fn latest(&self) -> Option<u64> {
        self.indexes().next_back()
    }

    /// Returns the bytes of the complete checkpoints that the store has yet to write.
    fn unstored_bytes(&self) -> usize {
        let writing = if let Writing::Checkpoint { bytes, .. } = self.writing { bytes } else { 0 };
        writing + self.ready.iter().map(|ready| ready.bytes).sum::<usize>()
    }

    /// Whether the changes that wait for the store exceed their limit, so that the replica must accept
    /// no further calls.
    pub(super) fn is_full(&self) -> bool {
        let waiting = |bytes: fn(&Complete) -> usize| self.ready.iter().map(bytes).sum::<usize>();
        waiting(|it| it.bytes) > UNSTORED_BYTES_MAX
            || self.bytes_max.is_some_and(|max| waiting(|it| it.bytes.max(it.log_bytes)) > max)
    }

    /// Returns the size of the log after the first checkpoint that waits for the worker.
    fn backlog_bytes(&self) -> usize {
        let before_each = self.open.iter().map(|open| open.log_bytes);
        before_each.chain([self.schedule.disk_bytes]).skip(1).sum()
    }

    /// Returns the memory of the checkpoints that wait for the worker. The first of them does not count,
    /// since it also waits at a worker that keeps up.
    pub(super) fn queued_bytes(&self) -> usize {
        self.open.iter().skip(1).map(|open| open.bytes).sum()
    }

    /// Whether calls have made more changes than the disk should get at once.
    pub(super) fn exceeds_disk_limit(&self) -> bool {
        self.bytes_max.is_some_and(|max| self.unstored_bytes() > max)
    }
}

fn memory_of(changes: &Changes) -> usize {
    let mut bytes = 0;
    for (key, record) in changes.iter() {
        bytes += RECORD_BYTES + key.len() + record.map_or(0, |record| record.value.len());
    }
    bytes
}
