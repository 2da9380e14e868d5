//! A queue that behaves like Python's `queue.Queue`, and the part that it shares with other queues.

use std::collections::VecDeque;
use std::sync::LazyLock;

use concoord_protocol::call::CallId;
use concoord_protocol::interface::{INIT, Interface, PUT_BACK};
use concoord_protocol::value::{Exception, Value};
use concoord_protocol::version::Version;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::interface_of;
use super::sequence::Sequence;
use super::stored_value::StoredValue;
use super::tracker;
use crate::error::RestoreError;
use crate::object::{BoundCall, Container, Seconds};
use crate::object::{Context, ItemChange, Items, Object, Output, Reply};

/// The name of the class.
pub const CLASS: &str = "concoord.object.queue.Queue";

/// The items of a queue. It defines the order in which `get` returns them.
pub(crate) trait ItemStore: Default + Send + Serialize + DeserializeOwned {
    /// An item with the data that its order needs.
    type Item: Clone + Send + Serialize + DeserializeOwned;

    /// Returns the interface of the class of the queue.
    fn interface() -> &'static Interface;

    /// Creates the item of a call of `put`.
    ///
    /// # Errors
    /// The exception that `put` raises.
    fn item(call: &BoundCall<'_>, context: &Context<'_>) -> Result<Self::Item, Exception>;

    /// Prepares for a call of this cluster version.
    fn follow(&mut self, _: Version) {}

    /// Adds an item.
    ///
    /// # Errors
    /// The exception that `put` raises. The items must then be unchanged.
    fn push(&mut self, item: Self::Item) -> Result<(), Exception>;

    /// Removes and returns the next item that is available at this time of the clock.
    fn pop(&mut self, clock_ms: u64) -> Option<Output>;

    /// Puts back an item that [`ItemStore::pop`] has returned. It becomes the next one, unless the
    /// items are sorted by priority.
    ///
    /// # Errors
    /// As [`ItemStore::push`].
    fn put_back(&mut self, item: &Value) -> Result<(), Exception>;

    /// Returns the number of items, including those that are not available yet.
    fn len(&self) -> usize;

    /// Returns the items as operators see them.
    fn container(&self) -> &dyn Container;

    /// Returns the time of the clock at which the next item becomes available, if items have a
    /// delay.
    fn due(&self) -> Option<u64> {
        None
    }

    /// Reports the changed items, as [`Object::save`] does. Returns the rest of the state, which is
    /// one number.
    fn save(&mut self, changes: &mut Vec<ItemChange>) -> u64;

    /// Creates the items that were saved.
    ///
    /// # Errors
    /// If they are invalid.
    fn load(state: u64, items: Items<'_>) -> Result<Self, RestoreError>;
}

/// A queue. Waiting calls of `get` receive items in their order, and waiting calls of `put` free
/// space.
///
/// Its memory grows with the items, of which there are at most `maxsize`, if that is set. Watchers
/// receive `("put", size)` and `("get", size)` with the new number of items.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(bound = "")]
pub(crate) struct Queue<S: ItemStore> {
    maxsize: i64,
    items: S,
    /// Number of items that were put and not yet reported as processed.
    unfinished: u64,
    /// Waiting calls of `put`, with their items.
    putting: VecDeque<(CallId, S::Item)>,
    /// Waiting calls of `get`.
    getting: VecDeque<CallId>,
    /// Waiting calls of `join`.
    joining: Vec<CallId>,
}

/// First in, first out.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Fifo(Sequence);

impl ItemStore for Fifo {
    type Item = StoredValue;

    fn container(&self) -> &dyn Container {
        &self.0
    }

    fn interface() -> &'static Interface {
        static INTERFACE: LazyLock<&Interface> = LazyLock::new(|| interface_of(CLASS));
        &INTERFACE
    }

    fn item(call: &BoundCall<'_>, _: &Context<'_>) -> Result<StoredValue, Exception> {
        StoredValue::of_argument(call, 0)
    }

    fn push(&mut self, item: StoredValue) -> Result<(), Exception> {
        self.0.push_back(item);
        Ok(())
    }

    fn pop(&mut self, _: u64) -> Option<Output> {
        self.0.pop_front().map(|item| item.output())
    }

    fn put_back(&mut self, item: &Value) -> Result<(), Exception> {
        self.0.push_front(StoredValue::of(item)?);
        Ok(())
    }

    fn len(&self) -> usize {
        self.0.len()
    }

    fn save(&mut self, changes: &mut Vec<ItemChange>) -> u64 {
        self.0.save(changes)
    }

    fn load(front: u64, items: Items<'_>) -> Result<Self, RestoreError> {
        Sequence::load(front, items).map(Self)
    }
}

