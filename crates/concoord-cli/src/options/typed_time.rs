//! Parses a point in time that a user has typed on the command line, such as `03:00`,
//! `2027-01-31 03:00` or `2d` (two days ago).

use jiff::civil::{Date, DateTime, Time};
use jiff::fmt::temporal::DateTimeParser;
use jiff::tz::TimeZone;
use jiff::{Span, Timestamp, ZonedDateTime};

/// Parses a time or an age, and returns that moment in milliseconds since 1970.
pub(crate) fn time_ms(text: &str) -> Result<u64, String> {
    let time = parse_time(text, &ZonedDateTime::now()).ok_or(
        "write an age such as 90s, 1h30m or 2d, or a time such as 03:00, '2027-01-31 03:00' or \
         2027-01-31T03:00:00Z",
    )?;
    Ok(u64::try_from(time.as_millisecond()).unwrap_or_default())
}

/// Parses a time or an age. A time without a zone or offset is in the local time zone. A time of
/// day without a date means its most recent occurrence, today or yesterday.
fn parse_time(text: &str, now: &ZonedDateTime) -> Option<Timestamp> {
    let text = text.trim();
    if let Ok(time) = text.parse() {
        return Some(time);
    }
    match split_zone(text, now) {
        Some(Zoned { time, zone }) => parse_without_zone(time.trim(), &now.with_time_zone(zone)),
        None => parse_without_zone(text, now),
    }
}

fn parse_without_zone(text: &str, now: &ZonedDateTime) -> Option<Timestamp> {
    if text == "now" {
        return Some(now.timestamp());
    }
    if let Some(age) = text.strip_suffix(" ago") {
        return Some(now.checked_sub(age.parse::<Span>().ok()?).ok()?.timestamp());
    }
    if text.contains(':') {
        return now.time_zone().to_timestamp(with_time_of_day(text, now)?).ok();
    }
    if !text.contains('[')
        && let Ok(date) = text.parse::<DateTime>()
    {
        return now.time_zone().to_timestamp(date).ok();
    }
    let age = concoord_os::parse_duration(text.trim_start_matches('-'))?;
    Some(now.checked_sub(age).ok()?.timestamp())
}

/// Parses a time of day such as `9:05`, which may follow a date, `today` or `yesterday`.
fn with_time_of_day(text: &str, now: &ZonedDateTime) -> Option<DateTime> {
    let (day, time) = text.rsplit_once([' ', 'T', 't']).unwrap_or(("", text));
    let time = time_of_day(time)?;
    let day = match day.trim() {
        "" if time <= now.time() => now.date(),
        "today" => now.date(),
        "" | "yesterday" => now.date().yesterday().ok()?,
        date if date.contains([' ', 'T', 't', '[']) => return None,
        date => date.parse::<Date>().ok()?,
    };
    Some(day.to_datetime(time))
}

/// Parses a bare time of day such as `9:05:30`. Returns `None` if anything follows the time,
/// because the parser of `Time` would accept a UTC offset and silently ignore it.
fn time_of_day(text: &str) -> Option<Time> {
    let (hour, rest) = text.trim().split_once(':')?;
    if !rest.chars().all(|it| it.is_ascii_digit() || ":.,".contains(it)) {
        return None;
    }
    format!("{hour:0>2}:{rest}").parse().ok()
}

struct Zoned<'a> {
    time: &'a str,
    zone: TimeZone,
}

