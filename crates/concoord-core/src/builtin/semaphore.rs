//! Permits that callers acquire and release. The classes behave like Python's `threading.Semaphore`
//! and `threading.BoundedSemaphore`.

use std::sync::LazyLock;

use concoord_protocol::call::{Call, CallId, Caller, SessionId};
use concoord_protocol::interface::{INIT, Interface};
use concoord_protocol::operation::Operation;
use concoord_protocol::value::{EncodedArguments, Exception, Value};
use concoord_protocol::version::Version;
use serde::{Deserialize, Serialize};

use super::interface_of;
use super::permits::Permits;
use super::wait_queue::WaitQueue;
use super::wait_timeout::WaitTimeout;
use crate::object::{BoundCall, Warning};
use crate::object::{Context, Object, Output, Reply};

/// The name of the class.
pub const CLASS: &str = concoord_protocol::builtin::SEMAPHORE;

/// The name of the class of semaphores that can't be released more often than they were acquired.
pub const BOUNDED: &str = concoord_protocol::builtin::BOUNDED_SEMAPHORE;

/// A number of permits, one at first. Waiting calls acquire permits in their order. Each held
/// permit has a fencing token.
///
/// As in Python, any caller may release. Unlike in Python, the permits of a session are released
/// when it ends. A release returns the first of these that exists:
///
/// 1. the permit whose token guards the call;
/// 2. the latest permit of the caller;
/// 3. the latest permit of the session;
/// 4. the permit that has been held longest;
/// 5. a new one, unless the semaphore is bounded.
///
/// After 2 comes a permit that a reset has taken from the caller. Its release frees nothing, and
/// returns `False`, which clients report as a loss. If another caller releases in its place, that
/// looks like a signal, so it only gets a warning.
///
/// So a semaphore does not grow if one client only acquires and another only releases. Its memory
/// grows with the number of held permits and waiting calls.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Semaphore {
    /// The number of free permits. No call waits while it is positive.
    value: u64,
    /// The initial number of permits.
    limit: u64,
    /// Whether the number of permits never exceeds the initial one.
    is_bounded: bool,
    held: Permits,
    waiters: WaitQueue<()>,
}

static INTERFACE: LazyLock<&Interface> = LazyLock::new(|| interface_of(CLASS));

static BOUNDED_INTERFACE: LazyLock<&Interface> = LazyLock::new(|| interface_of(BOUNDED));

impl Default for Semaphore {
    fn default() -> Self {
        Self {
            value: 1,
            limit: 1,
            is_bounded: false,
            held: Permits::default(),
            waiters: WaitQueue::default(),
        }
    }
}

impl Semaphore {
    /// Creates a semaphore that can't be released more often than it was acquired.
    #[must_use]
    pub fn bounded() -> Self {
        Self { is_bounded: true, ..Self::default() }
    }

    fn initialise(
        &mut self,
        call: &BoundCall<'_>,
        context: &mut Context<'_>,
    ) -> Result<(), Exception> {
        let value = match either(call, 0, 1)? {
            None => 1,
            Some(value) => u64::try_from(value)
                .map_err(|_| value_error("semaphore initial value must be >= 0"))?,
        };
        if context.step.version >= Version::V4 {
            self.held.revoke_all(context);
        } else {
            self.held.take_all(context);
        }
        for waiter in self.waiters.take() {
            context.answer(waiter.call, Ok(Value::Bool(false)));
        }
        self.value = value;
        self.limit = value;
        Ok(())
    }

    fn acquire(&mut self, timeout: WaitTimeout, context: &mut Context<'_>) -> Reply {
        if self.value == 0 {
            return timeout.wait(context, || self.waiters.join((), context));
        }
        self.value -= 1;
        Reply::Value(self.held.grant(context.caller, context).into())
    }

