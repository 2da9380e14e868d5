//! Reads a data folder that no replica uses. This needs no Python, and no right to write to the folder.

use std::fs::{File, TryLockError};
use std::path::{Path, PathBuf};

use concoord_core::format::durable::Snapshot;
use concoord_core::replica::LogTail;

use super::data_folder::{DataFolder, OPEN_FOLDER};
use super::folder_watch::LOCK;
use super::identity_file::IDENTITY;
use super::recovery;
use super::storage_error::StorageError;
use crate::old_versions::format1;

/// A data folder that is closed. Programs that open it wait until this is dropped.
#[derive(Debug)]
pub struct ClosedFolder {
    path: PathBuf,
    /// The lock on the folder itself. `_client/folder/__init__.py` of the Python package explains it.
    _gate: File,
}

/// The data of a closed folder. It stays as it is if a program opens the folder later.
#[derive(Debug)]
pub struct FolderData {
    /// The last checkpoint.
    pub checkpoint: Snapshot,
    /// What follows that checkpoint in the log.
    pub tail: LogTail,
    /// The class of the default object.
    pub default_class: String,
}

impl ClosedFolder {
    /// Returns whether a replica has ever been started in that folder.
    #[must_use]
    pub fn exists(path: &Path) -> bool {
        path.join(IDENTITY).exists()
    }

    /// Waits while a program is opening the folder, and calls `on_wait` first. Returns `None` if a
    /// program or a replica has the folder open.
    ///
    /// # Errors
    /// If the folder can't be read.
    pub fn take(path: &Path, on_wait: impl FnOnce()) -> Result<Option<Self>, StorageError> {
        let failed = |error| StorageError::io(path, error);
        let gate = File::open(path).map_err(failed)?;
        if gate.try_lock().is_err() {
            on_wait();
            gate.lock().map_err(failed)?;
        }
        let is_open =
            is_locked(&path.join(LOCK)) || is_locked(&path.join(OPEN_FOLDER).join("programs"));
        Ok(if is_open { None } else { Some(Self { path: path.into(), _gate: gate }) })
    }

    /// Reads the folder, and copies its store into temporary files without names. Returns `None` if the
    /// folder has no data yet.
    ///
    /// # Errors
    /// If the folder is damaged, or the temporary folder has no room for the copy.
    pub fn read(&self) -> Result<Option<FolderData>, StorageError> {
        self.read_data().map_err(|error| error.for_folder(&self.path))
    }

    fn read_data(&self) -> Result<Option<FolderData>, StorageError> {
        if !Self::exists(&self.path) {
            if DataFolder::content_of(&self.path)?.data_files(&self.path).is_empty() {
                return Ok(None);
            }
            return Err(StorageError::damaged(&self.path, "the file identity is missing"));
        }
        format1::refuse_folder(&self.path)?;
        let folder = DataFolder::for_reading(&self.path)?;
        let identity = folder.read_identity()?;
        folder.check_role(&identity, false)?;
        if !identity.used {
            return Ok(None);
        }
        let Some(recovered) = recovery::read_closed(&folder, &identity)? else { return Ok(None) };
        let tail = LogTail::of(&recovered).map_err(|error| folder.damaged(&error.to_string()))?;
        Ok(Some(FolderData {
            checkpoint: recovered.snapshot,
            tail,
            default_class: identity.owner.class,
        }))
    }
}

/// Whether any process holds a lock on that file.
fn is_locked(path: &Path) -> bool {
    File::open(path).is_ok_and(|file| matches!(file.try_lock(), Err(TryLockError::WouldBlock)))
}
