//! The store: writes checkpoints and drafts, deletes unused tables, and checks what it has written.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, Mutex, Weak};

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::backend::{Backend, Record, StoreError, TableId, Transaction};
use crate::changes::{Checkpoint, NamedChanges, Versioned};
use crate::key_range::after;
use crate::memory::Memory;
use crate::preview::Preview;
use crate::reader::{Reader, View};
use crate::table::{Summary, Table, TableState, Tables, lock};

/// The table whose only record is the head. Its key is empty.
const HEAD: TableId = TableId(0);

/// Records of unused tables that one transaction deletes. A checkpoint may have to wait for it.
const DELETED_MAX: usize = 2000;

/// Bytes of such records after which the transaction ends.
const DELETED_BYTES_MAX: usize = 8 << 20;

/// A handle of a store. All methods may block, and all threads may call them.
#[derive(Clone)]
pub struct Store(Arc<Shared>);

struct Shared {
    backend: Box<dyn Backend>,
    writer: Mutex<Writer>,
}

/// What only the thread that writes may change.
#[derive(Default)]
struct Writer {
    /// The last checkpoint, without its changes.
    head: Option<Checkpoint>,
    /// All tables that may have records.
    tables: BTreeMap<TableId, Weak<TableState>>,
    last_id: u64,
    scan: Option<Scan>,
    is_closed: bool,
}

/// The head as it is stored.
#[derive(Serialize, Deserialize)]
struct StoredHead {
    index: u64,
    term: u64,
    tables: BTreeMap<String, (TableId, Summary)>,
    state: Bytes,
}

/// The progress of [`Store::verify_page`] in one table.
#[derive(Clone)]
struct Scan {
    name: String,
    table: Table,
    /// The first key that it has not read.
    next: Vec<u8>,
    /// The summary of the records before that key. Writes keep it current.
    found: Summary,
}

/// The state of the last checkpoint. [`Checkpoint`] describes the fields.
#[derive(Clone, Debug)]
#[expect(missing_docs, reason = "see Checkpoint")]
pub struct Head {
    pub index: u64,
    pub term: u64,
    pub state: Bytes,
    pub view: View,
}

/// The summary of each table of a state, by its name.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Summaries(pub BTreeMap<String, Summary>);

impl Summaries {
    /// Returns a digest of all keys and versions.
    #[must_use]
    pub fn digest(&self) -> u64 {
        let used = self.0.iter().filter(|(_, summary)| **summary != Summary::default());
        used.fold(0, |seed, (name, table)| xxh3_64_with_seed(name.as_bytes(), seed ^ table.digest))
    }
}

impl View {
    /// Returns the summaries of the tables.
    #[must_use]
    pub fn summaries(&self) -> Summaries {
        Summaries(self.summaries.clone())
    }
}

#[expect(clippy::missing_errors_doc, reason = "each method fails if the backend does")]
impl Store {
    /// Returns an empty store in memory.
    #[must_use]
    pub fn in_memory() -> Self {
        Self(Arc::new(Shared { backend: Box::new(Memory::default()), writer: Mutex::default() }))
    }

    /// Opens the store in a backend. It reads only the head.
    pub fn open(backend: impl Backend + 'static) -> Result<Self, StoreError> {
        let reader = Reader(Mutex::new(backend.view()?));
        let ids = lock(&reader.0).tables()?.into_iter().filter(|id| *id != HEAD);
        let mut writer =
            Writer { tables: ids.map(|id| (id, Weak::new())).collect(), ..Writer::default() };
        if let Some(record) = reader.get_by_id(HEAD, &[])? {
            let StoredHead { index, term, tables, state } = postcard::from_bytes(&record.value)
                .map_err(|error| StoreError::Damaged(format!("its head is invalid: {error}")))?;
            let tables = tables.into_iter().map(|(name, (id, summary))| {
                let (cell, summary) = (id.into(), summary.into());
                let table = Arc::new(TableState { id: cell, summary, ..TableState::default() });
                writer.tables.insert(id, Arc::downgrade(&table));
                (name, Table(table))
            });
            let tables = tables.collect();
            writer.head = Some(Checkpoint { index, term, state, tables, ..Checkpoint::default() });
        }
        writer.last_id = writer.tables.last_key_value().map_or(0, |(id, _)| id.0);
        Ok(Self(Arc::new(Shared { backend: Box::new(backend), writer: Mutex::new(writer) })))
    }

    /// Opens a reader that sees the store as of the last finished write. It does not wait for a
    /// write that is in progress.
    pub fn reader(&self) -> Result<Reader, StoreError> {
        Ok(Reader(Mutex::new(self.0.backend.view()?)))
    }

    /// Returns the bytes that all records take on disk, including the records of drafts.
    pub fn disk_bytes(&self) -> Result<u64, StoreError> {
        self.0.backend.view()?.disk_bytes()
    }

