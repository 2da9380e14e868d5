//! Calls that remove items from queues and time out.

use std::time::Duration;

use concoord::{Arguments, CallOptions, Client, Error, ObjectName, Options, Value};
use concoord_test::SOON;

use crate::threads::Running;

const ITEMS: i64 = 400;

/// Calls a method of a queue of that class.
fn call(
    client: &Client,
    class: &str,
    method: &str,
    positional: Vec<Value>,
    timeout: Duration,
) -> Result<Value, Error> {
    let object = ObjectName { class: class.into(), name: "jobs".into() };
    let call_options = CallOptions { object: Some(object), ..CallOptions::default() };
    let arguments = Arguments { positional, keyword: vec![] };
    client.call_as(&call_options, method, &arguments, timeout, &mut || false)
}

#[test]
fn items_of_calls_that_time_out_arrive_once_and_in_order() {
    let replica = Running::start(&[]).wait_until_serving();
    let client = Client::connect(&replica.address.to_string(), Options::default()).unwrap();
    let queue = "concoord.object.queue.Queue";
    let (mut got, mut timeouts) = (Vec::new(), 0);
    for item in 0..ITEMS {
        call(&client, queue, "put", vec![Value::Int(item)], SOON).unwrap();
        // 0 to 499 µs: some calls end in time, and some do not.
        let timeout = Duration::from_micros(item.cast_unsigned() * 7 % 500);
        match call(&client, queue, "get", vec![], timeout) {
            Ok(item) => got.push(item),
            Err(Error::TimedOut { .. } | Error::Overloaded { .. }) => timeouts += 1,
            Err(error) => panic!("{error}"),
        }
    }
    assert!(timeouts > 0);
    while got.len() < ITEMS as usize {
        got.push(call(&client, queue, "get", vec![], SOON).unwrap());
    }
    assert_eq!(got, (0..ITEMS).map(Value::Int).collect::<Vec<_>>());
    assert_eq!(call(&client, queue, "qsize", vec![], SOON), Ok(Value::Int(0)));
}

#[test]
fn leases_of_calls_that_time_out_are_released() {
    let replica = Running::start(&[]).wait_until_serving();
    let client = Client::connect(&replica.address.to_string(), Options::default()).unwrap();
    let queue = "concoord.object.lockingqueue.LockingQueue";
    call(&client, queue, "put", vec!["job".into()], SOON).unwrap();
    for round in 0..200 {
        let timeout = Duration::from_micros(round * 7 % 500);
        if let Ok(Value::Tuple(leased)) = call(&client, queue, "get", vec![], timeout) {
            let released = call(&client, queue, "release", vec![leased[0].clone()], SOON);
            assert_eq!(released, Ok(Value::Bool(true)));
        }
    }
    // The session makes this call after it has released the leases of the others.
    assert!(call(&client, queue, "get", vec![], SOON).is_ok());
    assert_eq!(call(&client, queue, "leases", vec![], SOON), Ok(Value::Int(1)));
}
