//! Divides the keys of the records to migrate into pages. It also reads the values, to limit the
//! size of each page in bytes.

use std::time::Duration;

use bytes::Bytes;
use concoord_store::{Store, StoreError, Table};

/// The first page of a migration has this many records. Later pages grow as long as they are
/// migrated quickly, because each page costs a fork and a disk sync.
pub(super) const PAGE_RECORDS: usize = 1000;
const PAGE_RECORDS_MAX: usize = 8000;
const QUICK: Duration = Duration::from_millis(150);
const SLOW: Duration = Duration::from_millis(600);
/// A page gets no further record once it has exceeded this many bytes.
const PAGE_BYTES: usize = 1 << 20;

/// The keys that are left.
pub(super) struct Pages {
    /// These need not have a record.
    keys: Vec<Bytes>,
    /// All stored keys with these prefixes follow.
    prefixes: Vec<Bytes>,
    /// Where to continue within the last prefix.
    start: Vec<u8>,
    records: usize,
}

impl Pages {
    pub(super) const fn new(keys: Vec<Bytes>, prefixes: Vec<Bytes>) -> Self {
        Self { keys, prefixes, start: Vec::new(), records: PAGE_RECORDS }
    }

    pub(super) fn with_prefix(prefix: Bytes) -> Self {
        Self::new(Vec::new(), vec![prefix])
    }

    /// Takes the time of the last page into account.
    pub(super) fn adapt(&mut self, taken: Duration) {
        if taken < QUICK {
            self.records = PAGE_RECORDS_MAX.min(self.records + PAGE_RECORDS);
        } else if taken > SLOW {
            self.records = PAGE_RECORDS;
        }
    }

    /// Returns the next page in order; an empty one at the end.
    pub(super) fn next(&mut self, store: &Store, table: &Table) -> Result<Vec<Bytes>, StoreError> {
        let (reader, mut page, mut bytes) = (store.reader()?, Vec::new(), 0);
        while page.len() < self.records && bytes <= PAGE_BYTES {
            if let Some(key) = self.keys.pop() {
                bytes += reader.get(table, &key)?.map_or(0, |record| record.value.len());
                page.push(key);
            } else if let Some(prefix) = self.prefixes.last() {
                let mut found = reader.page(table, prefix, &self.start)?;
                found.truncate(self.records - page.len());
                self.start = found.last().map(|(key, _)| after(key)).unwrap_or_default();
                self.prefixes.pop_if(|_| found.is_empty());
                bytes += found.iter().map(|(key, it)| key.len() + it.value.len()).sum::<usize>();
                page.extend(found.into_iter().map(|(key, _)| key));
            } else {
                break;
            }
        }
        page.sort();
        page.dedup();
        Ok(page)
    }
}

/// Counts the keys with a prefix.
pub(super) fn count(store: &Store, table: &Table, prefix: &[u8]) -> Result<u64, StoreError> {
    let (reader, mut start, mut count) = (store.reader()?, Vec::new(), 0);
    loop {
        let keys = reader.keys(table, prefix, &start, PAGE_RECORDS)?;
        let Some(last) = keys.last() else { return Ok(count) };
        (start, count) = (after(last), count + keys.len() as u64);
    }
}

fn after(key: &[u8]) -> Vec<u8> {
    [key, &[0]].concat()
}
