//! The thread that uploads checkpoints to the archive.
//!
//! At the leader, the thread uploads a point in each interval. From time to time it also does the
//! *upkeep*: it checks that no file of the current chain is missing, and deletes ("prunes") expired
//! points. At a follower, the thread *stands by*: it tracks the changes of the store, and tests its
//! access to the archive, so that it can continue the uploads if this replica becomes the leader.

use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::{Duration, Instant};

use concoord_archive::{
    Access, ArchiveError, Files, Interrupt, Location, Patient, StateFacts, Writer, probe,
    probe_cluster,
};
use concoord_auth::ClusterKey;
use concoord_core::format::durable::{Snapshot, SnapshotSummary};
use concoord_protocol::view::ClusterId;
use concoord_store::Head;

use super::problem::Problem;
use crate::node::config::ArchiveSpec;
use crate::storage::SharedStore;

/// Once in this many upload intervals, the leader checks that the current chain of backups is
/// complete and deletes expired chains. A follower tests its access to the archive equally often.
const UPKEEP_INTERVALS: u32 = 10;

/// A follower reports a problem if it finds no file of its cluster in the archive for this many
/// upload intervals, or for [`FIRST_FILE_TIMEOUT`] if that is longer.
const FIRST_FILE_INTERVALS: u32 = 2;
const FIRST_FILE_TIMEOUT: Duration = Duration::from_secs(15);

/// How long a stopping replica waits for the archive's thread to end. It waits because the thread
/// keeps the store open.
const END_TIMEOUT: Duration = Duration::from_secs(1);

enum Request {
    Upload(Upload),
    TakeOver(u64),
    StandBy(Option<ClusterId>),
    Stop,
}

/// A request to upload the latest checkpoint to the archive.
pub(super) struct Upload {
    pub(super) key: ClusterKey,
    pub(super) now_ms: u64,
    /// The time that counts as "now" when expired backups (points of the archive) are deleted.
    /// Unlike `now_ms`, it does not jump ahead with a wrong clock.
    pub(super) prune_ms: u64,
}

/// How an upload has ended.
pub(super) enum Report {
    Archived(u64),
    /// Nothing was uploaded, because the checkpoint was taken while an upgrade paused the calls.
    Paused,
    Failed,
}

/// The handle of the thread that writes the archive. Dropping the handle stops the thread.
pub(super) struct Uploader {
    requests: Sender<Request>,
    reports: Receiver<Report>,
    is_stopping: Arc<AtomicBool>,
    problem: Arc<Problem>,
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
                return Err(io::Error::new(
                    io::ErrorKind::StorageFull,
                    "the upload is too slow for the free space of the data folder",
                ));
            }
            Ok(())
        });
        let problem = Arc::new(Problem::new(spec.location.clone()));
        let expects_points = store.store.head().is_ok_and(|head| head.is_some());
        let thread = Thread {
            spec,
            store,
            interrupt,
            opened: None,
            has_worked: false,
            upkeep_at: Instant::now(),
            lacks_files_since: None,
            expects_points,
            was_busy: false,
            problem: Arc::clone(&problem),
            reporter,
        };
        std::thread::Builder::new().name("archive".into()).spawn(move || thread.run(&requested))?;
        Ok(Self { requests, reports, is_stopping, problem })
    }

    pub(super) fn upload(&self, upload: Upload) {
        drop(self.requests.send(Request::Upload(upload)));
    }

    pub(super) fn take_over(&self, term: u64) {
        drop(self.requests.send(Request::TakeOver(term)));
    }

    /// Tells the thread that this replica is not the leader, and should only check its access to
    /// the archive. `cluster` is `None` while the replica is still joining a cluster.
    pub(super) fn stand_by(&self, cluster: Option<ClusterId>) {
        drop(self.requests.send(Request::StandBy(cluster)));
    }

    pub(super) fn problem(&self) -> Option<String> {
        self.problem.get()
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
    /// The open archive; `None` until it has been opened with valid settings.
    opened: Option<Opened>,
    /// Whether any use of the archive has succeeded so far, which shows that the settings are
    /// right.
    has_worked: bool,
    upkeep_at: Instant,
    /// Since when this follower has found no file of its cluster in the archive.
    lacks_files_since: Option<Instant>,
    /// Whether the archive should already contain backups (points) of this cluster. This is true
    /// from a start with stored data until the first upload, which warns if the archive is empty.
    expects_points: bool,
    /// Whether the last test of the archive failed with a temporary error.
    was_busy: bool,
    problem: Arc<Problem>,
    /// Sends the result of each upload. This field must be dropped last: the closed channel tells
    /// [`Uploader`] that the thread has released the store.
    reporter: Sender<Report>,
}

