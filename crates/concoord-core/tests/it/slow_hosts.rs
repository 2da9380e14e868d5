//! Tests of hosts that are alive, but are slow, or have a broken link or a wrong clock. Such a host
//! must harm the cluster no more than a dead host does.

use concoord::Error;
use concoord_protocol::call::Refusal;
use concoord_protocol::host::HostFault;
use concoord_protocol::message::Request;
use concoord_protocol::value::Value;

use crate::history::Kind;
use crate::list::LIST;
use crate::sim::{
    SECOND, cluster, few_or_all_seeds, for_seeds, recover_and_check, restart_all, seeds,
};
use crate::world::checks::HANDOVER_FOR_PAUSES;
use crate::world::clients::{ClientId, object};
use crate::world::disk::End;
use crate::world::unit_times::ReadFailure;
use crate::world::workers::RecentSteps;
use crate::world::{Link, Time, World};

const DAY_MS: i64 = 86_400_000;

/// 4 Mbit/s.
const SLOW_LINK: Link = Link::Slow { bytes_per_second: 500_000 };

/// The value of `slowness` at which a simulated worker takes ten times as long as usual, including its
/// random pauses.
const TENTH_OF_THE_SPEED: u64 = 65;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    Worker,
    Disk,
    Link,
    LargePackets,
    Clock,
}

impl Fault {
    const ALL: [Self; 5] = [Self::Worker, Self::Disk, Self::Link, Self::LargePackets, Self::Clock];

    fn cause(self, world: &mut World, node: usize) {
        match self {
            Self::Worker => drop(world.slowness.insert(node, TENTH_OF_THE_SPEED)),
            Self::Disk => drop(world.write_times.insert(node, 8 * SECOND / 10)),
            Self::Link => drop(world.links.insert(node, SLOW_LINK)),
            Self::LargePackets => drop(world.links.insert(node, Link::DropsLargePackets)),
            Self::Clock => {
                let ahead_ms = *world.random.choose(&[1000, 30 * DAY_MS, 365 * DAY_MS]);
                let sign = *world.random.choose(&[1, -1]);
                world.set_clock(node, sign * ahead_ms);
            }
        }
    }
}

/// Three durable replicas on separate hosts, with the timeouts of the server.
pub(crate) fn three_hosts(seed: u64) -> World {
    hosts(seed, 3)
}

fn hosts(seed: u64, count: usize) -> World {
    let mut world = World::new(seed ^ 0x510E_0000);
    world.hosted = true;
    world.durable = true;
    world.same_host = false;
    world.removes_durable = false;
    world.has_default_timeouts = true;
    world.snapshot_bytes = 8 << 20;
    cluster(&mut world, count);
    world
}

fn count(world: &World, event: &str) -> u64 {
    world.counts().get(event).copied().unwrap_or(0)
}

fn hold_lock(world: &mut World) -> ClientId {
    let client = world.client();
    world.call(client, object("concoord.object.lock.Lock", "held"), "acquire", vec![]).unwrap();
    client
}

fn release_lock(world: &mut World, client: ClientId) {
    world.call(client, object("concoord.object.lock.Lock", "held"), "release", vec![]).unwrap();
    assert_eq!(count(world, "session expired"), 0);
}

/// Returns the longest time since `start` during which calls were waiting and none returned. Appends
/// are also measured alone, because reads may return while all appends are stuck.
fn longest_pause(world: &World, start: Time) -> Time {
    let of_any = longest_wait(world, start, |_| true);
    of_any.max(longest_wait(world, start, |kind| matches!(kind, Kind::Append(_))))
}

fn longest_wait(world: &World, start: Time, counts: fn(Kind) -> bool) -> Time {
    let calls = Vec::from_iter(world.history.iter().filter(|call| counts(call.kind)));
    let ends = calls.iter().filter_map(|call| Some(call.returned?.0)).filter(|end| *end > start);
    let mut times: Vec<_> = ends.chain([start, world.now]).collect();
    times.sort_unstable();
    let waited = |from: Time, until: Time| {
        let open = calls.iter().filter(|call| call.returned.is_none_or(|(end, _)| end >= until));
        let first = open.map(|call| call.invoked).min().unwrap_or(until);
        until.saturating_sub(first.max(from))
    };
    let long_gaps = times.windows(2).filter(|pair| pair[1] - pair[0] > SECOND);
    long_gaps.map(|pair| waited(pair[0], pair[1])).max().unwrap_or(0)
}

