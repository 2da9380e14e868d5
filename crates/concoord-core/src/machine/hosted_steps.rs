//! The steps of the worker: sends them, defers them during an upgrade, and records their results.
//!
//! These records may differ between replicas, since workers finish at different times. So no
//! decision about a call depends on them.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use concoord_protocol::call::{CallId, ObjectName, Outcome, Refusal};
use concoord_protocol::code::UpgradeError;
use concoord_protocol::limits::DEFERRED_BYTES_MAX;
use concoord_protocol::message::{HostedCall, HostedStep, MethodCall, StepProgress};
use concoord_protocol::operation::Operation;
use concoord_protocol::unit::{Attempt, Culprit, MethodName, Place, SkippedUnit};
use concoord_protocol::value::{Exception, Value};
use serde::{Deserialize, Serialize};

use super::answer_hash::AnswerHash;
use super::applying::{Applying, Effect, outcome_of};
use super::containment::Containment;
use super::event_state::StepRules;
use super::pending_upgrade::{PendingUpgrade, Unfinished};
use super::session::CallStatus;
use super::state::State;
use crate::format::entry::{StepId, Times};

/// Approximate memory of a step in the worker, besides its arguments.
const STEP_BYTES: usize = 256;

/// The capacity that `unfinished` keeps when it becomes empty.
const KEPT_CAPACITY: usize = 4096;

/// What a step of an erasing cascade adds to [`State::erasures`]. A worker may report it after erasures
/// that are later in the log. It is so large that those can't make up for a step that was missed.
const CASCADE_ERASURES: u64 = 1 << 32;

/// What this replica has asked of its worker.
#[derive(Default)]
pub(crate) struct HostedSteps {
    /// The steps that the worker has not finished, in the order of their numbers.
    unfinished: VecDeque<(u64, Unfinished)>,
    /// Approximate memory of these steps.
    bytes: usize,
    /// Bytes of the arguments of all steps so far.
    sent_bytes: u64,
    /// How many steps the worker has finished.
    ended: u64,
    /// The last number that was assigned to a step or a read.
    last_number: u64,
    /// The log time at which the next timer of the worker fires, as it reported last.
    pub(super) due: Option<u64>,
    /// A step that has run here, and that the others skip.
    pub(super) overruled_skip: Option<SkippedStep>,
    /// The last step that the worker has got.
    last_step: u64,
    /// The last step that has the full time limit, whatever its methods are.
    retried_step: u64,
    /// The last step that the worker had got when a penalty or a block last ended.
    last_step_at_easing: u64,
    /// The rules for the events of the unfinished steps, each from the step with that number on.
    event_rules: VecDeque<(u64, StepRules)>,
    /// The names of the object that each unfinished erasure concerns, by the number of its step.
    pub(super) erased: BTreeMap<u64, Vec<ObjectName>>,
    pub(super) since_load: SinceLoad,
    /// The number of the worker's latest step, if that step has left due timers unfired.
    step_with_left_timers: Option<u64>,
    /// Whether any step was a turn for timers, or has left due timers unfired.
    had_due_timers: bool,
}

/// What the log has done to the hosted objects since this replica loaded its state. Without a worker,
/// the store lacks all of that.
#[derive(Clone, Copy, Default)]
pub(crate) struct SinceLoad {
    /// Whether there is any step.
    pub(crate) has_steps: bool,
    /// The number of steps from which a client may have got an answer.
    pub(crate) answering_steps: u64,
    /// Whether an upgrade has replaced the code.
    pub(crate) has_new_code: bool,
    /// Whether the loaded state has calls that wait at hosted objects. Any step may then answer one.
    pub(super) had_parked_calls: bool,
}

/// A step that the log skips.
pub(crate) struct SkippedStep {
    /// The entry of the verdict.
    pub(crate) index: u64,
    pub(crate) method: Option<MethodName>,
}

/// Sending steps.
impl HostedSteps {
    /// Sends the worker a step that no client waits for, if there is a worker.
    pub(crate) fn send_internal(&mut self, at: &mut Applying<'_>, step: HostedStep) {
        if at.state.catalog.has_worker() {
            at.state.step += 1;
            self.send(at, step);
        }
    }

