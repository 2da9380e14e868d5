//! Writes values as JSON.

use std::collections::BTreeSet;
use std::fmt;

use concoord_protocol::value::{Exception, ExceptionDetails, Instance, Value, zones};
use serde::ser::SerializeMap;
use serde::{Serialize, Serializer};
use serde_json::Value as Json;

use super::{DIGITS_MAX, KINDS};

/// A value that is serialized or displayed as JSON. Unlike [`to_json`], this takes no memory for
/// each item.
#[derive(Debug)]
pub struct AsJson<'a, T: ?Sized>(pub &'a T);

/// Converts a value to JSON.
#[must_use]
pub fn to_json(value: &Value) -> Json {
    serde_json::to_value(AsJson(value)).expect("all keys are texts")
}

/// Converts an exception to JSON, without the key `$exception`.
#[must_use]
pub fn exception_to_json(exception: &Exception) -> Json {
    serde_json::to_value(AsJson(exception)).expect("all keys are texts")
}

impl fmt::Display for AsJson<'_, Value> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&serde_json::to_string(self).expect("all keys are texts"))
    }
}

impl Serialize for AsJson<'_, Value> {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        match self.0 {
            Value::None => to.serialize_unit(),
            Value::Bool(value) => to.serialize_bool(*value),
            Value::Int(value) => to.serialize_i64(*value),
            Value::BigInt(value) if value.bits() > 3 * DIGITS_MAX as u64 => {
                special(to, "$int", format!("{value:#x}"))
            }
            Value::BigInt(value) => special(to, "$int", value.to_string()),
            Value::Float(value) if value.is_finite() => to.serialize_f64(*value),
            Value::Float(value) => special(to, "$float", value.to_string()),
            Value::Str(value) => to.serialize_str(value),
            Value::Bytes(value) => special(to, "$bytes", hex::encode(value)),
            Value::List(items) => AsJson(&**items).serialize(to),
            Value::Tuple(items) => special(to, "$tuple", AsJson(&**items)),
            Value::Map(pairs) if is_object(pairs) => {
                to.collect_map(pairs.iter().map(|(key, value)| (AsJson(key), AsJson(value))))
            }
            Value::Map(pairs) => special(to, "$map", AsJson(&**pairs)),
            Value::Set(items) => special(to, "$set", AsJson(&**items)),
            Value::FrozenSet(items) => special(to, "$frozenset", AsJson(&**items)),
            Value::DateTime(text) => special(to, "$datetime", zones::without_name(text)),
            Value::Date(text) => special(to, "$date", text),
            Value::Time(text) => special(to, "$time", text),
            Value::TimeDelta { days, seconds, microseconds } => {
                special(to, "$timedelta", [days, seconds, microseconds])
            }
            Value::Decimal(text) => special(to, "$decimal", text),
            Value::Uuid(bytes) => special(to, "$uuid", uuid(bytes)),
            Value::Complex(re, im) => {
                special(to, "$complex", AsJson([*re, *im].map(Value::Float).as_slice()))
            }
            Value::Exception(exception) => special(to, "$exception", AsJson(&**exception)),
            Value::Instance(instance) => special(to, "$instance", AsJson(&**instance)),
        }
    }
}

impl Serialize for AsJson<'_, [Value]> {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        to.collect_seq(self.0.iter().map(AsJson))
    }
}

impl Serialize for AsJson<'_, [(Value, Value)]> {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        to.collect_seq(self.0.iter().map(|(key, value)| [AsJson(key), AsJson(value)]))
    }
}

impl Serialize for AsJson<'_, [(String, Value)]> {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        to.collect_map(self.0.iter().map(|(name, value)| (name, AsJson(value))))
    }
}

impl Serialize for AsJson<'_, Exception> {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        let none = ExceptionDetails::default();
        let details = self.0.details.as_deref().unwrap_or(&none);
        let mut object = to.serialize_map(None)?;
        object.serialize_entry("module", &self.0.module)?;
        object.serialize_entry("name", &self.0.name)?;
        object.serialize_entry("args", &AsJson(&*self.0.args))?;
        object.serialize_entry("traceback", &self.0.traceback)?;
        object.serialize_entry("bases", &details.bases)?;
        object.serialize_entry("attributes", &AsJson(&*details.attributes))?;
        object.end()
    }
}

impl Serialize for AsJson<'_, Instance> {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        let kind = KINDS.iter().find(|(_, kind)| *kind == self.0.kind);
        let mut object = to.serialize_map(None)?;
        object.serialize_entry("kind", &kind.map(|(name, _)| name))?;
        object.serialize_entry("module", &self.0.module)?;
        object.serialize_entry("name", &self.0.name)?;
        object.serialize_entry("fields", &AsJson(&*self.0.fields))?;
        object.serialize_entry("uncompared", &AsJson(&*self.0.uncompared))?;
        object.serialize_entry("hashable", &self.0.hashable)?;
        object.serialize_entry("ordered", &self.0.ordered)?;
        object.end()
    }
}

/// Writes a value that JSON lacks.
fn special<S: Serializer>(to: S, kind: &str, content: impl Serialize) -> Result<S::Ok, S::Error> {
    to.collect_map([(kind, content)])
}

/// Whether a map can be a JSON object: its keys are distinct strings, and the object can't be taken
/// for another value.
fn is_object(pairs: &[(Value, Value)]) -> bool {
    if let [(Value::Str(key), _)] = pairs {
        return !key.starts_with('$');
    }
    let mut seen = BTreeSet::new();
    pairs.iter().all(|(key, _)| matches!(key, Value::Str(key) if seen.insert(key)))
}

pub(super) fn uuid(bytes: &[u8; 16]) -> String {
    let mut text = hex::encode(bytes);
    for at in [20, 16, 12, 8] {
        text.insert(at, '-');
    }
    text
}
