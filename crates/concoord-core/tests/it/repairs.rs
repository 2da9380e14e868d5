//! Tests of followers whose objects differ from the leader's, or whose workers are slow or stuck. Such
//! a follower stays a member, and is *repaired*: it takes the leader's state. *Noise* makes the
//! simulated calls nondeterministic.

use concoord_protocol::call::ObjectName;
use concoord_protocol::difference::DifferenceKind;
use concoord_protocol::host::HostFault;
use concoord_protocol::value::Value;
use concoord_protocol::view::ReplicaId;

use crate::sim::{
    SECOND, any_end, cluster, for_seeds, recover_and_check, restart_all, seeds, shuffled,
};
use crate::world::disk::End;
use crate::world::stores::Damage;
use crate::world::{Noise, World};

/// Starts durable replicas on separate hosts, which only an operator removes.
fn noisy_cluster(seed: u64, replicas: usize) -> World {
    let mut world = World::new(seed ^ 0x4E9A_0000);
    world.hosted = true;
    world.durable = true;
    world.same_host = false;
    world.removes_durable = false;
    cluster(&mut world, replicas);
    set_noise(&mut world, Noise::Equal);
    world
}

fn set_noise(world: &mut World, noise: Noise) {
    world.noise = (0..world.nodes()).map(|node| (node, noise)).collect();
}

fn ids(world: &World) -> Vec<ReplicaId> {
    (0..world.nodes()).map(|node| world.id(node)).collect()
}

fn count(world: &World, event: &str) -> u64 {
    world.counts().get(event).copied().unwrap_or(0)
}

fn run_calls(world: &mut World, calls: usize) {
    world.add_client(calls);
    world.wait_for(60 * SECOND, World::are_clients_done);
}

/// Ends all faults. Then checks that all replicas end up serving equal objects, and that clients have
/// seen one history.
fn check_equal(world: &mut World) {
    world.heal();
    world.slowness.clear();
    world.failed_checkpoints_percent = 0;
    world.has_unsaved_object = false;
    world.workers_crash = false;
    world.wait_for(120 * SECOND, World::are_clients_done);
    // Check twice: a restart or a repair repeats nondeterministic calls, so the objects may differ
    // again for a moment.
    for _ in 0..2 {
        world.run_for(3 * SECOND);
        world.run_until(90 * SECOND, are_copies_equal);
        assert!(are_copies_equal(world), "the copies stay different\n{}", world.dump());
    }
    recover_and_check(world);
}

fn are_copies_equal(world: &World) -> bool {
    let serves = |node: &usize| world.reason(*node).is_empty();
    world.has_converged() && world.up().iter().all(serves) && world.are_stores_equal()
}

fn check_members(world: &World, before: &[ReplicaId]) {
    assert_eq!(ids(world), before, "{}", world.dump());
    assert_eq!(count(world, "removed"), 0, "{}", world.dump());
}

#[test]
fn no_difference_and_no_slowness_costs_a_member() {
    let expected = [
        "contents differ",
        "different copy repaired",
        "divergence found",
        "diverged leader kept",
        "failover",
        "lagging worker replaced",
        "recovered",
        "repeated answer differs",
        "stuck worker replaced",
    ];
    for_seeds("no_difference_and_no_slowness_costs_a_member", &expected, differences_under_faults);
}

pub(crate) fn differences_under_faults(seed: u64) -> World {
    let replicas = [2, 3, 3, 3, 4, 5][seed as usize % 6];
    let mut world = noisy_cluster(seed, replicas);
    let members = ids(&world);
    world.workers_crash = world.random.chance(50);
    world.failed_checkpoints_percent = [0, 0, 10][world.random.below(3) as usize];
    world.sends_upgrades = world.random.chance(20);
    for _ in 0..world.random.within(&(6..16)) {
        world.add_client(60);
        let time = [SECOND / 50, SECOND, 4 * SECOND][world.random.below(3) as usize];
        let time = world.random.below(time);
        world.run_for(time);
        fault(&mut world);
    }
    set_noise(&mut world, Noise::Equal);
    restart_all(&mut world);
    check_equal(&mut world);
    check_members(&world, &members);
    world
}

