use concoord_protocol::limits::RESULT_BYTES_MAX;

use super::*;
use crate::builtin::tests::harness::{ObjectHarness, SeededRandom, caller};

fn map() -> ObjectHarness<Map> {
    ObjectHarness::new(Map::default())
}

fn shown(harness: &mut ObjectHarness<Map>) -> String {
    let Value::Str(text) = harness.returns(caller(9), "__str__", vec![]) else { panic!("no str") };
    text
}

fn ephemeral(key: i64) -> Vec<Value> {
    vec![Value::Int(key), Value::None, Value::Bool(true)]
}

#[test]
fn methods_behave_as_those_of_dict() {
    let mut harness = map();
    let mut call = |method: &str, arguments: &[i64]| {
        harness.returns(caller(1), method, arguments.iter().copied().map(Value::Int).collect())
    };
    assert_eq!(call("get", &[1]), Value::None);
    assert_eq!(call("get", &[1, 5]), Value::Int(5));
    assert_eq!(call("put", &[1, 10]), Value::None);
    assert_eq!(call("put", &[2, 20]), Value::None);
    assert_eq!(call("put", &[1, 11]), Value::Int(10));
    assert_eq!(call("put_if_absent", &[1, 12]), Value::Int(11));
    assert_eq!(call("put_if_absent", &[3, 30]), Value::None);
    assert_eq!(call("setdefault", &[3, 31]), Value::Int(30));
    assert_eq!(call("setdefault", &[4]), Value::None);
    assert_eq!(call("replace", &[4, 40]), Value::Bool(true));
    assert_eq!(call("replace", &[5, 50]), Value::Bool(false));
    assert_eq!(call("compare_and_set", &[4, 41, 42]), Value::Bool(false));
    assert_eq!(call("compare_and_set", &[4, 40, 42]), Value::Bool(true));
    assert_eq!(call("compare_and_set", &[5, 50, 51]), Value::Bool(false));
    assert_eq!(call("pop", &[2]), Value::Int(20));
    assert_eq!(call("pop", &[2, 7]), Value::Int(7));
    assert_eq!(call("remove", &[2]), Value::None);
    assert_eq!(call("remove", &[3]), Value::Int(30));
    assert_eq!(call("__getitem__", &[4]), Value::Int(42));
    assert_eq!(call("size", &[]), Value::Int(2));
    assert_eq!(call("contains", &[3]), Value::Bool(false));
    assert_eq!(shown(&mut harness), "{1: 11, 4: 42}");
    for method in ["pop", "__getitem__"] {
        let raised = harness.call(caller(1), method, vec![Value::from("x")]).unwrap().unwrap_err();
        assert_eq!((raised.name.as_str(), raised.args), ("KeyError", vec![Value::from("x")]));
    }
    let change = |change: &[Value]| Value::Tuple(change.to_vec());
    let (put, remove) = (Value::from("put"), Value::from("remove"));
    assert_eq!(harness.notified[0], change(&[put, Value::Int(1), Value::Int(10)]));
    assert_eq!(harness.notified.last(), Some(&change(&[remove, Value::Int(3)])));
}

#[test]
fn equal_keys_are_same_key_as_in_python() {
    let mut harness = map();
    let dict = Value::Map(vec![
        (Value::Bool(true), Value::from("a")),
        (Value::Float(2.0), Value::from("b")),
        (Value::Int(1), Value::from("c")),
    ]);
    harness.returns(caller(1), "update", vec![dict]);
    assert_eq!(shown(&mut harness), "{True: 'c', 2.0: 'b'}");
    assert_eq!(harness.returns(caller(1), "get", vec![Value::Int(2)]), Value::from("b"));
    let keyed_by_list = Value::Map(vec![
        (Value::Int(3), Value::None),
        (Value::Tuple(vec![Value::List(vec![])]), Value::None),
    ]);
    let words = ("TypeError".into(), "unhashable type: 'list'".into());
    assert_eq!(harness.raises(caller(1), "update", vec![keyed_by_list.clone()]), words);
    assert_eq!(harness.raises(caller(1), "__concoordinit__", vec![keyed_by_list]), words);
    assert_eq!(harness.raises(caller(1), "__contains__", vec![Value::Map(vec![])]).0, "TypeError");
}

#[test]
fn ephemeral_keys_are_removed_with_session() {
    let mut harness = map();
    for (session, key) in [(1, 1), (1, 2), (2, 3), (1, 4)] {
        harness.returns(caller(session), "put", ephemeral(key));
    }
    assert_eq!((harness.hold_count(1), harness.hold_count(2)), (3, 1));
    // Another session takes over the first key, the second becomes permanent, the third is removed.
    harness.returns(caller(2), "put", ephemeral(1));
    harness.returns(caller(3), "put", vec![Value::Int(2), Value::None]);
    harness.returns(caller(3), "remove", vec![Value::Int(4)]);
    assert_eq!((harness.hold_count(1), harness.hold_count(2)), (0, 2));
    harness.end_session(1);
    assert_eq!(shown(&mut harness), "{1: None, 2: None, 3: None}");
    harness.returns(caller(3), "replace", vec![Value::Int(1), Value::Int(7)]);
    harness.end_session(2);
    assert_eq!(shown(&mut harness), "{2: None}");
}

