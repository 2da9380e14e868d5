//! A log of entries that clients append and read.

use std::sync::LazyLock;

use concoord_protocol::interface::{INIT, Interface};
use concoord_protocol::value::{Exception, Value};
use serde::{Deserialize, Serialize};

use super::interface_of;
use super::repr;
use super::sequence::Sequence;
use super::stored_value::StoredValue;
use super::tracker;
use crate::error::RestoreError;
use crate::object::BoundCall;
use crate::object::{Container, Context, ItemChange, Items, Object, Output, Reply};

/// The name of the class.
pub const CLASS: &str = "concoord.object.log.Log";

/// Entries in the order in which they were written. The numbers of deleted entries are not used
/// again, unless `__concoordinit__` resets the log.
///
/// The memory of the log grows with the entries that were not deleted. Watchers receive
/// `("append", number, entry)`, and `("trim", first)` with the number of the first remaining entry.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogObject {
    /// The number of the first entry.
    first: u64,
    entries: Sequence,
}

static INTERFACE: LazyLock<&Interface> = LazyLock::new(|| interface_of(CLASS));

impl LogObject {
    fn next(&self) -> u64 {
        self.first.saturating_add(self.entries.len() as u64)
    }

    fn append(&mut self, entry: StoredValue, context: &mut Context<'_>) -> u64 {
        let number = self.next();
        context.notify(Output::tuple(["append".into(), number.into(), entry.output()]));
        self.entries.push_back(entry);
        number
    }

    /// Deletes the existing entries before this number. Returns how many these were.
    fn trim(&mut self, before: u64, context: &mut Context<'_>) -> usize {
        let count = before.clamp(self.first, self.next()) - self.first;
        if count > 0 {
            self.entries.trim(count as usize);
            self.first += count;
            context.notify(Value::Tuple(vec!["trim".into(), self.first.into()]));
        }
        count as usize
    }

    fn entries(&self, call: &BoundCall<'_>) -> Result<Output, Exception> {
        let start = number(call, 0)?.saturating_sub(self.first);
        let limit = match call.value(1) {
            None | Some(Value::None) => usize::MAX,
            Some(_) => number(call, 1)? as usize,
        };
        let from = self.entries.iter().skip(start as usize);
        Output::list(from.take(limit).map(StoredValue::output), call.result_limit)
    }
}

/// Returns an argument that must be a non-negative int.
fn number(call: &BoundCall<'_>, at: usize) -> Result<u64, Exception> {
    u64::try_from(call.small_int(at)?.unwrap_or(0))
        .map_err(|_| Exception::builtin("ValueError", "entries are numbered from 0"))
}

impl Object for LogObject {
    fn interface(&self) -> &'static Interface {
        &INTERFACE
    }

    fn attributes(&self) -> Vec<(&'static str, Value)> {
        vec![("first", self.first.into())]
    }

    fn container(&self) -> Option<&dyn Container> {
        Some(&self.entries)
    }

    fn sends_changes(&self) -> bool {
        true
    }

    fn call(
        &mut self,
        call: &BoundCall<'_>,
        context: &mut Context<'_>,
    ) -> Result<Reply, Exception> {
        let returned = match call.method() {
            "append" => self.append(StoredValue::of_argument(call, 0)?, context).into(),
            "write" => {
                // If this entry is refused, the others must stay.
                let entry = StoredValue::of_argument(call, 0)?;
                self.trim(u64::MAX, context);
                self.append(entry, context).into()
            }
            "trim" => self.trim(number(call, 0)?, context).into(),
            INIT => {
                *self = Self::default();
                context.notify(Value::Tuple(vec!["trim".into(), Value::Int(0)]));
                Value::None
            }
            _ => return Err(call.not_implemented()),
        };
        Ok(Reply::Value(returned))
    }

    fn query(&self, call: &BoundCall<'_>) -> Result<Output, Exception> {
        Ok(match call.method() {
            "read" => self.entries(call)?,
            "first" => self.first.into(),
            "next" => self.next().into(),
            "__str__" => repr::of_list(self.entries.iter(), call.result_limit)?,
            "__len__" => self.entries.len().into(),
            _ => return Err(call.not_implemented()),
        })
    }

    fn items(&self) -> usize {
        self.entries.len()
    }

    fn is_initial(&self) -> bool {
        self.first == 0 && self.entries.len() == 0
    }

    fn save(&mut self, changes: &mut Vec<ItemChange>) -> Vec<u8> {
        tracker::encode(&(self.first, self.entries.save(changes)))
    }

    fn load(&mut self, state: &[u8], items: Items<'_>) -> Result<(), RestoreError> {
        let (first, front) = tracker::decode(state)?;
        *self = Self { first, entries: Sequence::load(front, items)? };
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::builtin::tests::harness::{ObjectHarness, caller};

    fn ints(ints: &[i64]) -> Value {
        Value::List(ints.iter().copied().map(Value::Int).collect())
    }

    #[test]
    fn entries_keep_their_numbers() {
        let mut harness = ObjectHarness::new(LogObject::default());
        let one = caller(1);
        for entry in 10..15 {
            let number = harness.returns(one, "append", vec![Value::Int(entry)]);
            assert_eq!(number, Value::Int(entry - 10));
        }
        let mut read = |arguments: &[i64]| {
            harness.returns(one, "read", arguments.iter().copied().map(Value::Int).collect())
        };
        assert_eq!(read(&[]), ints(&[10, 11, 12, 13, 14]));
        assert_eq!(read(&[3]), ints(&[13, 14]));
        assert_eq!(read(&[1, 2]), ints(&[11, 12]));
        assert_eq!(read(&[9]), ints(&[]));
        assert_eq!(harness.returns(one, "trim", vec![Value::Int(3)]), Value::Int(3));
        assert_eq!(harness.returns(one, "trim", vec![Value::Int(2)]), Value::Int(0));
        assert_eq!(harness.returns(one, "read", vec![Value::Int(2)]), ints(&[13, 14]));
        assert_eq!(harness.returns(one, "first", vec![]), Value::Int(3));
        assert_eq!(harness.returns(one, "write", vec![Value::from("x")]), Value::Int(5));
        assert_eq!(harness.returns(one, "__str__", vec![]), Value::from("['x']"));
        assert_eq!(harness.returns(one, "trim", vec![Value::Int(99)]), Value::Int(1));
        assert_eq!(harness.returns(one, "next", vec![]), Value::Int(6));
        assert_eq!(harness.notified.len(), 5 + 1 + 2 + 1);
        assert_eq!(harness.raises(one, "read", vec![Value::Int(-1)]).0, "ValueError");
        let limit = vec![Value::Int(0), Value::Int(-1)];
        assert_eq!(harness.raises(one, "read", limit).0, "ValueError");
    }
}
