//! Regression tests. Each one reproduces a situation in which a former version lost data, split the
//! cluster, blocked it, or exceeded a limit.

use bytes::Bytes;
use concoord_protocol::call::{Call, SessionId};
use concoord_protocol::limits::{
    ARGUMENT_BYTES_MAX, CHECKPOINT_ENTRY_BYTES, CONNECTION_SESSIONS_MAX, FORWARDED_BYTES_MAX,
};
use concoord_protocol::message::{Answer, Request};
use concoord_protocol::view::Role;

use crate::sim::{SECOND, check_calls, cluster, recover_and_check, seeds};
use crate::world::World;
use crate::world::disk::End;

/// Adds a replica through a member, and waits until a member knows that the newcomer votes. Returns
/// `None` if the newcomer knows it, too.
fn unaware_voter(world: &mut World, through: usize, member: usize) -> Option<usize> {
    let newcomer = world.join(through);
    world.wait_for(20 * SECOND, |world| world.role(member, newcomer) == Some(Role::Voter));
    (world.role(newcomer, newcomer) != Some(Role::Voter)).then_some(newcomer)
}

/// The leader dies right after it has promoted a learner, before the learner knows of it. The only
/// other voter needs its vote.
#[test]
fn promoted_learner_votes_before_it_knows_of_its_promotion() {
    for seed in 0..20 {
        let mut world = World::new(seed);
        world.same_host = false;
        cluster(&mut world, 2);
        let leader = if world.leads(0) { 0 } else { 1 };
        let other = 1 - leader;
        let Some(_) = unaware_voter(&mut world, leader, other) else { continue };
        world.crash(leader, End::Killed);
        check_calls(&mut world);
    }
}

/// The leader has promoted a learner, and steps down because the learner's disk is full. The
/// learner does not know yet that it is a voter, and the leader needs its vote.
#[test]
fn promoted_learner_forgets_a_silent_leader_before_it_knows_of_its_promotion() {
    let mut seen = 0;
    for seed in 0..40 {
        let mut world = World::new(seed);
        (world.same_host, world.durable) = (false, true);
        cluster(&mut world, 1);
        let Some(newcomer) = unaware_voter(&mut world, 0, 0) else { continue };
        seen += 1;
        world.fill_disk(newcomer);
        world.run_for(3 * SECOND);
        world.heal();
        check_calls(&mut world);
    }
    assert!(seen > 0, "every newcomer knew that it votes");
}

/// After a replica has been added, a member that lags behind the log waits for the next checkpoint.
/// If that checkpoint fails, the member gets the last complete one, and the log since then.
#[test]
fn lagging_member_gets_the_last_checkpoint_while_new_ones_fail() {
    for seed in seeds(20) {
        catch_up_while_checkpoints_fail(seed);
    }
}

pub(crate) fn catch_up_while_checkpoints_fail(seed: u64) -> World {
    let received = |world: &World| world.counts().get("snapshot received").copied();
    let mut world = World::new(seed);
    let lags = leave_one_replica_behind(&mut world);
    world.failed_checkpoints_percent = 100;
    let newcomer = world.join(world.leader());
    world.wait_for(SECOND, |world| world.role(world.leader(), newcomer).is_some());

    restart_quorum_with(&mut world, lags);
    let before = received(&world);
    world.run_until(10 * SECOND, |world| received(world) > before && world.has_served(lags));
    assert!(received(&world) > before, "the lagging member gets no snapshot");
    world.failed_checkpoints_percent = 0;
    recover_and_check(&mut world);
    world
}

/// A member that lags behind the log is needed for a quorum. That member can't wait for a new
/// checkpoint, because a checkpoint is an entry of the log, and so needs a quorum.
#[test]
fn lagging_member_that_a_quorum_needs_gets_the_last_checkpoint() {
    let received = |world: &World| world.counts().get("snapshot received").copied();
    for seed in seeds(20) {
        let mut world = World::new(seed);

        lagging_quorum(&mut world);
        let before = received(&world);
        recover_and_check(&mut world);
        assert_ne!(received(&world), before, "seed {seed}: no snapshot was needed");
    }
}

