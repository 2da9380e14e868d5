//! `concoord export`: writes objects as JSON Lines.
//!
//! The source is always a backup. That of a running cluster is first copied into a temporary file, so
//! a slow reader of the export does not hold up a replica. Nothing in a backup is run: the command
//! reads pickles as data. So it needs no signature, no Python and none of the classes.

mod hosted_records;
pub(crate) mod lines;
pub(crate) mod saved;

use std::io::{self, BufWriter, IsTerminal};
use std::path::PathBuf;
use std::time::Duration;

use concoord_os::folder_of;
use concoord_protocol::classes::Intent;
use indicatif::{ProgressBar, ProgressFinish, ProgressStyle};

use self::lines::{ExportError, Lines};
use self::saved::Saved;
use crate::backup::backup_io::BackupOutput;
use crate::backup::folder_source::FolderOptions;
use crate::backup::source::{AtOption, Source};
use crate::backup::transfer::{BUFFER_BYTES, name};
use crate::exit::{EXIT_CODES, Failure};
use crate::options::cluster::ClusterOptions;
use crate::options::parse::seconds;
use crate::output::{IntegerOptions, grouped, note};

#[derive(Debug, clap::Args)]
#[command(after_long_help = EXIT_CODES)]
pub(crate) struct Options {
    /// Name of the class [default: all classes]
    class: Option<String>,
    /// The file to write, or - for standard output
    #[arg(short, long, value_name = "FILE", default_value = "-")]
    output: PathBuf,
    /// Read a backup, and not a cluster: a file, - for standard input, or the URL of an archive
    #[arg(long, value_name = "FILE", conflicts_with_all = ["boot", "timeout"])]
    backup: Option<PathBuf>,
    #[command(flatten)]
    at: AtOption,
    #[command(flatten)]
    folder: FolderOptions,
    #[command(flatten)]
    integers: IntegerOptions,
    #[command(flatten)]
    cluster: ClusterOptions,
    /// How long the replica may send nothing
    #[arg(long, value_parser = seconds, value_name = "DURATION", default_value = "30s")]
    timeout: Duration,
}

pub(crate) fn run(options: &Options) -> Result<(), Failure> {
    options.integers.apply();
    let target = name(&options.output, "output");
    let source =
        options.backup.as_deref().map_or_else(|| "the backup".into(), |it| name(it, "input"));
    let failed = |error| match error {
        ExportError::Read(error) => Failure::failed(format!("{source} can't be read: {error}")),
        ExportError::Write(error) => Failure::failed(format!("{target} can't be written: {error}")),
    };
    let key_file = || options.cluster.credentials().map(|it| it.path());
    let folder_copy = match options.backup {
        Some(_) => None,
        None => options.folder.copy(options.cluster.folder().as_deref())?,
    };
    let output =
        BackupOutput::open_for_text(&options.output).map_err(ExportError::Write).map_err(failed)?;
    let source = if let Some(path) = &options.backup {
        Source::open_with(path, options.at, options.folder, &key_file()?)?
    } else if let Some(copy) = folder_copy {
        Source::of_folder(&copy, &key_file()?)?
    } else if let BackupOutput::File { path, .. } = &output {
        Source::fetch(&options.cluster, options.timeout, folder_of(path))?
    } else {
        Source::fetch(&options.cluster, options.timeout, &std::env::temp_dir())?
    };
    let saved = Saved::of(source)?;
    let objects = &saved.objects;
    let class = match options.class.as_deref() {
        None => None,
        Some(name) => Some(objects.interfaces().find(name, Intent::Use)?.class.clone()),
    };

    // On one terminal, the lines would tear the progress apart.
    let is_shown = !(output.is_standard_output() && io::stdout().is_terminal());
    let progress = if is_shown { progress() } else { ProgressBar::hidden() };
    let mut output = BufWriter::with_capacity(BUFFER_BYTES, output);
    let mut lines = Lines::new(&mut output, objects, &|_| true, progress);
    saved.write(class.as_deref(), &mut lines).map_err(failed)?;
    let (count, items) = lines.end().map_err(failed)?;
    let finished = output.into_inner().map_err(io::Error::from).and_then(BackupOutput::finish);
    finished.map_err(ExportError::Write).map_err(failed)?;
    if io::stderr().is_terminal() {
        note(format!("exported {} objects and {} items", grouped(count), grouped(items)));
    }
    Ok(())
}

/// Creates a counter of the lines. It is visible only on a terminal.
fn progress() -> ProgressBar {
    let style = ProgressStyle::with_template("{spinner} {human_pos} lines, {elapsed}");
    let bar = ProgressBar::no_length().with_finish(ProgressFinish::AndClear);
    bar.with_style(style.expect("the template is valid"))
}
