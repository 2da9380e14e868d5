//! Changes of the membership: proven deaths, forced recovery, and requests of operators.

use concoord_core::replica::StopReason;
use concoord_protocol::limits::ADMIN_REQUESTS_MAX;
use concoord_protocol::message::{AdminRequest, AdminResponse, Answer, MemberSelector, Request};
use concoord_protocol::view::{Cause, Role};
use tracing::Level;

use crate::sim::{SECOND, check_calls, cluster, few_or_all_seeds, recover_and_check, seeds};
use crate::world::World;
use crate::world::disk::End;

/// Starts two members on separate hosts.
fn two_hosts(seed: u64, refused_is_dead: bool) -> World {
    let mut world = World::new(seed);
    world.same_host = false;
    world.refused_is_dead = refused_is_dead;
    cluster(&mut world, 2);
    world
}

/// Ends the streams between two nodes, as a reset of a host does.
fn reset_streams(world: &mut World, one: usize, other: usize) {
    world.break_stream(one, other);
    world.break_stream(other, one);
}

/// Sends an admin request on a connection of its own. Returns the connection.
fn send_admin(world: &mut World, node: usize, order: AdminRequest) -> u64 {
    let connection = world.connection();
    world.request(node, connection, Request::Admin(order));
    connection
}

/// The final response to an admin request; `None` while it is in progress.
fn final_response(world: &World, connection: u64) -> Option<AdminResponse> {
    let ends = |answer: &Answer| match answer {
        Answer::Admin(AdminResponse::Waiting(_)) => None,
        Answer::Admin(report) => Some(report.clone()),
        _ => None,
    };
    world.answers(connection).find_map(ends)
}

/// Sends an admin request and waits for its final response.
pub(crate) fn run_admin(world: &mut World, node: usize, what: AdminRequest) -> AdminResponse {
    let connection = send_admin(world, node, what.clone());
    world.run_until(20 * SECOND, |world| final_response(world, connection).is_some());
    let Some(report) = final_response(world, connection) else {
        panic!("{what:?} does not end: {:?}\n{}", world.answers(connection).last(), world.dump());
    };
    report
}

fn assert_done(report: &AdminResponse) {
    assert!(matches!(report, AdminResponse::Done(_)), "{report:?}");
}

fn assert_refused(report: &AdminResponse, because: &str) {
    assert!(matches!(report, AdminResponse::Refused(text) if text.contains(because)), "{report:?}");
}

#[test]
fn survivor_continues_alone_if_refused_connections_prove_death() {
    for (seed, proof) in [(1, true), (2, false)] {
        for dies in [0, 1] {
            let mut world = two_hosts(seed, proof);
            check_calls(&mut world);
            world.crash(dies, End::Killed);
            world.run_for(10 * SECOND);
            assert_eq!(world.recovery_epoch(1 - dies), u64::from(proof), "{}", world.dump());
            if proof {
                check_calls(&mut world);
                let fork = world.view_of(1 - dies).unwrap().fork;
                assert_eq!(fork.cause, Cause::Proven);
            }
        }
    }
}

/// Separates two durable members, and returns the first that fences. The other one waits longer.
fn begin_fence_in_partition(seed: u64) -> (World, usize, usize) {
    let mut world = World::new(seed);
    (world.same_host, world.durable) = (false, true);
    cluster(&mut world, 2);
    check_calls(&mut world);
    world.run_for(SECOND);
    let (first, other) = if world.id(0) < world.id(1) { (0, 1) } else { (1, 0) };
    world.partition(0, 1);
    for tenths in 1..100 {
        world.run_for(SECOND / 10);
        if world.begin_fence(first) {
            assert!(tenths > 20, "it waits for the dead timeout");
            return (world, first, other);
        }
    }
    panic!("it does not fence: {}", world.dump());
}

