//! Finds out whether a key has another kind of value than the stored keys, such as a number among
//! texts.

use bytes::Bytes;
use concoord_store::KeyRange;

use super::table::Objects;
use crate::base::classes::Class;
use crate::formats::sort_key::{self, Clash};

/// Compares the sort key `key` with the stored keys that begin with `prefix`. Returns the two kinds
/// of values if `key` has another kind than its stored neighbours. A kind is a group of types that
/// sort together, such as numbers or texts.
pub(crate) fn clash(objects: &Objects, class: &Class, prefix: &[u8], key: &[u8]) -> Option<Clash> {
    let first = |start: &[u8], stop: &[u8], is_reverse| {
        let start = Bytes::from([prefix, start].concat());
        let stop = Bytes::from([prefix, stop].concat());
        let found =
            objects.records().keys_in(&class.name, &KeyRange { start, stop, is_reverse }, 1);
        found.first().map(|record_key| record_key.slice(prefix.len()..))
    };
    let next = first(key, &[u8::MAX], false);
    if next.as_ref().is_some_and(|next| sort_key::has_kinds_of(next, key)) {
        return None;
    }
    // Start after the key that is just the prefix. In a `SortedDict`, that is not an item, but the
    // record that names its attribute.
    let previous = first(&[0], key, true);
    if previous.as_ref().is_some_and(|previous| sort_key::has_kinds_of(previous, key)) {
        return None;
    }
    let neighbours = [&previous, &next].into_iter().flatten().map(Bytes::as_ref);
    sort_key::clash(key, &Vec::from_iter(neighbours))
}
