//! The life of a deployment: founding, restarts at new addresses, and changes of the release.

use concoord_protocol::version::Versions;
use concoord_protocol::view::View;

use crate::sim::{
    SECOND, add_clients, any_end, check_calls, for_seeds, recover_and_check, seeds, shuffled,
};
use crate::world::disk::End;
use crate::world::{NEXT_RELEASE, World};

/// Returns stopped durable nodes that all have the same command.
fn founders(seed: u64, count: usize) -> World {
    let mut world = World::new(seed ^ 0xF0D0_0000);
    world.durable = true;
    world.same_host = false;
    world.removes_durable = false;
    for _ in 0..count {
        let node = world.add_node();
        world.founders.push(world.address(node));
    }
    world
}

/// Starts a stopped node. A node that has moved is no founder, and joins through all others.
fn start(world: &mut World, node: usize) {
    if !world.is_up(node) {
        let is_founder = world.founders.contains(&world.address(node));
        let bootstrap = (0..world.nodes()).filter(|_| !is_founder).map(|it| world.address(it));
        world.start(node, bootstrap.collect());
    }
}

fn start_all(world: &mut World) {
    let nodes = world.nodes();
    for node in shuffled(world, nodes) {
        start(world, node);
    }
    world.wait_for(30 * SECOND, |world| (0..nodes).all(|node| world.has_served(node)));
}

fn running(count: usize) -> World {
    let mut world = founders(1, count);
    start_all(&mut world);
    check_calls(&mut world);
    world
}

#[test]
fn one_cluster_is_founded_moved_and_upgraded_under_faults() {
    let expected = [
        "disk lost",
        "moved",
        "old release refused its data",
        "old release stopped",
        "provisional cluster abandoned",
        "version raised",
    ];
    for_seeds("one_cluster_is_founded_moved_and_upgraded_under_faults", &expected, deployment);
}

/// It waited for ever to be added.
#[test]
fn old_replica_is_refused_if_the_version_is_raised_right_after_its_handshake() {
    for seed in seeds(10) {
        let mut world = founders(seed, 3);
        world.install(0, NEXT_RELEASE);
        world.install(1, NEXT_RELEASE);
        start_all(&mut world);
        let old = world.add_node();
        world.install(old, world.release);
        // Its handshakes succeed, but it asks to join only after the pause.
        world.start(old, vec![world.address(0), world.address(1)]);
        world.pause(old, 60 * SECOND);
        world.run_for(SECOND / 10);
        world.remove(2, 0);
        let is_raised = |view: View| view.version == NEXT_RELEASE.max;
        world.wait_for(20 * SECOND, |world| {
            (0..2).all(|it| world.view_of(it).is_some_and(is_raised))
        });
        assert!(world.is_up(old));
        world.pause(old, 0);
        world.wait_for(5 * SECOND, |world| world.counts().contains_key("old release stopped"));
    }
}

fn deployment(seed: u64) -> World {
    let mut world = founders(seed, [2, 3, 3, 4, 5][(seed % 5) as usize]);
    world.durable = world.random.chance(80);
    world.snapshot_bytes = [2_000, 1_000_000][world.random.below(2) as usize];
    world.snapshot_time = [0, SECOND / 2, 2 * SECOND][world.random.below(3) as usize];
    found_under_faults(&mut world);
    add_clients(&mut world, 1..3, 20..80);
    if world.durable {
        for _ in 0..world.random.within(&(5..20)) {
            maintain(&mut world);
        }
        upgrade_all(&mut world);
    }
    recover_and_check(&mut world);
    assert_eq!(world.clusters(), 1);
    world
}

fn any_node(world: &mut World) -> usize {
    world.random.below(world.nodes() as u64) as usize
}

fn cut_any_link(world: &mut World) {
    let (one, other) = (any_node(world), any_node(world));
    world.partition(one, other);
}

fn found_under_faults(world: &mut World) {
    for node in 0..world.nodes() {
        cut_any_link(world);
        if node > 0 && world.random.chance(50) {
            world.install(node, NEXT_RELEASE);
        }
        if world.random.chance(80) {
            start(world, node);
        }
    }
    for _ in 0..15 {
        // Stop early if a replica has just got its first view: that is the worst moment.
        let members = |world: &World| world.up().iter().flat_map(|it| world.view_of(*it)).count();
        let before = members(world);
        for _ in 0..world.random.below(200) {
            if members(world) == before {
                world.run_for(SECOND / 100);
            }
        }
        let node = any_node(world);
        match world.random.below(10) {
            0 | 1 if world.durable && world.is_up(node) => {
                let end = any_end(world);
                world.crash(node, end);
            }
            2 => world.pause(node, 3 * SECOND),
            3 | 4 => cut_any_link(world),
            5 => world.heal(),
            _ => start(world, node),
        }
        if world.clusters() > 0 && world.random.chance(20) {
            break;
        }
    }
    world.heal();
    world.snapshot_time = 0;
    settle(world);
}

/// Starts all nodes, and waits until they are the voters. Upgrades those that are refused.
fn settle(world: &mut World) {
    for _ in 0..60 {
        for node in 0..world.nodes() {
            start(world, node);
        }
        world.look_up_names();
        world.run_for(SECOND / 2);
        for node in 0..world.nodes() {
            if !world.is_up(node) {
                world.install(node, NEXT_RELEASE);
            }
        }
        let Some((view, agreed)) = world.view() else { continue };
        let mut nodes = 0..world.nodes();
        let is_voter = |node| {
            view.voters().any(|it| it.id == world.id(node) && it.address == world.address(node))
        };
        if agreed
            && view.members.len() == world.nodes()
            && nodes.all(|node| is_voter(node) && world.is_up(node) && world.has_served(node))
        {
            return;
        }
    }
    panic!("the cluster does not settle\n{}", world.dump());
}

