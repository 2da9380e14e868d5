//! A follower's *visit* to the leader's state at one checkpoint: a comparison, a repair, or both.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use concoord_protocol::view::ReplicaId;
use concoord_store::{Checkpoint, NamedChanges, Summaries, View};

use crate::format::durable::{Content, Snapshot};
use crate::machine::TABLE;
use crate::peer::{CopyMessage, PeerMessage};
use crate::reconcile::{
    Comparison, CopyAnswer, CopyQuestion, DifferentRecord, Job, PartialCheckpoint, Repair, Task,
    Tolerated, Walk, WalkStep, WrittenKeys,
};
use crate::replica::base::Actions;
use crate::replica::events::{Action, StoreAction};

/// A request or a question is repeated after this time.
const REPEAT_AFTER: Duration = Duration::from_millis(500);

pub(super) struct Visit {
    pub(super) source: ReplicaId,
    pub(super) index: u64,
    term: u64,
    stage: VisitStage,
    /// The summaries of the leader, and when they have arrived.
    offer: Option<(Summaries, Duration)>,
    own: OwnCheckpoint,
    /// The number of the last question.
    questions: u64,
    /// When the last request or question was sent.
    sent_at: Duration,
}

enum VisitStage {
    /// It waits for the offer, and for the checkpoint of this replica.
    Waiting,
    Comparing(Walking),
    /// It waits until the store has finished its last write.
    Holding,
    /// The store opens the tables to repair.
    Opening,
    Repairing(Walking),
    /// The store writes the repaired checkpoint, which has this state. Then it opens its tables.
    Writing(Bytes),
}

enum Walking {
    /// The thread of the store has the walk.
    InStore,
    Asking(Walk, CopyQuestion),
}

/// The checkpoint of this replica at the index of the visit.
enum OwnCheckpoint {
    Unstored,
    Opening(WrittenKeys),
    Open(View, WrittenKeys),
    Compared(View),
    Used,
}

/// The end of a part of a visit.
pub(super) enum VisitEnd {
    Compared(Vec<DifferentRecord>),
    Patched(Checkpoint),
    PatchedPartly(NamedChanges),
    Written(Snapshot),
}

impl Visit {
    pub(super) const fn new(source: ReplicaId, (index, term): (u64, u64), now: Duration) -> Self {
        Self {
            source,
            index,
            term,
            stage: VisitStage::Waiting,
            offer: None,
            own: OwnCheckpoint::Unstored,
            questions: 0,
            sent_at: now,
        }
    }

    pub(super) const fn is_waiting(&self) -> bool {
        matches!(self.stage, VisitStage::Waiting)
    }

    /// Whether the store of this replica has yet to get the checkpoint.
    pub(super) const fn lacks_checkpoint(&self) -> bool {
        matches!(self.own, OwnCheckpoint::Unstored)
    }

    pub(super) const fn holds_store(&self) -> bool {
        !matches!(self.stage, VisitStage::Waiting | VisitStage::Comparing(_))
    }

    pub(super) const fn is_writing(&self) -> bool {
        matches!(self.stage, VisitStage::Writing(_))
    }

    /// Returns when the offer has arrived.
    pub(super) fn offered_at(&self) -> Option<Duration> {
        self.offer.as_ref().map(|(_, at)| *at)
    }

    pub(super) fn set_offer(&mut self, summaries: Summaries, now: Duration) {
        self.offer.get_or_insert((summaries, now));
    }

    /// The store has a checkpoint at the index of the visit, or that has ended as `partial`.
    pub(super) fn handle_checkpoint(
        &mut self,
        partial: Option<PartialCheckpoint>,
        written: impl FnOnce() -> WrittenKeys,
        actions: &mut Actions,
    ) {
        if self.is_waiting() && self.lacks_checkpoint() {
            self.own = OwnCheckpoint::Opening(written());
            self.run(Task::Open(partial), actions);
        } else if self.is_writing() && partial.is_none() {
            self.run(Task::Open(None), actions);
        }
    }

    /// Begins the comparison if both checkpoints are there. Returns whether it has begun.
    pub(super) fn try_to_compare(
        &mut self,
        tolerated: &mut Tolerated,
        actions: &mut Actions,
    ) -> bool {
        let Some((leader, _)) = &self.offer else { return false };
        let OwnCheckpoint::Open(view, written) = &mut self.own else { return false };
        let written = std::mem::take(written);
        let view = view.clone();
        self.own = OwnCheckpoint::Compared(view.clone());
        let names = leader.0.keys().chain(view.tables().keys());
        let hosted: BTreeSet<_> = names.filter(|name| *name != TABLE).cloned().collect();
        let tolerated = std::mem::take(tolerated);
        let comparison = Comparison::new(view, leader.clone(), hosted, written, tolerated);
        self.stage = VisitStage::Comparing(Walking::InStore);
        self.run(Task::Advance(Walk::Comparison(Box::new(comparison)), None), actions);
        true
    }

    /// Whether a repair is possible now: the offer has arrived, and a partial one was compared.
    pub(super) fn can_repair(&self) -> bool {
        let Some((leader, _)) = &self.offer else { return false };
        !is_partial(leader) || matches!(self.own, OwnCheckpoint::Compared(_))
    }

