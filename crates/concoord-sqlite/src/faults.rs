//! Tests that crash or fail at each write and each sync.

mod lost_writes;

use std::cell::{Cell, RefCell};
use std::ffi::c_int;
use std::path::Path;
use std::rc::Rc;
use std::{fs, io};

use bytes::Bytes;
use concoord_store::StoreError;
use concoord_store::backend::{Backend, Record, TableId};
use rusqlite::ffi;
use tempfile::TempDir;

use crate::file::Kind;
use crate::{Sqlite, lock};

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Call {
    Write,
    Sync(Kind),
}

type Hook = Box<dyn FnMut(Call) -> Option<c_int>>;

thread_local! {
    pub(crate) static HOOK: RefCell<Option<Hook>> = const { RefCell::new(None) };
}

/// Returns the code that this call gets instead of running. `SQLITE_OK` loses a write.
pub(crate) fn before(call: Call) -> Option<c_int> {
    let mut hook = HOOK.take()?;
    let code = hook(call);
    HOOK.set(Some(hook));
    code
}

/// Like [`before`], for a call that SQLite does not make.
pub(crate) fn replace(call: Call) -> Option<io::Result<()>> {
    before(call).map(|code| match code {
        ffi::SQLITE_OK => Ok(()),
        ffi::SQLITE_FULL => Err(io::ErrorKind::StorageFull.into()),
        _ => Err(io::ErrorKind::Other.into()),
    })
}

/// Makes one file operation fail with `code`. Among the operations that `calls` selects, the first
/// `others` succeed, and the next one fails. The returned flag becomes true at that failure.
fn fail(calls: fn(Call) -> bool, mut others: u32, code: c_int) -> Rc<Cell<bool>> {
    let has_failed = Rc::new(Cell::new(false));
    let result = Rc::clone(&has_failed);
    HOOK.set(Some(Box::new(move |call| {
        if !calls(call) || has_failed.get() {
            return None;
        }
        has_failed.set(others == 0);
        others = others.saturating_sub(1);
        has_failed.get().then_some(code)
    })));
    result
}

const KEYS: u8 = 4;

/// Gives all records this version, and copies the WAL after the second.
fn write(sqlite: &Sqlite, version: u64) -> Result<(), StoreError> {
    let mut transaction = sqlite.begin()?;
    for key in 0..KEYS {
        let record = Record { version, checksum: 0, value: vec![key; 3000].into() };
        transaction.set(TableId(1), &Bytes::from(vec![key]), Some(record))?;
    }
    transaction.commit()?;
    if let Some(database) = sqlite.database.get().filter(|_| version == 2) {
        database.empty_wal(&lock(&database.writer));
    }
    Ok(())
}

/// Returns the version that all records have; 0 if there are none.
fn version(sqlite: &Sqlite) -> Result<u64, StoreError> {
    let view = sqlite.view()?;
    let version = |key| Ok(view.get(TableId(1), &[key])?.map_or(0, |record| record.version));
    let mut versions = (0..KEYS).map(version).collect::<Result<Vec<_>, _>>()?;
    versions.dedup();
    assert_eq!(versions.len(), 1, "{versions:?}");
    Ok(versions[0])
}

/// Prefers memory, where a sync takes no time.
fn folder() -> TempDir {
    tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir()).unwrap()
}

fn open(folder: impl AsRef<Path>) -> Sqlite {
    Sqlite::new(folder.as_ref().join("store"))
}

fn copy(from: &Path) -> TempDir {
    copy_into(from, folder())
}

fn copy_into(from: &Path, to: TempDir) -> TempDir {
    for file in fs::read_dir(from).unwrap().map(Result::unwrap) {
        fs::copy(file.path(), to.path().join(file.file_name())).unwrap();
    }
    to
}

/// Returns the folder before each write and sync, with the last version whose `write` had returned.
fn crashes() -> Vec<(TempDir, u64)> {
    let folder = folder();
    let (crashes, done) = (Rc::new(RefCell::new(Vec::new())), Rc::new(Cell::new(0)));
    let (path, list, last) = (folder.path().to_owned(), Rc::clone(&crashes), Rc::clone(&done));
    HOOK.set(Some(Box::new(move |_| {
        list.borrow_mut().push((copy(&path), last.get()));
        None
    })));
    let sqlite = open(&folder);
    for version in 1..=3 {
        write(&sqlite, version).unwrap();
        done.set(version);
    }
    drop(sqlite);
    HOOK.take();
    assert!(crashes.borrow().len() > 50);
    crashes.take()
}

#[test]
fn crash_at_any_write_leaves_one_commit() {
    for (folder, done) in crashes() {
        let sqlite = open(&folder);
        assert!([done, done + 1].contains(&version(&sqlite).unwrap()));
        write(&sqlite, 9).unwrap();
        drop(sqlite);
        assert_eq!(version(&open(&folder)), Ok(9));
        assert_eq!(fs::read_dir(&folder).unwrap().count(), 2);
    }
}

#[test]
fn crash_and_then_damage_in_the_wal_undo_no_commit() {
    let mut found = 0;
    for (crashed, done) in crashes() {
        let wal = fs::read(crashed.path().join("store-wal")).unwrap_or_default();
        for at in [17, 100, wal.len() * 3 / 4].into_iter().filter(|at| *at < wal.len()) {
            let (folder, mut wal) = (copy(crashed.path()), wal.clone());
            wal[at] ^= 1;
            fs::write(folder.path().join("store-wal"), wal).unwrap();
            match version(&open(&folder)) {
                Err(StoreError::Damaged(_)) => found += 1,
                other => assert!([done, done + 1].contains(&other.unwrap())),
            }
        }
    }
    assert!(found > 50, "{found}");
}

