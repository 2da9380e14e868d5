//! Simulated disks that store bytes. Synced data survives a crash; unsynced data may be lost, block
//! by block.
//!
//! After a kill, a prefix of an unsynced write is there. After a power failure, any of its blocks
//! may be, some torn at a sector, and an unsynced rename or deletion may be undone. Each disk
//! remembers what it has persisted. Recovery must find exactly that, or that and the complete write
//! that was in progress, and must refuse damaged data.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use concoord_core::format::durable::{Persist, Record, RecordKind, Recovered, Snapshot};
use concoord_core::format::snapshot_file;
use concoord_core::format::wal::{BLOCK, Folder, Log, Scan, WalWriter};
use concoord_core::replica::Event;
use concoord_protocol::address::Address;
use concoord_protocol::message::SnapshotMetadata;
use concoord_protocol::view::ReplicaId;
use concoord_store::Checkpoint;
use concoord_test::Random;

use super::stores::StoreThread;
use super::{SimEvent, Time, World};

/// Bytes of a segment, unless a batch needs more. Small, so that a run has many segments.
const SEGMENT: u64 = 32 << 10;

/// How many persisted records a disk remembers, to compare them with what recovery finds.
const REMEMBERED: usize = 64;

/// How a process ends. After a kill the kernel still has the unsynced writes; after a power failure
/// they may be lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum End {
    Killed,
    PowerLost,
}

/// The data folder of one replica. Everything in these fields is persisted unless stated otherwise.
#[derive(Default)]
pub(super) struct Disk {
    /// The replica that owns the folder; `None` while it is empty.
    folder: Option<Folder>,
    /// The copy that a replica was told to discard: its id and its last index. It is kept aside
    /// until a snapshot of the cluster is persisted here.
    aside: Option<(ReplicaId, u64)>,
    /// Replicas to ask for the cluster if the folder is empty.
    pub(super) rejoin: Vec<Address>,
    segments: BTreeMap<u64, Segment>,
    snapshots: BTreeMap<u64, Bytes>,
    /// A replica without a data folder has one, too.
    pub(super) thread: StoreThread,
    /// Deleted segments whose deletion is not synced.
    deleted: Vec<(u64, Segment)>,
    writer: Option<WalWriter>,
    queue: VecDeque<Persist>,
    /// The write in progress. It is not persisted yet.
    writing: Option<Writing>,
    saving: Option<Saving>,
    /// Index of a new snapshot that the next batch of the log continues.
    stored: Option<u64>,
    /// Index of a snapshot up to which the log can be truncated once no write is in progress.
    cut: Option<u64>,
    pub(super) end: Option<End>,
    /// Maximum additional time of a write.
    pub(super) slow: Time,
    pub(super) full: bool,
    /// Whether the next write fails.
    pub(super) broken: bool,
    expected: Expected,
}

struct Segment {
    bytes: Vec<u8>,
    /// Where the written data ends, and where its last batch begins. No later batch proves that the
    /// last one was complete.
    end: usize,
    last: usize,
}

enum Writing {
    Snapshot {
        index: u64,
        bytes: Bytes,
        renamed: bool,
    },
    /// The checkpoint that makes a snapshot the state of the store.
    Install {
        checkpoint: Checkpoint,
        committed: bool,
    },
    Batch {
        segment: u64,
        offset: usize,
        bytes: Vec<u8>,
        number: u64,
        records: Vec<Record>,
    },
}

struct Saving {
    index: u64,
    bytes: Bytes,
    renamed: bool,
}

/// What recovery must find, recorded independently of the bytes.
#[derive(Clone, Default)]
struct Expected {
    /// The last records, without hard states.
    records: VecDeque<Record>,
    /// Term and vote.
    hard_state: Option<(u64, Bytes)>,
    /// The last index of the log.
    last: u64,
    snapshot: u64,
}

