//! A disk that changes or loses what SQLite has written.

use std::fs::{self, OpenOptions};
use std::os::unix::fs::FileExt;

use concoord_sqlite::StoreCopy;
use concoord_store::backend::Backend;
use concoord_store::{Store, StoreError};
use fastrand::Rng;

use crate::support::{Folder, Records, fill, head, keys, read, read_table};

const PAGE: usize = 4096;

/// Returns a store with records in its file and in its WAL, some of them longer than a page.
fn filled() -> (Folder, Store, Records) {
    let folder = Folder::new();
    fill(&folder.store(), 0..1000, 20).unwrap();
    fill(&folder.store(), [7, 8], 9000).unwrap();
    let store = folder.store();
    for keys in [[1, 1000], [2, 9], [300, 1001]] {
        fill(&store, keys, 5000).unwrap();
    }
    let records = read(&head(&store)).remove("t").unwrap();
    (folder, store, records)
}

fn flip(folder: &Folder, name: &str, at: u64, bit: u8) {
    let file = OpenOptions::new().read(true).write(true).open(folder.path(name)).unwrap();
    let mut byte = [0];
    file.read_exact_at(&mut byte, at).unwrap();
    file.write_all_at(&[byte[0] ^ 1 << bit], at).unwrap();
}

/// Reads in each way. Returns whether damage was reported; all other results must be right.
fn reports_damage(store: Result<Store, StoreError>, records: &Records) -> bool {
    let read = || {
        let view = store?.head()?.unwrap().view;
        let (reader, table) = (view.reader(), &view.tables()["t"]);
        for (key, record) in records.iter().step_by(7) {
            assert_eq!(reader.get(table, key)?.as_ref(), Some(record));
        }
        assert_eq!(reader.keys(table, &[], &[], 9999)?, keys(records, &[], &[], 9999));
        assert!(read_table(reader, table)? == *records);
        Ok(())
    };
    let result: Result<(), StoreError> = read();
    assert!(matches!(result, Ok(()) | Err(StoreError::Damaged(_))), "{result:?}");
    result.is_err()
}

/// Does the same for a folder, and checks that a copy for reading comes to the same result.
fn folder_reports_damage(folder: &Folder, records: &Records) -> bool {
    let copy = StoreCopy::of(&folder.path("store")).and_then(Store::open);
    let is_reported = reports_damage(copy, records);
    assert_eq!(is_reported, reports_damage(Store::open(folder.backend()), records));
    is_reported
}

/// Returns each byte of the header, and some of each page.
fn places(folder: &Folder, name: &str, random: &mut Rng) -> Vec<(u64, u8)> {
    let (header, bytes) = (if name == "store" { 100 } else { 56 }, folder.bytes(name));
    let pages = (0..bytes).step_by(1024).map(|at| random.u64(at..bytes.min(at + 1024)));
    let places: Vec<_> =
        (0..header).chain(pages).chain([6144, 6152, 6160, 6175, bytes - 1]).collect();
    places.into_iter().map(|at| (at, random.u8(..8))).collect()
}

#[test]
fn flipped_bit_in_a_closed_or_crashed_store_gives_no_wrong_answer() {
    let (folder, store, records) = filled();
    let (crashed, mut random) = (folder.copy(), Rng::with_seed(1));
    drop(store);
    for (original, name) in [(&folder, "store"), (&crashed, "store"), (&crashed, "store-wal")] {
        let mut reported = 0;
        for (at, bit) in places(original, name, &mut random) {
            let folder = original.copy();
            flip(&folder, name, at, bit);
            let [first, second] = [0; 2].map(|_| folder_reports_damage(&folder, &records));
            assert_eq!(first, second, "{name} {at}");
            reported += u32::from(first);
        }
        assert!(reported > 30, "{name}: {reported}");
    }
}

#[test]
#[ignore = "it belongs to `make test-long`"]
fn flipped_bit_in_an_open_store_gives_no_wrong_answer() {
    let (original, _store, records) = filled();
    let mut random = Rng::with_seed(2);
    for name in ["store", "store-wal"] {
        let mut reported = 0;
        for (at, bit) in places(&original, name, &mut random) {
            let folder = original.copy();
            let store = folder.store();
            flip(&folder, name, at, bit);
            reported += u32::from(reports_damage(Ok(store), &records));
            // Closing copies the WAL, which must not give a damaged page a new seal.
            folder_reports_damage(&folder, &records);
        }
        assert!(reported > 30, "{name}: {reported}");
    }
}

