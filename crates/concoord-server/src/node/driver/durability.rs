//! What a replica keeps in its data folder, or in memory if it has none.

use std::io;
use std::rc::Rc;
use std::sync::Arc;

use concoord_core::format::durable::Recovered;
use concoord_core::replica::Replica;
use concoord_protocol::address::Address;
use concoord_protocol::view::ReplicaId;
use concoord_store::Store;
use tokio::sync::oneshot;

use crate::history::History;
use crate::hosting::monitor::Monitor;
use crate::node::config::ReplicaConfig;
use crate::node::inbox::Inbox;
use crate::node::run_error::RunError;
use crate::storage::{
    BackupEraser, FolderOwner, LogSize, Storage, StorageError, StorageEvent, StoreThread, Unlocked,
};

/// The data folder of a durable replica. It outlives the incarnations of the replica.
pub(crate) struct Disk {
    pub(super) storage: Option<Storage>,
    unlocked_tx: Option<oneshot::Sender<Unlocked>>,
}

impl Disk {
    /// Also returns a future that completes when the replica has ended, and its folder is unlocked.
    pub(crate) fn new() -> (Self, impl Future<Output = ()>) {
        let (unlocked_tx, unlocked) = oneshot::channel();
        (Self { storage: None, unlocked_tx: Some(unlocked_tx) }, async {
            if let Ok(unlocked) = unlocked.await {
                unlocked.wait().await;
            }
        })
    }

    /// Opens the data folder at the first start. Returns the persisted state, if there is any.
    pub(super) fn open(&mut self, config: &ReplicaConfig) -> Result<Option<Recovered>, RunError> {
        let Some(folder) = &config.data_dir else { return Ok(None) };
        let Some(unlocked_tx) = self.unlocked_tx.take() else {
            // An earlier incarnation opened the folder and has discarded its state.
            return Ok(None);
        };
        let owner =
            FolderOwner { class: config.object.class.clone(), witness: config.object.witness };
        let log_size = if config.stays_alone { LogSize::Growing } else { LogSize::Fixed };
        let mut opened = Storage::open_sized(folder, owner, log_size);
        if config.stays_alone {
            opened = opened.map_err(|error| error.for_folder(folder));
        }
        let (storage, recovered) = opened?;
        drop(unlocked_tx.send(storage.unlocked()));
        self.storage = Some(storage);
        Ok(recovered)
    }

    /// Starts the thread of the store. Without a data folder, each incarnation has a new store.
    pub(super) fn start_store(
        &self,
        history: Option<&History>,
        backups: Option<Arc<BackupEraser>>,
        margin: Option<u64>,
        inbox: &Inbox,
    ) -> io::Result<StoreThread> {
        let Some(storage) = &self.storage else {
            return StoreThread::start(
                Store::in_memory(),
                (None, None),
                || Ok(()),
                |_| {},
                inbox.clone(),
            );
        };
        // After a checkpoint, no restart produces the records and erasures before it again.
        let sync = history.map(History::syncer);
        let prepare = move || {
            sync.iter().for_each(|sync| sync());
            backups.as_deref().map_or(Ok(()), BackupEraser::extend_list)
        };
        let (store, reserve) = (storage.store().clone(), Some(storage.reserve()));
        StoreThread::start(store, (reserve, margin), prepare, storage.truncator(), inbox.clone())
    }

    pub(super) fn start_history(&self, config: &ReplicaConfig) -> io::Result<Option<Rc<History>>> {
        let limit = if config.object.witness { Some(0) } else { config.history_bytes };
        let (folder, lock_guard) =
            self.storage.as_ref().map(|it| (it.history(), it.lock_guard())).unzip();
        let history = History::start(folder, limit, config.history_keep, lock_guard)?;
        if config.stays_alone {
            history.iter().for_each(History::continue_last_file);
        }
        Ok(history.map(Rc::new))
    }

    pub(super) fn discard(&mut self, rejoin: &[Address]) -> Result<(), StorageError> {
        self.storage.as_mut().map_or(Ok(()), |storage| storage.discard(rejoin))
    }

    /// Returns the id of the replica. Without a data folder, each incarnation has a new one.
    pub(super) fn replica_id(&self) -> io::Result<ReplicaId> {
        match &self.storage {
            Some(storage) => Ok(storage.replica()),
            None => Ok(ReplicaId(random()?)),
        }
    }

    /// Returns where the state of the replica is stored: a folder, or `memory`.
    pub(super) fn location(&self) -> String {
        let Some(storage) = &self.storage else { return "memory".into() };
        let path = storage.path();
        std::path::absolute(path).unwrap_or_else(|_| path.into()).display().to_string()
    }

    /// Logs where the data is, and what was found in the data folder.
    pub(super) fn describe(&self, replica: &Replica, config: &ReplicaConfig) {
        if self.storage.is_none() {
            let limit = if config.takes_only_counters {
                ". It takes only counters. For other objects, use -w or --in-memory"
            } else {
                ""
            };
            tracing::info!(
                "no data folder: the data is in memory, and is lost when all replicas stop{limit}"
            );
            return;
        }
        let location = self.location();
        match replica.status_without_digest().view {
            Some(view) => {
                let index = replica.applied();
                tracing::info!("data folder {location}: entry {index} of cluster {}", view.cluster);
            }
            None => tracing::info!("data folder {location}: it holds no state yet"),
        }
    }

    pub(super) fn monitor(&self) -> io::Result<Monitor> {
        let Some(storage) = &self.storage else { return Monitor::in_memory() };
        let path = storage.crash_record();
        let monitor = Monitor::open(&path, storage.replica()).or_else(|error| {
            let path = path.display();
            tracing::warn!("calls that kill this replica can't be found: {path}: {error}");
            Monitor::in_memory()
        })?;
        match storage.last_partial() {
            Ok(last_partial) => *monitor.last_partial.borrow_mut() = last_partial,
            Err(error) => tracing::warn!("no partial checkpoint can be kept: {error}"),
        }
        Ok(monitor)
    }

    pub(super) fn storage(&self) -> &Storage {
        self.storage.as_ref().expect("only a durable replica asks for this")
    }

    /// Returns the next storage event. Without a data folder, it never returns.
    pub(super) async fn next(&mut self) -> StorageEvent {
        match &mut self.storage {
            Some(storage) => storage.next().await,
            None => std::future::pending().await,
        }
    }
}

pub(super) fn random() -> io::Result<u64> {
    getrandom::u64().map_err(io::Error::other)
}
