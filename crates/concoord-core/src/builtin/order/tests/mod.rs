use concoord_protocol::value::{Instance, InstanceKind};

use super::*;

fn key(value: Value) -> SortKey {
    SortKey::of(&value).unwrap()
}

fn assert_ascending(values: Vec<Value>) {
    let values: Vec<SortKey> = values.into_iter().map(key).collect();
    for (at, one) in values.iter().enumerate() {
        for (other_at, other) in values.iter().enumerate() {
            assert_eq!(one.cmp(other), at.cmp(&other_at), "{one:?} {other:?}");
            one.check_comparable(other).unwrap();
        }
    }
}

/// Returns the message of the `TypeError` for two values.
fn error_message(one: Value, other: Value) -> Value {
    key(one).check_comparable(&key(other)).unwrap_err().args.remove(0)
}

#[test]
fn numbers_are_compared_by_their_exact_values() {
    assert_ascending(vec![
        Value::Float(f64::NEG_INFINITY),
        Value::from(-(BigInt::from(1) << 100_u32)),
        Value::Float(-1.5),
        Value::Int(-1),
        Value::Float(0.0),
        Value::Float(5e-324),
        Value::Bool(true),
        Value::Float(1.25),
        Value::Int(2),
        // As floats, these two are equal.
        Value::Float(9_007_199_254_740_992.0),
        Value::Int(9_007_199_254_740_993),
        Value::Int(i64::MAX),
        Value::Float(9_223_372_036_854_775_808.0),
        Value::from((BigInt::from(1) << 63_u32) + 1_u32),
        Value::Float(1e300),
        Value::Float(f64::INFINITY),
        Value::Float(f64::NAN),
    ]);
    assert_eq!(key(Value::Bool(true)), key(Value::Float(1.0)));
    assert_eq!(key(Value::Float(-0.0)), key(Value::Int(0)));
}

#[test]
fn other_values_are_compared_as_python_does() {
    let texts = |kind: fn(String) -> Value, texts: &[&str]| {
        assert_ascending(texts.iter().map(|text| kind((*text).into())).collect());
    };
    texts(Value::Str, &["", "A", "a", "aa", "b", "é"]);
    texts(Value::Decimal, &["-Infinity", "-1E+9", "-1", "-0.5", "0.00", "1E-9", "0.5", "1.10"]);
    texts(Value::Decimal, &["1", "1.01", "9.9", "10", "99", "1E+2", "Infinity", "NaN"]);
    texts(Value::DateTime, &["2026-01-01T00:00:00", "2026-01-01T00:00:00.000001"]);
    texts(
        Value::DateTime,
        &[
            "2025-12-31T23:00:00-00:30",
            "2026-01-01T01:00:00+01:00",
            "2026-01-01T00:00:00.5Z",
            "2026-02-28T23:59:59Z",
            "2026-03-01T01:00:00+01:00",
        ],
    );
    assert_eq!(
        key(Value::DateTime("2024-02-29T12:00:00Z".into())),
        key(Value::DateTime("2024-02-29T14:00:00+02:00".into()))
    );
    let tuple = |items: &[i64]| Value::Tuple(items.iter().copied().map(Value::Int).collect());
    assert_ascending(vec![
        tuple(&[]),
        tuple(&[1]),
        tuple(&[1, -5]),
        tuple(&[1, 2, 3]),
        tuple(&[2]),
    ]);
    let delta = |days, seconds| Value::TimeDelta { days, seconds, microseconds: 0 };
    assert_ascending(vec![delta(-1, 86_399), delta(0, 0), delta(0, 5), delta(1, 0)]);
}

#[test]
fn errors_of_incomparable_values_are_those_of_python() {
    let between = |one: &str, other: &str| {
        Value::Str(format!("'<' not supported between instances of '{one}' and '{other}'"))
    };
    assert_eq!(error_message(Value::from("a"), Value::Int(1)), between("str", "int"));
    assert_eq!(error_message(Value::None, Value::None), between("NoneType", "NoneType"));
    let pair = |second: Value| Value::Tuple(vec![Value::Int(1), second]);
    assert_eq!(
        error_message(pair(Value::Map(vec![])), pair(Value::None)),
        between("dict", "NoneType")
    );
    assert!(key(pair(Value::None)).check_comparable(&key(pair(Value::None))).is_ok());
    let naive = Value::DateTime("2026-01-01T00:00:00".into());
    let aware = Value::DateTime("2026-01-01T00:00:00Z".into());
    let both = Value::from("can't compare offset-naive and offset-aware datetimes");
    assert_eq!(error_message(naive, aware), both);
}

#[test]
fn invalid_texts_are_compared_without_panic() {
    for text in ["", "-", "E", "1E", ".", "1E99999999999999999999", "Zzz", "2026-01-01T00:00:00+é"]
    {
        let (time, decimal) = (Value::DateTime(text.into()), Value::Decimal(text.into()));
        assert_eq!(key(time.clone()), key(time));
        assert_eq!(key(decimal.clone()), key(decimal));
    }
}

#[test]
fn ordered_dataclasses_are_compared_by_their_fields_within_a_class() {
    let job = |name: &str, ordered, priority| {
        Value::Instance(Box::new(Instance {
            kind: InstanceKind::Dataclass,
            hashable: false,
            ordered,
            module: "jobs".into(),
            name: name.into(),
            fields: vec![("priority".into(), Value::Int(priority))],
            uncompared: vec![("item".into(), Value::Int(-priority))],
        }))
    };
    assert_ascending(vec![job("Job", true, 1), job("Job", true, 2), job("Job", true, 10)]);
    let not_supported =
        |other| format!("'<' not supported between instances of 'Job' and '{other}'");
    assert_eq!(
        error_message(job("Job", true, 1), job("Task", true, 2)),
        Value::Str(not_supported("Task"))
    );
    assert_eq!(
        error_message(job("Job", false, 1), job("Job", false, 2)),
        Value::Str(not_supported("Job"))
    );
}
