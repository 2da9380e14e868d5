//! `concoord rebuild`: moves the content of a damaged data folder to a folder inside it.

use std::path::PathBuf;

use concoord_server::storage::set_aside;

use super::exit::{EXIT_CODES, Failure};
use super::output;

#[derive(Debug, clap::Args)]
#[command(after_long_help = EXIT_CODES)]
pub(crate) struct Options {
    /// The data folder of a stopped replica
    #[arg(long, value_name = "DIR")]
    data_dir: PathBuf,
}

pub(crate) fn run(options: &Options) -> Result<(), Failure> {
    let aside = set_aside(&options.data_dir).map_err(Failure::failed)?;
    output::say(format!(
        "The content of {} is now in {}. Start the replica again with -b and the address of \
         another member, to fetch the state from there.",
        options.data_dir.display(),
        aside.display()
    ));
    Ok(())
}