#[test]
fn object_that_cannot_be_saved_costs_no_member_and_stops_no_repair() {
    let name = "object_that_cannot_be_saved_costs_no_member_and_stops_no_repair";
    let expected = ["checkpoint partial", "worker patched", "worker reverted"];
    for_seeds(name, &expected, unsaved_object_under_faults);
}

fn unsaved_object_under_faults(seed: u64) -> World {
    let mut world = noisy_cluster(seed, 3);
    let members = ids(&world);
    world.workers_crash = world.random.chance(50);
    for _ in 0..world.random.within(&(6..16)) {
        world.has_unsaved_object = world.random.chance(80);
        world.add_client(60);
        let time = world.random.below(5 * SECOND);
        world.run_for(time);
        fault(&mut world);
    }
    set_noise(&mut world, Noise::Equal);
    restart_all(&mut world);
    check_equal(&mut world);
    check_members(&world, &members);
    world
}

#[test]
fn others_are_compared_and_repaired_beside_an_object_that_cannot_be_saved() {
    for seed in seeds(20) {
        let mut world = noisy_cluster(seed, 3);
        let leader = world.leader();
        let odd = world.follower();
        world.has_unsaved_object = true;
        run_calls(&mut world, 10);
        world.run_for(10 * SECOND);
        assert_eq!(world.differences(leader), []);

        world.noise.insert(odd, Noise::Stored);
        run_calls(&mut world, 10);
        world.run_for(20 * SECOND);
        assert_eq!(world.noise_in_worker(odd), world.noise_in_worker(leader));
        assert_eq!(world.differences(leader)[0].name.as_deref(), Some("noisy"));
        let repairs = world.repairs(odd);
        world.run_for(20 * SECOND);
        assert_eq!(world.repairs(odd), repairs);
        assert!(world.reason(odd).contains("diverged"), "its events and replies may still differ");
        check_equal(&mut world);
    }
}

#[test]
fn leader_that_repeats_a_call_otherwise_hands_over_to_a_patched_follower() {
    for seed in seeds(20) {
        let mut world = noisy_cluster(seed, 3);
        let leader = world.leader();
        world.has_unsaved_object = true;
        set_noise(&mut world, Noise::Answered);
        run_calls(&mut world, 5);
        world.run_for(30 * SECOND);
        let answered = world.noise_in_worker(leader);
        world.restart_worker(leader);
        world.run_for(30 * SECOND);
        for node in 0..3 {
            assert_eq!(world.noise_in_worker(node), answered, "{}", world.dump());
        }
    }
}

#[test]
fn no_restart_replaces_what_was_compared_beside_an_object_that_cannot_be_saved() {
    for seed in seeds(24) {
        let replicas = [1, 2, 3][seed as usize % 3];
        let mut world = noisy_cluster(seed, replicas);
        world.has_unsaved_object = true;
        set_noise(&mut world, Noise::Stored);
        for _ in 0..4 {
            run_calls(&mut world, 5);
            world.run_for(40 * SECOND);
            let leader = world.leader();
            let compared = world.noise_in_worker(leader);
            match world.random.below(3) {
                0 => world.restart_worker(leader),
                1 => (0..replicas).for_each(|node| world.restart_worker(node)),
                _ => restart_all(&mut world),
            }
            world.run_for(30 * SECOND);
            for node in 0..replicas {
                assert_eq!(world.noise_in_worker(node), compared, "{}", world.dump());
            }
        }
    }
}

