//! The files of SQLite: when they exist, how large they get, and what survives in them.

use std::os::unix::fs::PermissionsExt;
use std::process::Command;
use std::{env, fs};

use concoord_store::backend::Backend;
use concoord_store::{NamedChanges, Store, StoreError, Table, Tables};
use rusqlite::{Connection, OpenFlags};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use crate::support::{Folder, drop_tables, fill, head, next_checkpoint, read, seeds, verify};

#[test]
fn first_transaction_creates_private_files() {
    let folder = Folder::new();
    let store = folder.store();
    assert!(store.head().unwrap().is_none());
    assert!(!store.delete_unused().unwrap() && !store.verify_page().unwrap());
    assert_eq!(folder.names(), [""; 0]);
    fill(&store, 0..3, 3).unwrap();
    let view = head(&store);
    assert_eq!(folder.names(), ["store", "store-sums", "store-wal"]);
    for name in folder.names() {
        assert_eq!(fs::metadata(folder.path(&name)).unwrap().permissions().mode() & 0o777, 0o600);
    }
    drop(store);
    assert_eq!(read(&view)["t"].len(), 3);
    drop(view);
    assert_eq!(folder.names(), ["store", "store-sums"]);
}

#[test]
fn reopened_store_has_its_head_and_no_drafts() {
    let folder = Folder::new();
    let store = folder.store();
    fill(&store, 0..100, 100).unwrap();
    let (drafts, mut changes) =
        (Tables::from([("t".into(), Table::default())]), NamedChanges::default());
    changes.of("t").put("draft", 1, "value");
    store.write_drafts(&drafts, &changes).unwrap();
    let (state, summaries) = (read(&head(&store)), head(&store).summaries());
    let crashed = folder.copy();
    drop(store);
    for folder in [folder, crashed] {
        let store = folder.store();
        assert_eq!(
            (read(&head(&store)), head(&store).summaries()),
            (state.clone(), summaries.clone())
        );
        let new = Tables::from([("t".into(), Table::default())]);
        store.write_drafts(&new, &NamedChanges::default()).unwrap();
        assert!(read(&store.view(new).unwrap())["t"].is_empty());
        while store.delete_unused().unwrap() {}
        verify(&store).unwrap();
        drop(store);
        assert_eq!(folder.backend().view().unwrap().tables().unwrap().len(), 2);
    }
}

#[test]
fn space_of_deleted_tables_is_used_again() {
    let folder = Folder::new();
    let sizes = [0; 4].map(|_| {
        let store = folder.store();
        fill(&store, 0..2500, 300).unwrap();
        fill(&store, [9999], 1_500_000).unwrap();
        drop_tables(&store);
        while store.delete_unused().unwrap() {}
        drop(store);
        folder.bytes("store")
    });
    assert!(sizes[3] < sizes[0] * 11 / 10, "{sizes:?}");
}

#[test]
fn wal_shrinks_after_a_huge_transaction_and_after_a_long_view() {
    let folder = Folder::on_disk();
    let store = folder.store();
    // This is more than the cache of the writer, too.
    fill(&store, 0..2000, 10_000).unwrap();
    assert!(folder.bytes("store-wal") < 1 << 20);
    let view = head(&store);
    fill(&store, 0..2000, 10_000).unwrap();
    fill(&store, [0], 1).unwrap();
    assert!(folder.bytes("store-wal") > 16 << 20);
    assert!(read(&view)["t"].values().all(|record| record.version == 1));
    drop(view);
    fill(&store, [0], 1).unwrap();
    assert!(folder.bytes("store-wal") < 1 << 20);
    verify(&store).unwrap();
}

#[test]
fn later_format_and_other_program_are_named() {
    for (pragma, words) in [("user_version", "format 2"), ("application_id", "another program")] {
        let folder = Folder::new();
        fill(&folder.store(), [1], 1).unwrap();
        let (path, flags) = (folder.path("store"), OpenFlags::default());
        let later = Connection::open_with_flags_and_vfs(path, flags, c"concoord").unwrap();
        later.pragma_update(None, pragma, 2).unwrap();
        drop(later);
        let before = fs::read(folder.path("store")).unwrap();
        let error = Store::open(folder.backend()).unwrap_err().to_string();
        assert!(error.contains(words), "{error}");
        assert!(folder.backend().begin().is_err());
        assert!(fs::read(folder.path("store")).unwrap() == before);
    }
}

#[test]
fn other_users_of_sqlite_get_no_seals_and_can_read_a_crashed_store() {
    let folder = Folder::new();
    let store = folder.store();
    fill(&store, 0..500, 500).unwrap();
    let other = Connection::open(folder.path("other")).unwrap();
    other.execute_batch("CREATE TABLE t (x); INSERT INTO t VALUES (randomblob(9000))").unwrap();
    let crashed = folder.copy();
    let tool = Connection::open(crashed.path("store")).unwrap();
    assert_eq!(tool.query_one("SELECT count(*) FROM records", [], |row| row.get(0)), Ok(501));
    assert_eq!(tool.query_one("PRAGMA integrity_check", [], |row| row.get(0)), Ok("ok".to_owned()));
}

