//! The keys of a running replica. The replica reloads them when its key file changes.

use std::cell::{Ref, RefCell};
use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;

use concoord_auth::tls::{ServerConfig, server_config};
use concoord_auth::{
    Channel, ClusterKey, KeyError, KeyFileError, KeyRing, KeyStore, Place, PublicKey,
};
use concoord_protocol::message::KeyChange;
use tokio::sync::watch;
use tokio::task::spawn_blocking;

use super::audit::AuditLog;

pub(crate) struct ReplicaKeys {
    store: RefCell<KeyStore>,
    /// The TLS configuration for the keys in `store`.
    tls: RefCell<Arc<ServerConfig>>,
    primary: watch::Sender<PublicKey>,
    audit: Rc<AuditLog>,
}

/// Why the key file was not changed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum KeyChangeError {
    #[error(transparent)]
    Key(#[from] KeyError),
    #[error("{0}. If the file is a mounted secret, edit the secret instead")]
    File(#[from] KeyFileError),
}

impl ReplicaKeys {
    /// Reads the key file, and creates it if it does not exist.
    pub(crate) fn open(path: &Path, audit: Rc<AuditLog>) -> Result<Self, KeyFileError> {
        let store = KeyStore::load_or_create(path)?;
        let keys = Self {
            tls: server_config(store.ring()).into(),
            primary: watch::Sender::new(store.ring().primary().public()),
            store: store.into(),
            audit,
        };
        keys.report();
        Ok(keys)
    }

    pub(crate) fn ring(&self) -> Ref<'_, KeyRing> {
        Ref::map(self.store.borrow(), KeyStore::ring)
    }

    /// Returns a future that ends once the primary key is another one than now.
    pub(crate) fn next_rotation(&self) -> impl Future<Output = ()> + use<> {
        let mut primary = self.primary.subscribe();
        let present = *primary.borrow();
        async move {
            if primary.wait_for(|key| *key != present).await.is_err() {
                std::future::pending::<()>().await;
            }
        }
    }

    /// Returns the channel for an accepted TCP connection.
    pub(crate) fn channel(&self) -> Channel {
        // A client that shares this key file may already use a key that was just added.
        self.reload();
        Channel::tls_server(Arc::clone(&self.tls.borrow()))
    }

    /// Reads the key file again if it has changed.
    pub(crate) fn reload(&self) {
        if let Err(error) = self.try_reload() {
            tracing::warn!("this replica keeps its previous keys: {error}");
        }
    }

    fn try_reload(&self) -> Result<(), KeyFileError> {
        let has_changed = self.store.borrow_mut().reload_if_changed()?;
        if has_changed {
            self.tls.replace(server_config(&self.ring()));
            self.primary.send_replace(self.ring().primary().public());
            self.report();
        }
        Ok(())
    }

    /// Persists a change of the key file and applies it. Returns a description without the secret.
    pub(crate) async fn change(&self, change: KeyChange) -> Result<String, KeyChangeError> {
        let path = self.store.borrow().path().to_owned();
        let edited = spawn_blocking(move || edit(&path, &change)).await;
        self.try_reload()?;
        let done = edited.expect("editing the file does not panic")?;
        Ok(format!("{done}; all its keys: {}", self.ids().join(", ")))
    }

    fn ids(&self) -> Vec<String> {
        self.ring().keys().map(|key| key.public().id()).collect()
    }

    fn report(&self) {
        let ids = self.ids();
        tracing::info!("keys in {}: {}", self.store.borrow().path().display(), ids.join(", "));
        self.audit.change("keys", &ids.into());
    }
}

fn edit(path: &Path, change: &KeyChange) -> Result<String, KeyChangeError> {
    // If the file was deleted, an edit would create one without the keys that are in use.
    let before = KeyStore::load(path)?;
    match change {
        KeyChange::Accept(text) => {
            let key: ClusterKey = text.parse()?;
            KeyStore::add(path, &key, Place::Last)?;
            Ok(format!("key {} is accepted", key.public().id()))
        }
        KeyChange::MakePrimary(text) => {
            let key: ClusterKey = text.parse()?;
            KeyStore::add(path, &key, Place::First)?;
            Ok(format!("key {} is the primary key", key.public().id()))
        }
        KeyChange::Remove(id) if before.ring().keys().all(|key| key.public().id() != *id) => {
            Ok(format!("key {id} is not in its key file"))
        }
        KeyChange::Remove(id) => {
            KeyStore::remove(path, id)?;
            Ok(format!("key {id} is removed"))
        }
    }
}