struct Opened {
    files: Arc<dyn Files>,
    writer: Writer,
}

impl Thread {
    fn run(mut self, requests: &Receiver<Request>) {
        self.attempt(Self::probe);
        let mut waiting = requests.recv().ok();
        while let Some(request) = waiting {
            let next = requests.try_recv().ok();
            match request {
                Request::Upload(upload) => {
                    let mut report = Report::Failed;
                    self.attempt(|this| this.upload(&upload, &mut report));
                    drop(self.reporter.send(report));
                }
                Request::TakeOver(term) => {
                    self.upkeep_at = Instant::now();
                    if let Some(opened) = &mut self.opened {
                        opened.writer.take_over(term);
                    }
                }
                // Requests to stand by (to test the access to the archive as a follower) pile up
                // while a test of the archive is slow. Skip this one, since a newer request is
                // waiting.
                Request::StandBy(_) if next.is_some() => {}
                Request::StandBy(cluster) => self.attempt(|this| this.stand_by(cluster)),
                Request::Stop => return,
            }
            waiting = next.or_else(|| requests.recv().ok());
        }
    }

    /// Runs `work` on the archive, and records its failure as the current problem, or clears the
    /// problem after a success. A panic counts as a failure.
    fn attempt(&mut self, work: impl FnOnce(&mut Self) -> Result<(), ArchiveError>) {
        match catch_unwind(AssertUnwindSafe(|| work(self))) {
            Ok(Ok(())) => {
                self.has_worked = true;
                self.problem.set(None);
            }
            Ok(Err(ArchiveError::Files(error))) if error.kind() == io::ErrorKind::Interrupted => {}
            Ok(Err(ArchiveError::Store(error))) => self.store.report(&error),
            Ok(Err(error)) => {
                // S3 has never worked, so the region or endpoint in the AWS profile may be wrong.
                // Read the settings again next time, in case an operator has corrected them.
                if !self.has_worked && matches!(self.spec.location, Location::S3(..)) {
                    self.opened = None;
                }
                self.problem.set(Some(error.to_string()));
            }
            Err(_) => {
                self.opened = None;
                self.problem.set(Some("its thread has panicked".into()));
            }
        }
    }

    fn open(&mut self) -> io::Result<&mut Opened> {
        if let Some(opened) = self.opened.take() {
            return Ok(self.opened.insert(opened));
        }
        let files = self.spec.location.open(Arc::clone(&self.interrupt))?;
        let problem = Arc::clone(&self.problem);
        let patient = Patient {
            files: Arc::clone(&files),
            interrupt: Arc::clone(&self.interrupt),
            report: Box::new(move |error| problem.set(error.map(ToString::to_string))),
        };
        let writer = Writer::new(Box::new(patient), Arc::clone(&self.interrupt), self.spec.keep);
        Ok(self.opened.insert(Opened { files, writer }))
    }

    fn probe(&mut self) -> Result<(), ArchiveError> {
        if let Access::WriteOnly(error) = probe(&*self.open()?.files)? {
            tracing::warn!(
                "the archive {} can't be read with these keys ({error}): a restore needs keys that \
                 may read it, and each new leader uploads a full backup",
                self.spec.location
            );
        }
        Ok(())
    }

