mod crashes;
mod sizes;
mod stores;

use std::fs;
use std::os::unix::fs::{FileExt, PermissionsExt};
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use bytes::Bytes;
use concoord_core::format::durable::{Content, Persist, Record, RecordKind, Recovered, Snapshot};
use concoord_protocol::limits::SEGMENT_BYTES;
use concoord_test::{Need, lacks};
use tempfile::TempDir;

use super::messages::ToSnapshotWriter;
use super::*;

/// Far longer than any disk needs.
const TIMEOUT: Duration = Duration::from_secs(60);

fn owner() -> FolderOwner {
    FolderOwner { class: "bank.Account".into(), witness: false }
}

fn open(folder: &Path) -> (Storage, Option<Recovered>) {
    open_as(folder, owner()).unwrap_or_else(|error| panic!("{error}"))
}

/// Calls [`Storage::open`] until the folder is not locked by this process. Between fork and exec, a
/// child that another test starts holds all locks of this process.
fn open_as(
    folder: &Path,
    owner: FolderOwner,
) -> Result<(Storage, Option<Recovered>), StorageError> {
    let in_use = format!("in use by another process (pid {})", std::process::id());
    let until = Instant::now() + TIMEOUT;
    loop {
        match Storage::open(folder, owner.clone()) {
            Err(StorageError { message: text, .. })
                if text.contains(&in_use) && Instant::now() < until =>
            {
                std::thread::yield_now();
            }
            result => return result,
        }
    }
}

fn refusal(folder: &Path) -> String {
    refusal_of(folder, owner())
}

fn refusal_of(folder: &Path, owner: FolderOwner) -> String {
    let error = Storage::open(folder, owner).map(drop).expect_err("it is refused").to_string();
    error.replace(folder.to_str().unwrap(), "DIR")
}

const ADVICE: &str = "To fetch the state from the peers instead, run `concoord rebuild --data-dir \
                      DIR`, and start the replica again with -b. If it has no peers, restore a backup";

fn next(storage: &mut Storage) -> StorageEvent {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
    let next = async { tokio::time::timeout(TIMEOUT, storage.next()).await };
    runtime.block_on(next).expect("it answers")
}

fn entry(index: u64) -> Record {
    entry_of(index, 100)
}

fn entry_of(index: u64, bytes: usize) -> Record {
    let payload = vec![u8::try_from(index).unwrap(); bytes].into();
    Record { kind: RecordKind::Entry, index, term: 1, payload }
}

fn hard_state(term: u64) -> Record {
    let payload = Bytes::from_static(&[0; 8]);
    Record { kind: RecordKind::HardState, index: 0, term, payload }
}

fn restored(index: u64) -> Record {
    Record { kind: RecordKind::Restored, index, term: 1, payload: Bytes::new() }
}

fn snapshot(index: u64) -> Snapshot {
    let state = Bytes::from(vec![u8::try_from(index).unwrap(); 1000]);
    Snapshot { index, term: 1, state, content: Content::Dump(Bytes::from_static(b"object")) }
}

fn plain(number: u64, records: Vec<Record>) -> Persist {
    Persist { number, snapshot: None, records }
}

/// Requests it and waits until it is persisted.
fn persist(storage: &mut Storage, persist: Persist) {
    let number = persist.number;
    storage.persist(persist);
    assert_eq!(next(storage), StorageEvent::Persisted(number));
}

fn save(storage: &mut Storage, snapshot: Snapshot) {
    let index = snapshot.index;
    storage.save(snapshot);
    assert_eq!(next(storage), StorageEvent::Saved(index, Ok(())));
}

/// The first request of every replica.
fn first() -> Persist {
    Persist { number: 1, snapshot: Some(snapshot(0)), records: vec![hard_state(1)] }
}

/// Returns a folder with some entries. The next segment exists, too.
fn used() -> TempDir {
    let folder = tempfile::tempdir().unwrap();
    let (mut storage, recovered) = open(folder.path());
    assert_eq!(recovered, None);
    persist(&mut storage, first());
    persist(&mut storage, plain(2, vec![entry(1), entry(2)]));
    persist(&mut storage, plain(3, vec![entry(3)]));
    let start = Instant::now();
    while !folder.path().join("log-2").exists() {
        assert!(start.elapsed() < TIMEOUT);
        std::thread::yield_now();
    }
    folder
}

