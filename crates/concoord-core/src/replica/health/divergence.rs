//! Runs the divergence check of a replica: sends its messages, and acts on its result.
//!
//! The protocol and its state are in [`super::divergence_check`].

use concoord_protocol::view::{ReplicaId, Role, View, ViewId};
use tracing::Level;

use super::RecoveryAction;
use super::divergence_check::{
    DivergenceCheck, Finding, FirstDifference, Outgoing, Replicas, WorkerProgress,
};
use crate::format::entry::{Command, StepId, unpack};
use crate::machine::AnswerHash;
use crate::peer::{DivergenceMessage, PeerMessage};
use crate::replica::base::{Actions, Facts};
use crate::replica::readiness::Problem;

#[derive(Default)]
pub(crate) struct Divergence {
    check: DivergenceCheck,
    /// Names the first difference, once it is known, as in ` at entry 23, a call of a.B.c`.
    first_difference: String,
}

/// The recovery epoch and the fork of a replica. Replicas that differ in one may rightly give other answers.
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
    /// A hosted object has answered.
    pub(crate) fn record(&mut self, answer: AnswerHash) {
        self.check.record(answer);
    }

    /// This replica continues from a snapshot at that index.
    pub(crate) fn begin_after(&mut self, index: u64) {
        self.check.begin_after(index);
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

    /// At each tick: asks other replicas for their digests, or answers the leader.
    pub(crate) fn tick(
        &mut self,
        facts: Facts<'_>,
        actions: &mut Actions,
    ) -> Option<RecoveryAction> {
        // Only answers of hosted objects are compared.
        if !facts.machine.has_worker() || facts.joined_view().is_none() {
            return None;
        }
        let now = facts.now();
        let progress = worker_progress(facts);
        let sent = if self.judges(facts) {
            self.check.ask(facts.id(), now, progress, || replicas(facts.view()))
        } else {
            self.check.answer(progress).into_iter().collect()
        };
        let recovery = self.send(sent, facts, actions);
        if let Some(Finding { reference, first }) = self.check.report(now) {
            self.report(reference, first, facts, actions);
        }
        recovery
    }

    /// Whether this replica compares the digests of all others. A diverged leader does not: with two
    /// voters, its own digest would be the reference.
    fn judges(&self, facts: Facts<'_>) -> bool {
        facts.is_established_serving_leader() && !self.has_diverged()
    }

    /// The members have changed. If this replica has diverged and all others with objects are gone,
    /// its objects are the only copy, so it serves them again.
    pub(crate) fn set_members(&mut self, view: &View, me: ReplicaId, actions: &mut Actions) {
        let has_others = view.voters_with_objects().any(|voter| voter.id != me);
        let is_member = view.member(me).is_some();
        if self.has_diverged() && is_member && !has_others {
            self.check.forget_difference();
            self.first_difference.clear();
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
    ) -> Option<RecoveryAction> {
        if lineage != Lineage::of(facts.view()) {
            return None;
        }
        let progress = worker_progress(facts);
        let is_from_leader = facts.consensus.leader() == Some(from);
        match message {
            DivergenceMessage::Ask { index, verified_index } if is_from_leader => {
                self.check.handle_question(from, index, verified_index);
            }
            DivergenceMessage::Digest { index, digest } if self.judges(facts) => {
                let replicas = replicas(facts.view());
                let sent = self.check.compare(facts.id(), from, index, digest, &replicas);
                return self.send(sent, facts, actions);
            }
            DivergenceMessage::Diverged(reference) if is_from_leader => {
                return self.diverge(reference, facts, actions);
            }
            DivergenceMessage::List => {
                let list = self.check.list(progress);
                return self.send(vec![Outgoing { to: from, message: list }], facts, actions);
            }
            DivergenceMessage::Answers(listed) => self.check.search(from, &listed, progress),
            // The sender or this replica no longer leads.
            DivergenceMessage::Ask { .. }
            | DivergenceMessage::Digest { .. }
            | DivergenceMessage::Diverged(_) => {}
        }
        None
    }

    /// Sends these messages. One of them may say that this replica itself has diverged.
    fn send(
        &mut self,
        messages: Vec<Outgoing>,
        facts: Facts<'_>,
        actions: &mut Actions,
    ) -> Option<RecoveryAction> {
        let lineage = Lineage::of(facts.view());
        let mut recovery = None;
        for Outgoing { to, message } in messages {
            if let DivergenceMessage::Diverged(reference) = message
                && to == facts.id()
            {
                recovery = self.diverge(reference, facts, actions);
            } else {
                actions.send(to, lineage.wrap(message));
            }
        }
        recovery
    }

    /// This replica has diverged from `reference`: it asks that one for its answers.
    fn diverge(
        &mut self,
        reference: ReplicaId,
        facts: Facts<'_>,
        actions: &mut Actions,
    ) -> Option<RecoveryAction> {
        if !self.check.diverge(reference, facts.now()) {
            return None;
        }
        actions.send(reference, Lineage::of(facts.view()).wrap(DivergenceMessage::List));
        Some(RecoveryAction::StopServing)
    }

    fn report(
        &mut self,
        reference: ReplicaId,
        first: FirstDifference,
        facts: Facts<'_>,
        actions: &mut Actions,
    ) {
        self.first_difference = match first {
            FirstDifference::Step(index, step) => {
                format!(" at entry {index}, {}", describe_step(index, step, facts))
            }
            FirstDifference::Before(index) => format!(" at entry {index} or before"),
            FirstDifference::Unknown => String::new(),
        };
        let compared_with = match facts.view().member(reference) {
            Some(member) => format!(" (compared with {})", member.address),
            // It was removed in the meantime.
            None => String::new(),
        };
        let text = format!(
            "{}{compared_with}: this replica refuses calls until it has installed a snapshot from \
             them",
            Problem::Diverged(self.first_difference.clone()),
        );
        actions.note(Level::ERROR, text);
    }
}

fn worker_progress(facts: Facts<'_>) -> WorkerProgress {
    let index = facts.machine.steps().finished(facts.consensus.applied_index());
    WorkerProgress { index, digest: facts.machine.state().answers }
}

/// Names the call of that step, if the log still has it.
fn describe_step(index: u64, step: StepId, facts: Facts<'_>) -> String {
    let StepId::Call(step) = step else {
        return "the end of a session, a timer or a removal".into();
    };
    let entry = facts.consensus.entry(index).and_then(|data| unpack(data).ok());
    let commands = entry.map(|(_, commands)| commands).unwrap_or_default();
    let called = commands.into_iter().find_map(|command| {
        let Command::Call(call) = command else { return None };
        if call.id() == step { Some(call) } else { None }
    });
    let Some(call) = called else {
        return format!("call {} of session {}", step.sequence, step.session);
    };
    let interface = facts.machine.interface_of(&call.object.class);
    let class = interface.map_or(&call.object.class, |interface| &interface.class);
    format!("a call of {class}.{}", call.method)
}

/// The members that host objects.
fn replicas(view: &View) -> Replicas {
    let learners = view.members.iter().filter(|(it, role)| *role == Role::Learner && !it.witness);
    Replicas {
        voters: view.voters_with_objects().map(|member| member.id).collect(),
        learners: learners.map(|(member, _)| member.id).collect(),
    }
}
