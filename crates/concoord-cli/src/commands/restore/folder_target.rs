//! Replaces the data of a closed folder.
//!
//! The folder's own replica does the work, and ends afterwards. It imports the source beside the
//! present data, and switches in one transaction. So after a crash the folder has the old state or the
//! new one.

use std::fs;
use std::path::{Path, PathBuf};

use concoord_protocol::package_rule::PackageRule;
use concoord_server::node::config::Backup;
use concoord_server::storage::closed_folder::ClosedFolder;
use concoord_server::storage::{KeptCopies, create_folder, is_unlocked, shell_word, stored_class};

use super::replacement::Replacement;
use super::restore_plan::{Plan, end_of_dry_run};
use crate::backup::folder_source::{FolderCopy, require_closed};
use crate::backup::source::Source;
use crate::commands::replica::{self, FolderTask};
use crate::commands::snapshot::job_options::explain_resuming;
use crate::commands::snapshot::restore_options::RestoreOptions;
use crate::exit::{Exit, Failure};
use crate::output::{note, say};

/// What the target folder contains before the restore.
enum Target {
    /// Nothing that a program has written.
    Unused,
    Used(Box<FolderCopy>),
    /// Files that can't be read as data.
    Damaged(Failure),
}

pub(super) fn restore(replacement: &Replacement<'_>, folder: &Path) -> Result<(), Failure> {
    let key_file = replacement.key.credentials().path();
    let source = replacement.open_source(&key_file, None)?;
    if replacement.is_dry_run {
        let target =
            if folder.exists() { Target::of(&require_closed(folder)?)? } else { Target::Unused };
        target.show_plan(folder, &source, replacement)?;
        say(end_of_dry_run(replacement.may_replace || matches!(target, Target::Unused)));
        return Ok(());
    }
    let is_new = create_if_missing(folder)?;
    let closed = require_closed(folder)?;
    let target = Target::of(&closed)?;
    target.show_plan(folder, &source, replacement)?;
    let is_damaged = matches!(target, Target::Damaged(_));
    let last_index = target.last_index();
    let kept = target.keep(folder, replacement.may_replace, &key_file)?;

    // The replica can't continue damaged files, so it moves them aside.
    let backup = Backup { replace: is_damaged, ..replacement.backup_of(source.backup) };
    let options = RestoreOptions::for_folder(replacement.jobs);
    let task = FolderTask::Restore {
        backup: Box::new(backup),
        options: options.clone(),
        rule: PackageRule::Patch,
    };
    let restored =
        replica::run_for_folder(folder, replacement.key, replacement.installed.clone(), task);
    if restored.is_err() && is_new && stored_class(folder).is_none() {
        drop(fs::remove_dir_all(folder));
    }
    // A copy of data that is still there would only displace the copies of earlier restores.
    if let Some(kept) = kept
        && restored.is_err()
        && is_unlocked(folder)
        && Target::of(&closed).is_ok_and(|it| it.last_index() == last_index)
    {
        KeptCopies::delete(&kept);
        note("The folder is unchanged, so that copy was deleted again.");
    }
    restored?;
    KeptCopies::before_restores(folder).delete_oldest();
    say(format!("{} now has the data of {}.", folder.display(), source.name));
    // `-b` would read a relative path such as `old/data` as an address.
    let place = std::path::absolute(folder).unwrap_or_else(|_| folder.into());
    explain_resuming(&options.paused_queues(), &place.to_string_lossy());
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

    /// Says what the restore replaces.
    fn show_plan(
        &self,
        folder: &Path,
        source: &Source,
        replacement: &Replacement<'_>,
    ) -> Result<(), Failure> {
        let stored = match self {
            Self::Unused => None,
            Self::Used(copy) => Some(copy.data.checkpoint.summary().map_err(Failure::failed)?),
            Self::Damaged(_) => {
                note(format!(
                    "{} is damaged. A restore moves its files into a subfolder.",
                    folder.display()
                ));
                return Ok(());
            }
        };
        let plan = Plan {
            source_name: &source.name,
            source: &source.backup.snapshot.summary().map_err(Failure::failed)?,
            target_name: format!("the folder {}", folder.display()),
            used_target: stored.as_ref().map(|stored| stored.view.cluster),
            target_code: stored.as_ref().map(|stored| &*stored.code),
            pausing: replacement.jobs.pausing(),
        };
        note(plan.lines().join("\n"));
        Ok(())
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
        may_replace: bool,
        key_file: &Path,
    ) -> Result<Option<PathBuf>, Failure> {
        let copy = match self {
            Self::Unused => return Ok(None),
            Self::Damaged(_) if may_replace => return Ok(None),
            Self::Damaged(failure) => return Err(failure),
            Self::Used(copy) => copy,
        };
        if !may_replace {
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
