//! The journal in version 1, which keeps a dump of all objects.

use super::super::request_list::JOURNAL_CALLS_MAX;
use super::*;

fn apply(number: u64) -> WorkerAction {
    let calls = vec![fake_worker::call(number, "add")];
    let version = Version::V1;
    WorkerAction::Apply { rewound_ms: 0, index: number, time_ms: 0, clock_ms: 0, version, calls }
}

/// The requests of a journal that contains only this call, which the worker has received.
fn only_answered(number: u64) -> RequestList {
    let mut journal = Journal::new(MINUTE, MINUTE);
    journal.add(apply(number));
    send(&mut journal);
    journal.receive(done(number)).unwrap();
    journal.requests
}

fn state(has_sets: bool) -> SavedState {
    SavedState { bytes: Bytes::from_static(b"state"), has_sets }
}

#[test]
fn long_journal_requests_a_snapshot_and_continues_from_it() {
    let mut journal = Journal::new(MINUTE, MINUTE);
    let last = JOURNAL_CALLS_MAX as u64 + 1;
    for number in 1..=last {
        journal.add(apply(number));
        send(&mut journal);
        journal.receive(done(number)).unwrap();
    }
    assert_eq!(journal.requests.unfinished_snapshot(), Some(SnapshotId::Journal(1)));
    journal.add(apply(last + 1));
    assert_eq!(send(&mut journal), 1);
    // The core has not requested this snapshot. It only learns that the state can be saved.
    let saved = journal.receive_state(SnapshotId::Journal(1), Ok(state(false)));
    assert!(matches!(saved, Some(Event::Snapshot(SnapshotId::Journal(1), Ok(_)))));
    journal.receive(done(last + 1)).unwrap();
    assert_eq!(journal.requests, only_answered(last + 1));
    journal.worker_ended();
    assert_eq!(send(&mut journal), 2, "the saved state and the call after it");
}

#[test]
fn state_with_sets_replaces_the_journal_only_at_a_checkpoint() {
    let mut journal = Journal::new(MINUTE, MINUTE);
    journal.add(apply(1));
    journal.add(WorkerAction::Snapshot(SnapshotId::Core(2)));
    send(&mut journal);
    journal.receive(done(1)).unwrap();
    let sets_found = journal.receive_state(SnapshotId::Core(2), Ok(state(true)));
    assert!(matches!(sets_found, Some(Event::SetsFound(SnapshotId::Core(2)))));
    assert!(matches!(journal.saved_state, StartingState::Loaded));
    journal.add(WorkerAction::Checkpoint(SnapshotId::Core(3), Version::V1));
    journal.add(apply(4));
    assert_eq!(send(&mut journal), 2);
    journal.receive(FromWorker::Checkpointed(SnapshotId::Core(3), Ok(()))).unwrap();
    journal.receive(done(4)).unwrap();
    let saved = journal.receive_state(SnapshotId::Core(3), Ok(state(true)));
    assert!(matches!(saved, Some(Event::Snapshot(SnapshotId::Core(3), Ok(_)))));
    assert!(matches!(&journal.saved_state, StartingState::Dump(it) if *it == state(true).bytes));
    assert_eq!(journal.requests, only_answered(4), "the call that came later");
}

#[test]
fn new_worker_repeats_the_checkpoint_at_the_same_index() {
    let mut journal = Journal::new(MINUTE, MINUTE);
    journal.add(WorkerAction::Checkpoint(SnapshotId::Core(1), Version::V1));
    send(&mut journal);
    journal.receive(FromWorker::Checkpointed(SnapshotId::Core(1), Ok(()))).unwrap();
    let lost = journal
        .receive_state(SnapshotId::Core(1), Err("the process that wrote it was killed".into()));
    assert!(matches!(lost, Some(Event::Snapshot(SnapshotId::Core(1), Err(_)))));
    journal.worker_ended();
    assert_eq!(send(&mut journal), 1);
    assert!(journal.worker_ended().is_none(), "the first crash may have another cause");
    send(&mut journal);
    assert!(matches!(journal.worker_ended(), Some(Event::Restored(Err(_)))));
}

#[test]
fn snapshot_fails_after_two_crashes() {
    let mut journal = Journal::new(MINUTE, MINUTE);
    journal.add(WorkerAction::Snapshot(SnapshotId::Core(1)));
    send(&mut journal);
    assert!(journal.worker_ended().is_none(), "the first crash may have another cause");
    send(&mut journal);
    assert!(matches!(journal.worker_ended(), Some(Event::Snapshot(SnapshotId::Core(1), Err(_)))));
}
