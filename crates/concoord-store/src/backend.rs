//! What a store needs from the library that keeps its records.

use std::ops::ControlFlow;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// The number of a table within one store. It is less than 2^63.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct TableId(pub u64);

/// A record, as a backend keeps it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record {
    /// See [`Versioned::version`](crate::Versioned::version).
    pub version: u64,
    /// Covers the key, the version and the value. The store computes and checks it.
    pub checksum: u32,
    /// Any bytes, fewer than 4 GiB.
    pub value: Bytes,
}

/// Why the store can't be read or written. The texts are for operators.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StoreError {
    /// Nothing was written. The same write may succeed later.
    #[error("the store can't be written: {0}")]
    Full(String),
    /// The data is not what was written.
    #[error("the store is damaged: {0}")]
    Damaged(String),
    /// The disk has failed. It is unknown what it contains.
    #[error("the store has failed: {0}")]
    Failed(String),
}

impl StoreError {
    /// The records of the table with that name don't have its summary.
    pub(crate) fn other_records(table: &str) -> Self {
        Self::Damaged(format!("the records of {table} are not those that were written"))
    }
}

/// Ordered maps from keys to records, with transactions. Keys are compared as bytes.
///
/// Transactions come one at a time. Readers run in other threads, and neither waits for the other.
pub trait Backend: Send + Sync {
    /// Opens a view of the last commit. Later commits don't change it.
    ///
    /// # Errors
    /// If the data can't be read.
    fn view(&self) -> Result<Box<dyn BackendView>, StoreError>;

    /// Begins a transaction.
    ///
    /// # Errors
    /// If the data can't be written.
    fn begin(&self) -> Result<Box<dyn Transaction + '_>, StoreError>;

    /// Frees some space that deleted records still take. Returns whether it has freed any.
    ///
    /// # Errors
    /// If the data can't be written.
    fn purge(&self) -> Result<bool, StoreError> {
        Ok(false)
    }
}

/// Writes that take effect together. After an error, or if it is dropped, none of them does.
#[expect(clippy::missing_errors_doc, reason = "each method fails if the data can't be written")]
pub trait Transaction {
    /// Sets a record, or deletes it. Returns the record that had this key. A key has at most a few
    /// kilobytes, and may be empty. A table exists as long as it has records.
    fn set(
        &mut self,
        table: TableId,
        key: &Bytes,
        record: Option<Record>,
    ) -> Result<Option<Record>, StoreError>;

    /// Makes the writes visible. They survive a loss of power once this has returned.
    fn commit(self: Box<Self>) -> Result<(), StoreError>;
}

/// The records after one commit. A damaged backend must return an error, and never omit a record.
#[expect(clippy::missing_errors_doc, reason = "each method fails if the data can't be read")]
pub trait BackendView: Send {
    /// Returns the record with that key.
    fn get(&self, table: TableId, key: &[u8]) -> Result<Option<Record>, StoreError>;

    /// Calls `visit` for each record of a table in ascending order of keys, from the key `start`
    /// on.
    fn scan(
        &self,
        table: TableId,
        start: &[u8],
        visit: &mut dyn FnMut(&[u8], Record) -> ControlFlow<()>,
    ) -> Result<(), StoreError>;

    /// Like [`BackendView::scan`], without reading the records.
    fn keys(
        &self,
        table: TableId,
        start: &[u8],
        visit: &mut dyn FnMut(&[u8]) -> ControlFlow<()>,
    ) -> Result<(), StoreError>;

    /// Calls `visit` for each key of a table that is less than `stop`, in descending order.
    fn keys_before(
        &self,
        table: TableId,
        stop: &[u8],
        visit: &mut dyn FnMut(&[u8]) -> ControlFlow<()>,
    ) -> Result<(), StoreError>;

    /// Returns the tables that have records, in order. The time depends only on their number.
    fn tables(&self) -> Result<Vec<TableId>, StoreError>;

    /// Returns the bytes that all records take on disk, with their overhead.
    fn disk_bytes(&self) -> Result<u64, StoreError> {
        Ok(0)
    }
}
