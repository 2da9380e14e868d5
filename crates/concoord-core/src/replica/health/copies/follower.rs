//! The follower's side of comparisons and repairs. Decides when the follower needs a *repair*, which
//! replaces its state with the state of the *source*: usually the leader. Also decides when to begin or
//! abandon a *reconciliation*: the comparison or repair at one checkpoint of the source.

use std::fmt;
use std::time::Duration;

use concoord_protocol::host::REPAIR_MEMORY;
use concoord_protocol::view::ReplicaId;
use concoord_store::reconcile::ReconcileError;
use concoord_store::{Summaries, View};
use tracing::Level;

use super::LocalStatus;
use super::reconciliation::{Reconciliation, StageEnd, is_partial};
use super::source::source;
use crate::raft::Pace;
use crate::reconcile::{CopyAnswer, PartialCheckpoint, Tolerated, WalkStep, WrittenKeys};
use crate::replica::awaiting;
use crate::replica::base::{Actions, Facts};
use crate::replica::health::divergence::Divergence;
use crate::replica::worker_lag::{Pressure, REPAIR_AGAIN};

/// How long a comparison waits for this follower's own checkpoint after the leader has shared its
/// checkpoint. This is longer than any [`Pressure::repair_lag`], and shorter than the time for which
/// the leader keeps its checkpoint open.
const COMPARISON_TIMEOUT: Duration = Duration::from_secs(12);

/// How long a diverged follower delays its repair to wait for its own checkpoint. Comparing that
/// checkpoint with the leader's reveals which objects differ.
const OWN_CHECKPOINT_TIMEOUT: Duration = Duration::from_secs(2);

/// A comparison that is not applied within this time is proposed again.
const PROPOSAL_TIMEOUT: Duration = Duration::from_secs(1);

/// The pause between repairs starts at `PAUSE_MIN`, and doubles with each repair up to `PAUSE_MAX`. It
/// returns to `PAUSE_MIN` if no repair was needed for `QUIET_TIME` after a pause.
const PAUSE_MIN: Duration = Duration::from_millis(500);
const PAUSE_MAX: Duration = Duration::from_secs(30);
const QUIET_TIME: Duration = Duration::from_mins(2);

/// For this long after a repair of its lagging worker, a host counts as one that stays slow.
const STAYS_SLOW_TIME: Duration = Duration::from_mins(30);

/// Why a follower needs a repair.
#[derive(Clone, Copy, PartialEq, Eq)]
enum RepairCause {
    Diverged,
    Lag,
    StuckWorker,
    AwaitsUpgrade,
}

impl fmt::Display for RepairCause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Diverged => "its copy was different",
            Self::Lag => "its worker was far behind",
            Self::StuckWorker => "no worker could reach its state",
            Self::AwaitsUpgrade => "it awaits an upgrade",
        })
    }
}

#[derive(Default)]
pub(super) struct Follower {
    /// The member with which this replica compares its objects, and from which it is repaired; usually
    /// the leader.
    source: Option<ReplicaId>,
    reconciliation: Option<Reconciliation>,
    /// The repair that is planned and waits for its comparison entry, or that is running.
    repair: Option<PlannedRepair>,
    tolerated: Tolerated,
    /// The index of the last comparison at which the worker lagged enough to need a repair.
    lags_at: Option<u64>,
    /// When this replica has last proposed a comparison.
    proposed_at: Option<Duration>,
    /// Whether this replica has proposed a comparison, and has applied none since.
    awaits_comparison: bool,
    /// Whether the last checkpoint that the source has shared lacked objects that can't be pickled.
    is_source_partial: bool,
    /// The pause between repairs of any cause. Without it, a class that diverges at each call would
    /// keep all replicas busy.
    pacing: Pacing,
    /// When the last repairs of a lagging worker have ended, the oldest first.
    lag_repairs: Vec<Duration>,
    repair_count: u64,
    /// When the last repair of a stuck worker has ended.
    worker_repaired_at: Option<Duration>,
}

struct PlannedRepair {
    cause: RepairCause,
    /// When the repair has begun; `None` while it waits for its comparison entry.
    since: Option<Duration>,
}

