//! A follower's side: decides when it needs a repair, and when a visit begins or is given up.

use std::fmt;
use std::time::Duration;

use concoord_protocol::view::ReplicaId;
use concoord_store::reconcile::ReconcileError;
use concoord_store::{Summaries, View};
use tracing::Level;

use super::Circumstances;
use super::source::source;
use super::visit::{Visit, VisitEnd, is_partial};
use crate::raft::Pace;
use crate::reconcile::{CopyAnswer, PartialCheckpoint, Tolerated, WalkStep, WrittenKeys};
use crate::replica::base::{Actions, Facts};
use crate::replica::health::divergence::Divergence;

/// A worker *lags* if it is so far behind that of the leader. The leader's offer lasts a bit longer.
const LAG_MAX: Duration = Duration::from_secs(10);

/// The same under [`Strain::High`].
const STRAINED_LAG_MAX: Duration = Duration::from_secs(1);

/// How long the repair of a diverged copy waits for the own checkpoint. The comparison with that names
/// the objects.
const OWN_CHECKPOINT_TIMEOUT: Duration = Duration::from_secs(2);

/// A comparison that is not applied within this time is proposed again.
const PROPOSAL_TIMEOUT: Duration = Duration::from_secs(1);

/// The pause after a repair doubles between these times. It is the shortest again after a quiet time.
const PAUSE_MIN: Duration = Duration::from_millis(500);
const PAUSE_MAX: Duration = Duration::from_secs(30);
const QUIET_TIME: Duration = Duration::from_mins(2);

/// How much of the memory and the disk the steps take that wait for the worker.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Strain {
    Low,
    High,
    /// More than a leader allows itself. The replica will soon have to refuse entries.
    Critical,
}

/// Why a follower needs a repair.
#[derive(Clone, Copy, PartialEq, Eq)]
enum RepairCause {
    Diverged,
    Lag,
    StuckWorker,
}

impl fmt::Display for RepairCause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Diverged => "its copy was different",
            Self::Lag => "its worker was far behind",
            Self::StuckWorker => "no worker could reach its state",
        })
    }
}

#[derive(Default)]
pub(super) struct Follower {
    /// The member whose copy this replica must have, as of the last turn.
    source: Option<ReplicaId>,
    visit: Option<Visit>,
    /// The repair that waits for its entry, or that the visit is for.
    repair: Option<PlannedRepair>,
    tolerated: Tolerated,
    /// The index of the last visit that has found the worker to lag.
    lags_at: Option<u64>,
    /// When this replica has last proposed a comparison.
    proposed_at: Option<Duration>,
    /// Whether no comparison was applied since.
    awaits_comparison: bool,
    is_last_offer_partial: bool,
    pacing: Pacing,
    repair_count: u64,
    /// When the last repair of a stuck worker has ended.
    worker_repaired_at: Option<Duration>,
}

struct PlannedRepair {
    cause: RepairCause,
    /// When its visit has begun.
    since: Option<Duration>,
}

/// Limits the rate of repairs. A class that diverges at each call would otherwise keep all replicas busy.
#[derive(Default)]
struct Pacing {
    last_end: Option<Duration>,
    pause: Duration,
}

impl Pacing {
    /// A repair has ended after that time, with any result.
    fn record(&mut self, taken: Duration, facts: Facts<'_>) {
        let was_quiet = self.last_end.is_none_or(|end| facts.now() > end + self.pause + QUIET_TIME);
        let doubled = if was_quiet { PAUSE_MIN } else { 2 * self.pause };
        let longest = PAUSE_MAX.min(4 * facts.config.compare_interval);
        self.pause = doubled.min(longest).max(taken);
        self.last_end = Some(facts.now());
    }

    fn allows(&self, strain: Strain, now: Duration) -> bool {
        let pause = if strain == Strain::Critical { PAUSE_MIN } else { self.pause };
        self.last_end.is_none_or(|end| now >= end + pause)
    }
}

