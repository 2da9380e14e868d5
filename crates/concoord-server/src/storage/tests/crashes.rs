//! The process crashes, or its disk fails, at each file operation of the storage. What it had
//! acknowledged must still exist when the folder is opened again.

use std::fmt::Write as _;
use std::io::Write as _;
use std::os::unix::process::ExitStatusExt;
use std::process::{Command, Output};

use concoord_test::at_once;

use super::*;
use crate::storage::discard::delete_discarded_for;
use crate::storage::segment_allocator::RETRY;

/// The environment variable that names the data folder for [`storage_process`].
const FOLDER: &str = "CONCOORD_TEST_FOLDER";

/// The fail points, and after how many successful operations each one fails.
const FAIL_POINTS: [(&str, &[u32]); 23] = [
    ("create-identity", &[0, 1]),
    ("write-identity", &[0, 1]),
    ("sync-identity", &[0, 1]),
    ("rename-identity", &[0, 1]),
    ("folder-identity", &[0, 1]),
    ("create-segment", &[0, 1, 2]),
    ("write-segment", &[0, 1]),
    ("preallocate-segment", &[0, 1, 2]),
    ("sync-segment", &[0, 1]),
    ("rename-segment", &[0, 1, 2]),
    ("folder-segment", &[0, 1, 3]),
    ("open-segment", &[0, 1]),
    ("append-segment", &[0, 1, 3, 5]),
    ("flush-segment", &[0, 1, 3, 5]),
    ("read-segment", &[0]),
    ("delete-segment", &[0]),
    ("create-snapshot", &[0, 1, 2]),
    ("write-snapshot", &[0, 1, 2]),
    ("append-snapshot", &[0, 1, 2]),
    ("sync-snapshot", &[0, 1, 2]),
    ("rename-snapshot", &[0, 1, 2]),
    ("folder-snapshot", &[0, 1, 2]),
    ("delete-snapshot", &[0, 1]),
];

/// What the storage acknowledged.
#[derive(Debug, Default)]
struct Acknowledged {
    replica: Option<String>,
    /// The last acknowledged entry, if there was any acknowledgement.
    last: Option<u64>,
}

enum Request {
    Persist(Persist),
    Save(Snapshot),
}

/// The requests of the process. Each number is that of the last entry so far, plus 10.
fn requests() -> impl Iterator<Item = Request> {
    let large = usize::try_from(SEGMENT_BYTES).unwrap() * 3 / 4;
    let restore = Persist { number: 18, snapshot: Some(snapshot(8)), records: vec![restored(8)] };
    [
        Request::Persist(Persist { number: 10, ..first() }),
        Request::Persist(plain(12, vec![entry(1), entry(2)])),
        Request::Persist(plain(13, vec![entry_of(3, large)])),
        Request::Persist(plain(14, vec![entry_of(4, large)])),
        // Here the folder is closed and opened again.
        Request::Persist(plain(15, vec![entry(5)])),
        Request::Save(snapshot(4)),
        Request::Persist(plain(16, vec![entry(6)])),
        Request::Persist(restore),
        Request::Persist(plain(19, vec![entry(9)])),
        Request::Save(snapshot(9)),
        Request::Persist(plain(20, vec![entry(10)])),
    ]
    .into_iter()
}

#[test]
#[ignore = "other tests run it as a process"]
fn storage_process() {
    let Some(folder) = std::env::var_os(FOLDER) else { return };
    let mut requests = requests();
    if serve(Path::new(&folder), &mut requests.by_ref().take(4)) {
        serve(Path::new(&folder), &mut requests);
    }
}

/// Opens the folder, sends the requests and prints the answers. Returns false if the disk fails.
fn serve(folder: &Path, requests: &mut dyn Iterator<Item = Request>) -> bool {
    let mut storage = match Storage::open(folder, owner()) {
        Ok((storage, _)) => storage,
        Err(error) => {
            print(&format!("refused {error}"));
            return false;
        }
    };
    print(&format!("replica {}", storage.replica()));
    for request in requests {
        match request {
            Request::Persist(persist) => storage.persist(persist),
            Request::Save(snapshot) => storage.save(snapshot),
        }
        loop {
            let event = next(&mut storage);
            print(&format!("{event:?}"));
            match event {
                StorageEvent::Failed(_) => return false,
                StorageEvent::Full(_) | StorageEvent::SpaceAvailable => {}
                StorageEvent::Persisted(_) | StorageEvent::Saved(..) => break,
                StorageEvent::Read(_) => unreachable!("nothing is read"),
            }
        }
    }
    true
}

