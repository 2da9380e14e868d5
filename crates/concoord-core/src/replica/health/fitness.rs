//! Finds out whether this replica's host is slow, by comparing its worker, disk and log with the other
//! voters.
//!
//! No fixed limit can distinguish a slow host from a heavy load. But all replicas run the same calls
//! and write the same entries, so a host is slow if another host does the same work much faster. If all
//! hosts are equally slow, none has a fault, and the leader does not change.
//!
//! The *load* of a worker is the fraction of time that it spends on steps.
//!
//! | fault | evidence |
//! | --- | --- |
//! | the worker is behind | another worker finished this worker's next steps seconds ago |
//! | the worker is slow | its load is three times the load of a worker that keeps up. This finds a slow leader, which is rarely behind, since it admits only as many calls as it can run |
//! | the disk is slow | each of its last writes took four times as long as the slowest recent write of another voter |
//! | the disk is full | it has no room for writes, while another voter's disk has room |
//! | the log is behind | another voter knew seconds ago that the next entries are committed |
//!
//! [`worker_lag`] measures how far the worker is behind. After a start, a worker has more to do than the others.
//! So its load counts only once it has caught up.

use std::collections::VecDeque;
use std::time::Duration;

use concoord_protocol::activity::WorkerReport;
use concoord_protocol::host::HostFault;
use concoord_protocol::quota::Refusing;

use crate::peer::{HealthReport, WorkerHealth};
use crate::replica::base::Facts;
use crate::replica::worker_lag::{self, LagTimer, WorkerLag};

/// The load of a worker (the fraction of time spent on steps) is a moving average over about this time.
const LOAD_TIME: Duration = Duration::from_secs(2);

/// A worker is slow if, for `SLOW_WORKER_TIME`, its load is at least `SLOW_LOAD`, and at least
/// `SLOW_WORKER_FACTOR` times the load of another voter's worker.
const SLOW_LOAD: f32 = 0.5;
const SLOW_WORKER_FACTOR: f32 = 3.0;
const SLOW_WORKER_TIME: Duration = Duration::from_secs(2);

/// A load as low as `LIGHT_LOAD` also makes a worker slow, if it consists of [long waits](LONG_WAIT)
/// and lasts for `LIGHT_LOAD_TIME`. Short steps don't count at such a load, since a leader runs them in
/// smaller batches than a follower.
const LIGHT_LOAD: f32 = 0.15;
const LIGHT_LOAD_TIME: Duration = Duration::from_secs(10);

/// After a replica has transferred leadership because of its load, it does not do so again for this
/// time. Leading may itself cause the higher load, for example under a CPU quota. Without this pause,
/// leadership would then move from replica to replica for ever. The pause ends if the load is too high
/// at the follower too, since the load then does not come from leading.
const HANDOVER_PAUSE: Duration = Duration::from_mins(10);

/// For this time after a transfer of leadership, the average load of a worker may still come from leading.
const LOAD_AFTER_LEADING: Duration = Duration::from_secs(10);

/// A worker has caught up if it is at most this many entries behind the fastest worker. A slow worker
/// never catches up exactly.
const NEAR_ENTRIES: u64 = 32;

/// A wait for a step counts as *long* from this time on. Shorter waits are normal: a follower collects
/// steps for a tick, and a leader is busy with clients.
const LONG_WAIT: Duration = Duration::from_millis(50);

/// A disk is slow if each of its last `WRITES` writes took at least `SLOW_WRITE`, and at least
/// `SLOW_DISK_FACTOR` times as long as the writes of another voter's disk.
const WRITES: usize = 3;
const SLOW_WRITE: Duration = Duration::from_millis(250);
const SLOW_DISK_FACTOR: u32 = 4;

/// Writes older than this are forgotten, since they say nothing about the disk's present speed.
const WRITE_LIFETIME: Duration = Duration::from_mins(1);

/// A fault of the worker or the disk stays in effect for this long after it was last observed. Without
/// this, a slow worker would look healthy for a moment after each repair.
const PROBATION: Duration = Duration::from_secs(5);

#[derive(Default)]
pub(super) struct Fitness {
    /// Measures how long this replica's commit index takes to reach the commit indexes of the other
    /// voters.
    log: LagTimer,
    measured_at: Duration,
    /// Whether the worker has caught up with the other voters' workers since this replica started, or
    /// since its log last fell behind. The worker's load is compared only after that.
    has_caught_up: bool,
    /// Whether the worker has reached the fastest other worker since it got its state, or since the log
    /// last fell behind. Until then, a lag is not called slowness.
    was_level: bool,
    load: Load,
    excess: Excess,
    writes: VecDeque<Write>,
    /// The fault, and when it was last observed.
    fault: Option<(HostFault, Duration)>,
}

