//! Keeps the copies of the hosted objects equal. A *copy* is the state of all hosted objects at one
//! replica. A *repair* replaces a follower's copy with the leader's.
//!
//! # Problem
//!
//! A method that is not deterministic makes the copies differ, and often no result of a call shows the
//! difference. A worker may also fall far behind, or be unable to run a call that another worker has
//! run. In all these cases, the replica's log is still correct. So the replica must remain a voter.
//!
//! # Steps
//!
//! ```text
//!  log ──── Compare ─────────▶ all: a checkpoint that no store merges with the next one
//!  leader ─ Shared ──────────▶ follower     sums over the records of each table
//!  leader ◀─ Question, Answer ▶ follower    hashes and records: see `crate::reconcile`
//!  leader ◀─ End ───────────── follower
//! ```
//!
//! 1. The leader proposes [`Command::Compare`] at intervals, while there are new steps. Each replica
//!    makes a checkpoint at that entry. The leader *shares* its checkpoint: it keeps a view of its
//!    store at that index for a while, and answers the followers' questions about the view
//!    (`shared_checkpoints`).
//! 2. Each follower compares its own store at that checkpoint with the leader's (`reconciliation`). Between such
//!    comparisons, `divergence` compares the answers four times a second.
//! 3. A follower *needs a repair* if its copy has diverged, if its worker is far behind the leader's,
//!    or if no worker can recreate its state. The follower then proposes a comparison itself, and
//!    applies no entry after the comparison's entry. It goes on storing and confirming the log.
//! 4. The follower fetches the leader's records that differ from the records in its own last
//!    checkpoint. It ends its worker, and writes the fetched records and the rest of the leader's state
//!    as one checkpoint.
//! 5. The follower loads this checkpoint as it would load a snapshot, and applies the entries that have
//!    waited.
//!
//! An object that can't be pickled makes every checkpoint fail. The replicas then compare a
//! [`PartialCheckpoint`] in memory. Step 4 *patches* the running worker with the fetched records
//! instead of ending it, since only that worker has the unsaved object. A patch repairs all other
//! objects, but not the stored replies and events. So the follower counts as diverged until the next
//! complete repair. The journal keeps the fetched records for later workers.
//!
//! # Invariants
//!
//! - Nothing here changes the members or the log.
//! - The leader's copy wins, since clients have its answers. A leader that knows that it has diverged
//!   shares no checkpoint. It transfers leadership to a voter without a problem, or else to a patched
//!   voter. If there is no such voter, the leader's copy wins after all. If no voter has a worker, a
//!   learner's copy is used (`source`).
//! - A follower that has diverged, or is being repaired, serves no client.
//! - A repair replaces the state at an index by the leader's state at the same index. So the follower
//!   never forgets that it has run a step before the leader has run or skipped that step too.
//! - A complete repair takes effect entirely or not at all. The follower can abandon it until the
//!   checkpoint is written.
//!
//! # Failures
//!
//! - The leader changes or falls silent: the follower gives up, and continues with its own copy.
//! - A message is lost: the follower repeats its request or its question.
//! - The leader's checkpoint crashes its worker: the leader shares nothing. The follower tries again, at
//!   growing intervals.
//! - The leader's store is damaged: the leader detects the damage before it has sent the whole table,
//!   and copies the state of the others. The follower has written nothing.
//! - The log grows by more than a follower may keep in memory before its repair ends: only in this case
//!   does the follower stop accepting entries.
//!
//! `docs/design/determinism.md` has the limits.

mod differences;
mod follower;
mod handover;
mod reconciliation;
mod shared_checkpoints;
mod source;

use std::time::Duration;

use concoord_protocol::difference::{Difference, DifferenceKind};
use concoord_protocol::message::TYPES_KEY;
use concoord_protocol::view::{ReplicaId, View};
use concoord_store::reconcile::ReconcileError;
use concoord_store::{Changes, Checkpoint, NamedChanges, StoreError};
use tracing::Level;

