//! Stored data of cluster versions 1 to 5: it is replayed, raised by a majority, and only then takes calls.
//! The leader first renews its ready-made classes.

use concoord::Error;
use concoord_core::error::FatalError;
use concoord_protocol::call::Refusal;
use concoord_protocol::message::{AdminRequest, Request};
use concoord_protocol::value::Value;
use concoord_protocol::version::{STEPS_FROM_2_X, Versions};
use concoord_protocol::view::Role;

use crate::list::LIST;
use crate::restore_faults::{parts, submit};
use crate::sim::{
    SECOND, any_end, check_calls, cluster, for_seeds, recover_and_check, restart_all, seeds,
    shuffled,
};
use crate::world::clients::{Submitted, object};
use crate::world::disk::End;
use crate::world::{RELEASE_2_0, RELEASE_2_1, RELEASE_2_2, RELEASE_2_3, RELEASE_2_4, World};

const MAP: &str = "concoord.object.map.Map";
const NEW: Versions = Versions::SUPPORTED;
const OLD: [Versions; 5] = [RELEASE_2_0, RELEASE_2_4, RELEASE_2_1, RELEASE_2_3, RELEASE_2_2];

/// Runs the calls of a client at durable replicas of an old release, which the seed chooses.
fn old_cluster(seed: u64, replicas: usize) -> World {
    let mut world = World::new(seed ^ 0x01D0_0000);
    world.release = OLD[seed as usize % OLD.len()];
    world.hosted = true;
    world.has_sets = true;
    world.has_ready_made = true;
    world.durable = true;
    world.same_host = false;
    world.removes_durable = false;
    // The old releases compare no copies, and with these timeouts no comparison is due in time.
    world.has_default_timeouts = true;
    cluster(&mut world, 1);
    for count in 2..=replicas {
        let node = world.join(0);
        if world.release == RELEASE_2_0 {
            world.wait_for(5 * SECOND, |world| world.role(0, node).is_some());
            let leader = world.leader();
            world.run_for(SECOND / 2);
            world.copy_dump_and_log(leader, node);
            // The leader must forget that the learner had no log.
            world.crash(leader, End::Killed);
            start(&mut world, leader);
            start(&mut world, node);
        }
        world.wait_for(10 * SECOND, |world| {
            world.view().is_some_and(|(view, agreed)| agreed && view.voters().count() == count)
        });
    }
    world.add_client(30);
    world.wait_for(20 * SECOND, World::are_clients_done);
    world
}

fn start(world: &mut World, node: usize) {
    if !world.is_up(node) {
        world.start(node, vec![]);
    }
}

/// Ends all replicas, and installs this release on all nodes.
fn install_new_release(world: &mut World) {
    for node in 0..world.nodes() {
        if world.is_up(node) {
            let end = any_end(world);
            world.crash(node, end);
        }
        world.install(node, NEW);
    }
}

/// Logs a call that hangs each worker, and that no worker has tried so far.
fn log_hanging_call(world: &mut World) -> Submitted {
    let client = world.client();
    let list = || object(&LIST.class, "hanging");
    world.call(client, list(), "length", vec![]).unwrap();
    // A leader whose worker is paused with a backlog may admit no further call.
    world.wait_for(20 * SECOND, |world| {
        world.up().iter().all(|node| world.backlog_bytes(*node) == 0)
    });
    (0..world.nodes()).for_each(|node| world.pause_worker(node, true));
    world.unit_times.hanging_item = Some(-1);
    let call = world.submit(client, list(), "append", vec![Value::Int(-1)]);
    world.wait_for(SECOND, |world| world.up().iter().all(|node| world.backlog_bytes(*node) > 0));
    call
}

fn is_raised(world: &World) -> bool {
    world.view().is_some_and(|(view, agreed)| agreed && view.version == NEW.max)
}

fn has_met_older_peer(world: &World, node: usize) -> bool {
    matches!(world.stopped(node), Some(Err(FatalError::OlderPeer(..))))
}

#[test]
fn old_log_is_raised_and_its_last_call_skipped_under_faults() {
    let name = "old_log_is_raised_and_its_last_call_skipped_under_faults";
    for_seeds(
        name,
        &["dump reloaded", "version raised", "snapshot received", "renewal failed"],
        raise_under_faults,
    );
}

