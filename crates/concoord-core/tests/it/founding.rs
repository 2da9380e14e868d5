//! No second cluster takes the place of the real one, and no replica joins another cluster than the
//! one that it was given. The world checks the first rule whenever a cluster is established.

use concoord_protocol::message::Request;
use concoord_protocol::view::{ClusterId, Role};

use crate::sim::{SECOND, any_end, check_calls, cluster, for_seeds, seeds};
use crate::world::World;
use crate::world::disk::End;

/// Returns stopped nodes. The first `listed` ones have the same `-b`.
fn hosts(seed: u64, count: usize, listed: usize, durable: bool) -> World {
    let mut world = World::new(seed ^ 0xF0D1_0000);
    (world.durable, world.removes_durable) = (durable, false);
    for node in 0..count {
        world.add_node();
        if node < listed {
            world.founders.push(world.address(node));
        }
    }
    world
}

/// Starts a stopped node with its usual command. Without founders, the first node has no `-b`.
fn start(world: &mut World, node: usize) {
    if world.is_up(node) {
        return;
    }
    let mut bootstrap = world.founders.clone();
    if bootstrap.is_empty() && node > 0 {
        bootstrap.push(world.address(0));
    } else if bootstrap.contains(&world.address(node)) && !world.witnesses.contains(&node) {
        bootstrap.clear();
    }
    world.start(node, bootstrap);
}

fn start_all(world: &mut World) {
    for node in 0..world.nodes() {
        start(world, node);
    }
}

fn cluster_of(world: &World, node: usize) -> Option<ClusterId> {
    Some(world.view_of(node)?.cluster)
}

fn is_whole(world: &World) -> bool {
    (0..world.nodes()).all(|node| world.is_up(node) && world.has_served(node))
        && world
            .view()
            .is_some_and(|(view, agreed)| agreed && view.voters().count() == world.nodes())
}

fn running(seed: u64, count: usize, listed: usize, durable: bool) -> World {
    let mut world = hosts(seed, count, listed, durable);
    start_all(&mut world);
    world.wait_for(30 * SECOND, is_whole);
    world
}

fn kill(world: &mut World, node: usize) {
    if world.is_up(node) {
        world.crash(node, End::Killed);
    }
}

fn has_logged(world: &World, node: usize, part: &str) -> bool {
    world.notes.iter().any(|(by, _, text)| *by == node && text.contains(part))
}

#[test]
fn no_second_cluster_is_founded_under_faults() {
    let expected =
        ["cluster created again", "disk lost", "former member awaited", "host replaced", "killed"];
    for_seeds("no_second_cluster_is_founded_under_faults", &expected, found_under_faults);
}

fn found_under_faults(seed: u64) -> World {
    let layouts = [(2, 0), (3, 0), (2, 2), (3, 3), (3, 2), (4, 3), (5, 5)];
    let (count, listed) = layouts[(seed % 7) as usize];
    let mut world = hosts(seed, count, listed, !seed.is_multiple_of(3));
    if count == listed && count > 2 && world.random.chance(30) {
        let witness = world.random.below(count as u64) as usize;
        world.witnesses.insert(witness);
    }
    world.snapshot_time = [0, SECOND / 2][world.random.below(2) as usize];
    start_all(&mut world);
    // Half of the runs have their first faults during the first start.
    if world.random.chance(50) {
        world.wait_for(30 * SECOND, is_whole);
    }
    for _ in 0..world.random.within(&(5..15)) {
        let time = [SECOND / 50, SECOND, 8 * SECOND][world.random.below(3) as usize];
        let time = world.random.below(time);
        world.run_for(time);
        fault(&mut world);
    }
    world.heal();
    start_all(&mut world);
    world.run_until(10 * SECOND, is_whole);
    if world.notes.iter().any(|(.., text)| text.starts_with("waiting for the former members")) {
        world.record("former member awaited");
    }
    if world.clusters() > 1 {
        world.record("cluster created again");
    }
    // Once the data is given up, the same commands create a cluster, whatever the files of members say.
    for node in 0..count {
        kill(&mut world, node);
        world.lose_data_folder(node);
    }
    assert!(!world.has_data());
    start_all(&mut world);
    world.wait_for(30 * SECOND, is_whole);
    world
}

fn fault(world: &mut World) {
    let nodes = world.nodes();
    let [node, other] = [(); 2].map(|()| world.random.below(nodes as u64) as usize);
    let is_replaced = world.random.chance(40);
    match world.random.below(12) {
        0 if world.is_up(node) => {
            let end = any_end(world);
            world.crash(node, end);
        }
        // The others lose their data and return, while this node is down, cut off or paused.
        1..=4 => {
            match world.random.below(3) {
                0 => kill(world, node),
                1 => (0..nodes).for_each(|other| world.partition(node, other)),
                _ => world.pause(node, 10 * SECOND),
            }
            for other in (0..nodes).filter(|other| *other != node) {
                if world.random.chance(85) {
                    lose_data(world, other, is_replaced);
                }
            }
        }
        5 => lose_data(world, node, is_replaced),
        6 => world.partition(node, other),
        7 => world.heal(),
        // A cluster that a client has used follows no greeting.
        8 if world.is_up(node) && world.has_served(node) => {
            let connection = world.connection();
            world.request(node, connection, Request::Open);
        }
        9 => start(world, node),
        _ => start_all(world),
    }
}