    /// Sends the present step to the worker, or defers it during the pause of an upgrade.
    pub(super) fn send(&mut self, at: &mut Applying<'_>, mut step: HostedStep) {
        let State { step: number, time_ms, clock_ms, .. } = *at.state;
        let id = step.call().map_or(StepId::Internal(number), |call| StepId::Call(call.id));
        let bytes = step.argument_bytes();
        let cancels = if let HostedStep::Cancel(call) = step { Some(call) } else { None };
        let unfinished = Unfinished { index: at.index, step: number, id, bytes, cancels };
        let Some(upgrade) = at.state.upgrade.as_mut().filter(|upgrade| upgrade.is_paused) else {
            let call = self.add(at, unfinished, step);
            return at.emit(Effect::Host(call));
        };
        let name_bytes = step.object_mut().map_or(0, |object| object.name.len());
        let context_bytes = step.call().map_or(0, MethodCall::context_bytes);
        upgrade.deferred_bytes += bytes + name_bytes + context_bytes + STEP_BYTES;
        upgrade.deferred.push((unfinished, Times { time_ms, clock_ms }, step));
        if upgrade.deferred_bytes > DEFERRED_BYTES_MAX {
            self.abort_upgrade(at, UpgradeError::TooManyCalls);
        }
    }

    /// Aborts the pending upgrade, if there is one.
    pub(super) fn abort_upgrade(&mut self, at: &mut Applying<'_>, error: UpgradeError) {
        let Some(mut upgrade) = at.state.upgrade.take() else { return };
        upgrade.deferred.retain(|(.., step)| !matches!(step, HostedStep::RemoveClass(_)));
        at.emit(Effect::UpgradeAborted(error.clone()));
        self.resume(
            at,
            upgrade,
            if error == UpgradeError::Rehearsed { Ok(()) } else { Err(error) },
        );
    }

    /// Answers the operator of an upgrade that has ended, and sends the steps that it has deferred.
    pub(super) fn resume(
        &mut self,
        at: &mut Applying<'_>,
        upgrade: PendingUpgrade,
        result: Result<(), UpgradeError>,
    ) {
        if let Some(call) = upgrade.operator() {
            answer_operator(at, call, result);
        }
        // Each step keeps the times of its original entry, so that no timer overtakes it. The
        // divergence check counts its result under the entry that ends the upgrade.
        for (unfinished, times, step) in upgrade.deferred {
            let call = self.add(at, Unfinished { index: at.index, ..unfinished }, step);
            at.emit(Effect::HostDeferred(unfinished.index, times, call));
        }
        // Timers may have become due, and the migration may have set new ones.
        self.wake(at);
    }

    /// Sends the worker a step that makes it report its next timer.
    pub(super) fn wake(&mut self, at: &mut Applying<'_>) {
        let takes_turns = at.state.has_containment();
        self.send_internal(at, if takes_turns { HostedStep::Fire(0) } else { HostedStep::Wake });
    }

    /// Changes penalties or blocks, at the present log time. The worker gets the new blocks as a step.
    pub(super) fn restrict<T>(
        &mut self,
        at: &mut Applying<'_>,
        change: impl FnOnce(&mut Containment, u64) -> T,
    ) -> T {
        let earlier = at.state.containment.restrictions.clone();
        let before = earlier.all_blocks();
        let result = change(&mut at.state.containment, at.state.clock_ms);
        if at.state.containment.restrictions.is_easier_than(&earlier) {
            self.last_step_at_easing = self.last_step;
        }
        let after = at.state.containment.restrictions.all_blocks();
        for (blocks, others, is_blocked) in [(&before, &after, false), (&after, &before, true)] {
            for block in blocks.iter().filter(|block| !others.contains(block)) {
                at.emit(Effect::Blocked(block.clone(), is_blocked));
            }
        }
        if after != before {
            self.send_internal(at, HostedStep::SetBlocks(after));
        }
        result
    }

