//! The units at which workers have ended, and the promises that follow from that.
//!
//! A durable replica keeps this record across restarts. If a call exhausts the memory, Kubernetes kills
//! all processes of the container, and the replica would otherwise run the call again, for ever.
//!
//! # Invariants
//!
//! - A unit that has run to its end is no suspect any more. So other crashes must hit it in a row.
//! - There is no promise for a *settled* step: one that this replica has revealed, or that the log keeps.
//! - A promise outlives the skip. After a restart, the replica may not know yet that this is committed.

use std::time::Duration;

use concoord_protocol::call::CallId;
use concoord_protocol::unit::{Attempt, Culprit, Mark, Restrictions};
use serde::{Deserialize, Serialize};

use crate::replica::Limits;

/// The shortest time between two writes of the worker's progress to the disk.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(100);

const SUSPECTS_MAX: usize = 32;

/// How a worker has ended.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum WorkerEnd {
    Timeout,
    Crash,
    WithReplica,
}

impl WorkerEnd {
    /// So many ends in a row prove that the unit is their cause.
    const fn needed(self) -> u8 {
        match self {
            Self::Timeout => 1,
            Self::Crash => 2,
            Self::WithReplica => 3,
        }
    }
}

/// Identifies a step or a read across restarts, which its number in the journal does not.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum WorkId {
    Step(Attempt),
    Read(CallId),
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct Suspect {
    id: WorkId,
    culprit: Culprit,
    ends: u8,
    /// Whether it must not run again. For a step, this is the promise.
    is_barred: bool,
    /// Its number in the journal, once a worker has got it.
    #[serde(skip)]
    number: Option<u64>,
}

/// Keeps a [`CrashRecord`] for the next process. The replica can do without, so nothing fails.
pub trait EvidenceWriter {
    /// Writes the evidence. It must outlive the process when this returns, and with `sync` the host.
    fn write(&self, evidence: &Evidence, sync: bool);

    /// Starts to persist that the worker has finished all steps up to this one. Returns false if the
    /// disk is busy with earlier ones.
    fn write_progress(&self, step: u64) -> bool;
}

/// What the next process must know.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Evidence {
    /// The replica was stopped, so the unit that was running then is no suspect.
    has_stopped: bool,
    /// The latest one is last.
    suspects: Vec<Suspect>,
}

/// The record of one replica. The journals of all versions of the code share it.
#[derive(Default)]
pub struct CrashRecord {
    file: Option<Box<dyn EvidenceWriter>>,
    evidence: Evidence,
    /// The last step that this replica has revealed.
    revealed: u64,
    limits: Limits,
    /// The progress that was last written, and when.
    progress: u64,
    progress_at: Option<Duration>,
}

impl CrashRecord {
    /// Continues from what the last process has left: its evidence, the last step that it has
    /// `revealed`, and the last `mark` of its worker.
    #[must_use]
    pub fn open(
        file: Box<dyn EvidenceWriter>,
        evidence: Evidence,
        revealed: u64,
        mark: Option<Mark>,
    ) -> Self {
        let mut this = Self { file: Some(file), evidence, revealed, ..Self::default() };
        if !std::mem::take(&mut this.evidence.has_stopped)
            && let Some(mark) = mark
            && this.count_end(&mark, WorkerEnd::WithReplica, false)
        {
            tracing::warn!("this replica was killed three times in a row during {}", mark.unit);
        }
        this.save(false);
        this
    }

    /// The replica stops. Nothing is written later.
    pub fn stop(&mut self) {
        self.evidence.has_stopped = true;
        self.save(false);
        self.file = None;
    }

    /// Records that the replica reveals all steps up to this one. Call it in each turn.
    pub fn record_progress(&mut self, step: u64, now: Duration) {
        self.revealed = self.revealed.max(step);
        if let Some(file) = &self.file
            && self.revealed > self.progress
            && self.progress_at.is_none_or(|at| now >= at + PROGRESS_INTERVAL)
            && file.write_progress(self.revealed)
        {
            (self.progress, self.progress_at) = (self.revealed, Some(now));
        }
    }

