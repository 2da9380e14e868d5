//! `concoord rebuild`: moves the content of a data folder to a folder inside it.

use std::path::PathBuf;

use concoord_server::storage::{Aside, set_aside};

use crate::exit::{EXIT_CODES, Failure};
use crate::output;

#[derive(Debug, clap::Args)]
#[command(after_long_help = EXIT_CODES)]
pub(crate) struct Options {
    /// The data folder of a stopped replica
    #[arg(long, value_name = "DIR")]
    data_dir: PathBuf,
    /// Make room for a cluster that another host restores from a backup
    #[arg(long)]
    for_restore: bool,
}

pub(crate) fn run(options: &Options) -> Result<(), Failure> {
    let (why, advice) = if options.for_restore {
        (Aside::Replaced, "Once the restored replica runs, start this one with -b and its address")
    } else {
        (Aside::Damaged, "Start the replica again with -b and the address of another member")
    };
    let aside = set_aside(&options.data_dir, why).map_err(Failure::failed)?;
    output::say(format!(
        "The content of {} is now in {}. {advice}, to fetch the state from there. \
         Move that folder away first if the disk has no space for both.",
        options.data_dir.display(),
        aside.display()
    ));
    Ok(())
}