fn names(world: &World, node: usize) -> Vec<&'static str> {
    world.host_faults(node).iter().map(HostFault::name).collect()
}

/// Runs the cluster for `time`, and checks that the leader does not change. One transfer of leadership
/// is allowed if the random pauses of the leader's worker have added up and made it slow.
fn run_without_needless_handover(world: &mut World, time: Time) {
    let end = world.now + time;
    let leader = world.leader();
    let term = world.term();
    world.run_until(time, |world| world.term() != term);
    if world.term() == term {
        return;
    }
    assert!(names(world, leader).contains(&"slow_worker"), "{:?}", world.notes);
    assert_worker_is_slow(world, leader);
    world.record(HANDOVER_FOR_PAUSES);
    world.run_for(end - world.now);
    world.wait_for(5 * SECOND, |world| !world.leads(leader) && world.has_ready_leader());
    assert_eq!(world.term(), term + 1, "{:?}", world.notes);
}

/// Checks that the worker of `node` is really slow, by the simulator's own figures. This approximates
/// the replica's rule: the worker is busy for half of the time, and takes three times as long for a
/// step as another worker.
fn assert_worker_is_slow(world: &World, node: usize) {
    // The replica averages the load over two seconds, and then waits for two more.
    let period = 4 * SECOND;
    let all = [0, 1, 2].map(|node| world.recent_steps(node, period));
    let shortest = all.iter().filter_map(RecentSteps::mean_time).min().unwrap();
    assert!(all[node].time >= period / 2, "{all:?}\n{:?}", world.notes);
    assert!(all[node].mean_time().unwrap() >= 3 * shortest, "{all:?}\n{:?}", world.notes);
}

fn end_faults(world: &mut World) {
    world.slowness.clear();
    world.write_times.clear();
    world.links.clear();
    world.end_clients();
    restart_all(world);
    recover_and_check(world);
}

#[test]
fn slow_or_wrong_host_and_then_a_dead_leader_stop_no_calls() {
    let name = "slow_or_wrong_host_and_then_a_dead_leader_stop_no_calls";
    for_seeds(name, &["leadership transferred", "large packet dropped"], fault_and_death);
}

pub(crate) fn fault_and_death(seed: u64) -> World {
    let mut world = three_hosts(seed);
    let fault = Fault::ALL[seed as usize % 5];
    let node = if seed.is_multiple_of(2) { world.leader() } else { world.follower() };
    let holder = hold_lock(&mut world);
    world.padding = 2000;
    (0..2).for_each(|_| world.add_client(1_000_000));
    world.run_for(SECOND);

    let start = world.now;
    fault.cause(&mut world, node);
    let time = world.random.within(&(9 * SECOND..12 * SECOND));
    match fault {
        Fault::Worker | Fault::Disk => {
            world.run_for(time);
            assert!(!world.leads(node), "{}", world.dump());
        }
        Fault::Link | Fault::Clock => run_without_needless_handover(&mut world, time),
        Fault::LargePackets => world.run_for(time),
    }
    assert!(longest_pause(&world, start) < 5 * SECOND, "{fault:?}\n{}", world.dump());

    let leader = world.leader();
    world.crash(leader, End::Killed);
    world.run_for(7 * SECOND);
    if fault == Fault::LargePackets {
        world.links.clear();
        world.run_for(SECOND);
    } else {
        assert!(longest_pause(&world, start) < 5 * SECOND, "{fault:?}\n{}", world.dump());
        release_lock(&mut world, holder);
    }
    for node in world.up() {
        assert!(world.time_ahead_ms(node) <= 500, "{fault:?}");
    }
    if fault == Fault::Clock {
        assert!(world.time_ahead_ms(world.leader()) > -1000, "the time stands still");
    }
    end_faults(&mut world);
    world
}

#[test]
fn role_stays_if_all_hosts_are_equally_fast_or_slow() {
    for_seeds("role_stays_if_all_hosts_are_equally_fast_or_slow", &[], equal_hosts);
}

pub(crate) fn equal_hosts(seed: u64) -> World {
    let mut world = three_hosts(seed);
    for node in 0..3 {
        match seed % 4 {
            0 => {}
            1 => Fault::Worker.cause(&mut world, node),
            2 => drop(world.write_times.insert(node, (3 + seed % 11) * SECOND / 10)),
            _ => Fault::Link.cause(&mut world, node),
        }
    }
    world.padding = if seed % 4 == 3 { 50_000 } else { 0 };
    (0..6).for_each(|_| world.add_client(1_000_000));
    let seconds = if seed.is_multiple_of(4) { 6 } else { 20 };
    run_without_needless_handover(&mut world, seconds * SECOND);
    end_faults(&mut world);
    world
}

