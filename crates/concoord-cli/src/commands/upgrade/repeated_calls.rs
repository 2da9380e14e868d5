//! `concoord upgrade --repeat-calls`: converts a folder that was not closed normally, and repeats its
//! last calls with the present Python and packages.

use std::path::{Path, PathBuf};

use concoord_server::storage::{KeptCopies, shell_word};

use crate::backup::folder_source::{FolderCopy, require_closed};
use crate::commands::replica::{self, FolderTask};
use crate::exit::{Exit, Failure};
use crate::options::cluster::ClusterOptions;
use crate::output::{note, say};

pub(super) fn run(
    folder: &Path,
    cluster: &ClusterOptions,
    python: Option<PathBuf>,
) -> Result<(), Failure> {
    let closed = require_closed(folder)?;
    let calls = FolderCopy::of(&closed)?.map_or(0, |copy| copy.data.tail.calls);
    if calls == 0 {
        say(format!("{} has no calls to repeat.", folder.display()));
        return Ok(());
    }
    let copies = KeptCopies::before_repeated_calls(folder);
    let kept = copies.copy_folder(folder).map_err(|error| Failure::new(Exit::Storage, error))?;
    note(format!("A copy of the folder is in {}.", shell_word(&kept)));
    replica::run_for_folder(folder, cluster.key(), python, FolderTask::RepeatCalls)?;
    copies.delete_oldest();
    say(format!("{} opens again, with its last calls ({calls}).", folder.display()));
    Ok(())
}
