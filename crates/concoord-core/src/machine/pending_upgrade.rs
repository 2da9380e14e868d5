//! The replicated record of an upgrade that is neither committed nor aborted yet.

use concoord_protocol::call::{CallId, SessionId};
use concoord_protocol::code::Migration;
use concoord_protocol::message::HostedStep;
use serde::{Deserialize, Serialize};

use crate::format::entry::{StepId, Times};

/// No client has the session 0.
pub(super) const NO_CALL: CallId = CallId { session: SessionId(0), sequence: 0 };

/// An upgrade that has begun.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PendingUpgrade {
    pub(crate) migration: Migration,
    /// The operator's call. It is answered when the upgrade ends. A renewal has [`NO_CALL`].
    pub(crate) call: CallId,
    /// Whether steps are deferred. Until then, the objects migrate in the background.
    pub(crate) is_paused: bool,
    /// The steps that the worker gets after the upgrade, in order.
    pub(crate) deferred: Vec<(Unfinished, Times, HostedStep)>,
    /// Approximate memory of these steps.
    pub(crate) deferred_bytes: usize,
}

impl PendingUpgrade {
    pub(super) const fn new(migration: Migration, call: CallId) -> Self {
        Self { migration, call, is_paused: false, deferred: Vec::new(), deferred_bytes: 0 }
    }

    /// Returns the operator's call; `None` if the leader has begun the upgrade itself.
    pub(crate) fn operator(&self) -> Option<CallId> {
        (self.call != NO_CALL).then_some(self.call)
    }
}

/// A step that the worker has not finished, or not received yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Unfinished {
    pub(super) index: u64,
    pub(super) step: u64,
    pub(super) id: StepId,
    /// Bytes of the arguments.
    pub(super) bytes: usize,
    /// The call that this step cancels.
    pub(super) cancels: Option<CallId>,
}
