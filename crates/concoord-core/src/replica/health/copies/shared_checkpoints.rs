//! The leader's side: proposes comparisons, and *shares* their checkpoints. That is, the leader keeps a
//! view of its store at each such checkpoint, and answers the questions of followers about the view.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use concoord_protocol::view::{ReplicaId, View};
use concoord_store::Head;

use super::LocalStatus;
use super::source::is_source;
use crate::peer::{CopyMessage, PeerMessage};
use crate::reconcile::{CopyAnswer, CopyQuestion, Job, PartialCheckpoint, Reference, Task};
use crate::replica::base::{Actions, Facts};
use crate::replica::events::{Action, StoreAction};
use crate::replica::readiness::ReportedProblems;

/// How long the leader keeps a view of its store open without a message from the follower. The store
/// can't reuse freed space while a view is open. So if the disk is nearly full, messages don't extend
/// this time, and it limits the whole comparison or repair.
const VIEW_TIMEOUT: Duration = Duration::from_secs(15);

const CHECKPOINTS_MAX: usize = 8;

#[derive(Default)]
pub(super) struct SharedCheckpoints {
    /// The checkpoints that followers may read to compare or repair their objects, by their log
    /// index.
    open: BTreeMap<u64, SharedCheckpoint>,
    participants: BTreeMap<ReplicaId, Participant>,
    /// For each follower, the last comparison after which its objects were equal to this replica's.
    equal: BTreeMap<ReplicaId, Compared>,
    /// When the last comparison was proposed or applied.
    last_begun: Option<Duration>,
    /// The last step that was passed to the worker before the last applied comparison.
    last_step: u64,
}

#[derive(Clone, Copy)]
struct Compared {
    index: u64,
    /// The last step that was passed to the worker before the comparison.
    step: u64,
}

struct SharedCheckpoint {
    compared: Compared,
    stage: SharingStage,
    /// The followers that have not finished comparing with this checkpoint, or repairing from it.
    awaited: BTreeSet<ReplicaId>,
}

enum SharingStage {
    Saving,
    Opening,
    Open { state: Bytes, view: concoord_store::View, since: Duration },
}

/// A follower that reads a checkpoint of this replica, to compare or repair its own objects.
struct Participant {
    compared: Compared,
    /// Answers the follower's questions; `None` while the store's thread is using it for an answer.
    reference: Option<Reference>,
    /// The number of the follower's last question.
    number: u64,
    /// The answer to the last question. It is kept because it may be lost, and must then be sent again.
    answer: Option<CopyAnswer>,
    shared_at: Duration,
    asked_at: Duration,
}

impl SharedCheckpoints {
    pub(super) fn comparison_applied(
        &mut self,
        index: u64,
        reported: &ReportedProblems,
        facts: Facts<'_>,
    ) {
        self.last_begun = Some(facts.now());
        self.last_step = facts.machine.steps().last_step();
        let awaited: BTreeSet<_> = facts.other_members_with_objects().collect();
        if !is_source(reported, facts) || awaited.is_empty() {
            return;
        }
        let compared = Compared { index, step: self.last_step };
        self.open
            .insert(index, SharedCheckpoint { compared, stage: SharingStage::Saving, awaited });
        if self.open.len() > CHECKPOINTS_MAX {
            self.open.pop_first();
        }
    }

    /// Whether no follower can read a checkpoint of this replica.
    pub(super) fn is_empty(&self) -> bool {
        self.open.is_empty() && self.participants.is_empty()
    }

    /// Whether the checkpoint at that index must be opened for followers to read once the store has
    /// it.
    pub(super) fn awaits(&self, index: u64) -> bool {
        self.open.get(&index).is_some_and(|shared| matches!(shared.stage, SharingStage::Saving))
    }

    /// Opens a view of the checkpoint at `index` for the followers. This must happen before the store
    /// gets the next checkpoint.
    pub(super) fn open_view(
        &mut self,
        index: u64,
        partial: Option<PartialCheckpoint>,
        actions: &mut Actions,
    ) {
        if let Some(shared) = self.open.get_mut(&index) {
            shared.stage = SharingStage::Opening;
            actions.push(Action::Store(StoreAction::Run(Job::new(index, Task::Share(partial)))));
        }
    }

