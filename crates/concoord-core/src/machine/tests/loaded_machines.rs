//! A machine that starts from a checkpoint equals the machine that wrote the checkpoint, and continues
//! alike.

use concoord_protocol::builtin::{class_names, interface};
use concoord_protocol::call::IdempotencyKey;
use concoord_protocol::interface::Parameter;
use concoord_protocol::limits::IDEMPOTENCY_KEY_LIFETIME;
use concoord_store::{Checkpoint, NamedChanges, Store, Table};
use concoord_test::Random;

use super::*;

/// The store of a machine.
pub(super) struct Saved {
    store: Store,
    table: Table,
}

impl Default for Saved {
    fn default() -> Self {
        Self { store: Store::in_memory(), table: Table::default() }
    }
}

impl Saved {
    pub(super) fn commit(&self, index: u64, (mut state, changes): (CapturedState, Changes)) {
        let tables = [(TABLE.into(), self.table.clone())].into();
        let changes = NamedChanges([(TABLE.into(), changes)].into());
        let checkpoint = Checkpoint { index, term: 1, state: state.encode(), tables, changes };
        self.store.commit(&checkpoint).unwrap();
    }

    /// Lets a machine continue from the last checkpoint.
    pub(super) fn load(&self, mut machine: Machine) -> Machine {
        machine.restore(&self.store.head().unwrap().unwrap().into()).unwrap();
        machine
    }

    pub(super) fn digest(&self) -> u64 {
        self.store.head().unwrap().unwrap().view.summaries().digest()
    }
}

pub(super) fn assert_same(one: &Machine, other: &Machine) {
    let state = |Machine { state, .. }: &Machine| State {
        idempotency_keys: state.idempotency_keys.normalized(),
        ..state.clone()
    };
    assert_eq!(state(one), state(other));
    assert_eq!(one.objects.encode(), other.objects.encode());
}

/// A machine with a store, and a worker that finishes its steps when it is told to.
struct Replica {
    machine: Machine,
    saved: Saved,
    steps: Vec<HostedCall>,
}

impl Replica {
    fn new() -> Self {
        let mut machine = hosting();
        machine.found([1; 32], ForkPoint::default(), None);
        Self { machine, saved: Saved::default(), steps: Vec::new() }
    }

    /// Applies an entry, and returns what clients and the worker see of it.
    fn apply(&mut self, index: u64, clock_ms: u64, command: Command) -> Vec<String> {
        let mut seen = Vec::new();
        let mut emit = |effect| {
            if let Effect::Host(call) = effect {
                // The numbers are local.
                seen.push(format!("{:?}", call.step));
                self.steps.push(call);
            } else if let Effect::Replied(call, outcome) = effect {
                seen.push(format!("{call:?} {outcome:?}"));
            } else if let Effect::Parked(call) = effect {
                seen.push(format!("{call:?}"));
            }
        };
        self.machine.set_times(Times { time_ms: clock_ms, clock_ms });
        self.machine.begin((index, 1), &mut emit);
        self.machine.apply(index, command, &mut emit).unwrap();
        seen
    }

    /// Finishes all steps, and returns their results.
    fn work(&mut self) -> Vec<StepResult> {
        let mut results = Vec::new();
        for HostedCall { number, step, .. } in self.steps.drain(..) {
            let (call, method) = step.label();
            let progress = match method {
                "wait" => StepProgress::Parked(number),
                _ => StepProgress::Ended(number, returned(call.sequence.into())),
            };
            self.machine.done(&progress, |result| results.push(result.clone()));
        }
        results
    }

    /// Stores a checkpoint. The results of the unfinished steps arrive after it has begun.
    fn checkpoint(&mut self, index: u64) {
        let (mut state, changes) = self.machine.checkpoint(index);
        state.late = self.work();
        self.saved.commit(index, (state, changes));
    }
}

fn random_argument(parameter: &Parameter, step: u64, random: &mut Random) -> Value {
    match parameter.annotation.split(['[', ' ']).next().unwrap() {
        "int" if parameter.name == "token" => step.saturating_sub(random.below(20)).into(),
        "bool" => Value::Bool(random.chance(70)),
        "float" => Value::Float(random.below(2000) as f64 / 1000.0),
        "list" => Value::List(vec![random.below(6).into(), random.below(6).into()]),
        "dict" => Value::Map(vec![(random.below(6).into(), random.below(6).into())]),
        _ => random.below(6).into(),
    }
}

