//! Transactions: their checks, and their effects on built-in objects.

use concoord_protocol::builtin::class_names;
use concoord_protocol::call::IdempotencyKey;
use concoord_protocol::classes::ClassChanges;
use concoord_protocol::transaction::{UNDOING_CLASSES, argument, failed_call};
use concoord_test::Random;

use super::*;

const MAP: &str = builtin::map::CLASS;
const COUNTER: &str = builtin::counter::CLASS;
const REFERENCE: &str = builtin::atomicreference::CLASS;
const CREATE: &str = Operation::Create.method();
const REMOVE: &str = Operation::Remove.method();
const WATCH: &str = Operation::Watch.method();

fn call(class: &str, name: &str, method: &str, positional: &[Value]) -> Call {
    let arguments = Arguments { positional: positional.into(), keyword: vec![] }.encode().unwrap();
    let object = ObjectName { class: class.into(), name: name.into() };
    Call { session: SessionId(1), object, method: method.into(), arguments, ..Call::default() }
}

fn transaction(calls: &[Call]) -> Call {
    let inner = |it: &Call| argument(&it.object, &it.method, &it.arguments, it.guard.as_deref());
    call("", "", Operation::Transaction.method(), &calls.iter().map(inner).collect::<Vec<_>>())
}

fn value(outcome: &Outcome) -> Value {
    let (Outcome::Returned(bytes) | Outcome::Raised(bytes)) = outcome else {
        panic!("{outcome:?}")
    };
    Value::decode(bytes).unwrap()
}

/// Returns the position of the call that has failed, and the class of its exception.
fn failure(outcome: &Outcome) -> (usize, String) {
    let Value::Exception(exception) = value(outcome) else { panic!("it has succeeded") };
    failed_call(&exception).map(|(position, inner)| (position, inner.name.clone())).unwrap()
}

impl Harness {
    /// Applies the next call of its session, without a checkpoint. Returns its reply, if it has one.
    fn send(&mut self, call: Call) -> Option<Outcome> {
        self.index += 1;
        let call = Call { sequence: self.index, acked: self.index, ..call };
        let (id, effects) = (call.id(), &mut self.effects);
        effects.clear();
        self.machine.apply(self.index, Command::Call(call), &mut |it| effects.push(it)).unwrap();
        let is_own = |reply: &(u64, u64, _)| (reply.0, reply.1) == (id.session.0, id.sequence);
        self.replies().into_iter().find(is_own).map(|(.., outcome)| outcome)
    }

    fn transact(&mut self, calls: &[Call]) -> Outcome {
        self.send(transaction(calls)).unwrap()
    }

    /// Starts a watch in session 2. Returns the call that takes its changes.
    fn start_watch(&mut self, class: &str) -> Call {
        let watch =
            |after: &[Value]| Call { session: SessionId(2), ..call(class, "a", WATCH, after) };
        watch(&[value(&self.send(watch(&[])).unwrap())])
    }

    /// Returns the objects that exist, each with its contents and whether it has arguments.
    fn contents(&self) -> Vec<(ObjectName, Option<Outcome>, bool)> {
        let directory = &self.machine.state.directory;
        let mut all = Vec::new();
        for (id, name) in directory.iter() {
            let method = if name.class == MAP { "items" } else { "get" };
            let read = self.machine.read(&call(&name.class, &name.name, method, &[]));
            all.push((name.clone(), read, directory.configured.contains_key(&id)));
        }
        all.sort_by(|one, other| one.0.cmp(&other.0));
        all
    }
}

