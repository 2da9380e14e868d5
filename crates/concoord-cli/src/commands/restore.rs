//! `concoord restore`: replaces the data of a folder. The source is a backup, an archive or another folder.
//!
//! The folder's own replica does the work, and ends afterwards. It imports the source beside the
//! present data, and switches in one transaction. So after a crash the folder has the old state or the
//! new one.

use std::fs;
use std::path::{Path, PathBuf};

use concoord_server::node::config::{Backup, FieldMatching};
use concoord_server::storage::closed_folder::ClosedFolder;
use concoord_server::storage::{
    BackupFile, KeptCopies, create_folder, is_unlocked, shell_word, stored_class,
};

use crate::backup::folder_source::{FolderCopy, FolderOptions, require_closed};
use crate::backup::source::{AtOption, Source};
use crate::commands::replica::{self, FolderTask};
use crate::commands::snapshot::restore_options::RestoreOptions;
use crate::exit::{EXIT_CODES, Exit, Failure};
use crate::options::cluster::{KeyOption, folder_in};
use crate::output::{note, say};

#[derive(Debug, clap::Args)]
#[command(after_long_help = EXIT_CODES)]
pub(crate) struct Options {
    /// A backup, - for standard input, a closed folder, or the URL of an archive
    #[arg(id = "backup", value_name = "SOURCE")]
    source: PathBuf,
    /// The folder to restore into, such as ./data. It is created if it is missing
    #[arg(short, long, value_name = "FOLDER")]
    boot: String,
    #[command(flatten)]
    at: AtOption,
    /// Replace data that programs have written. The folder keeps a backup of that data
    #[arg(long)]
    replace: bool,
    /// Restore the backup even if none of your keys has signed it. It can run code as this user
    #[arg(long)]
    trust: bool,
    /// Pause all queues of jobs before any worker can connect
    #[arg(long)]
    pause_jobs: bool,
    /// The last resort if the names of the stored fields are unknown: assign the stored values to the
    /// present fields in their order. Values are wrong if a data class has changed
    #[arg(long)]
    by_position: bool,
    #[command(flatten)]
    folder: FolderOptions,
    #[command(flatten)]
    key: KeyOption,
}

/// What the target folder contains before the restore.
enum Target {
    /// Nothing that a program has written.
    Unused,
    Used(Box<FolderCopy>),
    /// Files that can't be read as data.
    Damaged(Failure),
}

pub(crate) fn run(options: &Options, installed: Option<PathBuf>) -> Result<(), Failure> {
    let folder = folder_in(&options.boot).ok_or_else(|| {
        Failure::usage(
            "-b must name a folder, such as ./data. To start a cluster from a backup, use `concoord \
             snapshot restore`",
        )
    })?;
    let key_file = options.key.credentials().path();
    let source = Source::open_with(&options.source, options.at, options.folder, &key_file)?;
    if !options.trust {
        source.require_signature(&key_file, options.key.is_given())?;
    }
    let is_new = create_if_missing(&folder)?;
    let closed = require_closed(&folder)?;
    let target = Target::of(&closed)?;
    let is_damaged = matches!(target, Target::Damaged(_));
    let last_index = target.last_index();
    let kept = target.keep(&folder, options, &key_file)?;

    let BackupFile { metadata, snapshot, tables, classes_without_code, .. } = source.backup;
    let fields =
        if options.by_position { FieldMatching::ByPosition } else { FieldMatching::ByName };
    // The replica can't continue damaged files, so it moves them aside.
    let backup =
        Backup { metadata, snapshot, tables, fields, classes_without_code, replace: is_damaged };
    let task =
        FolderTask::Restore(Box::new(backup), RestoreOptions::for_folder(options.pause_jobs));
    let restored = replica::run_for_folder(&folder, &options.key, installed, task);
    if restored.is_err() && is_new && stored_class(&folder).is_none() {
        drop(fs::remove_dir_all(&folder));
    }
    // A copy of data that is still there would only displace the copies of earlier restores.
    if let Some(kept) = kept
        && restored.is_err()
        && is_unlocked(&folder)
        && Target::of(&closed).is_ok_and(|it| it.last_index() == last_index)
    {
        KeptCopies::delete(&kept);
        note("The folder is unchanged, so that copy was deleted again.");
    }
    restored?;
    KeptCopies::before_restores(&folder).delete_oldest();
    say(format!("{} now has the data of {}.", folder.display(), source.name));
    Ok(())
}

/// Creates the folder, so that its lock can keep programs out during the restore. Returns whether the
/// folder was missing.
fn create_if_missing(folder: &Path) -> Result<bool, Failure> {
    let is_missing = !folder.exists();
    create_folder(folder).map_err(|error| {
        Failure::new(Exit::Storage, format!("{} can't be created: {error}", folder.display()))
    })?;
    Ok(is_missing)
}

impl Target {
    fn of(folder: &ClosedFolder) -> Result<Self, Failure> {
        let copy = match FolderCopy::of(folder) {
            Ok(Some(copy)) => copy,
            Ok(None) => return Ok(Self::Unused),
            Err(failure) if failure.exit == Exit::Storage => return Ok(Self::Damaged(failure)),
            Err(failure) => return Err(failure),
        };
        let stored = copy.data.checkpoint.summary().map_err(Failure::failed)?;
        let is_unused = stored.calls == 0 && copy.data.tail.is_at_rest();
        Ok(if is_unused { Self::Unused } else { Self::Used(Box::new(copy)) })
    }

    /// Returns the last index of a used folder's log. Each restore increases that index.
    fn last_index(&self) -> Option<u64> {
        let Self::Used(copy) = self else { return None };
        Some(copy.data.tail.last_index)
    }

    /// Saves the data that the restore is going to replace, and returns the path of that copy. Fails if
    /// the user has not agreed to replace the data.
    fn keep(
        self,
        folder: &Path,
        options: &Options,
        key_file: &Path,
    ) -> Result<Option<PathBuf>, Failure> {
        let copy = match self {
            Self::Unused => return Ok(None),
            Self::Damaged(_) if options.replace => return Ok(None),
            Self::Damaged(failure) => return Err(failure),
            Self::Used(copy) => copy,
        };
        if !options.replace {
            let text = format!(
                "{} has data. Add --replace to replace it; the folder then keeps a backup of that data",
                folder.display()
            );
            return Err(Failure::new(Exit::Refused, text));
        }
        let copies = KeptCopies::before_restores(folder);
        let data = &copy.data;
        let kept = if data.tail.is_at_rest() {
            copies.save_backup(&data.checkpoint, &data.default_class, key_file)
        } else {
            copies.copy_folder(folder)
        };
        let kept = kept.map_err(|error| Failure::new(Exit::Storage, error))?;
        note(format!("The data before the restore is in {}.", shell_word(&kept)));
        Ok(Some(kept))
    }
}
