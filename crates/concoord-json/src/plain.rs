//! Writes values as plain JSON, which has no forms with `$`, and so loses their types.

use std::fmt::{self, Write};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use concoord_protocol::value::{Instance, InstanceKind, Value, common};
use serde_json::Value as Json;

use super::DIGITS_MAX;
use super::output::{AsJson, uuid};

/// A value that is displayed as plain JSON. `docs/guide/http.md` lists the forms.
#[derive(Debug)]
pub struct AsPlainJson<'a>(pub &'a Value);

/// Where a value is written.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Place {
    Value,
    /// Inside of a key. Keys are not quoted again there: each level would double the backslashes.
    Key,
}

impl fmt::Display for AsPlainJson<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write(self.0, Place::Value, f)
    }
}

fn write(value: &Value, place: Place, to: &mut dyn Write) -> fmt::Result {
    match value {
        Value::Float(float) if !float.is_finite() => to.write_str("null"),
        Value::None | Value::Bool(_) | Value::Int(_) | Value::Float(_) | Value::Str(_) => {
            write!(to, "{}", AsJson(value))
        }
        Value::BigInt(int) if int.bits() > 3 * DIGITS_MAX as u64 => write!(to, "\"{int:#x}\""),
        Value::BigInt(int) => write!(to, "{int}"),
        Value::Bytes(bytes) => text(&STANDARD.encode(bytes), to),
        Value::List(items) | Value::Tuple(items) | Value::Set(items) | Value::FrozenSet(items) => {
            join(['[', ']'], items, to, |item, to| write(item, place, to))
        }
        Value::Map(pairs) => join(['{', '}'], pairs, to, |(name, item), to| {
            key(name, place, to)?;
            to.write_char(':')?;
            write(item, place, to)
        }),
        Value::DateTime(it) | Value::Date(it) | Value::Time(it) | Value::Decimal(it) => {
            text(it, to)
        }
        Value::TimeDelta { days, seconds, microseconds } => {
            let seconds = i128::from(*days) * 86_400 + i128::from(*seconds);
            text(&duration(seconds * 1_000_000 + i128::from(*microseconds)), to)
        }
        Value::Uuid(bytes) => text(&uuid(bytes), to),
        Value::Complex(re, im) => {
            write(&Value::List([*re, *im].map(Value::Float).into()), place, to)
        }
        Value::Exception(exception) => {
            let (module, name) = (Json::from(&*exception.module), Json::from(&*exception.name));
            write!(to, "{{\"module\":{module},\"name\":{name},\"args\":")?;
            join(['[', ']'], &exception.args, to, |item, to| write(item, place, to))?;
            to.write_char('}')
        }
        Value::Instance(it) if matches!(it.kind, InstanceKind::Enum | InstanceKind::ValueEnum) => {
            write(it.values().nth(1).unwrap_or(&Value::None), place, to)
        }
        // The method may have declared a `tuple`.
        Value::Instance(it) if it.kind == InstanceKind::NamedTuple => {
            join(['[', ']'], it.values(), to, |item, to| write(item, place, to))
        }
        Value::Instance(it) if let Some(root) = root_of(it) => write(root, place, to),
        Value::Instance(it) => {
            let public = it.uncompared.iter().filter(|(name, _)| !name.starts_with('_'));
            join(['{', '}'], it.fields.iter().chain(public), to, |(name, item), to| {
                write!(to, "{}:", Json::from(name.as_str()))?;
                write(item, place, to)
            })
        }
    }
}

/// Returns the value that stands for an instance of a type such as `HttpUrl` or `Path`.
#[must_use]
pub fn root_of(instance: &Instance) -> Option<&Value> {
    let [(name, root)] = instance.fields.as_slice() else { return None };
    let module = instance.module.as_str();
    let is_wrapper = module.starts_with("pydantic")
        || matches!(module, "pathlib" | "ipaddress" | common::MODULE);
    (is_wrapper && name == "root").then_some(root)
}

/// Writes the key of a map. JSON allows only strings as keys, so any other key is written as a
/// string that contains the key's JSON.
fn key(value: &Value, place: Place, to: &mut dyn Write) -> fmt::Result {
    let mut json = String::new();
    write(value, Place::Key, &mut json)?;
    if json.starts_with('"') || place == Place::Key { to.write_str(&json) } else { text(&json, to) }
}

fn text(text: &str, to: &mut dyn Write) -> fmt::Result {
    write!(to, "{}", Json::from(text))
}

fn join<T>(
    [open, close]: [char; 2],
    items: impl IntoIterator<Item = T>,
    to: &mut dyn Write,
    each: impl Fn(T, &mut dyn Write) -> fmt::Result,
) -> fmt::Result {
    to.write_char(open)?;
    for (index, item) in items.into_iter().enumerate() {
        to.write_str(if index == 0 { "" } else { "," })?;
        each(item, to)?;
    }
    to.write_char(close)
}

/// Returns a duration in ISO 8601, such as `P1DT2H0M3.5S`.
fn duration(microseconds: i128) -> String {
    let sign = if microseconds < 0 { "-" } else { "" };
    let (seconds, fraction) = (microseconds.abs() / 1_000_000, microseconds.abs() % 1_000_000);
    let fraction = format!(".{fraction:06}");
    let fraction = fraction.trim_end_matches('0').trim_end_matches('.');
    let (days, hours, minutes) = (seconds / 86_400, seconds / 3600 % 24, seconds / 60 % 60);
    format!("{sign}P{days}DT{hours}H{minutes}M{}{fraction}S", seconds % 60)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::arguments;

    #[test]
    fn each_kind_of_value_has_a_plain_form() {
        for (tagged, plain) in [
            (r#"{"$tuple": [1, {"$set": ["a"]}]}"#, r#"[1,["a"]]"#),
            (
                r#"{"$instance": {"kind": "dataclass", "module": "pydantic.networks",
                    "name": "HttpUrl", "fields": {"root": "http://a.b/"}}}"#,
                r#""http://a.b/""#,
            ),
            (r#"{"$int": "18446744073709551616"}"#, "18446744073709551616"),
            (r#"{"$float": "inf"}"#, "null"),
            (r#"{"$bytes": "00ff"}"#, r#""AP8=""#),
            (r#"{"$timedelta": [-1, 0, 500000]}"#, r#""-P0DT23H59M59.5S""#),
            (r#"{"$timedelta": [1, 10, 0]}"#, r#""P1DT0H0M10S""#),
            (r#"{"$map": [["$a", 1]]}"#, r#"{"$a":1}"#),
            (r#"{"$map": [[1, 2], [{"$tuple": ["a"]}, 3]]}"#, r#"{"1":2,"[\"a\"]":3}"#),
            (r#"{"$map": [[{"$date": "2026-01-31"}, null]]}"#, r#"{"2026-01-31":null}"#),
        ] {
            let value = arguments(&format!("[{tagged}]")).unwrap().positional.remove(0);
            assert_eq!(AsPlainJson(&value).to_string(), plain);
        }
    }
}