/// Leaves two of three replicas running, one of which lags behind the log of the other.
pub(crate) fn lagging_quorum(world: &mut World) {
    let lags = leave_one_replica_behind(world);
    restart_quorum_with(world, lags);
    world.add_client(20);
}

/// Kills one of three replicas, and lets the others delete the log that it lacks. Returns its node.
fn leave_one_replica_behind(world: &mut World) -> usize {
    (world.durable, world.hosted, world.has_sets) = (true, true, true);
    (world.same_host, world.snapshot_bytes) = (false, 2_000);
    cluster(world, 3);
    let lags = world.random.below(3) as usize;
    world.crash(lags, End::Killed);
    for _ in 0..3 {
        world.add_client(30);
    }
    // Before the stopped replica is removed for its silence.
    world.run_for(2 * SECOND);
    lags
}

/// Cuts the power of all replicas. Then starts the replica that lags, and one of the two others.
fn restart_quorum_with(world: &mut World, lags: usize) {
    for node in world.up() {
        world.crash(node, End::PowerLost);
    }
    world.start((lags + 1) % 3, vec![]);
    world.start(lags, vec![]);
}

/// A lagging replica may need all entries since the last checkpoint.
#[test]
fn state_gets_a_new_checkpoint_after_a_long_log() {
    let checkpoints = |world: &World| world.counts().get("changes saved").copied();
    let mut world = World::new(7);
    (world.hosted, world.has_sets, world.padding) = (true, true, 200_000);
    world.snapshot_bytes = 1 << 30;
    cluster(&mut world, 2);
    world.run_for(SECOND);
    let before = checkpoints(&world);
    world.add_client(CHECKPOINT_ENTRY_BYTES / 200_000);
    world.run_until(60 * SECOND, World::are_clients_done);
    assert_eq!(checkpoints(&world), before, "the checkpoint came too early");
    world.add_client(100);
    world.wait_for(60 * SECOND, |world| world.are_clients_done() && checkpoints(world) > before);
}

/// Many large calls arrive in one turn, at the leader and at a follower.
#[test]
fn no_message_exceeds_the_frame_limit_whatever_clients_send() {
    let mut world = World::new(1);
    world.checks_frames = true;
    cluster(&mut world, 3);
    for node in 0..3 {
        flood(&mut world, node, SessionId(node as u64 + 1), 12);
        world.run_for(SECOND);
        assert_eq!(world.calls(0), 12 * (node as u64 + 1));
    }
}

/// Opens a session and makes one turn handle many of its largest calls.
fn flood(world: &mut World, node: usize, session: SessionId, calls: u64) {
    world.request(node, 1_000_000, Request::Open);
    world.run_for(SECOND);
    world.pause(node, SECOND / 10);
    for sequence in 1..=calls {
        let (acked, method) = (1, "append".into());
        let arguments = Bytes::from(vec![0; ARGUMENT_BYTES_MAX]);
        let call = Call { session, sequence, acked, method, arguments, ..Call::default() };
        world.request(node, 1_000_000, Request::Call(call));
    }
}

/// A follower queues the calls of its clients until the leader has handled those that it forwarded
/// before.
#[test]
fn follower_forwards_each_call_once_and_a_bounded_number_of_bytes_at_a_time() {
    const CALLS: u64 = 12;
    let mut world = World::new(6);
    world.checks_frames = true;
    cluster(&mut world, 3);
    let follower = world.follower();
    flood(&mut world, follower, SessionId(1), CALLS);
    world.forwarded_bytes = 0;
    world.run_until(SECOND, |world| world.forwarded_bytes > 0);
    let most = FORWARDED_BYTES_MAX + ARGUMENT_BYTES_MAX;
    assert!((1..most).contains(&world.forwarded_bytes), "{} bytes at once", world.forwarded_bytes);
    world.run_for(10 * SECOND);
    assert_eq!(world.calls(follower), CALLS);
    let all = CALLS as usize * ARGUMENT_BYTES_MAX;
    assert!(
        world.forwarded_bytes < all + ARGUMENT_BYTES_MAX / 2,
        "{} of {all}",
        world.forwarded_bytes
    );
}

