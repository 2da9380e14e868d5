//! A queue of parked calls.

use std::collections::BTreeMap;

use concoord_protocol::call::{CallId, Caller};
use serde::{Deserialize, Serialize};

use crate::object::Context;

/// Parked calls in order of arrival. Removing a call from the middle takes logarithmic time.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(from = "Vec<Waiter<T>>", into = "Vec<Waiter<T>>")]
#[serde(bound = "T: Clone + Serialize + for<'a> Deserialize<'a>")]
pub(crate) struct WaitQueue<T> {
    /// The calls by position.
    waiters: BTreeMap<u64, Waiter<T>>,
    positions: BTreeMap<CallId, u64>,
    /// The position of the next call.
    next: u64,
}

/// A parked call.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Waiter<T> {
    pub(crate) call: CallId,
    thread: u64,
    /// What the call waits for.
    pub(crate) request: T,
}

impl<T> Waiter<T> {
    /// Creates a waiter for the call of this step.
    pub(crate) const fn of(request: T, context: &Context<'_>) -> Self {
        Self { call: context.call, thread: context.caller.thread, request }
    }

    pub(crate) const fn caller(&self) -> Caller {
        Caller { session: self.call.session, thread: self.thread }
    }

    /// Returns the same call with another request.
    pub(crate) fn with_request<U>(self, request: U) -> Waiter<U> {
        Waiter { call: self.call, thread: self.thread, request }
    }
}

impl<T> WaitQueue<T> {
    /// Adds the call of this step at the end.
    pub(crate) fn join(&mut self, request: T, context: &Context<'_>) {
        self.push(Waiter::of(request, context));
    }

    pub(crate) fn push(&mut self, waiter: Waiter<T>) {
        self.positions.insert(waiter.call, self.next);
        self.waiters.insert(self.next, waiter);
        self.next += 1;
    }

    pub(crate) fn first(&self) -> Option<&Waiter<T>> {
        self.waiters.first_key_value().map(|(_, waiter)| waiter)
    }

    pub(crate) fn pop(&mut self) -> Option<Waiter<T>> {
        let (_, waiter) = self.waiters.pop_first()?;
        self.positions.remove(&waiter.call);
        Some(waiter)
    }

    /// Removes a call, and returns it if it was in the queue.
    pub(crate) fn remove(&mut self, call: CallId) -> Option<Waiter<T>> {
        self.waiters.remove(&self.positions.remove(&call)?)
    }

    /// Removes and returns all calls.
    pub(crate) fn take(&mut self) -> impl Iterator<Item = Waiter<T>> + use<T> {
        std::mem::take(self).waiters.into_values()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Waiter<T>> {
        self.waiters.values()
    }

    pub(crate) fn len(&self) -> usize {
        self.waiters.len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.waiters.is_empty()
    }
}

impl<T> Default for WaitQueue<T> {
    fn default() -> Self {
        Self { waiters: BTreeMap::new(), positions: BTreeMap::new(), next: 0 }
    }
}

impl<T> From<Vec<Waiter<T>>> for WaitQueue<T> {
    fn from(waiters: Vec<Waiter<T>>) -> Self {
        let mut queue = Self::default();
        for waiter in waiters {
            queue.push(waiter);
        }
        queue
    }
}

impl<T> From<WaitQueue<T>> for Vec<Waiter<T>> {
    fn from(queue: WaitQueue<T>) -> Self {
        queue.waiters.into_values().collect()
    }
}
