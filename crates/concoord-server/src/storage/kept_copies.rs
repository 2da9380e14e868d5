//! The backups and copies that a folder of `concoord.open` keeps of its earlier data.
//!
//! Each occasion has names of its own in the subfolder [`OPEN_FOLDER`], such as `converted-1` and
//! `converted-2`. The last three of each occasion stay, so frequent occasions don't displace rare ones.

use std::fs::{self, DirBuilder, File};
use std::io::{self, BufWriter, Write};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::SystemTime;

use concoord_auth::{KeyStore, Signed};
use concoord_core::format::durable::Snapshot;
use concoord_core::format::snapshot_file;
use concoord_protocol::code::Code;
use concoord_protocol::code_notes::RUN_MIGRATIONS;
use concoord_protocol::message::SnapshotMetadata;

use super::backup_file::BackupFile;
use super::data_folder::{CRASH_RECORD, DataFolder, OPEN_FOLDER, PARTIAL};
use super::file_io::{Kind, sync_folder, write_whole};
use super::identity_file::IDENTITY;
use super::storage_error::{StorageError, advice_for};
use crate::date::wall_ms;

const KEPT: usize = 3;

const UPGRADES: &str = "backup-";
const MIGRATIONS: &str = "migration-";
const DROPS: &str = "dropped-";
const CONVERSIONS: &str = "converted-";
const REPETITIONS: &str = "repeated-";
const RESTORES: &str = "before-restore-";

/// How the names of the copies begin, for each occasion.
const PREFIXES: [&str; 6] = [UPGRADES, MIGRATIONS, DROPS, CONVERSIONS, REPETITIONS, RESTORES];

/// The name of a copy that is still being written begins or ends with this.
const UNFINISHED: &str = ".tmp";

/// The copies that a data folder keeps for one occasion.
#[derive(Clone, Debug)]
pub struct KeptCopies {
    /// The folder that contains the copies.
    folder: PathBuf,
    prefix: &'static str,
}

/// One of the backups that a folder keeps.
#[derive(Debug)]
pub struct KeptBackup {
    /// The path of the backup.
    pub file: PathBuf,
    /// The time of its state, in milliseconds since 1970.
    pub time_ms: u64,
    /// The code that its state has.
    pub code: Arc<Code>,
}

impl KeptCopies {
    /// The data before any upgrade that has rewritten objects. `folder` is usually [`OPEN_FOLDER`].
    #[must_use]
    pub fn before_upgrades_in(folder: &Path) -> Self {
        Self { folder: folder.into(), prefix: UPGRADES }
    }

    /// The data before a numbered migration. `folder` is usually [`OPEN_FOLDER`].
    #[must_use]
    pub fn before_migrations_in(folder: &Path) -> Self {
        Self { folder: folder.into(), prefix: MIGRATIONS }
    }

    /// The data before `concoord upgrade --drop-values`. `folder` is usually [`OPEN_FOLDER`].
    #[must_use]
    pub fn before_drops_in(folder: &Path) -> Self {
        Self { folder: folder.into(), prefix: DROPS }
    }

    /// The data before a conversion to another Python or other packages. `folder` is usually
    /// [`OPEN_FOLDER`].
    #[must_use]
    pub fn before_conversions_in(folder: &Path) -> Self {
        Self { folder: folder.into(), prefix: CONVERSIONS }
    }

    /// The data before `concoord upgrade --repeat-calls`.
    #[must_use]
    pub fn before_repeated_calls(data_folder: &Path) -> Self {
        Self { folder: data_folder.join(OPEN_FOLDER), prefix: REPETITIONS }
    }

    /// The data that `concoord restore` has replaced.
    #[must_use]
    pub fn before_restores(data_folder: &Path) -> Self {
        Self { folder: data_folder.join(OPEN_FOLDER), prefix: RESTORES }
    }

    /// Saves a checkpoint as a backup, and returns the path of the backup.
    ///
    /// # Errors
    /// If the backup can't be written.
    pub fn save_backup(
        &self,
        checkpoint: &Snapshot,
        default_class: &str,
        key_file: &Path,
    ) -> Result<PathBuf, StorageError> {
        self.keep(|path| {
            write_whole(path, Kind::Snapshot, |file| {
                let to = BufWriter::new(file);
                write_backup(checkpoint, default_class, key_file, to)?.writer.flush()
            })
        })
    }

