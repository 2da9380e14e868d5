//! The worker's view of the records: the contents of the store, overlaid with the worker's own
//! changes that have not reached the store yet.
//!
//! At each checkpoint, the worker *hands over* its changes to the replica, which writes them to the
//! store. The overlay keeps those changes until it learns that the store has them. It also caches
//! which keys exist in some ranges (see `known_keys.rs`), to save requests to the store.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io;

use bytes::Bytes;

use crate::changes::{Changes, NamedChanges, Versioned};
use crate::key_range::KeyRange;
use crate::known_keys::KnownKeys;

/// The most keys that a listing requests from the store in a follow-up request. If many of the
/// stored keys turn out to be deleted by unsaved changes, the listing asks again for more keys each
/// time, up to this limit.
const ROUND_KEYS_MAX: usize = 4096;

/// When a short listing must ask the store, it reads ahead and caches this many keys, so that later
/// listings nearby need no request. It does so only if the cache is large enough for these keys.
const WIDE_KEYS: usize = 32;

/// When the cache of keys is nearly full, only one in this many cache misses reads ahead. Most keys
/// that are read ahead would then be evicted before they are used.
const LISTINGS_PER_WIDE: u32 = 8;

/// A listing of more keys than this is not cached, because it would evict the results of many short
/// listings.
const LEARNED_KEYS_MAX: usize = 1024;

/// A rough estimate of the memory of one cached key. It predicts whether keys that have not been
/// read yet would fit into the cache.
const ESTIMATED_KEY_BYTES: usize = 128;

/// The result of [`Overlay::skip`]: how many keys it has counted, and where it has stopped.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Skipped {
    /// The number of keys that were counted.
    pub count: usize,
    /// The last key that was counted, in the direction of the range; `None` if there was no key.
    pub last: Option<Bytes>,
}

/// The state of a record before a call of [`Overlay::set`]. Pass it to [`Overlay::undo`] to revert
/// that call.
pub struct Replaced {
    change: Option<Option<Versioned>>,
    /// Whether the record existed before the change; `None` if the cache of keys did not know.
    existed: Option<bool>,
}

/// The store below an [`Overlay`]. Each method reads the latest records of the table with the given
/// name.
#[expect(clippy::missing_errors_doc, reason = "each method fails if the store can't be read")]
pub trait Source {
    /// Returns the record for each key, or `None` for a key without a record. If the records are
    /// large, the result may cover only the first keys, but always at least one key.
    fn get(&mut self, table: &str, keys: &[Bytes]) -> io::Result<Vec<Option<Versioned>>>;

    /// Returns the first `count` keys of a range, like [`Reader::keys_in`](crate::Reader::keys_in).
    fn keys(&mut self, table: &str, range: &KeyRange, count: usize) -> io::Result<Vec<Bytes>>;

    /// Returns for each of these keys whether it has a record.
    fn has(&mut self, table: &str, keys: &[Bytes]) -> io::Result<Vec<bool>> {
        keys.iter().map(|key| Ok(!self.keys(table, &KeyRange::of(key), 1)?.is_empty())).collect()
    }
}

/// A store together with changes that it does not contain yet. Reads see the changes. The store may
/// receive the changes at any moment, which does not affect the results of reads.
pub struct Overlay<S> {
    source: S,
    /// The changes that were sent to the replica for a checkpoint, but may not be in the store yet.
    /// Each has the number of its checkpoint, and the oldest comes first.
    handed_over: VecDeque<(u64, NamedChanges)>,
    /// The changes that were made since the last checkpoint, and have not been sent to the replica.
    current: NamedChanges,
    /// For each table, a cache of the keys that exist in some ranges. The cache reflects the
    /// unsaved changes, too.
    known: BTreeMap<String, KnownKeys>,
    known_bytes_max: usize,
    /// Counts the cache misses that could have read ahead, so that a full cache can let only some
    /// of them do so.
    misses: u32,
}

#[expect(clippy::missing_errors_doc, reason = "reads fail if the source does")]
impl<S: Source> Overlay<S> {
    /// Creates an overlay on `source`, with no changes and without a cache of keys.
    pub fn new(source: S) -> Self {
        Self {
            source,
            handed_over: VecDeque::new(),
            current: NamedChanges::default(),
            known: BTreeMap::new(),
            known_bytes_max: 0,
            misses: 0,
        }
    }

