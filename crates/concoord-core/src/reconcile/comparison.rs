//! Finds the records of hosted classes whose values differ from the leader's, at the same checkpoint.
//!
//! Equal values may have different pickles, and so different checksums. Such records are *tolerated*.
//! The follower remembers the *offset* of each: how much the record makes the table's summary (the sums
//! over its records) differ from the leader's summary. Each table is compared in up to three steps:
//!
//! 1. If the offsets of the tolerated records add up to the whole difference between the summaries, the
//!    table is equal. This is the usual case, and reads no record.
//! 2. Otherwise the follower checks the keys that were written since the last comparison. Where the
//!    checksums differ, it compares the *outlines*: hashes of the values that don't depend on the
//!    pickling.
//! 3. If step 2 finds no different value, but the summaries still differ by more than the tolerated
//!    records explain, the follower searches the whole table.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use concoord_protocol::item_key::ItemKey;
use concoord_protocol::message::{OBJECT_KEY, TYPES_KEY};
use concoord_store::reconcile::{Offset, ReconcileError, Search, Searching, first_keys};
use concoord_store::{Summaries, Summary, View};
use xxhash_rust::xxh3::xxh3_64;

use super::{CopyAnswer, CopyQuestion, OutlinedRecord, Walk, WalkStep, WrittenKeys};

/// The search of a table ends once it has found `NAMED_MAX` different objects, or `DIFFERENT_MAX`
/// different records of any kind.
const NAMED_MAX: usize = 3;
const DIFFERENT_MAX: usize = 10_000;

/// At most this many tolerated records (with the leader's value, but another pickle) are remembered
/// for each table. Each takes about 40 bytes.
const TOLERATED_MAX: usize = 1 << 20;

/// For records whose value equals the leader's but whose pickle differs: how much each changes its
/// table's summary. The map's keys are the table and the hash of the record's key.
#[derive(Debug, Default)]
pub(crate) struct Tolerated(BTreeMap<String, BTreeMap<u64, Offset>>);

/// A record whose value differs from the leader's value.
#[derive(Debug)]
pub(crate) struct DifferentRecord {
    pub(crate) class: String,
    /// The name of the object to which the record belongs; `None` if the record's key names no object.
    pub name: Option<String>,
    pub(crate) attributes: Vec<String>,
}

#[derive(Debug)]
pub(crate) struct Comparison {
    own: View,
    leader: Summaries,
    written: WrittenKeys,
    tolerated: Tolerated,
    /// The tables that have yet to be compared.
    waiting: BTreeSet<String>,
    current: Option<TableComparison>,
    different: Vec<DifferentRecord>,
}

#[derive(Debug)]
struct TableComparison {
    search: Search,
    is_whole: bool,
    /// The keys whose checksums differ from the leader's. The follower still needs the leader's hashes
    /// of their values to decide whether the values differ.
    doubtful: VecDeque<Bytes>,
    /// One entry for each object that was found to differ.
    named: Vec<DifferentRecord>,
    different_count: usize,
}

impl Comparison {
    /// Starts to compare `tables` in this replica's view `own` with the leader's tables.
    pub(crate) fn new(
        own: View,
        leader: Summaries,
        tables: BTreeSet<String>,
        written: WrittenKeys,
        mut tolerated: Tolerated,
    ) -> Self {
        tolerated.0.retain(|table, _| tables.contains(table));
        Self {
            own,
            leader,
            written,
            tolerated,
            waiting: tables,
            current: None,
            different: Vec::new(),
        }
    }

    pub(super) fn advance(
        mut self,
        answer: Option<CopyAnswer>,
    ) -> Result<WalkStep, ReconcileError> {
        if let Some(answer) = answer {
            self.take_answer(answer)?;
        }
        let Some(current) = &mut self.current else { return Ok(self.begin_next_table()) };
        let mut question = None;
        if current.named.len() >= NAMED_MAX || current.different_count >= DIFFERENT_MAX {
            self.end_search();
        } else if !current.doubtful.is_empty() {
            let table = current.search.table().into();
            question = Some(CopyQuestion::Outlines(table, first_keys(&current.doubtful)));
        } else {
            match current.search.advance()? {
                Searching::Found(keys) => current.doubtful = keys.into(),
                Searching::Ask(about_records) => {
                    question = Some(CopyQuestion::Records(about_records));
                }
                Searching::Ended => self.end_search(),
            }
        }
        Ok(match question {
            Some(question) => WalkStep::Ask(Walk::Comparison(Box::new(self)), question),
            None => WalkStep::Busy(Walk::Comparison(Box::new(self))),
        })
    }

    fn begin_next_table(mut self) -> WalkStep {
        while let Some(table) = self.waiting.pop_first() {
            if self.is_explained(&table) {
                continue;
            }
            let suspects = self.written.take(&table);
            let tolerated = self.tolerated.0.entry(table.clone()).or_default();
            for key in &suspects {
                tolerated.remove(&xxh3_64(key));
            }
            let search = Search::among(self.own.clone(), &table, suspects);
            self.current = Some(TableComparison::new(search, false));
            return WalkStep::Busy(Walk::Comparison(Box::new(self)));
        }
        WalkStep::Compared(self.different, self.tolerated)
    }

