//! Notices when the worker has grown. A method may generate much data from small arguments, and only
//! a checkpoint measures that for the quotas.

use std::time::{Duration, Instant};

/// The memory is read at most this often.
const INTERVAL: Duration = Duration::from_millis(20);

/// A growth by this fraction makes a checkpoint due.
const GROWTH_DIVISOR: usize = 4;

#[derive(Default)]
pub(super) struct Growth {
    last: Option<Reading>,
}

#[derive(Clone, Copy)]
struct Reading {
    at: Instant,
    /// The least size since the last growth or reset.
    least_bytes: usize,
}

impl Growth {
    /// Counts from the present size. Call it when all objects were saved or dropped.
    pub(super) fn reset(&mut self) {
        self.last = Some(Reading { at: Instant::now(), least_bytes: resident_bytes() });
    }

    /// Returns whether the process is a quarter larger than at some time since the last growth or reset.
    pub(super) fn has_grown(&mut self, now: Instant) -> bool {
        if self.last.is_some_and(|last| now < last.at + INTERVAL) {
            return false;
        }
        let bytes = resident_bytes();
        let least = self.last.map_or(bytes, |last| last.least_bytes.min(bytes));
        let has_grown = bytes > least + least / GROWTH_DIVISOR;
        self.last = Some(Reading { at: now, least_bytes: if has_grown { bytes } else { least } });
        has_grown
    }
}

fn resident_bytes() -> usize {
    concoord_os::resident_bytes().unwrap_or(0)
}
