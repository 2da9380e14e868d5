//! Checks the elements of sets and the keys of maps, and merges equal ones as Python does.

use std::collections::HashMap;

use concoord_core::objects::key_id;
use concoord_core::value::Value;

/// Removes each element that equals an earlier one.
pub(super) fn distinct_elements(elements: Vec<Value>) -> Result<Vec<Value>, String> {
    let pairs = distinct(elements.into_iter().map(|element| (element, ())).collect())?;
    Ok(pairs.into_iter().map(|(element, ())| element).collect())
}

/// Merges pairs with equal keys: the first key stays, with the last value.
pub(super) fn distinct<T>(pairs: Vec<(Value, T)>) -> Result<Vec<(Value, T)>, String> {
    let mut positions = HashMap::new();
    let mut distinct: Vec<(Value, T)> = Vec::with_capacity(pairs.len());
    for (key, value) in pairs {
        let id = if is_comparable(&key)? { key_id(&key) } else { None };
        let position = id.map(|id| *positions.entry(id).or_insert(distinct.len()));
        match position.and_then(|position| distinct.get_mut(position)) {
            Some((_, earlier)) => *earlier = value,
            None => distinct.push((key, value)),
        }
    }
    Ok(distinct)
}

/// Whether the content of a key decides what it equals. Python compares NaN and exceptions by
/// identity, and instances as their class says.
///
/// # Errors
/// If Python can't hash the key.
fn is_comparable(key: &Value) -> Result<bool, String> {
    match key {
        Value::List(_) | Value::Map(_) | Value::Set(_) => Err(format!(
            "a {} can't be a key or an element of a set: write a $tuple or a $frozenset",
            key.kind()
        )),
        Value::Tuple(items) | Value::FrozenSet(items) => {
            items.iter().try_fold(true, |all, item| Ok(is_comparable(item)? && all))
        }
        Value::Float(float) => Ok(!float.is_nan()),
        Value::Complex(re, im) => Ok(!re.is_nan() && !im.is_nan()),
        Value::Decimal(text) => Ok(!text.contains("NaN")),
        Value::Exception(_) | Value::Instance(_) => Ok(false),
        Value::None
        | Value::Bool(_)
        | Value::Int(_)
        | Value::BigInt(_)
        | Value::Str(_)
        | Value::Bytes(_)
        | Value::DateTime(_)
        | Value::Date(_)
        | Value::Time(_)
        | Value::TimeDelta { .. }
        | Value::Uuid(_) => Ok(true),
    }
}
