//! Why a replica ends without being asked to.

use std::io;

use concoord_auth::KeyFileError;

use crate::hosting::worker::LoadError;
use crate::node::config::ConfigError;
use crate::storage::StorageError;

/// Why a replica could not start, or stopped by itself.
#[derive(Debug, thiserror::Error)]
pub enum RunError {
    /// The configuration is invalid.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// The key file can't be used.
    #[error(transparent)]
    Keys(#[from] KeyFileError),
    /// The object could not be loaded.
    #[error(transparent)]
    Object(#[from] LoadError),
    /// The system refused a resource, such as a socket or random numbers.
    #[error("the system refuses what a replica needs: {0}")]
    System(#[from] io::Error),
    /// The data folder can't be used.
    #[error(transparent)]
    Storage(#[from] StorageError),
    /// The backup can't be restored here, or the replica can't continue.
    #[error("{0}")]
    Stopped(String),
}
