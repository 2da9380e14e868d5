//! The interface of replicated objects.
//!
//! Each replica has a copy of each object and executes the same steps on it, in the order of the
//! log. A step is a call, a timer that fires, or the end of a session. It changes the object and
//! may have further effects, such as a reply to a parked call ([`ObjectEffect`]).

mod bound_call;
mod container;
mod items;
mod output;

use bytes::Bytes;
use concoord_protocol::call::{Call, CallId, Caller, SessionId};
use concoord_protocol::interface::Interface;
use concoord_protocol::value::{Arguments, Exception, Value};
use concoord_protocol::version::Version;
use serde::Serialize;
use serde::de::DeserializeOwned;

pub use self::bound_call::BoundCall;
pub(crate) use self::bound_call::Seconds;
pub(crate) use self::container::INVALID_ITEMS;
pub use self::container::{Container, ListedItem, SavedItem};
pub use self::items::{ItemChange, Items};
pub use self::output::Output;
use crate::error::RestoreError;
use crate::state_tree::{Node, Place, serde_nodes};

/// The position and the time of a step of the state machine. They are equal on all replicas.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Step {
    /// The log index of the entry that is applied.
    pub index: u64,
    /// Increases with each step of the cluster, across entries and leaders.
    pub number: u64,
    /// The time of the leader that proposed the entry, milliseconds since 1970. It never decreases.
    pub time_ms: u64,
    /// The clock of timeouts and timers, milliseconds. It includes outages, and does not jump when
    /// the clock of a running replica does.
    pub clock_ms: u64,
    /// The cluster version. A result may differ between releases only if it depends on this.
    pub version: Version,
}

/// An effect of a step, besides the reply to its call.
#[derive(Clone, Debug, PartialEq)]
pub enum ObjectEffect {
    /// Ends a call that is parked at this object.
    Answer(CallId, Result<Output, Exception>),
    /// Adds one to the number of things that the session holds here. While it is positive, the
    /// object is informed when the session ends.
    Hold(SessionId),
    /// Subtracts one from that number.
    Free(SessionId),
    /// Calls [`Object::timer_fired`] once with this number, at this time of the clock. It replaces
    /// a timer with the same number that has not fired.
    SetTimer(u64, u64),
    /// Cancels the timer with this number.
    CancelTimer(u64),
    /// Sends this change to the clients that watch the object.
    Notify(Output),
}

/// The context of a step: its time and caller, and the effects that it causes.
#[derive(Debug)]
pub struct Context<'a> {
    /// The position and time of the step.
    pub step: Step,
    /// The caller, if the step is a call.
    pub caller: Caller,
    /// The id of the call, if the step is one.
    pub call: CallId,
    /// The fencing token that guards the call, if this object issued it.
    pub guard: Option<u64>,
    /// Whether clients watch the object. If not, [`Context::notify`] does nothing.
    pub is_watched: bool,
    /// The number of fencing tokens that this step has issued.
    tokens: u64,
    effects: &'a mut Vec<ObjectEffect>,
}

impl<'a> Context<'a> {
    /// Creates the context of a call. The effects of the call are appended to `effects`.
    #[must_use]
    pub const fn new(
        step: Step,
        call: CallId,
        thread: u64,
        effects: &'a mut Vec<ObjectEffect>,
    ) -> Self {
        let caller = Caller { session: call.session, thread };
        Self { step, caller, call, guard: None, is_watched: true, tokens: 0, effects }
    }

    /// Ends a call that is parked at this object.
    pub fn answer(&mut self, parked: CallId, result: Result<Value, Exception>) {
        self.effects.push(ObjectEffect::Answer(parked, result.map(Output::Value)));
    }

    /// Ends a call that is parked at this object, with a result that may be encoded.
    pub fn deliver(&mut self, parked: CallId, result: Output) {
        self.effects.push(ObjectEffect::Answer(parked, Ok(result)));
    }

    /// Issues a fencing token. It is greater than all that any object of the cluster has issued
    /// before. The first token of a step is the number of the step.
    pub const fn token(&mut self) -> u64 {
        self.tokens += 1;
        self.last_step()
    }

    /// Returns the last step number that this step uses: its own, or that of its last fencing
    /// token. Each further token of a step takes a step number.
    #[must_use]
    pub const fn last_step(&self) -> u64 {
        self.step.number + self.tokens.saturating_sub(1)
    }