fn names(folder: &Path) -> Vec<String> {
    let mut names: Vec<_> = fs::read_dir(folder)
        .unwrap()
        .map(|file| file.unwrap().file_name().into_string().unwrap())
        .collect();
    names.sort();
    names
}

/// Flips a bit.
fn change(file: &Path, at: u64) {
    let file = fs::OpenOptions::new().read(true).write(true).open(file).unwrap();
    let mut byte = [0];
    file.read_exact_at(&mut byte, at).unwrap();
    file.write_all_at(&[byte[0] ^ 1], at).unwrap();
}

#[test]
fn persisted_records_are_there_after_a_restart() {
    let folder = used();
    let (mut storage, recovered) = open(folder.path());
    let replica = storage.replica();
    let records = vec![hard_state(1), entry(1), entry(2), entry(3)];
    assert_eq!(recovered, Some(Recovered { snapshot: snapshot(0), records: records.clone() }));
    persist(&mut storage, plain(1, vec![entry(4)]));
    drop(storage);
    let (storage, recovered) = open(folder.path());
    assert_eq!(storage.replica(), replica);
    assert_eq!(recovered.unwrap().records, [records, vec![entry(4)]].concat());
}

#[test]
fn segment_with_the_last_version_of_an_entry_is_read() {
    let folder = used();
    let (mut storage, _) = open(folder.path());
    let large = Record { term: 2, ..entry_of(3, SEGMENT_BYTES as usize) };
    persist(&mut storage, plain(1, vec![large.clone()]));
    let mut read = |index| {
        storage.read(index);
        let StorageEvent::Read(records) = next(&mut storage) else { panic!("not read") };
        records
    };
    assert_eq!(read(2).unwrap(), [hard_state(1), entry(1), entry(2), entry(3)]);
    assert!(read(3).unwrap().ends_with(&[large]));
    read(4).unwrap_err();
    change(&folder.path().join("log-1"), 4096 + 20);
    assert!(read(2).unwrap_err().contains("the log is damaged"));
}

#[test]
fn simultaneous_requests_are_answered_in_order() {
    let folder = tempfile::tempdir().unwrap();
    let (mut storage, _) = open(folder.path());
    storage.persist(first());
    for number in 2..=100 {
        storage.persist(plain(number, vec![entry(number - 1)]));
    }
    let mut persisted = 0;
    while persisted < 100 {
        let StorageEvent::Persisted(number) = next(&mut storage) else { panic!("not persisted") };
        assert!(number > persisted);
        persisted = number;
    }
    drop(storage);
    let recovered = open(folder.path()).1.unwrap();
    assert_eq!(recovered.records.len(), 100);
}

#[test]
fn other_users_may_not_read_the_folder() {
    let folder = used();
    let mode = |path: &Path| fs::metadata(path).unwrap().permissions().mode() & 0o7777;
    assert_eq!(mode(folder.path()), 0o700);
    for name in names(folder.path()) {
        assert_eq!(mode(&folder.path().join(&name)), 0o600, "{name}");
    }
}

#[test]
fn folder_is_used_by_one_process_at_a_time() {
    let folder = used();
    let (storage, _) = open(folder.path());
    let pid = std::process::id();
    assert_eq!(
        refusal(folder.path()),
        format!(
            "DIR is in use by another process (pid {pid}): stop that process, or name another \
             folder with --data-dir"
        )
    );
    assert!(
        set_aside(folder.path(), Aside::Damaged).unwrap_err().to_string().contains("is in use")
    );
    drop(storage);
    open(folder.path());
}

#[test]
fn folder_with_other_files_is_refused() {
    let folder = tempfile::tempdir().unwrap();
    fs::write(folder.path().join("thesis.tex"), "").unwrap();
    assert_eq!(
        refusal(folder.path()),
        "DIR contains thesis.tex, which is not a file of a replica: name a new or empty folder \
         with --data-dir"
    );
    assert_eq!(names(folder.path()), ["thesis.tex"]);
}

