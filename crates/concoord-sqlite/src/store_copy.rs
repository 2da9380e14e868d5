//! A copy of a store that no process has open, for reading.

use std::fs::File;
use std::io::{self, ErrorKind};
use std::path::Path;
use std::sync::{Arc, Mutex};

use concoord_store::backend::{Backend, BackendView, Transaction};
use concoord_store::{Memory, StoreError};
use rusqlite::Connection;

use crate::checksums::Checksums;
use crate::database::{self, Access, READER_CACHE_KIB};
use crate::error::{Failure, Result, damaged};
use crate::file::Kind;
use crate::lock;
use crate::nameless::NamelessFiles;
use crate::view::{Readers, View};

/// A backend with the last commit of a store. It takes no writes, and the original may change
/// meanwhile. Its files have no names, so the kernel frees them, even after a kill.
pub struct StoreCopy(Option<Arc<CopiedDatabase>>);

struct CopiedDatabase {
    readers: Mutex<Vec<Connection>>,
    checksums: Arc<Checksums>,
    failure: Failure,
    files: NamelessFiles,
}

impl StoreCopy {
    /// Copies the store at `path` into the temporary folder, and checks it as its replica would. This
    /// needs no right to write to the original.
    ///
    /// # Errors
    /// If the store is damaged or can't be read, or if the temporary folder has no room.
    pub fn of(path: &Path) -> Result<Self, StoreError> {
        let database = Failure::default().note(CopiedDatabase::of(path))?;
        Ok(Self(database.map(Arc::new)))
    }
}

impl Backend for StoreCopy {
    fn view(&self) -> Result<Box<dyn BackendView>, StoreError> {
        match &self.0 {
            Some(database) => Ok(Box::new(View::open(Arc::clone(database))?)),
            None => Memory::default().view(),
        }
    }

    fn begin(&self) -> Result<Box<dyn Transaction + '_>, StoreError> {
        Err(StoreError::Failed("it is a copy for reading".into()))
    }
}

impl CopiedDatabase {
    /// Returns `None` if the creation of the database has not begun, or was interrupted.
    fn of(path: &Path) -> Result<Option<Self>> {
        let bytes = |kind| database::bytes(path, kind);
        // The creation uses a journal, and the checksums are first written after it.
        if !path.try_exists()? || (bytes(Kind::Journal)? > 0 && bytes(Kind::Checksums)? == 0) {
            return Ok(None);
        }
        if bytes(Kind::Database)? == 0 {
            let has_other_files = bytes(Kind::Wal)? + bytes(Kind::Checksums)? > 0;
            return if has_other_files { Err(damaged("its file is empty")) } else { Ok(None) };
        }
        let files = NamelessFiles::new(copy(path, Kind::Database)?, copy(path, Kind::Wal)?);
        let this = Self {
            readers: Mutex::default(),
            checksums: Arc::default(),
            failure: Failure::default(),
            files,
        };
        let reader = this.take_reader()?;
        database::check_format(&reader)?;
        let mark = database::checked_mark(&this.files.database, &reader, bytes(Kind::Wal)?)?;
        this.checksums.load(&copy(path, Kind::Checksums)?, mark.digest)?;
        this.return_reader(reader);
        Ok(Some(this))
    }
}

impl Readers for CopiedDatabase {
    fn take_reader(&self) -> Result<Connection> {
        let idle = lock(&self.readers).pop();
        let path = self.files.path();
        let connect = || database::connect(path, Access::Copy, READER_CACHE_KIB, &self.checksums);
        idle.map_or_else(connect, Ok)
    }

    fn return_reader(&self, reader: Connection) {
        lock(&self.readers).push(reader);
    }

    fn failure(&self) -> &Failure {
        &self.failure
    }
}

/// Copies one file of a database. The copy of an absent file is empty.
fn copy(database: &Path, kind: Kind) -> io::Result<File> {
    let advised = |error: io::Error| {
        let text =
            format!("it can't be copied to the temporary folder, which TMPDIR sets: {error}");
        io::Error::other(text)
    };
    let mut copy = tempfile::tempfile().map_err(advised)?;
    match File::open(kind.path(database)) {
        Err(error) if error.kind() == ErrorKind::NotFound => {}
        original => _ = io::copy(&mut original?, &mut copy).map_err(advised)?,
    }
    Ok(copy)
}
