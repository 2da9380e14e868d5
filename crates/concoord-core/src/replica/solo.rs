//! How a replica continues alone.
//!
//! With two voters every commit needs both, so the log can't remove a dead one. The other voter
//! continues alone if
//!
//! 1. the dead one is proven dead ([`Liveness`](crate::replica::base::Liveness)), or was just fenced,
//! 2. this replica has all committed entries: it is no witness, and its log has no unapplied entry
//!    that promotes a learner or removes this replica,
//! 3. the dead one, if it is durable, has persisted the present view. Otherwise it might restart
//!    with an older view, and form a quorum with a replica that was removed since.
//! 4. this replica has heard from the dead one since it started. Otherwise that one may have
//!    continued alone in the meantime.
//! 5. the worker of this replica has not failed to rebuild its objects. Otherwise another member may
//!    have the only usable copy.
//!
//! This raises the recovery epoch. If the other replica is started again after all, it has a lower
//! epoch, so it deletes its state and joins again. An operator may force a replica to continue
//! alone without these conditions; then committed entries may be lost.
//!
//! `docs/design/members.md` explains why this is sound, and when it is not.
//!
//! # Examples
//!
//! `tests/golden` shows these cases message by message:
//!
//! - `two_voters_proof.txt`: one of two voters continues alone
//! - `two_voters_no_proof.txt`: without proof it does not

mod fencing;

use concoord_protocol::message::AdminResponse;
use concoord_protocol::view::{Cause, Member, Role, View};
use tracing::Level;

use super::Replica;
use super::membership::describe_forced_solo;
use crate::replica::base::Phase;
use crate::replica::events::Action;
use crate::replica::readiness::text;

impl Replica {
    pub(super) fn go_solo_if_proven(&mut self) {
        if let Some(Member { id, address, .. }) = self.dispensable_voter()
            && self.base.liveness.is_dead(*id)
        {
            let text = format!("the replica at {address} is dead; this one continues alone");
            self.go_solo(Cause::Proven, text);
        }
    }

    /// Returns the only other voter, if this replica may continue alone once that one is dead.
    fn dispensable_voter(&self) -> Option<&Member> {
        let facts = self.base.facts();
        let view = facts.view();
        // With more voters the log can remove the dead one.
        let mut others = view.voters().filter(|voter| voter.id != facts.id());
        let other = others.next()?;
        if others.next().is_some() || view.role(facts.id()) != Some(Role::Voter) {
            return None;
        }
        // A repair that is given up leaves committed entries, which the next turn applies.
        if facts.consensus.is_going_solo() || self.copies.is_repairing() {
            return None;
        }
        // Alone it could serve nothing, and the other members would discard their copies.
        if self.health.is_worker_stuck() || facts.awaits_upgrade() {
            return None;
        }
        // A witness has no objects, and may have deleted entries that no other replica has.
        if facts.is_witness() {
            return None;
        }
        // The other voter may have continued alone before this replica started.
        if !facts.liveness.has_met(other.id) {
            return None;
        }
        if facts.consensus.may_lack_committed_entries() {
            return None;
        }
        // Restarted with an older view, the other voter could form a quorum with a removed replica.
        if !self.membership.has_persisted(other.id, view) {
            return None;
        }
        Some(other)
    }

    /// Continues alone at the request of an operator, even if the others have
    /// committed entries without this replica. Returns the response if this is not possible.
    pub(super) fn force_solo(&mut self) -> Result<(), AdminResponse> {
        let facts = self.base.facts();
        let address = facts.config.member.address.clone();
        if facts.phase != Phase::Joined {
            return Err(AdminResponse::NotNow(text(self.not_ready())));
        }
        if facts.is_witness() {
            let text = format!("{address} is a witness and has no objects: choose another replica");
            return Err(AdminResponse::Refused(text));
        }
        if facts.consensus.is_going_solo() {
            let text = "it is about to continue alone: try again in a moment";
            return Err(AdminResponse::NotNow(text.into()));
        }
        if self.copies.is_repairing() {
            return Err(AdminResponse::NotNow(
                "it is being repaired: try again in a moment".into(),
            ));
        }
        // A removed replica may have a view that consists of one other member.
        if facts.view().members.len() == 1 && facts.view().member(facts.id()).is_some() {
            return Err(AdminResponse::Refused(format!("{address} is alone already")));
        }
        if facts.has_serving_leader()
            && let Some(leader) = facts.serving_leader().and_then(|id| facts.view().member(id))
        {
            let text = format!("there is a leader, {}: force-solo is not needed", leader.address);
            return Err(AdminResponse::Refused(text));
        }
        if facts.may_be_electing() {
            let text = "an election may still succeed: try again in a few seconds";
            return Err(AdminResponse::NotNow(text.into()));
        }
        // Uncommitted changes would give other members a vote again.
        if !self.base.consensus.drop_uncommitted_changes() {
            let text = "it has not applied all committed entries yet: try again in a moment";
            return Err(AdminResponse::NotNow(text.into()));
        }
        let text = describe_forced_solo(self.base.config(), self.base.view().recovery_epoch + 1);
        self.go_solo(Cause::Forced, text);
        Ok(())
    }

    /// Continues as the only member. `reason` is for operators.
    fn go_solo(&mut self, cause: Cause, reason: String) {
        let Self { base, actions, .. } = self;
        actions.note(Level::WARN, reason);
        let mut view = base.view().clone();
        let members = view.members.iter().map(|(member, _)| member.id);
        actions.extend(members.filter(|id| *id != base.id()).map(Action::HangUp));
        view.go_solo(base.config().member.clone(), base.fork(cause, base.consensus.term() + 1));
        match base.consensus.go_solo(&view) {
            None => self.went_solo(view),
            // Until the new view is persisted, this replica communicates with no other. A replica that
            // saw the view would delete its state. If this replica then crashed, it would restart with
            // the old view, which needs the deleted state.
            Some(persist) => self.persist(persist),
        }
    }

    /// The consensus has this replica as its only voter.
    pub(super) fn went_solo(&mut self, view: View) {
        debug_assert!(
            view.voters().all(|voter| voter.id == self.base.id()),
            "no other replica votes"
        );
        self.membership.went_solo(self.base.view());
        self.base.machine.replace_view(view);
        self.snapshots
            .went_solo(self.base.applied_index, &mut self.base.capturing(&mut self.actions));
        self.view_changed();
    }
}
