//! A view: a connection of its own, in a transaction that only reads.

use std::cell::OnceCell;
use std::ops::ControlFlow;
use std::sync::Arc;

use concoord_store::StoreError;
use concoord_store::backend::{BackendView, Record, TableId};
use rusqlite::Connection;

use crate::error::{Failure, Result};
use crate::file::PAGE_BYTES;
use crate::records;

/// A database that lends connections to its views.
pub(crate) trait Readers: Send + Sync {
    fn take_reader(&self) -> Result<Connection>;
    fn return_reader(&self, reader: Connection);
    fn failure(&self) -> &Failure;
}

pub(crate) struct View {
    /// It is taken when the view is dropped.
    connection: Option<Connection>,
    /// SQLite may end the transaction at an error. Later reads would then see later commits.
    error: OnceCell<StoreError>,
    database: Arc<dyn Readers>,
}

impl View {
    pub(crate) fn open(database: Arc<impl Readers + 'static>) -> Result<Self, StoreError> {
        let connection = Some(database.failure().note(database.take_reader())?);
        let view = Self { connection, error: OnceCell::new(), database };
        view.read(|connection| {
            connection.prepare_cached("BEGIN")?.execute([])?;
            // The first read of a transaction chooses its commit.
            Ok(connection.prepare_cached("SELECT 1 FROM commits")?.query_row([], |_| Ok(()))?)
        })?;
        Ok(view)
    }

    fn read<T>(&self, read: impl FnOnce(&Connection) -> Result<T>) -> Result<T, StoreError> {
        self.database.failure().allows_reads()?;
        if let Some(error) = self.error.get() {
            return Err(error.clone());
        }
        let result = read(self.connection.as_ref().expect("the view is not dropped"));
        self.database.failure().note(result).inspect_err(|error| _ = self.error.set(error.clone()))
    }
}

impl BackendView for View {
    fn get(&self, table: TableId, key: &[u8]) -> Result<Option<Record>, StoreError> {
        Ok(self.read(|from| records::get(from, table, key, None))?.map(|(_, record)| record))
    }

    fn scan(
        &self,
        table: TableId,
        start: &[u8],
        visit: &mut dyn FnMut(&[u8], Record) -> ControlFlow<()>,
    ) -> Result<(), StoreError> {
        self.read(|from| records::scan(from, table, start, visit))
    }

    fn keys(
        &self,
        table: TableId,
        start: &[u8],
        visit: &mut dyn FnMut(&[u8]) -> ControlFlow<()>,
    ) -> Result<(), StoreError> {
        self.read(|from| records::keys(from, records::KEYS_FROM, table, start, visit))
    }

    fn keys_before(
        &self,
        table: TableId,
        stop: &[u8],
        visit: &mut dyn FnMut(&[u8]) -> ControlFlow<()>,
    ) -> Result<(), StoreError> {
        self.read(|from| records::keys(from, records::KEYS_BEFORE, table, stop, visit))
    }

    fn tables(&self) -> Result<Vec<TableId>, StoreError> {
        self.read(records::tables)
    }

    fn disk_bytes(&self) -> Result<u64, StoreError> {
        self.read(|from| {
            let pages = |pragma| from.pragma_query_value(None, pragma, |row| row.get::<_, u32>(0));
            let used = pages("page_count")?.saturating_sub(pages("freelist_count")?);
            Ok(u64::from(used) * PAGE_BYTES as u64)
        })
    }
}

impl Drop for View {
    fn drop(&mut self) {
        let ended = self.read(|connection| Ok(connection.prepare_cached("COMMIT")?.execute([])?));
        if let Some(connection) = self.connection.take().filter(|_| ended.is_ok()) {
            self.database.return_reader(connection);
        }
    }
}
