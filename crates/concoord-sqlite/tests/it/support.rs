//! Stores for tests, random changes, and the model with which stores are compared.

use std::collections::BTreeMap;
use std::fs;
use std::ops::ControlFlow;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use concoord_sqlite::{Scratch, Sqlite};
use concoord_store::backend::{Backend, BackendView, Transaction};
use concoord_store::{
    Changes, Checkpoint, Memory, Reader, Store, StoreError, Table, Versioned, View,
};
use fastrand::Rng;
use tempfile::TempDir;

pub(crate) type Records = BTreeMap<Bytes, Versioned>;
pub(crate) type State = BTreeMap<String, Records>;

#[derive(Clone, Copy)]
pub(crate) enum Place {
    Memory,
    Sqlite,
    Scratch,
}

impl Place {
    pub(crate) fn backend(self) -> Shared {
        match self {
            Self::Memory => Shared { backend: Arc::new(Memory::default()), _folder: None },
            Self::Scratch => Shared { backend: Arc::new(Scratch::new().unwrap()), _folder: None },
            Self::Sqlite => {
                let folder = Folder::new();
                Shared { backend: Arc::new(folder.backend()), _folder: Some(Arc::new(folder)) }
            }
        }
    }

    pub(crate) fn store(self) -> Store {
        Store::open(self.backend()).unwrap()
    }
}

/// A backend that a test can still use after a store has taken it.
#[derive(Clone)]
pub(crate) struct Shared {
    backend: Arc<dyn Backend>,
    _folder: Option<Arc<Folder>>,
}

impl Shared {
    /// Counts the records of all tables, with the head.
    pub(crate) fn records(&self) -> usize {
        let (view, mut count) = (self.view().unwrap(), 0);
        for table in view.tables().unwrap() {
            let mut visit = |_: &[u8]| {
                count += 1;
                ControlFlow::Continue(())
            };
            view.keys(table, &[], &mut visit).unwrap();
        }
        count
    }
}

impl Backend for Shared {
    fn view(&self) -> Result<Box<dyn BackendView>, StoreError> {
        self.backend.view()
    }

    fn begin(&self) -> Result<Box<dyn Transaction + '_>, StoreError> {
        self.backend.begin()
    }

    fn purge(&self) -> Result<bool, StoreError> {
        self.backend.purge()
    }
}

/// A folder for one store.
pub(crate) struct Folder(TempDir);

impl Folder {
    /// Prefers memory, where a sync takes no time.
    pub(crate) fn new() -> Self {
        Self(tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir()).unwrap())
    }

    /// For files that may not fit into `/dev/shm`.
    pub(crate) fn on_disk() -> Self {
        Self(tempfile::tempdir().unwrap())
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    pub(crate) fn backend(&self) -> Sqlite {
        Sqlite::new(self.path("store"))
    }

    pub(crate) fn store(&self) -> Store {
        Store::open(self.backend()).unwrap()
    }

    pub(crate) fn names(&self) -> Vec<String> {
        let files = fs::read_dir(&self.0).unwrap().map(|file| file.unwrap().file_name());
        let mut names: Vec<_> = files.map(|name| name.into_string().unwrap()).collect();
        names.sort();
        names
    }

    pub(crate) fn bytes(&self, name: &str) -> u64 {
        fs::metadata(self.path(name)).unwrap().len()
    }

    /// Returns what a crash would leave.
    pub(crate) fn copy(&self) -> Self {
        let copy = Self::new();
        for name in self.names() {
            fs::copy(self.path(&name), copy.path(&name)).unwrap();
        }
        copy
    }
}

/// Runs a test with several seeds, and names the seed that fails.
pub(crate) fn seeds(count: u64, test: impl Fn(&mut Rng)) {
    for seed in 0..count {
        let run = std::panic::AssertUnwindSafe(|| test(&mut Rng::with_seed(seed)));
        assert!(std::panic::catch_unwind(run).is_ok(), "seed {seed}");
    }
}

