//! Parses the durations of all options and HTTP requests.

use std::time::Duration;

use crate::user_text::unpadded;

/// The names of each unit of time, and its milliseconds. Python's `duration.py` has the same.
const TIME_UNITS: [(&[&str], u32); 6] = [
    (&["ms"], 1),
    (&["s", "sec", "second", "seconds"], 1000),
    (&["m", "min", "minute", "minutes"], 60_000),
    (&["h", "hour", "hours"], 3_600_000),
    (&["d", "day", "days"], 86_400_000),
    (&["w", "week", "weeks"], 604_800_000),
];

/// Parses a duration with units, or a number of seconds.
#[must_use]
pub fn parse_seconds(text: &str) -> Option<Duration> {
    match unpadded(text).parse() {
        Ok(seconds) => Duration::try_from_secs_f64(seconds).ok(),
        Err(_) => parse_duration(text),
    }
}

/// Parses a duration with units: `250ms`, `1.5h`, `1h30m`, `2 days`.
#[must_use]
pub fn parse_duration(text: &str) -> Option<Duration> {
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
            assert_eq!(parse_duration(text), Some(Duration::from_millis(ms)), "{text}");
        }
    }

    #[test]
    fn ambiguous_duration_is_refused() {
        let long = format!("{}w", "9".repeat(400));
        for text in ["", "s", "5", "1h30", "1M", "1,5h", "1 500ms", "-1s", "1.2.3s", "1:30", &long]
        {
            assert_eq!(parse_duration(text), None, "{text}");
        }
    }
}
