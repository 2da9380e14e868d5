//! Tests of when a client leaves a replica that does not answer, or only reports that calls wait.

use super::*;
use crate::session::link::{OPEN_TIMEOUT, PROBE_DELAY_MAX, RETURN_DELAY};

#[test]
fn silent_replica_is_probed_and_then_left() {
    let mut harness = Harness::open(&[1, 2]);
    harness.call();
    harness.received();
    harness.advance(PROBE_DELAY);
    assert_eq!(harness.received(), [Request::KeepAlive(SESSION)]);
    harness.advance(PROBE_TIMEOUT);
    harness.serve(2, &[1, 2]);
    assert_eq!(calls(&harness.received()), [(2, 2)]);
}

#[test]
fn client_finds_the_new_leader_after_the_old_one_pauses() {
    let mut harness = Harness::open(&[1, 2, 3]);
    let ticket = harness.call();
    let start = harness.now;
    harness.received();
    harness.advance(PROBE_DELAY + PROBE_TIMEOUT);
    // The others don't know yet that the leader is paused. It would accept a connection, and not
    // answer.
    harness.accept(2);
    harness.send(&welcome(CLUSTER, 2, 1, &[1, 2, 3]));
    assert_eq!(calls(&harness.received()), [(2, 2)], "the client stays with the follower");
    harness.advance(PROBE_DELAY);
    assert_eq!(harness.received(), [Request::KeepAlive(SESSION)]);
    harness.advance(PROBE_DELAY);
    harness.send(&Answer::Leader(address(3).into()));
    harness.serve(3, &[1, 2, 3]);
    assert_eq!(calls(&harness.received()), [(2, 2)]);
    harness.send(&returned(2));
    assert!(matches!(harness.results()[..], [(done, Ok(_))] if done == ticket));
    assert!(harness.now - start < Duration::from_secs(2));
}

#[test]
fn timeouts_double_with_each_silent_replica() {
    let mut harness = Harness::open(&[1, 2]);
    harness.call();
    for (factor, next) in [(1, 2), (2, 1), (4, 2), (4, 1)] {
        harness.advance(PROBE_DELAY + PROBE_TIMEOUT * factor - Duration::from_millis(1));
        assert!(harness.session.is_connected());
        harness.advance(Duration::from_millis(1));
        harness.serve(next, &[1, 2]);
    }
    harness.send(&Answer::Alive(SESSION));
    harness.advance(PROBE_DELAY + PROBE_TIMEOUT);
    assert!(!harness.session.is_connected(), "an answer resets the delay");
}

#[test]
fn silent_replica_is_tried_last() {
    let mut harness = Harness::open(&[1, 2, 3]);
    harness.call();
    harness.received();
    harness.advance(PROBE_DELAY + PROBE_TIMEOUT);
    harness.accept(2);
    harness.send(&welcome(CLUSTER, 2, 1, &[1, 2, 3]));
    harness.send(&Answer::Waiting("no quorum".into()));
    harness.advance(STUCK_TIMEOUT * 2);
    harness.serve(3, &[1, 2, 3]);
    assert_eq!(calls(&harness.received()), [(2, 2)]);
}

#[test]
fn client_returns_to_a_leader_that_was_only_paused() {
    let mut harness = Harness::open(&[1, 2]);
    harness.call();
    harness.received();
    harness.advance(PROBE_DELAY + PROBE_TIMEOUT);
    harness.accept(2);
    harness.send(&welcome(CLUSTER, 2, 1, &[1, 2]));
    harness.received();
    harness.send(&returned(2));
    let pass = |harness: &mut Harness| {
        for _ in 0..20 {
            harness.advance(RETURN_DELAY / 20);
            if !harness.session.is_connected() {
                return;
            }
            if harness.received().contains(&Request::KeepAlive(SESSION)) {
                harness.send(&Answer::Alive(SESSION));
            }
        }
    };
    pass(&mut harness);
    harness.fail(1);
    harness.accept(2);
    harness.send(&welcome(CLUSTER, 2, 1, &[1, 2]));
    pass(&mut harness);
    assert!(harness.session.is_connected(), "the leader was unreachable, so the client stays");
}

#[test]
fn replica_that_sends_a_large_answer_is_alive() {
    let mut harness = Harness::open(&[1, 2]);
    harness.call();
    harness.received();
    let mut answer = BytesMut::new();
    let outcome = Outcome::Returned(Bytes::from(vec![0; 4 << 20]));
    write_frame(&Answer::Reply { sequence: 2, outcome }, &mut answer);
    let mut inbox = BytesMut::new();
    while !answer.is_empty() {
        harness.advance(PROBE_DELAY * 2);
        inbox.unsplit(answer.split_to(answer.len().min(200 << 10)));
        harness.session.received(harness.now, &mut inbox);
    }
    assert_eq!(harness.results().len(), 1);
}

