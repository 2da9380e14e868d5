//! Keeps the state of a discarded replica until the new replica has persisted its own, or needs
//! the space for that.
//!
//! The steps, each of which is persisted before the next one:
//!
//! 1. Write the identity of the old replica to `discarding/was`.
//! 2. Replace `identity` by that of the new replica. This decides to which one the folder belongs.
//! 3. Move `log-*`, `snapshot-*` and `store-*` to `discarding/`.
//! 4. Rename `discarding/` to `discarded/`.
//!
//! After a crash before step 2, the next start deletes `discarding/`: the folder still belongs to
//! the old replica. After a later crash, it continues with step 3.
//!
//! The file `was` prevents that `discarded/` is opened as a data folder. The other members have
//! removed this replica, so it must not vote again by mistake.

use std::fs::{self, DirBuilder};
use std::io::{self, Write};
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;

use super::data_folder::{Content, DISCARDED, DISCARDING, DataFolder, WAS};
use super::file_io::{Kind, delete, maybe_fail, sync_folder, write_whole};
use super::storage_error::StorageError;

impl DataFolder {
    /// Writes the identity of the old replica to `discarding/`. Does nothing if the old replica has
    /// no state that others rely on.
    pub(super) fn begin_discard(&self) -> Result<(), StorageError> {
        let identity = self.read_identity()?;
        let empty = self.snapshots().map_err(|error| self.failed(error))?.is_empty();
        if !identity.used || empty && self.content()?.stores.is_empty() {
            return Ok(());
        }
        create_discarding(self.path(), &identity.text()).map_err(|error| self.failed(error))
    }

    /// Moves the state of the old replica to `discarded/`. The identity must be the new one.
    pub(super) fn finish_discard(&self) -> Result<(), StorageError> {
        let discarding = self.path().join(DISCARDING);
        if !discarding.exists() {
            return Ok(());
        }
        self.move_to_discarded(&discarding, self.content()?).map_err(|error| self.failed(error))
    }

    fn move_to_discarded(&self, discarding: &Path, content: Content) -> io::Result<()> {
        let snapshots = self.snapshots()?.into_iter().map(|index| self.snapshot(index));
        let segments = content.segments.iter().map(|number| self.segment(*number));
        for path in snapshots.chain(segments).chain(content.stores) {
            maybe_fail("move", Kind::Discarded)?;
            fs::rename(&path, discarding.join(path.file_name().unwrap_or_default()))?;
        }
        // The new name means that all files have arrived, so they must be persisted before it.
        sync_folder(discarding, Kind::Discarded)?;
        sync_folder(self.path(), Kind::Discarded)?;
        maybe_fail("finish", Kind::Discarded)?;
        fs::rename(discarding, self.path().join(DISCARDED))?;
        sync_folder(self.path(), Kind::Discarded)
    }

    /// Completes or reverts a discard that a crash interrupted.
    pub(super) fn resume_discard(&self, is_used: bool) -> Result<(), StorageError> {
        if is_used {
            // The identity is still that of the old replica.
            let discarding = self.path().join(DISCARDING);
            return remove(self.path(), &discarding).map_err(|error| self.failed(error));
        }
        self.finish_discard()
    }
}

/// Creates `discarding/` with the identity of the old replica.
fn create_discarding(folder: &Path, identity: &str) -> io::Result<()> {
    let discarding = folder.join(DISCARDING);
    // Delete the state of an earlier discarded replica. The current one has replaced it.
    delete_discarded(folder)?;
    remove(folder, &discarding)?;
    maybe_fail("create", Kind::Discarded)?;
    DirBuilder::new().mode(0o700).create(&discarding)?;
    write_whole(&discarding.join(WAS), Kind::Discarded, |mut file| {
        file.write_all(identity.as_bytes())
    })?;
    sync_folder(folder, Kind::Discarded)
}

/// Deletes `discarded/`. It may not exist.
pub(super) fn delete_discarded(folder: &Path) -> io::Result<()> {
    remove(folder, &folder.join(DISCARDED))
}

/// Deletes `discarded/` before the new replica has a state, if it is larger than the `missing`
/// bytes. Returns whether it has tried. Call it only for a write that the replica waits for.
pub(super) fn delete_discarded_for(folder: &Path, missing: u64) -> bool {
    // Another thread may be deleting it, too.
    let files = fs::read_dir(folder.join(DISCARDED)).into_iter().flatten().flatten();
    let bytes: u64 = files.filter_map(|file| file.metadata().ok()).map(|it| it.len()).sum();
    if bytes <= missing {
        return false;
    }
    tracing::warn!("deleting the discarded state, to make room for that of the cluster");
    if let Err(error) = delete_discarded(folder)
        && error.kind() != io::ErrorKind::NotFound
    {
        tracing::warn!("the discarded state can't be deleted: {error}");
    }
    true
}

/// Deletes a folder and its files. The folder may not exist.
fn remove(parent: &Path, folder: &Path) -> io::Result<()> {
    if !folder.exists() {
        return Ok(());
    }
    // First, so that nobody takes the rest for a complete state after a crash.
    if folder.join(WAS).exists() {
        delete(&folder.join(WAS), Kind::Discarded)?;
        sync_folder(folder, Kind::Discarded)?;
    }
    for file in fs::read_dir(folder)? {
        delete(&file?.path(), Kind::Discarded)?;
    }
    fs::remove_dir(folder)?;
    sync_folder(parent, Kind::Discarded)
}
