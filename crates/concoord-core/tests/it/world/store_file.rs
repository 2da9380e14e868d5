//! The records of a store, which outlive the process. Like the backend on disk, this one reports a
//! lost write as damage at each access to the record.

use std::ops::ControlFlow;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use concoord_store::backend::{Backend, BackendView, Record, TableId, Transaction};
use concoord_store::{Memory, StoreError};

/// The records, or a view or a transaction of them.
#[derive(Clone, Default)]
pub(super) struct File<T = Arc<Memory>> {
    records: T,
    lost: Arc<OnceLock<(TableId, Bytes)>>,
}

impl<T> File<T> {
    pub(super) fn lose_write(&self, table: TableId, key: Bytes) {
        self.lost.set((table, key)).expect("a store loses one write");
    }

    fn with<U>(&self, records: U) -> Box<File<U>> {
        Box::new(File { records, lost: Arc::clone(&self.lost) })
    }

    fn check(&self, table: TableId, key: &[u8]) -> Result<(), StoreError> {
        match self.lost.get() {
            Some(lost) if lost.0 == table && lost.1 == key => {
                Err(StoreError::Damaged("a page has a wrong checksum".into()))
            }
            _ => Ok(()),
        }
    }
}

impl Backend for File {
    fn view(&self) -> Result<Box<dyn BackendView>, StoreError> {
        Ok(self.with(self.records.view()?))
    }

    fn begin(&self) -> Result<Box<dyn Transaction + '_>, StoreError> {
        Ok(self.with(self.records.begin()?))
    }
}

impl BackendView for File<Box<dyn BackendView>> {
    fn get(&self, table: TableId, key: &[u8]) -> Result<Option<Record>, StoreError> {
        self.check(table, key)?;
        self.records.get(table, key)
    }

    fn scan(
        &self,
        table: TableId,
        start: &[u8],
        visit: &mut dyn FnMut(&[u8], Record) -> ControlFlow<()>,
    ) -> Result<(), StoreError> {
        let mut result = Ok(());
        self.records.scan(table, start, &mut |key, record| {
            result = self.check(table, key);
            if result.is_ok() { visit(key, record) } else { ControlFlow::Break(()) }
        })?;
        result
    }

    fn keys(
        &self,
        table: TableId,
        start: &[u8],
        visit: &mut dyn FnMut(&[u8]) -> ControlFlow<()>,
    ) -> Result<(), StoreError> {
        self.scan(table, start, &mut |key, _| visit(key))
    }

    fn keys_before(
        &self,
        table: TableId,
        stop: &[u8],
        visit: &mut dyn FnMut(&[u8]) -> ControlFlow<()>,
    ) -> Result<(), StoreError> {
        self.records.keys_before(table, stop, visit)
    }

    fn tables(&self) -> Result<Vec<TableId>, StoreError> {
        self.records.tables()
    }
}

impl Transaction for File<Box<dyn Transaction + '_>> {
    fn set(
        &mut self,
        table: TableId,
        key: &Bytes,
        record: Option<Record>,
    ) -> Result<Option<Record>, StoreError> {
        self.check(table, key)?;
        self.records.set(table, key, record)
    }

    fn commit(self: Box<Self>) -> Result<(), StoreError> {
        self.records.commit()
    }
}
