//! Clusters with a witness: a member that votes and stores the log but has no object.

use concoord::Error;
use concoord_protocol::call::{ObjectName, Refusal, SessionId};
use concoord_protocol::message::{AdminRequest, AdminResponse, Answer, MemberSelector, Request};
use concoord_protocol::value::Value;
use concoord_protocol::view::{Role, View};

use crate::sim::{
    ALWAYS, DURABLE, SECOND, add_clients, all, apply_faults, change, check_calls, cluster,
    durable_fault, few_or_all_seeds, for_seeds, recover_and_check, run_under_faults, seeds,
};
use crate::world::World;
use crate::world::disk::End;

/// Nodes 0 and 1 have the object; node 2 is the witness.
const WITNESS: usize = 2;

/// Additional events with a durable witness. Only a witness saves snapshots: the other replicas store
/// checkpoints.
const DURABLE_WITNESS: [&str; 2] = ["snapshot saved", "witness elected"];

fn two_replicas_and_a_witness(world: &mut World) {
    world.witnesses.insert(WITNESS);
    cluster(world, 3);
    world.run_until(20 * SECOND, |world| world.role(0, WITNESS) == Some(Role::Voter));
    check_calls(world);
}

/// Returns the leader and the follower of the two replicas with the object.
fn leader_and_follower(world: &World) -> (usize, usize) {
    if world.leads(0) { (0, 1) } else { (1, 0) }
}

fn voters(world: &World, node: usize) -> usize {
    world.view_of(node).as_ref().map_or(0, |view: &View| view.voters().count())
}

/// No fault costs a call as long as a replica with the object and a majority are left.
#[test]
fn calls_survive_faults_beside_a_witness() {
    for_seeds("calls_survive_faults_beside_a_witness", &ALWAYS, |seed| {
        let mut world = World::new(seed ^ 0x3173_0000);
        world.hosted = world.random.chance(20);
        let replicas = 3 + world.random.below(3) as usize;
        world.witnesses.insert(replicas - 1);
        cluster(&mut world, replicas);
        if world.random.chance(5) {
            (world.padding, world.snapshot_time) = (200_000, SECOND / 10);
        }
        run_under_faults(&mut world, replicas, 100);
        world
    });
}

/// The members have disks. Each disk may be lost as long as the others have its data.
#[test]
fn durable_calls_survive_faults_beside_a_witness() {
    let expected = all(&[&ALWAYS, &DURABLE, &DURABLE_WITNESS]);
    for_seeds("durable_calls_survive_faults_beside_a_witness", &expected, durable_faults);
}

/// Two replicas were asked to stop while the witness was dead. They transferred leadership to each
/// other for ever.
#[test]
fn two_leaving_replicas_keep_one_leader() {
    for seed in seeds(10) {
        let mut world = World::new(seed);
        world.same_host = false;
        two_replicas_and_a_witness(&mut world);
        let (leader, follower) = leader_and_follower(&world);
        let elections = world.counts()["elected"];
        world.crash(WITNESS, End::Killed);
        for node in [follower, leader] {
            world.run_for(SECOND / 5);
            world.leave(node);
        }
        world.run_for(SECOND);
        assert!(world.leads(leader) && world.is_up(follower), "{}", world.dump());
        assert_eq!(world.counts()["elected"], elections);
    }
}

pub(crate) fn durable_faults(seed: u64) -> World {
    let mut world = World::new(seed ^ 0x3174_0000);
    world.durable = true;
    world.hosted = world.random.chance(30);
    world.snapshot_bytes = [2_000, 10_000, 1_000_000][world.random.below(3) as usize];
    let replicas = 3 + world.random.below(3) as usize;
    world.witnesses.insert(replicas - 1);
    cluster(&mut world, replicas);
    add_clients(&mut world, 1..5, 20..140);
    apply_faults(&mut world, 8..24, durable_fault);
    recover_and_check(&mut world);
    world
}

