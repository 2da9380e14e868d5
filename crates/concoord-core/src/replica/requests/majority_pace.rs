//! Keeps a leader from running ahead of the workers of the majority.
//!
//! If the leader dies, hosted calls wait until a follower has run all that is in the log. So while most
//! workers are behind, the gate lets them have only a little work. One slow follower holds nothing back.
//! Nor does a worker that stands still: it is like a dead one, and is repaired. Nor does one that catches
//! up after a start: the return of a replica must not cost more than its absence.

use std::cmp::Reverse;
use std::collections::VecDeque;
use std::time::Duration;

use super::costs::BUDGET;
use crate::peer::WorkerPulse;
use crate::replica::base::Facts;

/// The work that the majority may lack, by the estimates for the worker of the leader.
const WORK_MAX: Duration = BUDGET.saturating_mul(3);

/// A worker stands still if it has been behind for this time without any progress.
const STALL_TIME: Duration = Duration::from_secs(3);

#[derive(Default)]
pub(super) struct MajorityPace {
    /// The last worker of the majority; `None` if that is the leader's own.
    last: Option<WorkerPulse>,
    /// What the leader has run, and that worker has not.
    lacking: VecDeque<Work>,
    sum: Duration,
}

struct Work {
    last_index: u64,
    time: Duration,
}

impl MajorityPace {
    /// Call it at each tick.
    pub(super) fn follow(&mut self, facts: Facts<'_>) {
        self.last = last_of_majority(facts);
        let finished = self.last.map_or(u64::MAX, |worker| worker.finished);
        while let Some(work) = self.lacking.pop_front_if(|work| work.last_index <= finished) {
            self.sum -= work.time;
        }
    }

    /// The worker of the leader has run the calls up to that entry.
    pub(super) fn add(&mut self, last_index: u64, time: Duration) {
        self.lacking.push_back(Work { last_index, time });
        self.sum += time;
    }

    /// Estimates may be far too high. So they count only while the majority really is behind.
    pub(super) fn must_wait(&self) -> bool {
        self.sum >= WORK_MAX && self.last.is_some_and(|worker| !worker.keeps_up())
    }
}

fn last_of_majority(facts: Facts<'_>) -> Option<WorkerPulse> {
    if !facts.is_serving_leader() {
        return None;
    }
    let heard = facts.other_voters_with_objects().filter_map(|id| facts.pulses.of(id));
    let running = heard.filter(|heard| facts.now() < heard.advanced_at + STALL_TIME);
    let workers = running.filter_map(|heard| heard.pulse.worker);
    let mut followers: Vec<_> = workers.filter(|worker| worker.has_caught_up).collect();
    followers.sort_by_key(|worker| Reverse(worker.finished));
    // The slowest one never counts, so a single follower does not.
    followers.pop();
    followers.get(followers.len() / 2).copied()
}
