//! What follows from the answers of the store, and from its failures.

use concoord_protocol::version::Version;
use concoord_protocol::view::ReplicaId;
use concoord_store::{StoreError, Summaries};
use tracing::Level;

use super::Replica;
use crate::error::FatalError;
use crate::peer::CheckpointMessage;
use crate::replica::base::{Phase, RejoinReason};

impl Replica {
    /// The store has the checkpoint with that index and term.
    pub(super) fn handle_stored(&mut self, at: (u64, u64), summaries: Summaries) {
        let digest = summaries.digest();
        if self.snapshots.handle_stored(summaries, &mut self.base.capturing(&mut self.actions)) {
            self.handle_store_digest(self.base.id(), at, digest);
        }
    }

    /// The store of that member had this digest at a checkpoint.
    pub(super) fn handle_store_digest(&mut self, of: ReplicaId, at: (u64, u64), digest: u64) {
        if self.snapshots.handle_digest(of, (at, digest), self.base.facts(), &mut self.actions) {
            self.discard_store(RejoinReason::StoreDiffers);
        }
    }

    pub(super) fn handle_checkpoint_crash(&mut self, number: u64) {
        self.snapshots.handle_crash(number, self.base.facts(), &mut self.actions);
    }

    /// Copies the state if that member has completed a checkpoint that crashes the worker here.
    pub(super) fn handle_checkpoint_message(
        &mut self,
        from: ReplicaId,
        message: CheckpointMessage,
    ) {
        let Self { base, actions, snapshots, .. } = self;
        if snapshots.handle_checkpoint_message(from, message, base.facts(), actions) {
            self.rejoin(RejoinReason::CheckpointRanElsewhere);
        }
    }

    /// Copies the state from the others if the store is too full for a snapshot, or if it is damaged and
    /// there are any. Otherwise stops.
    pub(super) fn handle_store_failure(&mut self, error: StoreError) {
        let facts = self.base.facts();
        let has_others = facts.other_voters_with_objects().next().is_some();
        if matches!(error, StoreError::Full(_)) {
            if facts.phase == Phase::Joined && facts.view().version >= Version::V3 {
                self.health.lacks_space(facts.now());
            }
        } else if !matches!(error, StoreError::Damaged(_)) {
            self.stop(Err(FatalError::Store(error)));
        } else if facts.phase.has_joined() && has_others {
            if facts.phase == Phase::Joined {
                self.actions.note(Level::ERROR, error.to_string());
            }
            self.discard_store(RejoinReason::StoreDamaged);
        } else {
            self.stop(Err(FatalError::StoreDamaged(error)));
        }
    }

    fn discard_store(&mut self, reason: RejoinReason) {
        self.rejoin(reason);
        self.requests.disconnect_all(&mut self.actions);
    }

    /// Whether this replica must answer no call, since it can't trust its objects.
    pub(super) fn has_wrong_state(&self) -> bool {
        let is_discarding = matches!(
            self.base.phase(),
            Phase::Leaving {
                rejoin: Some(RejoinReason::StoreDamaged | RejoinReason::StoreDiffers)
            }
        );
        is_discarding || self.health.has_diverged()
    }
}