#[test]
fn follower_without_a_worker_keeps_its_vote_beside_an_object_that_cannot_be_saved() {
    let mut world = noisy_cluster(3, 3);
    let members = ids(&world);
    let leader = world.leader();
    let slow = world.follower();
    world.crash(3 - leader - slow, End::Killed);
    world.has_unsaved_object = true;
    world.pause_worker(slow, true);
    // Write more data than a follower would keep in memory while it waits for a repair.
    world.padding = 1 << 20;
    run_calls(&mut world, 250);
    assert_eq!(world.repairs(slow), 0);
    world.pause_worker(slow, false);
    restart_all(&mut world);
    check_equal(&mut world);
    check_members(&world, &members);
}

fn fault(world: &mut World) {
    let replicas = world.nodes();
    let [node, other, ..] = shuffled(world, replicas)[..] else { unreachable!() };
    let noise = *world.random.choose(&[Noise::Equal, Noise::Stored, Noise::Answered]);
    match world.random.below(12) {
        0 | 1 => set_noise(world, noise),
        2 | 3 => drop(world.noise.insert(node, noise)),
        4 => {
            world.slowness.insert(node, 100);
            (0..3).for_each(|_| world.add_client(200));
            world.run_for(14 * SECOND);
            world.slowness.clear();
        }
        5 if world.is_up(node) && is_healthy(world) && !world.leads(node) => {
            world.break_worker(node);
            world.add_client(5);
            world.run_for(3 * SECOND);
        }
        6 | 7 if world.is_up(node) => {
            let end = any_end(world);
            world.crash(node, end);
            world.start(node, vec![]);
        }
        8 => world.pause(node, SECOND),
        9 => world.sever(node, other),
        10 => world.loss_percent = 20,
        _ => world.heal(),
    }
}

/// Whether all replicas are connected and have run all calls. Otherwise the test might break the only
/// worker that has run a call.
fn is_healthy(world: &World) -> bool {
    world.is_fully_connected() && world.has_converged()
}

#[test]
fn stored_difference_is_named_and_the_copy_of_the_leader_wins() {
    for seed in seeds(20) {
        let mut world = noisy_cluster(seed, 3);
        let members = ids(&world);
        let leader = world.leader();
        // Only the leader's objects differ, so the two followers agree with each other.
        world.noise.insert(leader, Noise::Stored);
        run_calls(&mut world, 10);
        let followers = || (0..3).filter(|node| *node != leader);
        world.wait_for(10 * SECOND, |world| followers().all(|node| world.repairs(node) == 1));
        check_equal(&mut world);
        check_members(&world, &members);
        assert!(world.leads(leader) && world.repairs(leader) == 0);
        for node in 0..3 {
            let differences = world.differences(node);
            assert_eq!(differences.len(), 2, "each member knows what the others have found");
            assert_eq!(differences[0].kind, DifferenceKind::Contents);
            assert_eq!(differences[0].name.as_deref(), Some("noisy"));
        }
    }
}

#[test]
fn repairs_of_a_class_that_always_differs_are_rare_and_stop_no_call() {
    let mut world = noisy_cluster(1, 3);
    let members = ids(&world);
    let leader = world.leader();
    set_noise(&mut world, Noise::Answered);
    world.add_client(50_000);
    for _ in 0..30 {
        let before = world.calls(leader);
        world.run_for(2 * SECOND);
        assert!(world.calls(leader) > before + 50, "{}", world.dump());
    }
    let repairs = world.repairs(world.follower());
    assert!((6..16).contains(&repairs), "{repairs} repairs");
    world.end_clients();
    check_equal(&mut world);
    check_members(&world, &members);
}

