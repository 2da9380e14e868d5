//! A flag that callers can wait for. It behaves like Python's `threading.Event`.

use std::sync::LazyLock;

use concoord_protocol::call::CallId;
use concoord_protocol::interface::{INIT, Interface};
use concoord_protocol::value::{Exception, Value};
use serde::{Deserialize, Serialize};

use super::interface_of;
use super::wait_queue::WaitQueue;
use super::wait_timeout::WaitTimeout;
use crate::object::BoundCall;
use crate::object::{Context, Object, Output, Reply};

/// The name of the class.
pub const CLASS: &str = "concoord.object.event.Event";

/// A flag that is not set at first.
///
/// When it is set, all waiting calls return, even if it is cleared immediately after. The memory of
/// the event grows with the number of waiting calls. Watchers receive `("set",)` and `("clear",)`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct EventObject {
    is_set: bool,
    waiters: WaitQueue<()>,
}

static INTERFACE: LazyLock<&Interface> = LazyLock::new(|| interface_of(CLASS));

impl EventObject {
    fn change(&mut self, is_set: bool, context: &mut Context<'_>) {
        if self.is_set != is_set {
            self.is_set = is_set;
            let change = if is_set { "set" } else { "clear" };
            context.notify(Value::Tuple(vec![change.into()]));
        }
    }

    fn answer_all(&mut self, was_set: bool, context: &mut Context<'_>) {
        for waiter in self.waiters.take() {
            context.answer(waiter.call, Ok(was_set.into()));
        }
    }
}

impl Object for EventObject {
    fn interface(&self) -> &'static Interface {
        &INTERFACE
    }

    fn sends_changes(&self) -> bool {
        true
    }

    fn call(
        &mut self,
        call: &BoundCall<'_>,
        context: &mut Context<'_>,
    ) -> Result<Reply, Exception> {
        match call.method() {
            "wait" => {
                let timeout = WaitTimeout::of_wait(call, 0)?;
                if self.is_set {
                    return Ok(Reply::Value(true.into()));
                }
                return Ok(timeout.wait(context, || self.waiters.join((), context)));
            }
            "set" => {
                self.change(true, context);
                self.answer_all(true, context);
            }
            "clear" => self.change(false, context),
            INIT => {
                self.change(false, context);
                self.answer_all(false, context);
            }
            _ => return Err(call.not_implemented()),
        }
        Ok(Reply::Value(Value::None))
    }

    fn query(&self, call: &BoundCall<'_>) -> Result<Output, Exception> {
        Ok(Output::Value(match call.method() {
            "is_set" => self.is_set.into(),
            "__str__" | "__repr__" => {
                Value::Str(format!("<DEvent {}>", if self.is_set { "set" } else { "unset" }))
            }
            _ => return Err(call.not_implemented()),
        }))
    }

    fn cancelled(&mut self, parked: CallId, _: &mut Context<'_>) {
        self.waiters.remove(parked);
    }

    fn describe(&self) -> Vec<(&'static str, Value)> {
        vec![("set", self.is_set.into()), ("waiting", self.waiters.len().into())]
    }

    fn is_initial(&self) -> bool {
        !self.is_set && self.waiters.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::builtin::tests::harness::{ObjectHarness, caller};

    #[test]
    fn set_ends_all_waiting_calls() {
        let mut harness = ObjectHarness::new(EventObject::default());
        let calls = [1, 2].map(|session| harness.waits(caller(session), "wait", vec![]));
        harness.returns(caller(3), "set", vec![]);
        harness.returns(caller(3), "set", vec![]);
        harness.returns(caller(3), "clear", vec![]);
        for call in calls {
            assert_eq!(harness.result_of(call), Some(&Ok(Value::Bool(true))));
        }
        let changes = ["set", "clear"].map(|change| Value::Tuple(vec![change.into()]));
        assert_eq!(harness.notified, changes);
        harness.waits(caller(1), "wait", vec![]);
    }

    #[test]
    fn wait_returns_whether_event_was_set() {
        let mut harness = ObjectHarness::new(EventObject::default());
        let call = harness.waits(caller(1), "wait", vec![Value::Float(0.5)]);
        harness.advance(500);
        assert_eq!(harness.result_of(call), Some(&Ok(Value::Bool(false))));
        let at_once = vec![Value::Int(0)];
        assert_eq!(harness.returns(caller(1), "wait", at_once.clone()), Value::Bool(false));
        harness.returns(caller(1), "set", vec![]);
        assert_eq!(harness.returns(caller(1), "wait", at_once), Value::Bool(true));
        assert_eq!(harness.returns(caller(1), "wait", vec![]), Value::Bool(true));
    }
}
