//! A reference: one value that is replaced atomically.

use std::sync::LazyLock;

use concoord_protocol::interface::{INIT, Interface};
use concoord_protocol::value::{Exception, Value};
use serde::{Deserialize, Serialize};

use super::interface_of;
use super::stored_value::StoredValue;
use super::tracker::INVALID_ITEMS;
use crate::error::RestoreError;
use crate::object::{BoundCall, Context, ItemChange, Items, Object, Output, Reply, Undo};

/// The name of the class.
pub const CLASS: &str = "concoord.object.atomicreference.AtomicReference";

/// One value of any type, `None` at first. Watchers receive each new value.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AtomicReference {
    value: StoredValue,
}

static INTERFACE: LazyLock<&Interface> = LazyLock::new(|| interface_of(CLASS));

impl Default for AtomicReference {
    fn default() -> Self {
        Self { value: StoredValue::of(&Value::None).expect("None is small") }
    }
}

impl AtomicReference {
    fn set(&mut self, value: StoredValue, context: &mut Context<'_>) -> StoredValue {
        context.notify(value.output());
        std::mem::replace(&mut self.value, value)
    }
}

impl Object for AtomicReference {
    fn interface(&self) -> &'static Interface {
        &INTERFACE
    }

    fn attributes(&self) -> Vec<(&'static str, Value)> {
        vec![("value", self.value.value())]
    }

    fn sends_changes(&self) -> bool {
        true
    }

    fn undo(&self) -> Undo {
        Undo::BySnapshot
    }

    fn call(
        &mut self,
        call: &BoundCall<'_>,
        context: &mut Context<'_>,
    ) -> Result<Reply, Exception> {
        Ok(Reply::Value(match call.method() {
            "set" => {
                self.set(StoredValue::of_argument(call, 0)?, context);
                Value::None
            }
            "get_and_set" => {
                let before = self.set(StoredValue::of_argument(call, 0)?, context);
                return Ok(before.output().into());
            }
            "compare_and_set" => {
                let new = StoredValue::of_argument(call, 1)?;
                let is_it = StoredValue::of_argument(call, 0)?.matches(&self.value, call.version);
                if is_it {
                    self.set(new, context);
                }
                Value::Bool(is_it)
            }
            INIT => {
                self.set(StoredValue::of_argument(call, 0)?, context);
                Value::None
            }
            _ => return Err(call.not_implemented()),
        }))
    }

    fn query(&self, call: &BoundCall<'_>) -> Result<Output, Exception> {
        match call.method() {
            "get" => Ok(self.value.output()),
            _ => Err(call.not_implemented()),
        }
    }

    /// The value is an item, so that a store in memory shares its bytes.
    fn save(&mut self, changes: &mut Vec<ItemChange>) -> Vec<u8> {
        changes.push(ItemChange::Put(Vec::new(), (&self.value).into()));
        Vec::new()
    }

    fn load(&mut self, _state: &[u8], items: Items<'_>) -> Result<(), RestoreError> {
        let (_, value) = items.next().ok_or(INVALID_ITEMS)?;
        self.value = value.try_into().map_err(|_| INVALID_ITEMS)?;
        Ok(())
    }

    fn is_initial(&self) -> bool {
        *self == Self::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::builtin::tests::harness::{ObjectHarness, caller};

    #[test]
    fn value_is_replaced_only_if_expected() {
        let mut harness = ObjectHarness::new(AtomicReference::default());
        let one = caller(1);
        assert_eq!(harness.returns(one, "get", vec![]), Value::None);
        let pair = Value::Tuple(vec![Value::Int(1), Value::from("a")]);
        harness.returns(one, "set", vec![pair.clone()]);
        let mut swap = |expected: Value, new: Value| {
            harness.returns(caller(2), "compare_and_set", vec![expected, new])
        };
        assert_eq!(swap(Value::None, Value::Int(2)), Value::Bool(false));
        assert_eq!(swap(pair.clone(), Value::Int(2)), Value::Bool(true));
        assert_eq!(swap(Value::Float(2.0), Value::Int(3)), Value::Bool(false));
        assert_eq!(harness.returns(one, "get_and_set", vec![Value::None]), Value::Int(2));
        assert_eq!(harness.notified, [pair, Value::Int(2), Value::None]);
    }
}
