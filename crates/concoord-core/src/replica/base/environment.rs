//! Whether the Python and the packages of this host, its *environment*, fit the cluster's code.

use concoord_protocol::error::ExternalError;

/// What this replica knows about its environment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Environment {
    /// A worker is loading the code, which may still fail.
    Checking,
    /// The code has loaded, or its failure counts as an ordinary failure of the worker.
    Checked,
    /// The code does not run here, for this reason. The replica *awaits an upgrade*: see
    /// `replica::awaiting`.
    Other(ExternalError),
}

impl Environment {
    /// Notes that a worker loads other code. A replica that awaits an upgrade goes on doing so until
    /// that code has loaded.
    pub(crate) fn begin_check(&mut self) {
        if *self == Self::Checked {
            *self = Self::Checking;
        }
    }
}
