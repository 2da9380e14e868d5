//! The journal while it replays a log of version 1.

use super::*;

fn apply(number: u64) -> WorkerAction {
    let calls = vec![fake_worker::call(number, "add")];
    let version = Version::V1;
    WorkerAction::Apply {
        rewound_ms: 0,
        salt: None,
        index: number,
        time_ms: 0,
        clock_ms: 0,
        version,
        calls,
    }
}

#[test]
fn new_worker_repeats_the_checkpoint_at_the_same_index() {
    let mut journal = Journal::new(MINUTE, MINUTE);
    journal.add(WorkerAction::Checkpoint(SnapshotId::Core(1), Version::V1));
    send(&mut journal);
    journal.receive(FromWorker::Checkpointed(SnapshotId::Core(1), Ok(()))).unwrap();
    journal.receive_state(SnapshotId::Core(1), Ok("dump".into()));
    journal.worker_ended();
    assert_eq!(send(&mut journal), 1);
    assert!(journal.worker_ended().is_none(), "the first crash may have another cause");
    send(&mut journal);
    assert!(matches!(journal.worker_ended(), Some(Event::Restored(Err(_)))));
}

#[test]
fn hanging_step_needs_two_timeouts_and_is_its_own_culprit() {
    let mut journal = Journal::new(MINUTE, MINUTE);
    journal.add(apply(1));
    let mark = Mark { place: Place::Nth(3), ..fake_worker::mark(&fake_worker::call(1, "add")) };
    for _ in 0..2 {
        assert_eq!(send(&mut journal), 1);
        journal.observe(Some(mark.clone()), Duration::ZERO);
        assert!(journal.observe(Some(mark.clone()), 2 * MINUTE));
        journal.worker_ended();
    }
    assert_eq!(send(&mut journal), 0);
    let Some(Event::VerdictNeeded(1, report)) = journal.report_quarantined() else {
        panic!("no verdict is needed")
    };
    assert_eq!(report.culprit, Some(Culprit { place: Place::Own, method: None, was_slow: false }));
}
