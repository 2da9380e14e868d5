//! Events: which are published, and what their readers get after trimming, restarts and restores.

use std::collections::{BTreeMap, VecDeque};
use std::sync::LazyLock;

use concoord_protocol::events::{EventFilter, KEEP_KEYWORD, KEPT_BYTES_MIN, LIMIT_KEYWORD};
use concoord_protocol::message::Emitted;
use concoord_protocol::transaction;
use concoord_protocol::value::Exception;
use concoord_test::Random;
use serde::{Deserialize, Serialize};

use super::*;
use crate::machine::event_state::NoEvents;
use crate::object::{BoundCall, Context, Object, Output, Reply};

const ALL: &EventFilter = &EventFilter::All;

fn map(name: &str) -> ObjectName {
    ObjectName { class: builtin::map::CLASS.into(), name: name.into() }
}

fn hosted(name: &str) -> ObjectName {
    ObjectName { class: "a.First".into(), name: name.into() }
}

fn put(key: impl Into<Value>, value: i64) -> Value {
    Value::Tuple(vec!["put".into(), key.into(), value.into()])
}

fn set_limit(sequence: u64, bytes: u64) -> Command {
    let keyword = vec![(LIMIT_KEYWORD.into(), bytes.into())];
    let arguments = Arguments { positional: vec![Value::None; 2], keyword }.encode().unwrap();
    let method = Operation::SetQuotas.method().into();
    Command::Call(Call { session: SessionId(1), sequence, method, arguments, ..Call::default() })
}

/// Returns all events after a position, which it reads in small pages.
fn read(
    machine: &Machine,
    (object, filter): (&ObjectName, &EventFilter),
    mut after: u64,
) -> Result<Vec<(u64, Value)>, NoEvents> {
    let mut events = Vec::new();
    loop {
        let page = machine.read_events(object, filter, after, 3000)?;
        events
            .extend(page.events.iter().map(|it| (it.position, Value::decode(&it.value).unwrap())));
        after = page.cursor;
        if Ok(after) == machine.event_cursor(object, filter) {
            return Ok(events);
        }
    }
}

impl Harness {
    fn follow(&mut self, object: &ObjectName) -> u64 {
        self.apply(Command::Publish(object.clone(), 0));
        self.machine.event_cursor(object, ALL).unwrap()
    }

    fn run(&mut self, object: &ObjectName, method: &str, arguments: Vec<Value>) {
        self.call_with(1, self.index, object, method, arguments);
    }

    fn values(&self, object: &ObjectName, filter: &EventFilter, after: u64) -> Vec<Value> {
        read(&self.machine, (object, filter), after).unwrap().into_iter().map(|it| it.1).collect()
    }
}

#[test]
fn map_publishes_calls_timers_and_lost_sessions_also_while_it_is_deleted() {
    let (mut harness, map) = (Harness::new(), map("m"));
    harness.run(&map, "put", vec!["early".into(), 0.into()]);
    harness.run(&map, "clear", vec![]);
    assert_eq!(harness.machine.event_cursor(&map, ALL), Err(NoEvents::NotPublishing));
    let start = harness.follow(&map);
    assert_eq!(harness.follow(&map), start, "it is on already");
    harness.run(&map, "put", vec!["a".into(), 1.into(), false.into(), 1.into()]);
    harness.run(&map, "pop", vec!["missing".into()]);
    harness.time = 1000;
    harness.apply(Command::Wake);
    assert_eq!(harness.machine.state.find(&map), None, "it is empty");
    harness.run(&map, "put", vec!["b".into(), 2.into(), true.into()]);
    harness.apply(Command::Expire(SessionId(1)));
    let remove = |key: &str| Value::Tuple(vec!["remove".into(), key.into()]);
    assert_eq!(
        harness.values(&map, ALL, start),
        [put("a", 1), remove("a"), put("b", 2), remove("b")]
    );
}