/// Requests that were on their way to the leader when the stream broke are sent again, although the
/// leader is the same.
#[test]
fn requests_lost_with_a_stream_are_sent_again_to_the_same_leader() {
    for seed in seeds(100) {
        let mut world = World::new(seed);
        world.same_host = false;
        cluster(&mut world, 3);
        let leader = world.leader();
        let follower = (leader + 1) % 3;
        world.request(follower, 1_000_000, Request::Open);
        world.run_for(1);
        world.break_stream(follower, leader);
        world.break_stream(leader, follower);
        world.run_for(10 * SECOND);
        assert!(world.sessions(leader) > 0, "{}", world.dump());
    }
}

/// The snapshot takes longer than the leader takes to truncate the log behind it.
#[test]
fn newcomer_catches_up_under_load_despite_a_slow_snapshot() {
    let mut world = World::new(3);
    (world.padding, world.snapshot_time) = (128_000, SECOND / 2);
    cluster(&mut world, 2);
    for _ in 0..4 {
        world.add_client(2_000);
    }
    let newcomer = world.join(0);
    world.run_until(20 * SECOND, |world| world.has_served(newcomer) || world.are_clients_done());
    assert!(world.has_served(newcomer), "{}", world.dump());
    assert!(!world.are_clients_done(), "there was no load\n{}", world.dump());
}

/// A paused process receives nothing. That does not mean that its clients were silent.
#[test]
fn pause_of_the_leader_expires_no_session() {
    let mut world = World::new(4);
    cluster(&mut world, 1);
    world.request(0, 1_000_000, Request::Open);
    world.run_for(SECOND);
    assert_eq!(world.sessions(0), 1);
    world.pause(0, 30 * SECOND);
    world.run_for(31 * SECOND);
    world.request(0, 1_000_000, Request::KeepAlive(SessionId(1)));
    world.run_for(SECOND);
    assert_eq!(world.sessions(0), 1, "{}", world.dump());
}

#[test]
fn sessions_per_connection_are_limited() {
    let mut world = World::new(5);
    cluster(&mut world, 1);
    for _ in 0..1_000 {
        world.request(0, 1_000_000, Request::Open);
    }
    world.run_for(SECOND);
    assert_eq!(world.sessions(0), CONNECTION_SESSIONS_MAX as u64);
}

/// A call crashes the object on two replicas and runs on the third. In whatever order the replicas
/// learn of that, all have the same state in the end.
#[test]
fn replicas_agree_on_a_call_that_crashed_on_only_two_of_them() {
    for seed in seeds(60) {
        let mut world = World::new(seed);
        (world.hosted, world.sends_poison) = (true, true);
        cluster(&mut world, 3);
        world.crash_on_poison = (0..3).filter(|node| *node as u64 != seed % 3).collect();
        world.add_client(60);
        world.wait_for(60 * SECOND, World::are_clients_done);
        world.run_for(30 * SECOND);
        let digests = world.digests();
        let agree = digests.iter().all(|(_, digest, _)| *digest == digests[0].1);
        assert!(agree && digests.len() == 3, "{digests:?}\n{}", world.dump());
    }
}

/// The leader that knows of a crash is paused before the cluster has committed to skip the call.
#[test]
fn crashing_call_is_skipped_although_the_leader_changes() {
    for seed in seeds(40) {
        let mut world = World::new(seed);
        (world.hosted, world.sends_poison) = (true, true);
        cluster(&mut world, 3);
        world.crash_on_poison = (0..3).collect();
        world.add_client(60);
        world.loss_percent = 300;
        for _ in 0..20 {
            let time = world.random.below(SECOND / 2);
            world.run_for(time);
            if let Some(leader) = (0..3).find(|node| world.leads(*node)) {
                world.pause(leader, SECOND);
            }
        }
        world.heal();
        world.wait_for(60 * SECOND, World::are_clients_done);
    }
}

