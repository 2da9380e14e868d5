//! Why a node does not run, for the program that embeds it.

use crate::node::run_error::RunError;

/// Why a [`Node`](crate::Node) could not start, has ended, or does not serve. Each text says what
/// to do.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum NodeError {
    /// The settings are invalid.
    #[error("{0}")]
    Config(String),
    /// The node can't listen at its address.
    #[error("{0}")]
    Listen(String),
    /// The key file can't be used.
    #[error("{0}")]
    Keys(String),
    /// The data folder is in use, is damaged, or belongs to another cluster.
    #[error("{0}")]
    Storage(String),
    /// The backup can't be read, or no key of the key file has signed it.
    #[error("{0}")]
    Backup(String),
    /// The replica can't start or can't continue: for example, it lacks a class of its cluster, or
    /// its disk has failed.
    #[error("{0}")]
    Failed(String),
    /// An object or the replica has panicked, with this message.
    #[error("the node has panicked: {0}")]
    Panicked(String),
    /// The node does not serve calls yet, for this reason. It keeps trying.
    #[error("the node does not serve calls yet: {0}")]
    NotServing(String),
    /// The node was stopped, or an operator has removed it from its cluster.
    #[error("the node has stopped")]
    Stopped,
}

impl NodeError {
    pub(super) fn of(error: &RunError) -> Self {
        let text = error.to_string();
        match error {
            RunError::Config(_) => Self::Config(text),
            RunError::Keys(_) => Self::Keys(text),
            RunError::Storage(_) => Self::Storage(text),
            RunError::Object(_) | RunError::System(_) | RunError::Stopped(_) => Self::Failed(text),
        }
    }
}