    /// Begins the repair, which must be [possible](Visit::can_repair).
    pub(super) fn begin_repair(&mut self, actions: &mut Actions) {
        let own = std::mem::replace(&mut self.own, OwnCheckpoint::Used);
        let is_offer_partial = self.offer.as_ref().is_some_and(|(leader, _)| is_partial(leader));
        match own {
            // The worker will be patched, and has what was compared.
            OwnCheckpoint::Compared(view) if is_offer_partial => self.repair(view, actions),
            OwnCheckpoint::Unstored
            | OwnCheckpoint::Opening(_)
            | OwnCheckpoint::Open(..)
            | OwnCheckpoint::Compared(_)
            | OwnCheckpoint::Used => self.stage = VisitStage::Holding,
        }
    }

    fn repair(&mut self, own: View, actions: &mut Actions) {
        let (leader, _) = self.offer.clone().expect("a repair begins after the offer");
        let is_partial = is_partial(&leader);
        let repair = Repair::new(own, self.index, self.term, leader, is_partial);
        self.stage = VisitStage::Repairing(Walking::InStore);
        self.run(Task::Advance(Walk::Repair(Box::new(repair)), None), actions);
    }

    /// Opens the tables to repair once the store is idle, and repeats what may have been lost.
    pub(super) fn turn(&mut self, is_store_writing: bool, now: Duration, actions: &mut Actions) {
        if matches!(self.stage, VisitStage::Holding) && !is_store_writing {
            self.stage = VisitStage::Opening;
            self.run(Task::Open(None), actions);
        }
        if now >= self.sent_at + REPEAT_AFTER {
            self.send(now, actions);
        }
    }

    /// Sends the request or the question that lacks its answer.
    fn send(&mut self, now: Duration, actions: &mut Actions) {
        self.sent_at = now;
        let Self { index, questions: number, .. } = *self;
        let message = match &self.stage {
            VisitStage::Comparing(Walking::Asking(_, question))
            | VisitStage::Repairing(Walking::Asking(_, question)) => {
                CopyMessage::Question { index, number, question: question.clone() }
            }
            VisitStage::Waiting if self.offer.is_none() => CopyMessage::Request(index),
            // The own store may work for minutes, and the leader must keep its view meanwhile.
            VisitStage::Comparing(Walking::InStore)
            | VisitStage::Holding
            | VisitStage::Opening
            | VisitStage::Repairing(Walking::InStore) => CopyMessage::Request(index),
            VisitStage::Waiting | VisitStage::Writing(_) => return,
        };
        actions.send(self.source, PeerMessage::Copies(message));
    }

    pub(super) fn handle_view(&mut self, view: View, actions: &mut Actions) -> Option<VisitEnd> {
        let Self { index, term, .. } = *self;
        match (&self.stage, &mut self.own) {
            (VisitStage::Waiting, OwnCheckpoint::Opening(written)) => {
                self.own = OwnCheckpoint::Open(view, std::mem::take(written));
            }
            (VisitStage::Opening, _) => self.repair(view, actions),
            (VisitStage::Writing(state), _) => {
                let content = Content::Tables(view);
                return Some(VisitEnd::Written(Snapshot {
                    index,
                    term,
                    state: state.clone(),
                    content,
                }));
            }
            _ => unreachable!("a visit waits for each view that it opens"),
        }
        None
    }

    /// Continues after a job of the store. A comparison that has ended returns what it `tolerated`.
    pub(super) fn handle_step(
        &mut self,
        step: WalkStep,
        tolerated: &mut Tolerated,
        now: Duration,
        actions: &mut Actions,
    ) -> Option<VisitEnd> {
        match step {
            WalkStep::Busy(walk) => self.run(Task::Advance(walk, None), actions),
            WalkStep::Ask(walk, question) => {
                *self.walking()? = Walking::Asking(walk, question);
                self.questions += 1;
                self.send(now, actions);
            }
            WalkStep::Compared(different, now_tolerated) => {
                *tolerated = now_tolerated;
                return Some(VisitEnd::Compared(different));
            }
            WalkStep::PatchedPartly(changes) => return Some(VisitEnd::PatchedPartly(changes)),
            WalkStep::Patched(checkpoint) => {
                self.stage = VisitStage::Writing(checkpoint.state.clone());
                return Some(VisitEnd::Patched(checkpoint));
            }
        }
        None
    }

    pub(super) fn handle_answer(&mut self, number: u64, answer: CopyAnswer, actions: &mut Actions) {
        if number != self.questions {
            return;
        }
        let Some(walking) = self.walking() else { return };
        if let Walking::Asking(walk, _) = std::mem::replace(walking, Walking::InStore) {
            self.run(Task::Advance(walk, Some(answer)), actions);
        }
    }

    const fn walking(&mut self) -> Option<&mut Walking> {
        match &mut self.stage {
            VisitStage::Comparing(walking) | VisitStage::Repairing(walking) => Some(walking),
            VisitStage::Waiting
            | VisitStage::Holding
            | VisitStage::Opening
            | VisitStage::Writing(_) => None,
        }
    }

    fn run(&self, task: Task, actions: &mut Actions) {
        actions.push(Action::Store(StoreAction::Run(Job::new(self.index, task))));
    }

    /// Tells the leader that it need not keep its view for this replica.
    pub(super) fn end(self, is_equal: bool, actions: &mut Actions) {
        let end = CopyMessage::End { index: self.index, is_equal };
        actions.send(self.source, PeerMessage::Copies(end));
    }
}

/// Whether these are the summaries of a [`PartialCheckpoint`].
pub(super) fn is_partial(summaries: &Summaries) -> bool {
    !summaries.0.contains_key(TABLE)
}
