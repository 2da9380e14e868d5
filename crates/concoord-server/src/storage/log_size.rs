//! Chooses the sizes of the segments of the log.
//!
//! A segment is filled with zeros before it is used, so it takes its whole size on the disk. Large
//! segments are created less often, and small ones suit a folder with few writes.

use std::time::Duration;

use concoord_protocol::limits::{SEGMENT_BYTES, SMALL_SEGMENT_BYTES};

/// A growing log aims at segments that last this long.
const SEGMENT_TIME: Duration = Duration::from_mins(1);

/// A segment is at most this many times as large as the writes to the last full one. So a short burst of
/// writes causes no large segment.
const GROWTH_MAX: f64 = 4.0;

/// How much space a log takes beyond its records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LogSize {
    /// Each segment has at least [`SEGMENT_BYTES`].
    Fixed,
    /// The segments start small, and grow with the load. When the replica stops, they are small again.
    Growing,
}

impl LogSize {
    pub(super) const fn segment_bytes_min(self) -> u64 {
        match self {
            Self::Fixed => SEGMENT_BYTES,
            Self::Growing => SMALL_SEGMENT_BYTES,
        }
    }

    /// Returns the size of the next segment to create, if the last one has got `written_bytes` in `time`.
    pub(super) fn next_segment_bytes(self, written_bytes: u64, time: Duration) -> u64 {
        let growth = SEGMENT_TIME.div_duration_f64(time).min(GROWTH_MAX);
        let wanted = (written_bytes as f64 * growth) as u64;
        wanted.next_multiple_of(SMALL_SEGMENT_BYTES).clamp(self.segment_bytes_min(), SEGMENT_BYTES)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn segments_of_a_growing_log_follow_the_load() {
        let next = |bytes, seconds| {
            LogSize::Growing.next_segment_bytes(bytes, Duration::from_secs(seconds))
        };
        assert_eq!(next(0, 0), SMALL_SEGMENT_BYTES);
        assert_eq!(next(SMALL_SEGMENT_BYTES, 0), 4 * SMALL_SEGMENT_BYTES);
        assert_eq!(next(SMALL_SEGMENT_BYTES, 60), SMALL_SEGMENT_BYTES);
        assert_eq!(next(SEGMENT_BYTES, 1), SEGMENT_BYTES);
        assert_eq!(next(SEGMENT_BYTES, 120), SEGMENT_BYTES / 2);
        assert_eq!(next(8192, 180), SMALL_SEGMENT_BYTES);
    }

    #[test]
    fn segments_of_a_fixed_log_have_one_size() {
        for bytes in [0, SEGMENT_BYTES, 10 * SEGMENT_BYTES] {
            let next = LogSize::Fixed.next_segment_bytes(bytes, Duration::from_secs(1));
            assert_eq!(next, SEGMENT_BYTES);
        }
    }
}
