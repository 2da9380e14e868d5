//! Tests of the key space. `tests/long/etcd` compares its answers with etcd's answers.

use std::collections::BTreeMap;

use concoord_protocol::value::Arguments;

use super::*;
use crate::builtin::tests::harness::{ObjectHarness, SeededRandom, caller};
use crate::object::Restore;

type Harness = ObjectHarness<Keyspace>;

fn call<const N: usize>(harness: &mut Harness, method: &str, arguments: [Value; N]) -> Value {
    harness.returns(caller(1), method, arguments.into())
}

fn put(harness: &mut Harness, key: &str, value: &str, lease: i64) -> i64 {
    field(&call(harness, "put", [key.into(), value.into(), lease.into()]), "revision").to().unwrap()
}

fn field<'a>(result: &'a Value, name: &str) -> &'a Value {
    result.to::<BTreeMap<&str, &Value>>().unwrap().get(name).copied().unwrap_or(&Value::None)
}

fn read(harness: &Harness, method: &str, keyword: &[(&str, Value)]) -> Result<Value, Exception> {
    let keyword = keyword.iter().map(|(name, value)| ((*name).into(), value.clone())).collect();
    harness.object.read(method, &Arguments { positional: vec![], keyword })
}

fn request<const N: usize>(method: &str, arguments: [(&str, Value); N]) -> Value {
    Value::Tuple(vec![method.into(), BTreeMap::from(arguments).into()])
}

/// Returns the keys of a result for all keys, and of all its further parts.
fn all_keys(harness: &Harness, first: &Value, options: &[(&str, Value)]) -> Vec<String> {
    let (mut part, mut keys) = (first.clone(), Vec::new());
    loop {
        let entries: Vec<Vec<&Value>> = field(&part, "entries").to().unwrap();
        keys.extend(
            entries.iter().map(|it| String::from_utf8(it[0].to::<Blob>().unwrap().0).unwrap()),
        );
        let rest = field(&part, "rest").clone();
        if rest == Value::None {
            return keys;
        }
        let all = [("key", "".into()), ("prefix", true.into()), ("rest", rest)];
        part = read(harness, "range", &[&all, options].concat()).unwrap();
    }
}

#[test]
fn each_kept_revision_has_the_state_of_its_time() {
    for seed in 0..8 {
        let (mut random, mut harness) =
            (SeededRandom::new(seed), Harness::new(Keyspace::default()));
        call(&mut harness, "limit_history", [(seed * 2000).into()]);
        let (mut state, mut past) = (BTreeMap::new(), BTreeMap::new());
        for step in 0..300 {
            let key = format!("k{}", random.below(6));
            let revision = harness.object.versions.revision();
            match random.below(10) {
                0 => harness.advance(random.below(4000)),
                1 => drop(harness.call(caller(1), "compact", vec![(revision - 3).into()])),
                2..=4 => {
                    call(&mut harness, "delete", [key.as_str().into()]);
                    state.remove(&key);
                }
                _ => {
                    put(&mut harness, &key, &step.to_string(), 0);
                    state.insert(key, step.to_string());
                }
            }
            let versions = &harness.object.versions;
            past.insert(versions.revision(), state.clone());
            for (revision, state) in past.range(versions.compacted()..) {
                for key in (0..6).map(|it| format!("k{it}")) {
                    let arguments =
                        [("key", key.as_str().into()), ("revision", (*revision).into())];
                    let expected = state.get(&key).map(String::as_bytes).into();
                    assert_eq!(read(&harness, "get", &arguments), Ok(expected), "{seed}, {step}");
                }
            }
        }
        let revision = call(&mut harness, "advance", [0.into()]);
        assert_eq!(harness.object.items(), state.len());
        assert_eq!(field(&call(&mut harness, "info", []), "history_bytes"), &Value::Int(0));
        assert_eq!(field(&call(&mut harness, "info", []), "compacted"), &revision);
    }
}

