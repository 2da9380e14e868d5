//! Tests of replicas that lag while an object can't be saved, so that the leader's log no longer fits
//! into its memory.

use concoord_protocol::limits::CHECKPOINT_LOG_BYTES_MAX;
use concoord_protocol::value::Value;
use concoord_protocol::view::Role;

use crate::sim::{SECOND, any_end, check_calls, cluster, few_or_all_seeds, recover_and_check};
use crate::world::World;
use crate::world::clients::object;
use crate::world::disk::End;

const MAP: &str = "concoord.object.map.Map";
const BEYOND_MEMORY_MIB: usize = (CHECKPOINT_LOG_BYTES_MAX >> 20) + 5;

fn write_mebibytes(world: &mut World, count: usize) {
    let client = world.client();
    for _ in 0..count {
        let item = vec![Value::Int(0), Value::Bytes(vec![0; 1 << 20])];
        world.call(client, object(MAP, ""), "put", item).unwrap();
    }
}

fn restart(world: &mut World, node: usize) {
    let end = any_end(world);
    world.crash(node, end);
    world.start(node, vec![]);
}

fn new_world(seed: u64) -> World {
    let mut world = World::new(seed ^ 0x0106_D15C);
    world.durable = true;
    world.hosted = true;
    world.same_host = false;
    world.removes_durable = false;
    world
}

/// Returns a cluster of three replicas with a long log, and the replica that is down. With odd seeds,
/// that replica also lacks the last checkpoint.
fn cluster_with_long_log(seed: u64) -> (World, usize) {
    let mut world = new_world(seed);
    cluster(&mut world, 3);
    let lagging = world.follower();
    let end = any_end(&mut world);
    if seed % 2 == 1 {
        world.crash(lagging, end);
        write_mebibytes(&mut world, 80);
    }
    world.has_unsaved_object = true;
    check_calls(&mut world);
    if world.is_up(lagging) {
        world.crash(lagging, end);
    }

    // Restart the leader between the writes, so that the entries on disk have several terms.
    write_mebibytes(&mut world, 5);
    world.add_client(20);
    let leader = world.leader();
    restart(&mut world, leader);
    write_mebibytes(&mut world, BEYOND_MEMORY_MIB);
    (world, lagging)
}

/// Starts the replica, and waits until the leader has begun to read its disk.
fn begin_to_catch_up(world: &mut World, lagging: usize) {
    world.start(lagging, vec![]);
    world.wait_for(20 * SECOND, |world| world.counts().contains_key("log read from disk"));
    let time = world.random.below(SECOND / 20);
    world.run_for(time);
}

#[test]
fn replica_catches_up_from_the_disk_of_the_leader_and_outlives_another_failure() {
    for seed in few_or_all_seeds(3, 18) {
        let (mut world, lagging) = cluster_with_long_log(seed);
        let leader = world.leader();
        let needed = world.log_on_disk(leader).1;
        begin_to_catch_up(&mut world, lagging);
        match seed % 3 {
            0 => {
                world.partition(leader, lagging);
                world.run_for(SECOND / 10);
                world.heal();
            }
            1 => restart(&mut world, leader),
            _ => restart(&mut world, lagging),
        }
        world.wait_for(60 * SECOND, |world| world.log_on_disk(lagging).1 >= needed);

        let other = (lagging + 1 + world.random.below(2) as usize) % 3;
        let end = any_end(&mut world);
        world.crash(other, end);
        check_calls(&mut world);
        world.has_unsaved_object = false;
        world.start(other, vec![]);
        recover_and_check(&mut world);
    }
}

#[test]
fn checkpoint_may_delete_the_log_that_a_replica_is_getting() {
    let (mut world, lagging) = cluster_with_long_log(0);
    let leader = world.leader();
    let needed = world.log_on_disk(leader).1;
    world.slow_disk(lagging, SECOND / 2);
    begin_to_catch_up(&mut world, lagging);
    world.has_unsaved_object = false;
    world.request_backup(leader);
    world.wait_for(40 * SECOND, |world| world.log_on_disk(leader).0 >= needed);
    assert!(world.log_on_disk(lagging).1 < needed, "it has caught up too early");
    check_calls(&mut world);
    recover_and_check(&mut world);
}

#[test]
fn witness_gets_a_snapshot_instead_of_the_log_on_disk() {
    const WITNESS: usize = 2;
    let mut world = new_world(0);
    world.witnesses.insert(WITNESS);
    cluster(&mut world, 3);
    world.wait_for(20 * SECOND, |world| world.role(0, WITNESS) == Some(Role::Voter));
    world.has_unsaved_object = true;
    check_calls(&mut world);
    world.crash(WITNESS, End::Killed);
    write_mebibytes(&mut world, BEYOND_MEMORY_MIB);

    let needed = world.log_on_disk(0).1;
    world.start(WITNESS, vec![]);
    world.wait_for(5 * SECOND, |world| world.log_on_disk(WITNESS).1 >= needed);
    world.crash(1, End::Killed);
    check_calls(&mut world);
    assert!(!world.counts().contains_key("log read from disk"));
}
