//! What each part of the state machine needs while an entry is applied.

use std::collections::BTreeSet;
use std::sync::Arc;

use concoord_protocol::call::{CallId, ConnectionId, Outcome, Refusal, SessionId};
use concoord_protocol::code::{Code, UpgradeError};
use concoord_protocol::limits::RESULT_BYTES_MAX;
use concoord_protocol::message::HostedCall;
use concoord_protocol::unit::{Block, SkippedUnit};
use concoord_protocol::value::{Exception, SizeLimit, Value};
use concoord_protocol::view::ReplicaId;

use super::recorder::Recorder;
use super::state::State;
use crate::format::entry::Times;
use crate::object::{Output, Step};

pub(crate) const RESULT_LIMIT: SizeLimit = SizeLimit::of(RESULT_BYTES_MAX);

/// A consequence of an applied command outside of the state.
pub(crate) enum Effect {
    Opened(ReplicaId, ConnectionId, Result<SessionId, Refusal>),
    Replied(CallId, Outcome),
    Parked(CallId),
    /// This copy of the call came before its predecessor, and has not run.
    Early(CallId),
    Ended(SessionId, Ending),
    /// The worker must run this step. The steps of one entry are sent together.
    Host(HostedCall),
    /// The worker must run this step of an earlier entry, which has that index and these times.
    HostDeferred(u64, Times, HostedCall),
    /// The worker must skip the step with this number.
    Skip(u64),
    /// The worker must skip one unit of the step with this number.
    SkipUnit(u64, SkippedUnit),
    /// This method is blocked from now on, or no longer.
    Blocked(Block, bool),
    /// A checkpoint follows this entry.
    Checkpoint,
    /// The replicas compare their copies at that checkpoint.
    Comparison,
    /// The upgrade is committed. The worker must switch to this code, if the code has changed.
    /// The named classes are spared.
    Upgraded(Option<Arc<Code>>, BTreeSet<String>),
    /// The upgrade is aborted.
    UpgradeAborted(UpgradeError),
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Ending {
    Closed,
    Expired,
}

/// The entry that is being applied: its index, the state that it changes, and the receiver of its
/// effects.
pub(crate) struct Applying<'a> {
    pub(super) index: u64,
    pub(crate) state: &'a mut State,
    pub(super) recorder: &'a mut Recorder,
    pub(super) effects: &'a mut dyn FnMut(Effect),
}

impl Applying<'_> {
    pub(super) fn emit(&mut self, effect: Effect) {
        (self.effects)(effect);
    }

    /// Begins the next step.
    pub(super) const fn next_step(&mut self) -> Step {
        self.state.step += 1;
        let State { step: number, time_ms, clock_ms, .. } = *self.state;
        Step { index: self.index, number, time_ms, clock_ms, version: self.state.view.version }
    }

    /// Makes all replicas create a checkpoint after this entry.
    pub(super) fn checkpoint(&mut self) {
        self.state.last_checkpoint = self.index;
        self.emit(Effect::Checkpoint);
    }

    /// Ends a call that was not parked.
    pub(super) fn finish(&mut self, call: CallId, outcome: Outcome) {
        self.state.digest_outcome(call, &outcome);
        self.state.record_reply(call, &outcome);
        self.emit(Effect::Replied(call, outcome));
    }

    /// Ends a call that has not run.
    pub(super) fn refuse(&mut self, call: CallId, refusal: Refusal) {
        self.finish(call, Outcome::Refused(refusal));
    }

    /// Ends a parked call.
    pub(super) fn finish_parked(&mut self, call: CallId, outcome: Outcome) {
        self.state.digest_outcome(call, &outcome);
        self.state.record_parked_reply(call, &outcome);
        self.emit(Effect::Replied(call, outcome));
    }
}

/// Converts the result of a method to an outcome. If it can't be encoded or is too large, the
/// outcome is an exception.
pub(crate) fn outcome_of(result: Result<impl Into<Output>, Exception>) -> Outcome {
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
