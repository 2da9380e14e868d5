//! How a replica moves from one [`Phase`] to the next.

use super::Replica;
use crate::replica::base::{Phase, RejoinReason};
use crate::replica::events::StopReason;

impl Replica {
    /// The server asks this replica to stop. It leaves the cluster first, unless it is durable or
    /// the only voter with objects.
    pub(super) fn leave(&mut self) {
        // A learner asks as well: it may have been promoted without knowing it yet.
        let me = self.base.id();
        let has_others = self.base.view().voters_with_objects().any(|other| other.id != me);
        if self.base.phase() == Phase::Joined && has_others {
            self.base.set_phase(Phase::Leaving { rejoin: None });
            self.membership.request_leave(&mut self.base);
        } else {
            self.base.stop(Ok(StopReason::Stopped));
        }
    }

    /// Joins again if a call has run here that the log makes all replicas skip. The state of the
    /// others is the right one.
    pub(super) fn rejoin_if_skipped_call_ran(&mut self) {
        if self.base.machine.steps().ran_skipped_call() {
            self.rejoin(RejoinReason::RanSkippedCall);
        }
    }

    /// Leaves the cluster in order to join again with an empty state. If several replicas simply
    /// restarted at once, there might be no quorum.
    pub(super) fn rejoin(&mut self, reason: RejoinReason) {
        // The others remove a diverged replica anyway.
        if self.base.phase() == Phase::Joined && !self.health.has_diverged() {
            self.base.note(tracing::Level::WARN, reason.to_string());
            self.base.set_phase(Phase::Leaving { rejoin: Some(reason) });
            self.membership.request_leave(&mut self.base);
        }
    }
}
