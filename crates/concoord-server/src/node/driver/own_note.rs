//! Notes the cluster of this replica beside its key file, where `concoord key client` looks for it.

use std::path::PathBuf;

use concoord_auth::{ClusterNote, HeldNote};
use concoord_protocol::view::ClusterId;

use crate::node::config::ReplicaConfig;

pub(super) struct OwnNote {
    key_file: PathBuf,
    address: String,
    folder: Option<PathBuf>,
    cluster: Option<ClusterId>,
    held: Option<HeldNote>,
}

impl OwnNote {
    pub(super) fn new(config: &ReplicaConfig) -> Self {
        Self {
            key_file: config.key_file.clone(),
            address: config.advertise.to_string(),
            folder: config.data_dir.clone(),
            cluster: None,
            held: None,
        }
    }

    /// Writes the note, unless it has this cluster already.
    pub(super) fn set(&mut self, cluster: ClusterId) {
        if self.cluster.replace(cluster) == Some(cluster) {
            return;
        }
        // The new note replaces only notes that are not held.
        drop(self.held.take());
        let (address, folder) = (self.address.clone(), self.folder.clone());
        let note = ClusterNote { cluster: cluster.0, address, folder, signer: None };
        match note.add_to(&self.key_file) {
            Ok(held) => self.held = Some(held),
            Err(error) => tracing::warn!(
                "give -b to `concoord key client`, since the cluster can't be noted for {}: {error}",
                self.key_file.display()
            ),
        }
    }
}