    /// Keeps a follower ready to take over the uploads. Tracks the changes of the store, and from
    /// time to time checks that this replica sees the leader's files and can write to the archive.
    fn stand_by(&mut self, cluster: Option<ClusterId>) -> Result<(), ArchiveError> {
        let store = self.store.store.clone();
        self.open()?.writer.stand_by(&store)?;
        let now = Instant::now();
        let has_problem = self.problem.get().is_some();
        let Some(cluster) = cluster else { return if has_problem { self.probe() } else { Ok(()) } };
        if now < self.upkeep_at && !has_problem {
            return Ok(());
        }
        let probed = probe_cluster(&*self.open()?.files, cluster);
        let is_busy = probed.as_ref().is_err_and(|it| it.kind() == io::ErrorKind::ResourceBusy);
        // A single temporary error is normal for S3, so report only the second error in a row.
        let was_busy = std::mem::replace(&mut self.was_busy, is_busy);
        if is_busy && !was_busy && !has_problem {
            return Ok(());
        }
        if probed?.is_some() {
            self.lacks_files_since = None;
            self.upkeep_at = now + UPKEEP_INTERVALS * self.spec.interval;
            return Ok(());
        }
        let patience = FIRST_FILE_TIMEOUT.max(FIRST_FILE_INTERVALS * self.spec.interval);
        if now < *self.lacks_files_since.get_or_insert(now) + patience {
            return if has_problem { self.probe() } else { Ok(()) };
        }
        Err(io::Error::other("this host sees none of the leader's files: is it mounted?").into())
    }

    /// Warns if the archive is a folder without any file of this cluster, although the replica has
    /// started with stored data. The folder may be an empty mount point whose disk is not mounted.
    fn warn_of_empty_folder(&mut self) -> Result<(), ArchiveError> {
        let Location::Folder(folder) = self.spec.location.clone() else { return Ok(()) };
        let Some(head) = self.store.store.head()? else { return Ok(()) };
        let cluster = facts_of(&head, 0).cluster;
        let listed = self.open()?.files.list(&cluster.to_string());
        if listed.is_ok_and(|files| files.is_empty()) {
            tracing::warn!(
                "the archive {} has no point of this cluster, so it gets a full backup. If it \
                 should have some, check that it is mounted",
                folder.display()
            );
        }
        Ok(())
    }

    /// Uploads the latest checkpoint, and then checks and prunes the archive if that is due.
    ///
    /// The result of the upload goes into `report`, separately from the returned error. So an
    /// upload still counts as done if only the pruning fails.
    fn upload(&mut self, upload: &Upload, report: &mut Report) -> Result<(), ArchiveError> {
        if self.expects_points {
            self.warn_of_empty_folder()?;
            self.expects_points = false;
        }
        let began = Instant::now();
        let had_problem = self.problem.get().is_some();
        let is_upkeep_due = began >= self.upkeep_at;
        let ArchiveSpec { location, interval, .. } = self.spec.clone();
        let store = self.store.store.clone();
        let writer = &mut self.open()?.writer;
        let mut write = |writer: &mut Writer| {
            *report = Report::Failed;
            let index = writer
                .write(&store, &upload.key, upload.now_ms, |head| facts_of(head, upload.now_ms))?;
            *report = index.map_or(Report::Paused, Report::Archived);
            Ok(())
        };
        let mut written = write(writer);
        // Check and prune the archive only if that is due and the upload has worked, or if the
        // previous attempt has failed. That failure may mean that the archive is full, and pruning
        // frees space.
        if !had_problem && (!is_upkeep_due || written.is_err()) {
            return written;
        }
        if written.is_ok() && !writer.check_chain()? {
            tracing::warn!("the archive {location} has lost a file, so it gets a full backup");
            written = write(writer);
        }
        let deadline = Instant::now() + interval / 4;
        let pruned = writer.prune(upload.prune_ms, || Instant::now() < deadline);
        written?;
        if pruned.map_err(|it| io::Error::new(it.kind(), format!("it can't be pruned: {it}")))? {
            self.upkeep_at = began + UPKEEP_INTERVALS * interval;
        }
        Ok(())
    }
}

fn facts_of(head: &Head, now_ms: u64) -> StateFacts {
    let summary =
        Snapshot::from(head.clone()).summary().expect("this replica has encoded the state");
    let SnapshotSummary { view, default_class: class, calls, time_ms, is_paused, .. } = summary;
    StateFacts {
        cluster: view.cluster,
        recovery_epoch: view.recovery_epoch,
        class,
        calls,
        // The time of a new cluster is 0 until its first call, so use the current time instead.
        time_ms: if time_ms == 0 { now_ms } else { time_ms },
        is_paused,
    }
}
