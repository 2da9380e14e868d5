//! Calls that only read. They need no entry, so the machine answers them between entries.

use concoord_protocol::call::{Access, Call, CallId, Outcome, Refusal};
use concoord_protocol::interface::INIT;
use concoord_protocol::message::HostedCall;
use concoord_protocol::operation::Operation;

use super::applying::RESULT_LIMIT;
use super::catalog::FoundClass;
use super::{Machine, calls, queries, version1};

impl Machine {
    /// Whether a call only reads, and so needs no entry.
    pub(crate) fn is_read_only(&self, call: &Call) -> bool {
        match Operation::of(&call.method) {
            Some(operation) => operation.is_read_only(),
            // Overdue timers of a hosted object may end its token, and only a step fires them. This
            // replica may not know yet that the cluster has the class.
            None if call.guard.as_ref().is_some_and(|guard| {
                self.class(&guard.object.class).is_none_or(FoundClass::is_hosted)
            }) =>
            {
                false
            }
            None => self
                .interface_for_client(&call.object.class)
                .is_some_and(|it| it.is_read_only(&call.method)),
        }
    }

    /// Whether the cluster version has this operation.
    pub(crate) fn has_operation(&self, operation: Operation) -> bool {
        !version1::lacks(&self.state, operation)
    }

    /// Returns the kind of access that a call needs.
    pub(crate) fn access(&self, call: &Call) -> Access {
        match Operation::of(&call.method) {
            Some(operation) => operation.access(),
            None if call.method == INIT => Access::Reset,
            None => match self.interface_for_client(&call.object.class) {
                Some(interface) if interface.is_read_only(&call.method) => Access::Read,
                _ => Access::Write,
            },
        }
    }

    /// Like [`Machine::read`], for a call that has no session.
    pub(crate) fn read_locally(&self, call: &Call) -> Option<Outcome> {
        calls::read(&self.state, &self.objects, call, RESULT_LIMIT)
    }

    /// Runs a call that only reads. Returns `None` if the object is in the worker.
    pub(crate) fn read(&self, call: &Call) -> Option<Outcome> {
        let Self { state, steps, .. } = self;
        if !state.sessions.contains(call.session) {
            return Some(Outcome::Refused(Refusal::SessionExpired));
        }
        if Operation::of(&call.method) != Some(Operation::GetOutcome) {
            return calls::read(state, &self.objects, call, RESULT_LIMIT);
        }
        // The end of a session cancels its parked calls, and records no outcome for them. An
        // unfinished step of the worker may still end the call in another way.
        let may_end = |first: CallId| {
            state.sessions.contains(first.session) || steps.with_deferred(state).next().is_some()
        };
        Some(state.idempotency_keys.outcome(state.client_name(call), call.idempotency_key, may_end))
    }

    /// Turns a read of a hosted object into a request for the worker.
    pub(crate) fn hosted_read(&mut self, call: Call) -> HostedCall {
        let step = calls::hosted_read(&self.state, &self.objects, call);
        HostedCall { number: self.next_number(), first_token: 0, wants_notes: false, step }
    }

    /// Adds the origins of the sessions to a description from the worker.
    pub(crate) fn name_parties(&self, described: Outcome) -> Outcome {
        queries::name_parties(&self.state, described)
    }
}
