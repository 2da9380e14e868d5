//! Collects the changes that make the local tables (the *copy*) equal to the tables of another
//! store (the *original*).
//!
//! Usually there are few changes. They stay in memory, and one checkpoint writes them to the
//! existing tables. A table that needs many changes is first copied to a *draft*, a table that is
//! not yet part of the store's state. The changes are then written to the draft in small
//! transactions, and the checkpoint replaces the table by the draft. In both cases, the state of
//! the store does not change before that checkpoint.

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

/// Changes up to this total size stay in memory, and are written to the existing tables in one
/// transaction. Larger changes are written to a new copy of their table (a draft).
const IN_PLACE_BYTES: usize = if cfg!(test) { 64 << 10 } else { 16 << 20 };

/// The approximate memory that a change needs in addition to its key and its value.
const CHANGE_BYTES: usize = 160;

/// Fetches the records in which the local tables differ from another store, one table after the
/// other, and collects them as changes. Call [`Patch::advance`] until it returns
/// [`Patching::Ended`].
#[derive(Debug)]
pub struct Patch {
    copy: View,
    /// The names of the tables that have not been started yet, each with the summary that the table
    /// has in the other store.
    waiting: BTreeMap<String, Summary>,
    current: Option<TablePatch>,
    /// The tables that are finished. `changes` has the changes that must still be written to them.
    tables: Tables,
    changes: NamedChanges,
    /// The estimated memory of `changes`.
    bytes: usize,
    /// Once the changes in memory exceed this size, the changes of the current table are written to
    /// a new copy of that table (a draft).
    bytes_max: usize,
}

/// The result of [`Patch::advance`], which tells the caller what to do next.
#[derive(Debug, PartialEq, Eq)]
pub enum Patching {
    /// The patch has done some local work. Call [`Patch::advance`] again.
    Busy,
    /// Send this question to the other store, and pass its answer to [`Patch::take_answer`].
    Ask(Question),
    /// The patch is complete. Committing a checkpoint with these tables and changes makes the local
    /// store equal to the other store.
    Ended(Tables, NamedChanges),
}

#[derive(Debug)]
struct TablePatch {
    search: Search,
    /// The keys that are known to differ, and whose records must still be fetched from the store
    /// that counts as correct.
    missing: VecDeque<Bytes>,
    /// The bytes of the record for the first key in `missing` that have arrived so far. A large
    /// record arrives in several pieces.
    begun: Vec<u8>,
    changes: Changes,
    bytes: usize,
    target: Target,
    /// The summary (the sums over the records) that the local table would have with all changes
    /// collected so far. At the end it must equal `wanted`, the summary of the table in the other
    /// store.
    patched: Summary,
    wanted: Summary,
}

/// Where the changes of a table are written: to the existing table, or to a draft, which is a new
/// table that will replace it.
#[derive(Debug)]
enum Target {
    InPlace,
    /// The existing table is still being copied to this draft. The bytes are the key at which the
    /// copying continues.
    Filling(Table, Vec<u8>),
    Draft(Table),
}

impl Patch {
    /// Starts a patch for the local tables in `copy`. `original` has the summaries of the tables in
    /// the other store. The local tables must not change until the patch is committed or dropped.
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

    /// Makes the patch keep all changes in memory, however large they are, so that it writes
    /// nothing to the store.
    #[must_use]
    pub fn in_memory(self) -> Self {
        Self { bytes_max: usize::MAX, ..self }
    }

    /// Does the next piece of work, and returns what the caller must do next.
    ///
    /// # Errors
    /// If the local store is full or damaged.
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

    /// Processes the other store's answer to the question that [`Self::advance`] has last returned.
    ///
    /// # Errors
    /// If the answer is invalid, or the local store can't be read.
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
        // The other store has already checked its records against its summary. So a mismatch here
        // means that the local table is damaged.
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
    /// Adds a received piece to the record for the first key in `missing`. With the last piece, the
    /// record becomes a change. `None` means that the other store has no such record, so the local
    /// record is deleted.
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

    /// Does one step of moving the changes out of memory into a draft, a new table that will
    /// replace the local table. The first steps copy the local table to the draft, one page each.
    /// Later steps write the collected changes.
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
