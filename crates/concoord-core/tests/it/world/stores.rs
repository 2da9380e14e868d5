//! The store of each node, and its thread. The store is the real one. Its records survive the crash
//! of a durable replica, and a transaction takes effect whole or not at all.

use std::collections::VecDeque;
use std::ops::ControlFlow;

use bytes::Bytes;
use concoord_core::replica::{DiskSpace, Event, StoreAction};
use concoord_store::backend::{Backend, BackendView, Record, TableId};
use concoord_store::{Checkpoint, Store, StoreError};

use super::hosted_objects::{NOISE, TABLE};
use super::store_file::File;
use super::{SimEvent, Time, World};

/// The pause before a commit is tried again on a full disk.
const RETRY: Time = 100_000;

/// What happens to a record behind the back of the store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Damage {
    FlippedBit,
    /// The last write of the record is lost. The backend finds that at each access, as SQLite's does.
    LostWrite,
    /// A bug has left a record of the state machine as before the last checkpoint. Only the
    /// summaries and the digests can tell.
    OutdatedRecord,
    /// The same for the record of the noisy object.
    OutdatedObject,
}

pub(super) struct StoreThread {
    file: File,
    pub(super) store: Store,
    /// The records before the last checkpoint.
    earlier: Option<Box<dyn BackendView>>,
    /// The first one is in progress.
    requests: VecDeque<StoreAction>,
    /// The result of the first request, which the replica does not have yet.
    answer: Option<Event>,
    /// The thread ends at its first error.
    has_failed: bool,
}

impl Default for StoreThread {
    fn default() -> Self {
        Self::open(File::default())
    }
}

impl StoreThread {
    fn open(file: File) -> Self {
        let store = Store::open(file.clone()).unwrap();
        let requests = VecDeque::new();
        Self { file, store, earlier: None, requests, answer: None, has_failed: false }
    }

    /// Opens the store in a new process.
    pub(super) fn reopen(&mut self) {
        self.store.close();
        *self = Self::open(self.file.clone());
    }

    /// Whether a checkpoint is being written, or is written and not yet reported.
    pub(super) fn is_committing(&self) -> bool {
        matches!(self.requests.front(), Some(StoreAction::Commit(_)))
    }

    fn commit(&mut self, checkpoint: &Checkpoint) -> Result<Event, StoreError> {
        self.earlier = Some(self.file.view()?);
        Ok(Event::Stored((checkpoint.index, checkpoint.term), self.store.commit(checkpoint)?))
    }

    /// Deletes unused tables, and checks the records.
    fn maintain(&self) -> Result<(), StoreError> {
        while self.store.delete_unused()? {}
        self.store.verify_page().map(drop)
    }

    /// Returns the ways to damage a record, each with what takes its place.
    fn flaws(&self, damage: Damage) -> Vec<(TableId, Bytes, Option<Record>)> {
        while self.store.delete_unused().unwrap() {}
        let (now, mut flaws) = (self.file.view().unwrap(), Vec::new());
        let head = self.store.head().unwrap();
        let is_of_machine = |key: &[u8], record: &Record| {
            let view = &head.as_ref().unwrap().view;
            let found = view.reader().get(&view.tables()["machine"], key).unwrap();
            found.is_some_and(|found| found.value == record.value)
        };
        // The first table has only the head.
        for table in now.tables().unwrap().into_iter().skip(1) {
            let mut visit = |key: &[u8], record: Record| {
                let flawed = match (damage, &self.earlier) {
                    (Damage::FlippedBit, _) => {
                        Some(Record { version: record.version ^ 1, ..record.clone() })
                    }
                    (_, Some(earlier)) => earlier.get(table, key).unwrap(),
                    (_, None) => {
                        return ControlFlow::Break(());
                    }
                };
                let is_suitable = match damage {
                    Damage::FlippedBit | Damage::LostWrite => true,
                    Damage::OutdatedRecord => is_of_machine(key, &record),
                    Damage::OutdatedObject => key == NOISE,
                };
                if is_suitable && flawed != Some(record) {
                    flaws.push((table, Bytes::copy_from_slice(key), flawed));
                }
                ControlFlow::Continue(())
            };
            now.scan(table, &[], &mut visit).unwrap();
        }
        flaws
    }
}

impl World {
    pub(crate) fn store(&self, node: usize) -> Store {
        self.nodes[node].disk.thread.store.clone()
    }

    pub(super) fn ask_store(&mut self, node: usize, action: StoreAction) {
        let disk = &mut self.nodes[node].disk;
        assert!(!disk.is_installing(), "the store of node {node} lacks its snapshot: {action:?}");
        let thread = &mut disk.thread;
        if let StoreAction::Commit(Checkpoint { index, .. }) = action {
            let is_commit = |request: &StoreAction| matches!(request, StoreAction::Commit(_));
            assert!(!thread.requests.iter().any(is_commit), "two commits at once, at {index}");
        }
        thread.requests.push_back(action);
        if thread.requests.len() == 1 && !thread.has_failed {
            self.await_store(node);
        }
    }

    fn await_store(&mut self, node: usize) {
        let usual = if self.random.chance(5) { 100_000 } else { 2_000 };
        let time = 50 + self.random.below(usual + self.nodes[node].disk.slow);
        let time = time + self.store_delays.get(&node).copied().unwrap_or(0);
        self.schedule(self.now + time, SimEvent::Store(node, self.nodes[node].incarnation));
    }

