//! The units at which workers have ended, and those that must not run again.
//!
//! A unit that was running when a worker ended is a *suspect*. After one timeout, or several crashes in a
//! row, it is the *culprit*. The replica then *quarantines* the attempt at its step: no worker gets it
//! until the log has a verdict.
//!
//! A durable replica keeps this record across restarts. If a call exhausts the memory, Kubernetes kills
//! all processes of the container, and the replica would otherwise run the call again, for ever.
//!
//! # Invariants
//!
//! - A unit that has run to its end is no suspect any more. So only crashes in a row count against it.
//! - No crash or timeout quarantines a *final* step: one that this replica has externalized, or that the
//!   log has decided to keep. An earlier quarantine has no effect once the log has decided its step.
//! - A quarantine outlasts the skip. After a restart, the replica may not know yet that the skip is
//!   committed.

use std::collections::BTreeMap;
use std::time::Duration;

use concoord_protocol::activity::WorkerReport;
use concoord_protocol::call::CallId;
use concoord_protocol::unit::{Attempt, Culprit, Mark, MethodName, Place, Restrictions, Unit};
use serde::{Deserialize, Serialize};

use crate::replica::Limits;

/// The shortest time between two writes of the worker's progress to the disk.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(100);

const SUSPECTS_MAX: usize = 32;

/// A shorter run raises no time limit.
const NOTABLE_RUN: Duration = Duration::from_millis(250);

/// How a worker has ended.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum WorkerEnd {
    Timeout,
    Crash,
    WithReplica,
}

impl WorkerEnd {
    /// Returns how many ends of this kind in a row prove that the unit is their cause.
    const fn needed(self) -> u8 {
        match self {
            Self::Timeout => 1,
            Self::Crash => 2,
            Self::WithReplica => 3,
        }
    }
}

/// Whether a unit is proven to end workers, or only suspected.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Cause {
    Suspected,
    Proven,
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
    /// Whether it must not run again. The file keeps the name that release 2.2 has given this field.
    #[serde(rename = "is_barred")]
    is_quarantined: bool,
    /// Its number in the journal, once a worker has got it.
    #[serde(skip)]
    number: Option<u64>,
}

impl Suspect {
    /// Returns the attempt at its step; `None` for a read.
    const fn attempt(&self) -> Option<Attempt> {
        match self.id {
            WorkId::Step(attempt) => Some(attempt),
            WorkId::Read(_) => None,
        }
    }

    /// Whether that work must not run. A replica may abstain at an attempt before it knows that the log
    /// has ended the earlier ones. So those must not run either.
    fn forbids(&self, work: WorkId) -> bool {
        let is_covered = match (self.id, work) {
            (WorkId::Step(own), WorkId::Step(other)) => own.step == other.step && other <= own,
            _ => self.id == work,
        };
        self.is_quarantined && is_covered
    }
}

/// Keeps a [`CrashRecord`] for the next process. The replica works without the record, so no method
/// returns an error.
pub trait EvidenceWriter {
    /// Writes the evidence. On return, it survives the end of the process. With `sync`, it also survives
    /// a loss of power.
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
    /// The last step that this replica has externalized.
    externalized: u64,
    limits: Limits,
    /// The longest time that a unit of each method has taken, of those that have ended.
    longest_runs: BTreeMap<MethodName, Duration>,
    /// The last step that was written to the disk as finished.
    progress: u64,
    /// The time of that write.
    progress_at: Option<Duration>,
}

