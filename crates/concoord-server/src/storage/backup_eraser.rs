//! Takes erased objects out of the backups that a data folder keeps.
//!
//! 1. Before an erasure enters the log, [`BackupEraser::check`] refuses it if a backup can't be
//!    rewritten.
//! 2. Once it has taken effect, [`BackupEraser::note`] adds the names to a list on disk. No
//!    checkpoint is written until that has succeeded, so after a crash either the list or the log has them.
//! 3. A minute later, and when the replica stops, each backup from before the erasure is replaced by
//!    one without these objects. So many erasures share one pass over the backups.
//! 4. Then the names leave the list. After a crash, step 3 is repeated, which does no harm.

mod rewriting;

use std::collections::BTreeSet;
use std::fs::{self, Metadata, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use concoord_protocol::retention::Erased;
use tokio::sync::Notify;
use tokio::task::spawn_blocking;

use super::data_folder::OPEN_FOLDER;
use super::file_io::{Kind, is_full, sync_folder, with_context, write_whole};
use super::kept_copies::KeptCopies;
use super::storage_error::shell_word;

/// The file with the erasures that the backups still lack, as lines of JSON.
const LIST: &str = "erased";

const DELAY: Duration = Duration::from_mins(1);

pub(crate) struct BackupEraser {
    /// The folder that contains the backups.
    folder: PathBuf,
    key_file: PathBuf,
    /// The erasures that the list did not take, as on a full disk. This lock also guards the list.
    unlisted: Mutex<Vec<Erased>>,
    /// The inodes and modification times of the backups that were read whole, and can be rewritten.
    checked: Mutex<BTreeSet<(u64, i64, i64)>>,
    /// Is locked during a pass over the backups.
    pass: Mutex<()>,
    /// The backups at which the last pass has failed.
    failures: Mutex<Vec<Unerasable>>,
    has_news: Notify,
}

/// A backup from which no object can be erased.
#[derive(Clone, Debug, thiserror::Error)]
#[error(
    "the automatic backup {} would keep erased objects, since {reason}. Correct that, or delete the \
     backup, or move it out of the folder",
    shell_word(.backup)
)]
pub(crate) struct Unerasable {
    backup: PathBuf,
    reason: String,
}

impl BackupEraser {
    pub(crate) fn new(data_folder: &Path, key_file: &Path) -> Arc<Self> {
        Arc::new(Self {
            folder: data_folder.join(OPEN_FOLDER),
            key_file: key_file.into(),
            unlisted: Mutex::default(),
            checked: Mutex::default(),
            pass: Mutex::default(),
            failures: Mutex::default(),
            has_news: Notify::new(),
        })
    }

    /// Fails if a backup can't be rewritten. The first check of a backup reads all of it.
    pub(crate) fn check(&self) -> Result<(), Unerasable> {
        if let Some(failure) = lock(&self.failures).iter().find(|it| it.backup.exists()) {
            return Err(failure.clone());
        }
        KeptCopies::list_all(&self.folder).into_iter().try_for_each(|backup| {
            self.check_one(&backup).map_err(|reason| Unerasable { backup, reason })
        })
    }

    fn check_one(&self, backup: &Path) -> Result<(), String> {
        let file = backup.metadata().map_err(|error| format!("it can't be read ({error})"))?;
        if !lock(&self.checked).contains(&identity(&file)) {
            rewriting::check_content(backup, &self.key_file)?;
            lock(&self.checked).insert(identity(&file));
        }
        rewriting::check_space(backup, file.len())
    }

    fn rewrite_one(&self, backup: &Path, erasures: &[Erased]) -> Result<(), String> {
        self.check_one(backup)?;
        rewriting::rewrite(backup, erasures, &self.key_file).map_err(|error| error.to_string())?;
        // The next erasure need not read the new file.
        lock(&self.checked).extend(backup.metadata().as_ref().map(identity));
        Ok(())
    }