/// What the rest of the replica asks.
impl Follower {
    pub(super) const fn pace(&self) -> Pace {
        match &self.repair {
            None => Pace::Batches,
            Some(PlannedRepair { since: None, .. }) => Pace::SingleEntries,
            Some(PlannedRepair { since: Some(_), .. }) => Pace::Paused,
        }
    }

    pub(super) const fn awaits_comparison(&self) -> bool {
        self.awaits_comparison
    }

    pub(super) const fn is_last_offer_partial(&self) -> bool {
        self.is_last_offer_partial
    }

    pub(super) const fn is_visiting(&self) -> bool {
        self.visit.is_some()
    }

    pub(super) fn holds_store(&self) -> bool {
        self.visit.as_ref().is_some_and(Visit::holds_store)
    }

    pub(super) fn is_replacing_state(&self) -> bool {
        self.visit.as_ref().is_some_and(Visit::is_writing)
    }

    pub(super) const fn worker_repaired_at(&self) -> Option<Duration> {
        self.worker_repaired_at
    }

    pub(super) const fn repair_count(&self) -> u64 {
        self.repair_count
    }
}

/// Events.
impl Follower {
    pub(super) fn comparison_applied(
        &mut self,
        at: (u64, u64),
        facts: Facts<'_>,
        actions: &mut Actions,
    ) {
        self.awaits_comparison = false;
        let Some(source) = self.source else { return };
        let visit = Visit::new(source, at, facts.now());
        // Otherwise the consensus has handed out later entries already.
        let can_pause = facts.consensus.applied_index() == visit.index;
        if can_pause && let Some(repair) = &mut self.repair {
            repair.since = Some(facts.now());
            if let Some(earlier) = self.visit.replace(visit) {
                earlier.end(false, actions);
            }
        } else if self.visit.is_some() {
            visit.end(false, actions);
        } else {
            self.visit = Some(visit);
        }
    }

    pub(super) fn handle_checkpoint(
        &mut self,
        index: u64,
        partial: Option<PartialCheckpoint>,
        written: impl FnOnce() -> WrittenKeys,
        actions: &mut Actions,
    ) {
        if let Some(visit) = self.visit_at(index) {
            visit.handle_checkpoint(partial, written, actions);
        }
    }

    pub(super) fn handle_offer(
        &mut self,
        from: ReplicaId,
        index: u64,
        summaries: Summaries,
        now: Duration,
    ) {
        self.is_last_offer_partial = is_partial(&summaries);
        if let Some(visit) = self.visit_at(index).filter(|visit| visit.source == from) {
            visit.set_offer(summaries, now);
        }
    }

    pub(super) fn handle_refusal(
        &mut self,
        from: ReplicaId,
        index: u64,
        facts: Facts<'_>,
        actions: &mut Actions,
    ) {
        if self.visit_at(index).is_some_and(|visit| visit.source == from && !visit.is_writing()) {
            self.give_up(facts, actions);
        }
    }

    pub(super) fn handle_answer(
        &mut self,
        from: ReplicaId,
        (index, number): (u64, u64),
        answer: CopyAnswer,
        actions: &mut Actions,
    ) {
        if let Some(visit) = self.visit_at(index).filter(|visit| visit.source == from) {
            visit.handle_answer(number, answer, actions);
        }
    }

    pub(super) fn handle_view(
        &mut self,
        index: u64,
        view: View,
        actions: &mut Actions,
    ) -> Option<VisitEnd> {
        self.visit_at(index)?.handle_view(view, actions)
    }

    pub(super) fn handle_step(
        &mut self,
        index: u64,
        step: WalkStep,
        facts: Facts<'_>,
        actions: &mut Actions,
    ) -> Option<VisitEnd> {
        let is_repair = self.pace() == Pace::Paused;
        let visit = self.visit.as_mut().filter(|visit| visit.index == index)?;
        let end = visit.handle_step(step, &mut self.tolerated, facts.now(), actions)?;
        if let VisitEnd::Compared(different) = &end {
            if is_repair {
                visit.begin_repair(actions);
            } else {
                self.visit.take()?.end(different.is_empty(), actions);
            }
        }
        Some(end)
    }

