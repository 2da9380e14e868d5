//! The records as a worker sees them, through a socket.

use std::collections::VecDeque;
use std::io::Write;
use std::os::unix::net::UnixStream;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;

use bytes::Bytes;
use concoord_store::remote::{Remote, Request};
use concoord_store::{Checkpoint, KeyRange, Overlay, Skipped, Store, Tables};
use fastrand::Rng;

use crate::support::{Place, Records, fill, head, key, read, record, seeds};

with_each_backend! {
    overlay_reads_the_same_whenever_the_store_takes_its_changes,
    known_keys_need_no_request_and_stay_within_their_memory,
    second_count_needs_no_request_if_its_keys_fit,
    tiny_cache_does_not_read_ahead_across_deleted_keys,
    large_records_come_in_several_answers,
    read_without_an_answer_fails,
}

type Worker = Overlay<Remote<UnixStream>>;

/// Runs a worker. Before each answer, the thread of the store calls `meanwhile`.
fn serve(
    store: &Store,
    tables: &Tables,
    mut meanwhile: impl FnMut() + Send,
    work: impl FnOnce(Worker),
) {
    let (near, mut far) = UnixStream::pair().unwrap();
    thread::scope(|scope| {
        scope.spawn(move || {
            while let Ok(request) = Request::receive(&mut far)
                && let Some(table) = tables.get(&request.table)
            {
                meanwhile();
                far.write_all(&request.answer(&store.reader().unwrap(), table).unwrap()).unwrap();
            }
        });
        work(Overlay::new(Remote::new(near)));
    });
}

fn overlay_reads_the_same_whenever_the_store_takes_its_changes(place: Place) {
    seeds(12, |random| {
        let store = place.store();
        let tables = Tables::from(["a", "b"].map(|name| (name.into(), Default::default())));
        let empty = Checkpoint { tables: tables.clone(), ..Checkpoint::default() };
        store.commit(&empty).unwrap();
        let waiting = std::sync::Mutex::new(VecDeque::new());
        let take = || waiting.lock().unwrap().pop_front().map(|it| store.commit(&it).unwrap());
        let mut timing = random.fork();
        let meanwhile = || drop((timing.u8(..12) == 0).then(take));
        serve(&store, &tables, meanwhile, |worker| {
            let known_bytes = [0, 3000, 5000, 20_000, usize::MAX][random.usize(..5)];
            let mut worker = worker.remembering(known_bytes);
            let mut state = read(&head(&store));
            for index in 1..2000 {
                let name = ["a", "b"][random.usize(..2)];
                match random.u8(..200) {
                    0..8 => {
                        let changes = worker.changes().clone();
                        let checkpoint = Checkpoint { index, changes, ..empty.clone() };
                        waiting.lock().unwrap().push_back(checkpoint);
                        worker.hand_over(index);
                    }
                    8..16 => worker.stored(store.head().unwrap().unwrap().index),
                    16 => {
                        waiting.lock().unwrap().clear();
                        worker.reset();
                        state = read(&head(&store));
                    }
                    _ => step(random, &mut worker, name, state.get_mut(name).unwrap()),
                }
            }
        });
    });
}

fn step(random: &mut Rng, worker: &mut Worker, name: &str, records: &mut Records) {
    let first = key(random);
    match random.u8(..8) {
        0..3 => {
            let record = record(random);
            worker.set(name, first.clone(), Some(record.clone()));
            records.insert(first, record);
        }
        3 | 4 => {
            records.remove(&first);
            worker.set(name, first, None);
        }
        6 => {
            let replaced = worker.set(name, first.clone(), random.bool().then(|| record(random)));
            if random.bool() {
                worker.keys(name, &KeyRange::with_prefix(b"", &first), 2).unwrap();
            }
            worker.undo(name, first, replaced);
        }
        5 => {
            let keys: Vec<_> = (0..random.usize(..6)).map(|_| key(random)).collect();
            let expected: Vec<_> = keys.iter().map(|key| records.get(key).cloned()).collect();
            let exist: Vec<_> = expected.iter().map(Option::is_some).collect();
            assert_eq!(worker.has(name, &keys).unwrap(), exist);
            assert_eq!(worker.get(name, &keys).unwrap(), expected);
        }
        _ => {
            let range = KeyRange { start: first, stop: key(random), is_reverse: random.bool() };
            let count = [0, 1, 2, 7, 200, usize::MAX][random.usize(..6)];
            let mut expected: Vec<_> = records
                .keys()
                .filter(|key| (&range.start..&range.stop).contains(key))
                .cloned()
                .collect();
            if range.is_reverse {
                expected.reverse();
            }
            expected.truncate(count);
            if random.bool() {
                let skipped = Skipped { count: expected.len(), last: expected.pop() };
                assert_eq!(worker.skip(name, &range, count).unwrap(), skipped);
            } else {
                assert_eq!(worker.keys(name, &range, count).unwrap(), expected);
            }
        }
    }
}