#[test]
fn each_fault_is_named() {
    let expected = ["slow_worker", "slow_disk", "slow_link", "broken_link", "wrong_clock"];
    for (fault, name) in Fault::ALL.into_iter().zip(expected) {
        let mut world = three_hosts(1);
        let leader = world.leader();
        world.padding = if fault == Fault::Link { 400_000 } else { 2000 };
        (0..3).for_each(|_| world.add_client(1_000_000));
        world.run_for(3 * SECOND);
        assert!((0..3).all(|node| world.host_faults(node).is_empty()));
        fault.cause(&mut world, leader);
        // A fault of a link is reported by the replica at the receiving end, not by the leader.
        let has_name = |world: &World, node| {
            names(world, node).contains(&name) && (node == leader) != name.ends_with("link")
        };
        world.wait_for(30 * SECOND, |world| (0..3).any(|node| has_name(world, node)));
    }
}

/// Makes four calls a second. During each call, pauses the workers of the chosen `nodes` for 80 ms.
fn delay_calls(world: &mut World, seconds: i64, nodes: impl FnMut(&World) -> Vec<usize>) {
    delay_calls_by(world, 80, seconds, nodes);
}

fn delay_calls_by(
    world: &mut World,
    delay_ms: u64,
    seconds: i64,
    mut nodes: impl FnMut(&World) -> Vec<usize>,
) {
    let client = world.client();
    for item in 0..4 * seconds {
        let paused = nodes(world);
        for node in &paused {
            world.pause_worker(*node, true);
        }
        let call =
            world.submit(client, object(&LIST.class, "light"), "append", vec![Value::Int(item)]);
        world.run_for(SECOND * delay_ms / 1000);
        for node in paused {
            world.pause_worker(node, false);
        }
        world.wait_for_result(call).unwrap();
        world.run_for(SECOND * (250 - delay_ms) / 1000);
    }
}

#[test]
fn leader_that_delays_a_few_calls_a_little_hands_over() {
    for seed in seeds(10) {
        let mut world = three_hosts(seed);
        let leader = world.leader();
        let mut is_named = false;
        delay_calls(&mut world, 40, |world| {
            is_named |= names(world, leader) == ["slow_worker"];
            vec![leader]
        });
        assert!(is_named && !world.leads(leader), "seed {seed}");
    }
}

#[test]
fn role_stays_if_all_workers_delay_a_few_calls() {
    for seed in seeds(10) {
        let mut world = three_hosts(seed);
        let term = world.term();
        delay_calls(&mut world, 40, |_| vec![0, 1, 2]);
        assert_eq!(world.term(), term, "seed {seed}");
    }
}

#[test]
fn role_circles_only_once_in_minutes_if_each_leader_delays_a_few_calls() {
    for seed in seeds(10) {
        let mut world = three_hosts(seed);
        let term = world.term();
        delay_calls(&mut world, 120, |world| (0..3).filter(|node| world.leads(*node)).collect());
        assert!((term + 1..=term + 3).contains(&world.term()), "seed {seed}");
    }
}

#[test]
fn role_circles_only_once_in_minutes_if_each_leader_is_slow_under_a_heavy_load() {
    for seed in few_or_all_seeds(2, 10) {
        let mut world = three_hosts(seed);
        let term = world.term();
        (0..3).for_each(|_| world.add_client(1_000_000));
        for _ in 0..60 {
            let leaders = (0..3).filter(|node| world.leads(*node));
            world.slowness = leaders.map(|node| (node, TENTH_OF_THE_SPEED)).collect();
            world.run_for(SECOND);
        }
        assert!((term + 1..=term + 3).contains(&world.term()), "seed {seed}: {:?}", world.notes);
    }
}

