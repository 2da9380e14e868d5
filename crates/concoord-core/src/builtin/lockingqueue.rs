//! A queue whose items are leased until they are consumed.

use std::collections::{BTreeMap, VecDeque};
use std::sync::LazyLock;

use bytes::Bytes;
use concoord_protocol::call::{CallId, SessionId};
use concoord_protocol::interface::{INIT, Interface};
use concoord_protocol::value::{Exception, Value};
use serde::{Deserialize, Serialize};

use super::interface_of;
use super::queue::{empty, wait_timeout_ms};
use super::stored_value::StoredValue;
use super::tracker::{self, Tracker};
use crate::error::RestoreError;
use crate::object::{BoundCall, Container, ListedItem, SavedItem, Seconds};
use crate::object::{Context, ItemChange, Items, Object, Output, Reply};

/// The name of the class.
pub const CLASS: &str = "concoord.object.lockingqueue.LockingQueue";

/// A queue that loses no items if a client crashes. `get` leases an item, and `consume` removes it.
/// If the lease is released or expires, or its session ends, the item returns to its old position.
/// The id of a lease is a fencing token.
///
/// The memory of the queue grows with the items that were not consumed. Watchers receive:
///
/// - `("put", token)` for each item that becomes available. The token is that of its former lease,
///   or 0 for a new item.
/// - `("get", token)` for each leased item.
/// - `("consume", token)` for each consumed item.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LockingQueue {
    /// The available items by number, which is their order.
    free: BTreeMap<u64, StoredValue>,
    /// The number of the latest item.
    put: u64,
    /// The leases by token.
    leased: BTreeMap<u64, Lease>,
    /// Waiting calls of `get`, with the duration of their leases in milliseconds.
    getting: VecDeque<(CallId, Option<u64>)>,
    #[serde(skip)]
    tracker: Tracker<Part>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Lease {
    session: SessionId,
    /// The number of the item.
    number: u64,
    item: StoredValue,
}

impl Lease {
    const fn item_key(&self, token: u64) -> (u64, Part) {
        (self.number, Part::Lease { token, session: self.session })
    }
}

/// What is saved under the number of an item. Its lease is apart, so that `get` writes little.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
enum Part {
    Item,
    Lease { token: u64, session: SessionId },
}

static INTERFACE: LazyLock<&Interface> = LazyLock::new(|| interface_of(CLASS));

impl LockingQueue {
    fn get(&mut self, call: &BoundCall<'_>, context: &mut Context<'_>) -> Result<Reply, Exception> {
        let timeout = wait_timeout_ms(call, 0)?;
        let ms = lease_ms(call, 2)?;
        // No call waits while an item is available.
        if let Some((number, item)) = self.free.pop_first() {
            let session = context.caller.session;
            return Ok(self.lease(Lease { session, number, item }, ms, context).into());
        }
        let Some(wait) = timeout else { return Err(empty()) };
        self.getting.push_back((context.call, ms));
        Ok(Reply::Parked { until: wait.map(|wait| context.after(wait)) })
    }

    fn lease(&mut self, lease: Lease, ms: Option<u64>, context: &mut Context<'_>) -> Output {
        let token = context.token();
        let item = lease.item.output();
        context.hold(lease.session);
        if let Some(ms) = ms {
            context.set_timer(token, context.after(ms));
        }
        self.tracker.add(lease.item_key(token), Bytes::new());
        self.leased.insert(token, lease);
        notify("get", token, context);
        Output::tuple([token.into(), item])
    }

    fn add(&mut self, item: StoredValue, context: &mut Context<'_>) {
        self.put += 1;
        self.tracker.add((self.put, Part::Item), &item);
        // 0 is no token: the item was not leased before.
        self.make_available(self.put, item, 0, context);
    }

    /// Leases an item to the first waiting call, or adds it to the available ones.
    fn make_available(
        &mut self,
        number: u64,
        item: StoredValue,
        token: u64,
        context: &mut Context<'_>,
    ) {
        notify("put", token, context);
        let Some((call, ms)) = self.getting.pop_front() else {
            self.free.insert(number, item);
            return;
        };
        let leased = self.lease(Lease { session: call.session, number, item }, ms, context);
        context.deliver(call, leased);
    }