impl<S: ItemStore> Default for Queue<S> {
    fn default() -> Self {
        Self {
            maxsize: 0,
            items: S::default(),
            unfinished: 0,
            putting: VecDeque::new(),
            getting: VecDeque::new(),
            joining: Vec::new(),
        }
    }
}

impl<S: ItemStore> Queue<S> {
    fn is_full(&self) -> bool {
        usize::try_from(self.maxsize).is_ok_and(|most| most > 0 && self.items.len() >= most)
    }

    fn put(
        &mut self,
        item: S::Item,
        timeout: Option<Option<u64>>,
        context: &mut Context<'_>,
    ) -> Result<Reply, Exception> {
        // If there is space, no call of `put` waits: `serve` assigns free space at once.
        if !self.is_full() {
            self.add(item, context)?;
            self.serve(context);
            return Ok(Reply::Value(Value::None));
        }
        let Some(ms) = timeout else { return Err(full()) };
        self.putting.push_back((context.call, item));
        Ok(Reply::Parked { until: ms.map(|ms| context.after(ms)) })
    }

    fn get(
        &mut self,
        timeout: Option<Option<u64>>,
        context: &mut Context<'_>,
    ) -> Result<Reply, Exception> {
        if self.getting.is_empty()
            && let Some(item) = self.take(context)
        {
            self.serve(context);
            return Ok(item.into());
        }
        let Some(ms) = timeout else { return Err(empty()) };
        self.getting.push_back(context.call);
        // An item may have become available since the last step. It goes to the first waiting call.
        self.serve(context);
        Ok(Reply::Parked { until: ms.map(|ms| context.after(ms)) })
    }

    fn add(&mut self, item: S::Item, context: &mut Context<'_>) -> Result<(), Exception> {
        self.items.push(item)?;
        self.unfinished += 1;
        self.notify("put", context);
        Ok(())
    }

    fn take(&mut self, context: &mut Context<'_>) -> Option<Output> {
        let item = self.items.pop(context.step.clock_ms)?;
        self.notify("get", context);
        Some(item)
    }

    fn notify(&self, change: &str, context: &mut Context<'_>) {
        context.notify(Value::Tuple(vec![change.into(), self.items.len().into()]));
    }

    /// Assigns items to waiting calls of `get`, and free space to waiting calls of `put`.
    fn serve(&mut self, context: &mut Context<'_>) {
        // An item that a `put` adds may end a `get`, which makes room for the next `put`.
        loop {
            if let Some(call) = self.getting.front().copied()
                && let Some(item) = self.take(context)
            {
                self.getting.pop_front();
                context.deliver(call, item);
            } else if !self.is_full()
                && let Some((call, item)) = self.putting.pop_front()
            {
                let put = self.add(item, context);
                context.answer(call, put.map(|()| Value::None));
            } else {
                break;
            }
        }
        self.set_timer(context);
    }

    fn set_timer(&self, context: &mut Context<'_>) {
        // Without a waiting call, the next `get` finds out whether an item is available.
        if !self.getting.is_empty()
            && let Some(due) = self.items.due()
        {
            context.set_timer(0, due);
        }
    }

    fn task_done(&mut self, context: &mut Context<'_>) -> Result<(), Exception> {
        if self.unfinished == 0 {
            let words = "task_done() called too many times";
            return Err(Exception::builtin("ValueError", words));
        }
        self.unfinished -= 1;
        self.end_joins(context);
        Ok(())
    }

    fn end_joins(&mut self, context: &mut Context<'_>) {
        if self.unfinished == 0 {
            for call in self.joining.drain(..) {
                context.answer(call, Ok(Value::None));
            }
        }
    }
}

/// Returns how long `put` or `get` may wait. `None` means not at all, and `Some(None)` forever.
/// `at` is the position of the argument `block`, which `timeout` follows.
///
/// # Errors
/// Python's `ValueError` for a negative timeout.
pub(super) fn wait_timeout_ms(
    call: &BoundCall<'_>,
    at: usize,
) -> Result<Option<Option<u64>>, Exception> {
    if !call.truth(at, true) {
        return Ok(None);
    }
    Ok(match call.seconds(at + 1)? {
        None | Some(Seconds::Forever) => Some(None),
        // A timeout of 0 is the same as not to block.
        Some(Seconds::Ms(0)) => None,
        Some(Seconds::Ms(ms)) => Some(Some(ms)),
        Some(Seconds::MinusOne | Seconds::Negative) => {
            let words = "'timeout' must be a non-negative number";
            return Err(Exception::builtin("ValueError", words));
        }
    })
}

