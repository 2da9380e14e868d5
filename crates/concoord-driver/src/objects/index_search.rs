//! Runs a search on an index. The search reads only the keys of the entries, not their values, and
//! Python gets only the keys of one page of results.
//!
//! A search covers one or more *ranges* of keys. All keys of a range share a prefix, which encodes
//! the values that the search gives for the first attributes. The *rest* of a key is what follows
//! that prefix: the remaining attributes, and the object's name. The ranges are merged in the order
//! of these rests. Equal rests in several ranges belong to the same object, and give only one row.
//!
//! A search *visits* each key that it merges or looks up, and the number of visited keys is
//! limited. That number does not depend on any cache, so all replicas refuse the same searches.

use std::cmp::Ordering;
use std::collections::BinaryHeap;
use std::collections::binary_heap::PeekMut;
use std::sync::Arc;

use bytes::{Buf, Bytes};
use concoord_store::KeyRange;
use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;
use pyo3::pybacked::PyBackedBytes;

use super::condition_cache::{Condition, Matches};
use super::keys;
use super::records::Records;
use crate::base::classes::{Class, Index};
use crate::formats::sort_key;
use crate::python::errors::{TooLargeError, grouped};

/// One request may examine at most this many keys while it merges ranges and applies filters.
const VISITED_MAX: usize = 250_000;

/// A search reads and filters keys in batches. The batches start small, and grow up to this many
/// keys.
const BATCH_MAX: usize = 1024;

/// For each batch of entries, a filter (a condition of `where`) looks up at most this many keys in
/// its own index.
const LOOKUPS_MAX: usize = 16_384;

/// A filter (a condition of `where`) that accepts at most this many values looks up each entry in
/// its own index, if it can. A filter with more values first collects the names of all matching
/// objects, unless that would cost more than the lookups.
const FEW_VALUES: usize = 8;

/// A byte that sorts after every sort key and every name, because none of them begins with it.
const END: &[u8] = &[u8::MAX];

/// Everything that selects and orders the rows of a search. `Plan` in
/// `_host/runtime/search_plans.py` describes the fields.
#[derive(FromPyObject)]
pub(crate) struct Plan {
    index_name: String,
    ranges: Vec<Range>,
    filters: Vec<Filter>,
    given_count: usize,
    may_repeat: bool,
    is_reverse: bool,
    is_distinct: bool,
    after: Option<PyBackedBytes>,
}

#[derive(FromPyObject)]
struct Range {
    prefix: PyBackedBytes,
    start: PyBackedBytes,
    stop: PyBackedBytes,
}

#[derive(FromPyObject)]
struct Filter {
    index_name: String,
    prefixes: Vec<PyBackedBytes>,
    positions: Option<Vec<usize>>,
}

/// The result of counting the rows of a search, up to a limit.
#[derive(Default)]
pub(crate) struct Counted {
    pub(crate) count: usize,
    /// If the count has stopped early: the key after which further rows may follow.
    pub(crate) next: Option<Bytes>,
}

/// The numbers of rows that have each value of an attribute.
pub(crate) struct Tally {
    /// One number for each of the first values, in the order of the search. There is at least one.
    pub(crate) counts: Vec<usize>,
    /// If not even the first value was counted to its end: the key after which its count continues.
    pub(crate) next: Option<Bytes>,
}

/// Why [`Search::merge`] has stopped.
enum End {
    /// The merge of the search's key ranges has found as many rows as were wanted, or no further
    /// row exists.
    Complete,
    /// The merge of the search's key ranges has examined [`VISITED_MAX`] keys. The value is the
    /// last key that it has examined.
    Limit(Bytes),
}

/// The state of one request for the rows of a search, or for their number.
pub(crate) struct Search<'a> {
    records: &'a Records,
    class: &'a Class,
    index: &'a Index,
    plan: &'a Plan,
    /// The part of each range of keys that the search has yet to read.
    sources: Vec<Source>,
    visited: usize,
}

