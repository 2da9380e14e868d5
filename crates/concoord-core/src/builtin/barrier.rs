//! A barrier, at which callers wait for each other. It behaves like Python's `threading.Barrier`.

use std::sync::LazyLock;

use concoord_protocol::call::CallId;
use concoord_protocol::interface::{INIT, Interface};
use concoord_protocol::value::{Exception, Value};
use serde::{Deserialize, Serialize};

use super::interface_of;
use super::semaphore::either;
use super::wait_queue::WaitQueue;
use super::wait_timeout::WaitTimeout;
use crate::object::BoundCall;
use crate::object::{Context, Object, Output, Reply};

/// The name of the class.
pub const CLASS: &str = "concoord.object.barrier.Barrier";

/// A cyclic barrier: `parties` callers wait for each other, repeatedly.
///
/// As in Python, the barrier breaks if one of the calls times out. It also breaks if a call is
/// cancelled or its session ends. It stays broken until it is reset. Unlike in Python, there is no
/// `action`: the caller that gets the index 0 can do it. The memory of the barrier grows with the
/// number of waiting calls.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Barrier {
    parties: u64,
    /// The default timeout of `wait` in milliseconds.
    timeout: Option<u64>,
    broken: bool,
    /// The waiting calls, each with the index that it returns.
    waiters: WaitQueue<u64>,
}

static INTERFACE: LazyLock<&Interface> = LazyLock::new(|| interface_of(CLASS));

impl Default for Barrier {
    fn default() -> Self {
        Self { parties: 1, timeout: None, broken: false, waiters: WaitQueue::default() }
    }
}

impl Barrier {
    fn initialise(
        &mut self,
        call: &BoundCall<'_>,
        context: &mut Context<'_>,
    ) -> Result<(), Exception> {
        if call.value(1).is_some_and(|action| *action != Value::None) {
            let words = "Barrier.__concoordinit__() takes no action: let the caller that gets the \
                         index 0 do it";
            return Err(Exception::builtin("TypeError", words));
        }
        let parties = u64::try_from(either(call, 0, 3)?.unwrap_or(1)).unwrap_or(0);
        if parties == 0 {
            return Err(Exception::builtin("ValueError", "parties must be >= 1"));
        }
        let timeout = match WaitTimeout::of_wait(call, 2)? {
            WaitTimeout::None => Some(0),
            WaitTimeout::Ms(ms) => Some(ms),
            WaitTimeout::Forever => None,
        };
        self.fail_waiters(context);
        *self = Self { parties, timeout, ..Self::default() };
        Ok(())
    }

    fn wait(
        &mut self,
        call: &BoundCall<'_>,
        context: &mut Context<'_>,
    ) -> Result<Reply, Exception> {
        // The timeout of the barrier is only the default.
        let timeout = match (WaitTimeout::of_wait(call, 0)?, self.timeout) {
            (WaitTimeout::Forever, Some(0)) => WaitTimeout::None,
            (WaitTimeout::Forever, Some(ms)) => WaitTimeout::Ms(ms),
            (timeout, _) => timeout,
        };
        if self.broken {
            return Err(broken());
        }
        let index = self.waiters.len() as u64;
        if index + 1 == self.parties {
            for waiter in self.waiters.take() {
                context.answer(waiter.call, Ok(waiter.request.into()));
            }
            return Ok(Reply::Value(index.into()));
        }
        if timeout == WaitTimeout::None {
            // An exception returned from here would mean that the object is unchanged, but the
            // barrier breaks. So park the call and answer it at once.
            context.answer(context.call, Err(broken()));
            self.abort(context);
            return Ok(Reply::Parked { until: None });
        }
        Ok(timeout.wait(context, || self.waiters.join(index, context)))
    }

    fn abort(&mut self, context: &mut Context<'_>) {
        self.broken = true;
        self.fail_waiters(context);
    }

    fn fail_waiters(&mut self, context: &mut Context<'_>) {
        for waiter in self.waiters.take() {
            context.answer(waiter.call, Err(broken()));
        }
    }
}

fn broken() -> Exception {
    Exception { args: vec![], ..Exception::of("threading", "BrokenBarrierError", "") }
}

