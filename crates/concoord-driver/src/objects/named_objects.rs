//! Learns which arguments of a method are names of other objects that the method uses. For later
//! calls of the method, the records of those objects can then be read ahead, together with other
//! records.
//!
//! This module learns only from objects for which a call needed a separate request to the store. It
//! only saves time: no result depends on it.

use std::sync::Arc;

use concoord_protocol::limits::NAME_BYTES_MAX;
use concoord_protocol::message::MethodCall;
use concoord_protocol::value::{EncodedArguments, Value};
use foldhash::HashMap;

use crate::base::classes::{Class, Key};
use crate::python::cells::Exclusive;

/// If the encoded arguments of a call have more bytes than this, they are not searched for names of
/// objects.
const ARGUMENTS_BYTES_MAX: usize = 16 << 10;

/// Only this many items of a list, set or dict argument are taken as names, since the method may
/// use just the first few.
const NAMES_MAX: usize = 16;

/// At most this many [`Hint`]s about which arguments name objects are kept for one method.
const HINTS_MAX: usize = 8;

/// Says that the argument at `position` has named an object of `class` in an earlier call. The
/// argument was the name itself, or a container of names.
struct Hint {
    /// The position of the argument. Keyword arguments are counted after the positional ones.
    position: usize,
    class: Arc<Class>,
}

/// The hints about which arguments of each method name objects, by class name and method name.
#[derive(Default)]
pub(crate) struct NamedObjects(Exclusive<HashMap<String, HashMap<String, Vec<Hint>>>>);

impl NamedObjects {
    /// Remembers which arguments of `call` are names of objects in `used`, which the call has
    /// accessed.
    pub(crate) fn learn(&self, call: &MethodCall, used: &[Key]) {
        for (position, argument) in arguments_of(call).into_iter().enumerate() {
            let names = names_in(argument);
            for key in used.iter().filter(|key| names.iter().any(|name| **name == *key.name)) {
                self.add(call, Hint { position, class: Arc::clone(&key.class) });
            }
        }
    }

    /// Returns the objects that these calls will probably use.
    pub(crate) fn predict<'a>(
        &self,
        calls: impl Iterator<Item = &'a MethodCall> + Send,
    ) -> Vec<Key> {
        let mut keys = Vec::new();
        self.0.with(|classes| {
            for call in calls {
                let methods = classes.get(&call.object.class);
                let Some(hints) = methods.and_then(|it| it.get(&call.method)) else { continue };
                let arguments = arguments_of(call);
                for Hint { position, class } in hints {
                    let names = arguments.get(*position).map(|it| names_in(it));
                    keys.extend(names.iter().flatten().map(|name| Key::new(class, name)));
                }
            }
        });
        keys
    }

    fn add(&self, call: &MethodCall, new: Hint) {
        self.0.with(|classes| {
            let methods = classes.entry(call.object.class.clone()).or_default();
            let hints = methods.entry(call.method.clone()).or_default();
            let is_same =
                |it: &Hint| it.position == new.position && it.class.number == new.class.number;
            if hints.len() < HINTS_MAX && !hints.iter().any(is_same) {
                hints.push(new);
            }
        });
    }
}

fn arguments_of(call: &MethodCall) -> Vec<&[u8]> {
    if call.arguments.len() > ARGUMENTS_BYTES_MAX {
        return Vec::new();
    }
    let EncodedArguments { mut positional, keyword } =
        EncodedArguments::split(&call.arguments).unwrap_or_default();
    positional.extend(keyword.into_iter().map(|(_, value)| value));
    positional
}

fn names_in(argument: &[u8]) -> Vec<String> {
    match Value::decode(argument) {
        Ok(Value::List(items) | Value::Tuple(items) | Value::Set(items)) => {
            items.into_iter().take(NAMES_MAX).filter_map(name).collect()
        }
        Ok(Value::Map(pairs)) => {
            pairs.into_iter().take(NAMES_MAX).filter_map(|(key, _)| name(key)).collect()
        }
        other => other.ok().and_then(name).into_iter().collect(),
    }
}

/// Returns the object name that `concoord.get` would make of a value; `None` if the value can't be
/// a name.
fn name(value: Value) -> Option<String> {
    if let Value::Str(text) = value {
        Some(text).filter(|text| text.len() <= NAME_BYTES_MAX)
    } else if let Value::Int(number) = value {
        Some(number.to_string())
    } else if let Value::Uuid(bytes) = value {
        let mut text = format!("{:032x}", u128::from_be_bytes(bytes));
        [20, 16, 12, 8].into_iter().for_each(|at| text.insert(at, '-'));
        Some(text)
    } else {
        None
    }
}
