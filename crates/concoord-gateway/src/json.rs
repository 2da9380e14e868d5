//! Converts values to JSON and back.
//!
//! Values that JSON lacks become an object with one key that starts with `$`, such as
//! `{"$tuple": [1, 2]}`, `{"$bytes": "00ff"}` or `{"$int": "18446744073709551616"}`. The table in
//! `docs/reference/cli.md` lists all of them. Converting to JSON and back gives the same value.

use std::str::FromStr;

use concoord_core::value::{Arguments, Exception, ExceptionDetails, Instance, InstanceKind, Value};
use num_bigint::BigInt;
use serde_json::{Map, Value as Json, json};

/// Names of the instance kinds in JSON.
const KINDS: [(&str, InstanceKind); 4] = [
    ("dataclass", InstanceKind::Dataclass),
    ("namedtuple", InstanceKind::NamedTuple),
    ("enum", InstanceKind::Enum),
    ("valueenum", InstanceKind::ValueEnum),
];

/// Maximum digits of a decimal integer, as in Python. Converting them takes quadratic time, so
/// larger integers are hexadecimal.
const DIGITS_MAX: usize = 4300;

/// Maximum number of keys and values in arguments. Parsing takes 200 bytes for each.
const VALUES_MAX: usize = 250_000;

/// Converts a value to JSON.
#[must_use]
pub fn to_json(value: &Value) -> Json {
    match value {
        Value::None => Json::Null,
        Value::Bool(value) => json!(value),
        Value::Int(value) => json!(value),
        Value::BigInt(value) if value.bits() > 3 * DIGITS_MAX as u64 => {
            json!({ "$int": format!("{value:#x}") })
        }
        Value::BigInt(value) => json!({ "$int": value.to_string() }),
        Value::Float(value) if value.is_finite() => json!(value),
        Value::Float(value) => json!({ "$float": value.to_string() }),
        Value::Str(value) => json!(value),
        Value::Bytes(value) => json!({ "$bytes": hex::encode(value) }),
        Value::List(items) => array(items),
        Value::Tuple(items) => json!({ "$tuple": array(items) }),
        Value::Map(pairs) => map(pairs),
        Value::Set(items) => json!({ "$set": array(items) }),
        Value::FrozenSet(items) => json!({ "$frozenset": array(items) }),
        Value::DateTime(text) => json!({ "$datetime": text }),
        Value::Date(text) => json!({ "$date": text }),
        Value::Time(text) => json!({ "$time": text }),
        Value::TimeDelta { days, seconds, microseconds } => {
            json!({ "$timedelta": [days, seconds, microseconds] })
        }
        Value::Decimal(text) => json!({ "$decimal": text }),
        Value::Uuid(bytes) => json!({ "$uuid": uuid(bytes) }),
        Value::Complex(re, im) => {
            json!({ "$complex": [to_json(&Value::Float(*re)), to_json(&Value::Float(*im))] })
        }
        Value::Exception(exception) => json!({ "$exception": exception_to_json(exception) }),
        Value::Instance(instance) => json!({ "$instance": instance_to_json(instance) }),
    }
}

fn instance_to_json(instance: &Instance) -> Json {
    let kind = KINDS.iter().find(|(_, kind)| *kind == instance.kind);
    json!({
        "kind": kind.map(|(name, _)| name),
        "module": instance.module,
        "name": instance.name,
        "fields": named(&instance.fields),
        "uncompared": named(&instance.uncompared),
        "hashable": instance.hashable,
        "ordered": instance.ordered,
    })
}

/// Converts an exception to JSON, without the key `$exception`.
#[must_use]
pub fn exception_to_json(exception: &Exception) -> Json {
    let details = exception.details.as_deref().cloned().unwrap_or_default();
    json!({
        "module": exception.module,
        "name": exception.name,
        "args": array(&exception.args),
        "traceback": exception.traceback,
        "bases": details.bases,
        "attributes": named(&details.attributes),
    })
}

/// Parses the arguments of a call: an array for positional ones, an object for named ones.
///
/// # Errors
/// For any other text. The message says what to write.
pub fn arguments(text: &str) -> Result<Arguments, String> {
    count_values(text)?;
    let json: Json = serde_json::from_str(text).map_err(|error| {
        format!("the arguments are not valid JSON ({error}): write an array such as '[1, \"a\"]'")
    })?;
    match json {
        Json::Array(items) => Ok(Arguments { positional: values(&items)?, keyword: Vec::new() }),
        Json::Object(pairs) => {
            let keyword = pairs.iter().map(|(name, value)| Ok((name.clone(), from_json(value)?)));
            Ok(Arguments {
                positional: Vec::new(),
                keyword: keyword.collect::<Result<_, String>>()?,
            })
        }
        Json::Null | Json::Bool(_) | Json::Number(_) | Json::String(_) => {
            Err(format!("the arguments must be an array or an object: write '[{text}]'"))
        }
    }
}

