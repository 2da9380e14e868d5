//! The order of values, as Python's `<` defines it.

use std::cmp::Ordering;
use std::collections::BTreeSet;
use std::ops::Range;

use bytes::Bytes;
use concoord_protocol::value::{Exception, Value, zones};
use num_bigint::BigInt;
use serde::{Deserialize, Serialize};

use super::exact_numbers::{Digits, floor};
use super::stored_value::StoredValue;

/// A value in the order of Python's `<`, extended to a total order: NaN follows all other numbers,
/// and values that Python can't compare have some order. [`check_comparable_with_all`] detects
/// these.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(from = "StoredValue", into = "StoredValue")]
pub(crate) struct SortKey {
    value: Value,
    /// What is compared in its place, if that differs: see [`SortKey::normalized`].
    normal: Option<Box<Value>>,
}

impl SortKey {
    /// Creates a sort key from a value.
    ///
    /// # Errors
    /// The `ValueError` of [`StoredValue::of`].
    pub(crate) fn of(value: &Value) -> Result<Self, Exception> {
        StoredValue::of(value).map(|_| Self { value: value.clone(), normal: None })
    }

    /// Returns a key for the same value, whose order ignores how its dates, times and decimals are spelled.
    pub(crate) fn normalized(self) -> Self {
        Self { normal: normal(&self.value).map(Box::new), ..self }
    }

    fn compared(&self) -> &Value {
        self.normal.as_deref().unwrap_or(&self.value)
    }

    pub(crate) const fn value(&self) -> &Value {
        &self.value
    }

    pub(crate) fn into_value(self) -> Value {
        self.value
    }

    /// Checks that Python can compare the two values.
    ///
    /// # Errors
    /// Python's `TypeError`, with the same message.
    fn check_comparable(&self, other: &Self) -> Result<(), Exception> {
        comparable(self.compared(), other.compared())
    }
}

/// Checks that Python can compare a new entry with all existing ones, which are comparable with
/// each other. In this order, comparable values are adjacent. So it suffices to check the two
/// neighbours.
///
/// # Errors
/// Python's `TypeError`, with the same message.
pub(crate) fn check_comparable_with_all(
    entries: &BTreeSet<(SortKey, u64)>,
    entry: &(SortKey, u64),
) -> Result<(), Exception> {
    let neighbours = [entries.range(..entry).next_back(), entries.range(entry..).next()];
    neighbours
        .into_iter()
        .flatten()
        .try_for_each(|(neighbour, _)| entry.0.check_comparable(neighbour))
}

impl From<StoredValue> for SortKey {
    fn from(stored: StoredValue) -> Self {
        Self { value: stored.value(), normal: None }
    }
}

impl From<SortKey> for StoredValue {
    fn from(key: SortKey) -> Self {
        Self::of(&key.value).expect("`SortKey::of` has encoded the value before")
    }
}

impl From<&SortKey> for Bytes {
    fn from(key: &SortKey) -> Self {
        StoredValue::of(&key.value).expect("`SortKey::of` has encoded the value before").into()
    }
}

impl PartialEq for SortKey {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other) == Ordering::Equal
    }
}

impl Eq for SortKey {}

impl PartialOrd for SortKey {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for SortKey {
    fn cmp(&self, other: &Self) -> Ordering {
        compare(self.compared(), other.compared())
    }
}

/// Returns a value as Python would spell it, without the names of zones; `None` if it is spelled so.
fn normal(value: &Value) -> Option<Value> {
    let all = |parts: &[Value]| {
        let changed = Vec::from_iter(parts.iter().map(normal));
        let has_changed = changed.iter().any(Option::is_some);
        let parts =
            std::iter::zip(changed, parts).map(|(new, old)| new.unwrap_or_else(|| old.clone()));
        has_changed.then(|| Vec::from_iter(parts))
    };
    if let Value::Tuple(items) = value {
        all(items).map(Value::Tuple)
    } else if let Value::List(items) = value {
        all(items).map(Value::List)
    } else if let Value::Instance(instance) = value {
        let values = all(&Vec::from_iter(instance.values().cloned()))?;
        let mut instance = instance.clone();
        std::iter::zip(&mut instance.fields, values).for_each(|(field, value)| field.1 = value);
        Some(Value::Instance(instance))
    } else if let Value::DateTime(text) = value {
        Value::DateTime(zones::without_name(text).into()).normal_spelling().filter(|it| it != value)
    } else {
        value.normal_spelling().filter(|it| it != value)
    }
}

/// Groups of types whose values Python can compare with each other.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Family {
    Number,
    Str,
    Bytes,
    Tuple,
    List,
    Date,
    DateTime,
    AwareDateTime,
    Time,
    TimeDelta,
    Decimal,
    Uuid,
    /// Instances of dataclasses with `order=True`. Instances of the same class are compared by their
    /// fields.
    Instance,
    /// Values that Python can't compare, or for which `<` is no total order, such as sets.
    Unordered,
}

