//! When replicas confirm that a session is alive, and when they report that it has expired.

use std::collections::BTreeSet;

use concoord_protocol::call::SessionId;
use concoord_protocol::message::{AdminRequest, AdminResponse, Answer, Request};
use concoord_protocol::value::Value;

use crate::member_changes::run_admin;
use crate::sim::{SECOND, cluster, seeds};
use crate::world::clients::object;
use crate::world::disk::End;
use crate::world::{Time, World};

/// Starts three replicas on separate hosts. Returns the leader and an open session, too.
fn three(seed: u64, durable: bool) -> (World, usize, SessionId) {
    let mut world = World::new(seed);
    (world.same_host, world.durable) = (false, durable);
    cluster(&mut world, 3);
    let leader = world.leader();
    let connection = world.connection();
    world.request(leader, connection, Request::Open);
    world.run_for(SECOND / 10);
    let opened = |answer: &Answer| match answer {
        Answer::Opened(session) => Some(*session),
        _ => None,
    };
    let session = world.answers(connection).find_map(opened).unwrap();
    (world, leader, session)
}

/// Opens a session on that node. Returns as soon as the client knows the session id.
fn open(world: &mut World, node: usize) -> SessionId {
    let connection = world.connection();
    world.request(node, connection, Request::Open);
    let opened = |world: &World| {
        world.answers(connection).find_map(|answer| match answer {
            Answer::Opened(session) => Some(*session),
            _ => None,
        })
    };
    world.run_until(5 * SECOND, |world| opened(world).is_some());
    opened(world).unwrap_or_else(|| panic!("no session is opened\n{}", world.dump()))
}

/// Sends a keep-alive to that node. Returns the answers that arrive within `time`.
fn keep_alive(world: &mut World, node: usize, session: SessionId, time: Time) -> Vec<Answer> {
    let connection = world.connection();
    world.request(node, connection, Request::KeepAlive(session));
    world.run_for(time);
    world.answers(connection).cloned().collect()
}

#[test]
fn every_replica_reports_an_expired_session() {
    let (mut world, leader, session) = three(1, false);
    world.run_for(11 * SECOND);
    for node in [leader, (leader + 1) % 3, (leader + 2) % 3] {
        let said = keep_alive(&mut world, node, session, SECOND / 2);
        assert_eq!(said, [Answer::Expired(session)], "node {node}, {leader} leads");
    }
}

#[test]
fn follower_confirms_a_session_only_after_asking_the_leader() {
    for seed in seeds(10) {
        cut_off_follower(seed);
    }
}

pub(crate) fn cut_off_follower(seed: u64) -> World {
    let (mut world, leader, session) = three(seed, false);
    let follower = (leader + 1) % 3;
    for _ in 0..4 {
        world.run_for(4 * SECOND);
        let said = keep_alive(&mut world, follower, session, SECOND / 10);
        assert_eq!(said, [Answer::Alive(session)]);
    }
    // Before the follower can have noticed that it is cut off.
    for other in (0..3).filter(|other| *other != follower) {
        world.sever(follower, other);
        world.sever(other, follower);
    }
    let said = keep_alive(&mut world, follower, session, 3 * SECOND);
    let waits = said.iter().all(|answer| matches!(answer, Answer::Waiting(_)));
    assert!(waits, "the cut-off follower answers {said:?}");
    assert_eq!(world.sessions(leader), 1);
    // The network works again, and the client repeats its keep-alive.
    world.heal();
    world.run_for(3 * SECOND);
    let said = keep_alive(&mut world, follower, session, 2 * SECOND);
    assert_eq!(said.last(), Some(&Answer::Alive(session)));
    world
}

#[test]
fn leader_that_is_cut_off_confirms_no_session() {
    let (mut world, leader, session) = three(3, false);
    for other in (0..3).filter(|other| *other != leader) {
        world.sever(leader, other);
        world.sever(other, leader);
    }
    let said = keep_alive(&mut world, leader, session, 3 * SECOND);
    assert!(said.iter().all(|answer| matches!(answer, Answer::Waiting(_))), "{said:?}");
}

/// A client counts the answers, to know which keep-alive is answered.
#[test]
fn replica_that_was_not_ready_answers_each_keep_alive_later() {
    let (mut world, leader, session) = three(3, true);
    let follower = (leader + 1) % 3;
    for other in (0..3).filter(|other| *other != follower) {
        world.partition(follower, other);
    }
    world.wait_for(3 * SECOND, |world| !world.reason(follower).is_empty());
    let connection = world.connection();
    for _ in 0..2 {
        world.request(follower, connection, Request::KeepAlive(session));
    }
    world.run_for(SECOND / 10);
    assert!(matches!(world.answers(connection).next(), Some(Answer::Waiting(_))));
    world.heal();
    world.run_for(5 * SECOND);
    let said = Vec::from_iter(world.answers(connection));
    assert_eq!(said.iter().filter(|it| ***it == Answer::Alive(session)).count(), 2, "{said:?}");
}

