//! Notices when the worker's memory has grown, so that the worker can ask for a checkpoint. A
//! method may generate much data from small arguments, and only a checkpoint measures that data for
//! the quotas.

use std::time::{Duration, Instant};

/// The worker checks the size of its memory at most once in this interval.
const INTERVAL: Duration = Duration::from_millis(20);

/// A checkpoint is due when the memory has grown by its size divided by this number.
const GROWTH_DIVISOR: usize = 4;

#[derive(Default)]
pub(super) struct Growth {
    last: Option<Reading>,
}

#[derive(Clone, Copy)]
struct Reading {
    at: Instant,
    /// The smallest size of the memory since the last reported growth or reset.
    least_bytes: usize,
}

impl Growth {
    /// Takes the present size of the memory as the new baseline. Call this when all objects were
    /// saved or dropped.
    pub(super) fn reset(&mut self) {
        self.last = Some(Reading { at: Instant::now(), least_bytes: resident_bytes() });
    }

    /// Returns true if the process uses a quarter more memory than its minimum since the last
    /// reset. Each result of true also resets that minimum.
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
