//! Keeps the files up to date by which others find this replica's cluster and data.
//!
//! - The [`ClusterNote`] is beside the key file. `concoord key client` looks for it, and so does a later
//!   start that has lost its `--data-dir`.
//! - The [`FolderCluster`] is in a default folder. A later start chooses among such folders by it.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;

use concoord_auth::{ClusterNote, HeldNote};
use concoord_core::replica::Replica;
use concoord_protocol::code::Code;
use concoord_protocol::view::ClusterId;

use crate::node::config::ReplicaConfig;
use crate::storage::FolderCluster;

pub(super) struct FolderNotes {
    key_file: PathBuf,
    address: String,
    folder: Option<PathBuf>,
    /// Whether the folder is a default folder, or has been one.
    is_default_folder: bool,
    /// False if a program starts this replica, and always names its folder.
    may_be_looked_for: bool,
    /// The built-in classes of `-o`. Each cluster has them all, so its state does not name them.
    built_in: Vec<String>,
    /// What the files describe.
    noted: Option<(ClusterId, Arc<Code>)>,
    /// What the file of the folder still lacks.
    unwritten: Option<FolderCluster>,
    held: Option<HeldNote>,
    has_warned: bool,
}

impl FolderNotes {
    pub(super) fn new(config: &ReplicaConfig) -> Self {
        let folder = config.data_dir.clone();
        let was_default = folder.as_deref().and_then(FolderCluster::read).is_some();
        Self {
            key_file: config.key_file.clone(),
            address: config.advertise.to_string(),
            is_default_folder: config.has_default_folder || was_default,
            may_be_looked_for: config.notes_members && folder.is_some(),
            folder,
            built_in: config.given_built_in.clone(),
            noted: None,
            unwritten: None,
            held: None,
            has_warned: false,
        }
    }

    /// Writes the files if the cluster or its code has changed.
    pub(super) fn follow(&mut self, replica: &Replica) {
        let Some(id) = replica.cluster() else { return };
        let code = replica.code();
        if !self.noted.as_ref().is_some_and(|it| it.0 == id && Arc::ptr_eq(&it.1, code)) {
            self.noted = Some((id, Arc::clone(code)));
            let classes = replica.class_names().chain(self.built_in.iter().cloned()).collect();
            let cluster = FolderCluster { id, classes };
            self.note_beside_key_file(&cluster);
            self.unwritten = self.is_default_folder.then_some(cluster);
        }
        self.write_to_folder();
    }

    fn note_beside_key_file(&mut self, cluster: &FolderCluster) {
        // The new note replaces only notes that are not held.
        drop(self.held.take());
        let note = ClusterNote {
            cluster: cluster.id.0,
            address: self.address.clone(),
            folder: self.folder.clone(),
            signer: None,
            classes: if self.may_be_looked_for { cluster.classes.clone() } else { BTreeSet::new() },
        };
        match note.add_to(&self.key_file) {
            Ok(held) => self.held = Some(held),
            Err(error) => tracing::warn!(
                "give -b to `concoord key client`, since the cluster can't be noted for {}: {error}",
                self.key_file.display()
            ),
        }
    }

    /// After a failure, the next call tries again.
    fn write_to_folder(&mut self) {
        let (Some(cluster), Some(folder)) = (&self.unwritten, &self.folder) else { return };
        match cluster.clone().merge_into(folder) {
            Ok(()) => self.unwritten = None,
            Err(_) if self.has_warned => {}
            Err(error) => {
                self.has_warned = true;
                let folder = folder.display();
                tracing::warn!("the names of the classes can't be written to {folder}: {error}");
            }
        }
    }
}
