//! A backend for a temporary store, whose files have no names.
//!
//! The values are appended to one file. Their index is a temporary database of SQLite, which only
//! one connection can open. So that views can share this connection with the writer, each row has the
//! number of its commit, and a view ignores the later rows. No space is freed before the end.

use std::fs::File;
use std::io;
use std::ops::ControlFlow;
use std::os::unix::fs::FileExt;
use std::sync::atomic::{AtomicI64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

use bytes::Bytes;
use concoord_store::StoreError;
use concoord_store::backend::{Backend, BackendView, Record, TableId, Transaction};
use rusqlite::{Connection, params};

use crate::error::{Error, Result};
use crate::lock;

/// A row without a `start` deletes its key.
const SCHEMA: &str = "
    PRAGMA temp_store = FILE;
    PRAGMA cache_size = -16384;
    CREATE TABLE records (
        tab INTEGER, key BLOB, commit_number INTEGER,
        version INTEGER, checksum INTEGER, start INTEGER, length INTEGER,
        PRIMARY KEY (tab, key, commit_number)
    ) WITHOUT ROWID;";

/// Creates the query for the next keys. SQLite takes the other columns from the row with the maximum.
macro_rules! entries_where {
    ($condition:literal, $order:literal) => {
        concat!(
            "SELECT key, version, checksum, start, length, max(commit_number) FROM records ",
            "WHERE tab = ? AND commit_number <= ? AND ",
            $condition,
            " GROUP BY key HAVING start IS NOT NULL ORDER BY key ",
            $order,
            " LIMIT 64"
        )
    };
}

const AT: &str = entries_where!("key = ?", "ASC");
const FROM: &str = entries_where!("key >= ?", "ASC");
const AFTER: &str = entries_where!("key > ?", "ASC");
const BEFORE: &str = entries_where!("key < ?", "DESC");

/// The backend of a store that ends with its process. The kernel frees its files, even after a kill.
pub struct Scratch {
    files: Arc<Files>,
    last_commit: AtomicI64,
    /// The length of the file of values. A transaction holds this lock.
    end: Mutex<u64>,
}

struct Files {
    index: Mutex<Connection>,
    values: File,
}

/// The records after one commit.
struct View {
    files: Arc<Files>,
    commit: i64,
}

struct Writer<'a> {
    of: &'a Scratch,
    /// Also sees the writes of this transaction.
    view: View,
    end: MutexGuard<'a, u64>,
}

/// A row of the index.
struct Entry {
    key: Vec<u8>,
    version: i64,
    checksum: u32,
    start: i64,
    length: u32,
}

impl Scratch {
    /// Creates the files in the folder for temporary files.
    ///
    /// # Errors
    /// If that folder can't be written.
    pub fn new() -> Result<Self, StoreError> {
        let create = || -> Result<Files> {
            let values = tempfile::tempfile()?;
            let index = Connection::open("")?;
            index.execute_batch(SCHEMA)?;
            Ok(Files { index: Mutex::new(index), values })
        };
        let files = Arc::new(create().map_err(|it| it.0)?);
        Ok(Self { files, last_commit: AtomicI64::new(0), end: Mutex::new(0) })
    }

    fn view_at(&self, commit: i64) -> View {
        View { files: Arc::clone(&self.files), commit }
    }
}

impl Backend for Scratch {
    fn view(&self) -> Result<Box<dyn BackendView>, StoreError> {
        Ok(Box::new(self.view_at(self.last_commit.load(Ordering::SeqCst))))
    }

    fn begin(&self) -> Result<Box<dyn Transaction + '_>, StoreError> {
        let end = lock(&self.end);
        self.files.with_index(|index| Ok(index.execute_batch("BEGIN")?))?;
        let view = self.view_at(self.last_commit.load(Ordering::SeqCst) + 1);
        Ok(Box::new(Writer { of: self, view, end }))
    }
}

impl Files {
    fn with_index<T>(&self, run: impl FnOnce(&Connection) -> Result<T>) -> Result<T, StoreError> {
        run(&lock(&self.index)).map_err(|it| it.0)
    }

    fn record(&self, entry: &Entry) -> Result<Record, StoreError> {
        let mut value = vec![0; entry.length as usize];
        self.values.read_exact_at(&mut value, entry.start.cast_unsigned()).map_err(store_error)?;
        let version = entry.version.cast_unsigned();
        Ok(Record { version, checksum: entry.checksum, value: value.into() })
    }
}

