//! Prepares the removal of an object whose record can't be loaded.
//!
//! Such an object still exists, and keeps its record. Its calls raise an error with the reason, and
//! its timers [don't fire](super::set_aside). The removal of an object must also delete its index
//! entries and the items of its `SortedDict`s. But these are listed only in the record that can't
//! be loaded. So this module searches the whole table of the class for them.

use std::sync::Arc;

use bytes::{Buf, Bytes};
use concoord_protocol::call::{CallId, SessionId};
use concoord_protocol::item_key::{self, ItemKey};

use super::keys::{self, DUE, FAILED, LOCKED, LOST_CALL, SESSION};
use super::table::Objects;
use crate::base::classes::{Index, Key};
use crate::base::object::Object;
use crate::formats::extra_records::Mapping;

/// Finds the index entries, `SortedDict`s, timers and locks of an object that can't be loaded, and
/// notes them in `object`. It can then be removed like any other object. Returns the calls that are
/// parked at it.
pub(crate) fn prepare_removal(objects: &Objects, object: &Arc<Object>) -> Vec<CallId> {
    let key = &object.key;
    for index in &key.class.indexes {
        let sort_keys = find_sort_keys(objects, key, index);
        object.with_extra_records(|extra| extra.set_index_keys(&index.name, sort_keys));
    }
    for id in find_mappings(objects, key) {
        object.with_extra_records(|extra| extra.add_mapping(id, Mapping::of_head(id)));
    }
    let timers = find_keys::<1>(objects, key, DUE);
    let sessions = find_keys::<2>(objects, key, SESSION);
    let others = [LOCKED, LOST_CALL, FAILED].map(|kind| keys::join(kind, &[], &key.name));
    let stored_others = others.into_iter().filter(|it| objects.records().has(&key.class, it));
    let session_keys = sessions.iter().map(|it| it.to_vec()).chain(stored_others).collect();
    object.with_timer_keys(|keys| keys.extend(timers.iter().map(|it| it.to_vec())));
    object.with_session_keys(|keys| *keys = session_keys);
    objects.take_back(object);
    objects.wait_indexes().invalidate(object);

    let numbers = sessions.iter().map(|key| keys::split(key).numbers);
    // A key with the sequence number 0 is not a parked call. It only says that the session owns
    // something in the object.
    let parked = numbers.filter(|[_, sequence]| *sequence != 0);
    parked.map(|[session, sequence]| CallId { session: SessionId(session), sequence }).collect()
}

/// Returns the object's keys of one `kind`. Keys of that kind must consist of `N` numbers and an
/// object's name.
fn find_keys<const N: usize>(objects: &Objects, key: &Key, kind: &[u8]) -> Vec<Bytes> {
    let is_own = |found: &[u8]| keys::split::<N>(found).name == &*key.name;
    objects.records().select_keys(&key.class.name, kind, is_own)
}

/// Searches `index` for the object's entries, and returns their concatenated sort keys.
fn find_sort_keys(objects: &Objects, key: &Key, index: &Index) -> Vec<u8> {
    let is_own = |entry: &[u8]| keys::split_entry(index, entry).name == &*key.name;
    let prefix = keys::index_entry(&index.name, b"", "");
    let entries = objects.records().select_keys(&key.class.name, &prefix, is_own);
    entries.iter().flat_map(|entry| keys::split_entry(index, entry).sort_key).copied().collect()
}

/// Returns the id of each `SortedDict` of the object that has records in the table.
fn find_mappings(objects: &Objects, key: &Key) -> Vec<u64> {
    let prefix = item_key::prefix(&key.name);
    let mut ids = Vec::new();
    let mut start = Vec::new();
    while let Some(found) = objects.records().keys(&key.class.name, &prefix, &start, 1).pop() {
        let head = ItemKey::parse(&found).expect("it has the prefix of items").head;
        ids.push(found.slice(prefix.len()..).get_u64());
        // Continue after all items of this `SortedDict`. No sort key begins with the byte 255.
        start = [head, &[u8::MAX]].concat();
    }
    ids
}
