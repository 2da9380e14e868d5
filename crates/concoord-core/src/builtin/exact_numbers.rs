//! The exact values of floats and decimals.

use std::cmp::Ordering;
use std::fmt;

use num_bigint::BigInt;
use num_traits::FromPrimitive;

/// Returns the greatest int that is not greater than the float, which must be finite.
pub(crate) fn floor(float: f64) -> BigInt {
    BigInt::from_f64(float.floor()).expect("the float is finite")
}

/// A whole `Decimal` with more digits than this equals no other type. The largest float has 309, and a
/// short text such as `1E+999999` must not become a huge int.
const INT_DIGITS_MAX: i64 = 400;

/// No float has more significant digits than this.
const FLOAT_DIGITS_MAX: usize = 767;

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

    /// Returns the int that equals this number, if there is one.
    pub(crate) fn as_int(&self) -> Option<BigInt> {
        let is_whole = (self.digits.len() as i64..=INT_DIGITS_MAX).contains(&self.exponent);
        if self.sign.abs() > 1 || !is_whole {
            return None;
        }
        let size: BigInt = format!("0{:0<1$}", self.digits, self.exponent as usize).parse().ok()?;
        Some(size * self.sign)
    }

    /// Returns the float that equals this number, if the number is infinite or has a fraction.
    pub(crate) fn as_float(&self) -> Option<f64> {
        if self.sign.abs() == 2 {
            return Some(f64::INFINITY.copysign(self.sign.into()));
        }
        // The fraction of a float is a sum of powers of two, so its last digit is 5.
        if !self.digits.ends_with('5') || self.digits.len() > FLOAT_DIGITS_MAX {
            return None;
        }
        let float: f64 = self.to_string().parse().ok()?;
        (Self::of(&format!("{float:.FLOAT_DIGITS_MAX$e}")) == *self).then_some(float)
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn floor_is_exact_for_each_exponent() {
        for float in [0.0, -0.0, 5e-324, -5e-324, 0.9, -0.9, 1.5, -1.5, -4503599627370495.5] {
            assert_eq!(floor(float), BigInt::from(float.floor() as i64), "{float}");
        }
        for exponent in 0..2047 {
            for fraction in [0, 1, 0x5_5555_5555_5555, (1 << 52) - 1] {
                let size = f64::from_bits(exponent << 52 | fraction);
                for float in [size, -size] {
                    // Formatting with a precision gives all digits.
                    let digits = format!("{:.0}", float.floor());
                    assert_eq!(Ok(floor(float)), digits.parse(), "{float:e}");
                }
            }
        }
    }
}