#[test]
fn commit_that_lacks_only_its_last_seal_is_undone() {
    let has_two = |(folder, _): &(TempDir, _)| {
        let crashed = copy(folder.path());
        version(&open(&crashed)) == Ok(2)
    };
    let (folder, _) = crashes().into_iter().find(has_two).unwrap();
    let mut wal = fs::read(folder.path().join("store-wal")).unwrap();
    wal.last_chunk_mut::<{ crate::vfs::SEAL_BYTES }>().unwrap().fill(0);
    fs::write(folder.path().join("store-wal"), wal).unwrap();
    assert_eq!(version(&open(&folder)), Ok(1));
}

#[test]
fn full_disk_at_any_write_changes_nothing() {
    for others in 0.. {
        let folder = folder();
        let (sqlite, has_failed) =
            (open(&folder), fail(|call| call == Call::Write, others, ffi::SQLITE_FULL));
        for next in 1..=3 {
            if let Err(error) = write(&sqlite, next) {
                assert!(matches!(error, StoreError::Full(_)), "{others}: {error}");
                assert_eq!(version(&sqlite), Ok(next - 1));
                let crashed = copy(folder.path());
                assert_eq!(version(&open(&crashed)), Ok(next - 1));
                write(&sqlite, next).unwrap();
            }
        }
        drop(sqlite);
        HOOK.take();
        assert_eq!(version(&open(&folder)), Ok(3));
        if !has_failed.get() {
            return assert!(others > 40);
        }
    }
}

/// A commit would overwrite the WAL, and the saved checksums would then fit nothing.
#[test]
fn nothing_is_committed_while_the_checksums_lack_space() {
    let folder = folder();
    let sqlite = open(&folder);
    write(&sqlite, 1).unwrap();
    let mut is_copied = false;
    HOOK.set(Some(Box::new(move |call| {
        is_copied |= call == Call::Sync(Kind::Database);
        (is_copied && call == Call::Write).then_some(ffi::SQLITE_FULL)
    })));
    write(&sqlite, 2).unwrap();
    assert!(matches!(sqlite.begin(), Err(StoreError::Full(_))));
    assert_eq!(version(&sqlite), Ok(2));
    HOOK.take();
    for next in [2, 3] {
        let crashed = copy(folder.path());
        assert_eq!(version(&open(&crashed)), Ok(next));
        write(&sqlite, next + 1).unwrap();
    }
}

#[test]
fn nothing_is_written_or_read_after_a_failed_sync() {
    for others in 0.. {
        let folder = folder();
        let sqlite = open(&folder);
        let has_failed = fail(|call| call != Call::Write, others, ffi::SQLITE_IOERR_FSYNC);
        let done = (1..=3).take_while(|next| write(&sqlite, *next).is_ok()).count() as u64;
        if !has_failed.get() {
            HOOK.take();
            return assert!(others > 8);
        }
        HOOK.set(Some(Box::new(|_| panic!("SQLite goes on"))));
        assert!(matches!(write(&sqlite, 9), Err(StoreError::Failed(_))), "{others}");
        assert!(matches!(version(&sqlite), Err(StoreError::Failed(_))), "{others}");
        drop(sqlite);
        HOOK.take();
        assert!([done, done + 1].contains(&version(&open(&folder)).unwrap()));
    }
}

#[test]
fn full_disk_and_crash_while_rows_are_hidden_or_purged_leave_one_commit() {
    // These files may be too large for /dev/shm.
    let on_disk = || tempfile::tempdir().unwrap();
    let folder = on_disk();
    let sqlite = open(&folder);
    let mut transaction = sqlite.begin().unwrap();
    for key in 0..KEYS {
        let value = vec![key; if key < 2 { 9 << 20 } else { 1 }].into();
        let record = Record { version: 1, checksum: 0, value };
        transaction.set(TableId(1), &vec![key].into(), Some(record)).unwrap();
    }
    transaction.commit().unwrap();
    let fail_until_done = |before, change: &dyn Fn() -> Result<(), StoreError>| {
        for attempt in 0.. {
            fail(|call| call == Call::Write, 1 << (2 * attempt), ffi::SQLITE_FULL);
            let result = change();
            HOOK.take();
            let Err(error) = result else { return assert!(attempt > 1) };
            assert!(matches!(error, StoreError::Full(_)), "{error}");
            let crashed = copy_into(folder.path(), on_disk());
            assert_eq!([version(&sqlite), version(&open(&crashed))], [Ok(before), Ok(before)]);
        }
    };
    fail_until_done(1, &|| write(&sqlite, 2));
    fail_until_done(2, &|| sqlite.purge().map(drop));

    let crashed = copy_into(folder.path(), on_disk());
    let sqlite = open(&crashed);
    assert!(sqlite.purge().unwrap());
    while sqlite.purge().unwrap() {}
    assert_eq!(version(&sqlite), Ok(2));
    assert!(sqlite.view().unwrap().disk_bytes().unwrap() < 1 << 20);
}