impl Expected {
    fn add(&mut self, record: &Record) {
        match record.kind {
            RecordKind::HardState => self.hard_state = Some((record.term, record.payload.clone())),
            RecordKind::Alone => {
                self.hard_state = Some((record.term, Bytes::from_static(&[0; 8])));
            }
            RecordKind::Entry | RecordKind::Change | RecordKind::Restored => {
                self.last = record.index;
            }
        }
        if record.kind != RecordKind::HardState {
            self.records.push_back(record.clone());
            if self.records.len() > REMEMBERED {
                self.records.pop_front();
            }
        }
    }

    /// Whether the records found end with the expected ones.
    fn matches(&self, found: &[Record]) -> bool {
        let mut hard_state = None;
        for record in found {
            match record.kind {
                RecordKind::HardState => hard_state = Some((record.term, record.payload.clone())),
                RecordKind::Alone => hard_state = Some((record.term, Bytes::from_static(&[0; 8]))),
                RecordKind::Entry | RecordKind::Change | RecordKind::Restored => {}
            }
        }
        let mut found = found.iter().filter(|record| record.kind != RecordKind::HardState).rev();
        let all = self.records.iter().rev();
        let same = all.map_while(|known| Some(*known == *found.next()?)).all(|same| same);
        same && hard_state == self.hard_state
    }
}

impl Disk {
    /// Recovers the data of a restarted replica. Returns its id, the data, and the bytes of a torn
    /// tail.
    pub(super) fn recover(&mut self, random: &mut Random) -> Option<(ReplicaId, Recovered, u64)> {
        let folder = self.folder?;
        let before = self.expected.clone();
        let mut after = before.clone();
        if let Some(Writing::Batch { records, .. }) = &self.writing {
            records.iter().for_each(|record| after.add(record));
        }
        self.apply_crash(random);
        let mut log =
            self.scan(folder).unwrap_or_else(|error| panic!("undamaged data was refused: {error}"));
        for void in &log.void {
            self.segments.remove(&void.segment);
        }
        self.thread.reopen();
        // Once there is a checkpoint, no snapshot file is newer.
        let head = self.thread.store.head().unwrap().map(Snapshot::from);
        let Some(snapshot) = head.or_else(|| Some(read(self.snapshots.values().next_back()?)))
        else {
            assert_eq!(before.snapshot, 0, "a persisted snapshot is lost");
            return None;
        };
        assert!(snapshot.index >= before.snapshot, "a persisted snapshot is lost");
        let whole = after.matches(&log.records);
        assert!(
            whole || before.matches(&log.records),
            "persisted records were lost or changed: known {:?} {:?}, found {:?}",
            before.hard_state,
            before.records,
            log.records
        );
        self.expected = if whole { after } else { before };
        self.expected.snapshot = snapshot.index;
        self.snapshots.retain(|index, _| *index == snapshot.index);
        // The write in progress may have reached the disk completely.
        if let Some(end) = &log.end
            && let Some(segment) = self.segments.get_mut(&end.at.segment)
        {
            segment.end = end.at.offset as usize;
        }
        self.writer = Some(WalWriter::new(folder, &log));
        self.cut = Some(snapshot.index);
        let torn = log.end.map_or(0, |end| end.torn);
        let records = std::mem::take(&mut log.records);
        Some((folder.replica, Recovered { snapshot, records }, torn))
    }

    fn scan(&self, folder: Folder) -> Result<Log, String> {
        let mut scan = Scan::new(folder);
        for (number, segment) in &self.segments {
            scan.segment(*number, &segment.bytes).map_err(|error| error.to_string())?;
        }
        Ok(scan.finish())
    }

    /// Applies the crash: each unsynced write survives or is lost.
    fn apply_crash(&mut self, random: &mut Random) {
        let power = self.end.take() == Some(End::PowerLost);
        self.queue.clear();
        (self.stored, self.cut, self.broken) = (None, None, false);
        match self.writing.take() {
            Some(Writing::Batch { segment, offset, bytes, .. }) => {
                if let Some(segment) = self.segments.get_mut(&segment) {
                    tear(&mut segment.bytes[offset..], &bytes, power, random);
                }
            }
            Some(Writing::Snapshot { index, bytes, renamed: true })
                if !power || random.chance(50) =>
            {
                self.snapshots.insert(index, bytes);
            }
            _ => {}
        }
        if let Some(Saving { index, bytes, renamed: true }) = self.saving.take()
            && (!power || random.chance(50))
        {
            self.snapshots.insert(index, bytes);
        }
        // Directory changes are applied in order, so the latest deletions are undone first.
        let deleted = std::mem::take(&mut self.deleted);
        let kept = if power { random.below(deleted.len() as u64 + 1) as usize } else { 0 };
        self.segments.extend(deleted.into_iter().rev().take(kept));
    }

