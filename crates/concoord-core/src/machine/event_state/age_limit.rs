//! The age at which events are dropped.
//!
//! An event has no time of its own. A log notes its last position in each *period*, a sixteenth of that
//! age, and drops a period at a time.

use serde::{Deserialize, Serialize};

const PERIODS: u64 = 16;

/// The limit, with the time as far as it matters. Times are milliseconds since 1970.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::machine) struct AgeLimit {
    pub(super) keep_ms: u64,
    period_start_ms: u64,
}

impl AgeLimit {
    /// Returns `None` for 0, which is no limit.
    pub(super) fn new(keep_ms: u64) -> Option<Self> {
        (keep_ms > 0).then_some(Self { keep_ms, period_start_ms: 0 })
    }

    pub(super) const fn at(self, time_ms: u64) -> Self {
        Self { period_start_ms: time_ms - time_ms % self.keep_ms.div_ceil(PERIODS), ..self }
    }

    pub(super) const fn period_end_ms(self) -> u64 {
        self.period_start_ms.saturating_add(self.keep_ms.div_ceil(PERIODS))
    }

    /// Returns the time up to which events are too old.
    pub(super) const fn cutoff_ms(self) -> u64 {
        self.period_start_ms.saturating_sub(self.keep_ms)
    }
}