/// Prints on a new line, because the test harness may have begun one.
fn print(text: &str) {
    writeln!(io::stdout().lock(), "\n{text}").unwrap();
}

fn run(test: &str, folder: &Path, failpoints: &str) -> Output {
    Command::new(std::env::current_exe().unwrap())
        .args(["--exact", &format!("storage::tests::crashes::{test}"), "--ignored", "--nocapture"])
        .env(FOLDER, folder)
        .env("FAILPOINTS", failpoints)
        .output()
        .unwrap()
}

fn stdout(output: &Output) -> String {
    String::from_utf8_lossy(&output.stdout).into_owned()
}

/// Parses the output of [`storage_process`].
fn acknowledged(printed: &str) -> Acknowledged {
    let mut all = Acknowledged::default();
    for line in printed.lines() {
        if let Some(replica) = line.strip_prefix("replica ") {
            let before = all.replica.replace(replica.into());
            assert!(before.is_none() || before == all.replica, "another replica: {printed}");
        }
        if let Some(number) = line.strip_prefix("Persisted(") {
            let number: u64 = number.trim_end_matches(')').parse().unwrap();
            all.last = Some(number - 10);
        }
    }
    all
}

/// Opens the folder and checks that it contains everything that was acknowledged.
fn check(folder: &Path, printed: &str) -> Acknowledged {
    let all = acknowledged(printed);
    let (storage, recovered) = match Storage::open(folder, owner()) {
        Ok(opened) => opened,
        Err(error) => panic!("{error}: {printed}"),
    };
    let Some(recovered) = recovered else {
        assert_eq!(all.last, None, "everything is lost: {printed}");
        return all;
    };
    assert_eq!(Some(storage.replica().to_string()), all.replica, "{printed}");
    let Recovered { snapshot: found, records } = recovered;
    assert_eq!(found, snapshot(found.index), "{printed}");
    let mut last = found.index;
    for record in &records {
        match record.kind {
            RecordKind::HardState => assert_eq!(*record, hard_state(1), "{printed}"),
            RecordKind::Restored => assert_eq!(*record, restored(8), "{printed}"),
            RecordKind::Entry | RecordKind::Change | RecordKind::Alone => {
                assert_eq!(*record, entry_of(record.index, record.payload.len()), "{printed}");
                last = last.max(record.index);
            }
        }
    }
    assert!(last >= all.last.unwrap_or(0), "{last} is the last: {printed}");
    assert!(all.last.is_none() || records.contains(&hard_state(1)), "no hard state: {printed}");
    all
}

/// Runs a process for each fail point. `how` is what happens there.
fn fail_everywhere(how: &str, check_end: impl Fn(&Output, &str)) {
    let mut table = String::new();
    for (name, times) in FAIL_POINTS {
        for before in times {
            let folder = tempfile::tempdir().unwrap();
            let passes = if *before > 0 { format!("{before}*off->") } else { String::new() };
            let failpoints = format!("storage::{name}={passes}return({how})");
            let output = run("storage_process", folder.path(), &failpoints);
            let printed = format!("{failpoints}\n{}", stdout(&output));
            check_end(&output, &printed);
            let last = check(folder.path(), &printed).last;
            writeln!(table, "{name:<20} {before}  {how:<6} acknowledged {last:?}").unwrap();
        }
    }
    writeln!(io::stdout().lock(), "{table}").unwrap();
}

#[test]
fn everything_is_acknowledged_without_a_failure() {
    let folder = tempfile::tempdir().unwrap();
    let printed = stdout(&run("storage_process", folder.path(), ""));
    assert_eq!(check(folder.path(), &printed).last, Some(10), "{printed}");
}

