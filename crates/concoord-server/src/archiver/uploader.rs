//! The thread that writes and prunes the archive.

use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::time::{Duration, Instant};

use concoord_archive::{ArchiveError, Interrupt, StateFacts, Writer};
use concoord_auth::ClusterKey;
use concoord_core::format::durable::{Snapshot, SnapshotSummary};
use concoord_store::Head;

use crate::date::wall_ms;
use crate::node::config::ArchiveSpec;
use crate::storage::SharedStore;

/// The chain is checked, and old ones are pruned, once in so many intervals.
const UPKEEP_INTERVALS: u32 = 10;

/// How long the end of a replica waits for the thread, which has its store open.
const END_TIMEOUT: Duration = Duration::from_secs(1);

enum Request {
    Upload(ClusterKey),
    EndChain,
    Stop,
}

/// One of the first three ends an upload.
pub(super) enum Report {
    Archived(u64),
    /// The checkpoint is within the pause of an upgrade.
    Paused,
    Failed,
    Problem(Option<String>),
}

/// The handle of the thread, which ends with it.
pub(super) struct Uploader {
    requests: Sender<Request>,
    reports: Receiver<Report>,
    is_stopping: Arc<AtomicBool>,
}

impl Uploader {
    pub(super) fn start(spec: ArchiveSpec, store: SharedStore) -> io::Result<Self> {
        let ((requests, requested), (reporter, reports)) = (channel(), channel());
        let is_stopping = Arc::new(AtomicBool::new(false));
        let (stops, watched) = (Arc::clone(&is_stopping), store.clone());
        let interrupt: Interrupt = Arc::new(move || {
            if stops.load(Ordering::Relaxed) {
                return Err(io::ErrorKind::Interrupted.into());
            }
            if watched.wal_fills_disk() {
                return Err(io::Error::other(
                    "the upload is too slow for the free space of the data folder",
                ));
            }
            Ok(())
        });
        let thread = Thread {
            spec,
            store,
            interrupt,
            writer: None,
            upkeep_at: Instant::now(),
            problem: None,
            reporter,
        };
        std::thread::Builder::new().name("archive".into()).spawn(move || thread.run(&requested))?;
        Ok(Self { requests, reports, is_stopping })
    }

    pub(super) fn upload(&self, key: ClusterKey) {
        drop(self.requests.send(Request::Upload(key)));
    }

    pub(super) fn end_chain(&self) {
        drop(self.requests.send(Request::EndChain));
    }

    pub(super) fn take_report(&self) -> Option<Report> {
        self.reports.try_recv().ok()
    }
}

impl Drop for Uploader {
    fn drop(&mut self) {
        self.is_stopping.store(true, Ordering::Relaxed);
        drop(self.requests.send(Request::Stop));
        while self.reports.recv_timeout(END_TIMEOUT).is_ok() {}
    }
}

struct Thread {
    spec: ArchiveSpec,
    store: SharedStore,
    interrupt: Interrupt,
    /// `None` while this replica does not upload.
    writer: Option<Writer>,
    upkeep_at: Instant,
    problem: Option<String>,
    /// The last field: its end tells that the store is released.
    reporter: Sender<Report>,
}

impl Thread {
    fn run(mut self, requests: &Receiver<Request>) {
        self.attempt(Self::probe);
        loop {
            match requests.recv_timeout(self.spec.interval) {
                Ok(Request::Upload(key)) => {
                    let mut report = Report::Failed;
                    self.attempt(|this| this.upload(&key, &mut report));
                    drop(self.reporter.send(report));
                }
                Ok(Request::EndChain) => self.writer = None,
                Err(RecvTimeoutError::Timeout)
                    if self.writer.is_none() && self.problem.is_some() =>
                {
                    self.attempt(Self::probe);
                }
                Err(RecvTimeoutError::Timeout) => {}
                Ok(Request::Stop) | Err(RecvTimeoutError::Disconnected) => return,
            }
        }
    }

    /// Reports the outcome of some work, if that differs from the last one.
    fn attempt(&mut self, work: impl FnOnce(&mut Self) -> Result<(), ArchiveError>) {
        let problem = match catch_unwind(AssertUnwindSafe(|| work(self))) {
            Ok(Ok(())) => None,
            Ok(Err(ArchiveError::Files(error))) if error.kind() == io::ErrorKind::Interrupted => {
                return;
            }
            Ok(Err(ArchiveError::Store(error))) => return self.store.report(&error),
            Ok(Err(error)) => Some(error.to_string()),
            Err(_) => {
                self.writer = None;
                Some("its thread has panicked".into())
            }
        };
        let url = &self.spec.location;
        match &problem {
            _ if problem == self.problem => return,
            Some(problem) => tracing::error!("the archive {url} fails: {problem}"),
            None => tracing::info!("the archive {url} works again"),
        }
        self.problem.clone_from(&problem);
        drop(self.reporter.send(Report::Problem(problem)));
    }

    fn probe(&mut self) -> Result<(), ArchiveError> {
        Ok(self.spec.location.probe(Arc::clone(&self.interrupt))?)
    }

    /// Sets the report before the upkeep, whose failure does not undo the upload.
    fn upload(&mut self, key: &ClusterKey, report: &mut Report) -> Result<(), ArchiveError> {
        let (ArchiveSpec { location, interval, keep, .. }, began) = (&self.spec, Instant::now());
        let open = || location.open(Arc::clone(&self.interrupt));
        let writer = match &mut self.writer {
            Some(writer) => writer,
            None => self.writer.insert(Writer::new(open()?, Arc::clone(&self.interrupt), *keep)),
        };
        if self.problem.is_some() {
            // The credentials in a file may have changed.
            writer.replace_files(open()?);
        }
        let mut write = |writer: &mut Writer| {
            *report = Report::Failed;
            let index = writer.write(&self.store.store, key, wall_ms(), facts_of)?;
            *report = index.map_or(Report::Paused, Report::Archived);
            Ok(())
        };
        let mut written = write(writer);
        // After a failure, the next round does the upkeep in any case: the archive may be full.
        if self.problem.is_none() && (began < self.upkeep_at || written.is_err()) {
            return written;
        }
        if written.is_ok() && !writer.check_chain()? {
            tracing::warn!("the archive {location} has lost a file, so it gets a full backup");
            written = write(writer);
        }
        let deadline = Instant::now() + *interval / 4;
        let pruned = writer.prune(wall_ms(), || Instant::now() < deadline);
        written?;
        if pruned.map_err(|it| io::Error::new(it.kind(), format!("it can't be pruned: {it}")))? {
            self.upkeep_at = began + UPKEEP_INTERVALS * *interval;
        }
        Ok(())
    }
}

fn facts_of(head: &Head) -> StateFacts {
    let summary =
        Snapshot::from(head.clone()).summary().expect("this replica has encoded the state");
    let SnapshotSummary { view, default_class: class, calls, time_ms, is_paused, .. } = summary;
    StateFacts {
        cluster: view.cluster,
        recovery_epoch: view.recovery_epoch,
        class,
        calls,
        time_ms,
        is_paused,
    }
}
