//! How replicas agree to skip a unit that hangs or crashes their workers.
//!
//! # Problem
//!
//! All replicas must get the same results. So they skip a [unit](concoord_protocol::unit) together or
//! not at all. But time and memory differ between them: one may finish a call at which the others
//! fail. Once it has *revealed* the effect, by a reply, a read, an event or a checkpoint, the call must
//! not be skipped.
//!
//! # Steps
//!
//! 1. A unit exceeds its time limit, or crashes two workers. The replica persists a *promise*: it will
//!    not run this attempt at the step again until the log has a verdict.
//! 2. A new worker runs the earlier steps. Then the replica reports the culprit to the leader, again and
//!    again. A leader reports it to all members with objects.
//! 3. A member that has run the step says so, and the leader proposes [`Command::Keep`]. The others
//!    then run the step with more time. One that still fails copies the state of another member.
//! 4. If all members with objects have promised, the leader proposes [`Command::SkipUnit`]. It also does
//!    so with a majority of the voters with objects, if the rest is silent or can't get the step.
//! 5. A step that took more than a tenth of the shortest time limit is not revealed at once. The
//!    replica reports that it has run it, and waits for the verdict.
//!
//! The first verdict on an attempt counts (`machine::containment`). The journal keeps the promise, and
//! holds back the results of a slow step.
//!
//! # Invariants
//!
//! - A replica reports a step only when it has revealed all earlier ones. So a verdict settles those.
//! - A replica never promises for a step that it has revealed, also not after a restart.
//! - If all members respond, no revealed step is skipped: one of them has not promised.
//! - If one is silent, no revealed step is skipped for its time, unless the majority was ten times slower
//!   than that member. No revealed step is skipped for a crash, if the members have equal memory.
//!
//! # Failures
//!
//! - A report or a leader is lost: reports are repeated.
//! - A host loses power: it may forget what it has revealed in its last 0.1 s. For those steps, it is
//!   like a silent member.
//! - A silent member has revealed a skipped step: it discards its state when it applies the verdict.
//!
//! # Examples
//!
//! `tests/golden` shows these cases message by message:
//!
//! - `worker_crash.txt`: a call crashes all workers
//! - `worker_crash_elsewhere.txt`: a call crashes only one worker

use std::collections::BTreeMap;
use std::time::Duration;

use concoord_protocol::unit::{Attempt, Culprit};
use concoord_protocol::view::{ReplicaId, View};

use crate::format::entry::Command;
use crate::peer::{PeerMessage, StepReport};
use crate::replica::base::{Actions, Facts};
use crate::replica::events::{Action, Limits, WorkerAction};

/// How long a leader waits for the answer of a member that seems to lack the step. Only its
/// confirmations may have been lost.
const ANSWER_TIME: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(super) struct Verdicts {
    awaited: Option<Awaited>,
    /// The last promise of each member.
    promises: BTreeMap<ReplicaId, (Attempt, Culprit)>,
    /// What the journal was last told.
    limits: Limits,
}

/// The step at which the worker of this replica waits.
struct Awaited {
    number: u64,
    report: StepReport,
    since: Duration,
}

impl Verdicts {
    pub(super) const fn is_waiting(&self) -> bool {
        self.awaited.is_some()
    }

    pub(super) fn has_promised(&self, id: ReplicaId) -> bool {
        self.promises.contains_key(&id)
    }

    pub(super) fn set_members(&mut self, view: &View) {
        self.promises.retain(|id, _| view.member(*id).is_some());
    }

    /// The worker waits for a verdict on the step with that number.
    pub(super) fn await_verdict(&mut self, number: u64, report: StepReport, now: Duration) {
        self.awaited = Some(Awaited { number, report, since: now });
        // The verdict may have come before there was a journal.
        self.limits = Limits::default();
    }