fn raise_under_faults(seed: u64) -> World {
    let replicas = [3, 1, 3, 2, 5][seed as usize / OLD.len() % 5];
    let mut world = old_cluster(seed, replicas);
    let members = Vec::from_iter((0..replicas).map(|node| world.id(node)));
    if replicas > 2 && world.random.chance(50) {
        let lagging = world.follower();
        world.crash(lagging, End::Killed);
        world.add_client(60);
        world.wait_for(20 * SECOND, World::are_clients_done);
    }
    if world.random.chance(70) {
        log_hanging_call(&mut world);
    }
    install_new_release(&mut world);
    world.failed_migrations_percent = *world.random.choose(&[0, 0, 30]);
    world.add_client(20);
    for _ in 0..world.random.within(&(4..12)) {
        for node in shuffled(&mut world, replicas) {
            if world.random.chance(80) {
                start(&mut world, node);
            }
        }
        // The worst moments are the election, and the entry that raises the version.
        let is_due = *world.random.choose(&[has_leader, has_any_raised]);
        world.run_until(4 * SECOND, is_due);
        let time = *world.random.choose(&[SECOND / 1000, SECOND / 50, SECOND]);
        let time = world.random.below(time);
        world.run_for(time);
        fault(&mut world);
    }
    world.failed_migrations_percent = 0;
    restart_all(&mut world);
    recover_and_check(&mut world);
    world.wait_for(60 * SECOND, World::is_renewed);
    check_calls(&mut world);
    assert!(is_raised(&world), "{}", world.dump());
    assert_eq!(Vec::from_iter((0..replicas).map(|node| world.id(node))), members);
    world
}

fn has_leader(world: &World) -> bool {
    world.up().iter().any(|node| world.leads(*node))
}

fn has_any_raised(world: &World) -> bool {
    world.view().is_some_and(|(view, _)| view.version == NEW.max)
}

fn fault(world: &mut World) {
    let leader = world.up().into_iter().find(|node| world.leads(*node));
    let other = world.random.below(world.nodes() as u64) as usize;
    let node = match leader {
        Some(leader) if world.random.chance(70) => leader,
        _ => other,
    };
    match world.random.below(6) {
        0 | 1 if world.is_up(node) => {
            let end = any_end(world);
            world.crash(node, end);
        }
        2 => world.up().into_iter().for_each(|node| world.crash(node, End::PowerLost)),
        3 if world.is_up(node) => world.pause(node, 3 * SECOND),
        4 if node != other => world.partition(node, other),
        _ => world.heal(),
    }
}

#[test]
fn calls_continue_while_the_renewal_fails_and_the_leader_tries_again() {
    for seed in seeds(30) {
        let mut world = old_cluster(seed, 3);
        install_new_release(&mut world);
        world.failed_migrations_percent = 100;
        restart_all(&mut world);
        world.wait_for(30 * SECOND, |world| world.counts().contains_key("renewal failed"));
        check_calls(&mut world);
        assert!(!world.is_renewed());

        world.failed_migrations_percent = 0;
        world.wait_for(60 * SECOND, World::is_renewed);
        recover_and_check(&mut world);
    }
}

/// Calls wait for the first attempt after a restore, so the long pause between failed attempts must end.
#[test]
fn restored_backup_is_renewed_at_once_after_many_failed_renewals() {
    let mut world = old_cluster(1, 1);
    assert_eq!(world.release, RELEASE_2_4);
    let backup = world.save_backup();
    install_new_release(&mut world);
    world.failed_migrations_percent = 100;
    restart_all(&mut world);
    world.wait_for(600 * SECOND, |world| world.counts().get("renewal failed") == Some(&6));

    world.failed_migrations_percent = 0;
    let operator = world.client();
    for part in parts(&backup, 1, 5_000) {
        let call = submit(&mut world, operator, &part);
        drop(world.wait_for_result(call));
    }
    world.wait_for(15 * SECOND, World::is_renewed);
}

#[test]
fn renewal_that_fails_slowly_leaves_most_of_the_time_to_calls() {
    let mut world = old_cluster(1, 1);
    install_new_release(&mut world);
    world.failed_migrations_percent = 100;
    restart_all(&mut world);
    let failures = |world: &World| world.counts().get("renewal failed").copied();
    world.wait_for(30 * SECOND, |world| failures(world) == Some(1));
    world.pause_worker(0, true);
    world.run_for(20 * SECOND);
    world.pause_worker(0, false);
    world.wait_for(5 * SECOND, |world| failures(world) == Some(2));

    world.failed_migrations_percent = 0;
    world.run_for(60 * SECOND);
    assert!(!world.is_renewed());
    check_calls(&mut world);
    world.wait_for(60 * SECOND, World::is_renewed);
}

