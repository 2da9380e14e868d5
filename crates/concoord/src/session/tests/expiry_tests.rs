//! Tests of how sessions end: they expire, or their cluster no longer exists.

use super::*;

#[test]
fn session_ends_if_its_cluster_no_longer_exists_and_calls_name_the_other_cluster() {
    let mut harness = Harness::open(&[1]);
    let open = harness.call();
    harness.received();
    harness.disconnect();
    while harness.results().is_empty() {
        harness.accept(1);
        harness.send(&Welcome::Refused("that session is of another cluster".into()));
        if let Some((ticket, result)) = harness.session.next_result() {
            assert_eq!((ticket, result), (open, Err(Error::SessionExpired)));
            break;
        }
    }
    harness.call();
    assert_eq!(harness.accept(1).session, None);
    harness.send(&welcome(ClusterId(2), 1, 1, &[1]));
    let Some((_, Err(Error::Refused(text)))) = harness.session.next_result() else { panic!() };
    assert!(text.contains("another cluster, 0000000000000002"), "{text}");
}

#[test]
fn replica_of_another_cluster_does_not_end_the_session() {
    let mut harness = Harness::open(&[1, 2, 3]);
    harness.call();
    harness.received();
    harness.disconnect();
    harness.accept(2);
    harness.send(&welcome(ClusterId(2), 2, 2, &[2]));
    assert_eq!(harness.serve(3, &[1, 3]).session, Some((CLUSTER, SESSION)));
    assert_eq!(calls(&harness.received()), [(2, 2)]);
}

#[test]
fn expiry_fails_only_the_calls_that_were_sent() {
    let mut harness = Harness::open(&[1]);
    let ticket = harness.call();
    harness.received();
    harness.send(&Answer::Expired(SESSION));
    assert_eq!(harness.results(), [(ticket, Err(Error::SessionExpired))]);
    harness.call();
    assert_eq!(harness.serve(1, &[1]).session, None, "a new session has its own connection");
    assert_eq!(harness.received(), [Request::Open]);
}

#[test]
fn call_after_a_long_silence_waits_until_the_session_is_confirmed() {
    let mut harness = Harness::open(&[1]);
    harness.now += Duration::from_mins(1);
    let ticket = harness.call();
    assert_eq!(harness.received(), [Request::KeepAlive(SESSION)]);
    harness.send(&Answer::Expired(SESSION));
    assert_eq!(harness.results(), [], "it was not sent, so its outcome is known");
    harness.serve(1, &[1]);
    assert_eq!(harness.received(), [Request::Open]);
    harness.send(&Answer::Opened(SessionId(8)));
    assert_eq!(calls(&harness.received()), [(1, 1)]);
    harness.send(&returned(1));
    assert!(matches!(harness.results()[..], [(done, Ok(_))] if done == ticket));
}

impl Harness {
    fn call_in(&mut self, batch: &BatchSession) -> Ticket {
        self.tickets += 1;
        let ticket = Ticket(self.tickets);
        let batch = Some(batch.clone());
        let new_call = NewCall { method: "increment".into(), batch, ..NewCall::default() };
        self.session.call(self.now, ticket, new_call);
        ticket
    }
}

#[test]
fn no_call_of_a_batch_goes_into_the_next_session() {
    let mut harness = Harness::open(&[1]);
    let batch = BatchSession::default();
    harness.call_in(&batch);
    harness.send(&returned(2));
    harness.received();
    harness.results();

    harness.now += Duration::from_mins(1);
    let queued = harness.call_in(&batch);
    assert_eq!(harness.received(), [Request::KeepAlive(SESSION)]);
    harness.send(&Answer::Expired(SESSION));
    let between_sessions = harness.call_in(&batch);
    harness.call();
    harness.serve(1, &[1]);
    harness.send(&Answer::Opened(SessionId(8)));
    let in_next_session = harness.call_in(&batch);

    let expected = [queued, between_sessions, in_next_session];
    assert_eq!(harness.results(), expected.map(|ticket| (ticket, Err(Error::SessionExpired))));
    assert_eq!(calls(&harness.received()), [(1, 1)]);
}