    pub(super) fn set_limits(&mut self, limits: Limits) {
        self.limits = limits;
    }

    pub(super) const fn restrictions(&self) -> &Restrictions {
        &self.limits.restrictions
    }

    pub(super) fn is_settled(&self, step: u64) -> bool {
        step <= self.revealed.max(self.limits.settled)
    }

    /// Counts the end of a worker in that unit. Returns whether the unit is proven to be the cause.
    pub(super) fn count_end(&mut self, mark: &Mark, ending: WorkerEnd, was_slow: bool) -> bool {
        let Mark { attempt, call, place, ref unit, .. } = *mark;
        let id = attempt.map_or(WorkId::Read(call), WorkId::Step);
        let is_same = |it: &mut Suspect| !it.is_barred && it.id == id && it.culprit.place == place;
        let ends =
            self.evidence.suspects.extract_if(.., is_same).next().map_or(1, |it| it.ends + 1);
        let is_proven = ends >= ending.needed();
        if !(is_proven && attempt.is_some_and(|it| self.is_settled(it.step))) {
            let method = Some(unit.method_name()).filter(|it| !it.method.is_empty());
            let culprit = Culprit { place, method, was_slow };
            self.add(Suspect { id, culprit, ends, is_barred: is_proven, number: None });
        }
        self.save(is_proven);
        is_proven
    }

    /// The log has ended this attempt, perhaps without a promise of this replica.
    pub(super) fn bar(&mut self, attempt: Attempt) {
        let (id, culprit) = (WorkId::Step(attempt), Culprit::default());
        if !self.evidence.suspects.iter().any(|it| it.id == id && it.is_barred) {
            self.add(Suspect { id, culprit, ends: 0, is_barred: true, number: None });
            self.save(false);
        }
    }

    /// Whether any read, or any step from that one on, is a suspect.
    pub(super) fn has_suspects(&self, first_step: Option<u64>) -> bool {
        self.evidence.suspects.iter().any(|suspect| match suspect.id {
            WorkId::Step(attempt) => first_step.is_some_and(|first| first <= attempt.step),
            WorkId::Read(_) => first_step.is_none(),
        })
    }

    /// The worker is about to get the step or read with that number. Returns the culprit if it must not.
    pub(super) fn check(&mut self, id: WorkId, number: u64) -> Option<Culprit> {
        let is_kept = matches!(id, WorkId::Step(it) if it.step <= self.limits.settled);
        for suspect in self.evidence.suspects.iter_mut().filter(|it| it.id == id) {
            if suspect.is_barred && !is_kept {
                return Some(suspect.culprit.clone());
            }
            suspect.number = Some(number);
        }
        None
    }

    /// The worker has answered all steps and reads up to that number.
    pub(super) fn answered(&mut self, number: u64) {
        self.forget(|suspect| suspect.number.is_some_and(|it| it <= number));
    }

    pub(super) fn forget_read(&mut self, call: CallId) {
        self.forget(|suspect| suspect.id == WorkId::Read(call));
    }

    fn forget(&mut self, is_over: impl FnMut(&mut Suspect) -> bool) {
        if self.evidence.suspects.extract_if(.., is_over).count() > 0 {
            self.save(false);
        }
    }

    fn add(&mut self, suspect: Suspect) {
        let suspects = &mut self.evidence.suspects;
        if suspects.len() >= SUSPECTS_MAX {
            // The promise for the latest step may still count.
            let rank = |it: &Suspect| match it.id {
                WorkId::Step(attempt) => Some(attempt),
                WorkId::Read(_) => None,
            };
            let first = suspects.iter().enumerate().min_by_key(|(_, it)| (rank(it), it.is_barred));
            suspects.remove(first.map_or(0, |(at, _)| at));
        }
        suspects.push(suspect);
    }

    fn save(&self, sync: bool) {
        if let Some(file) = &self.file {
            file.write(&self.evidence, sync);
        }
    }
}
