//! Holds the parts of a large object that an operator restores from a backup in several calls.
//! These parts are *staged*: stored, but not yet in use.
//!
//! The parts are stored like the items of a `SortedDict` (a *mapping*). But these mappings have no
//! head record and belong to no object, so no method can see them. The last call of the restore
//! gives them to the object. If that call never comes, the parts are dropped after an hour.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use concoord_protocol::item_key::{self, ItemKey};
use serde::{Deserialize, Serialize};

use super::keys::STAGING;
use super::mappings;
use super::table::Objects;
use crate::base::classes::{Class, Key};
use crate::formats::extra_records::Mapping;

/// How long the parts of an unfinished restore are kept after the latest part has arrived.
const KEEP_MS: u64 = 3_600_000;

/// Lists the parts that one unfinished restore has sent for one object. This is a stored format.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Staging {
    expires_ms: u64,
    /// How many calls of the restore have added parts so far.
    pub(crate) parts: u64,
    /// Where the pieces of the object's main record are stored.
    record: Option<Staged>,
    /// Where the items of each `SortedDict` are stored, by the id that the `SortedDict` has in the
    /// backup.
    mappings: BTreeMap<u64, Staged>,
}

/// A stored `SortedDict` that belongs to no object yet: its id, and the number of its items.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(crate) struct Staged {
    pub(crate) id: u64,
    pub(crate) length: u64,
}

impl Staging {
    /// Reads what the restore with this number has sent for an object. The result is empty if the
    /// restore has sent nothing, or if its parts have expired.
    pub(crate) fn load(objects: &Objects, key: &Key, number: u64) -> Self {
        Self::at(objects, &key.class, record_key(key, number)).unwrap_or_default()
    }

    fn at(objects: &Objects, class: &Class, record_key: Bytes) -> Option<Self> {
        let record = objects.records().get(class, record_key)?;
        Some(postcard::from_bytes(&record.value).expect("a worker has written it"))
    }

    /// Stores this list of the restore's uploaded parts at the end of a call that has added a part,
    /// and restarts the time until the parts expire.
    pub(crate) fn save(mut self, objects: &Objects, key: &Key, number: u64, clock_ms: u64) {
        self.parts += 1;
        self.expires_ms = clock_ms + KEEP_MS;
        let value = postcard::to_vec(&self).expect("it has only numbers");
        objects.replace_record(&key.class, record_key(key, number), 0, value.into());
        let headers = objects.headers();
        let due = headers.frees_at_ms(&key.class).unwrap_or(u64::MAX);
        headers.set_frees_at_ms(&key.class, Some(due.min(self.expires_ms)));
    }

    pub(crate) fn add_piece_of_record(&mut self, objects: &Objects, key: &Key, piece: Bytes) {
        let staged = self.record.get_or_insert_with(|| Staged::new(objects, key));
        staged.add(objects, key, &staged.length.to_be_bytes(), 0, piece);
    }

    /// Returns the destination for the items of the `SortedDict` that has this id in the backup.
    /// Creates it at the first use.
    pub(crate) fn mapping(&mut self, objects: &Objects, key: &Key, id: u64) -> &mut Staged {
        self.mappings.entry(id).or_insert_with(|| Staged::new(objects, key))
    }

    pub(crate) fn record(&self, objects: &Objects, key: &Key) -> Vec<u8> {
        let Some(Staged { id, length }) = self.record else { return Vec::new() };
        let head = item_key::head(&key.name, id);
        let mut record = Vec::new();
        for number in 0..length {
            let piece =
                objects.records().get(&key.class, [&*head, &number.to_be_bytes()].concat().into());
            record.extend_from_slice(&piece.expect("it was staged").value);
        }
        record
    }

    /// Removes the `SortedDict` that has this id in the backup from the list of uploaded parts, and
    /// returns it. [`Staging::end`] then leaves its items alone.
    pub(crate) fn take(&mut self, id: u64) -> Option<Staged> {
        self.mappings.remove(&id)
    }

    /// Ends the restore: deletes the list of its uploaded parts, and drops all parts that
    /// [`Staging::take`] has not taken.
    pub(crate) fn end(self, objects: &Objects, key: &Key, number: u64) {
        for staged in self.record.iter().chain(self.mappings.values()) {
            mappings::drop_one(objects, key, &Mapping::without_head(staged.id, staged.length));
        }
        objects.delete_record(&key.class, record_key(key, number));
    }
}

impl Staged {
    fn new(objects: &Objects, key: &Key) -> Self {
        Self { id: objects.unique_number(&key.class, 0), length: 0 }
    }

    pub(crate) fn add(
        &mut self,
        objects: &Objects,
        key: &Key,
        sort_key: &[u8],
        version: u64,
        record: Bytes,
    ) {
        let head = item_key::head(&key.name, self.id);
        objects.add_record(&key.class, [&head, sort_key].concat().into(), version, record);
        self.length += 1;
    }
}

/// Drops the parts of all unfinished restores of an object, because the object is being removed.
pub(crate) fn drop_all(objects: &Objects, key: &Key) {
    // Each unfinished restore sets `frees_at_ms`. So if that is not set, there is nothing to search
    // for.
    if objects.headers().frees_at_ms(&key.class).is_some() {
        let prefix = [STAGING, &item_key::prefix(&key.name)].concat();
        drop_until(objects, &key.class, &prefix, u64::MAX);
    }
}

/// Drops the parts of the unfinished restores that have expired. Returns the log time at which the
/// next remaining restore expires.
pub(super) fn drop_expired(objects: &Objects, class: &Arc<Class>, clock_ms: u64) -> Option<u64> {
    drop_until(objects, class, STAGING, clock_ms)
}

fn drop_until(objects: &Objects, class: &Arc<Class>, prefix: &[u8], clock_ms: u64) -> Option<u64> {
    let mut later = Vec::new();
    for found in objects.records().select_keys(&class.name, prefix, |_| true) {
        let staging = Staging::at(objects, class, found.clone()).expect("it was just listed");
        if staging.expires_ms > clock_ms {
            later.push(staging.expires_ms);
            continue;
        }
        let head = found.strip_prefix(STAGING).and_then(ItemKey::parse);
        let head = head.expect("a worker has written it");
        staging.end(objects, &Key::new(class, head.name), head.id());
    }
    later.into_iter().min()
}

fn record_key(key: &Key, number: u64) -> Bytes {
    [STAGING, &item_key::head(&key.name, number)].concat().into()
}
