//! Tests of the journal without a worker.

mod blocks;
mod restarts;
mod stored;

use bytes::BytesMut;
use concoord_protocol::call::{CallId, SessionId};
use concoord_protocol::message::{FromWorker, HostedStep, SnapshotId, read_message, take_frame};
use concoord_protocol::version::Version;
use concoord_test::fake_worker;

use super::request_list::calls_of;
use super::*;

const NOW: Duration = Duration::from_secs(1);
const MINUTE: Duration = Duration::from_secs(60);

fn apply(number: u64) -> WorkerAction {
    let call = fake_worker::call(number, "add");
    WorkerAction::Apply {
        index: number,
        time_ms: 0,
        clock_ms: 0,
        version: Version::V2,
        calls: vec![call],
    }
}

fn done(number: u64) -> FromWorker {
    FromWorker::Done {
        done: vec![StepProgress::Ended(number, Outcome::Returned(Bytes::new()))],
        wake_at: None,
    }
}

/// Returns the calls in the next frame: their numbers and methods.
fn next_frame(journal: &mut Journal) -> Vec<(u64, String)> {
    let mut to = BytesMut::new();
    assert_eq!(journal.send(NOW, &mut to), NextMessage::Frame);
    let frame = take_frame(&mut to, 1 << 20).unwrap().unwrap();
    let request: ToWorker = read_message(&frame).unwrap();
    calls_of(&request).iter().map(|call| (call.number, call.step.label().1.to_owned())).collect()
}

/// Sends everything that can be sent now. Returns the number of messages.
fn send(journal: &mut Journal) -> usize {
    let mut to = BytesMut::new();
    std::iter::from_fn(|| (journal.send(NOW, &mut to) != NextMessage::Nothing).then_some(()))
        .count()
}

#[test]
fn unexpected_answers_are_rejected() {
    let mut journal = Journal::new(MINUTE, MINUTE);
    journal.add(apply(1));
    assert!(journal.receive(done(1), NOW).is_err(), "it was not sent yet");
    send(&mut journal);
    assert!(journal.receive(done(2), NOW).is_err());
    assert!(journal.receive(FromWorker::Restored(Ok(())), NOW).is_err());
    assert!(journal.receive(done(1), NOW).is_ok());
}

#[test]
fn timeout_of_a_call_starts_when_the_worker_begins_with_it() {
    let mut journal = Journal::new(MINUTE, MINUTE);
    let start = NOW;
    assert_eq!(journal.time_left(start), None);
    let mut to = BytesMut::new();
    for number in 1..=2 {
        journal.add(apply(number));
        journal.send(start, &mut to);
    }
    let later = start + MINUTE / 2;
    assert_eq!(journal.time_left(later), Some(MINUTE / 2));
    journal.receive(done(1), later).unwrap();
    assert_eq!(journal.time_left(later), Some(MINUTE));
}

#[test]
fn skipped_calls_are_replaced_in_whole_batches_and_when_sent_alone() {
    let step = |number, method: &str| (number, method.to_owned());
    let call = |number| fake_worker::call(number, "add");
    let mut journal = Journal::new(MINUTE, MINUTE);
    let (index, time_ms, clock_ms) = (1, 0, 0);
    let calls = vec![call(1), call(2)];
    journal.add(WorkerAction::Apply { index, time_ms, clock_ms, version: Version::V2, calls });
    assert_eq!(next_frame(&mut journal), [step(1, "add"), step(2, "add")]);
    journal.worker_ended();
    assert_eq!(next_frame(&mut journal), [step(1, "add")]);
    assert!(matches!(journal.worker_ended(), Some(Event::CallCrashed(1))));
    assert!(journal.add(WorkerAction::Skip(1)).is_some());
    assert_eq!(next_frame(&mut journal), [step(1, HostedStep::Skipped.label().1)]);
    assert!(journal.receive(done(1), NOW).unwrap().is_none(), "it has its result");
    assert_eq!(next_frame(&mut journal), [step(2, "add")]);
    journal.receive(done(2), NOW).unwrap();
    assert_eq!(send(&mut journal), 0);
    journal.worker_ended();
    assert_eq!(next_frame(&mut journal), [step(1, HostedStep::Skipped.label().1), step(2, "add")]);
}

#[test]
fn woken_call_is_answered_once_when_worker_crashes() {
    let woken = |sequence| {
        let call = CallId { session: SessionId(1), sequence };
        StepProgress::Woken(1, call, Outcome::Returned(Bytes::new()))
    };
    let part = |done| FromWorker::Done { done, wake_at: None };
    let ended = StepProgress::Ended(1, Outcome::Returned(Bytes::new()));
    let mut journal = Journal::new(MINUTE, MINUTE);
    journal.add(apply(1));
    send(&mut journal);
    let event = journal.receive(part(vec![woken(1)]), NOW).unwrap();
    assert!(event.is_none(), "the call that woke it has no result yet");
    journal.worker_ended();
    assert_eq!(send(&mut journal), 1);
    for sequence in 1..=2 {
        let event = journal.receive(part(vec![woken(sequence)]), NOW).unwrap();
        assert!(event.is_none());
    }
    let event = journal.receive(part(vec![woken(3), ended.clone()]), NOW).unwrap();
    let all = vec![woken(1), woken(2), woken(3), ended];
    assert!(matches!(event, Some(Event::Done(done, None)) if done == all));
}

