//! Locks that behave like Python's `threading.Lock` and `threading.RLock`. Each acquisition has a
//! fencing token.
//!
//! `tests/golden/lock.txt` shows, message by message, how a client waits for a lock.

use std::sync::LazyLock;

use concoord_protocol::call::{CallId, SessionId};
use concoord_protocol::interface::{INIT, Interface};
use concoord_protocol::value::{Exception, Value};
use serde::{Deserialize, Serialize};

use super::interface_of;
use super::mutex::Mutex;
use super::wait_timeout::WaitTimeout;
use crate::object::BoundCall;
use crate::object::{Context, Object, Output, Reply};

/// The name of the class.
pub const CLASS: &str = concoord_protocol::builtin::LOCK;

/// The name of the class of locks that their holder may acquire again.
pub const REENTRANT: &str = concoord_protocol::builtin::RLOCK;

/// A lock. Waiting calls acquire it in their order.
///
/// As in Python, any thread of the process that holds the lock may release it, so any caller of the
/// same session may. A reentrant lock belongs to a thread or task instead, which may acquire it
/// again and must release it as often.
///
/// Unlike in Python, the lock is released when the session of its holder ends. Its memory grows with
/// the number of waiting calls.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Lock {
    mutex: Mutex,
    is_reentrant: bool,
}

static INTERFACE: LazyLock<&Interface> = LazyLock::new(|| interface_of(CLASS));

static REENTRANT_INTERFACE: LazyLock<&Interface> = LazyLock::new(|| interface_of(REENTRANT));

impl Lock {
    /// Creates a lock that its holder may acquire again.
    #[must_use]
    pub fn reentrant() -> Self {
        Self { is_reentrant: true, ..Self::default() }
    }

    /// Releases the lock for any caller of the session that holds it.
    fn release(&mut self, context: &mut Context<'_>) -> Result<(), Exception> {
        let words = match self.mutex.holder() {
            None => "release unlocked lock",
            // The holder may rely on the lock, so only its own session may release it.
            Some(holder) if holder.caller.session != context.caller.session => {
                "cannot release un-acquired lock"
            }
            Some(_) => {
                self.mutex.give_up(context);
                return Ok(());
            }
        };
        Err(Exception::builtin("RuntimeError", words))
    }
}

impl Object for Lock {
    fn interface(&self) -> &'static Interface {
        if self.is_reentrant { &REENTRANT_INTERFACE } else { &INTERFACE }
    }

    fn call(
        &mut self,
        call: &BoundCall<'_>,
        context: &mut Context<'_>,
    ) -> Result<Reply, Exception> {
        match call.method() {
            "acquire" => {
                let timeout = WaitTimeout::of_lock(call, 0)?;
                return Ok(if self.is_reentrant {
                    self.mutex.acquire_again(timeout, context)
                } else {
                    self.mutex.acquire(timeout, context)
                });
            }
            "release" if self.is_reentrant => self.mutex.release(context)?,
            "release" => self.release(context)?,
            INIT => self.mutex.reset(context),
            _ => return Err(call.not_implemented()),
        }
        Ok(Reply::Value(Value::None))
    }

    fn query(&self, call: &BoundCall<'_>) -> Result<Output, Exception> {
        let levels = self.mutex.holder().map_or(0, |holder| holder.levels);
        let state = if levels == 0 { "unlocked" } else { "locked" };
        Ok(Output::Value(match call.method() {
            "locked" => Value::Bool(levels > 0),
            "__str__" | "__repr__" if self.is_reentrant => {
                Value::Str(format!("<DRLock {state} count={levels}>"))
            }
            "__str__" | "__repr__" => Value::Str(format!("<DLock {state}>")),
            _ => return Err(call.not_implemented()),
        }))
    }

    fn cancelled(&mut self, parked: CallId, _: &mut Context<'_>) {
        self.mutex.cancel(parked);
    }

    fn lost(&mut self, session: SessionId, context: &mut Context<'_>) {
        self.mutex.lose(session, context);
    }

    fn guards(&self, token: u64) -> bool {
        self.mutex.guards(token)
    }

    fn describe(&self) -> Vec<(&'static str, Value)> {
        self.mutex.describe()
    }

    fn is_initial(&self) -> bool {
        self.mutex.is_free()
    }
}

#[cfg(test)]
mod tests {
    use concoord_protocol::call::Caller;

    use super::*;
    use crate::builtin::tests::harness::{ObjectHarness, caller, thread};

