//! Slows down a leader's hosted calls if the workers of most voters can't keep up with the leader's
//! worker.
//!
//! If the leader dies, hosted calls wait until a follower has run all calls in the log. So while most
//! workers are behind, the gate limits their unfinished work. A single slow follower slows nothing
//! down. Nor does a worker that makes no progress at all: it is treated as dead, and is repaired.
//!
//! The majority may be far beyond that limit, for example after a replica has returned. Calls must not
//! pause until the majority has caught up. So the gate then admits one call for every two steps that
//! the lagging workers run, and their backlog still shrinks. An entry that fires a batch of timers
//! counts as one call.

use std::cmp::Reverse;
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use concoord_protocol::view::ReplicaId;

use super::costs::{BUDGET, Cost};
use crate::peer::WorkerHealth;
use crate::replica::base::Facts;
use crate::replica::worker_lag;

/// The most work by which the workers of the majority may be behind the leader's worker, measured
/// as the estimated running time on the leader's worker.
const WORK_MAX: Duration = BUDGET.saturating_mul(3);

/// While the majority is behind by more than `WORK_MAX`, the leader admits this many calls for each
/// step that the lagging workers run.
const CALLS_PER_STEP: f32 = 0.5;

#[derive(Default)]
pub(super) struct MajorityPace {
    /// The workers of the other voters at the last tick, without workers that have stalled.
    workers: BTreeMap<ReplicaId, WorkerHealth>,
    /// Whether the slowest worker of the fastest majority is behind.
    is_behind: bool,
    /// The work that the leader's worker has finished, and the slowest worker of the fastest majority
    /// has not.
    lacking: VecDeque<Work>,
    sum: Duration,
    /// How many calls may be admitted although the workers of the majority are too far behind the
    /// leader's worker.
    credit: f32,
}

struct Work {
    last_index: u64,
    time: Duration,
}

impl MajorityPace {
    /// Updates how far the majority is behind, from the health reports. Call this at each tick.
    pub(super) fn follow(&mut self, facts: Facts<'_>) {
        let earlier = std::mem::replace(&mut self.workers, running_workers(facts));
        let slowest = slowest_of_majority(&self.workers);
        let finished = slowest.map_or(u64::MAX, |worker| worker.finished);
        while let Some(work) = self.lacking.pop_front_if(|work| work.last_index <= finished) {
            self.sum -= work.time;
        }
        self.is_behind = slowest.is_some_and(|worker| worker.behind >= worker_lag::BEHIND);
        let earned = CALLS_PER_STEP * self.progress_since(&earlier);
        if !self.lacks_too_much() {
            self.credit = 0.0;
        } else if earned > 0.0 {
            // Limit the credit (the number of calls that may be admitted) that is carried over, so
            // that unused credit does not add up to a burst of calls.
            self.credit = self.credit.min(earned.max(1.0)) + earned;
        }
    }

    /// Returns how many steps the lagging workers have run since `earlier`, on average. Workers at
    /// about the same position overtake each other with each health report, so no single worker can set
    /// the pace.
    fn progress_since(&self, earlier: &BTreeMap<ReplicaId, WorkerHealth>) -> f32 {
        let behind =
            || self.workers.iter().filter(|(_, worker)| worker.behind >= worker_lag::BEHIND);
        let steps = behind()
            .filter_map(|(id, worker)| worker.steps_run.checked_sub(earlier.get(id)?.steps_run));
        steps.sum::<u64>() as f32 / behind().count().max(1) as f32
    }

    /// Records that the leader's worker has finished calls of this `cost`, up to the entry at
    /// `last_index`.
    pub(super) fn add(&mut self, last_index: u64, cost: Cost) {
        self.lacking.push_back(Work { last_index, time: cost.share });
        self.sum += cost.share;
        // The credit (the number of calls that may be admitted) may become negative, because a call
        // and a batch of timers may have been admitted on the same credit.
        self.credit = (self.credit - cost.calls as f32).max(-1.0);
    }

    /// Whether one more call may be admitted, in addition to the calls that the leader's worker has not
    /// finished.
    pub(super) fn has_room(&self, unfinished_calls: usize) -> bool {
        !self.lacks_too_much() || self.credit - unfinished_calls as f32 >= 1.0
    }

    /// Whether the workers of the majority are too far behind the leader's worker. The estimated
    /// running times may be far too high, so they count only while the health reports confirm that
    /// the majority lags.
    fn lacks_too_much(&self) -> bool {
        self.is_behind && self.sum >= WORK_MAX
    }
}

fn running_workers(facts: Facts<'_>) -> BTreeMap<ReplicaId, WorkerHealth> {
    if !facts.is_serving_leader() {
        return BTreeMap::new();
    }
    let worker_of = |id| {
        let heard = facts.health_reports.of(id)?;
        let worker = heard.report.worker?;
        if facts.now() < heard.advanced_at + worker_lag::STALLED {
            Some((id, worker))
        } else {
            None
        }
    };
    facts.other_voters_with_objects().filter_map(worker_of).collect()
}

/// Returns the slowest worker of the fastest majority; `None` if that is the leader's own.
fn slowest_of_majority(workers: &BTreeMap<ReplicaId, WorkerHealth>) -> Option<WorkerHealth> {
    let mut followers: Vec<_> = workers.values().copied().collect();
    followers.sort_by_key(|worker| Reverse(worker.finished));
    // Drop the slowest follower, which never sets the pace. So a single follower never slows the leader
    // down.
    followers.pop();
    followers.get(followers.len() / 2).copied()
}