    pub(super) fn begin(&mut self, id: ReplicaId, random: &mut Random) {
        let folder = Folder { replica: id, data: random.number() };
        let (slow, full) = (self.slow, self.full);
        let (rejoin, aside) = (std::mem::take(&mut self.rejoin), self.aside);
        let writer = Some(WalWriter::new(folder, &Log::default()));
        *self = Self { folder: Some(folder), rejoin, aside, writer, slow, full, ..Self::default() };
    }

    /// Whether a durable replica owns the folder.
    pub(super) fn is_used(&self) -> bool {
        self.folder.is_some()
    }

    /// Whether a snapshot is on its way to become the state of the store.
    pub(super) fn is_installing(&self) -> bool {
        let mut queued = self.queue.iter().filter_map(|persist| persist.snapshot.as_ref());
        matches!(self.writing, Some(Writing::Install { .. }))
            || queued.any(|snapshot| snapshot.as_checkpoint().is_some())
    }

    /// Index of the newest snapshot or checkpoint, after which the log begins.
    pub(super) fn first(&self) -> u64 {
        self.expected.snapshot
    }

    /// The snapshot or the checkpoint at that index is persisted.
    pub(super) fn has_state_at(&mut self, index: u64) {
        self.expected.snapshot = self.expected.snapshot.max(index);
    }

    pub(super) fn last(&self) -> u64 {
        self.expected.last.max(self.expected.snapshot)
    }

    /// Sets the data aside and starts with an empty folder, to join these replicas.
    pub(super) fn discard(&mut self, rejoin: Vec<Address>) {
        let copy = self.folder.filter(|_| self.first() > 0);
        let aside = copy.map(|folder| (folder.replica, self.last())).or(self.aside);
        *self = Self { rejoin, aside, ..Self::default() };
    }

    /// Whether this disk has everything that a replica had applied up to that index, including a
    /// copy that is set aside.
    pub(super) fn has_persisted(&self, id: ReplicaId, applied: u64) -> bool {
        self.is_of(id) && self.last() >= applied
            || self.aside.is_some_and(|(of, last)| of == id && last >= applied)
    }

    pub(super) fn is_of(&self, id: ReplicaId) -> bool {
        self.folder.is_some_and(|folder| folder.replica == id)
    }

    /// Starts the next write unless one is in progress. Returns whether it did.
    fn start_write(&mut self) -> bool {
        if self.writing.is_some() {
            return false;
        }
        let writer = self.writer.as_mut().expect("a folder is created before the first write");
        if let Some(index) = self.cut.take() {
            let gone = writer.cut(index).into_iter();
            self.deleted.extend(gone.filter_map(|gone| self.segments.remove_entry(&gone)));
        }
        let Some(first) = self.queue.front_mut() else { return false };
        if let Some(snapshot) = first.snapshot.take() {
            self.writing = Some(match snapshot.as_checkpoint() {
                Some(checkpoint) => Writing::Install { checkpoint, committed: false },
                None => {
                    let (index, bytes) = (snapshot.index, write(&snapshot));
                    Writing::Snapshot { index, bytes, renamed: false }
                }
            });
            return true;
        }
        let (mut records, mut number) = (Vec::new(), 0);
        while self.queue.front().is_some_and(|next| next.snapshot.is_none())
            && let Some(next) = self.queue.pop_front()
        {
            records.extend(next.records);
            number = next.number;
        }
        if writer.needs(&records).is_some() {
            let bytes = SEGMENT.max((writer.size(&records) + BLOCK) as u64);
            writer.begin(bytes);
            let blank = Segment { bytes: vec![0; bytes as usize], end: 0, last: 0 };
            self.segments.insert(writer.segment(), blank);
            self.deleted.clear();
        }
        let mut bytes = Vec::new();
        let at = writer.write(&records, &mut bytes);
        let (segment, offset) = (at.segment, at.offset as usize);
        self.writing = Some(Writing::Batch { segment, offset, bytes, number, records });
        true
    }