    /// Records that the session holds one more thing, so that [`Object::lost`] is called when the
    /// session ends. Call it once for each thing that the session acquires. Parked calls need no
    /// call of it.
    pub fn hold(&mut self, session: SessionId) {
        self.effects.push(ObjectEffect::Hold(session));
    }

    /// Records that the session holds one thing less, after [`Context::hold`]. Must not be called
    /// in [`Object::lost`] for the session that has ended.
    pub fn free(&mut self, session: SessionId) {
        self.effects.push(ObjectEffect::Free(session));
    }

    /// Sets a timer: [`Object::timer_fired`] is called with this number at the time `clock_ms`.
    pub fn set_timer(&mut self, number: u64, clock_ms: u64) {
        self.effects.push(ObjectEffect::SetTimer(number, clock_ms));
    }

    /// Cancels a timer that has not fired.
    pub fn cancel_timer(&mut self, number: u64) {
        self.effects.push(ObjectEffect::CancelTimer(number));
    }

    /// Sends a change to the clients that watch the object. The class documents the format.
    pub fn notify(&mut self, change: impl Into<Output>) {
        if self.is_watched {
            self.effects.push(ObjectEffect::Notify(change.into()));
        }
    }

    /// Returns the time of the clock in `ms` milliseconds; [`u64::MAX`] means never.
    #[must_use]
    pub const fn after(&self, ms: u64) -> u64 {
        self.step.clock_ms.saturating_add(ms)
    }
}

/// The result of a method that raised no exception.
#[derive(Clone, Debug, PartialEq)]
pub enum Reply {
    /// The method returns this value.
    Value(Value),
    /// The method returns the value with this encoding.
    Encoded(Bytes),
    /// The call is parked: it waits for another step. The object stores [`Context::call`], and ends
    /// the call later with [`Context::answer`] or in [`Object::timed_out`].
    Parked {
        /// The time of the clock at which the call times out; `None` for never.
        until: Option<u64>,
    },
}

impl<T: Into<Value>> From<T> for Reply {
    fn from(value: T) -> Self {
        Self::Value(value.into())
    }
}

impl From<Output> for Reply {
    fn from(output: Output) -> Self {
        match output {
            Output::Value(value) => Self::Value(value),
            Output::Encoded(bytes) => Self::Encoded(bytes),
        }
    }
}

/// How the calls of a transaction are undone if one of them fails.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Undo {
    /// They can't be. The class is refused in transactions.
    Impossible,
    /// The replica takes a [snapshot](Restore::snapshot) before the first call, and restores it.
    /// That suits a small object that does not implement [`Object::save`] by its changes.
    BySnapshot,
    /// The object does it, in [`Object::transaction`]. The cost can then follow what the calls touch.
    ByItself,
}

/// The beginning or the end of a transaction. Only its calls run on the object between the two.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TransactionPhase {
    /// The object must record from now on how to undo its calls.
    Begin,
    /// The calls stay. The object can delete its record.
    Commit,
    /// The object must return to its state at the beginning. The replica drops the effects that the
    /// calls have passed to their [`Context`].
    RollBack,
}

/// Why a call of a built-in object has probably not run as it was meant.
///
/// The text is part of the reply, and so of the digest. Only a new cluster version may change it.
#[doc(hidden)]
#[derive(Debug, thiserror::Error)]
pub enum Warning {
    /// A key is missing, and the class with this name has changed.
    #[error(
        "this Map may miss keys that were stored before the class {0:.200} changed: stop other \
         writers, read items(), call clear(), and store them again"
    )]
    ChangedKeyClass(String),
    /// A key is missing. No key has the class with this name, but one has its fields.
    #[error(
        "this Map has no key of the class {0:.200}, but one with the same fields. If you have renamed \
         the class, read items(), call clear(), and store them again"
    )]
    UnknownKeyClass(String),
    /// A release may be meant for a permit that a reset has taken from another caller.
    #[error(
        "a reset of this semaphore has taken permits from other threads or tasks. If this release was \
         for one of those, it has freed a permit too many: reset it again, with its size, while no \
         permit is in use"
    )]
    ForeignRelease,
    /// A reset forgets permits that earlier resets have taken.
    #[error(
        "resets of this semaphore have taken over 1,000 permits that were not released since, and it \
         now forgets the oldest. If their holders release them, it has too many permits: after that, \
         reset it again, with its size, while no permit is in use"
    )]
    ForgottenPermits,
    /// A semaphore is removed before its holders have released.
    #[error(
        "permits of this semaphore were still in use. Their releases will go to a new semaphore of \
         this name, which may then have a wrong size: after those, remove it again"
    )]
    RemovedPermits,
}

