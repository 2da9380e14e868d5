use super::*;
use crate::builtin::tests::harness::{ObjectHarness, caller};

const YES: Result<Value, Exception> = Ok(Value::Bool(true));
const NO: Result<Value, Exception> = Ok(Value::Bool(false));

/// Calls `acquire` and `wait` for each session.
fn sleepers<const N: usize>(
    harness: &mut ObjectHarness<Condition>,
    sessions: [u64; N],
) -> [CallId; N] {
    sessions.map(|session| {
        harness.returns(caller(session), "acquire", vec![]);
        harness.waits(caller(session), "wait", vec![])
    })
}

#[test]
fn notified_calls_return_in_order_with_the_lock() {
    let mut harness = ObjectHarness::new(Condition::default());
    let [first, second, third] = sleepers(&mut harness, [1, 2, 3]);
    harness.returns(caller(4), "acquire", vec![]);
    harness.returns(caller(4), "notify", vec![Value::Int(2)]);
    assert_eq!(harness.result_of(first), None);
    harness.returns(caller(4), "release", vec![]);
    assert_eq!((harness.result_of(first), harness.result_of(second)), (Some(&YES), None));
    assert_eq!((harness.hold_count(1), harness.hold_count(4)), (1, 0));
    harness.returns(caller(1), "release", vec![]);
    assert_eq!((harness.result_of(second), harness.result_of(third)), (Some(&YES), None));
    harness.returns(caller(2), "notify_all", vec![]);
    harness.returns(caller(2), "release", vec![]);
    assert_eq!(harness.result_of(third), Some(&YES));
}

#[test]
fn call_that_timed_out_returns_after_it_has_the_lock_again() {
    let mut harness = ObjectHarness::new(Condition::default());
    harness.returns(caller(1), "acquire", vec![]);
    let call = harness.waits(caller(1), "wait", vec![Value::Float(0.5)]);
    harness.returns(caller(2), "acquire", vec![]);
    harness.advance(1_000);
    assert_eq!(harness.result_of(call), None);
    // Too late: the call no longer waits for a notification, only for the lock.
    harness.returns(caller(2), "notify", vec![]);
    harness.returns(caller(2), "release", vec![]);
    assert_eq!((harness.result_of(call), harness.hold_count(1)), (Some(&NO), 1));
}

#[test]
fn notification_cancels_timer() {
    let mut harness = ObjectHarness::new(Condition::default());
    harness.returns(caller(1), "acquire", vec![]);
    let call = harness.waits(caller(1), "wait", vec![Value::Int(1)]);
    harness.returns(caller(2), "acquire", vec![]);
    harness.returns(caller(2), "notifyAll", vec![]);
    harness.advance(5_000);
    harness.returns(caller(2), "release", vec![]);
    assert_eq!(harness.result_of(call), Some(&YES));
    assert!(harness.object.timers.is_empty());
}

#[test]
fn wait_releases_and_restores_all_levels() {
    let mut harness = ObjectHarness::new(Condition::default());
    harness.returns(caller(1), "acquire", vec![]);
    let before = harness.returns(caller(1), "acquire", vec![]);
    let call = harness.waits(caller(1), "wait", vec![]);
    harness.returns(caller(2), "acquire", vec![]);
    harness.returns(caller(2), "notify", vec![]);
    harness.returns(caller(2), "release", vec![]);
    assert_eq!(harness.result_of(call), Some(&YES));
    let Value::Int(after) = harness.returns(caller(3), "gettoken", vec![]) else { panic!() };
    assert!(Value::Int(after) != before && harness.object.guards(after as u64));
    harness.returns(caller(1), "release", vec![]);
    assert_eq!(harness.returns(caller(3), "locked", vec![]), Value::Bool(true));
    harness.returns(caller(1), "release", vec![]);
    assert_eq!(harness.returns(caller(3), "gettoken", vec![]), Value::None);
}

#[test]
fn wait_without_time_lets_waiting_calls_acquire_lock_first() {
    let mut harness = ObjectHarness::new(Condition::default());
    harness.returns(caller(1), "acquire", vec![]);
    assert_eq!(harness.returns(caller(1), "wait", vec![Value::Int(0)]), Value::Bool(false));
    let other = harness.waits(caller(2), "acquire", vec![]);
    let call = harness.waits(caller(1), "wait", vec![Value::Int(0)]);
    assert!(harness.result_of(other).is_some());
    harness.returns(caller(2), "release", vec![]);
    assert_eq!((harness.result_of(call), harness.hold_count(1)), (Some(&NO), 1));
}

#[test]
fn notification_of_ended_session_goes_to_next_call() {
    let mut harness = ObjectHarness::new(Condition::default());
    let [_, second, third] = sleepers(&mut harness, [1, 2, 3]);
    harness.returns(caller(4), "acquire", vec![]);
    harness.returns(caller(4), "notify", vec![]);
    harness.end_session(1);
    harness.end_session(4);
    assert_eq!((harness.result_of(second), harness.result_of(third)), (Some(&YES), None));
}

#[test]
fn only_the_holder_may_wait_and_notify() {
    let mut harness = ObjectHarness::new(Condition::default());
    harness.returns(caller(1), "acquire", vec![]);
    let words = |what: &str| ("RuntimeError".to_owned(), format!("cannot {what} un-acquired lock"));
    for (method, what) in [
        ("wait", "wait on"),
        ("notify", "notify on"),
        ("notify_all", "notify on"),
        ("release", "release"),
    ] {
        assert_eq!(harness.raises(caller(2), method, vec![]), words(what));
    }
}

#[test]
fn initialization_ends_all_waiting_calls() {
    let mut harness = ObjectHarness::new(Condition::default());
    let [asleep, woken] = sleepers(&mut harness, [1, 2]);
    harness.returns(caller(3), "acquire", vec![]);
    harness.returns(caller(3), "notify", vec![]);
    let waiting = harness.waits(caller(4), "acquire", vec![]);
    harness.returns(caller(5), "__concoordinit__", vec![]);
    assert_eq!(harness.result_of(waiting), Some(&NO));
    assert!([asleep, woken].iter().all(|call| matches!(harness.result_of(*call), Some(Err(_)))));
    assert_eq!(harness.hold_count(3), 0);
    assert_eq!(harness.raises(caller(5), "__concoordinit__", vec![Value::Int(1)]).0, "TypeError");
}
