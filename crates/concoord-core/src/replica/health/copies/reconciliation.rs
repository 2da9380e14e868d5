//! A *reconciliation* is what a follower does with one checkpoint that the leader shares: it compares
//! its own copy with that checkpoint, repairs its copy from there, or does both. It begins with the
//! leader's *summaries*: for each table, sums over the records, such as the sum of their checksums.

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

/// The follower sends its request or question to the leader again after this time, since messages may
/// be lost.
const REPEAT_AFTER: Duration = Duration::from_millis(500);

pub(super) struct Reconciliation {
    pub(super) source: ReplicaId,
    pub(super) index: u64,
    term: u64,
    stage: ReconciliationStage,
    /// The summaries of the leader's tables (sums over their records), and the time of their
    /// arrival.
    summaries: Option<(Summaries, Duration)>,
    own: OwnCheckpoint,
    /// The number of the last question that this follower has asked the leader about its records.
    questions: u64,
    /// When the last request or question was sent.
    sent_at: Duration,
}

enum ReconciliationStage {
    /// The follower waits for the summaries of the leader's tables (sums over their records), and
    /// for its own checkpoint.
    Waiting,
    Comparing(Walking),
    /// The repair waits until the store has finished its current write. No new checkpoint is written
    /// meanwhile.
    Holding,
    /// The store is opening a view of the tables that will be repaired.
    Opening,
    Repairing(Walking),
    /// The store is writing the repaired checkpoint, and then opens a view of its tables. The bytes are
    /// the checkpoint's state outside of the records.
    Writing(Bytes),
}

enum Walking {
    /// The store's thread is running a job of the comparison or repair.
    InStore,
    Asking(Walk, CopyQuestion),
}

/// How far this follower has got with its own checkpoint at the log index at which it is compared
/// with the leader, or repaired.
enum OwnCheckpoint {
    Unstored,
    Opening(WrittenKeys),
    Open(View, WrittenKeys),
    Compared(View),
    Used,
}

/// The result of a finished stage of a comparison with the leader or of a repair, on which the
/// replica must act.
pub(super) enum StageEnd {
    Compared(Vec<DifferentRecord>),
    Patched(Checkpoint),
    PatchedPartly(NamedChanges),
    Written(Snapshot),
}

impl Reconciliation {
    pub(super) const fn new(source: ReplicaId, (index, term): (u64, u64), now: Duration) -> Self {
        Self {
            source,
            index,
            term,
            stage: ReconciliationStage::Waiting,
            summaries: None,
            own: OwnCheckpoint::Unstored,
            questions: 0,
            sent_at: now,
        }
    }

    pub(super) const fn is_waiting(&self) -> bool {
        matches!(self.stage, ReconciliationStage::Waiting)
    }

    /// Whether this follower's own checkpoint at the compared index is not stored yet.
    pub(super) const fn lacks_checkpoint(&self) -> bool {
        matches!(self.own, OwnCheckpoint::Unstored)
    }

    pub(super) const fn holds_store(&self) -> bool {
        !matches!(self.stage, ReconciliationStage::Waiting | ReconciliationStage::Comparing(_))
    }

    pub(super) const fn is_writing(&self) -> bool {
        matches!(self.stage, ReconciliationStage::Writing(_))
    }

    /// Returns the time at which the summaries of the leader's tables (sums over their records)
    /// arrived; `None` if they have not arrived.
    pub(super) fn shared_at(&self) -> Option<Duration> {
        self.summaries.as_ref().map(|(_, at)| *at)
    }

    pub(super) fn set_summaries(&mut self, summaries: Summaries, now: Duration) {
        self.summaries.get_or_insert((summaries, now));
    }

    /// Opens a view of this follower's checkpoint at the compared index, once the checkpoint is
    /// stored or has ended as a `partial` checkpoint, which lacks the objects that can't be
    /// pickled.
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

    /// Begins the comparison if the summaries of the leader's tables and this follower's checkpoint
    /// are both available. Returns whether the comparison has begun.
    pub(super) fn try_to_compare(
        &mut self,
        tolerated: &mut Tolerated,
        actions: &mut Actions,
    ) -> bool {
        let Some((leader, _)) = &self.summaries else { return false };
        let OwnCheckpoint::Open(view, written) = &mut self.own else { return false };
        let written = std::mem::take(written);
        let view = view.clone();
        self.own = OwnCheckpoint::Compared(view.clone());
        let names = leader.0.keys().chain(view.tables().keys());
        let hosted: BTreeSet<_> = names.filter(|name| *name != TABLE).cloned().collect();
        let tolerated = std::mem::take(tolerated);
        let comparison = Comparison::new(view, leader.clone(), hosted, written, tolerated);
        self.stage = ReconciliationStage::Comparing(Walking::InStore);
        self.run(Task::Advance(Walk::Comparison(Box::new(comparison)), None), actions);
        true
    }

    /// Whether a repair can begin. The summaries of the leader's tables must have arrived. If the
    /// leader's checkpoint is partial (lacks objects that can't be pickled), the follower must also
    /// have compared its own checkpoint with it.
    pub(super) fn can_repair(&self) -> bool {
        let Some((leader, _)) = &self.summaries else { return false };
        !is_partial(leader) || matches!(self.own, OwnCheckpoint::Compared(_))
    }

