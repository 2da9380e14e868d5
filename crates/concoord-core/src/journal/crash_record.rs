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
//!    that has crashed two workers: it refuses a read, and reports a logged step to the core. The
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

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::path::Path;
use std::time::{Duration, Instant};

use concoord_core::replica::WorkerAction;
use concoord_protocol::call::CallId;
use concoord_protocol::view::ReplicaId;
use serde::{Deserialize, Serialize};

use super::crash_file::CrashFile;

/// Number of strikes after which a suspect does not run again.
const STRIKES_MAX: u8 = 2;

/// The same for a step that may have finished, although the record does not say so.
const STRIKES_MAX_IN_DOUBT: u8 = 5;

/// How long a replica that stops waits to learn whether its worker is dying. The kernel frees the
/// memory of a process before it reports its end, and systemd may be faster.
const STOP_TIMEOUT: Duration = Duration::from_secs(1);
const STOP_POLL_INTERVAL: Duration = Duration::from_millis(10);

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

/// What the next process must know.
#[derive(Debug, Default, Serialize, Deserialize)]
struct Evidence {
    /// The boot id of the kernel.
    boot: Option<String>,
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
pub(crate) struct CrashRecord {
    file: Option<CrashFile>,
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
    progress_at: Option<Instant>,
}

impl CrashRecord {
    /// Continues the record in that file. `last_index` is the last entry in the replica's log.
    pub(crate) fn open(path: &Path, replica: ReplicaId, boot: String, last_index: u64) -> Self {
        let (file, found) = match CrashFile::open::<Evidence>(path, replica) {
            Ok(opened) => opened,
            Err(error) => {
                let path = path.display();
                tracing::warn!("calls that kill this replica can't be found: {path}: {error}");
                return Self::default();
            }
        };
        let mut this = Self { file: Some(file), last_index_before: last_index, ..Self::default() };
        if let Some((evidence, progress)) = found {
            this.finished_before = evidence.finished.max(progress);
            this.steps_left = SUSPECT_STEPS_MAX;
            this.reads_left = if evidence.has_stopped_idle { 0 } else { SUSPECT_READS };
            this.evidence =
                Evidence { finished: this.finished_before, has_stopped_idle: false, ..evidence };
            this.strike();
        }
        if this.evidence.boot.as_ref() != Some(&boot) {
            this.evidence.doubtful_index = last_index;
            this.evidence.boot = Some(boot);
        }
        this.save();
        this
    }

    /// Records that the replica stops. Its worker must still be supervised.
    pub(crate) async fn close(record: &RefCell<Self>) {
        let running = record.borrow().evidence.running;
        let end = Instant::now() + STOP_TIMEOUT;
        while running.is_some()
            && record.borrow().evidence.running == running
            && Instant::now() < end
        {
            tokio::time::sleep(STOP_POLL_INTERVAL).await;
        }
        record.borrow_mut().stop();
    }

    /// The replica stops, so the suspect that still runs gets no strike. Nothing is written later.
    pub(super) fn stop(&mut self) {
        self.evidence.running = None;
        self.evidence.has_stopped_idle = self.answered >= self.requested;
        self.save();
        self.file = None;
    }

    /// Records that the worker has finished all steps up to this one. Call it in each turn.
    pub(crate) fn record_progress(&mut self, step: u64, now: Instant) {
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
    pub(crate) fn examine(&mut self, action: &WorkerAction, step_of: impl Fn(u64) -> Option<u64>) {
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
            | WorkerAction::SaveChanges(_)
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