impl CrashRecord {
    /// Continues from what the last process has left: its evidence, the last step that it has
    /// `externalized`, and the last `mark` of its worker.
    #[must_use]
    pub fn open(
        file: Box<dyn EvidenceWriter>,
        evidence: Evidence,
        externalized: u64,
        mark: Option<Mark>,
    ) -> Self {
        let mut this = Self { file: Some(file), evidence, externalized, ..Self::default() };
        let was_killed = !this.evidence.has_stopped;
        this.evidence.has_stopped = false;
        if was_killed && let Some(mark) = mark {
            let cause = this.count_end(&mark, WorkerEnd::WithReplica, false);
            if cause == Cause::Proven {
                tracing::warn!("this replica was killed three times in a row during {}", mark.unit);
            }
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

    /// Records that the replica externalizes all steps up to this one. Call it in each turn.
    pub fn record_progress(&mut self, step: u64, now: Duration) {
        self.externalized = self.externalized.max(step);
        let Some(file) = &self.file else { return };
        let is_news = self.externalized > self.progress;
        let is_due = self.progress_at.is_none_or(|at| now >= at + PROGRESS_INTERVAL);
        if is_news && is_due && file.write_progress(self.externalized) {
            self.progress = self.externalized;
            self.progress_at = Some(now);
        }
    }

    pub(super) fn set_limits(&mut self, limits: Limits) {
        self.limits = limits;
    }

    pub(super) const fn restrictions(&self) -> &Restrictions {
        &self.limits.restrictions
    }

    pub(super) fn learn_run_times(&mut self, report: &WorkerReport) {
        for (method, time) in &report.methods {
            if let Some(longest) = self.longest_runs.get_mut(method) {
                *longest = time.longest.max(*longest);
            } else if time.longest > NOTABLE_RUN {
                self.longest_runs.insert(method.clone(), time.longest);
            }
        }
    }

    /// Returns the longest time that the method of that unit has taken, if that is notable.
    pub(super) fn longest_run(&self, unit: &Unit) -> Duration {
        self.longest_runs.get(&unit.method_name()).copied().unwrap_or_default()
    }

    /// Whether that step can't be skipped any more.
    pub(super) fn is_final(&self, step: u64) -> bool {
        step <= self.externalized.max(self.limits.decided)
    }

    /// Whether the marked unit belongs to a step that can't be skipped any more.
    pub(super) fn is_in_final_step(&self, mark: &Mark) -> bool {
        mark.attempt.is_some_and(|attempt| self.is_final(attempt.step))
    }

    /// Counts the end of a worker against the marked unit.
    pub(super) fn count_end(&mut self, mark: &Mark, ending: WorkerEnd, was_slow: bool) -> Cause {
        let id = match mark.attempt {
            Some(attempt) => WorkId::Step(attempt),
            None => WorkId::Read(mark.call),
        };
        let earlier = self.take_suspect(id, mark.place);
        let ends = earlier.map_or(1, |suspect| suspect.ends + 1);
        let is_proven = ends >= ending.needed();

        // A final step must run, so it gets no quarantine.
        let must_run = is_proven && self.is_in_final_step(mark);
        if !must_run {
            let has_method = !mark.unit.method.is_empty();
            let method = if has_method { Some(mark.unit.method_name()) } else { None };
            let culprit = Culprit { place: mark.place, method, was_slow };
            self.add(Suspect { id, culprit, ends, is_quarantined: is_proven, number: None });
        }
        // A quarantine must survive a loss of power.
        self.save(is_proven);
        if is_proven { Cause::Proven } else { Cause::Suspected }
    }

    /// Removes the suspect at that place, unless it is quarantined.
    fn take_suspect(&mut self, id: WorkId, place: Place) -> Option<Suspect> {
        let suspects = &mut self.evidence.suspects;
        let at = suspects
            .iter()
            .position(|it| !it.is_quarantined && it.id == id && it.culprit.place == place)?;
        Some(suspects.remove(at))
    }

    /// Quarantines an attempt that the log has ended. It need not have failed at this replica.
    pub(super) fn quarantine(&mut self, attempt: Attempt) {
        if self.add_quarantine(attempt, &Culprit::default()) {
            self.save(false);
        }
    }

    /// Quarantines an attempt that has failed at the leader. That relies on it, also after a loss of power.
    pub(super) fn abstain(&mut self, attempt: Attempt, culprit: &Culprit) {
        if self.add_quarantine(attempt, culprit) {
            self.save(true);
        }
    }

    /// Returns false if the attempt had a quarantine.
    fn add_quarantine(&mut self, attempt: Attempt, culprit: &Culprit) -> bool {
        let id = WorkId::Step(attempt);
        if self.evidence.suspects.iter().any(|it| it.id == id && it.is_quarantined) {
            return false;
        }
        let culprit = culprit.clone();
        self.add(Suspect { id, culprit, ends: 0, is_quarantined: true, number: None });
        true
    }

    /// Whether any read is a suspect.
    pub(super) fn suspects_a_read(&self) -> bool {
        self.evidence.suspects.iter().any(|suspect| matches!(suspect.id, WorkId::Read(_)))
    }

    /// Whether that step or a later one has a suspect.
    pub(super) fn suspects_a_step_from(&self, first: u64) -> bool {
        let mut attempts = self.evidence.suspects.iter().filter_map(Suspect::attempt);
        attempts.any(|attempt| attempt.step >= first)
    }

    /// The worker is about to get the step or read with that number. Returns the culprit if that
    /// step or read is quarantined.
    pub(super) fn check(&mut self, id: WorkId, number: u64) -> Option<Culprit> {
        let is_kept = matches!(id, WorkId::Step(attempt) if attempt.step <= self.limits.decided);
        for suspect in &mut self.evidence.suspects {
            if suspect.forbids(id) && !is_kept {
                return Some(suspect.culprit.clone());
            }
            if suspect.id == id {
                suspect.number = Some(number);
            }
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
        let forgotten = self.evidence.suspects.extract_if(.., is_over).count();
        if forgotten > 0 {
            self.save(false);
        }
    }

    fn add(&mut self, suspect: Suspect) {
        let suspects = &mut self.evidence.suspects;
        if suspects.len() >= SUSPECTS_MAX {
            // Drop a read, or else the earliest step: the quarantine of the latest step may still count.
            let ranked = suspects.iter().enumerate();
            let least_needed =
                ranked.min_by_key(|(_, suspect)| (suspect.attempt(), suspect.is_quarantined));
            let (at, _) = least_needed.expect("the list is full");
            suspects.remove(at);
        }
        suspects.push(suspect);
    }

    fn save(&self, sync: bool) {
        if let Some(file) = &self.file {
            file.write(&self.evidence, sync);
        }
    }
}