    fn release(&mut self, n: i64, context: &mut Context<'_>) -> Result<Value, Exception> {
        let n = match u64::try_from(n) {
            Ok(n) if n > 0 => n,
            Ok(_) | Err(_) => return Err(value_error("n must be one or more")),
        };
        if self.is_bounded && n > self.held.len() as u64 {
            return Err(value_error("Semaphore released too many times"));
        }
        let Some(value) = self.value.checked_add(n).filter(|value| *value <= VALUE_MAX) else {
            return Err(Exception::builtin(
                "OverflowError",
                "a semaphore has at most 2**63 - 1 permits",
            ));
        };
        // As in Python, a caller may release more permits than were acquired. These are new ones.
        let mut lost = 0;
        for _ in 0..n {
            match self.take_back(context.caller, context) {
                TakenBack::Held => {}
                TakenBack::Revoked => lost += 1,
                TakenBack::Nothing => break,
            }
        }
        self.value = value - lost;
        self.pass_on(context);
        Ok(if lost > 0 { Value::Bool(false) } else { Value::None })
    }

    /// Takes back one permit, chosen as [`Semaphore`] describes.
    fn take_back(&mut self, caller: Caller, context: &mut Context<'_>) -> TakenBack {
        let held = &mut self.held;
        let named = context.guard.take().filter(|token| held.contains(*token));
        let own = named.or_else(|| held.of_caller(caller));
        if own.is_none() && held.forget_revoked(caller) {
            return TakenBack::Revoked;
        }
        let token = own.or_else(|| held.of_session(caller.session)).or_else(|| held.oldest());
        let Some(token) = token else { return TakenBack::Nothing };
        held.take(token, context);
        TakenBack::Held
    }

    /// Grants the free permits to the calls that have waited longest.
    fn pass_on(&mut self, context: &mut Context<'_>) {
        while self.value > 0
            && let Some(waiter) = self.waiters.pop()
        {
            self.value -= 1;
            let token = self.held.grant(waiter.caller(), context);
            context.answer(waiter.call, Ok(token.into()));
        }
    }
}

/// What a release has found.
enum TakenBack {
    Held,
    Revoked,
    Nothing,
}

/// Maximum number of permits, so that it fits into an `i64`.
const VALUE_MAX: u64 = i64::MAX as u64;

/// Returns the value of two parameters that are names for the same number. `one` and `other` are
/// their positions.
///
/// # Errors
/// `TypeError` if the call sets both, or if the value is no int.
pub(super) fn either(
    call: &BoundCall<'_>,
    one: usize,
    other: usize,
) -> Result<Option<i64>, Exception> {
    match (is_given(call, one), is_given(call, other)) {
        (true, true) => {
            let words = "two arguments set the same number";
            Err(Exception::builtin("TypeError", words))
        }
        (true, false) => call.small_int(one),
        (false, true) => call.small_int(other),
        (false, false) => Ok(None),
    }
}

/// Returns the argument of a call of `release`, if it is valid.
fn released_count(call: &Call) -> Option<usize> {
    let arguments = EncodedArguments::split(&call.arguments).ok()?;
    let count = match (&arguments.positional[..], &arguments.keyword[..]) {
        ([], []) => return Some(1),
        ([count], []) | ([], [("n", count)]) => count,
        _ => return None,
    };
    let count = Value::decode(count).ok()?;
    if let Value::Int(count) = count {
        count.try_into().ok()
    } else {
        (count == Value::Bool(true)).then_some(1)
    }
}

fn is_given(call: &BoundCall<'_>, at: usize) -> bool {
    call.value(at).is_some_and(|value| *value != Value::None)
}

fn value_error(words: &str) -> Exception {
    Exception::builtin("ValueError", words)
}