fn family(value: &Value) -> Family {
    match value {
        Value::Bool(_) | Value::Int(_) | Value::BigInt(_) | Value::Float(_) => Family::Number,
        Value::Str(_) => Family::Str,
        Value::Bytes(_) => Family::Bytes,
        Value::Tuple(_) => Family::Tuple,
        Value::List(_) => Family::List,
        Value::Date(_) => Family::Date,
        Value::DateTime(text) if instant(text).is_some() => Family::AwareDateTime,
        Value::DateTime(_) => Family::DateTime,
        Value::Time(_) => Family::Time,
        Value::TimeDelta { .. } => Family::TimeDelta,
        Value::Decimal(_) => Family::Decimal,
        Value::Uuid(_) => Family::Uuid,
        Value::None
        | Value::Map(_)
        | Value::Set(_)
        | Value::FrozenSet(_)
        | Value::Complex(..)
        | Value::Exception(_) => Family::Unordered,
        Value::Instance(instance) => match instance.plain() {
            Some(plain) => family(&plain),
            None if instance.ordered => Family::Instance,
            None => Family::Unordered,
        },
    }
}

fn compare(one: &Value, other: &Value) -> Ordering {
    if let Some((one, other)) = plain(one, other) {
        return compare(&one, &other);
    }
    match (one, other) {
        (Value::Int(one), Value::Int(other)) => one.cmp(other),
        (Value::Str(one), Value::Str(other))
        | (Value::Date(one), Value::Date(other))
        | (Value::Time(one), Value::Time(other)) => one.cmp(other),
        (Value::DateTime(one), Value::DateTime(other)) => match (instant(one), instant(other)) {
            // Without an offset the texts have the order of the times.
            (None, None) => one.cmp(other),
            (one, other) => one.cmp(&other),
        },
        (Value::Bytes(one), Value::Bytes(other)) => one.cmp(other),
        (Value::Tuple(one), Value::Tuple(other)) | (Value::List(one), Value::List(other)) => {
            let mut orders = std::iter::zip(one, other).map(|(one, other)| compare(one, other));
            let first = orders.find(|order| order.is_ne());
            first.unwrap_or_else(|| one.len().cmp(&other.len()))
        }
        (Value::Uuid(one), Value::Uuid(other)) => one.cmp(other),
        (Value::Instance(one), Value::Instance(other)) if one.ordered && other.ordered => {
            let classes = (&one.module, &one.name).cmp(&(&other.module, &other.name));
            classes.then_with(|| compare(&one.to_tuple(), &other.to_tuple()))
        }
        (Value::Decimal(one), Value::Decimal(other)) => Digits::of(one).cmp(&Digits::of(other)),
        (
            Value::TimeDelta { days, seconds, microseconds },
            Value::TimeDelta { days: days2, seconds: seconds2, microseconds: microseconds2 },
        ) => (days, seconds, microseconds).cmp(&(days2, seconds2, microseconds2)),
        _ => match (family(one), family(other)) {
            (Family::Number, Family::Number) => numbers(one, other),
            // Python has no order here, but all replicas need the same one.
            (Family::Unordered, Family::Unordered) => {
                one.encode().unwrap_or_default().cmp(&other.encode().unwrap_or_default())
            }
            (one, other) => one.cmp(&other),
        },
    }
}

/// Replaces instances that equal a value of a built-in type by that value. Returns `None` if there
/// is nothing to replace.
fn plain(one: &Value, other: &Value) -> Option<(Value, Value)> {
    match (plain_value(one), plain_value(other)) {
        (None, None) => None,
        (own, others) => {
            Some((own.unwrap_or_else(|| one.clone()), others.unwrap_or_else(|| other.clone())))
        }
    }
}

fn plain_value(value: &Value) -> Option<Value> {
    if let Value::Instance(instance) = value { instance.plain() } else { None }
}

