//! Units that take long, and longer on some replicas than on others.

use crate::sim::{SECOND, cluster, for_seeds, recover_and_check};
use crate::world::World;
use crate::world::disk::End;
use crate::world::unit_times::APPLY_TIMEOUT;

const EXPECTED: [&str; 4] = ["unit timed out", "slow unit ended", "call skipped", "recovered"];

#[test]
fn no_acknowledged_call_is_skipped_at_any_speeds_while_all_respond() {
    let name = "no_acknowledged_call_is_skipped_at_any_speeds_while_all_respond";
    for_seeds(name, &EXPECTED, any_speeds);
}

#[test]
fn no_acknowledged_call_is_skipped_within_the_factor_while_one_is_silent() {
    let name = "no_acknowledged_call_is_skipped_within_the_factor_while_one_is_silent";
    for_seeds(name, &EXPECTED, silent_members);
}

#[test]
fn no_cache_and_no_penalty_decides_a_skip_while_one_is_silent() {
    let name = "no_cache_and_no_penalty_decides_a_skip_while_one_is_silent";
    let expected = ["unit timed out", "call skipped", "skip during a silence"];
    for_seeds(name, &expected, cold_workers);
}

#[test]
fn no_refused_call_runs_although_leaders_change() {
    for_seeds(
        "no_refused_call_runs_although_leaders_change",
        &["call refused", "failover"],
        overload,
    );
}

/// More clients call than the workers can serve within their timeout.
pub(crate) fn overload(seed: u64) -> World {
    let mut world = with_slow_units(seed, SECOND / 20..SECOND / 10, 1);
    world.unit_times.percent = 100;
    (0..40).for_each(|_| world.add_client(20));
    for _ in 0..200 {
        world.run_for(SECOND / 20);
        world.check_timeouts(2 * SECOND);
        let node = world.random.below(3) as usize;
        match world.random.below(60) {
            0 => restart(&mut world, node),
            1 => world.pause(node, 3 * SECOND / 2),
            2..6 => world.break_stream(node, (node + 1) % 3),
            _ => {}
        }
    }
    check(world)
}

/// A run either needs no verdict, or exceeds the limit. Replicas are killed, but return at once.
pub(crate) fn any_speeds(seed: u64) -> World {
    let mut world = with_slow_units(seed, APPLY_TIMEOUT / 40..APPLY_TIMEOUT / 20, 60);
    for _ in 0..30 {
        let (time, node) = (world.random.below(2 * SECOND), world.random.below(3) as usize);
        world.run_for(time);
        restart(&mut world, node);
    }
    check(world)
}

/// Replicas are also cut off for longer than the others wait for them.
pub(crate) fn silent_members(seed: u64) -> World {
    let mut world = with_slow_units(seed, APPLY_TIMEOUT / 20..APPLY_TIMEOUT / 3, 10);
    for _ in 0..6 {
        let (time, node) = (world.random.below(3 * SECOND), world.random.below(3) as usize);
        world.run_for(time);
        if world.random.chance(30) {
            restart(&mut world, node);
        } else {
            (1..3).for_each(|other| world.partition(node, (node + other) % 3));
            world.run_for(6 * SECOND);
            world.heal();
        }
    }
    check(world)
}

/// Some calls hang, so their method has the short limit. The others may exceed that where a worker is a
/// hundred times slower, or has to load its objects. The replica that has answered them is cut off.
pub(crate) fn cold_workers(seed: u64) -> World {
    let mut world = World::new(seed ^ 0xC01D_0000);
    (world.hosted, world.durable, world.snapshot_bytes) = (true, true, 10_000);
    world.removes_durable = false;
    let times = &mut world.unit_times;
    (times.percent, times.usual, times.factor) = (20, SECOND / 40..SECOND / 25, 100);
    (times.limit, times.hanging_percent, times.names_method) = (Some(5 * SECOND), 2, true);
    times.loading = [0, 3 * SECOND, 6 * SECOND][seed as usize % 3];
    cluster(&mut world, 3);
    world.add_client(200);
    for _ in 0..5 {
        let time = world.random.below(20 * SECOND);
        world.run_for(time);
        let Some(leader) = world.up().into_iter().find(|node| world.leads(*node)) else { continue };
        (1..3).for_each(|other| world.partition(leader, (leader + other) % 3));
        world.run_for(20 * SECOND);
        world.heal();
    }
    world.unit_times.loading = 0;
    check(world)
}

fn with_slow_units(seed: u64, usual: std::ops::Range<u64>, factor: u64) -> World {
    let mut world = World::new(seed ^ 0x5107_0000);
    (world.hosted, world.durable, world.snapshot_bytes) = (true, true, 10_000);
    let times = &mut world.unit_times;
    (times.percent, times.usual, times.factor) = (30, usual, factor);
    times.names_method = seed.is_multiple_of(4);
    cluster(&mut world, 3);
    (0..3).for_each(|_| world.add_client(60));
    world
}

fn restart(world: &mut World, node: usize) {
    world.crash(node, End::Killed);
    world.start(node, vec![]);
}

fn check(mut world: World) -> World {
    world.end_clients();
    world.run_for(5 * SECOND);
    world.unit_times.percent = 0;
    recover_and_check(&mut world);
    world
}