/// An embedded class. Each method sends its name as a change, and `fail` then raises an exception.
#[derive(Default, Serialize, Deserialize)]
struct Bell(u8);

impl Object for Bell {
    fn interface(&self) -> &'static Interface {
        static INTERFACE: LazyLock<Interface> = LazyLock::new(|| {
            let methods = ["ring(self) -> None", "fail(self) -> None"]
                .map(|it| Method::declared(it, false))
                .into();
            Interface { class: "a.Bell".into(), methods, ..Interface::default() }
        });
        &INTERFACE
    }

    fn call(&mut self, call: &BoundCall<'_>, to: &mut Context<'_>) -> Result<Reply, Exception> {
        to.notify(Output::Value(call.method().into()));
        if call.method() == "fail" { Err(call.not_implemented()) } else { Ok(Value::None.into()) }
    }

    fn query(&self, call: &BoundCall<'_>) -> Result<Output, Exception> {
        Err(call.not_implemented())
    }

    fn sends_changes(&self) -> bool {
        true
    }
}

#[test]
fn embedded_object_publishes_the_changes_of_calls_that_succeed() {
    let mut harness = Harness::of(|| {
        let classes = builtin::classes().with(Bell::default);
        Machine::new(Hosting { classes, ..Hosting::new("a.Bell") }, machine().state.view)
    });
    let (default, named) =
        (ObjectName::default(), ObjectName { class: "a.Bell".into(), name: String::new() });
    harness.run(&named, "ring", vec![]);
    let start = harness.follow(&default);
    for (object, method) in [(&named, "ring"), (&named, "fail"), (&default, "ring")] {
        harness.run(object, method, vec![]);
    }
    assert_eq!(harness.values(&named, ALL, start), ["ring"; 2].map(Value::from));
}

#[test]
fn reader_of_a_removed_object_is_lost_also_after_another_reader_has_begun() {
    let (mut harness, map) = (Harness::new(), map("m"));
    let start = harness.follow(&map);
    harness.run(&map, "put", vec!["a".into(), 1.into()]);
    let (seen, marks) = (start + 1, harness.machine.event_marks());
    harness.run(&map, Operation::Remove.method(), vec![]);
    assert!(harness.machine.events_after(marks).is_none(), "all readers are woken");
    assert_eq!(read(&harness.machine, (&map, ALL), seen), Err(NoEvents::NotPublishing));
    harness.run(&map, "put", vec!["unpublished".into(), 2.into()]);
    let again = harness.follow(&map);
    assert_eq!(read(&harness.machine, (&map, ALL), seen), Err(NoEvents::Lost));
    assert_eq!(harness.values(&map, ALL, again), []);
}

#[test]
fn transaction_publishes_only_if_it_commits() {
    let (mut harness, map) = (Harness::new(), map("m"));
    let start = harness.follow(&map);
    for (value, last) in [(1, "pop"), (2, "remove")] {
        let inner = |method, positional| {
            let arguments = Arguments { positional, keyword: vec![] }.encode().unwrap();
            transaction::argument(&map, method, &arguments, None)
        };
        let calls =
            vec![inner("put", vec!["a".into(), value.into()]), inner(last, vec!["b".into()])];
        harness.run(&ObjectName::default(), Operation::Transaction.method(), calls);
    }
    assert_eq!(harness.values(&map, ALL, start), [put("a", 2)]);
}

