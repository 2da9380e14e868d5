//! Why an archive can't be read or written.

use std::io;

use concoord_store::StoreError;

/// Why an archive can't be read or written. The texts are for operators.
#[derive(Debug, thiserror::Error)]
pub enum ArchiveError {
    /// The folder or the bucket has failed.
    #[error(transparent)]
    Files(#[from] io::Error),
    /// The local store has failed.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// This file does not exist.
    #[error("the file {0} is missing: it was deleted, or pruned just now")]
    Missing(String),
    /// This file is not what was written.
    #[error("the file {0} is damaged")]
    Damaged(String),
    /// The signature of this file does not match.
    #[error("the file {0} was changed after it was signed")]
    Forged(String),
    /// A later release has written this file.
    #[error("the file {0} has a later format: use the release that wrote it")]
    Newer(String),
}
