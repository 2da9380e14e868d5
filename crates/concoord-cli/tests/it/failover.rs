//! Processes are killed and restarted while clients call.

use std::time::Duration;

use concoord_test::{SOON, until};

use crate::processes::{
    Host, Load, Replica, bootstrap, check_agreement, client, leader, report, wait_until_all_vote,
};

/// Far longer than a failover takes, but shorter than a series of timeouts.
const GAP_MAX: Duration = Duration::from_secs(5);

/// Kills a replica. Returns it and the others once they serve without it.
fn kill(mut replicas: Vec<Replica>, which: usize) -> (Replica, Vec<Replica>) {
    let mut killed = replicas.remove(which);
    killed.kill();
    let left = replicas.len();
    until("the others go on without it", || replicas.iter().all(|other| other.members() == left));
    (killed, replicas)
}

/// Kills and restarts two replicas in turn. No call may be lost or applied twice.
fn kill_two_in_turn(first_to_die: usize) {
    let host = Host::new();
    let first = host.start(&[]);
    let second = host.join(&[&first]);
    let load = Load::start(&bootstrap(&[&first, &second]), 2);
    let mut replicas = vec![first, second];
    for _ in 0..2 {
        // From the second round on, this is the replica that has run longer.
        let (killed, mut survivors) = kill(replicas, first_to_die);
        load.wait_for_progress();
        survivors.insert(first_to_die, killed.restart());
        replicas = survivors;
        replicas.swap(0, 1);
        load.wait_for_progress();
        wait_until_all_vote(&replicas);
    }
    let tally = load.stop();
    assert_eq!(tally.unknown, 0);
    check_agreement(&replicas);
    tally.accounts_for(client(&bootstrap(&[&replicas[0]]), SOON).getvalue().unwrap());
}

#[test]
fn first_of_two_replicas_dies_and_returns_then_the_second() {
    kill_two_in_turn(0);
}

#[test]
fn second_of_two_replicas_dies_and_returns_then_the_first() {
    kill_two_in_turn(1);
}

#[test]
fn leader_of_three_dies_ten_times_under_load() {
    let host = Host::new();
    let mut replicas = Vec::from(host.three());
    let load = Load::start(&bootstrap(&replicas.iter().collect::<Vec<_>>()), 8);
    load.wait_for_progress();
    let mut gaps = Vec::new();
    for _ in 0..10 {
        let mut killed = replicas.remove(leader(&replicas));
        killed.kill();
        gaps.push(load.wait_for_progress());
        replicas.push(killed.restart());
        wait_until_all_vote(&replicas);
        load.wait_for_progress();
    }
    report(&format!("the longest call at each death: {gaps:?}"));
    assert!(gaps.iter().all(|gap| *gap < GAP_MAX), "{gaps:?}");
    let tally = load.stop();
    check_agreement(&replicas);
    report(&format!("{tally:?}"));
    tally.accounts_for(client(&bootstrap(&[&replicas[0]]), SOON).getvalue().unwrap());
}

#[test]
fn replica_that_joined_under_load_has_all_calls_after_the_others_died() {
    let host = Host::new();
    let first = host.start(&[]);
    let load = Load::start(&first.address.to_string(), 4);
    load.wait_for_progress();
    let second = host.join(&[&first]);
    let third = host.join(&[&first]);
    load.wait_for_progress();
    let before = load.stop();
    let replicas = vec![first, second, third];
    check_agreement(&replicas);

    let load = Load::start(&bootstrap(&replicas.iter().collect::<Vec<_>>()), 4);
    let (_first, replicas) = kill(replicas, 0);
    load.wait_for_progress();
    let (_second, replicas) = kill(replicas, 0);
    load.wait_for_progress();
    let after = load.stop();
    assert_eq!(before.unknown + after.unknown, 0);
    let value = client(&bootstrap(&[&replicas[0]]), SOON).getvalue().unwrap();
    assert_eq!(value, before.acknowledged + after.acknowledged);
}
