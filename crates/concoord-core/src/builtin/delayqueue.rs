//! A queue whose items become available after a delay.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use bytes::Bytes;
use concoord_protocol::interface::Interface;
use concoord_protocol::value::{Exception, Value};
use serde::{Deserialize, Serialize};

use super::interface_of;
use super::queue::{ItemStore, Queue};
use super::stored_value::StoredValue;
use super::tracker::{self, Tracker};
use crate::error::RestoreError;
use crate::object::{BoundCall, Container, ListedItem, SavedItem, Seconds};
use crate::object::{Context, ItemChange, Items, Output};
use crate::old_versions::builtin as version1;

/// The name of the class.
pub const CLASS: &str = "concoord.object.delayqueue.DelayQueue";

/// A [`Queue`] without a maximum size whose items become available after a delay. The item with the
/// earliest due time comes first. Items with equal due times keep the order in which they were put.
///
/// Delays are measured by the clock of all timeouts ([`Step`](crate::object::Step)).
pub(crate) type DelayQueue = Queue<ByDueTime>;

/// The items, sorted by due time.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ByDueTime {
    /// The items by due time and number.
    items: BTreeMap<(u64, u64), StoredValue>,
    /// The number of the latest item.
    put: u64,
    /// The detail of an item is its due time.
    #[serde(skip)]
    tracker: Tracker<u64>,
}

impl ItemStore for ByDueTime {
    type Item = (u64, StoredValue);

    fn container(&self) -> &dyn Container {
        self
    }

    fn interface() -> &'static Interface {
        static INTERFACE: LazyLock<&Interface> = LazyLock::new(|| interface_of(CLASS));
        &INTERFACE
    }

    fn item(call: &BoundCall<'_>, context: &Context<'_>) -> Result<(u64, StoredValue), Exception> {
        let due = match call.seconds(1)? {
            None => context.step.clock_ms,
            Some(Seconds::Ms(ms)) => context.after(ms),
            Some(Seconds::Forever) if version1::names_longest_delay(call.version) => {
                let words = "'delay' must be at most 1000000000 seconds: it is a duration, not a \
                             point in time";
                return Err(Exception::builtin("ValueError", words));
            }
            Some(Seconds::MinusOne | Seconds::Negative | Seconds::Forever) => {
                let words = "'delay' must be a non-negative number of seconds";
                return Err(Exception::builtin("ValueError", words));
            }
        };
        Ok((due, StoredValue::of_argument(call, 0)?))
    }

    fn push(&mut self, (due, item): (u64, StoredValue)) -> Result<(), Exception> {
        self.put += 1;
        self.tracker.add((self.put, due), &item);
        self.items.insert((due, self.put), item);
        Ok(())
    }

    fn pop(&mut self, clock_ms: u64) -> Option<Output> {
        let next = self.items.first_entry().filter(|next| next.key().0 <= clock_ms)?;
        let ((due, number), item) = next.remove_entry();
        self.tracker.remove((number, due));
        Some(item.output())
    }

    fn put_back(&mut self, item: &Value) -> Result<(), Exception> {
        // The item was due when `get` took it. With a due time of 0 it is the next one.
        self.push((0, StoredValue::of(item)?))
    }

    fn len(&self) -> usize {
        self.items.len()
    }

    fn due(&self) -> Option<u64> {
        self.items.first_key_value().map(|((due, _), _)| *due)
    }

    fn save(&mut self, changes: &mut Vec<ItemChange>) -> u64 {
        let all = self.items.iter().map(|((due, number), item)| ((*number, *due), item));
        self.tracker.save(changes, all);
        self.put
    }

    fn load(put: u64, saved: Items<'_>) -> Result<Self, RestoreError> {
        let mut items = BTreeMap::new();
        let tracker = Tracker::load(saved, |(number, due), value| {
            items.insert((due, number), tracker::stored(value)?);
            Ok(())
        })?;
        Ok(Self { items, put, tracker })
    }
}

impl Container for ByDueTime {
    fn size(&self) -> usize {
        self.items.len()
    }