impl<'a> Search<'a> {
    pub(crate) fn new(records: &'a Records, class: &'a Class, plan: &'a Plan) -> PyResult<Self> {
        let index = class.index(&plan.index_name)?;
        let passed = plan.after.as_ref().map(|after| plan.passed_rest(after)).transpose()?;
        let mut sources = Vec::new();
        for Range { prefix, start, stop } in &plan.ranges {
            let prefix = keys::index_entry(&index.name, prefix, "");
            let key = |rest: &[u8]| Bytes::from([&prefix, rest].concat());
            let mut range =
                KeyRange { start: key(start), stop: key(stop), is_reverse: plan.is_reverse };
            if let Some(passed) = &passed {
                range.continue_after(&key(passed));
            }
            sources.push(Source { prefix, range });
        }
        Ok(Self { records, class, index, plan, sources, visited: 0 })
    }

    /// Skips the first `offset` rows, and returns the index keys of the next `count` rows at most.
    pub(crate) fn rows(mut self, offset: usize, count: usize) -> PyResult<Vec<Bytes>> {
        let table = &self.class.name;
        if let [Source { range, .. }] = &mut *self.sources
            && self.plan.takes_each_key()
        {
            if let Some(last) = self.records.skip(table, range, offset).last {
                range.continue_after(&last);
            }
            return Ok(self.records.keys_in(table, range, count));
        }
        let mut rows = Vec::new();
        let mut position = 0;
        let end = self.merge(offset + count, |key| {
            if position >= offset {
                rows.push(key);
            }
            position += 1;
        })?;
        if let End::Limit(_) = end { Err(too_many()) } else { Ok(rows) }
    }

    /// Counts the rows, but stops at `count` rows, or after examining [`VISITED_MAX`] keys. If it
    /// stops early, the result says where to continue.
    pub(crate) fn count(mut self, count: usize) -> PyResult<Counted> {
        let table = &self.class.name;
        if self.plan.takes_each_key() && !self.plan.may_repeat {
            let mut total = 0;
            for Source { range, .. } in &self.sources {
                total += self.records.skip(table, range, count + 1 - total).count;
            }
            if total <= count {
                return Ok(Counted { count: total, next: None });
            }
            if let [Source { range, .. }] = &*self.sources {
                return Ok(Counted { count, next: self.records.skip(table, range, count).last });
            }
        }
        let mut counted = Counted::default();
        let mut last = None;
        let end = self.merge(count + 1, |key| {
            if counted.count == count {
                counted.next = last.take();
            } else {
                counted.count += 1;
                last = Some(key);
            }
        })?;
        if let End::Limit(visited) = end {
            counted.next = Some(visited);
        }
        Ok(counted)
    }

    /// Counts the rows for each value of the first attribute that the search leaves open. `first`
    /// and `last` are the sort keys of two rows, whose values are the first and the last to count.
    /// The count stops at `rows_max` rows, or after examining [`VISITED_MAX`] keys.
    pub(crate) fn tally(mut self, first: &[u8], last: &[u8], rows_max: usize) -> PyResult<Tally> {
        let plan = self.plan;
        let first = plan.open_value(first).ok_or_else(no_cursor)?;
        let last = plan.open_value(last).ok_or_else(no_cursor)?;
        for Source { prefix, range } in &mut self.sources {
            let start = Bytes::from([prefix, first.min(last)].concat());
            let stop = Bytes::from([prefix, first.max(last), END].concat());
            range.start = start.max(range.start.clone());
            range.stop = stop.min(range.stop.clone());
        }
        let head = keys::index_entry(&self.index.name, b"", "").len();
        let value_in = |key: &Bytes| {
            let value = key.get(head..).and_then(|sort_keys| plan.open_value(sort_keys));
            key.slice_ref(value.expect("an entry has a value for each attribute"))
        };
        let mut counts = Vec::new();
        let mut value = Bytes::copy_from_slice(first);
        let mut count = 0;
        let mut last_row = None;
        let end = self.merge(rows_max, |key| {
            let of_row = value_in(&key);
            if of_row != value {
                counts.push(std::mem::take(&mut count));
                value = of_row;
            }
            count += 1;
            last_row = Some(key);
        })?;
        let stopped_at = match end {
            End::Limit(visited) => Some(visited),
            End::Complete if counts.iter().sum::<usize>() + count == rows_max => last_row,
            End::Complete => None,
        };
        let next = stopped_at.filter(|key| value_in(key) == value);
        if next.is_some() && !counts.is_empty() {
            // Leave the incomplete value to the next page, which counts it from its beginning.
            return Ok(Tally { counts, next: None });
        }
        counts.push(count);
        Ok(Tally { counts, next })
    }

