//! The open file: its creation, its connections, and the copying of its WAL.

use std::fs::{self, File, OpenOptions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use concoord_store::StoreError;
use rusqlite::config::DbConfig;
use rusqlite::{Connection, FileControl, OpenFlags};

use crate::error::{Error, Failure, Result, damaged, failed};
use crate::mark::{self, Mark};
use crate::{lock, records, vfs};

const APPLICATION_ID: i32 = i32::from_be_bytes(*b"CnCd");

/// A later format must keep the size and the checksum of the first page, which has this number.
const FORMAT: i32 = 1;

/// A longer WAL is copied into the database and emptied, as soon as no view needs it.
const WAL_BYTES_MAX: u64 = 16 << 20;

const WRITER_CACHE_KIB: u32 = 16 << 10;
const READER_CACHE_KIB: u32 = 512;

/// Connections that are kept for later views.
const IDLE_READERS_MAX: usize = 4;

pub(crate) struct Database {
    path: PathBuf,
    readers: Mutex<Vec<Connection>>,
    pub(crate) writer: Mutex<Connection>,
    pub(crate) failure: Arc<Failure>,
    /// For the mark. It is closed last, since that releases SQLite's lock of the file.
    pub(crate) file: File,
}

impl Database {
    /// Opens the database, unless its creation has not begun or was interrupted.
    pub(crate) fn open(path: &Path, failure: &Arc<Failure>) -> Result<Option<Self>> {
        let file = match options().open(path) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            other => other?,
        };
        let path = path.canonicalize()?;
        if file.metadata()?.len() == 0 && wal_bytes(&path)? > 0 {
            return Err(damaged("its file is empty"));
        }
        let writer = connect(&path, WRITER_CACHE_KIB)?;
        if number(&writer, "page_count")? == 0 {
            return Ok(None);
        }
        Self::start(path, file, writer, failure).map(Some)
    }

    /// Creates the database, or completes an earlier attempt.
    pub(crate) fn create(path: &Path, failure: &Arc<Failure>) -> Result<Self> {
        let file = options().create(true).open(path)?;
        let path = path.canonicalize()?;
        let writer = connect(&path, WRITER_CACHE_KIB)?;
        if number(&writer, "page_count")? == 0 {
            // SQLite would not tell whether it lacks the space to create these.
            for suffix in ["-journal", "-wal"] {
                options().create(true).truncate(true).open(beside(&path, suffix))?;
            }
            let mut reserved = vfs::SEAL_BYTES as i32;
            writer.file_control(Some(c"main"), FileControl::ReserveBytes(&mut reserved))?;
            let (page_bytes, mark, records) = (vfs::PAGE_BYTES, mark::SCHEMA, records::SCHEMA);
            writer.execute_batch(&format!(
                "PRAGMA page_size = {page_bytes};
                BEGIN;
                PRAGMA application_id = {APPLICATION_ID};
                PRAGMA user_version = {FORMAT};
                {mark}
                {records}
                COMMIT;"
            ))?;
        }
        Self::start(path, file, writer, failure)
    }

    fn start(
        path: PathBuf,
        file: File,
        writer: Connection,
        failure: &Arc<Failure>,
    ) -> Result<Self> {
        if number(&writer, "application_id")? != APPLICATION_ID {
            return Err(damaged("its file belongs to another program"));
        }
        let format = number(&writer, "user_version")?;
        if format != FORMAT {
            return Err(Error(StoreError::Failed(format!(
                "it has format {format}, and this release reads only format {FORMAT}; \
                 use the later release that wrote it"
            ))));
        }
        // `query_row` would skip the last step, which commits, and so miss its error.
        let mode: String = writer.query_one("PRAGMA journal_mode = WAL", [], |row| row.get(0))?;
        if mode != "wal" {
            return Err(Error(StoreError::Failed("SQLite can't use a WAL here".into())));
        }
        // SQLite's own checkpoints would hide their errors.
        writer.execute_batch("PRAGMA wal_autocheckpoint = 0")?;
        let has_invalid_wal = checkpoint(&writer, "NOOP")?.frames == 0 && wal_bytes(&path)? > 0;
        Mark::check(&file, &writer, has_invalid_wal)?;
        let folder = path.parent().expect("a file is in a folder");
        File::open(folder)?.sync_all().map_err(failed)?;
        let (readers, failure) = (Mutex::default(), Arc::clone(failure));
        Ok(Self { path, readers, writer: Mutex::new(writer), failure, file })
    }

    pub(crate) fn take_reader(&self) -> Result<Connection> {
        let idle = lock(&self.readers).pop();
        idle.map_or_else(|| connect(&self.path, READER_CACHE_KIB), Ok)
    }

    pub(crate) fn return_reader(&self, reader: Connection) {
        let mut readers = lock(&self.readers);
        if readers.len() < IDLE_READERS_MAX {
            readers.push(reader);
        }
    }

    /// Empties the WAL if it is long. Returns no error: the next transaction gets one that lasts.
    pub(crate) fn limit_wal(&self, writer: &Connection) {
        if self.failure.note(wal_bytes(&self.path)).is_ok_and(|bytes| bytes > WAL_BYTES_MAX) {
            self.empty_wal(writer);
        }
    }

    /// Copies the WAL into the database and empties it, as far as the views and the space on the
    /// disk allow. It waits for no view. Returns whether the database file is complete.
    pub(crate) fn empty_wal(&self, writer: &Connection) -> bool {
        let attempt = || {
            let Progress { frames, copied } = checkpoint(writer, "PASSIVE")?;
            if copied == frames {
                // From here on SQLite may overwrite the WAL.
                let mark = Mark::of(writer, false)?;
                mark.write(&self.file).and_then(|()| self.file.sync_data()).map_err(failed)?;
                checkpoint(writer, "TRUNCATE")?;
            }
            Ok(copied == frames)
        };
        self.failure.allows_writes().and_then(|()| self.failure.note(attempt())) == Ok(true)
    }
}

