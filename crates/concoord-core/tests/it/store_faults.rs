//! Stores that fail, are damaged or are interrupted, and objects that only their records know.

use std::collections::BTreeSet;

use concoord::Error;
use concoord_protocol::call::ObjectName;
use concoord_protocol::operation::Operation;
use concoord_protocol::value::Value;

use crate::history::{self, Kind, check};
use crate::list::LIST;
use crate::sim::{
    SECOND, add_clients, any_end, apply_faults, check_calls, cluster, durable_fault, for_seeds,
    recover_and_check, restart_all, seeds, vary_checkpoints,
};
use crate::world::World;
use crate::world::clients::object;
use crate::world::disk::End;
use crate::world::stores::Damage;

const DAMAGES: [Damage; 3] = [Damage::FlippedBit, Damage::LostWrite, Damage::OutdatedRecord];

/// Clients call during each fault, and almost each entry is a checkpoint.
#[test]
fn checkpoints_survive_faults() {
    let expected = [
        "backup sent",
        "checkpoint failed",
        "checkpoint incomplete",
        "crash during a checkpoint",
        "snapshot received",
        "store failed",
        "store full",
        "version raised",
    ];
    for_seeds("checkpoints_survive_faults", &expected, checkpoints);
}

fn checkpoints(seed: u64) -> World {
    let mut world = World::new(seed ^ 0xC4EC_0000);
    (world.durable, world.hosted, world.has_sets) = (true, world.random.chance(70), true);
    world.snapshot_bytes = [2_000, 10_000][world.random.below(2) as usize];
    let replicas = [1, 2, 3, 3, 3][world.random.below(5) as usize];
    vary_checkpoints(&mut world);
    cluster(&mut world, replicas);
    apply_faults(&mut world, 10..25, |world| {
        world.add_client(15);
        let time = world.random.below(SECOND / 100);
        world.run_for(time);
        durable_fault(world);
        if world.random.chance(30) {
            restart_all(world);
        }
    });
    recover_and_check(&mut world);
    world
}

/// Lets clients call until the store of that node has a record to damage, and damages it.
fn damage_under_load(world: &mut World, node: usize, damage: Damage) {
    add_clients(world, 2..4, 40..120);
    let time = world.random.below(SECOND / 20);
    world.run_for(time);
    while !world.damage_store(node, damage) {
        world.add_client(5);
        world.run_for(SECOND / 10);
        assert!(world.now < 60 * SECOND, "nothing is stored\n{}", world.dump());
    }
}

#[test]
fn replica_with_a_damaged_store_copies_the_state_or_stops() {
    let expected = [
        "damaged store refused",
        "different store found",
        "leadership transferred",
        "store damage found",
    ];
    for_seeds("replica_with_a_damaged_store_copies_the_state_or_stops", &expected, damaged_store);
}

pub(crate) fn damaged_store(seed: u64) -> World {
    let mut world = World::new(seed ^ 0xDA3A_0000);
    (world.durable, world.hosted) = (world.random.chance(70), world.random.chance(50));
    let replicas = 2 + world.random.below(3) as usize;
    cluster(&mut world, replicas);
    let node = world.random.below(replicas as u64) as usize;
    let (id, damage) = (world.id(node), *world.random.choose(&DAMAGES));
    damage_under_load(&mut world, node, damage);
    if world.durable && replicas > 2 && world.random.chance(50) {
        let end = any_end(&mut world);
        world.crash(node, end);
        world.start(node, vec![]);
    }
    world.wait_for(60 * SECOND, |world| world.id(node) != id || !world.is_up(node));
    if !world.is_up(node) {
        world.lose_disk(node);
        world.start(node, vec![]);
    }
    world.add_client(20);
    recover_and_check(&mut world);
    world.wait_for(20 * SECOND, |world| world.has_served(node));
    assert!(world.counts().get("rejoined with a new id") <= Some(&1), "a sound store was dropped");
    world
}

#[test]
fn cluster_says_why_a_damaged_replica_waits_for_a_dead_one() {
    for seed in 0..5 {
        let mut world = World::new(seed);
        (world.durable, world.same_host) = (true, false);
        world.removes_durable = false;
        cluster(&mut world, 3);
        let (leader, dead) = (world.leader(), world.follower());
        let damaged = 3 - leader - dead;
        world.crash(dead, End::Killed);
        world.run_for(SECOND);
        damage_under_load(&mut world, damaged, Damage::FlippedBit);
        world.wait_for(60 * SECOND, |world| world.reason(damaged).contains("store is damaged"));
        world.wait_for(20 * SECOND, |world| world.reason(leader).contains("members remove"));
        world.start(dead, vec![]);
        recover_and_check(&mut world);
    }
}