/// A newcomer is told to stop when it has become a voter and does not know it yet.
#[test]
fn newcomer_that_leaves_at_once_does_not_cost_the_quorum() {
    for seed in 0..20 {
        let mut world = World::new(seed);
        world.same_host = false;
        cluster(&mut world, 1);
        let Some(newcomer) = unaware_voter(&mut world, 0, 0) else { continue };
        world.leave(newcomer);
        check_calls(&mut world);
    }
}

/// A first replica that starts late in a run waits for greetings as long as any other.
#[test]
fn restarted_first_replica_waits_for_greetings_late_in_a_run() {
    for seed in seeds(20) {
        let mut world = World::new(seed);
        world.same_host = true;
        cluster(&mut world, 2);
        world.run_for(60 * SECOND);
        world.crash(0, End::Killed);
        world.run_for(SECOND);
        world.start(0, vec![]);
        world.run_for(SECOND / 20);
        assert!(!world.has_served(0), "seed {seed}: it did not wait");
        world.run_until(20 * SECOND, |world| world.role(1, 0) == Some(Role::Voter));
        assert_eq!(world.role(1, 0), Some(Role::Voter), "{}", world.dump());
    }
}

/// Returns a cluster of two in which the first replica has been restarted and has the given role. It
/// has lost its file of members, and the greeting came late, so it has served an empty cluster before.
fn greeted_late(seed: u64, role: Role) -> World {
    let mut world = World::new(seed);
    world.same_host = true;
    cluster(&mut world, 2);
    check_calls(&mut world);
    world.crash(0, End::Killed);
    world.run_for(SECOND);
    world.partition(0, 1);
    world.replace_disk(0);
    world.start(0, vec![]);
    world.wait_for(SECOND, |world| world.has_served(0));
    assert_eq!(world.role(0, 1), None, "seed {seed}");
    world.heal();
    world.wait_for(20 * SECOND, |world| {
        world.role(0, 1).is_some() && world.role(0, 0) == Some(role)
    });
    world
}

#[test]
fn first_replica_that_is_greeted_late_continues_alone_once_it_votes() {
    for seed in seeds(100) {
        let mut world = greeted_late(seed, Role::Voter);
        world.crash(1, End::Killed);
        world.wait_for(SECOND, |world| world.leads(0) && world.recovery_epoch(0) == 2);
        check_calls(&mut world);
        recover_and_check(&mut world);
    }
}

/// The only voter answers calls without the learner, so the learner may lack some.
#[test]
fn first_replica_that_is_greeted_late_does_not_continue_alone_as_a_learner() {
    for seed in seeds(20) {
        let mut world = greeted_late(seed, Role::Learner);
        world.crash(1, End::Killed);
        world.run_for(30 * SECOND);
        assert_eq!((world.role(0, 0), world.recovery_epoch(0)), (Some(Role::Learner), 1));
        assert!(!world.has_ready_leader(), "seed {seed}");
    }
}

/// The member whose greeting a first replica follows is killed, and returns with only that replica in `-b`.
#[test]
fn restarted_first_replica_joins_although_its_greeter_is_gone() {
    for seed in seeds(20) {
        let mut world = World::new(seed);
        world.same_host = true;
        cluster(&mut world, 3);
        world.crash(0, End::Killed);
        world.run_for(5 * SECOND);
        world.partition(0, 2);
        world.replace_disk(0);
        world.start(0, vec![]);
        let first_id = world.id(0);
        world.wait_for(20 * SECOND, |world| world.id(0) != first_id);
        world.crash(1, End::Killed);
        world.run_for(3 * SECOND);
        world.start(1, vec![world.address(0)]);
        world.heal();
        for node in [0, 1] {
            world.wait_for(20 * SECOND, |world| world.role(2, node) == Some(Role::Voter));
        }
    }
}