#[test]
fn follower_that_differs_hands_over_to_one_that_does_not() {
    let mut was_elected = false;
    for seed in 0..12 {
        let mut world = noisy_cluster(seed, 3);
        let leader = world.leader();
        let odd = world.follower();
        let sound = 3 - leader - odd;
        world.noise.insert(odd, Noise::Answered);
        // Let all checkpoints fail, so that the diverged follower can't be repaired.
        world.failed_checkpoints_percent = 100;
        run_calls(&mut world, 5);
        world.wait_for(10 * SECOND, |world| world.reason(odd).contains("diverged"));
        world.run_for(SECOND);
        // With odd seeds, make the healthy follower miss an entry, so that the diverged follower is
        // elected.
        if seed % 2 == 1 {
            world.sever(leader, sound);
            world.add_client(1);
            world.run_for(SECOND / 5);
        }
        world.crash(leader, End::Killed);
        world.wait_for(10 * SECOND, |world| world.leads(sound));
        was_elected |= count(&world, "leadership transferred") > 0;
        assert_eq!(count(&world, "diverged leader kept"), 0);
    }
    assert!(was_elected, "no diverged replica was elected");
}

#[test]
fn leader_whose_worker_repeats_a_call_otherwise_hands_over_and_is_repaired() {
    for seed in seeds(20) {
        let mut world = noisy_cluster(seed, 3);
        let leader = world.leader();
        repeat_a_call_otherwise(&mut world, leader);
        world.wait_for(10 * SECOND, |world| world.repairs(leader) == 1);
        check_equal(&mut world);
        assert_eq!(count(&world, "different copy repaired"), 1);
    }
}

#[test]
fn single_replica_names_a_call_that_its_worker_repeats_otherwise() {
    let mut world = noisy_cluster(0, 1);
    repeat_a_call_otherwise(&mut world, 0);
    assert_eq!(world.differences(0)[0].methods, ["append"]);
    run_calls(&mut world, 5);
    assert_eq!(count(&world, "disconnected"), 0);
}

fn repeat_a_call_otherwise(world: &mut World, node: usize) {
    while world.differences(node).is_empty() {
        set_noise(world, Noise::Equal);
        run_calls(world, 3);
        world.noise.insert(node, Noise::Answered);
        world.restart_worker(node);
        world.run_for(SECOND / 2);
    }
    set_noise(world, Noise::Equal);
    assert_eq!(world.differences(node).last().unwrap().kind, DifferenceKind::RepeatedAnswer);
}

#[test]
fn follower_without_a_worker_keeps_its_vote() {
    let mut world = noisy_cluster(3, 3);
    let members = ids(&world);
    let leader = world.leader();
    let slow = world.follower();
    world.crash(3 - leader - slow, End::Killed);
    world.pause_worker(slow, true);
    // Write more data than a follower may keep in memory.
    world.padding = 1 << 20;
    run_calls(&mut world, 400);
    assert!(world.repairs(slow) > 0);
    world.pause_worker(slow, false);
    restart_all(&mut world);
    check_equal(&mut world);
    check_members(&world, &members);
}

#[test]
fn leader_keeps_its_view_for_a_follower_whose_store_is_slow() {
    let mut world = noisy_cluster(5, 3);
    let slow = world.follower();
    run_calls(&mut world, 20);
    world.store_delays.insert(slow, 20 * SECOND);
    world.break_worker(slow);
    run_calls(&mut world, 20);
    world.wait_for(1000 * SECOND, |world| world.repairs(slow) > 0);
    assert!(matches!(world.host_faults(slow)[..], [.., HostFault::FailedWorker(_)]));
    world.store_delays.clear();
    check_equal(&mut world);
}

/// With two replicas, each commit needs the follower. So the leader proposes no more calls once the
/// follower's log is too long, and the repair must happen without them.
#[test]
fn follower_whose_log_fills_its_disk_is_repaired() {
    let mut world = noisy_cluster(5, 2);
    let members = ids(&world);
    let slow = world.follower();
    world.pause_worker(slow, true);
    world.padding = 1 << 20;
    run_calls(&mut world, 20);
    world.measure_disk(slow, 1 << 20);
    world.wait_for(30 * SECOND, |world| world.repairs(slow) > 0);
    world.pause_worker(slow, false);
    world.measure_disk(slow, 1 << 29);
    check_equal(&mut world);
    check_members(&world, &members);
}