#[test]
fn fenced_member_loses_no_call_and_fences_nobody_after_its_restart() {
    for seed in 0..4 {
        let (mut world, first, other) = begin_fence_in_partition(seed);
        world.crash(other, End::Killed);
        world.end_fence(first, Ok(()));
        world.start(other, vec![]);
        world.run_for(10 * SECOND);
        assert_eq!((world.recovery_epoch(first), world.recovery_epoch(other)), (1, 0));
        assert!(!world.begin_fence(other));
        world.heal();
        recover_and_check(&mut world);
    }
}

#[test]
fn fence_proves_nothing_after_a_failure_a_pause_or_a_sign_of_life() {
    for case in ["failure", "pause", "restart"] {
        let (mut world, first, other) = begin_fence_in_partition(1);
        if case == "pause" {
            world.pause(first, 2 * SECOND);
        } else if case == "restart" {
            world.crash(other, End::Killed);
            world.start(other, vec![]);
            world.heal();
        }
        world.run_for(3 * SECOND);
        world.end_fence(first, if case == "failure" { Err("it failed".into()) } else { Ok(()) });
        world.run_for(SECOND);
        assert_eq!(world.recovery_epoch(first), 0, "{case}");
        assert!(!world.begin_fence(first), "{case}: the next attempt waits for the timeout");
    }
}

#[test]
fn fence_that_ends_during_a_pause_proves_nothing() {
    let (mut world, first, _) = begin_fence_in_partition(1);
    world.pause(first, 2 * SECOND);
    world.end_fence(first, Ok(()));
    world.run_for(4 * SECOND);
    assert_eq!(world.recovery_epoch(first), 0, "{}", world.dump());
}

/// Refusals for less than a second prove nothing: the service may be restarting or a route may be
/// changing.
#[test]
fn refusals_for_less_than_a_second_prove_nothing() {
    let mut world = two_hosts(3, true);
    (world.cut_links_refuse, world.loss_percent) = (true, 0);
    world.partition(0, 1);
    reset_streams(&mut world, 0, 1);
    world.run_for(9 * SECOND / 10);
    world.heal();
    world.run_for(10 * SECOND);
    assert_eq!((world.recovery_epoch(0), world.recovery_epoch(1)), (0, 0));
    check_calls(&mut world);
}

#[test]
fn dropped_packets_prove_nothing() {
    for seed in seeds(20) {
        let mut world = two_hosts(seed, true);
        world.partition(0, 1);
        if seed % 2 == 0 {
            reset_streams(&mut world, 0, 1);
        }
        world.run_for(30 * SECOND);
        assert_eq!((world.recovery_epoch(0), world.recovery_epoch(1)), (0, 0), "{}", world.dump());
        world.heal();
        check_calls(&mut world);
    }
}

#[test]
fn paused_member_is_not_declared_dead_and_declares_nobody_dead() {
    for seed in seeds(20) {
        let mut world = World::new(seed);
        world.same_host = seed % 2 == 0;
        world.refused_is_dead = true;
        cluster(&mut world, 2);
        let stopped = (seed / 2 % 2) as usize;
        // Shorter than the dead timeout.
        world.pause(stopped, 5 * SECOND / 2);
        world.run_for(10 * SECOND);
        assert_eq!((world.recovery_epoch(0), world.recovery_epoch(1)), (0, 0), "{}", world.dump());
        check_calls(&mut world);
    }
}

/// Two members die and return in turn, and no acknowledged call is lost.
#[test]
fn two_members_that_die_and_return_in_turn_lose_no_call() {
    for seed in seeds(60) {
        let mut world = two_hosts(seed, true);
        for _ in 0..3 {
            world.add_client(40);
        }
        for round in 0..4 {
            let dies = (round + seed as usize / 2) % 2;
            world.crash(dies, End::Killed);
            world.run_until(20 * SECOND, |world| {
                world.view_of(1 - dies).is_some_and(|view| view.members.len() == 1)
            });
            // Node 0 sometimes restarts with its original command, which names no other replica.
            let alone = dies == 0 && world.random.chance(50);
            let through = world.address(1 - dies);
            world.start(dies, if alone { vec![] } else { vec![through] });
            let voter = |world: &World| world.role(1 - dies, dies) == Some(Role::Voter);
            world.wait_for(20 * SECOND, voter);
            world.run_until(5 * SECOND, |world| world.role(dies, dies) == Some(Role::Voter));
        }
        recover_and_check(&mut world);
        assert_eq!(world.recovery_epoch(0), 4, "{}", world.dump());
    }
}

