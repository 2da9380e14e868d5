//! What `concoord snapshot restore` does with the data folder.

use concoord_server::node::config::ReplicaConfig;

use crate::exit::Failure;
use crate::output::say;

#[derive(Clone, Copy, Debug, Default, clap::Args)]
pub(crate) struct FolderOptions {
    /// Move what the data folder holds to replaced-N inside it
    #[arg(long)]
    pub(crate) replace: bool,
    /// End as soon as the data folder holds the new cluster
    #[arg(long)]
    pub(crate) no_serve: bool,
}

impl FolderOptions {
    /// Fails if an option needs a data folder, and the replica has none.
    pub(crate) fn check(self, config: &ReplicaConfig) -> Result<(), Failure> {
        if (self.replace || self.no_serve) && config.data_dir.is_none() {
            let text = "--replace and --no-serve need a data folder: use --data-dir or -w";
            return Err(Failure::usage(text));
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