/// Calls survive faults while members join and leave, witnesses included.
#[test]
fn members_come_and_go_beside_a_witness() {
    let mut expected = all(&[&ALWAYS, &DURABLE, &DURABLE_WITNESS, &["removed for silence"]]);
    // Here fewer than one seed in a hundred has this event. The other durable simulations need it.
    expected.retain(|event| *event != "leadership transferred for a slow disk");
    let run = members_change_beside_a_witness;
    for_seeds("members_come_and_go_beside_a_witness", &expected, run);
}

/// A member was cut off until all other members with the object that it knew were gone. A witness
/// may not tell it that it was removed, and it knew nobody else to ask.
#[test]
fn left_behind_member_learns_so_from_a_replica_it_has_never_met() {
    for seed in seeds(10) {
        let mut world = World::new(seed);
        world.same_host = false;
        two_replicas_and_a_witness(&mut world);
        let (leader, cut_off) = leader_and_follower(&world);
        let id = world.id(cut_off);
        (0..4).for_each(|other| world.partition(cut_off, other));
        world.wait_for(20 * SECOND, |world| world.role(leader, cut_off).is_none());
        let newcomer = world.join(leader);
        world.wait_for(20 * SECOND, |world| world.role(newcomer, newcomer) == Some(Role::Voter));
        world.leave(leader);
        world.wait_for(20 * SECOND, |world| !world.is_up(leader));
        world.heal();
        world.wait_for(20 * SECOND, |world| world.id(cut_off) != id && world.has_served(cut_off));
    }
}

fn members_change_beside_a_witness(seed: u64) -> World {
    let mut world = World::new(seed ^ 0x3175_0000);
    world.durable = world.random.chance(70);
    world.hosted = world.random.chance(20);
    world.snapshot_bytes = [1_000, 5_000, 50_000][world.random.below(3) as usize];
    world.snapshot_time = [0, SECOND / 20, SECOND / 2][world.random.below(3) as usize];
    // The second newcomer is a witness as well.
    world.witnesses = [WITNESS, 4].into();
    cluster(&mut world, 3);
    add_clients(&mut world, 1..5, 20..140);
    apply_faults(&mut world, 10..30, change);
    recover_and_check(&mut world);
    world
}

#[test]
fn witness_waits_for_the_last_replica_with_the_object() {
    for seed in seeds(10) {
        restart_last_replica_beside_a_witness(seed);
    }
}

/// The witness and one replica are the only voters, and the witness has proof of the other's death.
pub(crate) fn restart_last_replica_beside_a_witness(seed: u64) -> World {
    let mut world = World::new(seed);
    (world.same_host, world.durable) = (true, true);
    two_replicas_and_a_witness(&mut world);
    let (last, removed) = leader_and_follower(&world);
    world.crash(removed, End::Killed);
    world.wait_for(20 * SECOND, |world| voters(world, WITNESS) == 2);
    check_calls(&mut world);
    world.run_for(SECOND);
    world.crash(last, End::Killed);
    world.run_for(2 * SECOND);
    world.start(last, vec![world.address(WITNESS)]);
    world.add_client(20);
    recover_and_check(&mut world);
    world
}

#[test]
fn either_of_two_replicas_may_die_beside_a_witness() {
    for seed in seeds(20) {
        let mut world = World::new(seed);
        world.same_host = seed % 2 == 0;
        two_replicas_and_a_witness(&mut world);
        let dies = (seed / 2 % 2) as usize;
        world.crash(dies, End::Killed);
        check_calls(&mut world);
        assert!(world.leads(1 - dies), "{}", world.dump());
    }
}

