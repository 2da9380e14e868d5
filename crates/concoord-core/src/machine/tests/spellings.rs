//! Tests of keys and compared values that have several spellings.

use concoord_protocol::version::Version;

use super::*;
use crate::builtin::{atomicreference, group_membership, map, priorityqueue};

const PYTHON: &str = "2026-01-31T10:00:00+00:00";
const JAVASCRIPT: &str = "2026-01-31T10:00:00.000Z";
const SHORT: &str = "2026-01-31 10:00Z";

fn at(text: &str) -> Value {
    Value::DateTime(text.into())
}

/// One object in a cluster that begins with version 1, and so stores what release 2.0 does.
struct Cluster(Harness, ObjectName);

impl Cluster {
    fn of(class: &str) -> Self {
        let mut harness = Harness::new();
        harness.machine.state.view.version = Version::V1;
        Self(harness, ObjectName { class: class.into(), name: String::new() })
    }

    fn raise_version(&mut self) {
        self.0.machine.state.view.version = Version::V2;
    }

    /// Makes a call. A replica that has just restored a snapshot must reply and change alike.
    fn call(&mut self, method: &str, arguments: &[&Value]) -> Value {
        let Self(harness, object) = self;
        let (index, state) = (harness.index, harness.machine.capture().encode());
        let mut restored = Harness { index, ..Harness::new() };
        restored.machine = machine();
        restored.machine.restore(&whole(index, state)).unwrap();
        let positional: Vec<_> = arguments.iter().copied().cloned().collect();
        for each in [&mut *harness, &mut restored] {
            each.call_with(1, index, object, method, positional.clone());
        }
        assert_eq!(harness.replies(), restored.replies());
        assert_eq!(harness.machine.capture().encode(), restored.machine.capture().encode());
        let Outcome::Returned(bytes) = harness.replies().remove(0).2 else { panic!("{method}") };
        Value::decode(&bytes).unwrap()
    }

    /// Reads without the log.
    fn read(&self, method: &str, key: &Value) -> Outcome {
        let arguments = Arguments { positional: vec![key.clone()], keyword: vec![] };
        let call = Call {
            session: SessionId(1),
            object: self.1.clone(),
            method: method.into(),
            arguments: arguments.encode().unwrap(),
            ..Call::default()
        };
        self.0.machine.read(&call).unwrap()
    }
}

/// Returns pairs of another spelling and that of Python.
fn spellings() -> Vec<(Value, Value)> {
    let delta = |days, seconds| Value::TimeDelta { days, seconds, microseconds: 0 };
    let tuple = |text| Value::Tuple(vec![Value::Int(1), at(text)]);
    let set = |texts: &[&str]| Value::FrozenSet(texts.iter().copied().map(at).collect());
    let dataclass = |fields: [(&str, Value); 2]| {
        Value::Instance(Box::new(concoord_protocol::value::Instance {
            kind: concoord_protocol::value::InstanceKind::Dataclass,
            hashable: true,
            ordered: false,
            module: "shop".into(),
            name: "Key".into(),
            fields: fields.map(|(name, value)| (name.into(), value)).into(),
            uncompared: vec![],
        }))
    };
    let earlier = "2026-01-31T09:00:00+00:00";
    vec![
        (at(JAVASCRIPT), at(PYTHON)),
        (at("2026-01-31"), at("2026-01-31T00:00:00")),
        (Value::Date("20260131".into()), Value::Date("2026-01-31".into())),
        (Value::Time("10:00".into()), Value::Time("10:00:00".into())),
        (Value::Decimal("1_000".into()), Value::Decimal("1000".into())),
        (delta(0, 90_000), delta(1, 3600)),
        (tuple(SHORT), tuple(PYTHON)),
        (
            dataclass([("b", Value::Int(1)), ("a", at(SHORT))]),
            dataclass([("a", at(PYTHON)), ("b", Value::Int(1))]),
        ),
        (set(&[SHORT, earlier, JAVASCRIPT]), set(&[earlier, PYTHON])),
    ]
}

#[test]
fn key_is_found_by_its_spelling_and_from_version_2_by_any() {
    let (one, two) = (Value::Int(1), Value::Int(2));
    for (stored, other) in
        spellings().into_iter().flat_map(|(a, b)| [(a.clone(), b.clone()), (b, a)])
    {
        let mut map = Cluster::of(map::CLASS);
        map.call("put", &[&stored, &one]);
        let keys = map.call("keys", &[]);
        assert_eq!(map.read("get", &stored), returned(one.clone()));
        assert_eq!(map.read("get", &other), returned(Value::None));
        assert_eq!(map.call("remove", &[&other]), Value::None);
        map.raise_version();
        for key in [&stored, &other] {
            assert_eq!(map.read("get", key), returned(one.clone()), "{key:?}");
            assert_eq!(map.call("put_if_absent", &[key, &two]), one);
        }
        map.call("update", &[&Value::Map(vec![(other.clone(), two.clone())])]);
        assert_eq!(map.call("keys", &[]), keys);
        assert_eq!(map.call("remove", &[&other]), two);
        assert_eq!(map.call("size", &[]), Value::Int(0));

        let mut group = Cluster::of(group_membership::CLASS);
        group.call("add", &[&stored]);
        assert_eq!(group.read("__contains__", &other), returned(false.into()));
        group.raise_version();
        assert_eq!(group.read("__contains__", &other), returned(true.into()));
        assert_eq!(group.call("add", &[&other]), false.into());
        assert_eq!(group.call("leave", &[&other]), true.into());
    }
}

