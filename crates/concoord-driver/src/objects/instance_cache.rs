//! Keeps the instances of unchanged objects, so that reads need not load them.

use std::sync::Arc;

use concoord_protocol::message::CacheLimit;
use foldhash::HashMap;
use hashlink::LinkedHashMap;

use crate::base::classes::Key;
use crate::base::object::Object;
use crate::python::cells::Exclusive;

/// An object whose record has more bytes than this is *resident*: the cache never evicts it. A
/// resident object without sets and without a `SortedDict` is also *large*: a forked process saves
/// it.
pub(super) const RESIDENT_BYTES: usize = 1 << 20;

/// The memory of an instance is estimated as `OBJECT_BYTES`, plus `BYTES_FACTOR` times the size of
/// its record.
const OBJECT_BYTES: usize = 1500;
const BYTES_FACTOR: usize = 6;

/// The cache keeps at most this many instances for each started GiB of its limit. Python's full
/// garbage collection examines every instance while calls wait, so their number must stay moderate.
/// Further small objects are cached only as records.
const INSTANCES_PER_GIB: usize = 130_000;

/// The worker runs Python's garbage collector when the record sizes of the dropped instances add up
/// to more than this, and to more than the cache's limit.
const GARBAGE_BYTES_MIN: usize = 32 << 20;

pub(super) struct InstanceCache {
    limit: CacheLimit,
    state: Exclusive<State>,
}

#[derive(Default)]
struct State {
    /// The objects that are too big to evict. Unlike other objects, they stay in the cache while
    /// they have unsaved changes.
    resident: HashMap<Key, Arc<Object>>,
    /// The objects that may be evicted, the least recently used one first.
    evictable: LinkedHashMap<Key, Arc<Object>>,
    /// How much of the cache's limit the objects in `evictable` take.
    size: usize,
    dropped_bytes: usize,
    /// The estimated memory of the resident objects (above 1 MiB, and never evicted) at the last
    /// garbage collection.
    visited_bytes: usize,
}

impl InstanceCache {
    pub(super) fn new(limit: CacheLimit) -> Self {
        Self { limit, state: Exclusive::default() }
    }

    pub(super) const fn limit(&self) -> usize {
        let (CacheLimit::Bytes(limit) | CacheLimit::Objects(limit)) = self.limit;
        limit as usize
    }

    fn count_max(&self) -> usize {
        match self.limit {
            CacheLimit::Bytes(bytes) => INSTANCES_PER_GIB * bytes.div_ceil(1 << 30).max(1) as usize,
            CacheLimit::Objects(_) => usize::MAX,
        }
    }

    /// Returns how much of the cache's limit an object takes: its estimated memory, or 1 if the
    /// limit counts objects.
    pub(super) fn size_of(&self, object: &Object) -> usize {
        let bytes = object.size().bytes;
        match self.limit {
            _ if bytes == 0 => 0,
            CacheLimit::Bytes(_) => OBJECT_BYTES + BYTES_FACTOR * bytes,
            CacheLimit::Objects(_) => 1,
        }
    }

    pub(super) fn get(&self, key: &Key) -> Option<Arc<Object>> {
        self.state.with(|state| {
            state.resident.get(key).cloned().or_else(|| state.evictable.to_back(key).cloned())
        })
    }

    pub(super) fn is_resident(&self, key: &Key) -> bool {
        self.state.with(|state| state.resident.contains_key(key))
    }

    /// Returns a cached object that is about to change, and removes it from the cache so that it
    /// can't be evicted. A resident object (above 1 MiB) is never evicted, and so stays in the
    /// cache.
    pub(super) fn take(&self, key: &Key) -> Option<Arc<Object>> {
        self.state.with(|state| {
            let Some(object) = state.evictable.remove(key) else {
                return state.resident.get(key).cloned();
            };
            state.size -= self.size_of(&object);
            Some(object)
        })
    }

