//! Checkpoints, drafts and views, compared with a model.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use bytes::Bytes;
use concoord_store::backend::{Backend, Record, TableId};
use concoord_store::{Checkpoint, NamedChanges, Store, StoreError, Table, Tables, View};
use fastrand::Rng;

use crate::support::{
    Place, Records, State, change, drop_tables, fill, head, key, keys, next_checkpoint, noise,
    read, seeds, verify,
};

with_each_backend! {
    store_behaves_like_its_model,
    scan_follows_writes_before_and_behind_it,
    scan_finds_a_write_that_the_store_has_not_made,
    changed_record_is_neither_read_nor_replaced,
    written_keys_include_the_cleared_ones,
    table_is_deleted_only_after_its_last_handle,
    checkpoint_before_the_head_changes_nothing,
    large_values_come_back_whole,
    dropped_transaction_changes_nothing,
    views_in_other_threads_see_whole_commits,
    digest_depends_on_keys_and_versions_only,
}

const NAMES: [&str; 4] = ["", "a", "b", "c"];

/// A store, and what it must contain.
struct Model {
    store: Store,
    index: u64,
    tables: Tables,
    state: State,
    drafts: Vec<(Table, Records)>,
    views: Vec<(View, State)>,
}

impl Model {
    fn checkpoint(&mut self, random: &mut Rng) -> Checkpoint {
        let (name, other) = (NAMES[random.usize(..4)], NAMES[random.usize(..4)]);
        let replacement = match random.u8(..12) {
            0 => Some(Default::default()),
            1 | 2 => self.drafts.pop(),
            3 => self.tables.remove(other).zip(self.state.remove(other)),
            _ => None,
        };
        if let Some((table, records)) = replacement {
            self.tables.insert(name.into(), table);
            self.state.insert(name.into(), records);
        }
        let mut changes = NamedChanges::default();
        for (name, records) in &mut self.state {
            if random.bool() {
                change(random, changes.of(name), records);
            }
        }
        self.index += 1;
        let (index, tables, state) = (self.index, self.tables.clone(), noise(random, 9));
        Checkpoint { index, term: index / 3, state, tables, changes }
    }

    fn commit(&mut self, random: &mut Rng) {
        let count = random.usize(1..4);
        let all = (0..count).map(|_| self.checkpoint(random)).collect::<Vec<_>>();
        let last = all[count - 1].clone();
        let summaries = self.store.commit(&all.into_iter().reduce(Checkpoint::then).unwrap());
        let head = self.store.head().unwrap().unwrap();
        assert_eq!((head.index, head.term, head.state), (last.index, last.term, last.state));
        assert_eq!(summaries.unwrap(), head.view.summaries());
        compare(random, &head.view, &self.state);
        self.views.push((head.view, self.state.clone()));
    }

    fn write_draft(&mut self, random: &mut Rng) {
        if self.drafts.len() < 2 {
            self.drafts.push(Default::default());
        }
        let chosen = random.usize(..self.drafts.len());
        let (table, records) = &mut self.drafts[chosen];
        let (tables, mut changes) =
            (Tables::from([("a".into(), table.clone())]), NamedChanges::default());
        change(random, changes.of("a"), records);
        self.store.write_drafts(&tables, &changes).unwrap();
        self.views.push((self.store.view(tables).unwrap(), [("a".into(), records.clone())].into()));
    }
}

fn compare(random: &mut Rng, view: &View, state: &State) {
    assert_eq!(read(view), *state);
    for (name, records) in state {
        let (reader, table, summary) =
            (view.reader(), &view.tables()[name], view.summaries().0[name]);
        let bytes: usize = records.iter().map(|(key, it)| key.len() + it.value.len()).sum();
        assert_eq!((summary.records, summary.bytes), (records.len() as u64, bytes as u64));
        let (prefix, start, count) = (key(random), key(random), random.usize(..20));
        assert_eq!(reader.get(table, &start).unwrap().as_ref(), records.get(&start));
        let found = reader.keys(table, &prefix, &start, count).unwrap();
        assert_eq!(found, keys(records, &prefix, &start, count));
        let values: Vec<_> = reader.values(table, &prefix).map(Result::unwrap).collect();
        let expected = keys(records, &prefix, &[], usize::MAX).into_iter();
        assert!(expected.map(|key| (key.clone(), records[&key].value.clone())).eq(values));
    }
}

