//! What the user of `concoord restore` has asked for, whatever the target is.

use std::path::{Path, PathBuf};

use concoord_protocol::view::ClusterId;
use concoord_server::node::config::{Backup, FieldMatching};
use concoord_server::storage::BackupFile;

use crate::backup::folder_source::FolderOptions;
use crate::backup::source::{AtOption, Source};
use crate::commands::snapshot::job_options::JobOptions;
use crate::exit::Failure;
use crate::options::cluster::KeyOption;

/// The options of the command, which describes each of them.
#[expect(clippy::struct_excessive_bools, reason = "each is an option of the command")]
pub(super) struct Replacement<'a> {
    pub(super) source: &'a Path,
    pub(super) at: AtOption,
    pub(super) source_folder: FolderOptions,
    pub(super) key: &'a KeyOption,
    pub(super) may_replace: bool,
    pub(super) is_dry_run: bool,
    pub(super) is_trusted: bool,
    pub(super) jobs: JobOptions,
    pub(super) is_by_position: bool,
    /// The Python of the package that has started the command.
    pub(super) installed: Option<PathBuf>,
}

impl Replacement<'_> {
    /// Opens the source, and checks its signature. `target` is the cluster whose data it replaces.
    pub(super) fn open_source(
        &self,
        key_file: &Path,
        target: Option<ClusterId>,
    ) -> Result<Source, Failure> {
        let at = self.at.preferring(target);
        let source = Source::open_with(self.source, at, self.source_folder, key_file)?;
        if !self.is_trusted {
            source.require_signature(key_file, self.key.is_given())?;
        }
        Ok(source)
    }

    /// Returns the source for the replica of a folder, which converts the objects if need be.
    pub(super) fn backup_of(&self, source: BackupFile) -> Backup {
        let BackupFile { metadata, snapshot, tables, classes_without_code, .. } = source;
        let fields =
            if self.is_by_position { FieldMatching::ByPosition } else { FieldMatching::ByName };
        Backup { metadata, snapshot, tables, fields, classes_without_code, replace: false }
    }
}
