//! Keeps a leader from running ahead of the workers of the majority.
//!
//! If the leader dies, hosted calls wait until a follower has run all that is in the log. So while most
//! workers are behind, the gate lets them have only a little work. One slow follower holds nothing back.
//! Nor does a worker that stands still: it is like a dead one, and is repaired.
//!
//! The majority may lack much more than that, such as after the return of a replica. Calls must not pause
//! until it has caught up. So one passes for each two steps that it runs, and the backlog still shrinks.
//! A turn of timers counts as one call.

use std::cmp::Reverse;
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use concoord_protocol::view::ReplicaId;

use super::costs::{BUDGET, Cost};
use crate::peer::WorkerHealth;
use crate::replica::base::Facts;
use crate::replica::worker_lag;

/// The work that the majority may lack, by the estimates for the worker of the leader.
const WORK_MAX: Duration = BUDGET.saturating_mul(3);

/// Beyond that, each step of the workers that are behind makes room for so many calls.
const CALLS_PER_STEP: f32 = 0.5;

#[derive(Default)]
pub(super) struct MajorityPace {
    /// The running workers of the other voters, at the last tick.
    workers: BTreeMap<ReplicaId, WorkerHealth>,
    /// Whether the slowest worker of the fastest majority is behind.
    is_behind: bool,
    /// What the leader has run, and that worker has not.
    lacking: VecDeque<Work>,
    sum: Duration,
    /// How many calls may pass although it lacks too much.
    credit: f32,
}

struct Work {
    last_index: u64,
    time: Duration,
}

impl MajorityPace {
    /// Call it at each tick.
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
            // Unused credit must not add up to a burst.
            self.credit = self.credit.min(earned.max(1.0)) + earned;
        }
    }

    /// Returns the mean number of steps of the workers that are behind. Those that are about level
    /// overtake each other with each health report, so no single one can set the pace.
    fn progress_since(&self, earlier: &BTreeMap<ReplicaId, WorkerHealth>) -> f32 {
        let behind =
            || self.workers.iter().filter(|(_, worker)| worker.behind >= worker_lag::BEHIND);
        let steps = behind()
            .filter_map(|(id, worker)| worker.steps_run.checked_sub(earlier.get(id)?.steps_run));
        steps.sum::<u64>() as f32 / behind().count().max(1) as f32
    }

    /// The worker of the leader has run the calls up to that entry.
    pub(super) fn add(&mut self, last_index: u64, cost: Cost) {
        self.lacking.push_back(Work { last_index, time: cost.share });
        self.sum += cost.share;
        // A call and a turn of timers may have taken the same credit.
        self.credit = (self.credit - cost.calls as f32).max(-1.0);
    }

    /// Whether a call may pass, beside those that the worker of the leader has not finished.
    pub(super) fn has_room(&self, unfinished_calls: usize) -> bool {
        !self.lacks_too_much() || self.credit - unfinished_calls as f32 >= 1.0
    }

    /// Estimates may be far too high. So they count only while the majority really is behind.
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
    // The slowest one never counts, so a single follower does not.
    followers.pop();
    followers.get(followers.len() / 2).copied()
}