impl Object for Barrier {
    fn interface(&self) -> &'static Interface {
        &INTERFACE
    }

    fn call(
        &mut self,
        call: &BoundCall<'_>,
        context: &mut Context<'_>,
    ) -> Result<Reply, Exception> {
        match call.method() {
            "wait" => return self.wait(call, context),
            "reset" => {
                self.broken = false;
                self.fail_waiters(context);
            }
            "abort" => self.abort(context),
            INIT => self.initialise(call, context)?,
            _ => return Err(call.not_implemented()),
        }
        Ok(Reply::Value(Value::None))
    }

    fn query(&self, call: &BoundCall<'_>) -> Result<Output, Exception> {
        let waiting = self.waiters.len();
        Ok(Output::Value(match call.method() {
            "parties" => self.parties.into(),
            "n_waiting" => waiting.into(),
            "broken" => self.broken.into(),
            "__str__" | "__repr__" if self.broken => Value::Str("<DBarrier broken>".into()),
            "__str__" | "__repr__" => {
                Value::Str(format!("<DBarrier waiters={waiting}/{}>", self.parties))
            }
            _ => return Err(call.not_implemented()),
        }))
    }

    fn timed_out(&mut self, parked: CallId, context: &mut Context<'_>) -> Result<Value, Exception> {
        self.cancelled(parked, context);
        Err(broken())
    }

    fn cancelled(&mut self, parked: CallId, context: &mut Context<'_>) {
        // The others would wait for this caller for ever.
        if self.waiters.remove(parked).is_some() {
            self.abort(context);
        }
    }

    fn limit(&self) -> Option<(&'static str, u64)> {
        Some(("parties", self.parties))
    }

    fn describe(&self) -> Vec<(&'static str, Value)> {
        vec![
            ("parties", self.parties.into()),
            ("waiting", self.waiters.len().into()),
            ("broken", self.broken.into()),
        ]
    }

    fn is_initial(&self) -> bool {
        self.parties == 1 && self.timeout.is_none() && !self.broken && self.waiters.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::builtin::tests::harness::{ObjectHarness, caller};

    fn of(parties: i64) -> ObjectHarness<Barrier> {
        let mut harness = ObjectHarness::new(Barrier::default());
        harness.returns(caller(9), "__concoordinit__", vec![Value::Int(parties)]);
        harness
    }

    fn is_broken(harness: &mut ObjectHarness<Barrier>) -> bool {
        harness.returns(caller(9), "broken", vec![]) == Value::Bool(true)
    }

    #[test]
    fn barrier_opens_repeatedly_for_all_parties() {
        let mut harness = of(3);
        for _ in 0..3 {
            let first = harness.waits(caller(1), "wait", vec![]);
            let second = harness.waits(caller(2), "wait", vec![]);
            assert_eq!(harness.returns(caller(9), "n_waiting", vec![]), Value::Int(2));
            assert_eq!(harness.result_of(first), None);
            assert_eq!(harness.returns(caller(3), "wait", vec![]), Value::Int(2));
            assert_eq!(harness.result_of(first), Some(&Ok(Value::Int(0))));
            assert_eq!(harness.result_of(second), Some(&Ok(Value::Int(1))));
        }
        assert_eq!(harness.returns(caller(9), "__str__", vec![]), "<DBarrier waiters=0/3>".into());
    }

    #[test]
    fn timeout_breaks_barrier_for_all() {
        let mut harness = of(3);
        let first = harness.waits(caller(1), "wait", vec![]);
        let second = harness.waits(caller(2), "wait", vec![Value::Int(1)]);
        harness.advance(1_000);
        let end = Some(&Err(broken()));
        assert_eq!((harness.result_of(first), harness.result_of(second)), (end, end));
        assert_eq!(harness.raises(caller(3), "wait", vec![]).0, "BrokenBarrierError");
        harness.returns(caller(3), "reset", vec![]);
        harness.waits(caller(3), "wait", vec![]);
        assert!(!is_broken(&mut harness));
    }

    #[test]
    fn cancelled_call_and_ended_session_break_barrier_for_all() {
        for lose in [true, false] {
            let mut harness = of(3);
            let first = harness.waits(caller(1), "wait", vec![]);
            let second = harness.waits(caller(2), "wait", vec![]);
            if lose {
                harness.end_session(2);
            } else {
                harness.cancel(second);
            }
            assert_eq!(harness.result_of(first), Some(&Err(broken())));
            assert!(is_broken(&mut harness));
        }
    }

    #[test]
    fn wait_without_time_breaks_barrier_unless_last() {
        let mut harness = of(2);
        let first = harness.waits(caller(1), "wait", vec![]);
        assert_eq!(harness.returns(caller(2), "wait", vec![Value::Int(0)]), Value::Int(1));
        assert!(harness.result_of(first).is_some());
        let call = harness.waits(caller(1), "wait", vec![Value::Int(0)]);
        assert_eq!(harness.result_of(call), Some(&Err(broken())));
        assert!(is_broken(&mut harness));
    }

    #[test]
    fn reset_fails_waiting_calls_but_barrier_is_not_broken() {
        let mut harness = of(2);
        let call = harness.waits(caller(1), "wait", vec![]);
        harness.returns(caller(2), "reset", vec![]);
        assert_eq!(harness.result_of(call), Some(&Err(broken())));
        assert!(!is_broken(&mut harness));
        harness.returns(caller(2), "abort", vec![]);
        assert!(is_broken(&mut harness));
    }

    #[test]
    fn wait_uses_default_timeout_of_barrier() {
        let mut harness = ObjectHarness::new(Barrier::default());
        let arguments = vec![Value::None, Value::None, Value::Float(0.5), Value::Int(2)];
        harness.returns(caller(9), "__concoordinit__", arguments);
        assert_eq!(harness.returns(caller(9), "parties", vec![]), Value::Int(2));
        let call = harness.waits(caller(1), "wait", vec![]);
        harness.advance(500);
        assert_eq!(harness.result_of(call), Some(&Err(broken())));
        let raised = harness.raises(caller(9), "__concoordinit__", vec![Value::Int(0)]);
        assert_eq!(raised, ("ValueError".into(), "parties must be >= 1".into()));
        let raised = harness.raises(caller(9), "__concoordinit__", vec![1u64.into(), true.into()]);
        assert_eq!(raised.0, "TypeError");
    }
}