    pub(super) fn handle_failure(
        &mut self,
        index: u64,
        error: &ReconcileError,
        facts: Facts<'_>,
        actions: &mut Actions,
    ) {
        if self.visit_at(index).is_some_and(|visit| !visit.is_writing()) {
            actions
                .note(Level::WARN, format!("the comparison with the leader has failed: {error}"));
            self.give_up(facts, actions);
        }
    }

    /// The store has the state of the leader.
    pub(super) fn end_repair(&mut self, facts: Facts<'_>, actions: &mut Actions) {
        let visit = self.visit.take().expect("only a visit writes a checkpoint");
        let Some(PlannedRepair { cause, since: Some(since) }) = self.repair.take() else {
            unreachable!("only a repair writes a checkpoint");
        };
        let whose = if facts.serving_leader() == Some(visit.source) {
            "the leader's"
        } else {
            "a learner's"
        };
        let text =
            format!("this replica has taken {whose} state at entry {}: {cause}", visit.index);
        actions.note(Level::WARN, text);
        visit.end(true, actions);
        self.pacing.record(facts.now().saturating_sub(since), facts);
        self.repair_count += 1;
        if cause == RepairCause::StuckWorker {
            self.worker_repaired_at = Some(facts.now());
        }
    }

    /// The worker gets the leader's objects, unless it has them already.
    pub(super) fn end_partial_repair(
        &mut self,
        has_changes: bool,
        facts: Facts<'_>,
        actions: &mut Actions,
    ) {
        let Some(visit) = self.visit.take() else { return };
        if has_changes {
            let text = format!(
                "this replica has taken the leader's objects at entry {}, except those that can't be \
                 saved: it serves no clients until they can",
                visit.index
            );
            actions.note(Level::WARN, text);
            self.tolerated = Tolerated::default();
            self.repair_count += 1;
        }
        visit.end(true, actions);
        self.give_up(facts, actions);
    }

    pub(super) fn state_replaced(&mut self) {
        let Self { source, pacing, repair_count, worker_repaired_at, .. } = std::mem::take(self);
        *self = Self { source, pacing, repair_count, worker_repaired_at, ..Self::default() };
    }

    fn visit_at(&mut self, index: u64) -> Option<&mut Visit> {
        self.visit.as_mut().filter(|visit| visit.index == index)
    }

    /// Ends the visit without a result. The entries that have waited for it are applied.
    fn give_up(&mut self, facts: Facts<'_>, actions: &mut Actions) {
        if let Some(visit) = self.visit.take() {
            visit.end(false, actions);
        }
        if let Some(PlannedRepair { since: Some(since), .. }) = self.repair {
            self.repair = None;
            self.lags_at = None;
            self.pacing.record(facts.now().saturating_sub(since).min(PAUSE_MAX), facts);
        }
    }
}

/// Each turn.
impl Follower {
    /// Returns whether this replica must propose a comparison.
    pub(super) fn turn(
        &mut self,
        divergence: &Divergence,
        circumstances: Circumstances<'_>,
        facts: Facts<'_>,
        actions: &mut Actions,
    ) -> bool {
        if self.is_replacing_state() {
            return false;
        }
        self.source = source(circumstances, facts);
        if self.visit.as_ref().is_some_and(|visit| Some(visit.source) != self.source) {
            self.give_up(facts, actions);
        }
        if self.source.is_none() {
            self.repair = None;
            self.lags_at = None;
            self.awaits_comparison = false;
            return false;
        }
        self.end_waiting(circumstances, facts, actions);
        if let Some(visit) = &mut self.visit {
            visit.turn(circumstances.is_writing, facts.now(), actions);
        }
        if self.pace() == Pace::Paused || !self.pacing.allows(circumstances.strain, facts.now()) {
            return false;
        }
        let cause = self.repair_cause(divergence, circumstances, facts);
        self.repair = cause.map(|cause| PlannedRepair { cause, since: None });
        // A comparison shows how far this worker lags. It costs a checkpoint of the whole backlog.
        let may_lag = circumstances.strain > Strain::Low
            && self.source.is_some_and(|source| may_be_ahead(source, facts))
            && self.visit.is_none()
            && !self.is_last_offer_partial;
        let is_proposed = self.proposed_at.is_some_and(|at| facts.now() < at + PROPOSAL_TIMEOUT);
        let is_due = (cause.is_some() || may_lag) && !is_proposed;
        if is_due {
            self.proposed_at = Some(facts.now());
            self.awaits_comparison = true;
        }
        is_due
    }