/// If the witness alone has the last calls, it is elected, brings the other replica up to date, and
/// transfers the leadership. No acknowledged call is lost.
#[test]
fn witness_passes_the_last_calls_to_the_replica_with_the_object() {
    for seed in seeds(20) {
        let mut world = World::new(seed);
        world.same_host = false;
        two_replicas_and_a_witness(&mut world);
        let (first, second) = leader_and_follower(&world);
        // The second replica misses some calls, but not for so long that it is removed.
        world.partition(first, second);
        world.partition(WITNESS, second);
        // Some of the clients are connected to replicas that can answer.
        let before = world.calls(first);
        (0..5).for_each(|_| world.add_client(20));
        world.run_until(2 * SECOND, |world| world.calls(first) > before + 5);
        assert!(world.calls(first) > before + 5, "seed {seed}");
        world.crash(first, End::Killed);
        world.heal();
        world.wait_for(30 * SECOND, World::are_clients_done);
        assert!(world.counts().contains_key("witness elected"), "seed {seed}");
        world.run_for(SECOND);
        assert!(world.leads(second), "{}", world.dump());
        crate::history::check(&world.history, &world.list()).unwrap();
    }
}

/// The witness restarts while a replica lags, and its disk keeps no more of the log than it must.
#[test]
fn witness_keeps_log_entries_that_a_replica_lacks() {
    (0..20).for_each(|seed| drop(restart_witness_of_lagging_replica(seed)));
}

pub(crate) fn restart_witness_of_lagging_replica(seed: u64) -> World {
    let mut world = World::new(seed);
    (world.same_host, world.durable) = (false, true);
    world.snapshot_bytes = 1_000;
    two_replicas_and_a_witness(&mut world);
    let (first, second) = leader_and_follower(&world);
    world.partition(first, second);
    world.partition(WITNESS, second);
    let before = world.calls(first);
    (0..5).for_each(|_| world.add_client(20));
    world.run_until(SECOND, |world| world.calls(first) > before + 20);
    world.crash(WITNESS, End::Killed);
    world.start(WITNESS, vec![]);
    world.crash(first, End::Killed);
    recover_and_check(&mut world);
    world
}

/// The witness has compacted its log, so the returning replica can't get all entries from it. The
/// replicas refuse calls and report the missing replica, and serve again once that one is back.
#[test]
fn no_replica_serves_while_only_a_dead_one_has_the_last_calls() {
    for seed in few_or_all_seeds(2, 6) {
        let mut world = World::new(seed);
        world.same_host = false;
        world.durable = true;
        world.snapshot_bytes = 20_000;
        two_replicas_and_a_witness(&mut world);
        let (first, second) = leader_and_follower(&world);
        world.crash(second, End::Killed);
        // More than the witness keeps for the dead replica, before that one is removed.
        world.padding = 3_000_000;
        (0..4).for_each(|_| world.add_client(40));
        let is_cut = |world: &World| world.log_on_disk(WITNESS).0 > world.log_on_disk(second).1;
        world.run_until(2 * SECOND, is_cut);
        assert!(is_cut(&world), "seed {seed}: {} calls", world.calls(first));
        assert_eq!(voters(&world, first), 3);
        world.padding = 0;
        world.crash(first, End::Killed);
        let address = world.address(first);
        world.start(second, vec![world.address(WITNESS)]);
        world.run_for(20 * SECOND);
        assert!(!world.leads(second), "{}", world.dump());
        let reason = world.reason(second);
        assert!(reason.contains("the witness at"), "{reason}");
        assert!(reason.contains(&format!("{address} can't be reached")), "{reason}");
        world.start(first, vec![]);
        recover_and_check(&mut world);
    }
}

#[test]
fn witness_never_continues_alone() {
    for seed in seeds(10) {
        let mut world = World::new(seed);
        (world.same_host, world.refused_is_dead) = (true, true);
        two_replicas_and_a_witness(&mut world);
        let (first, second) = leader_and_follower(&world);
        world.crash(second, End::Killed);
        world.run_until(20 * SECOND, |world| voters(world, first) == 2);
        check_calls(&mut world);
        world.crash(first, End::Killed);
        world.run_for(20 * SECOND);
        assert_eq!((voters(&world, WITNESS), world.recovery_epoch(WITNESS)), (2, 0));
        assert!(!world.leads(WITNESS), "{}", world.dump());
        let connection = world.connection();
        world.request(WITNESS, connection, Request::Admin(AdminRequest::ForceSolo));
        world.run_for(SECOND);
        let said: Vec<_> = world.answers(connection).collect();
        assert!(
            matches!(said[..], [Answer::Admin(AdminResponse::Refused(text))] if text.contains("witness")),
            "{said:?}"
        );
    }
}

