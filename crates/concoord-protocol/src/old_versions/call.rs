//! Removes from a call the parts that only replicas of cluster version 4 or later understand.

use bytes::Bytes;

use crate::call::Call;
use crate::operation::Operation;
use crate::value::{Arguments, DEFAULTS, Value, common, keep_mark, zones};

const MAP: &str = "concoord.object.map.Map";

impl Call {
    /// Returns this call without the names of time zones, without the lists of fields with default
    /// values in the keys of a `Map`, and without [`keep_mark`]s; `None` if it has none of these. A
    /// call with a [`common`] value, such as a `deque`, becomes a call that is refused.
    #[must_use]
    pub fn before_version_4(&self) -> Option<Self> {
        if common::is_in(self) {
            let method = common::TOO_NEW.into();
            return Some(Self { method, arguments: Bytes::new(), ..self.clone() });
        }
        let without_zones = zones::removed_from_arguments(self);
        let arguments = without_zones.as_ref().unwrap_or(&self.arguments);
        let without_attributes = if self.method == Operation::Transaction.method() {
            rewrite(arguments, &[DEFAULTS, keep_mark::ATTRIBUTE], remove_from_inner_call)
        } else {
            without_attributes(&self.object.class, arguments)
        };
        Some(Self { arguments: without_attributes.or(without_zones)?, ..self.clone() })
    }
}

/// Returns the arguments for an object of this class without the attributes that a client adds to
/// instances; `None` if the arguments have no such attribute.
fn without_attributes(class: &str, arguments: &[u8]) -> Option<Bytes> {
    if class == MAP {
        rewrite(arguments, &[DEFAULTS], remove_lists)
    } else {
        rewrite(arguments, &[keep_mark::ATTRIBUTE], keep_mark::remove)
    }
}

/// Lets `change` edit each of the arguments, if they may contain one of these attributes.
fn rewrite(encoded: &[u8], attributes: &[&str], change: fn(&mut Value)) -> Option<Bytes> {
    let occurs = |name: &&str| encoded.windows(name.len()).any(|window| window == name.as_bytes());
    if !attributes.iter().any(occurs) {
        return None;
    }
    let mut arguments = Arguments::decode(encoded).ok()?;
    arguments.positional.iter_mut().for_each(change);
    arguments.keyword.iter_mut().for_each(|(_, value)| change(value));
    arguments.encode().ok()
}

fn remove_from_inner_call(call: &mut Value) {
    if let Value::List(parts) = call
        && let [Value::Str(class), _, _, Value::Bytes(arguments), _] = parts.as_mut_slice()
        && let Some(plain) = without_attributes(class, arguments)
    {
        *arguments = plain.into();
    }
}

fn remove_lists(value: &mut Value) {
    if let Value::Tuple(items) | Value::FrozenSet(items) = value {
        items.iter_mut().for_each(remove_lists);
    } else if let Value::Map(pairs) = value {
        pairs.iter_mut().for_each(|(key, _)| remove_lists(key));
    } else if let Value::Instance(instance) = value {
        instance.uncompared.retain(|(name, _)| name != DEFAULTS);
        instance.fields.iter_mut().for_each(|(_, field)| remove_lists(field));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::call::ObjectName;
    use crate::transaction;
    use crate::value::{Instance, InstanceKind};

    fn seat(uncompared: Vec<(String, Value)>) -> Value {
        Value::Instance(Box::new(Instance {
            kind: InstanceKind::Dataclass,
            hashable: true,
            ordered: false,
            module: "hall".into(),
            name: "Seat".into(),
            fields: vec![("floor".into(), Value::Int(0))],
            uncompared,
        }))
    }

    fn calls_with(class: &str, argument: Value) -> [Call; 2] {
        let encode =
            |value| Arguments { positional: vec![value], keyword: vec![] }.encode().unwrap();
        let arguments = encode(argument);
        let object = ObjectName { class: class.into(), name: String::new() };
        let inner = encode(transaction::argument(&object, "get", &arguments, None));
        let method = Operation::Transaction.method().into();
        [
            Call { object, method: "get".into(), arguments, ..Call::default() },
            Call { method, arguments: inner, ..Call::default() },
        ]
    }

    #[test]
    fn older_replicas_get_no_list_of_defaults() {
        let listed = seat(vec![(DEFAULTS.into(), Value::List(vec!["floor".into()]))]);
        let sent = calls_with(MAP, listed).map(|call| call.before_version_4());
        assert_eq!(sent, calls_with(MAP, seat(vec![])).map(Some));
    }

    #[test]
    fn older_replicas_get_no_keep_mark_at_any_depth() {
        let calls = |marks: Vec<(String, Value)>| {
            let inner = seat(marks.clone());
            let outer = seat([vec![("next".into(), inner.clone())], marks].concat());
            calls_with("hall.Hall", Value::Map(vec![(inner, Value::List(vec![outer]))]))
        };
        let marked = calls(vec![(keep_mark::ATTRIBUTE.into(), keep_mark::VALUE.into())]);
        assert_eq!(marked.map(|call| call.before_version_4()), calls(vec![]).map(Some));
    }
}