/// After transferring leadership because of its load, a replica does not do so again for some minutes.
/// This rule must not keep the leadership at a host that is slow as a follower too.
#[test]
fn slow_host_that_is_elected_during_its_pause_hands_over_again() {
    for seed in few_or_all_seeds(2, 10) {
        let mut world = three_hosts(seed);
        let slow = world.leader();
        Fault::Worker.cause(&mut world, slow);
        (0..2).for_each(|_| world.add_client(1_000_000));
        world.wait_for(12 * SECOND, |world| !world.leads(slow) && world.has_ready_leader());
        world.run_for(6 * SECOND);

        // Only the slow host gets the last entries, so only that host can be elected.
        let leader = world.leader();
        let sound = 3 - slow - leader;
        world.sever(leader, sound);
        // The clients may all wait at the sound host. A new session adds an entry nevertheless.
        let connection = world.connection();
        world.request(leader, connection, Request::Open);
        world.run_for(SECOND / 2);
        world.crash(leader, End::Killed);
        world.wait_for(10 * SECOND, |world| world.leads(slow));
        world.wait_for(10 * SECOND, |world| world.leads(sound));
    }
}

#[test]
fn host_that_was_slow_as_a_follower_too_has_no_pause_between_handovers() {
    for seed in few_or_all_seeds(2, 10) {
        let mut world = hosts(seed, 2);
        let slow = world.leader();
        let sound = 1 - slow;
        // A follower gets each step later than the leader, so only a longer delay always makes it slow.
        delay_calls_by(&mut world, 120, 40, |_| vec![slow]);
        assert!(world.leads(sound), "seed {seed}");

        // Without calls, the slow host has no fault. So it takes over from a leader whose disk is full.
        world.wait_for(20 * SECOND, |world| world.host_faults(slow).is_empty());
        world.measure_disk(sound, 1 << 20);
        world.wait_for(10 * SECOND, |world| world.leads(slow));
        world.measure_disk(sound, 1 << 40);
        world.run_for(10 * SECOND);
        assert!(world.leads(slow), "seed {seed}");

        // The pause would last ten minutes.
        delay_calls(&mut world, 60, |_| vec![slow]);
        assert!(world.leads(sound), "seed {seed}");
    }
}

#[test]
fn large_call_on_a_slow_link_takes_the_time_of_its_transfer() {
    for seed in seeds(20) {
        let mut world = three_hosts(seed);
        let holder = hold_lock(&mut world);
        let term = world.term();
        world.links = (0..3).map(|node| (node, SLOW_LINK)).collect();
        if seed % 2 == 1 {
            // After the broken connection, the leader probes this follower's log with an append that
            // contains the large entry.
            world.break_stream(world.leader(), world.follower());
            world.crash(3 - world.leader() - world.follower(), End::Killed);
        }
        let is_at_leader = seed % 4 < 2;
        world.clients_follow_leader = is_at_leader;
        let (client, start) = (world.client(), world.now);
        let value = Value::Bytes(vec![0; 3_500_000]);
        world
            .call(
                client,
                object("concoord.object.atomicreference.AtomicReference", "large"),
                "set",
                vec![value],
            )
            .unwrap();
        world
            .call(client, object("concoord.object.counter.Counter", "small"), "increment", vec![])
            .unwrap();
        // A call sent to a follower crosses a slow link twice, since the follower first forwards it to
        // the leader.
        let transfers = if is_at_leader { 1 } else { 2 };
        let taken = world.now - start;
        assert!((13 * SECOND..transfers * 16 * SECOND).contains(&taken), "{seed}: {taken}");
        release_lock(&mut world, holder);
        assert_eq!(world.term(), term);
    }
}

#[test]
fn read_is_answered_although_each_round_trip_outlasts_its_retry() {
    let mut world = three_hosts(0);
    let reference = || object("concoord.object.atomicreference.AtomicReference", "large");
    let writer = world.client();
    let reader = world.client();
    world.call(reader, reference(), "get", vec![]).unwrap();
    world.links = (0..3).map(|node| (node, Link::Slow { bytes_per_second: 180_000 })).collect();
    world.submit(writer, reference(), "set", vec![Value::Bytes(vec![0; 3_500_000])]);
    world.run_for(SECOND);
    let start = world.now;
    world.call(reader, reference(), "get", vec![]).unwrap();
    assert!(world.now - start < 3 * SECOND, "{}", world.now - start);
}

#[test]
fn leader_keeps_the_pace_of_two_slow_followers() {
    for seed in seeds(20) {
        let mut world = three_hosts(seed);
        let leader = world.leader();
        for node in (0..3).filter(|node| *node != leader) {
            Fault::Worker.cause(&mut world, node);
        }
        (0..3).for_each(|_| world.add_client(1_000_000));
        world.run_for(25 * SECOND);
        assert!((0..3).all(|node| world.repairs(node) == 0));
        world.crash(leader, End::Killed);
        let start = world.now;
        world.run_for(11 * SECOND);
        assert!(longest_pause(&world, start) < 10 * SECOND, "{}", world.dump());
    }
}

