//! The clock of a test cluster, which `Cluster.advance` of the Python package moves forward.
//!
//! The variable `CONCOORD_TEST_CLOCK` names a file that all replicas of the cluster share. It
//! contains how many milliseconds they are ahead of their host. Each replica reads the file at the
//! start of each turn. So a call that is sent after a change of the file sees the new time.
//!
//! The number may be negative at the start, for stored data of an earlier day. Then it only grows.

use std::path::PathBuf;
use std::time::Duration;
use std::{env, fs};

/// The offset of this replica's clock. It is zero unless `CONCOORD_TEST_CLOCK` is set.
pub(crate) struct TestClock {
    file: Option<PathBuf>,
    offset_ms: i64,
}

impl TestClock {
    pub(crate) fn from_environment() -> Self {
        let file = env::var_os("CONCOORD_TEST_CLOCK").map(PathBuf::from);
        let mut clock = Self { file, offset_ms: 0 };
        // Log time already contains the advances before the start of this replica.
        clock.offset_ms = clock.read().unwrap_or(0);
        clock
    }

    /// Reads the file. Returns how far the clock has moved since the last call, if it has.
    pub(crate) fn take_advance(&mut self) -> Option<Duration> {
        let offset_ms = self.read().filter(|new| *new > self.offset_ms)?;
        let advance_ms = offset_ms.abs_diff(self.offset_ms);
        self.offset_ms = offset_ms;
        Some(Duration::from_millis(advance_ms))
    }

    pub(crate) const fn offset_ms(&self) -> i64 {
        self.offset_ms
    }

    fn read(&self) -> Option<i64> {
        fs::read_to_string(self.file.as_ref()?).ok()?.parse().ok()
    }
}