/// The fractions of the last seconds that the worker has spent on different activities.
#[derive(Default)]
struct Load {
    /// The fraction of time spent on steps, as the worker reports it.
    stepping: f32,
    /// The fraction of time spent on other work, as the worker reports it.
    other_work: f32,
    /// The fraction of time that the replica has spent in [long waits](LONG_WAIT) for a step. The
    /// replica measures this itself, because a worker does not notice when the system schedules it
    /// late.
    waiting: f32,
    /// The entry for whose steps the replica is waiting, and since when.
    awaited: Option<Goal>,
}

impl Load {
    fn decay(&mut self, passed: Duration) {
        let factor = 1.0 - passed.div_duration_f32(LOAD_TIME).min(1.0);
        self.stepping *= factor;
        self.other_work *= factor;
        self.waiting *= factor;
    }

    /// Returns a lower estimate of the fraction of time that the worker has spent on steps.
    fn lowest(&self) -> f32 {
        self.stepping.max(self.waiting - self.other_work)
    }

    /// Returns an upper estimate of the fraction of time that the worker has spent on steps.
    fn highest(&self) -> f32 {
        self.stepping.max(self.waiting)
    }
}

/// Tracks how long the load of this worker has been much higher than the load of another voter's
/// worker.
#[derive(Default)]
struct Excess {
    heavy_since: Option<Duration>,
    light_since: Option<Duration>,
    /// The last time at which this replica was the leader and its load counted as a fault.
    slow_leader_at: Option<Duration>,
    /// Until this time, a high load does not count as a fault while this replica leads. See
    /// [`HANDOVER_PAUSE`].
    paused_until: Duration,
}

impl Excess {
    /// Updates the durations. `load` is this worker's load if it is now much higher than another
    /// worker's load, and `None` otherwise.
    fn update(&mut self, load: Option<&Load>, is_leader: bool, now: Duration) {
        // Start the pause if this replica has just given up leadership because of its load. A fault
        // stays in effect for `PROBATION` after it was observed, so the transfer may come that much
        // later.
        if !is_leader && self.slow_leader_at.take().is_some_and(|at| now <= at + PROBATION) {
            self.paused_until = now + HANDOVER_PAUSE;
        }
        let is_paused = is_leader && now < self.paused_until;
        let load = if is_paused { None } else { load };

        let is_heavy = load.is_some_and(|load| load.lowest() >= SLOW_LOAD);
        self.heavy_since = if is_heavy { self.heavy_since.or(Some(now)) } else { None };
        let is_light = load.is_some_and(|load| load.waiting - load.other_work >= LIGHT_LOAD);
        self.light_since = if is_light { self.light_since.or(Some(now)) } else { None };
        if !self.has_lasted(now) {
            return;
        }
        let pause_left = self.paused_until.saturating_sub(now);
        if is_leader {
            self.slow_leader_at = Some(now);
        } else if pause_left + LOAD_AFTER_LEADING <= HANDOVER_PAUSE {
            self.paused_until = Duration::ZERO;
        }
    }

    fn has_lasted(&self, now: Duration) -> bool {
        self.light_since.is_some_and(|since| now >= since + LIGHT_LOAD_TIME)
            || self.heavy_since.is_some_and(|since| now >= since + SLOW_WORKER_TIME)
    }
}

struct Write {
    taken: Duration,
    ended_at: Duration,
}

/// The state of this replica's disk, as other components measure it.
#[derive(Clone, Copy)]
pub(super) struct DiskState {
    /// How long the present write has taken so far.
    pub(super) writing: Duration,
    pub(super) needs: Refusing,
}

struct Goal {
    index: u64,
    since: Duration,
}

/// Measurements.
impl Fitness {
    pub(super) fn add_report(&mut self, report: &WorkerReport) {
        let other_work = report.busy.saturating_sub(report.stepping);
        self.load.stepping += report.stepping.div_duration_f32(LOAD_TIME);
        self.load.other_work += other_work.div_duration_f32(LOAD_TIME);
    }

    /// Measures how long the replica waits for the worker to finish each entry. Call this in each turn.
    pub(super) fn watch_steps(&mut self, lag: &WorkerLag, facts: Facts<'_>) {
        let now = facts.now();
        let applied = facts.consensus.applied_index();
        let finished = facts.machine.steps().finished(applied);
        if let Some(goal) = self.load.awaited.take_if(|goal| goal.index <= finished)
            && now >= goal.since + LONG_WAIT
        {
            self.load.waiting += now.saturating_sub(goal.since).div_duration_f32(LOAD_TIME);
        }
        if lag.reading().is_some() {
            self.load.awaited = None;
        } else if finished < applied {
            self.load.awaited.get_or_insert(Goal { index: finished + 1, since: now });
        }
    }