    /// Makes the worker skip a unit, unless the attempt has had a verdict. No replica has externalized a
    /// later step, so the blocks cover those, too.
    pub(super) fn skip_unit(&mut self, at: &mut Applying<'_>, attempt: Attempt, culprit: &Culprit) {
        if !self.restrict(at, |state, clock_ms| state.skip(attempt, culprit, clock_ms)) {
            return;
        }
        if let Some((number, _)) = self.unfinished.iter().find(|(_, it)| it.step == attempt.step) {
            let blocks = at.state.containment.restrictions.all_blocks();
            at.emit(Effect::SkipUnit(*number, SkippedUnit { place: culprit.place, blocks }));
        } else if at.state.has_run_whole(attempt.step) {
            self.overruled_skip =
                Some(SkippedStep { index: at.index, method: culprit.method.clone() });
        }
    }

    /// Makes the worker run a step again with the full time limit, unless the attempt has had a verdict.
    pub(super) fn retry(&mut self, at: &mut Applying<'_>, attempt: Attempt) {
        if !at.state.containment.end_attempt(attempt) {
            return;
        }
        self.retried_step = attempt.step;
        if let Some((number, _)) = self.unfinished.iter().find(|(_, it)| it.step == attempt.step) {
            at.emit(Effect::SkipUnit(
                *number,
                SkippedUnit { place: Place::NONE, blocks: Vec::new() },
            ));
        }
    }

    /// Makes the worker skip a step. If it has finished the step, this replica has run what the
    /// others skip.
    pub(super) fn skip(&mut self, at: &mut Applying<'_>, id: StepId) {
        if let Some((number, _)) = self.unfinished.iter().find(|(_, it)| it.id == id) {
            at.emit(Effect::Skip(*number));
        } else if self.status(at.state, id) == CallStatus::Ran {
            self.overruled_skip = Some(SkippedStep { index: at.index, method: None });
        }
    }

    fn add(
        &mut self,
        at: &mut Applying<'_>,
        unfinished: Unfinished,
        step: HostedStep,
    ) -> HostedCall {
        let last = self.unfinished.back();
        debug_assert!(
            last.is_none_or(|(_, last)| last.step < unfinished.step),
            "steps stay in order"
        );
        let number = self.next_number();
        let rules = at.state.events.rules.for_hosted(at.state.view.version);
        let catalog = &at.state.catalog;
        let is_same = |last: &StepRules| last.rules == rules && Arc::ptr_eq(&last.catalog, catalog);
        if !self.event_rules.back().is_some_and(|(_, last)| is_same(last)) {
            self.event_rules.push_back((number, StepRules { rules, catalog: Arc::clone(catalog) }));
        }
        self.last_step = unfinished.step;
        // The step that ends an outage is no turn. It leaves no timer unfired.
        self.had_due_timers |= matches!(step, HostedStep::Fire(count @ 1..) if count < u32::MAX);
        self.since_load.has_steps = true;
        if step.call().is_some() || self.since_load.had_parked_calls {
            self.since_load.answering_steps += 1;
        }
        self.bytes += unfinished.bytes + STEP_BYTES;
        self.sent_bytes += unfinished.bytes as u64;
        self.unfinished.push_back((number, unfinished));
        if let HostedStep::Delete(call) = &step
            && call.method == Operation::Erase.method()
        {
            self.erased.insert(number, at.erase_history(&call.object));
        }
        let wants_notes = at.is_recording();
        if wants_notes {
            at.recorder.add_step(at.state, at.index, number, &step);
        }
        HostedCall { number, first_token: unfinished.step, wants_notes, step }
    }

    /// Assigns a number to a step or a read.
    pub(super) const fn next_number(&mut self) -> u64 {
        self.last_number += 1;
        self.last_number
    }

    /// Forgets all steps, since a snapshot replaces their effects. `due` is when to ask the worker
    /// for its timers.
    pub(super) fn reset(&mut self, due: u64) {
        *self = Self {
            last_number: self.last_number,
            sent_bytes: self.sent_bytes,
            due: Some(due),
            ..Self::default()
        };
    }

    /// Whether the worker's latest step has left due timers unfired.
    pub(crate) const fn has_left_timers(&self) -> bool {
        self.step_with_left_timers.is_some()
    }

    /// Whether this replica or the leader has had due timers since the state was loaded. The leader's
    /// timers show in its turns.
    pub(crate) const fn had_due_timers(&self) -> bool {
        self.had_due_timers
    }

