//! Values that objects store, and keys of their dictionaries.

use bytes::Bytes;
use concoord_protocol::limits::{STORED_BYTES_MAX, STORED_DEPTH_MAX, VALUE_DEPTH_MAX};
use concoord_protocol::value::{
    Exception, Instance, SizeLimit, Value, ValueError, ValueWriter, spelling, zones,
};
use concoord_protocol::version::Version;
use num_bigint::BigInt;
use serde::{Deserialize, Serialize};

use super::exact_numbers::{Digits, floor};
use crate::object::{BoundCall, Output};
use crate::old_versions::builtin as version1;

/// An encoded value. It takes little memory. Two are equal if their bytes are, so the type matters
/// as well: 1 differs from 1.0.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "Bytes", into = "Bytes")]
pub(crate) struct StoredValue(Bytes);

impl StoredValue {
    /// Encodes a value.
    ///
    /// # Errors
    /// `ValueError` if the value is too large or nests too deep to be returned later.
    pub(crate) fn of(value: &Value) -> Result<Self, Exception> {
        Self::written(|to, depth| to.value(value, depth))
    }

    /// Takes the argument at this position, or `None` for its default, without decoding it.
    ///
    /// # Errors
    /// As for [`StoredValue::of`].
    pub(crate) fn of_argument(call: &BoundCall<'_>, at: usize) -> Result<Self, Exception> {
        match call.argument(at) {
            Some(argument) => Self::written(|to, depth| argument.write(to, depth)),
            None => Self::of(&Value::None),
        }
    }

    fn written(
        write: impl FnOnce(&mut ValueWriter, usize) -> Result<(), ValueError>,
    ) -> Result<Self, Exception> {
        let mut to = ValueWriter::new(SizeLimit::of(STORED_BYTES_MAX));
        // Leave some levels, so that the object can return the value within others.
        write(&mut to, VALUE_DEPTH_MAX - STORED_DEPTH_MAX).map_err(|_| {
            let words = format!("a stored value may nest at most {STORED_DEPTH_MAX} levels deep");
            Exception::builtin("ValueError", words)
        })?;
        to.finish().map(fitted).map(Self).map_err(|size| {
            let words = format!(
                "a stored value may take at most {STORED_BYTES_MAX} bytes, not {}",
                size.bytes
            );
            Exception::builtin("ValueError", words)
        })
    }

    /// Returns the size of the encoding in bytes.
    pub(crate) const fn size(&self) -> usize {
        self.0.len()
    }

    pub(crate) fn bytes(&self) -> &[u8] {
        &self.0
    }

    /// Returns the value as a result or a change. It shares the bytes.
    pub(crate) fn output(&self) -> Output {
        Output::Encoded(self.0.clone())
    }

    /// Whether `compare_and_set` takes the two as equal. Spellings and the names of zones don't matter.
    pub(crate) fn matches(&self, other: &Self, version: Version) -> bool {
        if version1::distinguishes_spellings(version) {
            self == other
        } else if version < Version::V4 {
            spelling::is_same(&self.0, &other.0)
        } else {
            spelling::is_same(&self.without_zones().0, &other.without_zones().0)
        }
    }

    /// Returns the value without the names of its time zones.
    pub(crate) fn without_zones(&self) -> Self {
        zones::removed(&self.0).map_or_else(|| self.clone(), Self)
    }

    /// Whether the value may have other spellings.
    pub(crate) fn may_vary(&self) -> bool {
        spelling::may_vary(&self.0)
    }

    /// Returns the id that this key has in its normal form; `None` if it is in that form.
    pub(crate) fn normal_id(&self) -> Option<Self> {
        let plain = self.may_vary().then(|| self.without_zones())?;
        let normal = spelling::normal(&plain.0);
        let normal = (normal != plain.0).then(|| Self(normal.into()))?;
        Key::of(&normal.value()).ok().map(|key| key.id)
    }

    pub(crate) fn value(&self) -> Value {
        Value::decode(&self.0).expect("the bytes were encoded or checked here")
    }
}

