//! Sorts named arguments and the keys of dicts, for the comparison of a retry with its first attempt.
//!
//! The objects of JSON have no order, so an HTTP client may write another one each time. The method
//! gets the order of the attempt that runs.

use bytes::Bytes;
use concoord_protocol::call::Call;
use concoord_protocol::operation::Operation;
use concoord_protocol::value::{Arguments, Value};

/// Returns the call with sorted arguments; `None` if that changes nothing.
pub(super) fn sorted(call: &Call) -> Option<Call> {
    let arguments = sort_encoded(&call.arguments, call.method == Operation::Transaction.method())?;
    (arguments != call.arguments).then(|| Call { arguments, ..call.clone() })
}

fn sort_encoded(encoded: &[u8], is_transaction: bool) -> Option<Bytes> {
    let mut arguments = Arguments::decode(encoded).ok()?;
    arguments.positional.iter_mut().for_each(sort);
    sort_named(&mut arguments.keyword);
    for inner in arguments.positional.iter_mut().filter(|_| is_transaction) {
        if let Value::List(parts) = inner
            && let [_, _, _, Value::Bytes(encoded), _] = parts.as_mut_slice()
        {
            *encoded = sort_encoded(encoded, false)?.into();
        }
    }
    arguments.encode().ok()
}

fn sort_named(named: &mut [(String, Value)]) {
    named.sort_by(|(one, _), (other, _)| one.cmp(other));
    named.iter_mut().for_each(|(_, value)| sort(value));
}

#[expect(clippy::wildcard_enum_match_arm, reason = "other values are compared as they are")]
fn sort(value: &mut Value) {
    match value {
        Value::List(items) | Value::Tuple(items) => items.iter_mut().for_each(sort),
        Value::Map(pairs) => {
            // Keys that are no texts keep their order: JSON has them in an array.
            pairs.sort_by(|(one, _), (other, _)| one.to::<&str>().cmp(&other.to::<&str>()));
            pairs.iter_mut().for_each(|(_, value)| sort(value));
        }
        // The order of the fields is part of the value.
        Value::Instance(instance) => instance.fields.iter_mut().for_each(|(_, value)| sort(value)),
        _ => {}
    }
}
