//! Tests of replicas whose disks have little free space.

use concoord::Error;
use concoord_protocol::host::HostFault;
use concoord_protocol::quota::Refusing;
use concoord_protocol::value::Value;
use concoord_protocol::view::Role;
use concoord_store::StoreError;

use crate::list::LIST;
use crate::sim::{SECOND, any_end, cluster, recover_and_check, seeds};
use crate::world::World;
use crate::world::clients::{ClientId, Submitted, object};

const MAP: &str = "concoord.object.map.Map";
const QUEUE: &str = "concoord.object.queue.Queue";
const LITTLE: u64 = 64 << 20;
const MUCH: u64 = 1 << 30;

fn three_replicas(seed: u64) -> World {
    let mut world = World::new(seed ^ 0xD15C_0000);
    (world.durable, world.hosted) = (true, world.random.chance(50));
    (world.same_host, world.removes_durable) = (false, false);
    cluster(&mut world, 3);
    world
}

#[test]
fn data_is_refused_exactly_while_no_running_quorum_has_space() {
    for seed in seeds(10) {
        let mut world = three_replicas(seed);
        let (client, mut stored) = (world.client(), 0);
        for key in 0..10 {
            let (victim, end) = (world.random.below(3) as usize, any_end(&mut world));
            let free = [(); 3].map(|()| if world.random.chance(35) { LITTLE } else { MUCH });
            (0..3).for_each(|node| world.measure_disk(node, free[node]));
            // Crash at a random moment, while the reports about the disks or the resulting entry may
            // still be on their way.
            let time = world.random.below(SECOND / 20);
            world.run_for(time);
            world.crash(victim, end);
            for has_returned in [false, true] {
                if has_returned {
                    world.start(victim, vec![]);
                    world.measure_disk(victim, free[victim]);
                }
                world.run_for(8 * SECOND);
                let with_space = world.up().into_iter().filter(|node| free[*node] == MUCH).count();
                let item = vec![Value::Int(2 * key + i64::from(has_returned)), Value::None];
                match world.call(client, object(MAP, ""), "put", item) {
                    Ok(_) if with_space >= 2 => stored += 1,
                    Err(Error::Raised(_)) if with_space < 2 => {}
                    other => panic!("seed {seed}: {other:?}, and {with_space} have space"),
                }
            }
        }
        let size = world.call(client, object(MAP, ""), "size", vec![]);
        assert_eq!(size.unwrap(), Value::Int(stored), "seed {seed}");
        (0..3).for_each(|node| world.measure_disk(node, MUCH));
        world.run_for(SECOND);
        recover_and_check(&mut world);
    }
}

fn hosting_replicas(seed: u64, backlog_limit: u64) -> World {
    start_replicas(World::new(seed ^ 0xD15C_1000), seed, backlog_limit)
}

/// Starts three replicas whose disks have 300 MiB free. All get `backlog_limit`, except the leader if
/// the seed is odd.
fn start_replicas(mut world: World, seed: u64, backlog_limit: u64) -> World {
    world.durable = true;
    world.hosted = true;
    world.same_host = false;
    world.removes_durable = false;
    for _ in 0..3 {
        let node = world.add_node();
        if node > 0 || seed.is_multiple_of(2) {
            world.set_backlog_limit(node, backlog_limit);
        }
        world.start(node, if node == 0 { vec![] } else { vec![world.address(0)] });
        world.wait_for(20 * SECOND, |world| world.role(node, node) == Some(Role::Voter));
        world.measure_disk(node, 300 << 20);
    }
    world.run_for(SECOND);
    assert!(world.leads(0), "seed {seed}");
    world
}

fn mebibyte_item(key: i64) -> Vec<Value> {
    vec![Value::Int(key), Value::Bytes(vec![0; 1 << 20])]
}

/// Puts items of 1 MiB into the map. Returns the first call that gets no answer within a second, and its number.
fn put_until_one_waits(world: &mut World, client: ClientId) -> (Submitted, i64) {
    for number in 0..200 {
        let call = world.submit(client, object(MAP, ""), "put", mebibyte_item(number));
        for _ in 0..50 {
            if world.result(call).is_none() {
                world.run_for(SECOND / 50);
            }
        }
        match world.result(call) {
            Some(result) => assert!(result.is_ok(), "{result:?}"),
            None => return (call, number),
        }
    }
    panic!("no call waits");
}

fn pause_workers(world: &mut World, is_paused: bool) {
    (0..3).for_each(|node| world.pause_worker(node, is_paused));
}

/// The situation in which all workers hang, and the log that waits for them has reached its limit.
struct Hang {
    client: ClientId,
    waiting: Submitted,
    /// The number of puts that were answered.
    stored: i64,
}

fn hang_until_a_call_waits(world: &mut World) -> Hang {
    pause_workers(world, true);
    let client = world.client();
    let (waiting, stored) = put_until_one_waits(world, client);
    Hang { client, waiting, stored }
}

