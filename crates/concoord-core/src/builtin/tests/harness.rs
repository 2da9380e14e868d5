//! Test support: runs one object without a cluster.
//!
//! The harness simulates calls of several sessions and a clock, and processes the effects of the
//! object as the state machine does. After each step it checks the rules of [`Object`].

use std::collections::BTreeMap;

use concoord_protocol::call::{CallId, Caller, SessionId};
use concoord_protocol::value::{Arguments, Exception, Value};

use crate::object::{Context, Object, ObjectEffect, Output, Reply, Step};

pub(crate) type CallResult = Result<Value, Exception>;

pub(crate) struct ObjectHarness<O: ?Sized> {
    pub(crate) object: Box<O>,
    /// Whether the object is replaced by its restored snapshot after each step.
    restores: bool,
    step: Step,
    sequence: u64,
    /// The parked calls, with the times at which they time out.
    parked: BTreeMap<CallId, Option<u64>>,
    /// The timers, with the times at which they fire.
    timers: BTreeMap<u64, u64>,
    /// The number of things that each session holds.
    held: BTreeMap<SessionId, u64>,
    /// The results of parked calls, in order.
    pub(crate) results: Vec<(CallId, CallResult)>,
    /// The changes that watchers would receive.
    pub(crate) notified: Vec<Value>,
}

/// Returns the first thread of a session.
pub(crate) const fn caller(session: u64) -> Caller {
    Caller { session: SessionId(session), thread: 0 }
}

/// Returns this thread of a session.
pub(crate) const fn thread(session: u64, thread: u64) -> Caller {
    Caller { session: SessionId(session), thread }
}

impl<O: Object> ObjectHarness<O> {
    pub(crate) fn new(object: O) -> Self {
        Self { restores: true, ..Self::without_restores(Box::new(object)) }
    }
}

impl<O: Object + ?Sized> ObjectHarness<O> {
    /// Creates a harness whose object keeps what no snapshot contains: its unsaved changes.
    pub(crate) fn without_restores(object: Box<O>) -> Self {
        Self {
            object,
            restores: false,
            step: Step { time_ms: 1_800_000_000_000, ..Step::default() },
            sequence: 0,
            parked: BTreeMap::new(),
            timers: BTreeMap::new(),
            held: BTreeMap::new(),
            results: Vec::new(),
            notified: Vec::new(),
        }
    }

    /// Calls a method. Returns `Err` with the id of the call if it is parked.
    pub(crate) fn call(
        &mut self,
        caller: Caller,
        method: &str,
        positional: Vec<Value>,
    ) -> Result<CallResult, CallId> {
        let arguments = Arguments { positional, keyword: vec![] };
        self.sequence += 1;
        let call = CallId { session: caller.session, sequence: self.sequence };
        let before = self.object.snapshot();
        let made = self.step(call, caller.thread, |object, context| {
            if object.interface().is_read_only(method) {
                return object.read(method, &arguments).map(Reply::Value);
            }
            object.apply(method, &arguments, context)
        });
        match made {
            Ok(Reply::Value(value)) => Ok(Ok(value)),
            Ok(Reply::Encoded(bytes)) => Ok(Ok(Value::decode(&bytes).unwrap())),
            Ok(Reply::Parked { until }) => {
                // A call may park and be answered in the same step.
                if !self.results.iter().any(|(ended, _)| *ended == call) {
                    self.parked.insert(call, until);
                }
                Err(call)
            }
            Err(exception) => {
                assert_eq!(
                    before,
                    self.object.snapshot(),
                    "{method} raised and changed the object"
                );
                Ok(Err(exception))
            }
        }
    }

    /// Calls a method that must return at once. Returns its result.
    pub(crate) fn returns(
        &mut self,
        caller: Caller,
        method: &str,
        positional: Vec<Value>,
    ) -> Value {
        self.call(caller, method, positional)
            .unwrap_or_else(|call| panic!("{method} waits as {call:?}"))
            .unwrap_or_else(|exception| panic!("{method} raised {exception:?}"))
    }

    /// Calls a method that must raise at once. Returns the name of the exception and its message.
    pub(crate) fn raises(
        &mut self,
        caller: Caller,
        method: &str,
        positional: Vec<Value>,
    ) -> (String, String) {
        let exception = self.call(caller, method, positional).unwrap().unwrap_err();
        let Some(Value::Str(words)) = exception.args.first() else {
            return (exception.name, String::new());
        };
        (exception.name, words.clone())
    }

    /// Calls a method that must wait. Returns the id of the call.
    pub(crate) fn waits(&mut self, caller: Caller, method: &str, positional: Vec<Value>) -> CallId {
        match self.call(caller, method, positional) {
            Err(call) => call,
            Ok(ended) => panic!("{method} does not wait: {ended:?}"),
        }
    }

