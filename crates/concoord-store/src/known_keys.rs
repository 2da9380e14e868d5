//! Remembers all keys in some ranges of each table. That answers listings, and tells that a key is absent.

use std::collections::BTreeMap;
use std::ops::Bound;

use bytes::Bytes;

use crate::key_range::KeyRange;

/// A span that grows to this many keys is split. An insertion moves the keys after it.
const SPAN_KEYS_MAX: usize = 128;

/// The memory of a key besides its bytes, with spare room in its span.
const KEY_BYTES: usize = 56;

/// The memory of a span besides its keys and its ends.
const SPAN_BYTES: usize = 200;

/// A range whose keys are all known.
struct Span {
    stop: Bytes,
    keys: Vec<Box<[u8]>>,
    /// Whether it was used since the eviction has last passed it.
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

/// The known ranges of one table.
#[derive(Default)]
pub(crate) struct KnownKeys {
    /// By their least keys. They don't overlap.
    spans: BTreeMap<Bytes, Span>,
    bytes: usize,
    /// Where the eviction continues.
    hand: Bytes,
}

impl KnownKeys {
    /// Returns the estimated memory.
    pub(crate) const fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns whether there is a record with this key, if that is known.
    pub(crate) fn has(&mut self, key: &[u8]) -> Option<bool> {
        let (_, span) = self.span_of(key)?;
        span.is_used = true;
        Some(span.position(key).is_ok())
    }

    /// Follows the change of a record. Returns what [`Self::has`] has said before.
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

    /// Forgets the span of a key.
    pub(crate) fn forget(&mut self, key: &[u8]) {
        if let Some(start) = self.span_of(key).map(|(start, _)| start.clone()) {
            self.remove(&start);
        }
    }

    /// Passes the first `count` keys of a range to `take`, in parts that are each in ascending order.
    /// Returns the rest of the range if it begins with unknown keys, and more are wanted.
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

    /// Extends a range in its direction, as far as the keys are unknown.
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

    /// Notes that a range has just these keys, which are in its direction.
    pub(crate) fn learn(&mut self, range: &KeyRange, keys: &[Bytes]) {
        self.split_at(&range.start);
        self.split_at(&range.stop);
        let covered = self.spans.range::<Bytes, _>(&range.start..&range.stop);
        for start in Vec::from_iter(covered.map(|(start, _)| start.clone())) {
            self.remove(&start);
        }
        let mut ascending: Vec<_> = range.order(keys.iter()).map(|key| Box::from(&**key)).collect();
        // The ends of a range may be parts of something large.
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

    /// Forgets one span, if there is any. Those that were used lately are passed over once.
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

    /// Returns the span that has the last keys before this one.
    fn span_before(&mut self, key: &Bytes) -> Option<(&Bytes, &mut Span)> {
        self.spans.range_mut::<Bytes, _>(..key).next_back().filter(|(_, it)| *key <= it.stop)
    }

    /// Makes sure that no span has keys on both sides of this one.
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