#[test]
fn revisions_before_a_gap_stay_readable_but_no_watcher_gets_across() {
    const AFTER: i64 = 1 << 50;
    let mut harness = Harness::new(Keyspace::default());
    let first = put(&mut harness, "a", "1", 0);
    let second = put(&mut harness, "a", "2", 0);
    harness.object.versions.leave_gap(AFTER);
    assert_eq!(put(&mut harness, "a", "3", 0), AFTER + 1);
    let get = |harness: &Harness, revision: i64| {
        read(harness, "get", &[("key", "a".into()), ("revision", revision.into())])
    };
    let watch = |harness: &Harness, start: i64| {
        read(harness, "changes", &[("start", start.into()), ("key", "a".into())]).map(drop)
    };
    let compacted = Exception::from(KeyspaceError::Compacted);
    assert_eq!(get(&harness, first), Ok(Value::Bytes(b"1".into())));
    assert_eq!(get(&harness, AFTER), get(&harness, second));
    assert_eq!(get(&harness, second + 1), Err(compacted.clone()));
    assert_eq!(watch(&harness, second), Err(compacted.clone()));
    assert_eq!(watch(&harness, AFTER), Ok(()));

    call(&mut harness, "compact", [(AFTER + 1).into()]);
    harness.advance(COLLECT_DELAY_MS);
    assert_eq!(get(&harness, first), Err(compacted));
    assert_eq!(harness.object.items(), 1);
    assert!(harness.object.versions.gaps.is_empty());
}

#[test]
fn compacted_changes_stay_a_moment_for_watchers() {
    let mut harness = Harness::new(Keyspace::default());
    let first = put(&mut harness, "a", "1", 0);
    call(&mut harness, "delete", ["a".into()]);
    call(&mut harness, "compact", [(first + 1).into()]);
    let changes = |harness: &Harness, start: i64| {
        let result = read(harness, "changes", &[("start", start.into()), ("key", "a".into())])?;
        Ok::<_, Exception>(field(&result, "changes").to::<Vec<&Value>>().unwrap().len())
    };
    assert_eq!(
        harness.raises(caller(1), "get", vec!["a".into(), first.into()]).0,
        "CompactedError"
    );
    assert_eq!(changes(&harness, first), Ok(2));
    harness.advance(COLLECT_DELAY_MS);
    assert_eq!(changes(&harness, first), Err(KeyspaceError::Compacted.into()));
    assert_eq!(changes(&harness, first + 1), Ok(1), "the deletion at that revision stays");
    assert_eq!(harness.object.items(), 1);
}

#[test]
fn long_result_of_a_transaction_continues_in_the_state_that_it_has_seen() {
    let mut harness = Harness::without_restores(Box::default());
    let keys: Vec<String> = (10..30).map(|it| it.to_string()).collect();
    for key in &keys {
        put(&mut harness, key, &"x".repeat(100_000), 0);
    }
    let all = [("key", "".into()), ("prefix", true.into())];
    let steps = vec![
        request("delete", [("key", "29".into())]),
        request("range", [all[0].clone(), all[1].clone(), ("descending", true.into())]),
        request("delete", [all[0].clone(), all[1].clone(), ("previous", true.into())]),
    ];
    let result = call(&mut harness, "deleting_txn", [Value::None, steps.into()]);
    put(&mut harness, "11", "later", 0);
    let results: Vec<&Value> = field(&result, "results").to().unwrap();
    let descending = all_keys(&harness, results[1], &[("descending", true.into())]);
    assert!(descending.iter().rev().eq(&keys[..19]));
    assert_eq!(all_keys(&harness, results[2], &[]), keys[..19]);
}

#[test]
fn transaction_that_would_fail_later_changes_nothing() {
    let mut harness = Harness::new(Keyspace::default());
    let first = request("put", [("key", "a".into())]);
    for (second, error) in [
        (request("put", [("key", "b".into()), ("lease", 7.into())]), KeyspaceError::LeaseNotFound),
        (
            request("range", [("key", "b".into()), ("revision", 9.into())]),
            KeyspaceError::FutureRevision,
        ),
        (request("txn", [("failure", vec![first.clone()].into())]), KeyspaceError::DuplicateKey),
    ] {
        let arguments = vec![Value::None, vec![first.clone(), second].into()];
        assert_eq!(harness.raises(caller(1), "txn", arguments).1, error.to_string());
    }
    let nested = vec![request("txn", [("success", vec![first].into())])];
    for method in ["reading_txn", "deleting_txn"] {
        let arguments = vec![Value::None, nested.clone().into()];
        assert_eq!(harness.raises(caller(1), method, arguments).0, "TypeError");
    }
    assert!(harness.object.is_initial());
}