#[test]
fn crash_at_any_file_operation_loses_no_acknowledged_data() {
    const ABORTED: i32 = 6;
    fail_everywhere("abort", |output, printed| {
        assert_eq!(output.status.signal(), Some(ABORTED), "it did not abort: {printed}");
    });
}

#[test]
#[ignore = "it belongs to `make test-long`"]
fn disk_error_at_any_file_operation_loses_no_acknowledged_data() {
    fail_everywhere("EIO", |output, printed| {
        assert!(output.status.success(), "{printed}");
        let reported = ["Failed(", "Err(", "refused "].iter().any(|word| printed.contains(word));
        // Some errors do no harm: an old file is not deleted, or a future one does not exist yet.
        let complete = printed.contains("Persisted(20)");
        assert!(reported || complete, "{printed}");
    });
}

/// Tears each of the first four batches. Some have many blocks.
#[test]
fn torn_write_was_never_acknowledged() {
    for (before, last) in [(0, None), (1, Some(0)), (2, Some(2)), (3, Some(3))] {
        let folder = tempfile::tempdir().unwrap();
        let passes = if before > 0 { format!("{before}*off->") } else { String::new() };
        let failpoints = format!("storage::tear-segment={passes}return");
        let output = run("storage_process", folder.path(), &failpoints);
        assert!(!output.status.success());
        assert_eq!(check(folder.path(), &stdout(&output)).last, last);
    }
}

#[test]
#[ignore = "other tests run it as a process"]
fn shrinking_process() {
    let Some(folder) = std::env::var_os(FOLDER) else { return };
    let (mut storage, _) = sizes::open_growing(Path::new(&folder));
    save(&mut storage, snapshot(3));
    storage.truncator()(3);
}

#[test]
fn crash_while_large_segments_are_replaced_loses_nothing() {
    for point in [
        "rename-segment=return(abort)",
        "open-segment=2*off->return(abort)",
        "tear-segment=return",
        "delete-segment=return(abort)",
    ] {
        let folder = used();
        let output = run("shrinking_process", folder.path(), &format!("storage::{point}"));
        assert!(output.status.signal().is_some(), "{point}: {output:?}");
        let (storage, recovered) = sizes::open_growing(folder.path());
        let recovered = recovered.unwrap();
        assert_eq!(recovered.snapshot, snapshot(3), "{point}");
        assert!(recovered.records.contains(&hard_state(1)), "{point}");
        drop(storage);
        assert!(sizes::is_small(folder.path()), "{point}");
    }
}

#[test]
fn error_of_an_unreadable_log_says_what_to_do() {
    let folder = tempfile::tempdir().unwrap();
    let failpoints = "storage::read-segment=return(EIO)";
    let printed = stdout(&run("storage_process", folder.path(), failpoints));
    let printed = printed.replace(folder.path().to_str().unwrap(), "DIR");
    let flaw = "refused DIR: log-1 can't be read: Input/output error (os error 5)";
    assert!(printed.contains(&format!("{flaw}. {ADVICE}")), "{printed}");
}

/// Checks that the storage reports the failure once, waits, and then persists everything.
fn check_wait(failpoint: &str, reason: &str) {
    let folder = tempfile::tempdir().unwrap();
    let printed = stdout(&run("storage_process", folder.path(), &format!("storage::{failpoint}")));
    let reports: Vec<_> = printed.lines().filter(|line| line.starts_with("Full(")).collect();
    assert!(matches!(reports[..], [report] if report.contains(reason)), "{printed}");
    assert!(printed.contains("\nSpaceAvailable\n"), "{printed}");
    assert_eq!(check(folder.path(), &printed).last, Some(10), "{printed}");
}

#[test]
fn snapshot_that_the_log_needs_is_tried_again_while_the_disk_is_full() {
    let reason = "the snapshot at 0 can't be written: No space left on device";
    check_wait("write-snapshot=1*return(ENOSPC)", reason);
}

/// A file system that copies on write needs space to overwrite a segment.
#[test]
fn write_to_the_log_is_tried_again_while_the_disk_is_full() {
    let reason = "can't be written: No space left on device";
    check_wait("append-segment=1*off->2*return(ENOSPC)", reason);
}

