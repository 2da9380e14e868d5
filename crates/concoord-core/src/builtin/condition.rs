//! A condition variable with its own lock. It behaves like Python's `threading.Condition`.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use concoord_protocol::call::{CallId, SessionId};
use concoord_protocol::interface::{INIT, Interface};
use concoord_protocol::value::{Exception, Value};
use serde::{Deserialize, Serialize};

use super::interface_of;
use super::mutex::{Claim, ClaimResult, Mutex, initialised};
use super::wait_queue::{WaitQueue, Waiter};
use super::wait_timeout::WaitTimeout;
use crate::object::BoundCall;
use crate::object::{Context, Object, Output, Reply};

/// The name of the class.
pub const CLASS: &str = concoord_protocol::builtin::CONDITION;

/// A reentrant lock, and a queue of calls that have released it to wait for a notification.
///
/// A call that is notified or times out waits for the lock again. It returns as soon as it holds
/// the lock as often as before. If its session ends before that, the notification goes to the next
/// waiting call. The memory of the object grows with the number of waiting calls.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Condition {
    mutex: Mutex,
    /// Calls that wait for a notification.
    sleeping: WaitQueue<Sleep>,
    /// The calls that time out, by the number of their timer.
    timers: BTreeMap<u64, CallId>,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
struct Sleep {
    /// How often the caller held the lock.
    levels: u64,
    timer: Option<u64>,
}

static INTERFACE: LazyLock<&Interface> = LazyLock::new(|| interface_of(CLASS));

impl Condition {
    fn initialise(
        &mut self,
        call: &BoundCall<'_>,
        context: &mut Context<'_>,
    ) -> Result<(), Exception> {
        if call.value(0).is_some_and(|lock| *lock != Value::None) {
            let words = "Condition.__concoordinit__() takes no lock: a condition has its own";
            return Err(Exception::builtin("TypeError", words));
        }
        self.mutex.reset(context);
        for sleeper in self.sleeping.take() {
            context.answer(sleeper.call, Err(initialised()));
        }
        for timer in std::mem::take(&mut self.timers).into_keys() {
            context.cancel_timer(timer);
        }
        Ok(())
    }

    fn wait(
        &mut self,
        timeout: WaitTimeout,
        context: &mut Context<'_>,
    ) -> Result<Reply, Exception> {
        self.check_held("wait on", context)?;
        let timer = match timeout {
            WaitTimeout::None => return Ok(self.yield_lock(context)),
            WaitTimeout::Ms(ms) => Some(ms),
            WaitTimeout::Forever => None,
        };
        // The number of the step is a unique timer number, since one step has only one `wait`.
        let timer = timer.map(|ms| (context.step.number, context.after(ms)));
        if let Some((timer, at)) = timer {
            self.timers.insert(timer, context.call);
            context.set_timer(timer, at);
        }
        let levels = self.mutex.holder().map_or(1, |holder| holder.levels);
        self.sleeping.join(Sleep { levels, timer: timer.map(|(timer, _)| timer) }, context);
        self.mutex.give_up(context);
        Ok(Reply::Parked { until: None })
    }

    /// Handles `wait` with a timeout of 0. Calls that wait for the lock acquire it first.
    fn yield_lock(&mut self, context: &mut Context<'_>) -> Reply {
        // No other call could use the lock meanwhile.
        if self.mutex.waiting() == 0 {
            return Reply::Value(Value::Bool(false));
        }
        let levels = self.mutex.holder().map_or(1, |holder| holder.levels);
        self.mutex.give_up(context);
        let claim = Claim { levels, result: ClaimResult::Notified(false) };
        self.mutex.reclaim(Waiter::of(claim, context), context);
        Reply::Parked { until: None }
    }

    fn notify(&mut self, n: u64, context: &mut Context<'_>) {
        for _ in 0..n.min(self.sleeping.len() as u64) {
            if let Some(sleeper) = self.sleeping.pop() {
                self.wake(sleeper, true, context);
            }
        }
    }

