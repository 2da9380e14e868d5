//! Durable replicas: acknowledged calls are there after any crash.

use std::process::Output;

use concoord_test::SOON;
use rustix::process::Signal;

use crate::processes::{
    Host, Load, Replica, bootstrap, check_agreement, client, concoord, leader, report,
};

#[test]
fn single_durable_replica_keeps_its_state_after_a_kill() {
    let host = Host::new();
    let mut replica = host.start_durable(&[]);
    let address = replica.address.to_string();
    for round in 1..=3 {
        let load = Load::start(&address, 2);
        load.wait_for_progress();
        replica.kill();
        replica = replica.restart();
        load.wait_for_progress();
        let tally = load.stop();
        report(&format!("round {round}: {tally:?}"));
        assert_eq!(tally.unknown, 0, "the client retries until it has a reply");
        let counter = client(&address, SOON);
        assert_eq!(counter.getvalue().unwrap(), tally.acknowledged);
        counter.decrement_by(tally.acknowledged).unwrap();
    }
}

#[test]
fn new_cluster_and_data_folder_are_logged_with_the_absolute_path() {
    let host = Host::new();
    let folder = host.folder().display().to_string();
    assert!(folder.starts_with('/'));
    let mut replica = host.start_durable(&[]);
    let cluster = replica.status().unwrap().view.unwrap().cluster;
    assert!(replica.log().contains(&format!("NEW CLUSTER {cluster} in {folder}")));
    assert!(replica.log().contains(&format!("data folder {folder}: it holds no state yet")));
    replica.kill();
    let replica = replica.restart();
    let log = replica.log();
    let found = log.lines().filter(|line| {
        line.contains(&format!("data folder {folder}: entry "))
            && line.ends_with(&format!(" of cluster {cluster}"))
    });
    assert_eq!(found.count(), 1, "{log}");
    assert_eq!(log.matches("NEW CLUSTER").count(), 1);
    // This replica loses its state when it ends.
    assert!(host.start(&[]).log().contains(" in memory"));
}

/// All replicas die at once and restart in different orders. Open calls continue and are applied
/// once.
#[test]
fn three_replicas_killed_at_once_return_with_every_call_applied_once() {
    let host = Host::new();
    let mut replicas = Vec::from(host.three_durable());
    let load = Load::start(&bootstrap(&replicas.iter().collect::<Vec<_>>()), 4);
    for order in [[0, 1, 2], [2, 1, 0], [1, 2, 0]] {
        load.wait_for_progress();
        for replica in &replicas {
            replica.signal(Signal::KILL);
        }
        replicas.iter_mut().for_each(Replica::kill);
        let mut dead: Vec<_> = replicas.into_iter().map(Some).collect();
        let back: Vec<_> =
            order.iter().map(|which| dead[*which].take().unwrap().respawn()).collect();
        replicas = back.into_iter().map(Replica::wait_until_serving).collect();
        replicas.sort_by_key(|replica| replica.address);
    }
    let gap = load.wait_for_progress();
    let tally = load.stop();
    report(&format!("{tally:?}, the last call took {gap:?} at most"));
    assert_eq!(tally.unknown, 0, "the client retries until it has a reply");
    check_agreement(&replicas);
    assert_eq!(client(&bootstrap(&[&replicas[0]]), SOON).getvalue().unwrap(), tally.acknowledged);
}

/// It keeps its id and its log, and does not join as a newcomer.
#[test]
fn restarted_durable_replica_keeps_its_identity() {
    let host = Host::new();
    let mut replicas = Vec::from(host.three_durable());
    let load = Load::start(&bootstrap(&replicas.iter().collect::<Vec<_>>()), 2);
    load.wait_for_progress();
    let mut killed = replicas.remove(leader(&replicas));
    let before = killed.status().unwrap();
    killed.kill();
    load.wait_for_progress();
    replicas.push(killed.restart());
    load.wait_for_progress();
    let after = replicas[2].status().unwrap();
    assert_eq!(after.replica.id, before.replica.id);
    assert_eq!(after.view, before.view, "nobody left");
    assert_eq!(load.stop().unknown, 0);
    check_agreement(&replicas);
}

/// Both replicas die. The first one to return waits for the other.
#[test]
fn two_replicas_that_die_at_once_need_each_other_to_continue() {
    let host = Host::new();
    let first = host.start_durable(&[]);
    let second = host.start_durable(&["-b", &bootstrap(&[&first])]);
    let load = Load::start(&bootstrap(&[&first, &second]), 2);
    load.wait_for_progress();
    let mut replicas = [first, second];
    for replica in &replicas {
        replica.signal(Signal::STOP);
    }
    replicas.iter_mut().for_each(Replica::kill);
    let replicas = replicas.map(Replica::respawn).map(Replica::wait_until_serving);
    load.wait_for_progress();
    let tally = load.stop();
    assert_eq!(tally.unknown, 0);
    check_agreement(&replicas);
    let value = client(&bootstrap(&[&replicas[0]]), SOON).getvalue().unwrap();
    assert_eq!(value, tally.acknowledged);
}

fn replica(host: &Host, port: &str, folder: &str, options: &[&str]) -> Output {
    let ip = host.ip.to_string();
    let command = ["replica", "-a", &ip, "-p", port, "--data-dir", folder];
    concoord(&[&command[..], options].concat()).output().unwrap()
}

#[test]
fn data_folder_is_refused_while_in_use_and_keeps_its_default_class() {
    let map = ["-o", "concoord.object.map.Map"];
    let host = Host::new();
    let folder = host.folder();
    let mut serving = host.start_durable(&[]);
    let output = replica(&host, "14900", folder.to_str().unwrap(), &map);
    let errors = String::from_utf8(output.stderr).unwrap();
    assert_eq!(output.status.code(), Some(10), "{errors}");
    assert!(
        errors.contains("in use by another process") && errors.contains("--data-dir"),
        "{errors}"
    );
    serving.kill();
    assert_eq!(
        host.start(&[&["--data-dir", folder.to_str().unwrap()], &map[..]].concat())
            .status()
            .unwrap()
            .class,
        "concoord.object.counter.Counter"
    );
}

#[test]
fn durable_replica_is_refused_by_another_cluster() {
    let host = Host::new();
    let folder = host.folder();
    let mut durable = host.start_durable(&[]);
    client(&durable.address.to_string(), SOON).increment().unwrap();
    let other = host.start(&[]);
    client(&other.address.to_string(), SOON).increment().unwrap();
    durable.kill();
    let boot = other.address.to_string();
    let class = "concoord.object.counter.Counter";
    let options = ["-o", class, "-b", &boot];
    let output = replica(&host, "14000", folder.to_str().unwrap(), &options);
    let errors = String::from_utf8(output.stderr).unwrap();
    assert_eq!(output.status.code(), Some(1), "{errors}");
    assert!(errors.contains("refuses this replica: this is cluster"), "{errors}");
}

#[test]
fn bench_of_durable_replicas_removes_its_files() {
    let folder = tempfile::tempdir().unwrap();
    let arguments = ["bench", "--spawn", "2", "-w", "-c", "4", "-s", "0.3", "--json"];
    let output = concoord(&arguments).current_dir(&folder).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    assert_eq!(folder.path().read_dir().unwrap().count(), 0);
}
