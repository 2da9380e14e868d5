//! The leader's side: proposes comparisons, keeps its state at their checkpoints, and answers questions.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use concoord_protocol::view::{ReplicaId, View};
use concoord_store::Head;

use super::Circumstances;
use super::source::is_source;
use crate::peer::{CopyMessage, PeerMessage};
use crate::reconcile::{CopyAnswer, CopyQuestion, Job, PartialCheckpoint, Reference, Task};
use crate::replica::base::{Actions, Facts};
use crate::replica::events::{Action, StoreAction};
use crate::replica::readiness::ReportedProblems;

/// How long a view stays open without a message. The store can't reuse space meanwhile. So on a disk
/// that is nearly full, this is the limit of a whole visit.
const VIEW_TIMEOUT: Duration = Duration::from_secs(15);

const OFFERS_MAX: usize = 8;

#[derive(Default)]
pub(super) struct Offers {
    /// By the indexes of their checkpoints.
    open: BTreeMap<u64, Offer>,
    visitors: BTreeMap<ReplicaId, Visitor>,
    /// The last comparison after which each follower had the copy of this replica.
    equal: BTreeMap<ReplicaId, Compared>,
    /// When the last comparison was proposed or applied.
    last_begun: Option<Duration>,
    /// The last step before the last comparison that was applied.
    last_step: u64,
}

#[derive(Clone, Copy)]
struct Compared {
    index: u64,
    /// The last step of the worker before it.
    step: u64,
}

struct Offer {
    compared: Compared,
    stage: OfferStage,
    /// The followers that have not ended their visit.
    awaited: BTreeSet<ReplicaId>,
}

enum OfferStage {
    Saving,
    Opening,
    Open { state: Bytes, view: concoord_store::View, since: Duration },
}

/// A follower that uses an offer.
struct Visitor {
    compared: Compared,
    /// `None` while the thread of the store has it.
    reference: Option<Reference>,
    /// The number of its last question.
    number: u64,
    /// The answer to that, since it may be lost.
    answer: Option<CopyAnswer>,
    offered_at: Duration,
    asked_at: Duration,
}

