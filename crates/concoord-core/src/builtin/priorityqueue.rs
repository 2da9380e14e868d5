//! A queue whose smallest item comes first. It behaves like Python's `queue.PriorityQueue`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::LazyLock;

use bytes::Bytes;
use concoord_protocol::interface::Interface;
use concoord_protocol::value::{Exception, Value};
use concoord_protocol::version::Version;
use serde::{Deserialize, Serialize};

use super::interface_of;
use super::order::{self, SortKey};
use super::queue::{ItemStore, Queue};
use super::tracker::{self, Tracker};
use crate::error::RestoreError;
use crate::object::BoundCall;
use crate::object::{Container, Context, ItemChange, Items, ListedItem, Output};

/// The name of the class.
pub const CLASS: &str = "concoord.object.priorityqueue.PriorityQueue";

/// A [`Queue`] whose smallest item comes first, in the order of Python's `<`. Equal items keep the
/// order in which they were put.
///
/// Unlike in Python, `put` raises `TypeError` whenever the item can't be compared with all others.
/// The queue is then unchanged.
pub(crate) type PriorityQueue = Queue<ByPriority>;

/// The items, sorted by priority.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct ByPriority {
    /// The items with their numbers, which order equal items. They are decoded, since each `put`
    /// compares many of them.
    items: BTreeSet<(SortKey, u64)>,
    /// The number of the latest item.
    put: u64,
    #[serde(skip)]
    tracker: Tracker,
    /// Whether the items are [normalized](SortKey::normalized). The first call of version 4 after a load
    /// does that.
    #[serde(skip)]
    is_normalized: bool,
}

/// It ignores the order, which follows from the items and the version.
impl PartialEq for ByPriority {
    fn eq(&self, other: &Self) -> bool {
        let by_number = |queue: &Self| {
            BTreeMap::from_iter(
                queue.items.iter().map(|(item, number)| (*number, Bytes::from(item))),
            )
        };
        self.put == other.put && by_number(self) == by_number(other)
    }
}

impl Eq for ByPriority {}

impl ItemStore for ByPriority {
    type Item = SortKey;

    fn container(&self) -> &dyn Container {
        self
    }

    fn interface() -> &'static Interface {
        static INTERFACE: LazyLock<&Interface> = LazyLock::new(|| interface_of(CLASS));
        &INTERFACE
    }

    fn item(call: &BoundCall<'_>, _: &Context<'_>) -> Result<SortKey, Exception> {
        SortKey::of(call.required(0))
    }

    fn follow(&mut self, version: Version) {
        if version >= Version::V4 && !self.is_normalized {
            let items = std::mem::take(&mut self.items).into_iter();
            self.items = items.map(|(item, number)| (item.normalized(), number)).collect();
            self.is_normalized = true;
        }
    }

    fn push(&mut self, item: SortKey) -> Result<(), Exception> {
        let item = if self.is_normalized { item.normalized() } else { item };
        let entry = (item, self.put + 1);
        order::check_comparable_with_all(&self.items, &entry)?;
        self.put += 1;
        self.tracker.add((self.put, ()), &entry.0);
        self.items.insert(entry);
        Ok(())
    }

    fn pop(&mut self, _: u64) -> Option<Output> {
        let (item, number) = self.items.pop_first()?;
        self.tracker.remove((number, ()));
        Some(item.into_value().into())
    }

    fn put_back(&mut self, item: &Value) -> Result<(), Exception> {
        self.push(SortKey::of(item)?)
    }

    fn len(&self) -> usize {
        self.items.len()
    }

    fn save(&mut self, changes: &mut Vec<ItemChange>) -> u64 {
        self.tracker.save(changes, self.items.iter().map(|(item, number)| ((*number, ()), item)));
        self.put
    }

    fn load(put: u64, saved: Items<'_>) -> Result<Self, RestoreError> {
        let mut items = BTreeSet::new();
        let tracker = Tracker::load(saved, |(number, ()), value| {
            items.insert((tracker::stored(value)?.into(), number));
            Ok(())
        })?;
        Ok(Self { items, put, tracker, is_normalized: false })
    }
}

impl Container for ByPriority {
    fn size(&self) -> usize {
        self.items.len()
    }

    fn listed(&self, start: usize) -> Box<dyn Iterator<Item = ListedItem<'_>> + '_> {
        Box::new(self.items.iter().skip(start).map(|(item, _)| ListedItem::Decoded(item.value())))
    }
}

#[cfg(test)]
mod tests {
    use concoord_protocol::interface::PUT_BACK;

    use super::*;
    use crate::builtin::tests::harness::{ObjectHarness, caller};

    #[test]
    fn smallest_item_comes_first_and_equal_items_keep_order() {
        let mut harness = ObjectHarness::new(PriorityQueue::default());
        let pair = |rank: Value, item: i64| Value::Tuple(vec![rank, Value::Int(item)]);
        for item in [Value::Int(3), Value::Float(1.0), Value::Int(1), Value::Bool(true)] {
            harness.returns(caller(1), "put", vec![item]);
        }
        let mut get = || harness.returns(caller(2), "get", vec![]);
        let got = [get(), get(), get(), get()];
        assert_eq!(got, [Value::Float(1.0), Value::Int(1), Value::Bool(true), Value::Int(3)]);
        for (rank, item) in [(2, 1), (1, 2), (1, 1)] {
            harness.returns(caller(1), "put", vec![pair(Value::Int(rank), item)]);
        }
        assert_eq!(harness.returns(caller(2), "get", vec![]), pair(Value::Int(1), 1));
    }

    #[test]
    fn item_that_is_put_back_keeps_its_priority() {
        let mut harness = ObjectHarness::new(PriorityQueue::default());
        for item in [2, 1, 1] {
            harness.returns(caller(1), "put", vec![Value::Int(item)]);
        }
        for _ in 0..2 {
            assert_eq!(harness.returns(caller(1), "get", vec![]), Value::Int(1));
        }
        for _ in 0..2 {
            harness.returns(caller(1), PUT_BACK, vec![Value::Int(1)]);
        }
        let got = [(); 3].map(|()| harness.returns(caller(1), "get", vec![]));
        assert_eq!(got, [1, 1, 2].map(Value::Int));
    }

    #[test]
    fn incomparable_item_is_refused() {
        let mut harness = ObjectHarness::new(PriorityQueue::default());
        harness.returns(caller(1), "__concoordinit__", vec![Value::Int(2)]);
        harness.returns(caller(1), "put", vec![Value::Int(3)]);
        let words = "'<' not supported between instances of 'str' and 'int'";
        let error = ("TypeError".into(), words.into());
        assert_eq!(harness.raises(caller(1), "put", vec![Value::from("a")]), error);
        harness.returns(caller(1), "put", vec![Value::Int(5)]);
        // An item of a waiting `put` is compared only when there is space. If it is refused, the
        // next waiting call gets the space.
        let wrong = harness.waits(caller(2), "put", vec![Value::from("a")]);
        let right = harness.waits(caller(3), "put", vec![Value::Int(1)]);
        assert_eq!(harness.returns(caller(1), "get", vec![]), Value::Int(3));
        let ended = harness.result_of(wrong).unwrap().as_ref().unwrap_err();
        assert_eq!(ended.args, [Value::from(words)]);
        assert_eq!(harness.result_of(right), Some(&Ok(Value::None)));
    }
}
