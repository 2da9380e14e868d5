//! The items of a container, each of which has a record of its own in the store.

use bytes::Bytes;

/// A change of the items of an object.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ItemChange {
    /// Deletes all items.
    Clear,
    /// Sets the item with a key, of at most 1 KiB, to a value.
    Put(Vec<u8>, Bytes),
    /// Deletes the item with this key.
    Delete(Vec<u8>),
}

/// The keys and values of the stored items of an object, in the order of their keys.
pub type Items<'a> = &'a mut dyn Iterator<Item = (Bytes, Bytes)>;