/// A removed replica discards its state because the others have it. A witness has no state, so a
/// replica must not discard the last copy because a witness reports the removal.
#[test]
fn replica_keeps_its_state_if_only_a_witness_reports_its_removal() {
    for seed in seeds(10) {
        let mut world = World::new(seed);
        (world.same_host, world.durable) = (false, true);
        two_replicas_and_a_witness(&mut world);
        let (first, second) = leader_and_follower(&world);
        world.crash(second, End::Killed);
        world.run_until(20 * SECOND, |world| {
            voters(world, first) == 2 && voters(world, WITNESS) == 2
        });
        assert_eq!(voters(&world, WITNESS), 2, "{}", world.dump());
        world.crash(first, End::Killed);
        let copy = world.id(second);
        world.start(second, vec![world.address(WITNESS)]);
        world.run_for(20 * SECOND);
        assert_eq!((world.id(second), world.recovery_epoch(second)), (copy, 0), "{}", world.dump());
        if seed % 2 == 0 {
            // The replica with the latest state is back, and reports the removal as well.
            world.start(first, vec![]);
            check_calls(&mut world);
            assert_ne!(world.id(second), copy);
        } else {
            // That replica never returns, and an operator forces the other one to continue. The log
            // then lacks what the first one has committed with the witness.
            world.expects_split_brain = true;
            let connection = world.connection();
            world.request(second, connection, Request::Admin(AdminRequest::ForceSolo));
            world.run_for(SECOND);
            check_calls(&mut world);
            assert_eq!((world.id(second), world.recovery_epoch(second)), (copy, 1));
            // The witness, in whose view this replica was removed, joins it with an empty disk.
            world.crash(WITNESS, End::Killed);
            world.lose_disk(WITNESS);
            world.start(WITNESS, vec![world.address(second)]);
            world.run_for(5 * SECOND);
            assert_eq!(world.role(second, WITNESS), Some(Role::Learner), "{}", world.dump());
        }
    }
}

#[test]
fn replica_continues_alone_after_the_proven_death_of_a_witness() {
    let mut world = World::new(3);
    (world.same_host, world.durable) = (true, true);
    two_replicas_and_a_witness(&mut world);
    let (first, second) = leader_and_follower(&world);
    world.crash(second, End::Killed);
    world.run_until(20 * SECOND, |world| voters(world, first) == 2);
    check_calls(&mut world);
    world.crash(WITNESS, End::Killed);
    check_calls(&mut world);
    assert_eq!(world.recovery_epoch(first), 1);
}

/// Beside one replica with the object, a voting witness would only be one more member that can
/// fail.
#[test]
fn witness_votes_once_two_replicas_with_the_object_vote() {
    let mut world = World::new(4);
    world.witnesses.insert(1);
    for _ in 0..3 {
        world.add_node();
    }
    world.start(0, vec![]);
    world.run_for(SECOND);
    let first = world.address(0);
    world.start(1, vec![first.clone()]);
    world.run_for(5 * SECOND);
    assert_eq!(world.role(0, 1), Some(Role::Learner));
    assert!(!world.has_served(1) && world.reason(1).contains("once two"), "{}", world.reason(1));
    world.start(2, vec![first]);
    world.run_until(10 * SECOND, |world| world.has_served(1));
    assert_eq!((world.role(0, 1), world.role(0, 2)), (Some(Role::Voter), Some(Role::Voter)));
    // The last replica with the object can't be removed.
    for (node, ends) in [(2, true), (0, false)] {
        let who = MemberSelector::Id(world.id(node));
        let connection = world.connection();
        world.request(0, connection, Request::Admin(AdminRequest::Remove(who)));
        world.run_for(3 * SECOND);
        let done = world
            .answers(connection)
            .any(|answer| matches!(answer, Answer::Admin(AdminResponse::Done(_))));
        assert_eq!(done, ends, "{:?}", world.answers(connection).collect::<Vec<_>>());
    }
}

