//! Measures how far the worker of this replica lags, and lists what each lag causes.
//!
//! All workers run the same steps. The *lag of an entry* is the time since the worker of another voter has
//! finished that entry, while the worker of this replica has not. The *lag of the worker* is the lag of its
//! first unfinished entry. So a heavy load that slows all workers equally causes no lag.
//!
//! | lag | threshold | action | decided in |
//! | --- | --- | --- | --- |
//! | 0.2 s | [`BEHIND`] | The worker is *behind*. Other replicas don't compare their load with its load. If most workers are behind, the leader admits calls at their pace | `fitness`, `majority_pace` |
//! | 2 s | [`FAULT`] | The host has a fault. The replica transfers leadership, starts elections later than the others, and gets no delegated reads | `fitness` |
//! | 3 s | [`NOT_READY`] | The replica sends its clients away, if another voter has no problem | `health` |
//! | any lag, and 3 s without a finished step | [`STALLED`] | The leader no longer slows calls down for this worker | `majority_pace` |
//! | 10 s | [`Pressure::repair_lag`] | A follower is *repaired*: it takes the leader's state. What counts is the lag of an entry at which the replicas compare their objects, so a worker that catches up is left alone | `copies::follower` |
//! | 60 s | [`REPAIR_AGAIN`] | The same repair, if the worker was repaired for its lag in the last 30 minutes | `copies::follower` |
//! | 1 s, if 32 MiB of steps or 64 MiB of checkpoints wait, or if their log takes much of the free disk | [`Pressure::High`] | The same repair, also if the last one was recent | `copies::follower` |
//! | any lag, if 96 MiB of steps wait | [`Pressure::Critical`] | The same repair, with a pause of only 0.5 s | `copies::follower` |
//! | none, but a step, read or restore has waited for four times `--apply-timeout` | [`WorkerLag::overdue_for`] | As for [`NOT_READY`] | `health` |
//!
//! The reads of this replica run only in this worker, and not in the other workers. So the time spent
//! on reads is *excused*: it is subtracted from the lag. Two decisions use the full lag. A repair must
//! limit the memory of the waiting steps, whatever delays them. And a worker that is behind reports no
//! load ([`WorkerLag::is_behind`]), since it has not run the same steps as the others.
//!
//! The last row is a plain timeout. A comparison with other workers can't detect that all workers hang,
//! or that the only worker hangs.
//!
//! Only one rule counts entries instead of time: `fitness` compares the load of a restarted worker once
//! that worker is near the others. That rule causes no action by itself.

use std::collections::VecDeque;
use std::time::Duration;

use concoord_protocol::call::CallId;
use concoord_protocol::limits::{UNFINISHED_BYTES_MAX, UNSTORED_BYTES_MAX};

use crate::replica::base::Facts;

/// From this lag on, a worker counts as behind. A smaller lag is normal, since the health reports of
/// the other voters arrive only at intervals.
pub(crate) const BEHIND: Duration = Duration::from_millis(200);

/// If the worker or the log of a replica lags by this much, the replica's host has a fault.
pub(crate) const FAULT: Duration = Duration::from_secs(2);

/// If the worker or the log of a replica lags by this much, the replica is not ready, and its clients
/// move to another replica. With a smaller lag, the clients stay and wait.
pub(crate) const NOT_READY: Duration = Duration::from_secs(3);

/// A worker has stalled if it has had any lag for this time, and has finished no step meanwhile.
pub(crate) const STALLED: Duration = Duration::from_secs(3);

/// A follower that was recently repaired for its lag is repaired again only at this lag. A higher
/// threshold would make repairs rarer still. But a failover to that follower, and the verdict on a
/// hanging call, wait until the follower has run its backlog.
pub(crate) const REPAIR_AGAIN: Duration = Duration::from_mins(1);

/// What has collected behind the worker.
#[derive(Clone, Copy)]
pub(crate) struct WaitingWork {
    /// The memory of the steps that wait for the worker.
    pub(crate) step_bytes: usize,
    /// The memory of the checkpoints that wait for the worker. They also hold the changes of built-in
    /// objects, which need no step.
    pub(crate) checkpoint_bytes: usize,
    /// Whether the log on disk is approaching its limit.
    pub(crate) is_log_growing: bool,
}

