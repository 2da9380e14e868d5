//! Upgrades under faults. Each call and each migration takes effect once, in one order on all
//! replicas, and each call runs with the code of the last migration before it.

use crate::sim::{
    SECOND, add_clients, apply_faults, change, cluster, for_seeds, recover_and_check,
    vary_checkpoints,
};
use crate::world::World;

const EXPECTED: [&str; 13] = [
    "checkpoint failed",
    "checkpoint incomplete",
    "checkpoint stored",
    "code loaded",
    "disk lost",
    "failover",
    "migration failed after the commit",
    "power lost",
    "recovered",
    "upgrade aborted after a failure",
    "upgrade committed",
    "upgrade timed out",
    "version raised",
];

#[test]
fn upgrades_take_effect_once_under_faults() {
    for_seeds("upgrades_take_effect_once_under_faults", &EXPECTED, upgrades);
}

/// A call crashes the workers of two voters, and the third needs a snapshot from one of them.
#[test]
fn crashing_call_is_skipped_although_a_voter_is_behind_the_log() {
    upgrades(449);
}

/// The checkpoint before a commit fails at one replica, so only the state of another one can help.
#[test]
fn replica_whose_migration_fails_after_the_commit_is_repaired() {
    let world = upgrades(5);
    assert!(world.counts().contains_key("committed upgrade lacked its checkpoint"));
    let mut notes = world.notes.iter().map(|(.., text)| text);
    assert!(notes.any(|text| text.contains("no worker could reach its state")));
}

pub(crate) fn upgrades(seed: u64) -> World {
    let mut world = World::new(seed ^ 0xC0DE_0000);
    world.hosted = true;
    world.sends_upgrades = true;
    world.no_deaths_while_cut = true;
    // Otherwise two of four voters may die, which no cluster in memory survives.
    world.spares_learners = true;
    world.durable = world.random.chance(60);
    world.has_sets = world.random.chance(40);
    world.snapshot_bytes = [20_000, 1_000_000][world.random.below(2) as usize];
    world.snapshot_time = [0, SECOND / 20][world.random.below(2) as usize];
    world.failed_migrations_percent = [0, 5, 20][world.random.below(3) as usize];
    let replicas = [1, 2, 3, 3, 3][world.random.below(5) as usize];
    vary_checkpoints(&mut world);
    cluster(&mut world, replicas);
    if world.random.chance(30) {
        // Some calls crash all workers.
        world.sends_poison = true;
        world.crash_on_poison = (0..8).collect();
    }
    add_clients(&mut world, 2..4, 30..80);
    apply_faults(&mut world, 6..16, change);
    world.failed_migrations_percent = 0;
    recover_and_check(&mut world);
    world
}
