//! The data folder of a durable replica.
//!
//! ```text
//!          persist, save
//! replica ───────────────▶ log writer ◀─── segments ───▶ segment allocator
//!    ▲                       │    ▲
//!    └─────── events ────────┘    └─────── snapshots ──▶ snapshot writer
//! ```
//!
//! Three threads write files, so that the log never waits for other disk operations:
//!
//! - The *log writer* writes and syncs log records ([`Persist`]), all pending ones at once.
//! - The *segment allocator* creates the next segment before it is needed, and deletes old ones.
//! - The *snapshot writer* writes snapshots, and deletes old ones.
//!
//! Checkpoints go to the store, which has a thread of its own.
//!
//! `docs/design/storage.md` describes the files and the reasons for their format.

mod backup_eraser;
mod backup_file;
pub mod closed_folder;
mod cluster_file;
mod data_folder;
mod discard;
mod file_io;
#[doc(hidden)]
pub mod folder_watch;
mod identity_file;
mod kept_copies;
mod log_size;
mod log_writer;
mod messages;
mod partial_file;
mod recovery;
mod reserve;
mod segment_allocator;
mod snapshot_writer;
pub(crate) mod storage_error;
mod store_thread;
#[cfg(test)]
mod tests;

use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::time::{Duration, Instant};

use concoord_core::format::durable::{Persist, Recovered, Snapshot};
use concoord_core::journal::LastPartial;
use concoord_core::replica::stored_class_names;
use concoord_protocol::address::Address;
use concoord_protocol::view::ReplicaId;
use concoord_store::Store;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};

pub(crate) use self::backup_eraser::{BackupEraser, Unerasable};
pub use self::backup_file::{BackupFile, BackupFileError, BackupInput, BackupTables};
pub use self::cluster_file::FolderCluster;
pub use self::data_folder::{Aside, OPEN_FOLDER, create_folder, is_unlocked};
use self::data_folder::{CRASH_RECORD, DataFolder};
pub(crate) use self::data_folder::{Unlocked, delete_history, was_rebuilt, was_replaced};
use self::discard::delete_discarded;
pub(crate) use self::file_io::free_bytes;
pub use self::identity_file::FolderOwner;
use self::identity_file::Identity;
pub use self::kept_copies::{KeptBackup, KeptCopies, WrittenBackup, write_backup};
pub(crate) use self::log_size::LogSize;
use self::log_writer::LogWriter;
pub use self::messages::StorageEvent;
use self::messages::ToLogWriter;
use self::recovery::FolderState;
use self::reserve::Reserve;
use self::segment_allocator::SegmentAllocator;
use self::snapshot_writer::{SnapshotWriter, write_snapshot};
pub use self::storage_error::{StorageError, shell_word};
pub(crate) use self::store_thread::{SharedStore, StoreThread};

/// How long a stopping replica waits for pending disk operations.
const END_TIMEOUT: Duration = Duration::from_secs(1);

/// The same for a growing log, which must also shrink.
const SHRINK_TIMEOUT: Duration = Duration::from_secs(10);

/// How long a discarded replica may take to finish its pending disk operations.
const DISCARD_TIMEOUT: Duration = Duration::from_secs(10);

/// Returns the class of the default object, if the folder belongs to a member of a cluster.
pub fn stored_class(folder: &Path) -> Option<String> {
    let identity = Identity::parse(&Identity::read_text(folder).ok()?)?;
    (identity.used || !identity.rejoin.is_empty()).then_some(identity.owner.class)
}

/// The open data folder of a replica.
#[derive(Debug)]
pub struct Storage {
    identity: Identity,
    store: Store,
    log_size: LogSize,
    threads: Option<Threads>,
    events: UnboundedReceiver<StorageEvent>,
    /// Shared with the threads, the history and the store. Dropping the last reference unlocks it.
    folder: Arc<DataFolder>,
}

#[derive(Debug)]
struct Threads {
    log_writer: Sender<ToLogWriter>,
    stopping: Arc<AtomicBool>,
    /// Disconnected when all threads have ended.
    ended: Receiver<()>,
    end_timeout: Duration,
}

