//! Collects the changes that make a copy equal to its original.
//!
//! Few changes stay in memory, and one checkpoint writes them in place. If a table needs many, it is
//! first copied to a draft, which takes them in small transactions. Either way the state of the store
//! is untouched until that checkpoint.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;

use super::{
    Answer, Content, Piece, Question, ReconcileError, Search, Searching, Subject, first_keys,
};
use crate::backend::{Record, StoreError};
use crate::changes::{Changes, NamedChanges};
use crate::key_range::after;
use crate::reader::View;
use crate::store::{Store, Summaries};
use crate::table::{Summary, Table, Tables};

/// Changes of this size are written in place, by one transaction.
const IN_PLACE_BYTES: usize = if cfg!(test) { 64 << 10 } else { 16 << 20 };

/// Approximate memory of a change, besides its key and its value.
const CHANGE_BYTES: usize = 160;

/// The patch of all tables.
#[derive(Debug)]
pub struct Patch {
    copy: View,
    /// The tables that have yet to be patched, with the summaries of their originals.
    waiting: BTreeMap<String, Summary>,
    current: Option<TablePatch>,
    /// The finished tables, and their changes.
    tables: Tables,
    changes: NamedChanges,
    /// The memory of those changes.
    bytes: usize,
    /// Beyond this memory, changes go to drafts.
    bytes_max: usize,
}

/// How a patch continues.
#[derive(Debug, PartialEq, Eq)]
pub enum Patching {
    /// It has done some work, and has more to do.
    Busy,
    /// It needs the answer to this.
    Ask(Question),
    /// A checkpoint with these tables and changes makes the copy equal.
    Ended(Tables, NamedChanges),
}

#[derive(Debug)]
struct TablePatch {
    search: Search,
    /// The keys whose records have yet to arrive.
    missing: VecDeque<Bytes>,
    /// The beginning of the value of the first one.
    begun: Vec<u8>,
    changes: Changes,
    bytes: usize,
    target: Target,
    /// The summary of the copy with all changes so far.
    patched: Summary,
    wanted: Summary,
}

/// Where the changes of a table go.
#[derive(Debug)]
enum Target {
    InPlace,
    /// This draft has the records of the copy before that key.
    Filling(Table, Vec<u8>),
    Draft(Table),
}

impl Patch {
    /// Starts to patch a copy whose original has these summaries. The store must not change the copy
    /// until the patch is written or dropped.
    #[must_use]
    pub fn new(copy: View, original: Summaries) -> Self {
        Self {
            copy,
            waiting: original.0,
            current: None,
            tables: Tables::new(),
            changes: NamedChanges::default(),
            bytes: 0,
            bytes_max: IN_PLACE_BYTES,
        }
    }

    /// Keeps all changes in memory, and writes no drafts.
    #[must_use]
    pub fn in_memory(self) -> Self {
        Self { bytes_max: usize::MAX, ..self }
    }

    /// Continues the patch.
    ///
    /// # Errors
    /// If the store of the copy is full or damaged.
    pub fn advance(&mut self, store: &Store) -> Result<Patching, StoreError> {
        let Some(current) = &mut self.current else { return Ok(self.begin_next_table()) };
        if self.bytes + current.bytes > self.bytes_max && current.bytes > 0 {
            current.write_draft(&self.copy, store)?;
            return Ok(Patching::Busy);
        }
        if !current.missing.is_empty() {
            let subject =
                Subject::Records(first_keys(&current.missing), current.begun.len() as u64);
            return Ok(Patching::Ask(Question { table: current.search.table().into(), subject }));
        }
        match current.search.advance()? {
            Searching::Ask(question) => return Ok(Patching::Ask(question)),
            Searching::Found(keys) => current.missing = keys.into(),
            Searching::Ended => self.end_table()?,
        }
        Ok(Patching::Busy)
    }