#[test]
fn slow_followers_that_return_set_the_pace_without_a_pause() {
    for seed in few_or_all_seeds(2, 10) {
        let count = if seed.is_multiple_of(2) { 3 } else { 5 };
        let mut world = hosts(seed, count);
        let leader = world.leader();
        let followers = Vec::from_iter((0..count).filter(|node| *node != leader));
        let returning = &followers[..count / 2];
        for &node in &followers {
            Fault::Worker.cause(&mut world, node);
        }
        (0..3).for_each(|_| world.add_client(1_000_000));
        world.run_for(3 * SECOND);
        returning.iter().for_each(|&node| world.crash(node, End::Killed));
        world.run_for(3 * SECOND);
        let start = world.now;
        returning.iter().for_each(|&node| world.start(node, vec![]));
        world.run_for(60 * SECOND);
        assert!(longest_pause(&world, start) < 4 * SECOND, "{}", world.dump());
        world.crash(leader, End::Killed);
        world.run_for(11 * SECOND);
        assert!(longest_pause(&world, start) < 10 * SECOND, "{}", world.dump());
    }
}

#[test]
fn one_slow_follower_holds_nothing_back() {
    let calls = |is_slow| {
        let mut world = three_hosts(2);
        world.clients_follow_leader = true;
        if is_slow {
            let follower = world.follower();
            Fault::Worker.cause(&mut world, follower);
        }
        (0..3).for_each(|_| world.add_client(1_000_000));
        world.run_for(30 * SECOND);
        world.calls(world.leader())
    };
    let (usual, beside_slow) = (calls(false), calls(true));
    assert!(10 * beside_slow > 9 * usual, "{beside_slow} instead of {usual}");
}

#[test]
fn repairs_of_a_host_that_stays_slow_become_rarer() {
    let mut world = three_hosts(0);
    let slow = world.follower();
    let client = lag_until_repaired(&mut world, slow, 1);
    let first = world.now / SECOND;
    while world.repairs(slow) == 1 {
        assert!(world.now < 600 * SECOND, "{}", world.dump());
        append_for(&mut world, client, 1);
    }
    // The lag grows by a little more than half a second in each second, so it reaches a minute after
    // about 110 seconds. The next comparison of the copies then finds it.
    let second = world.now / SECOND;
    assert!(first < 75 && (100..200).contains(&(second - first)), "at {first} and {second} s");
}

#[test]
fn repeated_repairs_are_named_for_some_minutes() {
    let mut world = three_hosts(0);
    let slow = world.follower();
    lag_until_repaired(&mut world, slow, 1);
    assert!(!names(&world, slow).contains(&"repeated_repairs"));
    lag_until_repaired(&mut world, slow, 2);
    world.slowness.clear();
    world.run_for(60 * SECOND);
    assert_eq!(world.host_faults(slow), [HostFault::RepeatedRepairs(2)]);
    world.wait_for(15 * 60 * SECOND, |world| world.host_faults(slow).is_empty());
}

#[test]
fn lag_is_called_slowness_only_if_the_worker_has_been_level_since_its_start() {
    for seed in seeds(5) {
        let mut world = three_hosts(seed);
        world.clients_follow_leader = true;
        let follower = world.follower();
        let client = world.client();
        let first_lag = |world: &mut World| {
            for _ in 0..30 {
                append_for(world, client, 1);
                let mut faults = world.host_faults(follower).into_iter();
                if let Some(fault) = faults.find(|it| it.name() == "slow_worker") {
                    return fault;
                }
            }
            panic!("seed {seed}: no lag was found");
        };
        world.crash(follower, End::Killed);
        append_for(&mut world, client, 2);
        world.start(follower, vec![]);
        world.pause_worker(follower, true);
        assert!(matches!(first_lag(&mut world), HostFault::CatchingUp(_)), "seed {seed}");

        world.pause_worker(follower, false);
        append_for(&mut world, client, 10);
        world.pause_worker(follower, true);
        assert!(matches!(first_lag(&mut world), HostFault::WorkerBehind(_)), "seed {seed}");
    }
}

/// Makes two hosted calls a second.
fn append_for(world: &mut World, client: ClientId, seconds: u64) {
    for _ in 0..2 * seconds {
        world.call(client, object(&LIST.class, "light"), "append", vec![Value::Int(0)]).unwrap();
        world.run_for(SECOND / 2);
    }
}