#[test]
fn call_that_crashes_the_leader_is_skipped_if_the_only_follower_has_no_worker() {
    for seed in seeds(20) {
        let mut world = noisy_cluster(seed, 2);
        let members = ids(&world);
        let follower = world.follower();
        world.set_hosting(follower, Err("no Python".into()));
        world.sends_poison = true;
        world.crash_on_poison = [0, 1].into();
        while count(&world, "call skipped") == 0 {
            run_calls(&mut world, 20);
        }
        world.set_hosting(follower, Ok(()));
        check_equal(&mut world);
        check_members(&world, &members);
    }
}

#[test]
fn voters_take_the_copy_of_a_learner_that_alone_has_run_a_call() {
    for seed in seeds(30) {
        let voters = 1 + seed as usize % 3;
        let mut world = noisy_cluster(seed, voters);
        let learner = world.add_node();
        world.set_learner(learner);
        world.start(learner, vec![world.address(0)]);
        world.wait_for(10 * SECOND, |world| world.has_served(learner));
        set_noise(&mut world, Noise::Equal);
        let members = ids(&world);
        world.sends_poison = true;
        world.crash_on_poison = (0..voters).collect();
        while (0..voters).all(|node| world.repairs(node) == 0) {
            run_calls(&mut world, 10);
        }
        check_equal(&mut world);
        check_members(&world, &members);
        assert_eq!(count(&world, "call skipped"), 0);
    }
}

/// Makes every worker of `node` crash, and waits until the replica reports that no worker can run its
/// calls.
fn make_stuck(world: &mut World, node: usize) {
    world.break_worker(node);
    let is_stuck = |text: &String| text.contains("each crashes at a call that has run before");
    world.wait_for(30 * SECOND, |world| {
        world.notes.iter().any(|(of, _, text)| *of == node && is_stuck(text))
    });
}

#[test]
fn replica_with_a_stuck_worker_waits_for_a_dead_durable_one() {
    for seed in seeds(10) {
        let mut world = World::new(seed);
        (world.hosted, world.durable, world.same_host) = (true, true, true);
        cluster(&mut world, 2);
        run_calls(&mut world, 5);
        let members = ids(&world);
        let (sound, stuck) = (world.leader(), world.follower());
        world.partition(sound, stuck);
        make_stuck(&mut world, stuck);
        world.crash(sound, End::Killed);
        world.heal();
        world.run_for(10 * SECOND);
        assert_eq!(world.recovery_epoch(stuck), 0, "{}", world.dump());
        restart_all(&mut world);
        check_equal(&mut world);
        check_members(&world, &members);
    }
}

#[test]
fn replica_with_a_stuck_worker_fences_no_peer() {
    for seed in seeds(10) {
        let mut world = World::new(seed);
        (world.hosted, world.durable, world.same_host) = (true, seed % 2 == 0, false);
        cluster(&mut world, 2);
        run_calls(&mut world, 5);
        let (sound, stuck) = (world.leader(), world.follower());
        world.partition(sound, stuck);
        make_stuck(&mut world, stuck);
        world.run_for(20 * SECOND);
        assert!(!world.begin_fence(stuck));
        assert!(world.begin_fence(sound));
    }
}

#[test]
fn leader_with_a_stuck_worker_removes_no_silent_member() {
    for seed in seeds(10) {
        let mut world = World::new(seed);
        (world.hosted, world.durable, world.same_host) = (true, seed % 2 == 0, false);
        cluster(&mut world, 3);
        run_calls(&mut world, 5);
        let members = ids(&world);
        let (leader, sound) = (world.leader(), world.follower());
        let other = 3 - leader - sound;
        world.partition(sound, leader);
        world.partition(sound, other);
        world.break_worker(other);
        make_stuck(&mut world, leader);
        world.run_for(20 * SECOND);
        check_equal(&mut world);
        check_members(&world, &members);
    }
}

