//! Selects the changes of a map by their keys.

use concoord_protocol::events::EventFilter;
use concoord_protocol::value::{Exception, Value, encoded_item};

use crate::builtin::equal_keys::common_id;
use crate::builtin::stored_value::{Key, StoredValue};

pub(crate) enum KeyFilter {
    /// The [`id`] of the key.
    Key(StoredValue),
    Text(String),
    Bytes(Vec<u8>),
}

impl KeyFilter {
    /// Returns `None` for all keys.
    ///
    /// # Errors
    /// If the filter has no key or prefix.
    pub(crate) fn of(filter: &EventFilter) -> Result<Option<Self>, Exception> {
        Ok(Some(match filter {
            EventFilter::All | EventFilter::Class => return Ok(None),
            EventFilter::Key(key) => Self::Key(id(&decode(key)?)?),
            EventFilter::Prefix(prefix) => Self::prefix(decode(prefix)?).map_err(|other| {
                let words = format!("a prefix is a str or bytes, not {}", other.kind());
                Exception::builtin("TypeError", words)
            })?,
        }))
    }

    /// Returns the filter for a prefix, or the value if it can't be one.
    fn prefix(value: Value) -> Result<Self, Value> {
        if let Value::Str(text) = value {
            Ok(Self::Text(text))
        } else if let Value::Bytes(bytes) = value {
            Ok(Self::Bytes(bytes))
        } else {
            Err(value)
        }
    }

    /// Returns bytes under which [`topics_of`] finds this filter among many.
    pub(crate) fn topic(self) -> Vec<u8> {
        match &self {
            Self::Key(id) => [b"k", id.bytes()].concat(),
            Self::Text(prefix) => [b"t", prefix.as_bytes()].concat(),
            Self::Bytes(prefix) => [b"b", &prefix[..]].concat(),
        }
    }

    /// Whether an encoded change has such a key. That is its second item.
    pub(crate) fn matches(&self, change: &[u8]) -> bool {
        let Some(Ok(key)) = encoded_item(change, 1).map(Value::decode) else { return false };
        // A member of an enum may equal its value.
        let plain = if let Value::Instance(instance) = &key { instance.plain() } else { None };
        match (self, plain.as_ref().unwrap_or(&key)) {
            (Self::Key(wanted), _) => id(&key).is_ok_and(|id| id == *wanted),
            (Self::Text(prefix), Value::Str(key)) => key.starts_with(prefix),
            (Self::Bytes(prefix), Value::Bytes(key)) => key.starts_with(prefix),
            (Self::Text(_) | Self::Bytes(_), _) => false,
        }
    }
}

/// Returns the topics of an encoded change. That of each filter that matches is a prefix of one.
pub(crate) fn topics_of(change: &[u8]) -> Vec<Vec<u8>> {
    let Some(Ok(key)) = encoded_item(change, 1).map(Value::decode) else { return vec![vec![]] };
    let exact = id(&key).map(|id| KeyFilter::Key(id).topic()).unwrap_or_default();
    let plain = if let Value::Instance(instance) = &key { instance.plain() } else { None };
    let as_prefix = KeyFilter::prefix(plain.unwrap_or(key)).map(KeyFilter::topic);
    std::iter::once(exact).chain(as_prefix).collect()
}

fn decode(encoded: &[u8]) -> Result<Value, Exception> {
    Value::decode(encoded).map_err(|error| Exception::builtin("ValueError", error.to_string()))
}

/// Returns what all equal keys have in common, however they are spelled.
fn id(key: &Value) -> Result<StoredValue, Exception> {
    let id = Key::of(key)?.id;
    Ok(common_id(&id).unwrap_or(id))
}
