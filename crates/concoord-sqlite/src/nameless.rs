//! Lets SQLite read a database whose files have no names.
//!
//! SQLite opens files only by name. So the files get a name that exists only in a table of this
//! process, and a VFS of their own looks that name up. It has no locks and no shared memory, and it
//! refuses all writes. So any number of connections can read, each with `locking_mode = EXCLUSIVE`.
#![expect(unsafe_code, reason = "SQLite's interface for files is a table of C functions")]

use std::collections::BTreeMap;
use std::ffi::{CStr, OsStr, c_char, c_int, c_void};
use std::fs::File;
use std::io::ErrorKind;
use std::os::fd::AsRawFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, Once};
use std::{ptr, slice};

use rusqlite::ffi::{self, sqlite3_file, sqlite3_io_methods, sqlite3_vfs};

use crate::file::Kind;
use crate::{lock, vfs};

const NAME: &CStr = c"concoord-nameless";

static FILES: Mutex<BTreeMap<PathBuf, Arc<File>>> = Mutex::new(BTreeMap::new());

/// A database and its WAL, which SQLite can open until this is dropped.
pub(crate) struct NamelessFiles {
    path: PathBuf,
    /// Keeps the number of its descriptor, which makes the path unique.
    pub(crate) database: Arc<File>,
}

impl NamelessFiles {
    pub(crate) fn new(database: File, wal: File) -> Self {
        let path = PathBuf::from(format!("/nameless-{}", database.as_raw_fd()));
        let database = Arc::new(database);
        let mut files = lock(&FILES);
        files.insert(path.clone(), Arc::clone(&database));
        files.insert(Kind::Wal.path(&path), Arc::new(wal));
        Self { path, database }
    }

    /// The path by which a connection with [`vfs_name`] opens the database.
    pub(crate) fn path(&self) -> &Path {
        &self.path
    }
}

impl Drop for NamelessFiles {
    fn drop(&mut self) {
        let mut files = lock(&FILES);
        files.remove(&self.path);
        files.remove(&Kind::Wal.path(&self.path));
    }
}

/// Returns the name of the VFS that checks the seals of these files. The first call registers it.
pub(crate) fn vfs_name() -> &'static CStr {
    static REGISTERED: Once = Once::new();
    // SAFETY: SQLite's own VFS is static, and only its `pNext` changes, which is not read here. The
    // functions that are taken from it don't use the VFS. The new one is never freed. If anything
    // fails, SQLite later reports that the name is unknown.
    REGISTERED.call_once(|| unsafe {
        let unix = ffi::sqlite3_vfs_find(c"unix".as_ptr());
        if !unix.is_null() {
            let inner = sqlite3_vfs {
                szOsFile: size_of::<OpenFile>() as c_int,
                pNext: ptr::null_mut(),
                xOpen: Some(open),
                xAccess: Some(access),
                xDelete: Some(delete),
                xFullPathname: Some(full_path),
                ..*unix
            };
            vfs::register_over(Box::into_raw(Box::new(inner)), NAME);
        }
    });
    NAME
}

#[repr(C)]
struct OpenFile {
    base: sqlite3_file,
    file: Arc<File>,
}

/// Makes a method that does nothing but return `$result`.
macro_rules! constant {
    (($($type:ty),*) => $result:expr) => {{
        const extern "C" fn method(_: *mut sqlite3_file, $(_: $type),*) -> c_int {
            $result
        }
        Some(method)
    }};
}

static METHODS: sqlite3_io_methods = sqlite3_io_methods {
    iVersion: 1,
    xClose: Some(close),
    xRead: Some(read),
    xWrite: constant!((*const c_void, c_int, i64) => ffi::SQLITE_READONLY),
    xTruncate: constant!((i64) => ffi::SQLITE_READONLY),
    xSync: constant!((c_int) => ffi::SQLITE_OK),
    xFileSize: Some(size),
    xLock: constant!((c_int) => ffi::SQLITE_OK),
    xUnlock: constant!((c_int) => ffi::SQLITE_OK),
    // SQLite asks only if there is a journal.
    xCheckReservedLock: constant!((*mut c_int) => ffi::SQLITE_IOERR_CHECKRESERVEDLOCK),
    xFileControl: constant!((c_int, *mut c_void) => ffi::SQLITE_NOTFOUND),
    xSectorSize: constant!(() => 0),
    xDeviceCharacteristics: constant!(() => 0),
    xShmMap: constant!((c_int, c_int, c_int, *mut *mut c_void) => ffi::SQLITE_IOERR_SHMMAP),
    xShmLock: constant!((c_int, c_int, c_int) => ffi::SQLITE_IOERR_SHMLOCK),
    xShmBarrier: Some(barrier),
    xShmUnmap: constant!((c_int) => ffi::SQLITE_OK),
    xFetch: None,
    xUnfetch: None,
};

