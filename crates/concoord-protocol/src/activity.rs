//! What takes the time of a worker.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::call::{ObjectName, Origin};
use crate::retention::ArchiveStatus;
use crate::unit::{MethodName, Restrictions, Unit};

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
    /// The first units that were slow.
    pub slow: Vec<SlowUnit>,
    /// How many objects have failed timers now.
    pub failed_timers: u64,
    /// The part of `busy` that went into steps, which all replicas run. Loading objects does not count.
    pub stepping: Duration,
}

/// A unit that has kept other calls waiting.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SlowUnit {
    /// The unit.
    pub unit: Unit,
    /// How long the unit has run.
    pub time: Duration,
    /// If the unit has saved or copied an object that is worth splitting: the size of its record.
    pub object_bytes: Option<u64>,
}

/// What the workers of a replica do, and have done since its start.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Activity {
    /// The address of the replica.
    pub replica: String,
    /// For how long it has run.
    pub uptime: Duration,
    /// For how long its workers had work.
    pub busy: Duration,
    /// The unit that runs now.
    pub running: Option<Running>,
    /// The time of each method.
    pub methods: BTreeMap<MethodName, RunTime>,
    /// How many calls wait for room in the worker.
    pub waiting: u64,
    /// How many were refused for overload.
    pub refused: u64,
    /// How many workers have ended in a unit.
    pub interrupted: u64,
    /// How many objects have failed timers.
    pub failed_timers: u64,
    /// The penalties and blocks.
    pub restrictions: Restrictions,
    /// The log time of the last entry.
    pub clock_ms: u64,
    /// The stored bytes of each hosted class, at the last checkpoint.
    pub class_bytes: BTreeMap<String, u64>,
    /// The largest stored objects with their bytes; `None` until the first search has ended.
    pub largest: Option<Vec<(ObjectName, u64)>>,
    /// The present or last migration.
    pub migration: MigrationStatus,
    /// The archive of the replica.
    pub archive: Option<ArchiveStatus>,
}

/// How far a replica is with an upgrade.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MigrationStatus {
    /// The [digest](crate::code::Code::digest) of the new code.
    pub code: u64,
    /// The classes that it migrates.
    pub classes: BTreeMap<String, ClassProgress>,
}

/// How far the migration of a class is.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClassProgress {
    /// Why the class is not spared, if its types were compared.
    pub reason: Option<String>,
    /// The records of objects and items at the start.
    pub total: u64,
    /// How many of them are migrated.
    pub done: u64,
}

/// A unit that has not ended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Running {
    /// The unit.
    pub unit: Unit,
    /// The client of a call or read, if its session is open.
    pub caller: Option<Origin>,
    /// For how long it has run.
    pub age: Duration,
}

impl fmt::Display for Running {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} has run for {:.1} s", self.unit, self.age.as_secs_f64())?;
        let Some(Origin { program, host, client_name, .. }) = &self.caller else { return Ok(()) };
        write!(f, ", called by {} on {}", program.escape_debug(), host.escape_debug())?;
        client_name.iter().try_for_each(|name| write!(f, " with the token {name}"))
    }
}