#[test]
fn calls_wait_once_the_backlog_of_hanging_workers_exceeds_its_limit() {
    for seed in seeds(4) {
        let mut world = hosting_replicas(seed, 37 << 20);
        let Hang { client, waiting, stored } = hang_until_a_call_waits(&mut world);
        assert!((37..64).contains(&stored), "seed {seed}: {stored} MiB were stored");
        assert!(world.reason(world.leader()).contains("writes wait"), "seed {seed}");

        pause_workers(&mut world, false);
        // Crash at a random moment, when the stores may have written only the first checkpoint, or all
        // changes.
        let time = world.random.below(SECOND / 10);
        world.run_for(time);
        for node in 0..3 {
            let end = any_end(&mut world);
            world.crash(node, end);
        }
        (0..3).for_each(|node| world.start(node, vec![]));
        assert_eq!(world.wait_for_result(waiting).unwrap(), Value::None, "seed {seed}");
        let size = world.call(client, object(MAP, ""), "size", vec![]);
        assert_eq!(size.unwrap(), Value::Int(stored + 1), "seed {seed}");
        recover_and_check(&mut world);
    }
}

/// The simulated disks always report 80 MiB free, so the limit of the waiting log stays at 40 MiB.
#[test]
fn backlog_may_take_half_of_the_free_space() {
    for seed in seeds(2) {
        let mut world = hosting_replicas(seed, MUCH);
        for node in 0..3 {
            world.measure_disk_of_size(node, 80 << 20, 80 << 20);
            world.pause_worker(node, true);
        }
        world.run_for(SECOND / 2);
        let client = world.client();
        let (_, stored) = put_until_one_waits(&mut world, client);
        assert!((40..52).contains(&stored), "seed {seed}: {stored} MiB were stored");
    }
}

/// A comparison forces a checkpoint. A needless comparison would make the stores write all waiting
/// changes before the waiting calls are logged.
#[test]
fn backlog_causes_a_comparison_only_if_another_worker_is_ahead() {
    for seed in seeds(2) {
        let mut world = World::new(seed ^ 0xD15C_2000);
        world.has_default_timeouts = true;
        let mut world = start_replicas(world, seed, 37 << 20);
        let comparisons = |world: &World| world.counts().get("worker compared").copied();
        let before = comparisons(&world);
        let Hang { client, waiting, .. } = hang_until_a_call_waits(&mut world);
        pause_workers(&mut world, false);
        world.wait_for_result(waiting).unwrap();
        assert_eq!(comparisons(&world), before, "seed {seed}");

        world.pause_worker(1, true);
        world.call(client, object(&LIST.class, ""), "append", vec![Value::Int(1)]).unwrap();
        (0..50).for_each(|key| put_mebibyte(&mut world, client, key));
        assert!(comparisons(&world) > before, "seed {seed}");
    }
}

fn is_refused(result: &Result<Value, Error>) -> bool {
    matches!(result, Err(Error::Raised(raised)) if raised.name == "QuotaError")
}

#[test]
fn after_each_hang_the_waiting_call_is_logged_before_a_refusal() {
    for seed in seeds(4) {
        let mut world = hosting_replicas(seed, 37 << 20);
        for hang in 0..2 {
            let Hang { client, waiting, stored } = hang_until_a_call_waits(&mut world);
            (0..3).for_each(|node| world.measure_disk(node, 200 << 20));
            let time = world.random.below(SECOND);
            world.run_for(time);
            pause_workers(&mut world, false);
            let result = world.wait_for_result(waiting);
            assert!(result.is_ok(), "seed {seed}, hang {hang}: {result:?}");

            world.run_for(SECOND);
            let later = world.call(client, object(MAP, ""), "put", mebibyte_item(stored + 1));
            assert!(is_refused(&later), "seed {seed}, hang {hang}: {later:?}");
            (0..3).for_each(|node| world.measure_disk(node, 300 << 20));
            world.run_for(2 * SECOND);
        }
    }
}

#[test]
fn waiting_calls_are_stored_or_refused_although_the_leader_crashes_after_the_hang() {
    let mut interrupted = 0;
    for seed in seeds(8) {
        let mut world = hosting_replicas(seed, 37 << 20);
        let others = [(); 3].map(|()| world.client());
        let Hang { client, waiting, stored } = hang_until_a_call_waits(&mut world);
        let mut calls = vec![waiting];
        for (other, key) in others.into_iter().zip(1000..) {
            calls.push(world.submit(other, object(MAP, ""), "put", mebibyte_item(key)));
        }
        (0..3).for_each(|node| world.measure_disk(node, 200 << 20));
        world.run_for(SECOND / 2);
        pause_workers(&mut world, false);
        let time = world.random.below(SECOND / 10);
        world.run_for(time);
        interrupted += calls.iter().filter(|call| world.result(**call).is_none()).count();
        let end = any_end(&mut world);
        world.crash(world.leader(), end);

        let mut expected_size = stored;
        for call in calls {
            let result = world.wait_for_result(call);
            assert!(result.is_ok() || is_refused(&result), "seed {seed}: {result:?}");
            expected_size += i64::from(result.is_ok());
        }
        world.run_for(8 * SECOND);
        let later = world.call(client, object(MAP, ""), "put", mebibyte_item(2000));
        assert!(is_refused(&later), "seed {seed}: {later:?}");
        let size = world.call(client, object(MAP, ""), "size", vec![]);
        assert_eq!(size.unwrap(), Value::Int(expected_size), "seed {seed}");
    }
    assert!(interrupted > 0);
}

