//! The journal with checkpoints, which go to the store.

use concoord_protocol::code::Direction;
use concoord_protocol::message::ExportPage;
use concoord_protocol::message::TablePart;
use concoord_store::{NamedChanges, Tables};

use super::*;
use crate::replica::SavedChanges;

/// Returns everything that can be sent now.
fn sent(journal: &mut Journal) -> Vec<String> {
    let next = || {
        let mut to = BytesMut::new();
        let request = match journal.send(&mut to) {
            NextMessage::Nothing => return None,
            NextMessage::Frame => last_request(to),
            NextMessage::SaveState(request, _) => request,
            NextMessage::RestoreState(_) => ToWorker::Restore,
        };
        if let ToWorker::SaveChanges(number, _) = request {
            return Some(format!("save {number}"));
        }
        let call = calls_of(&request).first();
        Some(call.map_or_else(|| format!("{request:?}"), |call| format!("call {}", call.number)))
    };
    std::iter::from_fn(next).collect()
}

fn answer(journal: &mut Journal, answer: FromWorker) -> Option<Event> {
    journal.receive(answer).unwrap()
}

/// Ends the checkpoint with that number. Returns what the core is told.
fn end(journal: &mut Journal, number: u64, saved: SavedChanges) -> Option<SavedChanges> {
    let id = SnapshotId::Core(number);
    answer(journal, FromWorker::Checkpointed(id, Ok(())));
    assert_eq!(journal.checkpoint_of(id), Some(number));
    let Event::Changes(reported, saved) = journal.receive_changes(number, saved)? else { panic!() };
    assert_eq!(reported, number);
    Some(saved)
}

/// Changes of records, each with its key and its value.
fn changes(records: &[(&'static str, &'static str)]) -> NamedChanges {
    let mut changes = NamedChanges::default();
    records.iter().for_each(|(key, value)| changes.of("class").put(*key, 0, *value));
    changes
}

fn complete(records: &[(&'static str, &'static str)]) -> SavedChanges {
    SavedChanges::Complete(Tables::new(), changes(records))
}

fn failed() -> SavedChanges {
    SavedChanges::Failed("out of memory".into())
}

/// Returns a journal whose worker has run call 1, and has yet to answer checkpoint 2 and call 3.
fn at_checkpoint() -> Journal {
    let mut journal = Journal::new(MINUTE, MINUTE);
    for action in [apply(1), WorkerAction::SaveChanges(2, Version::V2), apply(3)] {
        journal.add(action);
    }
    assert_eq!(sent(&mut journal), ["call 1", "save 2", "call 3"]);
    answer(&mut journal, done(1));
    journal
}

#[test]
fn new_worker_waits_until_the_last_checkpoint_is_stored_and_repeats_only_later_steps() {
    let mut journal = at_checkpoint();
    assert!(end(&mut journal, 2, complete(&[])).is_some());
    answer(&mut journal, done(3));
    journal.add(WorkerAction::SaveChanges(4, Version::V2));
    journal.add(apply(5));
    sent(&mut journal);
    assert!(end(&mut journal, 4, complete(&[])).is_some());
    answer(&mut journal, done(5));

    assert!(journal.worker_ended().is_none());
    assert_eq!(send(&mut journal), 0);
    journal.add(WorkerAction::Stored(2));
    assert_eq!(send(&mut journal), 0, "the store has only the checkpoint before");
    assert!(!journal.observe(None, 2 * MINUTE), "the wait has no timeout");
    journal.add(WorkerAction::Stored(4));
    assert_eq!(sent(&mut journal), ["Open", "Stored(4)", "call 5"]);
    assert!(answer(&mut journal, FromWorker::Restored(Ok(()))).is_none());
    assert!(answer(&mut journal, done(5)).is_none(), "the core has that result");
}

#[test]
fn running_worker_does_not_wait_for_the_store_and_is_told_once() {
    let mut journal = at_checkpoint();
    end(&mut journal, 2, complete(&[]));
    journal.add(apply(4));
    assert_eq!(sent(&mut journal), ["call 4"]);
    journal.add(WorkerAction::Stored(2));
    journal.add(apply(5));
    assert_eq!(sent(&mut journal), ["Stored(2)", "call 5"]);
}

#[test]
fn failed_checkpoint_that_succeeds_when_it_is_repeated_loses_no_change() {
    for first in [failed(), SavedChanges::Incomplete] {
        let mut journal = at_checkpoint();
        assert!(!journal.checkpoints().needs_another(2));
        assert!(end(&mut journal, 2, first).is_some());
        assert!(journal.checkpoints().needs_another(2));
        answer(&mut journal, done(3));
        journal.worker_ended();
        journal.add(WorkerAction::SaveChanges(4, Version::V2));
        assert!(!journal.checkpoints().needs_another(2));
        assert_eq!(sent(&mut journal), ["call 1", "save 2", "call 3", "save 4"]);
        answer(&mut journal, done(1));
        let repeated = end(&mut journal, 2, complete(&[("a", "old"), ("b", "old")]));
        assert!(repeated.is_none(), "the core has given it up");
        answer(&mut journal, done(3));
        let Some(SavedChanges::Complete(_, all)) = end(&mut journal, 4, complete(&[("b", "new")]))
        else {
            panic!("it is complete")
        };
        assert_eq!(all, changes(&[("a", "old"), ("b", "new")]));
        assert!(journal.checkpoints().failure.is_none() && !journal.checkpoints().needs_another(2));
    }
}

