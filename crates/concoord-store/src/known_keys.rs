//! A cache of which keys exist in a table. For some ranges of keys, called *spans*, the cache knows
//! every key. So within a span it can list keys, or tell that a key does not exist, without reading
//! the store.

use std::collections::BTreeMap;
use std::ops::Bound;

use bytes::Bytes;

use crate::key_range::KeyRange;

/// A span (a cached range of keys) is split in two when it reaches this many keys. That keeps
/// insertions fast, since each insertion shifts the later keys of its span.
const SPAN_KEYS_MAX: usize = 128;

/// The estimated memory that a cached key needs in addition to its own bytes. This includes the
/// unused capacity of the vector that holds the key.
const KEY_BYTES: usize = 56;

/// The estimated memory that a span (a cached range of keys) needs in addition to its keys and its
/// two bounds.
const SPAN_BYTES: usize = 200;

/// A range of keys for which the cache knows every existing key. The range ends before `stop`, and
/// its start is its key in `KnownKeys::spans`.
struct Span {
    stop: Bytes,
    keys: Vec<Box<[u8]>>,
    /// Whether this cached range of keys was used since [`KnownKeys::evict`] last looked at it. A
    /// used range is not evicted in that pass.
    is_used: bool,
}

impl Span {
    fn position(&self, key: &[u8]) -> Result<usize, usize> {
        self.keys.binary_search_by(|it| (**it).cmp(key))
    }

    fn count_before(&self, key: &[u8]) -> usize {
        self.keys.partition_point(|it| **it < *key)
    }

    fn size(&self, start: &[u8]) -> usize {
        let keys: usize = self.keys.iter().map(|key| KEY_BYTES + key.len()).sum();
        SPAN_BYTES + start.len() + self.stop.len() + keys
    }
}

/// The cache for one table: the ranges of keys in which all existing keys are known.
#[derive(Default)]
pub(crate) struct KnownKeys {
    /// The cached ranges, each under the key at which it starts. The ranges don't overlap.
    spans: BTreeMap<Bytes, Span>,
    bytes: usize,
    /// The key at which the next search for a cached range of keys to evict starts. This is the
    /// "hand" of the clock algorithm for caches.
    hand: Bytes,
}

impl KnownKeys {
    /// Returns an estimate of the memory that this cache uses, in bytes.
    pub(crate) const fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns whether a record with this key exists, or `None` if the key is outside all cached
    /// ranges.
    pub(crate) fn has(&mut self, key: &[u8]) -> Option<bool> {
        let (_, span) = self.span_of(key)?;
        span.is_used = true;
        Some(span.position(key).is_ok())
    }

    /// Updates the cache after a record was written (`exists` is true) or deleted. Returns whether
    /// the record existed before, or `None` if the key is outside all cached ranges.
    pub(crate) fn follow(&mut self, key: &[u8], exists: bool) -> Option<bool> {
        let (_, span) = self.span_of(key)?;
        let position = span.position(key);
        match position {
            Ok(at) if !exists => {
                span.keys.remove(at);
                self.bytes -= KEY_BYTES + key.len();
            }
            Err(at) if exists => {
                span.keys.insert(at, key.into());
                let is_full = span.keys.len() >= SPAN_KEYS_MAX;
                let middle = if is_full { span.keys.get(SPAN_KEYS_MAX / 2) } else { None };
                let middle = middle.map(|it| Bytes::copy_from_slice(it));
                self.bytes += KEY_BYTES + key.len();
                if let Some(middle) = middle {
                    self.split_at(&middle);
                }
            }
            Ok(_) | Err(_) => {}
        }
        Some(position.is_ok())
    }

    /// Drops the cached range that contains this key, if there is such a range.
    pub(crate) fn forget(&mut self, key: &[u8]) {
        if let Some(start) = self.span_of(key).map(|(start, _)| start.clone()) {
            self.remove(&start);
        }
    }

    /// Lists up to `count` keys of `range` from the cache, in the direction of the range. `take` is
    /// called with one slice of keys for each span, and each slice is in ascending order.
    ///
    /// If the listing reaches keys that are not cached before it has `count` keys, this returns the
    /// remaining range, which the caller must read from the store. Otherwise it returns `None`.
    pub(crate) fn walk(
        &mut self,
        range: &KeyRange,
        mut count: usize,
        mut take: impl FnMut(&[Box<[u8]>]),
    ) -> Option<KeyRange> {
        let mut rest = range.clone();
        while !rest.is_empty() && count > 0 {
            let next = if rest.is_reverse {
                self.span_before(&rest.stop)
            } else {
                self.span_of(&rest.start)
            };
            let Some((start, span)) = next else { return Some(rest) };
            span.is_used = true;
            let mut within = span.count_before(&rest.start)..span.count_before(&rest.stop);
            let taken = within.len().min(count);
            count -= taken;
            if rest.is_reverse {
                within.start = within.end - taken;
                rest.stop = start.clone();
            } else {
                within.end = within.start + taken;
                rest.start = span.stop.clone();
            }
            take(span.keys.get(within).unwrap_or_default());
        }
        None
    }