    #[test]
    fn waiting_calls_acquire_lock_in_order() {
        let mut harness = ObjectHarness::new(Lock::default());
        assert_eq!(harness.returns(caller(1), "acquire", vec![]), Value::Int(1));
        let second = harness.waits(caller(2), "acquire", vec![]);
        let third = harness.waits(caller(3), "acquire", vec![]);
        let not_held = ("RuntimeError".into(), "cannot release un-acquired lock".into());
        assert_eq!(harness.raises(caller(9), "release", vec![]), not_held);
        let other_thread = Caller { thread: 9, ..caller(1) };
        harness.returns(other_thread, "release", vec![]);
        assert_eq!(harness.result_of(second), Some(&Ok(Value::Int(5))));
        assert_eq!(harness.result_of(third), None);
        assert_eq!((harness.hold_count(1), harness.hold_count(2)), (0, 1));
    }

    #[test]
    fn call_that_timed_out_does_not_acquire_lock() {
        let mut harness = ObjectHarness::new(Lock::default());
        harness.returns(caller(1), "acquire", vec![]);
        let at_once = vec![Value::Bool(true), Value::Int(0)];
        assert_eq!(harness.returns(caller(2), "acquire", at_once), Value::Bool(false));
        let patient = vec![Value::Bool(true), Value::Float(0.5)];
        let call = harness.waits(caller(2), "acquire", patient);
        harness.advance(499);
        assert_eq!(harness.result_of(call), None);
        harness.advance(1);
        assert_eq!(harness.result_of(call), Some(&Ok(Value::Bool(false))));
        harness.returns(caller(1), "release", vec![]);
        assert_eq!(harness.returns(caller(1), "locked", vec![]), Value::Bool(false));
    }

    #[test]
    fn end_of_session_releases_lock_and_cancels_waiting_calls() {
        let mut harness = ObjectHarness::new(Lock::default());
        harness.returns(caller(1), "acquire", vec![]);
        harness.waits(caller(2), "acquire", vec![]);
        let third = harness.waits(caller(3), "acquire", vec![]);
        harness.end_session(2);
        harness.end_session(1);
        assert!(matches!(harness.result_of(third), Some(Ok(Value::Int(_)))));
        let token = harness.object.mutex.holder().unwrap().token;
        assert!(token > 1 && harness.object.guards(token) && !harness.object.guards(1));
    }

    #[test]
    fn errors_are_those_of_python() {
        let mut harness = ObjectHarness::new(Lock::default());
        let runtime = ("RuntimeError".into(), "release unlocked lock".into());
        assert_eq!(harness.raises(caller(1), "release", vec![]), runtime);
        let both = vec![Value::Bool(false), Value::Int(5)];
        let value = ("ValueError".into(), "can't specify a timeout for a non-blocking call".into());
        assert_eq!(harness.raises(caller(1), "acquire", both), value);
    }

    #[test]
    fn reentrant_lock_is_free_after_as_many_releases_as_acquisitions() {
        let mut harness = ObjectHarness::new(Lock::reentrant());
        let token = harness.returns(caller(1), "acquire", vec![]);
        assert_eq!(harness.returns(caller(1), "acquire", vec![]), token);
        let other = harness.waits(caller(2), "acquire", vec![]);
        assert_eq!(
            harness.returns(caller(3), "__repr__", vec![]),
            "<DRLock locked count=2>".into()
        );
        harness.returns(caller(1), "release", vec![]);
        assert_eq!(harness.result_of(other), None);
        harness.returns(caller(1), "release", vec![]);
        assert!(matches!(harness.result_of(other), Some(Ok(Value::Int(2..)))));
        assert_eq!((harness.hold_count(1), harness.hold_count(2)), (0, 1));
    }

    #[test]
    fn threads_of_one_session_are_different_holders_of_a_reentrant_lock() {
        let mut harness = ObjectHarness::new(Lock::reentrant());
        harness.returns(thread(1, 7), "acquire", vec![]);
        let words = ("RuntimeError".into(), "cannot release un-acquired lock".into());
        assert_eq!(harness.raises(thread(1, 8), "release", vec![]), words);
        let at_once = vec![Value::Bool(false)];
        assert_eq!(harness.returns(thread(1, 8), "acquire", at_once), Value::Bool(false));
        let other = harness.waits(thread(1, 8), "acquire", vec![]);
        harness.returns(thread(1, 7), "release", vec![]);
        assert!(harness.result_of(other).is_some());
        assert_eq!(harness.raises(thread(1, 7), "release", vec![]), words);
    }

    #[test]
    fn end_of_session_releases_reentrant_lock_completely() {
        let mut harness = ObjectHarness::new(Lock::reentrant());
        harness.returns(caller(1), "acquire", vec![]);
        let Value::Int(token) = harness.returns(caller(1), "acquire", vec![]) else { panic!() };
        let other = harness.waits(caller(2), "acquire", vec![]);
        harness.end_session(1);
        assert!(harness.result_of(other).is_some());
        assert!(!harness.object.guards(token as u64));
        harness.returns(caller(2), "release", vec![]);
        assert_eq!(harness.returns(caller(3), "locked", vec![]), Value::Bool(false));
    }
}
