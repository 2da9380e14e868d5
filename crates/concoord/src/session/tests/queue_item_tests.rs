//! Tests of calls that take items from queues while their callers stop waiting.

use concoord_protocol::call::{Call, ObjectName};
use concoord_protocol::interface::PUT_BACK;

use super::*;
use crate::{Arguments, Value};

const QUEUE: &str = "concoord.object.queue.Queue";
const LOCKING_QUEUE: &str = "concoord.object.lockingqueue.LockingQueue";

impl Harness {
    pub(super) fn take_item(&mut self, class: &str, method: &str) -> Ticket {
        self.tickets += 1;
        let ticket = Ticket(self.tickets);
        let object = ObjectName { class: class.into(), name: "jobs".into() };
        let new_call = NewCall { object, method: method.into(), ..NewCall::default() };
        self.session.call(self.now, ticket, new_call);
        ticket
    }

    fn received_calls(&mut self) -> Vec<Call> {
        let call = |request| if let Request::Call(call) = request { Some(call) } else { None };
        self.received().into_iter().filter_map(call).collect()
    }

    fn return_value(&mut self, sequence: u64, value: &Value) {
        let outcome = Outcome::Returned(value.encode().unwrap());
        self.send(&Answer::Reply { sequence, outcome });
    }
}

fn item() -> Value {
    Value::Tuple(vec![Value::Int(1), Value::from("item")])
}

/// Returns the method and the arguments of each call.
pub(super) fn methods(calls: Vec<Call>) -> Vec<(String, Vec<Value>)> {
    let given = |call: Call| {
        let arguments = Arguments::decode(&call.arguments).unwrap_or_default();
        (call.method, arguments.positional)
    };
    calls.into_iter().map(given).collect()
}

#[test]
fn item_of_a_cancelled_call_is_put_back() {
    let lease = Value::Tuple(vec![Value::Int(7), item()]);
    for (class, method, returned, release) in [
        (QUEUE, "get", item(), (PUT_BACK, item())),
        (QUEUE, "get_nowait", Value::None, (PUT_BACK, Value::None)),
        (LOCKING_QUEUE, "get", lease, ("release", Value::Int(7))),
    ] {
        let mut harness = Harness::open(&[1]);
        let ticket = harness.take_item(class, method);
        assert_eq!(harness.received_calls().len(), 1);
        harness.session.abandon(harness.now, ticket);
        assert_eq!(cancels(&harness.received()), [2]);

        // The next call of the same caller must wait until the item is back.
        harness.take_item(class, method);
        assert_eq!(harness.received_calls(), []);
        harness.return_value(2, &returned);
        let release = (release.0.to_owned(), vec![release.1]);
        assert_eq!(methods(harness.received_calls()), [release, (method.to_owned(), vec![])]);
        assert_eq!(harness.results(), []);
    }
}

#[test]
fn undelivered_item_is_put_back() {
    let mut harness = Harness::open(&[1]);
    // The cluster was started with this class, so the call does not name it.
    harness.session.default_class = QUEUE.into();
    harness.take_item("", "get");
    assert_eq!(harness.received_calls().len(), 1);
    harness.return_value(2, &item());
    let (_, release_undelivered) = harness.results().remove(0);
    harness.session.release_undelivered(harness.now, release_undelivered);
    assert_eq!(methods(harness.received_calls()), [(PUT_BACK.to_owned(), vec![item()])]);
}

#[test]
fn call_without_an_item_puts_none_back() {
    let mut harness = Harness::open(&[1]);
    let ticket = harness.take_item(QUEUE, "get");
    harness.received();
    harness.session.abandon(harness.now, ticket);
    harness.received();
    let empty = Value::Exception(Box::new(crate::Exception::of("queue", "Empty", "")));
    let outcome = Outcome::Raised(empty.encode().unwrap());
    harness.send(&Answer::Reply { sequence: 2, outcome });
    assert_eq!(harness.received_calls(), []);
}