#[test]
fn filters_select_keys_as_the_map_compares_them() {
    let (mut harness, map) = (Harness::new(), map("m"));
    let start = harness.follow(&map);
    let bytes = Value::Bytes(b"app/x".to_vec());
    for key in ["app/a".into(), "apple".into(), Value::Float(1.0), bytes.clone()] {
        harness.run(&map, "put", vec![key, 0.into()]);
    }
    let encoded = |value: Value| value.encode().unwrap();
    for (filter, key) in [
        (EventFilter::Prefix(encoded("app/".into())), "app/a".into()),
        (EventFilter::Prefix(encoded(Value::Bytes(b"app".to_vec()))), bytes),
        (EventFilter::Key(encoded("apple".into())), "apple".into()),
        (EventFilter::Key(encoded(true.into())), Value::Float(1.0)),
    ] {
        assert_eq!(harness.values(&map, &filter, start), [put(key, 0)], "{filter:?}");
    }
    for (object, filter) in [
        (map.clone(), EventFilter::Prefix(encoded(1.into()))),
        (map.clone(), EventFilter::Key(encoded(Value::List(vec![])))),
        (map, EventFilter::Key(Bytes::from_static(b"\xff"))),
        (ObjectName::default(), EventFilter::Key(encoded(1.into()))),
        (lock("l"), EventFilter::All),
    ] {
        let refused = harness.machine.event_cursor(&object, &filter);
        assert!(matches!(refused, Err(NoEvents::Invalid(_))), "{filter:?}");
    }
}

#[test]
fn busy_object_loses_its_slow_reader_but_not_that_of_a_quiet_one() {
    let (mut harness, busy, quiet) = (Harness::new(), map("busy"), map("quiet"));
    harness.apply(Command::FirstQuotas(PerQuota { stored: 1 << 30, memory: 1 << 30 }));
    let (slow, patient) = (harness.follow(&busy), harness.follow(&quiet));
    let pairs = (0..6000).map(|key| (key.into(), 0.into())).collect();
    harness.run(&busy, "update", vec![Value::Map(pairs)]);
    let last = EventFilter::Key(Value::from(5999).encode().unwrap());
    assert_eq!(harness.values(&busy, &last, slow), [put(5999, 0)], "it lies beyond the first scan");
    harness.apply(set_limit(harness.index, KEPT_BYTES_MIN - 1));
    assert!(matches!(harness.replies()[0].2, Outcome::Raised(_)));
    harness.apply(set_limit(harness.index, KEPT_BYTES_MIN));
    assert!(harness.machine.state.events.usage().built_in <= KEPT_BYTES_MIN);
    harness.run(&quiet, "put", vec!["a".into(), 1.into()]);
    assert_eq!(read(&harness.machine, (&busy, ALL), slow), Err(NoEvents::Lost));
    assert_eq!(harness.values(&quiet, ALL, patient), [put("a", 1)]);
}

#[test]
fn lower_limit_ends_the_oldest_publishers_and_wakes_their_readers() {
    let mut harness = Harness::new();
    harness.apply(Command::FirstQuotas(PerQuota { stored: 1 << 30, memory: 1 << 30 }));
    let maps: Vec<_> = (0..100).map(|number| map(&number.to_string())).collect();
    let starts: Vec<_> = maps.iter().map(|map| harness.follow(map)).collect();
    let marks = harness.machine.event_marks();
    harness.apply(set_limit(harness.index, KEPT_BYTES_MIN));
    assert!(harness.machine.events_after(marks).is_none());
    assert_eq!(read(&harness.machine, (&maps[0], ALL), starts[0]), Err(NoEvents::NotPublishing));
    assert_eq!(read(&harness.machine, (&maps[99], ALL), starts[99]), Ok(vec![]));
}

#[test]
fn position_from_the_lost_future_of_a_backup_is_never_valid() {
    let (mut harness, map) = (Harness::new(), map("m"));
    let start = harness.follow(&map);
    harness.run(&map, "put", vec!["saved".into(), 0.into()]);
    let (saved, future) = (start + 1, start + 2);
    let view = harness.machine.state.view.clone();
    harness.machine.continue_backup(view, 1_800_000_000_000);
    assert_eq!(read(&harness.machine, (&map, ALL), future), Err(NoEvents::Ahead));
    for value in 1..=3 {
        harness.run(&map, "put", vec!["new".into(), value.into()]);
        assert_eq!(read(&harness.machine, (&map, ALL), future), Err(NoEvents::Lost));
    }
    assert_eq!(harness.values(&map, ALL, start).len(), 4);
    assert_eq!(harness.values(&map, ALL, saved).len(), 3);
}

