//! Finds a call that kills the replica together with its worker, across restarts.
//!
//! # The problem
//!
//! If a call exhausts the memory, Kubernetes kills all processes of the container, and systemd may
//! stop the whole unit. The journal is then lost with its suspects. After a restart the replica runs
//! the call again, for ever.
//!
//! # The steps
//!
//! 1. A durable replica records up to which step its worker has finished, ten times a second at
//!    most. No call waits for this.
//! 2. After a restart, all later steps in the log are *suspects*. So are the first reads, because
//!    a client repeats the read that it waits for. A suspect runs alone, and is recorded before it
//!    starts and after it has ended.
//! 3. If the worker or the replica dies in between, that is one *strike* for this suspect.
//! 4. A suspect with [`STRIKES_MAX`] strikes does not run again. The journal treats it like a call
//!    that has crashed two workers: it refuses a read, and reports a logged step to the replica. The
//!    replicas then agree whether to skip it.
//!
//! # Invariants
//!
//! - A step that is recorded as finished gets no strike. Its reply may have reached the client.
//! - A suspect that ends loses its strikes. So other crashes must hit the same call three times.
//! - A stop of the replica is no strike, unless the worker has died.
//! - If the record was missing or is from another boot, it may lack finished steps. The steps that
//!   were in the log then need [`STRIKES_MAX_IN_DOUBT`] strikes. They can't be exempt: a call that
//!   exhausts the memory may move its pod to another host each time.
//! - A step that the log skips does not run again. After a restart the replica may not know yet that
//!   the entry which skips it is committed.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::time::Duration;

use concoord_protocol::call::CallId;
use serde::{Deserialize, Serialize};

use crate::replica::WorkerAction;

/// Number of strikes after which a suspect does not run again.
const STRIKES_MAX: u8 = 2;

/// The same for a step that may have finished, although the record does not say so.
const STRIKES_MAX_IN_DOUBT: u8 = 5;

/// The shortest time between two records of the worker's progress.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(100);

/// Maximum logged steps that are suspects after a restart. If the deadly one comes later, the
/// recorded progress is nearer to it at the next restart.
const SUSPECT_STEPS_MAX: usize = 32 << 10;

/// Number of reads that are suspects after a restart.
const SUSPECT_READS: usize = 1 << 10;

/// Maximum suspects whose strikes are remembered.
const REMEMBERED_MAX: usize = 32;

/// Identifies a call across restarts, which the number in the journal does not.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum Suspect {
    Step(u64),
    Read(CallId),
}

/// Keeps a [`CrashRecord`] for the next process. The replica can do without, so nothing fails.
pub trait EvidenceWriter {
    /// Writes the evidence. It must outlive the process when this returns.
    fn write(&self, evidence: &Evidence);

    /// Starts to persist that the worker has finished all steps up to this one. Returns false if the
    /// disk is busy with earlier ones.
    fn write_progress(&self, step: u64) -> bool;
}

/// What the next process must know.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Evidence {
    /// The boot id of the kernel.
    boot: String,
    /// A worker has finished all steps up to this one.
    finished: u64,
    /// The entries up to this index may have finished steps that `finished` lacks.
    doubtful_index: u64,
    /// The replica has stopped, and its worker had answered all calls.
    has_stopped_idle: bool,
    /// The suspect that the worker runs now.
    running: Option<Suspect>,
    /// The suspects with strikes, the latest last.
    strikes: Vec<(Suspect, u8)>,
}

/// The record of one replica. The default, for a replica without a data folder, has no suspects.
#[derive(Default)]
pub struct CrashRecord {
    file: Option<Box<dyn EvidenceWriter>>,
    evidence: Evidence,
    /// The last step that earlier processes have finished.
    finished_before: u64,
    /// The last entry that they can have applied.
    last_index_before: u64,
    /// How many more steps and reads may become suspects.
    steps_left: usize,
    reads_left: usize,
    /// The suspects that have not ended, by their number in the journal. Each has its maximum of
    /// strikes.
    suspects: BTreeMap<u64, (Suspect, u8)>,
    /// The numbers of the last call for the worker, and of the last one that it has answered.
    requested: u64,
    answered: u64,
    /// The progress that was last recorded, and when.
    progress: u64,
    progress_at: Option<Duration>,
}

impl CrashRecord {
    /// Continues from the evidence and the progress that were `found` in the file. `last_index` is
    /// the last entry in the replica's log.
    #[must_use]
    pub fn open(
        file: Box<dyn EvidenceWriter>,
        found: Option<(Evidence, u64)>,
        boot: String,
        last_index: u64,
    ) -> Self {
        let mut this = Self { file: Some(file), last_index_before: last_index, ..Self::default() };
        let is_same_boot = found.as_ref().is_some_and(|(evidence, _)| evidence.boot == boot);
        if let Some((evidence, progress)) = found {
            this.finished_before = evidence.finished.max(progress);
            this.steps_left = SUSPECT_STEPS_MAX;
            this.reads_left = if evidence.has_stopped_idle { 0 } else { SUSPECT_READS };
            this.evidence =
                Evidence { finished: this.finished_before, has_stopped_idle: false, ..evidence };
            this.strike();
        }
        if !is_same_boot {
            this.evidence.doubtful_index = last_index;
            this.evidence.boot = boot;
        }
        this.save();
        this
    }

