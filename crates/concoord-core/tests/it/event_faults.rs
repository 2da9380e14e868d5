//! Readers of events, while replicas, workers, disks and links fail.

use concoord_protocol::call::ObjectName;
use concoord_protocol::events::{KEPT_BYTES_MIN, LIMIT_KEYWORD};
use concoord_protocol::operation::Operation;
use concoord_protocol::quota::ChosenQuotas;
use concoord_protocol::value::Arguments;
use concoord_test::event_checker::Keys;

use crate::sim::{
    ALWAYS, SECOND, add_clients, all, apply_faults, cluster, durable_fault, fault, for_seeds,
    recover_and_check,
};
use crate::world::disk::End;
use crate::world::event_clients::Publisher;
use crate::world::{Noise, World};

/// Each reader gets each event once and in order, and none of a call that was undone or skipped. Only
/// if the cluster keeps few events, a slow reader may get an error instead.
#[test]
fn readers_get_each_event_once_under_faults() {
    let own =
        ["hosted event read", "change read", "change undone", "events lost", "worker crashed"];
    let expected = all(&[&ALWAYS, &own, &["disk error", "power lost", "recovered"]]);
    for_seeds("readers_get_each_event_once_under_faults", &expected, event_faults);
}

pub(crate) fn event_faults(seed: u64) -> World {
    let mut world = World::new(seed ^ 0xE7E7_0000);
    (world.hosted, world.events.list_emits) = (true, true);
    world.durable = seed.is_multiple_of(2);
    world.snapshot_bytes = [2_000, 10_000, 1_000_000][world.random.below(3) as usize];
    world.failed_checkpoints_percent = [0, 5, 20][world.random.below(3) as usize];
    world.workers_crash = true;
    let replicas = [1, 2, 3, 3, 3, 4][world.random.below(6) as usize];
    cluster(&mut world, replicas);
    if world.random.chance(30) {
        keep_few_events(&mut world);
    }
    if !world.durable && world.random.chance(50) {
        world.sends_poison = true;
        world.crash_on_poison = (0..replicas).collect();
    }
    // Every second one starts anew now and then.
    world.add_reader(Publisher::List, Keys::All);
    world.add_reader(Publisher::List, Keys::All);
    for _ in 0..3 {
        let keys = *world.random.choose(&Keys::SOME);
        world.add_reader(Publisher::Map, keys);
    }
    world.add_map_writer(80);
    world.add_map_writer(80);
    add_clients(&mut world, 1..3, 20..80);
    apply_faults(&mut world, 8..20, |world| {
        // Its calls meet the fault.
        world.add_client(8);
        let time = world.random.below(SECOND / 200);
        world.run_for(time);
        if world.durable { durable_fault(world) } else { fault(world, replicas) }
    });
    world.heal();
    (world.failed_checkpoints_percent, world.workers_crash) = (0, false);
    world.wait_for(90 * SECOND, World::are_clients_done);
    world.run_until(20 * SECOND, World::has_converged);
    world.check_readers();
    recover_and_check(&mut world);
    world
}

/// Timers that wait at only some replicas can change the order of events. A difference without timers
/// can't, so it costs no reader its position.
#[test]
fn diverged_leader_ends_the_readers_only_if_timers_were_due() {
    let name = "diverged_leader_ends_the_readers_only_if_timers_were_due";
    for_seeds(name, &["events lost", "hosted event read"], |seed| {
        let has_timers = seed.is_multiple_of(2);
        let mut world = World::new(seed ^ 0xD17E_0000);
        (world.hosted, world.events.list_emits) = (true, true);
        world.durable = world.random.chance(50);
        // The survivor of two replicas continues alone if the kernel proves the death of the other.
        world.same_host = !world.durable;
        let replicas = if world.same_host { 2 + world.random.below(2) as usize } else { 3 };
        cluster(&mut world, replicas);
        world.add_reader(Publisher::List, Keys::All);
        world.add_client(20_000);
        world.wait_for(20 * SECOND, |world| world.counts().contains_key("hosted event read"));

        let leader = world.leader();
        let followers: Vec<_> = (0..replicas).filter(|node| *node != leader).collect();
        let noise = if has_timers { Noise::TimersLeft } else { Noise::Answered };
        world.noise.extend(followers.iter().map(|node| (*node, noise)));
        // The pauses between repairs grow, so the leader's death meets only diverged followers.
        world.wait_for(120 * SECOND, |world| {
            let waits_for_repair = |node: &usize| {
                world.repairs(*node) >= 2 && world.reason(*node).contains("diverged")
            };
            followers.iter().all(waits_for_repair)
        });
        world.crash(leader, End::Killed);
        world.noise.clear();
        // Without this, a reader that gets an error fails the test.
        world.events.may_lose = has_timers;
        world
            .wait_for(60 * SECOND, |world| followers.iter().all(|it| world.reason(*it).is_empty()));

        world.run_for(SECOND);
        world.end_clients();
        world.wait_for(90 * SECOND, World::are_clients_done);
        world.run_until(20 * SECOND, World::has_converged);
        world.check_readers();
        assert_eq!(world.counts().contains_key("events lost"), has_timers, "{}", world.dump());
        world
    });
}

/// Sets the least limit.
pub(crate) fn keep_few_events(world: &mut World) {
    world.events.may_lose = true;
    let keyword = vec![(LIMIT_KEYWORD.into(), KEPT_BYTES_MIN.into())];
    let (client, method) = (world.client(), Operation::SetQuotas.method());
    let arguments = Arguments { keyword, ..ChosenQuotas::default().to_arguments() };
    world.call(client, ObjectName::default(), method, arguments).unwrap();
}