/// The expiry is in the log but not committed, because the disks of the followers are slow.
#[test]
fn session_with_an_uncommitted_expiry_is_not_confirmed() {
    let mut seen = 0;
    for seed in 0..5 {
        let (mut world, leader, session) = three(seed, true);
        world.run_for(9 * SECOND);
        for follower in (0..3).filter(|node| *node != leader) {
            world.slow_disk(follower, 2 * SECOND);
        }
        world.run_for(3 * SECOND / 2);
        for node in [leader, (leader + 1) % 3] {
            if !world.leads(leader) || world.sessions(leader) == 0 {
                continue;
            }
            seen += 1;
            let connection = world.connection();
            world.request(node, connection, Request::KeepAlive(session));
            world.run_for(SECOND / 2);
            let said: Vec<_> = world.answers(connection).collect();
            assert!(!said.contains(&&Answer::Alive(session)), "seed {seed}, node {node}");
        }
        world.heal();
        world.run_for(5 * SECOND);
        let said = keep_alive(&mut world, leader, session, 2 * SECOND);
        assert_eq!(said.last(), Some(&Answer::Expired(session)), "{}", world.dump());
    }
    assert!(seen > 0, "no keep-alive was sent before the expiry was committed");
}

#[test]
fn connected_client_learns_of_new_members() {
    let mut world = World::new(4);
    cluster(&mut world, 1);
    let connection = world.connection();
    world.request(0, connection, Request::Open);
    world.run_for(SECOND);
    let newcomer = world.join(0);
    world.run_for(5 * SECOND);
    let both = Answer::Members(vec![world.address(0), world.address(newcomer)]);
    assert!(world.answers(connection).any(|answer| *answer == both), "{}", world.dump());
}

/// A leader confirms its leadership once a tick for all keep-alives together.
#[test]
fn keep_alives_of_a_thousand_clients_share_a_few_messages() {
    let (mut world, leader, session) = three(5, false);
    let before = world.messages_sent;
    world.run_for(SECOND);
    let idle = world.messages_sent - before;
    let connections: Vec<_> = (0..1_000).map(|_| world.connection()).collect();
    let before = world.messages_sent;
    for connection in &connections {
        world.request(leader, *connection, Request::KeepAlive(session));
        world.run_for(SECOND / 1_000);
    }
    world.run_for(SECOND / 10);
    assert!(
        world.messages_sent - before < 10 * idle,
        "{} messages, {idle} idle",
        world.messages_sent - before
    );
    let alive = Answer::Alive(session);
    assert!(connections.iter().all(|connection| world.answers(*connection).any(|it| *it == alive)));
}

/// The leader returns the ids of five new sessions and dies. The sessions are in the log of the
/// survivor, which applies them only after it has continued alone. It must not assign the same ids
/// again.
#[test]
fn session_ids_stay_unique_when_one_of_two_replicas_continues_alone() {
    for seed in seeds(40) {
        let is_forced = seed % 2 == 1;
        let mut world = World::new(seed);
        world.same_host = !is_forced;
        cluster(&mut world, 2);
        let leader = world.leader();
        let survivor = 1 - leader;
        let mut sessions: Vec<SessionId> = (0..5).map(|_| open(&mut world, leader)).collect();

        if is_forced {
            world.pause(leader, 60 * SECOND);
            world.run_for(5 * SECOND);
            let report = run_admin(&mut world, survivor, AdminRequest::ForceSolo);
            assert!(matches!(report, AdminResponse::Done(_)), "{report:?}");
        } else {
            world.crash(leader, End::Killed);
        }
        world.run_until(5 * SECOND, |world| world.recovery_epoch(survivor) == 1);
        sessions.extend((0..5).map(|_| open(&mut world, survivor)));

        let numbers: BTreeSet<SessionId> = sessions.iter().copied().collect();
        assert_eq!(numbers.len(), sessions.len(), "seed {seed}: {sessions:?}");
        for session in sessions {
            let said = keep_alive(&mut world, survivor, session, SECOND / 10);
            assert_eq!(said, [Answer::Alive(session)], "seed {seed}");
        }
    }
}

#[test]
fn call_takes_effect_once_although_the_leader_dies_right_after_it() {
    for seed in seeds(10) {
        let (mut world, leader, _) = three(seed, false);
        let client = world.client();
        let call = world.submit(client, object("test.List", ""), "append", vec![Value::Int(7)]);
        world.wait_for(SECOND, |world| world.calls(leader) == 1);
        world.crash(leader, End::Killed);
        assert_eq!(world.wait_for_result(call), Ok(Value::Int(0)));
        assert_eq!(world.call(client, object("", ""), "length", vec![]), Ok(Value::Int(1)));
    }
}
