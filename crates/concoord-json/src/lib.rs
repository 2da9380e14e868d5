//! Converts values to JSON and back.
//!
//! Values that JSON lacks become an object with one key that starts with `$`, such as
//! `{"$tuple": [1, 2]}`, `{"$bytes": "00ff"}` or `{"$int": "18446744073709551616"}`. The table in
//! `docs/reference/export.md` lists all of them. Converting to JSON and back gives the same value.
//!
//! A value that Python would refuse is an error. Any other keeps its spelling, since a cluster may
//! have stored it so, and the client expects it back so. The replicas decide which are equal.

mod activity_json;
mod complete;
mod distinct_keys;
mod float_texts;
mod history_json;
mod integers;
mod output;
pub mod pickle;
mod plain;
mod quota_json;
pub mod search_texts;

use std::str::FromStr;
use std::time::Duration;

use concoord_protocol::builtin;
use concoord_protocol::limits::VALUE_DEPTH_MAX;
use concoord_protocol::state_part::PathStep;
use concoord_protocol::value::{
    Arguments, Exception, ExceptionDetails, Instance, InstanceKind, Value,
};
use num_bigint::BigInt;
use serde::de::DeserializeOwned;
use serde_json::{Deserializer, Map, Value as Json};

pub use self::activity_json::{
    FailedTimer, activity_to_json, archive_to_json, restrictions_to_json,
};
pub use self::complete::{fields, to_complete_json};
pub use self::distinct_keys::DistinctKeys;
pub use self::float_texts::float_texts;
pub use self::history_json::{record_to_json, time_to_json};
pub use self::integers::Integers;
pub use self::output::{AsJson, exception_to_json, to_json};
pub use self::plain::{AsPlainJson, root_of};
pub use self::quota_json::quotas_to_json;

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

/// Maximum nesting of arrays and objects. One level of a value takes up to three, as in `$map`.
const DEPTH_MAX: usize = 3 * (VALUE_DEPTH_MAX + 1);

/// Maximum characters of an invalid value that an error repeats.
const QUOTED_CHARS_MAX: usize = 100;

/// Maximum characters of the message of an error.
const MESSAGE_CHARS_MAX: usize = 1000;

/// Parses the arguments of a call: an array for positional ones, an object for named ones.
///
/// # Errors
/// For any other text. The message says what to write.
pub fn arguments(text: &str) -> Result<Arguments, String> {
    let DistinctKeys(json) = parse(text, |error| {
        if error.is_data() {
            return format!("the arguments are ambiguous: {error}");
        }
        format!("the arguments are not valid JSON ({error}): write an array such as '[1, \"a\"]'")
    })?;
    let written = text.trim();
    let mut arguments = Arguments::default();
    match json {
        Json::Array(items) => arguments.positional = values(&items)?,
        // A large integer is parsed as an object, too.
        Json::Object(pairs) if written.starts_with('{') => arguments.keyword = named(&pairs)?,
        Json::Null | Json::Bool(_) | Json::Number(_) | Json::String(_) | Json::Object(_) => {
            let text = quoted(written);
            return Err(format!("the arguments must be an array or an object: write '[{text}]'"));
        }
    }
    Ok(arguments)
}

/// Parses JSON of a client.
///
/// # Errors
/// As for [`count_values`], and for other JSON than a `T`. `explain` makes that message.
pub fn parse<T: DeserializeOwned>(
    text: &str,
    explain: impl Fn(serde_json::Error) -> String,
) -> Result<T, String> {
    let text = integers::readable(text);
    count_values(&text)?;
    let mut parser = Deserializer::from_str(&text);
    // The depth is checked above.
    parser.disable_recursion_limit();
    let parsed = T::deserialize(&mut parser).and_then(|parsed| parser.end().map(|()| parsed));
    parsed.map_err(|error| shortened(beyond_limits(&error).unwrap_or_else(|| explain(error))))
}

/// Explains an error about JSON that is valid, but has no value here. `serde_json` has no public
/// codes for these.
fn beyond_limits(error: &serde_json::Error) -> Option<String> {
    let flaw = match error.to_string().split(" at line ").next()? {
        "number out of range" => "is beyond the range of a float, about 1.8e308",
        "unexpected end of hex escape" | "lone leading surrogate in hex escape" => {
            "has a lone surrogate, which is half of a character such as an emoji: send whole ones"
        }
        _ => return None,
    };
    Some(format!("the value at line {} column {} {flaw}", error.line(), error.column()))
}

