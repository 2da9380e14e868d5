//! Saves a backup before an upgrade migrates the objects, as `concoord.open` and `concoord dev`
//! request. Also finds such a backup again.

use std::cmp::Reverse;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use concoord_protocol::code::Code;
use concoord_server::storage::BackupFile;

use super::report::Report;
use crate::backup::backup_io::BackupOutput;
use crate::backup::transfer::not_written;
use crate::commands::snapshot::write_backup;
use crate::exit::Failure;
use crate::options::cluster::ClusterOptions;

const PREFIX: &str = "backup-";
/// Begins the name of a backup from before a conversion, which may have run migrations, too.
const CONVERTED_PREFIX: &str = "converted-";
const KEPT: usize = 3;

/// The download of the backup fails if the replica sends nothing for this long.
const SILENCE_MAX: Duration = Duration::from_secs(30);

/// A backup in the folder.
pub(super) struct Saved {
    pub(super) file: PathBuf,
    pub(super) time_ms: u64,
    pub(super) code: Arc<Code>,
}

/// Returns the readable backups in `folder`, the newest first.
pub(super) fn list(folder: &Path, key_file: &Path) -> Vec<Saved> {
    let read = |entry: fs::DirEntry| {
        let name = entry.file_name().into_string().ok()?;
        let number = name.strip_prefix(PREFIX).or_else(|| name.strip_prefix(CONVERTED_PREFIX))?;
        number.parse::<u64>().ok()?;
        let backup = BackupFile::read(File::open(entry.path()).ok()?, key_file).ok()?;
        let summary = backup.snapshot.summary().ok()?;
        Some(Saved { file: entry.path(), time_ms: summary.time_ms, code: summary.code })
    };
    let mut all =
        Vec::from_iter(fs::read_dir(folder).into_iter().flatten().flatten().filter_map(read));
    all.sort_by_key(|saved| Reverse(saved.time_ms));
    all
}

/// Saves a backup of the cluster in `folder` as `backup-N`, with the next free number. Then deletes
/// the oldest backups, so that [`KEPT`] remain.
pub(super) fn save(folder: &Path, cluster: &ClusterOptions, report: Report) -> Result<(), Failure> {
    let unusable = |error| not_written(folder, &error);
    fs::create_dir_all(folder).map_err(unusable)?;
    let names = fs::read_dir(folder).map_err(unusable)?.flatten().map(|it| it.file_name());
    let numbers = names.filter_map(|name| name.to_str()?.strip_prefix(PREFIX)?.parse::<u64>().ok());
    let mut numbers = Vec::from_iter(numbers);
    numbers.sort_unstable();
    let file_of = |number: u64| folder.join(format!("{PREFIX}{number}"));
    let file = file_of(numbers.last().map_or(1, |last| last.saturating_add(1)));
    let output = BackupOutput::open(&file).map_err(|error| not_written(&file, &error))?;
    write_backup(output, &file, cluster, SILENCE_MAX)?;
    report.backup(&file);
    for old in numbers.into_iter().rev().skip(KEPT - 1) {
        fs::remove_file(file_of(old)).map_err(unusable)?;
    }
    Ok(())
}
