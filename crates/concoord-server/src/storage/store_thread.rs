//! The thread that writes checkpoints to the store, and runs the jobs of comparisons and repairs. In between
//! it deletes unused tables, checks the records, and measures the disk. A replica without a data folder has one, too.

use std::cell::Cell;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::time::{Duration, Instant};

use concoord_core::reconcile::Job;
use concoord_core::replica::{DiskSpace, Event, StoreAction};
use concoord_protocol::platform::Platform;
use concoord_store::{Checkpoint, Import, ImportBatch, Store, StoreError, Summaries};
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};
use tokio::sync::watch;

use super::data_folder::{own_and_wal_bytes, store_bytes};
use super::discard::delete_discarded_for;
use super::file_io::{Kind, is_full, maybe_fail, size_and_free};
use super::reserve::Reserve;
use super::segment_allocator::RETRY;
use crate::fail_point::maybe_abort;
use crate::hosting::worker_secret::WorkerSecret;
use crate::node::inbox::Inbox;
use crate::task::Task;

/// The pause after each page of the check. So it reads at most 10,000 records or 10 MiB a second.
const PAGE_PAUSE: Duration = Duration::from_millis(100);

/// The pause between two checks of all records.
const CHECK_PAUSE: Duration = Duration::from_secs(600);

/// How often the thread looks for unused tables, and the pause before the first check.
const IDLE_PAUSE: Duration = Duration::from_secs(1);

/// How often an idle store gets the chance to overwrite deleted records.
const RELEASE_PAUSE: Duration = Duration::from_secs(10);

/// Only a view or a huge transaction makes the WAL longer than this.
const USUAL_WAL_BYTES: u64 = 32 << 20;

/// The store, and where any thread reports to the replica.
#[derive(Clone)]
pub(crate) struct SharedStore {
    pub(crate) store: Store,
    pub(crate) secret: WorkerSecret,
    /// The platform of the worker that reads this store. It is empty without a worker.
    pub(crate) platform: watch::Sender<Platform>,
    events: UnboundedSender<Event>,
    wal_fills_disk: Arc<AtomicBool>,
    /// `None` without a data folder.
    reserve: Option<Arc<Reserve>>,
}

impl SharedStore {
    /// Returns an empty store that reports to nobody.
    pub(crate) fn detached() -> Self {
        Self {
            store: Store::in_memory(),
            secret: WorkerSecret::default(),
            platform: watch::Sender::default(),
            events: unbounded_channel().0,
            wal_fills_disk: Arc::default(),
            reserve: None,
        }
    }

    /// Whether views must end: the WAL that they keep has outgrown half of the free space.
    pub(crate) fn wal_fills_disk(&self) -> bool {
        self.wal_fills_disk.load(Ordering::Relaxed)
    }

    /// Tells the replica of an error, unless the disk is only full.
    pub(crate) fn report(&self, error: &StoreError) {
        if !matches!(error, StoreError::Full(_)) {
            self.post(Event::StoreFailed(error.clone()));
        }
    }

    /// Starts the import of a snapshot from a peer.
    pub(crate) fn import(&self) -> Import {
        let shared = self.clone();
        Import::with_writer(self.store.clone(), move |batch| shared.write_imported(batch))
    }

    /// A failed import leaves free pages, which may fill the disk. The next import needs space for the WAL
    /// to reuse them, so a replica without a checkpoint borrows the reserve. Other replicas keep the reserve
    /// for their log, and use [`SharedStore::make_room`].
    fn write_imported(&self, batch: &ImportBatch<'_>) -> Result<(), StoreError> {
        let Some(reserve) = &self.reserve else { return batch.write() };
        let may_borrow = |error: &StoreError| {
            matches!(error, StoreError::Full(_))
                && matches!(self.store.head(), Ok(None))
                // Estimate whether the free pages hold the rest. Otherwise the file would grow into the reserve.
                && self.unused_bytes(reserve.folder()) >= batch.missing_bytes()
        };
        reserve.lend(may_borrow, || batch.write())
    }

    /// Returns the bytes in the files of the store that no record needs.
    fn unused_bytes(&self, folder: &Path) -> u64 {
        // The next write reports a failed store.
        self.store.disk_bytes().map_or(0, |used| store_bytes(folder).saturating_sub(used))
    }

