//! The ticks of the driver. They stop while the replica of a folder is idle.

use std::future::pending;

use tokio::time::{Instant, Interval, MissedTickBehavior, interval};

use crate::node::config::{ELECTION_TIMEOUT, TICK};

pub(super) struct Ticks {
    interval: Interval,
    /// The time of the last tick that the replica has got.
    last: Instant,
    is_stopped: bool,
}

impl Ticks {
    pub(super) fn new() -> Self {
        let mut interval = interval(TICK);
        // If this process was stopped or had no CPU time, the missed ticks don't count as silence
        // of the peers.
        interval.set_missed_tick_behavior(MissedTickBehavior::Skip);
        Self { interval, last: Instant::now(), is_stopped: false }
    }

    /// Waits for the next tick. While the ticks are stopped, it never returns. It is cancel-safe.
    pub(super) async fn next(&mut self) {
        if self.is_stopped {
            return pending().await;
        }
        self.interval.tick().await;
        self.last = Instant::now();
    }

    pub(super) const fn stop(&mut self) {
        self.is_stopped = true;
    }

    /// Lets the ticks continue. Returns how many were left out; `None` if they were not stopped.
    pub(super) fn resume(&mut self) -> Option<u32> {
        if !std::mem::take(&mut self.is_stopped) {
            return None;
        }
        let passed = self.last.elapsed();
        // No sleep is that long, so the process was paused.
        if passed > ELECTION_TIMEOUT {
            self.last = Instant::now();
            return Some(1);
        }
        let left_out = passed.div_duration_f64(TICK) as u32;
        self.last += left_out * TICK;
        Some(left_out)
    }
}