    pub(super) fn handle_view(
        &mut self,
        index: u64,
        head: Option<Head>,
        facts: Facts<'_>,
        actions: &mut Actions,
    ) {
        let Some(mut shared) = self.open.remove(&index) else { return };
        let Some(Head { state, view, .. }) = head.filter(|head| head.index == index) else {
            return;
        };
        let message = PeerMessage::Copies(CopyMessage::Shared(index, view.summaries()));
        actions.send_to_each(shared.awaited.iter().copied(), &message);
        shared.stage = SharingStage::Open { state, view, since: facts.now() };
        self.open.insert(index, shared);
    }

    /// Handles a follower's request for the table summaries of the checkpoint at `index`. A follower
    /// also repeats this request to keep the view open.
    pub(super) fn handle_request(
        &mut self,
        from: ReplicaId,
        index: u64,
        now: Duration,
        actions: &mut Actions,
    ) {
        let participant = self.participant(from, index);
        let is_reconciling = participant.is_some();
        if let Some(participant) = participant {
            participant.asked_at = now;
        }
        let shared = self.open.get(&index).filter(|shared| shared.awaited.contains(&from));
        let message = match shared.map(|shared| &shared.stage) {
            Some(SharingStage::Saving | SharingStage::Opening) => return,
            Some(SharingStage::Open { view, .. }) => CopyMessage::Shared(index, view.summaries()),
            None if is_reconciling => return,
            None => CopyMessage::NotShared(index),
        };
        actions.send(from, PeerMessage::Copies(message));
    }

    pub(super) fn handle_question(
        &mut self,
        from: ReplicaId,
        (index, number): (u64, u64),
        question: CopyQuestion,
        now: Duration,
        actions: &mut Actions,
    ) {
        let Some(participant) = self.participant(from, index) else {
            return actions.send(from, PeerMessage::Copies(CopyMessage::NotShared(index)));
        };
        participant.asked_at = now;
        if number == participant.number
            && let Some(answer) = participant.answer.clone()
        {
            actions.send(from, PeerMessage::Copies(CopyMessage::Answer { index, number, answer }));
        } else if number == participant.number + 1
            && let Some(reference) = participant.reference.take()
        {
            participant.number = number;
            participant.answer = None;
            let job = Job::new(index, Task::Answer(from, Box::new(reference), question));
            actions.push(Action::Store(StoreAction::Run(job)));
        }
    }

    /// Returns the state of the follower `id` as a reader of the checkpoint at `index`. Creates this
    /// state if the checkpoint is still shared with the follower.
    fn participant(&mut self, id: ReplicaId, index: u64) -> Option<&mut Participant> {
        if self.participants.get(&id).is_none_or(|participant| participant.compared.index != index)
        {
            let shared = self.open.get(&index).filter(|shared| shared.awaited.contains(&id))?;
            let SharedCheckpoint {
                compared, stage: SharingStage::Open { state, view, since }, ..
            } = shared
            else {
                return None;
            };
            let reference = Some(Reference::new(state.clone(), view.clone()));
            let participant = Participant {
                compared: *compared,
                reference,
                number: 0,
                answer: None,
                shared_at: *since,
                asked_at: *since,
            };
            self.participants.insert(id, participant);
        }
        self.participants.get_mut(&id)
    }

    pub(super) fn handle_answer(
        &mut self,
        to: ReplicaId,
        index: u64,
        reference: Reference,
        answer: CopyAnswer,
        actions: &mut Actions,
    ) {
        let participant = self
            .participants
            .get_mut(&to)
            .filter(|participant| participant.compared.index == index);
        let Some(participant) = participant else { return };
        participant.reference = Some(reference);
        participant.answer = Some(answer.clone());
        let number = participant.number;
        actions.send(to, PeerMessage::Copies(CopyMessage::Answer { index, number, answer }));
    }

    pub(super) fn handle_end(&mut self, from: ReplicaId, index: u64, is_equal: bool) {
        let mut ended =
            self.participants.extract_if(from..=from, |_, it| it.compared.index == index);
        let mut compared = ended.next().map(|(_, participant)| participant.compared);
        if let Some(shared) = self.open.get_mut(&index) {
            shared.awaited.remove(&from);
            compared = Some(shared.compared);
        }
        if is_equal && let Some(compared) = compared {
            self.equal.insert(from, compared);
        }
    }

    /// Whether a comparison at `index` or later has left the follower `id` with the same objects as
    /// this replica.
    pub(super) fn was_equal_since(&self, id: ReplicaId, index: u64) -> bool {
        self.equal.get(&id).is_some_and(|compared| compared.index >= index)
    }