impl Storage {
    /// Opens the folder, or creates it. Returns the persisted state, or `None` if there is none and
    /// the replica starts as a new one.
    ///
    /// # Errors
    /// If the folder belongs to another replica, is damaged or can't be used.
    pub fn open(
        folder: &Path,
        owner: FolderOwner,
    ) -> Result<(Self, Option<Recovered>), StorageError> {
        Self::open_sized(folder, owner, LogSize::Fixed)
    }

    /// As [`Storage::open`], with a choice of the log's size.
    pub(crate) fn open_sized(
        folder: &Path,
        owner: FolderOwner,
        log_size: LogSize,
    ) -> Result<(Self, Option<Recovered>), StorageError> {
        #[cfg(feature = "failpoints")]
        set_up_fail_points();
        crate::old_versions::format1::refuse_folder(folder)?;
        let folder = Arc::new(DataFolder::open(folder)?);
        let mut identity = folder.identify(&owner)?;
        folder.resume_discard(identity.used)?;
        let mut found = None;
        if identity.used {
            let store = recovery::open_store(&folder, &identity)?;
            let state = recovery::recover(&folder, &identity, &store)?;
            found = state.recovered.is_some().then_some((store, state));
        }
        let (store, mut state) = if let Some(found) = found {
            // The replica has state of its own, which replaces that of a discarded one.
            delete_discarded(folder.path()).map_err(|error| folder.failed(error))?;
            found
        } else {
            if identity.used {
                // The replica may have voted, but has no snapshot. Its log is deleted below, with
                // its votes, so it must start again under a new id.
                identity = folder.create_identity(&owner, &identity.rejoin)?;
            }
            recovery::clear(&folder)?;
            (recovery::open_store(&folder, &identity)?, FolderState::new(&identity))
        };
        let recovered = state.recovered.take();
        let (threads, events) = Threads::start(&folder, &identity, &store, state, log_size)?;
        Ok((Self { identity, store, log_size, threads: Some(threads), events, folder }, recovered))
    }

    /// Returns the id of the replica. It stays the same after a restart.
    #[must_use]
    pub const fn replica(&self) -> ReplicaId {
        self.identity.wal.replica
    }

    /// Persists log records. [`StorageEvent::Persisted`] confirms it.
    pub fn persist(&self, persist: Persist) {
        self.send(ToLogWriter::Persist(persist));
    }

    /// Persists a snapshot. [`StorageEvent::Saved`] confirms it. Then the log entries and snapshots
    /// that it replaces are deleted.
    pub fn save(&self, snapshot: Snapshot) {
        self.send(ToLogWriter::Save(snapshot));
    }

    /// Replaces the last checkpoint by another state at the same index, in one atomic step. Call it
    /// before the replica runs.
    pub(crate) async fn replace_checkpoint(&self, snapshot: Snapshot) -> Result<(), StorageError> {
        let folder = Arc::clone(&self.folder);
        let store = self.store.clone();
        let owner = self.identity.owner.clone();
        let write =
            move || write_snapshot(&folder, &store, &owner, &snapshot, &AtomicBool::new(false));
        let written = tokio::task::spawn_blocking(write).await.expect("writing does not panic");
        written.map_err(|error| self.folder.failed(error))
    }

    /// Reads the segment with the persisted entry at that index. [`StorageEvent::Read`] answers.
    pub fn read(&self, index: u64) {
        self.send(ToLogWriter::Read(index));
    }

    /// Returns the next event. This function is cancel-safe.
    pub async fn next(&mut self) -> StorageEvent {
        match self.events.recv().await {
            Some(event) => event,
            // The threads have ended after they sent the reason.
            None => std::future::pending().await,
        }
    }

    /// Returns the store in the folder.
    #[must_use]
    pub const fn store(&self) -> &Store {
        &self.store
    }

    /// Returns a function to call with the index of each checkpoint in that store. The log entries and
    /// snapshots that it replaces are then deleted.
    pub fn truncator(&self) -> impl Fn(u64) + Send + use<> {
        let log_writer = self.threads.as_ref().map(|threads| threads.log_writer.clone());
        move |index| {
            if let Some(log_writer) = &log_writer {
                // If the thread has ended, it has sent the reason as an event.
                drop(log_writer.send(ToLogWriter::Checkpointed(index)));
            }
        }
    }

    pub(crate) fn reserve(&self) -> Arc<Reserve> {
        Arc::clone(&self.folder.reserve)
    }

