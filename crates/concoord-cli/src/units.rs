//! Parses durations and sizes. All options use these two parsers.

use std::time::Duration;

use concoord_os::unpadded;

/// The names of each unit of time, and its milliseconds. Python's `_duration.py` has the short ones.
const TIME_UNITS: [(&[&str], u32); 6] = [
    (&["ms"], 1),
    (&["s", "sec", "second", "seconds"], 1000),
    (&["m", "min", "minute", "minutes"], 60_000),
    (&["h", "hour", "hours"], 3_600_000),
    (&["d", "day", "days"], 86_400_000),
    (&["w", "week", "weeks"], 604_800_000),
];

/// Parses a duration with units: `250ms`, `1.5h`, `1h30m`, `2 days`.
pub(crate) fn duration(text: &str) -> Option<Duration> {
    let mut rest = unpadded(text);
    let mut total = Duration::ZERO;
    loop {
        let number = take(&mut rest, |c| c.is_ascii_digit() || c == '.');
        let unit = take(&mut rest, |c| c.is_ascii_alphabetic());
        let (_, unit_ms) = TIME_UNITS.iter().find(|(names, _)| names.contains(&unit))?;
        let ms = number.parse::<f64>().ok()? * f64::from(*unit_ms);
        total = total.checked_add(Duration::try_from_secs_f64(ms / 1000.0).ok()?)?;
        if rest.is_empty() {
            return Some(total);
        }
    }
}

/// Parses a size: `4096`, `128MiB`, `1.5 GB`.
pub(crate) fn size(text: &str) -> Option<u64> {
    unpadded(text).parse::<bytesize::ByteSize>().ok().map(|size| size.as_u64())
}

/// Removes the wanted characters from the start of the text, and the blanks after them.
fn take<'a>(text: &mut &'a str, is_wanted: fn(char) -> bool) -> &'a str {
    let (taken, rest) = text.split_at(text.find(|c| !is_wanted(c)).unwrap_or(text.len()));
    *text = rest.trim_start();
    taken
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parts_of_a_duration_are_added() {
        for (text, ms) in [
            ("250ms", 250),
            ("1.1h", 3_960_000),
            (".5d", 43_200_000),
            ("1h 30m", 5_400_000),
            ("3 min", 180_000),
            ("1w1s", 604_801_000),
        ] {
            assert_eq!(duration(text), Some(Duration::from_millis(ms)), "{text}");
        }
    }

    #[test]
    fn ambiguous_duration_is_refused() {
        let long = format!("{}w", "9".repeat(400));
        for text in ["", "s", "5", "1h30", "1M", "1,5h", "1 500ms", "-1s", "1.2.3s", "1:30", &long]
        {
            assert_eq!(duration(text), None, "{text}");
        }
    }
}
