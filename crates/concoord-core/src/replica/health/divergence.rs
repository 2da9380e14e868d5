//! Runs the divergence check of a replica: sends its messages, and acts on its result.
//!
//! The protocol and its state are in [`super::divergence_check`].

use concoord_protocol::view::{ReplicaId, View, ViewId};
use tracing::Level;

use super::divergence_check::{
    DivergenceCheck, Finding, FirstDifference, Outgoing, WorkerProgress,
};
use crate::format::entry::{Command, StepId, unpack};
use crate::machine::AnswerHash;
use crate::peer::{DivergenceMessage, PeerMessage};
use crate::replica::base::{Actions, Facts};
use crate::replica::events::NamedStep;
use crate::replica::readiness::Problem;

#[derive(Default)]
pub(crate) struct Divergence {
    check: DivergenceCheck,
    /// A text for messages that names the first different answer, as in
    /// ` at entry 23, a call of a.B.c`. It is empty while that answer is unknown.
    first_difference: String,
    /// The step with the first different answer, until `take_first_call` returns it.
    first_call: Option<NamedStep>,
}

/// Identifies the history that a replica follows, by its recovery epoch and its fork. If either differs
/// between two replicas, they may rightly give different answers, and are not compared.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct Lineage {
    pub(crate) recovery_epoch: u64,
    pub(crate) fork: u64,
}

impl Lineage {
    fn of(view: &View) -> Self {
        let ViewId { recovery_epoch, fork, .. } = view.id();
        Self { recovery_epoch, fork }
    }

    fn wrap(self, message: DivergenceMessage) -> PeerMessage {
        PeerMessage::Divergence(self.recovery_epoch, self.fork, message)
    }
}

impl Divergence {
    /// Records an answer of a hosted object.
    pub(crate) fn record(&mut self, answer: AnswerHash) {
        self.check.record(answer);
    }

    /// Restarts the check, because this replica has loaded a snapshot at `index`.
    pub(super) fn begin_after(&mut self, index: u64) {
        self.check.begin_after(index);
        self.forget();
    }

    /// Marks this replica as diverged in objects of `class`, on evidence other than a different answer,
    /// such as a different record.
    pub(super) fn set_diverged(&mut self, index: u64, class: &str) {
        if !self.check.set_diverged() {
            return;
        }
        let place = if class.is_empty() { String::new() } else { format!(", in {class}") };
        self.first_difference = format!(" at entry {index}{place}");
    }

    /// Treats this replica's objects as correct from now on. Returns the divergence that it had, if
    /// any.
    pub(super) fn forget(&mut self) -> Option<Problem> {
        let problem = self.problem();
        self.check.forget_difference();
        self.first_difference.clear();
        problem
    }

    /// Returns the step whose answer was the first to differ. Later calls return `None`.
    pub(super) const fn take_first_call(&mut self) -> Option<NamedStep> {
        self.first_call.take()
    }

    /// Returns the last entry up to which all replicas are known to have given the same answers.
    pub(crate) const fn verified_index(&self) -> u64 {
        self.check.verified_index()
    }

    pub(crate) const fn has_diverged(&self) -> bool {
        self.check.has_diverged()
    }

    /// Whether this replica has diverged and still looks for the first difference.
    pub(super) const fn is_searching(&self) -> bool {
        self.check.is_searching()
    }

    /// Returns the problem if this replica has diverged.
    pub(crate) fn problem(&self) -> Option<Problem> {
        if !self.has_diverged() {
            return None;
        }
        Some(Problem::Diverged(self.first_difference.clone()))
    }

    /// Call this at each tick. A leader asks the other replicas for the digests of their answers, and a
    /// follower sends the digest that the leader has asked for.
    pub(crate) fn tick(&mut self, facts: Facts<'_>, actions: &mut Actions) {
        // Only answers of hosted objects are compared.
        if !facts.machine.has_worker() || facts.joined_view().is_none() {
            return;
        }
        let now = facts.now();
        let progress = worker_progress(facts);
        let sent = if self.judges(facts) {
            self.check.ask(facts.id(), now, progress, || replicas(facts))
        } else {
            self.check.answer(progress).into_iter().collect()
        };
        send(sent, facts, actions);
        if let Some(Finding { reference, first }) = self.check.report(now) {
            self.report(reference, first, facts, actions);
        }
    }

    /// Whether this replica checks the digests of all other replicas against its own. The leader does,
    /// unless it has diverged: its own digest is then wrong.
    fn judges(&self, facts: Facts<'_>) -> bool {
        facts.is_established_serving_leader() && !self.has_diverged()
    }

    /// Handles a change of the members. If this replica is a diverged learner and no voter with objects is
    /// left, its objects are the only copy, so it serves them again. A voter needs no such rule: it becomes
    /// the leader, and then keeps its copy.
    pub(crate) fn set_members(&mut self, view: &View, me: ReplicaId, actions: &mut Actions) {
        let has_voters = view.voters_with_objects().next().is_some();
        let is_member = view.member(me).is_some();
        if self.has_diverged() && is_member && !has_voters {
            self.forget();
            let text = "the objects of this replica had diverged, but the others are gone: it serves \
                        calls again";
            actions.note(Level::WARN, text);
        }
    }

