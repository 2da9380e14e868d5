//! Tests of the blocking client with a scripted replica, over loopback.

mod batch_tests;
mod fork_tests;

use std::io::Write;
use std::net::{SocketAddr, TcpListener};
use std::sync::mpsc;
use std::thread::{self, scope};
use std::time::Instant;

use concoord_protocol::call::{Call, Outcome, Refusal};
use concoord_protocol::interface::Interface;
use concoord_protocol::limits::ARGUMENT_BYTES_MAX;
use concoord_protocol::message::{Answer, Request, Welcome};
use concoord_protocol::view::{Member, ReplicaId};

use super::*;
use crate::Exception;
use crate::scripted_replica::{ClientConnection, SESSION, ScriptedReplica};
use crate::{ReleaseOnCancel, ReleaseWhen};

/// Long enough for everything that is answered.
const LONG: Duration = Duration::from_secs(20);

/// A timeout for calls that are not answered.
const SHORT: Duration = Duration::from_millis(500);

/// A reserved port, at which no server listens.
const GONE: &str = "127.0.0.1:1";

fn options(timeout: Duration) -> Options {
    Options { timeout, ..Options::default() }
}

fn connect(replicas: &[&ScriptedReplica]) -> Client {
    let addresses: Vec<_> = replicas.iter().map(|replica| replica.address.to_string()).collect();
    Client::connect(&addresses.join(", "), options(LONG)).unwrap()
}

fn increment(client: &Client) -> Result<Value, Error> {
    client.call("increment", &Arguments::default())
}

#[test]
fn call_returns_its_reply() {
    let replica = ScriptedReplica::new();
    scope(|scope| {
        let served = scope.spawn(|| replica.welcome().serve());
        let client = connect(&[&replica]);
        assert_eq!(increment(&client), Ok(Value::Int(1)));
        assert_eq!(increment(&client), Ok(Value::Int(2)));
        drop(client);
        assert_eq!(served.join().unwrap(), Some(SESSION), "dropping the client closes the session");
    });
}

#[test]
fn call_with_a_lost_reply_is_sent_again_with_its_number() {
    let (first, second) = (ScriptedReplica::new(), ScriptedReplica::new());
    scope(|scope| {
        scope.spawn(|| {
            let mut connection = first.accept();
            connection.welcome(first.address, &[first.address, second.address], 10_000);
            assert_eq!(connection.receive(), Some(Request::Open));
            connection.send(&Answer::Opened(SESSION));
            let call = connection.receive_call();
            drop(connection);
            let mut connection = second.welcome();
            assert_eq!(connection.hello.session.map(|(_, id)| id), Some(SESSION));
            let again = connection.receive_call();
            assert_eq!(again, call);
            connection.reply(&again);
        });
        assert_eq!(increment(&connect(&[&first])), Ok(Value::Int(1)));
    });
}

#[test]
fn client_moves_from_a_follower_to_the_leader() {
    let (follower, leader) = (ScriptedReplica::new(), ScriptedReplica::new());
    scope(|scope| {
        scope.spawn(|| {
            follower.accept().welcome(leader.address, &[leader.address], 10_000);
            leader.open().serve()
        });
        assert_eq!(increment(&connect(&[&follower])), Ok(Value::Int(1)));
    });
}

#[test]
fn unreachable_names_each_address_and_why() {
    let silent = ScriptedReplica::new();
    let bootstrap = format!("{GONE}, {}, name.invalid", silent.address);
    let start = Instant::now();
    let error = Client::connect(&bootstrap, options(Duration::from_millis(2500))).unwrap_err();
    let text = error.to_string();
    assert!(text.contains(&format!("{GONE}: connection refused")), "{text}");
    assert!(text.contains(&format!("{}: it accepted the connection", silent.address)), "{text}");
    assert!(text.contains("name.invalid: "), "{text}");
    assert!(text.contains("within 2.5s"), "{text}");
    assert!(start.elapsed() < LONG);
}

#[test]
fn silent_address_does_not_use_up_the_timeout() {
    let (silent, replica) = (ScriptedReplica::new(), ScriptedReplica::new());
    scope(|scope| {
        scope.spawn(|| replica.welcome().serve());
        assert_eq!(increment(&connect(&[&silent, &replica])), Ok(Value::Int(1)));
    });
}