    /// Merges the search's ranges of index keys, applies the conditions of `where`, and passes the
    /// key of each row to `take`, until `wanted` rows are found.
    fn merge(&mut self, mut wanted: usize, mut take: impl FnMut(Bytes)) -> PyResult<End> {
        let plan = self.plan;
        let tests = plan.filters.iter().map(|filter| self.prepare(filter, wanted));
        let tests = tests.collect::<PyResult<Vec<_>>>()?;
        let lookups = tests.iter().map(Test::lookups).max().unwrap_or(1);
        let size_max = BATCH_MAX.min(LOOKUPS_MAX / lookups.max(1)).max(1);
        let first_size = if plan.is_distinct { 1 } else { wanted / self.sources.len().max(1) + 1 };
        let sources = std::mem::take(&mut self.sources);
        let mut merger = Merger::new(self.records, &self.class.name, sources, first_size);
        let mut last: Option<Bytes> = None;
        let mut least_size = 1;
        while wanted > 0 {
            let size =
                size_max.min(if plan.is_distinct { least_size } else { least_size.max(wanted) });
            let mut batch = Vec::from_iter(merger.by_ref().take(size));
            let Some(last_visited) = batch.last().map(|it| it.key.clone()) else { break };
            self.visited += batch.len();
            for test in &tests {
                batch = self.keep_passing(test, batch);
            }
            if batch.is_empty() {
                least_size = 4 * size;
            }
            for entry in batch {
                let identity = entry.key.slice_ref(plan.identity(entry.rest()));
                if wanted > 0 && last.as_ref() != Some(&identity) {
                    last = Some(identity);
                    wanted -= 1;
                    take(entry.key);
                }
            }
            if plan.is_distinct
                && let Some(value) = &last
            {
                self.visited += merger.pass(value, &plan.past(value));
            }
            if wanted > 0 && self.visited > VISITED_MAX {
                return Ok(End::Limit(last_visited));
            }
        }
        Ok(End::Complete)
    }

    /// Returns the total number of keys in all ranges. Stops counting at `most`.
    fn keys_up_to(&self, most: usize) -> usize {
        let mut total = 0;
        for Source { range, .. } in &self.sources {
            if total < most {
                total += self.records.skip(&self.class.name, range, most - total).count;
            }
        }
        total
    }