    /// Returns a value that keeps the folder locked.
    pub(crate) fn lock_guard(&self) -> impl Send + use<> {
        Arc::clone(&self.folder)
    }

    /// The path of the folder.
    pub(crate) fn path(&self) -> &Path {
        self.folder.path()
    }

    /// The path of the folder for the history of this replica.
    pub(crate) fn history(&self) -> PathBuf {
        self.folder.history(&self.identity)
    }

    /// The path of the file in which the replica records calls that kill it.
    pub(crate) fn crash_record(&self) -> PathBuf {
        self.path().join(CRASH_RECORD)
    }

    /// Reads the changes of the last partial checkpoint, and keeps later ones.
    pub(crate) fn last_partial(&self) -> io::Result<LastPartial> {
        partial_file::open(&self.folder, self.replica())
    }

    /// Members of the cluster that the replica must join again, if it discarded its state.
    #[must_use]
    pub fn rejoin(&self) -> &[Address] {
        &self.identity.rejoin
    }

    /// Discards the state of the replica. From now on the folder belongs to a new replica.
    ///
    /// Pending requests get no answer. The new replica only knows `rejoin`: it joins the cluster of
    /// these replicas, however it is started. The old state is set aside, and deleted when the new
    /// replica has persisted the state of the cluster, or needs the space for that.
    ///
    /// # Errors
    /// If the disk fails. The folder then completely belongs to either the old or the new replica.
    pub fn discard(&mut self, rejoin: &[Address]) -> Result<(), StorageError> {
        if self.threads.take().is_some_and(|threads| !threads.end(DISCARD_TIMEOUT)) {
            // A thread that still runs could write data of the old replica.
            return Err(self.folder.failed(io::ErrorKind::TimedOut.into()));
        }
        // Held to the end, so that the old store's thread can't take the space back.
        // A loan in this function would therefore deadlock.
        let _released = self.folder.reserve.release();
        self.folder.begin_discard()?;
        self.identity = self.folder.create_identity(&self.identity.owner, rejoin)?;
        self.folder.finish_discard()?;
        recovery::clear(&self.folder)?;
        let state = FolderState::new(&self.identity);
        self.store = recovery::open_store(&self.folder, &self.identity)?;
        let (threads, events) =
            Threads::start(&self.folder, &self.identity, &self.store, state, self.log_size)?;
        self.threads = Some(threads);
        self.events = events;
        Ok(())
    }

    pub(crate) fn unlocked(&self) -> Unlocked {
        Unlocked(self.folder.unlocked.subscribe())
    }

    fn send(&self, message: ToLogWriter) {
        if let Some(threads) = &self.threads {
            // If the thread has ended, it has sent the reason as an event.
            drop(threads.log_writer.send(message));
        }
    }
}

/// Moves the content of a data folder to a new folder inside it, and returns that folder.
/// The replica then starts as a new one.
///
/// # Errors
/// If the data folder does not exist, is in use, or contains files that no replica writes.
pub fn set_aside(folder: &Path, why: Aside) -> Result<PathBuf, StorageError> {
    if !folder.is_dir() {
        return Err(StorageError::new(folder, " can't be used: there is no such folder"));
    }
    DataFolder::open(folder)?.set_aside(why)
}