#[test]
fn version_1_has_no_events() {
    let mut harness = Harness::new();
    harness.machine.state.view.version = Version::V1;
    harness.apply(Command::Publish(map("m"), 0));
    assert!(matches!(harness.machine.event_cursor(&map("m"), ALL), Err(NoEvents::OldCluster)));
    assert_eq!(harness.machine.state.events, Default::default());
}

fn other(name: &str) -> ObjectName {
    ObjectName { class: "a.Second".into(), name: name.into() }
}

impl Harness {
    /// Runs a step in which each of these objects emits its name, with `padding` further bytes.
    fn emit(&mut self, objects: &[ObjectName], padding: usize) {
        self.run(&hosted("caller"), "work", vec![]);
        let number = self.hosted().pop().unwrap().number;
        for object in objects {
            let value =
                Value::Tuple(vec![object.name.as_str().into(), Value::Bytes(vec![0; padding])]);
            let event =
                Emitted { object: object.clone(), value: value.encode().unwrap(), place: 0 };
            self.machine.take_events(&StepProgress::Emitted(number, event.into()));
        }
    }

    fn positions(
        &self,
        object: &ObjectName,
        filter: &EventFilter,
        after: u64,
    ) -> Result<Vec<u64>, NoEvents> {
        let events = read(&self.machine, (object, filter), after)?;
        Ok(events.into_iter().map(|(position, _)| position).collect())
    }
}

#[test]
fn each_class_counts_its_own_events_from_version_5_on() {
    let mut harness = Harness::of(hosting);
    harness.machine.state.view.version = Version::V4;
    let events = [hosted("a"), other("x"), other("x"), hosted("b")];
    harness.emit(&events, 0);
    harness.machine.state.view.version = Version::V5;
    harness.emit(&events, 0);
    harness.emit(&[other("x")], 0);
    assert_eq!(harness.positions(&hosted("b"), ALL, 0), Ok(vec![4, 6]));
    assert_eq!(harness.positions(&other("x"), ALL, 2), Ok(vec![3, 5, 6, 7]));
    for after in 0..=6 {
        let expected = [1, 4, 5, 6].into_iter().filter(|position| *position > after).collect();
        assert_eq!(harness.positions(&hosted(""), &EventFilter::Class, after), Ok(expected));
    }
    assert_eq!(harness.positions(&hosted("a"), ALL, 7), Err(NoEvents::Ahead));
}

#[test]
fn reader_that_moves_between_replicas_misses_nothing_silently_if_another_class_differs() {
    let mut seen = 0;
    let mut lost = 0;
    for seed in 0..8 {
        let mut random = Random::new(seed);
        let mut replicas = [(); 2].map(|()| Harness::of(hosting));
        for harness in &mut replicas {
            harness.apply(Command::FirstQuotas(PerQuota { stored: 1 << 30, memory: 1 << 30 }));
            harness.apply(set_limit(harness.index, KEPT_BYTES_MIN));
        }
        let mut names = Vec::new();
        for _ in 0..100 {
            let object = hosted(&random.below(3).to_string());
            names.push(object.name.clone());
            for harness in &mut replicas {
                harness.emit(&vec![other("x"); random.below(4) as usize], 2000);
                harness.emit(std::slice::from_ref(&object), 0);
            }
            let after = (names.len() as u64).saturating_sub(random.below(30));
            let filter = if random.chance(50) { ALL } else { &EventFilter::Class };
            let wanted =
                (1..).zip(&names).filter(|(_, name)| filter != ALL || **name == object.name);
            let expected: Vec<_> =
                wanted.map(|(position, _)| position).filter(|it| *it > after).collect();
            for harness in &replicas {
                match harness.positions(&object, filter, after) {
                    Err(NoEvents::Lost) => lost += 1,
                    positions => {
                        assert_eq!(positions.as_ref(), Ok(&expected), "seed {seed}");
                        seen += expected.len();
                    }
                }
            }
        }
    }
    assert!(seen > 1000 && lost > 10, "{seen} events were read, and {lost} readers lost");
}