#[test]
fn only_replica_stops_if_its_store_is_damaged() {
    for (seed, damage) in (0..12).zip(DAMAGES.into_iter().cycle()) {
        let mut world = World::new(seed);
        (world.durable, world.hosted) = (true, seed % 4 < 2);
        cluster(&mut world, 1);
        damage_under_load(&mut world, 0, damage);
        world.wait_for(60 * SECOND, |world| !world.is_up(0));
        let reason = world.stopped(0).unwrap().as_ref().unwrap_err().to_string();
        assert!(reason.starts_with("the store is damaged"), "{reason}");
        check(&world.history, &world.list()).unwrap();
    }
}

#[test]
fn newcomer_with_a_slow_disk_sends_a_backup_once_it_has_stored_its_snapshot() {
    for seed in seeds(10) {
        backup_of_a_newcomer(seed);
    }
}

pub(crate) fn backup_of_a_newcomer(seed: u64) -> World {
    let mut world = World::new(seed);
    (world.durable, world.hosted) = (true, true);
    cluster(&mut world, 2);
    check_calls(&mut world);
    let newcomer = world.join(0);
    world.slow_disk(newcomer, SECOND / 10);
    world.wait_for(20 * SECOND, |world| world.view_of(newcomer).is_some());
    world.request_backup(newcomer);
    world.wait_for(20 * SECOND, |world| world.counts().contains_key("backup sent"));
    world
}

#[test]
fn hosted_objects_are_created_listed_and_deleted_under_faults() {
    let expected = ["checkpoint incomplete", "recovered", "snapshot received", "version raised"];
    for_seeds("hosted_objects_are_created_listed_and_deleted_under_faults", &expected, names);
}

/// One client creates and deletes objects, and compares each result with its own list of names.
pub(crate) fn names(seed: u64) -> World {
    let mut world = World::new(seed ^ 0x0B7E_0000);
    (world.durable, world.hosted) = (true, true);
    (world.same_host, world.removes_durable) = (false, false);
    vary_checkpoints(&mut world);
    cluster(&mut world, 3);
    let (client, mut names) = (world.client(), BTreeSet::new());
    for _ in 0..80 {
        let name = world.random.below(6).to_string();
        let called = object(&LIST.class, &name);
        match world.random.below(16) {
            0..6 => {
                let (item, invoked) = (world.history.len() as i64, world.now);
                let at = world.call(client, called, "append", vec![Value::Int(item)]).unwrap();
                let Value::Int(at) = at else { panic!("{at:?} is no position") };
                let (kind, returned) = (Kind::Append(item), Some((world.now, at)));
                world.history.push(history::Operation { kind, invoked, returned });
                names.insert(name);
            }
            6..10 => {
                let existed = world.call(client, called, Operation::Remove.method(), vec![]);
                assert_eq!(existed.unwrap(), Value::Bool(names.remove(&name)), "wrong names");
            }
            10 | 11 => match world.call(client, called, Operation::Describe.method(), vec![]) {
                Ok(_) => assert!(names.contains(&name), "wrong names"),
                Err(Error::Raised(_)) => assert!(!names.contains(&name), "wrong names"),
                Err(error) => panic!("{error}"),
            },
            12..15 => {
                let method = Operation::ListObjects.method();
                let listed = world.call(client, ObjectName::default(), method, vec![]).unwrap();
                let Value::List(mut listed) = listed else { panic!("{listed:?} is no list") };
                let pair = |name: &str| Value::Tuple(vec![LIST.class.as_str().into(), name.into()]);
                // Version 1 always has the default object.
                listed.retain(|it| *it != pair(""));
                assert_eq!(listed, Vec::from_iter(names.iter().map(|it| pair(it))), "wrong names");
            }
            _ => {
                restart_all(&mut world);
                let (node, end) = (world.random.below(3) as usize, any_end(&mut world));
                world.wait_for(20 * SECOND, |world| {
                    world.view().is_some_and(|(view, agreed)| agreed && view.voters().count() == 3)
                });
                world.crash(node, end);
            }
        }
    }
    restart_all(&mut world);
    recover_and_check(&mut world);
    world
}
