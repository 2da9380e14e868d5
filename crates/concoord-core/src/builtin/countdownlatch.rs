//! A count. Callers can wait until it is zero.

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
pub const CLASS: &str = "concoord.object.countdownlatch.CountDownLatch";

/// A count that is zero at first. Callers can wait until it is zero, and then set it again.
///
/// The memory of the latch grows with the number of waiting calls. Watchers receive
/// `("count", count)`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct CountDownLatch {
    /// At most `i64::MAX`. No call waits while it is zero.
    count: u64,
    /// The count that was set last.
    start: u64,
    waiters: WaitQueue<()>,
}

static INTERFACE: LazyLock<&Interface> = LazyLock::new(|| interface_of(CLASS));

impl CountDownLatch {
    fn change(&mut self, count: u64, context: &mut Context<'_>) {
        if self.count != count {
            self.count = count;
            context.notify(Value::Tuple(vec!["count".into(), count.into()]));
        }
    }

    fn answer_all(&mut self, was_zero: bool, context: &mut Context<'_>) {
        for waiter in self.waiters.take() {
            context.answer(waiter.call, Ok(was_zero.into()));
        }
    }
}

fn count(int: Option<i64>) -> Result<u64, Exception> {
    u64::try_from(int.unwrap_or(0))
        .map_err(|_| Exception::builtin("ValueError", "count must be >= 0"))
}

impl Object for CountDownLatch {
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
        Ok(Reply::Value(match call.method() {
            "wait" => {
                let timeout = WaitTimeout::of_wait(call, 0)?;
                if self.count > 0 {
                    return Ok(timeout.wait(context, || self.waiters.join((), context)));
                }
                true.into()
            }
            "count_down" => {
                let n = u64::try_from(call.small_int(0)?.unwrap_or(1)).unwrap_or(0);
                if n == 0 {
                    return Err(Exception::builtin("ValueError", "n must be one or more"));
                }
                self.change(self.count.saturating_sub(n), context);
                if self.count == 0 {
                    self.answer_all(true, context);
                }
                self.count.into()
            }
            "try_set" => {
                let count = count(call.small_int(0)?)?;
                let is_free = self.count == 0;
                if is_free {
                    self.start = count;
                    self.change(count, context);
                }
                is_free.into()
            }
            INIT => {
                let count = count(call.small_int(0)?)?;
                self.answer_all(false, context);
                self.start = count;
                self.change(count, context);
                Value::None
            }
            _ => return Err(call.not_implemented()),
        }))
    }

    fn query(&self, call: &BoundCall<'_>) -> Result<Output, Exception> {
        Ok(Output::Value(match call.method() {
            "getcount" => self.count.into(),
            "__str__" | "__repr__" => Value::Str(format!("<DCountDownLatch count={}>", self.count)),
            _ => return Err(call.not_implemented()),
        }))
    }

    fn cancelled(&mut self, parked: CallId, _: &mut Context<'_>) {
        self.waiters.remove(parked);
    }

    fn limit(&self) -> Option<(&'static str, u64)> {
        Some(("count", self.start))
    }

    fn describe(&self) -> Vec<(&'static str, Value)> {
        vec![("count", self.count.into()), ("waiting", self.waiters.len().into())]
    }

    fn is_initial(&self) -> bool {
        self.count == 0 && self.waiters.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::builtin::tests::harness::{ObjectHarness, caller};

    #[test]
    fn all_waiting_calls_return_at_zero() {
        let mut harness = ObjectHarness::new(CountDownLatch::default());
        assert_eq!(harness.returns(caller(1), "wait", vec![]), Value::Bool(true));
        assert_eq!(harness.returns(caller(1), "try_set", vec![Value::Int(3)]), Value::Bool(true));
        assert_eq!(harness.returns(caller(1), "try_set", vec![Value::Int(9)]), Value::Bool(false));
        let calls = [1, 2].map(|session| harness.waits(caller(session), "wait", vec![]));
        assert_eq!(harness.returns(caller(3), "count_down", vec![]), Value::Int(2));
        assert_eq!(harness.result_of(calls[0]), None);
        assert_eq!(harness.returns(caller(3), "count_down", vec![Value::Int(5)]), Value::Int(0));
        for call in calls {
            assert_eq!(harness.result_of(call), Some(&Ok(Value::Bool(true))));
        }
        let counts = [3, 2, 0].map(|count| Value::Tuple(vec!["count".into(), Value::Int(count)]));
        assert_eq!(harness.notified, counts);
    }

    #[test]
    fn wait_returns_false_after_timeout_and_initialization() {
        let mut harness = ObjectHarness::new(CountDownLatch::default());
        harness.returns(caller(1), "__concoordinit__", vec![Value::Int(1)]);
        let call = harness.waits(caller(1), "wait", vec![Value::Int(1)]);
        let other = harness.waits(caller(2), "wait", vec![]);
        harness.advance(1_000);
        assert_eq!(harness.result_of(call), Some(&Ok(Value::Bool(false))));
        harness.returns(caller(1), "__concoordinit__", vec![Value::Int(2)]);
        assert_eq!(harness.result_of(other), Some(&Ok(Value::Bool(false))));
        assert_eq!(harness.returns(caller(1), "getcount", vec![]), Value::Int(2));
        let words = ("ValueError".into(), "n must be one or more".into());
        assert_eq!(harness.raises(caller(1), "count_down", vec![Value::Int(0)]), words);
        let words = ("ValueError".into(), "count must be >= 0".into());
        assert_eq!(harness.raises(caller(1), "try_set", vec![Value::Int(-1)]), words);
    }
}
