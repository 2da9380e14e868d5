//! Adds up the reports of all workers of a replica, and logs their slow units.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use concoord_protocol::activity::{RunTime, SlowUnit, WorkerReport};
use concoord_protocol::quota::Size;
use concoord_protocol::unit::{Mark, MethodName, Unit};

/// Further methods are not listed. A class may make up the names of its timers' methods.
const METHODS_MAX: usize = 1000;

/// For each method, at most this many warnings about slow calls are logged in each
/// [`LINES_INTERVAL`].
const LINES_MAX: u32 = 3;
const LINES_INTERVAL: Duration = Duration::from_mins(1);

#[derive(Default)]
pub(crate) struct Statistics {
    pub(crate) methods: BTreeMap<MethodName, RunTime>,
    busy: Duration,
    /// The last result of [`Statistics::busy_so_far`].
    shown_busy: Cell<Duration>,
    pub(crate) failed_timers: u64,
    /// How many workers have ended in a unit.
    pub(crate) interrupted: u64,
    /// The unit that the worker is running, and its age.
    pub(crate) running: Option<(Mark, Duration)>,
    /// When the present interval of a method began, and its slow units since.
    lines: BTreeMap<MethodName, (Instant, u32)>,
}

impl Statistics {
    pub(super) fn add(&mut self, report: &WorkerReport) {
        report.methods.iter().for_each(|(method, time)| self.add_time(method, *time));
        report.slow.iter().for_each(|slow| self.log(slow));
        self.busy += report.busy;
        self.running = None;
        self.failed_timers = report.failed_timers;
    }

    /// Returns for how long workers had work, with the running unit. It never decreases, although the report
    /// on a unit may come some time after its end.
    pub(crate) fn busy_so_far(&self) -> Duration {
        let running = self.running.as_ref().map_or(Duration::ZERO, |(_, age)| *age);
        self.shown_busy.update(|shown| shown.max(self.busy + running));
        self.shown_busy.get()
    }

    /// The worker has ended, and so can't report its last unit. Returns that.
    pub(super) fn interrupt(&mut self) -> Option<Unit> {
        let (Mark { unit, .. }, age) = self.running.take()?;
        if !unit.method.is_empty() {
            self.add_time(&unit.method_name(), RunTime::of_one(age));
        }
        self.busy += age;
        self.interrupted += 1;
        Some(unit)
    }

    fn add_time(&mut self, method: &MethodName, time: RunTime) {
        if let Some(sum) = self.methods.get_mut(method) {
            sum.add(time);
        } else if self.methods.len() < METHODS_MAX {
            self.methods.insert(method.clone(), time);
        }
    }

    fn log(&mut self, SlowUnit { unit, time, object_bytes }: &SlowUnit) {
        self.lines.retain(|_, (start, _)| start.elapsed() < LINES_INTERVAL);
        let (_, count) =
            self.lines.entry(unit.method_name()).or_insert_with(|| (Instant::now(), 0));
        *count += 1;
        let advice = object_bytes.map_or_else(String::new, |bytes| {
            format!(". The object takes {}: split it into smaller objects", Size(bytes))
        });
        let limit =
            if *count == LINES_MAX { " (no further such line for up to a minute)" } else { "" };
        if *count <= LINES_MAX {
            tracing::warn!(
                "{unit} took {time:.1?}, and other hosted calls had to wait{advice}{limit}"
            );
        }
    }
}