    /// Begins the repair, which must be [possible](Reconciliation::can_repair).
    pub(super) fn begin_repair(&mut self, actions: &mut Actions) {
        debug_assert!(
            self.can_repair(),
            "a repair needs the summaries, and a partial one a comparison"
        );
        let own = std::mem::replace(&mut self.own, OwnCheckpoint::Used);
        let is_source_partial =
            self.summaries.as_ref().is_some_and(|(leader, _)| is_partial(leader));
        match own {
            // If the leader's checkpoint lacks objects that can't be pickled, the repair replaces
            // records in the running worker, not in the store. So it starts from the compared view,
            // which has the worker's objects.
            OwnCheckpoint::Compared(view) if is_source_partial => self.repair(view, actions),
            OwnCheckpoint::Unstored
            | OwnCheckpoint::Opening(_)
            | OwnCheckpoint::Open(..)
            | OwnCheckpoint::Compared(_)
            | OwnCheckpoint::Used => self.stage = ReconciliationStage::Holding,
        }
    }

    fn repair(&mut self, own: View, actions: &mut Actions) {
        let (leader, _) =
            self.summaries.clone().expect("a repair begins after the summaries have arrived");
        let is_partial = is_partial(&leader);
        let repair = Repair::new(own, self.index, self.term, leader, is_partial);
        self.stage = ReconciliationStage::Repairing(Walking::InStore);
        self.run(Task::Advance(Walk::Repair(Box::new(repair)), None), actions);
    }

    /// Opens the tables for a repair once the store is idle. Also repeats the last message to the
    /// leader if that is due.
    pub(super) fn turn(&mut self, is_store_writing: bool, now: Duration, actions: &mut Actions) {
        if matches!(self.stage, ReconciliationStage::Holding) && !is_store_writing {
            self.stage = ReconciliationStage::Opening;
            self.run(Task::Open(None), actions);
        }
        if now >= self.sent_at + REPEAT_AFTER {
            self.send(now, actions);
        }
    }

    /// Sends the unanswered question to the leader, or else a request for the leader's checkpoint.
    fn send(&mut self, now: Duration, actions: &mut Actions) {
        self.sent_at = now;
        let Self { index, questions: number, .. } = *self;
        let message = match &self.stage {
            ReconciliationStage::Comparing(Walking::Asking(_, question))
            | ReconciliationStage::Repairing(Walking::Asking(_, question)) => {
                CopyMessage::Question { index, number, question: question.clone() }
            }
            ReconciliationStage::Waiting if self.summaries.is_none() => CopyMessage::Request(index),
            // This follower's store may work for minutes. The repeated request makes the leader keep
            // its checkpoint open meanwhile.
            ReconciliationStage::Comparing(Walking::InStore)
            | ReconciliationStage::Holding
            | ReconciliationStage::Opening
            | ReconciliationStage::Repairing(Walking::InStore) => CopyMessage::Request(index),
            ReconciliationStage::Waiting | ReconciliationStage::Writing(_) => return,
        };
        actions.send(self.source, PeerMessage::Copies(message));
    }

    pub(super) fn handle_view(&mut self, view: View, actions: &mut Actions) -> Option<StageEnd> {
        let Self { index, term, .. } = *self;
        match (&self.stage, &mut self.own) {
            (ReconciliationStage::Waiting, OwnCheckpoint::Opening(written)) => {
                self.own = OwnCheckpoint::Open(view, std::mem::take(written));
            }
            (ReconciliationStage::Opening, _) => self.repair(view, actions),
            (ReconciliationStage::Writing(state), _) => {
                let content = Content::Tables(view);
                return Some(StageEnd::Written(Snapshot {
                    index,
                    term,
                    state: state.clone(),
                    content,
                }));
            }
            _ => unreachable!("a reconciliation waits for each view that it opens"),
        }
        None
    }

    /// Handles the result of a job of the store's thread. A finished comparison updates `tolerated`,
    /// the records whose values are equal although their pickles differ.
    pub(super) fn handle_step(
        &mut self,
        step: WalkStep,
        tolerated: &mut Tolerated,
        now: Duration,
        actions: &mut Actions,
    ) -> Option<StageEnd> {
        match step {
            WalkStep::Busy(walk) => self.run(Task::Advance(walk, None), actions),
            WalkStep::Ask(walk, question) => {
                *self.walking()? = Walking::Asking(walk, question);
                self.questions += 1;
                self.send(now, actions);
            }
            WalkStep::Compared(different, now_tolerated) => {
                *tolerated = now_tolerated;
                return Some(StageEnd::Compared(different));
            }
            WalkStep::PatchedPartly(changes) => return Some(StageEnd::PatchedPartly(changes)),
            WalkStep::Patched(checkpoint) => {
                self.stage = ReconciliationStage::Writing(checkpoint.state.clone());
                return Some(StageEnd::Patched(checkpoint));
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
            ReconciliationStage::Comparing(walking) | ReconciliationStage::Repairing(walking) => {
                Some(walking)
            }
            ReconciliationStage::Waiting
            | ReconciliationStage::Holding
            | ReconciliationStage::Opening
            | ReconciliationStage::Writing(_) => None,
        }
    }

    fn run(&self, task: Task, actions: &mut Actions) {
        actions.push(Action::Store(StoreAction::Run(Job::new(self.index, task))));
    }

    /// Tells the leader that this follower no longer needs the checkpoint, and whether the follower's
    /// objects now equal the leader's.
    pub(super) fn end(self, is_equal: bool, actions: &mut Actions) {
        let end = CopyMessage::End { index: self.index, is_equal };
        actions.send(self.source, PeerMessage::Copies(end));
    }
}

/// Whether these are the summaries of a [`PartialCheckpoint`].
pub(super) fn is_partial(summaries: &Summaries) -> bool {
    !summaries.0.contains_key(TABLE)
}