    /// Returns the follower among `ids` whose objects were most recently equal to this replica's.
    pub(super) fn last_equal(&self, ids: impl Iterator<Item = ReplicaId>) -> Option<ReplicaId> {
        let equal = ids.filter(|id| self.equal.contains_key(id));
        equal.max_by_key(|id| self.equal.get(id).map(|compared| compared.index))
    }

    /// Forgets that the follower `id` was equal, because it has reported a difference.
    pub(super) fn handle_difference(&mut self, id: ReplicaId) {
        self.equal.remove(&id);
    }

    /// Forgets which followers were equal. Call this when this replica's diverged objects are accepted
    /// as correct, since the followers were compared with its earlier objects.
    pub(super) fn forget_equal(&mut self) {
        self.equal.clear();
    }

    /// Stops sharing the open checkpoints with a follower whose connection broke. The follower may have
    /// restarted, and would then repeat calls and number its questions from the start.
    pub(super) fn peer_lost(&mut self, id: ReplicaId) {
        self.equal.remove(&id);
        self.participants.remove(&id);
        for shared in self.open.values_mut() {
            shared.awaited.remove(&id);
        }
    }

    pub(super) fn set_members(&mut self, view: &View) {
        self.equal.retain(|id, _| view.member(*id).is_some());
    }

    /// Closes the views that nobody needs. Returns whether this replica must propose a comparison.
    pub(super) fn turn(
        &mut self,
        is_sound: bool,
        status: LocalStatus<'_>,
        facts: Facts<'_>,
        actions: &mut Actions,
    ) -> bool {
        let LocalStatus { reported, unstored_index, is_disk_nearly_full, .. } = status;
        let now = facts.now();
        let last_begun = *self.last_begun.get_or_insert(now);
        if !is_sound || !is_source(reported, facts) {
            // Drop all shared checkpoints. A leader still remembers which followers were equal, because
            // after diverging, it may have to transfer leadership to one of them.
            let leads = facts.is_serving_leader();
            let equal = if leads { std::mem::take(&mut self.equal) } else { BTreeMap::new() };
            *self = Self { last_begun: Some(last_begun), equal, ..Self::default() };
            return false;
        }
        self.participants.retain(|_, participant| {
            let since =
                if is_disk_nearly_full { participant.shared_at } else { participant.asked_at };
            now < since + VIEW_TIMEOUT
        });
        self.open.retain(|index, SharedCheckpoint { stage, awaited, .. }| match stage {
            SharingStage::Saving if unstored_index.is_none_or(|first| first > *index) => {
                let refusal = PeerMessage::Copies(CopyMessage::NotShared(*index));
                actions.send_to_each(awaited.iter().copied(), &refusal);
                false
            }
            SharingStage::Saving | SharingStage::Opening => true,
            SharingStage::Open { since, .. } => {
                let is_there = |id: &ReplicaId| {
                    facts.is_reachable(*id) || facts.health_reports.of(*id).is_some()
                };
                now < *since + VIEW_TIMEOUT && awaited.iter().any(is_there)
            }
        });
        let is_due = facts.is_serving_leader()
            && now >= last_begun + facts.config.compare_interval
            && self.has_news(status, facts);
        if is_due {
            self.last_begun = Some(now);
        }
        is_due
    }

    /// Whether a new comparison is useful: a reachable follower has not been found equal since the
    /// last step, or a partial checkpoint (without the objects that can't be pickled) is due.
    fn has_news(&self, status: LocalStatus<'_>, facts: Facts<'_>) -> bool {
        // Don't compare without a worker, or while an upgrade pauses calls: the checkpoint would
        // prolong the pause.
        if !facts.machine.has_worker() || facts.machine.state().is_paused() {
            return false;
        }
        if self.open.values().any(|shared| matches!(shared.stage, SharingStage::Saving)) {
            return false;
        }
        let step = facts.machine.steps().last_step();
        // While an object can't be saved, only a comparison creates a partial checkpoint, which has
        // the other objects. A replica needs partial checkpoints even if it has no followers.
        if status.cannot_save && step > self.last_step {
            return true;
        }
        let is_covered = |id| self.equal.get(&id).is_some_and(|compared| compared.step == step);
        facts.other_members_with_objects().any(|id| facts.is_reachable(id) && !is_covered(id))
    }
}
