//! The list of the clusters that use a key file.
//!
//! # The problem
//!
//! A token names its cluster, but `concoord key client` must work without an address, and while the
//! cluster is stopped. So each replica notes its cluster beside its key file, in the folder
//! `FILE.clusters`. If that can't be written, as with a mounted secret, the notes are below
//! `/var/tmp/concoord-UID`. They grant nothing: they only choose the cluster of a new token.
//!
//! The notes also tell a replica that has lost its `--data-dir` that its classes have data elsewhere.
//!
//! # A note
//!
//! ```text
//! cluster 00000000c0ffee00
//! address 127.0.0.1:14000
//! folder /var/lib/concoord       if the replica has a data folder
//! signer /tmp/concoord-dev/keys  if the cluster has another key file
//! class bank.Account             for each class by which a later start may look for the data folder
//! ```
//!
//! A replica locks its note while it runs. A note counts while it is locked, or while its data folder
//! exists. Each note has a random name and never changes, so replicas that start at once need no
//! further lock.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::fchown;
use std::path::{Component, Path, PathBuf, absolute};

use tempfile::NamedTempFile;

use crate::credentials::spare_folder;
use crate::key_file::{check_path, create_folder, owner_in, read_text};
use crate::user::User;

/// The extension of a complete note.
const EXTENSION: &str = "note";

/// What a replica notes about its cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterNote {
    /// The id of the cluster.
    pub cluster: u64,
    /// The address of the replica.
    pub address: String,
    /// The data folder of the replica.
    pub folder: Option<PathBuf>,
    /// The key file that signs the cluster's tokens, if it is not the one that has this note.
    pub signer: Option<PathBuf>,
    /// The classes by which a later start may look for the data folder.
    pub classes: BTreeSet<String>,
}

/// The note of a running replica.
#[derive(Debug)]
pub struct HeldNote {
    _locked: File,
}

impl ClusterNote {
    /// Adds this note to a key file. Deletes the notes that no longer count, and the notes of
    /// earlier replicas in the same data folder.
    ///
    /// # Errors
    /// If no folder for notes can be written.
    pub fn add_to(mut self, key_file: &Path) -> io::Result<HeldNote> {
        self.folder = self.folder.map(fs::canonicalize).transpose()?;
        let user = User::current();
        let [beside, spare] = folders_of_notes(key_file, &user)?;
        self.add_in(&beside, &user).or_else(|_| self.add_in(&spare, &user))
    }

    fn add_in(&self, notes: &Path, user: &User) -> io::Result<HeldNote> {
        check_path(notes, user)?;
        create_folder(notes, user)?;
        check_path(notes, user)?;
        let mut file = NamedTempFile::with_prefix_in("replica-", notes)?;
        // Without locks, as on some network file systems, the note counts for ever.
        file.as_file().try_lock().ok();
        file.write_all(self.to_text().as_bytes())?;
        let (uid, gid) = owner_in(notes, user)?;
        fchown(file.as_file(), uid, gid)?;
        let path = file.path().with_extension(EXTENSION);
        let file = file.persist_noclobber(&path)?;
        if !self.classes.is_empty() {
            // This note keeps a start from beginning empty, and the former note is deleted next.
            file.sync_all()?;
            File::open(notes)?.sync_all()?;
        }
        let held = HeldNote { _locked: file };
        for other in read_notes(notes)? {
            let is_outdated = other.note.folder == self.folder || !other.has_data();
            if is_outdated && !other.is_running && other.path != path {
                // Another replica may have been faster.
                fs::remove_file(other.path).ok();
            }
        }
        Ok(held)
    }

    /// Returns one note for each cluster that uses a key file.
    ///
    /// # Errors
    /// If there are notes that can't be read.
    pub fn all_of(key_file: &Path) -> io::Result<Vec<Self>> {
        let mut found = Found::all_of(key_file)?;
        found.retain(|it| it.is_running || it.has_data());
        let mut found = Vec::from_iter(found.into_iter().map(|it| it.note));
        found.sort_by(|a, b| (a.cluster, &a.address).cmp(&(b.cluster, &b.address)));
        found.dedup_by_key(|note| note.cluster);
        Ok(found)
    }