impl Warning {
    /// Whether the call raises in place of giving this warning.
    pub(crate) fn is_error(&self, version: Version) -> bool {
        matches!(self, Self::ChangedKeyClass(_)) && version >= Version::V6
    }
}

/// An object of which each replica has a copy.
///
/// All replicas execute the same steps in the order of the log. The result and the effects of a
/// step must depend only on the object, the arguments and the context: not on a clock, a random
/// number or a file. If a copy can't ensure this, it must panic, so that it does not diverge from
/// the others.
pub trait Object: Restore + Send {
    /// Returns the methods of the class.
    fn interface(&self) -> &'static Interface;

    /// Runs a method that may change the object.
    ///
    /// # Errors
    /// The exception that the method raises, or [`BoundCall::not_implemented`] for an unknown name.
    /// The object must then be unchanged.
    fn call(&mut self, call: &BoundCall<'_>, context: &mut Context<'_>)
    -> Result<Reply, Exception>;

    /// Runs a read-only method.
    ///
    /// # Errors
    /// As for [`Object::call`].
    fn query(&self, call: &BoundCall<'_>) -> Result<Output, Exception>;

    /// Returns a warning for the caller of a call that is about to run.
    #[doc(hidden)] // Only for built-in objects.
    fn warning(&self, _call: &Call, _is_open: &dyn Fn(SessionId) -> bool) -> Option<Warning> {
        None
    }

    /// Runs any method.
    ///
    /// # Errors
    /// As for [`Object::call`].
    fn run(&mut self, call: &BoundCall<'_>, context: &mut Context<'_>) -> Result<Reply, Exception> {
        if call.is_read_only() {
            return self.query(call).map(Reply::from);
        }
        self.call(call, context)
    }

    /// Binds the arguments to the parameters of a method and runs it.
    ///
    /// # Errors
    /// The exception of [`Object::call`], or Python's `TypeError` if the arguments do not fit.
    fn apply(
        &mut self,
        method: &str,
        arguments: &Arguments,
        context: &mut Context<'_>,
    ) -> Result<Reply, Exception> {
        self.run(&BoundCall::new(self.interface(), method, arguments)?, context)
    }

    /// Binds the arguments to the parameters of a read-only method and runs it.
    ///
    /// # Errors
    /// As for [`Object::apply`].
    fn read(&self, method: &str, arguments: &Arguments) -> Result<Value, Exception> {
        self.query(&BoundCall::new(self.interface(), method, arguments)?).map(Output::into_value)
    }

    /// Ends a parked call that has timed out, and returns its result. The object must stop its
    /// wait: the call must not acquire anything later.
    ///
    /// # Errors
    /// The exception that the method raises after a timeout.
    fn timed_out(&mut self, parked: CallId, context: &mut Context<'_>) -> Result<Value, Exception> {
        self.cancelled(parked, context);
        Ok(Value::Bool(false))
    }

    /// Cancels a parked call. The object must stop its wait: the call must not acquire anything
    /// later.
    fn cancelled(&mut self, _parked: CallId, _context: &mut Context<'_>) {}

    /// Releases everything that an ended session held. Its parked calls were already
    /// [cancelled](Object::cancelled).
    fn lost(&mut self, _session: SessionId, _context: &mut Context<'_>) {}

    /// Handles a timer that [`Context::set_timer`] has set.
    fn timer_fired(&mut self, _timer: u64, _context: &mut Context<'_>) {}

    /// Tells etcd's keys that a restore or `force-solo` has lost steps, up to this one.
    #[doc(hidden)]
    fn skip_lost_steps(&mut self, _last_step: u64, _context: &mut Context<'_>) {}

    /// Tells etcd's keys that an outage of this length has ended. This precedes the timers that are due.
    #[doc(hidden)]
    fn end_outage(&mut self, _length_ms: u64, _context: &mut Context<'_>) {}

    /// Returns whether the class calls [`Context::notify`]. If not, a watch is refused.
    fn sends_changes(&self) -> bool {
        false
    }

    /// Returns how the calls of a transaction are undone. All objects of a class must agree.
    fn undo(&self) -> Undo {
        Undo::Impossible
    }

    /// Begins or ends a transaction, if the class returns [`Undo::ByItself`].
    fn transaction(&mut self, _phase: TransactionPhase) {}

    /// Returns whether the fencing token is valid: something is still held with it.
    fn guards(&self, _token: u64) -> bool {
        false
    }

    /// Returns whether the state equals that of a new object of this class. The state machine then
    /// deletes the object, and the next call creates it again. This runs after each step, so it
    /// must be fast. The default is false: then the object exists until a client removes it.
    fn is_initial(&self) -> bool {
        false
    }

    /// Returns why clients may not remove the object now, if there is a reason.
    fn removal_error(&self) -> Option<Exception> {
        None
    }

    /// Returns the limit that the object was created with, and the name of the argument that sets
    /// it. A client that tries to create the object with another limit gets a `LimitError`.
    fn limit(&self) -> Option<(&'static str, u64)> {
        None
    }

    /// Describes the holders and waiters for operators: pairs of a label and a value.
    fn describe(&self) -> Vec<(&'static str, Value)> {
        Vec::new()
    }

    /// Returns the state of a built-in object for operators, without the items of a container.
    #[doc(hidden)]
    fn attributes(&self) -> Vec<(&'static str, Value)> {
        self.describe()
    }

    /// Returns the items of a built-in container.
    #[doc(hidden)]
    fn container(&self) -> Option<&dyn Container> {
        None
    }

    /// Encodes the object for a checkpoint, if a step has run since the last one.
    ///
    /// By default that is the whole object. A container returns only the rest of its state, and
    /// appends to `changes` what has happened to its items since the last call, or since
    /// [`Object::load`]. Without either, that is [`ItemChange::Clear`] and then all items. All
    /// replicas must report the same keys, whichever checkpoint they have started from.
    fn save(&mut self, _changes: &mut Vec<ItemChange>) -> Vec<u8> {
        self.snapshot()
    }

    /// Returns how many items a container has. The memory quota then counts them before they are
    /// saved. This runs around each step, so it must be fast.
    fn items(&self) -> usize {
        0
    }

    /// Gives a new object the state that [`Object::save`] has returned last, and its items.
    ///
    /// # Errors
    /// If the bytes are invalid.
    fn load(&mut self, state: &[u8], _items: Items<'_>) -> Result<(), RestoreError> {
        self.restore(state)
    }
}

/// An object whose state can be encoded and decoded.
pub trait Restore {
    /// Encodes the whole state. Equal objects must return equal bytes.
    fn snapshot(&self) -> Vec<u8>;

    /// Replaces the state with a state that [`Restore::snapshot`] has encoded.
    ///
    /// # Errors
    /// If the bytes are invalid. The object is then unchanged.
    fn restore(&mut self, snapshot: &[u8]) -> Result<(), RestoreError>;

    /// Shows a part of the state of an embedded object. Without serde, that is its snapshot.
    #[doc(hidden)]
    fn show(&self, place: Place<'_>) -> Option<Node> {
        serde_nodes::bytes(&self.snapshot(), place)
    }
}

impl<T: Serialize + DeserializeOwned> Restore for T {
    fn snapshot(&self) -> Vec<u8> {
        postcard::to_vec(self).expect("encoding into memory can't fail")
    }

    fn restore(&mut self, snapshot: &[u8]) -> Result<(), RestoreError> {
        let (restored, rest) =
            postcard::take_from_bytes(snapshot).map_err(RestoreError::InvalidObject)?;
        if !rest.is_empty() {
            return Err(RestoreError::LostField);
        }
        *self = restored;
        Ok(())
    }

    fn show(&self, place: Place<'_>) -> Option<Node> {
        serde_nodes::node(self, place)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn state_that_has_lost_a_field_is_refused() {
        let stored = (1_u8, 2_u8, 3_u8).snapshot();
        (0_u8, 0_u8).restore(&stored).unwrap_err();
        (0_u8, 0_u8, 0_u8).restore(&stored).unwrap();
    }
}
