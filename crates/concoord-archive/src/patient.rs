//! Repeats requests that fail for a passing reason. Providers treat some errors as normal, and a full backup
//! or a restore may need thousands of requests.

use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::thread::sleep;
use std::time::{Duration, Instant};

use bytes::Bytes;

use crate::files::{Files, Interrupt, POLL};

/// How long one request is repeated.
const PATIENCE: Duration = Duration::from_mins(5);

/// The pause before each repetition doubles up to this.
const PAUSE_MAX: Duration = Duration::from_secs(2);

/// A delay is reported once it has lasted so long.
const REPORT_AFTER: Duration = Duration::from_secs(10);

/// Gets the error that delays a request, and `None` once that request has succeeded.
pub type DelayReport = Box<dyn Fn(Option<&io::Error>) + Send + Sync>;

/// Files whose requests are repeated while they fail with [`ErrorKind::ResourceBusy`].
pub struct Patient {
    /// Gets the requests.
    pub files: Arc<dyn Files>,
    /// Ends the repetitions.
    pub interrupt: Interrupt,
    /// Learns of long delays.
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