impl Object for Semaphore {
    fn interface(&self) -> &'static Interface {
        if self.is_bounded { &BOUNDED_INTERFACE } else { &INTERFACE }
    }

    fn call(
        &mut self,
        call: &BoundCall<'_>,
        context: &mut Context<'_>,
    ) -> Result<Reply, Exception> {
        match call.method() {
            "acquire" => return Ok(self.acquire(WaitTimeout::of_semaphore(call)?, context)),
            "release" => {
                return self.release(call.small_int(0)?.unwrap_or(1), context).map(Reply::Value);
            }
            INIT => self.initialise(call, context)?,
            _ => return Err(call.not_implemented()),
        }
        Ok(Reply::Value(Value::None))
    }

    fn query(&self, call: &BoundCall<'_>) -> Result<Output, Exception> {
        let bounded = if self.is_bounded { "Bounded" } else { "" };
        Ok(Output::Value(match call.method() {
            "getvalue" => self.value.into(),
            "__str__" | "__repr__" => {
                Value::Str(format!("<D{bounded}Semaphore count={}>", self.value))
            }
            _ => return Err(call.not_implemented()),
        }))
    }

    fn warning(&self, call: &Call, is_open: &dyn Fn(SessionId) -> bool) -> Option<Warning> {
        if matches!(Operation::of(&call.method), Some(Operation::Remove | Operation::Erase)) {
            let is_in_use =
                !self.held.is_empty() || self.held.revoked_callers().any(|it| is_open(it.session));
            return is_in_use.then_some(Warning::RemovedPermits);
        }
        if call.method == INIT {
            let mut forgotten = self.held.forgotten_by_reset();
            let is_in_use = forgotten.any(|(caller, _)| is_open(caller.session));
            return is_in_use.then_some(Warning::ForgottenPermits);
        }
        if call.method != "release" || !self.held.has_revoked() {
            return None;
        }
        let caller = Caller { session: call.session, thread: call.thread };
        let count = released_count(call)?;
        let is_named = call.guard.as_ref().is_some_and(|guard| {
            guard.object.name == call.object.name && self.held.contains(guard.token)
        });
        let is_own = (is_named && count == 1) || self.held.has_at_least(caller, count);
        let is_refused = self.is_bounded && count > self.held.len();
        if is_own || is_refused {
            return None;
        }
        let mut revoked = self.held.revoked_callers();
        revoked
            .any(|other| other != caller && is_open(other.session))
            .then_some(Warning::ForeignRelease)
    }

    fn cancelled(&mut self, parked: CallId, _: &mut Context<'_>) {
        self.waiters.remove(parked);
    }

    fn lost(&mut self, session: SessionId, context: &mut Context<'_>) {
        self.value = self.value.saturating_add(self.held.lose(session) as u64);
        self.pass_on(context);
    }

    fn guards(&self, token: u64) -> bool {
        self.held.contains(token)
    }

    fn limit(&self) -> Option<(&'static str, u64)> {
        Some(("value", self.limit))
    }

    fn describe(&self) -> Vec<(&'static str, Value)> {
        vec![
            ("free", self.value.into()),
            ("held", self.held.len().into()),
            ("waiting", self.waiters.len().into()),
        ]
    }

    fn is_initial(&self) -> bool {
        let is_unused = self.held.is_empty() && !self.held.has_revoked() && self.waiters.is_empty();
        self.value == 1 && self.limit == 1 && is_unused
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::builtin::tests::harness::{ObjectHarness, caller, thread};

    fn with(value: i64) -> ObjectHarness<Semaphore> {
        let mut harness = ObjectHarness::new(Semaphore::default());
        harness.returns(caller(9), "__concoordinit__", vec![Value::Int(value)]);
        harness
    }

    fn text(harness: &mut ObjectHarness<Semaphore>) -> Value {
        harness.returns(caller(9), "__repr__", vec![])
    }

    fn tokens(harness: &ObjectHarness<Semaphore>) -> Vec<i64> {
        let ends = harness.results.iter().map(|(_, end)| match end {
            Ok(Value::Int(token)) => *token,
            other => panic!("{other:?}"),
        });
        ends.collect()
    }

    #[test]
    fn str_shows_free_permits_as_in_tutorial() {
        let mut harness = ObjectHarness::new(Semaphore::default());
        harness.returns(caller(1), "acquire", vec![]);
        assert_eq!(text(&mut harness), "<DSemaphore count=0>".into());
        harness.returns(caller(1), "release", vec![]);
        assert_eq!(text(&mut harness), "<DSemaphore count=1>".into());
    }

    #[test]
    fn release_of_many_permits_gives_each_call_own_token() {
        let mut harness = with(0);
        let calls = [1, 2, 3, 4].map(|session| harness.waits(caller(session), "acquire", vec![]));
        harness.returns(caller(9), "release", vec![Value::Int(3)]);
        let tokens = tokens(&harness);
        assert!(tokens.is_sorted_by(|one, next| one < next) && tokens.len() == 3);
        assert_eq!(harness.result_of(calls[3]), None);
        harness.end_session(2);
        assert!(
            !harness.object.guards(tokens[1] as u64) && harness.object.guards(tokens[2] as u64)
        );
        let next = match harness.result_of(calls[3]) {
            Some(Ok(Value::Int(token))) => *token,
            other => panic!("{other:?}"),
        };
        assert!(next > tokens[2]);
    }

    #[test]
    fn release_returns_permit_of_caller_then_session_then_oldest() {
        let mut harness = with(4);
        let mut acquire = |caller| {
            let token = harness.returns(caller, "acquire", vec![]);
            let Value::Int(token) = token else { panic!("{token:?}") };
            token as u64
        };
        let [a, b, c, d] = [caller(1), thread(2, 1), thread(2, 2), thread(2, 2)].map(&mut acquire);
        let mut held = |release| {
            harness.returns(release, "release", vec![]);
            [a, b, c, d].map(|token| harness.object.guards(token))
        };
        assert_eq!(held(thread(2, 2)), [true, true, true, false]);
        assert_eq!(held(thread(2, 3)), [true, true, false, false]);
        assert_eq!(held(caller(3)), [false, true, false, false]);
        assert_eq!(held(caller(3)), [false; 4]);
        assert_eq!(held(caller(3)), [false; 4]);
        assert_eq!(text(&mut harness), "<DSemaphore count=5>".into());
    }

    #[test]
    fn semaphore_does_not_grow_if_other_session_releases() {
        let mut harness = with(0);
        for _ in 0..100 {
            harness.returns(caller(1), "release", vec![]);
            harness.returns(caller(2), "acquire", vec![]);
        }
        assert_eq!((harness.hold_count(2), harness.object.held.len()), (1, 1));
    }

    #[test]
    fn bounded_semaphore_refuses_too_many_releases() {
        let mut harness = ObjectHarness::new(Semaphore::bounded());
        harness.returns(caller(9), "__concoordinit__", vec![Value::None, Value::Int(2)]);
        let words = ("ValueError".into(), "Semaphore released too many times".into());
        assert_eq!(harness.raises(caller(1), "release", vec![]), words);
        harness.returns(caller(1), "acquire", vec![]);
        assert_eq!(harness.raises(caller(1), "release", vec![Value::Int(2)]), words);
        assert_eq!(text(&mut harness), "<DBoundedSemaphore count=1>".into());
        harness.end_session(1);
        assert_eq!(harness.raises(caller(1), "release", vec![]), words);
    }

    #[test]
    fn reset_remembers_all_permits_that_it_takes() {
        let mut harness = with(1500);
        for _ in 0..1500 {
            harness.returns(caller(1), "acquire", vec![]);
        }
        harness.returns(caller(9), "__concoordinit__", vec![Value::Int(2)]);
        harness.returns(caller(1), "release", vec![Value::Int(1500)]);
        assert_eq!(text(&mut harness), "<DSemaphore count=2>".into());
    }

    #[test]
    fn errors_are_those_of_python() {
        let mut harness = with(1);
        let value = |words: &str| ("ValueError".to_owned(), words.to_owned());
        let mut raises = |method, arguments| harness.raises(caller(1), method, arguments);
        let n = value("n must be one or more");
        assert_eq!(raises("release", vec![Value::Int(0)]), n);
        let initial = value("semaphore initial value must be >= 0");
        assert_eq!(raises("__concoordinit__", vec![Value::Int(-1)]), initial);
        let both = vec![Value::Bool(false), Value::Int(1)];
        let words = value("can't specify timeout for non-blocking acquire");
        assert_eq!(raises("acquire", both), words);
        assert_eq!(raises("release", vec![Value::Int(i64::MAX)]).0, "OverflowError");
    }

    #[test]
    fn acquire_does_not_wait_without_positive_timeout() {
        let mut harness = with(0);
        for timeout in [Value::Int(0), Value::Int(-1), Value::Float(-0.5)] {
            let arguments = vec![Value::Bool(true), timeout];
            assert_eq!(harness.returns(caller(1), "acquire", arguments), Value::Bool(false));
        }
        let call = harness.waits(caller(1), "acquire", vec![Value::Bool(true), Value::Float(0.25)]);
        harness.advance(250);
        assert_eq!(harness.result_of(call), Some(&Ok(Value::Bool(false))));
        harness.returns(caller(1), "release", vec![]);
        assert_eq!(text(&mut harness), "<DSemaphore count=1>".into());
    }
}