fn random_call(random: &mut Random) -> Call {
    let long = Value::Str("k".repeat(300));
    let keys = [1.into(), Value::Float(1.0), 2.into(), long, Value::Decimal("3.0".into())];
    let key = random.choose(&keys).clone();
    let [one, other] = [(); 2].map(|()| Value::from(random.below(2)));
    let ttl = if random.chance(30) { (1 + random.below(3)).into() } else { Value::None };
    let pairs = Value::Map(vec![(key.clone(), one.clone()), (4.into(), other.clone())]);
    let (class, method, arguments) = match random.below(24) {
        0..5 => (MAP, "put", vec![key, one, random.chance(30).into(), ttl]),
        5 => (MAP, "put_if_absent", vec![key, one]),
        6 => (MAP, "replace", vec![key, one]),
        7 => (MAP, "compare_and_set", vec![key, one, other]),
        8 => (MAP, "pop", vec![key]),
        9 | 10 => (MAP, "remove", vec![key]),
        11 => (MAP, "clear", vec![]),
        12 => (MAP, *random.choose(&["update", INIT, CREATE]), vec![pairs]),
        13 | 14 => (MAP, "items", vec![]),
        15 => (*random.choose(&[MAP, COUNTER, REFERENCE]), REMOVE, vec![]),
        16 | 17 => (COUNTER, *random.choose(&["increment_and_get", "decrement"]), vec![one]),
        18 => (COUNTER, *random.choose(&[CREATE, INIT]), vec![one]),
        19 => (COUNTER, "compare_and_set", vec![one, other]),
        20 => (COUNTER, "increment", vec![key]),
        _ => (REFERENCE, "get_and_set", vec![random.choose(&[key, Value::None]).clone()]),
    };
    call(class, ["a", "b"][usize::from(random.chance(50))], method, &arguments)
}

/// Makes the calls one by one. Returns their results, or the position of the first that fails.
fn run_singly(harness: &mut Harness, calls: &[Call]) -> Result<Value, usize> {
    let mut results = Vec::new();
    for call in calls {
        let result = value(&harness.send(call.clone()).unwrap());
        let is_conflict = call.method == "compare_and_set" && result == false.into();
        if is_conflict || matches!(result, Value::Exception(_)) {
            return Err(results.len());
        }
        results.push(result);
    }
    Ok(Value::List(results))
}

#[test]
fn transactions_equal_single_calls_on_a_copy_that_is_dropped_after_a_failure() {
    for seed in 0..8 {
        let random = &mut Random::new(seed);
        let (mut harness, mut model) = (Harness::new(), Harness::new());
        let (mut commits, mut session) = (0, SessionId(1));
        for round in 1..=120 {
            let calls = (0..=random.below(6)).map(|_| Call { session, ..random_call(random) });
            let calls: Vec<_> = calls.collect();
            let copy = whole(model.index, model.machine.capture().encode());
            let before = (harness.machine.objects.encode(), harness.machine.state.waits.clone());
            let outcome = harness.send(Call { session, ..transaction(&calls) }).unwrap();
            match run_singly(&mut model, &calls) {
                Ok(results) => {
                    assert_eq!(value(&outcome), results, "seed {seed}");
                    commits += 1;
                }
                Err(position) => {
                    assert_eq!(failure(&outcome).0, position, "seed {seed}: {calls:?}");
                    let machine = &harness.machine;
                    assert_eq!((machine.objects.encode(), machine.state.waits.clone()), before);
                    model.machine.restore(&copy).unwrap();
                    model.saved = Saved::default();
                }
            }
            // Timers fire, a checkpoint is compared with the state, and at times a session ends.
            if round % 40 == 0 || random.chance(20) {
                for each in [&mut harness, &mut model] {
                    each.time += 700;
                    each.apply(if round % 40 == 0 {
                        Command::Close(session)
                    } else {
                        Command::Wake
                    });
                }
                session.0 += u64::from(round % 40 == 0 && round < 120);
                if round == 120 {
                    break;
                }
            }
            assert_eq!(harness.contents(), model.contents(), "seed {seed}: {calls:?}");
            assert_eq!(harness.machine.items(), model.machine.items());
        }
        assert!((20..100).contains(&commits), "seed {seed}: {commits} commits");
    }
}

#[test]
fn clients_know_which_built_in_classes_can_undo() {
    let objects = machine().objects;
    assert_eq!(
        class_names().filter(|it| objects.can_undo(it)).collect::<Vec<_>>(),
        UNDOING_CLASSES
    );
}

