//! The open file: its creation, its connections, and the copying of its WAL.

use std::fs::{self, File, OpenOptions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use concoord_store::StoreError;
use rusqlite::config::DbConfig;
use rusqlite::{Connection, OpenFlags};

use crate::checksums::Checksums;
use crate::error::{Error, Failure, Result, damaged, failed};
use crate::file::{self, Kind};
use crate::mark::{self, Mark};
use crate::view::Readers;
use crate::{Guard, lock, nameless, page_gaps, records, vfs};

const APPLICATION_ID: i32 = i32::from_be_bytes(*b"CnCd");

/// A later format must keep the size and the checksum of the first page, which has this number.
const FORMAT: i32 = 1;

/// A longer WAL is copied into the database and emptied, as soon as no view needs it.
const WAL_BYTES_MAX: u64 = 16 << 20;

/// An older WAL is copied and emptied, too. Until then, both files may contain what was deleted.
const WAL_AGE_MAX: Duration = Duration::from_secs(30);

const WRITER_CACHE_KIB: u32 = 16 << 10;
pub(crate) const READER_CACHE_KIB: u32 = 512;

/// Connections that are kept for later views.
const IDLE_READERS_MAX: usize = 4;

pub(crate) struct Database {
    path: PathBuf,
    readers: Mutex<Vec<Connection>>,
    pub(crate) writer: Mutex<Connection>,
    pub(crate) failure: Arc<Failure>,
    checksums: Arc<Checksums>,
    checksums_file: File,
    /// The next commit may overwrite the WAL, so the checksums must be saved before it.
    needs_save: AtomicBool,
    wal_emptied: Mutex<Instant>,
    /// The last mark that was read or saved. Only its commits may be outdated.
    pub(crate) mark: Mutex<Mark>,
    /// For the mark. It is closed last, since that releases SQLite's lock of the file.
    pub(crate) file: File,
    /// The last field, so that it outlives the files.
    pub(crate) guard: Option<Guard>,
}

impl Database {
    /// Opens the database, unless its creation has not begun or was interrupted.
    pub(crate) fn open(path: &Path, failure: &Arc<Failure>) -> Result<Option<Self>> {
        let file = match options().open(path) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            other => other?,
        };
        let path = path.canonicalize()?;
        if file.metadata()?.len() == 0
            && bytes(&path, Kind::Wal)? + bytes(&path, Kind::Checksums)? > 0
        {
            return Err(damaged("its file is empty"));
        }
        let checksums = Arc::default();
        let writer = connect(&path, Access::Original, WRITER_CACHE_KIB, &checksums)?;
        if number(&writer, "page_count")? == 0 {
            return Ok(None);
        }
        Self::start(path, file, writer, checksums, failure).map(Some)
    }

    /// Creates the database, or completes an earlier attempt.
    pub(crate) fn create(path: &Path, failure: &Arc<Failure>) -> Result<Self> {
        let file = options().create(true).open(path)?;
        let path = path.canonicalize()?;
        let checksums = Arc::default();
        let writer = connect(&path, Access::Original, WRITER_CACHE_KIB, &checksums)?;
        if number(&writer, "page_count")? == 0 {
            // SQLite would not tell whether it lacks the space to create these.
            for kind in [Kind::Journal, Kind::Wal] {
                options().create(true).truncate(true).open(kind.path(&path))?;
            }
            vfs::reserve_seals(&writer);
            let (page_bytes, mark, records) = (file::PAGE_BYTES, mark::SCHEMA, records::SCHEMA);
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
        Self::start(path, file, writer, checksums, failure)
    }

    fn start(
        path: PathBuf,
        file: File,
        writer: Connection,
        checksums: Arc<Checksums>,
        failure: &Arc<Failure>,
    ) -> Result<Self> {
        check_format(&writer)?;
        // `query_row` would skip the last step, which commits, and so miss its error.
        let mode: String = writer.query_one("PRAGMA journal_mode = WAL", [], |row| row.get(0))?;
        if mode != "wal" {
            return Err(Error(StoreError::Failed("SQLite can't use a WAL here".into())));
        }
        // SQLite's own checkpoints would hide their errors.
        writer.execute_batch("PRAGMA wal_autocheckpoint = 0")?;
        let mark = checked_mark(&file, &writer, bytes(&path, Kind::Wal)?)?;
        let checksums_file = options().create(true).open(Kind::Checksums.path(&path))?;
        checksums.load(&checksums_file, mark.digest)?;
        // The last process may have ended before a sync. The next save relies on these files, and
        // the replica deletes its log up to the commit that it finds here.
        if bytes(&path, Kind::Wal)? > 0 {
            file::sync(&options().open(Kind::Wal.path(&path))?, Kind::Wal)?;
        }
        file::sync(&checksums_file, Kind::Checksums)?;
        file::sync(&file, Kind::Database)?;
        let folder = path.parent().expect("a file is in a folder");
        File::open(folder)?.sync_all().map_err(failed)?;
        Ok(Self {
            path,
            readers: Mutex::default(),
            writer: Mutex::new(writer),
            failure: Arc::clone(failure),
            checksums,
            checksums_file,
            needs_save: AtomicBool::new(mark.saves == 0),
            wal_emptied: Instant::now().into(),
            mark: Mutex::new(mark),
            file,
            guard: None,
        })
    }

    pub(crate) fn has_long_wal(&self) -> Result<bool> {
        Ok(bytes(&self.path, Kind::Wal)? > WAL_BYTES_MAX)
    }

    /// Empties the write-ahead log (WAL) if it is too large or too old. Returns no error: if a
    /// failure persists, the next transaction reports it.
    pub(crate) fn limit_wal(&self, writer: &Connection) {
        let limit = if lock(&self.wal_emptied).elapsed() > WAL_AGE_MAX { 0 } else { WAL_BYTES_MAX };
        if self.failure.note(bytes(&self.path, Kind::Wal)).is_ok_and(|bytes| bytes > limit) {
            self.empty_wal(writer);
        }
    }

    /// Copies the WAL into the database and empties it, as far as the views and the space on the
    /// disk allow. It waits for no view. Returns whether the database file is complete.
    pub(crate) fn empty_wal(&self, writer: &Connection) -> bool {
        let attempt = || {
            let Progress { frames, copied } =
                page_gaps::while_clearing(number(writer, "page_count")?, || {
                    checkpoint(writer, "PASSIVE")
                })?;
            if copied == frames {
                // From here on SQLite may overwrite the WAL.
                self.needs_save.store(true, Ordering::SeqCst);
                self.save_checksums(writer)?;
                checkpoint(writer, "TRUNCATE")?;
                *lock(&self.wal_emptied) = Instant::now();
            }
            Ok(copied == frames)
        };
        self.failure.allows_writes().and_then(|()| self.failure.note(attempt())) == Ok(true)
    }

    /// Saves the checksums and the mark, if that is due. Each transaction starts with this, since
    /// an earlier attempt may have lacked space.
    pub(crate) fn save_checksums(&self, writer: &Connection) -> Result<()> {
        if self.needs_save.load(Ordering::SeqCst) {
            self.checksums.save(&self.checksums_file, |digest| {
                let mut mark = lock(&self.mark);
                let next = mark.after_save(writer, digest)?;
                next.write(&self.file)?;
                *mark = next;
                file::sync(&self.file, Kind::Database)
            })?;
            self.needs_save.store(false, Ordering::SeqCst);
        }
        Ok(())
    }
}

impl Readers for Database {
    fn take_reader(&self) -> Result<Connection> {
        let idle = lock(&self.readers).pop();
        let connect = || connect(&self.path, Access::Original, READER_CACHE_KIB, &self.checksums);
        // While the WAL is empty, a new connection reads the first page without a lock. The writer
        // may replace that page meanwhile, so only a second failure counts.
        idle.map_or_else(|| connect().or_else(|_| connect()), Ok)
    }

    fn return_reader(&self, reader: Connection) {
        let mut readers = lock(&self.readers);
        if readers.len() < IDLE_READERS_MAX {
            readers.push(reader);
        }
    }

    fn failure(&self) -> &Failure {
        &self.failure
    }
}

impl Drop for Database {
    fn drop(&mut self) {
        let writer = lock(&self.writer);
        let is_unused = bytes(&self.path, Kind::Wal).is_ok_and(|bytes| bytes == 0);
        if is_unused || self.empty_wal(&writer) {
            // The writer is closed last, and then removes the WAL. It does no harm if that stays.
            drop(writer.set_db_config(DbConfig::SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE, false));
        }
    }
}

/// Fails unless the database is a store that this release can read.
pub(crate) fn check_format(connection: &Connection) -> Result<()> {
    if number(connection, "application_id")? != APPLICATION_ID {
        return Err(damaged("its file belongs to another program"));
    }
    let format = number(connection, "user_version")?;
    if format != FORMAT {
        return Err(Error(StoreError::Failed(format!(
            "it has format {format}, and this release reads only format {FORMAT}; \
             use the later release that wrote it"
        ))));
    }
    Ok(())
}

/// Reads the mark, and fails if the commits that SQLite has recovered don't fit it.
pub(crate) fn checked_mark(file: &File, connection: &Connection, wal_bytes: u64) -> Result<Mark> {
    let has_invalid_wal = checkpoint(connection, "NOOP")?.frames == 0 && wal_bytes > 0;
    let mark = Mark::read(file, connection, has_invalid_wal)?;
    // Another process may have written the few pages of a new file. This reads them all.
    let check = || connection.query_row("PRAGMA quick_check", [], |row| row.get::<_, String>(0));
    if mark.saves == 0 && check()? != "ok" {
        return Err(damaged("its first pages are invalid"));
    }
    Ok(mark)
}

/// Which files a connection opens.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Access {
    Original,
    /// [Files without names](nameless).
    Copy,
}

