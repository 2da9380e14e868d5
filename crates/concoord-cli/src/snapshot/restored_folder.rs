//! What `concoord snapshot restore` does with the data folder.

use concoord_server::node::config::ReplicaConfig;
use concoord_server::storage::{Aside, set_aside};

use crate::exit::{Exit, Failure};
use crate::output::{note, say};

#[derive(Clone, Copy, Debug, Default, clap::Args)]
pub(crate) struct FolderOptions {
    /// Move what the data folder holds to replaced-N inside it
    #[arg(long)]
    replace: bool,
    /// End as soon as the data folder holds the new cluster
    #[arg(long)]
    pub(crate) no_serve: bool,
}

impl FolderOptions {
    /// Makes room for the backup. Call it last, when the file and all options are checked.
    pub(crate) fn prepare(self, config: &ReplicaConfig) -> Result<(), Failure> {
        if !self.replace && !self.no_serve {
            return Ok(());
        }
        let folder = config.data_dir.as_deref().ok_or_else(|| {
            Failure::usage("--replace and --no-serve need a data folder: use --data-dir or -w")
        })?;
        config.check().map_err(|error| Failure::usage(error.to_string()))?;
        if self.replace && folder.read_dir().is_ok_and(|mut files| files.next().is_some()) {
            let aside = set_aside(folder, Aside::Replaced)
                .map_err(|error| Failure::new(Exit::Storage, error.to_string()))?;
            note(format!("The content of {} is now in {}.", folder.display(), aside.display()));
        }
        Ok(())
    }
}

/// Reports the end of `--no-serve`.
pub(crate) fn report_restored(is_complete: bool) -> Result<(), Failure> {
    if !is_complete {
        return Err(Failure::failed("the restore was interrupted: repeat it with --replace"));
    }
    say("The backup is restored. Start `concoord replica` with this data folder.");
    Ok(())
}
