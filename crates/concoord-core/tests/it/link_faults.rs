//! Tests that slow and flapping links are named as such, and that nothing else is.

use concoord_protocol::host::{HostFault, LinkFault};

use crate::sim::{SECOND, seeds};
use crate::slow_hosts::three_hosts;
use crate::world::disk::End;
use crate::world::{Time, World};

fn has_logged(world: &World, text: &str) -> bool {
    world.notes.iter().any(|(.., note)| note.contains(text))
}

/// Returns the outages that `node` has counted on its link with `other`, if it names that link.
fn outages(world: &World, node: usize, other: usize) -> Option<u32> {
    world.host_faults(node).into_iter().find_map(|fault| {
        let HostFault::Link(address, LinkFault::Flapping { outages, .. }) = fault else {
            return None;
        };
        (address == world.address(other)).then_some(outages)
    })
}

fn cut_off(world: &mut World, node: usize, time: Time) {
    for other in (0..3).filter(|other| *other != node) {
        world.partition(node, other);
    }
    world.run_for(time);
    world.heal();
}

#[test]
fn delay_is_named_a_slow_link_and_never_a_wrong_clock() {
    for seed in seeds(12) {
        let mut world = three_hosts(seed);
        let delayed = if seed % 2 == 0 { world.follower() } else { world.leader() };
        let delay = world.random.within(&(SECOND * 6 / 10..4 * SECOND));
        world.add_client(20);
        world.inbound_delays.insert(delayed, delay);
        world.run_for(15 * SECOND);
        for other in (0..3).filter(|other| *other != delayed) {
            let is_named = world.host_faults(delayed).iter().any(|fault| {
                matches!(fault, HostFault::Link(address, LinkFault::Delayed(time))
                    if *address == world.address(other) && (time.as_micros() as Time).abs_diff(delay) < SECOND / 10)
            });
            assert!(is_named, "seed {seed}: {:?}", world.host_faults(delayed));
        }
        // Without new reports, the replica keeps the time that the delayed ones have given it.
        cut_off(&mut world, delayed, 8 * SECOND);
        world.inbound_delays.clear();
        world.run_for(20 * SECOND);
        assert!(!has_logged(&world, "clock"), "seed {seed}: {:?}", world.notes);
        assert!((0..3).all(|node| world.host_faults(node).is_empty()), "seed {seed}");
    }
}

#[test]
fn wrong_clock_is_named_also_behind_a_slow_link() {
    for ahead_ms in [3000, -3000] {
        let mut world = three_hosts(1);
        let node = world.follower();
        world.inbound_delays.insert(node, SECOND * 9 / 10);
        world.set_clock(node, ahead_ms);
        world.run_for(10 * SECOND);
        assert!(world.host_faults(node).iter().any(|it| matches!(it, HostFault::WrongClock(_))));
    }
}

#[test]
fn flapping_link_is_counted_at_both_ends_and_remembered_for_five_minutes() {
    for seed in seeds(6) {
        let mut world = three_hosts(seed);
        let node = if seed % 2 == 0 { world.follower() } else { world.leader() };
        let [one, other] = [(node + 1) % 3, (node + 2) % 3];
        world.run_for(10 * SECOND);
        for count in 1..=6 {
            let time = world.random.within(&(SECOND * 8 / 10..3 * SECOND));
            cut_off(&mut world, node, time);
            world.run_for(4 * SECOND);
            assert_eq!(outages(&world, node, one), (count >= 3).then_some(count), "seed {seed}");
        }
        world.run_for(200 * SECOND);
        assert_eq!(outages(&world, other, node), Some(6), "seed {seed}");
        assert_eq!(outages(&world, one, other), None, "seed {seed}");
        world.run_for(100 * SECOND);
        assert!((0..3).all(|node| world.host_faults(node).is_empty()), "seed {seed}");
    }
}

#[test]
fn pauses_and_restarts_are_no_faults_of_a_link() {
    for seed in seeds(12) {
        let mut world = three_hosts(seed);
        let node = seed as usize % 3;
        for _ in 0..8 {
            let time = world.random.within(&(SECOND / 2..4 * SECOND));
            if seed % 2 == 0 {
                world.pause(node, time);
                world.run_for(time);
            } else {
                world.crash(node, End::Killed);
                world.run_for(time);
                world.start(node, vec![]);
            }
            world.run_for(5 * SECOND);
        }
        for text in ["has failed", "round trip"] {
            assert!(!has_logged(&world, text), "seed {seed}: {:?}", world.notes);
        }
    }
}
