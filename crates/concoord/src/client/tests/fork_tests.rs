//! Tests of a client whose process forks.

use std::cell::Cell;

use super::*;

#[test]
fn forked_child_opens_its_own_session() {
    thread_local!(static PROCESS: Cell<u32> = const { Cell::new(1) });
    let replica = ScriptedReplica::new();
    scope(|scope| {
        let script = scope.spawn(|| {
            let mut parent = replica.open();
            let call = parent.receive_call();
            parent.reply(&call);
            let child = replica.open();
            assert_eq!(child.hello.session, None);
            let child = scope.spawn(|| child.serve());
            let next = parent.receive_call();
            assert_eq!(next.sequence, 2, "the child has not used this connection");
            parent.reply(&next);
            assert_eq!(parent.serve(), Some(SESSION));
            child.join().unwrap()
        });
        let process = || PROCESS.get();
        let bootstrap = replica.address.to_string();
        let client = Client::connect_in(process, &bootstrap, options(LONG), &mut || false).unwrap();
        assert_eq!(increment(&client), Ok(Value::Int(1)));

        // Another thread of the parent held the mutex at the fork. In the child it stays locked.
        let held = client.process_state.shared.lock();
        PROCESS.set(2);
        assert_eq!(increment(&client), Ok(Value::Int(1)));
        client.close();
        drop(held);

        PROCESS.set(1);
        assert_eq!(increment(&client), Ok(Value::Int(2)));
        client.close();
        assert_eq!(script.join().unwrap(), Some(SESSION));
    });
}

#[test]
fn forked_child_releases_no_permit_of_its_parent() {
    thread_local!(static PROCESS: Cell<u32> = const { Cell::new(1) });
    let replica = ScriptedReplica::new();
    scope(|scope| {
        scope.spawn(|| replica.open().serve());
        let process = || PROCESS.get();
        let bootstrap = replica.address.to_string();
        let client = Client::connect_in(process, &bootstrap, options(LONG), &mut || false).unwrap();
        let class = concoord_protocol::builtin::SEMAPHORE.into();
        let object = Some(ObjectName { class, name: "jobs".into() });
        let call_options = CallOptions { object, updates_ledger: true, ..CallOptions::default() };
        let call = |method| {
            client.call_as(&call_options, method, &Arguments::default(), LONG, &mut || false)
        };
        assert!(call("acquire").is_ok());

        // Another thread of the parent changes the ledger at the fork.
        client.before_fork();
        let changing = client.process_state.shared.ledger.lock().unwrap();
        PROCESS.set(2);
        let error = call("release").unwrap_err();
        assert!(matches!(error, Error::Lost { why: crate::Loss::Forked, .. }), "{error}");
        client.close();
        drop(changing);

        PROCESS.set(1);
        client.close();
    });
}
