//! Keeps the instances of unchanged objects, so that reads need not load them.

use std::sync::Arc;

use concoord_protocol::message::CacheLimit;
use foldhash::HashMap;
use hashlink::LinkedHashMap;

use crate::driver::classes::Key;
use crate::driver::object::Object;

/// An object with a larger record is never evicted. Without sets, it is *large*.
pub(super) const RESIDENT_BYTES: usize = 1 << 20;

/// The estimated memory of an instance: a constant, and a multiple of the size of its record.
const OBJECT_BYTES: usize = 1500;
const BYTES_FACTOR: usize = 6;

/// Garbage is collected once the records of dropped instances exceed this size and the cache.
const GARBAGE_BYTES_MIN: usize = 32 << 20;

pub(super) struct InstanceCache {
    limit: CacheLimit,
    /// These stay here while they are changed, too.
    resident: HashMap<Key, Arc<Object>>,
    /// The one that was unused for the longest time comes first.
    evictable: LinkedHashMap<Key, Arc<Object>>,
    size: usize,
    dropped_bytes: usize,
    /// The estimated memory of the resident objects at the last collection.
    visited_bytes: usize,
}

impl InstanceCache {
    pub(super) fn new(limit: CacheLimit) -> Self {
        let (resident, evictable) = Default::default();
        Self { limit, resident, evictable, size: 0, dropped_bytes: 0, visited_bytes: 0 }
    }

    pub(super) const fn limit(&self) -> usize {
        let (CacheLimit::Bytes(limit) | CacheLimit::Objects(limit)) = self.limit;
        limit as usize
    }

    /// Returns how much of the limit an object takes.
    pub(super) fn size_of(&self, object: &Object) -> usize {
        match (object.fields.lock().size, self.limit) {
            (0, _) => 0,
            (bytes, CacheLimit::Bytes(_)) => OBJECT_BYTES + BYTES_FACTOR * bytes,
            (_, CacheLimit::Objects(_)) => 1,
        }
    }

    pub(super) fn get(&mut self, key: &Key) -> Option<Arc<Object>> {
        self.resident.get(key).cloned().or_else(|| self.evictable.to_back(key).cloned())
    }

    pub(super) fn is_resident(&self, key: &Key) -> bool {
        self.resident.contains_key(key)
    }

    /// Returns an object that is about to change.
    pub(super) fn take(&mut self, key: &Key) -> Option<Arc<Object>> {
        let object = self.evictable.remove(key).inspect(|it| self.size -= self.size_of(it));
        object.or_else(|| self.resident.get(key).cloned())
    }

    /// Keeps an object if it is never evicted. Returns whether it is such a one.
    pub(super) fn keep_resident(&mut self, object: &Arc<Object>) -> bool {
        let fields = object.fields.lock();
        let is_resident = fields.is_large || fields.size > RESIDENT_BYTES;
        self.resident.extend(is_resident.then(|| (object.key.clone(), Arc::clone(object))));
        is_resident
    }

    /// Keeps an object. Cached records take so many bytes of the limit.
    pub(super) fn keep(&mut self, object: &Arc<Object>, record_bytes: usize) {
        if self.keep_resident(object) {
            return;
        }
        let taken = if matches!(self.limit, CacheLimit::Bytes(_)) { record_bytes } else { 0 };
        self.size += self.size_of(object);
        while self.size + taken > self.limit()
            && let Some((_, evicted)) = self.evictable.pop_front()
        {
            self.size -= self.size_of(&evicted);
            self.dropped_bytes += evicted.fields.lock().size;
        }
        self.evictable.insert(object.key.clone(), Arc::clone(object));
    }

    /// A changed instance leaves the memory. Its record has so many bytes.
    pub(super) fn drop_changed(&mut self, key: &Key, bytes: usize) {
        self.resident.remove(key);
        self.dropped_bytes += bytes;
    }

    /// Returns true whenever garbage must be collected. Only that frees an instance with cycles, and
    /// Python schedules it by the number of containers, however large their contents are.
    pub(super) fn take_collection_due(&mut self) -> bool {
        // A collection visits all objects in memory. So wait until as many were dropped.
        let is_due = self.dropped_bytes > self.limit().max(GARBAGE_BYTES_MIN) + self.visited_bytes;
        if is_due {
            let resident: usize = self.resident.values().map(|it| it.fields.lock().size).sum();
            (self.dropped_bytes, self.visited_bytes) = (0, BYTES_FACTOR * resident);
        }
        is_due
    }
}