/// While a member is paused, the others promote a third replica, remove the paused one, and die. It
/// must not take itself for the survivor of two.
#[test]
fn member_removed_while_paused_does_not_continue_alone() {
    let seeds = few_or_all_seeds(30, 150);
    let mut removals = 0;
    for seed in seeds.clone() {
        let mut world = World::new(seed);
        (world.same_host, world.refused_is_dead) = (seed % 2 == 0, seed % 2 == 1);
        cluster(&mut world, 2);
        let sleeper = world.random.below(2) as usize;
        let other = 1 - sleeper;
        let third = world.join(other);
        let wait = world.random.below(SECOND);
        world.run_for(wait);
        world.pause(sleeper, 60 * SECOND);
        world.run_for(12 * SECOND);
        let view = world.view_of(other).unwrap();
        let without = view.role(world.id(sleeper)).is_none();
        let grown = without || view.role(world.id(third)) == Some(Role::Voter);
        removals += u64::from(without);
        world.crash(other, End::Killed);
        world.crash(third, End::Killed);
        world.heal();
        world.run_for(10 * SECOND);
        if grown {
            assert_eq!(world.recovery_epoch(sleeper), 0, "{}", world.dump());
        }
    }
    assert!(removals > seeds.end / 5, "{removals}");
}

/// A firewall between two members refuses connections in the name of both, and refusals count as
/// proof of death.
#[test]
fn members_that_both_continued_alone_refuse_each_other_and_log_an_error() {
    for seed in seeds(10) {
        let mut world = two_hosts(seed, true);
        check_calls(&mut world);
        (world.cut_links_refuse, world.expects_split_brain) = (true, true);
        world.partition(0, 1);
        reset_streams(&mut world, 0, 1);
        world.run_for(5 * SECOND);
        assert_eq!((world.recovery_epoch(0), world.recovery_epoch(1)), (1, 1), "{}", world.dump());
        check_split_brain(&mut world);
    }
}

#[test]
fn members_that_were_both_forced_refuse_each_other_and_log_an_error() {
    let mut world = two_hosts(1, false);
    check_calls(&mut world);
    world.expects_split_brain = true;
    world.partition(0, 1);
    world.run_for(5 * SECOND);
    for node in [0, 1] {
        assert_done(&run_admin(&mut world, node, AdminRequest::ForceSolo));
    }
    check_split_brain(&mut world);
}

/// Checks that both replicas log an error, that neither joins the other, and that a newcomer joins
/// one of them at most.
fn check_split_brain(world: &mut World) {
    let before = [world.view_of(0).unwrap(), world.view_of(1).unwrap()];
    assert_ne!(before[0].fork.id, before[1].fork.id);
    world.heal();
    world.run_for(10 * SECOND);
    let after = [world.view_of(0).unwrap(), world.view_of(1).unwrap()];
    assert_eq!(before, after);
    for node in [0, 1] {
        let loud = |(by, level, text): &(usize, Level, String)| {
            *by == node && *level == Level::ERROR && text.contains("can't be merged")
        };
        assert!(world.notes.iter().any(loud), "node {node} logs no error");
    }
    let newcomer = world.add_node();
    let both = vec![world.address(0), world.address(1)];
    world.start(newcomer, both);
    world.run_for(5 * SECOND);
    let voters = [0, 1].map(|node| world.view_of(node).unwrap().members.len());
    assert!(voters[0] + voters[1] <= 3, "the newcomer joined both clusters\n{}", world.dump());
}

