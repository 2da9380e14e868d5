//! How operators see the items of a built-in container: in its state, and in an export.

use bytes::Bytes;
use concoord_protocol::call::SessionId;
use concoord_protocol::value::Value;

use crate::error::RestoreError;

/// The error for items that no container has saved.
pub(crate) const INVALID_ITEMS: RestoreError = RestoreError::InvalidItems;

/// The items of a container.
pub trait Container {
    /// Returns the number of items.
    fn size(&self) -> usize;

    /// Returns the items from a position on, each with its key if it has one.
    fn listed(&self, start: usize) -> Box<dyn Iterator<Item = ListedItem<'_>> + '_>;

    /// Returns the value for a key.
    fn find(&self, _key: &Value) -> Option<Bytes> {
        None
    }

    /// Returns whether the argument of [`Container::saved`] is an item, and not other data.
    fn is_item(&self, _records: &[(Bytes, Bytes)]) -> bool {
        true
    }

    /// Decodes one item of any object of this class. `records` are the saved items whose keys begin
    /// with the same eight bytes.
    ///
    /// # Errors
    /// If they are invalid.
    fn saved(&self, records: &[(Bytes, Bytes)]) -> Result<SavedItem, RestoreError> {
        let value = records.first().and_then(|(_, value)| Value::decode(value).ok());
        value.map(SavedItem::of).ok_or(INVALID_ITEMS)
    }
}

/// An item in memory.
#[derive(Debug)]
pub enum ListedItem<'a> {
    /// An encoded key and its encoded value.
    Entry(Bytes, Bytes),
    /// An encoded value.
    Encoded(Bytes),
    /// A value.
    Decoded(&'a Value),
}

/// An item of a checkpoint.
#[derive(Debug)]
pub struct SavedItem {
    /// Its key, if it has one.
    pub key: Option<Value>,
    /// Its value.
    pub value: Value,
    /// The session that owns it, or has leased it.
    pub session: Option<SessionId>,
    /// The number of the timer that would end the item or its lease.
    pub timer: Option<u64>,
    /// The time of the clock at which it becomes available.
    pub due: Option<u64>,
}

impl SavedItem {
    pub(crate) const fn of(value: Value) -> Self {
        Self { key: None, value, session: None, timer: None, due: None }
    }
}