impl Offers {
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
        self.open.insert(index, Offer { compared, stage: OfferStage::Saving, awaited });
        if self.open.len() > OFFERS_MAX {
            self.open.pop_first();
        }
    }

    /// Whether an offer waits for the checkpoint at that index.
    pub(super) fn awaits(&self, index: u64) -> bool {
        self.open.get(&index).is_some_and(|offer| matches!(offer.stage, OfferStage::Saving))
    }

    /// Opens a view before the store gets the next checkpoint.
    pub(super) fn open_view(
        &mut self,
        index: u64,
        partial: Option<PartialCheckpoint>,
        actions: &mut Actions,
    ) {
        if let Some(offer) = self.open.get_mut(&index) {
            offer.stage = OfferStage::Opening;
            actions.push(Action::Store(StoreAction::Run(Job::new(index, Task::Offer(partial)))));
        }
    }

    pub(super) fn handle_view(
        &mut self,
        index: u64,
        head: Option<Head>,
        facts: Facts<'_>,
        actions: &mut Actions,
    ) {
        let Some(mut offer) = self.open.remove(&index) else { return };
        let Some(Head { state, view, .. }) = head.filter(|head| head.index == index) else {
            return;
        };
        let message = PeerMessage::Copies(CopyMessage::Offer(index, view.summaries()));
        actions.send_to_each(offer.awaited.iter().copied(), &message);
        offer.stage = OfferStage::Open { state, view, since: facts.now() };
        self.open.insert(index, offer);
    }

    /// A follower asks for the offer, or says that it still needs the view.
    pub(super) fn handle_request(
        &mut self,
        from: ReplicaId,
        index: u64,
        now: Duration,
        actions: &mut Actions,
    ) {
        let visitor = self.visitor(from, index);
        let is_visiting = visitor.is_some();
        if let Some(visitor) = visitor {
            visitor.asked_at = now;
        }
        let offer = self.open.get(&index).filter(|offer| offer.awaited.contains(&from));
        let message = match offer.map(|offer| &offer.stage) {
            Some(OfferStage::Saving | OfferStage::Opening) => return,
            Some(OfferStage::Open { view, .. }) => CopyMessage::Offer(index, view.summaries()),
            None if is_visiting => return,
            None => CopyMessage::NoOffer(index),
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
        let Some(visitor) = self.visitor(from, index) else {
            return actions.send(from, PeerMessage::Copies(CopyMessage::NoOffer(index)));
        };
        visitor.asked_at = now;
        if number == visitor.number
            && let Some(answer) = visitor.answer.clone()
        {
            actions.send(from, PeerMessage::Copies(CopyMessage::Answer { index, number, answer }));
        } else if number == visitor.number + 1
            && let Some(reference) = visitor.reference.take()
        {
            visitor.number = number;
            visitor.answer = None;
            let job = Job::new(index, Task::Answer(from, Box::new(reference), question));
            actions.push(Action::Store(StoreAction::Run(job)));
        }
    }

    /// Returns the visit of that follower at that checkpoint. Begins one if that is still offered.
    fn visitor(&mut self, id: ReplicaId, index: u64) -> Option<&mut Visitor> {
        if self.visitors.get(&id).is_none_or(|visitor| visitor.compared.index != index) {
            let offer = self.open.get(&index).filter(|offer| offer.awaited.contains(&id))?;
            let Offer { compared, stage: OfferStage::Open { state, view, since }, .. } = offer
            else {
                return None;
            };
            let reference = Some(Reference::new(state.clone(), view.clone()));
            let visitor = Visitor {
                compared: *compared,
                reference,
                number: 0,
                answer: None,
                offered_at: *since,
                asked_at: *since,
            };
            self.visitors.insert(id, visitor);
        }
        self.visitors.get_mut(&id)
    }

    pub(super) fn handle_answer(
        &mut self,
        to: ReplicaId,
        index: u64,
        reference: Reference,
        answer: CopyAnswer,
        actions: &mut Actions,
    ) {
        let visitor = self.visitors.get_mut(&to).filter(|visitor| visitor.compared.index == index);
        let Some(visitor) = visitor else { return };
        visitor.reference = Some(reference);
        visitor.answer = Some(answer.clone());
        let number = visitor.number;
        actions.send(to, PeerMessage::Copies(CopyMessage::Answer { index, number, answer }));
    }

    pub(super) fn handle_end(&mut self, from: ReplicaId, index: u64, is_equal: bool) {
        let mut visits = self.visitors.extract_if(from..=from, |_, it| it.compared.index == index);
        let mut compared = visits.next().map(|(_, visitor)| visitor.compared);
        if let Some(offer) = self.open.get_mut(&index) {
            offer.awaited.remove(&from);
            compared = Some(offer.compared);
        }
        if is_equal && let Some(compared) = compared {
            self.equal.insert(from, compared);
        }
    }

    /// Whether that follower had the copy of this replica at that index or a later one.
    pub(super) fn was_equal_since(&self, id: ReplicaId, index: u64) -> bool {
        self.equal.get(&id).is_some_and(|compared| compared.index >= index)
    }

    /// Returns the one of these followers that has had the copy of this replica last.
    pub(super) fn last_equal(&self, ids: impl Iterator<Item = ReplicaId>) -> Option<ReplicaId> {
        let equal = ids.filter(|id| self.equal.contains_key(id));
        equal.max_by_key(|id| self.equal.get(id).map(|compared| compared.index))
    }

    /// That follower has found that its copy differs.
    pub(super) fn handle_difference(&mut self, id: ReplicaId) {
        self.equal.remove(&id);
    }

    /// The copy of this replica counts from now on, although it is not the one that was compared.
    pub(super) fn forget_equal(&mut self) {
        self.equal.clear();
    }

    /// A follower that restarts repeats calls, and numbers its questions anew. So the offers end for it.
    pub(super) fn peer_lost(&mut self, id: ReplicaId) {
        self.equal.remove(&id);
        self.visitors.remove(&id);
        for offer in self.open.values_mut() {
            offer.awaited.remove(&id);
        }
    }

    pub(super) fn set_members(&mut self, view: &View) {
        self.equal.retain(|id, _| view.member(*id).is_some());
    }

    /// Closes the views that nobody needs. Returns whether this replica must propose a comparison.
    pub(super) fn turn(
        &mut self,
        is_sound: bool,
        circumstances: Circumstances<'_>,
        facts: Facts<'_>,
        actions: &mut Actions,
    ) -> bool {
        let Circumstances { reported, unstored_index, is_disk_nearly_full, .. } = circumstances;
        let now = facts.now();
        let last_begun = *self.last_begun.get_or_insert(now);
        if !is_sound || !is_source(reported, facts) {
            // A leader that has diverged may have to hand over to one of these.
            let leads = facts.is_serving_leader();
            let equal = if leads { std::mem::take(&mut self.equal) } else { BTreeMap::new() };
            *self = Self { last_begun: Some(last_begun), equal, ..Self::default() };
            return false;
        }
        self.visitors.retain(|_, visitor| {
            let since = if is_disk_nearly_full { visitor.offered_at } else { visitor.asked_at };
            now < since + VIEW_TIMEOUT
        });
        self.open.retain(|index, Offer { stage, awaited, .. }| match stage {
            OfferStage::Saving if unstored_index.is_none_or(|first| first > *index) => {
                let refusal = PeerMessage::Copies(CopyMessage::NoOffer(*index));
                actions.send_to_each(awaited.iter().copied(), &refusal);
                false
            }
            OfferStage::Saving | OfferStage::Opening => true,
            OfferStage::Open { since, .. } => {
                let is_there =
                    |id: &ReplicaId| facts.is_reachable(*id) || facts.pulses.of(*id).is_some();
                now < *since + VIEW_TIMEOUT && awaited.iter().any(is_there)
            }
        });
        let is_due = facts.is_serving_leader()
            && now >= last_begun + facts.config.compare_interval
            && self.has_news(circumstances, facts);
        if is_due {
            self.last_begun = Some(now);
        }
        is_due
    }

    /// Whether a follower has steps that no comparison covers, or a partial checkpoint is due.
    fn has_news(&self, circumstances: Circumstances<'_>, facts: Facts<'_>) -> bool {
        // A checkpoint would only prolong the pause of an upgrade.
        if !facts.has_repairs() || !facts.machine.has_worker() || facts.machine.state().is_paused()
        {
            return false;
        }
        if self.open.values().any(|offer| matches!(offer.stage, OfferStage::Saving)) {
            return false;
        }
        let step = facts.machine.steps().last_step();
        // Only a comparison makes a partial checkpoint, and a single replica needs those, too.
        if circumstances.cannot_save && step > self.last_step {
            return true;
        }
        let is_covered = |id| self.equal.get(&id).is_some_and(|compared| compared.step == step);
        facts.other_members_with_objects().any(|id| facts.is_reachable(id) && !is_covered(id))
    }
}