/// How much memory and disk space is taken by the work that waits for the worker.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Pressure {
    Low,
    High,
    /// The waiting steps take more memory than a leader would accept. The replica will soon have to
    /// refuse entries.
    Critical,
}

impl Pressure {
    pub(crate) const fn of(waiting: WaitingWork) -> Self {
        if waiting.step_bytes > UNFINISHED_BYTES_MAX / 2 * 3 {
            Self::Critical
        } else if waiting.step_bytes > UNFINISHED_BYTES_MAX / 2
            || waiting.checkpoint_bytes > UNSTORED_BYTES_MAX
            || waiting.is_log_growing
        {
            Self::High
        } else {
            Self::Low
        }
    }

    /// Returns how far a follower's worker may lag at a comparison's entry before the follower is
    /// repaired.
    pub(crate) const fn repair_lag(self) -> Duration {
        match self {
            Self::Low => Duration::from_secs(10),
            Self::High => Duration::from_secs(1),
            Self::Critical => Duration::ZERO,
        }
    }
}

/// The lag of the worker of this replica, as of the last tick.
#[derive(Default)]
pub(crate) struct WorkerLag {
    /// Measures how long this worker takes to reach the entries that the workers of other voters have
    /// finished.
    entries: LagTimer,
    /// Measures how long this worker takes to answer the steps and reads that it has received.
    received: LagTimer,
    /// While the worker restores a snapshot: since when the worker has had unfinished work.
    restoring_since: Option<Duration>,
    /// The read that the worker is running.
    reading: Option<CallId>,
    /// The part of the lag that is caused by reads. A read adds twice its duration, which leaves the
    /// worker time to catch up afterwards.
    excused: Duration,
    measured_at: Duration,
}

/// Measurements.
impl WorkerLag {
    /// Updates the lag. Call this at each tick. `oldest_read` is the number of the first unfinished
    /// read in the worker.
    pub(crate) fn measure(&mut self, oldest_read: Option<u64>, facts: Facts<'_>) {
        let now = facts.now();
        let passed = now.saturating_sub(self.measured_at);
        self.measured_at = now;

        // The worker can't run an entry that this replica has not applied.
        let applied = facts.consensus.applied_index();
        let finished = facts.machine.steps().finished(applied);
        self.entries.update(finished, finished_elsewhere(facts).min(applied), now);
        if !self.is_behind() {
            self.excused = Duration::ZERO;
        } else if self.reading.is_some() {
            self.excused += 2 * passed;
        } else {
            self.excused = self.excused.saturating_sub(passed);
        }

        let (oldest_step, newest) = facts.machine.steps().numbers();
        let oldest = oldest_step.into_iter().chain(oldest_read).min();
        let answered = oldest.map_or(newest, |oldest| oldest - 1);
        self.received.update(answered, newest, now);
    }

    pub(crate) const fn set_reading(&mut self, read: Option<CallId>) {
        self.reading = read;
    }

    /// Records that the worker starts to restore a snapshot, which replaces all unfinished steps.
    pub(crate) fn begin_restore(&mut self, now: Duration) {
        self.restoring_since = self.busy_since().or(Some(now));
        self.received = LagTimer::default();
    }

    pub(crate) const fn end_restore(&mut self) {
        self.restoring_since = None;
    }

    /// Restarts all measurements after this process was paused, so that the pause does not count as
    /// lag.
    pub(crate) fn reset(&mut self, now: Duration) {
        let restoring_since = self.restoring_since.map(|_| now);
        *self =
            Self { restoring_since, reading: self.reading, measured_at: now, ..Self::default() };
    }
}

/// Results.
impl WorkerLag {
    /// Returns the lag of the worker, minus the time that the worker has spent on reads.
    pub(crate) fn time(&self) -> Duration {
        self.with_reads().saturating_sub(self.excused)
    }

    /// Returns the lag of the worker, including the time that the worker has spent on reads.
    pub(crate) fn with_reads(&self) -> Duration {
        self.entries.lag(self.measured_at)
    }

    /// Whether the worker is behind, even if reads are the cause.
    pub(crate) fn is_behind(&self) -> bool {
        self.with_reads() >= BEHIND
    }