/// An operator can promote a witness nevertheless.
#[test]
fn operator_can_promote_a_witness_beside_one_replica() {
    let mut world = World::new(6);
    world.witnesses.insert(1);
    for _ in 0..2 {
        world.add_node();
    }
    world.start(0, vec![]);
    world.run_for(SECOND);
    world.start(1, vec![world.address(0)]);
    world.run_for(3 * SECOND);
    let connection = world.connection();
    let promote = AdminRequest::Promote(MemberSelector::Id(world.id(1)));
    world.request(0, connection, Request::Admin(promote));
    world.run_until(10 * SECOND, |world| world.has_served(1));
    assert_eq!(world.role(0, 1), Some(Role::Voter));
    check_calls(&mut world);
    // It can leave again, and the other replica continues.
    world.leave(1);
    world.run_for(3 * SECOND);
    assert_eq!(voters(&world, 0), 1);
    check_calls(&mut world);
}

/// A witness answers requests that need no object. It disconnects other clients.
#[test]
fn witness_disconnects_clients() {
    let mut world = World::new(5);
    two_replicas_and_a_witness(&mut world);
    let connection = world.connection();
    world.request(WITNESS, connection, Request::Backup);
    world.request(WITNESS, connection, Request::Status);
    world.run_for(SECOND);
    let said: Vec<_> = world.answers(connection).collect();
    assert!(matches!(said[..], [Answer::NoBackup(_), Answer::Status(_)]), "{said:?}");
    let disconnected = |world: &World| world.counts().get("disconnected").copied().unwrap_or(0);
    let before = disconnected(&world);
    for request in
        [Request::Open, Request::KeepAlive(SessionId(1)), Request::Interface(String::new())]
    {
        let connection = world.connection();
        world.request(WITNESS, connection, request);
        world.run_for(SECOND);
        assert_eq!(world.answers(connection).count(), 0);
    }
    assert_eq!(disconnected(&world), before + 3);
    let view = world.view_of(WITNESS).unwrap();
    assert_eq!((view.voters().count(), view.voters_with_objects().count()), (3, 2));
}

/// A call that crashes its object everywhere is skipped. The witness takes no part in that
/// decision.
#[test]
fn call_that_crashes_everywhere_is_skipped_beside_a_witness() {
    for seed in 0..5 {
        let mut world = World::new(seed);
        (world.hosted, world.sends_poison) = (true, true);
        world.crash_on_poison = [0, 1].into();
        two_replicas_and_a_witness(&mut world);
        for _ in 0..3 {
            world.add_client(40);
        }
        recover_and_check(&mut world);
    }
}

/// One of two voters with objects is too few to skip a call. So the leader must remove the silent
/// voter, although the leader's own worker has failed.
#[test]
fn crashing_call_is_skipped_beside_a_witness_and_a_silent_replica() {
    for seed in seeds(10) {
        let mut world = World::new(seed);
        world.hosted = true;
        world.same_host = false;
        world.clients_follow_leader = true;
        world.crash_on_poison = [0, 1].into();
        two_replicas_and_a_witness(&mut world);
        let client = world.client();
        world.call(client, ObjectName::default(), "length", vec![]).unwrap();
        let (leader, silent) = leader_and_follower(&world);
        world.partition(silent, leader);
        world.partition(silent, WITNESS);
        let result = world.call(client, ObjectName::default(), "append", vec![Value::Int(-1)]);
        assert!(matches!(result, Err(Error::Refusal(Refusal::ObjectCrashed))), "{result:?}");
        assert_eq!(world.role(leader, silent), None, "{}", world.dump());
    }
}
