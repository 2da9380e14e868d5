//! The driver's side of the history.

use std::cell::{Cell, RefCell};
use std::io;
use std::path::PathBuf;
use std::sync::atomic::Ordering;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, PoisonError};
use std::time::Duration;

use concoord_protocol::history::{Batch, Position};
use concoord_protocol::history_query::{HistoryUsage, Page};
use concoord_protocol::retention::Erasure;
use tokio::sync::{oneshot, watch};
use tokio::time::timeout;

use super::appender::{Appender, Figures, Records, ToAppender};
use super::scanner::{Scan, Selection};
use crate::storage::delete_history;

/// The default limit of the history in a data folder, and in memory.
const DISK_BYTES: u64 = 256 << 20;
const MEMORY_BYTES: u64 = 16 << 20;

/// The least limit. A smaller one is raised to this.
pub const HISTORY_BYTES_MIN: u64 = 256 << 10;

/// The driver collects this many bytes of records before it wakes the thread, unless a tick comes
/// first.
const COLLECTED_BYTES: usize = 64 << 10;

/// Maximum bytes of records that wait for the thread. Further ones are dropped.
const QUEUED_BYTES_MAX: usize = 32 << 20;

/// How long a checkpoint, or the end of the replica, waits for the history.
const SYNC_TIMEOUT: Duration = Duration::from_secs(1);

/// How long a checkpoint, or the end of the replica, waits for the history after an erasure.
///
/// A restart between the checkpoint and its end would delete the whole history.
const ERASURE_TIMEOUT: Duration = Duration::from_secs(30);

/// How long a query waits for the records that a slow method holds back.
const HELD_TIMEOUT: Duration = Duration::from_secs(2);

/// The driver's handle of the history. The threads end with it.
pub(crate) struct History {
    limit: u64,
    /// Records that the thread has not got yet.
    collected: RefCell<Records>,
    /// The first position that the core has not reported yet.
    until: watch::Sender<Position>,
    /// `until` at the last timeout of a query. No query waits while it is unchanged.
    stuck_at: Cell<Option<Position>>,
    figures: Arc<Figures>,
    appender: Sender<ToAppender>,
}

impl History {
    /// Starts the threads. Without a folder, the history is in memory. A `limit` of 0
    /// deletes it, and gives `None`. `lock_guard` is dropped after the last write.
    pub(crate) fn start(
        folder: Option<PathBuf>,
        limit: Option<u64>,
        keep: Option<Duration>,
        lock_guard: impl Send + 'static,
    ) -> io::Result<Option<Self>> {
        let limit = match limit {
            Some(0) => {
                folder.iter().for_each(|folder| delete_history(folder));
                return Ok(None);
            }
            Some(limit) => limit.max(HISTORY_BYTES_MIN),
            None if folder.is_some() => DISK_BYTES,
            None => MEMORY_BYTES,
        };
        let figures = Arc::new(Figures::default());
        let (appender, requests) = channel();
        let (scans, to_scan): (_, Receiver<Scan>) = channel();
        let shared = Arc::clone(&figures);
        let thread = |name: &str| std::thread::Builder::new().name(name.into());
        thread("history").spawn(move || {
            Appender::open(folder, limit, keep, shared).run(&requests, &scans);
            drop(lock_guard);
        })?;
        thread("history-reader").spawn(move || to_scan.into_iter().for_each(Scan::answer))?;
        let until = watch::Sender::new(Position::default());
        Ok(Some(Self {
            limit,
            collected: RefCell::default(),
            until,
            stuck_at: Cell::new(None),
            figures,
            appender,
        }))
    }

    /// Lets the records of this process go to the last file of an earlier process, if that file is small.
    /// Call this before the first record. A script may open its folder thousands of times, and each file
    /// takes a block of the disk.
    pub(crate) fn continue_last_file(&self) {
        self.send(ToAppender::ContinueLastFile);
    }

    /// Takes the next records of the core.
    pub(crate) fn append(&self, batch: &Batch) {
        if self.collected.borrow().until != batch.from {
            self.flush();
            self.collected.borrow_mut().from = batch.from;
        }
        let mut collected = self.collected.borrow_mut();
        collected.until = batch.until;
        collected.bytes.extend_from_slice(&batch.records);
        let is_enough = collected.bytes.len() >= COLLECTED_BYTES;
        drop(collected);
        if is_enough {
            self.flush();
        }
        self.until.send_replace(batch.until);
    }