#[test]
fn renewal_waits_for_no_slow_follower() {
    for seed in seeds(30) {
        let mut world = old_cluster(seed, 3);
        let client = world.client();
        world.call(client, object(MAP, ""), "put", vec![Value::Int(1), Value::Int(1)]).unwrap();
        install_new_release(&mut world);
        restart_all(&mut world);
        world.wait_for(10 * SECOND, has_leader);
        let slow = world.follower();
        world.pause_worker(slow, true);
        world.wait_for(15 * SECOND, World::is_renewed);

        // The slow follower may win this election before its worker has seen the renewed code.
        let leader = world.leader();
        world.crash(leader, End::Killed);
        world.wait_for(10 * SECOND, has_leader);
        let client = world.client();
        let read = world.submit(client, object(MAP, ""), "size", vec![]);
        world.wait_for(2 * SECOND, |world| world.result(read).is_some());
        start(&mut world, leader);
        world.pause_worker(slow, false);
        check_calls(&mut world);
        recover_and_check(&mut world);
    }
}

#[test]
fn two_of_three_raise_the_version_and_skip_the_last_call() {
    for seed in seeds(30) {
        let mut world = old_cluster(seed, 3);
        let call = log_hanging_call(&mut world);
        install_new_release(&mut world);
        let [first, second, missing] = shuffled(&mut world, 3)[..] else { unreachable!() };
        start(&mut world, first);
        world.run_for(3 * SECOND);
        assert_eq!(world.view_of(first).unwrap().version, world.release.max);

        start(&mut world, second);
        world.wait_for(10 * SECOND, is_raised);
        let result = world.wait_for_result(call);
        assert!(matches!(result, Err(Error::Refusal(Refusal::ObjectCrashed))), "{result:?}");
        check_calls(&mut world);

        // The third replica is of no use with its old release.
        world.install(missing, world.release);
        start(&mut world, missing);
        let (_, last_entry) = world.log_on_disk(missing);
        let is_told =
            |text: &str| text.contains("refuses this replica") && text.contains(STEPS_FROM_2_X);
        world.wait_for(5 * SECOND, |world| world.notes.iter().any(|(.., text)| is_told(text)));
        check_calls(&mut world);
        assert_eq!(world.log_on_disk(missing).1, last_entry);
        world.crash(missing, End::Killed);
        world.install(missing, NEW);
        start(&mut world, missing);
        recover_and_check(&mut world);
    }
}

/// The verdict needs the lagging voter, and the first checkpoint needs the verdict. So the leader must
/// keep its dump and its old log until that checkpoint is stored.
#[test]
fn lagging_voter_catches_up_after_the_raise_while_the_first_checkpoint_waits() {
    for seed in seeds(10) {
        let mut world = old_cluster(OLD.len() as u64 * seed, 3);
        assert_eq!(world.release, RELEASE_2_0);
        let lagging = world.follower();
        world.crash(lagging, End::Killed);
        world.padding = 1 << 20;
        world.add_client(60);
        world.wait_for(60 * SECOND, World::are_clients_done);
        world.padding = 0;
        let call = log_hanging_call(&mut world);
        install_new_release(&mut world);
        (0..3).filter(|node| *node != lagging).for_each(|node| start(&mut world, node));
        world.wait_for(10 * SECOND, is_raised);

        let follower = world.follower();
        world.crash(follower, End::Killed);
        start(&mut world, lagging);
        let result = world.wait_for_result(call);
        assert!(matches!(result, Err(Error::Refusal(Refusal::ObjectCrashed))), "{result:?}");
        restart_all(&mut world);
        recover_and_check(&mut world);
    }
}

#[test]
fn old_log_with_committed_upgrades_is_replayed() {
    for seed in seeds(30) {
        let mut world = old_cluster(seed, 3);
        world.sends_upgrades = true;
        world.add_client(100);
        let has_upgraded =
            |world: &World| world.notes.iter().any(|(.., text)| text.starts_with("upgraded "));
        world.wait_for(30 * SECOND, has_upgraded);
        // A further upgrade may be under way when the replicas end.
        let time = world.random.below(SECOND);
        world.run_for(time);
        world.sends_upgrades = false;

        install_new_release(&mut world);
        restart_all(&mut world);
        world.wait_for(20 * SECOND, is_raised);
        recover_and_check(&mut world);
        check_calls(&mut world);
    }
}

