//! Time passes while a cluster is down or has no leader, and no wrong clock makes it pass faster.

use concoord_protocol::value::Value;

use crate::restore_faults::restore;
use crate::sim::{SECOND, any_end, cluster, for_seeds, recover_and_check, seeds, shuffled};
use crate::slow_hosts::three_hosts;
use crate::world::clients::{ClientId, Submitted, object};
use crate::world::{RELEASE_2_4, Time, World};

const KEYSPACE: &str = "concoord.object.keyspace.Keyspace";
const MAP: &str = "concoord.object.map.Map";
const MINUTE: Time = 60 * SECOND;
const DAY_MS: i64 = 86_400_000;

/// An item may expire this much too early or too late, because the clocks of the hosts are known only
/// roughly.
const SLACK: Time = SECOND;

/// An item of a map, which must expire between these two times.
struct Item {
    key: i64,
    earliest: Time,
    latest: Time,
}

fn put(world: &mut World, client: ClientId, key: i64, ttl: Time) -> Item {
    let earliest = world.now + ttl;
    let seconds = Value::Int((ttl / SECOND).cast_signed());
    let arguments = vec![Value::Int(key), Value::Bool(true), Value::Bool(false), seconds];
    world.call(client, object(MAP, ""), "put", arguments).unwrap();
    Item { key, earliest, latest: world.now + ttl }
}

fn read(world: &mut World, client: ClientId, item: &Item) -> Submitted {
    world.submit(client, object(MAP, ""), "get", vec![Value::Int(item.key)])
}

fn exists(world: &mut World, item: &Item) -> bool {
    let client = world.client();
    let call = read(world, client, item);
    world.wait_for_result(call).unwrap() != Value::None
}

fn crash_all(world: &mut World) {
    for node in world.up() {
        let end = any_end(world);
        world.crash(node, end);
    }
}

