//! Reads a data folder that no replica uses. This needs no Python, and no right to write to the folder.

use std::fs::{File, TryLockError};
use std::path::{Path, PathBuf};

use concoord_core::format::durable::Snapshot;
use concoord_core::replica::LogTail;

use super::data_folder::{DataFolder, OPEN_FOLDER};
use super::folder_watch::LOCK;
use super::identity_file::{FolderOwner, IDENTITY};
use super::kept_copies::copy_files;
use super::storage_error::StorageError;
use super::{Storage, stored_class};

/// A data folder that is closed. Programs that open it wait until this is dropped.
#[derive(Debug)]
pub struct ClosedFolder {
    path: PathBuf,
    /// The lock on the folder itself. `_client/folder/__init__.py` of the Python package explains it.
    _gate: File,
}

/// The data of a closed folder, read from a copy.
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

    /// Copies the folder into the empty folder `scratch`, and reads the copy. The store can't be read
    /// in place, because opening it completes or undoes its last writes. Returns `None` if the folder
    /// has no data yet. The result keeps its files open, so `scratch` may be deleted at once.
    ///
    /// # Errors
    /// If the folder is damaged, or `scratch` has no room for the copy.
    pub fn read(&self, scratch: &Path) -> Result<Option<FolderData>, StorageError> {
        if !Self::exists(&self.path) {
            let content = DataFolder::content_of(&self.path);
            let content = content.map_err(|error| error.for_folder(&self.path))?;
            if content.data_files(&self.path).is_empty() {
                return Ok(None);
            }
            let damage = StorageError::damaged(&self.path, "the file identity is missing");
            return Err(damage.for_folder(&self.path));
        }
        copy_files(&self.path, scratch).map_err(|error| {
            let text = format!(
                " can't be copied to the temporary folder: {error}. TMPDIR names another one"
            );
            StorageError::new(&self.path, text)
        })?;
        let default_class = stored_class(scratch).unwrap_or_default();
        let owner = FolderOwner { class: default_class.clone(), witness: false };
        let opened = Storage::open(scratch, owner);
        let (_, recovered) = opened.map_err(|error| error.for_folder(&self.path))?;
        let Some(recovered) = recovered else { return Ok(None) };
        let tail = LogTail::of(&recovered).map_err(|error| {
            StorageError::damaged(&self.path, &error.to_string()).for_folder(&self.path)
        })?;
        Ok(Some(FolderData { checkpoint: recovered.snapshot, tail, default_class }))
    }
}

/// Whether any process holds a lock on that file.
fn is_locked(path: &Path) -> bool {
    File::open(path).is_ok_and(|file| matches!(file.try_lock(), Err(TryLockError::WouldBlock)))
}