#[test]
fn witness_and_learner_of_an_old_cluster_keep_their_roles() {
    // These seeds leave out release 2.0. This build can't add a member as 2.0 did.
    for seed in seeds(30).filter(|seed| seed % OLD.len() as u64 > 0) {
        let mut world = old_cluster(seed, 2);
        let witness = world.add_node();
        world.witnesses.insert(witness);
        let learner = world.add_node();
        world.set_learner(learner);
        for node in [witness, learner] {
            world.start(node, vec![world.address(0)]);
        }
        let has_roles = |world: &World| {
            world.role(witness, witness) == Some(Role::Voter)
                && world.role(learner, learner) == Some(Role::Learner)
        };
        world.wait_for(20 * SECOND, has_roles);
        check_calls(&mut world);
        let members = [witness, learner].map(|node| world.id(node));

        install_new_release(&mut world);
        restart_all(&mut world);
        world.wait_for(20 * SECOND, is_raised);
        check_calls(&mut world);
        recover_and_check(&mut world);
        assert!(has_roles(&world), "{}", world.dump());
        assert_eq!([witness, learner].map(|node| world.id(node)), members);
    }
}

#[test]
fn replica_beside_old_peers_stops_and_its_old_release_continues() {
    for seed in seeds(30) {
        let mut world = old_cluster(seed, 3);
        let node = world.random.below(3) as usize;
        let id = world.id(node);
        world.crash(node, End::Killed);
        let log = world.log_on_disk(node);
        world.add_client(50);
        world.run_for(SECOND);
        world.install(node, NEW);
        start(&mut world, node);
        world.wait_for(5 * SECOND, |world| has_met_older_peer(world, node));
        assert!(world.log_on_disk(node).1 <= log.1 + 1, "only a write under way may be new");

        world.install(node, world.release);
        start(&mut world, node);
        recover_and_check(&mut world);
        assert_eq!((world.id(node), world.view_of(node).unwrap().version), (id, world.release.max));
    }
}

#[test]
fn new_replica_does_not_join_old_peers() {
    for seed in 0..OLD.len() as u64 {
        let mut world = old_cluster(seed, 1);
        let newcomer = world.add_node();
        world.install(newcomer, NEW);
        world.start(newcomer, vec![world.address(0)]);
        world.wait_for(5 * SECOND, |world| has_met_older_peer(world, newcomer));
        assert_eq!(world.view().unwrap().0.members.len(), 1);
    }
}

/// If it stopped and named the old release, that release could not continue with its log.
#[test]
fn replica_whose_log_raises_the_version_does_not_stop_for_an_old_peer() {
    for seed in seeds(30) {
        let mut world = old_cluster(seed, 3);
        install_new_release(&mut world);
        (0..2).for_each(|node| start(&mut world, node));
        world.wait_for(10 * SECOND, has_leader);
        let leader = world.leader();
        let follower = world.follower();
        let last = world.log_on_disk(leader).1;
        // The first entry of the leader is empty, and the second one raises the version.
        world.write_times.insert(follower, SECOND / 2);
        world.wait_for(5 * SECOND, |world| world.log_on_disk(leader).1 >= last + 2);
        world.write_times.clear();
        (0..2).for_each(|node| world.crash(node, End::PowerLost));

        world.install(2, world.release);
        start(&mut world, 2);
        start(&mut world, leader);
        world.run_for(5 * SECOND);
        assert!(world.is_up(leader) && !has_any_raised(&world), "{}", world.dump());
        let warnings = world
            .notes
            .iter()
            .filter(|(node, _, text)| *node == leader && text.contains("runs release 2.x"));
        assert_eq!(warnings.count(), 1, "{}", world.dump());
        install_new_release(&mut world);
        restart_all(&mut world);
        check_calls(&mut world);
        recover_and_check(&mut world);
    }
}

#[test]
fn replica_that_is_forced_to_continue_alone_raises_the_version() {
    for seed in 0..OLD.len() as u64 {
        let mut world = old_cluster(seed, 3);
        world.run_for(SECOND);
        install_new_release(&mut world);
        start(&mut world, 0);
        world.run_for(5 * SECOND);
        let connection = world.connection();
        world.request(0, connection, Request::Admin(AdminRequest::ForceSolo));
        world.wait_for(10 * SECOND, is_raised);
        check_calls(&mut world);
    }
}
