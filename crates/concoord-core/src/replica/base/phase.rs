//! The life cycle of a replica.

use std::fmt;
use std::time::Duration;

use crate::error::FatalError;
use crate::replica::events::{Rejoin, StopReason};
use crate::replica::readiness::NotReady;

/// Where a replica is in its life cycle.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Phase {
    /// Started without `-b`: before it creates a cluster, it asks its former members, and waits for
    /// a greeting of members that it does not know.
    AwaitingGreeting { until: Option<Duration> },
    /// Asks a cluster to add it. A founder may create one instead.
    Joining,
    /// A member, which may have been removed since.
    Joined,
    /// A member that asks the others to remove it. Then it joins again for this reason; without one
    /// it stops. A durable member that stops only transfers leadership.
    Leaving { rejoin: Option<RejoinReason> },
    /// After an [`Exit`].
    Stopped,
}

impl Phase {
    /// Whether the replica has joined. It may have been removed since.
    pub(crate) const fn has_joined(self) -> bool {
        matches!(self, Self::Joined | Self::Leaving { .. })
    }

    /// Returns why a replica in this phase answers no calls; `None` if it has joined.
    pub(crate) const fn not_ready(self) -> Option<NotReady> {
        match self {
            Self::AwaitingGreeting { .. } => Some(NotReady::Starting),
            Self::Joining => Some(NotReady::Joining),
            Self::Stopped => Some(NotReady::Stopping),
            Self::Joined | Self::Leaving { .. } => None,
        }
    }
}

/// The decision of a component that this replica ends.
#[must_use]
pub(crate) enum Exit {
    /// See [`Action::Stop`](crate::replica::Action::Stop).
    Stop(Result<StopReason, FatalError>),
    /// See [`Action::Restart`](crate::replica::Action::Restart).
    Restart(Rejoin, String),
}

/// Why a replica leaves in order to join again, with the state of the others.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RejoinReason {
    /// The store does not contain what was written.
    StoreDamaged,
    /// The records in the store differ from the records of a majority of the voters.
    StoreDiffers,
}

impl fmt::Display for RejoinReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::StoreDamaged => "this replica copies the state from the others",
            Self::StoreDiffers => {
                "the store has other records than the majority; this replica copies the state from them"
            }
        })
    }
}
