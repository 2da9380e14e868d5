//! The records of the history: which there are, and their order.

use concoord_protocol::call::IdempotencyKey;
use concoord_protocol::history::{Kept, Record, Status, split};
use concoord_protocol::transaction::argument;

use super::*;

const MAP: &str = builtin::map::CLASS;

fn recording() -> Harness {
    Harness::of(|| machine().with_history(true))
}

fn object(class: &str, name: &str) -> ObjectName {
    ObjectName { class: class.into(), name: name.into() }
}

fn text(value: &Value) -> String {
    if let Value::Int(int) = value {
        int.to_string()
    } else if let Value::Str(text) = value {
        text.clone()
    } else {
        format!("{value:?}")
    }
}

/// Describes a record, without its position and its class.
fn line(Record { parent, act, .. }: Record<'_>) -> String {
    let arguments = act.arguments.arguments().map(|it| it.positional.iter().map(text).collect());
    let outcome = match act.outcome {
        Status::Returned(value) => value.value().as_ref().map(text),
        Status::Raised(_, name, _) => Some(name.into()),
        Status::Refused(_) | Status::Done | Status::Waiting | Status::Closed | Status::Expired => {
            None
        }
    };
    let words = [
        parent.map(|parent| format!("^{parent}")),
        act.caller.map(|caller| format!("s{}", caller.session)),
        Some(act.kind.word().into()),
        Some(act.name.into()),
        Some(act.method.into()),
        arguments.map(|all: Vec<String>| format!("({})", all.join(", "))),
        (act.arguments == Kept::Hidden).then(|| "(hidden)".into()),
        Some(act.outcome.word().into()),
        outcome,
        act.is_undone.then(|| "undone".into()),
    ];
    words.into_iter().flatten().filter(|word| !word.is_empty()).collect::<Vec<_>>().join(" ")
}

impl Harness {
    /// Returns the records since the last call.
    fn records(&mut self) -> Vec<String> {
        let batches: Vec<_> = self.machine.take_history(self.index).collect();
        let records = batches.iter().flat_map(|batch| split(&batch.records));
        records.map(|bytes| line(Record::decode(bytes).unwrap())).collect()
    }
}

#[test]
fn each_hold_of_a_lock_has_a_beginning_and_an_end() {
    let (mut harness, deploy) = (recording(), lock("deploy"));
    for session in [1, 2, 2, 3] {
        harness.call(session, 1, &deploy, "acquire");
    }
    harness.call(1, 2, &deploy, "release");
    harness.apply(Command::Expire(SessionId(2)));
    harness.call(1, 3, &deploy, "acquire");
    harness.call(3, 2, &deploy, Operation::Remove.method());
    harness.call(3, 3, &deploy, Operation::Remove.method());
    assert_eq!(
        harness.records(),
        [
            "s1 call deploy acquire (hidden) returned 1",
            "s2 call deploy acquire (hidden) waiting",
            "s3 call deploy acquire (hidden) waiting",
            "s1 call deploy release (hidden) returned None",
            "^0 s2 wait_end deploy acquire returned 4",
            "s2 session_end deploy expired",
            "^0 s3 wait_end deploy acquire returned 5",
            "s1 call deploy acquire (hidden) waiting",
            "s3 removal deploy done",
            "^0 s1 wait_end deploy acquire raised ObjectRemovedError",
        ]
    );
}

#[test]
fn wait_ends_by_timeout_cancellation_or_with_its_session() {
    let (mut harness, a) = (recording(), lock("a"));
    harness.call(1, 1, &a, "acquire");
    harness.call_with(2, 1, &a, "acquire", vec![true.into(), Value::Int(2)]);
    harness.call(2, 2, &a, "acquire");
    harness.call(3, 1, &a, "acquire");
    harness.records();
    harness.time = 2000;
    harness.apply(Command::Cancel(CallId { session: SessionId(2), sequence: 2 }));
    harness.apply(Command::Close(SessionId(3)));
    assert_eq!(
        harness.records(),
        [
            "s2 timeout a acquire returned Bool(false)",
            "s2 wait_end a acquire refused",
            "s3 wait_end a acquire closed",
        ]
    );
}

#[test]
fn timer_that_ends_a_lease_names_its_holder() {
    let (mut harness, jobs) = (recording(), object(builtin::lockingqueue::CLASS, "jobs"));
    harness.call_with(1, 1, &jobs, "put", vec!["item".into()]);
    harness.call_with(2, 1, &jobs, "get", vec![true.into(), Value::None, Value::Int(1)]);
    harness.records();
    harness.time = 1000;
    harness.apply(Command::Wake);
    assert_eq!(harness.records(), ["s2 lease_end jobs expired"]);
}

#[test]
fn timer_of_a_map_hides_its_key() {
    let mut harness = recording();
    let arguments = vec!["key".into(), "value".into(), false.into(), Value::Int(1)];
    harness.call_with(1, 1, &object(MAP, "m"), "put", arguments);
    harness.records();
    harness.time = 1000;
    harness.apply(Command::Wake);
    assert_eq!(harness.records(), ["timer m remove (hidden) done"]);
}