    /// Completes the write in progress. Returns the number to report to the replica.
    fn finish_write(&mut self) -> Option<u64> {
        match self.writing.take()? {
            Writing::Snapshot { index, bytes, renamed: false } => {
                self.writing = Some(Writing::Snapshot { index, bytes, renamed: true });
                None
            }
            Writing::Snapshot { index, bytes, renamed: true } => {
                self.snapshots.insert(index, bytes);
                self.has_state_at(index);
                (self.stored, self.aside) = (Some(index), None);
                self.deleted.clear();
                None
            }
            Writing::Install { checkpoint, committed: false } => {
                self.thread.store.commit(&checkpoint).unwrap();
                self.has_state_at(checkpoint.index);
                self.writing = Some(Writing::Install { checkpoint, committed: true });
                None
            }
            Writing::Install { checkpoint, committed: true } => {
                (self.stored, self.aside) = (Some(checkpoint.index), None);
                None
            }
            Writing::Batch { segment, offset, bytes, number, records } => {
                let segment = self.segments.get_mut(&segment).expect("the segment exists");
                segment.bytes[offset..offset + bytes.len()].copy_from_slice(&bytes);
                (segment.end, segment.last) = (offset + bytes.len(), offset);
                records.iter().for_each(|record| self.expected.add(record));
                if let Some(index) = self.stored.take() {
                    self.drop_before(index);
                }
                Some(number)
            }
        }
    }

    /// Deletes what the persisted snapshot or checkpoint at `index` replaces.
    pub(super) fn drop_before(&mut self, index: u64) {
        self.snapshots.retain(|other, _| *other >= index);
        self.cut = self.cut.max(Some(index));
    }

    /// Flips a bit of persisted data that a later batch or segment vouches for. Returns how to undo
    /// it.
    fn flip_bit(&mut self, random: &mut Random) -> Option<(u64, usize, u8)> {
        // A later segment vouches for this one only if some of its own data reached the disk.
        let has_begun = |(number, segment): (&u64, &Segment)| (segment.end > 0).then_some(*number);
        let newest = self.segments.iter().rev().find_map(has_begun)?;
        let number = *self.segments.keys().nth(random.below(self.segments.len() as u64) as usize)?;
        let segment = self.segments.get_mut(&number)?;
        let persisted = if number == newest { segment.last } else { segment.end };
        if number > newest || persisted <= BLOCK && number == newest {
            return None;
        }
        let (at, bit) = (random.below(persisted as u64) as usize, 1 << random.below(8));
        segment.bytes[at] ^= bit;
        Some((number, at, bit))
    }

    fn restore_bit(&mut self, (number, at, bit): (u64, usize, u8)) {
        if let Some(segment) = self.segments.get_mut(&number) {
            segment.bytes[at] ^= bit;
        }
    }
}

/// Writes a part of the bytes that were in flight. After a kill the kernel has written a prefix;
/// after a power failure any sectors may be missing.
fn tear(to: &mut [u8], bytes: &[u8], power: bool, random: &mut Random) {
    const SECTOR: usize = 512;
    let whole = random.chance(40);
    // Tear within the content: most batches fill only a part of their block, and the rest is zero.
    let content = bytes.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1);
    let upto = if whole { bytes.len() } else { random.below(content as u64 + 1) as usize };
    for (at, block) in bytes.chunks(BLOCK).enumerate() {
        let from = at * BLOCK;
        let length = match power {
            _ if whole => block.len(),
            false => upto.saturating_sub(from).min(block.len()),
            true if random.chance(50) => block.len(),
            true => SECTOR * random.below((BLOCK / SECTOR) as u64) as usize,
        };
        to[from..from + length].copy_from_slice(&block[..length]);
    }
}

