//! Saves a backup before an upgrade migrates the objects, as `concoord.open` and `concoord dev`
//! request. Also finds such a backup again.

use std::cmp::Reverse;
use std::path::Path;
use std::time::Duration;

use concoord_server::storage::{KeptBackup, KeptCopies};

use super::progress::Rewriting;
use super::report::Report;
use crate::backup::backup_io::BackupOutput;
use crate::backup::transfer::not_written;
use crate::commands::snapshot::write_backup;
use crate::exit::{Exit, Failure};
use crate::options::cluster::ClusterOptions;

/// The download of the backup fails if the replica sends nothing for this long.
pub(super) const SILENCE_MAX: Duration = Duration::from_secs(30);

/// Returns the readable backups in `folder`, the newest first.
pub(super) fn list(folder: &Path, key_file: &Path) -> Vec<KeptBackup> {
    // Of the two names of one backup, the one that stays longer comes first.
    let kinds = [
        KeptCopies::before_migrations_in(folder),
        KeptCopies::before_drops_in(folder),
        KeptCopies::before_upgrades_in(folder),
        KeptCopies::before_conversions_in(folder),
    ];
    let mut all = Vec::from_iter(kinds.iter().flat_map(|copies| copies.read(key_file)));
    all.sort_by_key(|backup| Reverse(backup.time_ms));
    all
}

/// What an upgrade does that no later upgrade can undo.
#[derive(Clone, Copy)]
pub(super) struct Losses {
    pub(super) runs_migration: bool,
    pub(super) drops_values: bool,
}

/// Saves a backup of the cluster in `folder`, and deletes the oldest backups there.
///
/// For some classes of values, each edit rewrites the objects, and so saves a backup. A backup from
/// before an upgrade with `losses` therefore gets a second name, which such edits don't displace.
pub(super) fn save(
    folder: &Path,
    losses: Losses,
    cluster: &ClusterOptions,
    report: Report,
) -> Result<(), Failure> {
    let backups = KeptCopies::before_upgrades_in(folder);
    let mut file = backups.next_path().map_err(|error| not_written(folder, &error))?;
    let output = BackupOutput::open(&file).map_err(|error| not_written(&file, &error))?;
    write_backup(output, &file, cluster, SILENCE_MAX)?;
    if losses.drops_values {
        let drops = KeptCopies::before_drops_in(folder);
        file = drops.link(&file).map_err(|error| Failure::new(Exit::Storage, error))?;
        drops.delete_oldest();
    }
    if losses.runs_migration {
        let migrations = KeptCopies::before_migrations_in(folder);
        file = migrations.link(&file).map_err(|error| Failure::new(Exit::Storage, error))?;
        migrations.delete_superseded(&cluster.credentials()?.path());
        migrations.delete_oldest();
    }
    backups.delete_oldest();
    report.backup(&file, Rewriting::Migration);
    Ok(())
}
