//! The data folders that a replica without `--data-dir` knows.
//!
//! Its *default* folders are `concoord/PORT` in the user's folder for state, and `PORT-2`, `PORT-3` and
//! so on for further clusters on that port. Their names depend neither on the current folder nor on the
//! IP address, which may both change. Under sudo, the folders are in root's home, since the caller could
//! not use files that root has written.
//!
//! It knows of other folders from the [notes](ClusterNote) beside its key file, which are the same with
//! and without sudo.

use std::collections::BTreeSet;
use std::env;
use std::path::{Path, PathBuf};

use concoord_auth::{ClusterNote, User};
use concoord_protocol::address::Address;
use concoord_protocol::view::ClusterId;
use concoord_server::storage::{FolderCluster, create_folder, is_unlocked, stored_class};
use rustix::process::geteuid;

use crate::exit::{Exit, Failure};

/// The user's folder for state, below the home folder.
const STATE: &str = ".local/state";

/// A data folder that belongs to a cluster.
pub(super) struct KnownFolder {
    pub(super) path: PathBuf,
    pub(super) port: u16,
    /// `None` until a folder without the file `cluster` was opened.
    pub(super) cluster: Option<ClusterId>,
    classes: BTreeSet<String>,
    /// False for a folder elsewhere, in which no file of this user may appear.
    pub(super) may_open: bool,
}

impl KnownFolder {
    /// Returns the default folders of all ports, in the order of their names.
    pub(super) fn defaults() -> Result<Vec<Self>, Failure> {
        Self::all_in(parent())
    }

    fn all_in(parent: Option<PathBuf>) -> Result<Vec<Self>, Failure> {
        let Some(parent) = parent.filter(|it| it.is_dir()) else { return Ok(Vec::new()) };
        let paths = parent.read_dir().and_then(|files| files.map(|it| Ok(it?.path())).collect());
        let paths: BTreeSet<PathBuf> = paths.map_err(|error| {
            let text = format!("{} can't be read: {error}. {OTHER_PLACES}", parent.display());
            Failure::new(Exit::Storage, text)
        })?;
        Ok(paths.into_iter().filter_map(Self::at).collect())
    }

    /// Returns the other folders in which stopped replicas of this user have their data.
    pub(super) fn others(key_file: &Path) -> Result<Vec<Self>, Failure> {
        let notes = ClusterNote::of_stopped_replicas(key_file).map_err(|error| {
            let path = key_file.display();
            let text = format!("the clusters of {path} can't be listed: {error}. {OTHER_PLACES}");
            Failure::new(Exit::Storage, text)
        })?;
        let defaults = parent().and_then(|it| it.canonicalize().ok());
        let mut folders = Vec::from_iter(notes.into_iter().filter_map(Self::noted));
        // A folder of 2.x has no note.
        for folder in Self::all_in(parent_of_sudo_caller())? {
            let path = folder.path.canonicalize().unwrap_or(folder.path);
            let unnoted = Self { path, may_open: false, ..folder };
            if unnoted.is_stopped() && folders.iter().all(|it| it.path != unnoted.path) {
                folders.push(unnoted);
            }
        }
        folders.retain(|it| it.path.parent() != defaults.as_deref());
        Ok(folders)
    }

    fn noted(note: ClusterNote) -> Option<Self> {
        let ClusterNote { cluster, address, folder, classes, .. } = note;
        let path = folder?;
        let port = address.parse::<Address>().ok()?.port();
        // Only root can look into the folders of root.
        let has_replica = path.join("identity").try_exists().unwrap_or(true);
        let cluster = Some(ClusterId(cluster));
        let is_used = has_replica && !classes.is_empty();
        is_used.then_some(Self { path, port, cluster, classes, may_open: false })
    }

    fn at(path: PathBuf) -> Option<Self> {
        let name = path.file_name()?.to_str()?;
        let (port, number) = name.split_once('-').unwrap_or((name, "1"));
        let port = number.parse::<u32>().and_then(|_| port.parse()).ok()?;
        let (cluster, classes) = FolderCluster::read(&path).map(|it| (it.id, it.classes)).unzip();
        let mut classes = classes.unwrap_or_default();
        classes.extend(stored_class(&path));
        let is_used = cluster.is_some() || !classes.is_empty();
        is_used.then_some(Self { path, port, cluster, classes, may_open: true })
    }

    /// Returns whether no replica runs in it. A folder that was copied or set up by hand may have no lock
    /// file.
    pub(super) fn is_stopped(&self) -> bool {
        is_unlocked(&self.path) || !self.path.join("lock").exists()
    }

    /// Returns whether its cluster was given any of these classes. A name may also stand for a module
    /// that no longer loads.
    pub(super) fn has_any(&mut self, names: &[String]) -> Result<bool, Failure> {
        if self.may_open && self.cluster.is_none() && !self.knows_any(names) && self.is_stopped() {
            let recovered = FolderCluster::recover(&self.path).map_err(|error| {
                let path = self.path.display();
                let text = format!(
                    "{path} may have the data of this command, and can't be read: {error}. If it \
                     belongs to other classes, it can stay as it is. {OTHER_PLACES}"
                );
                Failure::new(Exit::Storage, text)
            })?;
            if let Some(FolderCluster { id, classes }) = recovered {
                (self.cluster, self.classes) = (Some(id), classes);
            }
        }
        Ok(self.knows_any(names))
    }

    fn knows_any(&self, names: &[String]) -> bool {
        self.classes.iter().any(|class| {
            let module = class.rsplit_once('.').map_or("", |(module, _)| module);
            names.iter().any(|name| name == class || name == module)
        })
    }

    /// Returns the path with the classes, for messages.
    pub(super) fn describe(&self) -> String {
        let classes = Vec::from_iter(self.classes.iter().map(String::as_str));
        format!("{} ({})", self.path.display(), classes.join(", "))
    }
}

const OTHER_PLACES: &str =
    "Name a data folder with --data-dir, or use --in-memory if the data may be lost";

/// Returns the first default folder of that port that belongs to no cluster.
pub(super) fn unused(port: u16) -> Result<PathBuf, Failure> {
    let parent = parent()
        .ok_or_else(|| Failure::usage(format!("there is no home folder. {OTHER_PLACES}")))?;
    create_folder(&parent).map_err(|error| {
        let text = format!("{} can't be created: {error}. {OTHER_PLACES}", parent.display());
        Failure::new(Exit::Storage, text)
    })?;
    let mut path = parent.join(port.to_string());
    let mut number = 1;
    while KnownFolder::at(path.clone()).is_some() {
        number += 1;
        path = parent.join(format!("{port}-{number}"));
    }
    Ok(path)
}

fn parent() -> Option<PathBuf> {
    let candidates = [
        env::var_os("XDG_STATE_HOME").map(PathBuf::from),
        env::home_dir().map(|home| home.join(STATE)),
    ];
    Some(candidates.into_iter().flatten().find(|folder| folder.is_absolute())?.join("concoord"))
}

/// Returns where the user who has called sudo has default folders.
fn parent_of_sudo_caller() -> Option<PathBuf> {
    let caller = (User::current_uid() != geteuid().as_raw()).then(User::current)?;
    Some(caller.home?.join(STATE).join("concoord"))
}
