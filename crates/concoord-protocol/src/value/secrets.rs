//! Masks the instances of secret types, such as pydantic's `SecretStr`, in encoded values.
//!
//! The history and the watches of hosted calls show [`MASK`] in place of such an instance.

use std::borrow::Cow;

use super::{Instance, Value};

/// Stands for a secret.
pub const MASK: &str = "**********";

/// The name of each secret type of pydantic begins with this text, and [`MARK`] contains it.
const SIGN: &str = "Secret";

/// The attribute that an instance of a subclass of such a type has, as `_values/field_types.py` says.
const MARK: &str = "__isSecret__";

/// Returns an encoded value, or encoded arguments, with [`MASK`] in place of each secret. Returns
/// `None` if the bytes may have a secret, but are invalid.
#[must_use]
pub fn masked(encoded: &[u8]) -> Option<Cow<'_, [u8]>> {
    if !encoded.windows(SIGN.len()).any(|part| part == SIGN.as_bytes()) {
        return Some(encoded.into());
    }
    let mut value = Value::decode(encoded).ok()?;
    mask(&mut value);
    Some(Vec::from(value.encode().ok()?).into())
}

fn mask(value: &mut Value) {
    match value {
        Value::Instance(instance) if is_secret(instance) => *value = MASK.into(),
        Value::Instance(instance) => {
            let Instance { fields, uncompared, .. } = &mut **instance;
            fields.iter_mut().chain(uncompared).for_each(|(_, it)| mask(it));
        }
        Value::Exception(exception) => {
            exception.args.iter_mut().for_each(mask);
            let attributes = exception.details.iter_mut().flat_map(|it| &mut it.attributes);
            attributes.for_each(|(_, it)| mask(it));
        }
        Value::List(items) | Value::Tuple(items) | Value::Set(items) | Value::FrozenSet(items) => {
            items.iter_mut().for_each(mask);
        }
        Value::Map(pairs) => pairs.iter_mut().flat_map(|(key, it)| [key, it]).for_each(mask),
        Value::None
        | Value::Bool(_)
        | Value::Int(_)
        | Value::BigInt(_)
        | Value::Float(_)
        | Value::Str(_)
        | Value::Bytes(_)
        | Value::DateTime(_)
        | Value::Date(_)
        | Value::Time(_)
        | Value::TimeDelta { .. }
        | Value::Decimal(_)
        | Value::Uuid(_)
        | Value::Complex(..) => {}
    }
}

fn is_secret(Instance { module, name, fields, uncompared, .. }: &Instance) -> bool {
    (module == "pydantic.types" && name.starts_with(SIGN))
        || fields.iter().chain(uncompared).any(|(name, _)| name == MARK)
}