#[test]
fn keys_are_removed_after_time_to_live() {
    let mut harness = map();
    let put = |harness: &mut ObjectHarness<Map>, key: i64, ttl: Option<f64>| {
        let mut arguments = vec![Value::Int(key), Value::None, Value::Bool(false)];
        arguments.extend(ttl.map(Value::Float));
        harness.returns(caller(1), "put", arguments);
    };
    for key in 1..=4 {
        put(&mut harness, key, Some(1.0));
    }
    harness.advance(999);
    put(&mut harness, 1, None);
    put(&mut harness, 2, Some(1.0));
    harness.returns(caller(1), "remove", vec![Value::Int(3)]);
    put(&mut harness, 3, None);
    harness.advance(1);
    assert_eq!(shown(&mut harness), "{1: None, 2: None, 3: None}");
    harness.advance(998);
    assert_eq!(harness.returns(caller(1), "__len__", vec![]), Value::Int(3));
    harness.advance(1);
    assert_eq!(shown(&mut harness), "{1: None, 3: None}");
    harness.returns(caller(1), "clear", vec![]);
    assert_eq!(shown(&mut harness), "{}");
    let none = vec![Value::Int(1), Value::None, Value::Bool(false), Value::Int(0)];
    assert_eq!(harness.raises(caller(1), "put", none).0, "ValueError");
}

/// Makes random calls, and compares the map with a list of entries as a model.
#[test]
fn random_calls_give_same_map_as_model() {
    for seed in 0..60 {
        let mut random = SeededRandom::new(seed);
        let mut harness = map();
        // Key, value, owner, and time of removal.
        let mut model: Vec<(i64, i64, Option<u64>, Option<u64>)> = Vec::new();
        let mut clock = 0;
        for step in 0..300 {
            let (session, key) = (random.below(3), random.below(6) as i64);
            match random.below(8) {
                0..=3 => {
                    let owner = (random.below(2) == 0).then_some(session);
                    let ttl = (random.below(2) == 0).then(|| 1 + random.below(400));
                    let seconds = ttl.map_or(Value::None, |ms| Value::Float(ms as f64 / 1000.0));
                    let arguments =
                        [Value::Int(key), Value::Int(step), owner.is_some().into(), seconds];
                    harness.returns(caller(session), "put", arguments.to_vec());
                    let entry = (key, step, owner, ttl.map(|ms| clock + ms));
                    match model.iter_mut().find(|(there, ..)| *there == key) {
                        Some(there) => *there = entry,
                        None => model.push(entry),
                    }
                }
                4 => {
                    harness.returns(caller(session), "remove", vec![Value::Int(key)]);
                    model.retain(|(there, ..)| *there != key);
                }
                5 | 6 => {
                    let ms = random.below(200);
                    harness.advance(ms);
                    clock += ms;
                    model.retain(|(.., end)| end.is_none_or(|end| end > clock));
                }
                _ => {
                    harness.end_session(session);
                    model.retain(|(_, _, owner, _)| *owner != Some(session));
                }
            }
            let pairs = model.iter().map(|(key, value, ..)| format!("{key}: {value}"));
            let expected = format!("{{{}}}", pairs.collect::<Vec<_>>().join(", "));
            assert_eq!(shown(&mut harness), expected, "seed {seed}, step {step}");
            for session in 0..3 {
                let held = model.iter().filter(|(_, _, owner, _)| *owner == Some(session));
                assert_eq!(harness.hold_count(session), held.count() as u64, "seed {seed}");
            }
        }
    }
}

#[test]
fn map_larger_than_a_reply_is_read_in_pages() {
    let mut harness = map();
    let one = caller(1);
    let value = Value::Bytes(vec![0; RESULT_BYTES_MAX / 5 * 2]);
    for key in 0..5 {
        harness.returns(one, "put", vec![Value::Int(key), value.clone()]);
    }
    let mut page = |after: &Value, of: &str| {
        let page = harness.returns(one, "page", vec![after.clone(), of.into()]);
        assert!(page.encode().unwrap().len() <= RESULT_BYTES_MAX);
        // A change between two pages does not affect the other items.
        harness.returns(one, "remove", vec![Value::Int(0)]);
        let Value::Tuple(pair) = page else { panic!("{page:?}") };
        let [next, Value::List(items)] = pair.as_slice() else { panic!("{pair:?}") };
        (next.clone(), items.clone())
    };
    let (mut after, mut keys) = (Value::Int(0), Vec::new());
    while after != Value::None {
        let (next, items) = page(&after, "items");
        keys.extend(items.into_iter().map(|item| {
            let Value::Tuple(pair) = item else { panic!("{item:?}") };
            assert_eq!(pair[1], value);
            pair[0].clone()
        }));
        after = next;
    }
    assert_eq!(keys, (0..5).map(Value::Int).collect::<Vec<_>>());
    let rest = (1..5).map(Value::Int).collect();
    assert_eq!(page(&Value::Int(0), "keys"), (Value::None, rest), "small ones fit one page");
}
