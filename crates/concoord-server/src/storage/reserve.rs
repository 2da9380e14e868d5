//! Space that a replica keeps for itself, in case other files fill its disk.

use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use concoord_os::preallocate;
use rustix::process::{Resource, getrlimit};

use super::file_io::{size_and_free, write_zeros};

/// Enough for two segments of the log and a transaction. A small disk gives an eighth of itself.
const BYTES_MAX: u64 = 64 << 20;

/// The reserve leaves this much, for the small writes that don't borrow it.
const SLACK_BYTES: u64 = 256 << 10;

/// Never lent, so that a discard can write the new identity on a full disk.
const KEPT_BYTES: u64 = 256 << 10;

/// The log says at most this often that the reserve is in use.
const WARNING_INTERVAL: Duration = Duration::from_mins(1);

/// A preallocated file. It has no name, since older releases refuse a folder with an unknown file.
#[derive(Debug)]
pub(crate) struct Reserve {
    folder: PathBuf,
    file: Mutex<Option<File>>,
    warned_at: Mutex<Option<Instant>>,
}

impl Reserve {
    /// It is empty until the first [`Reserve::refill`].
    pub(super) fn new(folder: &Path) -> Self {
        Self { folder: folder.into(), file: Mutex::default(), warned_at: Mutex::default() }
    }

    pub(super) fn folder(&self) -> &Path {
        &self.folder
    }

    /// Takes as much of the missing space as is free. Returns the bytes of the reserve.
    pub(super) fn refill(&self) -> u64 {
        self.grow(&mut self.lock()).unwrap_or(0)
    }

    /// Frees all of the space. Loans and refills wait until the returned guard is dropped.
    #[must_use]
    pub(super) fn release(&self) -> impl Drop {
        let mut file = self.lock();
        file.take();
        file
    }

    /// Runs `write`. If the disk is full, runs it again with the space of the reserve, and then takes
    /// back the rest. So a program that keeps writing has only that moment to get any of it.
    pub(super) fn lend<T, E>(
        &self,
        is_full: impl FnOnce(&E) -> bool,
        write: impl Fn() -> Result<T, E>,
    ) -> Result<T, E> {
        let result = write();
        if !result.as_ref().is_err_and(is_full) {
            return result;
        }
        let mut file = self.lock();
        if !file.as_ref().is_some_and(shrink_for_loan) {
            return result;
        }
        let result = write();
        drop(self.grow(&mut file));
        result.inspect(|_| self.warn())
    }

    fn warn(&self) {
        let mut warned_at = self.warned_at.lock().unwrap_or_else(PoisonError::into_inner);
        if warned_at.is_none_or(|at| at.elapsed() > WARNING_INTERVAL) {
            *warned_at = Some(Instant::now());
            tracing::warn!(
                "the disk was full, so a write has used the reserve; until that is used up, the disk has space again"
            );
        }
    }

    fn grow(&self, file: &mut Option<File>) -> io::Result<u64> {
        let file = match file {
            Some(file) => &*file,
            None => file.insert(tempfile::tempfile_in(&self.folder)?),
        };
        let held = || file.metadata().map(|it| it.blocks() * 512);
        let (size, free) = size_and_free(&self.folder)?;
        // A file above the limit of the process would end it by a signal.
        let most =
            BYTES_MAX.min(size / 8).min(getrlimit(Resource::Fsize).current.unwrap_or(u64::MAX));
        let wanted = most.min(held()? + free.saturating_sub(SLACK_BYTES));
        if wanted > held()? {
            // Another program may be quicker. The next refill tries again.
            drop(allocate(file, wanted));
        }
        held()
    }

    fn lock(&self) -> MutexGuard<'_, Option<File>> {
        self.file.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Frees all but [`KEPT_BYTES`]. Returns false if the file has no more, or can't be shortened.
fn shrink_for_loan(file: &File) -> bool {
    let Ok(metadata) = file.metadata() else { return false };
    // After a failed preallocation, the file may have blocks beyond its length.
    let held = metadata.blocks() * 512;
    held > KEPT_BYTES && file.set_len(metadata.len().min(KEPT_BYTES)).is_ok()
}

/// Grows the file to `bytes`. Where the system can't preallocate, this writes zeros, which
/// makes each loan slower and gives other programs more time to take the space.
fn allocate(file: &File, bytes: u64) -> io::Result<()> {
    preallocate(file, bytes)?;
    write_zeros(file, file.metadata()?.len()..bytes)
}
