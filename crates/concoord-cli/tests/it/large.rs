//! Many large calls and replies at once. Each of them is answered.

use std::time::{Duration, Instant};

use concoord::tokio::Client as Caller;
use concoord::{Arguments, CallOptions, ObjectName, Options, Value};
use concoord_core::builtin::map;
use concoord_protocol::call::{Call, Outcome};
use concoord_protocol::limits::{RESULT_BYTES_MAX, STORED_BYTES_MAX};
use concoord_protocol::message::{Answer, Request};
use concoord_test::SOON;
use tempfile::TempDir;
use tokio::task::JoinSet;

use crate::client::Client;
use crate::processes::{Host, Load, Replica, client, concoord, report};
use crate::threads::{Running, three};

fn map() -> ObjectName {
    ObjectName { class: map::CLASS.into(), name: "large".into() }
}

/// Makes all these calls of a map at once. Returns the results in the order of the calls.
async fn call_all(caller: &Caller, calls: Vec<(&'static str, Vec<Value>)>) -> Vec<Value> {
    let mut open = JoinSet::new();
    for (nth, (method, positional)) in calls.into_iter().enumerate() {
        let caller = caller.clone();
        open.spawn(async move {
            let call_options = CallOptions { object: Some(map()), ..CallOptions::default() };
            let arguments = Arguments { positional, keyword: vec![] };
            let result = caller.call_as(&call_options, method, &arguments, SOON).await;
            (nth, result.unwrap_or_else(|error| panic!("{method} {nth}: {error}")))
        });
    }
    let mut results = open.join_all().await;
    results.sort_by_key(|(nth, _)| *nth);
    results.into_iter().map(|(_, result)| result).collect()
}

fn put(key: i64, bytes: usize) -> (&'static str, Vec<Value>) {
    let value = Value::Bytes(vec![u8::try_from(key % 256).unwrap(); bytes]);
    ("put", vec![Value::Int(key), value])
}

/// Through each replica: 120 puts of 1 MB, 120 puts that replace them, and 120 reads.
#[test]
#[ignore = "it belongs to `make test-long`"]
fn large_calls_and_replies_wait_for_each_other() {
    const CALLS: i64 = 120;
    const BYTES: usize = 1_000_000;
    let replicas = three();
    for replica in &replicas {
        concoord_server::runtime().unwrap().block_on(async {
            let address = replica.address.to_string();
            let caller = Caller::connect(&address, Options::default()).await.unwrap();
            call_all(&caller, vec![("clear", vec![])]).await;
            let session = caller.health().await.unwrap().session;
            let puts = || (0..CALLS).map(|key| put(key, BYTES)).collect();
            assert!(call_all(&caller, puts()).await.iter().all(|before| *before == Value::None));
            let gets = (0..CALLS).map(|key| ("get", vec![Value::Int(key)])).collect();
            for replies in [call_all(&caller, puts()).await, call_all(&caller, gets).await] {
                for (key, reply) in (0..).zip(replies) {
                    assert_eq!(Some(&reply), put(key, BYTES).1.last(), "{key}");
                }
            }
            let health = caller.health().await.unwrap();
            assert_eq!((health.losses, health.session), (0, session), "the session is still alive");
            caller.close().await;
        });
    }
}

/// The replies are freed although the client makes no further call.
#[test]
fn replies_of_an_idle_client_are_deleted() {
    let replica = Running::start(&[]).wait_until_serving();
    let mut other = Client::open(replica.address);
    other.increment();
    concoord_server::runtime().unwrap().block_on(async {
        let address = replica.address.to_string();
        let caller = Caller::connect(&address, Options::default()).await.unwrap();
        let value = Value::Bytes(vec![0; 1_000_000]);
        call_all(&caller, vec![("setdefault", vec![Value::Int(0), Value::None])]).await;
        // The acknowledgement may follow the call at once, so count from before both.
        let applied = other.status().applied;
        call_all(&caller, vec![("setdefault", vec![Value::Int(1), value])]).await;
        let forgotten = async {
            while other.status().applied < applied + 2 {
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
        };
        tokio::time::timeout(SOON, forgotten).await.expect("the client acknowledges the replies");
    });
}

/// The client makes reads of 4 MiB each and reads no reply. All replies together have three times
/// the size that the replica may take.
#[test]
fn client_that_does_not_read_uses_little_memory_and_delays_no_other() {
    const READS: u64 = 48;
    let host = Host::new();
    let replica = host.start(&[]);
    let address = replica.address.to_string();
    concoord_server::runtime().unwrap().block_on(async {
        let caller = Caller::connect(&address, Options::default()).await.unwrap();
        call_all(&caller, vec![put(1, RESULT_BYTES_MAX - (8 << 10))]).await;
    });
    let before = replica.resident_mib_max();
    let mut reader = Client::open(replica.address);
    let session = reader.session;
    let arguments = Arguments { positional: vec![Value::Int(1)], keyword: vec![] };
    for sequence in 1..=READS {
        reader.send(&Request::Call(Call {
            session,
            sequence: sequence + 1,
            acked: 1,
            object: map(),
            method: "get".into(),
            arguments: arguments.encode().unwrap(),
            ..Call::default()
        }));
    }
    let counter = client(&address, SOON);
    // Few calls: the replica disconnects a client that reads nothing for `UNREAD_TIMEOUT`.
    for _ in 0..10 {
        counter.increment().unwrap();
    }
    let grown = replica.resident_mib_max() - before;
    report(&format!("{grown} MiB for {READS} reads that nobody takes"));
    assert!(grown < 64, "{grown} MiB");
    // It gets all replies once it reads.
    let mut replies = 0;
    while replies < READS {
        match reader.receive() {
            Some(Answer::Reply { outcome: Outcome::Returned(_), .. }) => replies += 1,
            Some(Answer::Reply { outcome, .. }) => panic!("{outcome:?}"),
            Some(_) => {}
            None => panic!("it is disconnected after {replies} replies"),
        }
    }
}

/// 270 values of the maximum size, more than a gibibyte in total.
#[test]
#[ignore = "it belongs to `make test-long`"]
fn replica_joins_and_backup_works_with_a_state_beyond_one_gibibyte() {
    let host = Host::new();
    let replica = host.start(&[]);
    let address = replica.address.to_string();
    concoord_server::runtime().unwrap().block_on(async {
        let caller = Caller::connect(&address, Options::default()).await.unwrap();
        let largest = STORED_BYTES_MAX - 16;
        call_all(&caller, (0..270).map(|key| put(key, largest)).collect()).await;
        caller.close().await;
    });
    let load = Load::start(&address, 1);
    load.wait_for_progress();
    let started = Instant::now();
    let joined = host.join(&[&replica]);
    let took = started.elapsed();
    let longest = load.wait_for_progress();
    assert_eq!(load.stop().unknown, 0);
    let folder = TempDir::new().unwrap();
    let file = folder.path().join("backup");
    let path = file.to_str().unwrap();
    let saved = concoord(&["snapshot", "save", path, "-b", &address]).output().unwrap();
    assert!(saved.status.success(), "{saved:?}");
    assert!(file.metadata().unwrap().len() > 1 << 30);
    let resident = [&replica, &joined].map(Replica::resident_mib_max);
    report(&format!("joined in {took:?}, a call waited for {longest:?}, {resident:?} MiB"));
    concoord_server::runtime().unwrap().block_on(async {
        let there = Caller::connect(&joined.address.to_string(), Options::default()).await;
        let size = call_all(&there.unwrap(), vec![("size", vec![])]).await;
        assert_eq!(size, [Value::Int(270)]);
    });
}