/// The pause after a repair, which grows while repairs follow each other. It is unrelated to
/// [`Pace::Paused`], which means that no entries are applied during a repair.
#[derive(Default)]
struct Pacing {
    last_end: Option<Duration>,
    pause: Duration,
}

impl Pacing {
    /// Starts the pause after a repair, whether the repair has succeeded or not. Doubles the pause if
    /// this repair has followed soon after the previous pause. The pause is at least as long as the
    /// time `taken` by the repair.
    fn record(&mut self, taken: Duration, facts: Facts<'_>) {
        let is_repeated = self.has_ended_within(self.pause + QUIET_TIME, facts.now());
        let pause = if is_repeated { 2 * self.pause } else { PAUSE_MIN };
        let longest = PAUSE_MAX.min(4 * facts.config.compare_interval);
        self.pause = pause.min(longest).max(taken);
        self.last_end = Some(facts.now());
    }

    /// Starts the pause after a repair of a replica that awaits an upgrade. This pause does not grow.
    fn record_routine(&mut self, taken: Duration, now: Duration) {
        self.pause = PAUSE_MIN.max(taken);
        self.last_end = Some(now);
    }

    /// Whether the last repair has ended less than `time` ago.
    fn has_ended_within(&self, time: Duration, now: Duration) -> bool {
        self.last_end.is_some_and(|end| now < end + time)
    }
}

