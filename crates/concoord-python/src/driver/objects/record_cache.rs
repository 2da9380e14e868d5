//! Keeps small records in the worker. They take a fraction of the memory of their instances.

use std::hash::BuildHasher;

use bytes::{Buf, BufMut, Bytes};
use concoord_protocol::message::CacheLimit;
use concoord_store::Versioned;
use foldhash::fast::RandomState;
use hashbrown::HashTable;

/// Loading a larger record takes longer than reading it from the store.
const VALUE_BYTES_MAX: usize = 4 << 10;

/// What the table and the allocator add to each record. After many evictions, the table has up to
/// five slots for each, and the heap has gaps.
const OVERHEAD_BYTES: usize = 190;

/// A limit in objects, which tests use, allows so many bytes for each.
const BYTES_PER_OBJECT: u64 = 1 << 10;

/// A record in one allocation: the number of its class, the length of its key, its key, its version
/// and its value.
struct Packed(Box<[u8]>);

impl Packed {
    fn new(class: usize, key: &[u8], Versioned { version, value }: &Versioned) -> Option<Self> {
        let mut bytes = Vec::with_capacity(12 + key.len() + value.len());
        bytes.put_u16(class.try_into().ok()?);
        bytes.put_u16(key.len().try_into().ok()?);
        bytes.put_slice(key);
        bytes.put_u64(*version);
        bytes.put_slice(value);
        Some(Self(bytes.into()))
    }

    /// Returns the class and the key, and the rest.
    fn split(&self) -> ((usize, &[u8]), &[u8]) {
        let mut bytes = &*self.0;
        let (class, length) = (bytes.get_u16(), bytes.get_u16());
        let (key, rest) = bytes.split_at(length.into());
        ((class.into(), key), rest)
    }

    fn size(&self) -> usize {
        self.0.len() + OVERHEAD_BYTES
    }
}

/// Evicts at random, which needs no memory. Objects in constant use stay loaded anyway.
pub(super) struct RecordCache {
    records: HashTable<Packed>,
    hasher: RandomState,
    evictions: u64,
    bytes: usize,
    bytes_max: usize,
}

impl RecordCache {
    /// Takes at most five eighths of the limit. Instances get what it does not use.
    pub(super) fn new(limit: CacheLimit) -> Self {
        let bytes_max = match limit {
            CacheLimit::Bytes(bytes) => bytes / 8 * 5,
            CacheLimit::Objects(count) => count.saturating_mul(BYTES_PER_OBJECT),
        };
        let (records, hasher) = Default::default();
        Self { records, hasher, evictions: 0, bytes: 0, bytes_max: bytes_max as usize }
    }

    pub(super) const fn bytes(&self) -> usize {
        self.bytes
    }

    fn find(&self, id: (usize, &[u8])) -> Option<&Packed> {
        self.records.find(self.hasher.hash_one(id), |it| it.split().0 == id)
    }

    pub(super) fn has(&self, class: usize, key: &[u8]) -> bool {
        self.find((class, key)).is_some()
    }

    pub(super) fn get(&self, class: usize, key: &[u8]) -> Option<Versioned> {
        let (_, mut rest) = self.find((class, key))?.split();
        Some(Versioned { version: rest.get_u64(), value: Bytes::copy_from_slice(rest) })
    }

    /// Follows a record. Those without a value are only ever listed.
    pub(super) fn set(&mut self, class: usize, key: &[u8], record: Option<&Versioned>) {
        let hash = self.hasher.hash_one((class, key));
        if let Ok(old) = self.records.find_entry(hash, |it| it.split().0 == (class, key)) {
            self.bytes -= old.remove().0.size();
        }
        let record = record.filter(|it| (1..=VALUE_BYTES_MAX).contains(&it.value.len()));
        let Some(new) = record.and_then(|it| Packed::new(class, key, it)) else { return };
        self.bytes += new.size();
        self.records.insert_unique(hash, new, |it| self.hasher.hash_one(it.split().0));
        while self.bytes > self.bytes_max {
            self.evictions += 1;
            let bucket = self.hasher.hash_one(self.evictions) as usize % self.records.num_buckets();
            if let Ok(evicted) = self.records.get_bucket_entry(bucket) {
                self.bytes -= evicted.remove().0.size();
            }
        }
    }
}
