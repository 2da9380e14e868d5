//! Caches small records in the worker. A record takes only a fraction of the memory of the loaded
//! instance.

use std::hash::BuildHasher;

use bytes::{Buf, BufMut, Bytes};
use concoord_protocol::message::CacheLimit;
use concoord_store::Versioned;
use foldhash::fast::RandomState;
use hashbrown::HashTable;

/// Records with more bytes than this are not cached. Unpickling such a record takes longer than
/// reading it from the store, so the cache would save little.
const VALUE_BYTES_MAX: usize = 4 << 10;

/// The estimated memory that the hash table and the allocator add to each record. After many
/// evictions, the table has up to five slots per record, and the heap has gaps.
const OVERHEAD_BYTES: usize = 190;

/// Tests give the cache's limit as a number of objects. Such a limit allows this many bytes of
/// records per object.
const BYTES_PER_OBJECT: u64 = 1 << 10;

/// The bytes at the beginning of a [`Packed`] record: two for the number of its class, and two for
/// the length of its key.
const ID_BYTES: usize = 4;

/// Returns the cache's limit in bytes. The limit covers instances, records and keys together.
pub(super) const fn bytes_of(limit: CacheLimit) -> usize {
    match limit {
        CacheLimit::Bytes(bytes) => bytes as usize,
        CacheLimit::Objects(count) => count.saturating_mul(BYTES_PER_OBJECT) as usize,
    }
}

/// A record in one allocation: the number of its class, the length of its key, its key, its version
/// and its value.
struct Packed(Box<[u8]>);

impl Packed {
    fn new(class: usize, key: &[u8], Versioned { version, value }: &Versioned) -> Option<Self> {
        let mut bytes = Vec::with_capacity(ID_BYTES + key.len() + size_of::<u64>() + value.len());
        bytes.put_u16(class.try_into().ok()?);
        bytes.put_u16(key.len().try_into().ok()?);
        bytes.put_slice(key);
        bytes.put_u64(*version);
        bytes.put_slice(value);
        Some(Self(bytes.into()))
    }

    fn id(&self) -> Id<'_> {
        let mut bytes = &*self.0;
        let class = bytes.get_u16().into();
        let length = bytes.get_u16().into();
        let (key, _) = bytes.split_at(length);
        Id { class, key }
    }

    fn record(&self) -> Versioned {
        let mut bytes = &*self.0;
        bytes.advance(ID_BYTES + self.id().key.len());
        let version = bytes.get_u64();
        Versioned { version, value: Bytes::copy_from_slice(bytes) }
    }

    fn size(&self) -> usize {
        self.0.len() + OVERHEAD_BYTES
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
struct Id<'a> {
    class: usize,
    key: &'a [u8],
}

/// A cache of records that evicts at random, because that needs no memory for bookkeeping. The
/// choice matters little: objects in constant use stay loaded as instances anyway.
pub(super) struct RecordCache {
    records: HashTable<Packed>,
    hasher: RandomState,
    evictions: u64,
    bytes: usize,
    bytes_max: usize,
}

impl RecordCache {
    /// Creates a cache that takes at most five eighths of `limit`. The cache of instances gets the
    /// memory that this cache does not use.
    pub(super) fn new(limit: CacheLimit) -> Self {
        Self {
            records: HashTable::new(),
            hasher: RandomState::default(),
            evictions: 0,
            bytes: 0,
            bytes_max: bytes_of(limit) / 8 * 5,
        }
    }

    pub(super) const fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn has(&self, class: usize, key: &[u8]) -> bool {
        self.find(Id { class, key }).is_some()
    }

    pub(super) fn get(&self, class: usize, key: &[u8]) -> Option<Versioned> {
        self.find(Id { class, key }).map(Packed::record)
    }

    /// Updates the cache after a record was read or written. `None` removes the record from the
    /// cache.
    pub(super) fn set(&mut self, class: usize, key: &[u8], record: Option<&Versioned>) {
        let id = Id { class, key };
        let hash = self.hasher.hash_one(id);
        if let Ok(entry) = self.records.find_entry(hash, |it| it.id() == id) {
            let (old, _) = entry.remove();
            self.bytes -= old.size();
        }
        let Some(record) = record else { return };
        // A record with an empty value is only ever listed by its key, so caching it would not
        // help.
        if record.value.is_empty() || record.value.len() > VALUE_BYTES_MAX {
            return;
        }
        let Some(new) = Packed::new(class, key, record) else { return };
        self.bytes += new.size();
        self.records.insert_unique(hash, new, |it| self.hasher.hash_one(it.id()));
        while self.bytes > self.bytes_max {
            self.evictions += 1;
            let bucket = self.hasher.hash_one(self.evictions) as usize % self.records.num_buckets();
            if let Ok(entry) = self.records.get_bucket_entry(bucket) {
                let (evicted, _) = entry.remove();
                self.bytes -= evicted.size();
            }
        }
    }

    fn find(&self, id: Id<'_>) -> Option<&Packed> {
        self.records.find(self.hasher.hash_one(id), |it| it.id() == id)
    }
}
