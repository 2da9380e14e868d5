//! Writes values as JSON for an export: as plain JSON, except where that would lose data.

use std::borrow::Cow;
use std::collections::HashSet;

use concoord_protocol::value::{Instance, InstanceKind, Value};

use crate::plain::{AsPlainJson, root_of};

/// The keys that have a meaning in an export. A dict with one of them is written as pairs.
const RESERVED: [&str; 4] = ["$class", "$int", "$map", "$ref"];

/// Returns the JSON of a value. `docs/reference/export.md` lists the forms.
#[must_use]
pub fn to_complete_json(mut value: Value) -> String {
    complete(&mut value);
    AsPlainJson(&value).to_string()
}

/// Returns a value that becomes an object with these fields, and with the class unless it is empty.
#[must_use]
pub fn fields(class: &str, fields: Vec<(String, Value)>) -> Value {
    Value::Instance(Box::new(Instance {
        kind: InstanceKind::Dataclass,
        hashable: false,
        ordered: false,
        module: String::new(),
        name: class.into(),
        fields,
        uncompared: Vec::new(),
    }))
}

#[expect(clippy::wildcard_enum_match_arm, reason = "plain JSON has all of the other values")]
fn complete(value: &mut Value) {
    match value {
        Value::Float(float) if float.is_nan() => *value = "NaN".into(),
        Value::Float(float) if float.is_infinite() => {
            *value = if *float > 0.0 { "Infinity" } else { "-Infinity" }.into();
        }
        Value::Complex(real, imaginary) => {
            *value = Value::List(vec![Value::Float(*real), Value::Float(*imaginary)]);
            complete(value);
        }
        Value::List(items) | Value::Tuple(items) | Value::Set(items) | Value::FrozenSet(items) => {
            items.iter_mut().for_each(complete);
        }
        Value::Map(pairs) => {
            pairs.iter_mut().flat_map(|(key, value)| [key, value]).for_each(complete);
            if !has_distinct_keys(pairs) {
                let pairs = pairs.drain(..).map(|(key, value)| Value::List(vec![key, value]));
                *value = Value::Map(vec![("$map".into(), Value::List(pairs.collect()))]);
            }
        }
        Value::Exception(exception) => {
            let mut all = exception.details.take().map(|it| it.attributes).unwrap_or_default();
            all.push(("$args".into(), Value::List(std::mem::take(&mut exception.args))));
            *value = fields(&format!("{}.{}", exception.module, exception.name), all);
            complete(value);
        }
        Value::Instance(it) => {
            it.fields.iter_mut().chain(&mut it.uncompared).for_each(|(_, value)| complete(value));
            let has_names = matches!(it.kind, InstanceKind::Dataclass | InstanceKind::NamedTuple);
            if has_names && root_of(it).is_none() {
                let dot = if it.module.is_empty() { "" } else { "." };
                let class = format!("{}{dot}{}", it.module, it.name);
                let class = (!class.is_empty()).then(|| ("$class".into(), class.into()));
                let all =
                    class.into_iter().chain(it.fields.drain(..)).chain(it.uncompared.drain(..));
                *value = Value::Map(all.map(|(name, value)| (Value::Str(name), value)).collect());
            }
        }
        _ => {}
    }
}

/// Whether the keys of a dict stay different as keys of JSON, as 1 and "1" would not.
fn has_distinct_keys(pairs: &[(Value, Value)]) -> bool {
    let mut seen = HashSet::new();
    pairs.iter().all(|(key, _)| {
        let text = if let Value::Str(text) = key {
            Cow::Borrowed(text.as_str())
        } else {
            let json = AsPlainJson(key).to_string();
            Cow::Owned(serde_json::from_str(&json).unwrap_or(json))
        };
        !RESERVED.contains(&&*text) && seen.insert(text)
    })
}