    fn prepare(&mut self, filter: &'a Filter, wanted: usize) -> PyResult<Test<'a>> {
        let index = self.class.index(&filter.index_name)?;
        let range_of =
            |prefix: &[u8]| KeyRange::with_prefix(&keys::index_entry(&index.name, prefix, ""), b"");
        let is_large = || {
            let lookups = self.keys_up_to(wanted) * filter.prefixes.len();
            let share = VISITED_MAX / 2 / self.plan.filters.len();
            let mut left = lookups.max(LOOKUPS_MAX).min(share);
            for prefix in &filter.prefixes {
                left -= self.records.skip(&self.class.name, &range_of(prefix), left).count;
            }
            left == 0
        };
        if let Some(positions) = &filter.positions
            && (filter.prefixes.len() <= FEW_VALUES || is_large())
        {
            return Ok(Test::Lookup { index, prefixes: &filter.prefixes, positions });
        }
        Ok(Test::Among(self.list_matches(index, filter)?))
    }

    /// Returns the objects that match a filter. Their keys count as visited even if they come from
    /// the cache, because another replica may have to read them.
    fn list_matches(&mut self, index: &Index, filter: &Filter) -> PyResult<Arc<Matches>> {
        let key_of = |sort_keys: &[u8]| keys::index_entry(&index.name, sort_keys, "");
        let condition = Condition {
            table: self.class.name.to_string(),
            index_prefix: key_of(b""),
            prefixes: filter.prefixes.iter().map(|prefix| key_of(prefix)).collect(),
        };
        if let Some(matches) = self.records.cached_matches(&condition) {
            self.visit(matches.key_count)?;
            return Ok(matches);
        }
        let mut matches = Matches::default();
        for prefix in &condition.prefixes {
            let mut range = KeyRange::with_prefix(prefix, b"");
            loop {
                let page = self.records.keys_in(&self.class.name, &range, BATCH_MAX);
                self.visit(page.len())?;
                matches.key_count += page.len();
                let names = page.iter().map(|key| keys::split_entry(index, key).name);
                matches.names.extend(names.map(|name| name.as_bytes().into()));
                let Some(last) = page.get(BATCH_MAX - 1) else { break };
                range.continue_after(last);
            }
        }
        let matches = Arc::new(matches);
        // A narrow condition costs no more than the page, and would only displace broad ones.
        if matches.key_count > BATCH_MAX {
            self.records.cache_matches(condition, Arc::clone(&matches));
        }
        Ok(matches)
    }

    /// Counts keys as visited, and fails beyond [`VISITED_MAX`].
    fn visit(&mut self, count: usize) -> PyResult<()> {
        self.visited += count;
        if self.visited > VISITED_MAX { Err(too_many()) } else { Ok(()) }
    }

    fn keep_passing(&mut self, test: &Test<'_>, mut batch: Vec<Entry>) -> Vec<Entry> {
        match test {
            Test::Among(matches) => {
                batch.retain(|it| {
                    matches.names.contains(keys::split_entry(self.index, &it.key).name.as_bytes())
                });
            }
            Test::Lookup { index, prefixes, positions } => {
                let mut wanted = Vec::new();
                for entry in &batch {
                    let split = keys::split_entry(self.index, &entry.key);
                    let values = Vec::from_iter(sort_key::chunks(split.sort_key, 1));
                    let rest =
                        Vec::from_iter(positions.iter().filter_map(|at| values.get(*at).copied()))
                            .concat();
                    for prefix in *prefixes {
                        let sort_key = [&**prefix, &rest].concat();
                        wanted.push(keys::index_entry(&index.name, &sort_key, split.name));
                    }
                }
                self.visited += wanted.len();
                let found = self.records.has_each(&self.class.name, &wanted);
                let mut of_entries = found.chunks(prefixes.len().max(1));
                batch.retain(|_| of_entries.next().is_some_and(|it| it.contains(&true)));
            }
        }
        batch
    }
}

impl Plan {
    const fn takes_each_key(&self) -> bool {
        self.filters.is_empty() && !self.is_distinct
    }

    /// Returns the part of a key that must differ between any two rows. `rest` is the key without
    /// the prefix of its range. The result is all of `rest`, or only its first attribute in a
    /// search for distinct values.
    fn identity<'k>(&self, rest: &'k [u8]) -> &'k [u8] {
        if self.is_distinct { sort_key::chunks(rest, 1).next().unwrap_or(rest) } else { rest }
    }

    /// Returns the position after which the search must continue to skip all further keys with this
    /// `identity`, which is a result of [`Plan::identity`].
    fn past(&self, identity: &[u8]) -> Vec<u8> {
        if self.is_distinct && !self.is_reverse {
            [identity, END].concat()
        } else {
            identity.into()
        }
    }

    /// Returns the position, within each range, after which a search continues. `key` is the last
    /// key of the previous page, from the cursor.
    fn passed_rest(&self, key: &[u8]) -> PyResult<Vec<u8>> {
        let (_, rest) = sort_key::split(key, self.given_count).ok_or_else(no_cursor)?;
        Ok(self.past(self.identity(rest)))
    }

    /// Returns the part of an entry's sort keys that belongs to the first attribute for which the
    /// search gives no value.
    fn open_value<'k>(&self, sort_keys: &'k [u8]) -> Option<&'k [u8]> {
        sort_key::chunks(sort_keys, 1).nth(self.given_count)
    }
}

/// How a filter (a condition of `where`, on another index) decides whether an entry of the searched
/// index passes.
enum Test<'a> {
    /// Builds the key that the object would have in the filter's index, and looks it up. This works
    /// only if the searched entry contains all remaining attributes of that index.
    Lookup { index: &'a Index, prefixes: &'a [PyBackedBytes], positions: &'a [usize] },
    /// Checks the object's name against the names of all objects that match the filter.
    Among(Arc<Matches>),
}

impl Test<'_> {
    /// Returns how many keys this test looks up in the filter's index for each searched entry.
    const fn lookups(&self) -> usize {
        if let Self::Lookup { prefixes, .. } = self { prefixes.len() } else { 0 }
    }
}

