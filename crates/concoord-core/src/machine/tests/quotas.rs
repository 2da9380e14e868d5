//! Calls above a quota.

use concoord_protocol::call::IdempotencyKey;
use concoord_protocol::quota::{ChosenQuotas, is_quota_error};

use super::*;

const LIMITS: PerQuota = PerQuota { stored: 1000, memory: 1000 };

/// A client that reports whether its calls are refused.
struct Writer {
    harness: Harness,
    sequence: u64,
}

impl Writer {
    fn of(make: fn() -> Machine) -> Self {
        let mut harness = Harness::of(make);
        harness.apply(Command::FirstQuotas(LIMITS));
        Self { harness, sequence: 0 }
    }

    fn report(&mut self, checkpoint: u64, stored: u64) {
        self.harness.apply(Command::Usage(checkpoint, PerQuota { stored, memory: 0 }));
    }

    fn is_refused_call(&mut self, call: Call) -> bool {
        self.sequence += 1;
        let call = Call { session: SessionId(1), sequence: self.sequence, ..call };
        self.harness.apply(Command::Call(call));
        self.harness.replies().iter().any(|(.., outcome)| is_refusal(outcome))
    }

    fn is_refused(&mut self, class: &str, method: &str, positional: &[Value]) -> bool {
        self.is_refused_call(call(class, method, positional))
    }

    fn set_quota(&mut self, stored: u64) {
        let arguments = ChosenQuotas { stored: Some(stored), memory: None }.to_arguments();
        assert!(!self.is_refused("", Operation::SetQuotas.method(), &arguments.positional));
    }
}

fn call(class: &str, method: &str, positional: &[Value]) -> Call {
    let arguments = Arguments { positional: positional.into(), keyword: vec![] };
    Call {
        object: ObjectName { class: class.into(), name: "a".into() },
        method: method.into(),
        arguments: arguments.encode().unwrap(),
        ..Call::default()
    }
}

fn is_refusal(outcome: &Outcome) -> bool {
    let Outcome::Raised(bytes) = outcome else { return false };
    matches!(Value::decode(bytes), Ok(Value::Exception(exception)) if is_quota_error(&exception))
}

const MAP: &str = builtin::map::CLASS;
const COUNTER: &str = builtin::counter::CLASS;
const PAIR: &[Value] = &[Value::Int(1), Value::Int(2)];

#[test]
fn only_built_in_calls_that_add_data_are_refused() {
    let mut writer = Writer::of(machine);
    let items = &[Value::Map(vec![(Value::Int(1), Value::Str("x".repeat(300)))])];
    let create = Operation::Create.method();
    assert!(!writer.is_refused(MAP, "put", PAIR));
    assert!(!writer.is_refused(COUNTER, "increment", &[]));
    writer.report(1, 1_000_000);
    assert!(writer.is_refused(MAP, "put", PAIR));
    assert!(writer.is_refused(MAP, INIT, items));
    assert!(!writer.is_refused(MAP, create, items), "it exists, so nothing changes");
    assert!(!writer.is_refused(MAP, "get", &PAIR[..1]));
    assert!(!writer.is_refused(MAP, INIT, &[]));
    assert!(writer.is_refused(MAP, create, items));
    assert!(!writer.is_refused(MAP, "remove", &PAIR[..1]));
    assert!(!writer.is_refused(COUNTER, "increment", &[]));
    assert!(!writer.is_refused(COUNTER, Operation::Remove.method(), &[]));
    assert!(writer.is_refused(COUNTER, "increment", &[]));
    assert!(!writer.is_refused(LOCK, "acquire", &[]));
    writer.report(2, 1000);
    assert!(!writer.is_refused(MAP, "put", PAIR));
}

#[test]
fn each_built_in_method_that_stores_any_value_is_declared_to_add_data() {
    use concoord_protocol::builtin::{Growth, declarations};
    let exceptions = ["__concoordputback__", "campaign", "proclaim", "pop", "remove", "leave"];
    for class in declarations().class_names() {
        let declaration = declarations().get(class).unwrap();
        for method in &declaration.interface().methods {
            let takes_values = method.parameters.iter().any(|parameter| {
                parameter.annotation.contains("object") || parameter.annotation.contains("Any")
            });
            let adds = if class == builtin::keyspace::CLASS {
                // Its values are bytes.
                ["put", "txn", "grant", "load"].contains(&&*method.name)
            } else {
                takes_values && !method.read_only && !exceptions.contains(&&*method.name)
            };
            let growth = declaration.growth(&method.name);
            assert_eq!(growth == Growth::Always, adds, "{class}.{}", method.name);
        }
    }
}

