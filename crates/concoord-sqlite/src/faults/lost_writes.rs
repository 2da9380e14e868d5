//! A disk that loses writes must give no wrong answer. A power cut must give no false alarm.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::fs;
use std::ops::ControlFlow;
use std::path::Path;
use std::rc::Rc;

use bytes::Bytes;
use concoord_store::StoreError;
use concoord_store::backend::{Backend, Record, TableId};
use fastrand::Rng;
use rusqlite::ffi;
use tempfile::TempDir;

use super::{Call, HOOK, copy, folder, open};
use crate::file::Kind;
use crate::{Sqlite, lock};

const KEYS: u8 = 12;
const STEPS: usize = 7;

type State = BTreeMap<Bytes, Record>;

/// Random transactions, and the states that they have committed.
#[derive(Clone)]
struct History {
    random: Rng,
    /// The first one is empty.
    states: Vec<State>,
    /// The index of the last state whose commit has returned.
    done: Rc<Cell<usize>>,
}

impl History {
    fn new(seed: u64) -> Self {
        Self { random: Rng::with_seed(seed), states: vec![State::new()], done: Rc::default() }
    }

    /// Changes some records, so that most pages have different ages.
    fn commit(&mut self, sqlite: &Sqlite) -> Result<(), StoreError> {
        let (mut state, version) = (self.states.last().unwrap().clone(), self.states.len() as u64);
        let mut transaction = sqlite.begin()?;
        for _ in 0..6 {
            let key = Bytes::from(vec![self.random.u8(..KEYS)]);
            let value = vec![self.random.u8(..); [10, 1500, 6000][self.random.usize(..3)]].into();
            let new = Some(Record { version, checksum: 0, value });
            let new = new.filter(|_| self.random.u8(..6) > 0);
            let old = transaction.set(TableId(1), &key, new.clone())?;
            assert!(old == state.remove(&key), "a write has found an outdated record");
            state.extend(new.map(|new| (key, new)));
        }
        self.states.push(state);
        transaction.commit()?;
        self.done.set(self.states.len() - 1);
        Ok(())
    }

    /// Leaves frames in the WAL, which the next commit overwrites.
    fn roll_back(sqlite: &Sqlite) -> Result<(), StoreError> {
        let mut transaction = sqlite.begin()?;
        for key in (0..KEYS).rev() {
            let record = Record { version: 0, checksum: 0, value: vec![key; 1500].into() };
            transaction.set(TableId(1), &Bytes::from(vec![key]), Some(record))?;
        }
        Ok(())
    }

    /// Commits, and copies the WAL: twice completely, and once only as far as a view allows.
    fn run(&mut self, sqlite: &Sqlite) -> Result<(), StoreError> {
        let mut view = None;
        for step in 1..=STEPS {
            self.commit(sqlite)?;
            let database = sqlite.database.get().unwrap();
            match step {
                // The writer then spills frames into the WAL, overwrites them and reads them again.
                1 => lock(&database.writer).execute_batch("PRAGMA cache_size = 2").unwrap(),
                2 | 4 => _ = database.empty_wal(&lock(&database.writer)),
                3 => Self::roll_back(sqlite)?,
                5 => view = Some(sqlite.view()?),
                6 => assert!(!database.empty_wal(&lock(&database.writer))),
                _ => drop(view.take()),
            }
        }
        Ok(())
    }

    /// Reads everything in each way. Returns whether damage was reported. All other results must
    /// match one of `states`.
    fn reports_damage(sqlite: &Sqlite, states: &[State]) -> bool {
        let (mut possible, mut is_reported) = (Vec::from_iter(states), false);
        let mut note = |result: Result<(), StoreError>| {
            assert!(matches!(result, Ok(()) | Err(StoreError::Damaged(_))), "{result:?}");
            is_reported |= result.is_err();
        };
        // A view ends at its first error, so each read has its own.
        for key in 0..KEYS {
            let found = sqlite.view().and_then(|view| view.get(TableId(1), &[key]));
            note(found.map(|it| possible.retain(|state| state.get(&[key][..]) == it.as_ref())));
        }
        let mut all = State::new();
        let mut visit = |key: &[u8], record| {
            all.insert(Bytes::copy_from_slice(key), record);
            ControlFlow::Continue(())
        };
        let scan = sqlite.view().and_then(|view| view.scan(TableId(1), &[], &mut visit));
        note(scan.map(|()| possible.retain(|state| **state == all)));
        assert!(!possible.is_empty(), "a wrong answer");
        is_reported
    }
}

