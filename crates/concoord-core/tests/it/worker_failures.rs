//! Replicas whose worker is stalled, crashes, or can't be started.

use concoord_protocol::call::SessionId;
use concoord_protocol::limits::UNFINISHED_BYTES_MAX;
use concoord_protocol::message::{Answer, Request};
use concoord_protocol::value::Value;
use concoord_protocol::view::ReplicaId;

use crate::list::LIST;
use crate::sim::{SECOND, check_calls, cluster, recover_and_check, seeds};
use crate::world::World;
use crate::world::clients::object;
use crate::world::disk::End;

const HOSTING_ERROR: &str = "its source has changed";

/// Starts replicas with a worker each.
fn hosted(seed: u64, replicas: usize) -> World {
    let mut world = World::new(seed);
    world.hosted = true;
    cluster(&mut world, replicas);
    world
}

/// Whether a node has taken the state of the others. It had the id `before`.
fn has_taken_state(world: &World, node: usize, before: ReplicaId) -> bool {
    assert_eq!(world.id(node), before, "it stays a member\n{}", world.dump());
    world.repairs(node) > 0
}

/// Adds clients whose calls have that many times the bytes that a worker may lag behind.
fn flood(world: &mut World, times: usize) {
    for _ in 0..4 {
        world.add_client(times * UNFINISHED_BYTES_MAX / world.padding / 4);
    }
}

/// A follower accepts three times the backlog of a leader. The leader does not wait for that follower,
/// and a repair frees the follower's memory.
#[test]
fn stalled_worker_costs_bounded_memory_on_its_replica_only() {
    let mut world = hosted(3, 3);
    world.padding = 400_000;
    let stalled = world.follower();
    let before = world.id(stalled);
    world.pause_worker(stalled, true);
    world.add_client(4 * UNFINISHED_BYTES_MAX / world.padding);
    let mut largest = [0; 3];
    world.run_until(300 * SECOND, |world| {
        for (node, bytes) in largest.iter_mut().enumerate() {
            *bytes = world.backlog_bytes(node).max(*bytes);
        }
        world.are_clients_done()
    });
    assert!(world.are_clients_done(), "{}", world.dump());
    for (node, bytes) in largest.into_iter().enumerate() {
        let expected = if node == stalled {
            UNFINISHED_BYTES_MAX..3 * UNFINISHED_BYTES_MAX + world.padding
        } else {
            0..UNFINISHED_BYTES_MAX / 2
        };
        assert!(expected.contains(&bytes), "the backlog of {node} reached {bytes} bytes");
    }
    world.wait_for(10 * SECOND, |world| has_taken_state(world, stalled, before));
    assert!(world.backlog_bytes(stalled) < UNFINISHED_BYTES_MAX, "{}", world.dump());
    world.pause_worker(stalled, false);
    recover_and_check(&mut world);
    assert_eq!(world.reason(stalled), "");
}

/// Without this follower, the leader and the dead member would have no quorum.
#[test]
fn follower_whose_workers_keep_crashing_stays_a_member_while_another_one_is_dead() {
    for seed in seeds(10) {
        let mut world = World::new(seed);
        world.hosted = true;
        world.same_host = false;
        cluster(&mut world, 3);
        check_calls(&mut world);
        let leader = world.leader();
        let stuck = world.follower();
        let before = world.id(stuck);
        world.crash(3 - leader - stuck, End::Killed);
        world.run_for(SECOND / 5);
        // No checkpoint has these calls, so a new worker repeats them.
        check_calls(&mut world);
        world.break_worker(stuck);
        world.wait_for(30 * SECOND, |world| has_taken_state(world, stuck, before));
        check_calls(&mut world);
    }
}

/// A follower asks to leave, but its vote is needed to remove a dead member first. Until then the
/// follower must store all that the leader proposes, so the leader proposes no calls.
#[test]
fn calls_wait_while_the_vote_of_a_departing_member_is_needed() {
    let mut world = World::new(3);
    world.hosted = true;
    world.same_host = false;
    world.clients_follow_leader = true;
    cluster(&mut world, 3);
    let leader = world.leader();
    let departing = world.follower();
    let dead = 3 - leader - departing;
    let client = world.client();
    let append = |world: &mut World| {
        world.submit(client, object(&LIST.class, "list"), "append", vec![Value::Int(0)])
    };
    world.crash(dead, End::Killed);
    world.run_for(SECOND / 2);
    let call = append(&mut world);
    world.wait_for_result(call).unwrap();

    world.leave(departing);
    world.run_for(SECOND / 5);
    let call = append(&mut world);
    world.run_for(SECOND / 2);
    assert!(world.role(leader, dead).is_some(), "{}", world.dump());
    assert!(world.result(call).is_none(), "{}", world.dump());
    world.wait_for_result(call).unwrap();
    assert!(world.role(leader, dead).is_none(), "{}", world.dump());
}

