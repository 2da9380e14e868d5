//! A temporary folder, and a store in it for records that may not fit into memory.

use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use concoord_sqlite::Sqlite;
use concoord_store::Store;
use tempfile::TempDir;

use crate::exit::Failure;

pub(crate) struct ScratchStore {
    pub(crate) store: Store,
    _folder: ScratchFolder,
}

/// A private temporary folder.
pub(crate) struct ScratchFolder {
    folder: TempDir,
    _cleaner: Option<Cleaner>,
}

/// Deletes the folder when its input ends. So a command that is killed leaves no copy of the data.
struct Cleaner(Child);

impl Drop for Cleaner {
    fn drop(&mut self) {
        drop(self.0.wait());
    }
}

impl ScratchFolder {
    pub(crate) fn new() -> Result<Self, Failure> {
        let mut builder = tempfile::Builder::new();
        builder.prefix("concoord-").permissions(Permissions::from_mode(0o700));
        let folder = builder.tempdir().map_err(no_room)?;
        let mut cleaner = Command::new("/bin/sh");
        cleaner.args(["-c", r#"read -r _; rm -rf -- "$0""#]).arg(folder.path());
        let cleaner = cleaner.stdin(Stdio::piped()).process_group(0).spawn().ok().map(Cleaner);
        Ok(Self { folder, _cleaner: cleaner })
    }

    pub(crate) fn path(&self) -> &Path {
        self.folder.path()
    }
}

impl ScratchStore {
    pub(crate) fn new() -> Result<Self, Failure> {
        let folder = ScratchFolder::new()?;
        let store = Store::open(Sqlite::new(folder.path().join("store"))).map_err(no_room)?;
        Ok(Self { store, _folder: folder })
    }
}

pub(crate) fn no_room(error: impl std::fmt::Display) -> Failure {
    Failure::failed(format!(
        "the temporary folder can't be used ({error}): name another one in TMPDIR"
    ))
}
