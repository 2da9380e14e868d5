//! Keeps a leader from running ahead of the workers of the majority.
//!
//! If the leader dies, hosted calls wait until a follower has run all that is in the log. So while most
//! workers are behind, the gate lets them have only a little work. One slow follower holds nothing back.
//! Nor does a worker that stands still: it is like a dead one, and is repaired.
//!
//! The majority may lack much more than that, such as after the return of a replica. Calls must not pause
//! until it has caught up. So one passes for each two steps that it runs, and the backlog still shrinks.

use std::cmp::Reverse;
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use concoord_protocol::view::ReplicaId;

use super::costs::{BUDGET, Cost};
use crate::peer::WorkerPulse;
use crate::replica::base::Facts;

/// The work that the majority may lack, by the estimates for the worker of the leader.
const WORK_MAX: Duration = BUDGET.saturating_mul(3);

/// Beyond that, the majority must run so many steps for each further call.
const STEPS_PER_CALL: u64 = 2;

/// A worker stands still if it has been behind for this time without any progress.
const STALL_TIME: Duration = Duration::from_secs(3);

#[derive(Default)]
pub(super) struct MajorityPace {
    /// The running workers of the other voters, at the last tick.
    workers: BTreeMap<ReplicaId, WorkerPulse>,
    /// Whether the last worker of the majority is behind.
    is_behind: bool,
    /// What the leader has run, and that worker has not.
    lacking: VecDeque<Work>,
    sum: Duration,
    /// The steps that it has run while it lacked too much, minus those that calls have used up.
    credit: u64,
}

struct Work {
    last_index: u64,
    time: Duration,
}

impl MajorityPace {
    /// Call it at each tick.
    pub(super) fn follow(&mut self, facts: Facts<'_>) {
        let earlier = std::mem::replace(&mut self.workers, running_workers(facts));
        let Some((id, last)) = last_of_majority(&self.workers) else {
            *self = Self { workers: std::mem::take(&mut self.workers), ..Self::default() };
            return;
        };
        while let Some(work) = self.lacking.pop_front_if(|work| work.last_index <= last.finished) {
            self.sum -= work.time;
        }
        self.is_behind = !last.keeps_up();
        if !self.lacks_too_much() {
            self.credit = 0;
        } else if let Some(earlier) = earlier.get(&id) {
            self.credit += last.steps_run.saturating_sub(earlier.steps_run);
        }
    }

    /// The worker of the leader has run the calls up to that entry.
    pub(super) fn add(&mut self, last_index: u64, cost: Cost) {
        self.lacking.push_back(Work { last_index, time: cost.share });
        self.sum += cost.share;
        self.credit = self.credit.saturating_sub(STEPS_PER_CALL * cost.calls as u64);
    }

    /// Whether a call may pass, beside those that the worker of the leader has not finished.
    pub(super) fn has_room(&self, unfinished_calls: usize) -> bool {
        !self.lacks_too_much() || (unfinished_calls as u64) < self.credit / STEPS_PER_CALL
    }

    /// Estimates may be far too high. So they count only while the majority really is behind.
    fn lacks_too_much(&self) -> bool {
        self.is_behind && self.sum >= WORK_MAX
    }
}

fn running_workers(facts: Facts<'_>) -> BTreeMap<ReplicaId, WorkerPulse> {
    if !facts.is_serving_leader() {
        return BTreeMap::new();
    }
    let worker_of = |id| {
        let heard = facts.pulses.of(id)?;
        let worker = heard.pulse.worker?;
        (facts.now() < heard.advanced_at + STALL_TIME).then_some((id, worker))
    };
    facts.other_voters_with_objects().filter_map(worker_of).collect()
}

/// Returns the last worker of the majority; `None` if that is the leader's own.
fn last_of_majority(
    workers: &BTreeMap<ReplicaId, WorkerPulse>,
) -> Option<(ReplicaId, WorkerPulse)> {
    let mut followers: Vec<_> = workers.iter().map(|(id, worker)| (*id, *worker)).collect();
    followers.sort_by_key(|(_, worker)| Reverse(worker.finished));
    // The slowest one never counts, so a single follower does not.
    followers.pop();
    followers.get(followers.len() / 2).copied()
}