/// Two clusters have had a member at the address of the first replica, and both greet it.
#[test]
fn restarted_first_replica_stays_with_the_cluster_that_has_greeted_it_first() {
    for seed in seeds(10) {
        let mut world = World::new(seed);
        (world.same_host, world.expects_split_brain) = (true, true);
        cluster(&mut world, 3);
        let elsewhere = world.add_node();
        world.start(elsewhere, vec![]);
        world.crash(0, End::Killed);
        world.run_for(5 * SECOND);
        world.start(0, vec![world.address(elsewhere)]);
        world.wait_for(20 * SECOND, |world| world.role(elsewhere, 0) == Some(Role::Voter));
        world.run_for(SECOND);
        world.crash(0, End::Killed);
        world.run_for(5 * SECOND);

        world.partition(0, 2);
        world.partition(0, elsewhere);
        world.replace_disk(0);
        world.start(0, vec![]);
        let first_id = world.id(0);
        world.wait_for(20 * SECOND, |world| world.id(0) != first_id);
        world.crash(1, End::Killed);
        world.heal();
        world.partition(0, 2);
        world.run_for(5 * SECOND);
        assert_eq!(world.role(elsewhere, 0), None, "seed {seed}");
        world.heal();
        world.wait_for(20 * SECOND, |world| world.role(2, 0) == Some(Role::Voter));
    }
}

/// A replica with `-b` does not ask to join another cluster that greets it.
#[test]
fn replica_that_names_a_cluster_joins_no_greeter() {
    for seed in seeds(5) {
        let mut world = World::new(seed);
        world.same_host = true;
        cluster(&mut world, 2);
        let elsewhere = world.add_node();
        world.crash(1, End::Killed);
        world.run_for(SECOND);
        world.start(1, vec![world.address(elsewhere)]);
        world.run_for(10 * SECOND);
        assert_eq!(world.role(0, 1), None, "seed {seed}");
    }
}

/// A cluster greets the address of a killed member, where a replica for another cluster starts.
#[test]
fn joining_replica_prefers_its_bootstrap_to_an_earlier_greeting() {
    for seed in seeds(20) {
        let mut world = World::new(seed);
        (world.same_host, world.expects_split_brain) = (true, true);
        cluster(&mut world, 2);
        let elsewhere = world.add_node();
        world.start(elsewhere, vec![]);
        world.crash(1, End::Killed);
        world.run_for(SECOND);
        world.partition(1, elsewhere);
        world.start(1, vec![world.address(elsewhere)]);
        world.run_for(SECOND);
        world.heal();
        world.wait_for(20 * SECOND, |world| world.role(elsewhere, 1) == Some(Role::Voter));
    }
}

/// A member has missed two recovery epochs. At the address of a former member it finds a newcomer
/// that is still joining and accepts all connections. The newcomer must tell it that it was left
/// behind.
#[test]
fn left_behind_member_learns_so_from_a_joining_replica() {
    for seed in seeds(20) {
        let mut world = World::new(seed);
        (world.same_host, world.durable) = (true, true);
        cluster(&mut world, 2);
        world.crash(0, End::Killed);
        world.run_for(SECOND);
        let newcomer = world.join(1);
        world.run_until(20 * SECOND, |world| world.role(newcomer, newcomer) == Some(Role::Voter));
        world.crash(1, End::Killed);
        world.run_for(SECOND);
        // Both return at once. Node 1 joins again, and node 0 connects to it meanwhile.
        world.start(1, vec![]);
        world.start(0, vec![]);
        let all = |world: &World| (0..3).all(|node| world.has_served(node));
        world.wait_for(20 * SECOND, all);
    }
}

