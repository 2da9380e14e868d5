//! A dictionary that behaves like a Python `dict`.

use std::sync::LazyLock;

use serde::{Deserialize, Serialize};

use super::interface_of;
use super::page;
use super::repr::repr;
use super::stored_value::{Key, StoredValue, key_error};
use super::table::Table;
use crate::call::SessionId;
use crate::object::{BoundCall, Seconds};
use crate::object::{Context, INIT, Interface, Object, Reply};
use crate::value::{Exception, Value};

/// The name of the class.
pub const CLASS: &str = "concoord.object.map.Map";

/// A dictionary in insertion order, like a Python `dict`.
///
/// A key may be removed automatically when the session that has put it ends, or after some time.
/// The memory of the map grows with its content. Watchers receive `("put", key, value)` and
/// `("remove", key)`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Map {
    entries: Table<Item>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Item {
    value: StoredValue,
    /// Whether a timer removes the entry. The timer has the number of the entry.
    has_timer: bool,
}

static INTERFACE: LazyLock<&Interface> = LazyLock::new(|| interface_of(CLASS));

/// When a key is removed automatically.
#[derive(Clone, Copy, Default)]
struct Lifetime {
    /// The session at whose end the key is removed.
    owner: Option<SessionId>,
    /// The time in milliseconds after which the key is removed.
    ms: Option<u64>,
}

impl Map {
    fn put(
        &mut self,
        (key, value): (Key, StoredValue),
        lifetime: Lifetime,
        context: &mut Context<'_>,
    ) -> Option<StoredValue> {
        context.notify(Value::Tuple(vec!["put".into(), key.original.value(), value.value()]));
        let id = key.clone();
        let item = Item { value, has_timer: lifetime.ms.is_some() };
        let before = self.entries.put(key, item, lifetime.owner, context);
        let number = self.entries.number(&id).unwrap_or_default();
        // The new lifetime replaces the old one.
        match lifetime.ms {
            Some(ms) => context.set_timer(number, context.after(ms)),
            None if before.as_ref().is_some_and(|item| item.has_timer) => {
                context.cancel_timer(number);
            }
            None => {}
        }
        before.map(|item| item.value)
    }

    /// Sets the value of an existing key. Its lifetime does not change.
    fn replace(&mut self, key: &Key, value: StoredValue, context: &mut Context<'_>) -> bool {
        let Some(item) = self.entries.get_mut(key) else { return false };
        context.notify(Value::Tuple(vec!["put".into(), key.original.value(), value.value()]));
        item.value = value;
        true
    }

    fn remove(&mut self, key: &Key, context: &mut Context<'_>) -> Option<StoredValue> {
        let number = self.entries.number(key)?;
        let item = self.entries.remove(key, context)?;
        removed(number, &key.original.value(), &item, context);
        Some(item.value)
    }

    fn clear(&mut self, context: &mut Context<'_>) {
        for (number, key, item) in self.entries.numbered() {
            removed(number, &key, item, context);
        }
        self.entries.clear(context);
    }

    fn value(&self, call: &BoundCall<'_>) -> Result<Option<Value>, Exception> {
        let item = self.entries.get(&Key::of(call.required(0))?);
        Ok(item.map(|item| item.value.value()))
    }

    fn page(&self, call: &BoundCall<'_>) -> Result<Value, Exception> {
        let of = match call.value(1) {
            None => "items",
            Some(Value::Str(of)) if ["keys", "values", "items"].contains(&of.as_str()) => {
                of.as_str()
            }
            Some(_) => {
                let words = "'of' must be 'keys', 'values' or 'items'";
                return Err(Exception::builtin("ValueError", words));
            }
        };
        let entries = self.entries.after(page::after(call)?);
        Ok(page::of(entries.map(|(number, key, item)| {
            let part = match of {
                "keys" => key,
                "values" => item.value.value(),
                _ => Value::Tuple(vec![key, item.value.value()]),
            };
            (number, part)
        })))
    }

    fn all(&self) -> impl Iterator<Item = (Value, Value)> {
        self.entries.iter().map(|(key, item)| (key, item.value.value()))
    }