    /// A snapshot has filled the disk after `received` bytes. Frees the old state, if that is larger than the
    /// `missing` bytes.
    pub(crate) fn make_room(&self, received: u64, missing: u64) -> io::Result<()> {
        let Some(folder) = self.reserve.as_deref().map(Reserve::folder) else { return Ok(()) };
        if delete_discarded_for(folder, missing) {
            return Ok(());
        }
        let tables = self.store.head().map_err(io::Error::other)?.map(|it| it.view.summaries().0);
        let records: u64 = tables.iter().flatten().map(|(_, table)| table.bytes).sum();
        // Free pages can make the files far larger than the records, and a snapshot can't use them while
        // the WAL has no space. Leave out the received records, which take at most twice their size.
        let files = own_and_wal_bytes(folder).0.saturating_sub(2 * received);
        if records.max(files) > missing {
            self.post(Event::StoreFailed(StoreError::Full("a snapshot does not fit".into())));
        }
        Ok(())
    }

    fn post(&self, event: Event) {
        // The replica may have ended.
        drop(self.events.send(event));
    }
}

/// The driver's handle of the thread, which ends with it.
pub(crate) struct StoreThread {
    pub(crate) shared: SharedStore,
    requests: Sender<StoreAction>,
    _forwarder: Task,
}

impl StoreThread {
    /// Starts the thread. It calls `prepare` before each checkpoint, and then `stored` with its index. A
    /// failure of `prepare` is a failure of the checkpoint.
    pub(crate) fn start(
        store: Store,
        (reserve, margin): (Option<Arc<Reserve>>, Option<u64>),
        prepare: impl Fn() -> io::Result<()> + Send + 'static,
        stored: impl Fn(u64) + Send + 'static,
        inbox: Inbox,
    ) -> io::Result<Self> {
        let (events, mut received) = unbounded_channel();
        let (requests, requested) = channel();
        let shared = SharedStore {
            store,
            secret: WorkerSecret::default(),
            platform: watch::Sender::default(),
            events,
            wal_fills_disk: Arc::default(),
            reserve,
        };
        let writer = Writer {
            shared: shared.clone(),
            margin,
            requests: requested,
            prepare: Box::new(prepare),
            released: Instant::now().into(),
        };
        std::thread::Builder::new().name("store".into()).spawn(move || writer.run(&stored))?;
        let forwarder = Task::spawn(async move {
            while let Some(event) = received.recv().await {
                inbox.post(event);
            }
        });
        Ok(Self { shared, requests, _forwarder: forwarder })
    }

    pub(crate) fn request(&self, action: StoreAction) {
        // If the thread has ended, it has reported the reason.
        drop(self.requests.send(action));
    }
}

struct Writer {
    shared: SharedStore,
    margin: Option<u64>,
    requests: Receiver<StoreAction>,
    prepare: Box<dyn Fn() -> io::Result<()> + Send>,
    released: Cell<Instant>,
}