use self::differences::Differences;
pub(crate) use self::differences::FoundDifference;
use self::follower::Follower;
use self::handover::Handover;
pub(crate) use self::handover::PlannedChange;
use self::reconciliation::StageEnd;
use self::shared_checkpoints::SharedCheckpoints;
use super::divergence::Divergence;
use crate::format::durable::Snapshot;
use crate::format::entry::Command;
use crate::peer::{CopyMessage, HealthProblem, PeerMessage};
use crate::raft::Pace;
use crate::reconcile::{FinishedJob, PartialCheckpoint, TaskResult, WrittenKeys};
use crate::replica::base::{Actions, Facts, Phase};
use crate::replica::readiness::{Problem, ReportedProblems};
use crate::replica::worker_lag::{Pressure, WorkerLag};

#[derive(Default)]
pub(crate) struct Copies {
    divergence: Divergence,
    shared: SharedCheckpoints,
    follower: Follower,
    handover: Handover,
    differences: Differences,
    /// Whether the clients were disconnected for the present reason not to serve them, such as
    /// diverged objects.
    has_stopped_serving: bool,
}

/// An action that `Copies` asks the replica to perform.
#[derive(Debug)]
pub(crate) enum CopyAction {
    /// Propose this command, ahead of all waiting calls.
    Propose(Command),
    /// Disconnect all clients.
    StopServing,
    /// Transfer leadership, because another voter's objects are more likely to match the answers that
    /// clients have seen.
    HandOver,
    /// Carry out the planned stop or change of the leader, which has waited for a last comparison
    /// of the followers' objects with the leader's.
    CarryOut(PlannedChange),
    /// End the worker, and write this repaired checkpoint instead of all checkpoints that wait for the
    /// store.
    Write(Checkpoint),
    /// Pass these records of the leader to the running worker, to replace its own.
    Patch(NamedChanges),
    /// Load this repaired state, which the store has written.
    Load(Snapshot),
    /// The store of this replica has failed.
    Fail(StoreError),
}

/// The state of this replica's worker and store, which other components collect for `Copies`.
#[derive(Clone, Copy)]
pub(crate) struct LocalStatus<'a> {
    pub(crate) reported: &'a ReportedProblems,
    pub(crate) lag: &'a WorkerLag,
    pub(crate) pressure: Pressure,
    /// Whether no worker can recreate this replica's present state.
    pub(crate) is_worker_stuck: bool,
    /// The index of the checkpoint in the store.
    pub(crate) stored_index: Option<u64>,
    /// The index of the oldest checkpoint that has begun and is not stored yet.
    pub(crate) unstored_index: Option<u64>,
    pub(crate) is_disk_nearly_full: bool,
    /// Whether the last checkpoint has failed.
    pub(crate) cannot_save: bool,
    /// Whether the store is writing a checkpoint or a snapshot.
    pub(crate) is_writing: bool,
}

/// Queries for the rest of the replica.
impl Copies {
    pub(crate) const fn divergence(&self) -> &Divergence {
        &self.divergence
    }

    pub(crate) const fn divergence_mut(&mut self) -> &mut Divergence {
        &mut self.divergence
    }

    /// Returns why this replica must serve no client, if there is a reason.
    pub(crate) fn problem(&self) -> Option<Problem> {
        match self.divergence.problem() {
            None if self.is_repairing() => Some(Problem::Repairing),
            problem => problem,
        }
    }

    /// Whether a repair is running. Committed entries are not applied meanwhile.
    pub(crate) fn is_repairing(&self) -> bool {
        self.pace() == Pace::Paused
    }

    /// Whether this follower has proposed a comparison of the replicas' objects that it has not
    /// applied yet.
    pub(crate) const fn awaits_comparison(&self) -> bool {
        self.follower.awaits_comparison()
    }

    /// Whether the last checkpoint that a leader has shared lacked objects that can't be pickled.
    pub(crate) const fn is_source_partial(&self) -> bool {
        self.follower.is_source_partial()
    }

    /// Whether the store is writing the repaired checkpoint, so that the repair can no longer be
    /// abandoned.
    pub(crate) fn is_replacing_state(&self) -> bool {
        self.follower.is_replacing_state()
    }

