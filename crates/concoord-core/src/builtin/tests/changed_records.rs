//! Tests of [`Object::save`] and [`Object::load`], for all classes.

use std::collections::BTreeMap;

use bytes::Bytes;
use concoord_protocol::builtin::class_names;
use concoord_protocol::interface::{INIT, Parameter};
use concoord_protocol::value::Value;

use super::harness::{ObjectHarness, SeededRandom, caller, thread};
use crate::builtin::{
    built_in, delayqueue, group_membership, lockingqueue, log, map, priorityqueue, queue,
};
use crate::object::{ItemChange, Object};

type Harness = ObjectHarness<dyn Object>;

/// The records of one object.
#[derive(Default)]
struct ModelStore {
    state: Vec<u8>,
    items: BTreeMap<Bytes, Bytes>,
}

impl ModelStore {
    /// Saves the object, and returns the changes that it has reported.
    fn save(&mut self, harness: &mut Harness) -> Vec<ItemChange> {
        let mut changes = Vec::new();
        self.state = harness.object.save(&mut changes);
        for change in changes.clone() {
            match change {
                ItemChange::Clear => self.items.clear(),
                ItemChange::Put(key, value) => {
                    assert!(key.len() <= 1024, "a key has {} bytes", key.len());
                    self.items.insert(key.into(), value);
                }
                ItemChange::Delete(key) => {
                    assert!(self.items.remove(&key[..]).is_some(), "an unsaved item is deleted");
                }
            }
        }
        changes
    }

    fn load(&self, class: &str) -> Box<dyn Object> {
        let mut object = built_in(class).unwrap();
        object.load(&self.state, &mut self.items.clone().into_iter()).unwrap();
        object
    }
}

fn harness(class: &str) -> Harness {
    ObjectHarness::without_restores(built_in(class).unwrap())
}

fn random_value(random: &mut SeededRandom) -> Value {
    let int = random.below(8) as i64;
    match random.below(8) {
        0 => Value::Float(int as f64),
        1 => "long".repeat(300 + int as usize).into(),
        2 => Value::Tuple(vec![Value::Bool(int > 3), "long".repeat(300).into()]),
        _ => Value::Int(int),
    }
}

fn random_argument(parameter: &Parameter, token: u64, random: &mut SeededRandom) -> Value {
    match parameter.annotation.split(['[', ' ']).next().unwrap() {
        "int" if parameter.name == "token" => token.into(),
        "int" => random.below(12).into(),
        "bytes" => random.below(4).to_string().into(),
        "bool" => Value::Bool(random.below(3) > 0),
        "float" => Value::Float(random.below(300) as f64 / 1000.0),
        "list" => Value::List(vec![random_value(random), random_value(random)]),
        "dict" => Value::Map(vec![(random_value(random), random_value(random))]),
        _ => random_value(random),
    }
}

/// Runs one random step. Returns a text with all that clients see of it.
fn random_step(harness: &mut Harness, random: &mut SeededRandom) -> String {
    let session = 1 + random.below(4);
    let methods = &harness.object.interface().methods;
    let method = &methods[random.below(methods.len() as u64) as usize];
    let mut result = None;
    match random.below(20) {
        0 => harness.end_session(session),
        1 => harness.advance(random.below(200)),
        // Let containers grow.
        4.. if [INIT, "clear", "write"].contains(&method.name.as_str()) => {}
        _ => {
            let tokens: Vec<u64> = (0..STEPS * 2).filter(|it| harness.object.guards(*it)).collect();
            let token = tokens.get(random.below(3) as usize).copied().unwrap_or(0);
            let arguments = method.parameters.iter().map_while(|parameter| {
                let is_passed = parameter.default.is_none() || random.below(3) > 0;
                is_passed.then(|| random_argument(parameter, token, random))
            });
            let arguments = arguments.collect();
            result = Some(harness.call(thread(session, 0), &method.name, arguments));
        }
    }
    let seen = (result, std::mem::take(&mut harness.results), harness.notified.split_off(0));
    format!("{}: {seen:?}", method.name)
}

const STEPS: u64 = 600;

#[test]
fn loaded_object_equals_original_and_reports_same_changes() {
    for (class, seed) in class_names().flat_map(|class| (0..8).map(move |seed| (class, seed))) {
        let mut random = SeededRandom::new(seed);
        let [mut original, mut copy] = [harness(class), harness(class)];
        let [mut store, mut other_store] = [ModelStore::default(), ModelStore::default()];
        for step in 0..STEPS {
            let at = format!("{class}, seed {seed}, step {step}");
            let calls = random.below(1 << 30);
            let [one, other] = [&mut original, &mut copy]
                .map(|harness| random_step(harness, &mut SeededRandom::new(calls)));
            assert_eq!(one, other, "{at}");
            if step < seed * 10 {
                // Under version 1 there are no saves, and replicas restore at different times.
                copy.object.restore(&original.object.snapshot()).unwrap();
            } else if random.below(2 + seed * 2) == 0 {
                assert_eq!(store.save(&mut original), other_store.save(&mut copy), "{at}");
                assert_eq!(store.state, other_store.state, "{at}");
                let loaded = store.load(class);
                assert_eq!(loaded.snapshot(), original.object.snapshot(), "{at}");
                assert_eq!(loaded.is_initial(), original.object.is_initial(), "{at}");
                if random.below(2) == 0 {
                    copy.object = loaded;
                }
            }
        }
    }
}

