//! Tests of which replica a client connects to: the leader, a starting one, and none that refuses.

use std::io;

use super::*;
use crate::route::REFUSED;

#[test]
fn client_moves_from_a_follower_to_the_leader() {
    let mut harness = Harness::new(&[1, 2]);
    harness.call();
    harness.accept(1);
    harness.send(&welcome(CLUSTER, 1, 2, &[1, 2]));
    harness.serve(2, &[1, 2]);
    assert_eq!(harness.received(), [Request::Open]);
}

#[test]
fn client_stays_with_a_follower_if_the_leader_is_unreachable() {
    let mut harness = Harness::new(&[1, 2]);
    harness.call();
    harness.accept(1);
    harness.send(&welcome(CLUSTER, 1, 2, &[1, 2]));
    harness.fail(2);
    harness.accept(1);
    harness.send(&welcome(CLUSTER, 1, 2, &[1, 2]));
    assert_eq!(harness.received(), [Request::Open]);
}

#[test]
fn client_moves_to_a_new_leader_with_its_open_calls() {
    let mut harness = Harness::open(&[1, 2]);
    harness.call();
    harness.received();
    harness.send(&Answer::Leader(address(2).into()));
    harness.serve(2, &[1, 2]);
    assert_eq!(calls(&harness.received()), [(2, 2)]);
}

#[test]
fn replicas_that_name_each_other_as_leader_do_not_keep_a_client_moving() {
    let mut harness = Harness::new(&[1, 2]);
    harness.call();
    let mut at = 1;
    let moves = (0..10).take_while(|_| {
        harness.accept(at);
        let other = 3 - at;
        harness.send(&welcome(CLUSTER, at, other, &[1, 2]));
        at = other;
        harness.received() != [Request::Open]
    });
    assert!(moves.count() < 5);
}

#[test]
fn starting_replica_is_tried_again_soon() {
    let mut harness = Harness::new(&[1]);
    let ready = harness.query(Query::Ready);
    for _ in 0..5 {
        let before = harness.now;
        harness.accept(1);
        harness.send(&Welcome::NotYet("it joins".into()));
        assert!(harness.now - before <= Duration::from_millis(50));
    }
    harness.serve(1, &[1]);
    assert!(matches!(harness.results()[..], [(ticket, Ok(Reply::Ready(_)))] if ticket == ready));
}

#[test]
fn refused_client_stops_connecting() {
    let mut harness = Harness::new(&[1]);
    harness.query(Query::Ready);
    harness.accept(1);
    harness.send(&Welcome::Refused("it is a Lock".into()));
    let [(_, Err(Error::Refused(why)))] = &harness.results()[..] else { panic!("refused") };
    assert!(why.contains("it is a Lock"), "{why}");
    assert_eq!(harness.session.dial(harness.now), Dial::Idle);
}

#[test]
fn replica_of_2_x_refuses_the_client_only_if_no_other_one_serves() {
    let refusal = Welcome::Refused("it supports protocol version 1-5, and you 6".into());
    let mut harness = Harness::new(&[1, 2]);
    harness.query(Query::Ready);
    harness.accept(1);
    harness.send(&refusal);
    harness.serve(2, &[1, 2]);
    assert!(matches!(harness.results()[..], [(_, Ok(Reply::Ready(_)))]));

    let mut harness = Harness::new(&[1, 2]);
    harness.query(Query::Ready);
    harness.accept(1);
    harness.send(&refusal);
    harness.fail(2);
    let [(_, Err(Error::Refused(why)))] = &harness.results()[..] else { panic!("refused") };
    assert!(why.contains(STEPS_FROM_2_X), "{why}");
}

#[test]
fn members_are_found_after_the_bootstrap_is_gone() {
    let mut harness = Harness::open(&[1]);
    harness.disconnect();
    harness.serve(1, &[1, 5, 6]);
    harness.disconnect();
    harness.fail(5);
    harness.serve(6, &[6, 7]);
    harness.disconnect();
    harness.serve(7, &[7]);
}

/// Refuses each connection until the session wants no more, or for a minute. Returns how long this
/// took.
fn refuse_all(harness: &mut Harness) -> Duration {
    let start = harness.now;
    while harness.now < start + Duration::from_secs(60) {
        match harness.session.dial(harness.now) {
            Dial::Connect { .. } => {
                let refused = io::ErrorKind::ConnectionRefused.into();
                harness.session.connect_failed(harness.now, &refused);
            }
            Dial::WaitUntil(at) => harness.now = at,
            Dial::Idle => break,
            dial @ Dial::LookUp => panic!("{dial:?}"),
        }
    }
    harness.now - start
}

#[test]
fn new_client_fails_once_all_replicas_have_refused_it_for_a_while() {
    let mut harness = Harness::new(&[1, 2]);
    for _ in 0..2 {
        let ticket = harness.call();
        let took = refuse_all(&mut harness);
        assert!((REFUSED..REFUSED * 2).contains(&took), "{took:?}");
        let done = harness.results();
        let [(ended, Err(Error::Unreachable { attempts, .. }))] = &done[..] else {
            panic!("{done:?}")
        };
        assert_eq!((*ended, attempts.0.len()), (ticket, 2));
        harness.now += Duration::from_secs(60);
    }
}

#[test]
fn client_retries_while_one_replica_has_not_refused_it() {
    let mut harness = Harness::new(&[1, 2]);
    harness.call();
    for _ in 0..100 {
        harness.fail(1);
        assert_eq!(harness.dial(), 2);
        harness.session.connect_failed(harness.now, &io::ErrorKind::ConnectionRefused.into());
    }
    assert_eq!(harness.results(), []);
}

#[test]
fn client_with_a_session_retries_while_its_cluster_restarts() {
    let mut harness = Harness::open(&[1]);
    harness.call();
    harness.disconnect();
    assert!(refuse_all(&mut harness) >= Duration::from_secs(60));
    assert_eq!(harness.results(), []);
}

/// The replicas advertise ports 11 to 13, which drop all packets. The client knows ports 1 to 3.
#[test]
fn client_behind_mapped_ports_makes_one_short_attempt_at_advertised_addresses() {
    let members = [11, 12, 13];
    let mut harness = Harness::new(&[1, 2, 3]);
    harness.call();
    harness.accept(1);
    harness.send(&welcome(CLUSTER, 11, 11, &members));
    harness.disconnect();
    harness.accept(2);
    harness.send(&welcome(CLUSTER, 12, 11, &members));
    let within = Duration::from_millis(150);
    assert_eq!(
        harness.session.dial(harness.now),
        Dial::Connect { address: address(11).into(), within }
    );
    harness.session.connection_lost(harness.now, "no answer".into());
    harness.accept(2);
    harness.send(&welcome(CLUSTER, 12, 13, &members));
    assert_eq!(harness.received(), [Request::Open]);
}
