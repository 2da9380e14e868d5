//! Carries out the actions that `Copies` decides on, to compare and repair the hosted objects.
//! `health::copies` describes the protocol.

use std::sync::Arc;

use concoord_protocol::difference::DifferenceKind;
use concoord_protocol::quota::Refusing;
use concoord_store::{Checkpoint, StoreError};

use super::Replica;
use super::health::{CopyAction, FoundDifference, LocalStatus, PlannedChange};
use crate::machine::SkippedStep;
use crate::raft::Committed;
use crate::reconcile::FinishedJob;
use crate::replica::base::Phase;
use crate::replica::events::{Action, CodeAction, NamedStep, WorkerAction};
use crate::replica::worker_lag::{Pressure, WaitingWork};

impl Replica {
    /// Performs all due actions for comparing and repairing the hosted objects. Call this before the
    /// next entries are applied.
    pub(super) fn advance_copies(&mut self) {
        while self.base.phase().has_joined() {
            let Self { base, actions, snapshots, health, copies, .. } = self;
            let status = LocalStatus {
                reported: health.reported(),
                lag: health.lag(),
                pressure: Pressure::of(WaitingWork {
                    step_bytes: base.machine.steps().bytes(),
                    checkpoint_bytes: snapshots.queued_bytes(),
                    is_log_growing: snapshots.disks().is_own_log_growing(),
                }),
                is_worker_stuck: health.is_worker_stuck() || base.facts().awaits_upgrade(),
                stored_index: snapshots.stored_index(),
                unstored_index: snapshots.unstored_index(),
                is_disk_nearly_full: snapshots.disks().own_needs().expected > Refusing::Nothing,
                cannot_save: snapshots.failure().is_some(),
                is_writing: snapshots.is_writing(),
            };
            let Some(action) = copies.next(status, base.facts(), actions) else { break };
            self.perform_for_copies(action);
        }
        self.base.consensus.set_pace(self.copies.pace());
    }

    pub(super) fn handle_job(&mut self, job: FinishedJob) {
        if let Some(action) = self.copies.handle_job(job, self.base.facts(), &mut self.actions) {
            self.perform_for_copies(action);
        }
    }

    fn perform_for_copies(&mut self, action: CopyAction) {
        match action {
            CopyAction::Propose(command) => self.requests.enqueue_first(command),
            CopyAction::StopServing => self.requests.disconnect_all(&mut self.actions),
            CopyAction::HandOver => self.transfer_leadership("the objects have diverged"),
            CopyAction::CarryOut(plan) => self.carry_out(plan),
            CopyAction::Write(checkpoint) => self.write_repair(checkpoint),
            CopyAction::Patch(changes) => {
                self.actions.push(Action::Worker(WorkerAction::Patch(changes)));
            }
            CopyAction::Load(snapshot) => {
                if let Err(reason) = self.apply(Committed::Snapshot(snapshot)) {
                    self.stop(Err(reason));
                }
            }
            // A full disk is no reason to leave the cluster. The repair is tried again later.
            CopyAction::Fail(StoreError::Full(_)) => {}
            CopyAction::Fail(error) => self.handle_store_failure(error),
        }
    }

    /// Writes the repaired checkpoint to the store. No worker may read the tables while they change, so
    /// the worker is first replaced by a new worker that has loaded no objects.
    fn write_repair(&mut self, checkpoint: Checkpoint) {
        let machine = &self.base.machine;
        let load = CodeAction::Load(Arc::clone(machine.code()), machine.default_class().into());
        self.actions.push(load.into());
        self.snapshots.write_repair(checkpoint, &mut self.actions);
    }

    /// Carries out an operator's request to stop or to change the leader. If a last comparison of the
    /// objects is useful, the request waits for that comparison.
    pub(super) fn plan(&mut self, plan: PlannedChange) {
        if !self.copies.compare_before(plan, self.base.facts()) {
            self.carry_out(plan);
        }
    }

    fn carry_out(&mut self, plan: PlannedChange) {
        let leads = self.base.facts().is_serving_leader();
        match plan {
            PlannedChange::Stop => self.leave(),
            PlannedChange::Lead(chosen) if leads => self.base.consensus.transfer(chosen),
            PlannedChange::Resign if leads => {
                self.transfer_leadership("an operator removes this replica");
            }
            PlannedChange::Lead(_) | PlannedChange::Resign => {}
        }
    }

    pub(super) fn handle_changed_answer(&mut self, step: NamedStep) {
        let found = FoundDifference::of_call(DifferenceKind::RepeatedAnswer, step);
        // Ignore that a repeated step has given another answer than before, if a repair is
        // replacing the state: the answer comes from the old worker, and says nothing about the new
        // state.
        if self.copies.is_replacing_state() || self.base.phase() != Phase::Joined {
            return;
        }
        self.copies.diverge(found, self.base.facts(), &mut self.actions);
    }

    pub(super) fn report_skip_during_silence(&mut self, step: NamedStep) {
        let found = FoundDifference::of_call(DifferenceKind::SkipDuringSilence, step);
        self.copies.report(found, self.base.facts(), &mut self.actions);
    }

    /// Marks this replica as diverged if it has run a step that the log tells all replicas to skip. The
    /// replicas that skipped the step have the correct state.
    pub(super) fn check_overruled_skip(&mut self) {
        let Some(SkippedStep { index, method }) = self.base.machine.take_overruled_skip() else {
            return;
        };
        let found = FoundDifference::of_method(DifferenceKind::RanSkippedCall, index, method);
        self.copies.diverge(found, self.base.facts(), &mut self.actions);
    }
}