#[test]
fn leader_without_a_worker_transfers_leadership_and_recovers() {
    let mut world = hosted(5, 3);
    let old = world.leader();
    world.set_hosting(old, Err(HOSTING_ERROR.into()));
    world.add_client(100);
    world.run_until(60 * SECOND, World::are_clients_done);
    assert!(world.are_clients_done() && !world.leads(old), "{}", world.dump());
    assert!(world.reason(old).contains(HOSTING_ERROR));
    world.set_hosting(old, Ok(()));
    recover_and_check(&mut world);
    assert_eq!(world.reason(old), "");
}

/// An answer would keep its client from moving to another replica.
#[test]
fn follower_without_a_worker_confirms_no_session() {
    let mut world = hosted(5, 3);
    let follower = world.follower();
    world.set_hosting(follower, Err(HOSTING_ERROR.into()));
    world.wait_for(10 * SECOND, |world| world.reason(follower).contains(HOSTING_ERROR));
    let connection = world.connection();
    world.request(follower, connection, Request::KeepAlive(SessionId(1)));
    world.run_for(SECOND);
    let said = Vec::from_iter(world.answers(connection));
    assert!(matches!(said[..], [Answer::Waiting(_), ..]), "{said:?}");
    assert!(said.iter().all(|answer| matches!(answer, Answer::Waiting(_))), "{said:?}");
}

/// All workers crash on a call that they must repeat, although it ran once. Only a snapshot of
/// another replica helps.
#[test]
fn replica_whose_workers_keep_crashing_installs_a_snapshot() {
    for leads in [false, true] {
        let mut world = hosted(19, 3);
        world.add_client(100);
        world.run_until(60 * SECOND, World::are_clients_done);
        let lost = if leads { world.leader() } else { world.follower() };
        let before = world.id(lost);
        world.break_worker(lost);
        world.add_client(100);
        world.run_until(60 * SECOND, |world| world.are_clients_done() && world.is_complete());
        world.wait_for(10 * SECOND, |world| has_taken_state(world, lost, before));
        recover_and_check(&mut world);
        assert_eq!(world.reason(lost), "");
        assert_eq!(world.view().unwrap().0.members.len(), 3);
    }
}

/// Starts replicas whose workers have sets. The simulation compares their order after each call.
fn with_sets(seed: u64, replicas: usize) -> World {
    let mut world = World::new(seed);
    (world.hosted, world.has_sets, world.durable) = (true, true, seed.is_multiple_of(2));
    cluster(&mut world, replicas);
    world
}

#[test]
fn replica_whose_worker_alone_crashes_at_a_checkpoint_copies_the_state() {
    for seed in 0..8 {
        let mut world = with_sets(seed, 2 + seed as usize / 4 % 2);
        let lost = if seed % 4 < 2 { world.leader() } else { world.follower() };
        let before = world.id(lost);
        world.crash_at_checkpoints = [lost].into();
        world.add_client(100);
        world.wait_for(30 * SECOND, |world| has_taken_state(world, lost, before));
        world.crash_at_checkpoints.clear();
        world.wait_for(30 * SECOND, World::is_complete);
        recover_and_check(&mut world);
    }
}

/// The others reload their objects, although they can't save one of them.
#[test]
fn checkpoint_that_only_fails_elsewhere_is_not_skipped() {
    for seed in 0..4 {
        let mut world = with_sets(seed, 3);
        world.run_for(SECOND);
        let lost = world.follower();
        let before = world.id(lost);
        (world.crash_at_checkpoints, world.failed_checkpoints_percent) = ([lost].into(), 100);
        world.add_client(100);
        world.wait_for(30 * SECOND, |world| world.reason(lost).contains("has no worker"));
        (world.crash_at_checkpoints, world.failed_checkpoints_percent) = ([].into(), 0);
        world.wait_for(90 * SECOND, |world| has_taken_state(world, lost, before));
        recover_and_check(&mut world);
    }
}

#[test]
fn calls_continue_if_all_workers_crash_at_checkpoints() {
    for seed in 0..6 {
        let replicas = 1 + seed as usize / 2;
        let mut world = with_sets(seed, replicas);
        world.run_for(SECOND);
        let (view, _) = world.view().unwrap();
        world.crash_at_checkpoints = (0..replicas).collect();
        world.add_client(50);
        world.wait_for(30 * SECOND, World::are_clients_done);
        assert!(world.notes.iter().any(|(_, _, text)| text.contains("crashed the worker twice")));
        assert_eq!(world.view().unwrap().0, view);
        world.crash_at_checkpoints.clear();
        recover_and_check(&mut world);
    }
}

/// Restarts two durable replicas that must run more calls than a worker may lag behind.
fn restart_two_with_backlog() -> World {
    let mut world = World::new(7);
    (world.hosted, world.padding, world.durable) = (true, 400_000, true);
    (world.snapshot_bytes, world.sends_poison) = (usize::MAX / 4, true);
    cluster(&mut world, 2);
    // Otherwise they would start from a checkpoint.
    world.failed_checkpoints_percent = 100;
    flood(&mut world, 6);
    world.wait_for(300 * SECOND, World::are_clients_done);
    world.failed_checkpoints_percent = 0;
    for node in 0..2 {
        world.crash(node, End::Killed);
        world.lose_crash_record(node);
    }
    for node in 0..2 {
        world.start(node, vec![]);
    }
    world
}

