//! Compares the worker, the disk and the log of this replica with those of the other voters.
//!
//! No fixed limit tells a slow host from a heavy load. But all replicas run the same calls and write the
//! same entries, so a host is slow if another one does that much faster. If all are equally slow, none has
//! a fault, and the role of the leader stays where it is.
//!
//! | fault | evidence |
//! | --- | --- |
//! | the worker is behind | another one had run the next steps seconds ago |
//! | the worker is slow | steps take three times as long there as at one that keeps up. A slow leader is rarely behind, since it admits only what it can run |
//! | the disk is slow | its last writes all took four times as long as any recent one elsewhere |
//! | the disk is full | it has no room for writes, and another one has |
//! | the log is behind | the next entries were committed seconds ago |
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

/// The share of its time that a worker spends on steps is a moving average over about this time.
const LOAD_TIME: Duration = Duration::from_secs(2);

/// A worker is slow if it has at least this load, and so many times that of another one, for this time.
const SLOW_LOAD: f32 = 0.5;
const SLOW_WORKER_FACTOR: f32 = 3.0;
const SLOW_WORKER_TIME: Duration = Duration::from_secs(2);

/// A lighter load suffices if it consists of [long waits](LONG_WAIT), and lasts longer. Short steps are no
/// evidence then, since a leader runs them in smaller batches.
const LIGHT_LOAD: f32 = 0.15;
const LIGHT_LOAD_TIME: Duration = Duration::from_secs(10);

/// A higher load may come with the leader's role, as under a limit of processor time. So a replica that has
/// handed over because of its load does not do that again for this time. Otherwise the role would circle.
const HANDOVER_PAUSE: Duration = Duration::from_mins(10);

/// A worker has caught up if it lacks at most so many entries. A slow one is never quite level.
const NEAR_ENTRIES: u64 = 32;

/// A shorter wait for a step is normal: a follower collects steps for a tick, and a leader serves clients.
const LONG_WAIT: Duration = Duration::from_millis(50);

/// A disk is slow if so many writes in a row take this time, and so many times that of another disk.
const WRITES: usize = 3;
const SLOW_WRITE: Duration = Duration::from_millis(250);
const SLOW_DISK_FACTOR: u32 = 4;

/// An older write says nothing about the disk.
const WRITE_LIFETIME: Duration = Duration::from_mins(1);

/// A slow worker or disk counts as such for this much longer. After a repair, a slow worker is not behind for a moment.
const PROBATION: Duration = Duration::from_secs(5);

#[derive(Default)]
pub(super) struct Fitness {
    /// Its targets are the commit indexes of the other voters.
    log: LagTimer,
    measured_at: Duration,
    /// Whether the worker has been level with those that are heard, since this replica started or returned.
    has_caught_up: bool,
    load: Load,
    excess: Excess,
    writes: VecDeque<Write>,
    /// The fault, and when it was last observed.
    fault: Option<(HostFault, Duration)>,
}

/// The shares of the last seconds that the worker has spent in different ways.
#[derive(Default)]
struct Load {
    /// On steps, as it reports.
    stepping: f32,
    /// On other work, as it reports.
    other_work: f32,
    /// In [long waits](LONG_WAIT) for a step, as the replica sees them. A worker does not notice that it
    /// is woken late.
    waiting: f32,
    /// The entry whose steps are awaited.
    awaited: Option<Goal>,
}

impl Load {
    fn decay(&mut self, passed: Duration) {
        let factor = 1.0 - passed.div_duration_f32(LOAD_TIME).min(1.0);
        self.stepping *= factor;
        self.other_work *= factor;
        self.waiting *= factor;
    }

    /// Returns the share that steps have taken at least.
    fn lowest(&self) -> f32 {
        self.stepping.max(self.waiting - self.other_work)
    }

    /// Returns the share that steps have taken at most.
    fn highest(&self) -> f32 {
        self.stepping.max(self.waiting)
    }
}

/// For how long the load has been much higher than that of another worker.
#[derive(Default)]
struct Excess {
    heavy_since: Option<Duration>,
    light_since: Option<Duration>,
    /// When the load has last been a fault of this replica as the leader.
    slow_leader_at: Option<Duration>,
    /// Until this time, the load is no fault while this replica leads.
    paused_until: Duration,
}

impl Excess {
    /// `load` is `None` unless it is that much higher now.
    fn update(&mut self, load: Option<&Load>, is_leader: bool, now: Duration) {
        // The fault outlasts its evidence, so the handover may come that much later.
        if !is_leader && self.slow_leader_at.take().is_some_and(|at| now <= at + PROBATION) {
            self.paused_until = now + HANDOVER_PAUSE;
        }
        let is_paused = is_leader && now < self.paused_until;
        let load = if is_paused { None } else { load };

        let is_heavy = load.is_some_and(|load| load.lowest() >= SLOW_LOAD);
        self.heavy_since = if is_heavy { self.heavy_since.or(Some(now)) } else { None };
        let is_light = load.is_some_and(|load| load.waiting - load.other_work >= LIGHT_LOAD);
        self.light_since = if is_light { self.light_since.or(Some(now)) } else { None };
        if is_leader && self.has_lasted(now) {
            self.slow_leader_at = Some(now);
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

/// What the rest of the replica knows about the disk.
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

    /// Call it in each turn.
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

    pub(super) fn add_write(&mut self, taken: Duration, now: Duration) {
        if self.writes.len() == WRITES {
            self.writes.pop_front();
        }
        self.writes.push_back(Write { taken, ended_at: now });
    }

    /// The process was paused until now, and maybe its worker too.
    pub(super) fn reset(&mut self, now: Duration) {
        let Self { has_caught_up, .. } = *self;
        let Excess { paused_until, .. } = self.excess;
        let excess = Excess { paused_until, ..Excess::default() };
        *self = Self { has_caught_up, excess, measured_at: now, ..Self::default() };
    }

    /// Call it at each tick. Without `has_healthy_voter`, a fault ends as soon as its evidence does: this
    /// replica may be the best one that is left.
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
        // The first health report may come from one that is behind, too.
        let is_heard = |id| id == facts.id() || facts.health_reports.of(id).is_some();
        let hears_leader = facts.serving_leader().is_some_and(is_heard);
        if !self.has_caught_up && hears_leader && finished + NEAR_ENTRIES >= best {
            self.has_caught_up = true;
            self.load = Load::default();
            self.fault.take_if(|(fault, _)| matches!(fault, HostFault::WorkerBehind(_)));
        }
        let committed = voters(facts).map(|report| report.committed).max().unwrap_or(0);
        self.log.update(facts.consensus.commit_index(), committed, now);
        if self.log_behind(now) >= worker_lag::FAULT {
            self.has_caught_up = false;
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
        if lag.time() >= worker_lag::FAULT {
            return Some(HostFault::WorkerBehind(lag.time()));
        }
        if self.excess.has_lasted(now) {
            self.slowness(facts).map(HostFault::SlowWorker)
        } else {
            None
        }
    }

    /// Returns the factor by which the load exceeds that of a worker that keeps up, if that is large.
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

    /// Returns the longest time of the last writes and the present one.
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
        // A worker that waits for entries is idle, but not fast.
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

/// Whether another voter is known to take much less than this time for each write.
fn has_faster_disk(taken: Duration, facts: Facts<'_>) -> bool {
    voters(facts).filter_map(|report| report.write_time).any(|time| is_much_faster(time, taken))
}

/// Whether all other voters are known to take about this time for a write, or longer.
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

    /// Returns whether the load has been a fault in any of these seconds.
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