    /// Returns the state of the last checkpoint, if there is one.
    pub fn head(&self) -> Result<Option<Head>, StoreError> {
        self.head_and(|_| {})
    }

    /// Returns the state of the last checkpoint, like [`Self::head`]. Also calls `visit` with the
    /// tables of that checkpoint, while no write can change them.
    pub(crate) fn head_and(&self, visit: impl FnOnce(&Tables)) -> Result<Option<Head>, StoreError> {
        let writer = lock(&self.0.writer);
        let Some(Checkpoint { index, term, state, tables, .. }) = writer.head.clone() else {
            return Ok(None);
        };
        visit(&tables);
        Ok(Some(Head { index, term, state, view: self.view_locked(tables)? }))
    }

    /// Returns a view of these tables, which may be drafts.
    pub fn view(&self, tables: Tables) -> Result<View, StoreError> {
        let _writer = lock(&self.0.writer);
        self.view_locked(tables)
    }

    /// Returns a view of these tables as a checkpoint with these changes would leave them. Writes nothing.
    pub fn preview(&self, tables: Tables, changes: &NamedChanges) -> Result<View, StoreError> {
        let mut writer = lock(&self.0.writer);
        let mut preview = Preview::new(self.0.backend.view()?);
        let mut summaries = BTreeMap::new();
        for (name, table) in &tables {
            let mut summary = table.summary();
            if let Some(changes) = changes.0.get(name) {
                preview.change(writer.id_of(table), changes, &mut summary)?;
            }
            summaries.insert(name.clone(), summary);
        }
        let reader = Arc::new(Reader(Mutex::new(Box::new(preview))));
        Ok(View { reader, tables, summaries })
    }

    fn view_locked(&self, tables: Tables) -> Result<View, StoreError> {
        let summaries = tables.iter().map(|(name, it)| (name.clone(), it.summary())).collect();
        Ok(View { reader: Arc::new(self.reader()?), tables, summaries })
    }

    /// Writes a checkpoint, unless the head is a later one. Returns the summaries of what it wrote.
    pub fn commit(&self, checkpoint: &Checkpoint) -> Result<Summaries, StoreError> {
        self.write(&checkpoint.tables, &checkpoint.changes, Some(checkpoint))
    }

    /// Changes tables that the head does not name.
    pub fn write_drafts(&self, tables: &Tables, changes: &NamedChanges) -> Result<(), StoreError> {
        self.write(tables, changes, None).map(drop)
    }

    fn write(
        &self,
        tables: &Tables,
        changes: &NamedChanges,
        checkpoint: Option<&Checkpoint>,
    ) -> Result<Summaries, StoreError> {
        let mut writer = lock(&self.0.writer);
        if writer.is_closed {
            return Err(closed());
        }
        // A snapshot has overtaken this checkpoint.
        if writer.head.as_ref().zip(checkpoint).is_some_and(|(head, new)| new.index < head.index) {
            return Ok(Summaries::default());
        }
        let mut scan = writer.scan.clone();
        let mut transaction = self.0.backend.begin()?;
        let (mut stored, mut cleared) = (BTreeMap::new(), Vec::new());
        for (name, table) in tables {
            let mut to = TableWriter {
                transaction: &mut *transaction,
                id: writer.id_of(table),
                summary: table.summary(),
                scan: scan.as_mut().filter(|scan| scan.table == *table),
            };
            if let Some(changes) = changes.0.get(name) {
                for prefix in &changes.cleared {
                    let is_followed = !lock(&table.0.followers).is_empty();
                    to.clear(&self.reader()?, prefix, |keys| {
                        cleared.extend(is_followed.then_some((table, keys)));
                    })?;
                }
                changes.iter().try_for_each(|(key, new)| to.set(key, new))?;
            }
            stored.insert(name.clone(), (to.id, to.summary));
        }
        if let Some(&Checkpoint { index, term, ref state, .. }) = checkpoint {
            let head = StoredHead { index, term, tables: stored.clone(), state: state.clone() };
            let head = postcard::to_vec(&head).expect("encoding into memory can't fail");
            transaction.set(HEAD, &Bytes::new(), Some(Record::new(&[], index, head.into())))?;
        }
        transaction.commit()?;

        // Only now does the memory follow.
        writer.scan = scan;
        for (table, keys) in cleared {
            table.written(&keys.iter());
        }
        for ((name, table), (_, summary)) in tables.iter().zip(stored.values()) {
            *lock(&table.0.summary) = *summary;
            table.written(&changes.0.get(name).into_iter().flat_map(|it| it.records.keys()));
        }
        if let Some(&Checkpoint { index, term, ref state, .. }) = checkpoint {
            let (state, tables) = (state.clone(), tables.clone());
            writer.head = Some(Checkpoint { index, term, state, tables, ..Checkpoint::default() });
            writer
                .scan
                .take_if(|scan| !stored.values().any(|(id, _)| scan.table.id() == Some(*id)));
        }
        Ok(Summaries(stored.into_iter().map(|(name, (_, summary))| (name, summary)).collect()))
    }

