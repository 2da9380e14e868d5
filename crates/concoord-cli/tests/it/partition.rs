//! Replicas that are cut off from each other.

use std::net::{IpAddr, TcpListener};
use std::time::{Duration, Instant};

use concoord::{Value, status_of};
use concoord_protocol::call::Outcome;
use concoord_protocol::message::Answer;
use concoord_server::node::config::ReplicaConfig;
use concoord_test::{SOON, at_once, until};

use crate::client::Client;
use crate::processes::{self, Host};
use crate::threads::{Relay, Running, counter};

/// Starts a replica on its own address, behind a relay that can block the others.
fn behind_relay(bootstrap: Option<&Relay>) -> (Running, Relay, IpAddr) {
    let ip = IpAddr::from(Host::new().ip);
    let listener = TcpListener::bind((ip, 0)).unwrap();
    let relay = Relay::to(listener.local_addr().unwrap());
    let bootstrap: Vec<_> = bootstrap.map(|relay| relay.address).into_iter().collect();
    let running =
        Running::start_at(listener, relay.address, counter, &bootstrap).wait_until_serving();
    (running, relay, ip)
}

#[test]
fn leader_that_is_cut_off_returns_no_stale_read_and_reports_the_reason() {
    let first = behind_relay(None);
    let second = behind_relay(Some(&first.1));
    let third = behind_relay(Some(&first.1));
    let members = [first, second, third];
    let leads = |(running, ..): &(Running, Relay, IpAddr)| {
        let status = status_of(&running.address.to_string(), Duration::from_secs(2));
        status.is_ok_and(|status| status.ready && status.leader == Some(status.replica.id))
    };
    let cut_off = members.iter().position(leads).unwrap();
    let mut stale = Client::open(members[cut_off].0.address);
    stale.increment();
    assert_eq!(stale.value(), 1);

    let others: Vec<IpAddr> =
        (0..3).filter(|nth| *nth != cut_off).map(|nth| members[nth].2).collect();
    for (nth, (_, relay, _)) in members.iter().enumerate() {
        if nth == cut_off {
            relay.swallow(&others);
        } else {
            relay.swallow(&[members[cut_off].2]);
        }
    }
    let asked = Instant::now();
    let (read, call) = (stale.ask("getvalue"), stale.ask("increment"));
    // A wrong reply would come before this message.
    let why = loop {
        match stale.receive::<Answer>().expect("the connection stays open") {
            Answer::Waiting(why) => break why,
            Answer::Reply { outcome, .. } => panic!("it answers {outcome:?}"),
            _ => {}
        }
    };
    assert!(why.contains("no quorum"), "{why}");
    assert!(asked.elapsed() < Duration::from_secs(5), "{:?}", asked.elapsed());

    // The others have elected a new leader.
    let majority = (cut_off + 1) % 3;
    let mut client = Client::open(members[majority].0.address);
    for _ in 0..10 {
        client.increment();
    }
    assert_eq!(client.value(), 11);
    let late = stale.ask("getvalue");
    members.iter().for_each(|(_, relay, _)| relay.heal());
    // The reads that waited must see everything that the others did meanwhile.
    let mut seen = Vec::new();
    while seen.len() < 3 {
        let (number, outcome) = stale.next_reply();
        match outcome {
            Outcome::Returned(bytes) if [read, late].contains(&number) => {
                let Value::Int(value) = Value::decode(&bytes).unwrap() else { panic!() };
                assert!(value >= 11, "stale: {value}");
            }
            Outcome::Returned(_) => assert_eq!(number, call),
            other => panic!("{other:?}"),
        }
        seen.push(number);
    }
    until("the waiting call took effect once", || client.value() == 12);
}

/// The replicas run in one process, so only the refused connections show that one is gone.
#[test]
fn replica_continues_alone_if_refused_connections_prove_death() {
    at_once([false, true], |opts_in| {
        let start = |bootstrap: Vec<_>| {
            let listener = TcpListener::bind((IpAddr::from(Host::new().ip), 0)).unwrap();
            let address = listener.local_addr().unwrap();
            let configure = move || ReplicaConfig {
                bootstrap,
                refused_is_dead: opts_in,
                notes_members: false,
                ..ReplicaConfig::new(address.into(), counter())
            };
            Running::with(listener, configure).wait_until_serving()
        };
        let first = start(vec![]);
        let second = start(vec![first.address.into()]);
        let mut client = Client::open(second.address);
        client.increment();
        first.kill();
        let killed = Instant::now();
        if opts_in {
            let counter = processes::client(&second.address.to_string(), SOON);
            counter.increment().unwrap();
            let took = killed.elapsed();
            assert!(
                took > Duration::from_secs(1),
                "refusals for less than a second prove nothing: {took:?}"
            );
            let view = client.status().view.unwrap();
            assert_eq!((view.members.len(), view.recovery_epoch), (1, 1));
        } else {
            client.ask("increment");
            let mut text = String::new();
            while killed.elapsed() < Duration::from_secs(4) {
                match client.receive::<Answer>().expect("the connection stays open") {
                    Answer::Waiting(why) => text = why,
                    other => panic!("{other:?}"),
                }
            }
            assert!(text.contains("no quorum"), "{text}");
            assert_eq!(client.status().view.unwrap().recovery_epoch, 0);
        }
    });
}
