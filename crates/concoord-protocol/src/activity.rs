//! What takes the time of a worker.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::unit::{MethodName, Unit};

/// The execution time of some units, without the time for which they have waited.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RunTime {
    /// The number of units.
    pub count: u64,
    /// The time of all.
    pub total: Duration,
    /// The time of the longest one.
    pub longest: Duration,
}

impl RunTime {
    /// Returns that of one unit.
    #[must_use]
    pub const fn of_one(time: Duration) -> Self {
        Self { count: 1, total: time, longest: time }
    }

    /// Adds further units.
    pub fn add(&mut self, other: Self) {
        self.count += other.count;
        self.total += other.total;
        self.longest = self.longest.max(other.longest);
    }

    /// Returns the mean time of a unit, if there is any.
    #[must_use]
    pub fn mean(&self) -> Option<Duration> {
        (self.count > 0).then(|| self.total.div_f64(self.count as f64))
    }
}

/// What a worker has done since its last report.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct WorkerReport {
    /// The time of each method that has run as a unit. It includes the method's inner calls.
    pub methods: BTreeMap<MethodName, RunTime>,
    /// The time of those units that were timers.
    pub timers: RunTime,
    /// For how long the worker had work of any kind.
    pub busy: Duration,
    /// The first units that were slow, with their times.
    pub slow: Vec<(Unit, Duration)>,
    /// How many objects have failed timers now.
    pub failed_timers: u64,
}