    /// Enables the cache of keys, and limits it to about `known_bytes_max` bytes.
    ///
    /// The cache sees only the changes that are made through this overlay. If anything else adds or
    /// deletes keys in the store, call [`Self::reset`] afterwards.
    #[must_use]
    pub fn remembering(self, known_bytes_max: usize) -> Self {
        Self { known_bytes_max, ..self }
    }

    /// Returns the estimated memory of the cache of keys, in bytes.
    pub fn known_bytes(&self) -> usize {
        self.known.values().map(KnownKeys::bytes).sum()
    }

    /// Writes a record, or deletes it if `record` is `None`. Returns what [`Self::undo`] needs to
    /// revert this change.
    pub fn set(&mut self, table: &str, key: Bytes, record: Option<Versioned>) -> Replaced {
        let existed = self.known.get_mut(table).and_then(|it| it.follow(&key, record.is_some()));
        if existed == Some(false) {
            self.evict_known();
        }
        Replaced { change: self.current.of(table).records.insert(key, record), existed }
    }

    /// Reverts the last [`Self::set`] of a record. This is allowed only if [`Self::hand_over`] has
    /// not been called since that change.
    pub fn undo(&mut self, table: &str, key: Bytes, Replaced { change, existed }: Replaced) {
        if let Some(known) = self.known.get_mut(table) {
            match existed {
                Some(existed) => drop(known.follow(&key, existed)),
                None => known.forget(&key),
            }
        }
        let records = &mut self.current.of(table).records;
        match change {
            Some(change) => records.insert(key, change),
            None => records.remove(&key),
        };
    }

    /// Returns the changes that were made since the last call of [`Self::hand_over`].
    pub const fn changes(&self) -> &NamedChanges {
        &self.current
    }

    /// Notes that the current changes were sent to the replica for the checkpoint with this number.
    /// They stay visible to reads until [`Self::stored`] confirms that the store has them.
    pub fn hand_over(&mut self, checkpoint: u64) {
        self.handed_over.push_back((checkpoint, std::mem::take(&mut self.current)));
    }

    /// Reverts the last [`Self::hand_over`], because its changes have not reached the replica. They
    /// become part of the current changes again.
    pub fn take_back(&mut self) {
        if let Some((_, earlier)) = self.handed_over.pop_back() {
            let later = std::mem::replace(&mut self.current, earlier);
            self.current.merge(later);
        }
    }

    /// Drops the changes that were made since the last call of [`Self::hand_over`].
    pub fn discard(&mut self) {
        self.current = NamedChanges::default();
        self.known.clear();
    }

    /// Returns the underlying store. Reads from it don't see the changes in this overlay.
    pub const fn source(&mut self) -> &mut S {
        &mut self.source
    }

    /// Notes that the store now contains all checkpoints up to this number, and drops the overlay's
    /// copies of their changes.
    pub fn stored(&mut self, checkpoint: u64) {
        self.handed_over.retain(|(number, _)| *number > checkpoint);
    }

    /// Drops all changes and the cache of keys, so that reads see only the store.
    pub fn reset(&mut self) {
        self.handed_over.clear();
        self.current = NamedChanges::default();
        self.known.clear();
    }

    /// Computes the writes that would make this overlay show the store plus exactly the `wanted`
    /// changes.
    ///
    /// The result sets each record in `wanted`, and resets every other record that this overlay has
    /// changed to its stored value. It omits writes that the overlay already contains.
    pub fn patch_to(&mut self, mut wanted: NamedChanges) -> io::Result<NamedChanges> {
        let layers = self.handed_over.iter().map(|(_, changes)| changes).chain([&self.current]);
        for (table, own) in layers.flat_map(|layer| &layer.0) {
            let records = &mut wanted.of(table).records;
            for key in own.records.keys() {
                if !records.contains_key(key) {
                    let mut stored = self.source.get(table, std::slice::from_ref(key))?;
                    records.insert(key.clone(), stored.pop().flatten());
                }
            }
        }
        for (table, changes) in &mut wanted.0 {
            changes.records.retain(|key, record| self.changed(table, key).as_ref() != Some(record));
        }
        Ok(wanted)
    }

    /// Returns the unsaved changes of a table, oldest first: one set for each checkpoint that the
    /// store may still lack, and then the current changes.
    fn layers(&self, table: &str) -> impl DoubleEndedIterator<Item = &Changes> {
        let all = self.handed_over.iter().map(|(_, changes)| changes).chain([&self.current]);
        all.filter_map(move |changes| changes.0.get(table))
    }