    /// Persists that these objects must leave the backups.
    pub(crate) fn note(&self, erased: &Erased) {
        if KeptCopies::has_any(&self.folder) {
            lock(&self.unlisted).push(erased.clone());
            // The next checkpoint tries again, and reports the error.
            drop(self.extend_list());
            self.has_news.notify_one();
        }
    }

    /// Persists the noted erasures that the list still lacks.
    pub(crate) fn extend_list(&self) -> io::Result<()> {
        let mut unlisted = lock(&self.unlisted);
        let appended = unlisted.iter().try_for_each(|erased| self.append(erased));
        appended.map_err(|error| self.name_list(error))?;
        unlisted.clear();
        Ok(())
    }

    /// Adds the path of the list to an error. The error of a full disk must stay recognizable.
    fn name_list(&self, error: io::Error) -> io::Error {
        if is_full(&error) {
            return error;
        }
        let list = shell_word(&self.folder.join(LIST));
        with_context(&error, format!("an erasure can't be noted in {list}"))
    }

    fn append(&self, erased: &Erased) -> io::Result<()> {
        // A crash may have left half a line, which must not spoil this one.
        let line = format!("\n{}", serde_json::to_string(erased)?);
        let path = self.folder.join(LIST);
        let is_new = !path.exists();
        let mut file = OpenOptions::new().append(true).create(true).mode(0o600).open(path)?;
        file.write_all(line.as_bytes())?;
        file.sync_data()?;
        if is_new { sync_folder(&self.folder, Kind::Snapshot) } else { Ok(()) }
    }

    /// Rewrites the backups after each erasure, and at once if an earlier run has left that undone.
    pub(crate) async fn run(self: Arc<Self>) {
        loop {
            if self.catch_up().await {
                self.has_news.notified().await;
            }
            tokio::time::sleep(DELAY).await;
        }
    }

    /// Applies all listed erasures to the backups. Returns whether that has succeeded.
    pub(crate) async fn catch_up(self: &Arc<Self>) -> bool {
        if lock(&self.unlisted).is_empty() && !self.folder.join(LIST).exists() {
            return true;
        }
        let eraser = Arc::clone(self);
        let passed = spawn_blocking(move || eraser.pass()).await.map_err(io::Error::from).flatten();
        passed.inspect_err(|error| tracing::error!("an erasure is incomplete: {error}")).is_ok()
    }

    fn pass(&self) -> io::Result<()> {
        let _locked = lock(&self.pass);
        // A crash may have left the records of a backup there.
        drop(fs::remove_dir_all(self.folder.join(rewriting::SCRATCH_FOLDER)));
        self.extend_list()?;
        let list = self.folder.join(LIST);
        // The pass for which this one has waited may have finished the list.
        if !list.exists() {
            return Ok(());
        }
        let listed = {
            let _locked = lock(&self.unlisted);
            fs::read(&list)?
        };
        let lines = listed.split(|byte| *byte == b'\n');
        let erasures: Vec<Erased> =
            lines.filter_map(|line| serde_json::from_slice(line).ok()).collect();

        // A backup whose saving began before an erasure has the object. Its upgrade now fails.
        KeptCopies::delete_unfinished(&self.folder, list.metadata()?.modified()?);
        let failures = KeptCopies::list_all(&self.folder).into_iter().filter_map(|backup| {
            let reason = self.rewrite_one(&backup, &erasures).err()?;
            // An upgrade may have deleted the backup meanwhile.
            backup.exists().then_some(Unerasable { backup, reason })
        });
        let failures = Vec::from_iter(failures);
        lock(&self.failures).clone_from(&failures);
        if let Some(failure) = failures.into_iter().next() {
            return Err(io::Error::other(failure));
        }
        sync_folder(&self.folder, Kind::Snapshot)?;

        let _locked = lock(&self.unlisted);
        match fs::read(&list)?.get(listed.len()..).unwrap_or_default() {
            [] => fs::remove_file(&list),
            later => write_whole(&list, Kind::Snapshot, |mut file| file.write_all(later)),
        }
    }
}

fn identity(file: &Metadata) -> (u64, i64, i64) {
    (file.ino(), file.mtime(), file.mtime_nsec())
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