fn known_keys_need_no_request_and_stay_within_their_memory(place: Place) {
    const BYTES_MAX: usize = 50_000;
    let store = place.store();
    fill(&store, 0..5000, 1).unwrap();
    let mut records = read(&head(&store)).remove("t").unwrap();
    let stored: Vec<Bytes> = records.keys().cloned().collect();
    let requests = AtomicUsize::new(0);
    let work = |worker: Worker| {
        let mut worker = worker.remembering(BYTES_MAX);
        let page = KeyRange::with_prefix(b"", &stored[100]);
        assert_eq!(worker.keys("t", &page, 20).unwrap(), stored[100..120]);
        for number in 0..300_u16 {
            let new = Bytes::from([&*stored[110], &number.to_be_bytes()].concat());
            assert_eq!(worker.get("t", std::slice::from_ref(&new)).unwrap(), [None]);
            let record = records[&stored[0]].clone();
            worker.set("t", new.clone(), Some(record.clone()));
            records.insert(new, record);
        }
        assert!(
            worker.keys("t", &page, 320).unwrap().iter().eq(records.keys().skip(100).take(320))
        );
        assert_eq!(requests.load(Ordering::Relaxed), 1);
        for stop in stored.iter().step_by(90) {
            let range = KeyRange { start: Bytes::new(), stop: stop.clone(), is_reverse: true };
            let expected = records.range(..stop.clone()).rev().take(300).map(|(key, _)| key);
            assert!(worker.keys("t", &range, 300).unwrap().iter().eq(expected));
            assert!(worker.known_bytes() <= BYTES_MAX);
        }
    };
    let count = || {
        requests.fetch_add(1, Ordering::Relaxed);
    };
    serve(&store, head(&store).tables(), count, work);
}

fn second_count_needs_no_request_if_its_keys_fit(place: Place) {
    let store = place.store();
    fill(&store, 0..10_000, 1).unwrap();
    for (bytes_max, is_reverse, fits) in
        [(4 << 20, false, true), (4 << 20, true, true), (50_000, false, false)]
    {
        let requests = AtomicUsize::new(0);
        let work = |worker: Worker| {
            let mut worker = worker.remembering(bytes_max);
            let all = KeyRange { is_reverse, ..KeyRange::with_prefix(b"", b"") };
            assert_eq!(worker.skip("t", &all, usize::MAX).unwrap().count, 10_000);
            assert_eq!(requests.swap(0, Ordering::Relaxed), 3);
            assert_eq!(worker.skip("t", &all, 9000).unwrap().count, 9000);
            assert_eq!(requests.load(Ordering::Relaxed) == 0, fits);
            assert!(worker.known_bytes() <= bytes_max);
        };
        let count = || {
            requests.fetch_add(1, Ordering::Relaxed);
        };
        serve(&store, head(&store).tables(), count, work);
    }
}

fn tiny_cache_does_not_read_ahead_across_deleted_keys(place: Place) {
    const LISTINGS: usize = 100;
    let store = place.store();
    fill(&store, 0..5000, 1).unwrap();
    let stored: Vec<Bytes> = read(&head(&store)).remove("t").unwrap().into_keys().collect();
    let requests = AtomicUsize::new(0);
    let work = |worker: Worker| {
        let mut worker = worker.remembering(1000);
        for key in &stored[..4000] {
            worker.set("t", key.clone(), None);
        }
        for key in &stored[..LISTINGS] {
            let unused = KeyRange::with_prefix(&[&**key, b"unused"].concat(), b"");
            assert!(worker.keys("t", &unused, 1).unwrap().is_empty());
        }
        assert_eq!(requests.load(Ordering::Relaxed), LISTINGS);
    };
    let count = || {
        requests.fetch_add(1, Ordering::Relaxed);
    };
    serve(&store, head(&store).tables(), count, work);
}

fn large_records_come_in_several_answers(place: Place) {
    let store = place.store();
    fill(&store, 0..8, 900_000).unwrap();
    let mut records = read(&head(&store)).remove("t").unwrap();
    let keys: Vec<Bytes> = records.keys().cloned().collect();
    let work = |mut worker: Worker| {
        for deleted in [1, 7] {
            worker.set("t", keys[deleted].clone(), None);
            records.remove(&keys[deleted]);
        }
        let mut found = worker.get("t", &keys).unwrap();
        assert!((1..7).contains(&found.len()));
        found.extend(worker.get("t", &keys[found.len()..]).unwrap());
        assert!(found.into_iter().eq(keys.iter().map(|key| records.get(key).cloned())));
    };
    serve(&store, head(&store).tables(), || (), work);
}

fn read_without_an_answer_fails(place: Place) {
    let work = |mut worker: Worker| assert!(worker.get("t", &[Bytes::new()]).is_err());
    serve(&place.store(), &Tables::new(), || (), work);
}
