//! Which view each member has persisted.
//!
//! A durable member that restarts counts votes by the last view that it has persisted. If that view
//! is old, it may form a majority with a replica that was removed since, and the cluster splits.
//! Two rules prevent that:
//!
//! - Of two voters, one continues alone only if the other one has persisted the present view.
//! - A member tells a removed replica of the removal only after it has persisted the removal itself.
//!   The removed one then deletes its state.

use std::collections::BTreeMap;

use concoord_protocol::limits::MEMBERS_MAX;
use concoord_protocol::view::{Member, ReplicaId, View};

use crate::peer::PeerMessage;
use crate::replica::base::{Actions, Facts};
use crate::replica::events::Action;

/// Recovery epoch and number of a view.
type ViewNumber = (u64, u64);

#[derive(Default)]
pub(super) struct PersistedViews {
    /// The view that this replica has persisted.
    own: ViewNumber,
    /// A later view, and the number of the write that persists it.
    pending: Option<(u64, ViewNumber)>,
    /// What the others have reported.
    others: BTreeMap<ReplicaId, ViewNumber>,
    /// Removed members, each with the number of the write that persists its removal.
    removed: Vec<(u64, Member)>,
}

impl PersistedViews {
    /// A replica reports the view that it has persisted. It may be no member here yet: this replica
    /// may be behind.
    pub(super) fn handle_report(&mut self, from: ReplicaId, view: ViewNumber) {
        if self.others.len() < 2 * MEMBERS_MAX {
            self.others.insert(from, view);
        }
    }

    /// Removed members that must not learn of their removal yet.
    pub(super) fn unpersisted_removals(&self) -> impl Iterator<Item = &Member> {
        self.removed.iter().map(|(_, member)| member)
    }

    /// Whether that member has persisted this view. Members in memory don't return after a restart.
    pub(super) fn has_persisted(&self, id: ReplicaId, view: &View) -> bool {
        let is_durable = view.member(id).is_some_and(|member| member.durable);
        let persisted = self.others.get(&id).copied().unwrap_or_default();
        !is_durable || persisted >= (view.recovery_epoch, view.number)
    }

    /// The disk has confirmed all writes up to that number. Returns the removed members that may
    /// learn of their removal now.
    pub(super) fn persisted(
        &mut self,
        number: u64,
        facts: Facts<'_>,
        actions: &mut Actions,
    ) -> Vec<Member> {
        if let Some((_, view)) = self.pending.take_if(|(write, _)| *write <= number) {
            self.own = view;
            self.report(None, facts, actions);
        }
        let removed = self.removed.extract_if(.., |(write, _)| *write <= number);
        removed.map(|(_, member)| member).collect()
    }

    /// The view has changed: reports it to the others once it is persisted.
    pub(super) fn view_changed(&mut self, facts: Facts<'_>, actions: &mut Actions) {
        let view = facts.view();
        let number = (view.recovery_epoch, view.number);
        self.others.retain(|id, _| view.member(*id).is_some());
        match facts.consensus.latest_unpersisted() {
            Some(write) => self.pending = Some((write, number)),
            None => {
                self.own = number;
                self.report(None, facts, actions);
            }
        }
    }

    /// Reports the persisted view to one member, or to all, if it is the present one.
    pub(super) fn report(&self, to: Option<ReplicaId>, facts: Facts<'_>, actions: &mut Actions) {
        let me = facts.id();
        let view = facts.view();
        let (recovery_epoch, number) = self.own;
        // The disk is still writing the present view.
        if (recovery_epoch, number) != (view.recovery_epoch, view.number) {
            return;
        }
        for (Member { id, .. }, _) in &view.members {
            if *id != me && to.is_none_or(|to| to == *id) {
                let message = PeerMessage::ViewPersisted(recovery_epoch, number);
                actions.push(Action::Send(*id, message));
            }
        }
    }

    /// A member was removed. Returns it if it may learn of that at once, since the removal is
    /// persisted.
    pub(super) fn record_removal(&mut self, member: Member, facts: Facts<'_>) -> Option<Member> {
        let Some(write) = facts.consensus.latest_unpersisted() else { return Some(member) };
        self.removed.push((write, member));
        None
    }
}