#[test]
fn checkpoint_that_only_a_later_worker_has_completed_is_no_start_for_the_next_one() {
    let mut journal = at_checkpoint();
    end(&mut journal, 2, failed());
    answer(&mut journal, done(3));
    for _ in 0..2 {
        journal.worker_ended();
        assert_eq!(sent(&mut journal), ["call 1", "save 2", "call 3"]);
        answer(&mut journal, done(1));
        end(&mut journal, 2, complete(&[("a", "old")]));
        answer(&mut journal, done(3));
    }
}

#[test]
fn checkpoint_at_which_two_workers_crash_stops_calls_until_it_is_skipped() {
    let mut journal = at_checkpoint();
    assert!(journal.worker_ended().is_none(), "the first crash may have another cause");
    assert_eq!(sent(&mut journal), ["call 1", "save 2", "call 3"]);
    answer(&mut journal, done(1));
    assert!(matches!(journal.worker_ended(), Some(Event::CheckpointCrashed(2))));
    assert_eq!(send(&mut journal), 0);
    let skipped = journal.add(WorkerAction::Skip(2));
    assert!(matches!(skipped, Some(Event::Changes(2, SavedChanges::Failed(_)))));
    assert!(matches!(journal.checkpoints().failure, Some((2, _))));
    assert_eq!(sent(&mut journal), ["call 1", "call 3"]);
    answer(&mut journal, done(1));
    assert!(matches!(answer(&mut journal, done(3)), Some(Event::Done(..))));
}

/// A worker collects its answers, and loses them when it crashes.
#[test]
fn call_that_crashes_workers_does_not_count_against_the_checkpoint_or_the_restore_before_it() {
    let checkpointed = FromWorker::Checkpointed(SnapshotId::Core(1), Ok(()));
    for (work, ended) in [
        (WorkerAction::SaveChanges(1, Version::V2), checkpointed),
        (WorkerAction::Open(Tables::new()), FromWorker::Restored(Ok(()))),
    ] {
        let mut journal = Journal::new(MINUTE, MINUTE);
        journal.add(work);
        journal.add(apply(2));
        for _ in 0..2 {
            assert_eq!(send(&mut journal), 2);
            journal.observe(Some(fake_worker::mark(&fake_worker::call(2, "add"))), Duration::ZERO);
            assert!(journal.worker_ended().is_none());
        }
        assert_eq!(send(&mut journal), 1);
        answer(&mut journal, ended);
        assert!(matches!(journal.report_quarantined(), Some(Event::VerdictNeeded(2, _))));
    }
}

#[test]
fn crashes_at_a_checkpoint_are_counted_although_an_earlier_one_is_repeated() {
    let mut journal = at_checkpoint();
    end(&mut journal, 2, failed());
    answer(&mut journal, done(3));
    journal.add(WorkerAction::SaveChanges(4, Version::V2));
    sent(&mut journal);
    assert!(journal.worker_ended().is_none());
    sent(&mut journal);
    answer(&mut journal, done(1));
    end(&mut journal, 2, failed());
    answer(&mut journal, done(3));
    assert!(matches!(journal.worker_ended(), Some(Event::CheckpointCrashed(4))));
}

#[test]
fn checkpoint_with_a_call_that_must_be_skipped_is_not_used() {
    let mut journal = at_checkpoint();
    journal.add(WorkerAction::Skip(1));
    // The answer was on its way.
    assert!(end(&mut journal, 2, complete(&[("a", "wrong")])).is_none());
    journal.worker_ended();
    assert_eq!(sent(&mut journal), ["call 1", "save 2", "call 3"]);
}

#[test]
fn export_that_a_checkpoint_overtakes_is_still_delivered() {
    for crashes in [false, true] {
        let mut journal = Journal::new(MINUTE, MINUTE);
        let page = ExportPage {
            class: "class".into(),
            part: TablePart::End,
            direction: Direction::Forward,
            renamed: [].into(),
            version: Version::V2,
        };
        journal.export(Some(page));
        journal.add(WorkerAction::SaveChanges(1, Version::V2));
        let export = sent(&mut journal).remove(0);
        end(&mut journal, 1, complete(&[]));
        if crashes {
            journal.worker_ended();
            journal.add(WorkerAction::Stored(1));
            assert_eq!(sent(&mut journal), ["Open", "Stored(1)", &export]);
        }
        assert_eq!(send(&mut journal), 0);
        journal.receive_state(SnapshotId::Export(1), Ok("page".into()));
        assert_eq!(journal.take_exported().unwrap().unwrap(), "page");
        assert_eq!(journal.requests, RequestList::default());
    }
}