#[test]
fn lost_future_of_a_backup_is_invalid_for_each_class() {
    let mut harness = Harness::of(hosting);
    harness.emit(&[hosted("a"), other("x"), other("x"), other("x")], 0);
    harness.machine.state.events.skip_to(100);
    harness.emit(&[hosted("a"), other("x")], 0);
    assert_eq!(harness.positions(&hosted("a"), ALL, 1), Ok(vec![101]));
    assert_eq!(harness.positions(&hosted("a"), ALL, 2), Err(NoEvents::Lost));
    assert_eq!(harness.positions(&other("x"), ALL, 2), Ok(vec![3, 101]));
}

#[test]
fn end_of_the_readers_invalidates_each_earlier_position_of_hosted_events() {
    let mut harness = Harness::of(hosting);
    let map = map("m");
    let start_of_map = harness.follow(&map);
    harness.emit(&[hosted("a"), other("x")], 0);
    harness.time = 1000;
    harness.apply(Command::EndReaders);
    // The old leader may have assigned position 2. The worker has not reported a later step yet.
    for after in 0..=2 {
        assert_eq!(harness.positions(&hosted("a"), ALL, after), Err(NoEvents::Lost));
    }

    harness.emit(&[hosted("a")], 0);
    let start = harness.machine.state.events.hosted_start();
    assert_eq!(harness.positions(&hosted("a"), ALL, 1), Err(NoEvents::Lost));
    assert_eq!(harness.positions(&hosted("a"), ALL, start), Ok(vec![start + 1]));
    assert_eq!(harness.machine.event_cursor(&other("x"), ALL), Ok(start));
    harness.run(&map, "put", vec!["a".into(), 1.into()]);
    assert_eq!(harness.values(&map, ALL, start_of_map), [put("a", 1)]);
}

/// A machine whose worker and checkpoints lag, as `replica::snapshots::checkpoints` allows.
struct Lagging {
    machine: Machine,
    saved: Saved,
    steps: VecDeque<HostedCall>,
    /// The checkpoints that wait for the worker, each with its number and index.
    open: VecDeque<(u64, u64, CapturedState, Changes)>,
    /// The digests of the store and of the answers at each checkpoint.
    digests: BTreeMap<u64, (u64, u64)>,
    applied: u64,
    /// Whether some steps erase the children of objects.
    has_cascades: bool,
}

/// Returns what a step emits. That depends only on its number in the cluster. `None` if it is skipped.
fn emitted(step: u64) -> Option<Vec<Emitted>> {
    let mut random = Random::new(step);
    let event = |place| {
        let value =
            Value::Tuple(vec![step.into(), Value::Bytes(vec![0; random.below(6000) as usize])]);
        let object = hosted(&random.below(3).to_string());
        Emitted { object, value: value.encode().unwrap(), place }
    };
    (!step.is_multiple_of(7)).then(|| (0..step as u32 % 4).map(event).collect())
}

impl Lagging {
    fn new() -> Self {
        let mut machine = hosting();
        machine.found([1; 32], ForkPoint::default(), None);
        machine.set_first_quotas(PerQuota { stored: 1 << 30, memory: 1 << 30 });
        let (steps, open, digests) = Default::default();
        Self {
            machine,
            saved: Saved::default(),
            steps,
            open,
            digests,
            applied: 0,
            has_cascades: false,
        }
    }

