//! Reads records, and checks them.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::fmt;
use std::ops::ControlFlow;
use std::sync::{Arc, Mutex};

use bytes::Bytes;

use crate::backend::{BackendView, Record, StoreError, TableId};
use crate::changes::Versioned;
use crate::key_range::{KeyRange, after};
use crate::table::{Summary, Table, Tables, lock};

/// A page has at most this many records.
const PAGE_RECORDS: usize = 1000;

/// A page gets no further record once it has exceeded this many bytes.
const PAGE_BYTES: usize = 1 << 20;

/// Reads all tables as they were when it was opened. While it exists, the store can't reuse the
/// space of what changes. So drop it soon.
pub struct Reader(pub(crate) Mutex<Box<dyn BackendView>>);

#[expect(clippy::missing_errors_doc, reason = "each method fails if the store can't be read")]
impl Reader {
    /// Returns the record with that key.
    pub fn get(&self, table: &Table, key: &[u8]) -> Result<Option<Versioned>, StoreError> {
        table.id().map_or(Ok(None), |id| self.get_by_id(id, key))
    }

    pub(crate) fn get_by_id(
        &self,
        table: TableId,
        key: &[u8],
    ) -> Result<Option<Versioned>, StoreError> {
        let Some(record) = lock(&self.0).get(table, key)? else { return Ok(None) };
        record.check(key)?;
        Ok(Some(Versioned { version: record.version, value: record.value }))
    }

    /// Returns the first `count` keys that begin with `prefix`, from `start` on.
    pub fn keys(
        &self,
        table: &Table,
        prefix: &[u8],
        start: &[u8],
        count: usize,
    ) -> Result<Vec<Bytes>, StoreError> {
        table.id().map_or(Ok(Vec::new()), |id| self.keys_by_id(id, prefix, start, count))
    }

    /// Returns the first `count` keys of a range.
    pub fn keys_in(
        &self,
        table: &Table,
        range: &KeyRange,
        count: usize,
    ) -> Result<Vec<Bytes>, StoreError> {
        let (view, mut keys) = (lock(&self.0), Vec::new());
        let visit = &mut |key: &[u8]| collect(&mut keys, count, range.contains(key).then_some(key));
        match table.id() {
            Some(id) if range.is_reverse => view.keys_before(id, &range.stop, visit)?,
            Some(id) => view.keys(id, &range.start, visit)?,
            None => {}
        }
        Ok(keys)
    }

    pub(crate) fn keys_by_id(
        &self,
        table: TableId,
        prefix: &[u8],
        start: &[u8],
        count: usize,
    ) -> Result<Vec<Bytes>, StoreError> {
        let mut keys = Vec::new();
        lock(&self.0).keys(table, start.max(prefix), &mut |key| {
            collect(&mut keys, count, key.starts_with(prefix).then_some(key))
        })?;
        Ok(keys)
    }

    /// Returns the next few records whose keys begin with `prefix`, from `start` on. None are left
    /// if it returns none.
    pub fn page(
        &self,
        table: &Table,
        prefix: &[u8],
        start: &[u8],
    ) -> Result<Vec<(Bytes, Record)>, StoreError> {
        let (mut page, mut bytes) = (Vec::new(), 0);
        let Some(id) = table.id() else { return Ok(page) };
        lock(&self.0).scan(id, start.max(prefix), &mut |key, record| {
            if !key.starts_with(prefix) {
                return ControlFlow::Break(());
            }
            bytes += key.len() + record.value.len();
            page.push((Bytes::copy_from_slice(key), record));
            let is_full = page.len() == PAGE_RECORDS || bytes > PAGE_BYTES;
            if is_full { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        })?;
        page.iter().try_for_each(|(key, record)| record.check(key))?;
        Ok(page)
    }

    /// Returns the keys that begin with `prefix`, with their values. It reads a page at a time.
    pub fn values<'a>(
        &'a self,
        table: &'a Table,
        prefix: &'a [u8],
    ) -> impl Iterator<Item = Result<(Bytes, Bytes), StoreError>> {
        self.records(table, prefix).map(|read| read.map(|(key, record)| (key, record.value)))
    }

    /// Like [`Reader::values`], with the whole records.
    pub fn records<'a>(
        &'a self,
        table: &'a Table,
        prefix: &'a [u8],
    ) -> impl Iterator<Item = Result<(Bytes, Record), StoreError>> {
        let mut start = Some(Vec::new());
        let pages = std::iter::from_fn(move || {
            Some(match self.page(table, prefix, &start.take()?) {
                Ok(page) => {
                    start = page.last().map(|(key, _)| after(key));
                    page.into_iter().map(Ok).collect()
                }
                Err(error) => vec![Err(error)],
            })
        });
        pages.flatten()
    }
}