    /// Takes the answer to the last question.
    ///
    /// # Errors
    /// If the answer is invalid, or the copy can't be read.
    pub fn take_answer(&mut self, answer: Answer) -> Result<(), ReconcileError> {
        let current = self.current.as_mut().ok_or(ReconcileError::InvalidAnswer)?;
        if current.missing.is_empty() {
            return current.search.take_answer(answer);
        }
        let Answer(Content::Records(pieces)) = answer else {
            return Err(ReconcileError::InvalidAnswer);
        };
        if !(1..=current.missing.len()).contains(&pieces.len()) {
            return Err(ReconcileError::InvalidAnswer);
        }
        for piece in pieces {
            current.add(piece, &self.copy)?;
        }
        Ok(())
    }

    fn begin_next_table(&mut self) -> Patching {
        while let Some((name, wanted)) = self.waiting.pop_first() {
            let own = self.copy.summary(&name);
            if own == wanted {
                self.tables.insert(name.clone(), self.own_table(&name));
                continue;
            }
            self.current = Some(TablePatch {
                search: Search::whole(self.copy.clone(), &name),
                missing: VecDeque::new(),
                begun: Vec::new(),
                changes: Changes::default(),
                bytes: 0,
                target: Target::InPlace,
                patched: own,
                wanted,
            });
            return Patching::Busy;
        }
        Patching::Ended(std::mem::take(&mut self.tables), std::mem::take(&mut self.changes))
    }

    fn end_table(&mut self) -> Result<(), StoreError> {
        let Some(ended) = self.current.take() else { return Ok(()) };
        let name = ended.search.table();
        // The original has checked its own summary.
        if ended.patched != ended.wanted {
            return Err(StoreError::other_records(name));
        }
        let table = match ended.target {
            Target::InPlace => self.own_table(name),
            Target::Draft(draft) => draft,
            Target::Filling(..) => {
                unreachable!("the changes stay too large until the draft is full")
            }
        };
        self.tables.insert(name.into(), table);
        *self.changes.of(name) = ended.changes;
        self.bytes += ended.bytes;
        Ok(())
    }

    fn own_table(&self, name: &str) -> Table {
        self.copy.tables().get(name).cloned().unwrap_or_default()
    }
}

impl TablePatch {
    /// Takes a piece of the first missing record; `None` if the original lacks that.
    fn add(&mut self, piece: Option<Piece>, copy: &View) -> Result<(), StoreError> {
        if let Some(piece) = &piece {
            self.begun.extend_from_slice(&piece.bytes);
            if !piece.is_last {
                return Ok(());
            }
        }
        let key = self.missing.pop_front().expect("there are no more pieces than keys");
        let value = Bytes::from(std::mem::take(&mut self.begun));
        self.bytes += CHANGE_BYTES + key.len() + value.len();
        if let Some(old) = copy.record(self.search.table(), &key)? {
            self.patched.subtract(&key, &old);
        }
        if let Some(Piece { version, .. }) = piece {
            self.patched.add(&key, &Record::new(&key, version, value.clone()));
            self.changes.put(key, version, value);
        } else {
            self.changes.delete(key);
        }
        Ok(())
    }

    /// Writes the next page of the copy to the draft, or else the changes.
    fn write_draft(&mut self, copy: &View, store: &Store) -> Result<(), StoreError> {
        let name = self.search.table().to_owned();
        let write = |draft: &Table, changes: Changes| {
            let tables = [(name.clone(), draft.clone())].into();
            store.write_drafts(&tables, &NamedChanges([(name.clone(), changes)].into()))
        };
        match &mut self.target {
            Target::InPlace => self.target = Target::Filling(Table::default(), Vec::new()),
            Target::Filling(draft, next) => {
                let own = copy.tables().get(&name).cloned().unwrap_or_default();
                let page = copy.reader().page(&own, &[], next)?;
                let Some((last, _)) = page.last() else {
                    self.target = Target::Draft(draft.clone());
                    return Ok(());
                };
                *next = after(last);
                let mut changes = Changes::default();
                for (key, record) in page {
                    changes.put(key, record.version, record.value);
                }
                write(draft, changes)?;
            }
            Target::Draft(draft) => {
                write(draft, std::mem::take(&mut self.changes))?;
                self.bytes = 0;
            }
        }
        Ok(())
    }
}
