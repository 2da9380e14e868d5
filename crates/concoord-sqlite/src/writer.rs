//! A transaction, on the only connection that writes.

use std::sync::MutexGuard;

use bytes::Bytes;
use concoord_store::StoreError;
use concoord_store::backend::{Record, TableId, Transaction};
use rusqlite::Connection;

use crate::database::Database;
use crate::error::{Error, Result};
use crate::trash::{self, Budget};
use crate::{lock, records};

pub(crate) struct Writer<'a> {
    database: &'a Database,
    connection: MutexGuard<'a, Connection>,
    /// SQLite may end the transaction at an error. Each later write would then commit by itself.
    error: Option<StoreError>,
    budget: Budget,
}

impl<'a> Writer<'a> {
    pub(crate) fn begin(database: &'a Database) -> Result<Self, StoreError> {
        let connection = lock(&database.writer);
        // The views that kept the WAL after the last commit have probably ended.
        database.limit_wal(&connection);
        let mut writer = Self { database, connection, error: None, budget: Budget::default() };
        writer.write(|to| database.save_checksums(to))?;
        writer.write(|to| Ok(to.prepare_cached("BEGIN IMMEDIATE")?.execute([])?))?;
        Ok(writer)
    }

    pub(crate) fn purge(&mut self) -> Result<(), StoreError> {
        self.write(|to| Budget::default().make_room(to, trash::BATCH_BYTES))
    }

    fn write<T>(&mut self, write: impl FnOnce(&Connection) -> Result<T>) -> Result<T, StoreError> {
        self.database.failure.allows_writes()?;
        if let Some(error) = &self.error {
            return Err(error.clone());
        }
        let result = self.database.failure.note(write(&self.connection));
        result.inspect_err(|error| self.error = Some(error.clone()))
    }
}

impl Transaction for Writer<'_> {
    fn set(
        &mut self,
        table: TableId,
        key: &Bytes,
        record: Option<Record>,
    ) -> Result<Option<Record>, StoreError> {
        let mut budget = self.budget;
        let old = self.write(|to| records::set(to, table, key, record.as_ref(), &mut budget))?;
        self.budget = budget;
        Ok(old)
    }

    fn commit(mut self: Box<Self>) -> Result<(), StoreError> {
        let mark = *lock(&self.database.mark);
        let mark = self.write(|to| mark.after_commit(to))?;
        self.write(|to| Ok(to.prepare_cached("COMMIT")?.execute([])?))?;
        // The commit is durable. An error that lasts is for the next transaction.
        drop(self.database.failure.note(mark.write(&self.database.file).map_err(Error::from)));
        Ok(())
    }
}

impl Drop for Writer<'_> {
    fn drop(&mut self) {
        let Self { database, connection, error, .. } = self;
        if !connection.is_autocommit() {
            drop(database.failure.note(connection.execute_batch("ROLLBACK").map_err(Error::from)));
        }
        if matches!(error, Some(StoreError::Full(_))) {
            // The space of the WAL may be enough for the next attempt, or for deleting records.
            database.empty_wal(connection);
        } else {
            database.limit_wal(connection);
        }
    }
}