impl View {
    fn entries(&self, query: &str, table: TableId, key: &[u8]) -> Result<Vec<Entry>, StoreError> {
        self.files.with_index(|index| {
            let mut select = index.prepare_cached(query)?;
            let rows =
                select.query_map(params![table.0.cast_signed(), self.commit, key], |row| {
                    Ok(Entry {
                        key: row.get(0)?,
                        version: row.get(1)?,
                        checksum: row.get(2)?,
                        start: row.get(3)?,
                        length: row.get(4)?,
                    })
                })?;
            Ok(rows.collect::<Result<_, _>>()?)
        })
    }

    /// Visits the entries of the query `first`, and continues with the query `next`.
    fn walk(
        &self,
        [first, next]: [&str; 2],
        table: TableId,
        bound: &[u8],
        mut visit: impl FnMut(&Entry) -> Result<ControlFlow<()>, StoreError>,
    ) -> Result<(), StoreError> {
        let mut entries = self.entries(first, table, bound)?;
        while let Some(last) = entries.last() {
            for entry in &entries {
                if visit(entry)?.is_break() {
                    return Ok(());
                }
            }
            entries = self.entries(next, table, &last.key)?;
        }
        Ok(())
    }
}

impl BackendView for View {
    fn get(&self, table: TableId, key: &[u8]) -> Result<Option<Record>, StoreError> {
        self.entries(AT, table, key)?.first().map(|it| self.files.record(it)).transpose()
    }

    fn scan(
        &self,
        table: TableId,
        start: &[u8],
        visit: &mut dyn FnMut(&[u8], Record) -> ControlFlow<()>,
    ) -> Result<(), StoreError> {
        self.walk([FROM, AFTER], table, start, |it| Ok(visit(&it.key, self.files.record(it)?)))
    }

    fn keys(
        &self,
        table: TableId,
        start: &[u8],
        visit: &mut dyn FnMut(&[u8]) -> ControlFlow<()>,
    ) -> Result<(), StoreError> {
        self.walk([FROM, AFTER], table, start, |it| Ok(visit(&it.key)))
    }

    fn keys_before(
        &self,
        table: TableId,
        stop: &[u8],
        visit: &mut dyn FnMut(&[u8]) -> ControlFlow<()>,
    ) -> Result<(), StoreError> {
        self.walk([BEFORE, BEFORE], table, stop, |it| Ok(visit(&it.key)))
    }

    fn tables(&self) -> Result<Vec<TableId>, StoreError> {
        let mut tables = Vec::new();
        for table in self.files.with_index(crate::records::tables)? {
            if !self.entries(FROM, table, &[])?.is_empty() {
                tables.push(table);
            }
        }
        Ok(tables)
    }
}

impl Transaction for Writer<'_> {
    fn set(
        &mut self,
        table: TableId,
        key: &Bytes,
        record: Option<Record>,
    ) -> Result<Option<Record>, StoreError> {
        let old = self.view.get(table, key)?;
        let start = *self.end;
        if let Some(record) = &record {
            self.view.files.values.write_all_at(&record.value, start).map_err(store_error)?;
            *self.end += record.value.len() as u64;
        }
        let record = record.as_ref();
        self.view.files.with_index(|index| {
            let insert = "INSERT OR REPLACE INTO records VALUES (?, ?, ?, ?, ?, ?, ?)";
            Ok(index.prepare_cached(insert)?.execute(params![
                table.0.cast_signed(),
                key.as_ref(),
                self.view.commit,
                record.map(|it| it.version.cast_signed()),
                record.map(|it| it.checksum),
                record.map(|_| start.cast_signed()),
                record.map(|it| it.value.len() as u32),
            ])?)
        })?;
        Ok(old)
    }

    fn commit(self: Box<Self>) -> Result<(), StoreError> {
        self.view.files.with_index(|index| Ok(index.execute_batch("COMMIT")?))?;
        self.of.last_commit.store(self.view.commit, Ordering::SeqCst);
        Ok(())
    }
}

impl Drop for Writer<'_> {
    fn drop(&mut self) {
        let index = lock(&self.view.files.index);
        if !index.is_autocommit() {
            // If this fails, the next transaction can't begin.
            drop(index.execute_batch("ROLLBACK"));
        }
    }
}

fn store_error(error: io::Error) -> StoreError {
    Error::from(error).0
}