#[test]
fn leader_keeps_its_role_while_its_store_writes_the_backlog() {
    for seed in seeds(4) {
        let mut world = hosting_replicas(seed, 80 << 20);
        let Hang { waiting, .. } = hang_until_a_call_waits(&mut world);
        let term = world.term();
        world.store_delays.insert(0, SECOND / 2);
        pause_workers(&mut world, false);
        world.wait_for(5 * SECOND, |world| {
            world.disk_needs(0) == Refusing::Writes && world.disk_needs(1) == Refusing::Nothing
        });
        world.run_for(SECOND / 10);
        assert_eq!(world.host_faults(0), [], "seed {seed}");
        world.wait_for_result(waiting).unwrap();
        world.run_for(3 * SECOND);
        assert_eq!(world.term(), term, "{}", world.dump());
    }
}

/// Makes the store of `node` wait for space, while its disk reports enough free space. So only the
/// waiting store can cause a fault.
fn let_store_wait(world: &mut World, node: usize) {
    world.fill_disk(node);
    world.measure_disk(node, 300 << 20);
}

#[test]
fn leader_hands_over_if_its_store_waits_for_space() {
    for seed in seeds(4) {
        let mut world = hosting_replicas(seed, MUCH);
        let client = world.client();
        let_store_wait(&mut world, 0);
        world.wait_for(SECOND, |world| world.leads(1) || world.leads(2));
        assert_eq!(world.host_faults(0), [HostFault::FullDisk], "seed {seed}");
        let term = world.term();
        put_mebibyte(&mut world, client, 0);

        world.free_disk(0);
        world.measure_disk(0, 300 << 20);
        world.wait_for(10 * SECOND, |world| world.host_faults(0).is_empty());
        assert_eq!(world.term(), term, "seed {seed}");
    }
}

#[test]
fn no_disk_is_named_if_all_stores_wait_for_space() {
    for seed in seeds(4) {
        let mut world = hosting_replicas(seed, MUCH);
        (0..3).for_each(|node| let_store_wait(&mut world, node));
        world.run_for(8 * SECOND);
        for node in 0..3 {
            assert!(!world.host_faults(node).contains(&HostFault::FullDisk), "seed {seed}");
        }
    }
}

#[test]
fn time_passes_while_the_log_waits_for_hanging_workers() {
    for seed in seeds(2) {
        let mut world = hosting_replicas(seed, 37 << 20);
        pause_workers(&mut world, true);
        let consumer = world.client();
        let producer = world.client();
        let timeout = vec![Value::Bool(true), Value::Int(8)];
        let get = world.submit(consumer, object(QUEUE, ""), "get", timeout.clone());
        put_until_one_waits(&mut world, producer);
        world.submit(producer, object(QUEUE, ""), "put", vec![Value::Int(7)]);
        world.run_for(9 * SECOND);
        assert!(world.result(get).is_none(), "seed {seed}");

        pause_workers(&mut world, false);
        let expired = world.wait_for_result(get);
        assert!(matches!(expired, Err(Error::Raised(_))), "seed {seed}: {expired:?}");
        let item = world.call(consumer, object(QUEUE, ""), "get", timeout);
        assert_eq!(item.unwrap(), Value::Int(7), "seed {seed}");
    }
}

fn put_mebibyte(world: &mut World, client: ClientId, key: i64) {
    world.call(client, object(MAP, ""), "put", mebibyte_item(key)).unwrap();
    world.run_for(SECOND / 50);
}

#[test]
fn nothing_is_refused_because_an_object_cannot_be_saved() {
    let mut world = hosting_replicas(0, u64::MAX);
    world.has_unsaved_object = true;
    let client = world.client();
    (0..130).for_each(|key| put_mebibyte(&mut world, client, key));
    assert_eq!(world.call(client, object(MAP, ""), "size", vec![]).unwrap(), Value::Int(130));
}

#[test]
fn replica_gives_up_its_state_for_a_snapshot_only_if_the_others_have_a_quorum() {
    for seed in seeds(10) {
        let mut world = three_replicas(seed);
        let (full, end) = (world.follower(), any_end(&mut world));
        let (other, id) = (3 - full - world.leader(), world.id(full));
        world.crash(other, end);
        for has_returned in [false, true] {
            if has_returned {
                world.start(other, vec![]);
            }
            world.run_for(3 * SECOND);
            world.add_client(20);
            world.report_store_error(full, StoreError::Full(String::new()));
            world.run_for(12 * SECOND);
            assert_eq!(world.id(full) != id, has_returned, "seed {seed}");
        }
        recover_and_check(&mut world);
    }
}