    fn change(
        &mut self,
        call: &BoundCall<'_>,
        context: &mut Context<'_>,
    ) -> Result<Value, Exception> {
        let key = Key::of(call.required(0))?;
        let there = self.entries.get(&key).map(|item| item.value.value());
        Ok(match (call.method(), there) {
            ("put", _) => {
                let value = value(call, 1)?;
                let lifetime = lifetime(call, context)?;
                or_none(self.put((key, value), lifetime, context))
            }
            ("put_if_absent", None) => {
                let value = value(call, 1)?;
                let lifetime = lifetime(call, context)?;
                self.put((key, value), lifetime, context);
                Value::None
            }
            ("setdefault", None) => {
                let value = value(call, 1)?;
                self.put((key, value.clone()), Lifetime::default(), context);
                value.value()
            }
            ("put_if_absent" | "setdefault", Some(there)) => there,
            ("replace", _) => Value::Bool(self.replace(&key, value(call, 1)?, context)),
            ("compare_and_set", _) => {
                let expected = value(call, 1)?;
                let new = value(call, 2)?;
                let is_it = self.entries.get(&key).is_some_and(|item| item.value == expected);
                Value::Bool(is_it && self.replace(&key, new, context))
            }
            ("pop", None) => {
                return call.value(1).cloned().ok_or_else(|| key_error(call.required(0)));
            }
            ("pop" | "remove", _) => or_none(self.remove(&key, context)),
            _ => return Err(call.not_implemented()),
        })
    }
}

fn value(call: &BoundCall<'_>, at: usize) -> Result<StoredValue, Exception> {
    StoredValue::of(call.value(at).unwrap_or(&Value::None))
}

fn or_none(value: Option<StoredValue>) -> Value {
    value.map_or(Value::None, |value| value.value())
}

/// Handles the removal of an entry: cancels its timer and notifies watchers.
fn removed(number: u64, key: &Value, item: &Item, context: &mut Context<'_>) {
    if item.has_timer {
        context.cancel_timer(number);
    }
    context.notify(Value::Tuple(vec!["remove".into(), key.clone()]));
}

fn lifetime(call: &BoundCall<'_>, context: &Context<'_>) -> Result<Lifetime, Exception> {
    let ms = match call.seconds(3)? {
        None | Some(Seconds::Forever) => None,
        Some(Seconds::Ms(ms)) if ms > 0 => Some(ms),
        Some(Seconds::Ms(_) | Seconds::MinusOne | Seconds::Negative) => {
            let words = "'ttl' must be a positive number of seconds";
            return Err(Exception::builtin("ValueError", words));
        }
    };
    Ok(Lifetime { owner: call.truth(2, false).then_some(context.caller.session), ms })
}

/// Returns the items of the dict that the call passes.
fn items(call: &BoundCall<'_>) -> Result<Vec<(Key, StoredValue)>, Exception> {
    let pairs = call.pairs(0)?.iter();
    pairs.map(|(key, value)| Ok((Key::of(key)?, StoredValue::of(value)?))).collect()
}

impl Object for Map {
    fn interface(&self) -> &'static Interface {
        &INTERFACE
    }

    fn call(
        &mut self,
        call: &BoundCall<'_>,
        context: &mut Context<'_>,
    ) -> Result<Reply, Exception> {
        match call.method() {
            "update" | INIT => {
                // Check all items before anything changes.
                let items = items(call)?;
                if call.method() == INIT {
                    self.clear(context);
                }
                for item in items {
                    self.put(item, Lifetime::default(), context);
                }
            }
            "clear" => self.clear(context),
            "put" | "put_if_absent" | "setdefault" | "replace" | "compare_and_set" | "pop"
            | "remove" => return self.change(call, context).map(Reply::Value),
            _ => return Err(call.not_implemented()),
        }
        Ok(Reply::Value(Value::None))
    }

    fn query(&self, call: &BoundCall<'_>) -> Result<Value, Exception> {
        Ok(match call.method() {
            "get" => {
                self.value(call)?.unwrap_or_else(|| call.value(1).cloned().unwrap_or(Value::None))
            }
            "__getitem__" => self.value(call)?.ok_or_else(|| key_error(call.required(0)))?,
            "contains" | "__contains__" => {
                self.entries.get(&Key::of(call.required(0))?).is_some().into()
            }
            "keys" => Value::List(self.entries.keys().collect()),
            "values" => Value::List(self.all().map(|(_, value)| value).collect()),
            "items" => {
                Value::List(self.all().map(|(key, value)| Value::Tuple(vec![key, value])).collect())
            }
            "page" => self.page(call)?,
            "__str__" => Value::Str(repr(&Value::Map(self.all().collect()))),
            "size" | "__len__" => self.entries.len().into(),
            _ => return Err(call.not_implemented()),
        })
    }

    fn lost(&mut self, session: SessionId, context: &mut Context<'_>) {
        for (number, key, item) in self.entries.lost(session) {
            removed(number, &key, &item, context);
        }
    }

    fn timer_fired(&mut self, number: u64, context: &mut Context<'_>) {
        if let Some((key, _)) = self.entries.remove_number(number, context) {
            context.notify(Value::Tuple(vec!["remove".into(), key]));
        }
    }

    fn describe(&self) -> Vec<(&'static str, Value)> {
        vec![("keys", self.entries.len().into())]
    }

    fn is_initial(&self) -> bool {
        self.entries.is_empty()
    }
}

#[cfg(test)]
mod tests;