    pub(super) const fn begin_restore(&mut self) {
        self.was_level = false;
    }

    pub(super) fn add_write(&mut self, taken: Duration, now: Duration) {
        if self.writes.len() == WRITES {
            self.writes.pop_front();
        }
        self.writes.push_back(Write { taken, ended_at: now });
    }

    /// Discards the measurements after this process was paused, so that the pause does not count as
    /// slowness.
    pub(super) fn reset(&mut self, now: Duration) {
        let Self { has_caught_up, was_level, .. } = *self;
        let Excess { paused_until, .. } = self.excess;
        let excess = Excess { paused_until, ..Excess::default() };
        *self = Self { has_caught_up, was_level, excess, measured_at: now, ..Self::default() };
    }

    /// Updates the fault of this host. Call this at each tick. If no other voter is healthy, a fault
    /// ends as soon as it is no longer observed, because this replica may be the best voter that is
    /// left.
    pub(super) fn measure(
        &mut self,
        lag: &WorkerLag,
        disk: DiskState,
        has_healthy_voter: bool,
        facts: Facts<'_>,
    ) {
        let now = facts.now();
        let passed = now.saturating_sub(std::mem::replace(&mut self.measured_at, now));
        self.load.decay(passed);
        self.writes.retain(|write| now < write.ended_at + WRITE_LIFETIME);

        let finished = facts.machine.steps().finished(facts.consensus.applied_index());
        let best = worker_lag::finished_elsewhere(facts);
        // The worker counts as caught up only once the leader's health report is known, because the
        // first report may come from a replica that is behind too.
        let is_heard = |id| id == facts.id() || facts.health_reports.of(id).is_some();
        let hears_leader = facts.serving_leader().is_some_and(is_heard);
        if !self.has_caught_up && hears_leader && finished + NEAR_ENTRIES >= best {
            self.has_caught_up = true;
            self.load = Load::default();
            self.fault.take_if(|(fault, _)| {
                matches!(fault, HostFault::WorkerBehind(_) | HostFault::CatchingUp(_))
            });
        }
        self.was_level |= hears_leader && !lag.is_restoring() && finished >= best;
        let committed = voters(facts).map(|report| report.committed).max().unwrap_or(0);
        self.log.update(facts.consensus.commit_index(), committed, now);
        if self.log_behind(now) >= worker_lag::FAULT {
            self.has_caught_up = false;
            self.was_level = false;
        }
        let load = if self.slowness(facts).is_some() { Some(&self.load) } else { None };
        self.excess.update(load, facts.is_serving_leader(), now);

        match self.observed_fault(lag, disk, facts) {
            Some(fault) => self.fault = Some((fault, now)),
            None => drop(self.fault.take_if(|(fault, at)| {
                let may_return = !matches!(fault, HostFault::LogBehind(_));
                !may_return || !has_healthy_voter || now >= *at + PROBATION
            })),
        }
    }

    fn observed_fault(
        &self,
        lag: &WorkerLag,
        disk: DiskState,
        facts: Facts<'_>,
    ) -> Option<HostFault> {
        let now = facts.now();
        if disk.needs == Refusing::Writes && has_disk_with_room(facts) {
            return Some(HostFault::FullDisk);
        }
        let quickest = self.writes.iter().map(|write| write.taken).min().unwrap_or_default();
        if self.writes.len() == WRITES && quickest >= SLOW_WRITE && has_faster_disk(quickest, facts)
        {
            return Some(HostFault::SlowDisk(quickest));
        }
        if self.log_behind(now) >= worker_lag::FAULT {
            return Some(HostFault::LogBehind(self.log_behind(now)));
        }
        // Without a worker, steps wait by design.
        if facts.awaits_upgrade() {
            return None;
        }
        if lag.time() >= worker_lag::FAULT {
            let fault =
                if self.was_level { HostFault::WorkerBehind } else { HostFault::CatchingUp };
            return Some(fault(lag.time()));
        }
        if self.excess.has_lasted(now) {
            self.slowness(facts).map(HostFault::SlowWorker)
        } else {
            None
        }
    }

    /// Returns how many times higher this worker's load is than the lowest load of another voter's
    /// worker that keeps up; `None` if the factor is small, or if this worker has not caught up yet.
    fn slowness(&self, facts: Facts<'_>) -> Option<u32> {
        let lightest = workers(facts).filter_map(|worker| worker.load_percent).min()?;
        let factor = 100.0 * self.load.lowest() / f32::from(lightest.max(1));
        let is_slow = self.has_caught_up && factor >= SLOW_WORKER_FACTOR;
        if is_slow { Some(factor as u32) } else { None }
    }
}

