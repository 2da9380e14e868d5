//! A lock that many callers can hold for reading, or one for writing.

use std::sync::LazyLock;

use concoord_protocol::call::{CallId, Caller, SessionId};
use concoord_protocol::interface::{INIT, Interface};
use concoord_protocol::value::{Exception, Value};
use serde::{Deserialize, Serialize};

use super::interface_of;
use super::permits::Permits;
use super::wait_queue::WaitQueue;
use super::wait_timeout::WaitTimeout;
use crate::object::BoundCall;
use crate::object::{Context, Object, Output, Reply};

/// The name of the class.
pub const CLASS: &str = concoord_protocol::builtin::READ_WRITE_LOCK;

/// A lock that many callers can hold for reading, or one for writing.
///
/// Waiting calls acquire the lock in their order, and consecutive readers at the same time. So
/// neither writers nor readers starve. A holder is a thread or task of a session. It may acquire
/// the lock again in the same mode, and must release it as often. A writer may also acquire the
/// lock for reading, but not a reader for writing. The lock is released when the session of its
/// holder ends. Its memory grows with the number of holders and waiting calls.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct ReadWriteLock {
    /// At most one. While there is a writer, only it can be a reader.
    writer: Permits,
    readers: Permits,
    waiters: WaitQueue<Mode>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum Mode {
    Read,
    Write,
}

static INTERFACE: LazyLock<&Interface> = LazyLock::new(|| interface_of(CLASS));

impl ReadWriteLock {
    fn acquire(
        &mut self,
        mode: Mode,
        timeout: WaitTimeout,
        context: &mut Context<'_>,
    ) -> Result<Reply, Exception> {
        let caller = context.caller;
        if let Some(token) = self.held(mode).reacquire(caller) {
            return Ok(Reply::Value(token.into()));
        }
        // Two readers that both wait to write would wait for each other.
        if mode == Mode::Write && self.readers.of_caller(caller).is_some() {
            let words = "cannot acquire to write a lock held to read: release it first";
            return Err(Exception::builtin("RuntimeError", words));
        }
        // The writer may read as well. Others don't overtake waiting calls.
        let writes = self.writer.of_caller(caller).is_some();
        if writes || (self.waiters.is_empty() && self.is_open_to(mode)) {
            return Ok(Reply::Value(self.held(mode).grant(caller, context).into()));
        }
        Ok(timeout.wait(context, || self.waiters.join(mode, context)))
    }

    const fn held(&mut self, mode: Mode) -> &mut Permits {
        match mode {
            Mode::Read => &mut self.readers,
            Mode::Write => &mut self.writer,
        }
    }

    /// Returns whether a caller that does not hold the lock could acquire it in this mode.
    fn is_open_to(&self, mode: Mode) -> bool {
        self.writer.is_empty() && (mode == Mode::Read || self.readers.is_empty())
    }

    fn release(&mut self, mode: Mode, context: &mut Context<'_>) -> Result<(), Exception> {
        let token = self.token(mode, context.caller)?;
        self.held(mode).release(token, context);
        self.pass_on(context);
        Ok(())
    }

    fn downgrade(&mut self, context: &mut Context<'_>) -> Result<u64, Exception> {
        let caller = context.caller;
        let written = self.token(Mode::Write, caller)?;
        let read = self.readers.reacquire(caller);
        let token = read.unwrap_or_else(|| self.readers.grant(caller, context));
        self.writer.take(written, context);
        self.pass_on(context);
        Ok(token)
    }

    fn token(&mut self, mode: Mode, caller: Caller) -> Result<u64, Exception> {
        let token = self.held(mode).of_caller(caller);
        token.ok_or_else(|| Exception::builtin("RuntimeError", "cannot release un-acquired lock"))
    }

    /// Grants the lock to the calls that have waited longest, as long as it permits further
    /// holders.
    fn pass_on(&mut self, context: &mut Context<'_>) {
        while let Some(mode) = self.waiters.first().map(|waiter| waiter.request)
            && self.is_open_to(mode)
            && let Some(waiter) = self.waiters.pop()
        {
            let token = self.held(mode).grant(waiter.caller(), context);
            context.answer(waiter.call, Ok(token.into()));
        }
    }

    fn reset(&mut self, context: &mut Context<'_>) {
        self.writer.take_all(context);
        self.readers.take_all(context);
        for waiter in self.waiters.take() {
            context.answer(waiter.call, Ok(Value::Bool(false)));
        }
    }
}

