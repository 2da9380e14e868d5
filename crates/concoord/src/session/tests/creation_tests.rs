//! Tests of objects that are created with arguments.

use concoord_protocol::operation::Operation;

use super::*;
use crate::{Arguments, Value};

impl Harness {
    /// Calls an object that is created with these arguments.
    fn call_created(&mut self, creation: &Creation) -> Ticket {
        self.tickets += 1;
        let ticket = Ticket(self.tickets);
        let creation = Some(creation.clone());
        let new_call = NewCall { method: "acquire".into(), creation, ..NewCall::default() };
        self.session.call(self.now, ticket, new_call);
        ticket
    }

    /// Returns the sequence numbers and methods of the calls that the replica received.
    fn received_methods(&mut self) -> Vec<(u64, String)> {
        let call = |request| if let Request::Call(call) = request { Some(call) } else { None };
        let calls = self.received().into_iter().filter_map(call);
        calls.map(|call| (call.sequence, call.method)).collect()
    }
}

fn three() -> Creation {
    let arguments = Arguments { positional: vec![Value::Int(3)], keyword: vec![] };
    Creation::new(&arguments).unwrap()
}

#[test]
fn creation_for_an_ordered_call_follows_the_earlier_ordered_call() {
    let mut harness = Harness::open(&[1]);
    let ordered = NewCall { method: "acquire".into(), is_ordered: true, ..NewCall::default() };
    harness.session.call(harness.now, Ticket(98), ordered.clone());
    harness.session.call(harness.now, Ticket(99), NewCall { creation: Some(three()), ..ordered });
    let [Request::Call(first), Request::Call(creation)] = &harness.received()[..] else {
        panic!("two calls are sent");
    };
    assert_eq!(creation.method, Operation::Create.method());
    assert_eq!(creation.predecessor(), Some(first.sequence));
}

#[test]
fn object_is_created_again_if_its_removal_was_sent_before_the_reply_to_its_creation() {
    let mut harness = Harness::open(&[1]);
    let (creation, create, remove) =
        (three(), Operation::Create.method(), Operation::Remove.method());
    let first = harness.call_created(&creation);
    harness.session.abandon(harness.now, first);
    let removal =
        NewCall { method: remove.into(), creation: Some(creation.clone()), ..NewCall::default() };
    harness.session.call(harness.now, Ticket(99), removal);
    assert_eq!(harness.received_methods(), [(2, create.into()), (3, remove.into())]);
    harness.send(&returned(2));
    harness.send(&returned(3));
    harness.call_created(&creation);
    assert_eq!(harness.received_methods(), [(4, create.into())]);
}

#[test]
fn object_is_created_once_in_each_cluster() {
    let mut harness = Harness::open(&[1]);
    let creation = three();
    for _ in 0..2 {
        harness.call_created(&creation);
    }
    assert_eq!(harness.received_methods(), [(2, Operation::Create.method().into())]);
    harness.send(&returned(2));
    assert_eq!(harness.received_methods(), [(3, "acquire".into()), (4, "acquire".into())]);
    for sequence in 3..5 {
        harness.send(&returned(sequence));
    }
    assert_eq!(harness.results().len(), 2);

    // In a new session of the same cluster, the object may have another limit by now.
    harness.send(&Answer::Expired(SESSION));
    harness.call_created(&creation);
    harness.serve(1, &[1]);
    harness.received();
    harness.send(&Answer::Opened(SESSION));
    assert_eq!(harness.received_methods(), [(1, "acquire".into())]);

    // The replicas restarted without data. A copy of the proxy connects with a new client.
    let mut harness = Harness::new(&[1]);
    harness.call_created(&creation);
    harness.accept(1);
    harness.send(&welcome(ClusterId(CLUSTER.0 + 1), 1, 1, &[1]));
    harness.received();
    harness.send(&Answer::Opened(SESSION));
    assert_eq!(harness.received_methods(), [(1, Operation::Create.method().into())]);
    harness.send(&returned(1));
    assert_eq!(harness.received_methods(), [(2, "acquire".into())]);
}

#[test]
fn call_fails_if_its_object_cannot_be_created() {
    let mut harness = Harness::open(&[1]);
    let creation = three();
    for sequence in 2..4 {
        let ticket = harness.call_created(&creation);
        assert_eq!(harness.received_methods(), [(sequence, Operation::Create.method().into())]);
        let outcome = Outcome::Raised(Bytes::new());
        harness.send(&Answer::Reply { sequence, outcome: outcome.clone() });
        assert_eq!(harness.results(), [(ticket, Ok(Reply::Outcome(outcome, None)))]);
    }
    assert_eq!(harness.received_methods(), []);
}

#[test]
fn object_is_created_again_after_a_reconnect_that_lost_the_reply() {
    let mut harness = Harness::open(&[1]);
    harness.call_created(&three());
    assert_eq!(harness.received_methods(), [(2, Operation::Create.method().into())]);
    harness.disconnect();
    harness.serve(1, &[1]);
    assert_eq!(harness.received_methods(), [(2, Operation::Create.method().into())]);
    harness.send(&returned(2));
    assert_eq!(harness.received_methods(), [(3, "acquire".into())]);
}