/// Copies bytes out of a buffer that is much larger than they are. A buffer that has grown may be half
/// empty.
fn fitted(bytes: Bytes) -> Bytes {
    if bytes.len() <= 64 {
        return bytes;
    }
    let buffer = Vec::from(bytes);
    let is_tight = buffer.capacity() - buffer.len() <= buffer.len() / 16;
    // An allocator may keep the whole buffer if it is only asked to shrink it.
    if is_tight { buffer.into() } else { Bytes::copy_from_slice(&buffer) }
}

impl TryFrom<Bytes> for StoredValue {
    type Error = ValueError;

    fn try_from(bytes: Bytes) -> Result<Self, ValueError> {
        Value::decode(&bytes).map(|_| Self(bytes))
    }
}

impl From<StoredValue> for Bytes {
    fn from(stored: StoredValue) -> Self {
        stored.0
    }
}

impl From<&StoredValue> for Bytes {
    fn from(stored: &StoredValue) -> Self {
        stored.0.clone()
    }
}

/// A key of a dictionary. As in a Python `dict`, `1`, `1.0` and `True` are the same key.
///
/// Unlike in Python, NaN equals NaN. Some equal keys have different ids: see
/// [`equal_keys`](super::equal_keys).
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Key {
    /// The canonical form, which is the same for all equal keys of one spelling.
    pub(crate) id: StoredValue,
    /// The key as the caller passed it.
    pub(crate) original: StoredValue,
}

impl Key {
    /// Creates a key from a value.
    ///
    /// # Errors
    /// Python's `TypeError` if the value is not hashable, and the `ValueError` of
    /// [`StoredValue::of`].
    pub(crate) fn of(value: &Value) -> Result<Self, Exception> {
        let original = StoredValue::of(value)?;
        // Fast path: most keys are canonical already.
        let is_its_id = matches!(value, Value::Str(_) | Value::Int(_) | Value::Bytes(_));
        let id = if is_its_id { original.clone() } else { StoredValue::of(&canonical(value)?)? };
        Ok(Self { id, original })
    }
}

/// Returns the canonical form of a key. Equal keys have the same one.
fn canonical(value: &Value) -> Result<Value, Exception> {
    Ok(match value {
        Value::List(_) | Value::Map(_) | Value::Set(_) => return Err(unhashable(value)),
        Value::Instance(instance) => match instance.plain() {
            Some(plain) => canonical(&plain)?,
            None if instance.hashable => {
                let mut fields = Vec::with_capacity(instance.fields.len());
                for (name, value) in &instance.fields {
                    fields.push((name.clone(), canonical(value)?));
                }
                Value::Instance(Box::new(Instance {
                    fields,
                    // Keys are equal if `==` says so, which ignores these attributes.
                    uncompared: vec![],
                    ..(**instance).clone()
                }))
            }
            None => return Err(unhashable(value)),
        },
        Value::Bool(bool) => Value::Int(i64::from(*bool)),
        Value::Float(float) => as_int(*float).map_or(Value::Float(*float), Value::from),
        Value::Complex(real, imaginary) if *imaginary == 0.0 => canonical(&Value::Float(*real))?,
        Value::Decimal(text) => Value::Decimal(Digits::of(text).to_string()),
        Value::Tuple(items) => Value::Tuple(items.iter().map(canonical).collect::<Result<_, _>>()?),
        Value::FrozenSet(items) => {
            Value::FrozenSet(items.iter().map(canonical).collect::<Result<_, _>>()?)
        }
        Value::None
        | Value::Int(_)
        | Value::BigInt(_)
        | Value::Str(_)
        | Value::Bytes(_)
        | Value::DateTime(_)
        | Value::Date(_)
        | Value::Time(_)
        | Value::TimeDelta { .. }
        | Value::Uuid(_)
        | Value::Complex(..)
        | Value::Exception(_) => value.clone(),
    })
}

fn unhashable(value: &Value) -> Exception {
    Exception::builtin("TypeError", format!("unhashable type: '{}'", value.kind()))
}

/// Returns the int that equals a float, if there is one.
pub(crate) fn as_int(float: f64) -> Option<BigInt> {
    (float.is_finite() && float.fract() == 0.0).then(|| floor(float))
}