fn no_cursor() -> PyErr {
    PyValueError::new_err("this is no cursor of this search")
}

fn too_many() -> PyErr {
    TooLargeError::new_err(format!(
        "a search may visit at most {} keys: use after= in place of offset=, and search the index \
         with the fewest rows, with the others in where=",
        grouped(VISITED_MAX)
    ))
}

struct Source {
    /// The prefix that all keys in `range` share. The ranges are merged by what follows it.
    prefix: Bytes,
    range: KeyRange,
}

struct Entry {
    key: Bytes,
    prefix_length: usize,
}

impl Entry {
    fn rest(&self) -> &[u8] {
        let mut rest = &*self.key;
        rest.advance(self.prefix_length);
        rest
    }
}

/// A range that is being read, and has at least one key left: `next`.
struct Stream {
    source: Source,
    next: Entry,
    /// The keys that were read ahead and come after `next`. They are in reverse order, so `pop`
    /// returns the following key.
    read: Vec<Bytes>,
    /// How many keys to read from the store next time; 0 once the end of the range is reached.
    size: usize,
}

/// Orders streams for a `BinaryHeap`, which returns its greatest element first. So the stream whose
/// next key comes first in the search counts as the greatest.
impl Ord for Stream {
    fn cmp(&self, other: &Self) -> Ordering {
        let ascending = self.next.rest().cmp(other.next.rest());
        let by_rest = if self.source.range.is_reverse { ascending } else { ascending.reverse() };
        by_rest.then_with(|| other.source.prefix.cmp(&self.source.prefix))
    }
}

impl PartialOrd for Stream {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Stream {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for Stream {}

impl Stream {
    /// Moves `next` to the following key of the range. Returns false if there is none.
    fn advance(&mut self, records: &Records, table: &str) -> bool {
        if self.read.is_empty() && self.size > 0 {
            self.read = records.keys_in(table, &self.source.range, self.size);
            if let Some(last) = self.read.last() {
                self.source.range.continue_after(last);
            }
            self.size = if self.read.len() < self.size { 0 } else { BATCH_MAX.min(4 * self.size) };
            self.read.reverse();
        }
        let Some(key) = self.read.pop() else { return false };
        self.next.key = key;
        true
    }
}

/// Merges several ranges of keys into one sequence, sorted by the part of each key that follows its
/// range's prefix.
struct Merger<'a> {
    records: &'a Records,
    table: &'a str,
    streams: BinaryHeap<Stream>,
}

impl<'a> Merger<'a> {
    fn new(records: &'a Records, table: &'a str, sources: Vec<Source>, first_size: usize) -> Self {
        let mut streams = BinaryHeap::with_capacity(sources.len());
        for source in sources {
            let next = Entry { key: Bytes::new(), prefix_length: source.prefix.len() };
            let mut stream =
                Stream { source, next, read: Vec::new(), size: first_size.min(BATCH_MAX) };
            if stream.advance(records, table) {
                streams.push(stream);
            }
        }
        Self { records, table, streams }
    }

    /// In a search for distinct values, skips the remaining keys that have `value` right after
    /// their range's prefix. `past` is the position at which such keys end. Returns how many keys
    /// were examined.
    fn pass(&mut self, value: &[u8], past: &[u8]) -> usize {
        let mut visited = 0;
        while let Some(mut stream) = self.streams.peek_mut()
            && stream.next.rest().starts_with(value)
        {
            visited += 1;
            if stream.read.is_empty() {
                let key = [&stream.source.prefix, past].concat();
                stream.source.range.continue_after(&key);
                stream.size = stream.size.min(1);
            }
            if !stream.advance(self.records, self.table) {
                PeekMut::pop(stream);
            }
        }
        visited
    }
}

impl Iterator for Merger<'_> {
    type Item = Entry;

    fn next(&mut self) -> Option<Entry> {
        let mut stream = self.streams.peek_mut()?;
        let key = stream.next.key.clone();
        let entry = Entry { key, prefix_length: stream.next.prefix_length };
        if !stream.advance(self.records, self.table) {
            PeekMut::pop(stream);
        }
        Some(entry)
    }
}
