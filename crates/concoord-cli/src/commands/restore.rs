//! `concoord restore`: replaces the data of a running cluster or of a folder. The source is a backup, an
//! archive or a folder.

mod cluster_target;
mod code_trial;
mod folder_target;
mod prepared_source;
mod replacement;
mod restore_plan;
mod uploader;

use std::path::PathBuf;

use self::replacement::Replacement;
use crate::backup::folder_source::FolderOptions;
use crate::backup::source::AtOption;
use crate::commands::snapshot::job_options::JobOptions;
use crate::exit::{EXIT_CODES, Exit, Failure};
use crate::options::cluster::{ClusterOptions, KeyOption, folder_in};

#[derive(Debug, clap::Args)]
#[command(after_long_help = EXIT_CODES)]
pub(crate) struct Options {
    /// A backup, - for standard input, a closed folder, or the URL of an archive
    #[arg(id = "backup", value_name = "SOURCE")]
    source: PathBuf,
    /// The replicas whose data to replace, such as 10.0.0.1:14000, or a folder, such as ./data. A
    /// missing folder is created
    #[arg(short, long, value_name = "PLACE")]
    boot: String,
    #[command(flatten)]
    at: AtOption,
    /// Replace data that clients have written. The command first saves a backup of that data
    #[arg(long)]
    replace: bool,
    /// Check the source, and say what would be replaced and lost, but change nothing
    #[arg(long)]
    dry_run: bool,
    /// A new file for the backup of a cluster's present data [default: before-restore-TIME.snap in the
    /// current folder]
    #[arg(long, value_name = "FILE")]
    save_as: Option<PathBuf>,
    /// Restore the backup even if none of your keys has signed it. It can run code as this user, and on
    /// the replicas
    #[arg(long)]
    trust: bool,
    #[command(flatten)]
    jobs: JobOptions,
    /// The last resort if the names of the stored fields are unknown: assign the stored values to the
    /// present fields in their order. Values are wrong if a data class has changed
    #[arg(long)]
    by_position: bool,
    #[command(flatten)]
    folder: FolderOptions,
    #[command(flatten)]
    key: KeyOption,
}

pub(crate) fn run(options: &Options, installed: Option<PathBuf>) -> Result<(), Failure> {
    let replacement = Replacement {
        source: &options.source,
        at: options.at,
        source_folder: options.folder,
        key: &options.key,
        may_replace: options.replace,
        is_dry_run: options.dry_run,
        is_trusted: options.trust,
        jobs: options
            .jobs
            .for_source(&options.source, options.replace || options.folder.last_checkpoint),
        is_by_position: options.by_position,
        installed,
    };
    let Some(folder) = folder_in(&options.boot) else {
        // The file may be the only copy of the data that an earlier restore has replaced.
        if let Some(file) = options.save_as.as_ref().filter(|file| file.is_file()) {
            let text = format!("{} exists already: name a new file with --save-as", file.display());
            return Err(Failure::new(Exit::Refused, text));
        }
        let cluster = ClusterOptions::new(options.boot.clone(), options.key.clone());
        return cluster_target::restore(&replacement, &cluster, options.save_as.as_deref());
    };
    if options.save_as.is_some() {
        return Err(Failure::usage("--save-as is for a cluster: a folder keeps the backup itself"));
    }
    folder_target::restore(&replacement, &folder)
}
