//! A layer between SQLite and its files that seals each page with a checksum.
//!
//! SQLite leaves the last bytes of each page unused. A write puts the *seal* there. A read checks
//! it, and clears it again. The seal covers the page and its offset in the file: its page number in
//! the database, and its frame in the WAL, where the page number is not known. A read also compares
//! the checksum with that of the [last write](crate::checksums).
//!
//! The layer is not the default, so it serves only the connections that name it. It is on top of
//! `unix-excl`, which locks the file for the process and keeps the index of the WAL on the heap. It
//! offers no `xFetch`, so no page is mapped into memory.
#![expect(unsafe_code, reason = "SQLite's interface for files is a table of C functions")]

use std::ffi::{CStr, c_char, c_int, c_void};
use std::sync::{Arc, Once};
use std::{io, ptr, slice};

use rusqlite::Connection;
use rusqlite::ffi::{self, sqlite3_file, sqlite3_io_methods, sqlite3_vfs};

use crate::checksums::Checksums;
use crate::error::is_full;
use crate::file::{FRAME_HEADER_BYTES, Kind, PAGE_BYTES};

pub(crate) const SEAL_BYTES: usize = 12;

/// SQLite first reads this many bytes of the first page without a lock, and later reads the whole
/// page.
const HEADER_BYTES: usize = 100;

const NAME: &CStr = c"concoord";

type Page = [u8; PAGE_BYTES];

/// Returns the name of the layer. The first call registers it.
pub(crate) fn name() -> &'static CStr {
    static REGISTERED: Once = Once::new();
    // SAFETY: SQLite's own VFS is static. If it is missing, SQLite later reports that the name is
    // unknown.
    REGISTERED.call_once(|| unsafe {
        let inner = ffi::sqlite3_vfs_find(c"unix-excl".as_ptr());
        if !inner.is_null() {
            register_over(inner, NAME);
        }
    });
    NAME
}

/// Registers the layer on top of another VFS.
///
/// # Safety
/// `inner` must never be freed. Of its functions only `xOpen` may use `pAppData`, and its files must
/// have all methods except `xFetch` and `xUnfetch`.
pub(crate) unsafe fn register_over(inner: *mut sqlite3_vfs, name: &'static CStr) {
    // SAFETY: only `pNext` of a VFS changes, and the new one does not keep that. `open` passes the
    // original to its `xOpen`. The new VFS is never freed.
    unsafe {
        let vfs = sqlite3_vfs {
            szOsFile: size_of::<File>() as c_int + (*inner).szOsFile,
            pNext: ptr::null_mut(),
            zName: name.as_ptr(),
            pAppData: inner.cast(),
            xOpen: Some(open),
            ..*inner
        };
        ffi::sqlite3_vfs_register(Box::into_raw(Box::new(vfs)), 0);
    }
}

/// Lets a connection share these checksums. It must be new, and use this layer.
pub(crate) fn share(connection: &Connection, checksums: &Arc<Checksums>) {
    let mut file: *mut sqlite3_file = ptr::null_mut();
    // SAFETY: the connection is open, and no other thread uses it. SQLite sets the pointer to its
    // database, which is a `File` if it has our methods.
    unsafe {
        let (main, operation) = (c"main".as_ptr(), ffi::SQLITE_FCNTL_FILE_POINTER);
        ffi::sqlite3_file_control(connection.handle(), main, operation, (&raw mut file).cast());
        assert!(!file.is_null() && ptr::eq((*file).pMethods, &raw const METHODS), "another VFS");
        (*file.cast::<File>()).checksums = Some(Arc::clone(checksums));
    }
}

/// Makes a new database leave room for the seals. Without it, the first write fails.
pub(crate) fn reserve_seals(connection: &Connection) {
    let (main, operation) = (c"main".as_ptr(), ffi::SQLITE_FCNTL_RESERVE_BYTES);
    let mut bytes = SEAL_BYTES as c_int;
    // SAFETY: the connection is open, and no other thread uses it. This operation takes an `int`.
    unsafe {
        ffi::sqlite3_file_control(connection.handle(), main, operation, (&raw mut bytes).cast())
    };
}

/// Exchanges the end of a page with these bytes.
fn swap_end(page: &mut Page, end: [u8; SEAL_BYTES]) -> [u8; SEAL_BYTES] {
    std::mem::replace(page.last_chunk_mut().expect("a page is longer than its seal"), end)
}

/// Returns the checksum of a page that has no seal.
fn checksum(page: &Page, offset: i64) -> u32 {
    crc32c::crc32c_append(crc32c::crc32c(&offset.to_le_bytes()), page)
}

/// Returns the checksum of the header of a frame, which has the number of its page.
fn header_checksum(frame: &[u8]) -> u32 {
    crc32c::crc32c(frame.get(..FRAME_HEADER_BYTES).expect("a frame has a header"))
}