/// Restarts two replicas with a backlog, and pauses their workers until one of the replicas leads.
fn restart_two_with_full_backlog() -> World {
    let mut world = restart_two_with_backlog();
    for node in 0..2 {
        world.pause_worker(node, true);
    }
    world.run_until(5 * SECOND, |world| (0..2).any(|node| world.leads(node)));
    world
}

/// The commit that ends the situation must get through, however large the backlog is.
#[test]
fn two_replicas_continue_after_a_restart_with_a_large_backlog() {
    for dies in [true, false] {
        let restart = if dies { restart_two_with_backlog } else { restart_two_with_full_backlog };
        let mut world = restart();
        if dies {
            world.crash_on_poison = (0..2).collect();
        } else {
            let (leader, workerless) = (world.leader(), world.follower());
            world.pause_worker(leader, false);
            world.set_hosting(workerless, Err(HOSTING_ERROR.into()));
        }
        world.add_client(10);
        world.wait_for(60 * SECOND, World::are_clients_done);
    }
}

/// Clients that wait learn which member they wait for.
#[test]
fn leader_reports_which_member_accepts_no_more_entries() {
    let mut world = World::new(7);
    world.durable = true;
    cluster(&mut world, 2);
    let (stalled, leader) = (world.follower(), world.leader());
    world.write_times.insert(stalled, 20 * SECOND);
    world.add_client(5);
    world.run_for(10 * SECOND);
    let (reason, address) = (world.reason(leader), world.address(stalled));
    assert!(reason.contains(&format!("{address} did not accept the log")), "{reason}");
    world.write_times.clear();
    world.run_until(60 * SECOND, World::are_clients_done);
    recover_and_check(&mut world);
    assert_eq!(world.reason(leader), "");
}

/// A member that has not run the call that crashes workers, and never will, takes no part in the
/// decision to skip it.
#[test]
fn member_without_a_worker_does_not_prevent_skipping_a_call() {
    for workerless in 0..3 {
        let mut world = hosted(11 + workerless as u64, 3);
        world.sends_poison = true;
        world.crash_on_poison = (0..3).filter(|node| *node != workerless).collect();
        world.set_hosting(workerless, Err(HOSTING_ERROR.into()));
        // Three calls in a hundred crash workers.
        world.add_client(500);
        world.wait_for(60 * SECOND, World::are_clients_done);
        world.set_hosting(workerless, Ok(()));
        recover_and_check(&mut world);
    }
}

#[test]
fn members_without_a_worker_stay_while_nothing_waits_for_them() {
    let mut world = hosted(13, 3);
    let leader = world.leader();
    let (view, _) = world.view().unwrap();
    for workerless in (0..3).filter(|node| *node != leader) {
        world.set_hosting(workerless, Err(HOSTING_ERROR.into()));
    }
    world.add_client(100);
    world.run_for(60 * SECOND);
    assert!(world.are_clients_done(), "{}", world.dump());
    assert_eq!(world.view().unwrap().0, view);
}

/// The leader has run the call that crashes the worker of another member. It does not need the
/// result of a third one.
#[test]
fn member_without_a_worker_stays_while_the_leader_does_not_wait_for_it() {
    let mut world = hosted(13, 3);
    world.sends_poison = true;
    let (leader, workerless) = (world.leader(), world.follower());
    let other = 3 - leader - workerless;
    world.set_hosting(workerless, Err(HOSTING_ERROR.into()));
    world.run_for(4 * SECOND);
    let before = (world.id(workerless), world.id(other));
    world.crash_on_poison = [other].into();
    world.add_client(300);
    world.run_for(60 * SECOND);
    assert!(world.are_clients_done(), "{}", world.dump());
    assert!(has_taken_state(&world, other, before.1), "{}", world.dump());
    assert_eq!(world.id(workerless), before.0, "it stays\n{}", world.dump());
}

#[test]
fn degraded_leader_does_not_transfer_leadership_to_a_dead_member() {
    let mut world = World::new(17);
    (world.hosted, world.same_host) = (true, false);
    cluster(&mut world, 3);
    let (old, dead) = (world.leader(), world.follower());
    let other = 3 - old - dead;
    world.set_hosting(other, Err(HOSTING_ERROR.into()));
    world.run_for(SECOND / 10);
    world.crash(dead, End::Killed);
    world.run_for(SECOND);
    world.set_hosting(old, Err(HOSTING_ERROR.into()));
    world.run_for(20 * SECOND);
    let handed = world.notes.iter().find(|(_, _, text)| text.contains("transferring leadership"));
    assert_eq!(handed, None);
    assert!(world.leads(old), "{}", world.dump());
}
