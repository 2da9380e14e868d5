//! Rolling updates of Python and packages, with replicas that await the upgrade.

use concoord::Error;
use concoord_protocol::code::Repeats;

use crate::sim::{
    SECOND, add_clients, any_end, check_calls, cluster, for_seeds, recover_and_check, restart_all,
    vary_checkpoints,
};
use crate::world::World;
use crate::world::disk::End;

const EXPECTED: [&str; 8] = [
    "conversion outlived a repair",
    "converted the leader's checkpoint",
    "converted the own checkpoint",
    "failover",
    "migration failed after the commit",
    "power lost",
    "upgrade aborted for another reason",
    "upgrade committed",
];

/// No answered call is lost, whenever hosts are updated, put back, killed or cut off.
#[test]
fn answered_calls_survive_changes_of_environment() {
    for_seeds("answered_calls_survive_changes_of_environment", &EXPECTED, environments_change);
}

#[test]
fn rollout_stops_before_the_last_worker_and_goes_on_after_the_upgrade() {
    let mut world = three_replicas();
    world.add_client(20_000);
    update(&mut world, 0, 1);
    assert!(world.awaits_upgrade(0) && world.is_ready(0) && world.has_served(0));
    update(&mut world, 1, 1);
    assert!(world.awaits_upgrade(1) && !world.has_served(1), "{}", world.reason(1));
    assert!(!world.is_ready(0) && !world.is_ready(1) && world.is_ready(2));

    let upgrade = world.convert(1, Repeats::Nothing);
    world.wait_for_result(upgrade).unwrap();
    world.run_for(2 * SECOND);
    assert!(world.awaits_upgrade(2) && !world.leads(2));
    assert!((0..3).all(|node| world.is_ready(node) && world.has_served(node)));
    update(&mut world, 2, 1);
    assert!((0..3).all(|node| !world.awaits_upgrade(node)));
    world.end_clients();
    recover_and_check(&mut world);
}

#[test]
fn replica_that_awaits_has_no_fault_under_load() {
    let mut world = three_replicas();
    world.add_client(20_000);
    update(&mut world, 0, 1);
    for _ in 0..10 {
        world.run_for(SECOND);
        assert_eq!(world.host_faults(0), []);
    }
}

#[test]
fn replica_that_awaits_is_not_ready_while_its_disk_hangs() {
    let mut world = three_replicas();
    update(&mut world, 0, 1);
    assert!(world.is_ready(0));
    world.slow_disk(0, 600 * SECOND);
    world.add_client(5);
    world.run_for(3 * SECOND);
    assert!(!world.is_ready(0));
    assert!(world.reason(0).contains("disk"), "{}", world.reason(0));
}

#[test]
fn hosted_calls_wait_while_the_last_worker_is_away() {
    let mut world = three_replicas();
    update(&mut world, 0, 1);
    update(&mut world, 1, 1);
    world.add_client(5);
    world.run_until(10 * SECOND, World::are_clients_done);
    world.crash(2, End::Killed);
    world.add_client(1);
    world.run_for(5 * SECOND);
    assert!(!world.are_clients_done());
    assert!(world.reason(0).contains("hosted calls wait"), "{}", world.reason(0));

    world.start(2, Vec::new());
    world.run_until(10 * SECOND, World::are_clients_done);
    assert!(world.are_clients_done());
    update(&mut world, 0, 0);
    update(&mut world, 1, 0);
    recover_and_check(&mut world);
}

#[test]
fn upgrade_needs_most_voters_in_its_environment() {
    let mut world = three_replicas();
    update(&mut world, 0, 1);
    update(&mut world, 1, 2);
    let upgrade = world.convert(1, Repeats::Nothing);
    let text = refusal(world.wait_for_result(upgrade));
    assert!(text.contains(&format!("{}: another environment", world.address(1))), "{text}");
    assert_eq!(world.cluster_environment(), Some(0));
}

#[test]
fn calls_after_the_last_checkpoint_are_repeated_only_on_request() {
    let mut world = three_replicas();
    world.add_client(20);
    world.run_until(10 * SECOND, World::are_clients_done);
    for node in 0..3 {
        world.crash(node, End::Killed);
        world.set_environment(node, 1);
    }
    restart_all(&mut world);
    let upgrade = world.convert(1, Repeats::Timers);
    assert!(refusal(world.wait_for_result(upgrade)).contains("--repeat-calls"));
    let upgrade = world.convert(1, Repeats::Calls);
    world.wait_for_result(upgrade).unwrap();
    world.add_client(20);
    recover_and_check(&mut world);
}

#[test]
fn witness_counts_neither_for_readiness_nor_for_the_upgrade() {
    let mut world = awaiting_world(0);
    world.workers_crash = false;
    world.witnesses.insert(2);
    cluster(&mut world, 3);
    update(&mut world, 0, 1);
    assert!(world.awaits_upgrade(0) && !world.is_ready(0));
    let upgrade = world.convert(1, Repeats::Nothing);
    assert!(refusal(world.wait_for_result(upgrade)).contains("needs most of the voters"));

    update(&mut world, 1, 1);
    let upgrade = world.convert(1, Repeats::Timers);
    world.wait_for_result(upgrade).unwrap();
    check_calls(&mut world);
}

fn refusal<T: std::fmt::Debug>(result: Result<T, Error>) -> String {
    let Err(Error::Raised(exception)) = result else { panic!("{result:?}") };
    format!("{:?}", exception.args)
}

fn three_replicas() -> World {
    let mut world = awaiting_world(0);
    world.workers_crash = false;
    cluster(&mut world, 3);
    world
}

