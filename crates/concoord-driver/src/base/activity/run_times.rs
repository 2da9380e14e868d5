//! Adds up how long the units and requests of a worker take, for its reports to the replica.

use std::time::{Duration, Instant};

use concoord_protocol::activity::{RunTime, SlowUnit, WorkerReport};
use concoord_protocol::unit::{MethodName, Unit, UnitKind};
use foldhash::HashMap;

use crate::base::classes::Key;

/// The shortest time between two reports.
pub(crate) const REPORT_INTERVAL: Duration = Duration::from_millis(50);

/// A report names at most this many slow units.
const SLOW_MAX: usize = 16;

/// An object is worth splitting if its record has at least this size. If a smaller object takes
/// long to save or to copy, the cause is a busy host or a hook for pickling.
const WORTH_SPLITTING_BYTES: usize = 64 << 10;

/// Saving or copying an object that is worth splitting counts as slow if it takes longer than the
/// threshold for a slow unit divided by this number.
const OBJECT_DIVISOR: u32 = 10;

#[derive(Default)]
pub(super) struct RunTimes {
    slow_unit: Duration,
    /// The run times of methods since the last report, by class name and method name.
    methods: HashMap<String, HashMap<String, RunTime>>,
    report: WorkerReport,
    /// Since when the worker has been busy without counting that time in a report; `None` while it
    /// is idle.
    busy_since: Option<Instant>,
    /// Whether the worker is busy with steps of the log, rather than with reads or checkpoints.
    is_stepping: bool,
    /// How much of the time since `busy_since` went into loading objects. This is not reported as
    /// time for steps, because it depends on the cache, and so on the reads that this replica has
    /// served.
    loading: Duration,
}

impl RunTimes {
    pub(super) const fn set_slow_unit(&mut self, time: Duration) {
        self.slow_unit = time;
    }

    pub(super) fn set_busy(&mut self, is_stepping: bool) {
        self.is_stepping = is_stepping;
        self.busy_since = Some(Instant::now());
    }

    pub(super) fn set_idle(&mut self) {
        if let Some(start) = self.busy_since.take() {
            self.add_busy(start.elapsed());
        }
    }

    fn add_busy(&mut self, time: Duration) {
        self.report.busy += time;
        let loading = std::mem::take(&mut self.loading);
        if self.is_stepping {
            self.report.stepping += time.saturating_sub(loading);
        }
    }

    pub(super) fn add_loading(&mut self, time: Duration) {
        self.loading += time;
    }

    pub(super) fn add_run(&mut self, unit: &Unit, time: Duration) {
        let Unit { kind, object, method } = unit;
        let run = RunTime::of_one(time);
        let of_class = self.methods.get_mut(&object.class);
        if let Some(sum) = of_class.and_then(|methods| methods.get_mut(method)) {
            sum.add(run);
        } else if !method.is_empty() {
            self.methods.entry(object.class.clone()).or_default().insert(method.clone(), run);
        }
        if *kind == UnitKind::Timer {
            self.report.timers.add(run);
        }
        if time > self.slow_unit {
            self.add_slow(SlowUnit { unit: unit.clone(), time, object_bytes: None });
        }
    }

    /// Notes that saving an object, or copying it for an undo, has taken `time`. `bytes` is the size
    /// of the object's record.
    pub(super) fn add_copy(&mut self, kind: UnitKind, key: &Key, bytes: usize, time: Duration) {
        let is_worth_splitting = bytes >= WORTH_SPLITTING_BYTES;
        let divisor = if is_worth_splitting { OBJECT_DIVISOR } else { 1 };
        if time > self.slow_unit / divisor {
            let unit = Unit { kind, object: key.object_name(), ..Unit::default() };
            let object_bytes = if is_worth_splitting { Some(bytes as u64) } else { None };
            self.add_slow(SlowUnit { unit, time, object_bytes });
        }
    }

    pub(super) const fn has_report(&self) -> bool {
        !self.report.busy.is_zero()
    }

    pub(super) fn take_interim_report(&mut self) -> Option<WorkerReport> {
        let busy = self.busy_since?.elapsed();
        if busy <= REPORT_INTERVAL {
            return None;
        }
        self.add_busy(busy);
        self.set_busy(self.is_stepping);
        Some(self.take_report(self.report.failed_timers))
    }

    pub(super) fn take_report(&mut self, failed_timers: u64) -> WorkerReport {
        let next = WorkerReport { failed_timers, ..WorkerReport::default() };
        let mut report = std::mem::replace(&mut self.report, next);
        report.failed_timers = failed_timers;
        for (class, methods) in self.methods.drain() {
            for (method, time) in methods {
                report.methods.insert(MethodName { class: class.clone(), method }, time);
            }
        }
        report
    }

    fn add_slow(&mut self, slow: SlowUnit) {
        if self.report.slow.len() < SLOW_MAX {
            self.report.slow.push(slow);
        }
    }
}
