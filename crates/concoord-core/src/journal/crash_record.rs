//! Records which units were running when a worker crashed or timed out, and which units must not run
//! again. A *unit* is one piece of user code in a step or a read, such as a method call or a timer.
//!
//! A unit that was running when a worker ended is a *suspect*. After one timeout, or several crashes in
//! a row, the unit is the *culprit*. The replica then *quarantines* this attempt to run the step: no
//! worker gets the step until the log has a *verdict*, an entry that says whether to skip the unit.
//!
//! A durable replica keeps this record across restarts. If a call exhausts the memory, Kubernetes kills
//! all processes of the container, and the replica would otherwise run the call again, for ever.
//!
//! # Invariants
//!
//! - A unit that has run to its end is no longer a suspect. So only consecutive crashes are counted.
//! - No crash or timeout quarantines a *final* step. A step is final if the log has decided to keep it,
//!   or if this replica has *externalized* it: has made its effect visible, for example in a reply. An
//!   earlier quarantine has no effect once the log has decided its step.
//! - A quarantine stays after the log has skipped the unit, because after a restart, the replica may
//!   not know yet that the skip is committed.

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

/// Runs of a method that take longer than this are remembered, and can raise the method's time limit.
const NOTABLE_RUN: Duration = Duration::from_millis(250);

/// How a worker has ended.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum WorkerEnd {
    Timeout,
    Crash,
    WithReplica,
}

impl WorkerEnd {
    /// Returns how many times in a row a worker must end in this way during a unit, until the unit
    /// counts as the cause.
    const fn needed(self) -> u8 {
        match self {
            Self::Timeout => 1,
            Self::Crash => 2,
            Self::WithReplica => 3,
        }
    }
}

/// Whether a unit is proven to make workers crash or time out, or is only suspected of it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Cause {
    Suspected,
    Proven,
}

/// Identifies a step or a read. Unlike the number in the journal, this id stays the same after a
/// restart.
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
    /// Whether the step or read must not run again. In the file, the field keeps its name from release
    /// 2.2.
    #[serde(rename = "is_barred")]
    is_quarantined: bool,
    /// The number of the step or read in the journal; `None` until it is passed to a worker.
    #[serde(skip)]
    number: Option<u64>,
}

impl Suspect {
    /// Returns the attempt at a step in which the suspected unit ran; `None` if it ran in a read.
    const fn attempt(&self) -> Option<Attempt> {
        match self.id {
            WorkId::Step(attempt) => Some(attempt),
            WorkId::Read(_) => None,
        }
    }

    /// Whether `work` must not run, because this suspect is quarantined: it is kept from all
    /// workers until the log decides whether to skip it. The quarantine also covers earlier
    /// attempts at the same step, because a replica may quarantine the leader's attempt before it
    /// learns that the log has ended the earlier attempts.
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
    /// Writes the saved part of the crash record. On return, the data survives the end of the
    /// process. With `sync`, it also survives a loss of power.
    fn write(&self, evidence: &Evidence, sync: bool);

    /// Starts to persist that the worker has finished all steps up to `step`. Returns false if the disk
    /// is still busy with earlier writes of the progress.
    fn write_progress(&self, step: u64) -> bool;
}

/// The part of the crash record that is saved for the next start of the replica.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Evidence {
    /// Whether the replica has stopped in an orderly way. If so, the unit that was running is not
    /// suspected of a crash.
    has_stopped: bool,
    /// The units that were running when a worker crashed or timed out, from the oldest to the
    /// newest.
    suspects: Vec<Suspect>,
}

/// The crash record of one replica. Each version of the hosted code has a journal, and all share this
/// record.
#[derive(Default)]
pub struct CrashRecord {
    file: Option<Box<dyn EvidenceWriter>>,
    evidence: Evidence,
    /// The last step whose effect this replica has externalized (made visible outside).
    externalized: u64,
    limits: Limits,
    /// For each method with a run longer than [`NOTABLE_RUN`]: the duration of its longest finished
    /// run.
    longest_runs: BTreeMap<MethodName, Duration>,
    /// The last step that was written to the disk as finished.
    progress: u64,
    /// When `progress` was last written to the disk.
    progress_at: Option<Duration>,
}

impl CrashRecord {
    /// Opens the record with the data that the previous process has saved: its evidence, the last
    /// step whose effect it has made visible outside (`externalized`), and the last `mark` of its
    /// worker, which names the unit that was running.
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

    /// Records that the replica stops in an orderly way. The file is not written after this call.
    pub fn stop(&mut self) {
        self.evidence.has_stopped = true;
        self.save(false);
        self.file = None;
    }

    /// Records that the effects of all steps up to `step` become visible outside of this replica. Call
    /// this in each turn.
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