    /// Returns the rules for the events of a step; `None` for a read. Steps must ask in their order.
    pub(super) fn event_rules(&mut self, number: u64) -> Option<&StepRules> {
        self.get(number)?;
        while self.event_rules.get(1).is_some_and(|(first, _)| *first <= number) {
            self.event_rules.pop_front();
        }
        self.event_rules.front().map(|(_, rules)| rules)
    }

    /// Returns the result of a step; `None` if the number belongs to a read.
    pub(super) fn result(&mut self, progress: &StepProgress) -> Option<StepResult> {
        let number = progress.number();
        let position = self.position(number)?;
        let (_, step) = *self.unfinished.get(position)?;
        if let StepProgress::TimersLeft(_) = progress {
            self.step_with_left_timers = Some(number);
            self.had_due_timers = true;
        } else {
            self.step_with_left_timers.take_if(|earlier| *earlier < number);
        }
        // A step may end other calls before it ends itself.
        if progress.is_last() {
            self.unfinished.remove(position);
            self.ended += 1;
            self.erased.remove(&number);
            self.bytes -= step.bytes + STEP_BYTES;
            if self.unfinished.is_empty() {
                self.unfinished.shrink_to(KEPT_CAPACITY);
            }
        }
        let progress = if let StepProgress::Erased(..) = progress {
            // A checkpoint may store the result, and must not keep the names.
            StepProgress::Erased(number, Vec::new())
        } else {
            progress.clone()
        };
        Some(StepResult { step, progress })
    }
}

/// The progress of a step, as the worker has reported it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct StepResult {
    step: Unfinished,
    progress: StepProgress,
}

impl StepResult {
    /// Returns the approximate memory of this result, in bytes.
    pub(crate) fn size(&self) -> usize {
        let outcome_bytes =
            if let StepProgress::Ended(_, outcome) = &self.progress { outcome.size() } else { 0 };
        size_of::<Self>() + outcome_bytes
    }

    /// Returns what this adds to the digest of the answers.
    pub(super) fn hash(&self) -> u64 {
        AnswerHash::new(self.step.index, self.step.id, &self.progress).hash
    }

    /// Returns what this adds to the count of erasures.
    pub(super) const fn erasures(&self) -> u64 {
        if let StepProgress::Erased(..) = self.progress { CASCADE_ERASURES } else { 0 }
    }

    /// Records this in a state that contains the step. Returns the hash to compare with other
    /// replicas, and the reply to the client.
    pub(super) fn record(self, state: &mut State) -> (AnswerHash, Option<Effect>) {
        let Unfinished { index, step, id, cancels, .. } = self.step;
        // A report must not blame the call for the timers that were left before it.
        let is_about_timers = matches!(self.progress, StepProgress::TimersLeft(_));
        let blamed = if is_about_timers { StepId::Internal(step) } else { id };
        let answer = AnswerHash::new(index, blamed, &self.progress);
        state.answers = state.answers.wrapping_add(answer.hash);
        state.erasures += self.erasures();
        let effect = match (self.progress, id) {
            // `Machine::take_events` has added it to the records.
            (StepProgress::Emitted(..) | StepProgress::Erased(..) | StepProgress::Noted(..), _) => {
                None
            }
            // Only the digest of the answers needs this.
            (StepProgress::TimersLeft(_), _) => None,
            (StepProgress::Woken(_, call, outcome), _) => {
                state.record_parked_reply(call, &outcome);
                Some(Effect::Replied(call, outcome))
            }
            (StepProgress::SkippedUnit(_), _) => {
                state.skipped(step);
                None
            }
            (StepProgress::Ended(_, outcome), StepId::Call(call)) => {
                if matches!(outcome, Outcome::Refused(Refusal::ObjectCrashed))
                    && state.has_containment()
                {
                    state.skipped(step);
                }
                state.record_reply(call, &outcome);
                Some(Effect::Replied(call, outcome))
            }
            (StepProgress::Parked(_), StepId::Call(call)) => {
                state.sessions.park_hosted(call.session, call.sequence);
                Some(Effect::Parked(call))
            }
            (
                StepProgress::Ended(_, Outcome::Refused(Refusal::ObjectCrashed)),
                StepId::Internal(step),
            ) => {
                state.skipped(step);
                None
            }
            // If an object has lost track of a parked call, the machine ends the call when it is
            // cancelled.
            (StepProgress::Ended(..) | StepProgress::Parked(_), StepId::Internal(_)) => {
                cancels.filter(|it| state.sessions.is_parked(it.session, it.sequence)).map(|call| {
                    let outcome = Outcome::Refused(Refusal::Cancelled);
                    state.record_parked_reply(call, &outcome);
                    Effect::Replied(call, outcome)
                })
            }
        };
        (answer, effect)
    }
}

