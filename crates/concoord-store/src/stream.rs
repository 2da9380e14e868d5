//! The tables of a state as a stream of bytes, for a peer or a backup.
//!
//! ```text
//! stream  item without a key, whose value is the summary of each table │ the records of each table
//! item    length of the key 4 · length of the value 4 · version 8 · key · value
//! ```
//!
//! Numbers are little-endian. Tables are in the order of their names, and records in that of their
//! keys. Both ends compute the summaries again, so a record can't be lost or changed unnoticed. The
//! version of the first item is the hash of its value, which protects the names of the tables.

use std::collections::{BTreeMap, VecDeque};
use std::io::{self, Read};

use bytes::{Buf, BufMut, Bytes, BytesMut};
use xxhash_rust::xxh3::xxh3_64;

use crate::backend::{Record, StoreError};
use crate::changes::NamedChanges;
use crate::key_range::after;
use crate::reader::View;
use crate::store::Store;
use crate::table::{Summary, Tables};

/// Bytes of an item besides its key and value.
const ITEM_BYTES: usize = 16;

/// Bytes of records after which an import writes them.
const BATCH_BYTES: usize = 2 << 20;

/// Writes all of an item but its value.
fn put_head(key: &[u8], version: u64, value: &[u8], to: &mut Vec<u8>) {
    for part in [key, value] {
        to.put_u32_le(u32::try_from(part.len()).expect("a record has less than 4 GiB"));
    }
    to.put_u64_le(version);
    to.put_slice(key);
}

/// Reads the stream of a view.
pub struct Export {
    view: View,
    /// The first item.
    start: Bytes,
    /// Where each page begins that was read, and the one after them.
    positions: Vec<Position>,
}

#[derive(Clone, Default)]
struct Position {
    offset: u64,
    /// The number of complete tables.
    table: usize,
    key: Vec<u8>,
    /// The summary of the records before that key.
    found: Summary,
}

/// Some items of the stream.
#[derive(Default)]
struct Page {
    copied: Vec<u8>,
    /// The value of the last item, if that is too large to copy.
    large_value: Bytes,
}

impl Page {
    fn add(&mut self, key: &[u8], record: &Record) {
        self.copied.put_slice(&std::mem::take(&mut self.large_value));
        put_head(key, record.version, &record.value, &mut self.copied);
        if record.value.len() > BATCH_BYTES {
            self.large_value = record.value.clone();
        } else {
            self.copied.put_slice(&record.value);
        }
    }

    fn part_at(self, offset: usize) -> Bytes {
        match offset.checked_sub(self.copied.len()) {
            Some(offset) => self.large_value.slice(offset..),
            None => Bytes::from(self.copied).slice(offset..),
        }
    }
}

impl Export {
    /// Starts an export.
    #[must_use]
    pub fn new(view: View) -> Self {
        let summaries = postcard::to_vec(&view.summaries).expect("a summary can be encoded");
        let mut start = Vec::new();
        put_head(&[], xxh3_64(&summaries), &summaries, &mut start);
        start.put_slice(&summaries);
        let first = Position { offset: start.len() as u64, ..Position::default() };
        Self { view, start: start.into(), positions: vec![first] }
    }

    /// Returns the length of the stream.
    #[must_use]
    pub fn size(&self) -> u64 {
        let tables = self.view.summaries.values();
        let bytes = tables.map(|table| table.bytes + table.records * ITEM_BYTES as u64);
        self.start.len() as u64 + bytes.sum::<u64>()
    }

    /// Returns the next bytes from that offset on; none at the end. An offset may come again.
    ///
    /// # Errors
    /// If the store can't be read.
    pub fn read(&mut self, offset: u64) -> Result<Bytes, StoreError> {
        let known = self.positions.partition_point(|position| position.offset <= offset);
        let Some(mut at) = known.checked_sub(1).and_then(|last| self.positions.get(last)).cloned()
        else {
            return Ok(self.start.slice(offset as usize..));
        };
        self.positions.truncate(known);
        while let Some((page, next)) = self.page(&at)? {
            self.positions.push(next.clone());
            if next.offset > offset {
                return Ok(page.part_at((offset - at.offset) as usize));
            }
            at = next;
        }
        Ok(Bytes::new())
    }