/// Keys are often equal, or prefixes of each other. A few are longer than a page.
pub(crate) fn key(random: &mut Rng) -> Bytes {
    let length = random.usize(..6);
    let mut key: Vec<u8> = (0..length).map(|_| [0, b'a', 0xff][random.usize(..3)]).collect();
    if random.u8(..50) == 0 {
        key.resize(5000, 7);
    }
    key.into()
}

pub(crate) fn noise(random: &mut Rng, length: usize) -> Bytes {
    let mut bytes = vec![0; length];
    random.fill(&mut bytes);
    bytes.into()
}

pub(crate) fn record(random: &mut Rng) -> Versioned {
    let length = if random.u8(..30) == 0 { random.usize(..10_000) } else { random.usize(..40) };
    Versioned { version: random.u64(..), value: noise(random, length) }
}

/// Makes the same random changes to both.
pub(crate) fn change(random: &mut Rng, changes: &mut Changes, records: &mut Records) {
    for _ in 0..random.usize(..40) {
        let key = key(random);
        match random.u8(..100) {
            0 => {
                records.retain(|other, _| !other.starts_with(&key));
                changes.clear(key);
            }
            1..25 => {
                records.remove(&key);
                changes.delete(key);
            }
            _ => {
                let record = record(random);
                changes.put(key.clone(), record.version, record.value.clone());
                records.insert(key, record);
            }
        }
    }
}

/// Commits these records to the table `t`, with the next index as their version.
pub(crate) fn fill(
    store: &Store,
    keys: impl IntoIterator<Item = u32>,
    bytes: usize,
) -> Result<(), StoreError> {
    let mut checkpoint = next_checkpoint(store)?;
    checkpoint.tables.entry("t".into()).or_default();
    for key in keys {
        let value = vec![(u64::from(key) + checkpoint.index) as u8; bytes];
        checkpoint.changes.of("t").put(key.to_be_bytes().to_vec(), checkpoint.index, value);
    }
    store.commit(&checkpoint).map(drop)
}

/// Returns a checkpoint that changes only the index.
pub(crate) fn next_checkpoint(store: &Store) -> Result<Checkpoint, StoreError> {
    let (index, tables) = store.head()?.map(|it| (it.index, it.view.tables().clone())).unzip();
    let (index, tables) = (index.unwrap_or(0) + 1, tables.unwrap_or_default());
    Ok(Checkpoint { index, tables, ..Checkpoint::default() })
}

/// Commits a state without tables.
pub(crate) fn drop_tables(store: &Store) {
    let index = next_checkpoint(store).unwrap().index;
    store.commit(&Checkpoint { index, ..Checkpoint::default() }).unwrap();
}

pub(crate) fn head(store: &Store) -> View {
    store.head().unwrap().unwrap().view
}

pub(crate) fn read_table(reader: &Reader, table: &Table) -> Result<Records, StoreError> {
    let (mut records, mut start) = (Records::new(), Vec::new());
    loop {
        let page = reader.page(table, &[], &start)?;
        let Some((last, _)) = page.last() else { return Ok(records) };
        start = [last, &[0][..]].concat();
        for (key, record) in page {
            records.insert(key, Versioned { version: record.version, value: record.value });
        }
    }
}

pub(crate) fn read(view: &View) -> State {
    let read = |table| read_table(view.reader(), table).unwrap();
    view.tables().iter().map(|(name, table)| (name.clone(), read(table))).collect()
}

pub(crate) fn keys(records: &Records, prefix: &[u8], start: &[u8], count: usize) -> Vec<Bytes> {
    let keys = records.keys().filter(|key| key.starts_with(prefix) && **key >= start);
    keys.take(count).cloned().collect()
}

/// Scans to the end of the state.
pub(crate) fn verify(store: &Store) -> Result<(), StoreError> {
    while store.verify_page()? {}
    Ok(())
}