/// A member is about to continue alone, and its slow disk has not persisted that yet, when the
/// other one returns with its own disk. They must not meet: if the first one died as well, each
/// would take itself for the survivor.
#[test]
fn at_most_one_of_two_members_continues_alone() {
    for seed in seeds(40) {
        let mut world = World::new(seed);
        (world.same_host, world.durable) = (true, true);
        cluster(&mut world, 2);
        world.slow_disk(0, 2 * SECOND);
        world.crash(1, End::Killed);
        world.run_for(SECOND / 100);
        let through = world.address(0);
        world.start(1, vec![through]);
        world.run_for(SECOND / 2);
        world.crash(0, End::Killed);
        world.run_for(2 * SECOND);
        world.start(0, vec![]);
        world.add_client(20);
        recover_and_check(&mut world);
    }
}

/// A removed member commits its own removal as the leader, because the power failed when the
/// removal was in both logs. It must tell the other one, which would need both votes for ever
/// otherwise.
#[test]
fn leader_that_commits_its_own_removal_notifies_the_other_member() {
    for seed in seeds(60) {
        let mut world = World::new(seed);
        (world.same_host, world.durable) = (false, true);
        cluster(&mut world, 2);
        let follower = if world.leads(0) { 1 } else { 0 };
        world.remove(follower, 1 - follower);
        let time = 200 + world.random.below(800);
        world.run_for(time);
        for node in world.up() {
            world.crash(node, End::PowerLost);
        }
        let through = world.address(0);
        world.start(0, vec![]);
        world.start(1, vec![through]);
        check_calls(&mut world);
    }
}

#[test]
fn member_does_not_continue_alone_if_another_one_missed_a_removal() {
    for seed in seeds(100) {
        let mut world = World::new(seed);
        hidden_removal(&mut world);
        recover_and_check(&mut world);
    }
}

/// The leader and a second member commit the removal of that member while the disk of the third is
/// slow. Both others die, and the leader sees that the process of the third is gone. They return
/// with disks that do not contain the removal, so they count three members and are a majority of
/// them. They elect a leader in a term in which the first one may lead alone.
pub(crate) fn hidden_removal(world: &mut World) {
    (world.same_host, world.durable) = (true, true);
    cluster(world, 3);
    let leader = world.leader();
    let (sleeper, removed) = ((leader + 1) % 3, (leader + 2) % 3);
    world.slow_disk(sleeper, 2 * SECOND);
    world.remove(removed, leader);
    world.run_until(SECOND, |world| world.role(leader, removed).is_none());
    for node in [sleeper, removed] {
        world.crash(node, End::PowerLost);
    }
    world.add_client(20);
    world.run_for(SECOND);
    world.crash(leader, End::Killed);
    let through = world.address(leader);
    for _ in 0..4 {
        for node in [sleeper, removed] {
            world.start(node, vec![through.clone()]);
        }
        let time = world.random.below(2 * SECOND);
        world.run_for(time);
        for node in [sleeper, removed] {
            world.crash(node, End::Killed);
        }
    }
    for node in [leader, sleeper, removed] {
        let bootstrap = if node == 0 { vec![] } else { vec![world.address(0)] };
        world.start(node, bootstrap);
    }
    world.heal();
}

/// Whatever happens to the messages between replicas, a client that asks for a session and stays
/// connected gets an answer.
#[test]
fn client_that_waits_for_a_session_gets_one() {
    for seed in seeds(100) {
        let mut world = World::new(seed);
        world.snapshot_bytes = 1_000;
        cluster(&mut world, 3);
        world.add_client(300);
        let mut asked = Vec::new();
        for _ in 0..40 {
            let (one, other) = (world.random.below(3) as usize, world.random.below(3) as usize);
            match world.random.below(6) {
                0 => world.loss_percent = 50 + world.random.below(250),
                1 => {
                    let time = world.random.below(2 * SECOND);
                    world.pause(one, time);
                }
                2 => world.break_stream(one, other),
                3 => world.sever(one, other),
                4 => world.heal(),
                _ => {}
            }
            let serving = (0..3).filter(|node| world.has_served(*node)).collect::<Vec<_>>();
            for node in serving {
                let connection = world.connection();
                world.request(node, connection, Request::Open);
                asked.push((node, world.id(node), connection));
            }
            let time = world.random.below(SECOND / 2);
            world.run_for(time);
        }
        world.heal();
        world.run_for(20 * SECOND);
        for (node, id, connection) in asked {
            let answered =
                world.answers(connection).any(|answer| matches!(answer, Answer::Opened(_)));
            // A replica that has restarted with a new id has closed its connections.
            assert!(answered || world.id(node) != id, "seed {seed}, node {node}");
        }
    }
}

