//! Clients that reach the replica of their process through memory.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;

use concoord_server::client::{AcquireOptions, CallOptions, Client, Error, ObjectName, Options};
use concoord_server::{Arguments, Node, Value};
use concoord_test::{SOON, until};

use crate::site::{Site, client, leader, number, options, serving, three};

const QUEUE: &str = "concoord.object.queue.Queue";

/// Increments the counter in several threads during `fault`, and some more afterwards. Checks that
/// each call has taken effect once.
pub(crate) fn increment_during(client: &Client, fault: impl FnOnce() + Send) {
    let (is_over, calls) = (AtomicBool::new(false), AtomicU64::new(0));
    let some_more_calls = || {
        let before = calls.load(Ordering::Relaxed);
        until("calls are answered", || calls.load(Ordering::Relaxed) > before + 20);
    };
    let increment = || {
        let mut results = Vec::new();
        while !is_over.load(Ordering::Relaxed) {
            results.push(number(client, "increment_and_get"));
            calls.fetch_add(1, Ordering::Relaxed);
        }
        results
    };
    let mut results = thread::scope(|scope| {
        let threads = [(); 4].map(|()| scope.spawn(increment));
        let faults = scope.spawn(|| {
            some_more_calls();
            fault();
            some_more_calls();
        });
        // End the threads also after a panic, since the scope waits for them.
        let faulted = faults.join();
        is_over.store(true, Ordering::Relaxed);
        faulted.unwrap();
        threads.map(|thread| thread.join().unwrap()).concat()
    });
    results.sort_unstable();
    assert!(results.iter().copied().eq(1..=number(client, "getvalue")));
}

#[test]
fn calls_take_effect_once_and_locks_stay_held_while_the_leader_changes() {
    let site = Site::new();
    let nodes = three(|nth| site.founder(nth));
    let leader = leader(&nodes);
    let follower = &nodes[(leader + 1) % 3];
    let local = client(follower);
    let guard = local.lock("a").acquire(&AcquireOptions::default()).unwrap().unwrap();
    increment_during(&local, || nodes[leader].stop().unwrap());
    guard.release().unwrap();
    assert_eq!(local.health().losses, 0);
    assert_eq!(local.status().unwrap().replica.address.to_string(), follower.address());
}

#[test]
fn parked_call_is_answered_after_the_leader_has_changed() {
    let site = Site::new();
    let nodes = three(|nth| site.founder(nth));
    let leader = leader(&nodes);
    let [taker, putter] = [1, 2].map(|nth| nodes[(leader + nth) % 3].client(options(QUEUE)));
    let get = taker.start(&CallOptions::default(), "get", &Arguments::default()).unwrap();
    // The calls of a session run in their order, so `get` is parked by now.
    assert_eq!(number(&taker, "qsize"), 0);
    nodes[leader].stop().unwrap();
    putter.call("put", &["job".into()].into()).unwrap();
    assert_eq!(get.wait(SOON, &mut || false), Ok("job".into()));
}

#[test]
fn calls_fail_without_a_timeout_once_the_node_has_ended() {
    let site = Site::new();
    let node = serving(site.alone(0));
    let queue = node.client(options(QUEUE));
    let get = queue.start(&CallOptions::default(), "get", &Arguments::default()).unwrap();
    assert_eq!(number(&queue, "qsize"), 0);
    drop(node);
    assert_eq!(get.wait(SOON, &mut || false), Err(Error::SessionExpired));
    assert_eq!(queue.call("qsize", &Arguments::default()), Err(Error::Closed));
}

#[test]
fn values_that_are_larger_than_the_buffers_pass_in_both_directions() {
    let site = Site::new();
    let node = serving(site.alone(0));
    let queue = node.client(options(QUEUE));
    let large = Value::Bytes((0..900_000).map(|at| (at % 251) as u8).collect());
    queue.call("put", &[large.clone()].into()).unwrap();
    assert!(queue.call("get", &Arguments::default()).unwrap() == large);
}

#[tokio::test]
async fn tasks_call_a_node_that_is_still_starting_and_learn_of_its_end() {
    let site = Site::new();
    let node = Node::start(site.alone(0)).unwrap();
    let queue = node.async_client(options(QUEUE)).await.unwrap();
    assert_eq!(node.serving().await, Ok(()));
    let nothing = Arguments::default();
    let large = Value::Bytes(vec![7; 900_000]);
    let item = [large.clone()].into();
    let (got, put) = tokio::join!(queue.call("get", &nothing), queue.call("put", &item));
    assert!((got, put) == (Ok(large), Ok(Value::None)));

    assert_eq!(node.stop(), Ok(()));
    assert_eq!(node.ended().await, Ok(()));
    assert!(matches!(
        queue.call("get", &nothing).await,
        Err(Error::Closed | Error::SessionExpired)
    ));
    assert_eq!(node.async_client(Options::default()).await.unwrap_err(), Error::Closed);
}

#[test]
fn client_reaches_its_node_also_if_the_advertised_address_leads_nowhere() {
    let site = Site::new();
    let node = serving(site.alone(0).advertise(site.address(1)));
    assert_eq!(node.address(), site.address(1));
    assert_eq!(number(&client(&node), "increment_and_get"), 1);
}

#[tokio::test]
async fn both_clients_list_test_and_remove_objects() {
    let site = Site::new();
    let node = Node::start(site.alone(0)).unwrap();
    let tasks = node.async_client(options(QUEUE)).await.unwrap();
    let threads = node.client(options(QUEUE));
    let queue = |name: &str| ObjectName { class: QUEUE.into(), name: name.into() };
    for name in ["a", "b1", "b2", "b3", "c"] {
        let call = CallOptions { object: Some(queue(name)), ..CallOptions::default() };
        let (item, timeout) = ([Value::None].into(), options(QUEUE).timeout);
        tasks.call_as(&call, "put", &item, timeout).await.unwrap();
    }

    let found: Result<Vec<_>, _> = threads.objects(QUEUE, "b", Some("b1")).collect();
    assert_eq!(found, Ok(vec![queue("b2"), queue("b3")]));
    let mut found = tasks.objects(QUEUE, "b", None);
    assert_eq!(found.next().await, Some(Ok(queue("b1"))));
    let mut found = found.limit(1);
    assert_eq!([found.next().await, found.next().await], [Some(Ok(queue("b2"))), None]);
    let failed: Vec<_> = threads.objects("no.Class", "", None).collect();
    assert!(matches!(failed[..], [Err(_)]));

    assert_eq!([threads.exists(&queue("a")), threads.exists(&queue("b"))], [Ok(true), Ok(false)]);
    assert_eq!(
        [threads.remove(&queue("a")), tasks.remove(&queue("a")).await],
        [Ok(true), Ok(false)]
    );
    assert_eq!(tasks.exists(&queue("a")).await, Ok(false));
    assert_eq!(tasks.exists(&ObjectName::default()).await, Ok(true));
}