    /// Performs the first request, or reports its result. The process may end in between.
    pub(super) fn run_store(&mut self, node: usize) {
        let (incarnation, disk) = (self.nodes[node].incarnation, &mut self.nodes[node].disk);
        if disk.thread.has_failed {
            return;
        }
        if let Some(answer) = disk.thread.answer.take() {
            return self.answer_from_store(node, answer);
        }
        let (is_full, is_broken) = (disk.is_used() && disk.full, disk.is_used() && disk.broken);
        let request = disk.thread.requests.pop_front().unwrap();
        if let StoreAction::Run(job) = request {
            let finished = Event::JobFinished(job.run(&disk.thread.store));
            if !disk.thread.requests.is_empty() {
                self.await_store(node);
            }
            return self.step_replica(node, finished);
        }
        let answer = match &request {
            StoreAction::Run(_) => unreachable!("it has run"),
            StoreAction::Commit(_) if is_full => {
                // A view is opened meanwhile.
                disk.thread.requests.push_back(request);
                self.record("store full");
                return self.schedule(self.now + RETRY, SimEvent::Store(node, incarnation));
            }
            // After a failed sync, the disk may have the checkpoint or not.
            StoreAction::Commit(_) if is_broken && self.random.chance(50) => {
                Err(StoreError::Failed("write".into()))
            }
            StoreAction::Commit(checkpoint) => {
                let answer = disk.thread.commit(checkpoint);
                answer.inspect(|_| disk.has_state_at(checkpoint.index)).and_then(|answer| {
                    if is_broken { Err(StoreError::Failed("sync".into())) } else { Ok(answer) }
                })
            }
            StoreAction::OpenView => disk.thread.store.head().map(|head| {
                Event::View(head.expect("a view is opened only after a checkpoint").into())
            }),
        };
        disk.thread.requests.push_front(request);
        match answer {
            Ok(answer) => disk.thread.answer = Some(answer),
            Err(error) => return self.end_store_thread(node, error),
        }
        self.await_store(node);
    }

    fn answer_from_store(&mut self, node: usize, answer: Event) {
        if let Event::Stored(at, summaries) = &answer {
            self.trace(node, || format!("stored the checkpoint at {at:?}: {summaries:?}"));
            self.record("checkpoint stored");
            self.check_store(node, *at, summaries);
            self.nodes[node].disk.drop_before(at.0);
        }
        let requests = &mut self.nodes[node].disk.thread.requests;
        requests.pop_front();
        if !requests.is_empty() {
            self.await_store(node);
        }
        self.step_replica(node, answer);
    }

    /// Does the work between two checkpoints, now and then.
    pub(super) fn maintain_store(&mut self, node: usize) {
        let disk = &self.nodes[node].disk;
        if self.random.chance(2)
            && !disk.thread.has_failed
            && !disk.full
            && let Err(error) = disk.thread.maintain()
        {
            self.end_store_thread(node, error);
        }
    }

    fn end_store_thread(&mut self, node: usize, error: StoreError) {
        self.nodes[node].disk.thread.has_failed = true;
        self.report_store_error(node, error);
    }

    pub(crate) fn report_store_error(&mut self, node: usize, error: StoreError) {
        let is_damage = matches!(error, StoreError::Damaged(_));
        assert!(!is_damage || self.has_damaged_store, "no store was damaged, but {error}");
        self.record(if is_damage { "store damage found" } else { "store failed" });
        let incarnation = self.nodes[node].incarnation;
        self.schedule(self.now, SimEvent::Input(node, incarnation, Event::StoreFailed(error)));
    }

    /// Tells a replica that its disk of 1 GiB has `free` bytes free.
    pub(crate) fn measure_disk(&mut self, node: usize, free: u64) {
        self.measure_disk_of_size(node, 1 << 30, free);
    }

    /// As [`World::measure_disk`]. A small disk has a smaller margin.
    pub(crate) fn measure_disk_of_size(&mut self, node: usize, size: u64, free: u64) {
        let is_store_waiting = self.nodes[node].disk.full;
        let space = DiskSpace { size, free, store: 0, left: free, margin: None, is_store_waiting };
        let incarnation = self.nodes[node].incarnation;
        self.schedule(self.now, SimEvent::Input(node, incarnation, Event::DiskSpace(space)));
    }

    /// Whether the store of that node is at a checkpoint.
    pub(crate) fn is_committing(&self, node: usize) -> bool {
        self.nodes[node].disk.thread.is_committing()
    }

    /// Damages a record in the store of that node. Returns whether there is a suitable one.
    pub(crate) fn damage_store(&mut self, node: usize, damage: Damage) -> bool {
        let thread = &self.nodes[node].disk.thread;
        let flaws = thread.flaws(damage);
        if flaws.is_empty() {
            return false;
        }
        let (table, key, record) = self.random.choose(&flaws).clone();
        if damage == Damage::LostWrite {
            thread.file.lose_write(table, key.clone());
        } else {
            let mut transaction = thread.file.begin().unwrap();
            transaction.set(table, &key, record).unwrap();
            transaction.commit().unwrap();
        }
        self.trace(node, || format!("{damage:?} at {key:?} in {table:?}"));
        self.has_damaged_store = true;
        true
    }
}

impl World {
    /// Whether the stores of all running replicas have the same hosted records.
    pub(crate) fn are_stores_equal(&self) -> bool {
        let hosted = |node| Some(self.store(node).head().unwrap()?.view.summary(TABLE));
        let all: Vec<_> = self.up().into_iter().map(hosted).collect();
        all.windows(2).all(|pair| pair[0] == pair[1])
    }
}
