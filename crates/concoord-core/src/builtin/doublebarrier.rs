//! A barrier that callers enter together and leave together, like the recipe of ZooKeeper.

use std::sync::LazyLock;

use concoord_protocol::call::{CallId, SessionId};
use concoord_protocol::interface::{INIT, Interface};
use concoord_protocol::value::{Exception, Value};
use serde::{Deserialize, Serialize};

use super::interface_of;
use super::permits::Permits;
use super::semaphore::either;
use super::wait_queue::WaitQueue;
use super::wait_timeout::WaitTimeout;
use crate::object::BoundCall;
use crate::object::{Context, Object, Output, Reply};

/// The name of the class.
pub const CLASS: &str = "concoord.object.doublebarrier.DoubleBarrier";

/// A barrier that `parties` callers enter together and leave together, repeatedly.
///
/// It opens when `parties` callers wait to enter. While it is open, further callers enter at once,
/// so a caller can replace one whose session has ended. As soon as one caller has left, new ones
/// wait for the next round, which starts after all have left. A caller is a thread or task of a
/// session, and leaves at the latest when its session ends. The memory of the barrier grows with
/// the number of callers inside and of waiting calls.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct DoubleBarrier {
    parties: u64,
    /// The callers inside.
    within: Permits,
    /// Waiting calls of `enter`.
    entering: WaitQueue<()>,
    /// Waiting calls of `leave`, whose callers are no longer inside.
    leaving: WaitQueue<()>,
    /// Whether a caller has left in this round. Then no caller can enter until the next one.
    leaving_started: bool,
}

static INTERFACE: LazyLock<&Interface> = LazyLock::new(|| interface_of(CLASS));

impl Default for DoubleBarrier {
    fn default() -> Self {
        Self {
            parties: 1,
            within: Permits::default(),
            entering: WaitQueue::default(),
            leaving: WaitQueue::default(),
            leaving_started: false,
        }
    }
}

impl DoubleBarrier {
    fn initialise(
        &mut self,
        call: &BoundCall<'_>,
        context: &mut Context<'_>,
    ) -> Result<(), Exception> {
        let parties = u64::try_from(either(call, 0, 1)?.unwrap_or(1)).unwrap_or(0);
        if parties == 0 {
            return Err(Exception::builtin("ValueError", "parties must be >= 1"));
        }
        self.within.take_all(context);
        for waiter in self.entering.take().chain(self.leaving.take()) {
            context.answer(waiter.call, Ok(false.into()));
        }
        *self = Self { parties, ..Self::default() };
        Ok(())
    }

    fn enter(
        &mut self,
        timeout: WaitTimeout,
        context: &mut Context<'_>,
    ) -> Result<Reply, Exception> {
        if self.within.of_caller(context.caller).is_some() {
            return Err(Exception::builtin(
                "RuntimeError",
                "the caller has already entered: leave first",
            ));
        }
        // While others are within, a caller may replace one whose session has ended.
        let is_open = !self.within.is_empty();
        let is_last = self.entering.len() as u64 + 1 >= self.parties;
        if !self.leaving_started && (is_open || is_last) {
            self.open(context);
            self.within.grant(context.caller, context);
            return Ok(Reply::Value(true.into()));
        }
        Ok(timeout.wait(context, || self.entering.join((), context)))
    }

    /// Lets all callers enter that wait to.
    fn open(&mut self, context: &mut Context<'_>) {
        for waiter in self.entering.take() {
            self.within.grant(waiter.caller(), context);
            context.answer(waiter.call, Ok(true.into()));
        }
    }

    fn leave(
        &mut self,
        timeout: WaitTimeout,
        context: &mut Context<'_>,
    ) -> Result<Reply, Exception> {
        let Some(token) = self.within.of_caller(context.caller) else {
            return Err(Exception::builtin("RuntimeError", "the caller has not entered"));
        };
        self.within.take(token, context);
        // From now on `enter` waits for the next round.
        self.leaving_started = true;
        if self.within.is_empty() {
            self.end(context);
            return Ok(Reply::Value(true.into()));
        }
        Ok(timeout.wait(context, || self.leaving.join((), context)))
    }

    /// Starts the next round, after all callers have left.
    fn end(&mut self, context: &mut Context<'_>) {
        self.leaving_started = false;
        for waiter in self.leaving.take() {
            context.answer(waiter.call, Ok(true.into()));
        }
        if self.entering.len() as u64 >= self.parties {
            self.open(context);
        }
    }
}