fn store_behaves_like_its_model(place: Place) {
    seeds(8, |random| {
        let backend = place.backend();
        let store = Store::open(backend.clone()).unwrap();
        assert!(store.head().unwrap().is_none());
        let (tables, state, drafts, views) = Default::default();
        let mut model = Model { store, index: 0, tables, state, drafts, views };
        model.commit(random);
        for _ in 0..250 {
            match random.u8(..40) {
                0..12 => model.commit(random),
                12..16 => model.write_draft(random),
                16 => _ = model.drafts.pop(),
                17..22 => _ = model.store.delete_unused().unwrap(),
                22..39 => _ = model.store.verify_page().unwrap(),
                _ => {
                    let store = Store::open(backend.clone()).unwrap();
                    let (tables, drafts) = (head(&store).tables().clone(), Vec::new());
                    model = Model { store, tables, drafts, ..model };
                }
            }
            if model.views.len() > 6 {
                let (view, state) = model.views.swap_remove(random.usize(..6));
                compare(random, &view, &state);
            }
        }
        let Model { store, state, drafts, views, .. } = model;
        drop((drafts, views));
        while store.delete_unused().unwrap() {}
        assert_eq!(backend.records(), 1 + state.values().map(Records::len).sum::<usize>());
        assert_eq!(read(&head(&store)), state);
    });
}

fn scan_follows_writes_before_and_behind_it(place: Place) {
    let (store, mut random) = (place.store(), Rng::with_seed(1));
    fill(&store, 0..3500, 8).unwrap();
    let mut rounds = 0;
    for step in 0..40_u8 {
        rounds += u8::from(!store.verify_page().unwrap());
        // These include the keys at which the first pages end.
        let keys = (0..20).map(|_| random.u32(..4000)).chain(995..1005);
        fill(&store, keys, step.into()).unwrap();
        let mut checkpoint = next_checkpoint(&store).unwrap();
        checkpoint.changes.of("t").delete(random.u32(..4000).to_be_bytes().to_vec());
        if step % 10 == 9 {
            checkpoint.changes.of("t").clear(vec![0, 0, random.u8(..15)]);
        }
        store.commit(&checkpoint).unwrap();
    }
    assert!((6..=10).contains(&rounds), "{rounds}");
}

/// Changes the record 5 of the first table, without telling the store.
fn tamper(backend: &impl Backend, change: fn(Record) -> Option<Record>) {
    let (mut transaction, key) = (backend.begin().unwrap(), Bytes::from_static(&[0, 0, 0, 5]));
    let old = transaction.set(TableId(1), &key, None).unwrap().unwrap();
    transaction.set(TableId(1), &key, change(old)).unwrap();
    transaction.commit().unwrap();
}

fn scan_finds_a_write_that_the_store_has_not_made(place: Place) {
    let backend = place.backend();
    let store = Store::open(backend.clone()).unwrap();
    fill(&store, 0..10, 8).unwrap();
    verify(&store).unwrap();
    tamper(&backend, |_| None);
    assert!(matches!(verify(&store), Err(StoreError::Damaged(_))));
}

fn changed_record_is_neither_read_nor_replaced(place: Place) {
    let backend = place.backend();
    let store = Store::open(backend.clone()).unwrap();
    fill(&store, 0..10, 8).unwrap();
    tamper(&backend, |old| Some(Record { version: 7, ..old }));
    let view = head(&store);
    let (reader, table) = (view.reader(), &view.tables()["t"]);
    assert!(matches!(reader.get(table, &[0, 0, 0, 5]), Err(StoreError::Damaged(_))));
    assert!(matches!(reader.page(table, &[], &[]), Err(StoreError::Damaged(_))));
    assert!(matches!(fill(&store, [5], 8), Err(StoreError::Damaged(_))));
}

fn written_keys_include_the_cleared_ones(place: Place) {
    let set = |keys: Vec<u32>| -> BTreeSet<Bytes> {
        keys.iter().map(|key| key.to_be_bytes().to_vec().into()).collect()
    };
    let store = place.store();
    fill(&store, 0..4500, 1).unwrap();
    let table = head(&store).tables()["t"].clone();
    let follower = table.follow();
    fill(&store, [1, 2], 1).unwrap();
    let mut checkpoint = next_checkpoint(&store).unwrap();
    checkpoint.changes.of("t").delete(vec![0, 0, 0, 3]);
    store.commit(&checkpoint).unwrap();
    assert_eq!(follower.take(), set(vec![1, 2, 3]));
    assert_eq!(follower.take(), set(vec![]));

    checkpoint.changes.of("t").clear(vec![0, 0]);
    assert_eq!(store.commit(&checkpoint).unwrap().0["t"].records, 0);
    assert!(follower.take() == set((0..4500).filter(|key| *key != 3).collect()));
    let next = table.follow();
    fill(&store, [1], 1).unwrap();
    assert_eq!((follower.take(), next.take()), (set(vec![1]), set(vec![1])));
}