fn start_all(world: &mut World) {
    let count = world.nodes();
    for node in shuffled(world, count) {
        if !world.is_up(node) {
            world.start(node, vec![]);
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Outage {
    DeadLeader,
    Partition,
    Pause,
    PowerCut,
    /// After the power cut, one host stays down until the next outage.
    PowerCutAndDeadHost,
}

impl Outage {
    const ALL: [Self; 5] =
        [Self::DeadLeader, Self::Partition, Self::Pause, Self::PowerCut, Self::PowerCutAndDeadHost];

    /// Returns when the outage is just ending.
    fn cause(self, world: &mut World, time: Time) {
        if self != Self::PowerCut {
            start_all(world);
            world.wait_for(20 * SECOND, World::has_ready_leader);
        }
        match self {
            Self::DeadLeader => {
                let end = any_end(world);
                world.crash(world.leader(), end);
            }
            Self::Partition => (0..3).for_each(|node| world.partition(node, (node + 1) % 3)),
            Self::Pause => (0..3).for_each(|node| world.pause(node, time)),
            Self::PowerCut | Self::PowerCutAndDeadHost => crash_all(world),
        }
        world.run_for(time);
        world.heal();
        if self == Self::PowerCutAndDeadHost {
            for node in shuffled(world, 3).into_iter().skip(1) {
                world.start(node, vec![]);
            }
        } else {
            start_all(world);
        }
    }
}

#[test]
fn items_expire_on_time_through_outages() {
    let name = "items_expire_on_time_through_outages";
    for_seeds(name, &["power lost", "recovered", "clock jump"], expirations);
}

fn expirations(seed: u64) -> World {
    let mut world = three_hosts(seed);
    let error_ms = *world.random.choose(&[3_000, 20_000, 30 * DAY_MS]);
    let error_ms =
        if seed.is_multiple_of(3) { 0 } else { *world.random.choose(&[1, -1]) * error_ms };
    let node = if seed % 3 == 1 { world.leader() } else { world.follower() };
    world.set_clock(node, error_ms);
    let (mut items, mut may_be_late) = (Vec::new(), false);
    for _ in 0..4 {
        let client = world.client();
        for _ in 0..4 {
            let ttl = world.random.within(&(1..60)) * SECOND;
            items.push(put(&mut world, client, items.len() as i64, ttl));
        }
        let outage = *world.random.choose(&Outage::ALL);
        let time = world.random.below(30 * SECOND);
        outage.cause(&mut world, time);
        // After a start, two replicas can't tell which of their clocks is right.
        may_be_late |= error_ms != 0 && outage == Outage::PowerCutAndDeadHost
            || error_ms < 0 && outage == Outage::PowerCut;

        // The session exists already, so no entry has to precede these reads.
        let start = world.now;
        let reads = Vec::from_iter(items.iter().map(|item| read(&mut world, client, item)));
        for (item, call) in items.iter().zip(reads) {
            let is_right = match world.wait_for_result(call).unwrap() {
                Value::None => world.now + SLACK >= item.earliest,
                _ => may_be_late || start <= item.latest + SLACK,
            };
            assert!(is_right, "item {}, {outage:?}, a clock is off by {error_ms} ms", item.key);
        }
    }
    start_all(&mut world);
    recover_and_check(&mut world);
    world
}

/// Returns a durable replica that is alone, so nothing overrules its clock.
fn single_host(seed: u64) -> World {
    let mut world = World::new(seed);
    world.durable = true;
    world.hosted = seed.is_multiple_of(2);
    world.snapshot_bytes = if seed % 4 < 2 { 100 } else { 1 << 20 };
    cluster(&mut world, 1);
    world
}

fn put_anew(world: &mut World, key: i64, ttl: Time) -> Item {
    let client = world.client();
    put(world, client, key, ttl)
}

/// Restarts the only replica after some time, with a clock that is ahead by `ahead_ms`.
fn restart_after(world: &mut World, time: Time, ahead_ms: i64) {
    crash_all(world);
    world.run_for(time);
    world.set_clock(0, ahead_ms);
    start_all(world);
}

#[test]
fn clock_that_is_set_between_outages_has_no_effect() {
    for seed in seeds(40) {
        let mut world = single_host(seed);
        let items = [put_anew(&mut world, 1, MINUTE), put_anew(&mut world, 2, 3 * MINUTE)];
        world.set_clock(0, DAY_MS);
        world.run_for(SECOND);
        assert!(exists(&mut world, &items[0]));
        restart_after(&mut world, 2 * MINUTE, DAY_MS);
        assert_eq!(items.map(|it| exists(&mut world, &it)), [false, true], "seed {seed}");
    }
}

#[test]
fn clock_that_goes_back_during_an_outage_expires_nothing_and_stops_no_timer() {
    for seed in seeds(40) {
        let mut world = single_host(seed);
        let short = put_anew(&mut world, 1, 20 * SECOND);
        restart_after(&mut world, 5 * SECOND, -DAY_MS);
        assert!(exists(&mut world, &short));
        world.run_for(20 * SECOND);
        assert!(!exists(&mut world, &short));

        let long = put_anew(&mut world, 2, MINUTE);
        restart_after(&mut world, SECOND, 0);
        assert!(exists(&mut world, &long), "the correction of the clock is no outage");
        restart_after(&mut world, MINUTE, 0);
        assert!(!exists(&mut world, &long));
    }
}

#[test]
fn time_before_the_first_start_of_this_release_does_not_count() {
    for seed in seeds(40) {
        let mut world = World::new(seed);
        let release = std::mem::replace(&mut world.release, RELEASE_2_4);
        world.durable = true;
        cluster(&mut world, 1);
        let item = put_anew(&mut world, 1, MINUTE);
        world.install(0, release);
        restart_after(&mut world, 2 * MINUTE, 0);
        assert!(exists(&mut world, &item));
        restart_after(&mut world, 2 * MINUTE, 0);
        assert!(!exists(&mut world, &item));
    }
}

#[test]
fn time_between_a_backup_and_its_restore_does_not_count() {
    for seed in seeds(40) {
        let mut world = single_host(seed);
        let item = put_anew(&mut world, 1, MINUTE);
        let backup = world.save_backup();
        restart_after(&mut world, 2 * MINUTE, 0);
        assert!(!exists(&mut world, &item));

        restore(&mut world, &backup);
        restart_after(&mut world, 30 * SECOND, 0);
        assert!(exists(&mut world, &item));
        restart_after(&mut world, 31 * SECOND, 0);
        assert!(!exists(&mut world, &item));
    }
}

#[test]
fn outage_ends_no_session() {
    for (seed, outage) in seeds(40).zip([Outage::Pause, Outage::PowerCut].into_iter().cycle()) {
        let mut world = three_hosts(seed);
        put_anew(&mut world, 1, SECOND);
        outage.cause(&mut world, MINUTE);
        world.wait_for(20 * SECOND, World::has_ready_leader);
        world.run_for(SECOND);
        assert!(!world.counts().contains_key("session expired"), "seed {seed}");
    }
}

#[test]
fn lease_of_etcd_pauses_during_an_outage() {
    for (seed, outage) in seeds(40).zip(Outage::ALL.into_iter().cycle()) {
        let mut world = three_hosts(seed);
        let ask = |world: &mut World, method, arguments: &[i64]| {
            let (client, keys) = (world.client(), object(KEYSPACE, "etcd"));
            let arguments = Vec::from_iter(arguments.iter().copied().map(Value::Int));
            world.call(client, keys, method, arguments).unwrap()
        };
        ask(&mut world, "grant", &[40, 7]);
        outage.cause(&mut world, MINUTE);
        let has_lease = ask(&mut world, "lease", &[7]) != Value::None;
        // After the death of a leader, the others serve for the rest of that minute.
        assert_eq!(has_lease, outage != Outage::DeadLeader, "seed {seed}");
        world.run_for(MINUTE);
        assert_eq!(ask(&mut world, "lease", &[7]), Value::None, "seed {seed}");
    }
}
