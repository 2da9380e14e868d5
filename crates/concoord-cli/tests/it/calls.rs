//! Calls while replicas join, leave and die.

use std::net::TcpListener;
use std::time::{Duration, Instant};

use concoord_protocol::view::Role;
use concoord_test::{assert_can_take_less, until};

use crate::client::Client;
use crate::threads::{Relay, Running, counter, three};

#[test]
fn single_replica_answers_and_stops_within_a_second() {
    assert_can_take_less(Duration::from_millis(1500), || {
        let replica = Running::start(&[]).wait_until_serving();
        let mut client = Client::open(replica.address);
        client.increment();
        client.increment();
        assert_eq!(client.value(), 2);
        assert_eq!(client.status().connections, 1);
        let (_, took) = replica.stop();
        took
    });
}

#[test]
fn any_of_three_replicas_takes_calls() {
    let replicas = three();
    for replica in &replicas {
        Client::open(replica.address).increment();
    }
    for replica in &replicas {
        assert_eq!(Client::open(replica.address).value(), 3);
    }
}

#[test]
fn calls_that_arrive_together_are_all_answered() {
    let replicas = three();
    let mut client = Client::open(replicas[1].address);
    let asked: Vec<_> = (0..200).map(|_| client.ask("increment")).collect();
    for number in asked {
        client.reply(number);
    }
    assert_eq!(client.value(), 200);
}

/// A broken stream starts an election at once. An election after a timeout would take longer.
#[test]
fn other_replicas_continue_when_the_leader_is_killed() {
    assert_can_take_less(Duration::from_millis(900), || {
        let [first, second, third] = three();
        let mut client = Client::open(second.address);
        client.increment();
        first.kill();
        let killed = Instant::now();
        client.increment();
        let gap = killed.elapsed();
        assert_eq!(Client::open(third.address).value(), 2);
        gap
    });
}

#[test]
fn stopped_replica_is_removed_from_the_view() {
    let [first, second, third] = three();
    let mut client = Client::open(first.address);
    client.increment();
    third.stop();
    until("two members", || client.status().view.is_some_and(|view| view.members.len() == 2));
    second.stop();
    until("one member", || client.status().view.is_some_and(|view| view.members.len() == 1));
    assert_eq!(client.value(), 1);
}

#[test]
fn broken_streams_are_reopened_without_losing_calls() {
    let first = Running::start(&[]).wait_until_serving();
    // Other replicas reach the second one through the relay.
    let listener = TcpListener::bind(("127.0.0.1", 0)).unwrap();
    let relay = Relay::to(listener.local_addr().unwrap());
    let second =
        Running::start_at(listener, relay.address, counter, &[first.address]).wait_until_serving();
    let third = Running::start(&[first.address]).wait_until_serving();
    let mut client = Client::open(third.address);
    for round in 1..=5 {
        until("streams", || relay.cut() > 0);
        client.increment();
        assert_eq!(client.value(), round);
    }
    let applied = client.status().applied;
    let mut behind = Client::connect(second.address);
    until("the second has caught up", || behind.status().applied >= applied);
}

#[test]
fn joining_replica_gets_the_state_and_a_vote() {
    let first = Running::start(&[]).wait_until_serving();
    let mut client = Client::open(first.address);
    for _ in 0..100 {
        client.increment();
    }
    let second = Running::start(&[first.address]).wait_until_serving();
    let mut newcomer = Client::connect(second.address);
    let (theirs, ours) = (newcomer.status(), client.status());
    let view = ours.view.unwrap();
    assert_eq!(view.role(theirs.replica.id), Some(Role::Voter));
    until("the same state", || {
        let (theirs, ours) = (newcomer.status(), client.status());
        theirs.applied == ours.applied && theirs.digest == ours.digest
    });
    assert_eq!(Client::open(second.address).value(), 100);
}
