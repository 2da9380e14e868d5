//! How replicas agree to skip a unit that hangs or crashes their workers. A *unit* is one piece of user
//! code in a step, such as a method call or a timer. A *verdict* is a log entry that decides whether
//! such a step is kept, retried, or run without the unit.
//!
//! # Problem
//!
//! All replicas must get the same results. So they skip a [unit](concoord_protocol::unit) together or
//! not at all. But their speed and memory differ, so one replica may finish a call at which the others
//! fail. A replica *externalizes* a step when the effect becomes visible outside of the replica: by a
//! reply, a read, an event or a checkpoint. From then on, the step must not be skipped.
//!
//! # Steps
//!
//! 1. A unit exceeds its time limit, or crashes two workers. The replica *quarantines* this attempt at
//!    the step: it persists that it will not run the attempt again until the log has a verdict.
//! 2. A new worker runs the earlier steps. Then the replica repeatedly reports the *culprit*, the unit
//!    that has failed, to the leader. A leader reports its own culprit to all members with objects.
//! 3. A member that has run the step says so, and the leader proposes [`Command::Keep`]. The others
//!    then run the step with more time. A follower whose worker still fails takes the state of the
//!    leader.
//! 4. If all members with objects have quarantined the attempt, the leader proposes
//!    [`Command::SkipUnit`]. A majority of the voters with objects is enough if the other members are
//!    silent or can't get the step. But then the unit must have had the full time limit. Otherwise the
//!    leader proposes [`Command::Retry`].
//! 5. A step that took more than a tenth of the shortest time limit is not externalized at once. The
//!    replica reports that it has run the step, and waits for the verdict.
//! 6. A follower that can't run the step, since it has no worker or is being repaired, *abstains*: it
//!    quarantines the leader's attempt as if its own worker had failed, and reports this to the leader.
//!
//! The first verdict on an attempt counts (`machine::containment`). The journal keeps the quarantine, and
//! holds back the results of a slow step.
//!
//! A step of cluster version 1 or 2 has no units, and the log of such a version may end in a step that hangs.
//! That step gets its verdict after the version is raised. Its culprit is always the whole step.
//!
//! # Invariants
//!
//! - A replica reports a step only when it has externalized all earlier steps. So a verdict makes all
//!   earlier steps final.
//! - A replica never quarantines a step that it has externalized, not even after a restart.
//! - If all members respond, no externalized step is skipped, because the member that has externalized
//!   the step has not quarantined it.
//! - If a member is silent, an externalized step is skipped only if the step exceeds the full time
//!   limit, or crashes, at all other members that can run it. The leader then reports that the silent
//!   member may have answered the step.
//!
//! # Failures
//!
//! - A report or a leader is lost: reports are repeated.
//! - A host loses power: it may forget what it has externalized in its last 0.1 s. For those steps, it is
//!   like a silent member.
//! - A silent member has externalized a skipped step: the member counts as diverged once it applies the
//!   verdict.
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

use super::RecoveryAction;
use super::divergence::name_call;
use crate::format::entry::Command;
use crate::peer::{PeerMessage, StepReport};
use crate::replica::base::{Actions, Facts};
use crate::replica::events::{Action, Limits, NamedStep, WorkerAction};

/// How long a leader waits for the report of a member whose log seems to lack the step. The member may
/// have the step after all, if only its confirmations were lost.
const ANSWER_TIME: Duration = Duration::from_secs(1);

/// How long a worker stays in doubt after it has got past a failed step. That is time for the next
/// steps to crash further workers, if the cause is the host and not the step.
const DOUBT_TIME: Duration = Duration::from_secs(5);

#[derive(Default)]
pub(crate) struct Verdicts {
    awaited: Option<Awaited>,
    /// The number of the last step that has failed in this replica's worker.
    failed_step: Option<u64>,
    /// See [`Self::is_worker_in_doubt`].
    doubted_until: Duration,
    /// The last failure that each member has reported.
    failures: BTreeMap<ReplicaId, FailedAttempt>,
    /// The limits that were last sent to the journal.
    limits: Limits,
}

/// A step at which this replica's worker waits for a verdict: the log's decision to keep, skip or retry
/// the step.
struct Awaited {
    number: u64,
    report: StepReport,
    since: Duration,
}

/// An attempt at a step that has failed at a member, and that the member will not run again before a
/// verdict.
struct FailedAttempt {
    attempt: Attempt,
    culprit: Culprit,
}

impl Verdicts {
    /// Whether the worker of this replica waits for a verdict.
    pub(crate) const fn is_waiting(&self) -> bool {
        self.awaited.is_some()
    }

    /// Whether a step has failed in the worker so recently that this replica does not know yet whether
    /// new workers can rebuild its objects and keep running.
    pub(crate) fn is_worker_in_doubt(&self, facts: Facts<'_>) -> bool {
        self.is_at_failed_step(facts) || facts.now() < self.doubted_until
    }

