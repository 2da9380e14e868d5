//! The requests of a journal since its saved state, and which of them the worker has received.

use std::collections::{BTreeMap, VecDeque};
use std::ops::RangeInclusive;

use bytes::BytesMut;
use concoord_protocol::call::CallId;
use concoord_protocol::message::{
    HostedCall, HostedStep, MethodCall, SnapshotId, StepProgress, ToWorker, write_frame,
};
use concoord_protocol::unit::{Attempt, Place, SkippedUnit};
use concoord_protocol::version::Version;

use super::first_answers::FirstAnswers;
use super::last_partial::StepSpan;
use crate::replica::{NamedStep, WorkerAction};

#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct RequestList {
    /// Each `Apply` and each checkpoint, and `Read` and `Snapshot` until they are answered.
    all: VecDeque<ToWorker>,
    /// The last step that was added, even if it has been removed since.
    last_step: u64,
    /// The units that must not run, by the numbers of their steps and checkpoints.
    skipped: BTreeMap<u64, Vec<SkippedUnit>>,
    /// What the steps have answered.
    answers: FirstAnswers,
    /// How many requests the worker has received completely.
    sent: usize,
    /// How many calls of the next request it has received. A quarantined one stops the rest.
    calls_sent: usize,
}

/// A step of the log, as the worker would run it now.
#[derive(Clone, Copy)]
pub(super) struct LoggedStep {
    pub(super) attempt: Attempt,
    /// The cluster version at its entry.
    version: Version,
}

impl LoggedStep {
    /// Whether single units of it can be skipped. A step of version 1 or 2 is skipped only as a whole.
    pub(super) fn has_units(self) -> bool {
        self.version >= Version::V3
    }
}

impl RequestList {
    pub(super) fn push(&mut self, request: ToWorker) {
        if let ToWorker::Apply { calls, .. } = &request {
            self.last_step = calls.last().map_or(self.last_step, |call| call.first_token);
        }
        self.all.push_back(request);
    }

    /// Returns the steps, with their skipped units, and the unanswered reads, all in their order.
    pub(super) fn steps_and_reads(&self) -> Self {
        let mut copy = Self::default();
        for request in &self.all {
            if matches!(request, ToWorker::Apply { .. } | ToWorker::Read { .. }) {
                copy.push(request.clone());
            }
        }
        copy.skipped.clone_from(&self.skipped);
        copy.skipped.retain(|number, _| self.step(*number).is_some());
        copy
    }

    /// Returns the next request for the worker.
    pub(super) fn next(&self) -> Option<&ToWorker> {
        self.all.get(self.sent)
    }

    /// Returns the calls in the next request that the worker has not received.
    pub(super) fn unsent_calls(&self) -> &[HostedCall] {
        self.next().and_then(|request| calls_of(request).get(self.calls_sent..)).unwrap_or_default()
    }

    /// If the next request has reads, marks those as skipped for which `is_refused` returns true. The
    /// worker answers them with a refusal.
    pub(super) fn refuse_reads(&mut self, is_refused: impl Fn(&MethodCall) -> bool) {
        let Some(ToWorker::Read { calls, .. }) = self.all.get_mut(self.sent) else { return };
        for call in calls.iter_mut().filter(|it| it.step.call().is_some_and(&is_refused)) {
            call.step = HostedStep::Skipped;
        }
    }

    /// Marks each copy of that read as skipped, in all requests.
    pub(super) fn refuse_read(&mut self, read: CallId) {
        for request in &mut self.all {
            let ToWorker::Read { calls, .. } = request else { continue };
            for call in calls.iter_mut().filter(|it| it.step.call().is_some_and(|it| it.id == read))
            {
                call.step = HostedStep::Skipped;
            }
        }
    }

    /// Records that the worker has received the next request.
    pub(super) fn mark_next_sent(&mut self) {
        self.sent += 1;
        self.calls_sent = 0;
    }

