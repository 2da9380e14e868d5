//! The parts of the base that a component may change.

use concoord_protocol::view::{ReplicaId, View};

use super::{Actions, CatchUp, Clock, Phase};
use crate::machine::Machine;
use crate::raft::Consensus;
use crate::replica::events::Config;

/// What a replica needs to propose entries, and to request a read index.
pub(crate) struct Proposing<'a> {
    pub(crate) config: &'a Config,
    pub(crate) machine: &'a Machine,
    pub(crate) leader: Leader,
    /// Whether the code is known to load on this host.
    pub(crate) runs_methods: bool,
    /// A leader advances log time.
    pub(crate) clock: &'a mut Clock,
    pub(crate) catch_up: &'a mut CatchUp,
    pub(crate) consensus: &'a mut Consensus,
    pub(crate) actions: &'a mut Actions,
}

/// The leader that takes calls. A witness takes none.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Leader {
    Unknown,
    Other(ReplicaId),
    ThisReplica,
}

/// What a replica needs to capture its state, and to offer the snapshot to peers.
pub(crate) struct Capturing<'a> {
    pub(crate) config: &'a Config,
    pub(crate) phase: Phase,
    pub(crate) clock: &'a Clock,
    pub(crate) consensus: &'a mut Consensus,
    /// It numbers the requests to the worker.
    pub(crate) machine: &'a mut Machine,
    pub(crate) actions: &'a mut Actions,
}

impl Capturing<'_> {
    pub(crate) const fn view(&self) -> &View {
        &self.machine.state().view
    }
}