#[test]
fn batch_that_has_sent_nothing_begins_in_the_next_session() {
    let mut harness = Harness::open(&[1]);
    let batch = BatchSession::default();
    harness.now += Duration::from_mins(1);
    harness.call_in(&batch);
    harness.send(&Answer::Expired(SESSION));
    harness.serve(1, &[1]);
    harness.send(&Answer::Opened(SessionId(8)));
    assert_eq!(calls(&harness.received()), [(1, 1)]);
    assert!(!batch.has_ended(Some(8)));
}

#[test]
fn idle_session_sends_keep_alives() {
    let mut harness = Harness::open(&[1]);
    for _ in 0..20 {
        harness.advance(KEEP_ALIVE);
        assert_eq!(harness.received(), [Request::KeepAlive(SESSION)]);
        harness.send(&Answer::Alive(SESSION));
    }
    harness.call();
    assert_eq!(calls(&harness.received()), [(2, 2)]);
}

#[test]
fn late_answer_confirms_only_the_time_of_its_own_keep_alive() {
    let mut harness = Harness::open(&[1]);
    let send = |harness: &mut Harness| {
        harness.now += Duration::from_millis(50);
        harness.session.keep_alive(harness.now);
        harness.now
    };
    send(&mut harness);
    let second = send(&mut harness);
    harness.send(&Answer::Alive(SESSION));
    send(&mut harness);
    harness.send(&Answer::Alive(SESSION));
    assert_eq!(harness.session.confirmed_at, second);
}

/// Sends three keep-alives to a replica that is not ready at the first one, and then answers two.
#[test]
fn answers_after_a_wait_confirm_only_their_own_keep_alives() {
    let mut harness = Harness::open(&[1]);
    for answer in
        [Answer::Waiting("it catches up".into()), Answer::Alive(SESSION), Answer::Alive(SESSION)]
    {
        harness.now += Duration::from_millis(50);
        harness.session.keep_alive(harness.now);
        harness.send(&answer);
    }
    assert_eq!(harness.now - harness.session.confirmed_at, Duration::from_millis(50));
}

#[test]
fn idle_client_stops_reconnecting_once_its_session_has_expired() {
    let mut harness = Harness::open(&[1]);
    harness.disconnect();
    let lost_at = harness.now;
    while harness.session.dial(harness.now) != Dial::Idle {
        harness.session.connection_lost(harness.now, "connection refused".into());
        harness.now += Duration::from_millis(100);
        assert!(harness.now < lost_at + Duration::from_secs(11));
    }
    harness.call();
    assert_eq!(harness.accept(1).session, Some((CLUSTER, SESSION)), "the session may still exist");
}

fn denied(sequence: u64) -> Answer {
    Answer::Reply { sequence, outcome: Outcome::Refused(Refusal::Denied("no right".into())) }
}

/// The replica may be cut off, while the others give the locks of this session away.
#[test]
fn denied_calls_neither_confirm_the_session_nor_replace_keep_alives() {
    let mut harness = Harness::open(&[1]);
    let confirmed_at = harness.session.confirmed_at;
    for _ in 0..2 {
        harness.advance(Duration::from_secs(1));
        harness.call();
        let sequence = calls(&harness.received())[0].0;
        harness.send(&denied(sequence));
    }
    assert_eq!(harness.session.confirmed_at, confirmed_at);
    harness.advance(Duration::from_secs(1));
    assert_eq!(harness.received(), [Request::KeepAlive(SESSION)]);
}

#[test]
fn repeated_call_that_is_denied_gets_the_outcome_of_its_first_copy() {
    let result = Outcome::Returned(Bytes::new());
    let denial = Outcome::Refused(Refusal::Denied("no right".into()));
    for (outcome, expected) in
        [(result.clone(), result), (Outcome::Refused(Refusal::Cancelled), denial)]
    {
        let mut harness = Harness::open(&[1]);
        let ticket = harness.call();
        harness.disconnect();
        harness.serve(1, &[1]);
        let sequence = calls(&harness.received())[0].0;
        harness.send(&denied(sequence));
        assert_eq!(cancels(&harness.received()), [sequence]);
        harness.send(&Answer::Reply { sequence, outcome });
        assert_eq!(harness.results(), [(ticket, Ok(Reply::Outcome(expected, None)))]);
    }
}