/// The verdict on the crashing call waits until the third replica counts as silent. So that replica
/// becomes removable just before the leader learns that each new worker crashes.
#[test]
fn leader_removes_no_silent_member_right_after_a_crashing_call() {
    for seed in seeds(10) {
        let mut world = World::new(seed);
        world.hosted = true;
        world.same_host = false;
        world.clients_follow_leader = true;
        cluster(&mut world, 3);
        let client = world.client();
        world.call(client, ObjectName::default(), "length", vec![]).unwrap();
        let members = ids(&world);
        let leader = world.leader();
        let sound = world.follower();
        let other = 3 - leader - sound;
        world.partition(sound, leader);
        world.partition(sound, other);
        world.break_worker(other);
        world.submit(client, ObjectName::default(), "append", vec![Value::Int(1)]);
        make_stuck(&mut world, leader);
        world.run_for(20 * SECOND);
        check_equal(&mut world);
        check_members(&world, &members);
    }
}

#[test]
fn leader_removes_a_silent_member_once_its_worker_has_survived_a_crashing_call() {
    for seed in seeds(10) {
        let mut world = World::new(seed);
        world.hosted = true;
        world.same_host = false;
        world.clients_follow_leader = true;
        world.crash_on_poison = [0, 1, 2].into();
        cluster(&mut world, 3);
        let client = world.client();
        world.call(client, ObjectName::default(), "length", vec![]).unwrap();
        let leader = world.leader();
        let silent = world.follower();
        world.crash(silent, End::Killed);
        let members = |world: &World| world.view_of(leader).unwrap().members.len();
        // The second crash renews the five seconds for which the leader keeps the silent member.
        for _ in 0..2 {
            world.call(client, ObjectName::default(), "append", vec![Value::Int(-1)]).unwrap_err();
            world.run_for(4 * SECOND);
            assert_eq!(members(&world), 3, "seed {seed}");
        }
        world.wait_for(10 * SECOND, |world| members(world) == 2);
    }
}

#[test]
fn planned_stop_of_the_leader_first_repairs_the_followers() {
    let mut repaired = 0;
    for seed in 0..8 {
        let mut world = noisy_cluster(seed, 3);
        let leader = world.leader();
        world.noise.insert(leader, Noise::Stored);
        run_calls(&mut world, 4);
        world.leave(leader);
        world.wait_for(2 * SECOND, |world| !world.is_up(leader));
        repaired += count(&world, "different copy repaired");
    }
    // Not every follower is repaired in time, because the simulation sometimes pauses a worker or a
    // store.
    assert!(repaired >= 12, "{repaired} of 16 followers were repaired");
}

#[test]
fn damaged_leader_overwrites_no_sound_copy() {
    let name = "damaged_leader_overwrites_no_sound_copy";
    for_seeds(name, &["rejoined with a new id", "different copy repaired"], damaged_leader);
}

/// Simulates a leader whose store has lost a write of an object, while a follower needs a repair.
pub(crate) fn damaged_leader(seed: u64) -> World {
    let mut world = noisy_cluster(seed, 3);
    let members = ids(&world);
    let leader = world.leader();
    let odd = world.follower();
    world.noise.insert(odd, Noise::Stored);
    run_calls(&mut world, 20);
    world.wait_for(10 * SECOND, |world| {
        world.reason(odd).contains("diverged") || world.repairs(odd) > 0
    });
    while !world.damage_store(leader, Damage::OutdatedObject) {
        run_calls(&mut world, 20);
        world.run_for(SECOND / 10);
    }
    world.wait_for(90 * SECOND, |world| world.id(leader) != members[leader]);
    check_equal(&mut world);
    assert_eq!(count(&world, "rejoined with a new id"), 1, "only the leader has dropped its store");
    world
}