    fn changed(&self, table: &str, key: &[u8]) -> Option<Option<Versioned>> {
        self.layers(table).rev().find_map(|layer| layer.records.get(key)).cloned()
    }

    /// Returns the records with these keys, including unsaved changes. As with [`Source::get`], the
    /// result may cover only the first keys.
    pub fn get(&mut self, table: &str, keys: &[Bytes]) -> io::Result<Vec<Option<Versioned>>> {
        let at_hand: Vec<_> = keys.iter().map(|key| self.at_hand(table, key)).collect();
        let others = keys.iter().zip(&at_hand).filter(|(_, record)| record.is_none());
        let others: Vec<Bytes> = others.map(|(key, _)| key.clone()).collect();
        let stored =
            if others.is_empty() { Vec::new() } else { self.source.get(table, &others)? };
        // A single missing record is probably about to be created, and records with nearby keys may
        // follow. So cache the keys after it, which saves those lookups a request.
        if let [key] = &*others
            && let [None] = &*stored
            && self.may_read_wide()
        {
            self.learn_wide(table, &KeyRange::of(key))?;
        }
        let mut stored = stored.into_iter();
        Ok(at_hand.into_iter().map_while(|record| record.or_else(|| stored.next())).collect())
    }

    /// Looks up a record without asking the store. Returns `Some(None)` if the record is known not
    /// to exist, and `None` if the store must be asked.
    fn at_hand(&mut self, table: &str, key: &[u8]) -> Option<Option<Versioned>> {
        let changed = self.changed(table, key);
        changed.or_else(|| (!self.known.get_mut(table)?.has(key)?).then_some(None))
    }

    /// Returns the first `count` keys of a range, including unsaved changes. Uses the cache of keys
    /// as far as possible.
    pub fn keys(&mut self, table: &str, range: &KeyRange, count: usize) -> io::Result<Vec<Bytes>> {
        let mut found = Vec::new();
        let copy = |keys: &[Box<[u8]>]| {
            found.extend(range.order(keys.iter()).map(|key| Bytes::copy_from_slice(key)));
        };
        let Some(unknown) = self.known_of(table).walk(range, count, copy) else {
            return Ok(found);
        };
        let wanted = count - found.len();
        let read = if wanted > LEARNED_KEYS_MAX || self.known_bytes_max == 0 {
            self.read_keys(table, &unknown, wanted)?
        } else if wanted <= WIDE_KEYS && self.may_read_wide() {
            self.learn_wide(table, &unknown)?
        } else {
            self.learn(table, &unknown, wanted)?
        };
        found.extend(read.into_iter().filter(|key| unknown.contains(key)).take(wanted));
        Ok(found)
    }

    /// Counts the keys of a range, but stops after `count` keys. This is faster than listing them,
    /// because a cached range of keys is counted as a whole.
    pub fn skip(&mut self, table: &str, range: &KeyRange, count: usize) -> io::Result<Skipped> {
        let mut skipped = Skipped::default();
        let mut rest = range.clone();
        loop {
            let wanted = count - skipped.count;
            let pass = |keys: &[Box<[u8]>]| {
                if let Some(last) = range.order(keys.iter().rev()).next() {
                    skipped.count += keys.len();
                    skipped.last = Some(Bytes::copy_from_slice(last));
                }
            };
            let Some(unknown) = self.known_of(table).walk(&rest, wanted, pass) else {
                return Ok(skipped);
            };
            let size = ROUND_KEYS_MAX.min(count - skipped.count);
            let keys = if (skipped.count + size) * ESTIMATED_KEY_BYTES < self.known_bytes_max / 2 {
                self.learn(table, &unknown, size)?
            } else {
                self.read_keys(table, &unknown, size)?
            };
            let Some(last) = keys.last() else { return Ok(skipped) };
            skipped.count += keys.len();
            skipped.last = Some(last.clone());
            if keys.len() < size {
                return Ok(skipped);
            }
            rest = unknown.split_after(last).1;
        }
    }

