//! The records as a worker sees them: those of the store, and its changes that are not there yet.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io;

use bytes::Bytes;

use crate::changes::{Changes, NamedChanges, Versioned};
use crate::key_range::KeyRange;
use crate::known_keys::KnownKeys;

/// While a listing finds only deleted keys, it asks the store for ever more, up to so many.
const ROUND_KEYS_MAX: usize = 4096;

/// A shorter listing that must ask the store gets so many keys, for later ones.
const WIDE_KEYS: usize = 32;

/// Once the known keys fill their memory, most of those would be forgotten unused. Then only one of so
/// many listings gets them.
const LISTINGS_PER_WIDE: u32 = 8;

/// A longer listing is not remembered, since it would push out many short ones.
const LEARNED_KEYS_MAX: usize = 1024;

/// About the memory of a known key. One count remembers keys up to half of the memory for all.
const SKIPPED_KEY_BYTES: usize = 128;

/// The keys that [`Overlay::skip`] has passed.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Skipped {
    /// How many there are.
    pub count: usize,
    /// The last one, in the direction of the range.
    pub last: Option<Bytes>,
}

/// What [`Overlay::set`] has replaced.
pub struct Replaced {
    change: Option<Option<Versioned>>,
    /// Whether the record existed, if that was known.
    existed: Option<bool>,
}

/// Reads the latest records of a store, by the names of their tables.
#[expect(clippy::missing_errors_doc, reason = "each method fails if the store can't be read")]
pub trait Source {
    /// Returns the records with the first of these keys: at least one, and all if they are small.
    fn get(&mut self, table: &str, keys: &[Bytes]) -> io::Result<Vec<Option<Versioned>>>;

    /// See [`Reader::keys_in`](crate::Reader::keys_in).
    fn keys(&mut self, table: &str, range: &KeyRange, count: usize) -> io::Result<Vec<Bytes>>;

    /// Returns for each of these keys whether it has a record.
    fn has(&mut self, table: &str, keys: &[Bytes]) -> io::Result<Vec<bool>> {
        keys.iter().map(|key| Ok(!self.keys(table, &KeyRange::of(key), 1)?.is_empty())).collect()
    }
}

/// Changes on top of a store. The store may take them at any moment: what is read stays the same.
pub struct Overlay<S> {
    source: S,
    /// The changes that were handed over, with the numbers of their checkpoints, the oldest first.
    handed_over: VecDeque<(u64, NamedChanges)>,
    /// The changes since.
    current: NamedChanges,
    /// For each table, some of the keys as they are with all changes.
    known: BTreeMap<String, KnownKeys>,
    known_bytes_max: usize,
    /// How often keys were not known.
    misses: u32,
}

#[expect(clippy::missing_errors_doc, reason = "reads fail if the source does")]
impl<S: Source> Overlay<S> {
    /// Starts without changes.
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

    /// Lets it remember ranges of keys, in about this much memory. Other changes of the store
    /// than its own must then add or delete no key, unless [`Self::reset`] follows.
    #[must_use]
    pub fn remembering(self, known_bytes_max: usize) -> Self {
        Self { known_bytes_max, ..self }
    }

    /// Returns the memory of the keys that it remembers.
    pub fn known_bytes(&self) -> usize {
        self.known.values().map(KnownKeys::bytes).sum()
    }

    /// Sets a record, or deletes it.
    pub fn set(&mut self, table: &str, key: Bytes, record: Option<Versioned>) -> Replaced {
        let existed = self.known.get_mut(table).and_then(|it| it.follow(&key, record.is_some()));
        if existed == Some(false) {
            self.evict_known();
        }
        Replaced { change: self.current.of(table).records.insert(key, record), existed }
    }

    /// Undoes the last change of a record. That must not have been handed over.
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

    /// Returns the changes that were not handed over.
    pub const fn changes(&self) -> &NamedChanges {
        &self.current
    }

    /// These changes were handed over, for the checkpoint with that number.
    pub fn hand_over(&mut self, checkpoint: u64) {
        self.handed_over.push_back((checkpoint, std::mem::take(&mut self.current)));
    }

