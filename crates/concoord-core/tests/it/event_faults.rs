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
use crate::world::World;
use crate::world::event_clients::Publisher;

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

/// Sets the least limit.
pub(crate) fn keep_few_events(world: &mut World) {
    world.events.may_lose = true;
    let keyword = vec![(LIMIT_KEYWORD.into(), KEPT_BYTES_MIN.into())];
    let (client, method) = (world.client(), Operation::SetQuotas.method());
    let arguments = Arguments { keyword, ..ChosenQuotas::default().to_arguments() };
    world.call(client, ObjectName::default(), method, arguments).unwrap();
}