/// Adds a key, until there are `count` of them or none is left.
fn collect(keys: &mut Vec<Bytes>, count: usize, key: Option<&[u8]>) -> ControlFlow<()> {
    let Some(key) = key.filter(|_| keys.len() < count) else { return ControlFlow::Break(()) };
    keys.push(Bytes::copy_from_slice(key));
    ControlFlow::Continue(())
}

/// The tables of one state, and a [`Reader`] of them.
#[derive(Clone)]
pub struct View {
    pub(crate) reader: Arc<Reader>,
    pub(crate) tables: Tables,
    pub(crate) summaries: BTreeMap<String, Summary>,
}

impl View {
    /// Returns the reader.
    #[must_use]
    pub fn reader(&self) -> &Reader {
        &self.reader
    }

    /// Returns the tables.
    #[must_use]
    pub const fn tables(&self) -> &Tables {
        &self.tables
    }

    /// Leaves out all tables but the wanted ones. The store does not change.
    pub fn retain(&mut self, is_wanted: impl Fn(&str) -> bool) {
        self.tables.retain(|name, _| is_wanted(name));
        self.summaries.retain(|name, _| is_wanted(name));
    }

    /// Returns the summary of the table with that name. An unknown table is empty.
    #[must_use]
    pub fn summary(&self, name: &str) -> Summary {
        self.summaries.get(name).copied().unwrap_or_default()
    }

    /// Returns a record of the table with that name.
    ///
    /// # Errors
    /// If the store can't be read.
    pub fn record(&self, name: &str, key: &[u8]) -> Result<Option<Record>, StoreError> {
        let Some(id) = self.id_of(name) else { return Ok(None) };
        let Some(record) = lock(&self.reader.0).get(id, key)? else { return Ok(None) };
        record.check(key)?;
        Ok(Some(record))
    }

    /// Calls `visit` for each record of the named table in ascending order of keys, from the key
    /// `start` on.
    pub(crate) fn visit(
        &self,
        name: &str,
        start: &[u8],
        mut visit: impl FnMut(&[u8], &Record) -> ControlFlow<()>,
    ) -> Result<(), StoreError> {
        let Some(id) = self.id_of(name) else { return Ok(()) };
        let mut checked = Ok(());
        lock(&self.reader.0).scan(id, start, &mut |key, record| {
            checked = record.check(key);
            if checked.is_ok() { visit(key, &record) } else { ControlFlow::Break(()) }
        })?;
        checked
    }

    /// Like [`View::visit`], without reading the records.
    pub(crate) fn visit_keys(
        &self,
        name: &str,
        start: &[u8],
        mut visit: impl FnMut(&[u8]) -> ControlFlow<()>,
    ) -> Result<(), StoreError> {
        let Some(id) = self.id_of(name) else { return Ok(()) };
        lock(&self.reader.0).keys(id, start, &mut visit)
    }

    fn id_of(&self, name: &str) -> Option<TableId> {
        self.tables.get(name)?.id()
    }

    /// Begins to read all records of the table with that name.
    #[must_use]
    pub fn whole<'a>(&'a self, name: &'a str) -> WholeTable<'a> {
        let table = self.tables.get(name).cloned().unwrap_or_default();
        WholeTable { view: self, name, table, found: Cell::default() }
    }
}

/// Reads each record of a table once, in any order, and can then check that no write was lost. A
/// record's own checksum can't show that the record is outdated, but the sum over all records of
/// the table does.
pub struct WholeTable<'a> {
    view: &'a View,
    name: &'a str,
    table: Table,
    found: Cell<Summary>,
}

impl WholeTable<'_> {
    /// See [`Reader::values`].
    pub fn values<'a>(
        &'a self,
        prefix: &'a [u8],
    ) -> impl Iterator<Item = Result<(Bytes, Bytes), StoreError>> {
        self.view.reader.records(&self.table, prefix).map(|read| {
            let ((key, record), mut found) = (read?, self.found.get());
            found.add(&key, &record);
            self.found.set(found);
            Ok((key, record.value))
        })
    }

    /// Checks that the records that were read are those that were written.
    ///
    /// # Errors
    /// If they are not.
    pub fn finish(self) -> Result<(), StoreError> {
        let written = self.view.summary(self.name);
        if self.found.get() == written { Ok(()) } else { Err(StoreError::other_records(self.name)) }
    }
}

impl PartialEq for View {
    fn eq(&self, other: &Self) -> bool {
        self.summaries == other.summaries
    }
}

impl Eq for View {}

impl fmt::Debug for View {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.summaries.fmt(f)
    }
}