    fn apply(&mut self, command: Command) {
        self.applied += 1;
        let (index, is_checkpoint) = (self.applied, matches!(command, Command::Checkpoint(_)));
        let mut emit = |effect| {
            if let Effect::Host(call) = effect {
                self.steps.push_back(call);
            }
        };
        if command == Command::Wake {
            // As after `force-solo`.
            self.machine.state.skip_lost_steps(index * 1000);
        }
        self.machine.set_times(Times { time_ms: index * 100, clock_ms: 0 });
        self.machine.begin((index, 1), &mut emit);
        self.machine.apply(index, command, &mut emit).unwrap();
        if is_checkpoint {
            let (state, changes) = self.machine.checkpoint(index);
            self.open.push_back((self.machine.next_number(), index, state, changes));
        }
    }

    /// Ends the step at that place in the queue.
    fn finish(&mut self, place: usize) {
        let Some(HostedCall { number, first_token, .. }) = self.steps.remove(place) else { return };
        let events = emitted(first_token);
        let crashed = Outcome::Refused(Refusal::ObjectCrashed);
        let outcome = if events.is_some() { returned(Value::None) } else { crashed.clone() };
        let events =
            events.into_iter().flatten().map(|it| StepProgress::Emitted(number, it.into()));
        let objects = emitted(first_token + 1).into_iter().flatten().map(|it| it.object);
        let is_cascade = self.has_cascades && first_token.is_multiple_of(5) && outcome != crashed;
        let erased = is_cascade.then(|| StepProgress::Erased(number, objects.collect()));
        for progress in events.chain(erased).chain([StepProgress::Ended(number, outcome)]) {
            let mut later: Vec<_> = self.open.iter_mut().filter(|open| number < open.0).collect();
            if self.machine.take_events(&progress)
                && let Some(first) = later.first_mut()
            {
                first.3.merge(self.machine.late_events());
            }
            self.machine.done(&progress, |result| {
                later.iter_mut().for_each(|open| open.2.late.push(result.clone()));
            });
        }
    }

    fn store(&mut self) {
        let is_complete =
            |open: &mut (u64, _, _, _)| self.steps.iter().all(|it| it.number > open.0);
        while let Some((_, index, state, changes)) = self.open.pop_front_if(is_complete) {
            self.saved.commit(index, (state, changes));
            let answers = self.saved.load(hosting()).state.answers;
            self.digests.insert(index, (self.saved.digest(), answers));
        }
    }

    fn restart(&mut self) {
        if let Some(index) = self.digests.keys().next_back() {
            (self.machine, self.applied) = (self.saved.load(hosting()), *index);
            (self.steps, self.open) = Default::default();
        }
    }
}

fn random_entry(sequence: u64, random: &mut Random) -> Command {
    let call = |object, method: &str, positional| {
        let arguments = Arguments { positional, keyword: vec![] }.encode().unwrap();
        let (session, method) = (SessionId(1), method.into());
        let acked = sequence - 1;
        Command::Call(Call {
            session,
            sequence,
            acked,
            object,
            method,
            arguments,
            ..Call::default()
        })
    };
    match random.below(40) {
        0..4 => Command::Checkpoint(0),
        4 | 5 => set_limit(sequence, KEPT_BYTES_MIN << random.below(3)),
        6 => Command::Wake,
        7..16 => call(map("m"), "put", vec![sequence.into(), Value::Bytes(vec![0; 3000])]),
        _ => call(hosted("0"), "work", vec![]),
    }
}

