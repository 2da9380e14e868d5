//! The wall clock.

use std::time::{SystemTime, UNIX_EPOCH};

use jiff::Timestamp;

/// How long removed members are shown, in milliseconds.
const SHOWN_MS: u64 = 86_400_000;

/// Returns the time in milliseconds since 1970.
pub fn wall_ms() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
}

/// Returns whether the time was within the last day.
pub fn is_recent(since_ms: u64) -> bool {
    wall_ms().saturating_sub(since_ms) < SHOWN_MS
}

/// Converts milliseconds since 1970.
pub fn timestamp(since_ms: u64) -> Timestamp {
    let since_ms = i64::try_from(since_ms).unwrap_or(i64::MAX);
    Timestamp::from_millisecond(since_ms).unwrap_or(Timestamp::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_last_day_is_recent() {
        let before = |seconds: u64| wall_ms() - 1000 * seconds;
        assert!(is_recent(before(80_000)) && !is_recent(before(90_000)));
    }
}