#[test]
fn folder_of_another_role_or_a_newer_version_is_refused() {
    let folder = used();
    let other = FolderOwner { witness: true, ..owner() };
    assert_eq!(
        refusal_of(folder.path(), other),
        "DIR belongs to a replica that was started without --witness: start it the same way, or \
         name another folder with --data-dir"
    );
    let identity = folder.path().join("identity");
    let text = fs::read_to_string(&identity).unwrap();
    fs::write(&identity, text.replace("format 3", "format 4")).unwrap();
    assert_eq!(
        refusal(folder.path()),
        "DIR has format 4, which this version does not support: use the version that wrote it, or \
         a later one"
    );
}

/// Positions of the batches of [`used`]: the snapshot with the hard state, two entries, one entry.
const BATCHES: [u64; 3] = [4096, 8192, 12288];

#[test]
fn torn_write_is_cut_off_and_the_log_continues_in_a_new_segment() {
    let folder = used();
    unmark(folder.path());
    change(&folder.path().join("log-1"), BATCHES[2] + 20);
    let (mut storage, recovered) = open(folder.path());
    assert_eq!(recovered.unwrap().records, [hard_state(1), entry(1), entry(2)]);
    let other = Record { term: 2, ..entry(3) };
    persist(&mut storage, plain(1, vec![other.clone()]));
    drop(storage);
    let recovered = open(folder.path()).1.unwrap();
    let records = [hard_state(1), entry(1), entry(2), hard_state(1), other];
    assert_eq!(recovered.records, records);
}

#[test]
fn damaged_folder_is_refused_and_can_be_rebuilt() {
    let folder = used();
    let replica = open(folder.path()).0.replica();
    change(&folder.path().join("log-1"), BATCHES[1] + 20);
    let flaw = "DIR: the log is damaged (log-1, byte 8192): persisted data is missing";
    assert_eq!(refusal(folder.path()), format!("{flaw}. {ADVICE}"));
    let before = names(folder.path());

    let aside = set_aside(folder.path(), Aside::Damaged).unwrap();
    assert_eq!(aside, folder.path().join("damaged-1"));
    let moved: Vec<_> = before.into_iter().filter(|name| name != "lock").collect();
    assert_eq!(names(&aside), moved);
    let (storage, recovered) = open(folder.path());
    assert_eq!(recovered, None);
    assert_ne!(storage.replica(), replica);
    drop(storage);
    assert_eq!(set_aside(folder.path(), Aside::Damaged).unwrap(), folder.path().join("damaged-2"));
}

/// Position of the mark after the batches of [`used`].
const MARK: u64 = BATCHES[2] + 4096;

/// Deletes the mark, as if the process had been killed before it wrote it.
fn unmark(folder: &Path) {
    let file = fs::OpenOptions::new().write(true).open(folder.join("log-1")).unwrap();
    file.write_all_at(&[0; 4096], MARK).unwrap();
}

/// Waits until there is a batch at that position.
fn await_batch(file: &Path, at: u64) {
    let log = fs::File::open(file).unwrap();
    let start = Instant::now();
    let mut magic = [0; 4];
    while magic == [0; 4] {
        assert!(start.elapsed() < TIMEOUT);
        std::thread::yield_now();
        log.read_exact_at(&mut magic, at).unwrap();
    }
}

/// A mark distinguishes a damaged last batch from a torn write.
#[test]
fn idle_log_gets_a_mark() {
    let folder = used();
    let log = folder.path().join("log-1");
    let (mut storage, _) = open(folder.path());
    persist(&mut storage, plain(1, vec![entry(4)]));
    await_batch(&log, MARK + 2 * 4096);
    drop(storage);
    change(&log, MARK + 4096 + 20);
    assert!(refusal(folder.path()).contains("log-1, byte 20480"));
}

/// The process may be down for long, so the mark can't wait until the log is idle.
#[test]
fn log_gets_a_mark_when_the_replica_ends() {
    let folder = used();
    let (mut storage, _) = open(folder.path());
    persist(&mut storage, plain(1, vec![entry(4)]));
    drop(storage);
    change(&folder.path().join("log-1"), MARK + 4096 + 20);
    assert!(refusal(folder.path()).contains("log-1, byte 20480"));
}

#[test]
fn log_without_a_mark_gets_one_when_it_is_opened_again() {
    let folder = used();
    let log = folder.path().join("log-1");
    unmark(folder.path());
    let (storage, _) = open(folder.path());
    await_batch(&log, MARK);
    drop(storage);
    change(&log, BATCHES[2] + 20);
    assert!(refusal(folder.path()).contains("log-1, byte 12288"));
}