#[test]
fn timeout_error_says_what_the_cluster_waits_for() {
    let replica = ScriptedReplica::new();
    scope(|scope| {
        scope.spawn(|| {
            let mut connection = replica.open();
            connection.receive_call();
            connection.send(&Answer::Waiting("no quorum".into()));
            while connection.receive().is_some() {
                connection.send(&Answer::Waiting("no quorum".into()));
            }
        });
        let client = connect(&[&replica]);
        let start = Instant::now();
        let error =
            client.call_with("increment", &Arguments::default(), SHORT, &mut || false).unwrap_err();
        assert!(error.outcome_unknown());
        assert!(error.to_string().contains("(no quorum)"), "{error}");
        assert!((SHORT..SHORT * 10).contains(&start.elapsed()));
    });
}

#[test]
fn new_session_follows_an_expired_one() {
    let replica = ScriptedReplica::new();
    scope(|scope| {
        scope.spawn(|| {
            let mut connection = replica.open();
            connection.receive_call();
            connection.send(&Answer::Expired(SESSION));
            let connection = replica.open();
            assert_eq!(connection.hello.session, None);
            connection.serve()
        });
        let client = connect(&[&replica]);
        assert_eq!(increment(&client), Err(Error::SessionExpired));
        assert_eq!(increment(&client), Ok(Value::Int(1)));
    });
}

#[test]
fn interrupt_ends_the_wait_at_once() {
    let replica = ScriptedReplica::new();
    scope(|scope| {
        let (interrupted_tx, interrupted_rx) = mpsc::channel();
        let replica = &replica;
        scope.spawn(move || {
            let mut connection = replica.open();
            let call = connection.receive_call();
            interrupted_tx.send(()).unwrap();
            let next = connection.receive_call();
            assert_eq!((next.sequence, next.acked), (2, 1));
            connection.reply(&call);
            connection.reply(&next);
            let last = connection.receive_call();
            assert_eq!((last.sequence, last.acked), (3, 3));
            connection.reply(&last);
            connection.serve()
        });
        let client = connect(&[replica]);
        let mut interrupted = || interrupted_rx.try_recv().is_ok();
        let result = client.call_with("slow", &Arguments::default(), LONG, &mut interrupted);
        assert_eq!(result, Err(Error::Interrupted));
        assert_eq!(increment(&client), Ok(Value::Int(2)));
        assert_eq!(increment(&client), Ok(Value::Int(3)));
    });
}

/// The options of a call that acquires a lock.
fn acquiring() -> CallOptions {
    let when = ReleaseWhen::GotToken;
    let release_on_cancel = Some(ReleaseOnCancel { method: "release".into(), when });
    CallOptions { release_on_cancel, ..CallOptions::default() }
}

/// Expects the release of the lock that this call has acquired.
fn expect_release(connection: &mut ClientConnection, call: &Call) {
    let back = connection.receive_call();
    assert_eq!(back.method, "release");
    assert_eq!(back.guard.as_ref().map(|guard| guard.token), Some(call.sequence));
    connection.reply(&back);
}

#[test]
fn lock_acquired_during_an_interrupt_is_released() {
    let replica = ScriptedReplica::new();
    scope(|scope| {
        let (interrupted_tx, interrupted_rx) = mpsc::channel();
        let (read_tx, read_rx) = mpsc::channel();
        let replica = &replica;
        scope.spawn(move || {
            let mut connection = replica.open();
            let (acquire, other) = (connection.receive_call(), connection.receive_call());
            interrupted_rx.recv().unwrap();
            connection.reply(&acquire);
            connection.reply(&other);
            expect_release(&mut connection, &acquire);
            connection.serve()
        });
        let client = connect(&[replica]);
        let pending = client.start(&acquiring(), "acquire", &Arguments::default()).unwrap();
        thread::scope(|both| {
            both.spawn(|| {
                // This reply arrives after that of `acquire`.
                assert_eq!(increment(&client), Ok(Value::Int(2)));
                read_tx.send(()).unwrap();
            });
            let mut interrupted = || {
                interrupted_tx.send(()).unwrap();
                read_rx.recv_timeout(LONG).unwrap();
                true
            };
            assert_eq!(pending.wait(LONG, &mut interrupted), Err(Error::Interrupted));
        });
        assert_eq!(increment(&client), Ok(Value::Int(4)));
    });
}

