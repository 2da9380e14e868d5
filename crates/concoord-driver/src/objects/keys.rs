//! The keys in the table of a hosted class.
//!
//! | key | record |
//! | --- | --- |
//! | `o` name | the object, with its parked calls, timers and owned locks |
//! | `d` time name | index: its first timer is due then; one for each clock |
//! | `s` session sequence name | index: this call is parked there, or (0) the session owns something |
//! | `l` name | index: a session owns one of its locks |
//! | `c` name | index: it has a pending call of `call_when_lost` |
//! | `f` name | index: it has failed timers |
//! | `i` index 0 sort keys name | an entry of an index that the class declares: the name and the key. An object may have several |
//! | `m` name 255 id | the [head](concoord_protocol::item_key) of a `SortedDict`: its attribute |
//! | head, sort key | an item: its key and its value |
//! | `g` head | that mapping was dropped, and has items from this key on |
//! | `r` `m` name 255 number | the restore with this number has [staged](super::staging) items for that object |
//! | `h` | the header of the class |
//! | `t` | the types in the records of its objects |
//!
//! Numbers have eight bytes and are big-endian, so that keys are in their order.

use bytes::{Buf, Bytes};

use crate::base::classes::Index;
use crate::formats::sort_key;

pub(crate) const OBJECT: &[u8] = concoord_protocol::message::OBJECT_KEY;
pub(crate) const DUE: &[u8] = b"d";
pub(crate) const SESSION: &[u8] = b"s";
pub(crate) const LOCKED: &[u8] = b"l";
pub(crate) const LOST_CALL: &[u8] = b"c";
pub(crate) const FAILED: &[u8] = b"f";
pub(crate) const DROPPED: &[u8] = b"g";
pub(crate) const STAGING: &[u8] = b"r";
pub(crate) const INDEX_ENTRY: &[u8] = b"i";
pub(crate) const HEADER: &[u8] = b"h";
pub(crate) const TYPES: &[u8] = concoord_protocol::message::TYPES_KEY;

/// A timer of `call_at` is due at this number plus its milliseconds since 1970.
pub(crate) const WALL_CLOCK: u64 = 1 << 63;

pub(crate) fn join(kind: &[u8], numbers: &[u64], name: &str) -> Vec<u8> {
    let numbers = numbers.iter().flat_map(|number| number.to_be_bytes());
    kind.iter().copied().chain(numbers).chain(name.bytes()).collect()
}

pub(crate) fn object(name: &str) -> Bytes {
    [OBJECT, name.as_bytes()].concat().into()
}

pub(crate) fn index_entry(index: &str, sort_keys: &[u8], name: &str) -> Bytes {
    [INDEX_ENTRY, index.as_bytes(), &[0], sort_keys, name.as_bytes()].concat().into()
}

/// The parts of the key of an index entry.
pub(crate) struct SplitEntry<'a> {
    pub(crate) sort_key: &'a [u8],
    pub(crate) name: &'a str,
}

pub(crate) fn split_entry<'a>(index: &Index, mut key: &'a [u8]) -> SplitEntry<'a> {
    key.advance(INDEX_ENTRY.len() + index.name.len() + 1);
    let (sort_key, name) =
        sort_key::split(key, index.attribute_count).expect("it has a value for each attribute");
    SplitEntry { sort_key, name: str::from_utf8(name).expect("a worker has written the name") }
}

/// What follows the first byte of a key.
pub(crate) struct Split<'a, const N: usize> {
    pub(crate) numbers: [u64; N],
    pub(crate) name: &'a str,
}

pub(crate) fn split<const N: usize>(mut key: &[u8]) -> Split<'_, N> {
    key.advance(1);
    let numbers = [(); N].map(|()| key.get_u64());
    Split { numbers, name: str::from_utf8(key).expect("a worker has written the name") }
}

/// Returns the name in a key without numbers.
pub(crate) fn name(key: &[u8]) -> &str {
    split::<0>(key).name
}

/// Returns the least key that is greater.
pub(crate) fn after(key: &[u8]) -> Vec<u8> {
    [key, &[0]].concat()
}
