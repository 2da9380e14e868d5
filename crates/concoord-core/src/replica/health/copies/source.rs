//! Chooses the *source*: the member with which the others compare their hosted objects, and from which
//! they are repaired.
//!
//! The source is normally the leader. But the workers of the leader and of all other voters may fail at
//! a call that a learner has already answered. Only the learner then has the result of that call, so
//! the voters take the learner's objects.

use concoord_protocol::view::{ReplicaId, Role};

use super::{LocalStatus, has_no_usable_copy};
use crate::peer::HealthProblem;
use crate::replica::base::{Facts, Phase};
use crate::replica::readiness::ReportedProblems;

/// Whether this replica must let other members read its checkpoints. That holds for the leader, and for
/// a learner while the leader has no worker.
pub(super) fn is_source(reported: &ReportedProblems, facts: Facts<'_>) -> bool {
    let is_learner = !facts.is_witness() && facts.view().role(facts.id()) == Some(Role::Learner);
    facts.is_serving_leader() || is_learner && lacks_worker(facts.serving_leader(), reported, facts)
}

/// Returns the member with which this replica compares its objects, and from which it is repaired;
/// `None` if no such member is usable now.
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
