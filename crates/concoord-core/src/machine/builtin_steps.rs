//! Built-in objects, which live in this process: their steps, and the effects of these.

use std::collections::BTreeMap;

use bytes::Bytes;
use concoord_protocol::call::{Call, CallId, ObjectName, Outcome, Refusal, SessionId};
use concoord_protocol::interface::INIT;
use concoord_protocol::limits::RESULT_BYTES_MAX;
use concoord_protocol::operation::Operation;
use concoord_protocol::value::{
    Arguments, EncodedArguments, Exception, SizeLimit, Value, ValueError,
};
use concoord_protocol::version::Version;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::directory::{ObjectId, Place, is_meta_read};
use super::waits::Due;
use super::{Effect, Machine};
use crate::builtin;
use crate::error::RestoreError;
use crate::object::{BoundCall, Context, Object, ObjectEffect, Output, Reply, Step};

const RESULT_LIMIT: SizeLimit = SizeLimit::of(RESULT_BYTES_MAX);

/// The built-in objects of this replica.
#[derive(Default)]
pub(super) struct BuiltIns {
    /// The default object, if it is a built-in one. It is never deleted.
    default: Option<Box<dyn Object>>,
    made: BTreeMap<ObjectId, Box<dyn Object>>,
}

impl BuiltIns {
    pub(super) fn new(default: Option<Box<dyn Object>>) -> Self {
        Self { default, made: BTreeMap::new() }
    }

    pub(super) const fn has_default(&self) -> bool {
        self.default.is_some()
    }

    fn get(&self, id: ObjectId) -> Option<&dyn Object> {
        if let Some(default) = &self.default
            && id == ObjectId(0)
        {
            return Some(default.as_ref());
        }
        self.made.get(&id).map(AsRef::as_ref)
    }

    fn get_mut(&mut self, id: ObjectId) -> Option<&mut Box<dyn Object>> {
        if let Some(default) = &mut self.default
            && id == ObjectId(0)
        {
            return Some(default);
        }
        self.made.get_mut(&id)
    }

    pub(super) fn has(&self, id: ObjectId) -> bool {
        self.get(id).is_some()
    }

    /// Whether an object is in its initial state, or does not exist.
    pub(super) fn is_initial(&self, id: ObjectId) -> bool {
        self.get(id).is_none_or(Object::is_initial)
    }

    pub(super) fn remove(&mut self, id: ObjectId) {
        self.made.remove(&id);
    }

    /// Describes an object. If it does not exist, describes a new one of that class.
    pub(super) fn describe(&self, id: Option<ObjectId>, class: &str) -> Vec<(&'static str, Value)> {
        let found = id.and_then(|id| self.get(id)).map(Object::describe);
        found.or_else(|| Some(self.fresh(class)?.describe())).unwrap_or_default()
    }

    /// Whether objects of that class send changes. Those of hosted classes do.
    pub(super) fn sends_changes(&self, class: &str) -> bool {
        self.fresh(class).is_none_or(|object| object.sends_changes())
    }

    /// Encodes all objects.
    pub(super) fn encode(&self) -> Vec<(ObjectId, Bytes)> {
        let default = self.default.iter().map(|object| (ObjectId(0), object.snapshot().into()));
        let made = self.made.iter().map(|(id, object)| (*id, object.snapshot().into()));
        default.chain(made).collect()
    }

    /// Replaces all objects by the encoded ones. After an error only the default object may have
    /// changed.
    pub(super) fn restore<'a>(
        &mut self,
        built_ins: Vec<(ObjectId, Bytes)>,
        class: impl Fn(ObjectId) -> Option<&'a str>,
    ) -> Result<(), RestoreError> {
        let mut made = BTreeMap::new();
        for (id, state) in built_ins {
            if id == ObjectId(0) {
                let default = self.default.as_mut();
                default.ok_or(RestoreError::OtherDefaultObject)?.restore(&state)?;
                continue;
            }
            let class = class(id).ok_or(RestoreError::UnnamedObject)?;
            let mut object = self.fresh(class).ok_or(RestoreError::UnknownClass)?;
            object.restore(&state)?;
            made.insert(id, object);
        }
        self.made = made;
        Ok(())
    }

    /// Creates an object of that class. The empty name is the class of the default object.
    fn fresh(&self, class: &str) -> Option<Box<dyn Object>> {
        if class.is_empty() {
            return builtin::built_in(&self.default.as_ref()?.interface().class);
        }
        builtin::built_in(class)
    }
}