    /// Returns whether committed entries must be applied in batches, one by one, or not at all for now.
    pub(crate) fn pace(&self) -> Pace {
        self.follower.pace()
    }

    /// Whether no checkpoint may be written to the store, because a running repair builds on the
    /// store's present records.
    pub(crate) fn holds_store(&self) -> bool {
        self.follower.holds_store()
    }

    /// Returns the differences of the last day, the latest first.
    pub(crate) fn differences(&self) -> Vec<Difference> {
        self.differences.list()
    }

    /// Returns when this replica was last repaired because no worker could recreate its state.
    pub(crate) const fn worker_repaired_at(&self) -> Option<Duration> {
        self.follower.worker_repaired_at()
    }

    /// Returns how often this replica was repaired for the lag of its worker in the last minutes.
    pub(crate) fn recent_lag_repairs(&self, now: Duration) -> u32 {
        self.follower.recent_lag_repairs(now)
    }

    pub(crate) const fn repair_count(&self) -> u64 {
        self.follower.repair_count()
    }
}

/// Events.
impl Copies {
    /// Begins a comparison of the replicas' objects, because the [`Command::Compare`] entry with
    /// this index and term was applied.
    pub(crate) fn begin(
        &mut self,
        (index, term): (u64, u64),
        reported: &ReportedProblems,
        facts: Facts<'_>,
        actions: &mut Actions,
    ) {
        self.handover.comparison_applied(index, facts);
        self.shared.comparison_applied(index, reported, facts);
        self.follower.comparison_applied((index, term), facts, actions);
    }

    /// Continues a comparison once the checkpoint at `index` is stored, or has ended as a `partial`
    /// checkpoint, which lacks the objects that can't be pickled. `written` returns the keys that
    /// were written since the last comparison.
    pub(crate) fn handle_checkpoint(
        &mut self,
        index: u64,
        partial: Option<PartialCheckpoint>,
        written: impl FnOnce() -> WrittenKeys,
        actions: &mut Actions,
    ) {
        if self.shared.awaits(index) {
            self.shared.open_view(index, partial, actions);
        } else {
            self.follower.handle_checkpoint(index, partial, written, actions);
        }
    }

    /// Discards what is known about the old state, after a snapshot or a repair has replaced it.
    pub(crate) fn state_replaced(&mut self, index: u64) {
        self.divergence.begin_after(index);
        self.follower.state_replaced();
    }

    pub(crate) fn set_members(&mut self, view: &View, me: ReplicaId, actions: &mut Actions) {
        self.divergence.set_members(view, me, actions);
        self.shared.set_members(view);
    }

    /// Stops waiting for a peer after a connection to or from it broke, because the peer may have
    /// restarted.
    pub(crate) fn peer_lost(&mut self, id: ReplicaId) {
        self.shared.peer_lost(id);
        self.handover.peer_lost(id);
    }

    /// Delays a planned stop or change of the leader for a last comparison of the copies, if there are
    /// new steps. Returns false if the change can be carried out at once.
    pub(crate) fn compare_before(&mut self, plan: PlannedChange, facts: Facts<'_>) -> bool {
        self.problem().is_none() && self.handover.plan(plan, facts)
    }

    /// Marks this replica as diverged, because `found` shows that its objects don't match the answers
    /// that clients have seen. Also reports the difference.
    pub(crate) fn diverge(
        &mut self,
        found: FoundDifference,
        facts: Facts<'_>,
        actions: &mut Actions,
    ) {
        self.divergence.set_diverged(found.index, &found.class);
        self.report(found, facts, actions);
    }

    /// Logs a difference, and tells the other members.
    pub(crate) fn report(
        &mut self,
        found: FoundDifference,
        facts: Facts<'_>,
        actions: &mut Actions,
    ) {
        self.differences.report(found, facts, actions);
    }

