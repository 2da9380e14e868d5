//! The size of a growing log.

use concoord_protocol::limits::SMALL_SEGMENT_BYTES;

use super::*;

pub(super) fn open_growing(folder: &Path) -> (Storage, Option<Recovered>) {
    let mut opened = None;
    // A child that another test starts may hold the lock for a moment.
    concoord_test::until("the folder opens", || {
        opened = Storage::open_sized(folder, owner(), LogSize::Growing).ok();
        opened.is_some()
    });
    opened.unwrap()
}

pub(super) fn segment_sizes(folder: &Path) -> Vec<u64> {
    let is_segment = |name: &String| name.starts_with("log-") && !name.contains('.');
    let segments = names(folder).into_iter().filter(is_segment);
    segments.filter_map(|name| Some(fs::metadata(folder.join(name)).ok()?.len())).collect()
}

pub(super) fn is_small(folder: &Path) -> bool {
    let sizes = segment_sizes(folder);
    sizes.len() <= 2 && sizes.iter().all(|size| *size == SMALL_SEGMENT_BYTES)
}

#[test]
fn log_starts_small_grows_with_the_load_and_shrinks_at_the_end() {
    let folder = tempfile::tempdir().unwrap();
    let (mut storage, _) = open_growing(folder.path());
    persist(&mut storage, first());
    persist(&mut storage, plain(2, vec![entry(1)]));
    assert!(is_small(folder.path()));
    for index in 2..=20 {
        persist(&mut storage, plain(index + 1, vec![entry_of(index, 100 << 10)]));
    }
    assert!(segment_sizes(folder.path()).iter().any(|size| *size > SMALL_SEGMENT_BYTES));
    save(&mut storage, snapshot(20));
    storage.truncator()(20);
    drop(storage);
    assert!(is_small(folder.path()), "{:?}", segment_sizes(folder.path()));
    let (mut storage, recovered) = open_growing(folder.path());
    assert_eq!(recovered, Some(Recovered { snapshot: snapshot(20), records: vec![hard_state(1)] }));
    persist(&mut storage, plain(1, vec![entry(21)]));
    drop(storage);
    assert_eq!(open(folder.path()).1.unwrap().records, [hard_state(1), entry(21)]);
}

#[test]
fn stop_deletes_a_small_segment_whose_entries_the_checkpoint_has() {
    let folder = tempfile::tempdir().unwrap();
    let (mut storage, _) = open_growing(folder.path());
    persist(&mut storage, first());
    persist(&mut storage, plain(2, vec![entry(1)]));
    save(&mut storage, snapshot(1));
    storage.truncator()(1);
    drop(storage);
    assert!(!folder.path().join("log-1").exists());
    let expected = Recovered { snapshot: snapshot(1), records: vec![hard_state(1)] };
    assert_eq!(open_growing(folder.path()).1, Some(expected));
}

#[test]
fn entries_after_the_last_checkpoint_keep_their_large_segment() {
    let folder = used();
    let (mut storage, _) = open_growing(folder.path());
    save(&mut storage, snapshot(2));
    drop(storage);
    assert_eq!(segment_sizes(folder.path()), [SEGMENT_BYTES, SMALL_SEGMENT_BYTES]);
    assert!(open_growing(folder.path()).1.unwrap().records.contains(&entry(3)));
}