impl Writer {
    fn run(self, stored: &dyn Fn(u64)) {
        let served = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| self.serve(stored)));
        let panicked = |_| Err(StoreError::Failed("its thread has panicked".into()));
        if let Err(error) = served.unwrap_or_else(panicked) {
            self.shared.report(&error);
        }
    }

    fn serve(&self, stored: &dyn Fn(u64)) -> Result<(), StoreError> {
        let store = self.shared.store.clone();
        let (mut delete_at, mut check_at) = (Instant::now(), Instant::now() + IDLE_PAUSE);
        loop {
            let idle = delete_at.min(check_at).saturating_duration_since(Instant::now());
            match self.requests.recv_timeout(idle) {
                Ok(StoreAction::Commit(checkpoint)) => self.commit(&checkpoint, stored)?,
                Ok(StoreAction::OpenView) => self.open_view()?,
                Ok(StoreAction::Run(job)) => self.run_job(job),
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => return Ok(()),
            }
            let start = Instant::now();
            if start >= delete_at {
                // It takes at most half of the time.
                let is_busy = self.delete_unused()?;
                self.measure(None);
                delete_at = Instant::now() + if is_busy { start.elapsed() } else { IDLE_PAUSE };
            }
            if start >= check_at {
                check_at = start + if store.verify_page()? { PAGE_PAUSE } else { CHECK_PAUSE };
            }
        }
    }

    fn open_view(&self) -> Result<(), StoreError> {
        let head = self.shared.store.head()?.expect("the core asks only after a checkpoint");
        self.shared.post(Event::View(head.into()));
        Ok(())
    }

    fn run_job(&self, job: Job) {
        self.shared.post(Event::JobFinished(job.run(&self.shared.store)));
    }

    /// Writes a checkpoint. Tries again while the disk is full.
    fn commit(&self, checkpoint: &Checkpoint, stored: &dyn Fn(u64)) -> Result<(), StoreError> {
        let mut was_full = false;
        let summaries = loop {
            let committed = self.write(|store| {
                (self.prepare)().map_err(|error| store_error(&error))?;
                commit(store, checkpoint)
            });
            self.measure(committed.as_ref().err());
            match committed {
                Err(error @ StoreError::Full(_)) if !std::mem::replace(&mut was_full, true) => {
                    tracing::error!("{error}; the log grows until there is space");
                }
                Err(StoreError::Full(_)) => {}
                committed => break committed?,
            }
            // Drafts that nobody needs may have the space.
            let is_deleting = self.delete_unused()?;
            match self.requests.recv_timeout(if is_deleting { Duration::ZERO } else { RETRY }) {
                Ok(StoreAction::OpenView) => self.open_view()?,
                Ok(StoreAction::Run(job)) => self.run_job(job),
                Ok(StoreAction::Commit(_)) => unreachable!("the core waits for each commit"),
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => return Ok(()),
            }
        };
        if was_full {
            tracing::info!("the store has space again");
        }
        maybe_abort("store::committed");
        stored(checkpoint.index);
        self.shared.post(Event::Stored((checkpoint.index, checkpoint.term), summaries));
        Ok(())
    }

    /// Frees some unused records. Returns whether it could: that needs some space, too.
    fn delete_unused(&self) -> Result<bool, StoreError> {
        match self.write(Store::delete_unused) {
            Err(StoreError::Full(_)) => Ok(false),
            deleted => deleted,
        }
    }

    fn write<T>(&self, write: impl Fn(&Store) -> Result<T, StoreError>) -> Result<T, StoreError> {
        let write = || write(&self.shared.store);
        let Some(reserve) = &self.shared.reserve else { return write() };
        reserve.lend(|error| matches!(error, StoreError::Full(_)), write)
    }

    /// Refills the reserve, and tells the replica of the space on the disk.
    fn measure(&self, commit_error: Option<&StoreError>) {
        let Some(reserve) = &self.shared.reserve else { return };
        if self.shared.wal_fills_disk() || self.released.get().elapsed() > RELEASE_PAUSE {
            // The next write reports an error that lasts.
            drop(self.write(Store::release_space));
            self.released.set(Instant::now());
        }
        let reserved = reserve.refill();
        // Some network file systems have no figures.
        let Ok((size @ 1.., free)) = size_and_free(reserve.folder()) else { return };
        let (free, (own, wal)) = (free + reserved, own_and_wal_bytes(reserve.folder()));
        // Emptying the WAL may take as much space again.
        self.shared.wal_fills_disk.store(wal > (free / 2).max(USUAL_WAL_BYTES), Ordering::Relaxed);
        // The next write or check reports a failed store.
        let Ok(store) = self.shared.store.disk_bytes() else { return };
        let left = (free + own).saturating_sub(store);
        self.shared.post(Event::DiskSpace(DiskSpace {
            size,
            free,
            store,
            left,
            margin: self.margin,
            is_store_waiting: matches!(commit_error, Some(StoreError::Full(_))),
        }));
    }
}

/// Writes a checkpoint, unless a fail point says otherwise.
pub(super) fn commit(store: &Store, checkpoint: &Checkpoint) -> Result<Summaries, StoreError> {
    maybe_fail("commit", Kind::Store).map_err(|error| store_error(&error))?;
    store.commit(checkpoint)
}

fn store_error(error: &io::Error) -> StoreError {
    let text = error.to_string();
    if is_full(error) { StoreError::Full(text) } else { StoreError::Failed(text) }
}