/// There is no space for the mark after it. The next segment contains the position of its end.
#[test]
fn batch_that_fills_its_segment_gets_its_mark_in_the_next_one() {
    let folder = tempfile::tempdir().unwrap();
    let (mut storage, _) = open(folder.path());
    persist(&mut storage, first());
    let (batch, record) = (16, 24);
    let room = usize::try_from(SEGMENT_BYTES - BATCHES[1]).unwrap();
    persist(&mut storage, plain(2, vec![entry_of(1, room - batch - record)]));
    let start = Instant::now();
    while !folder.path().join("log-2").exists() {
        assert!(start.elapsed() < TIMEOUT);
        std::thread::yield_now();
    }
    await_batch(&folder.path().join("log-2"), 0);
    drop(storage);
    change(&folder.path().join("log-1"), BATCHES[1] + 20);
    assert!(refusal(folder.path()).contains("log-1, byte 8192"));
}

#[test]
fn missing_files_are_detected() {
    for (names, flaw) in [
        // The unused next segment does not pass for the first one.
        (&["log-1"][..], "log-1 is missing"),
        (&["log-1", "log-2"], "the log (log-*) is missing"),
        (&["snapshot-0"], "the state (store-* or snapshot-*) is missing"),
        (&["identity"], "the file identity is missing"),
    ] {
        let folder = used();
        for name in names {
            fs::remove_file(folder.path().join(name)).unwrap();
        }
        assert_eq!(refusal(folder.path()), format!("DIR: {flaw}. {ADVICE}"));
    }
    let folder = used();
    change(&folder.path().join("identity"), 40);
    let flaw = "DIR: the file identity is damaged";
    assert_eq!(refusal(folder.path()), format!("{flaw}. {ADVICE}"));
}

#[test]
fn snapshot_before_an_unreadable_one_is_used_if_it_exists() {
    let folder = used();
    fs::copy(folder.path().join("snapshot-0"), folder.path().join("snapshot-2")).unwrap();
    let recovered = open(folder.path()).1.unwrap();
    assert_eq!((recovered.snapshot, recovered.records.len()), (snapshot(0), 4));
    assert!(!names(folder.path()).contains(&"snapshot-2".into()));

    change(&folder.path().join("snapshot-0"), 200);
    let refused = refusal(folder.path());
    assert!(refused.contains("snapshot-0: the snapshot is damaged"), "{refused}");
    assert!(refused.ends_with(ADVICE));
}

#[test]
fn missing_entries_are_detected() {
    let folder = used();
    let (mut storage, _) = open(folder.path());
    persist(&mut storage, plain(1, vec![entry(9)]));
    drop(storage);
    let flaw = "DIR: entries are missing between 3 and 9";
    assert_eq!(refusal(folder.path()), format!("{flaw}. {ADVICE}"));
}

/// Writes twelve times the size of a segment.
#[test]
fn snapshots_keep_the_log_short() {
    let folder = used();
    let (mut storage, _) = open(folder.path());
    let bytes = usize::try_from(SEGMENT_BYTES).unwrap() * 3 / 4;
    for round in 1..=12 {
        persist(&mut storage, plain(round, vec![entry_of(3 + round, bytes)]));
        save(&mut storage, snapshot(3 + round));
        let segments = names(folder.path()).iter().filter(|name| name.starts_with("log-")).count();
        // The current one, one made ahead, and one or two that are about to be deleted.
        assert!(segments <= 4, "{segments}");
    }
    drop(storage);
    let (storage, recovered) = open(folder.path());
    let recovered = recovered.unwrap();
    assert_eq!(recovered.snapshot, snapshot(15));
    assert_eq!(recovered.records[0], hard_state(1), "the hard state outlives its segment");
    drop(storage);
    let snapshots: Vec<_> =
        names(folder.path()).into_iter().filter(|name| name.starts_with("snapshot-")).collect();
    assert_eq!(snapshots, ["snapshot-15"]);
}

