//! Tests of how a client keeps contact with the cluster, and how it reports the loss of contact.

use super::*;

#[test]
fn idle_client_leaves_a_replica_without_a_quorum() {
    let mut harness = Harness::open(&[1, 2]);
    harness.advance(KEEP_ALIVE);
    assert_eq!(harness.received(), [Request::KeepAlive(SESSION)]);
    let start = harness.now;
    // The replica answers at once, so it is not silent.
    while harness.session.is_connected() {
        if harness.received().contains(&Request::KeepAlive(SESSION)) || harness.now == start {
            harness.send(&Answer::Waiting("no quorum".into()));
        }
        assert!(harness.session.awaits_answer(), "the replica has not confirmed the session");
        harness.advance(Duration::from_millis(10));
    }
    assert_eq!(harness.now - start, STUCK_TIMEOUT);
    harness.serve(2, &[1, 2]);
    assert_eq!(harness.received(), [Request::KeepAlive(SESSION)]);
}

#[test]
fn idle_client_stays_connected_during_an_election() {
    let mut harness = Harness::open(&[1, 2]);
    harness.advance(KEEP_ALIVE);
    harness.received();
    harness.send(&Answer::Waiting("no quorum".into()));
    harness.advance(PROBE_DELAY);
    assert_eq!(
        harness.received(),
        [Request::KeepAlive(SESSION)],
        "the replica is asked once more first"
    );
    harness.send(&Answer::Alive(SESSION));
    harness.advance(KEEP_ALIVE - STUCK_TIMEOUT);
    assert!(harness.session.is_connected());
}

#[test]
fn stuck_timeout_restarts_with_the_next_request() {
    let mut harness = Harness::new(&[1, 2]);
    harness.query(Query::Status);
    harness.serve(1, &[1, 2]);
    harness.send(&Answer::Waiting("no quorum".into()));
    harness.send(&Answer::NoInterface(Refusal::TooManySessions));
    harness.session.queries.clear();
    harness.send(&Answer::Waiting("no quorum".into()));
    harness.advance(STUCK_TIMEOUT * 2);
    harness.query(Query::Interface);
    harness.advance(STUCK_TIMEOUT / 2);
    assert!(harness.session.is_connected());
}

#[test]
fn connected_client_learns_of_new_members() {
    let mut harness = Harness::open(&[1, 2, 3]);
    let members = [1, 4, 5].map(|port| address(port).into()).to_vec();
    harness.send(&Answer::Members(members));
    harness.disconnect();
    harness.fail(4);
    harness.serve(5, &[1, 4, 5]);
}

#[test]
fn reconnected_session_sends_a_keep_alive_at_once() {
    let mut harness = Harness::open(&[1, 2]);
    harness.disconnect();
    harness.now += Duration::from_secs(7);
    harness.serve(2, &[1, 2]);
    assert_eq!(harness.received(), [Request::KeepAlive(SESSION)]);
    let silent_for = Duration::from_secs(7);
    assert_eq!(
        harness.session.health(harness.now).state,
        SessionState::Reconnecting { silent_for }
    );
    harness.send(&Answer::Alive(SESSION));
    assert_eq!(harness.session.health(harness.now).state, SessionState::Connected);
}

#[test]
fn client_stays_with_a_follower_if_the_leader_is_full() {
    let mut harness = Harness::new(&[2, 1]);
    harness.call();
    harness.accept(2);
    harness.send(&welcome(CLUSTER, 2, 1, &[1, 2]));
    harness.accept(1);
    harness.send(&Welcome::NotYet("it has all the connections it can hold".into()));
    harness.accept(2);
    harness.send(&welcome(CLUSTER, 2, 1, &[1, 2]));
    assert_eq!(harness.received(), [Request::Open]);
    assert_eq!(harness.results(), []);
}

#[test]
fn full_replica_is_tried_with_pauses() {
    let mut harness = Harness::new(&[1]);
    harness.call();
    let start = harness.now;
    for _ in 0..100 {
        harness.accept(1);
        harness.send(&Welcome::NotYet("it has all the connections it can hold".into()));
    }
    assert!(harness.now - start > Duration::from_secs(20), "{:?}", harness.now - start);
}

#[test]
fn replica_that_closes_each_connection_is_tried_with_pauses() {
    let mut harness = Harness::new(&[1, 2]);
    harness.call();
    let start = harness.now;
    for _ in 0..100 {
        harness.fail(1);
        harness.serve(2, &[1, 2]);
        harness.received();
        harness.disconnect();
    }
    assert!(harness.now - start > Duration::from_secs(20), "{:?}", harness.now - start);
}

#[test]
fn timed_out_release_has_an_unknown_outcome() {
    let mut harness = Harness::open(&[1]);
    harness.disconnect();
    let release =
        NewCall { runs_if_abandoned: true, method: "release".into(), ..NewCall::default() };
    harness.session.call(harness.now, Ticket(50), release);
    let error = harness.session.time_out(harness.now, Ticket(50), Duration::from_secs(1));
    assert!(error.outcome_unknown(), "{error}");
    harness.serve(1, &[1]);
    assert_eq!(calls(&harness.received()).len(), 1, "the release is sent");

    let mut fresh = Harness::new(&[1]);
    let ticket = fresh.call();
    let error = fresh.session.time_out(fresh.now, ticket, Duration::from_secs(1));
    assert!(!error.outcome_unknown(), "{error}");
}

#[test]
fn large_parked_calls_are_sent_again_a_few_at_a_time() {
    let mut harness = Harness::open(&[1]);
    for sequence in 2..42 {
        let arguments = Bytes::from(vec![0; 4 << 20]);
        let new_call = NewCall { method: "put".into(), arguments, ..NewCall::default() };
        harness.session.call(harness.now, Ticket(sequence), new_call);
        harness.send(&Answer::Parked { sequence });
    }
    harness.received();
    harness.disconnect();
    harness.serve(1, &[1]);
    let resent = calls(&harness.received());
    assert_eq!(resent.len(), 8);
    for (sequence, _) in resent {
        harness.send(&Answer::Parked { sequence });
    }
    assert_eq!(calls(&harness.received()).len(), 8);
}

#[test]
fn invalid_answer_after_closing_is_ignored() {
    let mut harness = Harness::open(&[1]);
    harness.session.close();
    let mut bytes = BytesMut::from(&[0xff; 64][..]);
    harness.session.received(harness.now, &mut bytes);
    assert!(!harness.session.is_connected());
}

#[test]
fn reply_to_a_repeated_call_confirms_the_session_as_of_its_first_copy() {
    let mut harness = Harness::open(&[1, 2]);
    harness.call();
    harness.received();
    let sent_at = harness.now;
    harness.disconnect();
    harness.now += Duration::from_secs(4);
    harness.serve(2, &[1, 2]);
    // The first replica may have forwarded its copy of the call before it lost the connection.
    harness.send(&returned(2));
    harness.now = sent_at + Duration::from_secs(10);
    assert_eq!(harness.session.health(harness.now).state, SessionState::Doubtful);
}

#[test]
fn closed_session_drops_its_output_if_the_connection_is_broken() {
    let mut harness = Harness::open(&[1]);
    harness.session.close();
    assert!(!harness.session.output().is_empty());
    harness.disconnect();
    assert!(harness.session.output().is_empty(), "otherwise the driver would write for ever");
}