/// The progress of the worker.
impl HostedSteps {
    fn position(&self, number: u64) -> Option<usize> {
        // Only skipped steps end out of order.
        if self.unfinished.front()?.0 == number {
            return Some(0);
        }
        self.unfinished.binary_search_by_key(&number, |(number, _)| *number).ok()
    }

    fn get(&self, number: u64) -> Option<&Unfinished> {
        self.unfinished.get(self.position(number)?).map(|(_, unfinished)| unfinished)
    }

    /// Returns the number of the first unfinished step, and the last assigned number.
    pub(crate) fn numbers(&self) -> (Option<u64>, u64) {
        (self.unfinished.front().map(|(number, _)| *number), self.last_number)
    }

    /// Returns the entry of the unfinished step with that number.
    pub(crate) fn index_of(&self, number: u64) -> Option<u64> {
        self.get(number).map(|step| step.index)
    }

    pub(crate) const fn since_load(&self) -> SinceLoad {
        self.since_load
    }

    /// Returns how many steps the worker has not finished.
    pub(crate) fn count(&self) -> usize {
        self.unfinished.len()
    }

    /// Returns how many steps the worker has finished since the state was loaded.
    pub(crate) const fn ended(&self) -> u64 {
        self.ended
    }

    /// Returns the approximate memory of the unfinished steps.
    pub(crate) const fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns the bytes of the arguments of all steps so far. The number never decreases.
    pub(crate) const fn sent_bytes(&self) -> u64 {
        self.sent_bytes
    }

    /// Returns the id of the unfinished step with that number.
    pub(crate) fn id_of(&self, number: u64) -> Option<StepId> {
        self.get(number).map(|unfinished| unfinished.id)
    }

    /// Returns the last entry up to which the worker has run all steps. `applied` is the last
    /// applied entry.
    pub(crate) fn finished(&self, applied: u64) -> u64 {
        self.unfinished.front().map_or(applied, |(_, first)| first.index - 1)
    }

    /// Returns the last step that the worker has got since the state was loaded; 0 if there is none.
    pub(crate) const fn last_step(&self) -> u64 {
        self.last_step
    }

    /// Whether a penalty or a block has ended since the entry of that step.
    pub(crate) const fn has_outlasted_a_restriction(&self, step: u64) -> bool {
        step <= self.last_step_at_easing
    }

    /// Whether the log has given that step the full time limit.
    pub(crate) const fn is_retried(&self, step: u64) -> bool {
        self.retried_step == step
    }

    /// Returns how a step ended here.
    pub(super) fn status(&self, state: &State, id: StepId) -> CallStatus {
        if self.with_deferred(state).any(|unfinished| unfinished.id == id) {
            return CallStatus::Unknown;
        }
        match id {
            StepId::Call(call) => state.sessions.call_status(call.session, call.sequence),
            StepId::Internal(step) => state.step_status(step),
        }
    }

    /// Returns the unfinished steps: those in the worker, then the deferred ones.
    pub(super) fn with_deferred<'a>(
        &'a self,
        state: &'a State,
    ) -> impl Iterator<Item = &'a Unfinished> {
        let deferred = state.upgrade.iter().flat_map(|upgrade| &upgrade.deferred);
        let sent = self.unfinished.iter().map(|(_, unfinished)| unfinished);
        sent.chain(deferred.map(|(unfinished, ..)| unfinished))
    }
}

/// Ends the call that has requested an upgrade.
pub(super) fn answer_operator(
    at: &mut Applying<'_>,
    call: CallId,
    result: Result<(), UpgradeError>,
) {
    let result = result.map_err(|error| Exception::builtin("RuntimeError", error.to_string()));
    at.finish(call, outcome_of(result.map(|()| Value::None)));
}