/// Queries for the rest of the replica.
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

    pub(super) const fn is_source_partial(&self) -> bool {
        self.is_source_partial
    }

    pub(super) const fn is_reconciling(&self) -> bool {
        self.reconciliation.is_some()
    }

    pub(super) fn holds_store(&self) -> bool {
        self.reconciliation.as_ref().is_some_and(Reconciliation::holds_store)
    }

    pub(super) fn is_replacing_state(&self) -> bool {
        self.reconciliation.as_ref().is_some_and(Reconciliation::is_writing)
    }

    pub(super) const fn worker_repaired_at(&self) -> Option<Duration> {
        self.worker_repaired_at
    }

    pub(super) fn recent_lag_repairs(&self, now: Duration) -> u32 {
        self.lag_repairs.iter().filter(|at| now < **at + REPAIR_MEMORY).count() as u32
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
        let reconciliation = Reconciliation::new(source, at, facts.now());
        // A repair can begin at this entry only if `Consensus` has handed out no later entries to
        // apply.
        let can_pause = facts.consensus.applied_index() == reconciliation.index;
        if can_pause && let Some(repair) = &mut self.repair {
            repair.since = Some(facts.now());
            if let Some(earlier) = self.reconciliation.replace(reconciliation) {
                earlier.end(false, actions);
            }
        } else if self.reconciliation.is_some() {
            reconciliation.end(false, actions);
        } else {
            self.reconciliation = Some(reconciliation);
        }
    }

    pub(super) fn handle_checkpoint(
        &mut self,
        index: u64,
        partial: Option<PartialCheckpoint>,
        written: impl FnOnce() -> WrittenKeys,
        actions: &mut Actions,
    ) {
        if let Some(reconciliation) = self.reconciliation_at(index) {
            reconciliation.handle_checkpoint(partial, written, actions);
        }
    }

    pub(super) fn handle_shared(
        &mut self,
        from: ReplicaId,
        index: u64,
        summaries: Summaries,
        now: Duration,
    ) {
        self.is_source_partial = is_partial(&summaries);
        if let Some(reconciliation) =
            self.reconciliation_at(index).filter(|reconciliation| reconciliation.source == from)
        {
            reconciliation.set_summaries(summaries, now);
        }
    }

    pub(super) fn handle_refusal(
        &mut self,
        from: ReplicaId,
        index: u64,
        facts: Facts<'_>,
        actions: &mut Actions,
    ) {
        if self.reconciliation_at(index).is_some_and(|reconciliation| {
            reconciliation.source == from && !reconciliation.is_writing()
        }) {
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
        if let Some(reconciliation) =
            self.reconciliation_at(index).filter(|reconciliation| reconciliation.source == from)
        {
            reconciliation.handle_answer(number, answer, actions);
        }
    }

    pub(super) fn handle_view(
        &mut self,
        index: u64,
        view: View,
        actions: &mut Actions,
    ) -> Option<StageEnd> {
        self.reconciliation_at(index)?.handle_view(view, actions)
    }

    pub(super) fn handle_step(
        &mut self,
        index: u64,
        step: WalkStep,
        facts: Facts<'_>,
        actions: &mut Actions,
    ) -> Option<StageEnd> {
        let is_repair = self.pace() == Pace::Paused;
        let reconciliation =
            self.reconciliation.as_mut().filter(|reconciliation| reconciliation.index == index)?;
        let end = reconciliation.handle_step(step, &mut self.tolerated, facts.now(), actions)?;
        if let StageEnd::Compared(different) = &end {
            if is_repair {
                reconciliation.begin_repair(actions);
            } else {
                self.reconciliation.take()?.end(different.is_empty(), actions);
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
        if self.reconciliation_at(index).is_some_and(|reconciliation| !reconciliation.is_writing())
        {
            actions
                .note(Level::WARN, format!("the comparison with the leader has failed: {error}"));
            self.give_up(facts, actions);
        }
    }

    /// Finishes a repair, after the store has written the source's state.
    pub(super) fn end_repair(&mut self, facts: Facts<'_>, actions: &mut Actions) {
        let reconciliation =
            self.reconciliation.take().expect("only a reconciliation writes a checkpoint");
        let Some(PlannedRepair { cause, since: Some(since) }) = self.repair.take() else {
            unreachable!("only a repair writes a checkpoint");
        };
        let whose = if facts.serving_leader() == Some(reconciliation.source) {
            "the leader's"
        } else {
            "a learner's"
        };
        let text = format!(
            "this replica has taken {whose} state at entry {}: {cause}",
            reconciliation.index
        );
        // These repairs are the normal work of such a replica.
        let is_routine = cause == RepairCause::AwaitsUpgrade;
        actions.note(if is_routine { Level::DEBUG } else { Level::WARN }, text);
        reconciliation.end(true, actions);
        let taken = facts.now().saturating_sub(since);
        if is_routine {
            return self.pacing.record_routine(taken, facts.now());
        }
        self.pacing.record(taken, facts);
        if cause == RepairCause::Lag {
            self.lag_repairs.retain(|at| facts.now() < *at + REPAIR_MEMORY);
            self.lag_repairs.push(facts.now());
        }
        self.repair_count += 1;
        if cause == RepairCause::StuckWorker {
            self.worker_repaired_at = Some(facts.now());
        }
    }

    /// Finishes a repair from a partial checkpoint. `has_changes` says whether any of the worker's
    /// objects must be replaced with the leader's.
    pub(super) fn end_partial_repair(
        &mut self,
        has_changes: bool,
        facts: Facts<'_>,
        actions: &mut Actions,
    ) {
        let Some(reconciliation) = self.reconciliation.take() else { return };
        if has_changes {
            let text = format!(
                "this replica has taken the leader's objects at entry {}, except those that can't be \
                 saved: it serves no clients until they can",
                reconciliation.index
            );
            actions.note(Level::WARN, text);
            self.tolerated = Tolerated::default();
            self.repair_count += 1;
        }
        reconciliation.end(true, actions);
        self.give_up(facts, actions);
    }

    pub(super) fn state_replaced(&mut self) {
        let Self { source, pacing, lag_repairs, repair_count, worker_repaired_at, .. } =
            std::mem::take(self);
        *self = Self {
            source,
            pacing,
            lag_repairs,
            repair_count,
            worker_repaired_at,
            ..Self::default()
        };
    }

    fn reconciliation_at(&mut self, index: u64) -> Option<&mut Reconciliation> {
        self.reconciliation.as_mut().filter(|reconciliation| reconciliation.index == index)
    }

    /// Abandons the comparison or repair without a result. The entries that have waited for a repair
    /// are then applied.
    fn give_up(&mut self, facts: Facts<'_>, actions: &mut Actions) {
        debug_assert!(
            !self.is_replacing_state(),
            "a repair can't be given up once its checkpoint is being written"
        );
        if let Some(reconciliation) = self.reconciliation.take() {
            reconciliation.end(false, actions);
        }
        if let Some(PlannedRepair { since: Some(since), .. }) = self.repair {
            self.repair = None;
            self.lags_at = None;
            self.pacing.record(facts.now().saturating_sub(since).min(PAUSE_MAX), facts);
        }
    }
}

/// The work of each turn of the replica.
impl Follower {
    /// Advances the running comparison or repair, and plans a repair if one is needed. Returns whether
    /// this replica must propose a comparison.
    pub(super) fn turn(
        &mut self,
        divergence: &Divergence,
        status: LocalStatus<'_>,
        facts: Facts<'_>,
        actions: &mut Actions,
    ) -> bool {
        debug_assert!(
            self.pace() != Pace::Paused || self.reconciliation.is_some(),
            "entries wait only while a reconciliation can end the wait"
        );
        debug_assert!(
            !self.holds_store() || self.pace() == Pace::Paused,
            "only a repair keeps checkpoints from the store"
        );
        if self.is_replacing_state() {
            return false;
        }
        self.source = source(status, facts);
        debug_assert_ne!(self.source, Some(facts.id()), "a replica is not its own source");
        if self
            .reconciliation
            .as_ref()
            .is_some_and(|reconciliation| Some(reconciliation.source) != self.source)
        {
            self.give_up(facts, actions);
        }
        if self.source.is_none() {
            self.repair = None;
            self.lags_at = None;
            self.awaits_comparison = false;
            return false;
        }
        self.end_waiting(status, facts, actions);
        if let Some(reconciliation) = &mut self.reconciliation {
            reconciliation.turn(status.is_writing, facts.now(), actions);
        }
        // Forget each measurement of a tolerated lag, so that the next repair needs a fresh one. An old
        // measurement could start a repair while a call hangs at the leader. This follower would then
        // abstain, although it may be the only member that can still run that call.
        if self.tolerates_lag(status, facts) {
            self.lags_at = None;
        }
        if facts.awaits_upgrade() && self.pace() != Pace::Paused {
            return self.follow_checkpoints(status, facts);
        }
        let pause =
            if status.pressure == Pressure::Critical { PAUSE_MIN } else { self.pacing.pause };
        let is_pausing = self.pacing.has_ended_within(pause, facts.now());
        // The code has loaded since that repair was planned.
        self.repair.take_if(|it| it.cause == RepairCause::AwaitsUpgrade && it.since.is_none());
        if self.pace() == Pace::Paused || is_pausing {
            return false;
        }
        let cause = self.repair_cause(divergence, status, facts);
        self.repair = cause.map(|cause| PlannedRepair { cause, since: None });
        // If many steps wait, propose a comparison to measure how far this worker lags. Do so only if
        // the source's worker may be ahead, because a comparison costs a checkpoint of all waiting
        // steps.
        let may_lag = status.pressure > Pressure::Low
            && self.source.is_some_and(|source| may_be_ahead(source, facts))
            && self.reconciliation.is_none()
            && !self.is_source_partial;
        (cause.is_some() || may_lag) && self.begin_proposal(facts.now())
    }

    /// Plans a repair at the next comparison, for a replica that awaits an upgrade. Returns whether this
    /// replica must propose that comparison. Usually the leader does so, at its own intervals.
    fn follow_checkpoints(&mut self, status: LocalStatus<'_>, facts: Facts<'_>) -> bool {
        let conversion = facts.machine.pending_upgrade().and_then(|it| it.options.conversion);
        let is_paused = facts.machine.state().is_paused();
        // A repair would begin the conversion again.
        if is_paused && conversion.is_some_and(|it| awaiting::check_store(it, facts).is_ok()) {
            self.repair = None;
            return false;
        }
        self.repair = Some(PlannedRepair { cause: RepairCause::AwaitsUpgrade, since: None });

        let since_load = facts.machine.steps().since_load();
        let is_outdated = since_load.has_steps || status.unstored_index.is_some();
        let pause = if conversion.is_some() && is_paused {
            Duration::ZERO
        } else if conversion.is_some() || since_load.has_new_code || status.pressure > Pressure::Low
        {
            self.pacing.pause
        } else {
            2 * facts.config.compare_interval
        };
        is_outdated
            && !self.pacing.has_ended_within(pause, facts.now())
            && self.begin_proposal(facts.now())
    }

    /// Records that this replica proposes a comparison. Returns false if it has just proposed one.
    fn begin_proposal(&mut self, now: Duration) -> bool {
        if self.proposed_at.is_some_and(|at| now < at + PROPOSAL_TIMEOUT) {
            return false;
        }
        self.proposed_at = Some(now);
        self.awaits_comparison = true;
        true
    }

    /// Whether this host stays slow, and its worker does not yet lag enough for another repair. A repair
    /// makes no host faster, and starting a new worker costs the host further time. Under pressure no
    /// lag is tolerated, because the repair must free memory or disk space.
    fn tolerates_lag(&self, status: LocalStatus<'_>, facts: Facts<'_>) -> bool {
        let stays_slow =
            self.lag_repairs.last().is_some_and(|at| facts.now() < *at + STAYS_SLOW_TIME);
        stays_slow && status.pressure == Pressure::Low && status.lag.with_reads() < REPAIR_AGAIN
    }

    fn repair_cause(
        &self,
        divergence: &Divergence,
        status: LocalStatus<'_>,
        facts: Facts<'_>,
    ) -> Option<RepairCause> {
        if status.is_worker_stuck {
            return Some(RepairCause::StuckWorker);
        }
        // Postpone repairs during an upgrade. A repair would restart the migration, and the new code
        // may remove the reason for the repair.
        if facts.machine.pending_upgrade().is_some() && status.pressure == Pressure::Low {
            return None;
        }
        if divergence.has_diverged() && !divergence.is_searching() {
            return Some(RepairCause::Diverged);
        }
        let still_lags = self.lags_at.is_some_and(|index| !has_run_until(index, facts));
        if still_lags && !self.is_source_partial { Some(RepairCause::Lag) } else { None }
    }

    /// Handles a reconciliation that waits for this follower's checkpoint or for the source's. Begins
    /// the comparison, begins the repair, gives up, or keeps waiting.
    fn end_waiting(&mut self, status: LocalStatus<'_>, facts: Facts<'_>, actions: &mut Actions) {
        let Some(reconciliation) =
            self.reconciliation.as_mut().filter(|reconciliation| reconciliation.is_waiting())
        else {
            return;
        };
        if reconciliation.try_to_compare(&mut self.tolerated, actions) {
            return;
        }
        let now = facts.now();
        let is_coming = status.unstored_index.is_some_and(|first| first <= reconciliation.index);
        let since_shared = reconciliation.shared_at().map(|at| now.saturating_sub(at));
        if let Some(PlannedRepair { cause, since: Some(since) }) = self.repair {
            let may_compare = cause == RepairCause::Diverged && is_coming;
            let patience = if !may_compare {
                Duration::ZERO
            } else if reconciliation.can_repair() {
                OWN_CHECKPOINT_TIMEOUT
            } else {
                COMPARISON_TIMEOUT
            };
            let is_due = reconciliation.lacks_checkpoint()
                && since_shared.is_some_and(|waited| waited >= patience);
            let lacks_summaries =
                since_shared.is_none() && now > since + facts.config.worker_timeout;
            if is_due && reconciliation.can_repair() {
                reconciliation.begin_repair(actions);
            } else if is_due || lacks_summaries {
                self.give_up(facts, actions);
            }
            return;
        }
        let lag = status.lag.of_entry(reconciliation.index);
        // The lag counts only after the leader has shared its checkpoint. Before that, the leader's
        // worker may be just as late as this worker.
        let is_overdue = since_shared.is_some() && lag >= status.pressure.repair_lag();
        let has_failed = reconciliation.lacks_checkpoint() && !is_coming;
        if is_overdue && !has_run_until(reconciliation.index, facts) {
            self.lags_at = Some(reconciliation.index);
            self.give_up(facts, actions);
        } else if has_failed || since_shared.is_some_and(|waited| waited >= COMPARISON_TIMEOUT) {
            self.give_up(facts, actions);
        }
    }
}

/// Whether that member's worker may have finished a step that this replica's worker has not.
fn may_be_ahead(member: ReplicaId, facts: Facts<'_>) -> bool {
    let applied = facts.consensus.applied_index();
    let worker = facts.health_reports.of(member).and_then(|heard| heard.report.worker);
    worker.is_none_or(|worker| !has_run_until(worker.finished.min(applied), facts))
}

/// Whether the worker has run all steps up to the entry at that index.
fn has_run_until(index: u64, facts: Facts<'_>) -> bool {
    facts.machine.steps().finished(facts.consensus.applied_index()) >= index
}