    pub(crate) fn handle(
        &mut self,
        from: ReplicaId,
        message: CopyMessage,
        facts: Facts<'_>,
        actions: &mut Actions,
    ) {
        if facts.view().member(from).is_none() {
            return;
        }
        let Self { shared, follower, differences, .. } = self;
        match message {
            CopyMessage::Request(index) => shared.handle_request(from, index, facts.now(), actions),
            CopyMessage::Question { index, number, question } => {
                shared.handle_question(from, (index, number), question, facts.now(), actions);
            }
            CopyMessage::End { index, is_equal } => shared.handle_end(from, index, is_equal),
            CopyMessage::Shared(index, summaries) => {
                follower.handle_shared(from, index, summaries, facts.now());
            }
            CopyMessage::NotShared(index) => follower.handle_refusal(from, index, facts, actions),
            CopyMessage::Answer { index, number, answer } => {
                follower.handle_answer(from, (index, number), answer, actions);
            }
            CopyMessage::Found(difference) => {
                shared.handle_difference(from);
                differences.receive(*difference, facts, actions);
            }
        }
    }

    /// The thread of the store has finished a job.
    pub(crate) fn handle_job(
        &mut self,
        FinishedJob { index, result }: FinishedJob,
        facts: Facts<'_>,
        actions: &mut Actions,
    ) -> Option<CopyAction> {
        let end = match result.map(|result| *result) {
            Ok(TaskResult::Shared(head)) => {
                self.shared.handle_view(index, head, facts, actions);
                return None;
            }
            Ok(TaskResult::Answered(follower, reference, answer)) => {
                self.shared.handle_answer(follower, index, reference, answer, actions);
                return None;
            }
            Ok(TaskResult::Opened(view)) => self.follower.handle_view(index, view, actions)?,
            Ok(TaskResult::Advanced(step)) => {
                self.follower.handle_step(index, step, facts, actions)?
            }
            Err(error) => return self.handle_failed_job(index, error, facts, actions),
        };
        match end {
            StageEnd::Compared(different) => {
                for record in different {
                    let found = FoundDifference::of_contents(index, record, facts);
                    self.diverge(found, facts, actions);
                }
                None
            }
            StageEnd::Patched(checkpoint) => {
                debug_assert!(self.is_repairing(), "only a repair changes the store");
                debug_assert_eq!(
                    checkpoint.index,
                    facts.consensus.applied_index(),
                    "a repair replaces the state by another state at the same index"
                );
                Some(CopyAction::Write(checkpoint))
            }
            StageEnd::PatchedPartly(changes) => {
                // Ignore the record that lists a table's types, since each replica keeps its own list.
                let has_changes =
                    changes.0.values().flat_map(Changes::iter).any(|(key, _)| key != TYPES_KEY);
                self.follower.end_partial_repair(has_changes, facts, actions);
                if has_changes { Some(CopyAction::Patch(changes)) } else { None }
            }
            StageEnd::Written(snapshot) => {
                self.follower.end_repair(facts, actions);
                Some(CopyAction::Load(snapshot))
            }
        }
    }

    fn handle_failed_job(
        &mut self,
        index: u64,
        error: ReconcileError,
        facts: Facts<'_>,
        actions: &mut Actions,
    ) -> Option<CopyAction> {
        self.follower.handle_failure(index, &error, facts, actions);
        match error {
            ReconcileError::InvalidAnswer => None,
            ReconcileError::Store(error) => Some(CopyAction::Fail(error)),
        }
    }
}

