//! Why a data folder can't be used.

use std::fmt::Display;
use std::io;
use std::path::Path;

/// Why a data folder can't be used, and what to do.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct StorageError(pub(super) String);

impl StorageError {
    /// `text` follows the path of the file or folder: ` is in use` or `: a file is missing`.
    pub(crate) fn new(path: &Path, text: impl Display) -> Self {
        Self(format!("{}{text}", path.display()))
    }

    pub(super) fn io(path: &Path, error: io::Error) -> Self {
        Self::new(path, format_args!(" can't be used: {error}"))
    }

    /// The mode of the folder can't be changed.
    pub(super) fn not_private(folder: &Path, error: io::Error) -> Self {
        if error.kind() != io::ErrorKind::PermissionDenied {
            return Self::io(folder, error);
        }
        let text = format!(
            " belongs to another user, so the replica can't make it private: change its owner, or \
             name a new folder inside it, as in --data-dir {}",
            folder.join("data").display()
        );
        Self::new(folder, text)
    }

    /// A newer version wrote the folder.
    pub(super) fn newer(folder: &Path, format: u32) -> Self {
        let text = format!(
            " has format {format}, which this version does not support: use the version that wrote \
             it, or a later one"
        );
        Self::new(folder, text)
    }
}