    /// Writes at most `count` of the remaining calls of the next request. Returns their numbers.
    ///
    /// Replaces each skipped call by a placeholder. The worker still needs the entry, since its timers
    /// must fire.
    pub(super) fn write_calls(
        &mut self,
        count: usize,
        to: &mut BytesMut,
    ) -> Option<RangeInclusive<u64>> {
        let request = self.all.get(self.sent)?;
        let all = calls_of(request);
        let rest = self.unsent_calls();
        let calls = rest.get(..count).unwrap_or(rest);
        let numbers = calls.first()?.number..=calls.last()?.number;
        let has_skipped = self.write_skips(numbers.clone(), to);
        if has_skipped || calls.len() < all.len() {
            let calls = calls.iter().map(|call| self.unless_skipped(call)).collect();
            write_frame(&with_calls(request, calls), to);
        } else {
            // Almost always, the request needs no copy.
            write_frame(request, to);
        }
        self.calls_sent += calls.len();
        if self.calls_sent == all.len() {
            self.mark_next_sent();
        }
        Some(numbers)
    }

    /// Writes the skipped units with these numbers. Returns whether there are any.
    pub(super) fn write_skips(&self, numbers: RangeInclusive<u64>, to: &mut BytesMut) -> bool {
        let before = to.len();
        for (number, units) in self.skipped.range(numbers) {
            write_frame(&ToWorker::Skip(*number, units.clone()), to);
        }
        to.len() > before
    }

    fn unless_skipped(&self, call: &HostedCall) -> HostedCall {
        if self.is_skipped(call.number) {
            HostedCall { step: call.step.skipped(), ..*call }
        } else {
            call.clone()
        }
    }

    /// The next worker has received nothing.
    pub(super) fn rewind(&mut self) {
        self.sent = 0;
        self.calls_sent = 0;
        self.answers.interrupt();
    }

    /// See [`FirstAnswers::check`].
    pub(super) fn check_answer(&mut self, progress: &StepProgress) -> bool {
        self.answers.check(progress)
    }

    /// Names the step with that number.
    pub(super) fn name_step(&self, number: u64) -> Option<NamedStep> {
        self.all.iter().find_map(|request| {
            let ToWorker::Apply { index, .. } = *request else { return None };
            let call = find_call(request, number)?.step.call();
            let object = call.map(|call| call.object.clone());
            let method = call.map(|call| call.method.clone()).unwrap_or_default();
            Some(NamedStep { index, object, method })
        })
    }

    /// Removes everything that a restored state replaces.
    ///
    /// Unanswered reads stay: the replica does not repeat them, and they may run on a later state.
    pub(super) fn keep_reads(&mut self) {
        self.all.retain(|request| matches!(request, ToWorker::Read { .. }));
        self.skipped.clear();
        self.answers = FirstAnswers::default();
        self.rewind();
    }

    /// Returns the unanswered reads.
    pub(super) fn reads(&self) -> impl Iterator<Item = WorkerAction> {
        self.all.iter().filter_map(|request| {
            let &ToWorker::Read { time_ms, rewound_ms, version, ref calls } = request else {
                return None;
            };
            Some(WorkerAction::Read { time_ms, rewound_ms, version, calls: calls.clone() })
        })
    }

    /// Omits a unit of the step or checkpoint with that number from now on.
    pub(super) fn skip(&mut self, number: u64, unit: SkippedUnit) {
        self.skipped.entry(number).or_default().push(unit);
        self.answers.forget_from(number);
    }

    /// Whether the step with that number has the full time limit, whatever its methods are.
    pub(super) fn is_retried(&self, number: u64) -> bool {
        self.skipped
            .get(&number)
            .is_some_and(|units| units.iter().any(|it| it.place == Place::NONE))
    }

    /// Whether the whole step with that number is skipped.
    pub(super) fn is_skipped(&self, number: u64) -> bool {
        self.skipped.get(&number).is_some_and(|units| units.iter().any(|it| it.place == Place::Own))
    }