    /// Returns `range` with its far end extended up to the next cached range, or to the end of the
    /// table. The caller can then read ahead without reading keys that are already cached.
    pub(crate) fn widened(&self, range: &KeyRange) -> KeyRange {
        let mut wide = range.clone();
        if range.is_reverse {
            let before = self.spans.range::<Bytes, _>(..&range.start).next_back();
            let known_end = before.map(|(_, span)| span.stop.clone()).unwrap_or_default();
            wide.start = wide.start.min(known_end);
        } else if let Some((start, _)) = self.spans.range::<Bytes, _>(&range.stop..).next() {
            wide.stop = start.clone();
        } else {
            wide.stop = wide.stop.max(Bytes::from_static(&[u8::MAX]));
        }
        wide
    }

    /// Caches the fact that `keys` are all the keys that exist in `range`. They must be sorted in
    /// the direction of the range.
    pub(crate) fn learn(&mut self, range: &KeyRange, keys: &[Bytes]) {
        self.split_at(&range.start);
        self.split_at(&range.stop);
        let covered = self.spans.range::<Bytes, _>(&range.start..&range.stop);
        for start in Vec::from_iter(covered.map(|(start, _)| start.clone())) {
            self.remove(&start);
        }
        let mut ascending: Vec<_> = range.order(keys.iter()).map(|key| Box::from(&**key)).collect();
        // Copy the bounds. They may be slices of a large buffer, which the cache would otherwise
        // keep alive.
        let mut stop = Bytes::copy_from_slice(&range.stop);
        while ascending.len() >= SPAN_KEYS_MAX {
            let last = ascending.split_off(ascending.len() - SPAN_KEYS_MAX / 2);
            let start = Bytes::copy_from_slice(last.first().expect("it has half of a span"));
            self.insert(start.clone(), Span { stop, keys: last, is_used: true });
            stop = start;
        }
        ascending.shrink_to_fit();
        self.insert(
            Bytes::copy_from_slice(&range.start),
            Span { stop, keys: ascending, is_used: true },
        );
    }

    /// Drops one cached range to free memory, unless the cache is empty. A range that was used
    /// recently is skipped once (the clock algorithm).
    pub(crate) fn evict(&mut self) {
        while !self.spans.is_empty() {
            let Some((start, span)) = self.spans.range_mut::<Bytes, _>(&self.hand..).next() else {
                self.hand = Bytes::new();
                continue;
            };
            self.hand = span.stop.clone();
            if !std::mem::take(&mut span.is_used) {
                let start = start.clone();
                self.remove(&start);
                return;
            }
        }
    }

    fn span_of(&mut self, key: &[u8]) -> Option<(&Bytes, &mut Span)> {
        let up_to_key = (Bound::Unbounded, Bound::Included(key));
        self.spans.range_mut::<[u8], _>(up_to_key).next_back().filter(|(_, it)| *key < *it.stop)
    }

    /// Returns the cached range that covers the keys just below `key`. A listing in reverse order
    /// continues there.
    fn span_before(&mut self, key: &Bytes) -> Option<(&Bytes, &mut Span)> {
        self.spans.range_mut::<Bytes, _>(..key).next_back().filter(|(_, it)| *key <= it.stop)
    }

    /// Splits the cached range that contains `key` in two, so that the second range starts at
    /// `key`.
    fn split_at(&mut self, key: &[u8]) {
        let start = self.span_of(key).map(|(start, _)| start.clone());
        let Some(start) = start.filter(|start| start != key) else { return };
        let mut low = self.remove(&start);
        let middle = Bytes::copy_from_slice(key);
        let keys = low.keys.split_off(low.count_before(key));
        let stop = std::mem::replace(&mut low.stop, middle.clone());
        low.keys.shrink_to_fit();
        self.insert(middle, Span { stop, keys, is_used: low.is_used });
        self.insert(start, low);
    }

    fn insert(&mut self, start: Bytes, span: Span) {
        self.bytes += span.size(&start);
        self.spans.insert(start, span);
    }

    fn remove(&mut self, start: &Bytes) -> Span {
        let span = self.spans.remove(start).expect("the span was just found");
        self.bytes -= span.size(start);
        span
    }
}
