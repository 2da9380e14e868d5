//! Deletes the items of dropped mappings, a part at a time.

use std::sync::Arc;

use super::keys::{self, DROPPED};
use super::staging;
use super::table::Objects;
use crate::base::classes::Class;

/// A log entry frees at most this many items of a class, in at most this many mappings.
const FREED_ITEMS_MAX: usize = 1000;
const FREED_MAPPINGS_MAX: usize = 100;

/// The next part follows after this log time, so that the store keeps up.
const PAUSE_MS: u64 = 20;

/// Frees the next items of dropped mappings, if it is time for that.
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

/// Returns whether more may be left. The value of a tombstone is the key at which to continue.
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