/// Results.
impl Fitness {
    pub(super) fn fault(&self) -> Option<&HostFault> {
        self.fault.as_ref().map(|(fault, _)| fault)
    }

    pub(super) fn log_behind(&self, now: Duration) -> Duration {
        self.log.lag(now)
    }

    /// Returns the longest duration among the recent writes to the disk, including the unfinished
    /// write.
    pub(super) fn write_time(&self, disk: DiskState) -> Option<Duration> {
        let present = Some(disk.writing).filter(|time| *time >= SLOW_WRITE);
        self.writes
            .iter()
            .map(|write| write.taken)
            .max()
            .map(|last| last.max(disk.writing))
            .or(present)
    }

    pub(super) fn worker_health(&self, lag: &WorkerLag, facts: Facts<'_>) -> WorkerHealth {
        // Report the load only if the worker and the log keep up. A worker that waits for entries is
        // idle, which does not show that it is fast.
        let is_level = !lag.is_behind() && self.log_behind(facts.now()) < worker_lag::BEHIND;
        let load_percent = (100.0 * self.load.highest()).ceil() as u16;
        WorkerHealth {
            finished: facts.machine.steps().finished(facts.consensus.applied_index()),
            behind: lag.time(),
            load_percent: if is_level { Some(load_percent) } else { None },
            reading: lag.reading(),
            steps_run: facts.machine.steps().ended(),
        }
    }
}

pub(super) fn has_disk_with_room(facts: Facts<'_>) -> bool {
    voters(facts).any(|report| report.disk_needs == Refusing::Nothing)
}

/// Whether another voter reports that its writes take much less time than `taken`.
fn has_faster_disk(taken: Duration, facts: Facts<'_>) -> bool {
    voters(facts).filter_map(|report| report.write_time).any(|time| is_much_faster(time, taken))
}

/// Whether all other voters report that their writes take about as long as `taken`, or longer.
pub(super) fn are_all_disks_slow(taken: Duration, facts: Facts<'_>) -> bool {
    let is_slow =
        |report: &HealthReport| report.write_time.is_some_and(|time| !is_much_faster(time, taken));
    voters(facts).all(is_slow)
}

fn is_much_faster(time: Duration, than: Duration) -> bool {
    time.saturating_mul(SLOW_DISK_FACTOR) <= than
}

/// Returns the health reports of the other voters that could lead.
fn voters(facts: Facts<'_>) -> impl Iterator<Item = &HealthReport> {
    let voters = facts.view().voters_with_objects();
    voters.filter_map(|voter| facts.health_reports.of(voter.id)).map(|heard| &heard.report)
}

fn workers(facts: Facts<'_>) -> impl Iterator<Item = WorkerHealth> {
    voters(facts).filter_map(|report| report.worker)
}

#[cfg(test)]
mod tests {
    use std::ops::Range;

    use super::*;

    const LIGHT: Load = Load { stepping: 0.0, other_work: 0.0, waiting: 0.2, awaited: None };

    /// Applies `load` in each of these seconds. Returns whether the load counted as a fault in any of
    /// them.
    fn run(excess: &mut Excess, seconds: Range<u64>, load: Option<&Load>, is_leader: bool) -> bool {
        let mut was_fault = false;
        for now in seconds.map(Duration::from_secs) {
            excess.update(load, is_leader, now);
            was_fault |= excess.has_lasted(now);
        }
        was_fault
    }

    #[test]
    fn heavy_load_is_a_fault_after_two_seconds() {
        let heavy = Load { stepping: 0.5, waiting: 0.0, ..LIGHT };
        let excess = &mut Excess::default();
        assert!(!run(excess, 0..2, Some(&heavy), true));
        assert!(run(excess, 2..3, Some(&heavy), true));
    }

    #[test]
    fn short_periods_of_light_load_do_not_add_up() {
        let excess = &mut Excess::default();
        assert!(!run(excess, 0..8, Some(&LIGHT), true));
        assert!(!run(excess, 8..9, None, true));
        assert!(!run(excess, 9..17, Some(&LIGHT), true));
    }

    #[test]
    fn handover_for_a_light_load_is_remembered_through_a_dip_and_a_pause() {
        let mut fitness = Fitness::default();
        assert!(run(&mut fitness.excess, 0..12, Some(&LIGHT), true));
        run(&mut fitness.excess, 12..14, None, true);
        run(&mut fitness.excess, 14..15, None, false);
        fitness.reset(Duration::from_secs(20));
        assert!(!run(&mut fitness.excess, 20..600, Some(&LIGHT), true));
        assert!(run(&mut fitness.excess, 600..640, Some(&LIGHT), true));
    }
}