    /// Returns the lag of the unfinished entry at that index, including the time of reads.
    pub(crate) fn of_entry(&self, index: u64) -> Duration {
        self.entries.lag_of(index, self.measured_at)
    }

    /// Returns how long the oldest step, read or restore has waited for the worker, if that exceeds
    /// `worker_timeout`. The replica then reacts as it does to a lag of [`NOT_READY`]. The timeout is
    /// four times `--apply-timeout`, which leaves time to find and skip a call that hangs.
    pub(crate) fn overdue_for(&self, facts: Facts<'_>) -> Option<Duration> {
        let waited = facts.now().saturating_sub(self.busy_since()?);
        if waited > facts.config.worker_timeout { Some(waited) } else { None }
    }

    pub(crate) const fn reading(&self) -> Option<CallId> {
        self.reading
    }

    pub(crate) const fn is_restoring(&self) -> bool {
        self.restoring_since.is_some()
    }

    /// Returns since when the worker has had its oldest unfinished work.
    fn busy_since(&self) -> Option<Duration> {
        self.restoring_since.or_else(|| self.received.since())
    }
}

/// Returns the highest entry that the worker of any other voter has finished, according to the health
/// reports.
pub(crate) fn finished_elsewhere(facts: Facts<'_>) -> u64 {
    let voters = facts.view().voters_with_objects();
    let workers = voters.filter_map(|voter| facts.health_reports.of(voter.id)?.report.worker);
    workers.map(|worker| worker.finished).max().unwrap_or(0)
}

/// Measures how long a growing position, such as an index, takes to reach the targets that it is given.
#[derive(Default)]
pub(crate) struct LagTimer {
    /// The targets that are not reached yet, the lowest first.
    targets: VecDeque<Target>,
}

struct Target {
    position: u64,
    since: Duration,
}

impl LagTimer {
    /// The most targets that are kept. This limits the memory if the position does not advance at all.
    const TARGETS_MAX: usize = 10_000;

    /// Records that the position is now `reached`, and should reach `target`.
    pub(crate) fn update(&mut self, reached: u64, target: u64, now: Duration) {
        // Also drop higher targets: `target` decreases if the replica that reported them is gone.
        if reached >= target {
            return self.targets.clear();
        }
        while self.targets.pop_front_if(|first| first.position <= reached).is_some() {}
        let is_new = self.targets.back().is_none_or(|last| last.position < target);
        if is_new && self.targets.len() < Self::TARGETS_MAX {
            self.targets.push_back(Target { position: target, since: now });
        }
    }

    /// Returns the age of the oldest target that is not reached.
    pub(crate) fn lag(&self, now: Duration) -> Duration {
        self.since().map_or(Duration::ZERO, |since| now.saturating_sub(since))
    }

    /// Returns how long ago a target first reached or passed `position`; zero if no pending target
    /// does.
    fn lag_of(&self, position: u64, now: Duration) -> Duration {
        let first = self.targets.partition_point(|target| target.position < position);
        // A full list takes no further targets, so its last target stands for all later ones.
        let target = self.targets.get(first.min(Self::TARGETS_MAX - 1));
        target.map_or(Duration::ZERO, |target| now.saturating_sub(target.since))
    }

    fn since(&self) -> Option<Duration> {
        self.targets.front().map(|target| target.since)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_position_lags_from_the_time_when_it_became_a_target() {
        let seconds = Duration::from_secs;
        let mut timer = LagTimer::default();
        timer.update(0, 10, seconds(1));
        timer.update(5, 20, seconds(4));
        let lags = [6, 10, 11, 20, 21].map(|position| timer.lag_of(position, seconds(9)).as_secs());
        assert_eq!(lags, [8, 8, 5, 5, 0]);
        timer.update(10, 20, seconds(9));
        assert_eq!(timer.lag(seconds(9)), seconds(5));
    }

    #[test]
    fn position_beyond_a_full_list_of_targets_still_lags() {
        let mut timer = LagTimer::default();
        for target in 1..=20_000 {
            timer.update(0, target, Duration::from_secs(target));
        }
        assert!(timer.lag_of(15_000, Duration::from_secs(20_000)) >= Duration::from_secs(5000));
    }
}
