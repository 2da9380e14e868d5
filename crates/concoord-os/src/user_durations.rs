//! Parses the durations of all options and HTTP requests.

use std::time::Duration;

use jiff::SpanRelativeTo;
use jiff::fmt::friendly::SpanParser;

/// Parses a duration with units, or a number of seconds.
#[must_use]
pub fn parse_seconds(text: &str) -> Option<Duration> {
    match text.trim().parse() {
        Ok(seconds) => Duration::try_from_secs_f64(seconds).ok(),
        Err(_) => parse_duration(text),
    }
}

/// Parses a duration with units: `250ms`, `1.5h`, `1h30m`, `2 days`. A day has 24 hours.
#[must_use]
pub fn parse_duration(text: &str) -> Option<Duration> {
    let is_numeric = |c: char| c == '.' || c.is_ascii_digit();
    let mut rest = text.trim();
    let mut total = Duration::ZERO;
    // jiff would refuse `1.5d` and `30m 1h`, and would read `1,500s` as 1.5 seconds. So it gets only the units.
    loop {
        let (number, tail) = rest.split_at(rest.find(|c| !is_numeric(c))?);
        let (unit, tail) = tail.split_at(tail.find(is_numeric).unwrap_or(tail.len()));
        let seconds = number.parse::<f64>().ok()? * length_of(unit.trim())?.as_secs_f64();
        total = total.checked_add(Duration::try_from_secs_f64(seconds).ok()?)?;
        if tail.is_empty() {
            return Some(total);
        }
        rest = tail;
    }
}

/// Returns `None` for months and years, whose lengths vary, and for a unit that `ago` follows.
fn length_of(unit: &str) -> Option<Duration> {
    let span = SpanParser::new().parse_span(format!("1{unit}")).ok()?;
    span.to_duration(SpanRelativeTo::days_are_24_hours()).ok()?.try_into().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parts_of_a_duration_are_added() {
        for (text, ms) in [
            ("0s", 0),
            ("250ms", 250),
            ("1.1h", 3_960_000),
            ("1.5h", 5_400_000),
            (".5d", 43_200_000),
            ("1.1d", 95_040_000),
            ("1.5 weeks", 907_200_000),
            ("1h 30m", 5_400_000),
            ("1m1.5s", 61_500),
            ("3 min", 180_000),
            (" 2 days\n", 172_800_000),
            (".5s", 500),
            ("2 days 1 second", 172_801_000),
            ("1minute500ms", 60_500),
            ("0.5h30m", 3_600_000),
            ("30m 1h", 5_400_000),
            ("1w1s", 604_801_000),
        ] {
            assert_eq!(parse_duration(text), Some(Duration::from_millis(ms)), "{text}");
        }
    }

    #[test]
    fn ambiguous_duration_is_refused() {
        let long = format!("{}w", "9".repeat(400));
        let malformed = ["", "s", ".s", "5", "1h30", "1 500ms", "1.2.3s", &long];
        let ambiguous = ["1M", "1mo", "1.5y", "1,5h", "1,500s", "1:30", "1:30:00", "PT1M"];
        let negative = ["-1s", "1h ago", "1.5d ago"];
        for text in [&malformed[..], &ambiguous, &negative].concat() {
            assert_eq!(parse_duration(text), None, "{text}");
        }
    }

    #[test]
    fn number_without_a_unit_is_seconds() {
        assert_eq!(parse_seconds(" 1.5 "), Some(Duration::from_millis(1500)));
        assert_eq!(["-1", "inf", "nan"].map(parse_seconds), [None; 3]);
    }
}