    /// The last changes that were handed over have not arrived.
    pub fn take_back(&mut self) {
        if let Some((_, earlier)) = self.handed_over.pop_back() {
            let later = std::mem::replace(&mut self.current, earlier);
            self.current.merge(later);
        }
    }

    /// Returns the store, without the changes.
    pub const fn source(&mut self) -> &mut S {
        &mut self.source
    }

    /// The store has all checkpoints up to that one.
    pub fn stored(&mut self, checkpoint: u64) {
        self.handed_over.retain(|(number, _)| *number > checkpoint);
    }

    /// Drops all changes.
    pub fn reset(&mut self) {
        self.handed_over.clear();
        self.current = NamedChanges::default();
        self.known.clear();
    }

    /// Returns the patch after which the records are those of the store with only the `wanted` changes.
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

    /// Returns the changes of a table, the oldest first.
    fn layers(&self, table: &str) -> impl DoubleEndedIterator<Item = &Changes> {
        let all = self.handed_over.iter().map(|(_, changes)| changes).chain([&self.current]);
        all.filter_map(move |changes| changes.0.get(table))
    }

    fn changed(&self, table: &str, key: &[u8]) -> Option<Option<Versioned>> {
        self.layers(table).rev().find_map(|layer| layer.records.get(key)).cloned()
    }

    /// See [`Source::get`].
    pub fn get(&mut self, table: &str, keys: &[Bytes]) -> io::Result<Vec<Option<Versioned>>> {
        let at_hand: Vec<_> = keys.iter().map(|key| self.at_hand(table, key)).collect();
        let others = keys.iter().zip(&at_hand).filter(|(_, record)| record.is_none());
        let others: Vec<Bytes> = others.map(|(key, _)| key.clone()).collect();
        let stored =
            if others.is_empty() { Vec::new() } else { self.source.get(table, &others)? };
        // The record is probably about to be created, and its neighbours may be next.
        if let [key] = &*others
            && let [None] = &*stored
            && self.may_read_wide()
        {
            self.learn_wide(table, &KeyRange::of(key))?;
        }
        let mut stored = stored.into_iter();
        Ok(at_hand.into_iter().map_while(|record| record.or_else(|| stored.next())).collect())
    }

    /// Returns a record or its absence, unless only the store knows.
    fn at_hand(&mut self, table: &str, key: &[u8]) -> Option<Option<Versioned>> {
        let changed = self.changed(table, key);
        changed.or_else(|| (!self.known.get_mut(table)?.has(key)?).then_some(None))
    }

    /// See [`Source::keys`].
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

    /// Counts the first keys of a range, up to `count`. Known ones are counted a span at a time.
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
            let keys = if (skipped.count + size) * SKIPPED_KEY_BYTES < self.known_bytes_max / 2 {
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

    /// See [`Source::has`]. It asks the store at most once.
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
        self.misses = self.misses.wrapping_add(1);
        let has_room = self.known_bytes() < self.known_bytes_max / 8 * 7;
        has_room || (self.known_bytes_max > 0 && self.misses.is_multiple_of(LISTINGS_PER_WIDE))
    }

    /// As [`Self::learn`] for [`WIDE_KEYS`], which may also be keys that follow the range.
    fn learn_wide(&mut self, table: &str, range: &KeyRange) -> io::Result<Vec<Bytes>> {
        let wide = self.known_of(table).widened(range);
        self.learn(table, &wide, WIDE_KEYS)
    }

    /// Reads the first keys of a range, and remembers them.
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

    /// Merges the keys of the store with the changes.
    fn read_keys(&mut self, table: &str, range: &KeyRange, count: usize) -> io::Result<Vec<Bytes>> {
        let (mut found, mut left, mut size) = (Vec::new(), Some(range.clone()), count);
        while let Some(range) = left.take().filter(|it| !it.is_empty() && found.len() < count) {
            let stored = self.source.keys(table, &range, size)?;
            // The store or a layer may have more keys. The round ends where the first of them does.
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