    /// Returns the page at a position, and the position after it.
    fn page(&self, at: &Position) -> Result<Option<(Page, Position)>, StoreError> {
        let View { reader, tables, summaries } = &self.view;
        let Some(((name, table), summary)) = tables.iter().zip(summaries.values()).nth(at.table)
        else {
            return Ok(None);
        };
        let records = reader.page(table, &[], &at.key)?;
        let mut page = Page::default();
        let mut next = at.clone();
        for (key, record) in &records {
            page.add(key, record);
            next.found.add(key, record);
        }
        next.offset += (page.copied.len() + page.large_value.len()) as u64;
        match records.last() {
            Some((key, _)) if next.found.records < summary.records => next.key = after(key),
            _ if next.found == *summary => {
                next = Position { offset: next.offset, table: at.table + 1, ..Position::default() };
            }
            _ => return Err(StoreError::other_records(name)),
        }
        Ok(Some((page, next)))
    }
}

/// Why a stream can't be imported.
#[derive(Debug, thiserror::Error)]
pub enum ImportError {
    /// The bytes are not a complete and valid stream from an [`Export`].
    #[error("its records are incomplete or invalid")]
    Invalid,
    /// The store can't take them.
    #[error(transparent)]
    Store(#[from] StoreError),
}

/// The records that an import writes in one transaction.
pub struct ImportBatch<'a> {
    import: &'a Import,
}

impl ImportBatch<'_> {
    /// Returns the bytes of these records and of all that follow.
    #[must_use]
    pub fn missing_bytes(&self) -> u64 {
        let Import { announced, tables, .. } = self.import;
        let announced = announced.iter().flat_map(BTreeMap::values).map(|table| table.bytes);
        let written: u64 = tables.values().map(|table| table.summary().bytes).sum();
        announced.fold(0, u64::saturating_add).saturating_sub(written)
    }

    /// Writes the records.
    ///
    /// # Errors
    /// If the store can't take them. This may then be called again.
    pub fn write(&self) -> Result<(), StoreError> {
        let Import { store, tables, batch, .. } = self.import;
        store.write_drafts(tables, batch)
    }
}

