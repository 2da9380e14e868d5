//! What a record keeps of a value, or of the arguments of a call.

use serde::{Deserialize, Serialize, Serializer};

use crate::json_mark::JSON_MARK;
pub use crate::value::shortened::{KEPT_BYTES_MAX, OMISSION};
use crate::value::{Arguments, Value, secrets, shortened};

/// An encoded value, or encoded arguments, as far as a record has them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Kept<'a> {
    /// There is no such value.
    #[default]
    Nothing,
    /// It is left out, since the method is not marked as `recorded`, or the object was erased.
    Hidden,
    /// All of it.
    Whole(#[serde(serialize_with = "as_bytes")] &'a [u8]),
    /// Its beginning, with long strings shortened.
    Cut(#[serde(serialize_with = "as_bytes")] &'a [u8]),
}

impl<'a> Kept<'a> {
    /// Keeps encoded bytes, which need not be valid, and masks their secrets. It may use `space`.
    pub fn of(encoded: &'a [u8], space: &'a mut Vec<u8>) -> Self {
        let Some(masked) = secrets::masked(encoded) else { return Self::Hidden };
        let changed = (*masked != *encoded).then_some(&*masked);
        match changed {
            None if encoded.len() <= KEPT_BYTES_MAX => return Self::Whole(encoded),
            Some(plain) if plain.len() <= KEPT_BYTES_MAX => {
                plain.clone_into(space);
                return Self::Whole(space);
            }
            _ => shortened::shorten(changed.unwrap_or(encoded), space),
        }
        Self::Cut(space)
    }

    /// Decodes a value. [`OMISSION`] stands for each part that is cut.
    #[must_use]
    pub fn value(&self) -> Option<Value> {
        self.bytes().map(shortened::value)
    }

    /// Decodes arguments in the same way.
    #[must_use]
    pub fn arguments(&self) -> Option<Arguments> {
        let mut arguments = shortened::arguments(self.bytes()?);
        arguments.keyword.retain(|(name, _)| name != JSON_MARK);
        Some(arguments)
    }

    const fn bytes(&self) -> Option<&'a [u8]> {
        if let Self::Whole(bytes) | Self::Cut(bytes) = *self { Some(bytes) } else { None }
    }
}

/// Writes all bytes at once. By default, serde writes them one by one.
pub(super) fn as_bytes<S: Serializer>(bytes: &&[u8], to: S) -> Result<S::Ok, S::Error> {
    to.serialize_bytes(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::json_mark::JsonMark;
    use crate::value::{Instance, InstanceKind};

    fn kept(value: &Value) -> Value {
        let (encoded, mut space) = (value.encode().unwrap(), Vec::new());
        Kept::of(&encoded, &mut space).value().unwrap()
    }

    fn kept_arguments(arguments: &Arguments) -> Arguments {
        let (encoded, mut space) = (arguments.encode().unwrap(), Vec::new());
        Kept::of(&encoded, &mut space).arguments().unwrap()
    }

    fn numbers() -> Vec<Value> {
        (0..100_000).map(Value::Int).collect()
    }

    #[test]
    fn long_strings_are_shortened_and_later_arguments_stay() {
        let positional = vec![Value::Str("€".repeat(10_000)), Value::Bytes(vec![7; 10_000])];
        let mut arguments = Arguments { positional, keyword: vec![("by".into(), "ann".into())] };
        JsonMark::default().add_to(&mut arguments);
        let Arguments { positional, keyword } = kept_arguments(&arguments);
        let bytes = [&[7; 200][..], b"..."].concat();
        assert_eq!(positional, [Value::Str("€".repeat(66) + OMISSION), Value::Bytes(bytes)]);
        assert_eq!(keyword, [("by".into(), "ann".into())]);
    }

    #[test]
    fn long_collections_keep_their_beginning() {
        let positional = vec!["key".into(), Value::Tuple(numbers()), 5_i64.into()];
        let kept = kept_arguments(&Arguments { positional, keyword: Vec::new() });
        let [key, Value::Tuple(items), rest] = &kept.positional[..] else { panic!("{kept:?}") };
        assert_eq!((key, rest), (&"key".into(), &OMISSION.into()));
        let (last, first) = items.split_last().unwrap();
        assert!(first.len() > 100 && numbers().starts_with(first) && *last == OMISSION.into());
    }

    #[test]
    fn instance_keeps_its_first_fields() {
        let instance = |items| Instance {
            kind: InstanceKind::Dataclass,
            hashable: false,
            ordered: false,
            module: "shop".into(),
            name: "Order".into(),
            fields: vec![("id".into(), 7_i64.into()), ("items".into(), items)],
            uncompared: Vec::new(),
        };
        // The beginning of a number is another number.
        let long = Value::Instance(instance(Value::Decimal("1".repeat(1000))).into());
        assert_eq!(kept(&long), Value::Instance(instance(OMISSION.into()).into()));
    }

    #[test]
    fn any_bytes_stay_short_and_can_be_decoded() {
        let pairs = numbers().into_iter().map(|it| (it.clone(), Value::Set(vec![it, "x".into()])));
        let valid = Value::Map(pairs.take(200).collect()).encode().unwrap();
        let prefixes = (0..valid.len()).map(|end| valid[..end].to_vec());
        for bytes in prefixes.chain((0..=255).map(|byte| vec![byte; 2000])) {
            let mut space = Vec::new();
            let kept = Kept::of(&bytes, &mut space);
            assert!(kept.bytes().unwrap().len() < 2 * KEPT_BYTES_MAX);
            assert!(kept.value().unwrap().encode().is_ok() && kept.arguments().is_some());
        }
    }
}