    /// Whether the worker has received the call with that number.
    pub(super) fn is_sent(&self, number: u64) -> bool {
        // The worker may have received a part of the next request.
        let mut begun = self.all.iter().take(self.sent + 1);
        let is_in_begun_request = begun.any(|request| find_call(request, number).is_some());
        let is_unsent = self.unsent_calls().iter().any(|call| call.number == number);
        is_in_begun_request && !is_unsent
    }

    pub(super) fn attempt(&self, step: &HostedCall) -> Attempt {
        let skips = self.skipped.get(&step.number).map_or(0, Vec::len) as u32;
        Attempt { step: step.first_token, skips }
    }

    pub(super) const fn last_step(&self) -> u64 {
        self.last_step
    }

    /// Returns the number of that step, if it is in this list.
    pub(super) fn number_of(&self, step: u64) -> Option<u64> {
        let applies = self.all.iter().filter(|request| matches!(request, ToWorker::Apply { .. }));
        let call = applies.flat_map(calls_of).find(|call| call.first_token == step)?;
        Some(call.number)
    }

    /// Returns the step with that number.
    pub(super) fn step(&self, number: u64) -> Option<LoggedStep> {
        self.all.iter().rev().find_map(|request| {
            let ToWorker::Apply { version, .. } = request else { return None };
            let call = find_call(request, number)?;
            Some(LoggedStep { attempt: self.attempt(call), version: *version })
        })
    }

    /// Removes the answered reads whose last call has that number. A new worker need not run them,
    /// because reads don't change the state.
    pub(super) fn remove_read(&mut self, last: u64) {
        let at = self.all.iter().rposition(|request| {
            let ToWorker::Read { calls, .. } = request else { return false };
            calls.last().is_some_and(|call| call.number == last)
        });
        if let Some(at) = at {
            self.remove(at);
        }
    }

    /// Removes the request for that snapshot. Does nothing if it is for a checkpoint, which the
    /// next worker must make at the same index.
    pub(super) fn remove_snapshot(&mut self, id: SnapshotId) {
        if let Some(at) = self.all.iter().position(|it| snapshot_id(it) == Some(id)) {
            self.remove(at);
        }
    }

    /// Removes the request for that state, even if it is for a checkpoint.
    pub(super) fn remove_state(&mut self, id: SnapshotId) {
        if let Some(at) = self.state_request(id) {
            self.remove(at);
        }
    }

    /// Removes a request. Keeps the position up to which the requests were sent.
    fn remove(&mut self, at: usize) {
        self.all.remove(at);
        if at < self.sent {
            self.sent -= 1;
        }
    }

    /// Removes everything up to the request for the state with that id, which includes it.
    pub(super) fn remove_until_state(&mut self, id: SnapshotId) {
        let Some(at) = self.state_request(id) else { return };
        let mut exports = Vec::new();
        for request in self.all.drain(..=at) {
            for call in calls_of(&request) {
                self.skipped.remove(&call.number);
            }
            if let ToWorker::Apply { calls, .. } = &request
                && let Some(last) = calls.last()
            {
                self.answers.forget_until(last.number);
            }
            // An export may end after a later state. Then the worker still owes it.
            if matches!(state_id(&request), Some(SnapshotId::Export(_))) {
                exports.push(request);
            }
        }
        self.sent -= at + 1 - exports.len();
        for export in exports.into_iter().rev() {
            self.all.push_front(export);
        }
    }

    /// Returns the request for the state with that id if the worker has received it.
    pub(super) fn sent_state_request(&self, id: SnapshotId) -> Option<&ToWorker> {
        let at = self.state_request(id)?;
        if at < self.sent { self.all.get(at) } else { None }
    }

    /// Returns the id of the first snapshot that the worker has not finished.
    pub(super) fn unfinished_snapshot(&self) -> Option<SnapshotId> {
        // Requests for finished ones are removed.
        self.all.iter().take(self.sent).find_map(snapshot_id)
    }