/// Runs a history on a disk that loses the writes with some numbers. Returns the number of writes,
/// and whether damage was reported while it ran, after a kill, and after closing.
fn lose(seed: u64, is_lost: impl Fn(u32) -> bool + 'static, may_undo: bool) -> (u32, [bool; 3]) {
    let (folder, mut history) = (folder(), History::new(seed));
    let (sqlite, writes) = (open(&folder), Rc::new(Cell::new(0)));
    // Without its first writes, there is no database that could tell anything.
    drop(sqlite.begin().unwrap());
    let count = Rc::clone(&writes);
    HOOK.set(Some(Box::new(move |call| {
        (call == Call::Write && is_lost(count.replace(count.get() + 1))).then_some(ffi::SQLITE_OK)
    })));
    let result = history.run(&sqlite);
    assert!(matches!(result, Ok(()) | Err(StoreError::Damaged(_))), "{result:?}");
    let states = &history.states[history.done.get()..];
    let running = History::reports_damage(&sqlite, states);
    let killed = copy(folder.path());
    drop(sqlite);
    HOOK.take();
    let states = if may_undo { &history.states } else { states };
    let [killed, closed] = [killed, folder].map(|it| History::reports_damage(&open(&it), states));
    (writes.get(), [running, killed, closed])
}

#[test]
#[ignore = "it belongs to `make test-long`"]
fn each_lost_write_is_damage_or_harmless() {
    let mut reported = [0; 3];
    for seed in 0..2 {
        let (writes, reports) = lose(seed, |_| false, false);
        assert_eq!(reports, [false; 3]);
        for lost in 0..writes {
            let (_, reports) = lose(seed, move |write| write == lost, false);
            reported = [0, 1, 2].map(|at| reported[at] + u32::from(reports[at]));
        }
    }
    assert!(reported.iter().all(|count| *count > 50), "{reported:?}");
}

/// A disk that loses all writes of the last commits shows an earlier state, as after a crash.
#[test]
fn many_lost_writes_never_mix_two_states() {
    lose_many_writes(0..75);
}

#[test]
#[ignore = "it belongs to `make test-long`"]
fn many_lost_writes_never_mix_two_states_with_more_seeds() {
    lose_many_writes(75..300);
}

fn lose_many_writes(seeds: std::ops::Range<u64>) {
    for seed in seeds {
        let mut random = Rng::with_seed(seed);
        let (start, percent) = (random.u32(..200), [20, 80, 100][random.usize(..3)]);
        let writes = start..start + random.u32(2..40);
        let lost: Vec<_> = writes.filter(|_| random.u8(..100) < percent).collect();
        lose(seed, move |write| lost.contains(&write), true);
    }
}

#[test]
fn rolled_back_files_are_damage() {
    let (folder, mut history) = (folder(), History::new(1));
    let sqlite = open(&folder);
    let [old, new] = [0; 2].map(|_| {
        history.commit(&sqlite).unwrap();
        let database = sqlite.database.get().unwrap();
        assert!(database.empty_wal(&lock(&database.writer)));
        let without_wal = copy(folder.path());
        history.commit(&sqlite).unwrap();
        [without_wal, copy(folder.path())]
    });
    let roll_back = |folder: &TempDir, old: &TempDir, names: &[&str]| {
        for name in names {
            fs::write(folder.path().join(name), fs::read(old.path().join(name)).unwrap()).unwrap();
        }
    };
    let [database, wal, sums] = ["store", "store-wal", "store-sums"];
    for (at, names) in [
        (0, &[database][..]),
        (0, &[sums]),
        (1, &[database]),
        (1, &[wal]),
        (1, &[sums]),
        (1, &[database, wal]),
        (1, &[database, sums]),
        (1, &[wal, sums]),
    ] {
        let folder = copy(new[at].path());
        roll_back(&folder, &old[at], names);
        assert!(matches!(open(&folder).view(), Err(StoreError::Damaged(_))), "{at} {names:?}");
    }
    for name in [database, wal] {
        let folder = copy(new[1].path());
        let sqlite = open(&folder);
        drop(sqlite.begin().unwrap());
        roll_back(&folder, &old[1], &[name]);
        assert!(History::reports_damage(&sqlite, &history.states[4..]), "{name}");
    }
}

/// Each content that a file has had since its last sync, for each kind of file.
#[derive(Clone, Default)]
struct Disk([Vec<Rc<[u8]>>; 4]);

impl Disk {
    /// Notes what the calls so far have written.
    fn look(&mut self, folder: &Path) {
        for (kind, contents) in Kind::ALL.into_iter().zip(&mut self.0) {
            match fs::read(kind.path(&folder.join("store"))) {
                Ok(bytes) if contents.last().is_some_and(|last| **last == bytes) => {}
                Ok(bytes) => contents.push(bytes.into()),
                Err(_) => *contents = vec![Rc::default()],
            }
        }
    }

    fn sync(&mut self, kind: Kind) {
        let contents = &mut self.0[kind as usize];
        contents.drain(..contents.len() - 1);
    }

    fn folder(&self, mut content: impl FnMut(&[Rc<[u8]>]) -> Vec<u8>) -> TempDir {
        let folder = folder();
        for (kind, contents) in Kind::ALL.into_iter().zip(&self.0) {
            fs::write(kind.path(&folder.path().join("store")), content(contents)).unwrap();
        }
        folder
    }

    fn after_kill(&self) -> TempDir {
        self.folder(|contents| contents.last().unwrap().to_vec())
    }