    /// Returns the notes of the stopped replicas whose data folders may still exist.
    ///
    /// # Errors
    /// If there are notes that can't be read.
    pub fn of_stopped_replicas(key_file: &Path) -> io::Result<Vec<Self>> {
        let found = Found::all_of(key_file)?.into_iter();
        Ok(found.filter(|it| !it.is_running && it.has_data()).map(|it| it.note).collect())
    }

    fn to_text(&self) -> String {
        let mut text = format!("cluster {:016x}\naddress {}\n", self.cluster, self.address);
        for (name, path) in [("folder", &self.folder), ("signer", &self.signer)] {
            text.extend(path.iter().map(|path| format!("{name} {}\n", path.display())));
        }
        text.extend(self.classes.iter().map(|class| format!("class {class}\n")));
        text
    }

    fn parse(text: &str) -> Option<Self> {
        let field = |name: &str| text.lines().find_map(|line| line.strip_prefix(name));
        let classes = text.lines().filter_map(|line| line.strip_prefix("class "));
        Some(Self {
            cluster: u64::from_str_radix(field("cluster ")?, 16).ok()?,
            address: field("address ")?.into(),
            folder: field("folder ").map(PathBuf::from),
            signer: field("signer ").map(PathBuf::from),
            classes: classes.map(String::from).collect(),
        })
    }
}

/// A note that was read from its file.
struct Found {
    path: PathBuf,
    note: ClusterNote,
    is_running: bool,
}

impl Found {
    fn all_of(key_file: &Path) -> io::Result<Vec<Self>> {
        let user = User::current();
        let mut found = Vec::new();
        for notes in folders_of_notes(key_file, &user)? {
            // No replica writes to a folder that another user may have prepared.
            if check_path(&notes, &user).is_ok() {
                found.extend(read_notes(&notes)?);
            }
        }
        Ok(found)
    }

    /// Whether the note has a data folder that may still exist.
    fn has_data(&self) -> bool {
        self.note.folder.as_ref().is_some_and(|folder| folder.try_exists().unwrap_or(true))
    }
}

/// Returns the folder for notes beside a key file, and the spare one.
fn folders_of_notes(key_file: &Path, user: &User) -> io::Result<[PathBuf; 2]> {
    let named = absolute(key_file)?;
    // The spare folder follows no link, since each update of a mounted secret has another target.
    let names = named.components().filter(|it| matches!(it, Component::Normal(_)));
    let spare = spare_folder(user).join("key-files").join(PathBuf::from_iter(names));
    let beside = fs::canonicalize(&named).unwrap_or(named);
    Ok([beside, spare].map(|path| path.with_added_extension("clusters")))
}

fn read_notes(notes: &Path) -> io::Result<Vec<Found>> {
    let files = match fs::read_dir(notes) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
        files => files?,
    };
    let mut found = Vec::new();
    for path in files.map(|file| file.map(|it| it.path())) {
        let path = path?;
        if path.extension().is_none_or(|extension| extension != EXTENSION) {
            continue;
        }
        let file = match File::open(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => continue,
            file => file?,
        };
        // A loss of power may have emptied the file. Its replica writes a new one when it starts.
        if let Some(note) = ClusterNote::parse(&read_text(&file)?) {
            found.push(Found { path, note, is_running: file.try_lock_shared().is_err() });
        }
    }
    Ok(found)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cluster_counts_while_it_runs_or_has_its_data_folder() {
        let home = tempfile::tempdir().unwrap();
        let (keys, data) = (home.path().join("keys"), home.path().join("data"));
        let add = |cluster, folder: Option<&PathBuf>| {
            let (address, folder) = ("127.0.0.1:14000".into(), folder.cloned());
            let classes = BTreeSet::new();
            ClusterNote { cluster, address, folder, signer: None, classes }.add_to(&keys).unwrap()
        };
        let clusters =
            || Vec::from_iter(ClusterNote::all_of(&keys).unwrap().iter().map(|it| it.cluster));
        assert!(clusters().is_empty());

        fs::create_dir(&data).unwrap();
        drop(add(1, Some(&data)));
        let in_memory = [add(2, None), add(2, None)];
        assert_eq!(clusters(), [1, 2]);
        drop(in_memory);
        assert_eq!(clusters(), [1]);

        drop(add(3, Some(&data)));
        assert_eq!(clusters(), [3], "the folder has another cluster");
        assert_eq!(fs::read_dir(home.path().join("keys.clusters")).unwrap().count(), 1);
        fs::remove_dir(&data).unwrap();
        assert!(clusters().is_empty());
    }
}
