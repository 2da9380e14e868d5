//! The warning of versions 4 and 5, in which the key of a `Map` loses its time zone. A warning is
//! part of the stored reply, so a replay must give it again.

use concoord_protocol::call::Call;
use concoord_protocol::interface::INIT;
use concoord_protocol::value::{EncodedArguments, Value, zones};
use concoord_protocol::version::Version;

use crate::builtin::map;

const LOST_ZONE: &str = "a datetime in the key of a Map keeps its moment, but gets a fixed offset in \
    place of its time zone. To store it without this warning, convert it to timezone.utc";

/// Returns the warning if a call of version 4 or 5 stores a key that has the name of a time zone.
pub(crate) fn lost_zone(class: &str, call: &Call, version: Version) -> Option<&'static str> {
    if version >= Version::V6 || class != map::CLASS || !zones::may_have_names(&call.arguments) {
        return None;
    }
    let arguments = EncodedArguments::split(&call.arguments).ok()?;
    let first = |parameter: &str| {
        let named = arguments.keyword.iter().find(|(name, _)| *name == parameter);
        arguments.positional.first().or_else(|| named.map(|(_, value)| value))
    };
    let has_zone = |key: &Value| key.encode().is_ok_and(|key| zones::removed(&key).is_some());
    let is_lost = match &*call.method {
        "put" | "put_if_absent" | "setdefault" => zones::removed(first("key")?).is_some(),
        "update" | INIT => {
            let Ok(Value::Map(pairs)) = Value::decode(first("items")?) else { return None };
            pairs.iter().any(|(key, _)| has_zone(key))
        }
        _ => false,
    };
    is_lost.then_some(LOST_ZONE)
}