/// A member missed that a new replica joined and was elected. The new leader sent it the log, but
/// the member could not answer, because the leader was not in its view.
#[test]
fn lagging_member_answers_a_leader_that_is_not_in_its_view() {
    let mut seen = 0;
    for seed in 0..20 {
        let mut world = World::new(seed);
        world.same_host = false;
        cluster(&mut world, 3);
        let (leader, lags) = (world.leader(), world.follower());
        let newcomer = world.join(leader);
        (0..4).for_each(|other| world.partition(lags, other));
        world.wait_for(SECOND, |world| world.role(newcomer, newcomer) == Some(Role::Voter));
        world.leave(leader);
        world.run_until(SECOND / 2, |world| world.leads(newcomer));
        if !world.leads(newcomer) {
            continue;
        }
        seen += 1;
        // No member that it knows can tell it of the newcomer.
        let id = world.id(lags);
        world.heal();
        (0..3).for_each(|other| world.partition(lags, other));
        world.wait_for(SECOND, |world| world.role(lags, newcomer) == Some(Role::Voter));
        assert_eq!(world.id(lags), id);
    }
    assert!(seen > 0, "no newcomer was elected");
}

/// Of three replicas, one was cut off and the leader proposed its removal. The third one died
/// before it had that entry. Then the first one returned and committed its own removal with the
/// leader, which was left with the dead one.
#[test]
fn member_is_not_removed_while_the_others_may_be_dead() {
    for seed in seeds(10) {
        let mut world = World::new(seed);
        world.same_host = false;
        cluster(&mut world, 3);
        let leader = world.leader();
        let (cut_off, dies) = ((leader + 1) % 3, (leader + 2) % 3);
        (0..3).for_each(|other| world.partition(cut_off, other));
        // A silent member is removed after three seconds.
        world.run_for(27 * SECOND / 10);
        world.crash(dies, End::Killed);
        world.run_for(SECOND / 2);
        world.heal();
        world.run_for(2 * SECOND);
        check_calls(&mut world);
    }
}

/// The leader applies the removal of a member and is cut off. The two others commit only the empty
/// entries of their elections. When their leader dies, the first one continues alone, with calls at these indexes.
#[test]
fn reader_of_the_history_passes_no_empty_entry_that_gets_calls_later() {
    let mut refilled = 0;
    for seed in seeds(20) {
        let mut world = World::new(seed);
        world.same_host = true;
        cluster(&mut world, 3);
        check_calls(&mut world);
        world.end_clients();
        world.run_for(SECOND);
        let survivor = world.leader();
        let elected = (survivor + 1) % 3;
        let removed = (survivor + 2) % 3;
        world.sever(survivor, removed);
        world.remove(removed, survivor);
        world.run_until(5 * SECOND, |world| world.role(survivor, removed).is_none());
        let cut_off = |world: &mut World| {
            world.heal();
            world.partition(survivor, elected);
            world.partition(survivor, removed);
        };
        // The survivor begins with two entries of its own. So more elections are needed.
        for _ in 0..3 {
            cut_off(&mut world);
            world.break_stream(survivor, elected);
            world.wait_for(5 * SECOND, |world| world.leads(elected));
            world.partition(elected, removed);
            world.run_for(3 * SECOND);
        }
        cut_off(&mut world);
        world.run_for(3 * SECOND);
        world.add_client(5);
        world.crash(elected, End::Killed);
        world.forget_empty_entries(survivor);
        world.heal();
        recover_and_check(&mut world);
        refilled += world.counts().get("record in the place of an empty entry").unwrap_or(&0);
    }
    assert!(refilled > 0, "no seed has reached the situation");
}
