//! Notes the cluster of this replica beside its key file. `concoord key client` looks for it there, and
//! so does a later start without `--data-dir`.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;

use concoord_auth::{ClusterNote, HeldNote};
use concoord_core::replica::Replica;
use concoord_protocol::code::Code;
use concoord_protocol::view::ClusterId;

use crate::node::config::ReplicaConfig;

pub(super) struct OwnNote {
    key_file: PathBuf,
    address: String,
    folder: Option<PathBuf>,
    /// False if a program starts this replica, and always names its folder.
    has_classes: bool,
    /// What the note describes.
    written: Option<(ClusterId, Arc<Code>)>,
    held: Option<HeldNote>,
}

impl OwnNote {
    pub(super) fn new(config: &ReplicaConfig) -> Self {
        Self {
            key_file: config.key_file.clone(),
            address: config.advertise.to_string(),
            folder: config.data_dir.clone(),
            has_classes: config.notes_members && config.data_dir.is_some(),
            written: None,
            held: None,
        }
    }

    /// Writes the note if the cluster or its code has changed.
    pub(super) fn follow(&mut self, replica: &Replica) {
        let Some(cluster) = replica.cluster() else { return };
        let code = replica.code();
        if self.written.as_ref().is_some_and(|it| it.0 == cluster && Arc::ptr_eq(&it.1, code)) {
            return;
        }
        self.written = Some((cluster, Arc::clone(code)));
        // The new note replaces only notes that are not held.
        drop(self.held.take());
        let note = ClusterNote {
            cluster: cluster.0,
            address: self.address.clone(),
            folder: self.folder.clone(),
            signer: None,
            classes: if self.has_classes {
                replica.class_names().collect()
            } else {
                BTreeSet::new()
            },
        };
        match note.add_to(&self.key_file) {
            Ok(held) => self.held = Some(held),
            Err(error) => tracing::warn!(
                "give -b to `concoord key client`, since the cluster can't be noted for {}: {error}",
                self.key_file.display()
            ),
        }
    }
}
