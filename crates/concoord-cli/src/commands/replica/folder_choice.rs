//! Where a replica keeps its data if it has neither `--data-dir` nor `--in-memory`.
//!
//! 1. It continues with the default folder that fits, so that no restart serves an empty cluster. It
//!    refuses to start if that folder belongs to another cluster than `-b`. It also refuses if only a
//!    folder elsewhere fits, as after a start with `--data-dir`, with sudo, or with another home folder.
//! 2. If none fits, a replica that joins does as its cluster does.
//! 3. A replica that founds a cluster takes a new default folder. The exception is the command of the
//!    original tutorial, which keeps its counters in memory.
//!
//! `docs/design/storage.md` has the reasons.

use std::path::{Path, PathBuf};

use concoord_core::builtin::{self, counter};
use concoord_protocol::address::Address;
use concoord_protocol::message::StorageMode;
use concoord_server::node::config::ReplicaConfig;
use concoord_server::old_versions::format1;
use concoord_server::storage::{shell_word, stored_class};

use super::known_folders::{self, KnownFolder};
use super::running_cluster::RunningCluster;
use super::waiting::ClusterToJoin;
use crate::exit::{Exit, Failure};
use crate::options::address::Endpoint;
use crate::output::note;

/// Where a replica keeps its data.
pub(super) enum DataPlace {
    NamedFolder(PathBuf),
    DefaultFolder(PathBuf),
    Memory,
    /// In memory, although nobody has asked for that.
    OnlyCounters,
}

impl DataPlace {
    pub(super) fn folder(&self) -> Option<&Path> {
        match self {
            Self::NamedFolder(folder) | Self::DefaultFolder(folder) => Some(folder),
            Self::Memory | Self::OnlyCounters => None,
        }
    }

    /// Makes the replica use this place. `given` are the classes of `-o`.
    pub(super) fn configure(&self, config: &mut ReplicaConfig, mut given: Vec<String>) {
        given.retain(|class| builtin::built_in(class).is_some());
        config.data_dir = self.folder().map(Into::into);
        config.has_default_folder = matches!(self, Self::DefaultFolder(_));
        config.given_built_in = given;
        config.takes_only_counters = matches!(self, Self::OnlyCounters);
    }
}

/// What the command says about the replica.
#[expect(clippy::struct_excessive_bools, reason = "they are independent")]
pub(super) struct Start<'a> {
    /// The classes of `-o` and of the backup.
    pub(super) classes: &'a [String],
    pub(super) key_file: &'a Path,
    /// Whether it has `-w`, or restores a backup.
    pub(super) needs_disk: bool,
    /// Whether it restores a backup, and so asks for a new cluster.
    pub(super) restores: bool,
    /// Whether it serves etcd's API, whose keys are no counters.
    pub(super) serves_etcd: bool,
    /// Whether neither an option nor `-b` names its port.
    pub(super) may_take_any_port: bool,
    /// The cluster of `-b`, if the replica can do nothing before that answers.
    pub(super) awaited: Option<&'a ClusterToJoin<'a>>,
}