#[test]
fn snapshot_of_the_leader_replaces_the_log_before_it() {
    let folder = used();
    let (mut storage, _) = open(folder.path());
    let records = vec![restored(50), entry(51)];
    let late = Persist { number: 1, snapshot: Some(snapshot(50)), records: records.clone() };
    persist(&mut storage, late);
    persist(&mut storage, plain(2, vec![entry(52)]));
    drop(storage);
    let recovered = open(folder.path()).1.unwrap();
    assert_eq!(recovered.snapshot, snapshot(50));
    let tail = [records, vec![entry(52)]].concat();
    assert!(recovered.records.ends_with(&tail));
}

#[test]
fn history_of_a_discarded_replica_is_deleted() {
    let folder = used();
    let create = |history: &Path| {
        fs::create_dir(history).unwrap();
        fs::write(history.join("1"), "records").unwrap();
    };
    let (mut storage, _) = open(folder.path());
    let old = storage.history();
    create(&old);
    storage.discard(&[]).unwrap();
    assert!(!old.exists());

    // The thread of the old history was slow.
    let new = storage.history();
    create(&old);
    create(&new);
    persist(&mut storage, first());
    drop(storage);
    let _storage = open(folder.path());
    assert_eq!((old.exists(), new.exists()), (false, true));
}

#[test]
fn discarded_folder_belongs_to_a_new_replica() {
    let folder = used();
    let (mut storage, _) = open(folder.path());
    let before = storage.replica();
    storage.discard(&[]).unwrap();
    let after = storage.replica();
    assert_ne!(before, after);
    assert!(folder.path().join("discarded").exists());
    persist(&mut storage, first());
    persist(&mut storage, plain(2, vec![entry(1)]));
    let until = Instant::now() + TIMEOUT;
    while folder.path().join("discarded").exists() {
        assert!(Instant::now() < until, "it is deleted when the new state is persisted");
        std::thread::yield_now();
    }
    drop(storage);
    let (storage, recovered) = open(folder.path());
    assert_eq!(storage.replica(), after);
    assert_eq!(recovered.unwrap().records, [hard_state(1), entry(1)]);
}

/// Earlier requests still wait for a segment when the snapshot is persisted.
#[test]
fn snapshot_replaces_the_log_only_after_the_records_that_follow_it_are_persisted() {
    let path = tempfile::tempdir().unwrap();
    let folder = Arc::new(DataFolder::open(path.path()).unwrap());
    let identity = folder.identify(&owner()).unwrap();
    let (events, mut reported) = unbounded_channel();
    let ((snapshots_tx, snapshots), (segments_tx, _segments)) = (channel(), channel());
    let (requests_tx, requests) = channel();
    let state = (FolderState::new(&identity), LogSize::Fixed);
    let others = (snapshots_tx, segments_tx);
    let log = LogWriter::new(Arc::clone(&folder), identity, state, events, others, Arc::default());
    let log = log.unwrap();
    let create = |number| {
        let path = folder.segment(number);
        file_io::Segment::create(&path, SEGMENT_BYTES).unwrap();
        let file = file_io::Segment::open(&path).unwrap();
        let segment = messages::ReadySegment { number, bytes: SEGMENT_BYTES, file };
        requests_tx.send(ToLogWriter::Created(segment)).unwrap();
    };
    const MIB: usize = 1 << 20;
    create(1);
    let records = vec![restored(50), entry_of(51, 14 * MIB)];
    let late = Persist { number: 3, snapshot: Some(snapshot(50)), records };
    for persist in
        [plain(1, vec![entry_of(1, 14 * MIB)]), plain(2, vec![entry_of(2, 3 * MIB)]), late]
    {
        requests_tx.send(ToLogWriter::Persist(persist)).unwrap();
    }
    let thread = std::thread::spawn(move || log.run(&requests, &channel().1));
    let mut next = || reported.blocking_recv().expect("it is running");
    assert_eq!(next(), StorageEvent::Persisted(1));
    assert!(matches!(snapshots.recv_timeout(TIMEOUT), Ok(ToSnapshotWriter::Store(_))));
    requests_tx.send(ToLogWriter::Stored(50)).unwrap();
    create(2);
    assert_eq!(next(), StorageEvent::Persisted(2));
    // This event comes last, after all that could be written.
    requests_tx.send(ToLogWriter::Full(io::Error::other("no log-3"))).unwrap();
    assert_eq!(next(), StorageEvent::Full("no log-3".into()));
    let request = snapshots.try_recv();
    assert!(request.is_err(), "the old log is still needed: {request:?}");
    create(3);
    assert_eq!(next(), StorageEvent::Persisted(3));
    let request = snapshots.recv_timeout(TIMEOUT);
    assert!(matches!(request, Ok(ToSnapshotWriter::DeleteBefore(50))));
    requests_tx.send(ToLogWriter::Stop).unwrap();
    thread.join().unwrap();
}