pub(crate) fn connect(
    path: &Path,
    access: Access,
    cache_kib: u32,
    checksums: &Arc<Checksums>,
) -> Result<Connection> {
    let layer = if access == Access::Copy { nameless::vfs_name() } else { vfs::name() };
    // A connection that can only read would not share the lock of the process.
    let flags = OpenFlags::SQLITE_OPEN_READ_WRITE | OpenFlags::SQLITE_OPEN_NO_MUTEX;
    let connection = Connection::open_with_flags_and_vfs(path, flags, layer)?;
    vfs::share(&connection, checksums);
    if access == Access::Copy {
        // The index of the WAL is then in this connection's memory. This must precede any read.
        connection.pragma_update(None, "locking_mode", "EXCLUSIVE")?;
    }
    connection.busy_timeout(Duration::ZERO)?;
    connection.set_db_config(DbConfig::SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE, true)?;
    // A statement is not planned again for each key.
    connection.set_db_config(DbConfig::SQLITE_DBCONFIG_ENABLE_QPSG, true)?;
    connection.execute_batch(&format!(
        "PRAGMA fullfsync = ON;
        PRAGMA synchronous = FULL;
        PRAGMA temp_store = MEMORY;
        PRAGMA secure_delete = ON;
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

/// Returns the length of a file; 0 if it is absent.
pub(crate) fn bytes(database: &Path, kind: Kind) -> Result<u64> {
    let absent =
        |error: io::Error| if error.kind() == ErrorKind::NotFound { Ok(0) } else { Err(error) };
    Ok(fs::metadata(kind.path(database)).map(|file| file.len()).or_else(absent)?)
}
