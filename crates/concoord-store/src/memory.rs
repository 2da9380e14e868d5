//! The backend of a replica without a data folder.

use std::ops::ControlFlow;
use std::sync::Mutex;

use bytes::Bytes;
use immutable_chunkmap::map::MapS;

use crate::backend::{Backend, BackendView, Record, StoreError, TableId, Transaction};
use crate::table::lock;

/// Keeps the records in memory. A view shares all that has not changed since it was opened.
#[derive(Default)]
pub struct Memory(Mutex<Records>);

#[derive(Clone, Default)]
struct Records(MapS<(TableId, Bytes), Record>);

impl Memory {
    fn records(&self) -> Records {
        lock(&self.0).clone()
    }
}

impl Backend for Memory {
    fn view(&self) -> Result<Box<dyn BackendView>, StoreError> {
        Ok(Box::new(self.records()))
    }

    fn begin(&self) -> Result<Box<dyn Transaction + '_>, StoreError> {
        Ok(Box::new(Changed { of: self, records: self.records() }))
    }
}

/// A changed copy of the records.
struct Changed<'a> {
    of: &'a Memory,
    records: Records,
}

impl Transaction for Changed<'_> {
    fn set(
        &mut self,
        table: TableId,
        key: &Bytes,
        record: Option<Record>,
    ) -> Result<Option<Record>, StoreError> {
        let key = (table, key.clone());
        Ok(match record {
            Some(record) => self.records.0.insert_cow(key, record),
            None => self.records.0.remove_cow(&key),
        })
    }

    fn commit(mut self: Box<Self>) -> Result<(), StoreError> {
        // The old records are freed after the lock is released.
        std::mem::swap(&mut *lock(&self.of.0), &mut self.records);
        Ok(())
    }
}

impl BackendView for Records {
    fn get(&self, table: TableId, key: &[u8]) -> Result<Option<Record>, StoreError> {
        Ok(self.0.get(&(table, Bytes::copy_from_slice(key))).cloned())
    }

    fn scan(
        &self,
        table: TableId,
        start: &[u8],
        visit: &mut dyn FnMut(&[u8], Record) -> ControlFlow<()>,
    ) -> Result<(), StoreError> {
        for ((of, key), record) in self.0.range((table, Bytes::copy_from_slice(start))..) {
            if *of != table || visit(key, record.clone()).is_break() {
                break;
            }
        }
        Ok(())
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
        let range = self.0.range((table, Bytes::new())..(table, Bytes::copy_from_slice(stop)));
        _ = range.rev().try_for_each(|((_, key), _)| visit(key));
        Ok(())
    }

    fn tables(&self) -> Result<Vec<TableId>, StoreError> {
        let first_from =
            |number| self.0.range((TableId(number), Bytes::new())..).next().map(|(key, _)| key.0);
        Ok(std::iter::successors(first_from(0), |last| first_from(last.0 + 1)).collect())
    }
}
