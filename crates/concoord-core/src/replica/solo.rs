//! How a replica continues alone.
//!
//! With two voters every commit needs both, so the log can't remove a dead one. The other voter
//! continues alone if
//!
//! 1. the dead one is proven dead ([`Liveness`](crate::replica::base::Liveness)),
//! 2. this replica has all committed entries: it is no witness, and its log has no unapplied entry
//!    that promotes a learner or removes this replica,
//! 3. the dead one, if it is durable, has persisted the present view. Otherwise it might restart
//!    with an older view, and form a quorum with a replica that was removed since.
//! 4. this replica has heard from the dead one since it started. Otherwise that one may have
//!    continued alone in the meantime.
//!
//! This raises the recovery epoch. If the other replica is started again after all, it has a lower
//! epoch, so it deletes its state and joins again. An operator may force a replica to continue
//! alone without these conditions; then committed entries may be lost.
//!
//! `docs/internals/members.md` explains why this is sound, and when it is not.
//!
//! # Examples
//!
//! `tests/golden` shows these cases message by message:
//!
//! - `two_voters_proof.txt`: one of two voters continues alone
//! - `two_voters_no_proof.txt`: without proof it does not

use concoord_protocol::view::View;

use super::Replica;
use crate::replica::base::Base;
use crate::replica::events::Action;
use crate::replica::membership::Solo;

impl Replica {
    pub(super) fn go_solo_if_proven(&mut self) {
        if let Some(solo) = self.membership.decide_solo(self.health.has_diverged(), &self.base) {
            self.go_solo(solo);
        }
    }

    /// Continues as the only member.
    pub(super) fn go_solo(&mut self, Solo { cause, text }: Solo) {
        let base = &mut self.base;
        base.note(tracing::Level::WARN, text);
        let me = base.id();
        let Base { machine, actions, .. } = base;
        let members = machine.state().view.members.iter().map(|(member, _)| member.id);
        actions.extend(members.filter(|id| *id != me).map(Action::HangUp));
        let mut view = base.view().clone();
        view.go_solo(base.config().member.clone(), base.fork(cause, base.consensus.term() + 1));
        match base.consensus.go_solo(&view) {
            None => self.went_solo(view),
            // Until the new view is persisted, this replica communicates with no other. One that saw
            // the view would delete its state. If this replica then crashed, it would restart with the
            // old view, which needs the deleted state.
            Some(persist) => {
                self.persist(persist);
                self.base.actions.push(Action::Contacts);
            }
        }
    }

    pub(super) fn went_solo(&mut self, view: View) {
        self.membership.went_solo(&self.base);
        self.base.machine.replace_view(view);
        self.snapshots.went_solo(&mut self.base);
        self.view_changed();
    }
}
