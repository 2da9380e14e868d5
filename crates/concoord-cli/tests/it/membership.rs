//! Clusters that grow, shrink and replace their members while clients call.

use std::io::{Read, Write};
use std::net::TcpListener;
use std::thread;
use std::time::Duration;

use concoord::proxy::Counter;
use concoord_auth::Channel;
use concoord_auth::tls::server_config;
use concoord_core::peer::PeerMessage;
use concoord_protocol::fingerprint::Fingerprint;
use concoord_protocol::message::{Hello, PREAMBLE, PeerHello, Purpose, Welcome};
use concoord_protocol::view::{Member, ReplicaId};
use concoord_test::{SOON, until};
use rustix::process::Signal;

use crate::client::Client;
use crate::processes::{
    Host, Load, Replica, bootstrap, check_agreement, client, concoord, leader, report,
    wait_until_all_vote,
};
use crate::tls_stream::{KEYS, token};

/// Far longer than any change takes, but shorter than a series of timeouts.
const GAP_MAX: Duration = Duration::from_secs(5);

fn all(replicas: &[Replica]) -> String {
    bootstrap(&replicas.iter().collect::<Vec<_>>())
}

/// Adds replicas until there are `to` of them.
fn grow(host: &Host, replicas: &mut Vec<Replica>, to: usize) {
    while replicas.len() < to {
        replicas.push(host.join(&[&replicas[0]]));
    }
    wait_until_all_vote(&*replicas);
}

fn remove(replicas: &[Replica], which: &Replica) {
    let address = which.address.to_string();
    let output = concoord(&["members", "remove", &address, "-b", &all(replicas)]).output().unwrap();
    assert!(output.status.success(), "{output:?}");
}

#[test]
fn cluster_grows_to_seven_and_shrinks_to_one_under_load() {
    let host = Host::new();
    let mut replicas = vec![host.start(&[])];
    let load = Load::start(&replicas[0].address.to_string(), 4);
    let mut gaps = Vec::new();
    for to in [3, 5, 7] {
        grow(&host, &mut replicas, to);
        gaps.push((to, load.wait_for_progress()));
    }
    // Some are removed by an operator and others are told to stop, leaders among them.
    while replicas.len() > 1 {
        let nth = if replicas.len() % 3 == 0 { leader(&replicas) } else { replicas.len() - 1 };
        let mut leaves = replicas.remove(nth);
        if replicas.len().is_multiple_of(2) {
            remove(&replicas, &leaves);
        } else {
            leaves.signal(Signal::TERM);
        }
        assert_eq!(leaves.wait_for_exit(), 0);
        wait_until_all_vote(&replicas);
        gaps.push((replicas.len(), load.wait_for_progress()));
    }
    report(&format!("voters, and the longest call on the way there: {gaps:?}"));
    assert!(gaps.iter().all(|(_, gap)| *gap < GAP_MAX), "{gaps:?}");
    let tally = load.stop();
    report(&format!("{tally:?}"));
    assert_eq!(tally.unknown, 0);
    let value = client(&all(&replicas), SOON).getvalue().unwrap();
    assert_eq!(value, tally.acknowledged);
}

/// The command of a first replica names no other one. So it asks its former members.
#[test]
fn restarted_first_replica_rejoins_the_others() {
    let host = Host::new();
    let [mut first, second, third] = host.three();
    for _ in 0..3 {
        first.kill();
        until("the others have removed it", || second.members() == 2);
        first = first.restart();
        wait_until_all_vote([&first, &second, &third]);
    }
}

/// Answers each replica that connects as this member.
fn answer_as(member: Member) {
    let listener = TcpListener::bind(member.address.to_string()).unwrap();
    thread::spawn(move || {
        let mut streams = Vec::new();
        for stream in listener.incoming() {
            let mut peer =
                Client::on(stream.unwrap(), Channel::tls_server(server_config(KEYS.ring())));
            let before_hello = token("replica").wire().len() + PREAMBLE.len();
            peer.stream.read_exact(&mut vec![0; before_hello]).unwrap();
            let Some(Hello::Peer(_)) = peer.receive() else { continue };
            peer.send(&Welcome::Peer { member: member.clone(), view: None, code: None });
            streams.push(peer);
        }
    });
}