#[test]
fn transaction_that_would_stall_the_replicas_is_refused() {
    let mut harness = Harness::without_restores(Box::default());
    for key in 0..4 {
        put(&mut harness, &key.to_string(), &"x".repeat(1 << 20), 0);
    }
    let all = [("key", "".into()), ("prefix", true.into()), ("sort_by", "value".into())];
    let run = |count| {
        read(
            &harness,
            "reading_txn",
            &[("success", vec![request("range", all.clone()); count].into())],
        )
    };
    assert!(run(2).is_ok());
    assert_eq!(run(100), Err(KeyspaceError::TooManyKeys.into()));
    let copy =
        |key: u32| request("put", [("key", key.to_string().into()), ("keep_value", true.into())]);
    for key in 4..20 {
        put(&mut harness, &key.to_string(), &"x".repeat(1 << 20), 0);
    }
    let arguments = vec![Value::None, (0..20).map(copy).collect::<Vec<_>>().into()];
    assert_eq!(
        harness.raises(caller(1), "txn", arguments).1,
        KeyspaceError::TooManyKeys.to_string()
    );
}

#[test]
fn lease_ends_with_its_keys_unless_it_is_renewed() {
    let mut harness = Harness::new(Keyspace::default());
    call(&mut harness, "grant", [10.into(), 7.into()]);
    for (key, lease) in [("a", 7), ("b", 7), ("c", 7), ("c", 0)] {
        put(&mut harness, key, "", lease);
    }
    harness.advance(9999);
    assert_eq!(field(&call(&mut harness, "renew", [7.into()]), "ttl"), &Value::Int(10));
    harness.advance(9999);
    assert_eq!(call(&mut harness, "__len__", []), Value::Int(3));
    harness.advance(1);
    assert_eq!(call(&mut harness, "__len__", []), Value::Int(1));
    assert_eq!(harness.object.versions.revision(), 6, "both keys go in one revision");
    assert_eq!(field(&call(&mut harness, "renew", [7.into()]), "ttl"), &Value::Int(0));
}

#[test]
fn lease_with_a_key_outside_the_prefixes_is_refused() {
    let mut harness = Harness::new(Keyspace::default());
    call(&mut harness, "grant", [10.into(), 7.into()]);
    for key in ["a/1", "a/2", "b/1"] {
        put(&mut harness, key, "", 7);
    }
    for method in ["renew", "revoke"] {
        let refusal = harness.raises(caller(1), method, vec![7.into(), vec!["a/", "c"].into()]);
        assert_eq!(refusal.1, "permission denied");
        call(&mut harness, method, [7.into(), vec!["b/", "a/"].into()]);
    }
}

#[test]
fn loaded_entries_keep_their_revisions_and_are_no_changes() {
    let mut harness = Harness::new(Keyspace::default());
    let entry = |key: &str, lease: i64| {
        let numbers = [5, 90, 3, lease].map(Value::Int);
        Value::Tuple([&[key.as_bytes().into(), key.as_bytes().into()], &numbers[..]].concat())
    };
    let entries = Value::List(vec![entry("a", 0), entry("expired", 7)]);
    assert_eq!(harness.raises(caller(1), "load", vec![entries.clone()]).0, "ValueError");
    call(&mut harness, "advance", [100.into()]);
    assert_eq!(call(&mut harness, "load", [entries]), Value::Int(1));
    assert_eq!(
        field(&call(&mut harness, "range", ["a".into()]), "entries"),
        &vec![entry("a", 0)].into()
    );
    let changes = call(&mut harness, "changes", [100.into(), "a".into()]);
    assert_eq!(field(&changes, "changes"), &Value::List(vec![]));
    assert_eq!(put(&mut harness, "a", "", 0), 101);
    let mut copy = Keyspace::default();
    copy.restore(&harness.object.snapshot()).unwrap();
    assert_eq!(copy.versions.changes(0, 0).count(), 1);
}
