//! The part that all locks share: one holder at a time, and a queue of waiting calls.

use concoord_protocol::call::{CallId, Caller, SessionId};
use concoord_protocol::value::{Exception, Value};
use serde::{Deserialize, Serialize};

use super::wait_queue::{WaitQueue, Waiter};
use super::wait_timeout::WaitTimeout;
use crate::object::{Context, Reply};

/// A lock with one holder at a time. No call waits while it is free.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Mutex {
    holder: Option<Holder>,
    waiters: WaitQueue<Claim>,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Holder {
    pub(crate) caller: Caller,
    pub(crate) token: u64,
    /// How often the caller has acquired the lock and not released it.
    pub(crate) levels: u64,
}

/// What a waiting call gets.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Claim {
    /// The `levels` of the new holder.
    pub(crate) levels: u64,
    pub(crate) result: ClaimResult,
}

/// What a waiting call returns after it has acquired the lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum ClaimResult {
    /// The fencing token, for `acquire`.
    Token,
    /// Whether the call was notified, for `wait` of a condition. It had released the lock to wait.
    Notified(bool),
}

impl Mutex {
    pub(crate) const fn holder(&self) -> Option<&Holder> {
        self.holder.as_ref()
    }

    /// Returns whether the lock has no holder. Then it has no waiting calls either.
    pub(crate) const fn is_free(&self) -> bool {
        self.holder.is_none()
    }

    pub(crate) fn is_held_by(&self, caller: Caller) -> bool {
        self.holder.is_some_and(|holder| holder.caller == caller)
    }

    pub(crate) fn guards(&self, token: u64) -> bool {
        self.holder.is_some_and(|holder| holder.token == token)
    }

    pub(crate) fn waiting(&self) -> usize {
        self.waiters.len()
    }

    /// Acquires the lock for the caller of this step, or waits for it. Even the holder waits.
    pub(crate) fn acquire(&mut self, timeout: WaitTimeout, context: &mut Context<'_>) -> Reply {
        if self.holder.is_none() {
            return Reply::Value(self.grant(context.caller, 1, context).into());
        }
        let claim = Claim { levels: 1, result: ClaimResult::Token };
        timeout.wait(context, || self.waiters.join(claim, context))
    }

    /// Does the same, but the holder acquires the lock once more.
    pub(crate) fn acquire_again(
        &mut self,
        timeout: WaitTimeout,
        context: &mut Context<'_>,
    ) -> Reply {
        match &mut self.holder {
            Some(holder) if holder.caller == context.caller => {
                holder.levels += 1;
                Reply::Value(holder.token.into())
            }
            _ => self.acquire(timeout, context),
        }
    }

    /// Acquires the lock for a call that is already parked, now or as soon as it is the first in
    /// the queue.
    pub(crate) fn reclaim(&mut self, waiter: Waiter<Claim>, context: &mut Context<'_>) {
        if self.holder.is_some() {
            self.waiters.push(waiter);
        } else {
            self.grant_to(waiter, context);
        }
    }

    /// Releases the lock once for the caller of this step.
    ///
    /// # Errors
    /// The `RuntimeError` of Python if the caller does not hold the lock.
    pub(crate) fn release(&mut self, context: &mut Context<'_>) -> Result<(), Exception> {
        match &mut self.holder {
            Some(holder) if holder.caller == context.caller => {
                holder.levels -= 1;
                if holder.levels == 0 {
                    self.give_up(context);
                }
                Ok(())
            }
            _ => Err(Exception::builtin("RuntimeError", "cannot release un-acquired lock")),
        }
    }

    /// Releases the lock completely. The call that has waited longest acquires it.
    pub(crate) fn give_up(&mut self, context: &mut Context<'_>) -> Option<Holder> {
        let holder = self.holder.take()?;
        context.free(holder.caller.session);
        self.pass_on(context);
        Some(holder)
    }

    /// Releases the lock completely, and ends all waiting calls without it.
    pub(crate) fn reset(&mut self, context: &mut Context<'_>) {
        if let Some(holder) = self.holder.take() {
            context.free(holder.caller.session);
        }
        for waiter in self.waiters.take() {
            let result = match waiter.request.result {
                ClaimResult::Token => Ok(Value::Bool(false)),
                // `wait` of a condition can't return without the lock.
                ClaimResult::Notified(_) => Err(initialised()),
            };
            context.answer(waiter.call, result);
        }
    }

    /// Cancels a waiting call. Returns its claim.
    pub(crate) fn cancel(&mut self, call: CallId) -> Option<Claim> {
        self.waiters.remove(call).map(|waiter| waiter.request)
    }

    /// Releases the lock if a caller of the ended session holds it.
    pub(crate) fn lose(&mut self, session: SessionId, context: &mut Context<'_>) {
        if self.holder.is_some_and(|holder| holder.caller.session == session) {
            self.holder = None;
            self.pass_on(context);
        }
    }

    pub(crate) fn describe(&self) -> Vec<(&'static str, Value)> {
        let mut description = vec![("waiting", Value::from(self.waiters.len()))];
        if let Some(Holder { caller, token, levels }) = self.holder {
            description.push(("session", caller.session.0.into()));
            description.push(("thread", caller.thread.into()));
            description.push(("token", token.into()));
            description.push(("levels", levels.into()));
        }
        description
    }

    fn pass_on(&mut self, context: &mut Context<'_>) {
        if let Some(waiter) = self.waiters.pop() {
            self.grant_to(waiter, context);
        }
    }

    fn grant_to(&mut self, waiter: Waiter<Claim>, context: &mut Context<'_>) {
        let token = self.grant(waiter.caller(), waiter.request.levels, context);
        let value = match waiter.request.result {
            ClaimResult::Token => token.into(),
            ClaimResult::Notified(notified) => notified.into(),
        };
        context.answer(waiter.call, Ok(value));
    }

    fn grant(&mut self, caller: Caller, levels: u64, context: &mut Context<'_>) -> u64 {
        let token = context.token();
        self.holder = Some(Holder { caller, token, levels });
        context.hold(caller.session);
        token
    }
}

/// The exception of calls that can't return normally after the object was initialized again.
pub(crate) fn initialised() -> Exception {
    Exception::builtin("RuntimeError", "it was initialised anew while the call waited")
}