impl Machine {
    /// Runs a call of a built-in object.
    pub(super) fn apply_native(&mut self, index: u64, call: &Call, emit: &mut impl FnMut(Effect)) {
        let id = call.id();
        let limit = self.logged_result_limit();
        // The log contains a read if that acknowledges replies. It must not create its object.
        if !call.received.is_empty()
            && self.is_read_only(call)
            && let Some(outcome) = self.read_within(call, limit)
        {
            return self.finish(id, &outcome, emit);
        }
        let object = match self.native(&call.object) {
            Ok(object) => object,
            Err(refusal) => return self.finish(id, &Outcome::Refused(refusal), emit),
        };
        // Only its own tokens concern the object.
        let guard = call.guard.as_deref().filter(|guard| self.find(&guard.object) == Some(object));
        let token = guard.map(|guard| guard.token);
        let version = self.state.view.version;
        let made = self.step(index, object, (id, call.thread), |native, context| {
            context.guard = token;
            run(EncodedArguments::split(&call.arguments), |arguments| {
                native.run(
                    &BoundCall::encoded(
                        native.interface(),
                        &call.method,
                        arguments,
                        limit,
                        version,
                    )?,
                    context,
                )
            })
        });
        let Some((made, effects)) = made else { return };
        // An object with other arguments is not like a new one, even in its initial state.
        if call.method == INIT && matches!(made, Ok(Ok(_))) {
            let arguments = EncodedArguments::split(&call.arguments).unwrap_or_default();
            self.state.directory.configure(object, arguments != EncodedArguments::default());
        }
        match made {
            Ok(Ok(Reply::Parked { until })) => {
                if self.state.sessions.park(id.session, id.sequence) {
                    let since = self.state.now();
                    self.state.waits.park(id, object, until, since);
                    emit(Effect::Parked(id));
                    self.apply_effects(object, effects, emit);
                } else {
                    self.apply_effects(object, effects, emit);
                    // The object has queued the call, and must forget it.
                    self.give_up(index, object, id, emit);
                    self.finish(id, &Outcome::Refused(Refusal::TooManyCalls), emit);
                }
            }
            Ok(Ok(Reply::Value(value))) => {
                self.finish(id, &outcome_of(Ok(value)), emit);
                self.apply_effects(object, effects, emit);
            }
            Ok(Ok(Reply::Encoded(bytes))) => {
                self.finish(id, &outcome_of(Ok(Output::Encoded(bytes))), emit);
                self.apply_effects(object, effects, emit);
            }
            Ok(Err(exception)) => {
                self.finish(id, &raised(exception), emit);
                self.apply_effects(object, effects, emit);
            }
            Err(refusal) => {
                self.finish(id, &Outcome::Refused(refusal), emit);
                self.delete_if_initial(object);
            }
        }
    }

    /// Returns the limit for results of calls in the log. In version 1 their error has the exact size.
    fn logged_result_limit(&self) -> SizeLimit {
        let is_v1 = self.state.view.version < Version::V2;
        if is_v1 { RESULT_LIMIT.counted_up_to(usize::MAX) } else { RESULT_LIMIT }
    }

    /// Returns the object with that name, and creates it if it does not exist.
    fn native(&mut self, name: &ObjectName) -> Result<ObjectId, Refusal> {
        let id = self.object_id(name)?;
        if !self.built_ins.has(id) {
            let class = self.normalize(name).class;
            let object = self.built_ins.fresh(&class).ok_or_else(|| super::unknown(name))?;
            self.built_ins.made.insert(id, object);
        }
        Ok(id)
    }

    /// Checks that an existing object has the limit that these arguments would give a new one.
    /// Returns False, the result of `__concoordcreate__` for an existing object.
    ///
    /// # Errors
    /// `LimitError` if the limits differ, and any exception that the arguments themselves cause.
    pub(super) fn check_limit(
        &self,
        name: &ObjectName,
        arguments: &Arguments,
    ) -> Result<Value, Exception> {
        let native = self.find(name).and_then(|id| self.built_ins.get(id));
        let fresh = self.built_ins.fresh(&self.normalize(name).class);
        let (Some(native), Some(mut fresh)) = (native, fresh) else { return Ok(false.into()) };
        let mut unused = Vec::new();
        let mut context = Context::new(Step::default(), CallId::default(), 0, &mut unused);
        // Only the class knows which limit the arguments mean.
        fresh.apply(INIT, arguments, &mut context)?;
        match (native.limit(), fresh.limit()) {
            (Some((word, limit)), Some((_, wanted))) if limit != wanted => {
                let words = format!("{name} was made with {word}={limit}, not {wanted}");
                Err(Exception::of("concoord.exception", "LimitError", words))
            }
            _ => Ok(false.into()),
        }
    }