/// Restarts a node without its data. A host that `is_replaced` also lacks the file of members.
fn lose_data(world: &mut World, node: usize, is_replaced: bool) {
    kill(world, node);
    if is_replaced {
        world.record("host replaced");
        world.replace_disk(node);
    } else {
        world.lose_data_folder(node);
    }
    start(world, node);
}

/// The address of the new replica belongs to a member of an old cluster, which keeps connecting to it.
#[test]
fn replica_joins_only_the_given_cluster_under_faults() {
    for_seeds("replica_joins_only_the_given_cluster_under_faults", &["killed"], |seed| {
        let mut world = hosts(seed, 3, 0, seed.is_multiple_of(2));
        start_all(&mut world);
        world.wait_for(30 * SECOND, is_whole);
        let old = cluster_of(&world, 0);
        (world.durable, world.expects_split_brain) = (true, true);
        let given = world.add_node();
        world.start(given, vec![]);
        world.wait_for(5 * SECOND, |world| world.has_served(given));
        world.run_for(SECOND);
        kill(&mut world, 2);
        world.lose_data_folder(2);
        world.durable = seed.is_multiple_of(2);
        for _ in 0..world.random.within(&(1..4)) {
            kill(&mut world, 2);
            match world.random.below(2) {
                0 => world.partition(2, given),
                _ => world.pause(given, 10 * SECOND),
            }
            world.start(2, vec![world.address(given)]);
            let time = world.random.below(6 * SECOND);
            world.run_until(time, |world| cluster_of(world, 2) == old);
            assert_ne!(cluster_of(&world, 2), old, "it has joined the old cluster");
        }
        world.heal();
        world.wait_for(30 * SECOND, |world| world.role(given, 2) == Some(Role::Voter));
        world
    });
}

#[test]
fn founders_wait_for_every_listed_replica_and_name_it() {
    let mut world = hosts(1, 3, 3, true);
    start(&mut world, 0);
    start(&mut world, 1);
    world.run_for(30 * SECOND);
    assert_eq!(world.view(), None);
    assert!(has_logged(&world, 0, "in -b to found one; 127.0.0.1:14002 does not answer"));
    start(&mut world, 2);
    check_calls(&mut world);
}

#[test]
fn creator_names_the_listed_replica_that_has_stopped_after_its_answer() {
    let mut world = hosts(1, 3, 3, true);
    world.snapshot_time = SECOND;
    start_all(&mut world);
    world.wait_for(10 * SECOND, |world| world.view_of(0).is_some());
    kill(&mut world, 2);
    world.run_for(20 * SECOND);
    assert_eq!(world.clusters(), 0);
    assert!(has_logged(&world, 0, "waiting for 127.0.0.1:14002 to join the new cluster"));
    start(&mut world, 2);
    check_calls(&mut world);
}

/// The third replica is in the list, or has joined later.
#[test]
fn two_founders_without_data_wait_for_the_third_replica() {
    for listed in [2, 3] {
        let mut world = running(1, 3, listed, true);
        world.same_host = false;
        (0..3).for_each(|node| kill(&mut world, node));
        for node in 0..2 {
            world.lose_data_folder(node);
            start(&mut world, node);
        }
        world.run_for(30 * SECOND);
        assert_eq!(world.view(), None);
        assert!(has_logged(&world, 0, "; 127.0.0.1:14002 does not answer. Start them"));
    }
}

#[test]
fn first_replica_waits_for_a_silent_member_and_joins_it() {
    for seed in seeds(20) {
        let mut world = hosts(seed, 2, 0, false);
        world.same_host = true;
        start_all(&mut world);
        world.wait_for(30 * SECOND, is_whole);
        check_calls(&mut world);
        world.partition(0, 1);
        kill(&mut world, 0);
        start(&mut world, 0);
        world.run_for(19 * SECOND);
        assert_eq!(world.view_of(0), None);
        assert!(has_logged(&world, 0, "14001 does not answer. Start them"), "{:?}", world.notes);
        world.heal();
        world.wait_for(30 * SECOND, is_whole);
        assert_eq!(world.clusters(), 1);
    }
}

#[test]
fn former_member_is_gone_if_it_is_not_running_or_is_in_another_cluster() {
    for is_in_another_cluster in [false, true] {
        let mut world = running(1, 2, 0, false);
        (0..2).for_each(|node| kill(&mut world, node));
        if is_in_another_cluster {
            world.replace_disk(1);
            world.start(1, vec![]);
            world.wait_for(SECOND, |world| world.has_served(1));
        }
        start(&mut world, 0);
        world.wait_for(SECOND, |world| world.has_served(0));
        assert_eq!(world.view_of(0).unwrap().members.len(), 1);
    }
}

#[test]
fn member_that_restarts_alone_says_whom_it_needs_and_how_to_start_afresh() {
    let mut world = World::new(1);
    (world.durable, world.same_host) = (true, false);
    cluster(&mut world, 2);
    world.run_for(SECOND);
    (0..2).for_each(|node| kill(&mut world, node));
    world.start(0, vec![]);
    world.run_for(5 * SECOND);
    let line = "(127.0.0.1:14001); calls continue when 1 of them can be reached. To start afresh";
    assert!(has_logged(&world, 0, line), "{:?}", world.notes);
}
