//! Repeats requests to an archive that fail temporarily.
//!
//! Providers of S3 consider occasional errors normal. A full backup or a restore may need thousands
//! of requests, so one such error must not abort it.

use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::thread::sleep;
use std::time::{Duration, Instant};

use bytes::Bytes;

use crate::files::{Files, Interrupt, POLL};

/// A request that still fails after this time is not repeated again.
const PATIENCE: Duration = Duration::from_mins(5);

/// The longest pause between two attempts. The pause doubles after each failure, up to this limit.
const PAUSE_MAX: Duration = Duration::from_secs(2);

/// If a request still fails after this time, its error is passed to the [`DelayReport`].
const REPORT_AFTER: Duration = Duration::from_secs(10);

/// A callback that reports long delays. It is called with the error while a request keeps failing,
/// and with `None` once that request has succeeded.
pub type DelayReport = Box<dyn Fn(Option<&io::Error>) + Send + Sync>;

/// Wraps the files of an archive, and repeats each request while it fails with
/// [`ErrorKind::ResourceBusy`], which means a temporary error.
pub struct Patient {
    /// The archive to which the requests are sent.
    pub files: Arc<dyn Files>,
    /// Is called during each pause between attempts. If it returns an error, the request fails with
    /// that error.
    pub interrupt: Interrupt,
    /// Is called when a request has been failing for a long time, and again when it succeeds.
    pub report: DelayReport,
}

impl Patient {
    fn repeat<T>(&self, request: impl Fn() -> io::Result<T>) -> io::Result<T> {
        let start = Instant::now();
        let mut pause = POLL;
        let mut is_reported = false;
        loop {
            let result = request();
            let Err(error) = &result else {
                if is_reported {
                    (self.report)(None);
                }
                return result;
            };
            if error.kind() != ErrorKind::ResourceBusy || start.elapsed() > PATIENCE {
                return result;
            }
            if start.elapsed() > REPORT_AFTER {
                (self.report)(Some(error));
                is_reported = true;
            }
            self.wait(pause)?;
            pause = PAUSE_MAX.min(2 * pause);
        }
    }

    fn wait(&self, pause: Duration) -> io::Result<()> {
        let end = Instant::now() + pause;
        while Instant::now() < end {
            (self.interrupt)()?;
            sleep(POLL);
        }
        Ok(())
    }
}

impl Files for Patient {
    fn put(&self, name: &str, content: Bytes) -> io::Result<()> {
        self.repeat(|| self.files.put(name, content.clone()))
    }

    fn get(&self, name: &str, bytes: u64) -> io::Result<Bytes> {
        self.repeat(|| self.files.get(name, bytes))
    }

    fn list(&self, folder: &str) -> io::Result<Vec<(String, u64)>> {
        self.repeat(|| self.files.list(folder))
    }

    fn delete(&self, name: &str) -> io::Result<()> {
        self.repeat(|| self.files.delete(name))
    }
}
