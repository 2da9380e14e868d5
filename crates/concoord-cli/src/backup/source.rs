//! Where a command reads a backup: from a file, from a point of an archive, from a closed folder, or
//! from a running cluster.

use std::fs::File;
use std::io::{self, BufWriter};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::Duration;

use concoord_auth::KeyStore;
use concoord_protocol::message::Request;
use concoord_protocol::view::ClusterId;
use concoord_server::storage::closed_folder::ClosedFolder;
use concoord_server::storage::{BackupFile, BackupFileError};
use indicatif::ProgressFinish;

use crate::backup::backup_io::open_input;
use crate::backup::folder_source::{FolderCopy, FolderOptions};
use crate::backup::opened_archive::Opened;
use crate::backup::scratch_store::no_room;
use crate::backup::transfer::{self, BUFFER_BYTES, progress};
use crate::exit::{Exit, Failure};
use crate::options::cluster::{ClusterOptions, file_of_removed_keys};
use crate::options::typed_time::time_ms;
use crate::replica_connection::ReplicaConnection;

#[derive(Clone, Copy, Debug, clap::Args)]
pub(crate) struct AtOption {
    /// Use the last point of the archive at or before this time, such as 14:05, '2027-01-31 14:05'
    /// or '10 minutes ago' [default: the newest one]
    #[arg(long, value_parser = time_ms, value_name = "TIME", requires = "backup")]
    at: Option<u64>,
    /// If several clusters have used the archive, the points of this one are meant.
    #[arg(skip)]
    cluster: Option<ClusterId>,
}

impl AtOption {
    /// Prefers the points of that cluster to the points of other clusters in the same archive.
    pub(crate) const fn preferring(self, cluster: Option<ClusterId>) -> Self {
        Self { cluster, ..self }
    }

    /// Fails for an archive without a time. Its newest point has the damage that a repair should undo.
    pub(crate) fn require_for(self, path: &Path) -> Result<(), Failure> {
        if self.at.is_none() && is_archive(path) {
            return Err(Failure::usage("name a time before the damage with --at"));
        }
        Ok(())
    }
}

fn is_archive(path: &Path) -> bool {
    path.is_dir() && !ClosedFolder::exists(path)
        || !path.exists() && path.to_string_lossy().contains("://")
}

/// Whether a folder belongs to this user, and no other user may write to it.
fn is_only_ours(folder: &Path) -> bool {
    let own_user = rustix::process::geteuid().as_raw();
    folder.metadata().is_ok_and(|it| it.uid() == own_user && it.mode() & 0o022 == 0)
}

fn has_key(key_file: &Path, id: &str) -> bool {
    KeyStore::load(key_file).is_ok_and(|keys| keys.ring().keys().any(|key| key.public().id() == id))
}

/// A backup that was checked.
pub(crate) struct Source {
    pub(crate) file: File,
    pub(crate) backup: BackupFile,
    /// For messages.
    pub(crate) name: String,
    origin: Origin,
}

/// What a backup was made from.
enum Origin {
    FileOrArchive,
    /// A point of an archive that only this key has signed, which `concoord key remove` has removed.
    RemovedKey(String),
    /// A data folder that only this user can change. Such a backup needs no signature.
    OwnFolder,
    /// A data folder that other users can change.
    SharedFolder,
}

impl Source {
    /// Checks the signatures if the key file has their key.
    pub(crate) fn open(path: &Path, at: AtOption, key_file: &Path) -> Result<Self, Failure> {
        Self::open_with(path, at, FolderOptions::default(), key_file)
    }

    /// Like [`Source::open`], with options for the case that `path` is a data folder.
    pub(crate) fn open_with(
        path: &Path,
        AtOption { at, cluster }: AtOption,
        folder: FolderOptions,
        key_file: &Path,
    ) -> Result<Self, Failure> {
        if at.is_none() && ClosedFolder::exists(path) {
            let source = Self::of_folder(&FolderCopy::at_rest(path, folder)?, key_file)?;
            let name = path.display().to_string();
            let origin = if is_only_ours(path) { Origin::OwnFolder } else { Origin::SharedFolder };
            return Ok(Self { name, origin, ..source });
        }
        let name = transfer::name(path, "input");
        if is_archive(path) || !path.exists() && at.is_some() {
            let mut archive = Opened::new(path, Some(key_file))?;
            archive.add_keys(&file_of_removed_keys(key_file));
            let (file, signer) = archive.to_backup(at, cluster)?;
            let mut source = Self::check(Ok(file), name, key_file)?;
            match signer {
                Some(id) if !has_key(key_file, &id) => source.origin = Origin::RemovedKey(id),
                signer => source.backup.signer = signer,
            }
            return Ok(source);
        }
        if at.is_some() {
            return Err(Failure::usage(format!(
                "--at needs an archive, and {name} is a single backup"
            )));
        }
        Self::check(open_input(path), name, key_file)
    }