/// Returns the seal with that checksum.
///
/// SQLite has computed the checksum of a frame in the WAL before the seal is added. That checksum
/// adds up pairs of words (`a += x + b; b += y + a`), and so `c, -c, -c` counts as three zeros.
fn seal(checksum: u32) -> [u8; SEAL_BYTES] {
    let words = [checksum, checksum.wrapping_neg(), checksum.wrapping_neg()].map(u32::to_ne_bytes);
    words.as_flattened().try_into().expect("a seal has three words")
}

/// Removes the seal. Returns the checksum, if the seal was right.
fn unseal(page: &mut Page, offset: i64) -> Option<u32> {
    let found = swap_end(page, [0; SEAL_BYTES]);
    Some(checksum(page, offset)).filter(|checksum| seal(*checksum) == found)
}

/// An open file. The file of the inner VFS follows it in the memory that SQLite provides.
#[repr(C, align(8))]
struct File {
    base: sqlite3_file,
    kind: Kind,
    /// A journal has none.
    checksums: Option<Arc<Checksums>>,
}

impl File {
    /// Checks the bytes of a read. Returns whether SQLite may have them.
    fn check(&self, bytes: &mut [u8], offset: i64) -> bool {
        let length = bytes.len();
        let is_current = |offset, checksum| {
            self.checksums.as_ref().is_none_or(|all| all.is_current(self.kind, offset, checksum))
        };
        match (self.kind, bytes.last_chunk_mut()) {
            (Kind::Database | Kind::Wal, Some(page)) if length == PAGE_BYTES => {
                unseal(page, offset).is_some_and(|checksum| is_current(offset, checksum))
            }
            // A recovery reads whole frames, and a torn one is no error. SQLite's checksum must find
            // it, even if only the seal is missing. A commit also reads whole frames, to compute that
            // checksum again, which must not make an outdated one valid.
            (Kind::Wal, Some(page)) if length == FRAME_HEADER_BYTES + PAGE_BYTES => {
                let page_offset = offset + FRAME_HEADER_BYTES as i64;
                let checksum = unseal(page, page_offset);
                if checksum.is_none() {
                    swap_end(page, [0xff; SEAL_BYTES]);
                }
                is_current(page_offset, checksum.unwrap_or(0))
                    && is_current(offset, header_checksum(bytes))
            }
            (Kind::Database, _) => offset + length as i64 <= HEADER_BYTES as i64,
            (Kind::Wal | Kind::Journal | Kind::Checksums, _) => true,
        }
    }
}

/// Calls a method of the inner file. `$file` must be a [`File`] that [`open`] has opened.
macro_rules! call {
    ($file:ident.$method:ident($($argument:expr),*)) => {{
        let inner = $file.cast::<File>().add(1).cast::<sqlite3_file>();
        (*(*inner).pMethods).$method.expect("the inner VFS has all methods")(inner, $($argument),*)
    }};
}

/// Makes a method that only calls that of the inner file.
macro_rules! forward {
    ($method:ident($($name:ident: $type:ty),*) $(-> $result:ty)?) => {{
        unsafe extern "C" fn method(file: *mut sqlite3_file, $($name: $type),*) $(-> $result)? {
            // SAFETY: SQLite passes an open file, and arguments that are valid for this method.
            unsafe { call!(file.$method($($name),*)) }
        }
        Some(method)
    }};
}

static METHODS: sqlite3_io_methods = sqlite3_io_methods {
    iVersion: 2,
    xClose: Some(close),
    xRead: Some(read),
    xWrite: Some(write),
    xTruncate: forward!(xTruncate(size: i64) -> c_int),
    xSync: Some(sync),
    xFileSize: forward!(xFileSize(size: *mut i64) -> c_int),
    xLock: forward!(xLock(level: c_int) -> c_int),
    xUnlock: forward!(xUnlock(level: c_int) -> c_int),
    xCheckReservedLock: forward!(xCheckReservedLock(result: *mut c_int) -> c_int),
    xFileControl: forward!(xFileControl(operation: c_int, argument: *mut c_void) -> c_int),
    xSectorSize: forward!(xSectorSize() -> c_int),
    xDeviceCharacteristics: Some(characteristics),
    xShmMap: forward!(xShmMap(at: c_int, size: c_int, grow: c_int, to: *mut *mut c_void) -> c_int),
    xShmLock: forward!(xShmLock(first: c_int, count: c_int, flags: c_int) -> c_int),
    xShmBarrier: forward!(xShmBarrier()),
    xShmUnmap: forward!(xShmUnmap(delete: c_int) -> c_int),
    xFetch: None,
    xUnfetch: None,
};