#[test]
fn dropped_pending_call_releases_its_lock() {
    let replica = ScriptedReplica::new();
    scope(|scope| {
        let replica = &replica;
        scope.spawn(move || {
            let mut connection = replica.open();
            let acquire = connection.receive_call();
            connection.reply(&acquire);
            let other = connection.receive_call();
            connection.reply(&other);
            expect_release(&mut connection, &acquire);
            connection.serve()
        });
        let client = connect(&[replica]);
        let pending = client.start(&acquiring(), "acquire", &Arguments::default()).unwrap();
        assert_eq!(increment(&client), Ok(Value::Int(2)));
        assert!(pending.is_done());
        drop(pending);
        assert_eq!(increment(&client), Ok(Value::Int(4)));
    });
}

#[test]
fn connecting_can_be_interrupted() {
    let start = Instant::now();
    let result = Client::connect_with(GONE, options(LONG), &mut || true);
    assert_eq!(result.map(drop), Err(Error::Interrupted));
    assert!(start.elapsed() < LONG / 4);
}

#[test]
fn many_threads_share_a_client() {
    const THREADS: i64 = 16;
    const CALLS: i64 = 50;
    let replica = ScriptedReplica::new();
    scope(|scope| {
        scope.spawn(|| replica.welcome().serve());
        let client = Arc::new(connect(&[&replica]));
        let call_often =
            |client: Arc<Client>| -> Vec<_> { (0..CALLS).map(|_| increment(&client)).collect() };
        let start = |_| {
            let client = Arc::clone(&client);
            scope.spawn(move || call_often(client))
        };
        let threads: Vec<_> = (0..THREADS).map(start).collect();
        let mut numbers = Vec::new();
        for result in threads.into_iter().flat_map(|thread| thread.join().unwrap()) {
            let Ok(Value::Int(number)) = result else { panic!("{result:?}") };
            numbers.push(number);
        }
        numbers.sort_unstable();
        assert_eq!(numbers, (1..=THREADS * CALLS).collect::<Vec<_>>());
        client.close();
    });
}

#[test]
fn server_that_is_no_replica_is_an_error() {
    for garbage in [&b"HTTP/1.1 400 Bad Request\r\n\r\n"[..], &[0xff; 4096], &[0; 64]] {
        let address = start_other_server(garbage);
        let error = Client::connect(&address.to_string(), options(SHORT)).unwrap_err();
        let why = "it does not answer as a replica of ConCoord does";
        assert!(error.to_string().contains(&format!("{address}: {why}")), "{error}");
        assert!(!error.outcome_unknown());
    }
}

/// Starts a server that sends these bytes to each client. Returns its address.
fn start_other_server(greeting: &'static [u8]) -> SocketAddr {
    let reserved = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = reserved.local_addr().unwrap();
    let (listener, file) = crate::transport::listen_on_same_host(address).unwrap();
    listener.set_nonblocking(false).unwrap();
    thread::spawn(move || {
        let _kept = (reserved, file);
        // Keep the connections open. Closing them could discard the greeting.
        let mut connections = Vec::new();
        for mut connection in listener.incoming().flatten() {
            if connection.write_all(greeting).is_ok() {
                connections.push(connection);
            }
        }
    });
    address
}

#[test]
fn connecting_fails_at_once_if_the_replica_refuses() {
    let replica = ScriptedReplica::new();
    scope(|scope| {
        scope.spawn(|| replica.accept().send(&Welcome::Refused("it is a Lock".into())));
        let error = Client::connect(&replica.address.to_string(), options(LONG)).unwrap_err();
        assert!(matches!(&error, Error::Refused(why) if why.contains("it is a Lock")), "{error}");
    });
}

#[test]
fn exceptions_and_refusals_reach_the_caller() {
    let replica = ScriptedReplica::new();
    let exception = Exception::builtin("KeyError", "hits");
    let refusal = Refusal::NoSuchMethod { class: "Counter".into(), method: "fly".into() };
    scope(|scope| {
        scope.spawn(|| {
            let mut connection = replica.open();
            let raised = Value::Exception(Box::new(exception.clone())).encode().unwrap();
            for outcome in [
                Outcome::Raised(raised),
                Outcome::Refused(refusal.clone()),
                Outcome::Returned(Bytes::from_static(b"\xff")),
            ] {
                let sequence = connection.receive_call().sequence;
                connection.send(&Answer::Reply { sequence, outcome });
            }
            connection.serve()
        });
        let client = connect(&[&replica]);
        assert_eq!(increment(&client), Err(Error::Raised(exception.clone())));
        assert_eq!(increment(&client), Err(Error::Refusal(refusal.clone())));
        assert!(matches!(increment(&client), Err(Error::Decode(_))));
    });
}