#[test]
fn force_solo_is_refused_while_there_is_a_leader() {
    let mut world = World::new(7);
    cluster(&mut world, 3);
    check_calls(&mut world);
    // `force-solo` loses the entries that the replica lacks, so let all catch up.
    world.run_for(SECOND);
    for node in 0..3 {
        assert_refused(&run_admin(&mut world, node, AdminRequest::ForceSolo), "there is a leader");
    }
    let leader = world.leader();
    let (left, other) = ((leader + 1) % 3, (leader + 2) % 3);
    world.crash(leader, End::Killed);
    world.crash(other, End::Killed);
    let early = run_admin(&mut world, left, AdminRequest::ForceSolo);
    assert!(matches!(early, AdminResponse::Refused(_) | AdminResponse::NotNow(_)), "{early:?}");
    world.run_for(3 * SECOND);
    assert_done(&run_admin(&mut world, left, AdminRequest::ForceSolo));
    check_calls(&mut world);
    let view = world.view_of(left).unwrap();
    assert_eq!((view.members.len(), view.recovery_epoch), (1, 1));
    assert_eq!(view.fork.cause, Cause::Forced);
    assert_refused(&run_admin(&mut world, left, AdminRequest::ForceSolo), "alone already");
}

/// Starts three replicas, and cuts a follower off from the others. Returns its node.
fn cluster_with_a_cut_off_follower(world: &mut World) -> usize {
    cluster(world, 3);
    check_calls(world);
    // After `force-solo`, the two others live on, with another state at the same index.
    world.expects_split_brain = true;
    let follower = world.follower();
    world.partition(follower, (follower + 1) % 3);
    world.partition(follower, (follower + 2) % 3);
    follower
}

#[test]
fn force_solo_is_advised_only_after_the_time_for_an_election() {
    for seed in seeds(10) {
        let mut world = World::new(seed);
        let left = cluster_with_a_cut_off_follower(&mut world);

        world.wait_for(2 * SECOND, |world| world.reason(left).contains("no quorum"));
        assert!(!world.reason(left).contains("force-solo"), "seed {seed}");
        world.wait_for(3 * SECOND, |world| world.reason(left).contains("force-solo"));
        assert_done(&run_admin(&mut world, left, AdminRequest::ForceSolo));
    }
}

#[test]
fn pause_does_not_count_as_time_for_an_election() {
    for seed in seeds(10) {
        let mut world = World::new(seed);
        let paused = cluster_with_a_cut_off_follower(&mut world);
        world.pause(paused, 10 * SECOND);

        world.wait_for(11 * SECOND, |world| world.reason(paused).contains("no quorum"));
        assert!(!world.reason(paused).contains("force-solo"), "seed {seed}");
        let early = run_admin(&mut world, paused, AdminRequest::ForceSolo);
        assert!(matches!(early, AdminResponse::NotNow(_)), "seed {seed}: {early:?}");
        world.wait_for(4 * SECOND, |world| world.reason(paused).contains("force-solo"));
        assert_done(&run_admin(&mut world, paused, AdminRequest::ForceSolo));
    }
}

#[test]
fn replica_that_stalls_again_and_again_accepts_force_solo() {
    for seed in seeds(10) {
        let mut world = World::new(seed);
        let stalling = cluster_with_a_cut_off_follower(&mut world);
        // The one second that it runs is shorter than the wait for an election.
        let stall_and_run = |world: &mut World| {
            world.pause(stalling, 2 * SECOND);
            world.run_for(3 * SECOND);
        };

        stall_and_run(&mut world);
        assert!(!world.reason(stalling).contains("force-solo"), "seed {seed}");
        stall_and_run(&mut world);
        stall_and_run(&mut world);
        assert!(world.reason(stalling).contains("force-solo"), "seed {seed}");
        assert_done(&run_admin(&mut world, stalling, AdminRequest::ForceSolo));
    }
}

#[test]
fn followers_that_elect_a_leader_do_not_advise_force_solo() {
    for seed in seeds(30) {
        let mut world = World::new(seed);
        cluster(&mut world, 3);
        check_calls(&mut world);
        world.run_for(2 * SECOND);
        let leader = world.leader();
        let followers = [(leader + 1) % 3, (leader + 2) % 3];
        world.pause(leader, 10 * SECOND);

        world.wait_for(5 * SECOND, |world| {
            let reasons = followers.map(|node| world.reason(node));
            assert!(!reasons.concat().contains("force-solo"), "seed {seed}: {reasons:?}");
            followers.iter().any(|node| world.leads(*node))
        });
    }
}

