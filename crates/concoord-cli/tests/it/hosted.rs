//! Replicas that host their object in a worker.

use std::fs::{self, File};
use std::path::Path;
use std::time::Duration;

use concoord_protocol::call::{Outcome, Refusal};
use concoord_protocol::message::CacheLimit;
use concoord_server::node::config::{ObjectSpec, WorkerSpec};
use concoord_test::{SOON, fake_worker, until};
use tempfile::TempDir;

use crate::client::Client;
use crate::threads::Running;

fn start(scratch: &Path, bootstrap: &[&Running]) -> Running {
    start_with_limit(scratch, bootstrap, SOON)
}

/// Starts a replica whose calls may take that time.
fn start_with_limit(scratch: &Path, bootstrap: &[&Running], apply_timeout: Duration) -> Running {
    let spec = WorkerSpec {
        classes: vec![scratch.to_str().unwrap().into()],
        packages: None,
        cache: CacheLimit::default(),
        is_forgetful: false,
        spool_folder: None,
        breakpoint_lock: None,
        commands: vec![fake_worker::command("fake_worker")],
        load_timeout: SOON,
        apply_timeout,
        slow_call: Duration::MAX,
    };
    let bootstrap: Vec<_> = bootstrap.iter().map(|replica| replica.address).collect();
    Running::hosting(move || ObjectSpec::of(&spec.classes.clone(), |_| spec), &bootstrap)
        .wait_until_serving()
}

fn three(scratch: &TempDir) -> [Running; 3] {
    let first = start(scratch.path(), &[]);
    let second = start(scratch.path(), &[&first]);
    let third = start(scratch.path(), &[&first]);
    [first, second, third]
}

#[test]
fn hosted_object_is_replicated_and_can_be_read() {
    let scratch = tempfile::tempdir().unwrap();
    let replicas = three(&scratch);
    for (replica, total) in replicas.iter().zip(1..) {
        assert_eq!(Client::open(replica.address).integer("add"), total);
    }
    assert_eq!(Client::open(replicas[0].address).integer("total"), 3);
}

#[test]
fn newcomer_receives_a_state_of_several_megabytes() {
    let scratch = tempfile::tempdir().unwrap();
    let first = start(scratch.path(), &[]);
    let mut client = Client::open(first.address);
    for total in 1..=10 {
        assert_eq!(client.integer("add"), total);
    }
    let second = start(scratch.path(), &[&first]);
    assert_eq!(Client::open(second.address).integer("add"), 11);
    let mut newcomer = Client::connect(second.address);
    until("the same digest", || {
        let (theirs, ours) = (newcomer.status(), client.status());
        theirs.digest == ours.digest && ours.digest != 0
    });
}

#[test]
fn call_that_crashes_every_worker_is_skipped() {
    let scratch = tempfile::tempdir().unwrap();
    let replicas = three(&scratch);
    let mut client = Client::open(replicas[0].address);
    assert_eq!(client.integer("add"), 1);
    let deadly = client.ask("die");
    assert_eq!(client.reply(deadly), Outcome::Refused(Refusal::ObjectCrashed));
    for replica in &replicas {
        Client::open(replica.address).integer("add");
    }
    assert_eq!(client.integer("total"), 4);
}

#[test]
fn step_that_crashes_every_worker_is_skipped_and_all_replicas_agree() {
    let scratch = tempfile::tempdir().unwrap();
    let replicas = three(&scratch);
    let mut others: Vec<_> = replicas.iter().map(|replica| Client::open(replica.address)).collect();
    let deadly = scratch.path().join(fake_worker::DIES_OF_LOST);
    File::create(&deadly).unwrap();
    for (round, replica) in (0..).zip(&replicas[..2]) {
        let mut client = Client::open(replica.address);
        client.integer("add");
        client.close();
        // The replies come after the workers have handled the end of that session.
        for (nth, other) in (2..).zip(&mut others) {
            assert_eq!(other.integer("add"), 4 * round + nth);
        }
    }
    // A step is skipped after it has crashed a worker twice.
    assert!(fs::read(&deadly).unwrap().len() >= 4, "the step did not crash the workers");
    fs::remove_file(&deadly).unwrap();
    Client::open(replicas[0].address).close();
    until("the same digest", || {
        let states: Vec<_> = others.iter_mut().map(|other| other.status()).collect();
        let (applied, digest) = (states[0].applied, states[0].digest);
        digest != 0 && states.iter().all(|it| (it.applied, it.digest) == (applied, digest))
    });
    assert_eq!(others[0].integer("total"), 8);
}

#[test]
fn replica_answers_others_while_a_call_hangs() {
    let scratch = tempfile::tempdir().unwrap();
    let replica = start_with_limit(scratch.path(), &[], Duration::from_millis(500));
    let mut client = Client::open(replica.address);
    let hanging = client.ask("hang");
    let mut other = Client::open(replica.address);
    assert!(other.status().ready);
    assert_eq!(client.reply(hanging), Outcome::Refused(Refusal::ObjectCrashed));
    assert_eq!(other.integer("add"), 1);
}