/// The class of a container, and its methods that add and remove an item.
type Container = (&'static str, &'static str, &'static str);

const CONTAINERS: [Container; 7] = [
    (map::CLASS, "setdefault", "remove"),
    (group_membership::CLASS, "add", "remove"),
    (queue::CLASS, "put", "get"),
    (priorityqueue::CLASS, "put", "get"),
    (delayqueue::CLASS, "put", "get"),
    (lockingqueue::CLASS, "put", "get"),
    (log::CLASS, "append", "trim"),
];

/// Removes the oldest item, which is `item`, from a container whose first item was 0.
fn remove(harness: &mut Harness, (class, _, method): Container, item: i64) {
    let arguments = match method {
        "get" => vec![],
        "trim" => vec![Value::Int(item + 1)],
        _ => vec![Value::Int(item)],
    };
    let removed = harness.returns(caller(1), method, arguments);
    if let (lockingqueue::CLASS, Value::Tuple(lease)) = (class, removed) {
        harness.returns(caller(1), "consume", vec![lease[0].clone()]);
    }
}

#[test]
fn one_change_of_large_container_is_one_changed_item() {
    for container @ (class, add, _) in CONTAINERS {
        let (mut harness, mut store) = (harness(class), ModelStore::default());
        for item in 0..500 {
            harness.returns(caller(1), add, vec![Value::Int(item)]);
        }
        let first = store.save(&mut harness);
        assert_eq!((&first[0], first.len()), (&ItemChange::Clear, 501), "{class}");
        assert!(store.state.len() < 32, "{class}");
        assert_eq!(store.save(&mut harness), [], "{class}");
        harness.returns(caller(1), add, vec![Value::Int(500)]);
        assert!(matches!(store.save(&mut harness)[..], [ItemChange::Put(..)]), "{class}");
        remove(&mut harness, container, 0);
        assert!(matches!(store.save(&mut harness)[..], [ItemChange::Delete(_)]), "{class}");
        harness.returns(caller(1), INIT, vec![]);
        assert_eq!(store.save(&mut harness), [ItemChange::Clear], "{class}");
    }
}

#[test]
fn item_that_comes_and_goes_between_saves_is_no_change() {
    for container @ (class, add, _) in CONTAINERS {
        let (mut harness, mut store) = (harness(class), ModelStore::default());
        store.save(&mut harness);
        for item in 0..2 {
            harness.returns(caller(1), add, vec![Value::Int(item)]);
        }
        remove(&mut harness, container, 0);
        assert!(matches!(store.save(&mut harness)[..], [ItemChange::Put(..)]), "{class}");
    }
}

#[test]
fn large_keys_and_values_are_shared_with_store() {
    // A `PriorityQueue` keeps its items decoded.
    for (class, add, _) in CONTAINERS.into_iter().filter(|it| it.0 != priorityqueue::CLASS) {
        let (mut harness, mut store) = (harness(class), ModelStore::default());
        let large = Value::Tuple(vec![Value::Bytes(vec![0; 10_000]), Value::Int(1)]);
        let count = if class == map::CLASS { 2 } else { 1 };
        harness.returns(caller(1), add, vec![large; count]);
        store.save(&mut harness);
        let shared = |store: &ModelStore| {
            store.items.values().filter(|it| it.len() > 10_000 && !it.is_unique()).count()
        };
        assert_eq!(shared(&store), count, "{class}");
        drop(harness);
        assert_eq!(shared(&store), 0, "{class}");
        let loaded = store.load(class);
        assert_eq!(shared(&store), count, "{class}");
        drop(loaded);
        for value in store.items.into_values().filter(|it| it.len() > 10_000) {
            assert!(Vec::from(value).capacity() < 11_000, "{class} keeps a larger buffer");
        }
    }
}

#[test]
fn invalid_items_are_refused() {
    for (class, add, _) in CONTAINERS {
        let (mut harness, mut store) = (harness(class), ModelStore::default());
        harness.returns(caller(1), add, vec![Value::Int(1)]);
        store.save(&mut harness);
        let (key, value) = store.items.pop_first().unwrap();
        for item in [(key.slice(..7), value), (key, Bytes::from_static(&[0xff]))] {
            let loaded = built_in(class).unwrap().load(&store.state, &mut [item].into_iter());
            assert!(loaded.is_err(), "{class}");
        }
    }
}

#[test]
fn snapshots_have_layout_of_version_1() {
    let snapshots: [&[u8]; 7] = [
        &[1, 1, 7, 1, 0, 0, 1, 0xf6, 0, 1, 1, 1, 7, 0, 1],
        &[1, 1, 7, 1, 0, 0, 1, 1, 1, 7, 0, 1],
        &[0, 1, 1, 7, 1, 0, 0, 0],
        &[0, 1, 1, 7, 1, 1, 1, 0, 0, 0],
        &[0, 1, 0, 1, 1, 7, 1, 1, 0, 0, 0],
        &[1, 1, 1, 7, 1, 0, 0],
        &[0, 1, 1, 7],
    ];
    for ((class, add, _), snapshot) in CONTAINERS.into_iter().zip(snapshots) {
        let mut harness = harness(class);
        ModelStore::default().save(&mut harness);
        harness.returns(caller(1), add, vec![Value::Int(7)]);
        assert_eq!(harness.object.snapshot(), snapshot, "{class}");
    }
}
