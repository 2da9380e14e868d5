//! Tests of the ledger when callers stop waiting, replies get lost and sessions end.

use concoord_protocol::call::{Call, ObjectName};

use super::*;
use crate::Value;
use crate::session::KnownToken;

const LOCK: &str = "concoord.object.lock.Lock";
const RLOCK: &str = "concoord.object.rlock.RLock";
const CONDITION: &str = "concoord.object.condition.Condition";
const SEMAPHORE: &str = "concoord.object.semaphore.Semaphore";
const ELECTION: &str = "concoord.object.election.Election";
const READ_WRITE: &str = "concoord.object.readwritelock.ReadWriteLock";

fn object(class: &str) -> ObjectName {
    ObjectName { class: class.into(), name: "deploy".into() }
}

pub(super) fn reply(sequence: u64, value: Value) -> Answer {
    Answer::Reply { sequence, outcome: Outcome::Returned(value.encode().unwrap()) }
}

/// Returns the calls among these requests.
fn calls_in(requests: Vec<Request>) -> Vec<Call> {
    let call = |request| if let Request::Call(call) = request { Some(call) } else { None };
    requests.into_iter().filter_map(call).collect()
}

impl Harness {
    /// Calls a method of a lock as this thread.
    pub(super) fn call_by(&mut self, thread: u64, class: &str, method: &str) -> Ticket {
        self.tickets += 1;
        let ticket = Ticket(self.tickets);
        let new_call = NewCall {
            object: object(class),
            thread,
            method: method.into(),
            updates_ledger: true,
            ..NewCall::default()
        };
        self.session.call(self.now, ticket, new_call);
        ticket
    }

    /// Returns the only call that the replica received.
    pub(super) fn next_call(&mut self) -> Call {
        let mut calls = calls_in(self.received());
        assert_eq!(calls.len(), 1, "{calls:?}");
        calls.remove(0)
    }

    /// Acquires a lock as this thread. The replica returns this token.
    pub(super) fn acquire_by(&mut self, thread: u64, class: &str, method: &str, token: i64) {
        self.call_by(thread, class, method);
        let call = self.next_call();
        self.send(&reply(call.sequence, Value::Int(token)));
        assert!(self.only_result().is_ok());
    }

    /// Returns the result of the only call that ended.
    pub(super) fn only_result(&mut self) -> Result<Reply, Error> {
        let mut done = self.results();
        assert_eq!(done.len(), 1, "{done:?}");
        done.remove(0).1
    }

    pub(super) fn token(&self, thread: u64, class: &str) -> KnownToken {
        self.session.ledger().token(&object(class), thread)
    }

    /// The cluster reports that the session has expired.
    fn expire_session(&mut self) {
        self.send(&Answer::Expired(SESSION));
    }

    fn assert_lost(&mut self, ticket: Ticket, token: u64, why: Loss) {
        let object = object(LOCK);
        let lost = Error::Lost { object, token: Some(token), why };
        assert_eq!(self.results(), [(ticket, Err(lost))]);
    }
}

#[test]
fn acquired_lock_is_released_under_its_token() {
    let mut harness = Harness::open(&[1]);
    harness.acquire_by(1, LOCK, "acquire", 7);
    assert_eq!(harness.token(1, LOCK), KnownToken::Known(7));
    harness.call_by(1, LOCK, "release");
    let release = harness.next_call();
    assert_eq!(release.guard.as_ref().map(|guard| guard.token), Some(7));
    harness.send(&reply(release.sequence, Value::None));
    assert!(harness.only_result().is_ok());
    assert_eq!(harness.token(1, LOCK), KnownToken::NotHeld);
}

#[test]
fn lock_acquired_before_its_cancellation_is_released() {
    let mut harness = Harness::open(&[1]);
    let acquire = harness.call_by(1, LOCK, "acquire");
    let call = harness.next_call();
    harness.session.abandon(harness.now, acquire);
    assert_eq!(cancels(&harness.received()), [call.sequence]);
    harness.send(&reply(call.sequence, Value::Int(7)));
    let release = harness.next_call();
    assert_eq!(release.method, "release");
    assert_eq!(release.guard.map(|guard| guard.token), Some(7));
    assert_eq!((harness.results(), harness.token(1, LOCK)), (vec![], KnownToken::NotHeld));
}

#[test]
fn undelivered_lock_is_released() {
    let mut harness = Harness::open(&[1]);
    harness.call_by(1, LOCK, "acquire");
    let call = harness.next_call();
    harness.send(&reply(call.sequence, Value::Int(7)));
    // The caller was interrupted before it received this result.
    let release_undelivered = harness.only_result();
    assert_eq!(
        harness.token(1, LOCK),
        KnownToken::Known(7),
        "the ledger knows everything that is held"
    );
    harness.session.release_undelivered(harness.now, release_undelivered);
    assert_eq!(harness.token(1, LOCK), KnownToken::NotHeld);
    assert_eq!(harness.next_call().method, "release");
}