#[test]
fn exact_spelling_wins_then_the_normal_one_then_the_oldest() {
    let mut map = Cluster::of(map::CLASS);
    map.call("put", &[&"stays".into(), &Value::None]);
    for text in [JAVASCRIPT, SHORT, PYTHON] {
        assert_eq!(map.call("put", &[&at(text), &text.into()]), Value::None);
    }
    map.raise_version();
    for text in [JAVASCRIPT, SHORT, PYTHON] {
        assert_eq!(map.call("get", &[&at(text)]), text.into());
    }
    for text in [PYTHON, JAVASCRIPT, SHORT] {
        assert_eq!(map.call("remove", &[&at("20260131T10Z")]), text.into());
    }
    // A key that has expired does not hide a later one.
    map.call("put", &[&at(SHORT), &Value::None, &false.into(), &Value::Int(1)]);
    map.0.time = 1000;
    map.0.apply(Command::Wake);
    map.call("put", &[&at(JAVASCRIPT), &"later".into()]);
    assert_eq!(map.call("get", &[&at(PYTHON)]), "later".into());
}

#[test]
fn equal_keys_are_one_from_version_6_and_stored_pairs_stay() {
    let (old, new) = (Value::from("old"), Value::from("new"));
    let pairs = [
        (at(PYTHON), at("2026-01-31T11:00:00+01:00")),
        (Value::Decimal("1.0".into()), Value::Int(1)),
    ];
    for (one, other) in pairs.into_iter().flat_map(|(a, b)| [(a.clone(), b.clone()), (b, a)]) {
        let mut map = Cluster::of(map::CLASS);
        map.call("put", &[&one, &old]);
        map.0.machine.state.view.version = Version::V5;
        assert_eq!(map.call("put", &[&other, &new]), Value::None);
        map.0.machine.state.view.version = Version::V6;
        assert_eq!(map.call("get", &[&one]), old);
        assert_eq!(map.call("remove", &[&other]), new);
        assert_eq!(map.call("put", &[&other, &new]), old);
        assert_eq!(map.call("keys", &[]), Value::List(vec![one]));
        assert_eq!(map.call("remove", &[&other]), new);
        assert_eq!(map.call("size", &[]), Value::Int(0));
    }
}

#[test]
fn compared_value_matches_its_spelling_and_from_version_2_any() {
    let within = |value| Value::Map(vec![("when".into(), Value::List(vec![value]))]);
    let nested = spellings().into_iter().map(|(a, b)| (within(a), within(b)));
    let key = Value::from("key");
    for (stored, other) in nested.chain(spellings()) {
        for (class, set, key) in
            [(atomicreference::CLASS, "set", None), (map::CLASS, "put", Some(&key))]
        {
            let mut object = Cluster::of(class);
            object.call(set, &Vec::from_iter(key.into_iter().chain([&stored])));
            let swap = |object: &mut Cluster, values: [&Value; 2]| {
                object.call("compare_and_set", &Vec::from_iter(key.into_iter().chain(values)))
            };
            assert_eq!(swap(&mut object, [&other, &other]), false.into());
            assert_eq!(swap(&mut object, [&stored, &stored]), true.into());
            object.raise_version();
            assert_eq!(swap(&mut object, [&other, &other]), true.into(), "{stored:?}");
            assert_eq!(swap(&mut object, [&stored, &stored]), true.into(), "{stored:?}");
        }
    }
}

#[test]
fn different_values_stay_different() {
    let mut map = Cluster::of(map::CLASS);
    let mut reference = Cluster::of(atomicreference::CLASS);
    map.raise_version();
    reference.raise_version();
    for text in [
        JAVASCRIPT,
        "2026-01-31T10:00:00.000000001Z",
        "2026-01-31T10:00:00.000000002Z",
        "2026-01-31T11:00:00+01:00",
        "2026-01-31T10:00:00",
        "31.01.2026",
        "32.01.2026",
    ] {
        assert_eq!(map.call("put", &[&at(text), &text.into()]), Value::None);
        assert_eq!(reference.call("compare_and_set", &[&at(text), &at(text)]), false.into());
        reference.call("set", &[&at(text)]);
    }
}

#[test]
fn priority_queue_orders_by_spelling_until_version_4() {
    let later = at("2026-01-31 11:00");
    let earlier = at("2026-01-31T10:00:00");
    for (version, first) in [(Version::V3, &later), (Version::V4, &earlier)] {
        let mut queue = Cluster::of(priorityqueue::CLASS);
        queue.call("put", &[&earlier]);
        queue.call("put", &[&later]);
        queue.0.machine.state.view.version = version;
        assert_eq!(queue.call("get", &[]), *first);
    }
}

#[test]
fn name_of_a_zone_is_part_of_a_key_until_version_4() {
    let zoned = at(&format!("{PYTHON}[UTC]"));
    for (version, found) in [(Version::V3, Value::None), (Version::V4, Value::Int(1))] {
        let mut map = Cluster::of(map::CLASS);
        map.call("put", &[&at(PYTHON), &Value::Int(1)]);
        map.0.machine.state.view.version = version;
        assert_eq!(map.call("remove", &[&zoned]), found);
    }
}

#[test]
fn key_keeps_the_name_of_its_zone_from_version_6_on() {
    let zoned = at(&format!("{PYTHON}[UTC]"));
    for (version, kept) in [(Version::V5, at(PYTHON)), (Version::V6, zoned.clone())] {
        let mut map = Cluster::of(map::CLASS);
        map.0.machine.state.view.version = version;
        let Cluster(harness, object) = &mut map;
        let index = harness.index;
        harness.call_with(1, index, object, "put", vec![zoned.clone(), Value::Int(1)]);
        let warnings = harness.replies().remove(0).2.take_warnings();
        assert_eq!(warnings.len(), usize::from(version == Version::V5));
        assert_eq!(map.call("keys", &[]), Value::List(vec![kept]));
        assert_eq!(map.call("remove", &[&at(PYTHON)]), Value::Int(1));
    }
}
