//! The mark with which a client asks a worker to keep the class of an argument.
//!
//! A worker that lacks the class of an instance converts the instance to the class in the method's
//! annotation. Release 2.2 did not do so. With `CONCOORD_COMPAT=2.2`, a client therefore adds an
//! uncompared attribute to each instance in the arguments of a hosted method.
//!
//! Workers obey the mark from cluster version 5 on. At version 4, the workers of all releases discard
//! the attribute, whatever its value is. `docs/decisions/0071-programs-of-2-2.md` gives the reasons.

use super::Value;

/// The name of the attribute.
pub const ATTRIBUTE: &str = "__class__";

/// The value of the attribute.
pub const VALUE: &str = "keep";

/// Removes the mark from all instances in a value.
pub(crate) fn remove(value: &mut Value) {
    match value {
        Value::List(items) | Value::Tuple(items) | Value::Set(items) | Value::FrozenSet(items) => {
            items.iter_mut().for_each(remove);
        }
        Value::Map(pairs) => {
            for (key, item) in pairs {
                remove(key);
                remove(item);
            }
        }
        Value::Exception(exception) => {
            exception.args.iter_mut().for_each(remove);
            if let Some(details) = &mut exception.details {
                remove_from_attributes(&mut details.attributes);
            }
        }
        Value::Instance(instance) => {
            instance.uncompared.retain(|(name, _)| name != ATTRIBUTE);
            remove_from_attributes(&mut instance.fields);
            remove_from_attributes(&mut instance.uncompared);
        }
        Value::None
        | Value::Bool(_)
        | Value::Int(_)
        | Value::BigInt(_)
        | Value::Float(_)
        | Value::Str(_)
        | Value::Bytes(_)
        | Value::DateTime(_)
        | Value::Date(_)
        | Value::Time(_)
        | Value::TimeDelta { .. }
        | Value::Decimal(_)
        | Value::Uuid(_)
        | Value::Complex(..) => {}
    }
}

fn remove_from_attributes(attributes: &mut [(String, Value)]) {
    for (_, value) in attributes {
        remove(value);
    }
}