    /// Returns for each key whether it has a record, including unsaved changes. Sends at most one
    /// request to the store.
    pub fn has(&mut self, table: &str, keys: &[Bytes]) -> io::Result<Vec<bool>> {
        let mut at_hand = Vec::with_capacity(keys.len());
        let mut others = Vec::new();
        for key in keys {
            let changed = self.changed(table, key).map(|record| record.is_some());
            let exists = changed.or_else(|| self.known.get_mut(table)?.has(key));
            if exists.is_none() {
                others.push(key.clone());
            }
            at_hand.push(exists);
        }
        let stored =
            if others.is_empty() { Vec::new() } else { self.source.has(table, &others)? };
        let mut stored = stored.into_iter();
        Ok(at_hand.into_iter().map_while(|exists| exists.or_else(|| stored.next())).collect())
    }

    fn known_of(&mut self, table: &str) -> &mut KnownKeys {
        if !self.known.contains_key(table) {
            self.known.insert(table.into(), KnownKeys::default());
        }
        self.known.get_mut(table).expect("it was just added")
    }

    fn may_read_wide(&mut self) -> bool {
        // Reading ahead may scan thousands of keys whose deletion the store does not have yet. With
        // a cache that evicts the result at once, every miss would repeat that scan.
        if self.known_bytes_max < WIDE_KEYS * ESTIMATED_KEY_BYTES {
            return false;
        }
        self.misses = self.misses.wrapping_add(1);
        let has_room = self.known_bytes() < self.known_bytes_max / 8 * 7;
        has_room || self.misses.is_multiple_of(LISTINGS_PER_WIDE)
    }

    /// Reads ahead: reads and caches [`WIDE_KEYS`] keys from the beginning of `range` on. The
    /// result may include keys beyond the end of the range.
    fn learn_wide(&mut self, table: &str, range: &KeyRange) -> io::Result<Vec<Bytes>> {
        let wide = self.known_of(table).widened(range);
        self.learn(table, &wide, WIDE_KEYS)
    }

    /// Reads the first `count` keys of a range, adds them to the cache of keys, and returns them.
    fn learn(&mut self, table: &str, range: &KeyRange, count: usize) -> io::Result<Vec<Bytes>> {
        let keys = self.read_keys(table, range, count)?;
        let covered = match keys.last() {
            Some(last) if keys.len() == count => range.split_after(last).0,
            Some(_) | None => range.clone(),
        };
        self.known_of(table).learn(&covered, &keys);
        self.evict_known();
        Ok(keys)
    }

    fn evict_known(&mut self) {
        while self.known_bytes() > self.known_bytes_max
            && let Some(largest) = self.known.values_mut().max_by_key(|it| it.bytes())
        {
            largest.evict();
        }
    }

    /// Reads the first `count` keys of a range from the store, with the unsaved changes applied:
    /// new keys are added, and deleted keys are left out. Does not use the cache of keys.
    fn read_keys(&mut self, table: &str, range: &KeyRange, count: usize) -> io::Result<Vec<Bytes>> {
        let (mut found, mut left, mut size) = (Vec::new(), Some(range.clone()), count);
        while let Some(range) = left.take().filter(|it| !it.is_empty() && found.len() < count) {
            let stored = self.source.keys(table, &range, size)?;
            // Each round looks at up to `size` keys from the store and from each set of changes.
            // Any of these sources may have more keys. So the round can only cover the range up to
            // the first point at which a source reaches that limit.
            let layers = self.layers(table).map(|layer| changes_in(layer, &range));
            let ends = layers.filter_map(|mut changes| Some(changes.nth(size - 1)?.0));
            let ends: BTreeSet<_> = ends.chain(stored.get(size - 1)).collect();
            let end = range.order(ends.into_iter()).next();
            let (round, rest) = end.map(|end| range.split_after(end)).unzip();
            let round = round.as_ref().unwrap_or(&range);
            let mut keys: BTreeSet<_> = stored.iter().filter(|key| round.contains(key)).collect();
            for (key, record) in self.layers(table).flat_map(|layer| changes_in(layer, round)) {
                if record.is_some() {
                    keys.insert(key);
                } else {
                    keys.remove(key);
                }
            }
            found.extend(range.order(keys.into_iter()).take(count - found.len()).cloned());
            (left, size) = (rest, size.saturating_mul(8).min(ROUND_KEYS_MAX));
        }
        Ok(found)
    }
}

fn changes_in<'a>(
    layer: &'a Changes,
    range: &'a KeyRange,
) -> impl Iterator<Item = (&'a Bytes, &'a Option<Versioned>)> {
    range.order(layer.records.range::<Bytes, _>(&range.start..&range.stop))
}
