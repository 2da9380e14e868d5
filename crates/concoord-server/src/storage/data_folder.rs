//! The data folder: its lock and its files.

use std::fs::{self, DirBuilder, File, OpenOptions, Permissions, TryLockError};
use std::io::{self, Read, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use concoord_core::format::wal;
use concoord_protocol::address::Address;
use concoord_protocol::view::ReplicaId;
use concoord_sqlite::Sqlite;
use tokio::sync::watch;

use super::cluster_file::CLUSTER;
use super::file_io::{Kind, delete, sync_folder, write_whole};
use super::folder_watch::{LOCK, is_gone};
use super::identity_file::{FORMAT, FolderOwner, IDENTITY, Identity};
use super::reserve::Reserve;
use super::storage_error::StorageError;
use crate::date::wall_ms;

/// Release 2.0 refuses a folder with an unknown file. It takes this name for that of an unfinished
/// file, and deletes it.
pub(super) const CRASH_RECORD: &str = "lock.tmp";
pub(super) const PARTIAL: &str = "partial";
const LOG: &str = "log-";
const SNAPSHOT: &str = "snapshot-";
/// Prefix of the files of a store. Each identity has other names, since a discarded replica may still
/// have its files open.
const STORE: &str = "store-";
/// Prefix of the folder of the history. Each identity has its own, since it may be of another cluster.
const HISTORY: &str = "history-";
/// Prefixes of the folders that [`DataFolder::set_aside`] creates.
const DAMAGED: &str = "damaged-";
const REPLACED: &str = "replaced-";
/// The folder with the state of a discarded replica. See `discard.rs`.
pub(super) const DISCARDED: &str = "discarded";
/// The name of [`DISCARDED`] until all files have been moved to it.
pub(super) const DISCARDING: &str = "discarding";
/// The file in [`DISCARDED`] with the identity of the discarded replica.
pub(super) const WAS: &str = "was";
/// The folder in which `concoord.open` and `concoord dev` keep their locks, logs and backups.
pub const OPEN_FOLDER: &str = concoord::transport::OPEN_FOLDER;
/// Some file systems create this folder at their root, which may be the data folder.
const LOST_AND_FOUND: &str = "lost+found";

/// Returns whether `concoord rebuild` has set aside an earlier content of that folder.
pub(crate) fn was_rebuilt(folder: &Path) -> bool {
    DataFolder::content_of(folder).is_ok_and(|content| content.last_aside > 0)
}

/// Returns whether an earlier content of that folder was set aside to make room for a restore.
pub(crate) fn was_replaced(folder: &Path) -> bool {
    let mut files = fs::read_dir(folder).into_iter().flatten().flatten();
    files.any(|file| number(&file.file_name().to_string_lossy(), REPLACED).is_some())
}

/// Returns two sizes in bytes: the total of the log, the store and the history, and the size of the
/// store's write-ahead log (WAL).
pub(super) fn own_and_wal_bytes(folder: &Path) -> (u64, u64) {
    // Other threads delete files meanwhile.
    let files = |folder: &Path| fs::read_dir(folder).into_iter().flatten().flatten();
    let bytes = |file: &fs::DirEntry| file.metadata().map_or(0, |it| it.len());
    let (mut own, mut wal) = (0, 0);
    for file in files(folder) {
        let name = file.file_name().into_string().unwrap_or_default();
        if name.starts_with(HISTORY) {
            own += files(&file.path()).map(|it| bytes(&it)).sum::<u64>();
        } else if name.starts_with(LOG) || name.starts_with(STORE) || name == PARTIAL {
            own += bytes(&file);
            wal += if name.ends_with("-wal") { bytes(&file) } else { 0 };
        }
    }
    (own, wal)
}

/// Returns the bytes of the files of the store in that folder.
pub(super) fn store_bytes(folder: &Path) -> u64 {
    let files = fs::read_dir(folder).into_iter().flatten().flatten();
    let of_store = files.filter(|file| file.file_name().to_string_lossy().starts_with(STORE));
    of_store.filter_map(|file| file.metadata().ok()).map(|it| it.len()).sum()
}

/// Deletes the folder of a history. It may not exist. The replica continues after an error.
pub(crate) fn delete_history(folder: &Path) {
    if let Err(error) = fs::remove_dir_all(folder)
        && error.kind() != io::ErrorKind::NotFound
    {
        tracing::warn!("{} can't be deleted: {error}", folder.display());
    }
}

/// Returns whether the folder has a lock file that no running replica has locked.
pub fn is_unlocked(folder: &Path) -> bool {
    File::open(folder.join(LOCK)).is_ok_and(|lock| lock.try_lock_shared().is_ok())
}

/// Why the content of a data folder is set aside.
#[derive(Clone, Copy, Debug)]
pub enum Aside {
    /// The replica can't use it.
    Damaged,
    /// A cluster from a backup takes its place.
    Replaced,
}

/// An open data folder. Unless it is only read, it is locked, so that no other replica can open it.
#[derive(Debug)]
pub(super) struct DataFolder {
    path: PathBuf,
    /// The lock file, or the folder itself if it is only read.
    lock: File,
    pub(super) reserve: Arc<Reserve>,
    /// Sends nothing. Its receivers see it close once the folder is unlocked.
    pub(super) unlocked: watch::Sender<()>,
}

impl Drop for DataFolder {
    fn drop(&mut self) {
        // Closing the file is not enough: a process that is being started has a copy of the
        // descriptor until it executes its program, and the copy keeps the lock.
        drop(self.lock.unlock());
    }
}

/// Tells when all users of a folder have ended, so that another replica can open it.
pub(crate) struct Unlocked(pub(super) watch::Receiver<()>);

impl Unlocked {
    pub(crate) async fn wait(mut self) {
        drop(self.0.changed().await);
    }
}

/// The files in the folder.
#[derive(Debug, Default)]
pub(super) struct Content {
    identity: bool,
    lock: bool,
    /// The numbers of the segments, in ascending order.
    pub(super) segments: Vec<u64>,
    snapshots: Vec<u64>,
    pub(super) stores: Vec<PathBuf>,
    pub(super) histories: Vec<PathBuf>,
    /// Unfinished files of an earlier process.
    temporary: Vec<PathBuf>,
    /// The greatest number of a folder `damaged-N` or `replaced-N`.
    last_aside: u64,
}

impl DataFolder {
    /// Opens and locks the folder. Creates it if it does not exist.
    pub(super) fn open(path: &Path) -> Result<Self, StorageError> {
        create_folder(path).map_err(|error| StorageError::io(path, error))?;
        // Check this before changing anything: the path may be that of another program's folder.
        Self::content_of(path)?;
        fs::set_permissions(path, Permissions::from_mode(0o700))
            .map_err(|error| StorageError::not_private(path, error))?;
        let lock = Self::lock(path)?;
        // This fails on all file systems but btrfs.
        drop(concoord_os::overwrite_in_place(path));
        let (reserve, unlocked) = (Reserve::new(path).into(), watch::Sender::new(()));
        Ok(Self { path: path.into(), lock, reserve, unlocked })
    }

    /// Returns a folder that is only read. This neither locks it nor changes it.
    pub(super) fn for_reading(path: &Path) -> Result<Self, StorageError> {
        let lock = File::open(path).map_err(|error| StorageError::io(path, error))?;
        let reserve = Reserve::new(path).into();
        Ok(Self { path: path.into(), lock, reserve, unlocked: watch::Sender::new(()) })
    }

    fn lock(folder: &Path) -> Result<File, StorageError> {
        let path = folder.join(LOCK);
        let failed = |error| StorageError::io(&path, error);
        let mut options = OpenOptions::new();
        options.read(true).write(true).create(true).truncate(false).mode(0o600);
        let mut file = options.open(&path).map_err(failed)?;
        match file.try_lock() {
            Ok(()) => {}
            Err(TryLockError::WouldBlock) => {
                let mut pid = String::new();
                (&file).take(20).read_to_string(&mut pid).map_err(failed)?;
                // The other process may not have written its pid yet.
                let pid = if pid.is_empty() { pid } else { format!(" (pid {})", pid.trim()) };
                let text = format!(
                    " is in use by another process{pid}: stop that process, or name another folder \
                     with --data-dir"
                );
                return Err(StorageError::new(folder, text));
            }
            Err(TryLockError::Error(error)) => return Err(failed(error)),
        }
        // Another process that finds the folder locked shows this pid.
        file.set_len(0).map_err(failed)?;
        writeln!(file, "{}", std::process::id()).map_err(failed)?;
        Ok(file)
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    pub(super) fn segment(&self, number: u64) -> PathBuf {
        self.path.join(format!("{LOG}{number}"))
    }

    pub(super) fn snapshot(&self, index: u64) -> PathBuf {
        self.path.join(format!("{SNAPSHOT}{index}"))
    }

    /// Returns the main file of the store of that identity. The names of its others begin with this.
    pub(super) fn store(&self, identity: &Identity) -> PathBuf {
        self.path.join(format!("{STORE}{:016x}", identity.wal.data))
    }

    pub(super) fn history(&self, identity: &Identity) -> PathBuf {
        self.path.join(format!("{HISTORY}{:016x}", identity.wal.data))
    }

    pub(super) fn content(&self) -> Result<Content, StorageError> {
        Self::content_of(&self.path)
    }

    /// Returns the indexes of the snapshots in ascending order.
    pub(super) fn snapshots(&self) -> io::Result<Vec<u64>> {
        let mut found = Vec::new();
        for file in fs::read_dir(&self.path)? {
            let name = file?.file_name();
            found.extend(name.to_str().and_then(|name| number(name, SNAPSHOT)));
        }
        found.sort_unstable();
        Ok(found)
    }

    /// Lists the files of the replica. Ignores hidden files, and in a folder that has data all files
    /// of others.
    ///
    /// Refuses any other folder with files of others, since its path is probably a mistake.
    pub(super) fn content_of(path: &Path) -> Result<Content, StorageError> {
        let mut content = Content::default();
        let mut foreign = None;
        for file in fs::read_dir(path).map_err(|error| StorageError::io(path, error))? {
            let name = file.map_err(|error| StorageError::io(path, error))?.file_name();
            let is_known = name.to_str().is_some_and(|name| content.add(path, name));
            let is_hidden = name.as_encoded_bytes().starts_with(b".");
            if !is_known && !is_hidden {
                foreign.get_or_insert(name);
            }
        }
        if let Some(name) = foreign
            && !content.has_data()
        {
            return Err(StorageError::other_file(path, &name.to_string_lossy()));
        }
        content.segments.sort_unstable();
        Ok(content)
    }

    /// Reads the identity and compares it with `owner`. Creates it if the folder is new.
    pub(super) fn identify(&self, owner: &FolderOwner) -> Result<Identity, StorageError> {
        let content = self.content()?;
        for path in &content.temporary {
            delete(path, Kind::Identity).map_err(|error| StorageError::io(path, error))?;
        }
        if !content.identity {
            // The identity is written before anything else, so the folder must be empty.
            if !content.segments.is_empty()
                || !content.snapshots.is_empty()
                || !content.stores.is_empty()
            {
                return Err(self.damaged("the file identity is missing"));
            }
            return self.create_identity(owner, &[]);
        }
        let identity = self.read_identity()?;
        self.check_role(&identity, owner.witness)?;
        // An unused folder may have been created with another class or role.
        Ok(Identity { owner: owner.clone(), ..identity })
    }

    /// Checks that a witness, or a replica with data, may continue with the files of that identity.
    pub(super) fn check_role(
        &self,
        identity: &Identity,
        witness: bool,
    ) -> Result<(), StorageError> {
        if !identity.used || identity.owner.witness == witness {
            return Ok(());
        }
        let with = if identity.owner.witness { "with" } else { "without" };
        let text = format!(
            " belongs to a replica that was started {with} --witness: start it the same way, or name \
             another folder with --data-dir"
        );
        Err(StorageError::new(&self.path, text))
    }

    /// Replaces the identity by that of a new replica, which has persisted nothing yet. All other
    /// files become invalid. `rejoin` are members of the cluster that it must join.
    pub(super) fn create_identity(
        &self,
        owner: &FolderOwner,
        rejoin: &[Address],
    ) -> Result<Identity, StorageError> {
        let identity = Identity {
            wal: wal::Folder { replica: ReplicaId(self.random()?), data: self.random()? },
            owner: owner.clone(),
            created: wall_ms() / 1000,
            used: false,
            rejoin: rejoin.to_vec(),
        };
        self.write_identity(&identity).map_err(|error| self.failed(error))?;
        Ok(identity)
    }

    fn random(&self) -> Result<u64, StorageError> {
        getrandom::u64().map_err(|error| self.failed(io::Error::other(error)))
    }

    pub(super) fn write_identity(&self, identity: &Identity) -> io::Result<()> {
        let text = identity.text();
        write_whole(&self.path.join(IDENTITY), Kind::Identity, |mut file| {
            file.write_all(text.as_bytes())
        })
    }

    pub(super) fn read_identity(&self) -> Result<Identity, StorageError> {
        let text = Identity::read_text(&self.path)
            .map_err(|error| StorageError::unreadable(&self.path, IDENTITY, error))?;
        // Check the format first: another one may have other fields.
        if let Some(format) = Identity::format(&text)
            && format != FORMAT
        {
            return Err(StorageError::newer(&self.path, format));
        }
        Identity::parse(&text).ok_or_else(|| self.damaged("the file identity is damaged"))
    }

    /// Persisted data is damaged or missing.
    pub(super) fn damaged(&self, flaw: &str) -> StorageError {
        StorageError::damaged(&self.path, flaw)
    }

    /// Whether the folder was deleted or replaced since it was opened.
    pub(super) fn is_gone(&self) -> bool {
        is_gone(&self.path, &self.lock)
    }

    pub(super) fn failed(&self, error: io::Error) -> StorageError {
        StorageError::io(&self.path, error)
    }

    /// Moves all files of a replica to a new folder inside this one, and returns its path.
    ///
    /// The identity is moved first. After a crash, the remaining files are not taken for a replica.
    pub(super) fn set_aside(&self, why: Aside) -> Result<PathBuf, StorageError> {
        let prefix = match why {
            Aside::Damaged => DAMAGED,
            Aside::Replaced => REPLACED,
        };
        let content = self.content()?;
        let aside = self.path.join(format!("{prefix}{}", content.last_aside + 1));
        self.move_files(&content, &aside).map_err(|error| self.failed(error))?;
        Ok(aside)
    }

    fn move_files(&self, content: &Content, to: &Path) -> io::Result<()> {
        DirBuilder::new().mode(0o700).create(to)?;
        move_file(&self.path.join(IDENTITY), to)?;
        sync_folder(&self.path, Kind::Identity)?;
        move_file(&self.path.join(PARTIAL), to)?;
        for number in &content.segments {
            move_file(&self.segment(*number), to)?;
        }
        for index in &content.snapshots {
            move_file(&self.snapshot(*index), to)?;
        }
        for path in content.stores.iter().chain(&content.histories).chain(&content.temporary) {
            move_file(path, to)?;
        }
        sync_folder(to, Kind::Identity)?;
        sync_folder(&self.path, Kind::Identity)
    }
}

/// Creates the folder and its parents if they don't exist, and persists them.
///
/// # Errors
/// If a folder can't be created or persisted.
pub fn create_folder(path: &Path) -> io::Result<()> {
    if path.exists() {
        return Ok(());
    }
    let new: Vec<&Path> = path
        .ancestors()
        .take_while(|folder| !folder.as_os_str().is_empty() && !folder.exists())
        .collect();
    DirBuilder::new().recursive(true).mode(0o700).create(path)?;
    for folder in new {
        // To persist a folder, sync its parent. For a relative path, that may be the empty path.
        let parent = folder.parent().filter(|parent| !parent.as_os_str().is_empty());
        sync_folder(parent.unwrap_or_else(|| Path::new(".")), Kind::Identity)?;
    }
    Ok(())
}

/// Moves a file to another folder. It may not exist.
fn move_file(file: &Path, folder: &Path) -> io::Result<()> {
    match fs::rename(file, folder.join(file.file_name().unwrap_or_default())) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

impl Content {
    /// Returns the paths of the log, the snapshots and the store.
    pub(super) fn data_files(&self, folder: &Path) -> Vec<PathBuf> {
        let segments = self.segments.iter().map(|number| folder.join(format!("{LOG}{number}")));
        let snapshots =
            self.snapshots.iter().map(|index| folder.join(format!("{SNAPSHOT}{index}")));
        segments.chain(snapshots).chain(self.stores.iter().cloned()).collect()
    }

    /// Adds a file. Returns whether a replica writes files with this name.
    fn add(&mut self, folder: &Path, name: &str) -> bool {
        if name == CRASH_RECORD {
            return true;
        }
        if let Some(whole) = name.strip_suffix(".tmp") {
            let is_ours = Self::default().add(folder, whole);
            // Temporary files get deleted, so a file of others, such as `notes.tmp`, is none.
            if is_ours {
                self.temporary.push(folder.join(name));
            }
            return is_ours;
        }
        if let Some(number) = number(name, LOG) {
            self.segments.push(number);
        } else if let Some(index) = number(name, SNAPSHOT) {
            self.snapshots.push(index);
        } else if let Some(number) = number(name, DAMAGED).or_else(|| number(name, REPLACED)) {
            self.last_aside = self.last_aside.max(number);
        } else if is_store(name) {
            self.stores.push(folder.join(name));
        } else if name.strip_prefix(HISTORY).is_some_and(is_folder_number) {
            self.histories.push(folder.join(name));
        } else if name == IDENTITY {
            self.identity = true;
        } else if name == LOCK {
            self.lock = true;
        } else {
            return [PARTIAL, CLUSTER, OPEN_FOLDER, LOST_AND_FOUND, DISCARDED, DISCARDING]
                .contains(&name);
        }
        true
    }

    /// Returns whether a replica keeps data here, or has set its data aside here. A single name
    /// proves nothing: another program may have a file `identity`, too.
    const fn has_data(&self) -> bool {
        let has_state =
            !self.segments.is_empty() || !self.snapshots.is_empty() || !self.stores.is_empty();
        self.identity && has_state || self.lock && (!self.stores.is_empty() || self.last_aside > 0)
    }
}

fn is_store(name: &str) -> bool {
    let parts = name.strip_prefix(STORE).and_then(|rest| rest.split_at_checked(16));
    parts.is_some_and(|(number, suffix)| is_folder_number(number) && Sqlite::is_suffix(suffix))
}

fn is_folder_number(text: &str) -> bool {
    text.len() == 16 && text.bytes().all(|digit| digit.is_ascii_hexdigit())
}

/// Returns the number after the prefix of a file name. It must have the form that this program
/// writes, for example no leading zeros.
fn number(name: &str, prefix: &str) -> Option<u64> {
    let text = name.strip_prefix(prefix)?;
    text.parse().ok().filter(|number: &u64| number.to_string() == text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn closed_folder_is_free_while_another_process_still_has_a_copy_of_the_descriptor() {
        let folder = tempfile::tempdir().unwrap();
        let first = DataFolder::open(folder.path()).unwrap();
        let _copy = first.lock.try_clone().unwrap();
        drop(first);
        DataFolder::open(folder.path()).unwrap();
    }

    #[test]
    fn files_of_others_are_ignored_only_if_they_are_hidden_or_beside_data() {
        for (names, is_accepted) in [
            (&[".gitkeep", ".notes.tmp"][..], true),
            (&["identity", "log-1", "notes.tmp"], true),
            (&["lock", "store-0123456789abcdef", "notes.tmp"], true),
            (&["lock", "log-1", "notes.tmp"], false),
            (&["lock", "replaced-1", "notes.tmp"], true),
            (&["identity", "lock", "notes.tmp"], false),
            (&["log-1", "notes.tmp"], false),
        ] {
            let folder = tempfile::tempdir().unwrap();
            for name in names {
                File::create(folder.path().join(name)).unwrap();
            }
            let content = DataFolder::content_of(folder.path());
            assert_eq!(content.is_ok(), is_accepted, "{names:?}");
            assert!(content.unwrap_or_default().temporary.is_empty(), "{names:?}");
        }
    }

    #[test]
    fn only_files_of_a_replica_are_accepted() {
        let ours = |name| Content::default().add(Path::new(""), name);
        for name in ["lock", "identity", "log-1", "snapshot-0", "log-7.tmp", "damaged-3"] {
            assert!(ours(name), "{name}");
        }
        for name in
            ["was", "log-", "log-01", "log-x", "log--1", "notes.tmp", "snapshot-1.bak", ".git"]
        {
            assert!(!ours(name), "{name}");
        }
    }
}
