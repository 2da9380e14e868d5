//! Decides which replica's copy of the hosted objects survives a change of the leader.
//!
//! - A planned stop or transfer of leadership waits briefly for a last comparison. So followers that
//!   differ are repaired while the leader is still there. The comparison is also a checkpoint, so a
//!   replica that starts again repeats no calls.
//! - A leader that has diverged transfers leadership to a voter that is not known to have diverged.
//! - If there is no such voter, the diverged leader keeps its copy. Timers of a faulty class may have
//!   delayed the timers of a correct class at only some replicas, and so changed the order of the
//!   correct class's events.
//!   Therefore a replica that has diverged as a follower first ends the readers of events, if any timers
//!   were due since it loaded its state.

use std::collections::BTreeSet;
use std::time::Duration;

use concoord_protocol::view::ReplicaId;

use super::shared_checkpoints::SharedCheckpoints;
use super::{LocalStatus, has_no_usable_copy};
use crate::replica::base::{Facts, Phase};

/// How long a planned stop or change of the leader waits for a last comparison of the followers'
/// objects with the leader's.
const COMPARISON_TIMEOUT: Duration = Duration::from_secs(1);

/// How often a diverged leader tries to transfer leadership, and after what time it stops trying.
const HANDOVER_INTERVAL: Duration = Duration::from_millis(500);
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(3);

/// A stop or a change of the leader that an operator has requested.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PlannedChange {
    Stop,
    /// Transfer leadership to this voter.
    Lead(ReplicaId),
    /// Transfer leadership to any other voter, so that the new leader can remove this replica.
    Resign,
}

/// What a diverged leader must do now.
pub(super) enum DivergedLeaderAction {
    Wait,
    HandOver,
    /// Propose to end the readers of hosted events, as the step before [`Self::Keep`].
    EndReaders,
    /// Stay the leader, and treat this replica's objects as the correct ones from now on.
    Keep,
}

#[derive(Default)]
pub(super) struct Handover {
    waiting: Option<WaitingPlan>,
    /// When a planned stop or change of the leader last finished waiting for a comparison of the
    /// objects. An operator's command repeats its request, and the repetition must not wait for
    /// another comparison.
    last_end: Option<Duration>,
    /// The last step that was passed to the worker before the last comparison.
    compared_step: u64,
    diverged: Option<DivergedLeadership>,
    /// Whether this replica had diverged already before it became the leader.
    has_diverged_as_follower: bool,
}

struct WaitingPlan {
    plan: PlannedChange,
    since: Duration,
    is_proposed: bool,
    /// The index of the comparison of the objects for which the planned stop or change of the
    /// leader waits; `None` until that entry is applied.
    index: Option<u64>,
    /// The voters whose result of the comparison is awaited. A voter is removed if its connection
    /// breaks.
    voters: BTreeSet<ReplicaId>,
}

struct DivergedLeadership {
    since: Duration,
    next_attempt: Duration,
    /// Whether this replica had diverged before it led, so that readers may come from another leader.
    has_taken_over: bool,
    /// The commit index when this leadership began. The old leader has run no later entry.
    inherited_index: u64,
    end_of_readers: Option<ProposedEnd>,
}

/// The last proposal of a diverged leader to end the readers of events.
#[derive(Clone, Copy)]
struct ProposedEnd {
    at: Duration,
    /// The lowest valid position of hosted events at that time. Applying the proposal raises it.
    hosted_start: u64,
}

impl DivergedLeadership {
    /// Returns the next step of a leader that has decided to keep its copy.
    fn keep(&mut self, facts: Facts<'_>) -> DivergedLeaderAction {
        let state = facts.machine.state();
        let hosted_start = state.events.hosted_start();
        let has_ended_readers =
            self.end_of_readers.is_some_and(|it| it.hosted_start < hosted_start);
        if has_ended_readers || !self.has_taken_over {
            return DivergedLeaderAction::Keep;
        }
        let steps = facts.machine.steps();
        if !steps.had_due_timers() {
            // Only the worker can tell whether the remaining entries leave timers unfired.
            if steps.finished(facts.consensus.applied_index()) >= self.inherited_index {
                return DivergedLeaderAction::Keep;
            }
            if facts.now() < self.since + HANDOVER_TIMEOUT {
                return DivergedLeaderAction::Wait;
            }
        }
        // The queue of proposals is emptied if a transfer of leadership begins, even if it then fails.
        if self.end_of_readers.is_some_and(|it| facts.now() < it.at + HANDOVER_TIMEOUT) {
            return DivergedLeaderAction::Wait;
        }
        self.end_of_readers = Some(ProposedEnd { at: facts.now(), hosted_start });
        DivergedLeaderAction::EndReaders
    }
}

impl Handover {
    /// Makes a planned stop or change of the leader wait for a comparison of the replicas' objects,
    /// if a comparison is possible and useful. Returns whether the change waits.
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

    /// Returns whether a comparison of the objects must be proposed for the waiting stop or change
    /// of the leader. Returns true only once per change.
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

    /// Returns the planned stop or change of the leader once its comparison of the objects has
    /// ended, has become impossible, or has timed out.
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

    /// Decides what this replica does as a leader that has diverged. `sound` lists the voters whose
    /// objects are believed to be correct.
    pub(super) fn lead_diverged(
        &mut self,
        sound: impl Iterator<Item = ReplicaId>,
        facts: Facts<'_>,
    ) -> DivergedLeaderAction {
        let now = facts.now();
        let diverged = self.diverged.get_or_insert_with(|| DivergedLeadership {
            since: now,
            next_attempt: now,
            has_taken_over: self.has_diverged_as_follower,
            inherited_index: facts.consensus.commit_index(),
            end_of_readers: None,
        });
        let sound: Vec<_> = sound.collect();
        let has_decided = diverged.end_of_readers.is_some();
        if has_decided || sound.is_empty() || now >= diverged.since + HANDOVER_TIMEOUT {
            return diverged.keep(facts);
        }
        if !sound.iter().any(|id| facts.heard_within(*id, 2 * facts.config.heartbeat)) {
            // Wait for a few heartbeats before giving up, because a new leader may not have heard from
            // all followers yet.
            let has_listened = now >= diverged.since + 4 * facts.config.heartbeat;
            return if has_listened { diverged.keep(facts) } else { DivergedLeaderAction::Wait };
        }
        if now < diverged.next_attempt {
            return DivergedLeaderAction::Wait;
        }
        diverged.next_attempt = now + HANDOVER_INTERVAL;
        DivergedLeaderAction::HandOver
    }

    /// Call this in each turn in which this replica is no leader, or has not diverged.
    pub(super) const fn end_diverged_leadership(&mut self, has_diverged: bool) {
        self.diverged = None;
        self.has_diverged_as_follower = has_diverged;
    }
}