    fn listed(&self, start: usize) -> Box<dyn Iterator<Item = ListedItem<'_>> + '_> {
        Box::new(self.items.values().skip(start).map(|item| ListedItem::Encoded(item.into())))
    }

    fn saved(&self, records: &[(Bytes, Bytes)]) -> Result<SavedItem, RestoreError> {
        let mut one = Self::load(0, &mut records.iter().cloned())?;
        let ((due, _), item) = one.items.pop_first().ok_or(tracker::INVALID_ITEMS)?;
        // An item that was put back has no time.
        Ok(SavedItem { due: (due > 0).then_some(due), ..SavedItem::of(item.value()) })
    }
}

#[cfg(test)]
mod tests {
    use concoord_protocol::interface::PUT_BACK;

    use super::*;
    use crate::builtin::tests::harness::{ObjectHarness, caller};

    fn put(harness: &mut ObjectHarness<DelayQueue>, item: i64, seconds: f64) {
        harness.returns(caller(1), "put", vec![Value::Int(item), Value::Float(seconds)]);
    }

    #[test]
    fn items_are_returned_when_due() {
        let mut harness = ObjectHarness::new(DelayQueue::default());
        put(&mut harness, 1, 2.0);
        let first = harness.waits(caller(1), "get", vec![]);
        let second = harness.waits(caller(2), "get", vec![]);
        put(&mut harness, 2, 0.5);
        put(&mut harness, 3, 0.5);
        harness.advance(499);
        assert_eq!(harness.result_of(first), None);
        harness.advance(1);
        assert_eq!(harness.result_of(first), Some(&Ok(Value::Int(2))));
        assert_eq!(harness.result_of(second), Some(&Ok(Value::Int(3))));
        assert_eq!(harness.raises(caller(3), "get_nowait", vec![]).0, "Empty");
        harness.advance(1500);
        assert_eq!(harness.returns(caller(3), "get_nowait", vec![]), Value::Int(1));
    }

    #[test]
    fn item_goes_to_next_call_after_timeout_of_first() {
        let mut harness = ObjectHarness::new(DelayQueue::default());
        put(&mut harness, 1, 1.0);
        let brief = harness.waits(caller(1), "get", vec![Value::Bool(true), Value::Float(0.5)]);
        let patient = harness.waits(caller(2), "get", vec![]);
        harness.advance(700);
        assert_eq!(harness.result_of(brief).unwrap().as_ref().unwrap_err().name, "Empty");
        harness.advance(300);
        assert_eq!(harness.result_of(patient), Some(&Ok(Value::Int(1))));
    }

    #[test]
    fn item_that_is_put_back_is_due_at_once() {
        let mut harness = ObjectHarness::new(DelayQueue::default());
        put(&mut harness, 1, 0.0);
        put(&mut harness, 2, 1.0);
        assert_eq!(harness.returns(caller(1), "get", vec![]), Value::Int(1));
        let getting = harness.waits(caller(2), "get", vec![]);
        harness.returns(caller(1), PUT_BACK, vec![Value::Int(1)]);
        assert_eq!(harness.result_of(getting), Some(&Ok(Value::Int(1))));
    }

    #[test]
    fn negative_and_infinite_delays_are_refused() {
        let mut harness = ObjectHarness::new(DelayQueue::default());
        for delay in [Value::Int(-1), Value::Float(-0.5), Value::Float(f64::INFINITY)] {
            let arguments = vec![Value::None, delay];
            assert_eq!(harness.raises(caller(1), "put", arguments).0, "ValueError");
        }
    }

    #[test]
    fn too_long_a_delay_is_reported_with_the_maximum() {
        let mut harness = ObjectHarness::new(DelayQueue::default());
        put(&mut harness, 1, 1e9);
        let (_, words) =
            harness.raises(caller(1), "put", vec![Value::None, Value::Float(1e9 + 1.0)]);
        assert!(words.contains("at most 1000000000 seconds"), "{words}");
    }
}