    /// Ends the wait for a notification. The call now waits for the lock.
    fn wake(&mut self, sleeper: Waiter<Sleep>, notified: bool, context: &mut Context<'_>) {
        self.cancel_timer(sleeper.request, context);
        let claim =
            Claim { levels: sleeper.request.levels, result: ClaimResult::Notified(notified) };
        self.mutex.reclaim(sleeper.with_request(claim), context);
    }

    fn cancel_timer(&mut self, sleep: Sleep, context: &mut Context<'_>) {
        if let Some(timer) = sleep.timer
            && self.timers.remove(&timer).is_some()
        {
            context.cancel_timer(timer);
        }
    }

    fn check_held(&self, what_for: &str, context: &Context<'_>) -> Result<(), Exception> {
        if self.mutex.is_held_by(context.caller) {
            return Ok(());
        }
        let words = format!("cannot {what_for} un-acquired lock");
        Err(Exception::builtin("RuntimeError", words))
    }
}

impl Object for Condition {
    fn interface(&self) -> &'static Interface {
        &INTERFACE
    }

    fn call(
        &mut self,
        call: &BoundCall<'_>,
        context: &mut Context<'_>,
    ) -> Result<Reply, Exception> {
        match call.method() {
            "acquire" => {
                return Ok(self.mutex.acquire_again(WaitTimeout::of_lock(call, 0)?, context));
            }
            "release" => self.mutex.release(context)?,
            "release_all" => {
                self.check_held("release", context)?;
                self.mutex.give_up(context);
            }
            "wait" => return self.wait(WaitTimeout::of_wait(call, 0)?, context),
            "notify" => {
                let n = call.small_int(0)?.unwrap_or(1);
                self.check_held("notify on", context)?;
                self.notify(u64::try_from(n).unwrap_or(0), context);
            }
            "notify_all" | "notifyAll" => {
                self.check_held("notify on", context)?;
                self.notify(u64::MAX, context);
            }
            INIT => self.initialise(call, context)?,
            _ => return Err(call.not_implemented()),
        }
        Ok(Reply::Value(Value::None))
    }

    fn query(&self, call: &BoundCall<'_>) -> Result<Output, Exception> {
        let holder = self.mutex.holder();
        let state = if holder.is_some() { "locked" } else { "unlocked" };
        Ok(Output::Value(match call.method() {
            "locked" => holder.is_some().into(),
            "gettoken" => holder.map_or(Value::None, |holder| holder.token.into()),
            "__str__" | "__repr__" => {
                Value::Str(format!("<DCondition {state} waiting={}>", self.sleeping.len()))
            }
            _ => return Err(call.not_implemented()),
        }))
    }

    fn cancelled(&mut self, parked: CallId, context: &mut Context<'_>) {
        // A call that was notified and is still waiting for the lock passes its notification on.
        if let Some(sleeper) = self.sleeping.remove(parked) {
            self.cancel_timer(sleeper.request, context);
        } else if let Some(Claim { result: ClaimResult::Notified(true), .. }) =
            self.mutex.cancel(parked)
        {
            self.notify(1, context);
        }
    }

    fn lost(&mut self, session: SessionId, context: &mut Context<'_>) {
        self.mutex.lose(session, context);
    }

    fn timer_fired(&mut self, timer: u64, context: &mut Context<'_>) {
        if let Some(call) = self.timers.remove(&timer)
            && let Some(sleeper) = self.sleeping.remove(call)
        {
            self.wake(sleeper, false, context);
        }
    }

    fn guards(&self, token: u64) -> bool {
        self.mutex.guards(token)
    }

    fn describe(&self) -> Vec<(&'static str, Value)> {
        let mut description = vec![("waiting to be notified", Value::from(self.sleeping.len()))];
        description.extend(self.mutex.describe());
        description
    }

    fn is_initial(&self) -> bool {
        self.mutex.is_free() && self.sleeping.is_empty() && self.timers.is_empty()
    }
}

#[cfg(test)]
mod tests;