    /// Sends the journal's answer to [`WorkerAction::Abstain`] to the leader. The answer says either
    /// that this replica has quarantined the attempt, or that it has already run the step.
    pub(crate) fn report_abstention(report: StepReport, facts: Facts<'_>, actions: &mut Actions) {
        let Some(leader) = facts.serving_leader().filter(|leader| *leader != facts.id()) else {
            return;
        };
        let report = match report.culprit {
            Some(_) => report,
            None => StepReport { attempt: attempt_that_ran(report.attempt, facts), culprit: None },
        };
        actions.send(leader, PeerMessage::Step(report));
    }

    pub(crate) fn set_members(&mut self, view: &View) {
        self.failures.retain(|id, _| view.member(*id).is_some());
    }

    /// Records that the worker waits for a verdict on the step with this `number`.
    pub(crate) fn await_verdict(&mut self, number: u64, report: StepReport, now: Duration) {
        if report.culprit.is_some() {
            self.failed_step = Some(number);
        }
        self.awaited = Some(Awaited { number, report, since: now });
        // Make `update_limits` send the limits again, because the verdict may have arrived before the
        // journal existed.
        self.limits = Limits::default();
    }

    /// Tells the journal if the log has decided further steps, which means that no later verdict
    /// can skip any of their units. Also tells the journal if the restrictions of methods (shorter
    /// time limits and blocks) have changed.
    pub(crate) fn update_limits(&mut self, facts: Facts<'_>, actions: &mut Actions) {
        let state = &facts.machine.state().containment;
        let decided = state.undecided.step.saturating_sub(1);
        if decided != self.limits.decided || state.restrictions != self.limits.restrictions {
            self.limits = Limits { decided, restrictions: state.restrictions.clone() };
            actions.push(Action::Worker(WorkerAction::Limit(self.limits.clone())));
        }
    }

    /// Reports the step at which this worker waits for a verdict, if there is one.
    pub(crate) fn report(
        &mut self,
        facts: Facts<'_>,
        actions: &mut Actions,
    ) -> Option<RecoveryAction> {
        self.forget_decided(facts);
        self.renew_doubt(facts);
        self.report_attempt(facts, actions)
    }

    fn renew_doubt(&mut self, facts: Facts<'_>) {
        if self.is_at_failed_step(facts) {
            self.doubted_until = facts.now() + DOUBT_TIME;
        }
    }

    /// Whether the worker has yet to finish a step that has failed.
    ///
    /// A step does not count while it has failed at too few voters for a verdict. Beside a witness,
    /// the leader may have to remove a silent voter first, which a leader in doubt would not do.
    fn is_at_failed_step(&self, facts: Facts<'_>) -> bool {
        if let Some(awaited) = &self.awaited {
            return self.has_failed_at_majority(awaited.report.attempt, facts.view());
        }
        self.failed_step.is_some_and(|number| facts.machine.steps().id_of(number).is_some())
    }

    /// Forgets the failed and awaited attempts that no longer need a verdict.
    fn forget_decided(&mut self, facts: Facts<'_>) {
        let undecided = facts.machine.state().containment.undecided;
        self.failures.retain(|_, failure| failure.attempt >= undecided);
        if let Some(awaited) = &self.awaited {
            let has_verdict = awaited.report.attempt < undecided;
            let has_ended = facts.machine.steps().id_of(awaited.number).is_none();
            if has_verdict || has_ended {
                self.awaited = None;
            }
        }
    }

    /// Reports the step at which this replica waits for a verdict. A follower reports to the leader. A
    /// leader reports a failure to all members with objects, and handles its own report.
    fn report_attempt(
        &mut self,
        facts: Facts<'_>,
        actions: &mut Actions,
    ) -> Option<RecoveryAction> {
        let report = self.awaited.as_ref()?.report.clone();
        let message = PeerMessage::Step(report.clone());
        if !facts.is_serving_leader() {
            if let Some(leader) = facts.serving_leader() {
                actions.send(leader, message);
            }
            return None;
        }
        if report.culprit.is_some() {
            let others = with_objects(facts.view()).filter(|id| *id != facts.id());
            actions.send_to_each(others, &message);
        }
        self.handle_report(facts.id(), report, facts, actions)
    }

    /// Handles a report about a failed or slow step, from another member or from this replica. Returns
    /// the verdict if this replica leads and must propose one.
    pub(crate) fn handle_report(
        &mut self,
        by: ReplicaId,
        StepReport { attempt, culprit }: StepReport,
        facts: Facts<'_>,
        actions: &mut Actions,
    ) -> Option<RecoveryAction> {
        let undecided = facts.machine.state().containment.undecided;
        if facts.view().member(by).is_none() || attempt < undecided {
            return None;
        }
        let verdict = match culprit {
            // The member has run the step.
            None => Command::Keep(attempt),
            // The step has failed at the member, and has not run at this replica.
            Some(culprit) if facts.machine.last_run() < attempt.step => {
                self.failures.insert(by, FailedAttempt { attempt, culprit });
                self.renew_doubt(facts);
                if !facts.is_serving_leader() {
                    return None;
                }
                return self.end_failed_attempt(facts);
            }
            // The step has failed at the member, but has run at this replica.
            Some(_) => {
                let attempt = attempt_that_ran(attempt, facts);
                if !facts.is_serving_leader() {
                    actions.send(by, PeerMessage::Step(StepReport { attempt, culprit: None }));
                }
                Command::Keep(attempt)
            }
        };
        if !facts.is_serving_leader() {
            return None;
        }
        Some(RecoveryAction::Propose(verdict.into()))
    }

