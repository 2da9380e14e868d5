//! Keeps the instances of unchanged objects, so that reads need not load them.

use std::sync::Arc;

use concoord_protocol::message::CacheLimit;
use foldhash::HashMap;
use hashlink::LinkedHashMap;

use crate::base::classes::Key;
use crate::base::object::Object;
use crate::python::cells::Exclusive;

/// An object with a larger record is *resident*: it is never evicted. Without sets, it is *large*.
pub(super) const RESIDENT_BYTES: usize = 1 << 20;

/// The estimated memory of an instance: a constant, and a multiple of the size of its record.
const OBJECT_BYTES: usize = 1500;
const BYTES_FACTOR: usize = 6;

/// A full collection of garbage visits each instance, while calls wait. So up to the largest default of the
/// limit, only this many are kept. Further small objects stay in the cache as records.
const INSTANCES_PER_GIB: usize = 130_000;

/// Garbage is collected once the records of dropped instances exceed this size and the cache.
const GARBAGE_BYTES_MIN: usize = 32 << 20;

pub(super) struct InstanceCache {
    limit: CacheLimit,
    state: Exclusive<State>,
}

#[derive(Default)]
struct State {
    /// These stay here while they are changed, too.
    resident: HashMap<Key, Arc<Object>>,
    /// The one that was unused for the longest time comes first.
    evictable: LinkedHashMap<Key, Arc<Object>>,
    /// How much of the limit the evictable ones take.
    size: usize,
    dropped_bytes: usize,
    /// The estimated memory of the resident objects at the last collection.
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

    /// Returns how much of the limit an object takes.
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

    /// Returns an object that is about to change.
    pub(super) fn take(&self, key: &Key) -> Option<Arc<Object>> {
        self.state.with(|state| {
            let Some(object) = state.evictable.remove(key) else {
                return state.resident.get(key).cloned();
            };
            state.size -= self.size_of(&object);
            Some(object)
        })
    }

    /// Keeps an object if it is resident. Returns whether it is.
    pub(super) fn keep_resident(&self, object: &Arc<Object>) -> bool {
        let size = object.size();
        let is_resident = size.is_large || size.bytes > RESIDENT_BYTES;
        if is_resident {
            self.state.with(|state| state.resident.insert(object.key.clone(), Arc::clone(object)));
        }
        is_resident
    }

    /// Keeps an object, and evicts others. Cached records take `record_bytes` of the limit.
    pub(super) fn keep(&self, object: &Arc<Object>, record_bytes: usize) {
        if self.keep_resident(object) {
            return;
        }
        let taken = if matches!(self.limit, CacheLimit::Bytes(_)) { record_bytes } else { 0 };
        let evicted = self.state.with(|state| {
            let mut evicted = Vec::new();
            state.size += self.size_of(object);
            while (state.size + taken > self.limit() || state.evictable.len() >= self.count_max())
                && let Some((_, oldest)) = state.evictable.pop_front()
            {
                state.size -= self.size_of(&oldest);
                state.dropped_bytes += oldest.size().bytes;
                evicted.push(oldest);
            }
            evicted
        });
        drop(evicted);
        self.state.with(|state| state.evictable.insert(object.key.clone(), Arc::clone(object)));
    }

    /// Drops all objects but the resident ones that are wanted.
    pub(super) fn retain(&self, is_wanted: impl Fn(&Key) -> bool) {
        let State { mut resident, .. } = self.state.with(std::mem::take);
        resident.retain(|key, _| is_wanted(key));
        self.state.with(|state| state.resident = resident);
    }

    /// Notes that a changed instance leaves the memory. `bytes` is the size of its record.
    pub(super) fn drop_changed(&self, key: &Key, bytes: usize) {
        self.state.with(|state| {
            state.dropped_bytes += bytes;
            state.resident.remove(key)
        });
    }

    /// Returns true whenever garbage must be collected. Only that frees an instance with cycles, and
    /// Python schedules it by the number of containers, however large their contents are.
    pub(super) fn take_collection_due(&self) -> bool {
        self.state.with(|state| {
            // A collection visits all objects in memory. So wait until as many were dropped.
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
