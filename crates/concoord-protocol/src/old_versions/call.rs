//! Removes from a call the parts that only replicas of cluster version 4 or later understand.

use bytes::Bytes;

use crate::call::Call;
use crate::operation::Operation;
use crate::value::{Arguments, DEFAULTS, Value, common, zones};

const MAP: &str = "concoord.object.map.Map";

impl Call {
    /// Returns this call without the names of time zones, and without the lists of fields with
    /// default values in the keys of a `Map`; `None` if it has neither. A call with a [`common`]
    /// value, such as a `deque`, becomes a call that is refused.
    #[must_use]
    pub fn before_version_4(&self) -> Option<Self> {
        if common::is_in(self) {
            let method = common::TOO_NEW.into();
            return Some(Self { method, arguments: Bytes::new(), ..self.clone() });
        }
        let without_zones = zones::removed_from_arguments(self);
        let arguments = without_zones.as_ref().unwrap_or(&self.arguments);
        let without_lists = if self.method == Operation::Transaction.method() {
            rewrite(arguments, |calls| calls.iter_mut().for_each(remove_from_inner_call))
        } else if self.object.class == MAP {
            rewrite(arguments, |values| values.iter_mut().for_each(remove_lists))
        } else {
            None
        };
        Some(Self { arguments: without_lists.or(without_zones)?, ..self.clone() })
    }
}

/// Lets `change` edit the values of the arguments, if they may contain a list of the fields with
/// default values.
fn rewrite(encoded: &[u8], change: impl Fn(&mut [Value])) -> Option<Bytes> {
    encoded.windows(DEFAULTS.len()).find(|window| *window == DEFAULTS.as_bytes())?;
    let mut arguments = Arguments::decode(encoded).ok()?;
    change(&mut arguments.positional);
    for (_, value) in &mut arguments.keyword {
        change(std::slice::from_mut(value));
    }
    arguments.encode().ok()
}

fn remove_from_inner_call(call: &mut Value) {
    if let Value::List(parts) = call
        && let [Value::Str(class), _, _, Value::Bytes(arguments), _] = parts.as_mut_slice()
        && class == MAP
        && let Some(plain) = rewrite(arguments, |values| values.iter_mut().for_each(remove_lists))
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

    fn calls_with(uncompared: Vec<(String, Value)>) -> [Call; 2] {
        let key = Instance {
            kind: InstanceKind::Dataclass,
            hashable: true,
            ordered: false,
            module: "hall".into(),
            name: "Seat".into(),
            fields: vec![("floor".into(), Value::Int(0))],
            uncompared,
        };
        let encode =
            |value| Arguments { positional: vec![value], keyword: vec![] }.encode().unwrap();
        let arguments = encode(Value::Instance(Box::new(key)));
        let object = ObjectName { class: MAP.into(), name: String::new() };
        let inner = encode(transaction::argument(&object, "get", &arguments, None));
        let method = Operation::Transaction.method().into();
        [
            Call { object, method: "get".into(), arguments, ..Call::default() },
            Call { method, arguments: inner, ..Call::default() },
        ]
    }

    #[test]
    fn older_replicas_get_no_list_of_defaults() {
        let listed = calls_with(vec![(DEFAULTS.into(), Value::List(vec!["floor".into()]))]);
        assert_eq!(listed.map(|call| call.before_version_4()), calls_with(vec![]).map(Some));
    }
}
