//! Whose copy the others compare theirs with, and take in a repair.
//!
//! That is the leader's. But if its worker can't reach the present state, and no other voter's can take
//! over, only a learner may have the result of a call that it has answered. Then the voters take its copy.

use concoord_protocol::view::{ReplicaId, Role};

use super::{LocalStatus, has_no_usable_copy};
use crate::peer::HealthProblem;
use crate::replica::base::{Facts, Phase};
use crate::replica::readiness::ReportedProblems;

/// Whether this replica must share its checkpoints.
pub(super) fn is_source(reported: &ReportedProblems, facts: Facts<'_>) -> bool {
    let is_learner = !facts.is_witness() && facts.view().role(facts.id()) == Some(Role::Learner);
    facts.is_serving_leader() || is_learner && lacks_worker(facts.serving_leader(), reported, facts)
}

/// Returns the other member whose copy this replica must have, if that can be used now.
pub(super) fn source(status: LocalStatus<'_>, facts: Facts<'_>) -> Option<ReplicaId> {
    if facts.phase != Phase::Joined || facts.is_witness() {
        return None;
    }
    let LocalStatus { reported, is_worker_stuck, .. } = status;
    let leader = facts.serving_leader()?;
    if leader != facts.id() && !lacks_worker(Some(leader), reported, facts) {
        let is_usable = !has_no_usable_copy(reported.of(leader, facts.now()));
        return if is_usable && facts.is_reachable(leader) { Some(leader) } else { None };
    }
    let has_worker =
        |id: &ReplicaId| facts.health_reports.of(*id).is_some_and(|it| it.report.worker.is_some());
    if !is_worker_stuck || facts.other_voters_with_objects().any(|id| has_worker(&id)) {
        return None;
    }
    let is_sound =
        |id: &ReplicaId| matches!(reported.of(*id, facts.now()), None | Some(HealthProblem::Slow));
    facts.other_members_with_objects().filter(has_worker).find(is_sound)
}

fn lacks_worker(id: Option<ReplicaId>, reported: &ReportedProblems, facts: Facts<'_>) -> bool {
    id.is_some_and(|id| reported.of(id, facts.now()) == Some(HealthProblem::NoWorker))
}