#[test]
fn oversized_arguments_are_not_sent() {
    let replica = ScriptedReplica::new();
    scope(|scope| {
        scope.spawn(|| replica.welcome().serve());
        let client = connect(&[&replica]);
        let call =
            |value| client.call("put", &Arguments { positional: vec![value], keyword: vec![] });
        let large = Value::Bytes(vec![0; ARGUMENT_BYTES_MAX]);
        assert!(matches!(call(large), Err(Error::TooLarge { .. })));
        let deep = (0..200).fold(Value::None, |inner, _| Value::List(vec![inner]));
        assert!(matches!(call(deep), Err(Error::Encode(_))));
        let largest = Value::Bytes(vec![0; ARGUMENT_BYTES_MAX - 16]);
        assert_eq!(call(largest), Ok(Value::Int(1)));
    });
}

#[test]
fn closing_twice_closes_the_session_once() {
    let replica = ScriptedReplica::new();
    scope(|scope| {
        let served = scope.spawn(|| replica.welcome().serve());
        let client = connect(&[&replica]);
        assert_eq!(increment(&client), Ok(Value::Int(1)));
        client.close();
        client.close();
        assert_eq!(served.join().unwrap(), Some(SESSION));
        assert_eq!(increment(&client), Err(Error::Closed));
    });
}

#[test]
fn closing_ends_the_calls_of_other_threads() {
    let replica = &ScriptedReplica::new();
    scope(|scope| {
        let (called_tx, called_rx) = mpsc::channel();
        scope.spawn(move || {
            let mut connection = replica.open();
            connection.receive_call();
            called_tx.send(()).unwrap();
            connection.serve()
        });
        let client = Arc::new(connect(&[replica]));
        let caller = Arc::clone(&client);
        let call = scope.spawn(move || increment(&caller));
        called_rx.recv_timeout(LONG).unwrap();
        client.close();
        assert_eq!(call.join().unwrap(), Err(Error::SessionExpired));
    });
}

#[test]
fn idle_client_reconnects_and_keeps_its_session() {
    let replica = ScriptedReplica::new();
    scope(|scope| {
        let script = scope.spawn(|| {
            replica.serve_idle_client();
            let connection = replica.welcome();
            assert_eq!(connection.hello.session.map(|(_, id)| id), Some(SESSION));
        });
        let client = connect(&[&replica]);
        assert_eq!(increment(&client), Ok(Value::Int(1)));
        script.join().unwrap();
    });
}

#[test]
fn interface_returns_the_methods_of_the_object() {
    let replica = ScriptedReplica::new();
    let interface = Interface { class: "Counter".into(), ..Interface::default() };
    scope(|scope| {
        scope.spawn(|| {
            let mut connection = replica.welcome();
            assert_eq!(connection.receive(), Some(Request::Interface(String::new())));
            connection.send(&Answer::Interface(interface.clone()));
            connection.serve()
        });
        assert_eq!(connect(&[&replica]).interface(), Ok(interface.clone()));
    });
}

#[test]
fn status_of_asks_a_follower_itself() {
    let (follower, leader) = (ScriptedReplica::new(), ScriptedReplica::new());
    let status = status_at(follower.address);
    scope(|scope| {
        scope.spawn(|| {
            let mut connection = follower.accept();
            connection.welcome(leader.address, &[leader.address], 10_000);
            assert_eq!(connection.receive(), Some(Request::Status));
            connection.send(&Answer::Status(Box::new(status.clone())));
            connection.serve()
        });
        assert_eq!(status_of(&follower.address.to_string(), LONG), Ok(status.clone()));
    });
}

fn status_at(address: SocketAddr) -> Status {
    Status {
        replica: Member::new(ReplicaId(1), address.into()),
        class: "Counter".into(),
        view: None,
        leader: Some(ReplicaId(2)),
        term: 3,
        committed: 5,
        applied: 5,
        digest: 0,
        verified_index: 0,
        divergence: String::new(),
        sessions: 1,
        connections: 1,
        calls: 4,
        calls_per_second: 0,
        latencies: Vec::new(),
        ready: true,
        reason: String::new(),
        dns_status: String::new(),
        uptime_ms: 1000,
    }
}