/// Lets the worker of `slow` run at half the rate of the calls, until it has been repaired this many
/// times. Returns the client that makes the calls.
fn lag_until_repaired(world: &mut World, slow: usize, repairs: u64) -> ClientId {
    world.clients_follow_leader = true;
    world.slowness.insert(slow, 2000);
    let client = world.client();
    while world.repairs(slow) < repairs {
        assert!(world.now < 600 * SECOND, "{}", world.dump());
        append_for(world, client, 1);
    }
    client
}

#[test]
fn hanging_call_is_skipped_after_the_backlog_of_a_follower_that_stays_slow() {
    for seed in few_or_all_seeds(2, 10) {
        let mut world = three_hosts(seed);
        let slow = world.follower();
        let client = lag_until_repaired(&mut world, slow, 2);
        append_for(&mut world, client, 100);
        if seed % 2 == 1 {
            let leader = world.leader();
            world.crash(leader, End::Killed);
            world.wait_for(10 * SECOND, |world| world.leads(3 - leader - slow));
            world.start(leader, vec![]);
        }
        assert_eq!(world.repairs(slow), 2);

        world.unit_times.hanging_item = Some(-1);
        let call =
            world.submit(client, object(&LIST.class, "light"), "append", vec![Value::Int(-1)]);
        // The follower has fallen behind for 100 s, and then needs its own time limit for the call.
        // That usually takes about 120 s, and up to 201 s with these seeds.
        world.wait_for(240 * SECOND, |world| world.result(call).is_some());
        let result = world.result(call);
        assert!(matches!(result, Some(Err(Error::Refusal(Refusal::ObjectCrashed)))), "{result:?}");
    }
}

/// The call crashes the worker of the next leader, so only the lagging follower can still run it.
#[test]
fn answered_call_of_a_dead_leader_waits_for_a_follower_that_stays_slow() {
    for seed in few_or_all_seeds(2, 10) {
        let mut world = three_hosts(seed);
        let slow = world.follower();
        let client = lag_until_repaired(&mut world, slow, 2);
        // With an odd seed, the follower's lag reaches a minute while the verdict waits.
        append_for(&mut world, client, [50, 110][seed as usize % 2]);
        let leader = world.leader();
        let next = 3 - leader - slow;
        world.crash_on_poison = [next].into();
        world.pause_worker(next, true);
        world.call(client, object(&LIST.class, "light"), "append", vec![Value::Int(-1)]).unwrap();
        world.run_for(SECOND / 10);
        world.crash(leader, End::Killed);
        world.wait_for(10 * SECOND, |world| world.leads(next));
        world.pause_worker(next, false);

        world.run_for(200 * SECOND);
        assert_eq!(count(&world, "skip during a silence"), 0, "seed {seed}");
        let last = world.submit(client, object(&LIST.class, "light"), "length", vec![]);
        world.wait_for(200 * SECOND, |world| world.result(last).is_some());
        assert!(matches!(world.result(last), Some(Ok(_))), "seed {seed}");
    }
}

#[test]
fn repair_is_repeated_early_if_built_in_writes_collect_behind_a_slow_worker() {
    let mut world = three_hosts(0);
    let slow = world.follower();
    let client = lag_until_repaired(&mut world, slow, 1);
    let lags_a_minute_at = world.now + 119 * SECOND;
    append_for(&mut world, client, 40);
    assert_eq!(world.repairs(slow), 1);

    for number in 0..100 {
        let name = number.to_string();
        let reference = object("concoord.object.atomicreference.AtomicReference", &name);
        world.call(client, reference, "set", vec![Value::Bytes(vec![0; 1 << 20])]).unwrap();
    }
    world.wait_for(20 * SECOND, |world| world.repairs(slow) == 2);
    assert!(world.now < lags_a_minute_at);
}

#[test]
fn planned_stop_hands_the_role_to_the_fittest() {
    for seed in seeds(20) {
        let mut world = three_hosts(seed);
        let leader = world.leader();
        let slow = (leader + 1 + seed as usize % 2) % 3;
        Fault::Worker.cause(&mut world, slow);
        (0..2).for_each(|_| world.add_client(1_000_000));
        world.wait_for(10 * SECOND, |world| !world.host_faults(slow).is_empty());
        let term = world.term();
        world.leave(leader);
        world.run_for(3 * SECOND);
        assert!(world.leads(3 - leader - slow) && world.term() == term + 1);
    }
}