impl Object for DoubleBarrier {
    fn interface(&self) -> &'static Interface {
        &INTERFACE
    }

    fn call(
        &mut self,
        call: &BoundCall<'_>,
        context: &mut Context<'_>,
    ) -> Result<Reply, Exception> {
        match call.method() {
            "enter" => return self.enter(WaitTimeout::of_wait(call, 0)?, context),
            "leave" => return self.leave(WaitTimeout::of_wait(call, 0)?, context),
            INIT => self.initialise(call, context)?,
            _ => return Err(call.not_implemented()),
        }
        Ok(Reply::Value(Value::None))
    }

    fn query(&self, call: &BoundCall<'_>) -> Result<Output, Exception> {
        let within = self.within.len();
        let waiting = self.entering.len();
        Ok(Output::Value(match call.method() {
            "parties" => self.parties.into(),
            "n_within" => within.into(),
            "n_waiting" => waiting.into(),
            "__str__" | "__repr__" => Value::Str(format!(
                "<DDoubleBarrier within={within} waiters={waiting}/{}>",
                self.parties
            )),
            _ => return Err(call.not_implemented()),
        }))
    }

    fn cancelled(&mut self, parked: CallId, _: &mut Context<'_>) {
        if self.entering.remove(parked).is_none() {
            self.leaving.remove(parked);
        }
    }

    fn lost(&mut self, session: SessionId, context: &mut Context<'_>) {
        if self.within.lose(session) > 0 && self.within.is_empty() {
            self.end(context);
        }
    }

    fn limit(&self) -> Option<(&'static str, u64)> {
        Some(("parties", self.parties))
    }

    fn describe(&self) -> Vec<(&'static str, Value)> {
        vec![
            ("parties", self.parties.into()),
            ("within", self.within.len().into()),
            ("waiting to enter", self.entering.len().into()),
            ("waiting for others to leave", self.leaving.len().into()),
        ]
    }

    fn is_initial(&self) -> bool {
        self.parties == 1
            && !self.leaving_started
            && self.within.is_empty()
            && self.entering.is_empty()
            && self.leaving.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::builtin::tests::harness::{ObjectHarness, caller};

    const YES: Option<&Result<Value, Exception>> = Some(&Ok(Value::Bool(true)));
    const NO: Option<&Result<Value, Exception>> = Some(&Ok(Value::Bool(false)));

    /// Returns a barrier with two callers inside.
    fn open() -> ObjectHarness<DoubleBarrier> {
        let mut harness = ObjectHarness::new(DoubleBarrier::default());
        harness.returns(caller(9), "__concoordinit__", vec![Value::Int(2)]);
        let first = harness.waits(caller(1), "enter", vec![]);
        assert_eq!(harness.returns(caller(2), "enter", vec![]), Value::Bool(true));
        assert_eq!((harness.result_of(first), harness.hold_count(1)), (YES, 1));
        harness
    }

    #[test]
    fn callers_enter_and_leave_together_repeatedly() {
        let mut harness = open();
        let first = harness.waits(caller(1), "leave", vec![]);
        let next = harness.waits(caller(3), "enter", vec![]);
        let after = harness.waits(caller(1), "enter", vec![]);
        assert_eq!(harness.result_of(first), None);
        assert_eq!(harness.returns(caller(2), "leave", vec![]), Value::Bool(true));
        assert_eq!(harness.result_of(first), YES);
        assert_eq!((harness.result_of(next), harness.result_of(after)), (YES, YES));
        assert_eq!(
            (harness.hold_count(1), harness.hold_count(2), harness.hold_count(3)),
            (1, 0, 1)
        );
    }

    #[test]
    fn caller_replaces_one_whose_session_ended() {
        let mut harness = open();
        harness.end_session(1);
        assert_eq!(harness.returns(caller(3), "enter", vec![]), Value::Bool(true));
        let leaver = harness.waits(caller(2), "leave", vec![]);
        harness.end_session(3);
        assert_eq!(harness.result_of(leaver), YES);
        // The barrier is empty, so the next round needs two callers again.
        harness.waits(caller(4), "enter", vec![]);
    }

    #[test]
    fn caller_has_left_but_not_entered_after_timeout() {
        let mut harness = open();
        let call = harness.waits(caller(1), "leave", vec![Value::Int(1)]);
        harness.advance(1_000);
        assert_eq!((harness.result_of(call), harness.hold_count(1)), (NO, 0));
        // One caller has left, so `enter` waits for the next round.
        let call = harness.waits(caller(3), "enter", vec![Value::Int(1)]);
        harness.advance(1_000);
        assert_eq!(harness.result_of(call), NO);
        harness.returns(caller(2), "leave", vec![]);
        let arguments = vec![Value::Int(0)];
        assert_eq!(harness.returns(caller(3), "enter", arguments), Value::Bool(false));
        assert_eq!(harness.returns(caller(9), "n_within", vec![]), Value::Int(0));
    }

    #[test]
    fn caller_can_not_enter_twice_or_leave_without_entering() {
        let mut harness = open();
        assert_eq!(harness.raises(caller(1), "enter", vec![]).0, "RuntimeError");
        assert_eq!(harness.raises(caller(3), "leave", vec![]).0, "RuntimeError");
        let leaver = harness.waits(caller(1), "leave", vec![]);
        assert_eq!(
            harness.raises(caller(9), "__concoordinit__", vec![Value::Int(0)]).0,
            "ValueError"
        );
        harness.returns(caller(9), "__concoordinit__", vec![Value::Int(3)]);
        assert_eq!((harness.result_of(leaver), harness.hold_count(2)), (NO, 0));
    }
}
