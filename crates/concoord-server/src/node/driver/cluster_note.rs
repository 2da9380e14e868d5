//! Keeps the file up to date by which a later start finds this data folder.

use std::path::PathBuf;
use std::sync::Arc;

use concoord_core::replica::Replica;
use concoord_protocol::code::Code;
use concoord_protocol::view::ClusterId;

use crate::node::config::ReplicaConfig;
use crate::storage::FolderCluster;

/// Writes the [`FolderCluster`] of a folder.
pub(super) struct ClusterNote {
    folder: PathBuf,
    /// The built-in classes of `-o`. Each cluster has them all, so its state does not name them.
    built_in: Vec<String>,
    /// What the file describes.
    written: Option<(ClusterId, Arc<Code>)>,
    has_warned: bool,
}

impl ClusterNote {
    /// Returns `None` unless the replica has a default folder, or one that has been a default folder.
    pub(super) fn new(config: &ReplicaConfig) -> Option<Self> {
        let folder = config.data_dir.clone()?;
        let built_in = config.default_folder_for.clone();
        let built_in = built_in.or_else(|| FolderCluster::read(&folder).map(|_| Vec::new()))?;
        Some(Self { folder, built_in, written: None, has_warned: false })
    }

    /// Writes the file if the cluster or its code has changed. After a failure, the next call tries again.
    pub(super) fn follow(&mut self, replica: &Replica) {
        let (Some(id), code) = (replica.cluster(), replica.code()) else { return };
        if self.written.as_ref().is_some_and(|it| it.0 == id && Arc::ptr_eq(&it.1, code)) {
            return;
        }
        let classes = replica.class_names().chain(self.built_in.iter().cloned()).collect();
        match (FolderCluster { id, classes }).merge_into(&self.folder) {
            Ok(()) => self.written = Some((id, Arc::clone(code))),
            Err(_) if self.has_warned => {}
            Err(error) => {
                self.has_warned = true;
                let folder = self.folder.display();
                tracing::warn!("the names of the classes can't be written to {folder}: {error}");
            }
        }
    }
}
