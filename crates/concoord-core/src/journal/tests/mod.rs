//! Tests of the journal without a worker.

mod culprits;
mod dumps;
mod stored;

use bytes::BytesMut;
use concoord_protocol::call::{CallId, SessionId};
use concoord_protocol::message::{FromWorker, HostedStep, SnapshotId, read_message, take_frame};
use concoord_protocol::version::Version;
use concoord_test::fake_worker;

use super::request_list::calls_of;
use super::*;

const MINUTE: Duration = Duration::from_secs(60);

fn apply(number: u64) -> WorkerAction {
    let call = fake_worker::call(number, "add");
    WorkerAction::Apply {
        salt: None,
        rewound_ms: 0,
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
    assert_eq!(journal.send(&mut to), NextMessage::Frame);
    let request = last_request(to);
    calls_of(&request).iter().map(|call| (call.number, call.step.label().1.to_owned())).collect()
}

/// Returns the request after any skipped units.
fn last_request(mut frames: BytesMut) -> ToWorker {
    let frames = std::iter::from_fn(|| take_frame(&mut frames, 1 << 20).unwrap());
    read_message(&frames.last().unwrap()).unwrap()
}

/// Sends everything that can be sent now. Returns the number of messages.
fn send(journal: &mut Journal) -> usize {
    let mut to = BytesMut::new();
    let mut count = 0;
    while journal.send(&mut to) != NextMessage::Nothing {
        count += 1;
    }
    count
}

#[test]
fn unexpected_answers_are_rejected() {
    let mut journal = Journal::new(MINUTE, MINUTE);
    journal.add(apply(1));
    assert!(journal.receive(done(1)).is_err(), "it was not sent yet");
    send(&mut journal);
    assert!(journal.receive(done(2)).is_err());
    assert!(journal.receive(FromWorker::Restored(Ok(()))).is_err());
    assert!(journal.receive(done(1)).is_ok());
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
    let event = journal.receive(part(vec![woken(1)])).unwrap();
    assert!(event.is_none(), "the call that woke it has no result yet");
    journal.worker_ended();
    assert_eq!(send(&mut journal), 1);
    for sequence in 1..=2 {
        let event = journal.receive(part(vec![woken(sequence)])).unwrap();
        assert!(event.is_none());
    }
    let event = journal.receive(part(vec![woken(3), ended.clone()])).unwrap();
    let all = vec![woken(1), woken(2), woken(3), ended];
    assert!(matches!(event, Some(Event::Done(done, None)) if done == all));
}

#[test]
fn unanswered_read_is_repeated_after_another_state_was_restored() {
    let mut journal = Journal::new(MINUTE, MINUTE);
    let read = fake_worker::call(2, "total");
    journal.add(apply(1));
    send(&mut journal);
    journal.receive(done(1)).unwrap();
    journal.worker_ended();
    journal.add(WorkerAction::Read {
        rewound_ms: 0,
        time_ms: 0,
        version: Version::V2,
        calls: vec![read],
    });
    journal.add(WorkerAction::Restore(Bytes::from_static(b"state")));
    let mut to = BytesMut::new();
    assert!(matches!(journal.send(&mut to), NextMessage::RestoreState(_)));
    assert_eq!(next_frame(&mut journal), [(2, "total".to_owned())]);
    journal.receive(FromWorker::Restored(Ok(()))).unwrap();
    let event = journal.receive(done(2)).unwrap();
    assert!(matches!(event, Some(Event::Done(done, _)) if done.len() == 1));
    assert_eq!(send(&mut journal), 0);
}
