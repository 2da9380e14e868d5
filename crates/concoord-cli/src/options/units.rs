//! Warns if the user has probably forgotten or mistaken the unit of an option's value. For example,
//! `90` means 90 seconds, although the user may have meant days.

use std::time::Duration;

use super::parse::{seconds, wait};
use crate::output::note;

/// A size below this limit causes a warning, because the user has probably forgotten its unit.
const TINY_BYTES: u64 = 64 << 10;

/// A retention time without a unit is read as seconds. If it is below this limit (one day), the
/// user has probably meant days, and gets a warning.
const PLAIN_SECONDS_MIN: u64 = 86_400;

/// The value of an option that says how long data is kept before it is deleted.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Retention {
    pub(crate) time: Duration,
    /// Whether the user may have meant a much longer time. For example, `90` is 90 seconds and not
    /// days, and `3m` is three minutes and not months.
    pub(crate) is_doubtful: bool,
}

impl Retention {
    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        seconds(text).map(|time| Self::new(time, text))
    }

    /// Parses a retention time like [`Self::parse`], but also accepts 0.
    pub(crate) fn parse_or_zero(text: &str) -> Result<Self, &'static str> {
        wait(text).map(|time| Self::new(time, text))
    }

    fn new(time: Duration, text: &str) -> Self {
        let is_number = |text: &str| text.trim().parse::<f64>().is_ok();
        let text = text.trim();
        let may_be_days = is_number(text) && time.as_secs() < PLAIN_SECONDS_MIN;
        let may_be_months = text.strip_suffix('m').is_some_and(is_number);
        Self { time, is_doubtful: !time.is_zero() && (may_be_days || may_be_months) }
    }

    /// Returns the retention time. First prints a warning about `option` if its unit is probably a
    /// mistake.
    pub(crate) fn checked(self, option: &str) -> Duration {
        if self.is_doubtful {
            let seconds = self.time.as_secs_f64();
            note(format!(
                "WARNING: {option} is {seconds} seconds, so older data is deleted. Write days as in \
                 90d, or confirm it with {seconds}s."
            ));
        }
        self.time
    }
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
        let is_doubtful = |text| Retention::parse_or_zero(text).unwrap().is_doubtful;
        assert!(["90", "3650", "3m", " 12m\r"].into_iter().all(is_doubtful));
        assert!(!["0", "90s", "90d", "1h30m", "500ms", "604800"].into_iter().any(is_doubtful));
    }
}
