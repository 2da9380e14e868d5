//! The keys of the records in the store. Each hosted class has one table, with these kinds of keys.
//! In the table, *name* is the name of an object.
//!
//! | key | record |
//! | --- | --- |
//! | `o` name | the object, with its parked calls, timers and owned locks |
//! | `d` time name | index: the object's first timer is due at that time; one key for each clock |
//! | `s` session sequence name | index: this call is parked at the object. Sequence 0 means that the session owns something there |
//! | `l` name | index: a session owns a lock in the object |
//! | `c` name | index: the object has a pending call of `call_when_lost` |
//! | `f` name | index: the object has failed timers |
//! | `i` index 0 sort keys name | an entry of an index that the class declares. Its value is the name and the key. An object may have several entries |
//! | `m` name 255 id | the [head](concoord_protocol::item_key) of a `SortedDict`. Its value names the attribute that holds the `SortedDict` |
//! | head, sort key | an item of that `SortedDict`, with its key and its value |
//! | `g` head | a tombstone: that `SortedDict` was dropped. Its value is the key from which items remain to be deleted |
//! | `r` `m` name 255 number | the restore with this number has [staged](super::staging) items for the object |
//! | `h` | the header of the class |
//! | `t` | the list of the types in the records of the class's objects |
//!
//! Numbers have eight bytes and are big-endian, so that the keys sort in the order of the numbers.
//! A new kind of key must also be known to [`RecordOwner`](concoord_protocol::record_owner::RecordOwner).

use bytes::{Buf, Bytes};

use crate::base::classes::Index;
use crate::formats::sort_key;

pub(crate) const OBJECT: &[u8] = concoord_protocol::message::OBJECT_KEY;
pub(crate) const DUE: &[u8] = concoord_protocol::message::DUE_KEY;
pub(crate) const SESSION: &[u8] = b"s";
pub(crate) const LOCKED: &[u8] = b"l";
pub(crate) const LOST_CALL: &[u8] = b"c";
pub(crate) const FAILED: &[u8] = b"f";
pub(crate) const DROPPED: &[u8] = b"g";
pub(crate) const STAGING: &[u8] = b"r";
pub(crate) const INDEX_ENTRY: &[u8] = b"i";
pub(crate) const HEADER: &[u8] = concoord_protocol::record_owner::HEADER_KEY;
pub(crate) const TYPES: &[u8] = concoord_protocol::message::TYPES_KEY;

/// Timers of both clocks share one index. For a timer of `call_at`, the due time in the index is
/// this number plus the milliseconds since 1970. Lower due times are log times.
pub(crate) const WALL_CLOCK: u64 = concoord_protocol::message::WALL_CLOCK;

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

/// The parts of a key after its first byte, which is its kind: `N` numbers, and the name of an
/// object.
pub(crate) struct Split<'a, const N: usize> {
    pub(crate) numbers: [u64; N],
    pub(crate) name: &'a str,
}

pub(crate) fn split<const N: usize>(mut key: &[u8]) -> Split<'_, N> {
    key.advance(1);
    let numbers = [(); N].map(|()| key.get_u64());
    Split { numbers, name: str::from_utf8(key).expect("a worker has written the name") }
}

/// Returns the object's name from a key that consists only of a kind and a name.
pub(crate) fn name(key: &[u8]) -> &str {
    split::<0>(key).name
}

/// Returns the smallest key that is greater than `key`. A scan that starts there continues after
/// `key`.
pub(crate) fn after(key: &[u8]) -> Vec<u8> {
    [key, &[0]].concat()
}

#[cfg(test)]
mod tests {
    use concoord_protocol::item_key;
    use concoord_protocol::record_owner::RecordOwner;

    use super::*;

    #[test]
    fn an_erasure_finds_the_owner_of_each_kind_of_key() {
        let head = item_key::head("ada", 7);
        let mut owned = vec![join(DUE, &[1], "ada"), join(SESSION, &[1, 2], "ada")];
        owned.extend([OBJECT, LOCKED, LOST_CALL, FAILED].map(|kind| join(kind, &[], "ada")));
        owned.extend([&[][..], DROPPED, STAGING].map(|kind| [kind, &head[..]].concat()));
        for key in owned {
            assert_eq!(RecordOwner::of(&key), RecordOwner::Object(b"ada"), "{key:?}");
        }
        assert_eq!(RecordOwner::of(&index_entry("by_town", b"", "ada")), RecordOwner::InValue);
        assert_eq!([HEADER, TYPES].map(RecordOwner::of), [RecordOwner::Class; 2]);
    }
}
