//! A dictionary that behaves like a Python `dict`.

mod key_filter;

use std::sync::LazyLock;

use bytes::Bytes;
use concoord_protocol::call::{Call, SessionId};
use concoord_protocol::interface::{INIT, Interface};
use concoord_protocol::value::{EncodedArguments, Exception, Value, may_have_instances};
use concoord_protocol::version::Version;
use serde::{Deserialize, Serialize};

pub(crate) use self::key_filter::{KeyFilter, topics_of};
use super::interface_of;
use super::page;
use super::repr;
use super::stored_value::{Key, StoredValue, key_error};
use super::table::{Before, Table, TableItem};
use super::tracker;
use crate::error::RestoreError;
use crate::object::{BoundCall, Container, Seconds, Warning};
use crate::object::{Context, ItemChange, Items, Object, Output, Reply, TransactionPhase, Undo};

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
    /// During a transaction: the state before each change.
    #[serde(skip)]
    undo_log: Option<Vec<Before<Item>>>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Item {
    value: StoredValue,
    /// Whether a timer removes the entry. The timer has the number of the entry.
    has_timer: bool,
}

impl TableItem for Item {
    type Detail = bool;

    fn detail(&self) -> bool {
        self.has_timer
    }

    fn value(&self) -> Bytes {
        Bytes::from(&self.value)
    }

    fn load(has_timer: bool, value: Bytes) -> Result<Self, RestoreError> {
        Ok(Self { value: tracker::stored(value)?, has_timer })
    }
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
    /// Lets a transaction undo the next change of a key, or of all keys.
    fn log(&mut self, key: Option<&Key>) {
        if let Some(log) = &mut self.undo_log {
            log.push(self.entries.before(key));
        }
    }

    fn put(
        &mut self,
        (key, value): (Key, StoredValue),
        lifetime: Lifetime,
        context: &mut Context<'_>,
    ) -> Option<StoredValue> {
        context.notify(Output::tuple(["put".into(), key.original.output(), value.output()]));
        self.log(Some(&key));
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
        self.log(Some(key));
        self.entries.change(key, |item| {
            context.notify(Output::tuple(["put".into(), key.original.output(), value.output()]));
            item.value = value;
        })
    }

    fn remove(&mut self, key: &Key, context: &mut Context<'_>) -> Option<StoredValue> {
        let number = self.entries.number(key)?;
        self.log(Some(key));
        let item = self.entries.remove(key, context)?;
        removed(number, &key.original, &item, context);
        Some(item.value)
    }

    fn clear(&mut self, context: &mut Context<'_>) {
        self.log(None);
        for (number, key, item) in self.entries.numbered() {
            removed(number, key, item, context);
        }
        self.entries.clear(context);
    }

    fn value(&self, call: &BoundCall<'_>) -> Result<Option<Output>, Exception> {
        let item = self.entries.get(&self.entries.key_of(call)?);
        Ok(item.map(|item| item.value.output()))
    }

    fn page(&self, call: &BoundCall<'_>) -> Result<Output, Exception> {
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
        page::of(entries.map(|(number, key, item)| (number, part(of, key, item))))
    }

    fn change(
        &mut self,
        call: &BoundCall<'_>,
        context: &mut Context<'_>,
    ) -> Result<Output, Exception> {
        let key = self.entries.key_of(call)?;
        let there = self.entries.get(&key).map(|item| item.value.output());
        Ok(match (call.method(), there) {
            ("put", _) => {
                let value = StoredValue::of_argument(call, 1)?;
                let lifetime = lifetime(call, context)?;
                or_none(self.put((key, value), lifetime, context))
            }
            ("put_if_absent", None) => {
                let value = StoredValue::of_argument(call, 1)?;
                let lifetime = lifetime(call, context)?;
                self.put((key, value), lifetime, context);
                Value::None.into()
            }
            ("setdefault", None) => {
                let value = StoredValue::of_argument(call, 1)?;
                self.put((key, value.clone()), Lifetime::default(), context);
                value.output()
            }
            ("put_if_absent" | "setdefault", Some(there)) => there,
            ("replace", _) => {
                self.replace(&key, StoredValue::of_argument(call, 1)?, context).into()
            }
            ("compare_and_set", _) => {
                let expected = StoredValue::of_argument(call, 1)?;
                let new = StoredValue::of_argument(call, 2)?;
                let is_it = self
                    .entries
                    .get(&key)
                    .is_some_and(|item| item.value.matches(&expected, call.version));
                (is_it && self.replace(&key, new, context)).into()
            }
            ("pop", None) => {
                call.value(1).cloned().ok_or_else(|| key_error(call.required(0)))?.into()
            }
            ("pop" | "remove", _) => or_none(self.remove(&key, context)),
            _ => return Err(call.not_implemented()),
        })
    }
}

