//! The records as a worker sees them, through a socket.

use std::collections::VecDeque;
use std::io::Write;
use std::os::unix::net::UnixStream;
use std::thread;

use bytes::Bytes;
use concoord_store::remote::{Remote, Request};
use concoord_store::{Checkpoint, KeyRange, Overlay, Store, Tables};
use fastrand::Rng;

use crate::support::{Place, Records, fill, head, key, read, record, seeds};

with_each_backend! {
    overlay_reads_the_same_whenever_the_store_takes_its_changes,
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
    seeds(4, |random| {
        let store = place.store();
        let tables = Tables::from(["a", "b"].map(|name| (name.into(), Default::default())));
        let empty = Checkpoint { tables: tables.clone(), ..Checkpoint::default() };
        store.commit(&empty).unwrap();
        let waiting = std::sync::Mutex::new(VecDeque::new());
        let take = || waiting.lock().unwrap().pop_front().map(|it| store.commit(&it).unwrap());
        let mut timing = random.fork();
        let meanwhile = || drop((timing.u8(..12) == 0).then(take));
        serve(&store, &tables, meanwhile, |mut worker| {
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
            worker.undo(name, first, replaced);
        }
        5 => {
            let keys: Vec<_> = (0..random.usize(..6)).map(|_| key(random)).collect();
            let expected: Vec<_> = keys.iter().map(|key| records.get(key).cloned()).collect();
            assert_eq!(worker.get(name, &keys).unwrap(), expected);
        }
        _ => {
            let range = KeyRange { start: first, stop: key(random), is_reverse: random.bool() };
            let count = [0, 1, 2, 7, usize::MAX][random.usize(..5)];
            let mut expected: Vec<_> = records
                .keys()
                .filter(|key| (&range.start..&range.stop).contains(key))
                .cloned()
                .collect();
            if range.is_reverse {
                expected.reverse();
            }
            expected.truncate(count);
            assert_eq!(worker.keys(name, &range, count).unwrap(), expected);
        }
    }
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