fn write(snapshot: &Snapshot) -> Bytes {
    assert!(snapshot.as_checkpoint().is_none(), "a file has no tables");
    let class = "test.List".into();
    let metadata = SnapshotMetadata { class, cluster: None, recovery_epoch: 0, written_ms: 0 };
    let mut bytes = Vec::new();
    snapshot_file::write(&metadata, snapshot, &mut bytes).unwrap();
    bytes.into()
}

fn read(bytes: &[u8]) -> Snapshot {
    let (_, snapshot) = snapshot_file::read(&mut &*bytes, bytes.len() as u64).unwrap();
    snapshot
}

impl World {
    /// Writes the dump and the log of a node of version 1 to the disk of a running learner, and kills that learner.
    /// Release 2.0 would have sent it a new dump, which this build can't write.
    pub(crate) fn copy_dump_and_log(&mut self, from: usize, to: usize) {
        let disk = &self.nodes[from].disk;
        let snapshot = disk.snapshots.values().next_back().map(|bytes| read(bytes));
        let records = disk.scan(disk.folder.unwrap()).unwrap().records;
        self.pause(to, Time::MAX / 2);
        self.persist(to, Persist { number: 0, snapshot, records });
        self.wait_for(5_000_000, |world| {
            world.nodes[to].disk.queue.is_empty() && !world.is_writing(to)
        });
        self.crash(to, End::Killed);
    }

    pub(super) fn persist(&mut self, node: usize, persist: Persist) {
        self.trace(node, || {
            let record = |record: &Record| format!(" {:?} {}", record.kind, record.index);
            let records: Vec<String> = persist.records.iter().map(record).collect();
            format!("persists {}:{}", persist.number, records.join(","))
        });
        let changes = persist.records.iter().filter(|record| record.kind == RecordKind::Change);
        let latest = changes.map(|record| record.index).max();
        self.latest_change = self.latest_change.max(latest.unwrap_or_default());
        let disk = &mut self.nodes[node].disk;
        disk.queue.push_back(persist);
        assert!(disk.queue.len() < 100_000, "the write queue grows without bound");
        self.start_next_write(node);
    }

    /// Starts the next write in the queue, if the disk can take it.
    fn start_next_write(&mut self, node: usize) {
        let slot = &mut self.nodes[node];
        let incarnation = slot.incarnation;
        if slot.disk.full && !slot.disk.queue.is_empty() {
            self.record("disk full");
        } else if slot.disk.broken && !slot.disk.queue.is_empty() {
            self.schedule(self.now + 20, SimEvent::DiskFails(node, incarnation));
        } else if slot.disk.start_write() {
            self.await_disk(node);
        }
    }

    fn await_disk(&mut self, node: usize) {
        let slow = self.nodes[node].disk.slow;
        let time = 50 + self.random.below(250) + if slow > 0 { self.random.below(slow) } else { 0 };
        let time = time.max(self.write_times.get(&node).copied().unwrap_or(0));
        let incarnation = self.nodes[node].incarnation;
        self.schedule(self.now + time, SimEvent::Synced(node, incarnation));
    }

    pub(super) fn synced(&mut self, node: usize) {
        let disk = &mut self.nodes[node].disk;
        let number = disk.finish_write();
        if disk.writing.is_some() {
            return self.await_disk(node);
        }
        self.start_next_write(node);
        if let Some(number) = number {
            let incarnation = self.nodes[node].incarnation;
            self.run_event(SimEvent::Input(node, incarnation, Event::Persisted(number)));
        }
    }