#[test]
fn replicas_that_lag_and_restart_keep_the_same_events_and_readers_miss_none_silently() {
    let (mut seen, mut lost) = (0, 0);
    for seed in 0..8 {
        let mut random = Random::new(seed);
        let open = Command::Open(ReplicaId(1), ConnectionId(1), Origin::default());
        let mut log = vec![open, Command::Publish(map("m"), 0)];
        log.extend((1..300).map(|sequence| random_entry(sequence, &mut random)));
        log.push(Command::Checkpoint(0));

        // One replica never lags. It shows all events, since they are read after each entry.
        let objects = [hosted("0"), hosted("1"), map("m")];
        let (mut fast, mut all) = (Lagging::new(), [const { Vec::<(u64, Value)>::new() }; 3]);
        for command in &log {
            fast.apply(command.clone());
            fast.finish(0);
            fast.store();
            for (object, all) in objects.iter().zip(&mut all).filter(|_| fast.applied > 1) {
                let after =
                    all.last().map_or_else(|| u64::from(*object == map("m")), |last| last.0);
                all.extend(read(&fast.machine, (object, ALL), after).unwrap());
            }
        }

        let mut slow = Lagging::new();
        while slow.digests.keys().next_back() != Some(&fast.applied) {
            match random.below(100) {
                0..45 => log.get(slow.applied as usize).map_or((), |it| slow.apply(it.clone())),
                45..75 => slow.finish(0),
                // A skipped step ends before earlier ones.
                75..80 => {
                    let skipped =
                        slow.steps.iter().position(|it| emitted(it.first_token).is_none());
                    slow.finish(skipped.unwrap_or(0));
                }
                80..86 => slow.store(),
                86 => slow.restart(),
                _ => {
                    let (object, all) =
                        objects.iter().zip(&all).nth(random.below(3) as usize).unwrap();
                    let end = slow.machine.event_cursor(object, ALL).unwrap_or(0);
                    let known = &all[..all.partition_point(|(position, _)| *position <= end)];
                    let rest = &known[known.len().saturating_sub(random.below(40) as usize)..];
                    let Some(((after, _), expected)) = rest.split_first() else { continue };
                    match read(&slow.machine, (object, ALL), *after) {
                        Err(NoEvents::Lost) => lost += 1,
                        events => {
                            assert!(events.as_deref() == Ok(expected), "seed {seed}");
                            seen += expected.len();
                        }
                    }
                }
            }
        }
        assert_eq!(slow.digests, fast.digests, "seed {seed}");
        assert!(slow.machine.state.events == fast.machine.state.events, "seed {seed}");
    }
    assert!(seen > 1000 && lost > 10, "{seen} events were read, and {lost} readers lost");
}

#[test]
fn replicas_that_lag_and_restart_erase_and_expire_the_same_events() {
    for seed in 0..20 {
        let mut random = Random::new(seed);
        let mut log = vec![Command::Open(ReplicaId(1), ConnectionId(1), Origin::default())];
        for sequence in 1..300 {
            let mut entry = random_entry(sequence, &mut random);
            if let Command::Call(call) = &mut entry {
                if call.method == Operation::SetQuotas.method() {
                    let keyword = vec![(KEEP_KEYWORD.into(), (1000_u64 << random.below(3)).into())];
                    call.arguments =
                        Arguments { positional: vec![Value::None; 2], keyword }.encode().unwrap();
                } else if random.below(10) == 0 {
                    call.method = Operation::Erase.method().into();
                }
            }
            log.extend([Command::Publish(map("m"), 0), entry]);
        }
        log.push(Command::Checkpoint(0));
        let [mut fast, mut slow] =
            [(); 2].map(|()| Lagging { has_cascades: true, ..Lagging::new() });
        for command in &log {
            fast.apply(command.clone());
            fast.finish(0);
            fast.store();
        }
        while slow.digests.keys().next_back() != Some(&fast.applied) {
            match random.below(100) {
                0..65 => log.get(slow.applied as usize).map_or((), |it| slow.apply(it.clone())),
                65..90 => slow.finish(0),
                90..99 => slow.store(),
                _ => slow.restart(),
            }
        }
        slow.restart();
        assert_eq!(slow.digests, fast.digests, "seed {seed}");
        assert!(slow.machine.state.events == fast.machine.state.events, "seed {seed}");
        assert_eq!(slow.machine.state.erasures, fast.machine.state.erasures, "seed {seed}");
        assert!(
            fast.machine.state.erasures > 5 << 32
                && fast.machine.state.events.usage().hosted < 200_000,
            "seed {seed}"
        );
    }
}
