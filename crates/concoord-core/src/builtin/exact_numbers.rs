//! The exact values of floats and decimals.

use std::cmp::Ordering;
use std::fmt;

use num_bigint::BigInt;

/// Returns the greatest int that is not greater than the float, which must be finite.
pub(crate) fn floor(float: f64) -> BigInt {
    let floor = float.floor();
    // The value of a float is its mantissa of 53 bits, of which the first is implicit, times two to
    // the power of its exponent.
    let bits = floor.abs().to_bits();
    let exponent = (bits >> 52) as i64 - 1075;
    let fraction = bits & ((1 << 52) - 1);
    let mantissa = BigInt::from(fraction | (1 << 52));
    let size = match exponent {
        // `floor` is an integer, so an absolute value below 1 is 0.
        ..=-53 => BigInt::ZERO,
        -52..=-1 => mantissa >> exponent.unsigned_abs(),
        _ => mantissa << exponent.unsigned_abs(),
    };
    if floor < 0.0 { -size } else { size }
}

/// A `Decimal` in canonical form: equal numbers are equal here.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Digits {
    /// -2 for -Infinity, -1 for negative numbers, 0, 1 for positive numbers, 2 for Infinity, 3 for
    /// NaN and invalid texts.
    sign: i8,
    /// The number is 0.`digits` times ten to the power of this.
    exponent: i64,
    /// The digits without leading and trailing zeros.
    digits: String,
}

impl Digits {
    pub(crate) fn of(text: &str) -> Self {
        let (sign, size) = match text.strip_prefix('-') {
            Some(size) => (-1, size),
            None => (1, text.strip_prefix('+').unwrap_or(text)),
        };
        if size.starts_with(['I', 'i']) {
            return Self { sign: 2 * sign, exponent: 0, digits: String::new() };
        }
        let (number, exponent) = size.split_once(['E', 'e']).unwrap_or((size, "0"));
        let (before, after) = number.split_once('.').unwrap_or((number, ""));
        let all = format!("{before}{after}");
        let exponent = match exponent.parse::<i64>() {
            Ok(exponent) if all.bytes().all(|byte| byte.is_ascii_digit()) => exponent,
            Ok(_) | Err(_) => return Self { sign: 3, exponent: 0, digits: text.into() },
        };
        let digits = all.trim_start_matches('0');
        if digits.is_empty() {
            return Self { sign: 0, exponent: 0, digits: String::new() };
        }
        // Move the point to the front of the first digit that is not zero.
        let zeros = all.len() - digits.len();
        let exponent = exponent.saturating_add(before.len() as i64).saturating_sub(zeros as i64);
        Self { sign, exponent, digits: digits.trim_end_matches('0').into() }
    }
}

impl fmt::Display for Digits {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.sign {
            3 => f.write_str(&self.digits),
            0 => f.write_str("0"),
            2 | -2 => write!(f, "{}Infinity", if self.sign < 0 { "-" } else { "" }),
            sign => {
                write!(f, "{}0.{}E{}", if sign < 0 { "-" } else { "" }, self.digits, self.exponent)
            }
        }
    }
}

impl PartialOrd for Digits {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Digits {
    fn cmp(&self, other: &Self) -> Ordering {
        if self.sign != other.sign {
            return self.sign.cmp(&other.sign);
        }
        let size = self.exponent.cmp(&other.exponent).then_with(|| self.digits.cmp(&other.digits));
        if self.sign < 0 { size.reverse() } else { size }
    }
}