#[test]
fn session_end_right_after_an_acquire_leaves_a_lost_lock() {
    let mut harness = Harness::open(&[1]);
    let acquire = harness.call_by(1, LOCK, "acquire");
    let call = harness.next_call();
    // Both answers arrive with one read. The caller wakes up after that.
    harness.send(&reply(call.sequence, Value::Int(7)));
    harness.expire_session();
    let done = harness.results();
    assert!(matches!(&done[..], [(ticket, Ok(_))] if *ticket == acquire), "{done:?}");
    let locked = harness.call_by(1, LOCK, "locked");
    harness.assert_lost(locked, 7, Loss::SessionEnded);
    harness.call_by(1, LOCK, "locked");
    assert_eq!(harness.results(), [], "the loss is reported once");
    let release = harness.call_by(1, LOCK, "release");
    harness.assert_lost(release, 7, Loss::SessionEnded);
}

#[test]
fn release_never_runs_in_another_session() {
    let mut harness = Harness::open(&[1, 2]);
    harness.acquire_by(1, LOCK, "acquire", 7);
    harness.disconnect();
    // Without a connection, the release waits. The session ends before it is sent.
    let release = harness.call_by(1, LOCK, "release");
    harness.serve(2, &[1, 2]);
    harness.received();
    harness.expire_session();
    harness.assert_lost(release, 7, Loss::SessionEnded);
    assert_eq!(harness.session.dial(harness.now), Dial::Idle, "no call is left");
}

#[test]
fn release_is_sent_again_after_a_failover() {
    let mut harness = Harness::open(&[1, 2]);
    harness.acquire_by(1, LOCK, "acquire", 7);
    let release = harness.call_by(1, LOCK, "release");
    let sent = harness.next_call();
    // The caller stops waiting while the leader dies. The release must still reach the next leader.
    harness.session.abandon(harness.now, release);
    harness.disconnect();
    harness.serve(2, &[1, 2]);
    let again = harness.next_call();
    assert_eq!((again.sequence, again.method), (sent.sequence, sent.method));
    // The caller must not release what others have acquired since.
    let twice = harness.call_by(1, LOCK, "release");
    harness.assert_lost(twice, 7, Loss::ReleaseUnanswered);
}

#[test]
fn interrupted_inner_release_does_not_hide_the_outer_level() {
    let mut harness = Harness::open(&[1]);
    harness.acquire_by(1, RLOCK, "acquire", 7);
    harness.acquire_by(1, RLOCK, "acquire", 7);
    let inner = harness.call_by(1, RLOCK, "release");
    harness.next_call();
    harness.session.abandon(harness.now, inner);
    harness.call_by(1, RLOCK, "release");
    assert_eq!(harness.next_call().method, "release");
}

#[test]
fn only_reentrant_locks_must_be_released_by_their_holder() {
    let mut harness = Harness::open(&[1]);
    harness.acquire_by(1, LOCK, "acquire", 7);
    harness.call_by(2, LOCK, "release");
    assert_eq!(harness.next_call().guard.map(|guard| guard.token), Some(7));
    harness.acquire_by(1, RLOCK, "acquire", 8);
    harness.call_by(2, RLOCK, "release");
    assert_eq!(harness.next_call().guard, None, "the object refuses it");
    assert_eq!(harness.token(1, RLOCK), KnownToken::Known(8));
}

#[test]
fn semaphore_may_be_released_by_a_thread_without_a_permit() {
    let mut harness = Harness::open(&[1]);
    harness.acquire_by(1, SEMAPHORE, "acquire", 7);
    for _ in 0..3 {
        harness.call_by(2, SEMAPHORE, "release");
        let release = harness.next_call();
        assert_eq!(release.guard, None, "any caller may release a permit");
        harness.send(&reply(release.sequence, Value::None));
        assert!(harness.only_result().is_ok());
    }
}

#[test]
fn abandoned_wait_releases_the_lock() {
    let mut harness = Harness::open(&[1]);
    harness.acquire_by(1, CONDITION, "acquire", 7);
    harness.call_by(1, CONDITION, "wait");
    let wait = harness.next_call();
    harness.send(&reply(wait.sequence, Value::Bool(true)));
    assert!(harness.only_result().is_ok());
    assert_eq!(harness.token(1, CONDITION), KnownToken::Renewed);
    let wait = harness.call_by(1, CONDITION, "wait");
    let call = harness.next_call();
    harness.send(&Answer::Parked { sequence: call.sequence });
    harness.session.abandon(harness.now, wait);
    assert_eq!(harness.token(1, CONDITION), KnownToken::NotHeld);
    harness.received();
    harness.send(&reply(call.sequence, Value::Bool(true)));
    assert_eq!(harness.next_call().method, "release_all");
}

