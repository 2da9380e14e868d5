use super::*;

fn samples() -> Vec<Value> {
    let big = BigInt::from(10_u8).pow(40);
    vec![
        Value::None,
        Value::Bool(true),
        Value::Int(0),
        Value::Int(i64::MIN),
        Value::from(BigInt::from(i64::MAX) + 1),
        Value::from(BigInt::from(u64::MAX) + 1),
        Value::from(big.clone()),
        Value::from(-big),
        Value::Float(-0.0),
        Value::Float(f64::INFINITY),
        Value::Str("grüß".into()),
        Value::Bytes(vec![0, 255]),
        Value::List(vec![Value::Int(1), Value::List(vec![])]),
        Value::Tuple(vec![Value::None]),
        Value::Map(vec![
            (Value::Tuple(vec![Value::Int(2)]), Value::Int(1)),
            (Value::Int(1), Value::None),
        ]),
        Value::Set(vec![Value::Int(1), Value::Int(2)]),
        Value::FrozenSet(vec![Value::Str("a".into())]),
        Value::DateTime("2026-11-22T10:00:00+01:00".into()),
        Value::DateTime("2026-11-22T10:00:00.000001".into()),
        Value::Date("2026-11-22".into()),
        Value::Time("10:00:00".into()),
        Value::TimeDelta { days: -1, seconds: 86_399, microseconds: 1 },
        Value::Decimal("-Infinity".into()),
        Value::Uuid([7; 16]),
        Value::Complex(1.5, -2.0),
        Value::Exception(Box::new(Exception::builtin("KeyError", "nope"))),
        Value::Exception(Box::new(Exception {
            details: ExceptionDetails::new(
                vec!["LookupError".into()],
                vec![("seats".into(), Value::Int(3))],
            ),
            ..Exception::of("booking", "SoldOut", "")
        })),
        instance(InstanceKind::Dataclass, vec![("row".into(), Value::Int(1))]),
        instance(
            InstanceKind::NamedTuple,
            vec![("x".into(), Value::None), ("y".into(), Value::Int(2))],
        ),
    ]
}

fn instance(kind: InstanceKind, fields: Vec<(String, Value)>) -> Value {
    Value::Instance(Box::new(Instance {
        kind,
        hashable: true,
        ordered: false,
        module: "booking".into(),
        name: "Seat".into(),
        fields,
        uncompared: vec![("label".into(), Value::Str("1A".into()))],
    }))
}

#[test]
fn encoded_values_are_decoded_unchanged() {
    for value in samples() {
        let bytes = value.encode().unwrap();
        assert_eq!(Value::decode(&bytes).unwrap(), value);
    }
    let arguments =
        Arguments { positional: samples(), keyword: vec![("by".into(), Value::Int(3))] };
    assert_eq!(Arguments::decode(&arguments.encode().unwrap()).unwrap(), arguments);
    assert!(Arguments::default().encode().unwrap().is_empty());
}

#[test]
fn truncated_values_are_errors_and_flipped_bits_do_not_panic() {
    let bytes = Value::List(samples()).encode().unwrap();
    for end in 0..bytes.len() {
        assert!(Value::decode(&bytes[..end]).is_err(), "a prefix of {end} bytes is not a value");
    }
    for at in 0..bytes.len() {
        for bit in 0..8 {
            let mut damaged = bytes.to_vec();
            damaged[at] ^= 1 << bit;
            drop(Value::decode(&damaged));
        }
    }
}

#[test]
fn equal_sets_have_equal_encodings() {
    let set = |items: [i64; 3]| Value::Set(items.map(Value::Int).to_vec()).encode().unwrap();
    assert_eq!(set([1, 2, 300]), set([300, 2, 1]));
}

#[test]
fn deep_nesting_is_refused_by_encoder_and_decoder() {
    let deep = (0..VALUE_DEPTH_MAX + 2).fold(Value::None, |inner, _| Value::List(vec![inner]));
    assert_eq!(deep.encode(), Err(ValueError::TooDeep));
    let bytes = vec![0x81; 1 << 20];
    assert_eq!(Value::decode(&bytes), Err(ValueError::TooDeep));
}

#[test]
fn claimed_length_beyond_input_is_refused_without_allocation() {
    let huge_list = [0x9b, 0x00, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff];
    assert!(Value::decode(&huge_list).is_err());
    let huge_bytes = [0x5b, 0x00, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff];
    assert!(Value::decode(&huge_bytes).is_err());
}

#[test]
fn writer_counts_bytes_beyond_its_limit() {
    let value = Value::List(samples());
    let bytes = value.encode().unwrap();
    let within = |max| {
        let mut to = ValueWriter::new(SizeLimit::of(max));
        to.value(&value, 0).unwrap();
        to.finish()
    };
    assert_eq!(within(bytes.len()), Ok(bytes.clone()));
    for max in 0..bytes.len() {
        assert_eq!(within(max).unwrap_err().bytes, bytes.len());
    }
}

/// Replicas of release 2.0 decode all arguments, and must get the same bytes and errors.
#[test]
fn arguments_are_copied_as_if_they_were_decoded() {
    compare_copies_of_changed_arguments(7);
}

#[test]
#[ignore = "it belongs to `make test-long`"]
fn arguments_are_copied_as_if_they_were_decoded_after_each_change_of_a_byte() {
    compare_copies_of_changed_arguments(1);
}

/// Changes each byte to every `step`th value. The first value depends on the position.
fn compare_copies_of_changed_arguments(step: usize) {
    let deep = (1..VALUE_DEPTH_MAX).fold(Value::None, |value, _| Value::List(vec![value]));
    let arguments = Arguments { positional: samples(), keyword: vec![("deep".into(), deep)] };
    let valid = arguments.encode().unwrap();
    let copied = |bytes: &[u8]| {
        let mut to = ValueWriter::new(SizeLimit::NONE);
        to.copy(bytes, 1).unwrap();
        to.into_bytes()
    };
    // The changes give other kinds and lengths, longer forms of integers, unsorted sets.
    let bytes_at = |at| (0..=u8::MAX).skip(at % step).step_by(step).map(move |byte| (at, byte));
    for (at, byte) in (0..valid.len()).flat_map(bytes_at) {
        let mut bytes = valid.to_vec();
        bytes[at] = byte;
        let decoded = Arguments::decode(&bytes).map(|it| {
            let all = it.positional.iter().chain(it.keyword.iter().map(|(_, value)| value));
            all.map(|value| value.encode().unwrap()).collect::<Vec<_>>()
        });
        let split = EncodedArguments::split(&bytes).map(|it| {
            let all = it.positional.iter().chain(it.keyword.iter().map(|(_, value)| value));
            all.map(|value| copied(value)).collect::<Vec<_>>()
        });
        assert_eq!(split, decoded, "byte {at} is {byte}");
    }
}
