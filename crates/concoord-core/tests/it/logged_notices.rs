//! What replicas log at the default level: one line for each event.

use concoord_protocol::view::RemovalReason;

use crate::member_changes::add_learner;
use crate::sim::{SECOND, cluster};
use crate::world::World;
use crate::world::disk::End;

fn start(replicas: usize, durable: bool) -> World {
    let mut world = World::new(1);
    (world.same_host, world.durable) = (false, durable);
    cluster(&mut world, replicas);
    world.run_for(SECOND);
    world.notes.clear();
    world
}

/// How many messages of that node start with this text.
fn count(world: &World, node: usize, text: &str) -> usize {
    let by_node = world.notes.iter().filter(|(by, ..)| *by == node);
    by_node
        .filter(|(_, level, note)| *level <= tracing::Level::INFO && note.starts_with(text))
        .count()
}

#[test]
fn each_replica_logs_a_removal_and_a_return_once() {
    let mut world = start(3, false);
    let leader = world.leader();
    let [dead, other] = [(leader + 1) % 3, (leader + 2) % 3];
    let address = world.address(dead);
    world.crash(dead, End::Killed);
    world.run_for(8 * SECOND);
    assert_eq!(count(&world, leader, &format!("lost contact with {address}")), 1);
    for node in [leader, other] {
        let text = format!("{address} was removed: no contact within --dead-timeout");
        assert_eq!(count(&world, node, &text), 1, "{:?}", world.notes);
    }
    let lost = world.view_of(other).unwrap().removed;
    assert_eq!(
        (lost.len(), lost[0].address.clone(), lost[0].reason),
        (1, address.clone(), RemovalReason::Silent)
    );

    let bootstrap = vec![world.address(leader)];
    world.start(dead, bootstrap);
    world.run_for(2 * SECOND);
    for node in [leader, other] {
        assert_eq!(
            count(&world, node, &format!("{address} rejoined the cluster")),
            1,
            "{:?}",
            world.notes
        );
    }
    assert_eq!(world.view_of(other).unwrap().removed_unreplaced().count(), 0);
    assert_eq!(count(&world, dead, "joined cluster"), 1);
}

#[test]
fn each_replica_logs_a_new_leader_once() {
    let mut world = start(3, false);
    let old = world.leader();
    world.crash(old, End::Killed);
    world.run_for(2 * SECOND);
    let text = format!("new leader: {}", world.address(world.leader()));
    for node in world.up() {
        assert_eq!(count(&world, node, &text), 1, "{:?}", world.notes);
        assert_eq!(count(&world, node, "new leader"), 1);
    }
}

#[test]
fn lost_quorum_is_logged_once_with_the_missing_replicas() {
    let mut world = start(3, true);
    world.crash(0, End::Killed);
    world.crash(1, End::Killed);
    world.run_for(20 * SECOND);
    let is_missing = |text: &str, node| text.contains(&world.address(node).to_string());
    let lost = world.notes.iter().filter(|(node, _, text)| {
        let names_both = is_missing(text, 0) && is_missing(text, 1);
        *node == 2 && text.starts_with("quorum lost: 2 of 3") && names_both
    });
    assert_eq!(lost.count(), 1, "{:?}", world.notes);
    assert_eq!(count(&world, 2, "quorum"), 1);
    world.start(0, vec![]);
    world.run_for(3 * SECOND);
    assert_eq!(count(&world, 2, "quorum regained"), 1, "{:?}", world.notes);
}

#[test]
fn learner_that_is_cut_off_logs_its_lost_leader_and_no_lost_quorum() {
    let mut world = start(3, true);
    let learner = add_learner(&mut world);
    let leader = world.address(world.leader());
    (0..3).for_each(|voter| world.partition(voter, learner));
    world.wait_for(4 * SECOND, |world| count(world, learner, "lost contact") > 0);
    world.heal();
    world.run_for(3 * SECOND);
    for event in ["lost", "regained"] {
        let text = format!("{event} contact with {leader}");
        assert_eq!(count(&world, learner, &text), 1, "{:?}", world.notes);
    }
    assert_eq!(count(&world, learner, "quorum"), 0, "{:?}", world.notes);
}

#[test]
fn learner_that_restarts_while_cut_off_logs_the_silent_voters() {
    let mut world = start(3, true);
    let learner = add_learner(&mut world);
    world.crash(learner, End::Killed);
    (0..3).for_each(|voter| world.partition(voter, learner));
    world.start(learner, vec![]);
    world.run_for(10 * SECOND);
    assert_eq!(count(&world, learner, "lost contact"), 3, "{:?}", world.notes);
}

#[test]
fn replica_that_starts_first_waits_for_the_others_before_it_reports_a_lost_quorum() {
    let mut world = start(3, true);
    (0..3).for_each(|node| world.crash(node, End::Killed));
    world.start(0, vec![]);
    world.run_for(25 * SECOND);
    assert_eq!(count(&world, 0, "waiting for the other replicas to start"), 1, "{:?}", world.notes);
    assert_eq!(count(&world, 0, "quorum"), 0, "{:?}", world.notes);
    world.run_for(10 * SECOND);
    assert_eq!(count(&world, 0, "quorum lost"), 1, "{:?}", world.notes);
}

#[test]
fn only_the_paused_replica_logs_its_pause() {
    let mut world = start(3, true);
    world.pause(1, 20 * SECOND);
    world.run_for(22 * SECOND);
    let text = "this replica was paused for 20 s";
    assert_eq!([0, 1, 2].map(|node| count(&world, node, text)), [0, 1, 0], "{:?}", world.notes);
    world.crash(1, End::Killed);
    world.start(1, vec![]);
    world.run_for(SECOND);
    assert_eq!(count(&world, 1, "this replica was paused"), 1, "a start is no pause");
}
