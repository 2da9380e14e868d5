//! Tests of guards with a scripted replica.

use std::sync::mpsc;
use std::thread;

use concoord_protocol::call::{Call, Outcome};
use concoord_protocol::message::Answer;

use super::*;
use crate::Options;
use crate::scripted_replica::{ClientConnection, ScriptedReplica};

const LONG: Duration = Duration::from_secs(20);

fn connect(replica: &ScriptedReplica) -> Client {
    let options = Options { timeout: LONG, ..Options::default() };
    Client::connect(&replica.address.to_string(), options).unwrap()
}

fn answer(connection: &mut ClientConnection, call: &Call, value: &Value) {
    let outcome = Outcome::Returned(value.encode().unwrap());
    connection.send(&Answer::Reply { sequence: call.sequence, outcome });
}

/// Returns the method of a call, and the token that guards it.
fn said(call: &Call) -> (&str, Option<u64>) {
    (&call.method, call.guard.as_ref().map(|guard| guard.token))
}

#[test]
fn guard_releases_when_it_is_dropped() {
    let replica = ScriptedReplica::new();
    thread::scope(|scope| {
        scope.spawn(|| {
            let mut connection = replica.open();
            let acquire = connection.receive_call();
            assert_eq!(acquire.object.to_string(), "Lock \"deploy\"");
            answer(&mut connection, &acquire, &Value::Int(7));
            let release = connection.receive_call();
            assert_eq!(said(&release), ("release", Some(7)));
            assert_eq!(release.thread, acquire.thread);
            answer(&mut connection, &release, &Value::None);
            connection.serve()
        });
        let client = connect(&replica);
        let guard = client.lock("deploy").acquire(&AcquireOptions::default()).unwrap().unwrap();
        assert_eq!((guard.token(), guard.is_lost()), (7, false));
        drop(guard);
        client.call("increment", &Arguments::default()).unwrap();
    });
}

#[test]
fn acquire_returns_none_after_its_timeout() {
    let replica = ScriptedReplica::new();
    thread::scope(|scope| {
        scope.spawn(|| {
            let mut connection = replica.open();
            let acquire = connection.receive_call();
            let given = Arguments::decode(&acquire.arguments).unwrap();
            assert_eq!(given.positional, [Value::Bool(true), Value::Float(1.5)]);
            answer(&mut connection, &acquire, &Value::Bool(false));
            connection.serve()
        });
        let client = connect(&replica);
        let options = AcquireOptions {
            timeout: Some(Duration::from_millis(1500)),
            ..AcquireOptions::default()
        };
        assert!(client.semaphore("").acquire(&options).unwrap().is_none());
    });
}

#[test]
fn guard_reports_the_end_of_the_session() {
    let replica = ScriptedReplica::new();
    thread::scope(|scope| {
        let (end_tx, end_rx) = mpsc::channel();
        let replica = &replica;
        scope.spawn(move || {
            let mut connection = replica.open();
            let acquire = connection.receive_call();
            answer(&mut connection, &acquire, &Value::Int(7));
            end_rx.recv().unwrap();
            connection.send(&Answer::Expired(crate::scripted_replica::SESSION));
        });
        let client = connect(replica);
        let guard = client.lock("deploy").acquire(&AcquireOptions::default()).unwrap().unwrap();
        let (lost_tx, lost_rx) = mpsc::channel();
        guard.on_lost(move || lost_tx.send(()).unwrap());
        end_tx.send(()).unwrap();
        lost_rx.recv_timeout(LONG).unwrap();
        assert!(guard.is_lost());
        let error = guard.release().unwrap_err();
        assert_eq!(
            error.to_string(),
            "Lock \"deploy\" is lost (fencing token 7): its session ended; others may hold it by now"
        );
    });
}

#[test]
fn condition_is_held_under_a_new_token_after_a_wait() {
    let replica = ScriptedReplica::new();
    thread::scope(|scope| {
        scope.spawn(|| {
            let mut connection = replica.open();
            let replies = [Value::Int(7), Value::Bool(true), Value::Int(9), Value::None];
            let received = replies.map(|value| {
                let call = connection.receive_call();
                answer(&mut connection, &call, &value);
                call.method
            });
            assert_eq!(received, ["acquire", "wait", "gettoken", "release"]);
            connection.serve()
        });
        let client = connect(&replica);
        let acquired = client.condition("ready").acquire(&AcquireOptions::default());
        let mut guard = acquired.unwrap().unwrap();
        assert!(guard.wait(None).unwrap());
        assert_eq!(guard.token(), 9);
        guard.release().unwrap();
    });
}

#[test]
fn kinds_agree_with_the_declarations() {
    use ResourceKind::*;
    for kind in [Lock, RLock, Semaphore, BoundedSemaphore, Condition, Election, WriteLock] {
        assert_eq!(ResourceKind::of_class(kind.class()), Some(kind));
        let declaration = builtin::declarations().get(kind.class()).unwrap();
        assert_eq!(declaration.with_methods(), Some(kind.methods()), "{kind:?}");
    }
    let role = |kind: ResourceKind, method| builtin::declarations().role(kind.class(), method);
    let (acquire, release) = ReadLock.methods();
    assert_eq!(
        role(ReadLock, acquire),
        Some(Role::Acquires { release, once: false, shared: true })
    );
    assert!(matches!(role(Condition, "wait"), Some(Role::Reacquires { token: "gettoken", .. })));
}
