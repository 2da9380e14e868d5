//! What the worker learns about a call: its origin, its guard and its first fencing token.

use concoord_protocol::call::EncodedOrigin;
use concoord_protocol::version::Version;

use super::*;

fn hosted_guard(class: &str) -> Guard {
    Guard { object: ObjectName { class: class.into(), name: "lease".into() }, token: 7 }
}

fn guarded(sequence: u64, object: ObjectName, method: &str, guard: Guard) -> Call {
    let (session, guard) = (SessionId(1), Some(Box::new(guard)));
    Call { session, sequence, object, method: method.into(), guard, ..Call::default() }
}

#[test]
fn worker_gets_the_guard_of_a_hosted_object_with_the_name_of_its_class() {
    let mut harness = Harness::of(hosting);
    harness.apply(Command::Call(guarded(1, ObjectName::default(), "work", hosted_guard(""))));
    let [call] = harness.hosted().try_into().unwrap();
    assert_eq!(call.first_token, harness.machine.state.step);
    assert_eq!(call.step.call().unwrap().guard.as_deref(), Some(&hosted_guard("a.First")));
}

#[test]
fn read_uses_the_log_unless_its_guard_is_known_to_be_in_this_process() {
    let machine = hosting();
    let read = |class| guarded(1, ObjectName::default(), "look", hosted_guard(class));
    assert!(machine.is_read_only(&read(LOCK)));
    assert!(!machine.is_read_only(&read("a.Second")) && !machine.is_read_only(&read("a.Added")));
}

#[test]
fn hosted_guard_of_a_built_in_call_or_an_operation_is_an_error() {
    let mut harness = Harness::of(hosting);
    let calls = [(lock("a"), "acquire"), (ObjectName::default(), Operation::Remove.method())];
    for (sequence, (object, method)) in (1..).zip(calls) {
        harness.apply(Command::Call(guarded(sequence, object, method, hosted_guard("a.Second"))));
        assert!(matches!(harness.replies()[..], [(1, _, Outcome::Raised(_))]));
        assert_eq!(harness.hosted(), []);
    }
}

#[test]
fn version_1_refuses_a_hosted_guard_and_sends_no_origin() {
    let mut harness = Harness::of(hosting);
    harness.machine.state.view.version = Version::V1;
    let guard = hosted_guard("a.Second");
    harness.apply(Command::Call(guarded(1, ObjectName::default(), "work", guard.clone())));
    assert_eq!(harness.replies(), [(1, 1, Outcome::Refused(guard.refusal()))]);
    harness.call(1, 2, &ObjectName::default(), "work");
    assert_eq!(harness.hosted()[0].step.call().unwrap().origin, EncodedOrigin::default());
}

#[test]
fn deferred_call_keeps_its_origin_after_its_session_has_ended() {
    let mut harness = Harness::of(hosting);
    let origin = Origin { host: "a".into(), client_name: Some("web".into()), ..Origin::default() };
    harness.apply(Command::Open(ReplicaId(1), ConnectionId(4), origin.clone()));
    harness.begin_upgrade();
    harness.call(4, 1, &ObjectName::default(), "work");
    let step = harness.machine.state.step;
    harness.apply(Command::Expire(SessionId(4)));
    harness.apply(Command::Expire(SessionId(2)));
    let Some(Effect::HostDeferred(_, _, call)) =
        harness.effects.iter().find(|effect| matches!(effect, Effect::HostDeferred(..)))
    else {
        panic!("the end of the operator's session aborts the upgrade")
    };
    assert_eq!(call.first_token, step);
    assert_eq!(EncodedOrigin::decode(call.step.call().unwrap().origin.as_bytes()), Some(origin));
}
