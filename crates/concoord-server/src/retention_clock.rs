//! A clock that decides when data is old enough to be deleted, and that ignores forward jumps of
//! the wall clock.
//!
//! If the wall clock jumped ahead by mistake, recent data would look expired. Even a majority of
//! the hosts' clocks can be wrong, and a single replica has only one clock. So this clock advances
//! with the monotonic clock. It accepts a jump only after the new time has held for the whole
//! retention period. By then, all data from before the jump has expired, whichever time was right.

use std::time::{Duration, Instant};

/// A change of the wall clock by up to this amount is a normal correction of drift, and does not
/// count as a jump.
const DRIFT_MS: u64 = 1000;

pub(crate) struct RetentionClock {
    keep: Duration,
    trusted: Option<Reading>,
    /// The first reading of the wall clock since its last jump. It becomes the `trusted` reading
    /// once no further jump has happened for the time `keep`.
    latest: Option<Reading>,
}

#[derive(Clone, Copy)]
struct Reading {
    wall_ms: u64,
    at: Instant,
}

impl Reading {
    fn wall_ms_at(self, now: Instant) -> u64 {
        self.wall_ms.saturating_add(now.duration_since(self.at).as_millis() as u64)
    }
}

impl RetentionClock {
    pub(crate) const fn new(keep: Duration) -> Self {
        Self { keep, trusted: None, latest: None }
    }

    /// Returns the time to use as "now" when deleting expired data. `wall_ms` is the current time
    /// by the cluster's clocks. The result is `wall_ms`, or an earlier time if those clocks have
    /// recently jumped ahead.
    pub(crate) fn read(&mut self, wall_ms: u64, now: Instant) -> u64 {
        let reading = Reading { wall_ms, at: now };
        self.latest.take_if(|latest| latest.wall_ms_at(now).abs_diff(wall_ms) > DRIFT_MS);
        let latest = *self.latest.get_or_insert(reading);
        if now.duration_since(latest.at) >= self.keep {
            self.trusted = Some(latest);
        }
        wall_ms.min(self.trusted.get_or_insert(reading).wall_ms_at(now))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn jump_counts_only_once_it_has_lasted_as_long_as_data_is_kept() {
        let (mut clock, start) = (RetentionClock::new(Duration::from_secs(100)), Instant::now());
        let mut read = |seconds: u64, wall: u64| {
            clock.read(1000 * wall, start + Duration::from_secs(seconds)) / 1000
        };
        assert_eq!(read(0, 5000), 5000);
        assert_eq!(read(10, 900_000), 5010, "ahead");
        assert_eq!(read(20, 7), 7, "behind");
        assert_eq!(read(30, 5030), 5030, "right again");
        assert_eq!(read(40, 900_040), 5040);
        assert_eq!(read(139, 900_139), 5139);
        assert_eq!(read(140, 900_140), 900_140);
    }
}