/// Creates the exception `queue.Empty()`.
pub(super) fn empty() -> Exception {
    Exception { args: vec![], ..Exception::of("queue", "Empty", "") }
}

/// Creates the exception `queue.Full()`.
fn full() -> Exception {
    Exception { args: vec![], ..Exception::of("queue", "Full", "") }
}

impl<S: ItemStore> Object for Queue<S> {
    fn interface(&self) -> &'static Interface {
        S::interface()
    }

    fn attributes(&self) -> Vec<(&'static str, Value)> {
        vec![("maxsize", self.maxsize.into()), ("unfinished", self.unfinished.into())]
    }

    fn container(&self) -> Option<&dyn Container> {
        Some(self.items.container())
    }

    fn sends_changes(&self) -> bool {
        true
    }

    fn call(
        &mut self,
        call: &BoundCall<'_>,
        context: &mut Context<'_>,
    ) -> Result<Reply, Exception> {
        self.items.follow(call.version);
        match call.method() {
            "put" => {
                let item = S::item(call, context)?;
                // As in Python, queues without a maximum size ignore the timeout, even an invalid
                // one.
                let limited = self.maxsize > 0;
                let timeout = if limited { wait_timeout_ms(call, 1)? } else { None };
                return self.put(item, timeout, context);
            }
            "put_nowait" => return self.put(S::item(call, context)?, None, context),
            "get" => return self.get(wait_timeout_ms(call, 0)?, context),
            "get_nowait" => return self.get(None, context),
            PUT_BACK => {
                self.items.put_back(call.required(0))?;
                // The item still counts as unfinished, unless `__concoordinit__` reset the count
                // after the `get`.
                self.unfinished = self.unfinished.max(self.items.len() as u64);
                self.notify("put", context);
                self.serve(context);
            }
            "task_done" => self.task_done(context)?,
            "join" if self.unfinished > 0 => {
                self.joining.push(context.call);
                return Ok(Reply::Parked { until: None });
            }
            "join" => {}
            INIT => {
                self.maxsize = call.small_int(0)?.unwrap_or(0);
                self.items = S::default();
                self.items.follow(call.version);
                self.unfinished = 0;
                self.serve(context);
                self.end_joins(context);
            }
            _ => return Err(call.not_implemented()),
        }
        Ok(Reply::Value(Value::None))
    }

    fn query(&self, call: &BoundCall<'_>) -> Result<Output, Exception> {
        Ok(Output::Value(match call.method() {
            "empty" => Value::Bool(self.items.len() == 0),
            "full" => Value::Bool(self.is_full()),
            "qsize" | "__len__" => Value::from(self.items.len()),
            _ => return Err(call.not_implemented()),
        }))
    }

    fn timed_out(&mut self, parked: CallId, context: &mut Context<'_>) -> Result<Value, Exception> {
        let was_getting = self.getting.contains(&parked);
        self.cancelled(parked, context);
        Err(if was_getting { empty() } else { full() })
    }

    fn cancelled(&mut self, parked: CallId, _: &mut Context<'_>) {
        self.putting.retain(|(call, _)| *call != parked);
        self.getting.retain(|call| *call != parked);
        self.joining.retain(|call| *call != parked);
    }

    fn timer_fired(&mut self, _: u64, context: &mut Context<'_>) {
        self.serve(context);
    }

    fn limit(&self) -> Option<(&'static str, u64)> {
        Some(("maxsize", self.maxsize.max(0).unsigned_abs()))
    }

    fn describe(&self) -> Vec<(&'static str, Value)> {
        vec![
            ("items", self.items.len().into()),
            ("unfinished", self.unfinished.into()),
            ("waiting to get", self.getting.len().into()),
            ("waiting to put", self.putting.len().into()),
            ("waiting to join", self.joining.len().into()),
        ]
    }

    fn items(&self) -> usize {
        self.items.len()
    }

    fn is_initial(&self) -> bool {
        self.maxsize == 0
            && self.unfinished == 0
            && self.items.len() == 0
            && self.putting.is_empty()
            && self.getting.is_empty()
            && self.joining.is_empty()
    }

    fn save(&mut self, changes: &mut Vec<ItemChange>) -> Vec<u8> {
        let Self { maxsize, items, unfinished, putting, getting, joining } = self;
        tracker::encode(&(maxsize, items.save(changes), unfinished, putting, getting, joining))
    }

    fn load(&mut self, state: &[u8], items: Items<'_>) -> Result<(), RestoreError> {
        let (maxsize, rest, unfinished, putting, getting, joining) = tracker::decode(state)?;
        *self =
            Self { maxsize, items: S::load(rest, items)?, unfinished, putting, getting, joining };
        Ok(())
    }
}

#[cfg(test)]
mod tests;