/// Asks to become a member as the replica that answers at `member.address`, or as another one.
fn ask_to_join(member: &Member, through: &Replica) -> Client {
    let mut client = Client::dial(through.address, &token("replica"));
    client.stream.write_all(&PREAMBLE).unwrap();
    client.send(&Hello::Peer(PeerHello {
        embedded: Vec::new(),
        member: member.clone(),
        view_id: None,
        class: Counter::CLASS.into(),
        fingerprint: Fingerprint::default(),
        purpose: Purpose::Stream,
    }));
    let welcome = client.receive::<Welcome>();
    assert!(matches!(welcome, Some(Welcome::Peer { .. })), "{welcome:?}");
    client.send(&PeerMessage::Join(member.clone()));
    client
}

/// The leader has connected to the address before the replica asks, because another one has stated
/// the same address. That one is never added.
#[test]
fn leader_adds_only_the_replica_that_answers_at_the_address() {
    let host = Host::new();
    let leader = host.start(&[]);
    let member = Member::new(ReplicaId(7), (host.ip, 15000).into());
    answer_as(member.clone());
    let other = Member { id: ReplicaId(8), ..member.clone() };
    let _other = ask_to_join(&other, &leader);
    until("the leader warns", || leader.log().contains("another replica answers there"));
    assert_eq!(leader.members(), 1);
    let _member = ask_to_join(&member, &leader);
    until("it is added", || leader.members() == 2);
    let view = leader.status().unwrap().view.unwrap();
    assert!(view.member(member.id).is_some(), "{view:?}");
}

#[test]
fn all_members_can_be_replaced_under_load() {
    let host = Host::new();
    let mut replicas = Vec::from(host.three());
    let load = Load::start(&all(&replicas), 4);
    for _ in 0..3 {
        replicas.push(host.join(&[&replicas[0]]));
        wait_until_all_vote(&replicas);
        let mut old = replicas.remove(0);
        remove(&replicas, &old);
        assert_eq!(old.wait_for_exit(), 0);
        assert!(old.log().contains("operator"), "{}", old.log());
        report(&format!("the longest call while one is replaced: {:?}", load.wait_for_progress()));
    }
    let tally = load.stop();
    assert_eq!(tally.unknown, 0);
    check_agreement(&replicas);
    let value = client(&all(&replicas), SOON).getvalue().unwrap();
    assert_eq!(value, tally.acknowledged);
}

/// Each replica is stopped and restarted with the same command, as for an upgrade.
#[test]
fn rolling_restart_fails_no_call() {
    let host = Host::new();
    let mut replicas = Vec::from(host.three());
    let load = Load::start(&all(&replicas), 4);
    load.wait_for_progress();
    let mut gaps = Vec::new();
    for _ in 0..3 {
        let led = replicas[0].leads();
        let mut told = replicas.remove(0);
        told.signal(Signal::TERM);
        assert_eq!(told.wait_for_exit(), 0);
        let stopped = load.wait_for_progress();
        replicas.push(told.restart());
        wait_until_all_vote(&replicas);
        gaps.push((led, stopped, load.wait_for_progress()));
    }
    report(&format!("led, the longest call while it stopped and while it returned: {gaps:?}"));
    assert!(gaps.iter().any(|(led, ..)| *led), "a leader was among them");
    assert!(gaps.iter().all(|(_, one, other)| *one.max(other) < GAP_MAX), "{gaps:?}");
    let tally = load.stop();
    assert_eq!(tally.unknown, 0);
    check_agreement(&replicas);
    let value = client(&all(&replicas), SOON).getvalue().unwrap();
    assert_eq!(value, tally.acknowledged);
}
