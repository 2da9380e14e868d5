//! The source of a restore in a temporary store, in the form in which a cluster gets it.

use std::path::Path;

use concoord_core::format::durable::{Content, Snapshot};
use concoord_core::format::upload::{PIECE_BYTES, Upload};
use concoord_protocol::package_rule::PackageRule;
use concoord_server::storage::{BackupFile, create_folder};
use concoord_store::{Store, View};

use super::replacement::Replacement;
use crate::backup::folder_source::{FolderCopy, FolderOptions};
use crate::backup::scratch_folder::ScratchFolder;
use crate::backup::scratch_store::{no_room, scratch_store};
use crate::commands::replica::{self, FolderTask};
use crate::commands::snapshot::restore_options::RestoreOptions;
use crate::exit::Failure;
use crate::options::cluster::KeyOption;

pub(super) enum PreparedSource {
    /// The source as it is.
    Unchanged { snapshot: Snapshot, _store: Store },
    /// A temporary folder into which the source was restored, and the queues that were paused there.
    Converted { copy: Box<FolderCopy>, paused: Vec<String> },
}

impl PreparedSource {
    /// Takes a backup that has tables.
    pub(super) fn unchanged(backup: BackupFile) -> Result<Self, Failure> {
        let BackupFile { mut snapshot, tables, .. } = backup;
        let store = scratch_store()?;
        let tables = tables.expect("a backup without tables is converted");
        snapshot.content = Content::Tables(tables.import(store.clone()).map_err(no_room)?);
        Ok(Self::Unchanged { snapshot, _store: store })
    }

    /// Restores a backup into a temporary folder. That converts the objects to the Python and the packages
    /// of this host if need be, gives the code this `rule`, and pauses the queues of jobs if it must.
    pub(super) fn converted(
        backup: BackupFile,
        rule: PackageRule,
        replacement: &Replacement<'_>,
        key_file: &Path,
    ) -> Result<Self, Failure> {
        let scratch = ScratchFolder::new()?;
        let folder = scratch.path().join("data");
        create_folder(&folder).map_err(no_room)?;
        let options = RestoreOptions::for_folder(replacement.jobs);
        let task = FolderTask::Restore {
            backup: Box::new(replacement.backup_of(backup)),
            options: options.clone(),
            rule,
        };
        let installed = replacement.installed.clone();
        replica::run_for_folder(&folder, &KeyOption::of(key_file), installed, task)?;
        let copy = Box::new(FolderCopy::at_rest(&folder, FolderOptions::default())?);
        Ok(Self::Converted { copy, paused: options.paused_queues() })
    }

    pub(super) fn paused_queues(&self) -> &[String] {
        match self {
            Self::Unchanged { .. } => &[],
            Self::Converted { paused, .. } => paused,
        }
    }

    pub(super) fn snapshot(&self) -> &Snapshot {
        match self {
            Self::Unchanged { snapshot, .. } => snapshot,
            Self::Converted { copy, .. } => &copy.data.checkpoint,
        }
    }

    fn view(&self) -> &View {
        let Content::Tables(view) = &self.snapshot().content else {
            unreachable!("a closed folder of this release has tables");
        };
        view
    }

    /// Returns what to upload. `secret` becomes the secret of the cluster's sessions.
    pub(super) fn upload(&self, secret: [u8; 32]) -> Upload<'_> {
        let state = self.snapshot().state.clone();
        Upload { state, view: self.view(), secret, piece_bytes: PIECE_BYTES }
    }

    /// Returns the memory quota that the upload needs.
    pub(super) fn memory_bytes(&self) -> Result<u64, Failure> {
        self.upload([0; 32]).memory_bytes().map_err(no_room)
    }

    /// Returns the bytes of all records.
    pub(super) fn bytes(&self) -> u64 {
        self.view().summaries().0.values().map(|table| table.bytes).sum()
    }
}