/// Creates Python's `KeyError` for a missing key.
pub(crate) fn key_error(key: &Value) -> Exception {
    Exception { args: vec![key.clone()], ..Exception::builtin("KeyError", "") }
}

#[cfg(test)]
mod tests {
    use concoord_protocol::value::InstanceKind;

    use super::*;

    fn id(value: &Value) -> StoredValue {
        Key::of(value).unwrap().id
    }

    #[test]
    fn equal_keys_are_same_key_as_in_python() {
        let one = id(&Value::Int(1));
        for same in [Value::Bool(true), Value::Float(1.0), Value::Complex(1.0, -0.0)] {
            assert_eq!(id(&same), one, "{same:?}");
        }
        assert_eq!(id(&Value::Float(-0.0)), id(&Value::Bool(false)));
        let big = BigInt::from(1) << 80_u32;
        assert_eq!(id(&Value::Float(2f64.powi(80))), id(&Value::from(big)));
        let pair = |first: Value| Value::Tuple(vec![first, Value::None]);
        assert_eq!(id(&pair(Value::Bool(true))), id(&pair(Value::Int(1))));
        let decimal = |text: &str| id(&Value::Decimal(text.into()));
        assert_eq!(decimal("1.50"), decimal("15E-1"));
        for other in [Value::from("1"), Value::Float(1.5), Value::Bytes(b"1".to_vec())] {
            assert_ne!(id(&other), one);
        }
    }

    fn instance(kind: InstanceKind, fields: &[Value], label: &str) -> Instance {
        let names = ["name", "value"].map(str::to_owned);
        Instance {
            kind,
            hashable: true,
            ordered: false,
            module: "booking".into(),
            name: "Seat".into(),
            fields: names.into_iter().zip(fields.iter().cloned()).collect(),
            uncompared: vec![("label".into(), label.into())],
        }
    }

    #[test]
    fn instances_are_keys_as_in_python() {
        let id = |instance: Instance| id(&Value::Instance(Box::new(instance)));
        let seat = |row: Value, label| instance(InstanceKind::Dataclass, &[row], label);
        assert_eq!(id(seat(Value::Int(1), "a")), id(seat(Value::Bool(true), "b")));
        assert_ne!(id(seat(Value::Int(1), "a")), id(seat(Value::Int(2), "a")));
        let red = [Value::from("RED"), Value::Int(1)];
        assert_eq!(
            id(instance(InstanceKind::ValueEnum, &red, "")),
            StoredValue::of(&Value::Int(1)).unwrap()
        );
        assert_ne!(
            id(instance(InstanceKind::Enum, &red, "")),
            StoredValue::of(&Value::Int(1)).unwrap()
        );
        let pair = StoredValue::of(&Value::Tuple(red.to_vec())).unwrap();
        assert_eq!(id(instance(InstanceKind::NamedTuple, &red, "")), pair);

        let mutable = Instance { hashable: false, ..seat(Value::Int(1), "a") };
        let error = Key::of(&Value::Instance(Box::new(mutable))).unwrap_err();
        assert_eq!(error.args, vec![Value::from("unhashable type: 'Seat'")]);
    }

    #[test]
    fn unhashable_value_is_no_key() {
        let list = Value::Tuple(vec![Value::List(vec![])]);
        let words = vec![Value::from("unhashable type: 'list'")];
        assert_eq!(Key::of(&list).unwrap_err().args, words);
    }

    #[test]
    fn value_that_could_not_be_returned_is_refused() {
        let mut deep = Value::None;
        for _ in 0..STORED_DEPTH_MAX {
            deep = Value::List(vec![deep]);
        }
        let stored = StoredValue::of(&deep).unwrap();
        let within = Value::List(vec![Value::Tuple(vec![stored.value(), Value::None])]);
        assert!(within.encode().is_ok());
        assert!(StoredValue::of(&Value::List(vec![deep])).is_err());
        let large = vec![0; STORED_BYTES_MAX];
        assert!(StoredValue::of(&Value::Bytes(large)).is_err());
    }
}