    /// Adds an object to the resident objects, which are never evicted, if its record is big
    /// enough. Returns whether the object is resident.
    pub(super) fn keep_resident(&self, object: &Arc<Object>) -> bool {
        let is_resident = is_big(object);
        if is_resident {
            self.state.with(|state| state.resident.insert(object.key.clone(), Arc::clone(object)));
        }
        is_resident
    }

    /// Adds an object to the cache, and evicts others to make room. The cache of records shares the
    /// same limit, and currently takes `record_bytes` of it.
    pub(super) fn keep(&self, object: &Arc<Object>, record_bytes: usize) {
        if self.keep_resident(object) {
            return;
        }
        self.state.with(|state| state.size += self.size_of(object));
        self.evict(record_bytes, self.count_max() - 1);
        self.state.with(|state| state.evictable.insert(object.key.clone(), Arc::clone(object)));
    }

    /// Adds an object that a search has loaded, but only if the cache has room for it. Such an
    /// object is the first to be evicted, and never becomes resident.
    pub(super) fn keep_if_room(&self, object: &Arc<Object>, record_bytes: usize) {
        // The search has also added the object's record to the cache of records.
        self.evict(record_bytes, self.count_max());
        let needed = self.size_of(object) + self.taken_by(record_bytes);
        self.state.with(|state| {
            let has_room =
                state.size + needed <= self.limit() && state.evictable.len() < self.count_max();
            if has_room && !is_big(object) {
                state.size += self.size_of(object);
                state.evictable.insert(object.key.clone(), Arc::clone(object));
                state.evictable.to_front(&object.key);
            } else {
                state.dropped_bytes += object.size().bytes;
            }
        });
    }

    /// Evicts objects until the cache keeps its limit, and has at most `count_max` of them.
    fn evict(&self, record_bytes: usize, count_max: usize) {
        let taken = self.taken_by(record_bytes);
        let evicted = self.state.with(|state| {
            let mut evicted = Vec::new();
            while (state.size + taken > self.limit() || state.evictable.len() > count_max)
                && let Some((_, oldest)) = state.evictable.pop_front()
            {
                state.size -= self.size_of(&oldest);
                state.dropped_bytes += oldest.size().bytes;
                evicted.push(oldest);
            }
            evicted
        });
        drop(evicted);
    }

    /// Returns how much of the limit the cache of records takes.
    const fn taken_by(&self, record_bytes: usize) -> usize {
        if matches!(self.limit, CacheLimit::Bytes(_)) { record_bytes } else { 0 }
    }

    /// Empties the cache, except for the resident objects (above 1 MiB) that satisfy `is_wanted`.
    pub(super) fn retain(&self, is_wanted: impl Fn(&Key) -> bool) {
        let State { mut resident, .. } = self.state.with(std::mem::take);
        resident.retain(|key, _| is_wanted(key));
        self.state.with(|state| state.resident = resident);
    }

    /// Notes that the instance of a changed object is dropped, and so becomes garbage. `bytes` is
    /// the size of its record.
    pub(super) fn drop_changed(&self, key: &Key, bytes: usize) {
        self.state.with(|state| {
            state.dropped_bytes += bytes;
            state.resident.remove(key)
        });
    }

    /// Returns true if the worker should run Python's garbage collector now, and then resets the
    /// count. Only the collector frees a dropped instance with reference cycles. Python would run
    /// it too rarely, because Python counts containers and ignores their size.
    pub(super) fn take_collection_due(&self) -> bool {
        self.state.with(|state| {
            // A collection examines all objects in memory. It is worth that time only when about as
            // many bytes have been dropped as are still in use.
            let limit = self.limit().max(GARBAGE_BYTES_MIN) + state.visited_bytes;
            if state.dropped_bytes <= limit {
                return false;
            }
            let resident_bytes: usize = state.resident.values().map(|it| it.size().bytes).sum();
            state.dropped_bytes = 0;
            state.visited_bytes = BYTES_FACTOR * resident_bytes;
            true
        })
    }
}

/// Whether the record of an object is big enough to make the object resident.
fn is_big(object: &Object) -> bool {
    let size = object.size();
    size.is_large || size.bytes > RESIDENT_BYTES
}