    /// Lets the backend empty its WAL, which may hold deleted records. Each write does so, too.
    pub fn release_space(&self) -> Result<(), StoreError> {
        let writer = lock(&self.0.writer);
        if writer.is_closed || writer.tables.is_empty() {
            Ok(())
        } else {
            self.0.backend.begin().map(drop)
        }
    }

    /// Waits for the write that is in progress, and makes all later ones fail.
    pub fn close(&self) {
        lock(&self.0.writer).is_closed = true;
    }

    /// Purges some deleted records, or deletes some of a table that nobody uses. Returns whether
    /// it did anything.
    pub fn delete_unused(&self) -> Result<bool, StoreError> {
        let mut writer = lock(&self.0.writer);
        if writer.is_closed {
            return Ok(false);
        }
        if self.0.backend.purge()? {
            return Ok(true);
        }
        let unused = writer.tables.iter().find(|(_, table)| table.strong_count() == 0);
        let Some((&id, _)) = unused else { return Ok(false) };
        let keys = self.reader()?.keys_by_id(id, &[], &[], DELETED_MAX)?;
        if keys.is_empty() {
            writer.tables.remove(&id);
            return Ok(true);
        }
        let mut transaction = self.0.backend.begin()?;
        let mut bytes = 0;
        for key in keys {
            bytes += transaction.set(id, &key, None)?.map_or(0, |old| old.value.len());
            if bytes > DELETED_BYTES_MAX {
                break;
            }
        }
        transaction.commit().map(|()| true)
    }

    /// Reads the next page of the state. At the end of a table, compares what it has found with the
    /// summary. Returns false after the last table; the next call then begins again.
    pub fn verify_page(&self) -> Result<bool, StoreError> {
        let Writer { head, scan, .. } = &mut *lock(&self.0.writer);
        let Some(Checkpoint { tables, .. }) = head else { return Ok(false) };
        let Some(mut current) = scan.take().or_else(|| tables.iter().next().map(Scan::of)) else {
            return Ok(false);
        };
        let page = self.reader()?.page(&current.table, &[], &current.next)?;
        page.iter().for_each(|(key, record)| current.found.add(key, record));
        *scan = match page.last() {
            Some((key, _)) => Some(Scan { next: after(key), ..current }),
            None if current.found == current.table.summary() => {
                tables.iter().find(|(name, _)| **name > current.name).map(Scan::of)
            }
            None => return Err(StoreError::other_records(&current.name)),
        };
        Ok(scan.is_some())
    }
}

fn closed() -> StoreError {
    StoreError::Failed("it is closed".into())
}

impl fmt::Debug for Store {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Store")
    }
}

impl Writer {
    /// Returns the id of a table. Assigns one to a new table.
    fn id_of(&mut self, table: &Table) -> TableId {
        *table.0.id.get_or_init(|| {
            self.last_id += 1;
            self.tables.insert(TableId(self.last_id), Arc::downgrade(&table.0));
            TableId(self.last_id)
        })
    }
}

impl Scan {
    fn of((name, table): (&String, &Table)) -> Self {
        Self {
            name: name.clone(),
            table: table.clone(),
            next: Vec::new(),
            found: Summary::default(),
        }
    }
}

/// Writes the records of one table, and computes its next summary.
struct TableWriter<'a> {
    transaction: &'a mut dyn Transaction,
    id: TableId,
    summary: Summary,
    scan: Option<&'a mut Scan>,
}

impl TableWriter<'_> {
    /// Deletes the records with this prefix that the reader sees. Passes on their keys in batches.
    fn clear(
        &mut self,
        reader: &Reader,
        prefix: &[u8],
        mut deleted: impl FnMut(Vec<Bytes>),
    ) -> Result<(), StoreError> {
        let mut start = Vec::new();
        loop {
            let keys = reader.keys_by_id(self.id, prefix, &start, DELETED_MAX)?;
            let Some(last) = keys.last() else { return Ok(()) };
            start = after(last);
            keys.iter().try_for_each(|key| self.set(key, None))?;
            deleted(keys);
        }
    }

    fn set(&mut self, key: &Bytes, new: Option<&Versioned>) -> Result<(), StoreError> {
        let new = new.map(|new| Record::new(key, new.version, new.value.clone()));
        let old = self.transaction.set(self.id, key, new.clone())?;
        old.iter().try_for_each(|old| old.check(key))?;
        let scanned = self.scan.as_mut().filter(|scan| **key < *scan.next);
        for summary in scanned.map(|scan| &mut scan.found).into_iter().chain([&mut self.summary]) {
            old.iter().for_each(|old| summary.subtract(key, old));
            new.iter().for_each(|new| summary.add(key, new));
        }
        Ok(())
    }
}