/// Returns an upper bound of the keys and values in a JSON text, without parsing it.
///
/// # Errors
/// If there are too many, or if the parser would round an integer.
pub(crate) fn count_values(text: &str) -> Result<usize, String> {
    let (mut is_in_string, mut is_escaped) = (false, false);
    let parts = text.split(|character| {
        is_in_string ^= character == '"' && !is_escaped;
        is_escaped = character == '\\' && !is_escaped;
        !is_in_string && matches!(character, ',' | ':' | '[' | '{')
    });
    let mut count = 0;
    for part in parts {
        let part = part.trim_matches([']', '}', ' ', '\t', '\r', '\n']);
        let digits = part.trim_start_matches('-');
        let is_integer = !digits.is_empty() && digits.bytes().all(|byte| byte.is_ascii_digit());
        if is_integer && part.parse::<i64>().is_err() && part.parse::<u64>().is_err() {
            return Err(r#"write an integer beyond 64 bits as {"$int": "123"}"#.into());
        }
        count += 1;
    }
    if count > VALUES_MAX {
        return Err(format!("the arguments have more than {VALUES_MAX} keys and values"));
    }
    Ok(count)
}

/// Converts JSON to a value.
fn from_json(json: &Json) -> Result<Value, String> {
    Ok(match json {
        Json::Null => Value::None,
        Json::Bool(value) => Value::Bool(*value),
        Json::Number(number) => {
            if let Some(int) = number.as_i64() {
                Value::Int(int)
            } else if let Some(int) = number.as_u64() {
                Value::from(BigInt::from(int))
            } else if let Some(float) = number.as_f64() {
                Value::Float(float)
            } else {
                return Err(format!("{number} is out of range"));
            }
        }
        Json::String(text) => Value::Str(text.clone()),
        Json::Array(items) => Value::List(values(items)?),
        Json::Object(pairs) => match single(pairs) {
            Some((kind, inner)) => special(kind, inner)?,
            None => Value::Map(
                pairs
                    .iter()
                    .map(|(key, value)| Ok((Value::Str(key.clone()), from_json(value)?)))
                    .collect::<Result<_, String>>()?,
            ),
        },
    })
}

/// Returns the kind and the content of an object that stands for a value that JSON lacks.
fn single(pairs: &Map<String, Json>) -> Option<(&str, &Json)> {
    let mut all = pairs.iter();
    let (key, value) = all.next()?;
    if all.next().is_some() { None } else { Some((key.strip_prefix('$')?, value)) }
}

fn special(kind: &str, json: &Json) -> Result<Value, String> {
    // Most kinds contain a text or a list.
    let wrong = || format!("{json} is not a valid ${kind}");
    let text = || json.as_str().map(str::to_owned).ok_or_else(wrong);
    let items = || values(json.as_array().ok_or_else(wrong)?);
    Ok(match kind {
        "int" => Value::from(integer(&text()?)?),
        "float" => Value::Float(text()?.parse().map_err(|_| wrong())?),
        "bytes" => Value::Bytes(hex::decode(text()?).map_err(|_| wrong())?),
        "tuple" => Value::Tuple(items()?),
        "set" => Value::Set(items()?),
        "frozenset" => Value::FrozenSet(items()?),
        "map" => Value::Map(pairs(&items()?).ok_or_else(wrong)?),
        "datetime" => Value::DateTime(text()?),
        "date" => Value::Date(text()?),
        "time" => Value::Time(text()?),
        "decimal" => Value::Decimal(text()?),
        "timedelta" => match *items()? {
            [Value::Int(days), Value::Int(seconds), Value::Int(microseconds)] => {
                Value::TimeDelta { days, seconds, microseconds }
            }
            _ => return Err(wrong()),
        },
        "uuid" => {
            let bytes = hex::decode(text()?.replace('-', "")).map_err(|_| wrong())?;
            Value::Uuid(bytes.try_into().map_err(|_| wrong())?)
        }
        "complex" => match &*items()? {
            [re, im] => Value::Complex(float(re).ok_or_else(wrong)?, float(im).ok_or_else(wrong)?),
            _ => return Err(wrong()),
        },
        "exception" => Value::Exception(Box::new(exception(json).ok_or_else(wrong)?)),
        "instance" => Value::Instance(Box::new(instance(json).ok_or_else(wrong)?)),
        other => return Err(format!("${other} is not a kind of value")),
    })
}

fn integer(text: &str) -> Result<BigInt, String> {
    let parsed = match text.split_once("0x") {
        Some((sign @ ("" | "-"), digits)) => {
            BigInt::parse_bytes([sign, digits].concat().as_bytes(), 16)
        }
        _ if text.len() <= DIGITS_MAX => BigInt::from_str(text).ok(),
        _ => None,
    };
    parsed.ok_or_else(|| format!("an $int has up to {DIGITS_MAX} digits, or is hexadecimal: 0x1f"))
}

fn exception(json: &Json) -> Option<Exception> {
    let mut bases = Vec::new();
    // Only the module, the name and the arguments are required.
    if let Some(given) = json.get("bases") {
        for base in given.as_array()? {
            bases.push(base.as_str()?.to_owned());
        }
    }
    Some(Exception {
        module: text(json, "module")?.to_owned(),
        name: text(json, "name")?.to_owned(),
        args: values(json.get("args")?.as_array()?).ok()?,
        traceback: text(json, "traceback").unwrap_or_default().to_owned(),
        details: ExceptionDetails::new(bases, from_named(json.get("attributes"))?),
    })
}

fn instance(json: &Json) -> Option<Instance> {
    let kind = text(json, "kind")?;
    Some(Instance {
        kind: KINDS.iter().find(|(name, _)| *name == kind)?.1,
        module: text(json, "module")?.into(),
        name: text(json, "name")?.into(),
        fields: from_named(json.get("fields"))?,
        uncompared: from_named(json.get("uncompared"))?,
        hashable: json.get("hashable").and_then(Json::as_bool).unwrap_or_default(),
        ordered: json.get("ordered").and_then(Json::as_bool).unwrap_or_default(),
    })
}

fn text<'a>(json: &'a Json, key: &str) -> Option<&'a str> {
    json.get(key)?.as_str()
}

