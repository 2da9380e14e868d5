//! Checks dates and times in ISO 8601, and writes them as Python's `isoformat` does.
//!
//! Digits beyond microseconds stay, although Python drops them: other clients tell keys apart by them.

use crate::value::Value;

/// Maximum days of a `timedelta`, in either direction.
const DAYS_MAX: i64 = 999_999_999;

/// Hours, minutes, seconds and the digits of the fraction without trailing zeros.
type Clock<'a> = (u32, u32, u32, &'a str);

/// Normalizes `2026-01-31`, `20260131` or `2026-W05-6`.
pub(super) fn date(mut text: &str) -> Option<String> {
    take_date(&mut text).filter(|_| text.is_empty())
}

/// Normalizes a date with a time, or without one for midnight.
pub(super) fn date_time(mut text: &str) -> Option<String> {
    let date = take_date(&mut text)?;
    // As in Python, any character may separate the two.
    let mut rest = text.chars();
    let time = time(if rest.next().is_some() { rest.as_str() } else { "00" })?;
    Some(format!("{date}T{time}"))
}

/// Normalizes a time, with or without an offset from UTC.
pub(super) fn time(mut text: &str) -> Option<String> {
    text = text.strip_prefix('T').unwrap_or(text);
    let time = clock_text(take_clock(&mut text)?);
    if text.is_empty() {
        return Some(time);
    }
    text = text.strip_prefix(' ').unwrap_or(text);
    let (sign, mut text) = match text {
        "Z" | "z" => ("+", "00"),
        _ => text.split_at_checked(1).filter(|(sign, _)| matches!(*sign, "+" | "-"))?,
    };
    Some(match take_clock(&mut text).filter(|_| text.is_empty())? {
        (0, 0, 0, "") => format!("{time}+00:00"),
        (hours, minutes, 0, "") => format!("{time}{sign}{hours:02}:{minutes:02}"),
        offset => format!("{time}{sign}{}", clock_text(offset)),
    })
}

/// Normalizes a `timedelta`: only its days are negative, and the rest is less than a day.
pub(super) fn delta(days: i64, seconds: i64, microseconds: i64) -> Option<Value> {
    let seconds = seconds.checked_add(microseconds.div_euclid(1_000_000))?;
    let days = days.checked_add(seconds.div_euclid(86_400))?;
    (-DAYS_MAX..=DAYS_MAX).contains(&days).then(|| Value::TimeDelta {
        days,
        seconds: seconds.rem_euclid(86_400),
        microseconds: microseconds.rem_euclid(1_000_000),
    })
}

fn take_date(text: &mut &str) -> Option<String> {
    let year = take_number(text, "", 4)?;
    let separator = if text.starts_with('-') { "-" } else { "" };
    let (year, month, day) = if let Some(rest) = text.strip_prefix(separator)?.strip_prefix('W') {
        *text = rest;
        let week = take_number(text, "", 2)?;
        week_date(year, week, take_number(text, separator, 1).unwrap_or(1))?
    } else {
        (year, take_number(text, separator, 2)?, take_number(text, separator, 2)?)
    };
    let is_valid = (1..=9999).contains(&year) && (1..=days_of(year, month)).contains(&day);
    is_valid.then(|| format!("{year:04}-{month:02}-{day:02}"))
}

/// Returns the length of a month; 0 if there is no such month.
const fn days_of(year: u32, month: u32) -> u32 {
    match month {
        2 if year.is_multiple_of(if year.is_multiple_of(100) { 400 } else { 4 }) => 29,
        2 => 28,
        4 | 6 | 9 | 11 => 30,
        1..=12 => 31,
        _ => 0,
    }
}

/// Returns the year, month and day of a day of a week. Week 1 contains the 4th of January.
fn week_date(year: u32, week: u32, weekday: u32) -> Option<(u32, u32, u32)> {
    let past = year.checked_sub(1)?;
    let days_since_monday = (past + past / 4 - past / 100 + past / 400 + 3) % 7;
    let date_of = |weekday: u32| {
        // Count from the December before, in which week 1 may begin.
        let (mut year, mut month) = (past, 12);
        let mut day = 27 + 7 * week + weekday - days_since_monday;
        while day > days_of(year, month) {
            day -= days_of(year, month);
            (year, month) = (year + month / 12, month % 12 + 1);
        }
        (year, month, day)
    };
    // A week belongs to the year of its Thursday.
    ((1..=7).contains(&weekday) && date_of(4).0 == year).then(|| date_of(weekday))
}

/// Takes `10:00:00.5` or `100000.5`, which may end after any part.
fn take_clock<'a>(text: &mut &'a str) -> Option<Clock<'a>> {
    let hours = take_number(text, "", 2)?;
    let separator = if text.starts_with(':') { ":" } else { "" };
    let minutes = take_number(text, separator, 2);
    let seconds = take_number(text, separator, 2);
    let mut fraction = "";
    if seconds.is_some()
        && let Some(rest) = text.strip_prefix(['.', ','])
    {
        *text = rest.trim_start_matches(|each: char| each.is_ascii_digit());
        let digits = rest.get(..rest.len() - text.len()).filter(|digits| !digits.is_empty())?;
        fraction = digits.trim_end_matches('0');
    }
    let (minutes, seconds) = (minutes.unwrap_or(0), seconds.unwrap_or(0));
    (hours < 24 && minutes < 60 && seconds < 60).then_some((hours, minutes, seconds, fraction))
}

/// Removes `separator` and a number of exactly `digits` digits from the start of `text`, and
/// returns the number. If the text starts differently, returns `None` and leaves the text
/// unchanged.
fn take_number(text: &mut &str, separator: &str, digits: usize) -> Option<u32> {
    let (number, rest) = text.strip_prefix(separator)?.split_at_checked(digits)?;
    let number = number.parse().ok().filter(|_| !number.starts_with('+'))?;
    *text = rest;
    Some(number)
}

fn clock_text((hours, minutes, seconds, fraction): Clock<'_>) -> String {
    let fraction = if fraction.is_empty() { String::new() } else { format!(".{fraction:0<6}") };
    format!("{hours:02}:{minutes:02}:{seconds:02}{fraction}")
}