/// A read ends the leader's worker. While the new worker starts, the leader lags and transfers
/// leadership. The client then repeats the read at the new leader.
#[test]
fn read_that_ends_a_worker_does_not_follow_the_role_if_workers_start_slowly() {
    // A hang is proof at once, but a read must crash a replica's worker twice before it is refused.
    // Until then, the read may reach each new leader.
    let failures = [(ReadFailure::Hang, 1), (ReadFailure::Crash, 6)];
    for (seed, (failure, ends_max)) in seeds(20).flat_map(|seed| failures.map(|it| (seed, it))) {
        let mut world = three_hosts(seed);
        world.clients_follow_leader = true;
        world.unit_times.read_failure = Some(failure);
        world.unit_times.start = 6 * SECOND;
        let list = || object(&LIST.class, "light");
        let reader = world.client();
        let writer = world.client();
        world.call(writer, list(), "append", vec![Value::Int(0)]).unwrap();
        let term = world.term();

        let read = world.submit(reader, list(), "length", vec![]);
        world.wait_for(5 * SECOND, |world| count(world, "read ended a worker") > 0);
        for item in 1..60 {
            world.submit(writer, list(), "append", vec![Value::Int(item)]);
            world.run_for(SECOND / 2);
        }
        assert!(world.term() > term, "seed {seed}: the leader has kept its role");
        let result = world.result(read);
        let is_refused = matches!(result, Some(Err(Error::Refusal(Refusal::ObjectCrashed))));
        assert!(is_refused, "seed {seed}, {failure:?}: {result:?}");
        let ends = count(&world, "read ended a worker");
        assert!(ends <= ends_max, "seed {seed}, {failure:?}: {ends} workers have ended");
    }
}

/// The follower refuses the read only once its new worker runs. Before that, the leader takes the read
/// back.
#[test]
fn delegated_read_that_hangs_at_a_follower_does_not_hang_the_leader() {
    for seed in seeds(20) {
        let mut world = hosts(seed, 2);
        world.clients_follow_leader = true;
        world.unit_times.read_failure = Some(ReadFailure::Hang);
        world.unit_times.start = 6 * SECOND;
        let list = || object(&LIST.class, "light");
        let writer = world.client();
        // Each second client reads at followers.
        let reader = world.client();
        world.call(writer, list(), "append", vec![Value::Int(0)]).unwrap();
        world.run_for(SECOND);

        let result = world.call(reader, list(), "length", vec![]);
        assert!(matches!(result, Err(Error::Refusal(Refusal::ObjectCrashed))), "{result:?}");
        assert_eq!(count(&world, "read ended a worker"), 1, "seed {seed}");
    }
}

#[test]
fn leader_whose_disk_is_filled_hands_over_at_once() {
    let mut world = three_hosts(0);
    let leader = world.leader();
    world.measure_disk(leader, 1 << 20);
    world.run_for(SECOND / 2);
    assert!(!world.leads(leader));
    assert_eq!(world.host_faults(leader), [HostFault::FullDisk]);
}

#[test]
fn failed_handover_is_repeated_only_when_the_follower_has_caught_up() {
    let mut world = three_hosts(0);
    let leader = world.leader();
    let lagging = world.follower();
    world.write_times.insert(lagging, 20 * SECOND);
    hold_lock(&mut world);
    world.measure_disk(3 - leader - lagging, 1 << 20);
    world.run_for(SECOND);
    world.write_times.clear();
    world.measure_disk(leader, 1 << 20);
    world.run_for(15 * SECOND);
    let attempts = world.notes.iter().filter(|(.., text)| text.contains("transferring leadership"));
    assert_eq!(attempts.count(), 1, "{}", world.dump());
    world.wait_for(10 * SECOND, |world| world.leads(lagging));
}

#[test]
fn leader_keeps_its_role_while_each_commit_needs_its_slow_disk() {
    let mut world = three_hosts(0);
    let leader = world.leader();
    let dead = world.follower();
    world.crash(dead, End::Killed);
    Fault::Disk.cause(&mut world, leader);
    world.add_client(1_000_000);
    world.run_for(10 * SECOND);
    assert!(world.leads(leader));
    assert!(names(&world, leader).contains(&"slow_disk"));
    world.start(dead, vec![]);
    world.wait_for(10 * SECOND, |world| !world.leads(leader));
}

