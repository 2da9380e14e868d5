//! Tests of which worker runs the reads of a client that reads at followers.

use concoord_protocol::value::Value;

use crate::list::LIST;
use crate::sim::{SECOND, seeds};
use crate::slow_hosts::three_hosts;
use crate::world::clients::{ClientId, object};
use crate::world::{Time, World};

/// Longer than a short read may take. But even several such reads in a row don't rule a method out.
const SLOW_READ: Time = SECOND / 40;

struct Readers {
    world: World,
    writer: ClientId,
    reader: ClientId,
    length: i64,
}

impl Readers {
    fn new(seed: u64) -> Self {
        let mut world = three_hosts(seed);
        world.clients_follow_leader = true;
        world.is_steady = true;
        let writer = world.client();
        // Each second client reads at followers.
        let reader = world.client();
        world.run_for(SECOND);
        Self { world, writer, reader, length: 0 }
    }

    /// Makes rounds of one write and `at_once` reads, each of which must see that write. Returns how
    /// many of the reads the leader's worker has run.
    fn reads_at_leader(&mut self, rounds: usize, at_once: usize) -> usize {
        let Self { world, writer, reader, length } = self;
        let list = || object(&LIST.class, "light");
        world.unit_times.reads.clear();
        for _ in 0..rounds {
            world.call(*writer, list(), "append", vec![Value::Int(*length)]).unwrap();
            *length += 1;
            // The leader's worker becomes idle.
            world.run_for(SECOND / 100);
            let submit = |_| world.submit(*reader, list(), "length", vec![]);
            for read in Vec::from_iter((0..at_once).map(submit)) {
                assert_eq!(world.wait_for_result(read).unwrap(), Value::Int(*length));
            }
        }
        let leader = world.leader();
        world.unit_times.reads.get(&leader).copied().unwrap_or(0)
    }
}

#[test]
fn leader_runs_short_reads_only_while_all_followers_are_busy() {
    for seed in seeds(10) {
        let mut readers = Readers::new(seed);
        assert_eq!(readers.reads_at_leader(10, 8), 0, "seed {seed}: the method is still unknown");
        assert!(readers.reads_at_leader(50, 8) > 0, "seed {seed}");
        assert_eq!(readers.reads_at_leader(20, 1), 0, "seed {seed}: a follower has time");
    }
}

#[test]
fn leader_runs_no_reads_of_a_slow_method() {
    for seed in seeds(10) {
        let mut readers = Readers::new(seed);
        readers.world.unit_times.reading = SLOW_READ;
        assert_eq!(readers.reads_at_leader(30, 8), 0, "seed {seed}");
    }
}

#[test]
fn method_that_becomes_slow_leaves_the_leader_until_it_is_short_again() {
    for seed in seeds(10) {
        let mut readers = Readers::new(seed);
        assert!(readers.reads_at_leader(60, 8) > 0, "seed {seed}");
        readers.world.unit_times.reading = SLOW_READ;
        assert!(readers.reads_at_leader(20, 8) <= 1, "seed {seed}");
        readers.world.unit_times.reading = 0;
        assert!(readers.reads_at_leader(60, 8) > 0, "seed {seed}");
    }
}

#[test]
fn method_that_was_very_slow_once_stays_away_from_the_leader() {
    for seed in seeds(10) {
        let mut readers = Readers::new(seed);
        assert!(readers.reads_at_leader(60, 8) > 0, "seed {seed}");
        readers.world.unit_times.reading = SECOND / 3;
        readers.reads_at_leader(2, 8);
        readers.world.unit_times.reading = 0;
        assert_eq!(readers.reads_at_leader(60, 8), 0, "seed {seed}");
    }
}
