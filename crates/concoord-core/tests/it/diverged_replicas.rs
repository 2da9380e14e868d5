//! Replicas whose objects have diverged, in cluster version 3. They leave and join again.

use concoord_protocol::view::RemovalReason;

use crate::sim::{SECOND, cluster, for_seeds, seeds};
use crate::world::disk::End;
use crate::world::{RELEASE_2_2, World};

fn of_release_2_2(seed: u64) -> World {
    let mut world = World::new(seed);
    world.release = RELEASE_2_2;
    world
}

/// Starts replicas with a worker each, and clients that call all the time.
fn busy(seed: u64, replicas: usize) -> World {
    let mut world = of_release_2_2(seed);
    world.hosted = true;
    start(&mut world, replicas);
    world
}

fn start(world: &mut World, replicas: usize) {
    // Otherwise the digests of the stores may show the difference first.
    world.snapshot_bytes = 1 << 30;
    cluster(world, replicas);
    for _ in 0..3 {
        world.add_client(20_000);
    }
    world.run_for(SECOND);
}

/// The nodes that have logged that they diverged, with the messages.
fn reports(world: &World) -> Vec<(usize, &str)> {
    let reports = world.notes.iter().filter(|(_, level, _)| *level == tracing::Level::ERROR);
    let reports = reports.filter(|(.., text)| text.contains("objects diverged from"));
    reports.map(|(node, _, text)| (*node, text.as_str())).collect()
}

/// Whether every replica is a member that serves, and all have the same state.
fn is_sound(world: &World, replicas: usize) -> bool {
    let members = world.view().map(|(view, agreed)| (view.voters().count(), agreed));
    let digests = world.digests();
    members == Some((replicas, true))
        && world.up().len() == replicas
        && world.up().iter().all(|node| world.reason(*node).is_empty())
        && digests.windows(2).all(|pair| pair[0].0 != pair[1].0 || pair[0].1 == pair[1].1)
}

/// Makes the objects of a node diverge. Checks that the others find this soon, and that the node
/// joins again with their state.
fn diverge_and_check_recovery(world: &mut World, node: usize) {
    let (replicas, before) = (world.nodes(), world.id(node));
    let (start, known) = (world.now, reports(world).len());
    world.skip_appends(node, 1);
    world.run_until(10 * SECOND, |world| reports(world).len() > known);
    let taken = world.now - start;
    // The workers of the simulation sometimes pause for seconds.
    assert!(taken < 5 * SECOND, "it took {taken} us\n{}", world.dump());
    let (by, text) = reports(world)[known];
    assert_eq!(by, node, "{text}");
    // A read is in the log if it acknowledges the reply to a repeated call.
    let names = |method| text.contains(&format!("a call of test.List.{method}"));
    assert!(text.contains("at entry") && (names("append") || names("length")), "{text}");
    world.run_until(10 * SECOND, |world| world.id(node) != before && is_sound(world, replicas));
    assert!(is_sound(world, replicas), "{}", world.dump());
    assert_ne!(world.id(node), before, "it joins with a new id");
    // Later answers are the same again.
    world.run_for(2 * SECOND);
    assert_eq!(reports(world).len(), known + 1);
    converge(world);
}

/// Ends all clients, and checks that all replicas then have the same state.
fn converge(world: &mut World) {
    world.end_clients();
    let is_one = |world: &World| {
        let digests = world.digests();
        world.has_converged() && digests.iter().all(|(_, digest, _)| *digest == digests[0].1)
    };
    world.run_until(20 * SECOND, |world| world.are_clients_done() && is_one(world));
    assert!(is_one(world), "{:?}\n{}", world.digests(), world.dump());
}

#[test]
fn diverged_follower_installs_the_state_of_the_majority() {
    for seed in seeds(20) {
        let mut world = busy(seed, 3);
        let follower = world.follower();
        diverge_and_check_recovery(&mut world, follower);
    }
}

#[test]
fn diverged_leader_steps_down() {
    for seed in seeds(20) {
        let mut world = busy(seed, 3);
        let leader = world.leader();
        diverge_and_check_recovery(&mut world, leader);
        assert!(!world.leads(leader));
    }
}

#[test]
fn with_two_replicas_the_follower_installs_the_state_of_the_leader() {
    for seed in seeds(20) {
        let mut world = busy(seed, 2);
        let follower = world.follower();
        diverge_and_check_recovery(&mut world, follower);

        // If the leader's object is the one that lost something, the follower installs that state.
        let mut world = busy(seed, 2);
        let (leader, follower) = (world.leader(), world.follower());
        world.skip_appends(leader, 1);
        world.run_until(5 * SECOND, |world| !reports(world).is_empty());
        assert_eq!(reports(&world)[0].0, follower);
        world.run_until(10 * SECOND, |world| is_sound(world, 2));
        converge(&mut world);
    }
}

#[test]
fn diverged_durable_replica_installs_another_state() {
    for seed in seeds(20) {
        for replicas in [2, 3] {
            let mut world = of_release_2_2(seed);
            (world.hosted, world.durable) = (true, true);
            // Two replicas on one host can prove each other's death, and the survivor would
            // continue alone.
            world.same_host = false;
            if replicas == 3 {
                // Only the third replica is durable.
                world.in_memory = [0, 1].into();
            }
            start(&mut world, replicas);
            let node = if replicas == 3 { 2 } else { world.follower() };
            diverge_and_check_recovery(&mut world, node);
            // From then on it restarts as that member.
            let id = world.id(node);
            world.crash(node, End::Killed);
            world.run_for(SECOND);
            let bootstrap = vec![world.address(1 - node.min(1))];
            world.start(node, bootstrap);
            world.run_until(10 * SECOND, |world| is_sound(world, replicas));
            assert_eq!(world.id(node), id, "{}", world.dump());
        }
    }
}