#[test]
fn rollback_makes_the_next_checkpoint_write_only_the_touched_items() {
    let mut harness = Harness::new();
    let items = Value::Map((0..1000).map(|key| (key.into(), Value::None)).collect());
    harness.send(call(MAP, "a", "update", &[items]));
    harness.check_snapshot();
    let put = call(MAP, "a", "put", &[1.into(), 2.into()]);
    let calls = [put, call(MAP, "a", "clear", &[]), call(MAP, "a", "pop", &[1.into()])];
    assert_eq!(failure(&harness.transact(&calls)), (2, "KeyError".into()));
    let (_, changes) = harness.machine.checkpoint(harness.index);
    assert!(changes.iter().count() < 10);
}

#[test]
fn watcher_gets_the_changes_of_a_commit_as_one_step_and_none_of_a_rollback() {
    let mut harness = Harness::new();
    let take = harness.start_watch(COUNTER);
    let add = call(COUNTER, "a", "increment", &[]);
    let unexpected = call(COUNTER, "a", "compare_and_set", &[0.into(), 5.into()]);
    assert_eq!(failure(&harness.transact(&[add.clone(), unexpected])), (1, "ConflictError".into()));
    harness.transact(&[add.clone(), add]);
    let step = Value::from(harness.machine.state.step);
    let changes = Value::Tuple(vec![step, Value::List(vec![1.into(), 2.into()])]);
    assert_eq!(value(&harness.send(take).unwrap()), Value::List(vec![changes]));
}

#[test]
fn refused_transaction_runs_no_call_and_keeps_its_key() {
    let mut harness = Harness::of(hosting);
    let add = call(COUNTER, "a", "increment", &[]);
    let token = token(&harness.send(call(LOCK, "l", "acquire", &[])).unwrap()).unsigned_abs();
    let guarded =
        |token| Call { guard: Some(Box::new(Guard { object: lock("l"), token })), ..add.clone() };
    let mut with = |second: Call| {
        let idempotency_key = Some(IdempotencyKey::new("key"));
        let outcome = harness.send(Call { idempotency_key, ..transaction(&[add.clone(), second]) });
        assert_eq!(harness.hosted(), []);
        outcome.unwrap()
    };
    for second in [call("a.First", "", "work", &[]), call(LOCK, "l", "release", &[])] {
        assert_eq!(failure(&with(second)), (1, "TransactionError".into()));
    }
    assert!(matches!(with(guarded(token + 1)), Outcome::Refused(Refusal::Fenced { .. })));
    let unknown = with(call("a.Unknown", "", "work", &[]));
    assert!(matches!(unknown, Outcome::Refused(Refusal::NoSuchObject(_))));
    let missing = with(call(COUNTER, "a", "missing", &[]));
    assert!(matches!(missing, Outcome::Refused(Refusal::NoSuchMethod { .. })));
    assert!(matches!(with(transaction(&[])), Outcome::Refused(Refusal::Malformed(_))));
    assert!(matches!(with(guarded(token)), Outcome::Returned(_)));
    assert_eq!(with(guarded(token)), Outcome::Refused(Refusal::Repeated));
    assert_eq!(harness.machine.read(&call(COUNTER, "a", "get", &[])), Some(returned(2.into())));
}