    /// Passes on the collected records, and the time on which the clocks agree.
    pub(crate) fn tick(&self, agreed_ms: Option<u64>) {
        self.figures.agreed_ms.store(agreed_ms.unwrap_or(0), Ordering::Relaxed);
        self.flush();
    }

    /// Passes the collected records to the thread.
    pub(crate) fn flush(&self) {
        let mut collected = self.collected.borrow_mut();
        if collected.from == collected.until {
            return;
        }
        let bytes = Vec::with_capacity(collected.bytes.len());
        let empty = Records { from: collected.until, until: collected.until, bytes };
        let records = std::mem::replace(&mut *collected, empty);
        if self.figures.queued.load(Ordering::Relaxed) > QUEUED_BYTES_MAX {
            self.figures.failures.fetch_add(1, Ordering::Relaxed);
            return;
        }
        self.figures.queued.fetch_add(records.bytes.len(), Ordering::Relaxed);
        self.send(ToAppender::Append(records));
    }

    /// Returns a function for any thread that persists all flushed records. It blocks, but not for
    /// long if the disk hangs.
    pub(crate) fn syncer(&self) -> impl Fn() + Send + use<> {
        let (appender, figures) = (self.appender.clone(), Arc::clone(&self.figures));
        move || {
            let has_erasure = figures.has_erasure.swap(false, Ordering::SeqCst);
            let (done, synced) = channel();
            drop(appender.send(ToAppender::Sync(done)));
            if synced
                .recv_timeout(if has_erasure { ERASURE_TIMEOUT } else { SYNC_TIMEOUT })
                .is_err()
            {
                tracing::debug!("the history was not synced in time");
            }
        }
    }

    /// The replica continues alone from that position. Before a restart it may have recorded later
    /// entries that its log has lost. This blocks for a moment, since no later start would remove them.
    pub(crate) fn rewind(&self, end: Position) {
        self.flush();
        let (done, rewound) = channel();
        self.send(ToAppender::Rewind(end, done));
        if rewound.recv_timeout(SYNC_TIMEOUT).is_err() {
            tracing::debug!("the history was not rewound in time");
        }
    }

    pub(crate) fn erase(&self, erasure: Erasure) {
        self.send(ToAppender::Erase(erasure));
        self.figures.has_erasure.store(true, Ordering::SeqCst);
    }

    /// The disk is full: deletes old records, so that the log can continue.
    pub(crate) fn make_room(&self) {
        self.send(ToAppender::MakeRoom);
    }

    pub(crate) fn usage(&self) -> HistoryUsage {
        let Figures { bytes, complete, failures, .. } = &*self.figures;
        let [bytes, failures] = [bytes, failures].map(|it| it.load(Ordering::Relaxed));
        let (complete_from, complete_since_ms) =
            *complete.lock().unwrap_or_else(PoisonError::into_inner);
        HistoryUsage { limit: self.limit, bytes, complete_from, complete_since_ms, failures }
    }

    /// Waits a while for all records before `end`. Returns whether the history has them.
    pub(super) async fn reach(&self, end: Position) -> bool {
        let mut until = self.until.subscribe();
        let is_over = |until: &Position| *until >= end || self.stuck_at.get() == Some(*until);
        if timeout(HELD_TIMEOUT, until.wait_for(is_over)).await.is_err() {
            self.stuck_at.set(Some(*self.until.borrow()));
        }
        *self.until.borrow() >= end
    }

    /// Returns a page, or `None` if a thread has panicked.
    pub(super) async fn read(&self, selection: Selection) -> Option<Page> {
        self.flush();
        // Records that were dropped must show as a gap now, not only when others follow.
        let until = *self.until.borrow();
        let (reply, page) = oneshot::channel();
        self.send(ToAppender::Append(Records { from: until, until, bytes: Vec::new() }));
        self.send(ToAppender::Read(Box::new(selection), reply));
        page.await.ok()
    }

    fn send(&self, request: ToAppender) {
        // The replica continues if the thread has panicked.
        drop(self.appender.send(request));
    }

    /// Persists all records, and ends the threads.
    pub(crate) fn stop(&self) {
        self.flush();
        self.syncer()();
        self.send(ToAppender::Stop);
    }
}
