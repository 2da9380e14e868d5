//! Reads a closed data folder as a backup.

use std::io::Write;
use std::path::Path;

use concoord_core::format::durable::Content;
use concoord_server::date::wall_ms;
use concoord_server::storage::closed_folder::{ClosedFolder, FolderData};
use concoord_server::storage::{WrittenBackup, shell_word, write_backup};

use crate::backup::transfer::not_written;
use crate::exit::{Exit, Failure};
use crate::output::note;

/// The options of the commands that can read a closed folder without its code.
#[derive(Clone, Copy, Debug, Default, clap::Args)]
pub(crate) struct FolderOptions {
    /// Read the last checkpoint of a closed folder, without the calls and timers that follow it
    #[arg(long)]
    pub(crate) last_checkpoint: bool,
    /// End with code 9, and print nothing, if only a replica can read the folder; for the Python
    /// package, which then starts one
    #[arg(long, hide = true)]
    if_at_rest: bool,
}

/// A temporary copy of a closed folder. Its files have no names.
pub(crate) struct FolderCopy {
    pub(crate) data: FolderData,
}

impl FolderCopy {
    /// Copies a closed folder. Returns `None` if the folder has no data yet. Only damage of the
    /// folder gives [`Exit::Storage`].
    pub(crate) fn of(folder: &ClosedFolder) -> Result<Option<Self>, Failure> {
        let data = folder.read().map_err(|error| {
            Failure::new(if error.is_damage() { Exit::Storage } else { Exit::Failed }, error)
        })?;
        Ok(data.map(|data| Self { data }))
    }

    /// Copies the folder at `path` in order to read its last checkpoint. Fails if the folder is open,
    /// or if that checkpoint lacks calls and the user has not asked for it.
    pub(crate) fn at_rest(path: &Path, options: FolderOptions) -> Result<Self, Failure> {
        // `-b` would read a relative path such as `old/data` as an address.
        let word = shell_word(&std::path::absolute(path).unwrap_or_else(|_| path.into()));
        let needs_replica = |reason: String| options.needs_replica(path, &reason);
        let Some(folder) = take_closed(path)? else {
            return Err(needs_replica(format!(
                "is open: stop its programs, or save a backup with `concoord snapshot save FILE -b \
                 {word}`"
            )));
        };
        let copy = Self::of(&folder)?.filter(|it| it.data.checkpoint.content != Content::Nothing);
        let Some(copy) = copy else {
            return Err(needs_replica("has no checkpoint yet: open and close it once".into()));
        };
        let calls = copy.data.tail.calls;
        if calls > 0 && !options.last_checkpoint {
            return Err(needs_replica(format!(
                "has calls after its last checkpoint ({calls}), because it was killed or has an object \
                 that can't be saved. After a kill, `concoord status -b {word}` repeats these calls, \
                 and makes a checkpoint. --last-checkpoint reads the folder without these calls"
            )));
        }
        if calls > 0 {
            note(format!(
                "Warning: the last checkpoint lacks the calls that followed it ({calls})."
            ));
        }
        Ok(copy)
    }

    /// Writes the last checkpoint as a backup. Errors name `file`.
    pub(crate) fn write<W: Write>(
        &self,
        to: W,
        file: &Path,
        key_file: &Path,
    ) -> Result<WrittenBackup<W>, Failure> {
        let FolderData { checkpoint, default_class, .. } = &self.data;
        write_backup(checkpoint, default_class, key_file, to).map_err(|it| not_written(file, &it))
    }
}

impl FolderOptions {
    /// Copies the folder that `-b` names, as it is at the present time. Returns `None` if `-b` names replicas.
    pub(crate) fn copy(self, folder: Option<&Path>) -> Result<Option<FolderCopy>, Failure> {
        if folder.is_none() && self.last_checkpoint {
            return Err(Failure::usage("--last-checkpoint needs a closed folder, as in -b ./data"));
        }
        let Some(folder) = folder else { return Ok(None) };
        let mut copy = FolderCopy::at_rest(folder, self)?;
        if !self.last_checkpoint {
            let present = copy.data.checkpoint.at_time(wall_ms());
            let present = present.map_err(|error| Failure::new(Exit::Storage, error))?;
            let reason = "has timers that are due: open it once, so that they fire. \
                          --last-checkpoint reads the folder as it was before";
            copy.data.checkpoint = present.ok_or_else(|| self.needs_replica(folder, reason))?;
        }
        Ok(Some(copy))
    }

    fn needs_replica(self, folder: &Path, reason: &str) -> Failure {
        let message = format!("{} {reason}", folder.display());
        Failure::new(Exit::NotReady, if self.if_at_rest { "" } else { &message })
    }
}

/// Keeps programs from opening a closed folder. Returns `None` if the folder is open.
pub(crate) fn take_closed(path: &Path) -> Result<Option<ClosedFolder>, Failure> {
    let on_wait = || note(format!("Waiting for a program that is opening {}.", path.display()));
    ClosedFolder::take(path, on_wait).map_err(|error| Failure::new(Exit::Storage, error))
}

/// Like [`take_closed`], for a command that changes the folder, and so fails if the folder is open.
pub(crate) fn require_closed(path: &Path) -> Result<ClosedFolder, Failure> {
    take_closed(path)?.ok_or_else(|| {
        let text = format!("{} is open: stop its programs, and repeat the command", path.display());
        Failure::new(Exit::Storage, text)
    })
}