    fn end_search(&mut self) {
        let Some(TableComparison { search, is_whole, named, different_count, .. }) =
            self.current.take()
        else {
            return;
        };
        let table = search.table();
        if !named.is_empty() {
            self.different.extend(named);
        } else if different_count > 0 {
            let class = table.into();
            self.different.push(DifferentRecord { class, name: None, attributes: Vec::new() });
        } else if !is_whole && !self.is_explained(table) {
            self.tolerated.0.remove(table);
            self.current = Some(TableComparison::new(Search::whole(self.own.clone(), table), true));
        }
    }

    /// Whether the tolerated records (equal values with different pickles) account for the whole
    /// difference between this replica's summary of `table` and the leader's.
    fn is_explained(&self, table: &str) -> bool {
        let leader = self.leader.0.get(table).copied().unwrap_or_default();
        let tolerated = self.tolerated.0.get(table).into_iter().flat_map(BTreeMap::values);
        Offset::between(&self.own.summary(table), &leader) == tolerated.copied().sum()
    }

    fn take_answer(&mut self, answer: CopyAnswer) -> Result<(), ReconcileError> {
        let current = self.current.as_mut().ok_or(ReconcileError::InvalidAnswer)?;
        let outlines = match answer {
            CopyAnswer::Records(answer) => return current.search.take_answer(answer),
            CopyAnswer::Outlines(all) if (1..=current.doubtful.len()).contains(&all.len()) => all,
            CopyAnswer::Outlines(_) | CopyAnswer::State(_) => {
                return Err(ReconcileError::InvalidAnswer);
            }
        };
        let table = current.search.table().to_owned();
        let tolerated = self.tolerated.0.entry(table.clone()).or_default();
        let keys: Vec<_> = current.doubtful.drain(..outlines.len()).collect();
        for (key, theirs) in keys.into_iter().zip(outlines) {
            let own = OutlinedRecord::read(&self.own, &table, &key)?;
            let pair = Pair { key, own, theirs };
            if !pair.is_equal() {
                current.add_different(&pair);
            } else if tolerated.len() < TOLERATED_MAX {
                tolerated.insert(xxh3_64(&pair.key), pair.offset());
            }
        }
        Ok(())
    }
}

impl TableComparison {
    const fn new(search: Search, is_whole: bool) -> Self {
        Self { search, is_whole, doubtful: VecDeque::new(), named: Vec::new(), different_count: 0 }
    }

    fn add_different(&mut self, pair: &Pair) {
        self.different_count += 1;
        let Some(name) = pair.object_name() else { return };
        let is_new = self.named.iter().all(|known| known.name.as_deref() != Some(name));
        if is_new && self.named.len() < NAMED_MAX {
            self.named.push(DifferentRecord {
                class: self.search.table().into(),
                name: Some(name.into()),
                attributes: pair.differing_attributes(),
            });
        }
    }
}

/// This replica's record and the leader's record for the same key.
struct Pair {
    key: Bytes,
    own: Option<OutlinedRecord>,
    theirs: Option<OutlinedRecord>,
}

impl Pair {
    fn is_equal(&self) -> bool {
        // Each replica keeps its own list of the types in a table, so this record may differ.
        if self.key == TYPES_KEY {
            return true;
        }
        let (Some(own), Some(theirs)) = (&self.own, &self.theirs) else { return false };
        let has_same_version = own.summary.digest == theirs.summary.digest;
        // An empty record at the leader means that the leader could not save the object, perhaps only
        // for lack of memory. The leader's value is then unknown, so the record does not count as
        // different.
        let is_placeholder =
            self.key.starts_with(OBJECT_KEY) && theirs.summary.bytes == self.key.len() as u64;
        has_same_version && (is_placeholder || own.outline.is_same(&theirs.outline))
    }

    fn offset(&self) -> Offset {
        let summary_of = |record: &Option<OutlinedRecord>| {
            record.as_ref().map_or_else(Summary::default, |record| record.summary)
        };
        Offset::between(&summary_of(&self.own), &summary_of(&self.theirs))
    }

    fn object_name(&self) -> Option<&str> {
        match self.key.strip_prefix(OBJECT_KEY) {
            Some(name) => str::from_utf8(name).ok(),
            None => ItemKey::parse(&self.key).map(|item| item.name),
        }
    }

    fn differing_attributes(&self) -> Vec<String> {
        if !self.key.starts_with(OBJECT_KEY) {
            return vec!["the items of a SortedDict".into()];
        }
        match (&self.own, &self.theirs) {
            (Some(own), Some(theirs)) => own.outline.differing_attributes(&theirs.outline),
            (None, _) | (_, None) => vec!["its existence".into()],
        }
    }
}