#[test]
fn view_that_has_found_damage_shows_no_later_commit_and_nothing_is_written() {
    let folder = Folder::new();
    fill(&folder.store(), [1], 1).unwrap();
    fill(&folder.store(), [2], 20_000).unwrap();
    let store = folder.store();
    let view = head(&store);
    fill(&store, [1], 1).unwrap();
    flip(&folder, "store", folder.bytes("store") - 100, 0);
    for key in [2, 1] {
        let found = view.reader().get(&view.tables()["t"], &[0, 0, 0, key]);
        assert!(matches!(found, Err(StoreError::Damaged(_))), "{found:?}");
    }
    assert!(matches!(fill(&store, [3], 1), Err(StoreError::Damaged(_))));
}

#[test]
fn file_that_is_cut_or_has_a_page_in_another_place_gives_no_wrong_answer() {
    let (folder, store, records) = filled();
    let crashed = folder.copy();
    drop(store);
    let whole = fs::read(folder.path("store")).unwrap();
    for at in (PAGE..whole.len()).step_by(PAGE) {
        let mut moved = whole.clone();
        moved.copy_within(at - PAGE..at, at);
        for bytes in [&moved, &whole[..at], &whole[..at + 100], b"not a database"] {
            fs::write(folder.path("store"), bytes).unwrap();
            let is_reported = folder_reports_damage(&folder, &records);
            assert!(is_reported || bytes.len() > at);
        }
    }
    for name in ["store", "store-wal", "store-sums"] {
        let folder = crashed.copy();
        fs::write(folder.path(name), []).unwrap();
        assert!(folder_reports_damage(&folder, &records), "{name}");
    }
}

#[test]
fn one_intact_copy_of_the_checksums_is_enough() {
    let (original, store, records) = filled();
    let crashed = original.copy();
    drop(store);
    for original in [original, crashed] {
        for (places, is_damage) in [(&[9][..], false), (&[4105], false), (&[9, 4105], true)] {
            let folder = original.copy();
            places.iter().for_each(|at| flip(&folder, "store-sums", *at, 0));
            assert_eq!(folder_reports_damage(&folder, &records), is_damage);
        }
    }
}

#[test]
fn outdated_page_gives_no_wrong_answer() {
    let folder = Folder::new();
    fill(&folder.store(), (0..1200).step_by(2), 50).unwrap();
    let old = fs::read(folder.path("store")).unwrap();
    fill(&folder.store(), (0..1200).step_by(45).chain(1200..1400), 50).unwrap();
    let records = read(&head(&folder.store())).remove("t").unwrap();
    let (new, mut outdated) = (fs::read(folder.path("store")).unwrap(), 0);
    for (number, page) in old.chunks(PAGE).enumerate() {
        let mut mixed = new.clone();
        mixed[number * PAGE..][..PAGE].copy_from_slice(page);
        fs::write(folder.path("store"), &mixed).unwrap();
        assert_eq!(folder_reports_damage(&folder, &records), mixed != new);
        outdated += u32::from(mixed != new);
        if number == 0 {
            assert!(mixed != new, "the first page has the size of the file");
            // The writer has cached this page before the checksums are loaded.
            assert!(matches!(folder.backend().begin(), Err(StoreError::Damaged(_))));
        }
    }
    assert!(outdated > 5, "{outdated}");
}

#[test]
fn copy_has_the_last_commit_of_a_closed_or_crashed_store_and_changes_no_file() {
    let (closed, store, records) = filled();
    let crashed = closed.copy();
    drop(store);
    for folder in [closed, crashed] {
        let files = || {
            let names = folder.names().into_iter();
            Vec::from_iter(names.map(|name| (fs::read(folder.path(&name)).unwrap(), name)))
        };
        let before = files();
        let copy = Store::open(StoreCopy::of(&folder.path("store")).unwrap()).unwrap();
        let first = head(&copy);
        assert!(files() == before);

        fill(&folder.store(), 0..1000, 30).unwrap();
        assert!(read(&first)["t"] == records);
        assert!(read(&head(&copy))["t"] == records, "a second connection");
        assert!(fill(&copy, [1], 1).is_err());
    }
    let absent = StoreCopy::of(&Folder::new().path("store")).and_then(Store::open);
    assert!(absent.unwrap().head().unwrap().is_none());
}

#[test]
fn stray_journal_hides_no_records() {
    let (folder, store, records) = filled();
    drop(store);
    fs::write(folder.path("store-journal"), "not a journal").unwrap();
    let copy = Store::open(StoreCopy::of(&folder.path("store")).unwrap()).unwrap();
    assert!(read(&head(&copy))["t"] == records);
}