    fn repair_cause(
        &self,
        divergence: &Divergence,
        circumstances: Circumstances<'_>,
        facts: Facts<'_>,
    ) -> Option<RepairCause> {
        if circumstances.is_worker_stuck {
            return Some(RepairCause::StuckWorker);
        }
        // A repair would make the migration begin again, and the new code may remove the cause.
        if facts.machine.pending_upgrade().is_some() && circumstances.strain == Strain::Low {
            return None;
        }
        if divergence.has_diverged() && !divergence.is_searching() {
            return Some(RepairCause::Diverged);
        }
        let still_lags = self.lags_at.is_some_and(|index| !has_run_until(index, facts));
        if still_lags && !self.is_last_offer_partial { Some(RepairCause::Lag) } else { None }
    }

    /// Decides how a visit continues that waits for the checkpoints.
    fn end_waiting(
        &mut self,
        circumstances: Circumstances<'_>,
        facts: Facts<'_>,
        actions: &mut Actions,
    ) {
        let Some(visit) = self.visit.as_mut().filter(|visit| visit.is_waiting()) else { return };
        if visit.try_to_compare(&mut self.tolerated, actions) {
            return;
        }
        let now = facts.now();
        let is_coming = circumstances.unstored_index.is_some_and(|first| first <= visit.index);
        let since_offer = visit.offered_at().map(|at| now.saturating_sub(at));
        if let Some(PlannedRepair { cause, since: Some(since) }) = self.repair {
            let may_compare = cause == RepairCause::Diverged && is_coming;
            let patience = if !may_compare {
                Duration::ZERO
            } else if visit.can_repair() {
                OWN_CHECKPOINT_TIMEOUT
            } else {
                LAG_MAX
            };
            let is_due =
                visit.lacks_checkpoint() && since_offer.is_some_and(|waited| waited >= patience);
            let lacks_offer = since_offer.is_none() && now > since + facts.config.worker_timeout;
            if is_due && visit.can_repair() {
                visit.begin_repair(actions);
            } else if is_due || lacks_offer {
                self.give_up(facts, actions);
            }
            return;
        }
        let lag_max = match circumstances.strain {
            Strain::Low => LAG_MAX,
            Strain::High => STRAINED_LAG_MAX,
            Strain::Critical => Duration::ZERO,
        };
        let is_overdue = since_offer.is_some_and(|waited| waited >= lag_max);
        let has_failed = visit.lacks_checkpoint() && !is_coming;
        if is_overdue && !has_run_until(visit.index, facts) {
            self.lags_at = Some(visit.index);
            self.give_up(facts, actions);
        } else if has_failed || since_offer.is_some_and(|waited| waited >= LAG_MAX) {
            self.give_up(facts, actions);
        }
    }
}

/// Whether that member's worker may have finished a step that this replica's worker has not.
fn may_be_ahead(member: ReplicaId, facts: Facts<'_>) -> bool {
    let applied = facts.consensus.applied_index();
    let worker = facts.pulses.of(member).and_then(|heard| heard.pulse.worker);
    worker.is_none_or(|worker| !has_run_until(worker.finished.min(applied), facts))
}

/// Whether the worker has run all steps up to the entry at that index.
fn has_run_until(index: u64, facts: Facts<'_>) -> bool {
    facts.machine.steps().finished(facts.consensus.applied_index()) >= index
}
