//! Whole clusters under faults. A failed run prints its seed. `SIM_SEED=n` runs that seed alone,
//! and `SIM_TRACE=1` prints what happens to each node. `SIM_SEEDS=n` sets the number of runs, which
//! begin at `SIM_SEED` if both are set.

use std::ops::Range;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use crate::history::check;
use crate::world::checks::{Counts, HANDOVER_FOR_PAUSES, QUORUM_LOST_BY_REMOVAL};
use crate::world::disk::End;
use crate::world::{NEXT_RELEASE, Time, World};

pub(crate) const SECOND: Time = 1_000_000;

/// The default number of runs. `make test-long` has many more.
const SEEDS: u64 = 6;

/// Enough runs for each expected event to occur.
const SEEDS_FOR_ALL_EVENTS: u64 = 250;

/// An event that excuses a failed check may occur once in this many runs. The limit is rounded up.
const SEEDS_PER_EXCUSE: u64 = 200;

/// Returns the seeds of a scenario: `all` of them if `SIM_SEEDS` is set, and otherwise up to four.
pub(crate) fn seeds(all: u64) -> Range<u64> {
    few_or_all_seeds(all.min(4), all)
}

/// The same as [`seeds`], for a scenario that needs another number in `make test`.
pub(crate) fn few_or_all_seeds(few: u64, all: u64) -> Range<u64> {
    0..std::env::var_os("SIM_SEEDS").map_or(few, |_| all)
}

/// Runs many seeds and prints how often each kind of event happened. Fails if an `expected` one
/// never did, because a fault that never occurs tests nothing.
pub(crate) fn for_seeds(name: &str, expected: &[&str], run: impl Fn(u64) -> World + Sync) {
    let number = |name: &str| std::env::var(name).ok().and_then(|text| text.parse::<u64>().ok());
    let seeds = match (number("SIM_SEED"), number("SIM_SEEDS")) {
        (Some(first), count) => first..first + count.unwrap_or(1),
        (None, count) => 0..count.unwrap_or(SEEDS),
    };
    let all = Mutex::new(Counts::new());
    let (next, failed) = (AtomicU64::new(seeds.start), AtomicBool::new(false));
    std::thread::scope(|scope| {
        for _ in 0..2 {
            scope.spawn(|| {
                loop {
                    let seed = next.fetch_add(1, Ordering::Relaxed);
                    if seed >= seeds.end || failed.load(Ordering::Relaxed) {
                        return;
                    }
                    match catch_unwind(AssertUnwindSafe(|| run(seed))) {
                        Ok(world) => {
                            let mut all = all.lock().unwrap();
                            for (what, count) in world.counts() {
                                *all.entry(what).or_default() += count;
                            }
                        }
                        Err(panic) => {
                            failed.store(true, Ordering::Relaxed);
                            eprintln!(
                                "repeat: SIM_SEED={seed} cargo test --workspace --test it {name}"
                            );
                            std::panic::resume_unwind(panic);
                        }
                    }
                }
            });
        }
    });
    let all = all.into_inner().unwrap();
    eprintln!("{name}, {} seeds:", seeds.end - seeds.start);
    for (what, count) in &all {
        eprintln!("{count:>10}  {what}");
    }
    check_counts(&all, seeds.end - seeds.start, expected);
}

fn check_counts(all: &Counts, runs: u64, expected: &[&str]) {
    if runs >= SEEDS_FOR_ALL_EVENTS {
        for what in expected {
            assert!(all.contains_key(what), "no run had the event: {what}");
        }
    }
    for excuse in [QUORUM_LOST_BY_REMOVAL, HANDOVER_FOR_PAUSES] {
        let count = all.get(excuse).copied().unwrap_or(0);
        assert!(count <= runs.div_ceil(SEEDS_PER_EXCUSE), "{count} times in {runs} runs: {excuse}");
    }
}

/// Events that must happen in every simulation.
pub(crate) const ALWAYS: [&str; 17] = [
    "call repeated",
    "checkpoint stored",
    "client connection broken",
    "elected",
    "failover",
    "joined",
    "killed",
    "late message",
    "leadership transferred",
    "left",
    "promoted",
    "record compared",
    "removed",
    "session expired",
    "snapshot received",
    "snapshot sent",
    "stores compared",
];

