//! How a replica moves from one [`Phase`] to the next.

use concoord_protocol::view::View;
use tracing::Level;

use super::Replica;
use crate::error::FatalError;
use crate::peer::PeerMessage;
use crate::replica::base::{Exit, Phase, RejoinReason};
use crate::replica::events::{Action, StopReason};

impl Replica {
    /// Performs the periodic work of a replica that is no member yet.
    pub(super) fn tick_before_joining(&mut self) {
        let facts = self.base.facts();
        match facts.phase {
            // The time is unknown before the first turn.
            Phase::AwaitingGreeting { until: None } if facts.clock.started().is_none() => {}
            Phase::AwaitingGreeting { until: None } => {
                let until = Some(facts.now() + facts.config.greeting);
                self.base.set_phase(Phase::AwaitingGreeting { until });
            }
            Phase::AwaitingGreeting { until: Some(until) } if facts.now() >= until => {
                self.bootstrap();
            }
            Phase::Joining if self.peers.code().is_loading() => {}
            Phase::Joining if self.peers.must_create_cluster(facts) => self.bootstrap(),
            Phase::Joining => {
                if let Some(exit) = self.peers.tick(facts, &mut self.actions) {
                    self.exit(exit);
                }
            }
            Phase::AwaitingGreeting { .. }
            | Phase::Joined
            | Phase::Leaving { .. }
            | Phase::Stopped => {}
        }
    }

    /// The server asks this replica to stop. It leaves the cluster first, unless it is durable or
    /// the only voter with objects.
    pub(super) fn leave(&mut self) {
        // A learner asks as well: it may have been promoted without knowing it yet.
        let me = self.base.id();
        let has_others = self.base.view().voters_with_objects().any(|other| other.id != me);
        if self.base.phase() == Phase::Joined && has_others {
            self.base.set_phase(Phase::Leaving { rejoin: None });
            self.request_leave();
        } else {
            self.stop(Ok(StopReason::Stopped));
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
            self.actions.note(Level::WARN, reason.to_string());
            self.base.set_phase(Phase::Leaving { rejoin: Some(reason) });
            self.request_leave();
        }
    }

    /// Asks the leader to remove this replica. A leader transfers leadership first. A durable
    /// replica that was asked to stop stays a member.
    pub(super) fn request_leave(&mut self) {
        let facts = self.base.facts();
        if facts.is_serving_leader() {
            self.transfer_leadership("this replica leaves");
        } else if facts.config.member.durable && facts.phase == (Phase::Leaving { rejoin: None }) {
            self.stop(Ok(StopReason::Stopped));
        } else if let Some(leader) = facts.serving_leader() {
            self.actions.send(leader, PeerMessage::Leave);
        }
    }

    /// Another replica reports that this one is no longer a member.
    pub(super) fn handle_own_removal(&mut self, view: &View) {
        let Self { base, actions, membership, health, .. } = self;
        if let Some(exit) =
            membership.handle_own_removal(view, health.has_diverged(), base.facts(), actions)
        {
            self.exit(exit);
        }
    }

    pub(super) fn stop(&mut self, reason: Result<StopReason, FatalError>) {
        self.exit(Exit::Stop(reason));
    }

    pub(super) fn exit(&mut self, exit: Exit) {
        self.base.set_phase(Phase::Stopped);
        self.actions.push(match exit {
            Exit::Stop(reason) => Action::Stop(reason),
            Exit::Restart(bootstrap, reason) => Action::Restart(bootstrap, reason),
        });
    }
}
