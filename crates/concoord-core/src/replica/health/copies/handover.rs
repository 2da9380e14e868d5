//! Which copy survives a change of the leader.
//!
//! - A planned stop or handover waits a moment for a last comparison. So followers that differ are repaired
//!   while the leader is still there, and a replica that starts again repeats no calls.
//! - A leader that has diverged passes the role to a voter that has not, as far as anybody knows.

use std::collections::BTreeSet;
use std::time::Duration;

use concoord_protocol::view::ReplicaId;

use super::shared_checkpoints::SharedCheckpoints;
use super::{LocalStatus, has_no_usable_copy};
use crate::replica::base::{Facts, Phase};

/// How long a plan waits for the comparison.
const COMPARISON_TIMEOUT: Duration = Duration::from_secs(1);

/// How often a diverged leader tries to hand over, and for how long.
const HANDOVER_INTERVAL: Duration = Duration::from_millis(500);
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(3);

/// What an operator has asked for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PlannedChange {
    Stop,
    /// That voter must lead.
    Lead(ReplicaId),
    /// Any other voter must lead, so that it removes this replica.
    Resign,
}

/// What a diverged leader must do now.
pub(super) enum DivergedLeaderAction {
    Wait,
    HandOver,
    /// It must keep the role, and its copy wins.
    Keep,
}

#[derive(Default)]
pub(super) struct Handover {
    waiting: Option<WaitingPlan>,
    /// When the last plan has ended its wait. Operators repeat their requests.
    last_end: Option<Duration>,
    /// The last step of the worker before the last comparison.
    compared_step: u64,
    diverged: Option<DivergedLeadership>,
}

struct WaitingPlan {
    plan: PlannedChange,
    since: Duration,
    is_proposed: bool,
    /// The index of its comparison, once that is applied.
    index: Option<u64>,
    /// The voters that may still take part.
    voters: BTreeSet<ReplicaId>,
}

struct DivergedLeadership {
    since: Duration,
    next_attempt: Duration,
}

impl Handover {
    /// Lets a plan wait for a comparison, if that can change anything. Returns whether it waits.
    pub(super) fn plan(&mut self, plan: PlannedChange, facts: Facts<'_>) -> bool {
        if let Some(waiting) = &mut self.waiting {
            if plan == PlannedChange::Stop {
                waiting.plan = plan;
            }
            return true;
        }
        let now = facts.now();
        let others = facts.other_voters_with_objects().filter(|id| facts.is_reachable(*id));
        let voters = if facts.is_serving_leader() { others.collect() } else { BTreeSet::new() };
        let has_use = facts.config.member.durable || !voters.is_empty();
        let is_possible = !facts.awaits_version_raise()
            && facts.phase == Phase::Joined
            && facts.has_serving_leader()
            && !facts.is_witness()
            && !facts.machine.state().is_paused();
        let has_news = facts.machine.steps().last_step() != self.compared_step;
        let is_repeated = plan != PlannedChange::Stop
            && self.last_end.is_some_and(|end| now < end + HANDOVER_TIMEOUT);
        if !has_use || !is_possible || !has_news || is_repeated {
            return false;
        }
        self.waiting =
            Some(WaitingPlan { plan, since: now, is_proposed: false, index: None, voters });
        true
    }

    /// Returns true once for each plan that waits.
    pub(super) fn take_proposal_due(&mut self) -> bool {
        self.waiting.as_mut().is_some_and(|it| !std::mem::replace(&mut it.is_proposed, true))
    }

    pub(super) fn comparison_applied(&mut self, index: u64, facts: Facts<'_>) {
        self.compared_step = facts.machine.steps().last_step();
        if let Some(waiting) = &mut self.waiting {
            waiting.index.get_or_insert(index);
        }
    }

    pub(super) fn peer_lost(&mut self, id: ReplicaId) {
        if let Some(waiting) = &mut self.waiting {
            waiting.voters.remove(&id);
        }
    }

    /// Returns the plan once it need not wait any more.
    pub(super) fn take_due(
        &mut self,
        shared: &SharedCheckpoints,
        is_reconciling: bool,
        status: LocalStatus<'_>,
        facts: Facts<'_>,
    ) -> Option<PlannedChange> {
        let waiting = self.waiting.as_ref()?;
        let now = facts.now();
        let has_ended = waiting.index.is_some_and(|index| {
            if status.unstored_index.is_some_and(|first| first <= index) {
                return false;
            }
            let has_failed = status.stored_index < Some(index);
            let is_awaited = |id: &ReplicaId| {
                let problem = status.reported.of(*id, now);
                !shared.was_equal_since(*id, index) && !has_no_usable_copy(problem)
            };
            has_failed || !is_reconciling && !waiting.voters.iter().any(is_awaited)
        });
        let is_hopeless = !facts.has_serving_leader() && waiting.index.is_none();
        if !has_ended && !is_hopeless && now < waiting.since + COMPARISON_TIMEOUT {
            return None;
        }
        self.last_end = Some(now);
        self.waiting.take().map(|waiting| waiting.plan)
    }

    /// This replica leads although it has diverged. The `sound` voters have reported no problem of their copy.
    pub(super) fn lead_diverged(
        &mut self,
        sound: impl Iterator<Item = ReplicaId>,
        facts: Facts<'_>,
    ) -> DivergedLeaderAction {
        let now = facts.now();
        let diverged =
            self.diverged.get_or_insert(DivergedLeadership { since: now, next_attempt: now });
        let sound: Vec<_> = sound.collect();
        if sound.is_empty() || now >= diverged.since + HANDOVER_TIMEOUT {
            return DivergedLeaderAction::Keep;
        }
        if !sound.iter().any(|id| facts.heard_within(*id, 2 * facts.config.heartbeat)) {
            // A new leader may not have heard from all followers yet.
            let has_listened = now >= diverged.since + 4 * facts.config.heartbeat;
            return if has_listened {
                DivergedLeaderAction::Keep
            } else {
                DivergedLeaderAction::Wait
            };
        }
        if now < diverged.next_attempt {
            return DivergedLeaderAction::Wait;
        }
        diverged.next_attempt = now + HANDOVER_INTERVAL;
        DivergedLeaderAction::HandOver
    }

    pub(super) const fn end_diverged_leadership(&mut self) {
        self.diverged = None;
    }
}