/// Additional events with disks.
pub(crate) const DURABLE: [&str; 10] = [
    "answered after a majority persisted",
    "damage refused",
    "disk error",
    "disk full",
    "disk lost",
    "leadership transferred for a slow disk",
    "power lost",
    "record replayed",
    "recovered",
    "torn tail truncated",
];

/// Additional events when members join and leave.
const CHANGING: [&str; 5] = [
    "clock jump",
    "removed for silence",
    "snapshot interrupted",
    "rejoined with a new id",
    "continued alone",
];

pub(crate) fn all(rows: &[&[&'static str]]) -> Vec<&'static str> {
    rows.concat()
}

/// Lets some clusters move to the next release, and some
/// workers crash or fail at checkpoints.
pub(crate) fn vary_checkpoints(world: &mut World) {
    if matches!(world.random.below(6), 1 | 2) {
        world.first_release = Some(world.release);
        world.release = NEXT_RELEASE;
    }
    world.failed_checkpoints_percent = [0, 5, 20][world.random.below(3) as usize];
    world.workers_crash = world.random.chance(70);
}

/// Starts the first replica, then the others, and waits until all serve.
pub(crate) fn cluster(world: &mut World, replicas: usize) {
    for _ in 0..replicas {
        world.add_node();
    }
    world.start(0, vec![]);
    let first = world.address(0);
    for node in 1..replicas {
        world.start(node, vec![first.clone()]);
    }
    world.run_until(20 * SECOND, |world| (0..replicas).all(|node| world.has_served(node)));
    assert!(
        (0..replicas).all(|node| world.has_served(node)),
        "all replicas serve\n{}",
        world.dump()
    );
}

/// Checks that the cluster answers the calls of a new client.
pub(crate) fn check_calls(world: &mut World) {
    world.add_client(5);
    world.wait_for(30 * SECOND, World::are_clients_done);
}

/// Adds some clients, with some calls each.
pub(crate) fn add_clients(world: &mut World, clients: Range<u64>, calls: Range<u64>) {
    for _ in 0..world.random.within(&clients) {
        let calls = world.random.within(&calls) as usize;
        world.add_client(calls);
    }
}

/// Applies some faults, each after less than a second. In the end, stopped replicas with disks are
/// restarted.
pub(crate) fn apply_faults(world: &mut World, count: Range<u64>, fault: impl Fn(&mut World)) {
    for _ in 0..world.random.within(&count) {
        let time = world.random.below(SECOND);
        world.run_for(time);
        fault(world);
        if world.random.chance(20) {
            let node = world.random.below(world.nodes() as u64) as usize;
            world.request_backup(node);
        }
    }
    if world.durable {
        restart_all(world);
    }
}

/// Ends all faults, lets all replicas recover, and checks the history of the clients.
pub(crate) fn recover_and_check(world: &mut World) {
    world.heal();
    (world.failed_checkpoints_percent, world.workers_crash) = (0, false);
    world.run_until(90 * SECOND, World::are_clients_done);
    assert!(world.are_clients_done(), "every call is answered in the end\n{}", world.dump());
    world.run_for(2 * SECOND);
    // Until there is a leader, a restarted replica may not know that its last entries were committed.
    world.run_until(20 * SECOND, World::has_ready_leader);
    let may_have_stopped = world.counts().contains_key(QUORUM_LOST_BY_REMOVAL);
    assert!(world.has_ready_leader() || may_have_stopped, "no leader is ready\n{}", world.dump());
    // Followers learn of the last commit within a tick. With a snapshot every kilobyte, a state
    // with sets has checkpoints almost all the time, so it may take a while until all replicas have
    // converged.
    world.run_until(20 * SECOND, World::has_converged);
    let list = world.list();
    check(&world.history, &list).unwrap();
    assert!(!world.refused.iter().any(|item| list.contains(item)), "a refused call has run");
    let digests = world.digests();
    let (most, digest, _) = *digests.iter().max().unwrap();
    for (applied, other, node) in &digests {
        assert!(
            *applied == most && *other == digest,
            "node {node} differs: {digests:?}\n{}",
            world.dump()
        );
    }
}

/// As long as the acknowledged calls survive on some replica, no call is lost or applied twice, and
/// no read is stale.
#[test]
fn calls_survive_faults() {
    for_seeds("calls_survive_faults", &ALWAYS, survive_faults);
}

pub(crate) fn survive_faults(seed: u64) -> World {
    let mut world = World::new(seed);
    let replicas = [1, 2, 2, 3, 3, 3, 4, 5][world.random.below(8) as usize];
    vary_checkpoints(&mut world);
    cluster(&mut world, replicas);
    if world.random.chance(5) {
        // Large enough for the log to be truncated.
        (world.padding, world.snapshot_time) = (200_000, SECOND / 10);
    }
    run_under_faults(&mut world, replicas, 150);
    world
}

/// Additional events with workers.
const HOSTED: [&str; 5] = [
    "checkpoint incomplete",
    "version raised",
    "worker crashed",
    "worker crashed during a checkpoint",
    "worker crashed while it repeated steps",
];

/// The object is in a worker, which takes time and may crash.
#[test]
fn calls_of_a_hosted_object_survive_faults() {
    let expected = all(&[&ALWAYS, &HOSTED]);
    for_seeds("calls_of_a_hosted_object_survive_faults", &expected, hosted_faults);
}

pub(crate) fn hosted_faults(seed: u64) -> World {
    let mut world = World::new(seed ^ 0xB0B0_0000);
    world.hosted = true;
    world.has_sets = seed.is_multiple_of(2);
    let replicas = [1, 2, 3, 3, 4][world.random.below(5) as usize];
    vary_checkpoints(&mut world);
    cluster(&mut world, replicas);
    if world.random.chance(50) {
        world.sends_poison = true;
        world.crash_on_poison = (0..replicas).collect();
    }
    run_under_faults(&mut world, replicas, 100);
    world
}

/// Replicas with disks may all die at once. Acknowledged calls are there when they are back.
#[test]
fn durable_calls_survive_faults() {
    let expected =
        all(&[&ALWAYS, &DURABLE, &["backup sent", "checkpoint failed", "version raised"]]);
    for_seeds("durable_calls_survive_faults", &expected, durable_faults);
}

pub(crate) fn durable_faults(seed: u64) -> World {
    let mut world = World::new(seed ^ 0xD15C_0000);
    world.durable = true;
    world.hosted = world.random.chance(30);
    world.has_sets = world.random.chance(50);
    world.snapshot_bytes = [2_000, 10_000, 1_000_000][world.random.below(3) as usize];
    let replicas = [1, 1, 2, 2, 3, 3, 3, 4, 5][world.random.below(9) as usize];
    vary_checkpoints(&mut world);
    cluster(&mut world, replicas);
    add_clients(&mut world, 1..6, 20..170);
    apply_faults(&mut world, 8..24, durable_fault);
    recover_and_check(&mut world);
    world
}

/// Members join and leave, some of them for good, while disks, clocks and links fail and snapshots
/// are under way.
#[test]
fn members_come_and_go_under_faults() {
    let expected = all(&[&ALWAYS, &DURABLE, &CHANGING]);
    for_seeds("members_come_and_go_under_faults", &expected, members_change);
}

pub(crate) fn members_change(seed: u64) -> World {
    let mut world = World::new(seed ^ 0x3E3B_0000);
    world.durable = world.random.chance(70);
    world.hosted = world.random.chance(20);
    world.has_sets = world.random.chance(50);
    world.snapshot_bytes = [1_000, 5_000, 50_000][world.random.below(3) as usize];
    world.snapshot_time = [0, SECOND / 20, SECOND / 2][world.random.below(3) as usize];
    let replicas = 1 + world.random.below(3) as usize;
    vary_checkpoints(&mut world);
    cluster(&mut world, replicas);
    add_clients(&mut world, 1..5, 20..140);
    apply_faults(&mut world, 10..30, change);
    recover_and_check(&mut world);
    world
}

pub(crate) fn change(world: &mut World) {
    let nodes = world.nodes();
    let node = world.random.below(nodes as u64) as usize;
    match world.random.below(8) {
        0 if nodes < 7 => {
            // Through any running replica.
            let up = world.up();
            if let Some(through) = up.get(world.random.below(up.len() as u64) as usize) {
                let through = world.address(*through);
                let newcomer = world.add_node();
                world.start(newcomer, vec![through]);
            }
        }
        1 if world.is_up(node) && world.up().len() > 1 && world.can_lose(node) => {
            world.leave(node);
        }
        2 => {
            let hours = 3_600_000 * world.random.below(10) as i64;
            let ahead = if world.random.chance(50) { hours } else { -hours };
            world.set_clock(node, ahead);
        }
        3 | 4 if world.durable => durable_fault(world),
        _ if world.durable => {
            if world.is_up(node) && world.random.chance(40) {
                let end = any_end(world);
                world.crash(node, end);
                if world.can_lose_disk(node) {
                    world.lose_disk(node);
                }
            } else {
                restart(world, node);
            }
        }
        _ => fault(world, nodes),
    }
}

/// Additional events when clients contend for a lock.
const CONTENDED: [&str; 17] = [
    "acquire cancelled too late",
    "acquire cancelled",
    "failover with a parked call",
    "lock acquired at once",
    "lock acquired after waiting",
    "holder expired",
    "holder stalled",
    "late write refused",
    "lock not acquired",
    "outdated token doubted",
    "parked call repeated",
    "token not delivered",
    "token received after its successor",
    "snapshot received with a parked call",
    "acquire timed out",
    "waiter expired",
    "waiter stalled",
];

/// A lock has one holder at a time. A client that has lost it can't write under its token, and no
/// client waits for ever.
#[test]
fn lock_histories_survive_faults() {
    for_seeds("lock_histories_survive_faults", &all(&[&ALWAYS, &CONTENDED]), lock_faults);
}

pub(crate) fn lock_faults(seed: u64) -> World {
    let mut world = World::new(seed ^ 0x10C4_0000);
    world.no_deaths_while_cut = true;
    world.hosted = world.random.chance(30);
    let replicas = [1, 2, 3, 3, 3, 4][world.random.below(6) as usize];
    vary_checkpoints(&mut world);
    cluster(&mut world, replicas);
    contend(&mut world, |world| fault(world, replicas));
    world
}

/// A client stalls while it waits, and reads its token after its session has expired.
#[test]
fn stalled_waiter_does_not_rely_on_a_late_token() {
    let is_late =
        |seed| lock_faults(seed).counts().contains_key("token received after its successor");
    assert!((0..SEEDS_FOR_ALL_EVENTS).any(is_late));
}

/// Repeats `lock_histories_survive_faults` with disks.
#[test]
fn durable_lock_histories_survive_faults() {
    let expected = all(&[&ALWAYS, &DURABLE, &CONTENDED]);
    for_seeds("durable_lock_histories_survive_faults", &expected, durable_lock_faults);
}

pub(crate) fn durable_lock_faults(seed: u64) -> World {
    let mut world = World::new(seed ^ 0xD10C_0000);
    world.durable = true;
    world.snapshot_bytes = [2_000, 10_000, 1_000_000][world.random.below(3) as usize];
    let replicas = [1, 2, 2, 3, 3, 3, 4][world.random.below(7) as usize];
    vary_checkpoints(&mut world);
    cluster(&mut world, replicas);
    contend(&mut world, durable_fault);
    world
}

/// Lets clients contend for a lock under faults, then checks what they saw.
fn contend(world: &mut World, fault: impl Fn(&mut World)) {
    for _ in 0..2 + world.random.below(5) {
        let times = 5 + world.random.below(25) as usize;
        world.add_lock_client(times);
    }
    world.add_client(150);
    for _ in 0..10 + world.random.below(20) {
        let time = world.random.below(3 * SECOND);
        world.run_for(time);
        fault(world);
    }
    if world.durable {
        restart_all(world);
    }
    world.heal();
    // Long enough for the sessions of stalled clients to expire.
    world.run_for(30 * SECOND);
    world.end_lock_clients();
    world.run_until(90 * SECOND, World::are_lock_clients_done);
    assert!(world.are_lock_clients_done(), "a lock client waits for ever\n{}", world.dump());
    recover_and_check(world);
    world.check_lock_clients();
}

pub(crate) fn any_end(world: &mut World) -> End {
    if world.random.chance(50) { End::Killed } else { End::PowerLost }
}

/// Ends all faults and restarts all stopped replicas.
pub(crate) fn restart_all(world: &mut World) {
    world.heal();
    // Replicas that were told to stop do so before they are restarted.
    world.run_for(3 * SECOND);
    world.time_out_leaves();
    let nodes = world.nodes();
    for node in shuffled(world, nodes) {
        restart(world, node);
    }
}

pub(crate) fn shuffled(world: &mut World, count: usize) -> Vec<usize> {
    let mut left: Vec<usize> = (0..count).collect();
    let mut next =
        |left: &mut Vec<usize>| left.swap_remove(world.random.below(left.len() as u64) as usize);
    (0..count).map(|_| next(&mut left)).collect()
}

/// Restarts a stopped replica with its original command.
fn restart(world: &mut World, node: usize) {
    if !world.is_up(node) {
        let bootstrap = if node == 0 { vec![] } else { vec![world.address(0)] };
        world.start(node, bootstrap);
    }
}

pub(crate) fn durable_fault(world: &mut World) {
    let nodes = world.nodes() as u64;
    let node = world.random.below(nodes) as usize;
    let other = world.random.below(nodes) as usize;
    match world.random.below(20) {
        0..=2 if world.is_up(node) => {
            let end = any_end(world);
            if world.random.chance(60) {
                // In the middle of a write, if there is one.
                let is_busy = *world.random.choose(&[World::is_writing, World::is_committing]);
                world.run_until(SECOND / 10, |world| is_busy(world, node) || !world.is_up(node));
            }
            world.crash(node, end);
        }
        // One at a time: a member that lost its disk is replaced before another one leaves.
        3 if world.is_up(node) && world.is_complete() => {
            if world.random.chance(50) {
                world.leave(node);
            } else {
                world.remove(node, other);
            }
        }
        4 => {
            let end = any_end(world);
            for node in world.up() {
                world.crash(node, end);
            }
        }
        5..=8 => restart(world, node),
        9 if node != other => {
            world.sever(node, other);
            if world.random.chance(70) {
                world.sever(other, node);
            }
        }
        10 => world.loss_percent = 50 + world.random.below(200),
        11 if world.is_up(node) => {
            let time = world.random.below(3 * SECOND);
            world.pause(node, time);
        }
        12 | 13 => {
            let time = world.random.below(2 * SECOND);
            world.slow_disk(node, time);
        }
        14 => world.fill_disk(node),
        15 => {
            if world.random.chance(50) {
                world.run_until(SECOND / 10, |world| world.is_committing(node));
            }
            world.break_disk(node);
        }
        16 | 17 if !world.is_up(node) => world.damage_disk(node),
        _ => world.heal(),
    }
}

/// Lets clients call under one fault after another, then checks what they saw.
pub(crate) fn run_under_faults(world: &mut World, replicas: usize, calls_max: u64) {
    add_clients(world, 1..6, 20..20 + calls_max);
    apply_faults(world, 8..24, |world| fault(world, replicas));
    recover_and_check(world);
}

pub(crate) fn fault(world: &mut World, replicas: usize) {
    let node = world.random.below(replicas as u64) as usize;
    let other = world.random.below(replicas as u64) as usize;
    match world.random.below(11) {
        0..=2 if world.is_up(node) && world.can_lose(node) => world.crash(node, End::Killed),
        3 if world.is_up(node) && world.up().len() > 1 && world.can_lose(node) => {
            world.leave(node);
        }
        4 | 5 if !world.is_up(node) => {
            // Through any other replica. The first one sometimes restarts with its original
            // command.
            let up = world.up();
            let through = up
                .get(world.random.below(up.len() as u64) as usize)
                .map(|node| world.address(*node));
            let alone = node == 0 && world.random.chance(50) && world.is_fully_connected();
            let bootstrap = through.filter(|_| !alone).into_iter().collect();
            world.start(node, bootstrap);
            if alone {
                // Members that know its address must be able to greet it.
                world.run_for(SECOND / 2);
            }
        }
        6 if node != other => {
            world.sever(node, other);
            if world.random.chance(70) {
                world.sever(other, node);
            }
        }
        7 => {
            for peer in 0..replicas {
                world.sever(node, peer);
                world.sever(peer, node);
            }
        }
        8 => world.heal(),
        9 if node != other => world.break_stream(node, other),
        10 => {
            let time = world.random.below(4 * SECOND);
            if world.random.chance(50) {
                world.pause(node, time);
            } else {
                world.loss_percent = world.random.below(40);
            }
        }
        _ => {}
    }
}

/// A seed always gives the same run, so a failure can be examined.
#[test]
fn seed_reproduces_a_run() {
    for simulation in [hosted_faults, durable_lock_faults] {
        let run = |seed| {
            let mut world = simulation(seed);
            // Any other frame, timer or choice of a replica would have drawn other numbers.
            let next = world.random.number();
            format!("{next} {:?} {:?} {:?}", world.history, world.digests(), world.counts())
        };
        let first = run(7);
        assert_eq!(first, run(7));
        assert_ne!(first, run(8));
    }
}