fn table_is_deleted_only_after_its_last_handle(place: Place) {
    let backend = place.backend();
    let store = Store::open(backend.clone()).unwrap();
    fill(&store, 0..2500, 1).unwrap();
    let table = head(&store).tables()["t"].clone();
    assert!(store.verify_page().unwrap());
    drop_tables(&store);
    assert!(!store.delete_unused().unwrap());
    assert!(store.reader().unwrap().get(&table, &[0; 4]).unwrap().is_some());
    drop(table);
    assert!(store.delete_unused().unwrap());
    assert!((2..2500).contains(&backend.records()), "each transaction is short");
    while store.delete_unused().unwrap() {}
    assert_eq!(backend.records(), 1);
}

fn checkpoint_before_the_head_changes_nothing(place: Place) {
    let store = place.store();
    let mut overtaken = next_checkpoint(&store).unwrap();
    overtaken.tables.entry("t".into()).or_default();
    overtaken.changes.of("t").put("key", 1, "old");
    (0..2).for_each(|key| fill(&store, [key], 1).unwrap());
    let before = read(&head(&store));
    store.commit(&overtaken).unwrap();
    assert_eq!((store.head().unwrap().unwrap().index, read(&head(&store))), (2, before));
}

fn large_values_come_back_whole(place: Place) {
    const MIB: usize = 1 << 20;
    let (store, all) = (place.store(), noise(&mut Rng::with_seed(1), 3 * MIB + 9));
    fill(&store, [], 0).unwrap();
    let lengths = [3 * MIB + 1, MIB, MIB + 1, MIB - 1, 2 * MIB, 0, MIB + 2];
    for (number, length) in lengths.into_iter().enumerate() {
        let value = all.slice(number..number + length);
        let mut checkpoint = next_checkpoint(&store).unwrap();
        if number == 5 {
            checkpoint.changes.of("t").clear("");
        }
        checkpoint.changes.of("t").put("key", 1, value.clone());
        store.commit(&checkpoint).unwrap();
        let view = head(&store);
        assert!(view.reader().get(&view.tables()["t"], b"key").unwrap().unwrap().value == value);
        verify(&store).unwrap();
    }
}

fn dropped_transaction_changes_nothing(place: Place) {
    let backend = place.backend();
    let (last, key) = (TableId(u64::MAX >> 1), Bytes::new());
    let record = Record { version: u64::MAX, checksum: u32::MAX, value: Bytes::new() };
    for commits in [false, true] {
        let mut transaction = backend.begin().unwrap();
        for table in [last, TableId(0)] {
            assert_eq!(transaction.set(table, &key, Some(record.clone())), Ok(None));
        }
        let before = backend.view().unwrap();
        if commits {
            transaction.commit().unwrap();
        }
        assert_eq!(before.tables(), Ok(vec![]));
    }
    let view = backend.view().unwrap();
    assert_eq!(view.tables(), Ok(vec![TableId(0), last]));
    assert_eq!(view.get(last, &key), Ok(Some(record)));
}

fn views_in_other_threads_see_whole_commits(place: Place) {
    let (store, is_done) = (place.store(), AtomicBool::new(false));
    fill(&store, 0..20, 4000).unwrap();
    let table = head(&store).tables()["t"].clone();
    let read = || {
        let mut seen = 0;
        while !is_done.load(Ordering::SeqCst) {
            let reader = store.reader().unwrap();
            let version = |last| reader.get(&table, &[0, 0, 0, last]).unwrap().unwrap().version;
            assert!(version(0) >= seen);
            seen = version(19);
            assert_eq!(version(0), seen);
        }
    };
    thread::scope(|scope| {
        scope.spawn(read);
        scope.spawn(read);
        // This is more than the WAL takes.
        let written = (0..200).try_for_each(|_| fill(&store, 0..20, 4000));
        is_done.store(true, Ordering::SeqCst);
        written.unwrap();
    });
}

fn digest_depends_on_keys_and_versions_only(place: Place) {
    let digest = |commits: &[&[u32]], bytes| {
        let store = place.store();
        commits.iter().for_each(|keys| fill(&store, keys.iter().copied(), bytes).unwrap());
        head(&store).summaries().digest()
    };
    let first = digest(&[&[1, 2], &[2]], 1);
    assert_eq!(first, digest(&[&[1], &[2]], 9));
    assert_ne!(first, digest(&[&[2], &[1]], 1));
    assert_ne!(first, digest(&[&[1], &[3]], 1));
}
