//! Replicas whose objects have lost a call, so that all their later answers differ.

use crate::sim::{SECOND, cluster, for_seeds, seeds};
use crate::world::World;
use crate::world::disk::End;

/// Starts replicas with a worker each, and clients that call all the time.
fn busy(seed: u64, replicas: usize) -> World {
    let mut world = World::new(seed);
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
/// takes the leader's state.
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
    world.run_until(10 * SECOND, |world| world.repairs(node) > 0 && is_sound(world, replicas));
    assert!(is_sound(world, replicas), "{}", world.dump());
    assert_eq!((world.id(node), world.repairs(node)), (before, 1));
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
fn diverged_follower_takes_the_state_of_the_leader() {
    for seed in seeds(20) {
        let mut world = busy(seed, 3);
        let follower = world.follower();
        diverge_and_check_recovery(&mut world, follower);
    }
}

/// Replicas diverge, pause and lose their links at random. In the end all are members and have the
/// same state.
fn diverge_under_faults(seed: u64) -> World {
    let mut world = World::new(seed ^ 0xA62E_0000);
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
    let expected = ["divergence found", "different copy repaired"];
    for_seeds("diverged_replicas_converge_under_faults", &expected, diverge_under_faults);
}

/// The leader dies before the diverged follower is repaired.
#[test]
fn diverged_replica_serves_calls_if_it_has_the_only_copy() {
    for seed in seeds(20) {
        let mut world = World::new(seed);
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