/// Parses a JSON object with named values. Returns an empty list if there is no JSON.
fn from_named(json: Option<&Json>) -> Option<Vec<(String, Value)>> {
    let Some(json) = json else { return Some(Vec::new()) };
    let pairs = json.as_object()?.iter();
    pairs.map(|(name, value)| Some((name.clone(), from_json(value).ok()?))).collect()
}

fn named(values: &[(String, Value)]) -> Json {
    Json::Object(values.iter().map(|(name, value)| (name.clone(), to_json(value))).collect())
}

fn values(items: &[Json]) -> Result<Vec<Value>, String> {
    items.iter().map(from_json).collect()
}

fn pairs(items: &[Value]) -> Option<Vec<(Value, Value)>> {
    let mut pairs = Vec::with_capacity(items.len());
    for item in items {
        let Value::List(pair) = item else { return None };
        let [key, value] = &**pair else { return None };
        pairs.push((key.clone(), value.clone()));
    }
    Some(pairs)
}

fn float(value: &Value) -> Option<f64> {
    if let Value::Float(float) = value { Some(*float) } else { None }
}

fn array(items: &[Value]) -> Json {
    Json::Array(items.iter().map(to_json).collect())
}

/// Converts a map to a JSON object, or to `$map` if its keys are not distinct strings, or if the
/// object could be taken for another value.
fn map(pairs: &[(Value, Value)]) -> Json {
    let mut object = Map::new();
    for (key, value) in pairs {
        if let Value::Str(key) = key {
            object.insert(key.clone(), to_json(value));
        }
    }
    if object.len() == pairs.len() && single(&object).is_none() {
        return Json::Object(object);
    }
    let pairs = pairs.iter().map(|(key, value)| json!([to_json(key), to_json(value)]));
    json!({ "$map": pairs.collect::<Vec<_>>() })
}

fn uuid(bytes: &[u8; 16]) -> String {
    let mut text = hex::encode(bytes);
    for at in [20, 16, 12, 8] {
        text.insert(at, '-');
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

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
        assert_eq!(from_json(&to_json(&kinds)).unwrap(), kinds);
    }

    #[test]
    fn value_survives_the_conversion_to_text() {
        let value = Value::Map(vec![
            (Value::Str("z".into()), Value::Float(3.0)),
            (Value::Str("a".into()), Value::Uuid(*b"0123456789abcdef")),
        ]);
        let text = to_json(&value).to_string();
        assert_eq!(text, r#"{"z":3.0,"a":{"$uuid":"30313233-3435-3637-3839-616263646566"}}"#);
        assert_eq!(from_json(&serde_json::from_str(&text).unwrap()).unwrap(), value);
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
    fn arguments_that_would_be_rounded_or_expensive_are_refused() {
        let digits = "9".repeat(DIGITS_MAX + 1);
        let many = "0,".repeat(VALUES_MAX);
        assert!(arguments(&format!(r#"["\\", "\"{many}", "{digits}", 1e23]"#)).is_ok());
        for text in [format!("{many}0"), format!(r#"{{"$int": "{digits}"}}"#), "9".repeat(23)] {
            assert!(arguments(&format!(r#"["\\", {text}]"#)).is_err());
        }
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
            assert!(from_json(&serde_json::from_str(text).unwrap()).is_err(), "{text}");
        }
    }
}