#[test]
fn replica_that_receives_a_large_call_is_alive() {
    let mut harness = Harness::open(&[1, 2]);
    harness.call();
    for _ in 0..10 {
        harness.advance(PROBE_TIMEOUT / 2);
        harness.session.written(harness.now, 1);
    }
    assert!(harness.session.is_connected());
    harness.advance(PROBE_TIMEOUT);
    assert!(!harness.session.is_connected(), "there is no progress any more");
}

#[test]
fn client_leaves_a_replica_without_a_quorum() {
    let mut harness = Harness::open(&[1, 2]);
    let ticket = harness.call();
    harness.received();
    let stick = |harness: &mut Harness| {
        let start = harness.now;
        while harness.session.is_connected() {
            harness.send(&Answer::Waiting("no quorum".into()));
            harness.advance(Duration::from_millis(100));
        }
        harness.now - start
    };
    assert_eq!(stick(&mut harness), STUCK_TIMEOUT);
    let error = harness.session.time_out(harness.now, ticket, PROBE_TIMEOUT);
    assert!(error.to_string().contains("no quorum") && error.outcome_unknown(), "{error}");
    harness.call();
    harness.serve(2, &[1, 2]);
    assert_eq!(calls(&harness.received()), [(3, 2)]);
    assert_eq!(
        stick(&mut harness),
        STUCK_TIMEOUT * 2,
        "if no replica has a quorum, clients slow down"
    );
    harness.serve(1, &[1, 2]);
    harness.send(&returned(2));
    harness.send(&returned(3));
    harness.call();
    assert_eq!(stick(&mut harness), STUCK_TIMEOUT);
}

#[test]
fn client_waits_for_a_slow_call_while_the_leader_answers() {
    let mut harness = Harness::open(&[1, 2]);
    harness.call();
    harness.received();
    let delays =
        [PROBE_DELAY, PROBE_DELAY * 2, PROBE_DELAY_MAX].into_iter().chain([PROBE_DELAY_MAX; 250]);
    for delay in delays {
        harness.advance(delay);
        assert_eq!(harness.received(), [Request::KeepAlive(SESSION)], "one keep-alive each time");
        harness.advance(PROBE_TIMEOUT / 2);
        harness.send(&Answer::Alive(SESSION));
    }
    harness.call();
    assert_eq!(calls(&harness.received()), [(3, 2)]);
    harness.send(&returned(3));
    harness.advance(PROBE_DELAY);
    assert_eq!(harness.received(), [Request::KeepAlive(SESSION)], "an answer resets the delay");
    harness.send(&Answer::Alive(SESSION));
    harness.send(&returned(2));
    assert_eq!(harness.results().len(), 2);
}

/// Only the leader knows that the session has expired; the other replicas wait for the leader. The
/// client must try the leader again, even if one of the known members is gone.
#[test]
fn silent_replicas_are_tried_in_the_order_of_their_silence() {
    for gone in [false, true] {
        let known: &[u16] = if gone { &[4, 3, 2, 1] } else { &[3, 2, 1] };
        let mut harness = Harness::open(&[1, 2, 3]);
        harness.call();
        let mut ports = Vec::new();
        while ports.len() < 6 {
            harness.advance(Duration::from_secs(1));
            if harness.session.is_connected() {
                continue;
            }
            let mut port = harness.dial();
            if port == 4 {
                harness.session.connection_lost(harness.now, "connection refused".into());
                port = harness.dial();
            }
            ports.push(port);
            harness.session.connected(harness.now);
            harness.session.output.clear();
            harness.send(&welcome(CLUSTER, port, 1, known));
        }
        assert!(ports.contains(&1), "{ports:?}");
    }
}

/// The request to open a session may have got lost on its way to the leader.
#[test]
fn client_leaves_a_replica_that_opens_no_session() {
    let mut harness = Harness::new(&[1, 2]);
    harness.call();
    for (factor, port) in [(1, 1), (2, 2), (4, 1), (4, 2)] {
        harness.serve(port, &[1, 2]);
        assert_eq!(harness.received(), [Request::Open]);
        let end = harness.now + OPEN_TIMEOUT * factor;
        while harness.session.is_connected() {
            harness.advance(PROBE_DELAY);
            for request in harness.received() {
                assert_eq!(request, Request::Status);
                harness.send(&Answer::Alive(SESSION));
            }
        }
        assert!((end..=end + PROBE_DELAY).contains(&harness.now));
    }
}

#[test]
fn client_leaves_a_replica_that_sends_no_welcome() {
    let mut harness = Harness::new(&[1, 2]);
    harness.call();
    harness.accept(1);
    harness.advance(Duration::from_secs(1));
    harness.serve(2, &[2]);
    assert_eq!(harness.received(), [Request::Open]);
}