#[test]
fn refusals_are_recorded_but_not_reads_and_repeats() {
    let mut harness = recording();
    let call = |sequence, method: &str| Call {
        session: SessionId(1),
        sequence,
        method: method.into(),
        ..Call::default()
    };
    let guard = Some(Box::new(Guard { object: lock("a"), token: 7 }));
    let idempotency_key = Some(IdempotencyKey::new("once"));
    for call in [
        Call { guard: guard.clone(), ..call(1, "increment") },
        Call { guard, ..call(2, "getvalue") },
        Call { idempotency_key, ..call(3, "increment") },
        Call { idempotency_key, ..call(4, "increment") },
        Call { received: vec![1], ..call(5, "getvalue") },
    ] {
        harness.apply(Command::Call(call));
    }
    let records = harness.records();
    assert_eq!(records.len(), 2, "{records:?}");
    assert_eq!(records[0], "s1 call increment (hidden) refused");
    assert!(records[1].starts_with("s1 call increment (hidden) returned"));
}

#[test]
fn calls_of_a_failed_transaction_are_undone() {
    let (mut harness, map) = (recording(), object(MAP, "m"));
    let part = |method, positional: &[Value]| {
        let arguments = Arguments { positional: positional.into(), keyword: Vec::new() };
        argument(&map, method, &arguments.encode().unwrap(), None)
    };
    let (put, get) = (part("put", &["k".into(), "v".into()]), part("get", &["k".into()]));
    let transaction = Operation::Transaction.method();
    let whole = ObjectName::default();
    harness.call_with(1, 1, &whole, transaction, vec![put.clone(), part("put", &[])]);
    harness.call_with(1, 2, &whole, transaction, vec![put, get]);
    assert_eq!(
        harness.records(),
        [
            "s1 transaction raised FailedCall",
            "^0 s1 call m put (hidden) returned undone",
            "^0 s1 call m put (hidden) raised TypeError undone",
            "s1 transaction done",
            "^0 s1 call m put (hidden) returned",
        ]
    );
}

#[test]
fn records_wait_for_earlier_steps_of_the_worker() {
    let mut harness = Harness::of(|| hosting().with_history(true));
    let mut numbers = Vec::new();
    for sequence in [1, 3] {
        harness.call_with(1, sequence, &object("a.First", "x"), "work", vec!["secret".into()]);
        numbers.push(harness.hosted()[0].number);
        harness.call(1, sequence + 1, &lock(&sequence.to_string()), "acquire");
    }
    // A step is skipped before a slow worker gets there.
    harness.done(StepProgress::Ended(numbers[1], Outcome::Refused(Refusal::ObjectCrashed)));
    assert_eq!(harness.records(), [""; 0]);
    harness.done(StepProgress::Ended(numbers[0], returned(Value::Int(7))));
    assert_eq!(
        harness.records(),
        [
            "s1 call x work (hidden) returned",
            "s1 call 1 acquire (hidden) returned 2",
            "s1 call x work (hidden) refused",
            "s1 call 3 acquire (hidden) returned 4",
        ]
    );
}

#[test]
fn stuck_worker_leaves_a_gap_instead_of_filling_the_memory() {
    let mut harness = Harness::of(|| hosting().with_history(true));
    harness.call(1, 1, &object("a.First", "x"), "work");
    let number = harness.hosted()[0].number;
    let before = harness.machine.take_history(harness.index).last().unwrap();
    let (object, method) = (object(builtin::counter::CLASS, &"n".repeat(1000)), "increment");
    for sequence in 1..70_000 {
        harness.index += 1;
        let (session, object, method) = (SessionId(2), object.clone(), method.into());
        let call = Call { session, sequence, acked: sequence, object, method, ..Call::default() };
        harness.machine.begin((harness.index, 0), &mut |_| {});
        harness.machine.apply(harness.index, Command::Call(call), &mut |_| {}).unwrap();
    }
    harness.done(StepProgress::Ended(number, returned(Value::None)));
    let after = harness.machine.take_history(harness.index).last().unwrap();
    assert!(after.from.index > before.until.index + 50_000);
    assert_eq!(split(&after.records).count() as u64, after.until.index - after.from.index);
}

#[test]
fn positions_of_entries_that_force_solo_has_lost_lie_in_a_gap() {
    let mut harness = recording();
    harness.call(1, 1, &lock("a"), "acquire");
    let before = harness.machine.take_history(harness.index).last().unwrap();
    assert_eq!(before.until, harness.machine.history_after(harness.index));
    let since_ms = 1_800_000_000_000;
    let fork = ForkPoint { cause: Cause::Forced, term: 5, since_ms, id: 1 };
    (harness.machine.state.view.fork, harness.term) = (fork, 5);
    harness.call(1, 2, &lock("a"), "release");
    let after = harness.machine.take_history(harness.index).last().unwrap();
    assert_eq!(after.from.index, before.until.index + 1000 * since_ms);
    assert_eq!(after.until, harness.machine.history_after(harness.index));
    assert_eq!(Record::decode(split(&after.records).next().unwrap()).unwrap().position, after.from);
}

#[test]
fn nothing_is_recorded_without_a_history() {
    let mut harness = Harness::of(hosting);
    harness.call(1, 1, &object("a.First", "x"), "work");
    assert!(!harness.hosted()[0].wants_notes);
    assert_eq!(harness.machine.take_history(harness.index).count(), 0);
}