/// Returns the file with that name. `name` must be null, or a text that ends with a NUL.
unsafe fn file_at(name: *const c_char) -> Option<Arc<File>> {
    if name.is_null() {
        return None;
    }
    // SAFETY: the caller has passed such a text.
    let name = unsafe { CStr::from_ptr(name) };
    lock(&FILES).get(Path::new(OsStr::from_bytes(name.to_bytes()))).cloned()
}

unsafe extern "C" fn open(
    _: *mut sqlite3_vfs,
    name: *const c_char,
    to: *mut sqlite3_file,
    flags: c_int,
    out_flags: *mut c_int,
) -> c_int {
    // SAFETY: SQLite passes a name or null, aligned room of `szOsFile` bytes, and a place for the flags
    // or null.
    unsafe {
        let Some(file) = file_at(name) else { return ffi::SQLITE_CANTOPEN };
        let base = sqlite3_file { pMethods: &raw const METHODS };
        to.cast::<OpenFile>().write(OpenFile { base, file });
        if !out_flags.is_null() {
            out_flags.write(flags);
        }
    }
    ffi::SQLITE_OK
}

unsafe extern "C" fn access(
    _: *mut sqlite3_vfs,
    name: *const c_char,
    _: c_int,
    exists: *mut c_int,
) -> c_int {
    // SAFETY: SQLite passes a name, and a place for the result.
    unsafe { exists.write(file_at(name).is_some().into()) };
    ffi::SQLITE_OK
}

const extern "C" fn delete(_: *mut sqlite3_vfs, _: *const c_char, _: c_int) -> c_int {
    ffi::SQLITE_OK
}

unsafe extern "C" fn full_path(
    _: *mut sqlite3_vfs,
    name: *const c_char,
    room: c_int,
    to: *mut c_char,
) -> c_int {
    // SAFETY: SQLite passes a name, and `room` bytes that don't overlap it.
    unsafe {
        let length = CStr::from_ptr(name).count_bytes() + 1;
        if length > room as usize {
            return ffi::SQLITE_CANTOPEN;
        }
        ptr::copy_nonoverlapping(name, to, length);
    }
    ffi::SQLITE_OK
}

unsafe extern "C" fn close(file: *mut sqlite3_file) -> c_int {
    // SAFETY: SQLite passes an open file, and does not use it again.
    unsafe { file.cast::<OpenFile>().drop_in_place() };
    ffi::SQLITE_OK
}

unsafe extern "C" fn read(
    file: *mut sqlite3_file,
    to: *mut c_void,
    length: c_int,
    offset: i64,
) -> c_int {
    // SAFETY: SQLite passes an open file, and `length` bytes that nobody else uses. It expects zeros
    // behind the end of the file.
    let (file, bytes) = unsafe {
        to.cast::<u8>().write_bytes(0, length as usize);
        (&(*file.cast::<OpenFile>()).file, slice::from_raw_parts_mut(to.cast(), length as usize))
    };
    match file.read_exact_at(bytes, offset.cast_unsigned()) {
        Ok(()) => ffi::SQLITE_OK,
        Err(error) if error.kind() == ErrorKind::UnexpectedEof => ffi::SQLITE_IOERR_SHORT_READ,
        Err(_) => ffi::SQLITE_IOERR_READ,
    }
}

unsafe extern "C" fn size(file: *mut sqlite3_file, to: *mut i64) -> c_int {
    // SAFETY: SQLite passes an open file, and a place for the result.
    unsafe {
        let Ok(metadata) = (*file.cast::<OpenFile>()).file.metadata() else {
            return ffi::SQLITE_IOERR_FSTAT;
        };
        to.write(metadata.len().cast_signed());
    }
    ffi::SQLITE_OK
}

const extern "C" fn barrier(_: *mut sqlite3_file) {}
