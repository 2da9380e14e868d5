//! Saves a backup before an upgrade migrates the objects, as `concoord.open` and `concoord dev`
//! request. Also finds such a backup again.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use concoord_protocol::code::Code;
use concoord_server::storage::{BackupFile, KeptCopies};

use super::report::Report;
use crate::backup::backup_io::BackupOutput;
use crate::backup::transfer::not_written;
use crate::commands::snapshot::write_backup;
use crate::exit::Failure;
use crate::options::cluster::ClusterOptions;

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
    let read = |file: PathBuf| {
        let backup = BackupFile::read(File::open(&file).ok()?, key_file).ok()?;
        let summary = backup.snapshot.summary().ok()?;
        Some(Saved { file, time_ms: summary.time_ms, code: summary.code })
    };
    KeptCopies::before_migrations_in(folder).list().into_iter().filter_map(read).collect()
}

/// Saves a backup of the cluster in `folder`, and deletes the oldest backups there.
pub(super) fn save(folder: &Path, cluster: &ClusterOptions, report: Report) -> Result<(), Failure> {
    let copies = KeptCopies::before_migrations_in(folder);
    let file = copies.next_path().map_err(|error| not_written(folder, &error))?;
    let output = BackupOutput::open(&file).map_err(|error| not_written(&file, &error))?;
    write_backup(output, &file, cluster, SILENCE_MAX)?;
    report.backup(&file);
    copies.delete_oldest();
    Ok(())
}
