//! How replicas skip a step of cluster version 1 or 2. Later versions skip single units.
//!
//! A call may crash the process that hosts its object, on every replica and again after each
//! restart. The replicas agree to skip it:
//!
//! 1. The worker of a replica has died twice of the same call, or did not return in time. The
//!    replica reports the call to the others, again and again until the log skips it or it has run.
//! 2. A replica on which the call has run says so: its reply may have reached the client, so the
//!    call can't be skipped. After [`RAN_TIMEOUT`] the replica that can't run it joins again, to
//!    install the state of the others.
//! 3. If a majority of the replicas with objects has reported the call, and the rest is silent or
//!    behind the leader's log, the leader proposes [`Command::Skip`]. No replica runs the call any more.

use std::collections::BTreeMap;
use std::time::Duration;

use concoord_protocol::view::{ReplicaId, View};
use tracing::Level;

use super::Verdicts;
use crate::format::entry::{Command, StepId};
use crate::machine::Machine;
use crate::machine::session::CallStatus;
use crate::peer::PeerMessage;
use crate::replica::base::{Actions, Facts, RejoinReason};
use crate::replica::health::RecoveryAction;

/// How long a replica waits for the log to skip a call that another replica says has run, and
/// how long a leader waits for a lagging voter to say so.
const RAN_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(super) struct Crashes {
    /// The call that crashes the worker of each member.
    reports: BTreeMap<ReplicaId, StepId>,
    /// The number of the call that crashes the worker of this replica.
    stuck: Option<u64>,
    stuck_since: Duration,
    /// Since when others have said that this call ran there.
    ran_since: Option<Duration>,
}

impl Verdicts {
    /// The worker has crashed twice at `step`, which has that number.
    pub(crate) fn handle_worker_crash(
        &mut self,
        number: u64,
        step: StepId,
        facts: Facts<'_>,
        actions: &mut Actions,
    ) -> Option<RecoveryAction> {
        actions.note(Level::ERROR, format!("{step} crashed the object twice"));
        self.crashes.set_stuck(number, facts.now());
        self.report(facts, actions)
    }

    /// Reports the call that crashes the worker of this replica, if there is one.
    pub(super) fn report_crash(
        &mut self,
        facts: Facts<'_>,
        actions: &mut Actions,
    ) -> Option<RecoveryAction> {
        self.crashes.forget_ended(facts.machine);
        let call = self.crashes.stuck_call(facts.machine)?;
        actions.send_to_each(facts.other_voters_with_objects(), &PeerMessage::CallCrashed(call));
        self.handle_crash_report(facts.id(), call, facts, actions)
    }

    /// A member, or this replica, reports a call that crashes its worker.
    pub(crate) fn handle_crash_report(
        &mut self,
        by: ReplicaId,
        call: StepId,
        facts: Facts<'_>,
        actions: &mut Actions,
    ) -> Option<RecoveryAction> {
        // The log must not skip a call that has run here.
        if matches!(facts.machine.call_status(call), CallStatus::Ran | CallStatus::Deleted) {
            if by != facts.id() {
                actions.send(by, PeerMessage::CallRan(call));
            }
            return None;
        }
        // Witnesses run no calls.
        if !facts.view().voters_with_objects().any(|voter| voter.id == by) {
            return None;
        }
        self.crashes.reports.insert(by, call);
        if !facts.is_serving_leader() || !self.crashes.is_agreed(call, facts) {
            return None;
        }
        self.crashes.reports.retain(|_, reported| *reported != call);
        Some(RecoveryAction::Propose(Command::Skip(call).into()))
    }

    /// Another replica has run the call. If it crashes the worker here, this replica must install the
    /// state of the others.
    pub(crate) fn handle_ran_elsewhere(
        &mut self,
        call: StepId,
        facts: Facts<'_>,
    ) -> Option<RecoveryAction> {
        if self.crashes.stuck_call(facts.machine) != Some(call) {
            return None;
        }
        // Replicas that have forgotten the call send this message too, even if the log is about to skip it.
        let now = facts.now();
        let ran_since = *self.crashes.ran_since.get_or_insert(now);
        if now < ran_since + RAN_TIMEOUT {
            return None;
        }
        Some(RecoveryAction::Rejoin(RejoinReason::CallRanElsewhere))
    }
}

impl Crashes {
    /// Whether the worker of this replica can't run a call.
    pub(super) const fn is_stuck(&self) -> bool {
        self.stuck.is_some()
    }

    /// Whether that member has reported a call that crashes its worker.
    pub(super) fn has_reported(&self, id: ReplicaId) -> bool {
        self.reports.contains_key(&id)
    }

    pub(super) fn set_members(&mut self, view: &View) {
        self.reports.retain(|id, _| view.member(*id).is_some());
    }

    /// The worker of this replica has crashed twice at the call of that number.
    const fn set_stuck(&mut self, number: u64, now: Duration) {
        self.stuck = Some(number);
        self.stuck_since = now;
        self.ran_since = None;
    }

    /// Forgets the calls that have ended.
    fn forget_ended(&mut self, machine: &Machine) {
        self.reports.retain(|_, call| {
            matches!(machine.call_status(*call), CallStatus::Unknown | CallStatus::Ran)
        });
        if self.stuck_call(machine).is_none() {
            self.stuck = None;
        }
    }

    /// Returns the call that crashes the worker of this replica, if it has not ended.
    fn stuck_call(&self, machine: &Machine) -> Option<StepId> {
        machine.steps().id_of(self.stuck?)
    }

    /// Whether a majority of the voters has reported the call, and none of the others can answer.
    fn is_agreed(&self, call: StepId, facts: Facts<'_>) -> bool {
        let mut crashed = 0;
        for voter in facts.view().voters_with_objects() {
            if self.reports.get(&voter.id) == Some(&call) {
                crashed += 1;
            } else if self.can_answer(voter.id, facts) {
                // That replica may have run the call.
                return false;
            }
        }
        2 * crashed > facts.view().voters_with_objects().count()
    }

    /// Whether that voter may still say how the call has ended there.
    fn can_answer(&self, voter: ReplicaId, facts: Facts<'_>) -> bool {
        if voter == facts.id() {
            return true;
        }
        if facts.is_silent(voter) {
            return false;
        }
        // A replica that needs a snapshot may wait for this worker, and so never get the call.
        // But one whose confirmations were lost only seems to be behind. So it gets time to answer.
        let has_waited = self.stuck_since + RAN_TIMEOUT <= facts.now();
        if !has_waited || self.ran_since.is_some() {
            return true;
        }
        let index = self.stuck.and_then(|number| facts.machine.steps().index_of(number));
        index.is_none_or(|index| !facts.consensus.is_behind_log(voter, index))
    }
}
