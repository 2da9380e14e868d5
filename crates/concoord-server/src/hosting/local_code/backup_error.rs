//! Why a cluster can't start from a backup, and when it can without the backup's own code.

use concoord_core::error::RestoreError;
use concoord_core::format::snapshot_file::SnapshotError;
use concoord_protocol::code::Code;
use concoord_sqlite::NO_SPACE;

use crate::hosting::worker::LoadError;

/// Why a cluster can't start from a backup.
#[derive(Debug, thiserror::Error)]
pub(crate) enum BackupError {
    #[error(transparent)]
    Invalid(#[from] RestoreError),
    #[error("the backup can't be restored: {0}")]
    Import(#[from] SnapshotError),
    #[error("the backup can't be migrated: {0}\nWithout -o, it is restored with its own code.")]
    Migration(#[from] LoadError),
    #[error(
        "the backup's own code does not run here, and only that knows the names of the stored \
         fields: {0}\nName a Python that runs it after the new one: --python NEW --python OLD. Or, \
         if no dataclass, named tuple or enum has changed, use --by-position."
    )]
    OwnCode(LoadError),
    #[error(
        "the backup can't be restored: {0}\nIt has format 1, and so no code. Use the files and the \
         options -o of the replicas that have written it."
    )]
    WithoutCode(LoadError),
}

impl BackupError {
    /// Whether a full disk is the cause. The errors of workers and of their stores arrive as text.
    pub(crate) fn lacks_space(&self) -> bool {
        let text = self.to_string();
        [NO_SPACE, "No space left on device", "Disk quota exceeded"]
            .iter()
            .any(|it| text.contains(it))
    }

    /// Returns the message, with the right advice also if the disk is full.
    pub(crate) fn explain(&self) -> String {
        if self.lacks_space() {
            "the backup can't be restored, since the disk is full. Free some space, and try again"
                .into()
        } else {
            self.to_string()
        }
    }
}

/// Passes on a result of the backup's own code. Returns `None` if that does not run and is not needed.
pub(crate) fn or_by_position<T>(
    result: Result<T, LoadError>,
    saved: &Code,
    local: &Code,
) -> Result<Option<T>, BackupError> {
    match result {
        Ok(value) => Ok(Some(value)),
        // The same source files define the same fields.
        Err(error) if saved.python_files() == local.python_files() => {
            tracing::warn!(
                "the backup's own code does not run here, so its values are read by position. They \
                 are right only if no package has changed a dataclass, named tuple or enum: {error}"
            );
            Ok(None)
        }
        Err(error) => Err(BackupError::OwnCode(error)),
    }
}
