//! Converts between values and the types of Rust.

use std::collections::BTreeMap;

use super::{Arguments, Value};

/// A Rust type that some values convert to. [`Value::to`] does that.
pub trait FromValue<'a>: Sized {
    /// Names the values that convert, for error messages: `an int`.
    fn expected() -> String;

    /// Converts a value. Returns `None` if it has another type, or is out of range.
    fn from_value(value: &'a Value) -> Option<Self>;
}

impl Value {
    /// Converts the value to a Rust type. Returns `None` if it has another type, or is out of range.
    ///
    /// ```
    /// # use concoord_protocol::value::Value;
    /// let value = Value::from(vec![1_u64, 2]);
    /// assert_eq!(value.to::<Vec<u32>>(), Some(vec![1, 2]));
    /// assert_eq!(value.to::<String>(), None);
    /// ```
    #[must_use]
    pub fn to<'a, T: FromValue<'a>>(&'a self) -> Option<T> {
        T::from_value(self)
    }
}

/// Implements [`FromValue`] for a type, with the arms of a `match` on the value.
macro_rules! from_value {
    ($type:ty, $expected:expr, $($pattern:pat => $converted:expr),+) => {
        impl<'a> FromValue<'a> for $type {
            fn expected() -> String {
                $expected.into()
            }

            fn from_value(value: &'a Value) -> Option<Self> {
                match value {
                    $($pattern => $converted,)+
                    _ => None,
                }
            }
        }
    };
}

macro_rules! from_int {
    ($($type:ty),+) => {$(
        from_value!(
            $type,
            format!("an int from {} to {}", <$type>::MIN, <$type>::MAX),
            Value::Int(int) => (*int).try_into().ok(),
            Value::BigInt(int) => int.try_into().ok()
        );
    )+};
}

// `usize` is missing, since its range may differ between replicas.
from_int!(i32, i64, u16, u32, u64);
from_value!(bool, "a bool", Value::Bool(bool) => Some(*bool));
from_value!(f64, "a float", Value::Float(float) => Some(*float), Value::Int(int) => Some(*int as f64));
from_value!(&'a str, "a str", Value::Str(text) => Some(text));
from_value!(String, "a str", Value::Str(text) => Some(text.clone()));
from_value!(&'a [u8], "bytes", Value::Bytes(bytes) => Some(bytes));

impl<'a> FromValue<'a> for &'a Value {
    fn expected() -> String {
        "any value".into()
    }

    fn from_value(value: &'a Value) -> Option<Self> {
        Some(value)
    }
}

impl<'a, T: FromValue<'a>> FromValue<'a> for Option<T> {
    fn expected() -> String {
        format!("{} or None", T::expected())
    }

    fn from_value(value: &'a Value) -> Option<Self> {
        if matches!(value, Value::None) { Some(None) } else { value.to().map(Some) }
    }
}

impl<'a, T: FromValue<'a>> FromValue<'a> for Vec<T> {
    fn expected() -> String {
        format!("a list (each item {})", T::expected())
    }

    fn from_value(value: &'a Value) -> Option<Self> {
        let (Value::List(items) | Value::Tuple(items)) = value else { return None };
        items.iter().map(Value::to).collect()
    }
}

impl<'a, K: FromValue<'a> + Ord, V: FromValue<'a>> FromValue<'a> for BTreeMap<K, V> {
    fn expected() -> String {
        format!("a dict (each key {}, each value {})", K::expected(), V::expected())
    }

    fn from_value(value: &'a Value) -> Option<Self> {
        let Value::Map(pairs) = value else { return None };
        pairs.iter().map(|(key, value)| key.to().zip(value.to())).collect()
    }
}

impl From<()> for Value {
    fn from((): ()) -> Self {
        Self::None
    }
}

impl From<i32> for Value {
    fn from(int: i32) -> Self {
        Self::Int(int.into())
    }
}

impl From<u32> for Value {
    fn from(int: u32) -> Self {
        Self::Int(int.into())
    }
}

impl From<f64> for Value {
    fn from(float: f64) -> Self {
        Self::Float(float)
    }
}

impl From<String> for Value {
    fn from(text: String) -> Self {
        Self::Str(text)
    }
}

impl From<&[u8]> for Value {
    fn from(bytes: &[u8]) -> Self {
        Self::Bytes(bytes.into())
    }
}

impl<T: Into<Self>> From<Option<T>> for Value {
    fn from(option: Option<T>) -> Self {
        option.map_or(Self::None, Into::into)
    }
}

impl<T: Into<Self>> From<Vec<T>> for Value {
    fn from(items: Vec<T>) -> Self {
        Self::List(items.into_iter().map(Into::into).collect())
    }
}

impl<K: Into<Self>, V: Into<Self>> From<BTreeMap<K, V>> for Value {
    fn from(map: BTreeMap<K, V>) -> Self {
        Self::Map(map.into_iter().map(|(key, value)| (key.into(), value.into())).collect())
    }
}

/// Positional arguments.
impl<const N: usize> From<[Value; N]> for Arguments {
    fn from(positional: [Value; N]) -> Self {
        Self { positional: positional.into(), keyword: Vec::new() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ints_convert_only_within_their_range() {
        assert_eq!(Value::from(u64::MAX).to(), Some(u64::MAX));
        assert_eq!(Value::from(u64::MAX).to::<i64>(), None);
        assert_eq!(Value::from(-1).to::<u32>(), None);
        assert_eq!(Value::from(2).to(), Some(2.0));
        assert_eq!(Value::from(2.0).to::<i64>(), None);
    }

    #[test]
    fn collections_convert_only_if_all_their_items_do() {
        let map = BTreeMap::from([("a", vec![Some(1), None])]);
        let value = Value::from(map.clone());
        assert_eq!(value.to(), Some(map));
        assert_eq!(value.to::<BTreeMap<&str, Vec<i32>>>(), None);
        assert_eq!(Value::Tuple(vec![b"a"[..].into()]).to(), Some(vec![&b"a"[..]]));
    }
}