impl Start<'_> {
    /// Chooses the place. `cluster` is that of `-b`, if it has answered. The endpoint moves to the port of
    /// the folder.
    pub(super) fn choose(
        &self,
        mut cluster: Option<RunningCluster>,
        endpoint: &mut Endpoint,
    ) -> Result<DataPlace, Failure> {
        let port = endpoint.listening.port();
        // The folder of a running replica fits no start that may take any port.
        let is_candidate = |it: &KnownFolder| {
            if self.may_take_any_port { it.is_stopped() } else { it.port == port }
        };
        loop {
            let mut folders = KnownFolder::defaults()?;
            folders.retain(is_candidate);
            if let Some(folder) = self.fitting(&mut folders, cluster.as_ref())? {
                return continue_with(folder, endpoint);
            }
            let mut others = self.other_folders(port, cluster.is_some())?;
            if let Some(folder) = self.fitting(&mut others, cluster.as_ref())? {
                return Err(refuse_elsewhere(folder));
            }
            // Only the cluster can tell whether it writes to disk, and whether a folder is its own.
            let has_folders = !folders.is_empty() || !others.is_empty();
            let is_certain = cluster.is_some() || self.needs_disk && !has_folders;
            if let Some(awaited) = self.awaited.filter(|_| !is_certain) {
                cluster = Some(awaited.wait(endpoint)?);
                continue;
            }
            return Ok(match self.mode(cluster.as_ref()) {
                StorageMode::Disk => {
                    for other in folders.iter().filter(|it| it.port == port) {
                        note(format!("{} has other classes, and is not used.", other.describe()));
                    }
                    DataPlace::DefaultFolder(known_folders::unused(port)?)
                }
                StorageMode::Memory => DataPlace::Memory,
                StorageMode::OnlyCounters => DataPlace::OnlyCounters,
            });
        }
    }

    /// Returns the folders elsewhere that this start may have been meant for.
    fn other_folders(&self, port: u16, joins: bool) -> Result<Vec<KnownFolder>, Failure> {
        if self.restores {
            return Ok(Vec::new());
        }
        let mut others = KnownFolder::others(self.key_file)?;
        // A replica that joins on a free port is a new member.
        others.retain(|it| if self.may_take_any_port { !joins } else { it.port == port });
        Ok(others)
    }

    /// Returns where a replica without a folder keeps its data.
    fn mode(&self, cluster: Option<&RunningCluster>) -> StorageMode {
        let is_tutorial = !self.serves_etcd
            && !self.classes.is_empty()
            && self.classes.iter().all(|class| class == counter::CLASS);
        match cluster {
            Some(cluster) if !self.needs_disk => cluster.storage,
            None if is_tutorial && !self.needs_disk => StorageMode::OnlyCounters,
            Some(_) | None => StorageMode::Disk,
        }
    }

    /// Returns the one folder that this start continues with.
    fn fitting<'f>(
        &self,
        folders: &'f mut [KnownFolder],
        cluster: Option<&RunningCluster>,
    ) -> Result<Option<&'f KnownFolder>, Failure> {
        let is_in_memory = cluster.is_some() && self.mode(cluster) != StorageMode::Disk;
        let names = match cluster {
            Some(cluster) if self.classes.is_empty() => std::slice::from_ref(&cluster.class),
            Some(_) | None => self.classes,
        };
        let (mut of_cluster, mut of_classes) = (Vec::new(), Vec::new());
        for folder in folders {
            let has_class = !is_in_memory && (names.is_empty() || folder.has_any(names)?);
            if cluster.is_some_and(|cluster| folder.cluster == Some(cluster.id)) {
                of_cluster.push(&*folder);
            } else if has_class {
                of_classes.push(&*folder);
            }
        }
        if let Some(cluster) = cluster.filter(|_| of_cluster.is_empty()) {
            of_classes.iter().try_for_each(|folder| refuse_other_cluster(folder, cluster))?;
        }
        let fitting = if of_cluster.is_empty() { of_classes } else { of_cluster };
        if let [first, _, ..] = fitting.as_slice() {
            let has_one_port = fitting.iter().all(|it| it.port == first.port);
            let needs_folder = has_one_port || !first.may_open;
            let option = if needs_folder { "it with --data-dir" } else { "its port with -p" };
            let list = Vec::from_iter(fitting.iter().map(|it| it.describe())).join(", ");
            return Err(Failure::usage(format!(
                "several data folders fit this command: {list}. Choose one, and name {option}"
            )));
        }
        Ok(fitting.first().copied())
    }
}

fn refuse_elsewhere(folder: &KnownFolder) -> Failure {
    Failure::usage(format!(
        "{} has the data that fits this command. To continue with it, start the replica as the same \
         user as before, with --data-dir {}. For a new cluster, name another folder with --data-dir",
        folder.describe(),
        shell_word(&folder.path)
    ))
}

fn refuse_other_cluster(folder: &KnownFolder, cluster: &RunningCluster) -> Result<(), Failure> {
    let Some(other) = folder.cluster.filter(|id| *id != cluster.id) else { return Ok(()) };
    Err(Failure::usage(format!(
        "{} has the data of cluster {other}, but -b answers for cluster {}. To join that one, move \
         the folder away, or name another with --data-dir. To continue with the folder's data, name \
         the replicas of its cluster with -b",
        folder.describe(),
        cluster.id
    )))
}

fn continue_with(folder: &KnownFolder, endpoint: &mut Endpoint) -> Result<DataPlace, Failure> {
    let KnownFolder { path, port, .. } = folder;
    if *port != endpoint.listening.port() {
        endpoint.move_to(*port).map_err(|Failure { exit, .. }| {
            let text = format!(
                "port {port} is in use, and {} belongs to it: free the port, or choose one with -p",
                path.display()
            );
            Failure::new(exit, text)
        })?;
    }
    Ok(DataPlace::DefaultFolder(path.clone()))
}

/// Refuses data of format 1, and any replica in the folder that `-w` meant at that time.
pub(super) fn refuse_format1(place: &DataPlace, address: &Address) -> Result<(), Failure> {
    let Some(folder) = place.folder() else { return Ok(()) };
    let is_new_default =
        matches!(place, DataPlace::DefaultFolder(_)) && stored_class(folder).is_none();
    let old = address.as_ip().filter(|_| is_new_default);
    let old = old.map(|it| PathBuf::from(format!("concoord-{}-{}", it.ip(), it.port())));
    let refused = old.as_deref().into_iter().chain([folder]).try_for_each(format1::refuse_folder);
    refused.map_err(|error| Failure::new(Exit::Storage, error.to_string()))?;
    // A restore has converted that folder. The default one would begin an empty cluster.
    if let Some(old) = old.filter(|old| old.join("identity").exists()) {
        let text = format!("{0} holds a replica: start it with --data-dir {0}", old.display());
        return Err(Failure::new(Exit::Storage, text));
    }
    Ok(())
}