/// One of three replicas is dead, and one of the other two has diverged. Both votes are needed
/// until the dead replica is removed. Until then no digest has a majority.
#[test]
fn diverged_replica_is_not_removed_while_its_vote_is_needed() {
    for seed in seeds(20) {
        let mut world = busy(seed, 3);
        let leader = world.leader();
        let others: Vec<usize> = (0..3).filter(|node| *node != leader).collect();
        // On separate hosts nobody can prove that the dead replica is dead.
        world.same_host = false;
        world.crash(others[1], End::Killed);
        world.run_for(SECOND / 2);
        world.skip_appends(others[0], 1);
        for _ in 0..10 {
            let before = world.calls(leader);
            world.run_for(SECOND);
            assert!(world.calls(leader) > before + 20, "calls go on\n{}", world.dump());
        }
        assert_eq!(reports(&world).len(), 1, "{}", world.dump());
        let members = world.view().map(|(view, _)| view.voters().count());
        assert_eq!(members, Some(2), "{}", world.dump());
        converge(&mut world);
    }
}

#[test]
fn replica_that_keeps_diverging_waits_longer_each_time() {
    let mut world = busy(7, 3);
    let (leader, odd) = (world.leader(), world.follower());
    world.skip_appends(odd, u64::MAX);
    for _ in 0..10 {
        let before = world.calls(leader);
        world.run_for(10 * SECOND);
        assert!(world.calls(leader) > before + 500, "{}", world.dump());
    }
    // Pauses of 0, 4, 8, 16, 32 and 60 seconds.
    assert!((4..=6).contains(&reports(&world).len()), "{:?}", reports(&world));
    let view = world.view_of(leader).unwrap();
    let removed = view.removed.iter().find(|removed| removed.address == world.address(odd));
    assert_eq!(removed.map(|removed| removed.reason), Some(RemovalReason::Diverged));
}

/// Replicas diverge, pause and lose their links at random. In the end all are members and have the
/// same state.
fn diverge_under_faults(seed: u64) -> World {
    let mut world = of_release_2_2(seed ^ 0xA62E_0000);
    (world.hosted, world.durable) = (true, world.random.chance(30));
    world.has_sets = world.random.chance(30);
    let replicas = 2 + world.random.below(4) as usize;
    cluster(&mut world, replicas);
    world.add_client(20_000);
    for _ in 0..2 + world.random.below(5) {
        let time = world.random.below(2 * SECOND);
        world.run_for(time);
        let node = world.random.below(replicas as u64) as usize;
        let other = world.random.below(replicas as u64) as usize;
        match world.random.below(5) {
            0 | 1 => world.skip_appends(node, 1),
            2 => world.pause(node, SECOND),
            3 if node != other => world.sever(node, other),
            _ => world.heal(),
        }
    }
    world.heal();
    world.wait_for(90 * SECOND, |world| is_sound(world, replicas));
    world.run_for(2 * SECOND);
    converge(&mut world);
    world.wait_for(20 * SECOND, World::has_ready_leader);
    world
}

#[test]
fn diverged_replicas_converge_under_faults() {
    let expected = ["divergence found", "rejoined with a new id", "leadership transferred"];
    for_seeds("diverged_replicas_converge_under_faults", &expected, diverge_under_faults);
}

/// The leader finds that a follower has diverged, and is cut off. The follower leads before it knows
/// the first difference. With two voters its own digest was the reference, so it removed the other
/// replica, and nobody served calls any more.
#[test]
fn diverged_leader_judges_no_other_replica() {
    let mut seen = 0;
    for seed in 0..20 {
        let mut world = of_release_2_2(seed);
        world.hosted = true;
        cluster(&mut world, 2);
        let (leader, follower) = (world.leader(), world.follower());
        let sound = world.id(leader);
        world.skip_appends(follower, 1);
        // After these calls both logs are equal, so the follower can be elected.
        world.add_client(20);
        world.wait_for(10 * SECOND, |world| world.reason(follower).contains("diverged"));
        world.partition(leader, follower);
        world.run_for(2 * SECOND);
        world.heal();
        world.run_until(4 * SECOND, |world| world.leads(follower));
        seen += usize::from(world.leads(follower));
        world.add_client(200);
        world.wait_for(90 * SECOND, |world| is_sound(world, 2) && world.are_clients_done());
        assert_eq!(world.id(leader), sound, "seed {seed}");
        converge(&mut world);
    }
    assert!(seen > 0, "no diverged replica was elected");
}

/// The leader dies before the diverged follower has joined again.
#[test]
fn diverged_replica_serves_calls_if_it_has_the_only_copy() {
    for seed in seeds(20) {
        let mut world = of_release_2_2(seed);
        // The kernel proves that the leader is dead.
        (world.hosted, world.same_host) = (true, true);
        start(&mut world, 2);
        let (leader, follower) = (world.leader(), world.follower());
        world.skip_appends(follower, 1);
        world.wait_for(10 * SECOND, |world| world.reason(follower).contains("diverged"));
        world.crash(leader, End::Killed);
        world.wait_for(20 * SECOND, |world| world.reason(follower).is_empty());
        let before = world.calls(follower);
        world.wait_for(20 * SECOND, |world| world.calls(follower) > before);
    }
}