#[test]
fn quota_refuses_a_transaction_that_adds_data() {
    let mut harness = Harness::of(hosting);
    harness.send(call(MAP, "b", "put", &[1.into(), 2.into()]));
    harness.apply(Command::FirstQuotas(PerQuota { stored: 1000, memory: 1000 }));
    harness.apply(Command::Usage(1, PerQuota { stored: 1001, memory: 0 }));
    let remove = call(MAP, "a", "remove", &[1.into()]);
    let put = call(MAP, "a", "put", &[1.into(), 2.into()]);
    assert_eq!(failure(&harness.transact(&[remove.clone(), put])), (1, "QuotaError".into()));
    assert_eq!(value(&harness.transact(&[remove])), Value::List(vec![Value::None]));
    let create = call(MAP, "b", CREATE, &[Value::Map(vec![(3.into(), 4.into())])]);
    for first in [REMOVE, "clear"] {
        let outcome = harness.transact(&[call(MAP, "b", first, &[]), create.clone()]);
        assert_eq!(failure(&outcome), (1, "QuotaError".into()));
    }
    assert_eq!(value(&harness.transact(&[create])), Value::List(vec![false.into()]));
    harness.send(transaction(&[call("a.First", "a", "work", &[])]));
    assert!(matches!(harness.hosted()[0].step.parts(), [HostedStep::WithoutCreation(..)]));
}

#[test]
fn hosted_transaction_is_one_step_and_watchers_get_none_of_its_calls() {
    let mut harness = Harness::of(hosting);
    let take = harness.start_watch("a.First");
    harness.send(transaction(&[call("a.First", "a", "look", &[])]));
    let calls = [CREATE, "work"].map(|method| call("", "a", method, &[]));
    assert_eq!(harness.send(transaction(&calls)), None);
    let [HostedCall { step, .. }] = &harness.hosted()[..] else { panic!("it is not one step") };
    assert!(matches!(step.parts(), [HostedStep::Create(_), HostedStep::Call(_)]));
    let method = Operation::Transaction.method().into();
    let notice = Value::Tuple(vec![method, Value::Tuple(vec![]), Value::Map(vec![])]);
    let changes = Value::Tuple(vec![harness.machine.state.step.into(), Value::List(vec![notice])]);
    assert_eq!(value(&harness.send(take).unwrap()), Value::List(vec![changes]));
}

#[test]
fn hosted_transaction_with_a_removal_answers_the_waiting_watcher_and_ends_its_watch() {
    let mut harness = Harness::of(hosting);
    let take = harness.start_watch("a.First");
    assert_eq!(harness.send(take.clone()), None);
    harness.send(transaction(&[REMOVE, "work"].map(|method| call("", "a", method, &[]))));
    assert!(matches!(harness.replies()[..], [(2, _, Outcome::Returned(_))]));
    assert!(matches!(harness.hosted()[0].step.parts(), [HostedStep::Delete(_), _]));
    assert_eq!(harness.machine.state.directory.find("a.First", "a"), None);
    let lost = value(&harness.send(take).unwrap());
    assert!(matches!(lost, Value::Exception(it) if it.name == "WatchLostError"));
}

#[test]
fn deferred_transaction_follows_a_renamed_class_and_is_refused_with_a_removed_one() {
    let mut harness = Harness::of(hosting);
    let renamed = [("a.First".into(), "b.One".into())].into();
    let removed = ["a.Second".into()].into();
    harness.request(&["b.One"], ClassChanges { renamed, removed, ..ClassChanges::default() });
    harness.pause();
    let [first, second] = ["a.First", "a.Second"].map(|class| call(class, "a", "new_method", &[]));
    harness.send(transaction(&[first.clone(), first.clone()]));
    harness.send(Call { session: SessionId(2), ..transaction(&[first, second]) });
    harness.decide(Ok(()));
    let steps = harness.steps();
    let objects = steps.iter().flat_map(HostedStep::parts).filter_map(HostedStep::object);
    assert_eq!(objects.map(|it| it.class.as_str()).collect::<Vec<_>>(), ["b.One", "b.One"]);
    assert!(matches!(harness.replies()[0], (2, _, Outcome::Refused(Refusal::NoSuchObject(_)))));
}

#[test]
fn version_1_takes_a_transaction_for_a_missing_method() {
    let mut harness = Harness::of(hosting);
    harness.machine.state.view.version = Version::V1;
    let outcome = harness.transact(&[call("a.First", "a", "work", &[])]);
    assert!(matches!(outcome, Outcome::Refused(Refusal::NoSuchMethod { .. })), "{outcome:?}");
}