    /// Returns the longest finished run of the unit's method; zero if no run exceeded [`NOTABLE_RUN`].
    pub(super) fn longest_run(&self, unit: &Unit) -> Duration {
        self.longest_runs.get(&unit.method_name()).copied().unwrap_or_default()
    }

    /// Whether `step` can no longer be skipped, because its effect is visible outside of this
    /// replica, or the log has decided to keep it.
    pub(super) fn is_final(&self, step: u64) -> bool {
        step <= self.externalized.max(self.limits.decided)
    }

    /// Whether the unit that `mark` names belongs to a step that can no longer be skipped.
    pub(super) fn is_in_final_step(&self, mark: &Mark) -> bool {
        mark.attempt.is_some_and(|attempt| self.is_final(attempt.step))
    }

    /// Records that a worker ended while it ran the unit that `mark` names. Returns whether this has
    /// now happened often enough to prove that the unit is the cause.
    pub(super) fn count_end(&mut self, mark: &Mark, ending: WorkerEnd, was_slow: bool) -> Cause {
        let id = match mark.attempt {
            Some(attempt) => WorkId::Step(attempt),
            None => WorkId::Read(mark.call),
        };
        let earlier = self.take_suspect(id, mark.place);
        let ends = earlier.map_or(1, |suspect| suspect.ends + 1);
        let is_proven = ends >= ending.needed();

        // A step that can no longer be skipped must run, so it is not kept from the worker
        // (quarantined).
        let must_run = is_proven && self.is_in_final_step(mark);
        if !must_run {
            let has_method = !mark.unit.method.is_empty();
            let method = if has_method { Some(mark.unit.method_name()) } else { None };
            let culprit = Culprit { place: mark.place, method, was_slow };
            self.add(Suspect { id, culprit, ends, is_quarantined: is_proven, number: None });
        }
        // Sync the file if the unit is the proven cause, because its quarantine (the ban on running
        // it again) must survive a loss of power.
        self.save(is_proven);
        if is_proven { Cause::Proven } else { Cause::Suspected }
    }

    /// Removes and returns the suspected unit at the position `place` in the step or read `id`,
    /// unless the unit is quarantined (must not run again).
    fn take_suspect(&mut self, id: WorkId, place: Place) -> Option<Suspect> {
        let suspects = &mut self.evidence.suspects;
        let at = suspects
            .iter()
            .position(|it| !it.is_quarantined && it.id == id && it.culprit.place == place)?;
        Some(suspects.remove(at))
    }

    /// Quarantines (keeps from all workers) an attempt at a step that a verdict in the log has
    /// ended, even if the attempt has not failed at this replica.
    pub(super) fn quarantine(&mut self, attempt: Attempt) {
        if self.add_quarantine(attempt, &Culprit::default()) {
            self.save(false);
        }
    }

    /// Quarantines (keeps from all workers) an attempt at a step that has failed at the leader, and
    /// that this replica can't run. The leader relies on the quarantine, so the file is synced to
    /// survive a loss of power.
    pub(super) fn abstain(&mut self, attempt: Attempt, culprit: &Culprit) {
        if self.add_quarantine(attempt, culprit) {
            self.save(true);
        }
    }

    /// Notes, in memory only, that no worker may run the attempt. Returns false if the attempt was
    /// already quarantined.
    fn add_quarantine(&mut self, attempt: Attempt, culprit: &Culprit) -> bool {
        let id = WorkId::Step(attempt);
        if self.evidence.suspects.iter().any(|it| it.id == id && it.is_quarantined) {
            return false;
        }
        let culprit = culprit.clone();
        self.add(Suspect { id, culprit, ends: 0, is_quarantined: true, number: None });
        true
    }

    /// Whether any read is suspected of making a worker crash or time out.
    pub(super) fn suspects_a_read(&self) -> bool {
        self.evidence.suspects.iter().any(|suspect| matches!(suspect.id, WorkId::Read(_)))
    }

    /// Whether the step `first` or any later step has a unit that is suspected of making a worker
    /// crash or time out.
    pub(super) fn suspects_a_step_from(&self, first: u64) -> bool {
        let mut attempts = self.evidence.suspects.iter().filter_map(Suspect::attempt);
        attempts.any(|attempt| attempt.step >= first)
    }

    /// Checks a step or read before the worker gets it under `number`. If the step or read must not
    /// run again, returns its unit that has made workers crash or time out.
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

    /// Stops suspecting the steps and reads up to `number` of crashes and timeouts, because the
    /// worker has answered them.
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
            // The list of suspected units is full. Drop the suspect of a read, or else of the
            // earliest step, because the quarantine of the latest step may still be needed.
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