/// Forces a replica to continue alone after all others are gone, and restarts it. Its state must become
/// the cluster's state.
fn force_solo_and_restart(world: &mut World, node: usize) {
    world.run_for(3 * SECOND);
    assert_done(&run_admin(world, node, AdminRequest::ForceSolo));
    check_calls(world);
    assert_refused(&run_admin(world, node, AdminRequest::ForceSolo), "alone already");
    for end in [End::Killed, End::PowerLost] {
        world.crash(node, end);
        world.start(node, vec![]);
        check_calls(world);
        let view = world.view_of(node).unwrap();
        let members: Vec<_> = view.members.iter().map(|(it, role)| (it.id, *role)).collect();
        assert_eq!(members, [(world.id(node), Role::Voter)]);
        assert!(view.removed_unreplaced().all(|lost| lost.address != world.address(node)));
    }
}

#[test]
fn forced_learner_votes_and_survives_a_restart() {
    for seed in seeds(20) {
        let mut world = World::new(seed);
        world.durable = true;
        cluster(&mut world, 1);
        check_calls(&mut world);
        let learner = add_learner(&mut world);
        assert_eq!(world.role(learner, learner), Some(Role::Learner), "{}", world.dump());
        world.crash(0, End::Killed);
        force_solo_and_restart(&mut world, learner);
    }
}

/// The replica has applied its own removal, and no other member is left to confirm it.
#[test]
fn forced_replica_that_was_removed_survives_a_restart() {
    for others in [1, 2] {
        let mut forced = 0;
        for seed in 0..40 {
            let mut world = World::new(seed);
            (world.same_host, world.durable) = (false, true);
            cluster(&mut world, others + 1);
            check_calls(&mut world);
            let gone = world.follower();
            let leader = world.leader();
            // The leader commits with the disks of the others, and applies the entry late because
            // its own disk is slow.
            world.slow_disk(leader, SECOND);
            let who = MemberSelector::Id(world.id(gone));
            send_admin(&mut world, leader, AdminRequest::Remove(who));
            if others == 1 {
                // The member to be removed has to commit the removal itself.
                let wait = world.random.below(SECOND / 100);
                world.run_for(wait);
                world.crash(leader, End::Killed);
                world.start(leader, vec![]);
            }
            let knows = |world: &World| {
                world.view_of(gone).is_some_and(|view| view.role(world.id(gone)).is_none())
            };
            world.run_until(5 * SECOND, knows);
            if !knows(&world) {
                continue;
            }
            for other in (0..=others).filter(|other| *other != gone) {
                world.crash(other, End::Killed);
            }
            forced += 1;
            force_solo_and_restart(&mut world, gone);
        }
        assert!(forced > 3, "beside {others}: {forced}");
    }
}

/// The other members were not dead. They discard their state and join again.
#[test]
fn members_that_return_after_a_forced_recovery_join_as_newcomers() {
    for seed in seeds(20) {
        let mut world = World::new(seed);
        world.same_host = false;
        cluster(&mut world, 3);
        check_calls(&mut world);
        for other in [1, 2] {
            world.partition(0, other);
        }
        world.partition(1, 2);
        world.run_for(5 * SECOND);
        assert_done(&run_admin(&mut world, 0, AdminRequest::ForceSolo));
        world.heal();
        let whole = |world: &World| world.view_of(0).is_some_and(|view| view.voters().count() == 3);
        world.wait_for(20 * SECOND, whole);
        recover_and_check(&mut world);
        assert!((0..3).all(|node| world.recovery_epoch(node) == 1), "{}", world.dump());
    }
}