fn random_call(id: CallId, classes: &[&str], machine: &Machine, random: &mut Random) -> Call {
    let class = *random.choose(classes);
    let methods = &interface(class).unwrap_or(&machine.code().interfaces[0]).methods;
    let step = machine.state.step;
    let (method, positional) = match random.below(24) {
        0 => (Operation::Remove.method(), vec![]),
        1 => (Operation::Create.method(), vec![Value::Int(2)]),
        2 => (Operation::Watch.method(), vec![]),
        3 | 4 => (Operation::Watch.method(), vec![step.saturating_sub(random.below(30)).into()]),
        _ => {
            let method = random.choose(methods);
            let arguments = method.parameters.iter().map_while(|parameter| {
                let is_passed = parameter.default.is_none() || random.chance(60);
                is_passed.then(|| random_argument(parameter, step, random))
            });
            (method.name.as_str(), arguments.collect())
        }
    };
    let key = IdempotencyKey::new(&random.below(100).to_string());
    Call {
        session: id.session,
        sequence: id.sequence,
        acked: id.sequence.saturating_sub(random.below(30)),
        object: ObjectName { class: class.into(), name: random.below(2).to_string() },
        method: method.into(),
        arguments: Arguments { positional, keyword: vec![] }.encode().unwrap(),
        idempotency_key: random.chance(15).then_some(key),
        ..Call::default()
    }
}

fn random_command(index: u64, classes: &[&str], machine: &Machine, random: &mut Random) -> Command {
    let session = SessionId(machine.state.sessions.opened().saturating_sub(random.below(4)));
    let earlier = index.saturating_sub(random.below(20));
    match random.below(40) {
        0 | 1 => {
            let client_name = random.chance(50).then(|| "web".into());
            let origin = Origin { client_name, ..Origin::default() };
            Command::Open(ReplicaId(1), ConnectionId(index), origin)
        }
        2 => Command::Expire(SessionId(session.0.saturating_sub(random.below(4)))),
        3 | 4 => Command::Cancel(CallId { session, sequence: earlier }),
        5 => Command::Acknowledge { session, acked: earlier, received: vec![earlier] },
        6 => Command::Wake,
        _ => Command::Call(random_call(
            CallId { session, sequence: index },
            classes,
            machine,
            random,
        )),
    }
}

#[test]
fn machine_that_restarts_from_any_checkpoint_equals_one_that_keeps_running() {
    let all = Vec::from_iter(class_names());
    let mut kinds = std::collections::BTreeSet::new();
    for (seed, class) in (0..).zip(all.iter().cycle().take(4 * all.len())) {
        let mut random = Random::new(seed);
        let classes = [class, class, *random.choose(&all), "a.First"];
        let (mut running, mut restarting, mut clock_ms) = (Replica::new(), Replica::new(), 0);
        for index in 1..400 {
            let lifetime_ms = IDEMPOTENCY_KEY_LIFETIME.as_secs() * 1000;
            clock_ms += if random.chance(1) { lifetime_ms / 2 } else { random.below(3) * 50 };
            let command = random_command(index, &classes, &running.machine, &mut random);
            let seen = running.apply(index, clock_ms, command.clone());
            assert_eq!(seen, restarting.apply(index, clock_ms, command), "seed {seed}");
            if random.chance(30) {
                running.work();
                restarting.work();
            }
            if random.chance(15) {
                running.checkpoint(index);
                restarting.checkpoint(index);
                assert_eq!(running.saved.digest(), restarting.saved.digest(), "seed {seed}");
                restarting.machine = restarting.saved.load(hosting());
                assert_same(&running.machine, &restarting.machine);
                let Saved { store, table } = &running.saved;
                let keys = store.reader().unwrap().keys(table, &[], &[], usize::MAX).unwrap();
                kinds.extend(keys.iter().map(|key| char::from(key[0])));
            }
        }
    }
    assert_eq!(String::from_iter(kinds), "chiknopstvw", "each kind of record was stored");
}
