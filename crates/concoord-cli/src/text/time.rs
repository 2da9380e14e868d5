//! Text for points in time and durations.

use concoord_server::date::{timestamp, wall_ms};
use jiff::ZonedDateTime;

/// Returns how long ago the time was: `3 min ago`.
pub(crate) fn ago(since_ms: u64) -> String {
    format!("{} ago", in_words(wall_ms().saturating_sub(since_ms) / 1000))
}

/// Formats a duration in one unit: `3 min`.
pub(crate) fn in_words(seconds: u64) -> String {
    match seconds {
        0..120 => format!("{seconds} s"),
        120..7200 => format!("{} min", seconds / 60),
        7200..172_800 => format!("{} h", seconds / 3600),
        _ => format!("{} days", seconds / 86_400),
    }
}

/// Formats milliseconds since 1970 as date and time in UTC: `2026-11-22T23:30:45Z`.
pub(crate) fn utc(since_ms: u64) -> String {
    format!("{:.0}", timestamp(since_ms))
}

/// Formats a local time: `2026-11-22 23:30:45.120`. In an hour that occurs twice, its offset follows.
pub(crate) fn local(time: &ZonedDateTime) -> String {
    let is_ambiguous = time.time_zone().to_ambiguous_timestamp(time.datetime()).is_ambiguous();
    time.strftime(if is_ambiguous { "%F %T%.3f%:z" } else { "%F %T%.3f" }).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn elapsed_time_is_formatted_in_one_unit() {
        let before = |seconds: u64| wall_ms() - 1000 * seconds;
        assert_eq!(ago(before(190)), "3 min ago");
        assert_eq!([5, 300, 7200, 200_000].map(in_words), ["5 s", "5 min", "2 h", "2 days"]);
        // The time may come from the clock of another host.
        assert_eq!(ago(wall_ms() + 5000), "0 s ago");
    }
}