    /// Returns the result of a parked call, if it has ended.
    pub(crate) fn result_of(&self, call: CallId) -> Option<&CallResult> {
        self.results.iter().find(|(ended, _)| *ended == call).map(|(_, result)| result)
    }

    /// Advances the clock. Timeouts and timers fire in order.
    pub(crate) fn advance(&mut self, ms: u64) {
        let end = self.step.clock_ms + ms;
        loop {
            let deadline = self.parked.iter().filter_map(|(call, until)| Some(((*until)?, *call)));
            let deadline = deadline.min();
            let timer = self.timers.iter().map(|(timer, at)| (*at, *timer)).min();
            let next = deadline.map(|(at, _)| at).into_iter().chain(timer.map(|(at, _)| at)).min();
            let Some(next) = next.filter(|next| *next <= end) else { break };
            self.step.clock_ms = self.step.clock_ms.max(next);
            if let Some((_, timer)) = timer.filter(|(at, _)| *at == next) {
                self.timers.remove(&timer);
                self.step(CallId::default(), 0, |object, context| {
                    object.timer_fired(timer, context);
                });
            } else if let Some((_, call)) = deadline {
                self.parked.remove(&call);
                let result = self.step(call, 0, |object, context| object.timed_out(call, context));
                self.results.push((call, result));
            }
        }
        self.step.clock_ms = end;
    }

    /// Cancels a parked call.
    pub(crate) fn cancel(&mut self, call: CallId) {
        assert!(self.parked.remove(&call).is_some(), "it is not parked");
        self.step(call, 0, |object, context| object.cancelled(call, context));
    }

    /// Ends a session.
    pub(crate) fn end_session(&mut self, session: u64) {
        let session = SessionId(session);
        let parked: Vec<CallId> =
            self.parked.keys().filter(|call| call.session == session).copied().collect();
        for call in parked {
            // Cancelling one call may end another one.
            if self.parked.contains_key(&call) {
                self.cancel(call);
            }
        }
        if self.held.remove(&session).is_some() {
            let call = CallId { session, sequence: 0 };
            self.step(call, 0, |object, context| object.lost(session, context));
        }
    }

    fn step<T>(
        &mut self,
        call: CallId,
        thread: u64,
        step: impl FnOnce(&mut O, &mut Context<'_>) -> T,
    ) -> T {
        self.step.index += 1;
        self.step.number += 1;
        let mut effects = Vec::new();
        let mut context = Context::new(self.step, call, thread, &mut effects);
        let made = step(&mut self.object, &mut context);
        self.step.number = context.last_step();
        for effect in effects {
            self.process(call, effect);
        }
        if self.restores {
            self.restore_snapshot();
        }
        made
    }

    fn process(&mut self, by: CallId, effect: ObjectEffect) {
        match effect {
            ObjectEffect::Answer(call, result) => {
                let was_parked = self.parked.remove(&call).is_some();
                assert!(was_parked || call == by, "{call:?} is answered and is not parked");
                self.results.push((call, result.map(Output::into_value)));
            }
            ObjectEffect::Hold(session) => *self.held.entry(session).or_default() += 1,
            ObjectEffect::Free(session) => {
                let held = self.held.get_mut(&session).expect("the session held something");
                *held -= 1;
                if *held == 0 {
                    self.held.remove(&session);
                }
            }
            ObjectEffect::SetTimer(timer, at) => {
                self.timers.insert(timer, at);
            }
            ObjectEffect::CancelTimer(timer) => {
                self.timers.remove(&timer);
            }
            ObjectEffect::Notify(change) => self.notified.push(change.into_value()),
        }
    }

    /// Replaces the object by its restored snapshot, and checks that nothing changes. Runs after
    /// each step.
    fn restore_snapshot(&mut self) {
        let snapshot = self.object.snapshot();
        self.object.restore(&snapshot).expect("an object reads what it wrote");
        assert_eq!(self.object.snapshot(), snapshot, "restoring a snapshot changed the object");
        if self.object.is_initial() {
            // The state machine may delete the object, so no session may hold anything.
            assert!(self.held.is_empty(), "an initial object is held by {:?}", self.held);
        }
    }

    /// Returns the number of things that a session holds.
    pub(crate) fn hold_count(&self, session: u64) -> u64 {
        self.held.get(&SessionId(session)).copied().unwrap_or(0)
    }
}

/// A seeded random number generator.
pub(crate) struct SeededRandom(u64);

impl SeededRandom {
    pub(crate) const fn new(seed: u64) -> Self {
        Self(seed.wrapping_mul(2).wrapping_add(1))
    }

    /// Returns the next number, which is less than `end`.
    pub(crate) const fn below(&mut self, end: u64) -> u64 {
        // A linear congruential generator. Its upper bits are more random than the lower ones.
        self.0 = self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (self.0 >> 33) % end
    }
}
