//! What cluster version 2 stores to find code that crashes workers. `driver::version2` explains it.

use pyo3::prelude::*;

/// This many failures in a row drop a timer or a part of the sweep.
pub(crate) const FAILURES_MAX: u8 = 3;

/// How many skipped steps in a row count against the first due timer, and against the sweep.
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

    /// Returns whether the first timer must be dropped.
    pub(crate) const fn add_timer_failure(&mut self) -> bool {
        self.timers += 1;
        if self.timers < FAILURES_MAX {
            return false;
        }
        self.timers = 0;
        self.sweep = 0;
        true
    }

    /// Returns whether the next part of the sweep must be dropped.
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