    /// Each file has one of its lengths, and each sector one of its contents since a truncation.
    fn after_power_cut(&self, random: &mut Rng) -> TempDir {
        self.folder(|contents| {
            let contents = &contents[..=random.usize(..contents.len())];
            let run = contents.chunk_by(|old, new| old.len() <= new.len()).next_back().unwrap();
            let mut bytes = vec![0; run.last().unwrap().len()];
            let is_torn = random.bool();
            for (number, sector) in bytes.chunks_mut(512).enumerate() {
                let from = &run[if is_torn { random.usize(..run.len()) } else { run.len() - 1 }];
                let from = from.chunks(512).nth(number).unwrap_or_default();
                sector[..from.len()].copy_from_slice(from);
            }
            bytes
        })
    }

    /// Returns the disk before each write and sync of `work`, with the value of `done` then.
    fn record(
        mut self,
        folder: &Path,
        done: Rc<Cell<usize>>,
        work: impl FnOnce(Sqlite),
    ) -> Vec<(Self, usize)> {
        let moments = Rc::new(RefCell::new(Vec::new()));
        let (path, list) = (folder.to_owned(), Rc::clone(&moments));
        HOOK.set(Some(Box::new(move |call| {
            self.look(&path);
            list.borrow_mut().push((self.clone(), done.get()));
            if let Call::Sync(kind) = call {
                self.sync(kind);
            }
            None
        })));
        work(open(folder));
        HOOK.take();
        moments.take()
    }
}

/// Returns the disk before each write and sync, with the states that it may have then.
fn moments(seed: u64) -> Vec<(Disk, Vec<State>)> {
    let (folder, mut history) = (folder(), History::new(seed));
    let done = Rc::clone(&history.done);
    let moments = Disk::default().record(folder.path(), done, |it| history.run(&it).unwrap());
    assert!(moments.len() > 200);
    let states = |done| history.states.iter().skip(done).take(2).cloned().collect();
    moments.into_iter().map(|(disk, done)| (disk, states(done))).collect()
}

#[test]
fn power_cut_at_any_write_is_no_damage() {
    cut_power_at_each_write(0..1);
}

#[test]
#[ignore = "it belongs to `make test-long`"]
fn power_cut_at_any_write_is_no_damage_with_more_seeds() {
    cut_power_at_each_write(1..3);
}

fn cut_power_at_each_write(seeds: std::ops::Range<u64>) {
    for seed in seeds {
        let mut random = Rng::with_seed(seed);
        for (at, (disk, states)) in moments(seed).into_iter().enumerate() {
            let folder = disk.after_power_cut(&mut random);
            // The second round reads what closing has copied and saved.
            for _ in 0..2 {
                assert!(!History::reports_damage(&open(&folder), &states), "{seed} {at}");
            }
        }
    }
}

/// The replica deletes its log up to the commit that it finds at its start.
#[test]
fn commit_that_is_found_after_a_kill_survives_a_power_cut() {
    let mut random = Rng::with_seed(4);
    let is_unsynced = |(disk, _): &(Disk, _)| disk.0[Kind::Wal as usize].len() > 1;
    for (disk, states) in moments(4).into_iter().filter(is_unsynced) {
        let (killed, is_open) = (disk.after_kill(), Rc::new(Cell::new(0)));
        let mut found = State::new();
        let moments = disk.record(killed.path(), Rc::clone(&is_open), |sqlite| {
            let view = sqlite.view().unwrap();
            let record =
                |key| Some((Bytes::from(vec![key]), view.get(TableId(1), &[key]).unwrap()?));
            found = (0..KEYS).filter_map(record).collect();
            is_open.set(1);
            // Records the disk as it is now.
            super::before(Call::Write);
        });
        assert!(states.contains(&found));
        let (disk, _) = moments.into_iter().find(|(_, is_open)| *is_open == 1).unwrap();
        let folder = disk.after_power_cut(&mut random);
        assert!(!History::reports_damage(&open(&folder), &[found]));
    }
}

/// The second process builds on writes that the first has not synced, and repairs its checksums.
#[test]
fn power_cut_after_a_kill_is_no_damage() {
    let mut random = Rng::with_seed(3);
    // These are the moments within a save.
    let is_saving = |disk: &Disk| {
        let sums = &disk.0[Kind::Checksums as usize];
        let (first, second) = sums.last().unwrap().split_at_checked(4096).unwrap_or_default();
        sums.len() > 1 || first != second
    };
    let moments = Vec::from_iter(moments(3).into_iter().filter(|(disk, _)| is_saving(disk)));
    assert!(moments.len() > 10);
    for (at, (disk, mut states)) in moments.into_iter().enumerate() {
        let (killed, key) = (disk.after_kill(), Bytes::from(vec![0]));
        let record = Record { version: 99, checksum: 0, value: vec![1; 5000].into() };
        for mut state in states.clone() {
            state.insert(key.clone(), record.clone());
            states.push(state);
        }
        let work = |sqlite: Sqlite| {
            let mut transaction = sqlite.begin().unwrap();
            transaction.set(TableId(1), &key, Some(record)).unwrap();
            transaction.commit().unwrap();
        };
        for (disk, _) in disk.record(killed.path(), Rc::default(), work) {
            for _ in 0..3 {
                let folder = disk.after_power_cut(&mut random);
                assert!(!History::reports_damage(&open(&folder), &states), "{at}");
            }
        }
    }
}