/// It is started again before it has joined its cluster.
#[test]
fn unused_folder_belongs_to_the_role_that_writes_it_first() {
    let folder = tempfile::tempdir().unwrap();
    open(folder.path());
    let changed = FolderOwner { witness: true, ..owner() };
    let (mut storage, _) = open_as(folder.path(), changed.clone()).unwrap();
    persist(&mut storage, first());
    drop(storage);
    open_as(folder.path(), changed).unwrap();
}

/// It may have voted, but it has no state that others rely on.
#[test]
fn replica_without_a_snapshot_starts_as_a_new_one() {
    let folder = tempfile::tempdir().unwrap();
    let (mut storage, _) = open(folder.path());
    let before = storage.replica();
    persist(&mut storage, plain(1, vec![hard_state(3)]));
    drop(storage);
    let (storage, recovered) = open(folder.path());
    assert_eq!(recovered, None);
    assert_ne!(storage.replica(), before);
}

#[test]
fn replica_that_has_persisted_nothing_keeps_its_id() {
    let folder = tempfile::tempdir().unwrap();
    let before = open(folder.path()).0.replica();
    assert_eq!(open(folder.path()).0.replica(), before);
}

/// A file system of limited size. It is unmounted on drop.
struct SmallDisk(TempDir);

impl SmallDisk {
    fn new(megabytes: u32) -> Self {
        let at = tempfile::tempdir().unwrap();
        let mut mount = Command::new("mount");
        mount.args(["-t", "tmpfs", "-o", &format!("size={megabytes}m"), "tmpfs"]).arg(at.path());
        assert!(mount.status().unwrap().success());
        Self(at)
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        let unmounted = Command::new("umount").arg("--lazy").arg(self.0.path()).status();
        assert!(unmounted.unwrap().success());
    }
}

#[test]
fn full_disk_is_reported_and_writing_resumes_when_there_is_space() {
    if lacks(&[Need::Root]) {
        return;
    }
    let disk = SmallDisk::new(56);
    let path = disk.0.path().join("data");
    let ballast = disk.0.path().join("ballast");
    let (mut storage, _) = open(&path);
    persist(&mut storage, first());
    // Two segments exist or are being created. There is no space for a third one.
    fs::write(&ballast, vec![1; 16 << 20]).unwrap();
    let bytes = usize::try_from(SEGMENT_BYTES).unwrap() * 3 / 4;
    persist(&mut storage, plain(2, vec![entry_of(1, bytes)]));
    persist(&mut storage, plain(3, vec![entry_of(2, bytes)]));
    storage.persist(plain(4, vec![entry_of(3, bytes)]));
    let StorageEvent::Full(reason) = next(&mut storage) else { panic!("the disk is full") };
    assert!(reason.starts_with("log-3 can't be created: No space left on device"), "{reason}");
    fs::remove_file(&ballast).unwrap();
    let mut events = [next(&mut storage), next(&mut storage)];
    events.sort_by_key(|event| *event == StorageEvent::SpaceAvailable);
    assert_eq!(events, [StorageEvent::Persisted(4), StorageEvent::SpaceAvailable]);
    drop(storage);
    assert_eq!(open(&path).1.unwrap().records.iter().filter(|record| record.index == 3).count(), 1);
}

#[test]
fn link_at_the_name_of_a_temporary_file_is_not_followed() {
    let folder = tempfile::tempdir().unwrap();
    let (path, target) = (folder.path().join("log-1"), folder.path().join("target"));
    std::os::unix::fs::symlink(&target, file_io::temporary(&path)).unwrap();
    file_io::write_whole(&path, file_io::Kind::Segment, |_| Ok(())).unwrap();
    assert!(path.exists() && !target.exists());
}