    /// Ends a lease of a session that continues.
    fn end(&mut self, token: u64, context: &mut Context<'_>) -> Option<Lease> {
        let lease = self.leased.remove(&token)?;
        self.tracker.remove(lease.item_key(token));
        context.cancel_timer(token);
        context.free(lease.session);
        Some(lease)
    }

    fn consume(&mut self, token: u64, context: &mut Context<'_>) -> bool {
        let Some(lease) = self.end(token, context) else { return false };
        self.tracker.remove((lease.number, Part::Item));
        notify("consume", token, context);
        true
    }

    fn release(&mut self, token: u64, context: &mut Context<'_>) -> bool {
        let ended = self.end(token, context);
        let was_leased = ended.is_some();
        if let Some(lease) = ended {
            self.make_available(lease.number, lease.item, token, context);
        }
        was_leased
    }

    fn reset(&mut self, context: &mut Context<'_>) {
        self.free.clear();
        self.tracker.clear();
        for (token, lease) in std::mem::take(&mut self.leased) {
            context.cancel_timer(token);
            context.free(lease.session);
        }
    }
}

fn notify(change: &str, token: u64, context: &mut Context<'_>) {
    context.notify(Value::Tuple(vec![change.into(), token.into()]));
}

/// Returns the argument `token`; 0, which is never valid, for ints that are no tokens.
fn token(call: &BoundCall<'_>) -> Result<u64, Exception> {
    Ok(call.int(0)?.and_then(|int| u64::try_from(int).ok()).unwrap_or(0))
}

/// Returns the duration of a lease in milliseconds; `None` until the session ends.
fn lease_ms(call: &BoundCall<'_>, at: usize) -> Result<Option<u64>, Exception> {
    Ok(match call.seconds(at)? {
        None | Some(Seconds::Forever) => None,
        Some(Seconds::Ms(ms)) if ms > 0 => Some(ms),
        Some(Seconds::Ms(_) | Seconds::MinusOne | Seconds::Negative) => {
            let words = "'lease' must be a positive number of seconds";
            return Err(Exception::builtin("ValueError", words));
        }
    })
}

