//! The *common id* of a key, which all keys share that are equal in Python.
//!
//! The id under which an entry is stored keeps `Decimal(1)` apart from `1`, and 12:00 UTC from
//! 13:00+01:00. That id is a stored format, and a table of a cluster version before 6 may have both
//! keys. So the common id is never stored: a lookup uses it only if the exact key is missing.

use bytes::Bytes;
use concoord_protocol::value::{Value, spelling, zones};

use super::exact_numbers::Digits;
use super::order::instant;
use super::stored_value::StoredValue;

/// The date on which times with an offset are compared. Any date would do.
const SOME_DATE: &str = "2000-01-01T";

/// The length of a date and a time in normal form, up to the last digit of the microseconds.
const MICROSECONDS_END: usize = "2000-01-01T00:00:00.000000".len();

/// Returns the common id of the key with this id; `None` if the two are the same.
pub(super) fn common_id(id: &StoredValue) -> Option<StoredValue> {
    if !id.may_vary() {
        return None;
    }
    let mut value = id.value();
    unify(&mut value);
    let unified = StoredValue::of(&value).ok()?;
    let common = StoredValue::try_from(Bytes::from(spelling::normal(unified.bytes()))).ok()?;
    (common != *id).then_some(common)
}

/// Replaces each part of a key by a value that stands for all equal ones.
fn unify(value: &mut Value) {
    if let Value::Tuple(items) | Value::FrozenSet(items) = value {
        items.iter_mut().for_each(unify);
    } else if let Value::Instance(instance) = value {
        instance.fields.iter_mut().for_each(|(_, field)| unify(field));
    } else if let Some(unified) = unified(value) {
        *value = unified;
    }
}

fn unified(value: &Value) -> Option<Value> {
    if let Value::DateTime(text) = value {
        return moment(zones::without_name(text), Value::DateTime);
    }
    let normal = value.normal_spelling()?;
    if let Value::Decimal(text) = normal {
        let digits = Digits::of(&text);
        let other_type =
            digits.as_int().map(Value::from).or_else(|| digits.as_float().map(Value::Float));
        Some(other_type.unwrap_or_else(|| Value::Decimal(digits.to_string())))
    } else if let Value::Time(text) = normal {
        moment(&format!("{SOME_DATE}{text}"), Value::Time)
    } else {
        None
    }
}

/// Returns a value of this `kind` for the moment of a date and a time; `None` if they have no offset.
/// Its text is no valid date or time, so no key of a Python client has it.
fn moment(text: &str, kind: fn(String) -> Value) -> Option<Value> {
    let Value::DateTime(normal) = Value::DateTime(text.into()).normal_spelling()? else {
        return None;
    };
    // Other clients tell keys apart by the digits beyond microseconds.
    let has_fraction = normal.get(..MICROSECONDS_END).is_some_and(|it| it.get(19..20) == Some("."));
    let rest = normal.get(MICROSECONDS_END..).filter(|_| has_fraction).unwrap_or_default();
    let further = String::from_iter(rest.chars().take_while(char::is_ascii_digit));
    Some(kind(format!("@{}.{further}", instant(&normal)?)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::builtin::stored_value::Key;

    fn common(value: &Value) -> StoredValue {
        let id = Key::of(value).unwrap().id;
        common_id(&id).unwrap_or(id)
    }

    #[test]
    fn keys_share_common_id_exactly_if_they_are_equal() {
        let decimal = |text: &str| Value::Decimal(text.into());
        let date_time = |text: &str| Value::DateTime(text.into());
        let time = |text: &str| Value::Time(text.into());
        let set = |items: [Value; 2]| Value::FrozenSet(items.into());
        let groups = [
            vec![Value::Int(0), decimal("-0.00"), Value::Float(0.0)],
            vec![Value::Int(-1200), decimal("-1.2E+3"), decimal("-1_200.0")],
            vec![Value::Float(2f64.powi(80)), decimal("1208925819614629174706176")],
            vec![Value::Float(-0.375), decimal("-0.3750")],
            vec![Value::Float(0.15)],
            vec![decimal("0.15"), decimal("15E-2")],
            vec![Value::Float(f64::INFINITY), decimal("Infinity")],
            vec![decimal("1E+999999"), decimal("10E+999998")],
            vec![
                date_time("2030-01-01T00:30:00+00:00"),
                date_time("2029-12-31T23:30:00.000-01:00"),
                date_time("2030-01-01T01:30:00+01:00[Europe/Paris]"),
            ],
            vec![date_time("2030-01-01T00:30:00.0000001Z")],
            vec![date_time("2030-01-01T00:30:00")],
            vec![time("12:00:00+00:00"), time("13:00+01:00")],
            vec![time("12:00:00")],
            vec![set([decimal("1"), Value::Int(2)]), set([decimal("2"), Value::Int(1)])],
        ];
        let keys =
            || groups.iter().enumerate().flat_map(|(at, all)| all.iter().map(move |it| (at, it)));
        for (group, one) in keys() {
            for (other_group, other) in keys() {
                assert_eq!(common(one) == common(other), group == other_group, "{one:?} {other:?}");
            }
        }
    }
}