impl Object for ReadWriteLock {
    fn interface(&self) -> &'static Interface {
        &INTERFACE
    }

    fn call(
        &mut self,
        call: &BoundCall<'_>,
        context: &mut Context<'_>,
    ) -> Result<Reply, Exception> {
        match call.method() {
            "acquire_read" => {
                return self.acquire(Mode::Read, WaitTimeout::of_lock(call, 0)?, context);
            }
            "acquire_write" => {
                return self.acquire(Mode::Write, WaitTimeout::of_lock(call, 0)?, context);
            }
            "release_read" => self.release(Mode::Read, context)?,
            "release_write" => self.release(Mode::Write, context)?,
            "downgrade" => return Ok(Reply::Value(self.downgrade(context)?.into())),
            INIT => self.reset(context),
            _ => return Err(call.not_implemented()),
        }
        Ok(Reply::Value(Value::None))
    }

    fn query(&self, call: &BoundCall<'_>) -> Result<Output, Exception> {
        let readers = self.readers.len();
        let locked = !self.writer.is_empty();
        Ok(Output::Value(match call.method() {
            "readers" => readers.into(),
            "locked" => locked.into(),
            "__str__" | "__repr__" => Value::Str(format!(
                "<DReadWriteLock {} readers={readers}>",
                if locked { "locked" } else { "unlocked" }
            )),
            _ => return Err(call.not_implemented()),
        }))
    }

    fn cancelled(&mut self, parked: CallId, context: &mut Context<'_>) {
        self.waiters.remove(parked);
        // If the call was a writer, the readers after it may be able to acquire the lock now.
        self.pass_on(context);
    }

    fn lost(&mut self, session: SessionId, context: &mut Context<'_>) {
        self.writer.lose(session);
        self.readers.lose(session);
        self.pass_on(context);
    }

    fn guards(&self, token: u64) -> bool {
        self.writer.contains(token) || self.readers.contains(token)
    }

    fn describe(&self) -> Vec<(&'static str, Value)> {
        let mut description =
            vec![("readers", self.readers.len().into()), ("waiting", self.waiters.len().into())];
        if let Some(token) = self.writer.oldest() {
            description.push(("writer's token", token.into()));
        }
        description
    }

    fn is_initial(&self) -> bool {
        self.writer.is_empty() && self.readers.is_empty() && self.waiters.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::builtin::tests::harness::{ObjectHarness, caller};

    fn ended(harness: &ObjectHarness<ReadWriteLock>, calls: &[CallId]) -> Vec<bool> {
        calls.iter().map(|call| harness.result_of(*call).is_some()).collect()
    }

    #[test]
    fn waiting_readers_and_writers_acquire_lock_in_order() {
        let mut harness = ObjectHarness::new(ReadWriteLock::default());
        harness.returns(caller(1), "acquire_read", vec![]);
        harness.returns(caller(2), "acquire_read", vec![]);
        let calls = [(3, "acquire_write"), (4, "acquire_read"), (5, "acquire_read")]
            .map(|(session, method)| harness.waits(caller(session), method, vec![]));
        harness.returns(caller(1), "release_read", vec![]);
        assert_eq!(ended(&harness, &calls), [false; 3]);
        harness.returns(caller(2), "release_read", vec![]);
        assert_eq!(ended(&harness, &calls), [true, false, false]);
        harness.returns(caller(3), "release_write", vec![]);
        assert_eq!(ended(&harness, &calls), [true; 3]);
        assert_eq!(harness.returns(caller(9), "readers", vec![]), Value::Int(2));
    }

    #[test]
    fn readers_acquire_lock_after_timeout_of_writer_before_them() {
        let mut harness = ObjectHarness::new(ReadWriteLock::default());
        harness.returns(caller(1), "acquire_read", vec![]);
        harness.waits(caller(2), "acquire_write", vec![true.into(), Value::Int(1)]);
        let reader = harness.waits(caller(3), "acquire_read", vec![]);
        // A reader that acquires the lock again does not wait for the writer, which waits for it.
        harness.returns(caller(1), "acquire_read", vec![]);
        harness.advance(1_000);
        assert_eq!(ended(&harness, &[reader]), [true]);
        assert_eq!((harness.hold_count(1), harness.hold_count(3)), (1, 1));
    }

    #[test]
    fn downgrade_admits_waiting_readers_only() {
        let mut harness = ObjectHarness::new(ReadWriteLock::default());
        let written = harness.returns(caller(1), "acquire_write", vec![]);
        let calls = [(2, "acquire_read"), (3, "acquire_write")]
            .map(|(session, method)| harness.waits(caller(session), method, vec![]));
        let Value::Int(read) = harness.returns(caller(1), "downgrade", vec![]) else { panic!() };
        assert_eq!(ended(&harness, &calls), [true, false]);
        let Value::Int(written) = written else { panic!() };
        assert!(harness.object.guards(read as u64) && !harness.object.guards(written as u64));
        harness.returns(caller(1), "release_read", vec![]);
        harness.end_session(2);
        assert_eq!(ended(&harness, &calls), [true, true]);
    }

    #[test]
    fn writer_may_read_and_continue_after_release_of_writing() {
        let mut harness = ObjectHarness::new(ReadWriteLock::default());
        harness.returns(caller(1), "acquire_write", vec![]);
        harness.returns(caller(1), "acquire_write", vec![]);
        harness.returns(caller(1), "acquire_read", vec![]);
        let reader = harness.waits(caller(2), "acquire_read", vec![]);
        harness.returns(caller(1), "release_write", vec![]);
        assert_eq!(ended(&harness, &[reader]), [false]);
        harness.returns(caller(1), "release_write", vec![]);
        assert_eq!(ended(&harness, &[reader]), [true]);
        let at_once = vec![Value::Bool(false)];
        assert_eq!(harness.returns(caller(3), "acquire_write", at_once), Value::Bool(false));
    }

    #[test]
    fn invalid_calls_raise_runtime_error() {
        let mut harness = ObjectHarness::new(ReadWriteLock::default());
        let words = ("RuntimeError".into(), "cannot release un-acquired lock".into());
        for method in ["release_read", "release_write", "downgrade"] {
            assert_eq!(harness.raises(caller(1), method, vec![]), words);
        }
        harness.returns(caller(1), "acquire_read", vec![]);
        let (name, words) = harness.raises(caller(1), "acquire_write", vec![]);
        assert!(name == "RuntimeError" && words.ends_with("release it first"));
    }
}
