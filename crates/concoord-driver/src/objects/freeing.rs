//! Deletes the items of each `SortedDict` that was cleared or is no longer part of an object. A
//! *tombstone* record marks such a dropped `SortedDict`. It may have millions of items, so each log
//! entry deletes only some.

use std::sync::Arc;

use super::keys::{self, DROPPED};
use super::staging;
use super::table::Objects;
use crate::base::classes::Class;

/// For each class, one log entry deletes at most this many items, from at most this many
/// `SortedDict`s that were cleared or are no longer part of an object.
const FREED_ITEMS_MAX: usize = 1000;
const FREED_MAPPINGS_MAX: usize = 100;

/// The log time between two batches of deleted items. The pause lets the store keep up.
const PAUSE_MS: u64 = 20;

/// Deletes the next batch of items of dropped `SortedDict`s (cleared, or no longer part of an
/// object), in each class where that is due. Also drops the expired parts of unfinished restores.
pub(crate) fn free_due(objects: &Objects, clock_ms: u64) {
    for class in &objects.classes().by_name {
        if objects.headers().frees_at_ms(class).is_some_and(|due| due <= clock_ms) {
            let next_expiry = staging::drop_expired(objects, class, clock_ms);
            let has_more = free_next(objects, class);
            let next = if has_more { Some(clock_ms + PAUSE_MS) } else { next_expiry };
            objects.headers().set_frees_at_ms(class, next);
        }
    }
}

/// Deletes one batch of items in a class, and returns whether more may be left. The tombstone
/// record of each dropped `SortedDict` holds the key at which the deletion continues.
fn free_next(objects: &Objects, class: &Arc<Class>) -> bool {
    let records = objects.records();
    let tombstones = records.keys(&class.name, DROPPED, b"", FREED_MAPPINGS_MAX);
    let mut left = FREED_ITEMS_MAX;
    for tombstone in &tombstones {
        let start = records.get(class, tombstone.clone()).expect("it was just listed").value;
        let head = tombstone.slice(DROPPED.len()..);
        let items = records.keys(&class.name, &head, &start, left);
        left -= items.len();
        for item in &items {
            objects.delete_record(class, item.clone());
        }
        if left == 0
            && let Some(last) = items.last()
        {
            objects.replace_record(class, tombstone.clone(), 0, keys::after(last).into());
            return true;
        }
        objects.delete_record(class, tombstone.clone());
    }
    tombstones.len() == FREED_MAPPINGS_MAX
}
