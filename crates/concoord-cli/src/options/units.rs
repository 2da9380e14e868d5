//! Catches a unit that the user has probably forgotten or mistaken. For example, `90` means 90
//! seconds, although the user may have meant days.

use std::time::Duration;

use super::parse::{seconds, wait};
use crate::output::note;

/// A size below this limit causes a warning, because the user has probably forgotten its unit.
const TINY_BYTES: u64 = 64 << 10;

/// A retention time without a unit is refused below this limit, since the user may mean days.
const PLAIN_SECONDS_MIN: u64 = 86_400;

/// Parses how long data is kept before it is deleted.
pub(crate) fn retention(text: &str) -> Result<Duration, String> {
    refuse_doubtful(seconds(text)?, text)
}

/// Parses a retention time like [`retention`], but also accepts 0.
pub(crate) fn retention_or_zero(text: &str) -> Result<Duration, String> {
    refuse_doubtful(wait(text)?, text)
}

/// Refuses a text by which the user may mean a much longer time: `90` for days, or `3m` for months.
fn refuse_doubtful(time: Duration, text: &str) -> Result<Duration, String> {
    let is_number = |text: &str| text.trim().parse::<f64>().is_ok();
    let may_be_days = is_number(text) && time.as_secs() < PLAIN_SECONDS_MIN;
    let may_be_months = text.trim().strip_suffix('m').is_some_and(is_number);
    if time.is_zero() || !(may_be_days || may_be_months) {
        return Ok(time);
    }
    let seconds = time.as_secs_f64();
    Err(format!(
        "that would delete the data after {seconds} seconds. Write days as in 90d, or confirm it \
         with {seconds}s"
    ))
}

/// Prints a warning if the size given for `option` is so small that its unit is probably missing.
/// `effect` tells the user what such a small size causes.
pub(crate) fn warn_if_tiny(option: &str, size: Option<u64>, effect: &str) {
    if let Some(bytes @ 1..TINY_BYTES) = size {
        note(format!("WARNING: {option} is {bytes} bytes, so {effect}. Did you mean {bytes}MiB?"));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_looks_like_days_or_months_is_doubtful() {
        let is_doubtful = |text| retention_or_zero(text).is_err();
        assert!(["90", "3650", "3m", " 12m\r"].into_iter().all(is_doubtful));
        assert!(!["0", "90s", "90d", "1h30m", "500ms", "604800"].into_iter().any(is_doubtful));
    }
}
