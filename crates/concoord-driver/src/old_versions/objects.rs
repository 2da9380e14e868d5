//! The counts that cluster version 2 stores to find out which code crashes workers.
//! `old_versions::background` explains how they are used.

use pyo3::prelude::*;

/// After this many crashes in a row, cluster version 2 drops the timer, or the part of the cleanup
/// for ended sessions, that it suspects.
pub(crate) const FAILURES_MAX: u8 = 3;

/// How many skipped steps in a row were blamed on the first due timer (`timers`), and on the
/// cleanup for ended sessions (`sweep`).
#[derive(Clone, Copy, Default, PartialEq, Eq, FromPyObject, IntoPyObject)]
#[pyo3(from_item_all)]
pub(crate) struct FailureCounts {
    timers: u8,
    sweep: u8,
}

impl FailureCounts {
    pub(crate) const fn has_timer_failed(self) -> bool {
        self.timers > 0
    }

    pub(crate) const fn has_sweep_failed(self) -> bool {
        self.sweep > 0
    }

    /// Counts a failure of the first due timer. Returns true if the timer has failed too often, and
    /// must be dropped.
    pub(crate) const fn add_timer_failure(&mut self) -> bool {
        self.timers += 1;
        if self.timers < FAILURES_MAX {
            return false;
        }
        self.timers = 0;
        self.sweep = 0;
        true
    }

    /// Counts a failure of the cleanup for ended sessions. Returns true if it has failed too often,
    /// and its next part must be dropped.
    pub(crate) const fn add_sweep_failure(&mut self) -> bool {
        self.sweep += 1;
        if self.sweep < FAILURES_MAX {
            return false;
        }
        self.sweep = 0;
        true
    }

    pub(crate) const fn reset_timers(&mut self) {
        self.timers = 0;
    }

    pub(crate) const fn reset_sweep(&mut self) {
        self.sweep = 0;
    }
}