    /// Returns a verdict that skips or retries the step at which this leader waits, if the step has
    /// failed at enough members.
    fn end_failed_attempt(&self, facts: Facts<'_>) -> Option<RecoveryAction> {
        let awaited = self.awaited.as_ref()?;
        let attempt = awaited.report.attempt;
        let index = facts.machine.steps().index_of(awaited.number)?;
        let view = facts.view();
        let has_failed = |id| self.culprit_at(id, attempt).is_some();

        if !self.has_failed_at_majority(attempt, view) {
            return None;
        }

        // A member that has not reported a failure may have run the step. So skip the step only after
        // every member that can answer has reported a failure.
        let has_waited = awaited.since + ANSWER_TIME <= facts.now();
        for id in with_objects(view).filter(|id| !has_failed(*id)) {
            // Don't wait for a member that needs a snapshot. The snapshot waits for this leader's
            // worker, so that member never gets the step.
            let lacks_step = has_waited && facts.consensus.is_behind_log(id, index);
            let is_excused = id != facts.id() && (facts.is_silent(id) || lacks_step);
            if !is_excused {
                return None;
            }
        }

        debug_assert!(facts.is_serving_leader(), "only the leader decides");
        debug_assert!(has_failed(facts.id()), "the leader has quarantined the attempt itself");
        debug_assert!(
            facts.machine.last_run() < attempt.step,
            "the leader skips no step that it has externalized"
        );

        // If the members name different units, skip the latest unit in the step, since some worker has
        // got past each earlier unit.
        let culprits = with_objects(view).filter_map(|id| self.culprit_at(id, attempt));
        let culprit = culprits.max_by_key(|culprit| culprit.place)?;
        let skip = Command::SkipUnit(attempt, culprit.clone());
        let is_any_silent = with_objects(view).any(|id| !has_failed(id) && facts.is_silent(id));
        if !is_any_silent {
            return Some(RecoveryAction::Propose(skip.into()));
        }
        let mut culprits = with_objects(view).filter_map(|id| self.culprit_at(id, attempt));
        if culprits.any(|culprit| may_have_been_cut_short(attempt, culprit, facts)) {
            return Some(RecoveryAction::Propose(Command::Retry(attempt).into()));
        }
        let called = name_call(index, facts.machine.steps().id_of(awaited.number)?, facts);
        let step = called.unwrap_or(NamedStep { index, object: None, method: String::new() });
        Some(RecoveryAction::ProposeDuringSilence(skip.into(), step))
    }

    /// Whether most voters with objects have reported a failure of `attempt`.
    fn has_failed_at_majority(&self, attempt: Attempt, view: &View) -> bool {
        let voters = || view.voters_with_objects();
        let failed = voters().filter(|voter| self.culprit_at(voter.id, attempt).is_some()).count();
        2 * failed > voters().count()
    }

    /// Returns the unit at which `attempt` has failed at `member`; `None` if the member has reported no
    /// such failure.
    fn culprit_at(&self, member: ReplicaId, attempt: Attempt) -> Option<&Culprit> {
        let failure = self.failures.get(&member)?;
        if failure.attempt == attempt { Some(&failure.culprit) } else { None }
    }
}

/// Returns the attempt to name in a verdict that keeps a step which this replica has run. The result is
/// the step's oldest undecided attempt, and may be earlier than the reported `attempt`.
fn attempt_that_ran(attempt: Attempt, facts: Facts<'_>) -> Attempt {
    let undecided = facts.machine.state().containment.undecided;
    let skips = if undecided.step == attempt.step { undecided.skips } else { 0 };
    Attempt { skips, ..attempt }
}

/// Whether the culprit may have timed out under the shortened time limit of a method that was skipped
/// before. The unit might then still finish within the full limit.
fn may_have_been_cut_short(attempt: Attempt, culprit: &Culprit, facts: Facts<'_>) -> bool {
    let steps = facts.machine.steps();
    let restrictions = &facts.machine.state().containment.restrictions;
    let is_restricted =
        culprit.method.as_ref().is_some_and(|it| restrictions.may_have_short_limit(it));
    let was_restricted = is_restricted || steps.has_outlasted_a_restriction(attempt.step);
    culprit.was_slow && was_restricted && !steps.is_retried(attempt.step)
}

fn with_objects(view: &View) -> impl Iterator<Item = ReplicaId> {
    view.members.iter().filter(|(member, _)| !member.witness).map(|(member, _)| member.id)
}
