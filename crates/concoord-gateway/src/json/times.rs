//! Checks dates and times in ISO 8601, and writes them as Python's `isoformat` does.

use concoord_core::value::Value;

/// Maximum days of a `timedelta`, in either direction.
const DAYS_MAX: i64 = 999_999_999;

/// Hours, minutes, seconds and microseconds.
type Clock = [u32; 4];

/// Normalizes `2026-01-31` or `20260131`.
pub(super) fn date(mut text: &str) -> Option<String> {
    take_date(&mut text).filter(|_| text.is_empty())
}

/// Normalizes a date with a time, or without one for midnight.
pub(super) fn date_time(mut text: &str) -> Option<String> {
    let date = take_date(&mut text)?;
    let time = time(if text.is_empty() { "00" } else { text.strip_prefix(['T', 't', ' '])? })?;
    Some(format!("{date}T{time}"))
}

/// Normalizes a time, with or without an offset from UTC.
pub(super) fn time(mut text: &str) -> Option<String> {
    let time = clock_text(take_clock(&mut text)?);
    let (sign, mut text) = match text {
        "" => return Some(time),
        "Z" | "z" => ("+", "00"),
        _ => text.split_at_checked(1).filter(|(sign, _)| matches!(*sign, "+" | "-"))?,
    };
    Some(match take_clock(&mut text).filter(|_| text.is_empty())? {
        [0, 0, 0, 0] => format!("{time}+00:00"),
        [hours, minutes, 0, 0] => format!("{time}{sign}{hours:02}:{minutes:02}"),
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
    let month = take_number(text, separator, 2)?;
    let day = take_number(text, separator, 2)?;
    let days = match month {
        2 if year % 4 == 0 && (year % 100 != 0 || year % 400 == 0) => 29,
        2 => 28,
        4 | 6 | 9 | 11 => 30,
        1..=12 => 31,
        _ => return None,
    };
    (year > 0 && (1..=days).contains(&day)).then(|| format!("{year:04}-{month:02}-{day:02}"))
}

/// Takes `10:00:00.5` or `100000.5`, which may end after any part.
fn take_clock(text: &mut &str) -> Option<Clock> {
    let hours = take_number(text, "", 2)?;
    let separator = if text.starts_with(':') { ":" } else { "" };
    let minutes = take_number(text, separator, 2);
    let seconds = take_number(text, separator, 2);
    let mut microseconds = 0;
    if seconds.is_some()
        && let Some(rest) = text.strip_prefix(['.', ','])
    {
        *text = rest.trim_start_matches(|each: char| each.is_ascii_digit());
        let digits = rest.get(..rest.len() - text.len()).filter(|digits| !digits.is_empty())?;
        // Python drops further digits, too.
        microseconds = format!("{digits:0<6.6}").parse().ok()?;
    }
    let (minutes, seconds) = (minutes.unwrap_or(0), seconds.unwrap_or(0));
    (hours < 24 && minutes < 60 && seconds < 60).then_some([hours, minutes, seconds, microseconds])
}

/// Takes a separator and so many digits, or nothing.
fn take_number(text: &mut &str, separator: &str, digits: usize) -> Option<u32> {
    let (number, rest) = text.strip_prefix(separator)?.split_at_checked(digits)?;
    let number = number.parse().ok().filter(|_| !number.starts_with('+'))?;
    *text = rest;
    Some(number)
}

fn clock_text([hours, minutes, seconds, microseconds]: Clock) -> String {
    let fraction = if microseconds == 0 { String::new() } else { format!(".{microseconds:06}") };
    format!("{hours:02}:{minutes:02}:{seconds:02}{fraction}")
}
