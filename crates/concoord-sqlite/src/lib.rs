//! Keeps the [store](concoord_store) of a replica in a file of SQLite.
//!
//! The first transaction creates the file. `<path>-sums` is a part of it, and so is `<path>-wal`
//! while it is open or after a crash. `<path>-journal` exists only during the creation. One process
//! has the file open at a time, so the index of the WAL is in its memory.
//!
//! SQLite trusts the disk in three ways that would give wrong answers:
//!
//! - It does not notice a changed page. So each page has a checksum: see `vfs.rs`.
//! - It does not notice an outdated page. So these checksums are listed: see `checksums.rs`.
//! - It takes damage in the WAL for the end of the WAL. So the file has a mark: see `mark.rs`.

mod checksums;
mod database;
mod error;
#[cfg(test)]
mod faults;
mod file;
mod mark;
mod nameless;
mod page_gaps;
mod records;
mod scratch;
mod store_copy;
mod trash;
mod vfs;
mod view;
mod writer;

use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};

use concoord_store::backend::{Backend, BackendView, Transaction};
use concoord_store::{Memory, StoreError};

use self::database::Database;
use self::error::Failure;
pub use self::error::NO_SPACE;
use self::file::Kind;
pub use self::scratch::Scratch;
pub use self::store_copy::StoreCopy;
use self::view::View;
use self::writer::Writer;

/// A value that lives until the file is closed.
type Guard = Arc<dyn Send + Sync>;

/// The backend of a replica with a data folder. The file is closed when this and all views are
/// dropped. Don't open or remove it before that.
pub struct Sqlite {
    path: PathBuf,
    database: OnceLock<Arc<Database>>,
    /// Held while the file is opened or created.
    opening: Mutex<()>,
    /// There was no database. Views then need not wait for its creation.
    was_absent: AtomicBool,
    failure: Arc<Failure>,
    guard: Option<Guard>,
}

impl Sqlite {
    /// Names the file. The first view or transaction opens it.
    #[must_use]
    pub fn new(path: PathBuf) -> Self {
        Self {
            path,
            database: OnceLock::new(),
            opening: Mutex::default(),
            was_absent: AtomicBool::new(false),
            failure: Arc::default(),
            guard: None,
        }
    }

    /// Keeps `guard`, such as the lock of the folder, until the file is closed. SQLite's own lock
    /// excludes only other processes.
    #[must_use]
    pub fn guarded_by(self, guard: Guard) -> Self {
        Self { guard: Some(guard), ..self }
    }

    /// Returns whether a file of the store adds this to the name of the main file.
    #[must_use]
    pub fn is_suffix(suffix: &str) -> bool {
        Kind::ALL.iter().any(|kind| kind.suffix() == suffix)
    }

    /// Returns the database, unless it has yet to be created.
    fn existing(&self) -> Result<Option<&Arc<Database>>, StoreError> {
        let is_known = || self.database.get().is_some() || self.was_absent.load(Ordering::SeqCst);
        if !is_known() {
            let _opening = lock(&self.opening);
            if !is_known() {
                match self.failure.note(Database::open(&self.path, &self.failure))? {
                    Some(database) => _ = self.keep(database),
                    None => self.was_absent.store(true, Ordering::SeqCst),
                }
            }
        }
        Ok(self.database.get())
    }

    fn created(&self) -> Result<&Database, StoreError> {
        self.existing()?;
        let _opening = lock(&self.opening);
        if let Some(database) = self.database.get() {
            return Ok(database);
        }
        let database = self.failure.note(Database::create(&self.path, &self.failure))?;
        Ok(self.keep(database))
    }

    fn keep(&self, mut database: Database) -> &Database {
        database.guard.clone_from(&self.guard);
        self.database.get_or_init(|| Arc::new(database))
    }
}

impl Backend for Sqlite {
    fn view(&self) -> Result<Box<dyn BackendView>, StoreError> {
        self.failure.allows_reads()?;
        match self.existing()? {
            Some(database) => Ok(Box::new(View::open(Arc::clone(database))?)),
            None => Memory::default().view(),
        }
    }

    fn begin(&self) -> Result<Box<dyn Transaction + '_>, StoreError> {
        self.failure.allows_writes()?;
        Ok(Box::new(Writer::begin(self.created()?)?))
    }

    fn purge(&self) -> Result<bool, StoreError> {
        self.failure.allows_writes()?;
        let Some(database) = self.existing()? else { return Ok(false) };
        if self.failure.note(trash::first(&lock(&database.writer)))?.is_none() {
            return Ok(false);
        }
        let mut writer = Box::new(Writer::begin(database)?);
        // If `begin` could not empty the WAL, a purge would only lengthen it.
        if self.failure.note(database.has_long_wal())? {
            return Ok(false);
        }
        writer.purge()?;
        writer.commit().map(|()| true)
    }
}

/// Locks a mutex. A panic of another thread ends the replica, so poisoning says nothing new.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
