//! Finds the SQL type that holds all numbers of a column, and writes each number for that type.

use std::fmt::{self, Display};

pub(super) const FLOAT: &str = "float";
pub(super) const DECIMAL: &str = "Decimal";
pub(super) const LONG_INT: &str = "int above 2**53";
pub(super) const LONG_DECIMAL: &str = "Decimal with many digits";

/// Maximum digits of DuckDB's `DECIMAL`.
const DIGITS_MAX: u64 = 38;

/// A `DECIMAL` with fewer digits has 64 bits, in which a product could overflow.
const DIGITS_MIN: u64 = 19;

/// A double holds each integer up to this one.
const DOUBLE_INT_MAX: u128 = 1 << f64::MANTISSA_DIGITS;

/// A stored number that some column can hold.
#[derive(Clone, Copy)]
pub(super) enum Number<'a> {
    Bool(bool),
    Int(i128),
    /// Any float but NaN.
    Float(f64),
    /// A finite decimal as Python prints it.
    Decimal(&'a str),
}

/// What the numbers of a column need so far.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Numbers {
    has_bools: bool,
    /// The least and the greatest integer.
    ints: Option<(i128, i128)>,
    floats: Option<Floats>,
    has_decimals: bool,
    digits: Digits,
}

/// Whether floats equal the decimals that Python prints for them, as 3.5 does and 0.1 does not.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Floats {
    Exact,
    Rounded,
}

/// The most digits before and after the point.
#[derive(Clone, Copy, Debug, Default)]
struct Digits {
    whole: u64,
    scale: u64,
}

/// The SQL type of a column of numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum NumberType {
    Boolean,
    BigInt,
    HugeInt,
    Double,
    /// A decimal with this many digits in all, and this many after the point.
    Decimal(u64, u64),
}

impl Numbers {
    pub(super) fn add(&mut self, number: Number<'_>) {
        let mut one = Self::default();
        // Finding the digits of a float takes long.
        if self.digits.fit_decimal() {
            one.digits = number.digits();
        }
        match number {
            Number::Bool(_) => one.has_bools = true,
            Number::Int(int) => one.ints = Some((int, int)),
            Number::Float(float) => {
                // Each binary digit after the point needs one decimal digit.
                let scaled = float * 2_f64.powi(one.digits.scale.min(DIGITS_MAX) as i32);
                let is_exact = scaled.fract() == 0.0;
                one.floats = Some(if is_exact { Floats::Exact } else { Floats::Rounded });
            }
            Number::Decimal(_) => one.has_decimals = true,
        }
        self.merge(&one);
    }

    pub(super) fn merge(&mut self, other: &Self) {
        let ints = self.ints.into_iter().chain(other.ints);
        self.ints = ints.reduce(|ours, theirs| (ours.0.min(theirs.0), ours.1.max(theirs.1)));
        self.has_bools |= other.has_bools;
        self.floats = self.floats.max(other.floats);
        self.has_decimals |= other.has_decimals;
        self.digits.whole = self.digits.whole.max(other.digits.whole);
        self.digits.scale = self.digits.scale.max(other.digits.scale);
    }

    /// Returns `None` if no type orders and compares all numbers as Python does.
    pub(super) fn sql_type(&self) -> Option<NumberType> {
        // With more digits than needed, DuckDB would round when it combines two such types.
        let Digits { whole, scale } = self.digits;
        let width = whole.saturating_add(scale).max(DIGITS_MIN);
        let decimal = self.digits.fit_decimal().then_some(NumberType::Decimal(width, scale));
        let (least, greatest) = self.ints.unwrap_or_default();
        if self.has_decimals {
            // In Python, 0.1 differs from Decimal("0.1").
            if self.floats == Some(Floats::Rounded) { None } else { decimal }
        } else if self.floats.is_some() {
            // The digits that Python prints keep the order of floats, also among integers.
            let fits_double = least.unsigned_abs().max(greatest.unsigned_abs()) <= DOUBLE_INT_MAX;
            if fits_double { Some(NumberType::Double) } else { decimal }
        } else if self.ints.is_none() {
            Some(NumberType::Boolean)
        } else if i64::try_from(least).is_ok() && i64::try_from(greatest).is_ok() {
            Some(NumberType::BigInt)
        } else {
            Some(NumberType::HugeInt)
        }
    }

    /// Returns whether the final type reads the texts that were written for the earlier types.
    pub(super) fn were_written_alike(&self) -> bool {
        match self.sql_type() {
            Some(NumberType::Boolean) => true,
            Some(NumberType::Decimal(..)) => !self.has_bools && self.floats.is_none(),
            Some(NumberType::BigInt | NumberType::HugeInt | NumberType::Double) => !self.has_bools,
            None => false,
        }
    }
}

impl Digits {
    const fn fit_decimal(self) -> bool {
        self.whole.saturating_add(self.scale) <= DIGITS_MAX
    }
}

impl Display for NumberType {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Boolean => f.write_str("BOOLEAN"),
            Self::BigInt => f.write_str("BIGINT"),
            Self::HugeInt => f.write_str("HUGEINT"),
            Self::Double => f.write_str("DOUBLE"),
            Self::Decimal(width, scale) => write!(f, "DECIMAL({width},{scale})"),
        }
    }
}

impl Number<'_> {
    /// Returns the text that DuckDB converts to the number in a column of this type.
    pub(super) fn text(self, column: NumberType) -> String {
        match (self, column) {
            (Self::Bool(truth), NumberType::Boolean) => truth.to_string(),
            (Self::Bool(truth), _) => u8::from(truth).to_string(),
            (Self::Int(int), _) => int.to_string(),
            (Self::Float(float), NumberType::Decimal(..)) => plain_float(float),
            (Self::Float(float), _) => format!("{float:?}"),
            (Self::Decimal(text), _) if !text.contains(['E', 'e']) => text.into(),
            (Self::Decimal(text), _) => {
                Decimal::parse(text).map_or_else(String::new, |it| it.plain())
            }
        }
    }

    /// Returns the name of the number's kind, for messages.
    pub(super) fn kind(self) -> &'static str {
        match self {
            Self::Bool(_) => "bool",
            Self::Int(int) if int.unsigned_abs() > DOUBLE_INT_MAX => LONG_INT,
            Self::Int(_) => "int",
            Self::Float(_) => FLOAT,
            Self::Decimal(text) if text.len() as u64 <= DIGITS_MAX / 2 && !text.contains('E') => {
                DECIMAL
            }
            Self::Decimal(_) => {
                let Digits { whole, scale } = self.digits();
                if whole.max(scale) > DIGITS_MAX / 2 { LONG_DECIMAL } else { DECIMAL }
            }
        }
    }

    fn digits(self) -> Digits {
        let of_text = |text: &str| match Decimal::parse(text) {
            Some(decimal) => Digits { whole: decimal.whole_digits(), scale: decimal.scale() },
            None => Digits { whole: u64::MAX, scale: 0 },
        };
        match self {
            Self::Bool(truth) => Digits { whole: truth.into(), scale: 0 },
            Self::Int(int) => {
                let whole = int.unsigned_abs().checked_ilog10().map_or(0, |log| log + 1);
                Digits { whole: whole.into(), scale: 0 }
            }
            Self::Float(float) => of_text(&plain_float(float)),
            Self::Decimal(text) => of_text(text),
        }
    }
}

/// Returns all digits of a whole float, and the digits that Python prints for any other float.
fn plain_float(float: f64) -> String {
    if float.fract() == 0.0 { format!("{float:.0}") } else { float.to_string() }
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