    /// Returns the numbers of the checkpoints that the worker has received.
    pub(super) fn sent_checkpoints(&self) -> impl Iterator<Item = u64> {
        self.all.iter().take(self.sent).filter_map(|request| {
            if let ToWorker::SaveChanges(number, _) = request { Some(*number) } else { None }
        })
    }

    /// Whether there is a checkpoint with that number.
    pub(super) fn has_checkpoint(&self, number: u64) -> bool {
        self.all.iter().any(|it| matches!(it, ToWorker::SaveChanges(own, _) if *own == number))
    }

    /// Returns the last call before the request for that state.
    pub(super) fn last_call_before_state(&self, id: SnapshotId) -> Option<u64> {
        let at = self.state_request(id)?;
        let before = self.all.iter().take(at).rev();
        before.filter_map(|request| calls_of(request).last()).map(|call| call.number).next()
    }

    /// Returns the steps before the checkpoint with that number; `None` if there are none.
    pub(super) fn span_before(&self, checkpoint: u64) -> Option<StepSpan> {
        let before = self.all.iter().take(self.state_request(SnapshotId::Core(checkpoint))?);
        let steps = before.filter(|it| matches!(it, ToWorker::Apply { .. })).flat_map(calls_of);
        let skipped = self.skipped.range(..checkpoint);
        let of_steps = skipped.filter(|(number, _)| self.step(**number).is_some());
        Some(StepSpan {
            first: steps.clone().next()?.first_token,
            last: steps.clone().next_back()?.first_token,
            skips: of_steps.map(|(_, units)| units.len()).sum(),
        })
    }

    fn state_request(&self, id: SnapshotId) -> Option<usize> {
        self.all.iter().position(|request| state_id(request) == Some(id))
    }
}

/// Returns the id of a request for a state.
pub(super) fn state_id(request: &ToWorker) -> Option<SnapshotId> {
    if let ToWorker::SaveChanges(number, _) = request {
        return Some(SnapshotId::Core(*number));
    }
    if let ToWorker::Checkpoint(id, _) = request { Some(*id) } else { snapshot_id(request) }
}

/// Returns the id of a request for a state that leaves the objects unchanged.
fn snapshot_id(request: &ToWorker) -> Option<SnapshotId> {
    if let ToWorker::Snapshot(id) | ToWorker::ExportPage(id, _) = request {
        Some(*id)
    } else {
        None
    }
}

fn find_call(request: &ToWorker, number: u64) -> Option<&HostedCall> {
    calls_of(request).iter().find(|call| call.number == number)
}

pub(super) fn calls_of(request: &ToWorker) -> &[HostedCall] {
    match request {
        ToWorker::Apply { calls, .. } | ToWorker::Read { calls, .. } => calls,
        ToWorker::Load { .. }
        | ToWorker::Snapshot(_)
        | ToWorker::Export(..)
        | ToWorker::Checkpoint(..)
        | ToWorker::Migrate { .. }
        | ToWorker::Open
        | ToWorker::Observe { .. }
        | ToWorker::Skip(..)
        | ToWorker::SaveChanges(..)
        | ToWorker::Stored(_)
        | ToWorker::ExportPage(..)
        | ToWorker::MigratePage { .. }
        | ToWorker::CompareTypes(_)
        | ToWorker::Compared(_)
        | ToWorker::Patch(_)
        | ToWorker::Revert
        | ToWorker::Restore => &[],
    }
}

/// Returns a copy of the request with other calls.
fn with_calls(request: &ToWorker, calls: Vec<HostedCall>) -> ToWorker {
    if let ToWorker::Apply { index, time_ms, rewound_ms, salt, clock_ms, version, .. } = *request {
        ToWorker::Apply { index, time_ms, rewound_ms, salt, clock_ms, version, calls }
    } else if let ToWorker::Read { time_ms, rewound_ms, version, .. } = *request {
        ToWorker::Read { time_ms, rewound_ms, version, calls }
    } else {
        unreachable!("other requests have no calls")
    }
}