    /// Copies the data folder, which must be closed, and returns the path of the copy. Unlike a backup,
    /// the copy also has the calls after the last checkpoint.
    ///
    /// # Errors
    /// If the copy can't be written.
    pub fn copy_folder(&self, data_folder: &Path) -> Result<PathBuf, StorageError> {
        self.keep(|path| {
            // An interrupted copy must not look like a whole one.
            let unfinished = path.with_extension("tmp");
            drop(fs::remove_dir_all(&unfinished));
            DirBuilder::new().mode(0o700).create(&unfinished)?;
            for copy in copy_files(data_folder, &unfinished)? {
                copy.sync_all()?;
            }
            sync_folder(&unfinished, Kind::Snapshot)?;
            fs::rename(&unfinished, path)
        })
    }

    /// Also keeps a backup of another occasion, as a hard link if possible. Returns the new path.
    ///
    /// # Errors
    /// If the backup can neither be linked nor copied.
    pub fn link(&self, backup: &Path) -> Result<PathBuf, StorageError> {
        self.keep(|path| {
            fs::hard_link(backup, path).or_else(|_| {
                let copy =
                    |mut file: &File| io::copy(&mut File::open(backup)?, &mut file).map(drop);
                write_whole(path, Kind::Snapshot, copy)
            })
        })
    }

    /// Returns the readable backups, the newest first.
    #[must_use]
    pub fn read(&self, key_file: &Path) -> Vec<KeptBackup> {
        let read = |file: PathBuf| {
            let backup = BackupFile::read(File::open(&file).ok()?, key_file).ok()?;
            let summary = backup.snapshot.summary().ok()?;
            Some(KeptBackup { file, time_ms: summary.time_ms, code: summary.code })
        };
        self.list().into_iter().filter_map(read).collect()
    }

    /// Returns the paths of the existing copies, the newest first.
    pub(crate) fn list(&self) -> Vec<PathBuf> {
        let numbers = self.numbers().unwrap_or_default();
        numbers.into_iter().rev().map(|number| self.path_of(number)).collect()
    }

    /// Returns the paths of the copies of all occasions.
    pub(super) fn list_all(folder: &Path) -> Vec<PathBuf> {
        PREFIXES.iter().flat_map(|prefix| Self { folder: folder.into(), prefix }.list()).collect()
    }

    /// Whether the folder has a copy of any occasion, also an unfinished one.
    pub(super) fn has_any(folder: &Path) -> bool {
        !Self::names_in(folder).is_empty()
    }

    /// Deletes the copies whose writing has begun before `time`, and has not ended.
    pub(super) fn delete_unfinished(folder: &Path, time: SystemTime) {
        for name in Self::names_in(folder).iter().filter(|name| name.contains(UNFINISHED)) {
            let copy = folder.join(name);
            if !copy.metadata().and_then(|it| it.created()).is_ok_and(|created| created > time) {
                Self::delete(&copy);
            }
        }
    }

    fn names_in(folder: &Path) -> Vec<String> {
        let files = fs::read_dir(folder).into_iter().flatten().flatten();
        let names = files.filter_map(|file| file.file_name().into_string().ok());
        let is_copy = |name: &str| PREFIXES.iter().any(|prefix| name.starts_with(prefix));
        names.filter(|name| is_copy(name) || name.starts_with(UNFINISHED)).collect()
    }

    /// Deletes all copies but the last three. Call this only after the change has succeeded: otherwise
    /// failed attempts would displace the copy that the user is trying to restore.
    pub fn delete_oldest(&self) {
        self.list().iter().skip(KEPT).for_each(|copy| Self::delete(copy));
    }

    /// Deletes each backup after the same migrations as a newer one. So a migration that is interrupted,
    /// or that runs again after a restore, displaces no backup from before another migration.
    pub fn delete_superseded(&self, key_file: &Path) {
        let mut seen = Vec::new();
        for backup in self.read(key_file) {
            let run = backup.code.sources.get(RUN_MIGRATIONS).cloned();
            if seen.contains(&run) {
                Self::delete(&backup.file);
            }
            seen.push(run);
        }
    }