/// Checks that Python's `<` accepts these values.
fn comparable(one: &Value, other: &Value) -> Result<(), Exception> {
    if let Some((one, other)) = plain(one, other) {
        return comparable(&one, &other);
    }
    if let (Value::Instance(one), Value::Instance(other)) = (one, other)
        && (one.ordered && other.ordered)
        && (&one.module, &one.name) == (&other.module, &other.name)
    {
        return comparable(&one.to_tuple(), &other.to_tuple());
    }
    match (family(one), family(other)) {
        (Family::DateTime, Family::AwareDateTime) | (Family::AwareDateTime, Family::DateTime) => {
            let words = "can't compare offset-naive and offset-aware datetimes";
            Err(Exception::builtin("TypeError", words))
        }
        // Python compares only the first items that differ.
        (Family::Tuple, Family::Tuple) | (Family::List, Family::List) => {
            let differing = std::iter::zip(items(one), items(other))
                .find(|(one, other)| compare(one, other).is_ne());
            differing.map_or(Ok(()), |(one, other)| comparable(one, other))
        }
        (one, other) if one == other && !matches!(one, Family::Instance | Family::Unordered) => {
            Ok(())
        }
        _ => {
            let words = format!(
                "'<' not supported between instances of '{}' and '{}'",
                one.kind(),
                other.kind()
            );
            Err(Exception::builtin("TypeError", words))
        }
    }
}

fn items(value: &Value) -> &[Value] {
    if let Value::Tuple(items) | Value::List(items) = value { items } else { &[] }
}

/// Compares numbers by their exact values.
fn numbers(one: &Value, other: &Value) -> Ordering {
    match (one, other) {
        // NaN comes last.
        (Value::Float(one), Value::Float(other)) => {
            one.partial_cmp(other).unwrap_or_else(|| one.is_nan().cmp(&other.is_nan()))
        }
        (one, Value::Float(other)) => int_and_float(&int(one), *other),
        (Value::Float(one), other) => int_and_float(&int(other), *one).reverse(),
        (one, other) => int(one).cmp(&int(other)),
    }
}

fn int(value: &Value) -> BigInt {
    if let Value::BigInt(int) = value {
        return int.clone();
    }
    if let Value::Int(int) = value { (*int).into() } else { (*value == Value::Bool(true)).into() }
}

fn int_and_float(int: &BigInt, float: f64) -> Ordering {
    if float.is_nan() || float == f64::INFINITY {
        Ordering::Less
    } else if float == f64::NEG_INFINITY {
        Ordering::Greater
    } else {
        // An int that equals the floor of the float is less than the float if that has a fraction.
        let is_whole = float.fract() == 0.0;
        int.cmp(&floor(float)).then(if is_whole { Ordering::Equal } else { Ordering::Less })
    }
}

/// Converts an aware datetime to microseconds since the year 0. Returns `None` for one without an
/// offset.
pub(super) fn instant(text: &str) -> Option<i64> {
    let mut year = part(text, 0..4)?;
    let mut month = part(text, 5..7)?;
    let day = part(text, 8..10)?;
    let seconds = part(text, 11..13)? * 3600 + part(text, 14..16)? * 60 + part(text, 17..19)?;
    let rest = text.get(19..)?;
    let sign = rest.find(['Z', '+', '-'])?;
    let (fraction, offset) = rest.split_at(sign);
    let digits = format!("{:0<6}", fraction.trim_start_matches('.'));
    let micros: i64 = digits.get(..6)?.parse::<u32>().ok()?.into();
    // Count days with years that start in March, so that a leap day is the last day of its year.
    month -= 3;
    if month < 0 {
        year -= 1;
        month += 12;
    }
    let leaps = year.div_euclid(4) - year.div_euclid(100) + year.div_euclid(400);
    let days = year * 365 + leaps + (month * 153 + 2) / 5 + day;
    let mut utc_offset = offset_part(offset, 1..3)? * 3600
        + offset_part(offset, 4..6)? * 60
        + offset_part(offset, 7..9)?;
    if offset.starts_with('-') {
        utc_offset = -utc_offset;
    }
    Some((days * 86_400 + seconds - utc_offset) * 1_000_000 + micros)
}

fn part(text: &str, range: Range<usize>) -> Option<i64> {
    text.get(range)?.parse::<u16>().ok().map(i64::from)
}

/// Returns the hours, minutes or seconds of an offset, which may end before them.
fn offset_part(offset: &str, range: Range<usize>) -> Option<i64> {
    if offset.get(range.clone()).is_none() {
        return Some(0);
    }
    part(offset, range)
}

#[cfg(test)]
mod tests;