#[test]
fn hosted_calls_create_no_objects_above_the_quota_and_end_at_five_quarters() {
    let mut writer = Writer::of(hosting);
    let step = |writer: &mut Writer, method| {
        let is_refused = writer.is_refused("a.First", method, &[]);
        let step = writer.harness.hosted().pop().map(|call| call.step);
        assert_eq!(is_refused, step.is_none());
        step
    };
    let may_not_create = |step| matches!(step, Some(HostedStep::WithoutCreation(_, outcome)) if is_refusal(&outcome));
    assert!(matches!(step(&mut writer, "work"), Some(HostedStep::Call(_))));
    writer.report(1, 1250);
    assert!(may_not_create(step(&mut writer, "work")));
    writer.report(2, 1251);
    assert_eq!(step(&mut writer, "work"), None);
    for method in ["look", Operation::Create.method()] {
        assert!(may_not_create(step(&mut writer, method)), "{method}");
    }
    assert!(matches!(step(&mut writer, Operation::Remove.method()), Some(HostedStep::Delete(_))));
}

#[test]
fn only_a_small_edit_is_allowed_above_the_quota() {
    let mut writer = Writer::of(hosting);
    writer.report(1, 1_000_000);
    let edit = Operation::Edit.method();
    assert!(!writer.is_refused("a.First", edit, PAIR));
    assert!(writer.is_refused("a.First", edit, &[Value::Str("x".repeat(300))]));
}

#[test]
fn refused_call_keeps_its_key_and_one_that_has_run_is_still_repeated() {
    let mut writer = Writer::of(machine);
    let keyed =
        |key| Call { idempotency_key: Some(IdempotencyKey::new(key)), ..call(MAP, "put", PAIR) };
    writer.is_refused_call(keyed("before"));
    writer.report(1, 2000);
    assert!(writer.is_refused_call(keyed("during")));
    writer.is_refused_call(keyed("before"));
    assert_eq!(writer.harness.replies()[0].2, Outcome::Refused(Refusal::Repeated));
    writer.report(2, 0);
    writer.is_refused_call(keyed("during"));
    assert!(matches!(writer.harness.replies()[0].2, Outcome::Returned(_)));
}

#[test]
fn outdated_commands_of_leaders_have_no_effect() {
    let mut writer = Writer::of(machine);
    writer.report(5, 2000);
    writer.report(4, 0);
    writer.harness.apply(Command::FirstQuotas(PerQuota { stored: 9000, memory: 9000 }));
    assert!(writer.is_refused(MAP, "put", PAIR));
}

#[test]
fn higher_quota_ends_the_refusal_at_once() {
    let mut writer = Writer::of(machine);
    writer.report(1, 2000);
    writer.set_quota(1999);
    assert!(writer.is_refused(MAP, "put", PAIR));
    writer.set_quota(2000);
    assert!(!writer.is_refused(MAP, "put", PAIR));
    // The old usage may be outdated by now. So the leader decides.
    writer.set_quota(10);
    assert!(!writer.is_refused(MAP, "put", PAIR));
    assert_eq!(writer.harness.machine.state.quotas.limits, Some(PerQuota { stored: 10, ..LIMITS }));
}

#[test]
fn version_1_has_no_operation_for_quotas() {
    let mut harness = Harness::of(|| {
        let mut machine = machine();
        machine.state.view.version = Version::V1;
        machine.set_first_quotas(LIMITS);
        machine
    });
    assert_eq!(harness.machine.state.quotas.limits, None);
    harness.call(1, 1, &ObjectName::default(), Operation::SetQuotas.method());
    let unknown = harness.replies().remove(0).2;
    let Outcome::Raised(bytes) = unknown else { panic!("{unknown:?}") };
    assert!(
        matches!(Value::decode(&bytes), Ok(Value::Exception(it)) if it.name == "AttributeError")
    );
}

#[test]
fn items_are_counted_before_their_checkpoint() {
    let mut writer = Writer::of(machine);
    let items = (0..5).map(|key| (Value::Int(key), Value::None));
    writer.is_refused(MAP, "update", &[Value::Map(items.collect())]);
    writer.is_refused(MAP, "remove", &PAIR[..1]);
    assert_eq!(writer.harness.machine.items(), 4);
    writer.is_refused(MAP, Operation::Remove.method(), &[]);
    assert_eq!(writer.harness.machine.items(), 0);
}
