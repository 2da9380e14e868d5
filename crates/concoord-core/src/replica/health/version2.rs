//! How replicas skip a step of cluster version 1 or 2. Later versions have `verdicts`.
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
//!    behind the leader's log, the leader proposes
//!    [`Command::Skip`](crate::format::entry::Command::Skip). No replica runs the call any more.

use std::collections::BTreeMap;
use std::time::Duration;

use concoord_protocol::view::{ReplicaId, View};

use crate::format::entry::StepId;
use crate::machine::Machine;
use crate::machine::session::CallStatus;
use crate::replica::base::Facts;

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

/// What a report means.
pub(super) enum CrashVerdict {
    /// The call has run here, so the log must not skip it.
    Ran,
    /// A majority has reported the call, so the log must skip it.
    Skip,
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
    pub(super) const fn set_stuck(&mut self, number: u64, now: Duration) {
        self.stuck = Some(number);
        self.stuck_since = now;
        self.ran_since = None;
    }

    /// Returns the call that crashes the worker of this replica, if it has not ended.
    pub(super) fn stuck_call(&mut self, machine: &Machine) -> Option<StepId> {
        self.reports.retain(|_, call| {
            matches!(machine.call_status(*call), CallStatus::Unknown | CallStatus::Ran)
        });
        let call = self.stuck.and_then(|number| machine.steps().id_of(number));
        if call.is_none() {
            self.stuck = None;
        }
        call
    }

    /// A member, or this replica, reports a call that crashes its worker.
    pub(super) fn handle_report(
        &mut self,
        by: ReplicaId,
        call: StepId,
        facts: Facts<'_>,
    ) -> Option<CrashVerdict> {
        let me = facts.id();
        if matches!(facts.machine.call_status(call), CallStatus::Ran | CallStatus::Deleted) {
            return (by != me).then_some(CrashVerdict::Ran);
        }
        // Witnesses run no calls.
        let voters: Vec<ReplicaId> =
            facts.view().voters_with_objects().map(|voter| voter.id).collect();
        if !voters.contains(&by) {
            return None;
        }
        self.reports.insert(by, call);
        if !facts.is_serving_leader() {
            return None;
        }
        // A replica that needs a snapshot may wait for this worker, and so never get the call.
        // But one whose confirmations were lost only seems to be behind. So it gets time to answer.
        let has_waited = self.stuck_since + RAN_TIMEOUT <= facts.now();
        let stuck = self.stuck.filter(|_| has_waited && self.ran_since.is_none());
        let index = stuck.and_then(|number| facts.machine.steps().index_of(number));
        let lacks_call = |id| index.is_some_and(|index| facts.consensus.is_behind_log(id, index));
        let mut crashed = 0;
        for id in &voters {
            if self.reports.get(id) == Some(&call) {
                crashed += 1;
            } else if *id == me || !(facts.is_silent(*id) || lacks_call(*id)) {
                // A replica that can answer may have run the call.
                return None;
            }
        }
        if 2 * crashed <= voters.len() {
            return None;
        }
        self.reports.retain(|_, crashed| *crashed != call);
        Some(CrashVerdict::Skip)
    }

    /// Another replica has run the call. Returns whether this replica must install its state, since
    /// the call crashes the worker here.
    pub(super) fn ran_elsewhere(&mut self, call: StepId, facts: Facts<'_>) -> bool {
        let stuck = self.stuck.and_then(|number| facts.machine.steps().id_of(number));
        let now = facts.now();
        // Replicas that have forgotten the call send the same, also if the log is about to skip it.
        stuck == Some(call) && *self.ran_since.get_or_insert(now) + RAN_TIMEOUT <= now
    }
}