/// Its log contained the promotion of a voter, which was never committed.
#[test]
fn forced_replica_discards_uncommitted_membership_changes() {
    let mut forced = 0;
    for seed in 0..60 {
        let mut world = two_hosts(seed, false);
        let leader = world.leader();
        let newcomer = world.join(leader);
        // The leader can't commit any more, but still appends to its log.
        let wait = world.random.below(SECOND);
        world.run_for(wait);
        world.crash(1 - leader, End::Killed);
        world.crash(newcomer, End::Killed);
        world.run_for(8 * SECOND);
        if world.view_of(leader).unwrap().members.len() == 1 {
            continue;
        }
        assert_done(&run_admin(&mut world, leader, AdminRequest::ForceSolo));
        forced += 1;
        check_calls(&mut world);
        let view = world.view_of(leader).unwrap();
        assert_eq!((view.members.len(), view.recovery_epoch), (1, 1), "{}", world.dump());
    }
    assert!(forced > 30, "{forced}");
}

#[test]
fn any_member_can_remove_a_member_which_does_not_return() {
    for seed in seeds(20) {
        for asked in 0..3 {
            let mut world = World::new(seed);
            cluster(&mut world, 3);
            let gone = world.random.below(3) as usize;
            let who = if world.random.chance(50) {
                MemberSelector::Id(world.id(gone))
            } else {
                MemberSelector::Address(world.address(gone))
            };
            assert_done(&run_admin(&mut world, asked, AdminRequest::Remove(who.clone())));
            world.run_for(2 * SECOND);
            assert_eq!(world.stopped(gone), Some(&Ok(StopReason::Dismissed)), "{}", world.dump());
            let left = (gone + 1) % 3;
            assert_eq!(world.view_of(left).unwrap().members.len(), 2);
            check_calls(&mut world);
            assert_refused(&run_admin(&mut world, left, AdminRequest::Remove(who)), "not a member");
            // It can join again as a new member.
            let through = world.address(left);
            world.start(gone, vec![through]);
            world.run_until(10 * SECOND, |world| world.role(left, gone) == Some(Role::Voter));
            assert_eq!(world.role(left, gone), Some(Role::Voter), "{}", world.dump());
        }
    }
}

/// A member that is removed while it is paused learns so when it continues, and does not join
/// again.
#[test]
fn member_removed_while_paused_stops_when_it_resumes() {
    let mut world = World::new(11);
    cluster(&mut world, 3);
    world.pause(2, 5 * SECOND);
    let who = MemberSelector::Id(world.id(2));
    assert_done(&run_admin(&mut world, 0, AdminRequest::Remove(who)));
    world.run_for(10 * SECOND);
    assert!(world.stopped(2).is_some_and(Result::is_ok), "{}", world.dump());
    assert_eq!(world.view_of(0).unwrap().members.len(), 2);
}

#[test]
fn member_is_removed_only_with_a_quorum_before_and_after() {
    let mut world = World::new(12);
    world.same_host = false;
    cluster(&mut world, 1);
    let own = MemberSelector::Address(world.address(0));
    assert_refused(&run_admin(&mut world, 0, AdminRequest::Remove(own)), "the only voter");

    let mut world = World::new(13);
    world.same_host = false;
    cluster(&mut world, 3);
    let leader = world.leader();
    let (silent, other) = ((leader + 1) % 3, (leader + 2) % 3);
    world.pause(silent, 2 * SECOND);
    world.run_for(3 * SECOND / 2);
    let live = MemberSelector::Address(world.address(other));
    assert_refused(&run_admin(&mut world, leader, AdminRequest::Remove(live.clone())), "no quorum");
    world.run_for(5 * SECOND);
    assert_eq!(world.view_of(leader).unwrap().members.len(), 3);

    // Two of three members are gone now. The last one must not remove them.
    world.crash(silent, End::Killed);
    world.crash(other, End::Killed);
    world.run_for(3 * SECOND);
    let report = run_admin(&mut world, leader, AdminRequest::Remove(live));
    assert!(
        matches!(&report, AdminResponse::NotNow(text) if text.contains("no quorum")),
        "{report:?}"
    );
    world.run_for(5 * SECOND);
    assert_eq!(world.view_of(leader).unwrap().members.len(), 3);
}