#[test]
fn marking_a_folder_as_used_waits_for_space() {
    let reason = "identity can't be written: No space left on device";
    check_wait("write-identity=1*off->2*return(ENOSPC)", reason);
}

/// Connections of clients may have used all of them. This does not mean that the disk is faulty.
#[test]
fn file_creation_is_tried_again_when_descriptors_run_out() {
    let cases = [
        ("create-segment", "log-1 can't be created"),
        ("open-segment", "log-1 can't be created"),
        ("create-snapshot", "the snapshot at 0 can't be written"),
        ("folder-snapshot", "the snapshot at 0 can't be written"),
    ];
    at_once(cases, |(name, file)| {
        check_wait(&format!("{name}=1*return(EMFILE)"), &format!("{file}: Too many open files"));
    });
}

#[test]
fn discarded_state_is_deleted_when_a_request_waits_for_space() {
    for point in ["create-segment=", "write-identity=1*off->", "write-snapshot="] {
        let folder = used();
        let failpoints = format!("storage::{point}return(ENOSPC)");
        let output = run("discard_and_wait_for_space_process", folder.path(), &failpoints);
        assert!(output.status.success(), "{failpoints}: {output:?}");
        assert_eq!(open(folder.path()).1, None, "{failpoints}");
    }
}

#[test]
fn discarded_state_is_kept_if_its_space_would_help_no_request() {
    let cases = [
        ("create-segment=return(EMFILE)", "log-1 can't be created"),
        ("write-identity=1*off->return(EMFILE)", "identity can't be written"),
        ("write-snapshot=return(EMFILE)", "the snapshot at 0 can't be written"),
        // Only the spare segment lacks space. Either failure may be reported first.
        ("create-segment=1*off->return(ENOSPC)", "can't be"),
    ];
    // A process that starts inherits the locks of all open folders for a moment. So these come first.
    let cases = cases.map(|(point, reason)| {
        let folder = used();
        let state = open(folder.path()).1;
        (point, reason, folder, state)
    });
    at_once(cases, |(point, reason, folder, state)| {
        // The new replica never gets a state, which would replace the old one.
        let failpoints = format!("storage::{point};storage::sync-snapshot=return(EMFILE)");
        let output = run("discard_and_wait_for_a_retry_process", folder.path(), &failpoints);
        assert!(output.status.success(), "{failpoints}: {output:?}");
        assert!(stdout(&output).contains(reason), "{failpoints}: {output:?}");
        check_discarded(folder.path(), state.as_ref());
    });
}

#[test]
fn discarded_state_is_kept_if_it_is_smaller_than_the_missing_space() {
    let folder = used();
    let (mut storage, _) = open(folder.path());
    storage.discard(&[]).unwrap();
    let discarded = folder.path().join("discarded");
    let files = fs::read_dir(&discarded).unwrap();
    let bytes: u64 = files.map(|file| file.unwrap().metadata().unwrap().len()).sum();
    assert!(bytes > SEGMENT_BYTES);
    assert!(!delete_discarded_for(folder.path(), bytes));
    assert!(discarded.join("was").exists());
    assert!(delete_discarded_for(folder.path(), bytes - 1));
    assert!(!discarded.exists());
}

/// Discards the state, and sends requests that have to wait.
fn discard_and_wait(folder: &Path) -> Storage {
    let (mut storage, _) = open(folder);
    storage.discard(&[]).unwrap();
    storage.persist(plain(0, vec![hard_state(1)]));
    storage.persist(first());
    loop {
        if let StorageEvent::Full(reason) = next(&mut storage) {
            print(&reason);
            return storage;
        }
    }
}

#[test]
#[ignore = "other tests run it as a process"]
fn discard_and_wait_for_space_process() {
    let Some(folder) = std::env::var_os(FOLDER).map(PathBuf::from) else { return };
    let mut storage = discard_and_wait(&folder);
    let start = Instant::now();
    while folder.join("discarded").exists() {
        assert!(start.elapsed() < TIMEOUT);
        std::thread::sleep(RETRY / 10);
    }
    assert!(storage.threads.take().unwrap().end(TIMEOUT), "it stops although the disk is full");
}