fn awaiting_world(seed: u64) -> World {
    let mut world = World::new(seed ^ 0xE271_0000);
    world.hosted = true;
    world.durable = true;
    world.awaits_upgrades = true;
    world
}

/// Restarts a node in that environment, and gives it time to become ready.
fn update(world: &mut World, node: usize, environment: u8) {
    replace_host(world, node, environment);
    world.run_for(3 * SECOND);
}

fn replace_host(world: &mut World, node: usize, environment: u8) {
    if world.is_up(node) {
        world.leave(node);
        world.run_until(2 * SECOND, |world| !world.is_up(node));
    }
    if world.is_up(node) {
        world.crash(node, End::Killed);
    }
    world.set_environment(node, environment);
    world.start(node, Vec::new());
}

fn environments_change(seed: u64) -> World {
    let mut world = awaiting_world(seed);
    world.sends_upgrades = world.random.chance(15);
    world.has_sets = world.random.chance(40);
    world.snapshot_bytes = [20_000, 1_000_000][world.random.below(2) as usize];
    world.snapshot_time = [0, SECOND / 20][world.random.below(2) as usize];
    world.failed_migrations_percent = [0, 0, 10][world.random.below(3) as usize];
    let replicas = [1, 2, 3, 3, 3, 3, 5][world.random.below(7) as usize];
    vary_checkpoints(&mut world);
    cluster(&mut world, replicas);
    if world.random.chance(20) {
        // Some calls crash all workers.
        world.sends_poison = true;
        world.crash_on_poison = (0..replicas).collect();
    }
    let mut target = 1;
    for _ in 0..world.random.within(&(15..35)) {
        if world.are_clients_done() {
            add_clients(&mut world, 1..3, 20..200);
        }
        let time = world.random.below(SECOND);
        world.run_for(time);
        if world.random.chance(30) {
            fault(&mut world);
        } else {
            operate(&mut world, &mut target);
        }
    }
    world.failed_migrations_percent = 0;
    restart_all(&mut world);
    give_all_hosts_the_environment_of_the_cluster(&mut world);
    recover_and_check(&mut world);
    world
}

/// Takes the next step of a rollout to the `target` environment. This operator ignores whether replicas
/// are ready, and sometimes gives a host the wrong environment.
fn operate(world: &mut World, target: &mut u8) {
    let nodes = 0..world.nodes();
    if let Some(node) = nodes.clone().find(|node| !world.is_up(*node)) {
        return world.start(node, Vec::new());
    }
    let present = world.cluster_environment().unwrap();
    let outdated =
        Vec::from_iter(nodes.clone().filter(|node| world.environment_of(*node) != *target));
    if present != *target && 2 * outdated.len() < nodes.len() && world.random.chance(85) {
        return convert(world, *target);
    }
    if world.random.chance(10) {
        let node = world.random.below(nodes.len() as u64) as usize;
        let environment = *world.random.choose(&[present, *target + 1]);
        replace_host(world, node, environment);
    } else if !outdated.is_empty() {
        let node = *world.random.choose(&outdated);
        replace_host(world, node, *target);
    } else if present == *target {
        *target += 1;
    }
}

/// Runs `concoord upgrade`, and often adds faults around its commit.
fn convert(world: &mut World, target: u8) {
    if world.random.chance(70) {
        world.heal();
    }
    let has_worker = world.up().into_iter().any(|node| !world.awaits_upgrade(node));
    let repeats = if has_worker && world.random.chance(90) {
        Repeats::Nothing
    } else {
        *world.random.choose(&[Repeats::Timers, Repeats::Calls, Repeats::Calls])
    };
    world.convert(target, repeats);
    if world.random.chance(50) {
        world.run_until(5 * SECOND, |world| {
            world.up().into_iter().any(|it| world.finishes_conversion(it))
        });
    } else {
        world.run_until(5 * SECOND, |world| world.cluster_environment() == Some(target));
    }
    for _ in 0..world.random.below(3) {
        let limit = *world.random.choose(&[2_000, 50_000, 300_000]);
        let time = world.random.below(limit);
        world.run_for(time);
        fault(world);
    }
}

fn fault(world: &mut World) {
    let node = world.random.below(world.nodes() as u64) as usize;
    let other = world.random.below(world.nodes() as u64) as usize;
    match world.random.below(12) {
        0..=3 if world.is_up(node) => {
            let end = any_end(world);
            world.crash(node, end);
            if world.random.chance(50) {
                world.start(node, Vec::new());
            }
        }
        4 => {
            let end = any_end(world);
            for node in world.up() {
                world.crash(node, end);
            }
        }
        5 if node != other => world.sever(node, other),
        6 => {
            for peer in (0..world.nodes()).filter(|peer| *peer != node) {
                world.partition(node, peer);
            }
        }
        7 if world.is_up(node) => {
            let time = world.random.below(3 * SECOND);
            world.pause(node, time);
        }
        8 => {
            let time = world.random.below(SECOND);
            world.slow_disk(node, time);
        }
        _ => world.heal(),
    }
}

/// Finishes or undoes the rollout. A conversion may still be committed meanwhile.
fn give_all_hosts_the_environment_of_the_cluster(world: &mut World) {
    for _ in 0..3 {
        world.run_for(8 * SECOND);
        let present = world.cluster_environment().unwrap();
        let nodes = 0..world.nodes();
        let others = Vec::from_iter(nodes.filter(|node| world.environment_of(*node) != present));
        if others.is_empty() {
            return;
        }
        for node in others {
            replace_host(world, node, present);
        }
    }
}