/// Splits a text into the time and the time zone at its end. The zone can be a name in brackets, a
/// UTC offset, or an abbreviation such as `CET`. Returns `None` if the text ends with no known
/// zone.
fn split_zone<'a>(text: &'a str, now: &ZonedDateTime) -> Option<Zoned<'a>> {
    if let Some((time, name)) = text.strip_suffix(']').and_then(|it| it.split_once('[')) {
        let zone = DateTimeParser::new().parse_time_zone(name).ok()?;
        return Some(Zoned { time, zone });
    }
    if let Some(time) = ["UTC", "GMT", "Z"].iter().find_map(|name| text.strip_suffix(name)) {
        return Some(Zoned { time, zone: TimeZone::UTC });
    }
    // Only a sign after the first colon can begin an offset. Earlier hyphens belong to the date.
    let colon = text.find(':').unwrap_or(usize::MAX);
    if let Some(sign) = text.rfind(['+', '-']).filter(|sign| *sign > colon) {
        let (time, offset) = text.split_at(sign);
        let zone = DateTimeParser::new().parse_time_zone(offset).ok()?;
        return Some(Zoned { time, zone });
    }
    let (time, abbreviation) = text.rsplit_once(' ')?;
    Some(Zoned { time, zone: local_zone(abbreviation, now)? })
}

/// Returns the UTC offset for an abbreviation such as `CEST`, if the local time zone has used that
/// abbreviation in the last year. So a user can paste a time that `concoord objects history` has
/// printed.
fn local_zone(abbreviation: &str, now: &ZonedDateTime) -> Option<TimeZone> {
    (0..12)
        .filter_map(|months| now.checked_sub(Span::new().months(months)).ok())
        .find(|then| then.strftime("%Z").to_string() == abbreviation)
        .map(|then| TimeZone::fixed(then.offset()))
}

#[cfg(test)]
mod tests {
    use concoord_json::time_to_json;
    use concoord_server::date::timestamp;

    use super::*;
    use crate::text::time::{local, utc};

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
            ("2027-01-02 9:05", "2027-01-02T07:05:00Z"),
            ("2027-01-02 14:05:00 +0100", "2027-01-02T13:05:00Z"),
            ("2027-01-02T14:05[-05:00]", "2027-01-02T19:05:00Z"),
            ("2027-01-02[UTC]", "2027-01-02T00:00:00Z"),
            ("14:05+00:00", "2027-01-30T14:05:00Z"),
            ("09:05-05:00", "2027-01-30T14:05:00Z"),
            ("7:00Z", "2027-01-31T07:00:00Z"),
            ("yesterday 9:00 -03", "2027-01-30T12:00:00Z"),
        ] {
            assert_eq!(parse_time(text, &now).unwrap().to_string(), expected, "{text}");
        }
        for text in [
            "",
            "3",
            "25:00",
            "yesterday",
            "99999y",
            "9:00 PST",
            "9:00+1:2:3:4",
            "9:00[Mars/Olympus]",
            "9:00+01:00 UTC",
        ] {
            assert_eq!(parse_time(text, &now), None, "{text}");
        }
    }

    #[test]
    fn each_printed_time_is_read_back() {
        const DAY_MS: u64 = 24 * 3_600_000;
        for zone in ["CET-1CEST,M3.5.0,M10.5.0/3", "<-03>3", "<+1030>-10:30<+11>-11,M10.1.0,M4.1.0"]
        {
            let zone = TimeZone::posix(zone).unwrap();
            let now = "2027-01-31T00:00:00Z"
                .parse::<Timestamp>()
                .unwrap()
                .to_zoned_datetime(zone.clone());
            // Test every hour near a change of daylight saving time, including the hour that occurs
            // twice. In the rest of the two years, test only every 25th hour.
            for hour in 1..2 * 365 * 24 {
                let ms = now.timestamp().as_millisecond() as u64 - hour * 3_599_993;
                let offset_at = |ms| timestamp(ms).to_zoned_datetime(zone.clone()).offset();
                let is_near_change = offset_at(ms - DAY_MS) != offset_at(ms + DAY_MS);
                if !is_near_change && !hour.is_multiple_of(25) {
                    continue;
                }
                let time = timestamp(ms).to_zoned_datetime(zone.clone());
                let read = |text: &str| parse_time(text, &now).map(|it| it.as_millisecond() as u64);
                assert_eq!(read(&local(&time)), Some(ms), "{time}");
                assert_eq!(read(time_to_json(ms).as_str().unwrap()), Some(ms));
                assert_eq!(read(&utc(ms)), Some(ms - ms % 1000));
            }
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