    /// Handles a message of another member's divergence check.
    pub(crate) fn handle(
        &mut self,
        from: ReplicaId,
        lineage: Lineage,
        message: DivergenceMessage,
        facts: Facts<'_>,
        actions: &mut Actions,
    ) {
        if lineage != Lineage::of(facts.view()) {
            return;
        }
        let progress = worker_progress(facts);
        let is_from_leader = facts.consensus.leader() == Some(from);
        let loaded_index = self.check.loaded_index();
        match message {
            DivergenceMessage::Ask { index, .. } if index < loaded_index => {
                actions.send(from, lineage.wrap(DivergenceMessage::Replaced(loaded_index)));
            }
            DivergenceMessage::Differs(index) if index <= loaded_index => {
                actions.send(from, lineage.wrap(DivergenceMessage::Replaced(loaded_index)));
            }
            DivergenceMessage::Replaced(index) => self.check.drop_rounds_until(index),
            DivergenceMessage::Differs(_) if is_from_leader => {
                self.diverge(from, facts, actions);
            }
            DivergenceMessage::Ask { index, verified_index } if is_from_leader => {
                self.check.handle_question(from, index, verified_index);
            }
            DivergenceMessage::Digest { index, digest } if self.judges(facts) => {
                let replicas = replicas(facts);
                let sent = self.check.compare(facts.id(), from, index, digest, &replicas);
                send(sent, facts, actions);
            }
            DivergenceMessage::List => {
                let list = self.check.list(progress);
                send(vec![Outgoing { to: from, message: list }], facts, actions);
            }
            DivergenceMessage::Answers(listed) => self.check.search(from, &listed, progress),
            // Ignore these messages, because the sender or this replica no longer leads. Only cluster
            // versions up to 3 send `Diverged`.
            DivergenceMessage::Ask { .. }
            | DivergenceMessage::Digest { .. }
            | DivergenceMessage::Differs(_)
            | DivergenceMessage::Diverged(_) => {}
        }
    }

    /// Marks this replica as diverged from `reference`, and asks `reference` for its recent answers to
    /// find the first difference.
    fn diverge(&mut self, reference: ReplicaId, facts: Facts<'_>, actions: &mut Actions) {
        if self.check.diverge(reference, facts.now()) {
            actions.send(reference, Lineage::of(facts.view()).wrap(DivergenceMessage::List));
        }
    }

    fn report(
        &mut self,
        reference: ReplicaId,
        first: FirstDifference,
        facts: Facts<'_>,
        actions: &mut Actions,
    ) {
        let unnamed = |index| NamedStep { index, object: None, method: String::new() };
        let named = match first {
            FirstDifference::Step(index, step) => {
                name_call(index, step, facts).unwrap_or_else(|| unnamed(index))
            }
            FirstDifference::Before(index) => unnamed(index),
            FirstDifference::Unknown => unnamed(facts.consensus.applied_index()),
        };
        self.first_difference = match first {
            FirstDifference::Step(index, step) => {
                format!(" at entry {index}, {}", describe_step(step, &named))
            }
            FirstDifference::Before(index) => format!(" at entry {index} or before"),
            FirstDifference::Unknown => String::new(),
        };
        self.first_call = Some(named);
        let compared_with = match facts.view().member(reference) {
            Some(member) => format!(" (compared with {})", member.address),
            // The other replica was removed in the meantime.
            None => String::new(),
        };
        let text = format!(
            "{}{compared_with}: this replica refuses calls until it has taken the leader's state",
            Problem::Diverged(self.first_difference.clone()),
        );
        actions.note(Level::ERROR, text);
    }
}

fn send(messages: Vec<Outgoing>, facts: Facts<'_>, actions: &mut Actions) {
    let lineage = Lineage::of(facts.view());
    for Outgoing { to, message } in messages {
        actions.send(to, lineage.wrap(message));
    }
}

fn worker_progress(facts: Facts<'_>) -> WorkerProgress {
    let index = facts.machine.steps().finished(facts.consensus.applied_index());
    WorkerProgress { index, digest: facts.machine.state().answers }
}

/// Returns the object and method that `step` has called; `None` if the step is no call, or if the log
/// no longer has the entry at `index`.
pub(super) fn name_call(index: u64, step: StepId, facts: Facts<'_>) -> Option<NamedStep> {
    let StepId::Call(id) = step else { return None };
    let (_, commands) = unpack(facts.consensus.entry(index)?).ok()?;
    let mut call = commands.iter().filter_map(Command::call).find(|call| call.id() == id)?.clone();
    if let Some(interface) = facts.machine.interface_of(&call.object.class) {
        call.object.class.clone_from(&interface.class);
    }
    Some(NamedStep { index, object: Some(call.object), method: call.method })
}

fn describe_step(step: StepId, NamedStep { object, method, .. }: &NamedStep) -> String {
    match (step, object) {
        (StepId::Internal(_), _) => "the end of a session, a timer or a removal".into(),
        (StepId::Call(id), None) => format!("call {} of session {}", id.sequence, id.session),
        (StepId::Call(_), Some(object)) => format!("a call of {}.{method}", object.class),
    }
}

/// The members that host objects.
fn replicas(facts: Facts<'_>) -> Vec<ReplicaId> {
    let members = facts.view().members.iter().map(|(member, _)| member);
    members.filter(|member| !member.witness).map(|member| member.id).collect()
}