impl Threads {
    fn start(
        folder: &Arc<DataFolder>,
        identity: &Identity,
        store: &Store,
        state: FolderState,
        log_size: LogSize,
    ) -> Result<(Self, UnboundedReceiver<StorageEvent>), StorageError> {
        let stopping = Arc::new(AtomicBool::new(false));
        let (events_tx, events_rx) = unbounded_channel();
        // The other two threads send their results to the log writer.
        let (log_tx, log_rx) = channel();
        let (snapshots_tx, snapshots_rx) = channel();
        let (segments_tx, segments_rx) = channel();
        let snapshot_writer = SnapshotWriter::new(
            Arc::clone(folder),
            store.clone(),
            &identity.owner,
            log_tx.clone(),
            events_tx.clone(),
            Arc::clone(&stopping),
        );
        let allocator =
            SegmentAllocator::new(Arc::clone(folder), log_tx.clone(), Arc::clone(&stopping));
        let others = (snapshots_tx, segments_tx);
        let log_writer = LogWriter::new(
            Arc::clone(folder),
            identity.clone(),
            (state, log_size),
            events_tx.clone(),
            others,
            Arc::clone(&stopping),
        )
        .map_err(|error| folder.failed(error))?;

        // Nothing is sent over these channels. Each disconnects when its last thread drops its end.
        let (running, ended) = channel();
        let (writer_running, others_ended) = channel();
        let allocator_running = writer_running.clone();
        let write_snapshots = move || {
            snapshot_writer.run(&snapshots_rx);
            drop(writer_running);
        };
        let allocate = move || {
            allocator.run(&segments_rx);
            drop(allocator_running);
        };
        let shared = (&events_tx, &running);
        spawn("log-writer", shared, move || log_writer.run(&log_rx, &others_ended))
            .and_then(|()| spawn("snapshot-writer", shared, write_snapshots))
            .and_then(|()| spawn("segment-alloc", shared, allocate))
            .map_err(|error| folder.failed(error))?;
        let end_timeout = if log_size == LogSize::Growing { SHRINK_TIMEOUT } else { END_TIMEOUT };
        Ok((Self { log_writer: log_tx, stopping, ended, end_timeout }, events_rx))
    }

    /// Stops the threads. Returns whether they have ended in time. If not, the disk hangs.
    fn end(&self, timeout: Duration) -> bool {
        self.stopping.store(true, Ordering::Relaxed);
        // The thread may have ended already.
        drop(self.log_writer.send(ToLogWriter::Stop));
        self.ended.recv_timeout(timeout) == Err(RecvTimeoutError::Disconnected)
    }
}

/// Starts a thread. It holds `running` until it has ended.
fn spawn(
    name: &str,
    (events, running): (&UnboundedSender<StorageEvent>, &Sender<()>),
    run: impl FnOnce() + Send + 'static,
) -> io::Result<()> {
    let (events, running) = (events.clone(), running.clone());
    std::thread::Builder::new().name(name.into()).spawn(move || {
        if catch_unwind(AssertUnwindSafe(run)).is_err() {
            let reason = "the thread that writes to the disk panicked".into();
            drop(events.send(StorageEvent::Failed(reason)));
        }
        // Last, because the data folder may be unlocked as soon as all threads have ended.
        drop(running);
    })?;
    Ok(())
}

impl Drop for Threads {
    fn drop(&mut self) {
        // The end of the process must not wait for a disk that hangs.
        if !self.end(self.end_timeout) {
            tracing::warn!(
                "stopping before the disk has finished its writes; no answered call depends on them"
            );
        }
    }
}

/// Reads the environment variable `FAILPOINTS` at the first call.
#[cfg(feature = "failpoints")]
fn set_up_fail_points() {
    use std::sync::OnceLock;
    static SCENARIO: OnceLock<()> = OnceLock::new();
    SCENARIO.get_or_init(|| std::mem::forget(fail::FailScenario::setup()));
}

impl FolderCluster {
    /// Opens a folder that lacks the file, and writes the file. Returns `None` if the folder has no objects.
    ///
    /// # Errors
    /// If the folder is in use, is damaged or can't be written.
    pub fn recover(folder: &Path) -> Result<Option<Self>, StorageError> {
        let identity = Identity::read_text(folder).ok().and_then(|text| Identity::parse(&text));
        let Some(owner) = identity.map(|it| it.owner).filter(|owner| !owner.witness) else {
            return Ok(None);
        };
        let found = Self::from_state(folder, owner)?;
        // The threads of the storage keep the folder locked until they end, and the caller may open it next.
        let deadline = Instant::now() + DISCARD_TIMEOUT;
        while !is_unlocked(folder) && Instant::now() < deadline {
            std::thread::sleep(Duration::from_millis(10));
        }
        Ok(found)
    }

    fn from_state(folder: &Path, owner: FolderOwner) -> Result<Option<Self>, StorageError> {
        let default_class = owner.class.clone();
        let (_storage, recovered) = Storage::open(folder, owner)?;
        let Some(recovered) = recovered else { return Ok(None) };
        let (id, mut classes) = stored_class_names(&recovered)
            .map_err(|error| StorageError::damaged(folder, &error.to_string()))?;
        classes.insert(default_class);
        let this = Self { id, classes };
        this.write(folder).map_err(|error| StorageError::io(folder, error))?;
        Ok(Some(this))
    }
}