    /// Deletes one copy. Errors are ignored, since a copy that stays does no harm.
    pub fn delete(copy: &Path) {
        drop(if copy.is_dir() { fs::remove_dir_all(copy) } else { fs::remove_file(copy) });
    }

    /// Returns the path for the next copy, and creates its folder if necessary.
    ///
    /// # Errors
    /// If that folder can't be created or read.
    pub fn next_path(&self) -> io::Result<PathBuf> {
        DirBuilder::new().recursive(true).mode(0o700).create(&self.folder)?;
        Ok(self.path_of(self.numbers()?.last().map_or(1, |last| last.saturating_add(1))))
    }

    /// Lets `write` create the next copy.
    fn keep(&self, write: impl FnOnce(&Path) -> io::Result<()>) -> Result<PathBuf, StorageError> {
        let folder = &self.folder;
        let keep = || {
            let path = self.next_path()?;
            write(&path)?;
            sync_folder(folder, Kind::Snapshot)?;
            sync_folder(&folder.join(".."), Kind::Snapshot)?;
            Ok(path)
        };
        keep().map_err(|error: io::Error| {
            let advice = advice_for(&error);
            StorageError::new(
                folder,
                format_args!(" can't take a copy of the data: {error}{advice}"),
            )
        })
    }

    fn path_of(&self, number: u64) -> PathBuf {
        self.folder.join(format!("{}{number}", self.prefix))
    }

    /// Returns the numbers of the existing copies in ascending order.
    fn numbers(&self) -> io::Result<Vec<u64>> {
        let names = fs::read_dir(&self.folder)?.flatten().map(|file| file.file_name());
        let numbers = names.filter_map(|it| it.to_str()?.strip_prefix(self.prefix)?.parse().ok());
        let mut numbers = Vec::from_iter(numbers);
        numbers.sort_unstable();
        Ok(numbers)
    }
}

/// What [`write_backup`] has written.
pub struct WrittenBackup<W> {
    /// The writer, which may still have to be flushed.
    pub writer: W,
    /// What the file says about the checkpoint.
    pub metadata: SnapshotMetadata,
    /// The id of the key that has signed the backup; `None` if the key file can't be read.
    pub signer: Option<String>,
}

/// Writes a checkpoint as a backup, and signs it with the primary key of the key file.
///
/// # Errors
/// If the checkpoint can't be read, or `to` fails.
pub fn write_backup<W: Write>(
    checkpoint: &Snapshot,
    default_class: &str,
    key_file: &Path,
    to: W,
) -> io::Result<WrittenBackup<W>> {
    let view = checkpoint.summary().map_err(io::Error::other)?.view;
    let metadata = SnapshotMetadata {
        class: default_class.into(),
        cluster: Some(view.cluster),
        recovery_epoch: view.recovery_epoch,
        written_ms: wall_ms(),
    };
    let keys = KeyStore::load(key_file).ok();
    let key = keys.as_ref().map(|keys| keys.ring().primary());
    let mut signed = Signed::new(key, to);
    snapshot_file::write(&metadata, checkpoint, &mut signed)?;
    Ok(WrittenBackup {
        writer: signed.finish()?,
        metadata,
        signer: key.map(|key| key.public().id()),
    })
}

/// Copies the state and the log of a closed data folder into the folder `to`, and returns the copies.
/// They are writable, even if the originals are not. The history is not copied.
fn copy_files(from: &Path, to: &Path) -> io::Result<Vec<File>> {
    let content = DataFolder::content_of(from).map_err(io::Error::other)?;
    let mut paths = content.data_files(from);
    paths.extend([PARTIAL, CRASH_RECORD, IDENTITY].map(|name| from.join(name)));
    let mut copies = Vec::new();
    for path in paths.iter().filter(|path| path.exists()) {
        let mut copy = File::create_new(to.join(path.file_name().unwrap_or_default()))?;
        io::copy(&mut File::open(path)?, &mut copy)?;
        copies.push(copy);
    }
    Ok(copies)
}