    /// Tells the journal what the log has decided, if that is news.
    pub(super) fn update_limits(&mut self, facts: Facts<'_>, actions: &mut Actions) {
        let state = &facts.machine.state().containment;
        let settled = state.undecided.step.saturating_sub(1);
        if (settled, &state.restrictions) != (self.limits.settled, &self.limits.restrictions) {
            self.limits = Limits { settled, restrictions: state.restrictions.clone() };
            actions.push(Action::Worker(WorkerAction::Limit(self.limits.clone())));
        }
    }

    /// Sends the report of this replica, if it still needs a verdict. Returns one to propose.
    pub(super) fn report(&mut self, facts: Facts<'_>, actions: &mut Actions) -> Option<Command> {
        let (undecided, steps) =
            (facts.machine.state().containment.undecided, facts.machine.steps());
        self.promises.retain(|_, (attempt, _)| *attempt >= undecided);
        self.awaited
            .take_if(|it| it.report.attempt < undecided || steps.id_of(it.number).is_none());
        let report = self.awaited.as_ref()?.report.clone();
        let message = PeerMessage::Step(report.clone());
        if !facts.is_serving_leader() {
            actions.send(facts.serving_leader()?, message);
            return None;
        }
        if report.culprit.is_some() {
            actions
                .send_to_each(with_objects(facts.view()).filter(|id| *id != facts.id()), &message);
        }
        self.handle_report(facts.id(), report, facts, actions)
    }

    /// Handles the report of a member, or of this replica. Returns a verdict to propose.
    pub(super) fn handle_report(
        &mut self,
        by: ReplicaId,
        StepReport { attempt, culprit }: StepReport,
        facts: Facts<'_>,
        actions: &mut Actions,
    ) -> Option<Command> {
        let undecided = facts.machine.state().containment.undecided;
        facts.view().member(by).filter(|_| attempt >= undecided)?;
        let leads = facts.is_serving_leader();
        let Some(culprit) = culprit else { return leads.then_some(Command::Keep(attempt)) };
        if facts.machine.last_run() < attempt.step {
            self.promises.insert(by, (attempt, culprit));
            return self.agreed_skip(facts).filter(|_| leads);
        }
        // This replica may have run an earlier attempt, which the log has ended by now.
        let skips = if undecided.step == attempt.step { undecided.skips } else { 0 };
        let attempt = Attempt { skips, ..attempt };
        if !leads {
            actions.send(by, PeerMessage::Step(StepReport { attempt, culprit: None }));
        }
        leads.then_some(Command::Keep(attempt))
    }

    /// Returns the skip for the step at which this leader waits, if enough members have promised.
    fn agreed_skip(&self, facts: Facts<'_>) -> Option<Command> {
        let Awaited { number, report: StepReport { attempt, .. }, since } =
            self.awaited.as_ref()?;
        let (view, index) = (facts.view(), facts.machine.steps().index_of(*number)?);
        let culprit_of = |id| self.promises.get(&id).filter(|it| it.0 == *attempt).map(|it| &it.1);
        // A member that needs a snapshot waits for this worker, and so never gets the step.
        let lacks_step =
            |id| *since + ANSWER_TIME <= facts.now() && facts.consensus.is_behind_log(id, index);
        let is_excused = |id| id != facts.id() && (facts.is_silent(id) || lacks_step(id));
        let promised = view.voters_with_objects().filter_map(|voter| culprit_of(voter.id)).count();
        if 2 * promised <= view.voters_with_objects().count()
            || !with_objects(view).all(|id| culprit_of(id).is_some() || is_excused(id))
        {
            return None;
        }
        // Some worker has got past each of the earlier places.
        let culprit = with_objects(view).filter_map(culprit_of).max_by_key(|it| it.place)?;
        Some(Command::SkipUnit(*attempt, culprit.clone()))
    }
}

fn with_objects(view: &View) -> impl Iterator<Item = ReplicaId> {
    view.members.iter().filter(|(member, _)| !member.witness).map(|(member, _)| member.id)
}
