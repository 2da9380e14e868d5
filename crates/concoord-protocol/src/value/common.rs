//! Detects *common values* in arguments and results. These are values of widely used Python types
//! for which the encoding has no type of its own, such as a `deque` or a numpy array.
//!
//! A common value is encoded as an instance of a class in a reserved module. Such a result may show the
//! attributes of an object, so a client gets it only if its token has that right.

use super::{Exception, ExceptionDetails, Instance, PARTLY_RUN, Value};
use crate::call::{Lack, Outcome};

/// The module name that marks an encoded instance as a common value, such as a `deque`. No real
/// Python module has this name.
pub const MODULE: &str = "concoord.common";

/// The name of an extra attribute that a worker adds to each common value in a result. The
/// attribute holds the error message for clients that must not receive the value.
///
/// A value that comes from a built-in object lacks the attribute, and is never refused. Otherwise a
/// client could take an item from a queue, and lose it to the error.
pub const ERROR: &str = "__error__";

impl Lack {
    /// Checks whether a client with this lack may receive the
    /// encoded result. Returns the message of a `TypeError` if the result contains a common value,
    /// such as a `deque`, that the client must not get.
    #[must_use]
    pub fn refusal(self, result: &[u8]) -> Option<String> {
        let value = has_module(result).then(|| Value::decode(result).ok())??;
        let reason = find(&value, &|instance| {
            let is_allowed = self == Self::Right && instance.name == "mark";
            if is_allowed { None } else { error_of(instance) }
        })?;
        let needed = match self {
            Self::Release => "release 2.3",
            Self::Right => "a token with --attributes",
        };
        Some(format!("the result: {reason}. This kind of result needs {needed}"))
    }
}

impl Outcome {
    /// Replaces the result of a hosted method by a `TypeError` if it contains a common value, such
    /// as a `deque`, that this client must not get.
    ///
    /// Where the error could still undo the call, the worker has already raised it. This method
    /// covers the remaining cases: reads, parked calls that were woken, and replies to calls that
    /// another client has made.
    pub fn refuse_common_values(&mut self, lack: Lack) {
        let warnings = self.take_warnings();
        if let Self::Returned(encoded) = self
            && let Some(text) = lack.refusal(encoded)
        {
            let mut error = Exception::builtin("TypeError", format!("{text}. The call has run"));
            let mark = (PARTLY_RUN.into(), Value::Bool(true));
            error.details = ExceptionDetails::new(Vec::new(), vec![mark]);
            *self = Self::Raised(Value::Exception(Box::new(error)).encode().expect("it is flat"));
        }
        self.add_warnings(&warnings);
    }
}

fn has_module(encoded: &[u8]) -> bool {
    super::may_have_instances(encoded)
        && encoded.windows(MODULE.len()).any(|window| window == MODULE.as_bytes())
}

fn error_of(instance: &Instance) -> Option<&str> {
    match instance.uncompared.iter().find(|(name, _)| name == ERROR) {
        Some((_, Value::Str(reason))) => Some(reason),
        _ => None,
    }
}

/// Searches `value` and everything nested in it for common values, and calls `pick` for each.
/// Returns the first text that `pick` returns.
fn find<'a>(value: &'a Value, pick: &dyn Fn(&'a Instance) -> Option<&'a str>) -> Option<&'a str> {
    let within = |part: &'a Value| find(part, pick);
    let named = |parts: &'a [(String, Value)]| parts.iter().find_map(|(_, part)| within(part));
    if let Value::List(items) | Value::Tuple(items) | Value::Set(items) | Value::FrozenSet(items) =
        value
    {
        items.iter().find_map(within)
    } else if let Value::Map(pairs) = value {
        pairs.iter().find_map(|(key, item)| within(key).or_else(|| within(item)))
    } else if let Value::Exception(exception) = value {
        let attributes = || named(&exception.details.as_ref()?.attributes);
        exception.args.iter().find_map(within).or_else(attributes)
    } else if let Value::Instance(instance) = value {
        let own = if instance.module == MODULE { pick(instance) } else { None };
        own.or_else(|| named(&instance.fields)).or_else(|| named(&instance.uncompared))
    } else {
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::value::InstanceKind;

    fn nested_range(uncompared: Vec<(String, Value)>) -> Value {
        let range = Instance {
            kind: InstanceKind::Dataclass,
            hashable: true,
            ordered: false,
            module: MODULE.into(),
            name: "range".into(),
            fields: Vec::new(),
            uncompared,
        };
        Value::Map(vec![("key".into(), Value::List(vec![Value::Instance(Box::new(range))]))])
    }

    #[test]
    fn limited_client_gets_an_error_only_from_a_worker() {
        let for_limited = |value: Value| {
            let mut outcome = Outcome::Returned(value.encode().unwrap());
            outcome.add_warnings(&["it must not hide the value".into()]);
            outcome.refuse_common_values(Lack::Right);
            outcome
        };
        assert!(matches!(for_limited(nested_range(vec![])), Outcome::Returned(_)));
        let marked = nested_range(vec![(ERROR.into(), "cannot encode range".into())]);
        let mut refused = for_limited(marked);
        refused.take_warnings();
        let Outcome::Raised(encoded) = refused else { panic!("{refused:?}") };
        assert!(matches!(Value::decode(&encoded), Ok(Value::Exception(it)) if it.is_partly_run()));
    }
}