#[test]
fn unanswered_read_is_repeated_after_another_state_was_restored() {
    let mut journal = Journal::new(MINUTE, MINUTE);
    let read = fake_worker::call(2, "total");
    journal.add(apply(1));
    send(&mut journal);
    journal.receive(done(1), NOW).unwrap();
    journal.worker_ended();
    journal.add(WorkerAction::Read { time_ms: 0, version: Version::V2, calls: vec![read] });
    journal.add(WorkerAction::Restore(Bytes::from_static(b"state")));
    let mut to = BytesMut::new();
    assert!(matches!(journal.send(NOW, &mut to), NextMessage::RestoreState(_)));
    assert_eq!(next_frame(&mut journal), [(2, "total".to_owned())]);
    journal.receive(FromWorker::Restored(Ok(())), NOW).unwrap();
    let event = journal.receive(done(2), NOW).unwrap();
    assert!(matches!(event, Some(Event::Done(done, _)) if done.len() == 1));
    assert_eq!(send(&mut journal), 0);
}

/// Another state was restored, which does not need the call. The read runs on that state.
#[test]
fn read_is_not_blamed_for_a_call_before_the_restored_state() {
    let mut journal = Journal::new(MINUTE, MINUTE);
    let read = fake_worker::call(2, "total");
    journal.add(apply(1));
    journal.add(WorkerAction::Read { time_ms: 0, version: Version::V2, calls: vec![read] });
    assert_eq!(send(&mut journal), 2);
    // The worker crashes because of the call.
    journal.add(WorkerAction::Restore(Bytes::from_static(b"state")));
    assert!(journal.worker_ended().is_none());
    // The next one crashes at the read. This may have another cause.
    let mut to = BytesMut::new();
    assert!(matches!(journal.send(NOW, &mut to), NextMessage::RestoreState(_)));
    journal.receive(FromWorker::Restored(Ok(())), NOW).unwrap();
    assert_eq!(next_frame(&mut journal), [(2, "total".to_owned())]);
    assert!(journal.worker_ended().is_none());
}

#[test]
fn call_that_crashes_workers_is_found_among_all_unanswered_ones() {
    let call = |number| fake_worker::call(number, "add");
    let mut journal = Journal::new(MINUTE, MINUTE);
    for number in [1, 3, 5, 7] {
        let calls = vec![call(number), call(number + 1)];
        journal.add(WorkerAction::Apply {
            index: number,
            time_ms: 0,
            clock_ms: 0,
            version: Version::V2,
            calls,
        });
    }
    assert_eq!(send(&mut journal), 4);
    // Half of the first entry is answered. The worker crashes later, without further answers.
    journal.receive(done(1), NOW).unwrap();
    assert!(journal.worker_ended().is_none());
    // The next one crashes early, for another reason. The suspects remain.
    assert_eq!(next_frame(&mut journal).len(), 1);
    assert!(journal.worker_ended().is_none());
    for run in 0..2 {
        for number in 1..=5 {
            assert_eq!(next_frame(&mut journal), [(number, "add".to_owned())]);
            assert_eq!(send(&mut journal), 0, "one call at a time");
            journal.receive(done(number), NOW).unwrap();
        }
        assert_eq!(next_frame(&mut journal), [(6, "add".to_owned())]);
        match (run, journal.worker_ended()) {
            (0, None) | (1, Some(Event::CallCrashed(6))) => {}
            (_, event) => panic!("{event:?} in run {run}"),
        }
    }
    journal.add(WorkerAction::Skip(6));
    for number in 1..=8 {
        assert_eq!(next_frame(&mut journal)[0].0, number);
        journal.receive(done(number), NOW).unwrap();
    }
    // All suspects have run. Later calls are sent in batches again.
    for number in [9, 11] {
        let calls = vec![call(number), call(number + 1)];
        journal.add(WorkerAction::Apply {
            index: number,
            time_ms: 0,
            clock_ms: 0,
            version: Version::V2,
            calls,
        });
    }
    assert_eq!(send(&mut journal), 2);
}

#[test]
fn each_call_of_an_entry_has_the_whole_timeout() {
    let mut journal = Journal::new(MINUTE, MINUTE);
    let call = |number| fake_worker::call(number, "add");
    let calls = vec![call(1), call(2)];
    journal.add(WorkerAction::Apply {
        index: 1,
        time_ms: 0,
        clock_ms: 0,
        version: Version::V2,
        calls,
    });
    let start = NOW;
    journal.send(start, &mut BytesMut::new());
    journal.receive(done(1), start + MINUTE / 2).unwrap();
    assert_eq!(journal.time_left(start + MINUTE / 2), Some(MINUTE));
    assert_eq!(journal.time_left(start + MINUTE), Some(MINUTE / 2));
}
