//! Witnesses: members that vote and store the log but have no object.

use std::io::{Read, Write};
use std::net::TcpStream;

use concoord_test::{SOON, until};
use rustix::process::Signal;

use crate::operators::{list, role};
use crate::processes::{
    Host, Load, Replica, bootstrap, check_agreement, client, leader, report, wait_until_all_vote,
};

/// The limit for the memory of a witness without its code, in MiB.
const WITNESS_MIB_MAX: u64 = 8;

/// Starts two replicas with the object. Also returns the address to join.
fn two(host: &Host, durable: bool) -> (Vec<Replica>, String) {
    let start = |options: &[&str]| {
        if durable { host.start_durable(options) } else { host.start(options) }
    };
    let first = start(&[]);
    let boot = first.address.to_string();
    let second = start(&["-b", &boot]);
    (vec![first, second], boot)
}

#[test]
fn calls_continue_beside_a_witness_whichever_replica_is_killed() {
    let host = Host::new();
    let (mut replicas, boot) = two(&host, false);
    let witness = host.start(&["--witness", "-b", &boot]);
    let load = Load::start(&bootstrap(&replicas.iter().collect::<Vec<_>>()), 4);
    load.wait_for_progress();
    for _ in 0..2 {
        let dies = leader(&replicas);
        replicas[dies].kill();
        load.wait_for_progress();
        let other = &replicas[1 - dies];
        until("the witness and one replica are left", || other.members() == 2);
        // With its original command. That of the first replica names no other one.
        let back = replicas.remove(dies).restart();
        replicas.push(back);
        load.wait_for_progress();
        wait_until_all_vote(replicas.iter().chain([&witness]));
    }
    let tally = load.stop();
    assert_eq!(role(&replicas[0], &witness), "witness");
    check_agreement(&replicas);
    let counter = client(&bootstrap(&[&replicas[0]]), SOON);
    tally.accounts_for(counter.getvalue().unwrap());
    let mib = witness.data_mib_max();
    report(&format!("{tally:?}, the witness took {mib} MiB"));
    assert!(mib < WITNESS_MIB_MAX, "the witness takes {mib} MiB");
}

#[test]
fn witness_is_listed_and_ready_and_redirects_clients_to_the_leader() {
    let host = Host::new();
    let first = host.start(&[]);
    let boot = first.address.to_string();
    // It waits until there is a second replica with the object.
    let witness = host.spawn(&["--witness", "-b", &boot]);
    until("it is a learner", || role(&first, &witness) == "learner");
    assert!(witness.status().unwrap().reason.contains("once two replicas"));
    let second = host.join(&[&first]);
    let witness = witness.wait_until_serving();

    let listed = list(&witness);
    let entry = listed.iter().find(|member| member["role"] == "witness").unwrap();
    assert_eq!(entry["address"], witness.address.to_string());
    assert!(entry["witness"] == true && entry["ready"] == true, "{entry}");
    assert_eq!(listed.iter().filter(|member| member["witness"] == false).count(), 2);
    let status = witness.status().unwrap();
    assert_eq!((status.sessions, status.calls, status.digest), (0, 0, 0));

    let mut stream = TcpStream::connect(witness.address).unwrap();
    stream.write_all(b"GET /readyz HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n").unwrap();
    let mut reply = String::new();
    stream.read_to_string(&mut reply).unwrap();
    assert!(reply.starts_with("HTTP/1.1 200"), "{reply}");

    // A client that knows only the witness is redirected to the leader.
    let counter = client(&witness.address.to_string(), SOON);
    counter.increment().unwrap();
    assert_eq!(counter.getvalue().unwrap(), 1);
    check_agreement(&[first, second]);
}

/// The witness does not look for Python. Otherwise another exit code would report that the class is
/// missing.
#[test]
fn witness_needs_a_cluster_and_is_no_learner() {
    let host = Host::new();
    let first = host.start(&[]);
    let boot = first.address.to_string();
    let mut alone = host.spawn(&["--witness"]);
    assert_eq!(alone.wait_for_exit(), 2);
    let mut both = host.spawn(&["--witness", "--learner", "-b", &boot]);
    assert_eq!(both.wait_for_exit(), 2);
}

/// All die at once, and the witness returns with its log. It can't be restarted with another role.
#[test]
fn restarted_durable_witness_stays_a_witness() {
    let host = Host::new();
    let (mut replicas, boot) = two(&host, true);
    let folder = host.folder();
    let witness = host.start_durable(&["--witness", "-b", &boot]);
    let (id, address) = (witness.status().unwrap().replica.id, witness.address);
    replicas.push(witness);
    let load = Load::start(&bootstrap(&[&replicas[0], &replicas[1]]), 4);
    for _ in 0..2 {
        load.wait_for_progress();
        for replica in &replicas {
            replica.signal(Signal::KILL);
        }
        replicas.iter_mut().for_each(Replica::kill);
        let back: Vec<_> = replicas.into_iter().rev().map(Replica::respawn).collect();
        replicas = back.into_iter().map(Replica::wait_until_serving).collect();
        replicas.sort_by_key(|replica| replica.address);
    }
    load.wait_for_progress();
    let tally = load.stop();
    let mut witness = replicas.pop().unwrap();
    assert_eq!(witness.status().unwrap().replica.id, id);
    check_agreement(&replicas);
    tally.accounts_for(client(&bootstrap(&[&replicas[0]]), SOON).getvalue().unwrap());

    witness.kill();
    let folder = folder.to_str().unwrap();
    let mut other = Host::at(address, &["-w", "--data-dir", folder, "-b", &boot]);
    assert_eq!(other.wait_for_exit(), 10);
    assert!(other.log().contains("started with --witness"), "{}", other.log());
    let witness = witness.restart();
    assert_eq!(role(&replicas[0], &witness), "witness");
}

/// The witness is suspended until the others have removed it, then resumed.
#[test]
fn suspended_witness_joins_again() {
    let host = Host::new();
    let options = ["--dead-timeout", "2"];
    let first = host.start(&options);
    let boot = first.address.to_string();
    let second = host.start(&[&options[..], &["-b", &boot]].concat());
    let witness = host.start(&["--witness", "-b", &boot]);
    client(&boot, SOON).increment().unwrap();
    witness.signal(Signal::STOP);
    until("it is removed", || first.members() == 2 && second.members() == 2);
    client(&boot, SOON).increment().unwrap();
    witness.signal(Signal::CONT);
    until("it is a member again", || role(&first, &witness) == "witness");
    check_agreement(&[first, second]);
}
