//! Snapshots for peers that lag behind the log.
//!
//! A replica keeps only the latest part of its log. If a peer needs earlier entries, it gets a
//! snapshot:
//!
//! 1. The library asks the log for one ([`SnapshotOffers::get`]). If none is offered, that is
//!    recorded, and [`Consensus::take_snapshot_request`] reports it to the replica.
//! 2. The replica opens its last checkpoint. The log after that checkpoint is kept
//!    ([`Consensus::keep_after`]), since the peer will need it.
//! 3. The replica offers the finished snapshot ([`Consensus::offer_snapshot`]). The library creates
//!    a message with its metadata, and the consensus adds the state. The message travels on a
//!    connection of its own, so that heartbeats don't wait behind it.
//! 4. The peer restores the state, and its log continues after the snapshot.
//! 5. The server reports the end of the transfer ([`Consensus::snapshot_sent`]). The leader sends
//!    the log after the snapshot, or tries again if the transfer has failed.
//!
//! Witnesses get a membership-only snapshot instead, which contains just the view. So there are two
//! offers, one for each [`Audience`].

use std::cell::Cell;
use std::collections::BTreeSet;

use concoord_protocol::view::{ReplicaId, Role, View};
use raft_rs::SnapshotStatus;
use raft_rs::eraftpb::{ConfState, Snapshot as Metadata};

use super::Consensus;
use crate::format::durable::Snapshot;

/// The peers that a snapshot is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Audience {
    /// Replicas with objects.
    Replicas,
    /// Witnesses.
    Witnesses,
}

/// The snapshots that peers can get.
#[derive(Default)]
pub(super) struct SnapshotOffers {
    for_replicas: Offer,
    for_witnesses: Offer,
    /// The members that are witnesses.
    witnesses: BTreeSet<u64>,
}

#[derive(Default)]
struct Offer {
    /// The snapshot, with its metadata for the library.
    snapshot: Option<(Snapshot, Metadata)>,
    /// Whether a peer needs a snapshot, and there is none.
    is_wanted: Cell<bool>,
}

impl SnapshotOffers {
    pub(super) fn audience(&self, peer: u64) -> Audience {
        if self.witnesses.contains(&peer) { Audience::Witnesses } else { Audience::Replicas }
    }

    const fn offer(&mut self, to: Audience) -> &mut Offer {
        match to {
            Audience::Replicas => &mut self.for_replicas,
            Audience::Witnesses => &mut self.for_witnesses,
        }
    }

    /// Returns the metadata of the snapshot for that peer, if it includes that member and all
    /// entries up to `index_min`. Otherwise records that the peer needs one.
    pub(super) fn get(&self, peer: u64, index_min: u64) -> Option<Metadata> {
        let offer = self.of(peer);
        let snapshot = offer.snapshot.as_ref().filter(|(snapshot, metadata)| {
            // The peer would receive all of it, and then refuse it.
            let ConfState { voters, learners, .. } = metadata.get_metadata().get_conf_state();
            snapshot.index >= index_min && voters.iter().chain(learners).any(|id| *id == peer)
        });
        // The library reads its storage through a shared reference, so this is a cell.
        offer.is_wanted.set(offer.is_wanted.get() || snapshot.is_none());
        snapshot.map(|(_, metadata)| metadata.clone())
    }

    /// Returns the snapshot at that index for that peer, if it is still offered.
    pub(super) fn state(&self, peer: u64, index: u64) -> Option<&Snapshot> {
        let offered = self.of(peer).snapshot.as_ref().map(|(snapshot, _)| snapshot);
        offered.filter(|snapshot| snapshot.index == index)
    }

    fn of(&self, peer: u64) -> &Offer {
        match self.audience(peer) {
            Audience::Replicas => &self.for_replicas,
            Audience::Witnesses => &self.for_witnesses,
        }
    }

    pub(super) fn withdraw(&mut self, to: Audience) {
        self.offer(to).snapshot = None;
    }
}

/// An index of the log, with its term and the members there.
#[derive(Clone)]
pub(crate) struct SnapshotPosition {
    pub(crate) index: u64,
    pub(crate) term: u64,
    members: ConfState,
}

impl SnapshotPosition {
    /// Returns the position of a snapshot. `view` is the view in it.
    pub(crate) fn of(snapshot: &Snapshot, view: &View) -> Self {
        let Snapshot { index, term, .. } = *snapshot;
        Self { index, term, members: members_of(view) }
    }
}