#[test]
fn learner_does_not_vote_until_it_is_promoted() {
    for asked in 0..3 {
        let mut world = World::new(14);
        cluster(&mut world, 2);
        let learner = world.add_node();
        world.set_learner(learner);
        let through = world.address(0);
        world.start(learner, vec![through]);
        world.run_for(10 * SECOND);
        assert_eq!(world.role(0, learner), Some(Role::Learner), "{}", world.dump());
        assert!(world.has_served(learner), "it does not serve clients\n{}", world.dump());
        check_calls(&mut world);
        let who = MemberSelector::Id(world.id(learner));
        assert_done(&run_admin(&mut world, asked, AdminRequest::Promote(who.clone())));
        world.run_for(SECOND);
        assert!((0..3).all(|node| world.role(node, learner) == Some(Role::Voter)));
        assert_done(&run_admin(&mut world, asked, AdminRequest::Promote(who)));
    }
}

/// Adds a replica that joins through node 0 and stays a learner.
pub(crate) fn add_learner(world: &mut World) -> usize {
    let learner = world.add_node();
    world.set_learner(learner);
    let through = world.address(0);
    world.start(learner, vec![through]);
    world.run_for(5 * SECOND);
    learner
}

#[test]
fn lagging_learner_is_not_promoted() {
    let mut world = World::new(15);
    cluster(&mut world, 1);
    let learner = add_learner(&mut world);
    let who = MemberSelector::Id(world.id(learner));
    // The leader hears the learner, but the learner hears nothing.
    world.sever(0, learner);
    world.add_client(20);
    world.run_for(SECOND);
    let report = run_admin(&mut world, 0, AdminRequest::Promote(who));
    let said = matches!(&report, AdminResponse::Refused(text)
        if text.contains("entries behind") || text.contains("does not answer"));
    assert!(said, "{report:?}");
    world.run_for(2 * SECOND);
    assert_eq!(world.role(0, learner), Some(Role::Learner));
    world.heal();
    world.run_for(5 * SECOND);
    // After the long silence it may have joined again with a new id.
    let who = MemberSelector::Id(world.id(learner));
    assert_done(&run_admin(&mut world, 0, AdminRequest::Promote(who)));
}

#[test]
fn learner_without_a_worker_is_not_promoted() {
    let mut world = World::new(16);
    world.hosted = true;
    cluster(&mut world, 1);
    let learner = add_learner(&mut world);
    let who = MemberSelector::Id(world.id(learner));
    world.set_hosting(learner, Err("its source has changed".into()));
    world.run_for(3 * SECOND);
    assert_refused(
        &run_admin(&mut world, 0, AdminRequest::Promote(who.clone())),
        "can't start a worker",
    );
    world.run_for(SECOND);
    assert_eq!(world.role(0, learner), Some(Role::Learner));
    world.set_hosting(learner, Ok(()));
    world.run_for(5 * SECOND);
    assert_done(&run_admin(&mut world, 0, AdminRequest::Promote(who)));
}

#[test]
fn replica_that_was_started_alone_is_added() {
    for asked in [0, 1] {
        let mut world = World::new(16);
        cluster(&mut world, 2);
        check_calls(&mut world);
        let newcomer = world.add_node();
        world.start(newcomer, vec![]);
        world.run_for(2 * SECOND);
        assert!(world.leads(newcomer), "it has a cluster of its own");
        let address = world.address(newcomer);
        assert_done(&run_admin(&mut world, asked, AdminRequest::Add(address.clone())));
        world.run_for(SECOND);
        assert_eq!(world.role(0, newcomer), Some(Role::Voter), "{}", world.dump());
        assert_refused(
            &run_admin(&mut world, asked, AdminRequest::Add(address)),
            "already a member",
        );
    }
}