    /// Returns the number of the suspect that the worker runs now.
    #[must_use]
    pub fn running(&self) -> Option<u64> {
        let running = self.evidence.running?;
        self.suspects.iter().find(|(_, (it, _))| *it == running).map(|(number, _)| *number)
    }

    /// The replica stops, so the suspect that still runs gets no strike. Nothing is written later.
    pub fn stop(&mut self) {
        self.evidence.running = None;
        self.evidence.has_stopped_idle = self.answered >= self.requested;
        self.save();
        self.file = None;
    }

    /// Records that the worker has finished all steps up to this one. Call it in each turn.
    pub fn record_progress(&mut self, step: u64, now: Duration) {
        let finished = self.evidence.finished.max(step);
        self.evidence.finished = finished;
        if let Some(file) = &self.file
            && finished > self.progress
            && self.progress_at.is_none_or(|at| now >= at + PROGRESS_INTERVAL)
            && file.write_progress(finished)
        {
            self.progress = finished;
            self.progress_at = Some(now);
        }
    }

    /// Finds the suspects in a request, before the journal gets it. `step_of` returns the step of
    /// the call with that number.
    pub fn examine(&mut self, action: &WorkerAction, step_of: impl Fn(u64) -> Option<u64>) {
        if let WorkerAction::Apply { calls, .. } | WorkerAction::Read { calls, .. } = action {
            self.requested = calls.last().map_or(self.requested, |call| call.number);
        }
        match action {
            WorkerAction::Apply { index, calls, .. } if *index <= self.last_index_before => {
                let is_doubtful = *index <= self.evidence.doubtful_index;
                let max = if is_doubtful { STRIKES_MAX_IN_DOUBT } else { STRIKES_MAX };
                for call in calls {
                    let Some(step) = step_of(call.number) else { continue };
                    let is_new = step > self.finished_before && self.steps_left > 0;
                    if is_new || self.strikes_of(Suspect::Step(step)) >= max {
                        self.steps_left = self.steps_left.saturating_sub(1);
                        self.suspects.insert(call.number, (Suspect::Step(step), max));
                    }
                }
            }
            WorkerAction::Read { calls, .. } => {
                for call in calls.iter().take(self.reads_left) {
                    self.reads_left -= 1;
                    self.suspects
                        .insert(call.number, (Suspect::Read(call.step.label().0), STRIKES_MAX));
                }
            }
            WorkerAction::Skip(number) => {
                if let Some(step) = step_of(*number).filter(|step| *step > self.finished_before) {
                    self.set_strikes(Suspect::Step(step), u8::MAX);
                    self.save();
                }
            }
            WorkerAction::Apply { .. }
            | WorkerAction::Snapshot(_)
            | WorkerAction::Checkpoint(..)
            | WorkerAction::Open(_)
            | WorkerAction::SaveChanges(..)
            | WorkerAction::Stored(_)
            | WorkerAction::Restore(_)
            | WorkerAction::Code(_) => {}
        }
    }

    /// Whether any call with one of these numbers must run alone.
    pub(super) fn has_suspect(&self, numbers: RangeInclusive<u64>) -> bool {
        self.suspects.range(numbers).next().is_some()
    }

    /// Whether the call with that number must not run.
    pub(super) fn has_all_strikes(&self, number: u64) -> bool {
        self.suspects.get(&number).is_some_and(|(suspect, max)| self.strikes_of(*suspect) >= *max)
    }

    /// The worker is about to run the call with that number alone.
    pub(super) fn begin(&mut self, number: u64) {
        if let Some((suspect, _)) = self.suspects.get(&number) {
            self.evidence.running = Some(*suspect);
            self.save();
        }
    }

    /// The worker has answered the call with that number.
    pub(super) fn end(&mut self, number: u64) {
        self.answered = self.answered.max(number);
        let Some((suspect, _)) = self.suspects.remove(&number) else { return };
        // A skipped call was not running, and keeps its strikes.
        if self.evidence.running.take_if(|running| *running == suspect).is_some() {
            self.set_strikes(suspect, 0);
            if let Suspect::Step(step) = suspect {
                self.evidence.finished = self.evidence.finished.max(step);
            }
            self.save();
        }
    }

    /// The worker has ended while this process continues.
    pub(super) fn worker_ended(&mut self) {
        if self.evidence.running.is_some() {
            self.strike();
            self.save();
        }
    }

    /// Counts a strike for the suspect that was running, if there is one.
    fn strike(&mut self) {
        if let Some(suspect) = self.evidence.running.take() {
            self.set_strikes(suspect, self.strikes_of(suspect).saturating_add(1));
        }
    }

    fn strikes_of(&self, suspect: Suspect) -> u8 {
        let found = self.evidence.strikes.iter().find(|(other, _)| *other == suspect);
        found.map_or(0, |(_, strikes)| *strikes)
    }

    fn set_strikes(&mut self, suspect: Suspect, count: u8) {
        let strikes = &mut self.evidence.strikes;
        strikes.retain(|(other, _)| *other != suspect);
        if count > 0 {
            strikes.push((suspect, count));
        }
        if strikes.len() > REMEMBERED_MAX {
            strikes.remove(0);
        }
    }

    fn save(&self) {
        if let Some(file) = &self.file {
            file.write(&self.evidence);
        }
    }
}