impl Consensus {
    /// Sets which members are witnesses.
    pub(crate) fn set_witnesses(&mut self, view: &View) {
        let witnesses = view.members.iter().filter(|(member, _)| member.witness);
        self.node.mut_store().offers.witnesses = witnesses.map(|(member, _)| member.id.0).collect();
    }

    /// Whether a peer needs a snapshot since the last call, and there is none.
    pub(crate) fn take_snapshot_request(&mut self, by: Audience) -> bool {
        self.node.mut_store().offers.offer(by).is_wanted.take()
    }

    /// Whether the log has the entry at that index, and this leader can send a peer only a snapshot.
    pub(crate) fn is_behind_log(&self, id: ReplicaId, index: u64) -> bool {
        let start = self.node.store().start();
        index > start && self.node.raft.prs().get(id.0).is_some_and(|peer| peer.next_idx <= start)
    }

    /// Returns the position of the last applied entry, for a snapshot of the present state.
    pub(crate) fn position(&self) -> SnapshotPosition {
        let index = self.applied_index();
        let members = self.node.store().members.clone();
        SnapshotPosition { index, term: self.term_at(index), members }
    }

    /// Keeps the log after the last checkpoint at that index; `None` if there is no checkpoint.
    pub(crate) fn keep_after(&mut self, index: Option<u64>) {
        self.node.mut_store().checkpoint_index = index;
    }

    /// Whether all entries after that index are in memory.
    pub(crate) fn has_log_after(&self, index: u64) -> bool {
        (self.node.store().memory_start()..=self.last_index()).contains(&index)
    }

    /// Whether the snapshot at that index is offered to the replicas with objects.
    pub(crate) fn offers_snapshot_at(&self, index: u64) -> bool {
        let offered = &self.node.store().offers.for_replicas.snapshot;
        offered.as_ref().is_some_and(|(snapshot, _)| snapshot.index == index)
    }

    /// The snapshot could not be captured.
    pub(crate) fn abandon_snapshot(&mut self) {
        self.node.mut_store().offers.withdraw(Audience::Replicas);
    }

    /// Keeps up to `bytes` bytes of the log after a snapshot, until the snapshot's recipients have
    /// caught up.
    pub(crate) fn hold_log(&mut self, index: u64, bytes: u64) {
        self.node.mut_store().catching_up = Some((index, bytes as usize));
    }

    /// Offers a snapshot to peers that lag behind the log.
    pub(crate) fn offer_snapshot(
        &mut self,
        to: Audience,
        position: SnapshotPosition,
        snapshot: Snapshot,
    ) {
        debug_assert_eq!(position.index, snapshot.index, "the position is that of the state");
        debug_assert!(
            position.index <= self.applied_index(),
            "a snapshot has only applied entries"
        );
        let mut metadata = Metadata::default();
        metadata.mut_metadata().index = position.index;
        metadata.mut_metadata().term = position.term;
        metadata.mut_metadata().set_conf_state(position.members);
        let offers = &mut self.node.mut_store().offers;
        *offers.offer(to) =
            Offer { snapshot: Some((snapshot, metadata)), is_wanted: Cell::new(false) };
        if !self.is_leader() {
            return;
        }
        // An append to a peer that lags behind the log becomes a snapshot.
        let peers: Vec<u64> = self.node.raft.prs().iter().map(|(id, _)| *id).collect();
        for id in peers {
            if id != self.node.raft.id && self.node.store().offers.audience(id) == to {
                self.node.raft.send_append(id);
            }
        }
    }

    /// The transfer of a snapshot to that peer has ended. `arrived`: it was successful.
    pub(crate) fn snapshot_sent(&mut self, to: ReplicaId, arrived: bool) {
        let store = self.node.mut_store();
        store.offers.withdraw(store.offers.audience(to.0));
        self.node.report_snapshot(
            to.0,
            if arrived { SnapshotStatus::Finish } else { SnapshotStatus::Failure },
        );
    }
}

/// Returns the members of that view as the library represents them.
pub(super) fn members_of(view: &View) -> ConfState {
    ConfState {
        voters: ids_with_role(Role::Voter, view),
        learners: ids_with_role(Role::Learner, view),
        ..ConfState::default()
    }
}

fn ids_with_role(role: Role, view: &View) -> Vec<u64> {
    let members = view.members.iter().filter(|(_, other)| *other == role);
    members.map(|(member, _)| member.id.0).collect()
}