type WriteBatch = dyn Fn(&ImportBatch<'_>) -> Result<(), StoreError> + Send + Sync;

/// Writes a stream into drafts.
pub struct Import {
    store: Store,
    write_batch: Box<WriteBatch>,
    /// The beginning of an item.
    begun: BytesMut,
    /// The summaries that the stream has announced.
    announced: Option<BTreeMap<String, Summary>>,
    /// The tables that lack records, each with how many.
    missing: VecDeque<(String, u64)>,
    tables: Tables,
    batch: NamedChanges,
    batch_bytes: usize,
}

impl Import {
    /// Starts an import.
    #[must_use]
    pub fn new(store: Store) -> Self {
        Self::with_writer(store, |batch| batch.write())
    }

    /// Starts an import that passes each batch to `write_batch`. That must write it, or fail.
    #[must_use]
    pub fn with_writer(
        store: Store,
        write_batch: impl Fn(&ImportBatch<'_>) -> Result<(), StoreError> + Send + Sync + 'static,
    ) -> Self {
        Self {
            store,
            write_batch: Box::new(write_batch),
            begun: BytesMut::new(),
            announced: None,
            missing: VecDeque::new(),
            tables: Tables::new(),
            batch: NamedChanges::default(),
            batch_bytes: 0,
        }
    }

    /// Adds the next bytes of the stream.
    ///
    /// # Errors
    /// If they are invalid or can't be written. The import can't continue then.
    pub fn push(&mut self, bytes: &[u8]) -> Result<(), ImportError> {
        self.begun.extend_from_slice(bytes);
        while let Some((key, version, value)) = self.take_item() {
            if self.announced.is_none() {
                if !key.is_empty() || version != xxh3_64(&value) {
                    return Err(ImportError::Invalid);
                }
                self.announce(postcard::from_bytes(&value).map_err(|_| ImportError::Invalid)?);
                continue;
            }
            let (name, missing) = self.missing.front_mut().ok_or(ImportError::Invalid)?;
            self.batch_bytes += ITEM_BYTES + key.len() + value.len();
            self.batch.of(name).put(key, version, value);
            *missing -= 1;
            if *missing == 0 {
                self.missing.pop_front();
            }
            if self.batch_bytes > BATCH_BYTES {
                self.write()?;
            }
        }
        Ok(())
    }

    /// The parts are copies, since a store in memory keeps each for another time.
    fn take_item(&mut self) -> Option<(Bytes, u64, Bytes)> {
        let (mut numbers, rest) = self.begun.split_at_checked(ITEM_BYTES)?;
        let (key, rest) = rest.split_at_checked(numbers.get_u32_le() as usize)?;
        let value = rest.get(..numbers.get_u32_le() as usize)?;
        let item =
            (Bytes::copy_from_slice(key), numbers.get_u64_le(), Bytes::copy_from_slice(value));
        self.begun.advance(ITEM_BYTES + item.0.len() + item.2.len());
        Some(item)
    }

    fn announce(&mut self, summaries: BTreeMap<String, Summary>) {
        for (name, summary) in &summaries {
            self.tables.entry(name.clone()).or_default();
            self.missing.extend((summary.records > 0).then(|| (name.clone(), summary.records)));
        }
        self.announced = Some(summaries);
    }

    fn write(&mut self) -> Result<(), StoreError> {
        (self.write_batch)(&ImportBatch { import: self })?;
        self.batch = NamedChanges::default();
        self.batch_bytes = 0;
        Ok(())
    }

    /// Writes the last records, and returns the drafts.
    ///
    /// # Errors
    /// If they are not those that the stream has announced, or can't be written.
    pub fn finish(mut self) -> Result<View, ImportError> {
        self.write()?;
        let view = self.store.view(self.tables)?;
        let is_whole = self.begun.is_empty() && self.announced.as_ref() == Some(&view.summaries);
        if is_whole { Ok(view) } else { Err(ImportError::Invalid) }
    }
}

/// Where the records of a stream are, by their table and the first byte of their keys: the offset of
/// the first one, and how many there are.
#[derive(Debug, Default)]
pub struct Sections(BTreeMap<String, BTreeMap<u8, (u64, u64)>>);

impl Sections {
    /// Reads a whole stream, and keeps none of its records.
    ///
    /// # Errors
    /// If it can't be read, or its records are not those that it announces.
    pub fn find(mut from: impl Read) -> io::Result<Self> {
        let invalid = || io::Error::other(ImportError::Invalid);
        let (_, start) = read_item(&mut from)?;
        let summaries: BTreeMap<String, Summary> =
            postcard::from_bytes(&start).map_err(|_| invalid())?;
        let (mut offset, mut sections) = ((ITEM_BYTES + start.len()) as u64, Self::default());
        for (table, summary) in summaries {
            let of_table = sections.0.entry(table).or_default();
            for _ in 0..summary.records {
                let (key, value) = read_item(&mut from)?;
                of_table.entry(key.first().copied().unwrap_or(0)).or_insert((offset, 0)).1 += 1;
                offset += (ITEM_BYTES + key.len() + value.len()) as u64;
            }
        }
        if from.read(&mut [0])? == 0 { Ok(sections) } else { Err(invalid()) }
    }

    /// Returns the keys and values of a section. `open` returns the stream from an offset on.
    pub fn read<R: Read, F: Fn(u64) -> io::Result<R>>(
        &self,
        table: &str,
        first_byte: u8,
        open: F,
    ) -> impl Iterator<Item = io::Result<(Bytes, Bytes)>> + use<R, F> {
        let section = self.0.get(table).and_then(|table| table.get(&first_byte));
        let ((offset, records), mut from) = (section.copied().unwrap_or_default(), None);
        (0..records).map(move |_| match &mut from {
            Some(from) => read_item(from),
            None => read_item(from.insert(open(offset)?)),
        })
    }
}

/// Returns the key and the value of the next item.
fn read_item(from: &mut impl Read) -> io::Result<(Bytes, Bytes)> {
    let mut numbers = [0; ITEM_BYTES];
    from.read_exact(&mut numbers)?;
    let mut numbers = numbers.as_slice();
    let [key, value] = [numbers.get_u32_le(), numbers.get_u32_le()].map(|length| length as usize);
    // Beyond this size, memory is taken only for bytes that exist.
    let mut bytes = Vec::with_capacity((key + value).min(BATCH_BYTES));
    if from.take((key + value) as u64).read_to_end(&mut bytes)? < key + value {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    let mut bytes = Bytes::from(bytes);
    Ok((bytes.split_to(key), bytes))
}