/// Stops, moves, upgrades or downgrades a replica, or applies a fault.
fn maintain(world: &mut World) {
    let node = any_node(world);
    match world.random.below(10) {
        0 | 1 => world.leave(node),
        2 => {
            for node in world.up() {
                world.crash(node, End::PowerLost);
            }
        }
        3 => cut_any_link(world),
        4 => world.heal(),
        5 if world.nodes() > 2 => {
            world.heal();
            settle(world);
            world.crash(node, End::Killed);
            world.replace_disk(node);
            settle(world);
        }
        _ => {
            if world.is_up(node) {
                let end = any_end(world);
                world.crash(node, end);
            }
            // The pool is small, so replicas get the former addresses of others.
            let address = ([127, 0, 0, 1], 14_000 + world.random.below(8) as u16).into();
            if (0..world.nodes()).all(|other| world.address(other) != address) {
                world.move_to(node, address);
            }
            let release = if world.random.chance(70) { NEXT_RELEASE } else { world.release };
            world.install(node, release);
            start(world, node);
        }
    }
    world.look_up_names();
    let time = world.random.below(SECOND);
    world.run_for(time);
}

fn upgrade_all(world: &mut World) {
    world.heal();
    for node in 0..world.nodes() {
        if world.is_up(node) {
            world.crash(node, End::Killed);
        }
        world.install(node, NEXT_RELEASE);
    }
    settle(world);
    world.wait_for(5 * SECOND, |world| world.view().unwrap().0.version == NEXT_RELEASE.max);
}

#[test]
fn founders_with_different_lists_found_nothing() {
    let mut world = founders(1, 3);
    start(&mut world, 0);
    world.founders.pop();
    start(&mut world, 1);
    world.run_for(20 * SECOND);
    assert_eq!(world.view(), None);
    assert!(world.notes[0].2.contains("has another -b list"));
}

#[test]
fn founding_continues_if_the_creator_loses_its_disk() {
    let mut world = founders(1, 5);
    world.snapshot_time = SECOND;
    for node in 0..5 {
        start(&mut world, node);
    }
    world.wait_for(10 * SECOND, |world| world.view_of(0).is_some());
    world.crash(2, End::Killed);
    world.run_for(5 * SECOND);
    assert!(world.view_of(1).unwrap().is_provisional());
    world.crash(0, End::Killed);
    world.replace_disk(0);
    start(&mut world, 0);
    start(&mut world, 2);
    check_calls(&mut world);
    assert_eq!(world.clusters(), 1);
}

#[test]
fn any_majority_serves_after_all_replicas_were_stopped_one_by_one() {
    for missing in 0..3 {
        let mut world = running(3);
        for node in 0..3 {
            world.leave(node);
            world.run_for(20 * SECOND);
            assert!(!world.is_up(node));
        }
        for node in (0..3).filter(|node| *node != missing) {
            start(&mut world, node);
        }
        check_calls(&mut world);
        assert_eq!(world.view().unwrap().0.voters().count(), 3);
    }
}

#[test]
fn founders_serve_their_first_call_with_their_highest_common_version() {
    let releases = [Versions::SUPPORTED, NEXT_RELEASE];
    for (seed, last) in (0..20).flat_map(|seed| releases.map(|last| (seed, last))) {
        let mut world = founders(seed, 3);
        for (node, release) in [NEXT_RELEASE, NEXT_RELEASE, last].into_iter().enumerate() {
            world.install(node, release);
        }
        for node in shuffled(&mut world, 3) {
            start(&mut world, node);
        }
        world.wait_for(30 * SECOND, |world| (0..3).any(|node| world.has_served(node)));
        assert_eq!(world.view().unwrap().0.version, last.max, "seed {seed}");
        world.wait_for(30 * SECOND, |world| (0..3).all(|node| world.has_served(node)));
    }
}

#[test]
fn version_is_not_raised_while_a_member_is_stopped() {
    let mut world = running(3);
    for node in 0..3 {
        world.crash(node, End::Killed);
        world.install(node, NEXT_RELEASE);
        if node == 2 {
            world.crash(0, End::Killed);
        }
        start(&mut world, node);
        world.run_for(5 * SECOND);
    }
    assert_eq!(world.view().unwrap().0.version, world.release.max);
    start(&mut world, 0);
    world.wait_for(5 * SECOND, |world| world.view().unwrap().0.version == NEXT_RELEASE.max);
}

#[test]
fn member_restarts_although_another_cluster_answers_at_an_address_of_its_list() {
    let mut world = running(3);
    world.crash(2, End::Killed);
    world.replace_disk(2);
    let founders = std::mem::take(&mut world.founders);
    world.start(2, Vec::new());
    world.founders = founders;
    world.run_for(SECOND);
    world.crash(1, End::Killed);
    start(&mut world, 1);
    world.wait_for(10 * SECOND, |world| world.has_served(1));
}

#[test]
fn empty_majority_founds_nothing_while_a_listed_replica_waits_for_a_cluster() {
    let mut world = founders(1, 3);
    world.start(2, vec![([127, 0, 0, 1], 15_000).into(), world.address(0)]);
    start(&mut world, 0);
    start(&mut world, 1);
    world.run_for(20 * SECOND);
    assert_eq!(world.view(), None);
}