/// Returns the item for an entry in the list of `keys`, `values` or `items`.
fn part(of: &str, key: &StoredValue, item: &Item) -> Output {
    match of {
        "keys" => key.output(),
        "values" => item.value.output(),
        _ => Output::tuple([key.output(), item.value.output()]),
    }
}

fn or_none(value: Option<StoredValue>) -> Output {
    value.map_or(Output::Value(Value::None), |value| value.output())
}

/// Handles the removal of an entry: cancels its timer and notifies watchers.
fn removed(number: u64, key: &StoredValue, item: &Item, context: &mut Context<'_>) {
    if item.has_timer {
        context.cancel_timer(number);
    }
    context.notify(Output::tuple(["remove".into(), key.output()]));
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

    fn attributes(&self) -> Vec<(&'static str, Value)> {
        Vec::new()
    }

    fn container(&self) -> Option<&dyn Container> {
        Some(&self.entries)
    }

    /// Warns if a key is missing, and a stored one has an earlier form of its class.
    fn warning(&self, call: &Call, _: &dyn Fn(SessionId) -> bool) -> Option<Warning> {
        if !may_have_instances(&call.arguments) {
            return None;
        }
        let first_parameter = INTERFACE.method(&call.method)?.parameters.first()?;
        let arguments = EncodedArguments::split(&call.arguments).ok()?;
        let named = arguments.keyword.iter().find(|(name, _)| *name == first_parameter.name);
        let sent = arguments.positional.first().or_else(|| named.map(|(_, value)| value))?;
        if first_parameter.name != "key" {
            return None;
        }
        if !may_have_instances(sent) {
            return None;
        }
        let key = Key::of(&Value::decode(sent).ok()?).ok()?;
        let warning = self.entries.changed_class(&key)?;
        if self.entries.get(&self.entries.resolve(key, Version::V4)).is_some() {
            return None;
        }
        Some(warning)
    }

    fn sends_changes(&self) -> bool {
        true
    }

    fn undo(&self) -> Undo {
        Undo::ByItself
    }

    fn transaction(&mut self, phase: TransactionPhase) {
        let log = std::mem::replace(
            &mut self.undo_log,
            (phase == TransactionPhase::Begin).then(Vec::new),
        );
        if phase == TransactionPhase::RollBack {
            log.into_iter().flatten().rev().for_each(|before| self.entries.undo(before));
        }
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
                for (key, value) in items {
                    let key = self.entries.resolve(key, call.version);
                    self.put((key, value), Lifetime::default(), context);
                }
            }
            "clear" => self.clear(context),
            "put" | "put_if_absent" | "setdefault" | "replace" | "compare_and_set" | "pop"
            | "remove" => return self.change(call, context).map(Reply::from),
            _ => return Err(call.not_implemented()),
        }
        Ok(Reply::Value(Value::None))
    }

    fn query(&self, call: &BoundCall<'_>) -> Result<Output, Exception> {
        Ok(match call.method() {
            "get" => self
                .value(call)?
                .unwrap_or_else(|| call.value(1).cloned().unwrap_or(Value::None).into()),
            "__getitem__" => self.value(call)?.ok_or_else(|| key_error(call.required(0)))?,
            "contains" | "__contains__" => {
                self.entries.get(&self.entries.key_of(call)?).is_some().into()
            }
            of @ ("keys" | "values" | "items") => {
                let parts = self.entries.iter().map(|(key, item)| part(of, key, item));
                Output::list(parts, call.result_limit)?
            }
            "page" => self.page(call)?,
            "__str__" => {
                let pairs = self.entries.iter().map(|(key, item)| (key, &item.value));
                repr::of_dict(pairs, call.result_limit)?
            }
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
            context.notify(Output::tuple(["remove".into(), key.output()]));
        }
    }

    fn describe(&self) -> Vec<(&'static str, Value)> {
        vec![("keys", self.entries.len().into())]
    }

    fn items(&self) -> usize {
        self.entries.len()
    }

    fn is_initial(&self) -> bool {
        self.entries.is_empty()
    }

    fn save(&mut self, changes: &mut Vec<ItemChange>) -> Vec<u8> {
        self.entries.save(changes)
    }

    fn load(&mut self, state: &[u8], items: Items<'_>) -> Result<(), RestoreError> {
        self.entries = Table::load(state, items)?;
        Ok(())
    }
}

#[cfg(test)]
mod tests;
