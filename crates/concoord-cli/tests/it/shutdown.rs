//! Replicas that are suspended, told to stop, or refused by a cluster.

use std::time::{Duration, Instant};

use concoord::Error;
use concoord_test::{SOON, assert_can_take_less, until};
use rustix::process::Signal;

use crate::processes::{
    Host, Load, Replica, bootstrap, check_agreement, client, fake_python, leader,
};

/// The limit for a replica to stop after a signal. It takes less than a second. All timeouts that
/// it could wait for are longer.
const STOP_MAX: Duration = Duration::from_secs(2);

/// Sends a signal and waits until the replica has stopped. Returns how long that took.
fn stop(replica: &mut Replica, signal: Signal) -> Duration {
    let told = Instant::now();
    replica.signal(signal);
    assert_eq!(replica.wait_for_exit(), 0);
    told.elapsed()
}

/// Suspends one of two replicas for longer than the dead timeout, then resumes it.
fn suspend_one_of_two(which: usize) {
    let host = Host::new();
    let first = host.start(&["--dead-timeout", "2"]);
    let second = host.start(&["-b", &first.address.to_string(), "--dead-timeout", "2"]);
    let replicas = [first, second];
    let (suspended, survivor) = (&replicas[which], &replicas[1 - which]);
    // A client leaves a silent replica after three seconds.
    let timeout = Duration::from_secs(5);
    let counter = client(&bootstrap(&[survivor]), timeout);
    counter.increment().unwrap();

    suspended.signal(Signal::STOP);
    let asked = Instant::now();
    let error = counter.increment().unwrap_err();
    assert!(asked.elapsed() < timeout + Duration::from_secs(1), "{:?}", asked.elapsed());
    assert!(matches!(error, Error::TimedOut { .. }), "{error:?}");
    let said = error.to_string();
    assert!(said.contains("no quorum") && said.contains(&suspended.address.to_string()), "{said}");
    // A new client with a shorter timeout gets the same reason.
    let error = client(&bootstrap(&[survivor]), Duration::from_secs(2)).increment().unwrap_err();
    assert!(error.to_string().contains("no quorum"), "{error}");
    let status = survivor.status().unwrap();
    assert!(!status.ready);
    let view = status.view.unwrap();
    assert_eq!((view.members.len(), view.recovery_epoch), (2, 0), "no member is declared dead");

    suspended.signal(Signal::CONT);
    let patient = client(&bootstrap(&[survivor]), SOON);
    patient.increment().unwrap();
    // The calls with an unknown outcome may have taken effect.
    let value = patient.getvalue().unwrap();
    assert!((2..=4).contains(&value), "{value}");
    check_agreement(&replicas);
}

#[test]
fn follower_waits_for_a_suspended_leader() {
    suspend_one_of_two(0);
}

#[test]
#[ignore = "it belongs to `make test-long`"]
fn leader_waits_for_a_suspended_follower() {
    suspend_one_of_two(1);
}

#[test]
fn replica_leaves_the_view_before_it_stops() {
    assert_can_take_less(STOP_MAX, || {
        let host = Host::new();
        let [first, mut second, mut third] = host.three();
        let mut longest = Duration::ZERO;
        for (replica, signal, left) in
            [(&mut second, Signal::TERM, 2), (&mut third, Signal::INT, 1)]
        {
            longest = longest.max(stop(replica, signal));
            assert!(replica.log().contains("left the cluster"), "{}", replica.log());
            assert_eq!(first.members(), left, "it left before it ended");
        }
        let mut last = first;
        longest.max(stop(&mut last, Signal::TERM))
    });
}

#[test]
fn stopping_leader_fails_no_call() {
    assert_can_take_less(STOP_MAX, || {
        let host = Host::new();
        let mut replicas = Vec::from(host.three());
        let load = Load::start(&bootstrap(&replicas.iter().collect::<Vec<_>>()), 4);
        let mut longest = Duration::ZERO;
        for left in [2, 1] {
            load.wait_for_progress();
            let mut told = replicas.remove(leader(&replicas));
            longest = longest.max(stop(&mut told, Signal::TERM));
            assert!(told.log().contains("left the cluster"), "{}", told.log());
            load.wait_for_progress();
            assert_eq!(replicas[0].members(), left);
        }
        let tally = load.stop();
        assert_eq!(tally.unknown, 0);
        let value = client(&bootstrap(&[&replicas[0]]), SOON).getvalue().unwrap();
        assert_eq!(value, tally.acknowledged);
        longest
    });
}

/// Tells two of three replicas to stop at the same time. Returns how long that took.
fn stop_two_of_three(which: [usize; 2]) -> Duration {
    let host = Host::new();
    let mut replicas = host.three();
    let load = Load::start(&bootstrap(&replicas.each_ref()), 2);
    load.wait_for_progress();
    let told = Instant::now();
    which.into_iter().for_each(|nth| replicas[nth].signal(Signal::TERM));
    which.into_iter().for_each(|nth| assert_eq!(replicas[nth].wait_for_exit(), 0));
    let took = told.elapsed();
    load.wait_for_progress();
    let survivor = &replicas[3 - which[0] - which[1]];
    until("it is alone", || survivor.members() == 1);
    let tally = load.stop();
    assert_eq!(tally.unknown, 0);
    let value = client(&bootstrap(&[survivor]), SOON).getvalue().unwrap();
    assert_eq!(value, tally.acknowledged);
    took
}

#[test]
fn two_followers_can_stop_at_the_same_time() {
    assert_can_take_less(STOP_MAX, || stop_two_of_three([1, 2]));
}

#[test]
fn leader_and_follower_can_stop_at_the_same_time() {
    assert_can_take_less(STOP_MAX, || stop_two_of_three([0, 1]));
}

#[test]
fn replica_of_another_class_joins_and_names_the_command_that_adds_it() {
    let scratch = tempfile::tempdir().unwrap();
    let (python, class) = (fake_python(scratch.path()), scratch.path().to_str().unwrap());
    let host = Host::new();
    let counters = host.start(&[]);
    let boot = counters.address.to_string();
    let other = host.start(&["-o", class, "--python", &python, "-b", &boot]);
    until("it warns", || other.log().contains(&format!("`concoord upgrade {class}` adds it")));
    assert_eq!(other.status().unwrap().class, concoord::proxy::Counter::CLASS);
}

#[test]
fn replica_of_another_cluster_is_refused_and_both_sides_log_it() {
    let host = Host::new();
    let first = host.start(&[]);
    let mut second = host.join(&[&first]);
    let elsewhere = host.start(&[]);
    for counter in [client(&bootstrap(&[&first]), SOON), client(&bootstrap(&[&elsewhere]), SOON)] {
        counter.increment().unwrap();
    }
    second.kill();
    until("it is alone", || first.members() == 1);
    // A replica of another cluster now uses the address of the second one.
    let address = second.address;
    drop(second);
    let stranger = Host::at(address, &["-b", &elsewhere.address.to_string()]).wait_until_serving();
    until("both log the refusal", || {
        first.log().contains(&format!("{address} refuses this replica: this is cluster"))
            && stranger.log().contains(&format!("refused {}: this is cluster", first.address))
    });
    assert_eq!((first.members(), elsewhere.members(), stranger.members()), (1, 2, 2));
}