impl Object for LockingQueue {
    fn interface(&self) -> &'static Interface {
        &INTERFACE
    }

    fn attributes(&self) -> Vec<(&'static str, Value)> {
        Vec::new()
    }

    fn container(&self) -> Option<&dyn Container> {
        Some(self)
    }

    fn sends_changes(&self) -> bool {
        true
    }

    fn call(
        &mut self,
        call: &BoundCall<'_>,
        context: &mut Context<'_>,
    ) -> Result<Reply, Exception> {
        Ok(Reply::Value(match call.method() {
            "get" => return self.get(call, context),
            "put" => {
                self.add(StoredValue::of_argument(call, 0)?, context);
                Value::None
            }
            "put_all" => {
                let items =
                    call.items(0)?.iter().map(StoredValue::of).collect::<Result<Vec<_>, _>>()?;
                for item in items {
                    self.add(item, context);
                }
                Value::None
            }
            "consume" | "ack" => Value::Bool(self.consume(token(call)?, context)),
            "release" => Value::Bool(self.release(token(call)?, context)),
            "renew" => {
                let token = token(call)?;
                let ms = lease_ms(call, 1)?;
                let is_leased = self.leased.contains_key(&token);
                match ms {
                    _ if !is_leased => {}
                    Some(ms) => context.set_timer(token, context.after(ms)),
                    // Without a duration the lease lasts until the session ends.
                    None => context.cancel_timer(token),
                }
                Value::Bool(is_leased)
            }
            INIT => {
                self.reset(context);
                Value::None
            }
            _ => return Err(call.not_implemented()),
        }))
    }

    fn query(&self, call: &BoundCall<'_>) -> Result<Output, Exception> {
        Ok(Output::Value(match call.method() {
            "holds" => Value::Bool(self.guards(token(call)?)),
            "qsize" => self.free.len().into(),
            "empty" => Value::Bool(self.free.is_empty()),
            "leases" => self.leased.len().into(),
            "__len__" => (self.free.len() + self.leased.len()).into(),
            _ => return Err(call.not_implemented()),
        }))
    }

    fn timed_out(&mut self, parked: CallId, context: &mut Context<'_>) -> Result<Value, Exception> {
        self.cancelled(parked, context);
        Err(empty())
    }

    fn cancelled(&mut self, parked: CallId, _: &mut Context<'_>) {
        self.getting.retain(|(call, _)| *call != parked);
    }

    fn lost(&mut self, session: SessionId, context: &mut Context<'_>) {
        let mut lost: Vec<(u64, Lease)> =
            self.leased.extract_if(.., |_, lease| lease.session == session).collect();
        // Sort the items by position, so that waiting calls get them in order.
        lost.sort_by_key(|(_, lease)| lease.number);
        for (token, lease) in lost {
            self.tracker.remove(lease.item_key(token));
            context.cancel_timer(token);
            self.make_available(lease.number, lease.item, token, context);
        }
    }

    fn timer_fired(&mut self, token: u64, context: &mut Context<'_>) {
        self.release(token, context);
    }

    fn guards(&self, token: u64) -> bool {
        self.leased.contains_key(&token)
    }

    fn describe(&self) -> Vec<(&'static str, Value)> {
        let leased = self
            .leased
            .iter()
            .map(|(token, lease)| Value::Tuple(vec![(*token).into(), lease.session.0.into()]));
        vec![
            ("items", self.free.len().into()),
            ("leases and their sessions", Value::List(leased.collect())),
            ("waiting", self.getting.len().into()),
        ]
    }

    fn items(&self) -> usize {
        self.free.len() + self.leased.len()
    }

    fn is_initial(&self) -> bool {
        self.free.is_empty() && self.leased.is_empty() && self.getting.is_empty()
    }

    fn save(&mut self, changes: &mut Vec<ItemChange>) -> Vec<u8> {
        let free = self.free.iter().map(|(number, item)| ((*number, Part::Item), item.into()));
        let leased = self.leased.iter().flat_map(|(token, lease)| {
            let item = ((lease.number, Part::Item), Bytes::from(&lease.item));
            [item, (lease.item_key(*token), Bytes::new())]
        });
        self.tracker.save(changes, leased.chain(free));
        tracker::encode(&(self.put, &self.getting))
    }

    fn load(&mut self, state: &[u8], items: Items<'_>) -> Result<(), RestoreError> {
        let (put, getting) = tracker::decode(state)?;
        let (mut free, mut leased) = (BTreeMap::new(), BTreeMap::new());
        let tracker = Tracker::load(items, |(number, part), value| {
            match part {
                Part::Item => {
                    free.insert(number, tracker::stored(value)?);
                }
                Part::Lease { token, session } => {
                    let item = free.remove(&number).ok_or(tracker::INVALID_ITEMS)?;
                    leased.insert(token, Lease { session, number, item });
                }
            }
            Ok(())
        })?;
        *self = Self { free, put, leased, getting, tracker };
        Ok(())
    }
}

#[cfg(test)]
mod tests;

impl Container for LockingQueue {
    fn size(&self) -> usize {
        self.leased.len() + self.free.len()
    }

    fn listed(&self, start: usize) -> Box<dyn Iterator<Item = ListedItem<'_>> + '_> {
        let items = self.leased.values().map(|lease| &lease.item).chain(self.free.values());
        Box::new(items.skip(start).map(|item| ListedItem::Encoded(item.into())))
    }

    fn saved(&self, records: &[(Bytes, Bytes)]) -> Result<SavedItem, RestoreError> {
        let mut one = Self::default();
        let state = one.save(&mut Vec::new());
        one.load(&state, &mut records.iter().cloned())?;
        if let Some((token, Lease { session, item, .. })) = one.leased.pop_first() {
            let (session, timer) = (Some(session), Some(token));
            return Ok(SavedItem { session, timer, ..SavedItem::of(item.value()) });
        }
        let (_, item) = one.free.pop_first().ok_or(tracker::INVALID_ITEMS)?;
        Ok(SavedItem::of(item.value()))
    }
}
