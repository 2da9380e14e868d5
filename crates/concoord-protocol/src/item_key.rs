//! The keys of the records of a `SortedDict`, in the table of its object's class.
//!
//! A *head* is `m`, the name of the object, the byte 255 and eight bytes that identify the mapping. Its
//! record names the attribute that holds the mapping. The key of each item begins with the head. Items
//! whose head has no record belong to a mapping that was dropped.

/// The first byte of all these keys.
pub const ITEM_KEY: &[u8] = b"m";

/// UTF-8 never has this byte.
const END_OF_NAME: u8 = u8::MAX;

/// Returns what all these keys of an object begin with.
#[must_use]
pub fn prefix(name: &str) -> Vec<u8> {
    [ITEM_KEY, name.as_bytes(), &[END_OF_NAME]].concat()
}

/// Returns the head of a mapping.
#[must_use]
pub fn head(name: &str, id: u64) -> Vec<u8> {
    [ITEM_KEY, name.as_bytes(), &[END_OF_NAME], &id.to_be_bytes()].concat()
}

/// The parts of such a key.
pub struct ItemKey<'a> {
    /// The name of the object.
    pub name: &'a str,
    /// The head.
    pub head: &'a [u8],
    /// The sort key of the item. The head itself has an empty one.
    pub sort_key: &'a [u8],
}

impl<'a> ItemKey<'a> {
    /// Returns `None` for the key of any other record.
    #[must_use]
    pub fn parse(key: &'a [u8]) -> Option<Self> {
        let name = key.strip_prefix(ITEM_KEY)?.split(|byte| *byte == END_OF_NAME).next()?;
        let (head, sort_key) =
            key.split_at_checked(ITEM_KEY.len() + name.len() + 1 + size_of::<u64>())?;
        Some(Self { name: str::from_utf8(name).ok()?, head, sort_key })
    }

    /// Returns the id of its mapping.
    #[must_use]
    pub fn id(&self) -> u64 {
        self.head.last_chunk().copied().map_or(0, u64::from_be_bytes)
    }
}