impl Drop for Database {
    fn drop(&mut self) {
        let writer = lock(&self.writer);
        let is_unused = wal_bytes(&self.path).is_ok_and(|bytes| bytes == 0);
        if is_unused || self.empty_wal(&writer) {
            // The writer is closed last, and then removes the WAL. It does no harm if that stays.
            drop(writer.set_db_config(DbConfig::SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE, false));
        }
    }
}

fn connect(path: &Path, cache_kib: u32) -> Result<Connection> {
    // A connection that can only read would not share the lock of the process.
    let flags = OpenFlags::SQLITE_OPEN_READ_WRITE | OpenFlags::SQLITE_OPEN_NO_MUTEX;
    let connection = Connection::open_with_flags_and_vfs(path, flags, vfs::name())?;
    connection.busy_timeout(Duration::ZERO)?;
    connection.set_db_config(DbConfig::SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE, true)?;
    // A statement is not planned again for each key.
    connection.set_db_config(DbConfig::SQLITE_DBCONFIG_ENABLE_QPSG, true)?;
    connection.execute_batch(&format!(
        "PRAGMA fullfsync = ON;
        PRAGMA synchronous = FULL;
        PRAGMA temp_store = MEMORY;
        PRAGMA cache_size = -{cache_kib};"
    ))?;
    Ok(connection)
}

fn number(connection: &Connection, pragma: &str) -> Result<i32> {
    let number: i64 = connection.pragma_query_value(None, pragma, |row| row.get(0))?;
    Ok(number.try_into().unwrap_or(i32::MAX))
}

/// The frames of the WAL, and how many of them the database file has.
struct Progress {
    frames: i64,
    copied: i64,
}

fn checkpoint(writer: &Connection, mode: &str) -> Result<Progress> {
    Ok(writer.query_one(&format!("PRAGMA wal_checkpoint({mode})"), [], |row| {
        Ok(Progress { frames: row.get(1)?, copied: row.get(2)? })
    })?)
}

/// SQLite gives its other files the mode of the database.
fn options() -> OpenOptions {
    let mut options = OpenOptions::new();
    options.read(true).write(true).mode(0o600);
    options
}

fn beside(path: &Path, suffix: &str) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(suffix);
    name.into()
}

fn wal_bytes(path: &Path) -> Result<u64> {
    let absent =
        |error: io::Error| if error.kind() == ErrorKind::NotFound { Ok(0) } else { Err(error) };
    Ok(fs::metadata(beside(path, "-wal")).map(|wal| wal.len()).or_else(absent)?)
}