    /// Reads the segment with that entry. Some reads fail, and some take long.
    pub(super) fn read_log(&mut self, node: usize, index: u64) {
        let disk = &self.nodes[node].disk;
        let number = disk.writer.as_ref().and_then(|writer| writer.segment_with(index)).unwrap();
        let records = Scan::records(disk.folder.unwrap(), number, &disk.segments[&number].bytes);
        let records = records.unwrap();
        let result = if self.random.chance(2) { Err("too many files".into()) } else { Ok(records) };
        let time = if self.random.chance(2) { 500_000 } else { 500 };
        self.record("log read from disk");
        let incarnation = self.nodes[node].incarnation;
        self.schedule(self.now + time, SimEvent::Input(node, incarnation, Event::LogRead(result)));
    }

    pub(super) fn save(&mut self, node: usize, snapshot: &Snapshot) {
        let when = self.now + 500 + self.random.below(50_000);
        let saving = &mut self.nodes[node].disk.saving;
        assert!(saving.is_none(), "two snapshots are saved at once");
        let (index, bytes) = (snapshot.index, write(snapshot));
        *saving = Some(Saving { index, bytes, renamed: false });
        let incarnation = self.nodes[node].incarnation;
        self.schedule(when, SimEvent::Saved(node, incarnation));
    }

    pub(super) fn saved(&mut self, node: usize) {
        let (incarnation, disk) = (self.nodes[node].incarnation, &mut self.nodes[node].disk);
        let Some(saving) = disk.saving.as_mut() else { return };
        if !std::mem::replace(&mut saving.renamed, true) {
            let when = self.now + 50 + self.random.below(2_000);
            return self.schedule(when, SimEvent::Saved(node, incarnation));
        }
        let Some(Saving { index, bytes, .. }) = disk.saving.take() else { return };
        disk.snapshots.insert(index, bytes);
        disk.has_state_at(index);
        disk.deleted.clear();
        disk.drop_before(index);
        self.record("snapshot saved");
        self.trace(node, || format!("saved a snapshot at {index}"));
        self.run_event(SimEvent::Input(node, incarnation, Event::Saved(index, Ok(()))));
    }

    /// Lets writes of that node take up to this much longer; 0: the usual time.
    pub(crate) fn slow_disk(&mut self, node: usize, time: Time) {
        self.nodes[node].disk.slow = time;
    }

    /// Blocks writes of that node until there is room.
    pub(crate) fn fill_disk(&mut self, node: usize) {
        self.nodes[node].disk.full = true;
    }

    /// Makes room on the disk again.
    pub(crate) fn free_disk(&mut self, node: usize) {
        if std::mem::take(&mut self.nodes[node].disk.full) && self.is_up(node) {
            self.start_next_write(node);
        }
    }

    /// Lets the next write of that node fail.
    pub(crate) fn break_disk(&mut self, node: usize) {
        self.nodes[node].disk.broken = true;
    }

    pub(crate) fn is_writing(&self, node: usize) -> bool {
        self.nodes[node].disk.writing.is_some()
    }

    pub(super) fn disk_failed(&mut self, node: usize) {
        self.record("disk error");
        self.crash(node, End::PowerLost);
    }

    /// Damages a bit on the disk of a stopped node. Recovery must refuse the data. Then the disk is
    /// lost if the cluster can do without it; otherwise the bit is restored.
    pub(crate) fn damage_disk(&mut self, node: usize) {
        let spared = self.can_lose_disk(node);
        let disk = &mut self.nodes[node].disk;
        let Some(folder) = disk.folder.filter(|_| disk.writing.is_none()) else { return };
        let Some(flaw) = disk.flip_bit(&mut self.random) else { return };
        let refused = disk.scan(folder);
        assert!(refused.is_err(), "damage at {flaw:?} was accepted");
        if spared {
            self.lose_disk(node);
        } else {
            disk.restore_bit(flaw);
        }
        self.record("damage refused");
    }

    /// Deletes the data of a stopped node for good.
    pub(crate) fn lose_disk(&mut self, node: usize) {
        self.trace(node, || "loses its disk".into());
        self.record("disk lost");
        self.clusters.lose_data(node);
        self.disk_was_lost = true;
        let others = self.up().into_iter().map(|other| self.address(other)).collect();
        self.nodes[node].disk = Disk { rejoin: others, ..Disk::default() };
    }
}