#[test]
fn abandoned_downgrade_leaves_a_read_lock() {
    let mut harness = Harness::open(&[1]);
    harness.acquire_by(1, READ_WRITE, "acquire_write", 7);
    let downgrade = harness.call_by(1, READ_WRITE, "downgrade");
    let call = harness.next_call();
    harness.session.abandon(harness.now, downgrade);
    assert!(cancels(&harness.received()).is_empty());
    harness.send(&reply(call.sequence, Value::Int(8)));
    harness.call_by(1, READ_WRITE, "release_read");
    assert_eq!(harness.next_call().method, "release_read");
    assert_eq!(harness.token(1, READ_WRITE), KnownToken::NotHeld);
}

#[test]
fn leader_does_not_resign_if_it_abandons_another_campaign() {
    let mut harness = Harness::open(&[1]);
    harness.acquire_by(1, ELECTION, "campaign", 7);
    let campaign = harness.call_by(1, ELECTION, "campaign");
    let call = harness.next_call();
    harness.session.abandon(harness.now, campaign);
    harness.send(&reply(call.sequence, Value::Int(7)));
    assert_eq!(calls_in(harness.received()), [], "it does not resign");
    assert_eq!(harness.token(1, ELECTION), KnownToken::Known(7));
}

#[test]
fn forked_child_finds_what_its_parent_holds_as_lost() {
    let mut harness = Harness::open(&[1]);
    harness.acquire_by(1, LOCK, "acquire", 7);
    let mut child = harness.session.ledger().inherited();
    assert!(child.is_lost(&object(LOCK), Duration::ZERO));
    assert_eq!(child.token(&object(LOCK), 1), KnownToken::NotHeld);
    assert_eq!(child.check(&object(LOCK), 1), Ok(()), "the child may acquire it");
    assert!(!harness.session.ledger().is_lost(&object(LOCK), harness.now));
}

#[test]
fn listener_runs_once_the_session_may_have_expired() {
    let mut harness = Harness::open(&[1]);
    harness.acquire_by(1, LOCK, "acquire", 7);
    let (notified_tx, notified_rx) = std::sync::mpsc::channel();
    let notify = Arc::new(move || notified_tx.send(()).unwrap());
    harness.session.ledger().add_listener(&object(LOCK), None, notify);
    harness.now += Duration::from_secs(9);
    harness.session.wake(harness.now);
    assert!(!harness.session.ledger().is_lost(&object(LOCK), harness.now));
    harness.now += Duration::from_secs(1);
    harness.session.wake(harness.now);
    notified_rx.recv_timeout(Duration::from_secs(20)).unwrap();
    assert!(harness.session.ledger().is_lost(&object(LOCK), harness.now));
}

#[test]
fn second_campaign_waits_for_the_release_of_the_first() {
    let mut harness = Harness::open(&[1]);
    let given_up = harness.call_by(1, ELECTION, "campaign");
    let first = harness.next_call();
    harness.session.abandon(harness.now, given_up);
    assert_eq!(cancels(&harness.received()), [first.sequence]);
    // The election would answer the second campaign with the epoch of the first. So the session
    // sends it only after it has resigned from that epoch.
    harness.call_by(1, ELECTION, "campaign");
    assert_eq!(calls_in(harness.received()), []);
    harness.send(&reply(first.sequence, Value::Int(7)));
    let methods: Vec<_> =
        calls_in(harness.received()).into_iter().map(|call| call.method).collect();
    assert_eq!(methods, ["resign", "campaign"]);
}

#[test]
fn lock_stays_lost_for_its_caller_after_another_acquires_it() {
    let mut harness = Harness::open(&[1]);
    harness.acquire_by(1, LOCK, "acquire", 7);
    harness.expire_session();
    harness.call_by(2, LOCK, "acquire");
    harness.serve(1, &[1]);
    assert_eq!(calls_in(harness.received()), []);
    harness.send(&Answer::Opened(SessionId(SESSION.0 + 1)));
    let acquire = harness.next_call();
    harness.send(&reply(acquire.sequence, Value::Int(9)));
    assert!(harness.only_result().is_ok());
    assert!(harness.session.ledger().is_lost(&object(LOCK), harness.now));
}

#[test]
fn listener_of_a_caller_is_removed_at_its_release() {
    let mut harness = Harness::open(&[1]);
    harness.acquire_by(1, LOCK, "acquire", 7);
    let listener: Arc<dyn Fn() + Send + Sync> = Arc::new(|| {});
    harness.session.ledger().add_listener(&object(LOCK), Some(1), Arc::clone(&listener));
    assert_eq!(harness.session.loss_at(), Some(harness.now + harness.session.timeout));
    harness.call_by(1, LOCK, "release");
    let release = harness.next_call();
    harness.send(&reply(release.sequence, Value::None));
    assert!(harness.only_result().is_ok());
    assert_eq!(Arc::strong_count(&listener), 1);
    assert_eq!(harness.session.loss_at(), None);
}
