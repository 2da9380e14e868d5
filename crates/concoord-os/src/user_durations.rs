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

/// Parses a duration with units: `250ms`, `1.5h`, `1h30m`, `2 days`. A day has 24 hours. Larger units
/// come first, and only the last number may have a fraction.
#[must_use]
pub fn parse_duration(text: &str) -> Option<Duration> {
    let text = text.trim();
    // jiff would read `1,500s` as 1.5 seconds. It also accepts signs and times of a clock.
    if text.contains([',', ':', '+', '-']) {
        return None;
    }
    parse_span(text).or_else(|| {
        // jiff refuses `1.5d` and `.5h`, so it only gives the length of their unit.
        let (number, unit) = text.split_at(text.find(|c: char| c != '.' && !c.is_ascii_digit())?);
        if unit.contains(|c: char| c.is_ascii_digit()) {
            return None;
        }
        let unit_seconds = parse_span(&format!("1{unit}"))?.as_secs_f64();
        Duration::try_from_secs_f64(number.parse::<f64>().ok()? * unit_seconds).ok()
    })
}

/// Returns `None` for months and years, whose lengths vary, and for a span that ends with `ago`.
fn parse_span(text: &str) -> Option<Duration> {
    let span = SpanParser::new().parse_span(text).ok()?;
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
            ("1w1s", 604_801_000),
        ] {
            assert_eq!(parse_duration(text), Some(Duration::from_millis(ms)), "{text}");
        }
    }

    #[test]
    fn ambiguous_duration_is_refused() {
        let long = format!("{}w", "9".repeat(400));
        let malformed = ["", "s", ".s", "5", "1h30", "1 500ms", "1.2.3s", "1.5d12h", &long];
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