#[test]
fn refusal_to_add_a_replica_states_the_reason() {
    let mut world = World::new(17);
    cluster(&mut world, 1);
    let nobody = world.add_node();
    let address = world.address(nobody);
    assert_refused(&run_admin(&mut world, 0, AdminRequest::Add(address)), "no replica listens");
    let used = world.add_node();
    world.start(used, vec![]);
    world.run_for(SECOND);
    world.request(used, 1_000_000, Request::Open);
    world.run_for(SECOND);
    let address = world.address(used);
    assert_refused(
        &run_admin(&mut world, 0, AdminRequest::Add(address.clone())),
        "clients have used it",
    );
    world.join(used);
    world.run_for(5 * SECOND);
    assert_refused(&run_admin(&mut world, 0, AdminRequest::Add(address)), "1 other members");
    assert_eq!(world.view_of(0).unwrap().members.len(), 1);
}

#[test]
fn admin_requests_are_limited_in_total_and_per_connection() {
    let mut world = World::new(18);
    cluster(&mut world, 2);
    // These requests wait for replicas that never answer.
    let places: Vec<_> = (0..ADMIN_REQUESTS_MAX).map(|_| world.add_node()).collect();
    for place in &places {
        world.sever(0, *place);
    }
    let open: Vec<u64> = places
        .into_iter()
        .map(|place| {
            let address = world.address(place);
            send_admin(&mut world, 0, AdminRequest::Add(address))
        })
        .collect();
    world.run_for(SECOND / 10);
    assert!(open.iter().all(|connection| final_response(&world, *connection).is_none()));
    let address = world.address(1);
    world.request(
        0,
        open[0],
        Request::Admin(AdminRequest::Remove(MemberSelector::Address(address.clone()))),
    );
    world.run_for(SECOND / 10);
    assert_refused(&final_response(&world, open[0]).unwrap(), "one request at a time");
    let one_more =
        run_admin(&mut world, 0, AdminRequest::Remove(MemberSelector::Address(address.clone())));
    assert!(matches!(one_more, AdminResponse::NotNow(_)), "{one_more:?}");
    assert_eq!(world.view_of(0).unwrap().members.len(), 2);
    // They fail because nobody answers, and make room for others.
    world.run_for(5 * SECOND);
    assert_refused(&final_response(&world, open[1]).unwrap(), "no answer");
    assert_done(&run_admin(&mut world, 0, AdminRequest::Remove(MemberSelector::Address(address))));
}

/// A leader that is cut off answers neither reads nor calls, and says why.
#[test]
fn leader_that_is_cut_off_answers_no_call_and_reports_the_lost_quorum() {
    for seed in seeds(20) {
        let mut world = World::new(seed);
        world.same_host = false;
        cluster(&mut world, 3);
        let leader = world.leader();
        let connection = 1_500_000;
        world.request(leader, connection, Request::Open);
        world.run_for(SECOND);
        let session = world.answers(connection).find_map(|answer| match answer {
            Answer::Opened(session) => Some(*session),
            _ => None,
        });
        for other in [1, 2] {
            world.partition(leader, (leader + other) % 3);
        }
        for (sequence, method) in [(1, "length"), (2, "length")] {
            let call = concoord_protocol::call::Call {
                session: session.unwrap(),
                sequence,
                acked: 1,
                method: method.into(),
                ..concoord_protocol::call::Call::default()
            };
            world.request(leader, connection, Request::Call(call));
            // The first call comes while it still believes to lead, the second one when the others
            // have a new leader.
            world.run_for(SECOND);
        }
        let replies = |world: &World| {
            world
                .answers(connection)
                .filter(|answer| matches!(answer, Answer::Reply { .. }))
                .count()
        };
        assert_eq!(replies(&world), 0, "seed {seed}");
        let told =
            |answer: &Answer| matches!(answer, Answer::Waiting(text) if text.contains("no quorum"));
        assert!(world.answers(connection).any(told), "seed {seed}");
        assert!((1..3).any(|other| world.leads((leader + other) % 3)), "the others go on");
        world.heal();
        world.run_for(5 * SECOND);
        assert_eq!(replies(&world), 2, "seed {seed}: both calls are answered in the end");
    }
}
