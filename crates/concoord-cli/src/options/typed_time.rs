//! Parses a point in time, as people type it.

use jiff::civil::{DateTime, Time};
use jiff::tz::TimeZone;
use jiff::{Span, Timestamp, ZonedDateTime};

/// Returns milliseconds since 1970.
pub(crate) fn time_ms(text: &str) -> Result<u64, String> {
    let time = parse_time(text, &ZonedDateTime::now()).ok_or(
        "write an age such as 90s, 1h30m or 2d, or a time such as 03:00, '2027-01-31 03:00' or \
         2027-01-31T03:00:00Z",
    )?;
    Ok(u64::try_from(time.as_millisecond()).unwrap_or_default())
}

/// Times without an offset are local. One without a date is the latest such time.
fn parse_time(text: &str, now: &ZonedDateTime) -> Option<Timestamp> {
    let text = concoord_os::unquoted(text).trim();
    if let Some(text) = text.strip_suffix("UTC") {
        return parse_time(text, &now.with_time_zone(TimeZone::UTC));
    }
    if let Some((time, abbreviation)) = text.rsplit_once(' ')
        && let Some(zone) = local_zone(abbreviation, now)
    {
        return parse_time(time, &now.with_time_zone(zone));
    }
    if text == "now" {
        return Some(now.timestamp());
    }
    if let Some(age) = text.strip_suffix(" ago") {
        return Some(now.checked_sub(age.parse::<Span>().ok()?).ok()?.timestamp());
    }
    for (word, day) in [("today ", now.date()), ("yesterday ", now.date().yesterday().ok()?)] {
        if let Some((hour, rest)) = text.strip_prefix(word).and_then(|it| it.split_once(':')) {
            return parse_time(&format!("{day} {hour:0>2}:{rest}"), now);
        }
    }
    if let Ok(time) = text.parse() {
        return Some(time);
    }
    let zoned = if let Ok(time) = text.parse::<DateTime>() {
        time.to_zoned_datetime(now.time_zone().clone()).ok()?
    } else if let Some((hour, rest)) = text.split_once(':') {
        let time = format!("{hour:0>2}:{rest}").parse::<Time>().ok()?;
        let day = if time <= now.time() { now.date() } else { now.date().yesterday().ok()? };
        day.to_datetime(time).to_zoned_datetime(now.time_zone().clone()).ok()?
    } else {
        now.checked_sub(concoord_os::parse_duration(text.trim_start_matches('-'))?).ok()?
    };
    Some(zoned.timestamp())
}

/// Resolves an abbreviation that the local zone had in the last year, as the history prints it.
fn local_zone(abbreviation: &str, now: &ZonedDateTime) -> Option<TimeZone> {
    (0..12)
        .filter_map(|months| now.checked_sub(Span::new().months(months)).ok())
        .find(|then| then.strftime("%Z").to_string() == abbreviation)
        .map(|then| TimeZone::fixed(then.offset()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_ages_or_local() {
        let now: ZonedDateTime = "2027-01-31T09:30:00+02:00[+02:00]".parse().unwrap();
        for (text, expected) in [
            ("1h30m", "2027-01-31T06:00:00Z"),
            ("2d", "2027-01-29T07:30:00Z"),
            ("10 minutes ago", "2027-01-31T07:20:00Z"),
            ("yesterday 9:00", "2027-01-30T07:00:00Z"),
            ("2027-01-02 03:00 UTC", "2027-01-02T03:00:00Z"),
            ("now", "2027-01-31T07:30:00Z"),
            ("03:00", "2027-01-31T01:00:00Z"),
            ("3:00", "2027-01-31T01:00:00Z"),
            ("3:00:05", "2027-01-31T01:00:05Z"),
            ("23:00:05", "2027-01-30T21:00:05Z"),
            ("2027-01-02", "2027-01-01T22:00:00Z"),
            ("2027-01-02 03:00", "2027-01-02T01:00:00Z"),
            ("2027-01-02T03:00:00Z", "2027-01-02T03:00:00Z"),
        ] {
            assert_eq!(parse_time(text, &now).unwrap().to_string(), expected, "{text}");
        }
        for text in ["", "3", "25:00", "yesterday", "99999y"] {
            assert_eq!(parse_time(text, &now), None, "{text}");
        }
    }

    #[test]
    fn abbreviation_decides_the_hour_that_occurs_twice() {
        let zone = TimeZone::posix("CET-1CEST,M3.5.0,M10.5.0/3").unwrap();
        let now: ZonedDateTime = "2026-12-01T00:00:00+00:00[+00:00]".parse().unwrap();
        let now = now.with_time_zone(zone);
        let parsed = |text| parse_time(text, &now).unwrap().to_string();
        assert_eq!(parsed("2026-10-25 02:30:00 CET"), "2026-10-25T01:30:00Z");
        assert_eq!(parsed("2026-10-25 02:30:00 CEST"), "2026-10-25T00:30:00Z");
    }
}