unsafe extern "C" fn open(
    vfs: *mut sqlite3_vfs,
    name: *const c_char,
    file: *mut sqlite3_file,
    flags: c_int,
    out_flags: *mut c_int,
) -> c_int {
    let kind = match flags & (ffi::SQLITE_OPEN_MAIN_DB | ffi::SQLITE_OPEN_WAL) {
        ffi::SQLITE_OPEN_MAIN_DB => Kind::Database,
        ffi::SQLITE_OPEN_WAL => Kind::Wal,
        _ => Kind::Journal,
    };
    // SAFETY: `vfs` is a VFS that `register_over` has registered. So `file` has room for both files, and
    // is aligned to 8 bytes. SQLite closes a file if and only if it has methods. It opens a WAL
    // with a name that leads to the open database, and with the same VFS.
    unsafe {
        let (vfs, file) = ((*vfs).pAppData.cast::<sqlite3_vfs>(), file.cast::<File>());
        let inner = file.add(1).cast::<sqlite3_file>();
        inner.write(sqlite3_file { pMethods: ptr::null() });
        let code = (*vfs).xOpen.expect("a VFS opens files")(vfs, name, inner, flags, out_flags);
        let methods = if (*inner).pMethods.is_null() { ptr::null() } else { &raw const METHODS };
        let checksums = if kind == Kind::Wal && !methods.is_null() {
            (*ffi::sqlite3_database_file_object(name).cast::<File>()).checksums.clone()
        } else {
            None
        };
        file.write(File { base: sqlite3_file { pMethods: methods }, kind, checksums });
        code
    }
}

unsafe extern "C" fn close(file: *mut sqlite3_file) -> c_int {
    // SAFETY: SQLite passes an open file.
    unsafe {
        (*file.cast::<File>()).checksums = None;
        call!(file.xClose())
    }
}

unsafe extern "C" fn read(
    file: *mut sqlite3_file,
    to: *mut c_void,
    length: c_int,
    offset: i64,
) -> c_int {
    // SAFETY: SQLite passes an open file, and `length` bytes that nobody else uses.
    let code = unsafe { call!(file.xRead(to, length, offset)) };
    if ![ffi::SQLITE_OK, ffi::SQLITE_IOERR_SHORT_READ].contains(&code) {
        return code;
    }
    // SAFETY: as above. The read has set all bytes: a short one fills the rest with zeros.
    let (file, bytes) =
        unsafe { (&*file.cast::<File>(), slice::from_raw_parts_mut(to.cast(), length as usize)) };
    if file.check(bytes, offset) { code } else { ffi::SQLITE_IOERR_DATA }
}

unsafe extern "C" fn write(
    file: *mut sqlite3_file,
    mut from: *const c_void,
    length: c_int,
    offset: i64,
) -> c_int {
    // SAFETY: SQLite passes an open file. The inner file is not a part of this reference.
    let File { kind, checksums, .. } = unsafe { &*file.cast::<File>() };
    let mut page: Page;
    if length as usize == PAGE_BYTES && *kind != Kind::Journal {
        // SAFETY: SQLite passes `length` bytes, and initializes all of a page.
        page = unsafe { from.cast::<Page>().read() };
        if *kind == Kind::Database {
            crate::page_gaps::clear(&mut page);
        }
        let checksum = checksum(&page, offset);
        if swap_end(&mut page, seal(checksum)) != [0; SEAL_BYTES] {
            // The file has no room for seals.
            return ffi::SQLITE_IOERR_DATA;
        }
        from = page.as_ptr().cast();
        // If the write fails, SQLite repeats it before it reads this place.
        if let Some(checksums) = checksums {
            checksums.written(*kind, offset, checksum);
        }
    } else if let (Kind::Wal, FRAME_HEADER_BYTES, Some(checksums)) =
        (kind, length as usize, checksums)
    {
        // SAFETY: SQLite passes `length` bytes, and initializes all of a header.
        let header = unsafe { slice::from_raw_parts(from.cast(), FRAME_HEADER_BYTES) };
        checksums.written(*kind, offset, header_checksum(header));
    }
    #[cfg(test)]
    if let Some(code) = crate::faults::before(crate::faults::Call::Write) {
        return code;
    }
    // SAFETY: the file is open, and `from` has `length` bytes: it points to SQLite's buffer, or to
    // `page`.
    match unsafe { call!(file.xWrite(from, length, offset)) } {
        // SQLite knows only a full disk, and no quota. It has made no call since the failed one.
        ffi::SQLITE_IOERR_WRITE if is_full(&io::Error::last_os_error()) => ffi::SQLITE_FULL,
        code => code,
    }
}

unsafe extern "C" fn sync(file: *mut sqlite3_file, flags: c_int) -> c_int {
    #[cfg(test)]
    {
        // SAFETY: SQLite passes an open file.
        let kind = unsafe { (*file.cast::<File>()).kind };
        if let Some(code) = crate::faults::before(crate::faults::Call::Sync(kind)) {
            return code;
        }
    }
    // SAFETY: SQLite passes an open file.
    unsafe { call!(file.xSync(flags)) }
}

/// Makes SQLite read and write only whole pages. It would read a part of a page if it were allowed
/// to, and would split the write of one at the end of a sector if it did not trust the disk.
unsafe extern "C" fn characteristics(_: *mut sqlite3_file) -> c_int {
    ffi::SQLITE_IOCAP_POWERSAFE_OVERWRITE
}
