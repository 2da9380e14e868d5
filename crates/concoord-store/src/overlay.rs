//! The records as a worker sees them: those of the store, and its changes that are not there yet.

use std::collections::{BTreeSet, VecDeque};
use std::io;

use bytes::Bytes;

use crate::changes::{Changes, NamedChanges, Versioned};
use crate::reader::after;

/// A listing may look at so many changes of a layer for each request to the store.
const ROUND_CHANGES: usize = 1024;

/// Reads the latest records of a store, by the names of their tables.
#[expect(clippy::missing_errors_doc, reason = "each method fails if the store can't be read")]
pub trait Source {
    /// Returns the records with the first of these keys: at least one, and all if they are small.
    fn get(&mut self, table: &str, keys: &[Bytes]) -> io::Result<Vec<Option<Versioned>>>;

    /// See [`Reader::keys`](crate::Reader::keys).
    fn keys(
        &mut self,
        table: &str,
        prefix: &[u8],
        start: &[u8],
        count: usize,
    ) -> io::Result<Vec<Bytes>>;
}

/// Changes on top of a store. The store may take them at any moment: what is read stays the same.
pub struct Overlay<S> {
    source: S,
    /// The changes that were handed over, with the numbers of their checkpoints, the oldest first.
    handed_over: VecDeque<(u64, NamedChanges)>,
    /// The changes since.
    current: NamedChanges,
}

#[expect(clippy::missing_errors_doc, reason = "reads fail if the source does")]
impl<S: Source> Overlay<S> {
    /// Starts without changes.
    pub fn new(source: S) -> Self {
        Self { source, handed_over: VecDeque::new(), current: NamedChanges::default() }
    }

    /// Sets a record, or deletes it.
    pub fn set(&mut self, table: &str, key: Bytes, record: Option<Versioned>) {
        self.current.of(table).records.insert(key, record);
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
        let changed: Vec<_> = keys.iter().map(|key| self.changed(table, key)).collect();
        let others = keys.iter().zip(&changed).filter(|(_, changed)| changed.is_none());
        let others: Vec<Bytes> = others.map(|(key, _)| key.clone()).collect();
        let stored =
            if others.is_empty() { Vec::new() } else { self.source.get(table, &others)? };
        let mut stored = stored.into_iter();
        Ok(changed.into_iter().map_while(|changed| changed.or_else(|| stored.next())).collect())
    }

    /// See [`Source::keys`].
    pub fn keys(
        &mut self,
        table: &str,
        prefix: &[u8],
        start: &[u8],
        count: usize,
    ) -> io::Result<Vec<Bytes>> {
        let mut found = Vec::new();
        let mut start = Some(Bytes::copy_from_slice(start.max(prefix)));
        while let Some(first) = start.take().filter(|_| found.len() < count) {
            let stored = self.source.keys(table, prefix, &first, count)?;
            // The store may have more keys, so later changes belong to the next round.
            let mut last = stored.last().filter(|_| stored.len() == count).cloned();
            for layer in self.layers(table) {
                // The same holds for a layer with many changes.
                let page = layer.records.range(first.clone()..).map(|(key, _)| key);
                let end =
                    page.take_while(|key| key.starts_with(prefix)).nth(count.max(ROUND_CHANGES));
                last = last.into_iter().chain(end.cloned()).min();
            }
            let is_in_round = |key: &Bytes| {
                key.starts_with(prefix) && last.as_ref().is_none_or(|last| key <= last)
            };
            let mut keys: BTreeSet<_> = stored.into_iter().filter(is_in_round).collect();
            for layer in self.layers(table) {
                let changed = layer.records.range(first.clone()..);
                for (key, record) in changed.take_while(|(key, _)| is_in_round(key)) {
                    if record.is_some() {
                        keys.insert(key.clone());
                    } else {
                        keys.remove(key);
                    }
                }
            }
            found.extend(keys.into_iter().take(count - found.len()));
            start = last.map(|last| after(&last).into());
        }
        Ok(found)
    }
}