    /// Writes the checkpoint of a folder as a backup into a file without a name.
    pub(crate) fn of_folder(copy: &FolderCopy, key_file: &Path) -> Result<Self, Failure> {
        let file = BufWriter::with_capacity(BUFFER_BYTES, tempfile::tempfile().map_err(no_room)?);
        let file = copy.write(file, &std::env::temp_dir(), key_file)?.writer;
        let file = file.into_inner().map_err(no_room)?;
        let mut source = Self::check(Ok(file), "the folder".into(), key_file)?;
        // This command has just signed the file, so the signature says nothing about the folder.
        source.backup.signer = None;
        Ok(source)
    }

    /// Copies a backup of a cluster into a file without a name.
    pub(crate) fn fetch(
        cluster: &ClusterOptions,
        timeout: Duration,
        folder: &Path,
    ) -> Result<Self, Failure> {
        let mut connection = transfer::connect(cluster, timeout)?;
        Self::request(&mut connection, &Request::Backup, cluster, timeout, folder)
    }

    /// Like [`Source::fetch`], with this request on an open connection.
    pub(crate) fn request(
        connection: &mut ReplicaConnection,
        request: &Request,
        cluster: &ClusterOptions,
        timeout: Duration,
        folder: &Path,
    ) -> Result<Self, Failure> {
        let unwritten = |error| transfer::not_written(folder, &error);
        let file = BufWriter::with_capacity(
            BUFFER_BYTES,
            tempfile::tempfile_in(folder).map_err(unwritten)?,
        );
        let (.., file) =
            transfer::request_backup(connection, request, timeout, folder, || file, &mut || {})?;
        let file = file.into_inner().map_err(|error| unwritten(error.into()))?;
        Self::check(Ok(file), "the backup".into(), &cluster.credentials()?.path())
    }

    fn check(opened: io::Result<File>, name: String, key_file: &Path) -> Result<Self, Failure> {
        let read = || {
            let file = opened?;
            // It shows each pass over the file: the check, and then the import.
            let bar = progress(file.metadata()?.len()).with_finish(ProgressFinish::AndClear);
            Ok((BackupFile::read(bar.wrap_read(file.try_clone()?), key_file)?, file))
        };
        match read() {
            Ok((backup, file)) => Ok(Self { file, backup, name, origin: Origin::FileOrArchive }),
            Err(error @ BackupFileError::Changed) => {
                Err(Failure::new(Exit::Refused, format!("{name} {error}")))
            }
            Err(error) => Err(Failure::failed(format!("{name} {error}"))),
        }
    }

    /// Fails unless a key has signed the backup. `is_named`: the operator has chosen the key file.
    pub(crate) fn require_signature(&self, key_file: &Path, is_named: bool) -> Result<(), Failure> {
        let missing = if key_file.exists() { "" } else { ". That key file does not exist yet" };
        let text = match (&self.origin, KeyStore::load(key_file)) {
            (Origin::OwnFolder, _) => return Ok(()),
            (Origin::SharedFolder, _) => format!(
                "other users can change {}, and its data can run code. If you know its origin, use --trust",
                self.name
            ),
            _ if self.backup.signer.is_some() => return Ok(()),
            (_, Err(error)) if is_named => format!("the signature can't be checked: {error}"),
            _ if let Some(id) = self.removed_signer(key_file) => format!(
                "{} was signed by the key {id}, which `concoord key remove` has removed since. A backup \
                 can run code. If that key was not stolen, use --trust",
                self.name
            ),
            (Origin::FileOrArchive | Origin::RemovedKey(_), _) => format!(
                "no key in {} has signed {}, and a backup can run code. If you know its origin, use \
                 --trust, or name the key file of its cluster with --key{missing}",
                key_file.display(),
                self.name
            ),
        };
        Err(Failure::new(Exit::Refused, text))
    }

    /// Returns the id of the removed key that has signed the backup, if there is one.
    fn removed_signer(&self, key_file: &Path) -> Option<String> {
        if let Origin::RemovedKey(id) = &self.origin {
            return Some(id.clone());
        }
        let removed_keys = Some(file_of_removed_keys(key_file)).filter(|file| file.exists())?;
        BackupFile::read(self.file.try_clone().ok()?, &removed_keys).ok()?.signer
    }
}
