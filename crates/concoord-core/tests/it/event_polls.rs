//! How a replica answers polls for events, in single situations.

use bytes::Bytes;
use concoord_protocol::call::{ObjectName, Outcome};
use concoord_protocol::events::{EventFilter, EventPage};
use concoord_protocol::limits::{CLIENT_READERS_MAX, UNREAD_REPLY_BYTES};
use concoord_protocol::message::{Answer, EVENTS_LOST, EventPoll, Request, read_event_page};
use concoord_protocol::value::Value;

use crate::event_faults::keep_few_events;
use crate::sim::{SECOND, cluster};
use crate::world::World;
use crate::world::clients::{ClientId, object};

fn map() -> ObjectName {
    object("concoord.object.map.Map", "items")
}

fn poll(after: Option<u64>, wait_ms: u64) -> EventPoll {
    EventPoll { object: map(), after, filter: EventFilter::All, wait_ms }
}

fn started(replicas: usize) -> World {
    let mut world = World::new(1);
    world.same_host = false;
    cluster(&mut world, replicas);
    world.run_for(2 * SECOND);
    world
}

/// Sends polls on a new connection, and returns that.
fn send(world: &mut World, node: usize, poll: &EventPoll, count: usize) -> u64 {
    let connection = world.connection();
    for number in 0..count as u64 {
        world.request(node, connection, Request::Events(number, poll.clone()));
    }
    connection
}

fn outcomes(world: &World, connection: u64) -> Vec<Outcome> {
    let outcome = |answer: &Answer| match answer {
        Answer::Events(_, outcome) => Some(outcome.clone()),
        _ => None,
    };
    world.answers(connection).filter_map(outcome).collect()
}

fn ask(world: &mut World, node: usize, poll: &EventPoll) -> Outcome {
    let connection = send(world, node, poll, 1);
    world.wait_for(5 * SECOND, |world| !outcomes(world, connection).is_empty());
    outcomes(world, connection).remove(0)
}

fn bytes(outcome: &Outcome) -> &Bytes {
    let Outcome::Returned(bytes) = outcome else { panic!("{outcome:?}") };
    bytes
}

fn page(outcome: &Outcome) -> EventPage {
    read_event_page(Value::decode(bytes(outcome)).unwrap()).unwrap().0
}

fn raised(outcome: &Outcome) -> String {
    let Outcome::Raised(bytes) = outcome else { panic!("{outcome:?}") };
    let Ok(Value::Exception(exception)) = Value::decode(bytes) else { panic!("{bytes:?}") };
    exception.name
}

fn cursor(world: &mut World, node: usize) -> Option<u64> {
    Some(page(&ask(world, node, &poll(None, 0))).cursor)
}

fn put(world: &mut World, client: ClientId, key: &str, bytes: usize) {
    world.call(client, map(), "put", vec![key.into(), Value::Bytes(vec![0; bytes])]).unwrap();
}

#[test]
fn thousand_readers_share_one_entry_to_start_and_the_bytes_of_each_answer() {
    let mut world = started(3);
    let (follower, applied) = (world.follower(), world.digests()[0].0);
    let starting = send(&mut world, follower, &poll(None, 0), 1000);
    world.run_for(SECOND);
    assert_eq!(outcomes(&world, starting).len(), 1000);
    let after = cursor(&mut world, follower);
    let timed_out = send(&mut world, follower, &poll(after, 100), 1000);
    let waiting = send(&mut world, follower, &poll(after, 3000), 1000);
    world.run_for(SECOND);
    assert_eq!((outcomes(&world, timed_out).len(), outcomes(&world, waiting).len()), (1000, 0));
    assert_eq!((world.digests()[0].0, world.sessions(follower)), (applied + 1, 0));

    let client = world.client();
    put(&mut world, client, "a", 1);
    world.run_for(SECOND / 10);
    let answers = outcomes(&world, waiting);
    assert_eq!((answers.len(), page(&answers[0]).events.len()), (1000, 1));
    assert!(answers.iter().all(|it| bytes(it).as_ptr() == bytes(&answers[0]).as_ptr()));
}

#[test]
fn replica_that_is_cut_off_sends_its_events_but_never_says_that_there_are_none() {
    let mut world = started(3);
    let (follower, client) = (world.follower(), world.client());
    let start = cursor(&mut world, follower);
    put(&mut world, client, "a", 1);
    let end = cursor(&mut world, follower);
    (0..3).filter(|other| *other != follower).for_each(|other| world.partition(follower, other));
    assert_eq!(page(&ask(&mut world, follower, &poll(start, 0))).events.len(), 1);
    let ahead = end.map(|end| end + 1);
    let waiting = [None, end, ahead].map(|after| send(&mut world, follower, &poll(after, 100), 1));
    world.run_for(2 * SECOND);
    for connection in waiting {
        assert_eq!(outcomes(&world, connection), []);
        assert!(world.answers(connection).any(|answer| matches!(answer, Answer::Waiting(_))));
    }
    world.heal();
    world.run_for(3 * SECOND);
    assert_eq!(Some(page(&outcomes(&world, waiting[1])[0]).cursor), end);
    assert_eq!(raised(&outcomes(&world, waiting[2])[0]), EVENTS_LOST);
}

#[test]
fn reader_of_a_quiet_key_loses_nothing_while_the_events_of_others_are_dropped() {
    let mut world = started(1);
    keep_few_events(&mut world);
    let (after, client) = (cursor(&mut world, 0), world.client());
    let encoded = |text: &str| Value::from(text).encode().unwrap();
    let filters = [EventFilter::Key(encoded("quiet")), EventFilter::Prefix(encoded("qu"))];
    let quiet =
        filters.map(|filter| send(&mut world, 0, &EventPoll { filter, ..poll(after, 3000) }, 1));
    for _ in 0..10 {
        put(&mut world, client, "busy", 20_000);
    }
    assert_eq!(raised(&ask(&mut world, 0, &poll(after, 0))), EVENTS_LOST);
    put(&mut world, client, "quiet", 1);
    for connection in quiet {
        assert_eq!(page(&outcomes(&world, connection)[0]).events.len(), 1);
    }
}

#[test]
fn polls_wait_while_their_client_does_not_read() {
    let mut world = started(1);
    let (after, client) = (cursor(&mut world, 0), world.client());
    let connection = send(&mut world, 0, &poll(after, 3000), 20);
    put(&mut world, client, "a", UNREAD_REPLY_BYTES);
    assert!(outcomes(&world, connection).len() < 5);
    world.run_for(SECOND);
    assert_eq!(outcomes(&world, connection).len(), 20);
}

#[test]
fn reader_beyond_the_limit_is_refused_until_another_one_is_cancelled() {
    let mut world = started(1);
    let after = cursor(&mut world, 0);
    let connection = send(&mut world, 0, &poll(after, 3000), CLIENT_READERS_MAX);
    assert_eq!(raised(&ask(&mut world, 0, &poll(after, 0))), "RefusedError");
    world.request(0, connection, Request::CancelEvents(7));
    assert_eq!(cursor(&mut world, 0), after);
}