/// The work of each turn of the replica.
impl Copies {
    /// Returns the next action for the replica. Call this in each turn until it returns `None`.
    pub(crate) fn next(
        &mut self,
        status: LocalStatus<'_>,
        facts: Facts<'_>,
        actions: &mut Actions,
    ) -> Option<CopyAction> {
        if let Some(first) = self.divergence.take_first_call() {
            self.differences.share(
                FoundDifference::of_call(DifferenceKind::Answer, first),
                facts,
                actions,
            );
        }
        self.differences.forget_old(facts);
        if let Some(action) = self.settle_leadership(status, facts, actions) {
            return Some(action);
        }
        let must_stop = self.divergence.has_diverged() || self.is_repairing();
        let refuses_clients = must_stop || facts.awaits_as_follower();
        let had_stopped = std::mem::replace(&mut self.has_stopped_serving, refuses_clients);
        if refuses_clients && !had_stopped {
            return Some(CopyAction::StopServing);
        }
        let is_sound = !must_stop && !matches!(facts.phase, Phase::Leaving { rejoin: Some(_) });
        let is_due_as_source = self.shared.turn(is_sound, status, facts, actions);
        debug_assert!(
            !must_stop || self.shared.is_empty(),
            "a diverged replica shares no checkpoint"
        );
        let is_due_as_follower = self.follower.turn(&self.divergence, status, facts, actions);
        debug_assert!(
            !is_due_as_source || facts.is_serving_leader(),
            "only the leader proposes comparisons at intervals"
        );
        if is_due_as_source || is_due_as_follower || self.handover.take_proposal_due() {
            return Some(CopyAction::Propose(Command::Compare));
        }
        let is_reconciling = self.follower.is_reconciling();
        let plan = self.handover.take_due(&self.shared, is_reconciling, status, facts)?;
        Some(CopyAction::CarryOut(plan))
    }

    /// If this replica leads although it has diverged, decides whether it transfers leadership, or
    /// whether its own objects count as correct from now on.
    fn settle_leadership(
        &mut self,
        LocalStatus { reported, cannot_save, .. }: LocalStatus<'_>,
        facts: Facts<'_>,
        actions: &mut Actions,
    ) -> Option<CopyAction> {
        let leads_diverged =
            self.divergence.has_diverged() && facts.is_established_serving_leader();
        if !leads_diverged {
            self.handover.end_diverged_leadership(self.divergence.has_diverged());
            return None;
        }
        let has_sound_copy = |id: &ReplicaId| {
            let problem = reported.of(*id, facts.now());
            matches!(problem, None | Some(HealthProblem::Slow | HealthProblem::FullDisk))
        };
        let sound: Vec<_> = facts.other_voters_with_objects().filter(has_sound_copy).collect();
        // Without a healthy voter, fall back on a follower that has loaded this leader's objects
        // into its running worker (a patch). That follower still counts as diverged, but has the
        // objects that this leader had before it diverged.
        let mut patched = None;
        if sound.is_empty() && cannot_save {
            let is_able = |id: &ReplicaId| {
                let problem = reported.of(*id, facts.now());
                facts.heard_within(*id, 2 * facts.config.heartbeat) && !has_no_usable_copy(problem)
            };
            patched = self.shared.last_equal(facts.other_voters_with_objects().filter(is_able));
        }
        let successors = sound.into_iter().chain(patched);
        match self.handover.lead_diverged(successors, facts) {
            handover::DivergedLeaderAction::Wait => None,
            handover::DivergedLeaderAction::HandOver => {
                let Some(patched) = patched else { return Some(CopyAction::HandOver) };
                // Tell the follower first that this replica needs a repair. The follower would
                // otherwise consider this replica healthy, and transfer leadership back.
                actions.send(patched, PeerMessage::Unhealthy(HealthProblem::NeedsRepair));
                Some(CopyAction::CarryOut(PlannedChange::Lead(patched)))
            }
            handover::DivergedLeaderAction::EndReaders => {
                let text = "timers may have fired in another order at this replica than at the \
                            last leader, so the readers of hosted events get EventsLostError";
                actions.note(Level::WARN, text);
                Some(CopyAction::Propose(Command::EndReaders))
            }
            handover::DivergedLeaderAction::Keep => {
                self.shared.forget_equal();
                let problem = self.divergence.forget()?;
                let text = format!(
                    "{problem}, but no other voter has a better copy: this one counts from now on, \
                     and may replace what those calls have answered"
                );
                actions.note(Level::WARN, text);
                None
            }
        }
    }
}

/// Whether a member with this problem can neither compare its objects nor provide them to others.
const fn has_no_usable_copy(problem: Option<HealthProblem>) -> bool {
    matches!(problem, Some(HealthProblem::NoWorker | HealthProblem::NoSpace))
}
