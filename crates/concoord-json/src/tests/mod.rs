use super::*;

fn parse(text: &str) -> Result<Value, String> {
    Ok(arguments(&format!("[{text}]"))?.positional.remove(0))
}

#[test]
fn every_kind_of_value_survives_the_conversion() {
    let kinds = Value::List(vec![
        Value::None,
        Value::Bool(true),
        Value::Int(-7),
        Value::from(BigInt::from(u64::MAX)),
        Value::from(-(BigInt::from(1_u8) << 80_u8)),
        Value::from(-(BigInt::from(1_u8) << 80_000_u32)),
        Value::Float(1.5),
        Value::Float(2.0),
        Value::Float(f64::NEG_INFINITY),
        Value::Str("ü\n".into()),
        Value::Bytes(vec![0, 255]),
        Value::Tuple(vec![Value::Int(1), Value::List(vec![])]),
        Value::Map(vec![]),
        Value::Map(vec![
            (Value::Str("z".into()), Value::Int(1)),
            (Value::Str("a".into()), Value::None),
        ]),
        Value::Map(vec![(Value::Int(1), Value::Str("one".into()))]),
        Value::Map(vec![(Value::Str("$tuple".into()), Value::List(vec![]))]),
        Value::Set(vec![Value::Int(1)]),
        Value::FrozenSet(vec![Value::Str("a".into())]),
        Value::DateTime("2026-11-22T10:00:00".into()),
        Value::Date("2026-11-22".into()),
        Value::Time("10:00:00".into()),
        Value::TimeDelta { days: -1, seconds: 5, microseconds: 6 },
        Value::Decimal("1.10".into()),
        Value::Uuid([7; 16]),
        Value::Complex(1.0, -2.5),
        Value::Exception(Box::new(Exception::builtin("KeyError", "k"))),
        Value::Exception(Box::new(Exception {
            details: ExceptionDetails::new(
                vec!["LookupError".into()],
                vec![("seats".into(), Value::Int(3))],
            ),
            ..Exception::of("booking", "SoldOut", "")
        })),
        Value::Instance(Box::new(Instance {
            kind: InstanceKind::Dataclass,
            hashable: true,
            ordered: false,
            module: "booking".into(),
            name: "Seat".into(),
            fields: vec![("row".into(), Value::Int(1))],
            uncompared: vec![("label".into(), Value::Str("1A".into()))],
        })),
    ]);
    assert_eq!(parse(&AsJson(&kinds).to_string()).unwrap(), kinds);
}

#[test]
fn value_survives_the_conversion_to_text() {
    let value = Value::Map(vec![
        (Value::Str("z".into()), Value::Float(3.0)),
        (Value::Str("a".into()), Value::Uuid(*b"0123456789abcdef")),
    ]);
    let text = to_json(&value).to_string();
    assert_eq!(text, r#"{"z":3.0,"a":{"$uuid":"30313233-3435-3637-3839-616263646566"}}"#);
    assert_eq!(parse(&text).unwrap(), value);
}

#[test]
fn arguments_are_an_array_or_an_object() {
    assert_eq!(arguments("[1]").unwrap().positional, [Value::Int(1)]);
    assert_eq!(arguments(r#"{"by": 2}"#).unwrap().keyword, [("by".into(), Value::Int(2))]);
    assert_eq!(
        arguments("5").unwrap_err(),
        "the arguments must be an array or an object: write '[5]'"
    );
    assert!(arguments("[").unwrap_err().starts_with("the arguments are not valid JSON"));
}

#[test]
fn expensive_arguments_are_refused() {
    let digits = "9".repeat(DIGITS_MAX + 1);
    let many = "0,".repeat(VALUES_MAX);
    assert!(arguments(&format!(r#"["\\", "\"{many}", "{digits}", 1e23]"#)).is_ok());
    for text in [format!("{many}0"), format!(r#"{{"$int": "{digits}"}}"#), digits] {
        assert!(arguments(&format!(r#"["\\", {text}]"#)).is_err());
    }
}

#[test]
fn integers_are_read_as_in_python() {
    let large = "-123456789012345678901234567890";
    let read = arguments(&format!("[-0,{large},\"-0\",-0.0,1e-0]")).unwrap().positional;
    let expected = format!(r#"[0,{{"$int":"{large}"}},"-0",-0.0,1.0]"#);
    assert_eq!(AsJson(&Value::List(read)).to_string(), expected);
    for text in ["-00", "--0", "1 -0", &format!("0{}", u64::MAX), &format!("{{{large}:1}}")] {
        assert!(parse(text).is_err(), "{text}");
    }
}

#[test]
fn searched_numbers_keep_all_their_digits() {
    let numbers = ["12345678901234567.89", "123456789012345678901234567890"];
    let texts = Value::List(numbers.map(Value::from).into());
    let array = format!("[ {} ]", numbers.join(" , "));
    assert_eq!(search_texts::any_of(&array), Ok(texts.clone()));
    let condition = search_texts::condition(&format!(r#"["by", 1.50, "\u00e9", {array}]"#));
    assert_eq!(condition.unwrap().values, ["1.50".into(), "é".into(), texts]);
}

#[test]
fn invalid_values_are_refused() {
    for text in [
        r#"{"$uuid": "12"}"#,
        r#"{"$bytes": "0"}"#,
        r#"{"$bytes": "zz"}"#,
        r#"{"$what": 1}"#,
        r#"{"$map": [[1]]}"#,
        r#"{"$timedelta": [1, 2]}"#,
        r#"{"$exception": {}}"#,
    ] {
        assert!(parse(text).is_err(), "{text}");
    }
}

#[test]
fn deepest_value_survives_and_deeper_text_is_refused() {
    // A key with `$` needs the form with most levels.
    let wrap = |value, _| Value::Map(vec![("$a".into(), value)]);
    let deep = (1..VALUE_DEPTH_MAX).fold(Value::Complex(f64::INFINITY, 0.0), wrap);
    assert_eq!(parse(&AsJson(&deep).to_string()).unwrap(), deep);
    assert_eq!(parse(&to_json(&deep).to_string()).unwrap(), deep);
    assert!(arguments(&"[".repeat(100_000)).unwrap_err().contains("nest deeper"));
}

#[test]
fn error_repeats_only_the_beginning_of_a_long_value() {
    let error = parse(&format!(r#"{{"$date": "{}"}}"#, "1".repeat(10_000))).unwrap_err();
    assert!(error.len() < 200 && error.ends_with(r#"write it as "2026-01-31""#), "{error}");
}

#[test]
fn error_names_its_cause() {
    for (text, cause) in [
        (r#"{"$int": "5n"}"#, r#""5n" is not a valid $int: write only digits"#),
        (r#"{"$int": "1,000"}"#, "write only digits"),
        (r#"{"$int": 5}"#, "in a string"),
        (r#""\ud83d""#, "lone surrogate"),
        (r#""\ude00""#, "lone surrogate"),
        ("1e999", "range of a float"),
    ] {
        let error = parse(text).unwrap_err();
        assert!(error.contains(cause), "{text}: {error}");
    }
}