#[test]
#[ignore = "other tests run it as a process"]
fn discard_and_wait_for_a_retry_process() {
    let Some(folder) = std::env::var_os(FOLDER) else { return };
    let _storage = discard_and_wait(Path::new(&folder));
    std::thread::sleep(RETRY * 3 / 2);
}

/// After a crash during a discard, the folder has the complete state of the old replica, or belongs
/// to the new one and has the complete old state in `discarded`.
#[test]
#[ignore = "it belongs to `make test-long`"]
fn crash_during_a_discard_leaves_the_folder_to_one_of_the_replicas() {
    for (name, is_before) in [
        ("create-discarded", true),
        ("create-discarded=1*off->", true),
        ("write-discarded", true),
        ("rename-discarded", true),
        ("folder-discarded", true),
        ("folder-discarded=1*off->", true),
        ("create-identity", true),
        ("rename-identity", true),
        ("folder-identity", false),
        ("move-discarded", false),
        ("move-discarded=1*off->", false),
        ("folder-discarded=2*off->", false),
        ("folder-discarded=3*off->", false),
        ("finish-discarded", false),
        ("folder-discarded=4*off->", false),
        ("folder-segment", false),
    ] {
        let folder = used();
        let (storage, state) = open(folder.path());
        let before = storage.replica();
        drop(storage);
        let point = if name.contains('=') { name.to_owned() } else { format!("{name}=") };
        let output =
            run("discard_process", folder.path(), &format!("storage::{point}return(abort)"));
        assert!(!output.status.success(), "{name}");
        let (storage, recovered) = open(folder.path());
        assert_eq!(storage.replica() == before, is_before, "{name}");
        assert!(!folder.path().join("discarding").exists(), "{name}");
        if is_before {
            assert_eq!(recovered, state, "{name}");
            assert!(!folder.path().join("discarded").exists(), "{name}");
        } else {
            assert_eq!(recovered, None, "{name}");
            check_discarded(folder.path(), state.as_ref());
        }
    }
}

/// Checks that `discarded` has the complete state, and can't be opened as a data folder before an
/// operator changes it.
fn check_discarded(folder: &Path, state: Option<&Recovered>) {
    let discarded = folder.join("discarded");
    let refused = refusal(&discarded);
    assert!(refused.contains("contains was, which is not a file of a replica"), "{refused}");
    fs::rename(discarded.join("was"), discarded.join("identity")).unwrap();
    assert_eq!(open(&discarded).1.as_ref(), state);
}

/// The process crashes while it deletes the old state. The next start deletes the rest.
#[test]
fn discarded_state_is_deleted_when_the_new_state_is_persisted() {
    for name in ["delete-discarded", "delete-discarded=1*off->", "folder-discarded=6*off->"] {
        let folder = used();
        let point = if name.contains('=') { name.to_owned() } else { format!("{name}=") };
        let failpoints = format!("storage::{point}return(abort)");
        let output = run("discard_and_persist_process", folder.path(), &failpoints);
        assert!(!output.status.success(), "{name}");
        let looks_complete = folder.path().join("discarded/was").exists();
        assert_eq!(looks_complete, name == "delete-discarded", "{name}");
        let (_, recovered) = open(folder.path());
        assert_eq!(recovered.map(|recovered| recovered.snapshot), first().snapshot, "{name}");
        assert!(!folder.path().join("discarded").exists(), "{name}");
    }
}

#[test]
#[ignore = "other tests run it as a process"]
fn discard_and_persist_process() {
    let Some(folder) = std::env::var_os(FOLDER) else { return };
    let (mut storage, _) = open(Path::new(&folder));
    storage.discard(&[]).unwrap();
    persist(&mut storage, first());
    // Another thread deletes the old state, and ends the process at the fail point.
    let until = Instant::now() + TIMEOUT;
    while Instant::now() < until {
        std::thread::yield_now();
    }
}

#[test]
#[ignore = "other tests run it as a process"]
fn discard_process() {
    let Some(folder) = std::env::var_os(FOLDER) else { return };
    let (mut storage, _) = open(Path::new(&folder));
    storage.discard(&[]).unwrap();
}
