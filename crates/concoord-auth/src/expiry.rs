//! The end of a token's validity.

use std::fmt;
use std::str::FromStr;

use jiff::Timestamp;
use jiff::civil::{Date, DateTime};
use jiff::tz::TimeZone;

/// When a token expires.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Expiry {
    /// At the end of this day in UTC.
    EndOf(Date),
    /// At this time.
    At(Timestamp),
}

impl Expiry {
    /// Returns the first moment at which the token is invalid.
    #[must_use]
    pub fn end(self) -> Timestamp {
        match self {
            Self::EndOf(day) => day
                .tomorrow()
                .and_then(|next| TimeZone::UTC.to_timestamp(next.into()))
                .unwrap_or(Timestamp::MAX),
            Self::At(time) => time,
        }
    }

    /// Returns whether the token has expired.
    #[must_use]
    pub fn has_passed(self, now: Timestamp) -> bool {
        match self {
            Self::EndOf(day) => TimeZone::UTC.to_datetime(now).date() > day,
            Self::At(time) => now >= time,
        }
    }
}

impl fmt::Display for Expiry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::EndOf(day) => write!(f, "{day}"),
            Self::At(time) => write!(f, "{time}"),
        }
    }
}

impl FromStr for Expiry {
    type Err = jiff::Error;

    /// Parses a date, with or without a time. A time without an offset is in UTC.
    fn from_str(text: &str) -> Result<Self, jiff::Error> {
        // A `Date` would silently drop the time, and a `DateTime` the offset.
        if !text.contains(['T', 't', ' ']) {
            return text.parse().map(Self::EndOf);
        }
        match text.parse() {
            Ok(time) => Ok(Self::At(time)),
            Err(_) => TimeZone::UTC.to_timestamp(text.parse::<DateTime>()?).map(Self::At),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn expiry_passes_at_its_time_or_after_its_day() {
        for (text, last_valid, first_invalid) in [
            ("2099-06-01", "2099-06-01T23:59:59Z", "2099-06-02T00:00:00Z"),
            ("2099-06-01 08:00", "2099-06-01T07:59:59Z", "2099-06-01T08:00:00Z"),
            ("2099-06-01T08:00:00+02:00", "2099-06-01T05:59:59Z", "2099-06-01T06:00:00Z"),
        ] {
            let expiry: Expiry = text.parse().unwrap();
            assert!(!expiry.has_passed(last_valid.parse().unwrap()), "{text}");
            assert!(expiry.has_passed(first_invalid.parse().unwrap()), "{text}");
            assert_eq!(expiry.to_string().parse::<Expiry>().unwrap(), expiry);
        }
    }
}
