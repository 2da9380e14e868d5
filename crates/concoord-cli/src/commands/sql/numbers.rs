//! Finds the SQL type that holds all numbers of a column, and writes each number for that type.

use std::fmt::{self, Display};

use concoord::Value;
use concoord_json::to_complete_json;

/// Maximum digits of DuckDB's `DECIMAL`.
const DIGITS_MAX: u64 = 38;

/// A stored number.
#[derive(Clone, Copy)]
pub(super) enum Number<'a> {
    /// An integer that fits into a `HUGEINT`.
    Int(i128),
    /// Any larger integer, with its bits.
    Huge(&'a Value, u64),
    Float(f64),
    /// A decimal as Python prints it.
    Decimal(&'a str),
}

/// What the numbers of a column need so far.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Numbers {
    has_floats: bool,
    has_decimals: bool,
    /// The most bits of an integer, without its sign.
    bits: u64,
    /// The most digits before the point of an integer or a decimal.
    whole_digits: u64,
    /// The most digits after the point of a decimal.
    scale: u64,
}

/// The SQL type of a column of numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum NumberType {
    BigInt,
    HugeInt,
    Double,
    /// A decimal with this many digits after the point.
    Decimal(u64),
    /// No numeric type of DuckDB can hold all numbers.
    Text,
}

impl Numbers {
    /// Adds a number. Returns false if the column now mixes decimals and floats, which have no common
    /// type.
    pub(super) fn add(&mut self, number: Number<'_>) -> bool {
        match number {
            Number::Int(int) => {
                let magnitude = if int < 0 { !int } else { int };
                self.bits = self.bits.max((i128::BITS - magnitude.leading_zeros()).into());
                let digits = int.unsigned_abs().checked_ilog10().map_or(0, |log| log + 1);
                self.whole_digits = self.whole_digits.max(digits.into());
            }
            Number::Huge(_, bits) => {
                self.bits = self.bits.max(bits);
                self.whole_digits = u64::MAX;
            }
            Number::Float(_) => self.has_floats = true,
            Number::Decimal(text) => {
                self.has_decimals = true;
                let decimal = Decimal::parse(text);
                let whole_digits = decimal.as_ref().map_or(u64::MAX, Decimal::whole_digits);
                self.whole_digits = self.whole_digits.max(whole_digits);
                self.scale = self.scale.max(decimal.as_ref().map_or(0, Decimal::scale));
            }
        }
        !(self.has_floats && self.has_decimals)
    }

    pub(super) const fn sql_type(&self) -> NumberType {
        let fits_decimal = self.whole_digits.saturating_add(self.scale) <= DIGITS_MAX;
        match self.bits {
            _ if self.has_decimals && fits_decimal => NumberType::Decimal(self.scale),
            _ if self.has_decimals => NumberType::Text,
            ..1024 if self.has_floats => NumberType::Double,
            ..64 => NumberType::BigInt,
            64..128 => NumberType::HugeInt,
            _ => NumberType::Text,
        }
    }
}

impl Display for NumberType {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::BigInt => f.write_str("BIGINT"),
            Self::HugeInt => f.write_str("HUGEINT"),
            Self::Double => f.write_str("DOUBLE"),
            // With fewer digits, a product could overflow.
            Self::Decimal(scale) => write!(f, "DECIMAL({DIGITS_MAX},{scale})"),
            Self::Text => f.write_str("VARCHAR"),
        }
    }
}

impl Number<'_> {
    /// Returns the text that DuckDB converts to the number in a column of this type.
    pub(super) fn text(self, column: NumberType) -> String {
        match self {
            Self::Int(int) => int.to_string(),
            // The export writes very long integers as quoted hexadecimal digits.
            Self::Huge(int, _) => to_complete_json(int.clone()).trim_matches('"').into(),
            Self::Float(float) => format!("{float:?}"),
            Self::Decimal(text) if column == NumberType::Text || !text.contains(['E', 'e']) => {
                text.into()
            }
            Self::Decimal(text) => Decimal::parse(text).map_or_else(String::new, |it| it.plain()),
        }
    }
}

/// A finite decimal: `digits` times ten to the power of `exponent`.
struct Decimal {
    is_negative: bool,
    /// Without leading zeros, so zero has none.
    digits: String,
    exponent: i64,
}

impl Decimal {
    /// Returns `None` for NaN and infinity.
    fn parse(text: &str) -> Option<Self> {
        let unsigned = text.strip_prefix(['-', '+']).unwrap_or(text);
        let (mantissa, exponent) = unsigned.split_once(['E', 'e']).unwrap_or((unsigned, "0"));
        let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
        let digits = [whole, fraction].concat();
        if digits.is_empty() || !digits.bytes().all(|it| it.is_ascii_digit()) {
            return None;
        }
        Some(Self {
            is_negative: text.starts_with('-'),
            digits: digits.trim_start_matches('0').into(),
            exponent: exponent.parse::<i64>().ok()?.checked_sub_unsigned(fraction.len() as u64)?,
        })
    }

    fn whole_digits(&self) -> u64 {
        if self.digits.is_empty() {
            return 0;
        }
        (self.digits.len() as u64).saturating_add_signed(self.exponent)
    }

    fn scale(&self) -> u64 {
        self.exponent.min(0).unsigned_abs()
    }

    /// Returns the decimal without an exponent. It must fit into a `DECIMAL`.
    fn plain(&self) -> String {
        let sign = if self.is_negative { "-" } else { "" };
        let scale = self.scale() as usize;
        if self.digits.is_empty() {
            return "0".into();
        }
        if scale == 0 {
            return format!("{sign}{}{}", self.digits, "0".repeat(self.exponent as usize));
        }
        let padded = format!("{:0>width$}", self.digits, width = scale + 1);
        let (whole, fraction) = padded.split_at(padded.len() - scale);
        format!("{sign}{whole}.{fraction}")
    }
}
