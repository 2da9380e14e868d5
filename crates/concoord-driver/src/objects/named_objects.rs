//! Learns which arguments of a method name the objects that it uses, so that those can be read ahead.
//!
//! It learns only from objects that a call had to read by themselves. No result depends on any of this.

use std::sync::Arc;

use concoord_protocol::limits::NAME_BYTES_MAX;
use concoord_protocol::message::MethodCall;
use concoord_protocol::value::{EncodedArguments, Value};
use foldhash::HashMap;

use crate::base::classes::{Class, Key};
use crate::python::cells::Exclusive;

/// Larger arguments are not searched for names.
const ARGUMENTS_BYTES_MAX: usize = 16 << 10;

/// A method may use only the first of many names.
const NAMES_MAX: usize = 16;

/// The most that is noted for one method.
const HINTS_MAX: usize = 8;

/// An argument that has named an object of this class: itself, or by one of its items.
struct Hint {
    /// The keyword arguments follow the positional ones.
    position: usize,
    class: Arc<Class>,
}

/// The hints by the names of the class and of the method.
#[derive(Default)]
pub(crate) struct NamedObjects(Exclusive<HashMap<String, HashMap<String, Vec<Hint>>>>);

impl NamedObjects {
    /// Notes which arguments of a call name any of these objects.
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

/// Returns the name that `concoord.get` makes of a value.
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
