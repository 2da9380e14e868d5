//! Data folders with a store, and backups with tables.

use std::pin::pin;

use concoord::transport::block_on;
use concoord_core::format::snapshot_file;
use concoord_protocol::message::SnapshotMetadata;
use concoord_protocol::version::Version;
use concoord_store::{Checkpoint, Export, Table, View};

use super::*;

/// Returns a checkpoint whose only record has that value.
fn checkpoint(index: u64, value: &'static str) -> Checkpoint {
    let (state, tables) = (vec![Version::V2.0].into(), [("table".into(), Table::default())].into());
    let mut checkpoint = Checkpoint { index, term: 1, state, tables, ..Checkpoint::default() };
    checkpoint.changes.of("table").put("key", 0, value);
    checkpoint
}

fn stream(view: View) -> Bytes {
    let (mut export, mut stream) = (Export::new(view), Vec::new());
    while (stream.len() as u64) < export.size() {
        stream.extend(export.read(stream.len() as u64).unwrap());
    }
    stream.into()
}

/// Returns the stream of a store that has only that checkpoint.
fn stream_of(checkpoint: &Checkpoint) -> Bytes {
    let store = Store::in_memory();
    store.commit(checkpoint).unwrap();
    stream(store.head().unwrap().unwrap().view)
}

/// Returns an open folder with three entries, and a checkpoint after the second one.
fn with_store() -> (TempDir, Storage) {
    let folder = used();
    let (storage, _) = open(folder.path());
    storage.store().commit(&checkpoint(2, "value")).unwrap();
    (folder, storage)
}

/// Checks that a folder has the state of [`with_store`].
fn check(folder: &Path) {
    let (_storage, recovered) = open(folder);
    let Recovered { snapshot, records } = recovered.unwrap();
    let Content::Tables(view) = snapshot.content else { panic!("it starts from a file") };
    assert_eq!((snapshot.index, records.last()), (2, Some(&entry(3))));
    assert_eq!(stream(view), stream_of(&checkpoint(2, "value")));
}

fn store_files(folder: &Path) -> Vec<String> {
    names(folder).into_iter().filter(|name| name.starts_with("store-")).collect()
}

/// The process has ended before it deleted the file.
#[test]
fn checkpoint_replaces_the_snapshot_file_at_the_next_start() {
    let (folder, _) = with_store();
    check(folder.path());
    assert!(!folder.path().join("snapshot-0").exists());
}

/// Closing the store writes to its files, so a second replica in this process would see damage.
#[test]
fn folder_stays_locked_until_the_last_view_of_its_store_ends() {
    let (folder, storage) = with_store();
    let head = storage.store().head().unwrap();
    let mut closed = pin!(storage.unlocked().wait());
    drop(storage);
    assert_eq!(block_on(Duration::from_millis(10), closed.as_mut()), None);
    assert!(refusal(folder.path()).contains("is in use"));

    drop(head);
    assert_eq!(block_on(TIMEOUT, closed), Some(()));
    assert!(is_unlocked(folder.path()));
    check(folder.path());
}

#[test]
fn missing_store_is_detected() {
    let (folder, _) = with_store();
    check(folder.path());
    for name in store_files(folder.path()) {
        fs::remove_file(folder.path().join(name)).unwrap();
    }
    let flaw = "DIR: the state (store-* or snapshot-*) is missing";
    assert_eq!(refusal(folder.path()), format!("{flaw}. {ADVICE}"));
}

#[test]
fn discarded_store_is_set_aside_whole_although_it_is_still_open() {
    let (folder, mut storage) = with_store();
    let old = storage.store().clone();
    storage.discard(&[]).unwrap();
    assert!(storage.store().head().unwrap().is_none());
    old.commit(&checkpoint(3, "late")).expect_err("it belongs to the old replica");
    drop(old);
    assert_eq!(store_files(folder.path()), [""; 0]);
    let discarded = folder.path().join("discarded");
    fs::rename(discarded.join("was"), discarded.join("identity")).unwrap();
    check(&discarded);
}

#[test]
fn backup_that_changes_between_its_check_and_its_import_is_refused() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("backup");
    let write = |value| {
        let checkpoint = checkpoint(2, value);
        let content = Content::Dump(stream_of(&checkpoint));
        let snapshot = Snapshot { index: 2, term: 1, state: checkpoint.state, content };
        let (class, cluster) = (owner().class, None);
        let metadata = SnapshotMetadata { class, cluster, recovery_epoch: 0, written_ms: 0 };
        snapshot_file::write(&metadata, &snapshot, &mut fs::File::create(&path).unwrap()).unwrap();
    };
    let read = || {
        let file = fs::File::open(&path).unwrap();
        BackupFile::read(file, &folder.path().join("keys")).unwrap().tables.unwrap()
    };
    write("right");
    let imported = read().import(Store::in_memory()).unwrap();
    assert_eq!(stream(imported), stream_of(&checkpoint(2, "right")));

    let checked = read();
    // A valid backup of the same size, so that no checksum differs from its data.
    write("wrong");
    let refused = checked.import(Store::in_memory()).unwrap_err().to_string();
    assert!(refused.contains("the file has changed while it was read"), "{refused}");
}