    /// Runs a step of an object. Returns its result and effects, or `None` if the object does not
    /// exist.
    fn step<T>(
        &mut self,
        index: u64,
        object: ObjectId,
        (call, thread): (CallId, u64),
        run: impl FnOnce(&mut dyn Object, &mut Context<'_>) -> T,
    ) -> Option<(T, Vec<ObjectEffect>)> {
        let step = self.next_step(index);
        let native = self.built_ins.get_mut(object)?;
        let mut effects = Vec::new();
        let mut context = Context::new(step, call, thread, &mut effects);
        context.is_watched = self.state.watches.count(object) > 0;
        let made = run(native.as_mut(), &mut context);
        self.state.step = context.last_step();
        Some((made, effects))
    }

    /// Runs a step that has no result.
    fn step_without_reply(
        &mut self,
        index: u64,
        object: ObjectId,
        call: CallId,
        emit: &mut impl FnMut(Effect),
        step: impl FnOnce(&mut dyn Object, &mut Context<'_>),
    ) {
        if let Some(((), effects)) = self.step(index, object, (call, 0), step) {
            self.apply_effects(object, effects, emit);
        }
    }

    /// Applies the effects of a step. Then deletes the object if it is in its initial state again.
    fn apply_effects(
        &mut self,
        object: ObjectId,
        effects: Vec<ObjectEffect>,
        emit: &mut impl FnMut(Effect),
    ) {
        for effect in effects {
            match effect {
                ObjectEffect::Answer(call, result) => {
                    // If a call was refused because its session has too many parked calls, it was
                    // never parked.
                    if self.state.waits.unpark(call).is_some() {
                        self.finish_parked(call, outcome_of(result), emit);
                    }
                }
                ObjectEffect::Hold(session) => {
                    let since = self.state.now();
                    self.state.waits.hold(session, object, since);
                }
                ObjectEffect::Free(session) => self.state.waits.free(session, object),
                ObjectEffect::SetTimer(timer, at) => self.state.waits.set_timer(object, timer, at),
                ObjectEffect::CancelTimer(timer) => self.state.waits.cancel_timer(object, timer),
                ObjectEffect::Notify(change) => self.notify(object, &change, emit),
            }
        }
        self.delete_if_initial(object);
    }

    /// Fires all timers and ends all waits that are due at the present log time, in order.
    pub(super) fn fire_due(&mut self, index: u64, emit: &mut impl FnMut(Effect)) {
        while let Some(due) = self.state.waits.take_due(self.state.clock_ms) {
            match due {
                Due::Timer(object, timer) => {
                    let call = CallId::default();
                    self.step_without_reply(index, object, call, emit, |native, context| {
                        native.timer_fired(timer, context);
                    });
                }
                Due::Deadline(call) => {
                    let Some(object) = self.state.waits.unpark(call) else { continue };
                    let made = self.step(index, object, (call, 0), |native, context| {
                        native.timed_out(call, context)
                    });
                    let Some((result, effects)) = made else { continue };
                    self.finish_parked(call, outcome_of(result), emit);
                    self.apply_effects(object, effects, emit);
                }
            }
        }
    }

    /// Ends the wait of a parked call, if it still waits.
    pub(super) fn unpark(&mut self, index: u64, call: CallId, emit: &mut impl FnMut(Effect)) {
        if let Some(object) = self.state.waits.unpark(call)
            && !self.state.watches.unpark(object, call)
        {
            self.give_up(index, object, call, emit);
        }
    }

    /// Tells an object that a parked call no longer waits.
    fn give_up(
        &mut self,
        index: u64,
        object: ObjectId,
        call: CallId,
        emit: &mut impl FnMut(Effect),
    ) {
        self.step_without_reply(index, object, call, emit, |native, context| {
            native.cancelled(call, context);
        });
    }

    /// Makes an object release what a session holds, since the session has ended.
    pub(super) fn release_session(
        &mut self,
        index: u64,
        object: ObjectId,
        session: SessionId,
        emit: &mut impl FnMut(Effect),
    ) {
        let call = CallId { session, sequence: 0 };
        self.step_without_reply(index, object, call, emit, |native, context| {
            native.lost(session, context);
        });
    }

    /// Whether the fencing token is valid: what was acquired with it is still held.
    pub(super) fn guards(&self, name: &ObjectName, token: u64) -> bool {
        let native = self.find(name).and_then(|id| self.built_ins.get(id));
        native.is_some_and(|native| native.guards(token))
    }

    /// Whether a call only reads.
    pub(crate) fn is_read_only(&self, call: &Call) -> bool {
        if is_meta_read(&call.method) {
            return true;
        }
        let interface = self.interface_of(&call.object.class);
        interface.is_some_and(|interface| interface.is_read_only(&call.method))
    }

    /// Runs a call that only reads. Returns `None` if the object is in the worker.
    pub(crate) fn read(&self, call: &Call) -> Option<Outcome> {
        self.read_within(call, RESULT_LIMIT)
    }

    fn read_within(&self, call: &Call, limit: SizeLimit) -> Option<Outcome> {
        if !self.state.sessions.contains(call.session) {
            return Some(Outcome::Refused(Refusal::SessionExpired));
        }
        if call.method == Operation::GetOutcome.method() {
            return Some(self.keyed_outcome(call));
        }
        let place = match self.place(call) {
            Ok(place) => place,
            Err(refusal) => return Some(Outcome::Refused(refusal)),
        };
        let made = if is_meta_read(&call.method) {
            run(Arguments::decode(&call.arguments), |arguments| {
                self.query(&call.object, &call.method, arguments).map(Output::Value)
            })
        } else if place == Place::Worker {
            return None;
        } else {
            run(EncodedArguments::split(&call.arguments), |arguments| {
                self.read_built_in(&call.object, &call.method, arguments, limit)
            })
        };
        Some(match made {
            Ok(result) => outcome_of(result),
            Err(refusal) => Outcome::Refused(refusal),
        })
    }

    fn read_built_in(
        &self,
        name: &ObjectName,
        method: &str,
        arguments: &EncodedArguments<'_>,
        limit: SizeLimit,
    ) -> Result<Output, Exception> {
        let version = self.state.view.version;
        let read = |object: &dyn Object| {
            object.query(&BoundCall::encoded(
                object.interface(),
                method,
                arguments,
                limit,
                version,
            )?)
        };
        if let Some(native) = self.find(name).and_then(|id| self.built_ins.get(id)) {
            return read(native);
        }
        // Reading an object that does not exist gives the result of a new one, and does not create
        // it.
        let Some(fresh) = self.built_ins.fresh(&self.normalize(name).class) else {
            return Err(Exception::builtin("LookupError", format!("there is no {name}")));
        };
        read(fresh.as_ref())
    }

    /// Returns a digest of the whole state. It covers the state of built-in objects, and all
    /// results of hosted objects.
    ///
    /// Returns 0 while the worker has unfinished calls. The state then contains more than the last
    /// finished entry, and replicas may differ in the rest.
    pub(crate) fn digest(&self) -> u64 {
        if !self.hosted.is_empty() {
            return 0;
        }
        let built_ins = self.built_ins.encode();
        let objects =
            built_ins.iter().fold(0, |seed, (id, state)| xxh3_64_with_seed(state, seed ^ id.0));
        self.state.digest(objects)
    }
}

/// Runs a method, if its arguments are valid.
fn run<A, T>(
    arguments: Result<A, ValueError>,
    method: impl FnOnce(&A) -> Result<T, Exception>,
) -> Result<Result<T, Exception>, Refusal> {
    arguments
        .map(|arguments| method(&arguments))
        .map_err(|error| Refusal::Malformed(error.to_string()))
}

/// Converts the result of a method to an outcome. If it can't be encoded or is too large, the
/// outcome is an exception.
pub(super) fn outcome_of(result: Result<impl Into<Output>, Exception>) -> Outcome {
    let encoded = result.and_then(|output| {
        let bytes = output.into().encode();
        let bytes = bytes.map_err(|error| Exception::builtin("ValueError", error.to_string()))?;
        RESULT_LIMIT.check(bytes.len())?;
        Ok(bytes)
    });
    encoded.map_or_else(raised, Outcome::Returned)
}

pub(super) fn raised(exception: Exception) -> Outcome {
    let encoded = Value::Exception(Box::new(exception)).encode().or_else(|_| {
        let flat = Exception::builtin("ValueError", "the exception nests too deep");
        Value::Exception(Box::new(flat)).encode()
    });
    Outcome::Raised(encoded.expect("a flat exception can be encoded"))
}