#[test]
fn nearly_full_disk_is_named_but_moves_no_role() {
    let mut world = three_hosts(0);
    let leader = world.leader();
    world.measure_disk(leader, 200 << 20);
    world.run_for(3 * SECOND);
    assert!(world.leads(leader));
    assert_eq!(world.host_faults(leader), [HostFault::FullDisk]);
}

#[test]
fn follower_that_is_cut_off_from_its_leader_is_not_ready() {
    for hears_leader in [false, true] {
        let mut world = three_hosts(0);
        let (leader, follower) = (world.leader(), world.follower());
        world.sever(follower, leader);
        if !hears_leader {
            world.sever(leader, follower);
        }
        world.run_for(5 * SECOND);
        let expected = format!("its link with the leader {} is cut", world.address(leader));
        assert!(world.reason(follower).starts_with(&expected), "{}", world.reason(follower));
        assert_eq!(world.host_faults(leader), [HostFault::BrokenLink(world.address(follower))]);
    }
}

#[test]
fn follower_whose_log_falls_behind_still_names_its_cut_link() {
    for hears_leader in [false, true] {
        let mut world = three_hosts(0);
        let leader = world.leader();
        let follower = world.follower();
        if hears_leader {
            for other in (0..3).filter(|node| *node != follower) {
                world.sever(follower, other);
            }
        } else {
            world.sever(follower, leader);
            world.sever(leader, follower);
        }
        world.add_client(100_000);
        world.run_for(15 * SECOND);
        let faults = world.host_faults(follower);
        assert!(faults.iter().any(|it| matches!(it, HostFault::LogBehind(_))), "{faults:?}");
        let expected = format!("its link with the leader {} is cut", world.address(leader));
        assert!(world.reason(follower).starts_with(&expected), "{}", world.reason(follower));
    }
}

#[test]
fn clock_that_is_wrong_after_an_outage_sets_no_time() {
    for seed in seeds(40) {
        let mut world = three_hosts(seed);
        world.add_client(5);
        world.wait_for(10 * SECOND, World::are_clients_done);
        (0..3).for_each(|node| world.crash(node, End::PowerLost));
        world.run_for(3600 * SECOND);
        let wrong = seed as usize % 2;
        world.set_clock(wrong, if seed % 4 < 2 { 30 * DAY_MS } else { -30 * DAY_MS });
        (0..2).for_each(|node| world.start(node, vec![]));
        world.add_client(20);
        world.wait_for(30 * SECOND, World::are_clients_done);
        assert!((-1000..=0).contains(&world.time_ahead_ms(world.leader())));
    }
}

#[test]
fn two_clocks_that_drift_apart_are_named() {
    for (drifting, step_ms) in [(0, 50), (0, -50), (1, 50), (1, -50)] {
        let mut world = three_hosts(1);
        world.crash(2, End::Killed);
        for step in 1..=100 {
            world.set_clock(drifting, step * step_ms);
            world.run_for(SECOND / 4);
        }
        let (behind, ahead) =
            if step_ms < 0 { (drifting, 1 - drifting) } else { (1 - drifting, drifting) };
        let faults = world.host_faults(behind);
        assert!(matches!(faults[..], [HostFault::ClocksApart(..)]), "{faults:?}");
        assert_eq!(world.host_faults(ahead), []);

        world.start(2, vec![]);
        world.run_for(10 * SECOND);
        let faults = world.host_faults(drifting);
        assert!(matches!(faults[..], [HostFault::WrongClock(_)]), "{faults:?}");
        assert_eq!(world.host_faults(1 - drifting), []);
    }
}

#[test]
fn of_two_clocks_only_the_one_that_has_jumped_is_named() {
    for ahead_ms in [DAY_MS, -DAY_MS] {
        let mut world = three_hosts(1);
        world.crash(2, End::Killed);
        world.run_for(5 * SECOND);
        world.set_clock(0, ahead_ms);
        world.run_for(5 * SECOND);
        assert!(matches!(world.host_faults(0)[..], [HostFault::WrongClock(_)]));
        assert_eq!(world.host_faults(1), []);
    }
}

#[test]
fn founder_with_a_wrong_clock_sets_no_time() {
    let mut world = World::new(0);
    world.durable = true;
    for _ in 0..3 {
        let node = world.add_node();
        world.founders.push(world.address(node));
    }
    world.set_clock(0, 30 * DAY_MS);
    (0..3).for_each(|node| world.start(node, vec![]));
    world.add_client(20);
    world.wait_for(30 * SECOND, World::are_clients_done);
    assert!((-1000..=0).contains(&world.time_ahead_ms(world.leader())));
}