/// Replaces the texts for durations in a call of a built-in class by seconds, the only form that
/// replicas take. `read` parses such a text.
///
/// # Errors
/// If a text is no duration. The message says what to write.
pub fn convert_durations(
    (class, method): (&str, &str),
    arguments: &mut Arguments,
    read: fn(&str) -> Option<Duration>,
) -> Result<(), String> {
    let Some(declaration) = builtin::declarations().get(class) else { return Ok(()) };
    for (position, name) in declaration.durations(method) {
        let named = arguments.keyword.iter_mut().find(|(it, _)| it == name).map(|(_, value)| value);
        if let Some(value) = arguments.positional.get_mut(position).or(named)
            && let Value::Str(text) = value
        {
            let advice = || {
                format!(r#"{name} must be a number of seconds, or text such as "10s" or "1h30m""#)
            };
            *value = Value::Float(read(text).ok_or_else(advice)?.as_secs_f64());
        }
    }
    Ok(())
}

/// Parses the path to a part of a state: a list of names and positions.
///
/// # Errors
/// For any other text. The message says what to write.
pub fn state_path(text: &str) -> Result<Vec<PathStep>, String> {
    let step = |step: Json| match step.as_str() {
        Some(name) => Some(PathStep::Name(name.into())),
        None => Some(PathStep::Position(step.as_u64()?.try_into().ok()?)),
    };
    let steps = parse::<Vec<Json>>(text, |_| String::new()).ok();
    let path = steps.and_then(|steps| steps.into_iter().map(step).collect());
    path.ok_or_else(|| r#"write the path as a list of names and positions: ["orders", 0]"#.into())
}

/// Returns an upper bound of the keys and values in a JSON text, without parsing it.
///
/// # Errors
/// If there are too many, if they nest too deep, or for a float that JSON lacks.
pub fn count_values(text: &str) -> Result<usize, String> {
    let (mut is_in_string, mut is_escaped) = (false, false);
    let (mut depth, mut deepest) = (0_usize, 0);
    let parts = text.split(|character| {
        is_in_string ^= character == '"' && !is_escaped;
        is_escaped = character == '\\' && !is_escaped;
        match character {
            '[' | '{' if !is_in_string => depth += 1,
            ']' | '}' if !is_in_string => depth = depth.saturating_sub(1),
            _ => {}
        }
        deepest = deepest.max(depth);
        !is_in_string && matches!(character, ',' | ':' | '[' | '{')
    });
    let mut count = 0;
    for part in parts {
        let part = part.trim_matches([']', '}', ' ', '\t', '\r', '\n']);
        // Python's `json` writes these.
        if matches!(part, "NaN" | "Infinity" | "-Infinity") {
            return Err(format!(r#"JSON has no {part}: write {{"$float": "{part}"}}"#));
        }
        count += 1;
    }
    if count > VALUES_MAX {
        return Err(format!("the arguments have more than {VALUES_MAX} keys and values"));
    }
    if deepest > DEPTH_MAX {
        return Err(format!("the arguments nest deeper than {VALUE_DEPTH_MAX} levels"));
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
            None => {
                let pairs = named(pairs)?.into_iter();
                Value::Map(pairs.map(|(key, value)| (Value::Str(key), value)).collect())
            }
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
    let wrong = || invalid(kind, json);
    let other_type = || format!("{}; {}", wrong(), as_dict(kind));
    let text = || json.as_str().ok_or_else(other_type);
    let items = || values(json.as_array().ok_or_else(other_type)?);
    let checked = |value: Value| value.normal_spelling().map(|_| value).ok_or_else(wrong);
    let elements =
        || items().and_then(|items| items.iter().try_for_each(check_key).map(|()| items));
    Ok(match kind {
        "int" => Value::from(integer(text()?)?),
        "float" => Value::Float(text()?.parse().map_err(|_| wrong())?),
        "bytes" => Value::Bytes(hex::decode(text()?).map_err(|_| wrong())?),
        "tuple" => Value::Tuple(items()?),
        "set" => Value::Set(elements()?),
        "frozenset" => Value::FrozenSet(elements()?),
        "map" => {
            let pairs = pairs(items()?).ok_or_else(wrong)?;
            pairs.iter().try_for_each(|(key, _)| check_key(key))?;
            Value::Map(pairs)
        }
        "datetime" => checked(Value::DateTime(text()?.into()))?,
        "date" => checked(Value::Date(text()?.into()))?,
        "time" => checked(Value::Time(text()?.into()))?,
        "decimal" => checked(Value::Decimal(text()?.into()))?,
        "timedelta" => match *items()? {
            [Value::Int(days), Value::Int(seconds), Value::Int(microseconds)] => {
                checked(Value::TimeDelta { days, seconds, microseconds })?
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
        _ => return Err(format!("${} is not a kind of value; {}", quoted(kind), as_dict(kind))),
    })
}

/// Returns the advice for a dict whose only key starts with `$`.
fn as_dict(kind: &str) -> String {
    let key = Json::from(format!("${}", quoted(kind)));
    format!(r#"write a dict with only this key as {{"$map": [[{key}, VALUE]]}}"#)
}

/// Checks that Python can hash a key or an element of a set.
fn check_key(key: &Value) -> Result<(), String> {
    if let Value::Tuple(items) = key {
        return items.iter().try_for_each(check_key);
    }
    if matches!(key, Value::List(_) | Value::Map(_) | Value::Set(_)) {
        let kind = key.kind();
        return Err(format!(
            "a {kind} can't be a key or an element of a set: write a $tuple or a $frozenset"
        ));
    }
    Ok(())
}

/// Returns the message for an invalid content of a kind.
fn invalid(kind: &str, json: &Json) -> String {
    let advice = match kind {
        "int" => r#": write only digits, in a string such as "-1000" or "0x1f""#,
        "datetime" => r#": write it as "2026-01-31T10:00:00", with or without an offset"#,
        "date" => r#": write it as "2026-01-31""#,
        "time" => r#": write it as "10:00:00""#,
        "decimal" => r#": write it as "1.50""#,
        "timedelta" => ": write days, seconds and microseconds, up to 999999999 days",
        _ => "",
    };
    format!("{} is not a valid ${kind}{advice}", quoted(&json.to_string()))
}

/// Shortens a text of the client for an error.
fn quoted(text: &str) -> String {
    let rest = if text.chars().nth(QUOTED_CHARS_MAX).is_some() { "..." } else { "" };
    format!("{text:.QUOTED_CHARS_MAX$}{rest}")
}

/// Formats an exception in one line, like the last line of a traceback in Python.
#[must_use]
pub fn exception_line(exception: &Exception) -> String {
    let name = match exception.module.as_str() {
        "builtins" => exception.name.clone(),
        module => format!("{module}.{}", exception.name),
    };
    match exception.args.as_slice() {
        [] => name,
        [Value::Str(message)] => format!("{name}: {message}"),
        [one] => format!("{name}: {}", to_json(one)),
        more => {
            let args: Vec<String> = more.iter().map(|arg| to_json(arg).to_string()).collect();
            format!("{name}: ({})", args.join(", "))
        }
    }
}

/// Cuts the middle out of a long message, which may repeat any input. Its advice is at the end.
#[must_use]
pub fn shortened(mut message: String) -> String {
    let starts = || message.char_indices().map(|(at, _)| at);
    let half = MESSAGE_CHARS_MAX / 2;
    if let (Some(from), Some(to)) = (starts().nth(half), starts().nth_back(half - 1))
        && from < to
    {
        message.replace_range(from..to, "...");
    }
    message
}

fn integer(text: &str) -> Result<BigInt, String> {
    let parsed = match text.split_once("0x") {
        Some((sign @ ("" | "-"), digits)) => {
            BigInt::parse_bytes([sign, digits].concat().as_bytes(), 16)
        }
        _ if text.len() <= DIGITS_MAX => BigInt::from_str(text).ok(),
        _ => return Err(format!("an $int has up to {DIGITS_MAX} digits, or is hexadecimal: 0x1f")),
    };
    parsed.ok_or_else(|| invalid("int", &text.into()))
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
    named(json.as_object()?).ok()
}

fn named(pairs: &Map<String, Json>) -> Result<Vec<(String, Value)>, String> {
    pairs.iter().map(|(name, value)| Ok((name.clone(), from_json(value)?))).collect()
}

fn values(items: &[Json]) -> Result<Vec<Value>, String> {
    items.iter().map(from_json).collect()
}

fn pairs(items: Vec<Value>) -> Option<Vec<(Value, Value)>> {
    let pair = |item| {
        let Value::List(pair) = item else { return None };
        <[Value; 2]>::try_from(pair).ok().map(Into::into)
    };
    items.into_iter().map(pair).collect()
}

fn float(value: &Value) -> Option<f64> {
    if let Value::Float(float) = value { Some(*float) } else { None }
}

#[cfg(test)]
mod tests;