/// Runs a test again in a process of its own, which a file that is too large does not end.
fn run_in_child(test: &str, variable: &str, value: impl AsRef<std::ffi::OsStr>) {
    let mut shell = Command::new("sh");
    shell.args(["-c", r#"trap '' XFSZ; exec "$0" --exact "$1""#]);
    let output =
        shell.arg(env::current_exe().unwrap()).arg(test).env(variable, value).output().unwrap();
    let printed = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success() && printed.contains("1 passed"), "{printed}");
}

#[test]
fn second_process_is_refused() {
    if let Some(path) = env::var_os("OPEN_STORE") {
        let error = Store::open(concoord_sqlite::Sqlite::new(path.into())).unwrap_err();
        return assert_eq!(error, StoreError::Failed("it is in use".into()));
    }
    let folder = Folder::new();
    let store = folder.store();
    fill(&store, [1], 1).unwrap();
    // Some of their connections are closed again, which must not release the lock.
    drop([0; 9].map(|_| head(&store)));
    run_in_child("files::second_process_is_refused", "OPEN_STORE", folder.path("store"));
    fill(&store, [2], 1).unwrap();
}

#[test]
fn full_disk_refuses_writes_until_there_is_space() {
    if env::var_os("LIMIT_FILES").is_none() {
        return run_in_child(
            "files::full_disk_refuses_writes_until_there_is_space",
            "LIMIT_FILES",
            "1",
        );
    }
    let original = getrlimit(Resource::Fsize);
    let limit = |bytes| setrlimit(Resource::Fsize, Rlimit { current: Some(bytes), ..original });
    let folder = Folder::new();
    let (store, mut count) = (folder.store(), 0);
    for bytes in [0, 1000, 6000, 30_000, 300_000, 1_000_000] {
        limit(bytes).unwrap();
        let error = loop {
            match fill(&store, count..count + 50, 1000) {
                Ok(()) => count += 50,
                Err(error) => break error,
            }
        };
        assert!(matches!(error, StoreError::Full(_)), "{bytes}: {error}");
        let state = store.head().unwrap().map(|head| read(&head.view));
        assert_eq!(state.map_or(0, |state| state["t"].len()), count as usize);
        verify(&store).unwrap();
    }
    assert!(count > 500);
    drop(store);
    let store = folder.store();
    assert_eq!(read(&head(&store))["t"].len(), count as usize);
    setrlimit(Resource::Fsize, original).unwrap();
    fill(&store, count..count + 50, 1000).unwrap();
    verify(&store).unwrap();
}

#[test]
fn deleted_records_leave_no_bytes_in_the_file() {
    seeds(5, |random| {
        let folder = Folder::new();
        let store = folder.store();
        fill(&store, 0..1, 1).unwrap();
        for round in 0..=30 {
            let mut checkpoint = next_checkpoint(&store).unwrap();
            for _ in 0..300 {
                let (number, length) = (random.u32(..1000), random.usize(..12).pow(3) / 4);
                let text = if number % 20 == 0 { "secret" } else { "public" };
                checkpoint.changes.of("t").put(format!("{text}{number}"), 1, text.repeat(length));
            }
            if round == 30 {
                checkpoint.changes.of("t").clear("secret");
            }
            store.commit(&checkpoint).unwrap();
        }
        drop(store);
        let file = fs::read(folder.path("store")).unwrap();
        assert_eq!(
            ["public", "secret"].map(|it| String::from_utf8_lossy(&file).contains(it)),
            [true, false]
        );
        verify(&folder.store()).unwrap();
    });
}

#[test]
fn large_deletion_writes_little_and_is_purged_across_restarts() {
    seeds(2, |random| {
        let folder = Folder::on_disk();
        let store = folder.store();
        fill(&store, 0..1, 1).unwrap();
        let mut checkpoint = next_checkpoint(&store).unwrap();
        for number in 0..100 {
            let length = if number == 99 { 3 << 20 } else { random.usize(..100_000) };
            let version = random.u64(..) >> random.u32(..64);
            checkpoint.changes.of("t").put(
                format!("secret{number}"),
                version,
                "secret".repeat(length),
            );
        }
        checkpoint.changes.of("t").put("shrinks", 1, "secret".repeat(1 << 20));
        store.commit(&checkpoint).unwrap();

        // A reader keeps the WAL.
        let reader = store.reader().unwrap();
        let mut checkpoint = next_checkpoint(&store).unwrap();
        checkpoint.changes.of("t").clear("secret");
        checkpoint.changes.of("t").put("shrinks", 2, "public");
        store.commit(&checkpoint).unwrap();
        let bytes = |name| fs::metadata(folder.path(name)).unwrap().len();
        assert!(bytes("store-wal") < 10 << 20);
        while store.delete_unused().unwrap() {}
        assert!(bytes("store-wal") < 26 << 20);
        drop((reader, store));

        // These need more pages than are free so far.
        let before = bytes("store");
        fill(&folder.store(), 100..125, 1 << 20).unwrap();
        assert_eq!(bytes("store"), before);

        let mut batches = 0;
        while folder.store().delete_unused().unwrap() {
            batches += 1;
            fill(&folder.store(), batches..batches + 1, 1 << 20).unwrap();
            verify(&folder.store()).unwrap();
        }
        assert!(batches >= 2);
        let file = fs::read(folder.path("store")).unwrap();
        let file = String::from_utf8_lossy(&file);
        assert_eq!(["public", "secret"].map(|it| file.contains(it)), [true, false]);
    });
}
