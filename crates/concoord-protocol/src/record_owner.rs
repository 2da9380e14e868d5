//! Tells from its key to which object a record in the table of a hosted class belongs.
//!
//! The worker defines these keys, in `objects/keys.rs` of the driver. An erasure must also find an
//! object's records in backups, where no worker runs.

use crate::item_key::ItemKey;

/// The key of the record that has the number of a class's objects, and other data about all of them.
pub const HEADER_KEY: &[u8] = b"h";

/// To whom a record belongs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RecordOwner<'a> {
    /// The object with this name.
    Object(&'a [u8]),
    /// The record is an entry of an index. Its value is a pickled pair that begins with the name.
    InValue,
    /// The class as a whole.
    Class,
}

impl<'a> RecordOwner<'a> {
    /// Returns the owner of the record with this key.
    #[must_use]
    pub fn of(key: &'a [u8]) -> Self {
        let in_item_key = |key| ItemKey::parse(key).map(|it| it.name.as_bytes());
        let name = match key {
            [b'i', ..] => return Self::InValue,
            [b'o' | b'l' | b'c' | b'f', name @ ..] => Some(name),
            [b'd', rest @ ..] => rest.get(size_of::<u64>()..),
            [b's', rest @ ..] => rest.get(2 * size_of::<u64>()..),
            [b'm', ..] => in_item_key(key),
            [b'g' | b'r', head @ ..] => in_item_key(head),
            _ => None,
        };
        name.map_or(Self::Class, Self::Object)
    }
}
