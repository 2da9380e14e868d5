//! What a replica knows about all its workers: the page with their mark, the crash record, the
//! last partial checkpoint, and statistics.

use std::cell::RefCell;
use std::fs::File;
use std::io;
use std::os::fd::OwnedFd;
use std::path::Path;
use std::rc::Rc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use concoord_core::journal::{CrashRecord, LastPartial};
use concoord_os::SharedPage;
use concoord_protocol::activity::MigrationStatus;
use concoord_protocol::call::CallId;
use concoord_protocol::unit::{Mark, UnitKind};
use concoord_protocol::view::ReplicaId;

use super::crash_file::CrashFile;
use super::largest_objects::LargestObjects;
use super::statistics::Statistics;

/// How long a replica that stops waits to learn whether its worker is dying. The kernel frees the
/// memory of a process before it reports its end, and systemd may be faster.
const STOP_TIMEOUT: Duration = Duration::from_secs(1);
const STOP_POLL_INTERVAL: Duration = Duration::from_millis(10);

pub(crate) struct Monitor {
    file: File,
    /// Its counter is the last step that the replica has externalized.
    page: SharedPage,
    pub(super) record: Rc<RefCell<CrashRecord>>,
    pub(crate) last_partial: Rc<RefCell<LastPartial>>,
    pub(crate) statistics: RefCell<Statistics>,
    pub(crate) largest: RefCell<LargestObjects>,
    pub(crate) migration: Rc<RefCell<MigrationStatus>>,
}

impl Monitor {
    /// Returns one for a replica that remembers nothing after a restart.
    pub(crate) fn in_memory() -> io::Result<Self> {
        let file = concoord_os::anonymous_file()?;
        file.set_len(SharedPage::BYTES as u64)?;
        Self::with_page_in(file)
    }

    /// Continues from what the last process has left in that file.
    pub(crate) fn open(path: &Path, replica: ReplicaId) -> io::Result<Self> {
        let (file, evidence, progress) = CrashFile::open(path, replica)?;
        let this = Self::with_page_in(file.try_clone()?)?;
        let mark = this.mark().filter(|_| evidence.is_some());
        if evidence.is_none() {
            this.page.counter().store(0, Relaxed);
        }
        // Releases before 3.0 have left the ends of longer marks in the page.
        this.page.write(&[0; SharedPage::BYTES]);
        this.clear_mark();
        let externalized = progress.max(this.page.counter().load(Relaxed));
        let evidence = evidence.unwrap_or_default();
        this.record.replace(CrashRecord::open(Box::new(file), evidence, externalized, mark));
        Ok(this)
    }

    fn with_page_in(file: File) -> io::Result<Self> {
        Ok(Self {
            page: SharedPage::at_end_of(&file)?,
            file,
            record: Rc::default(),
            last_partial: Rc::default(),
            statistics: RefCell::default(),
            largest: RefCell::default(),
            migration: Rc::default(),
        })
    }

    /// Returns the file that a worker must map.
    pub(super) fn descriptor(&self) -> io::Result<OwnedFd> {
        self.file.try_clone().map(Into::into)
    }

    pub(super) fn mark(&self) -> Option<Mark> {
        Mark::decode(&self.page.read()?)
    }

    /// Returns the read or query that the worker is running.
    pub(crate) fn running_read(&self) -> Option<CallId> {
        let mark = self.mark()?;
        (mark.attempt.is_none() && mark.unit.kind != UnitKind::Saving).then_some(mark.call)
    }

    /// No worker may be running.
    pub(super) fn clear_mark(&self) {
        self.page.write(&[]);
    }

    /// The worker is replaced by one with other tables, or by none.
    pub(super) fn forget_worker(&self) {
        let mut statistics = self.statistics.borrow_mut();
        (statistics.running, statistics.failed_timers) = (None, 0);
        self.largest.take();
    }

    /// The replica is about to externalize all steps up to this one.
    pub(crate) fn record_progress(&self, step: u64, now: Duration) {
        // A write would make the kernel write the page to the disk, even in an idle cluster.
        if step > self.page.counter().load(Relaxed) {
            self.page.counter().store(step, Relaxed);
        }
        self.record.borrow_mut().record_progress(step, now);
    }

    /// Records that the replica stops. Its worker must still be supervised.
    pub(crate) async fn close(&self) {
        let (running, end) = (self.mark(), Instant::now() + STOP_TIMEOUT);
        while running.is_some() && self.mark() == running && Instant::now() < end {
            tokio::time::sleep(STOP_POLL_INTERVAL).await;
        }
        self.record.borrow_mut().stop();
        // This waits for its last write.
        drop(self.last_partial.take());
    }
}
