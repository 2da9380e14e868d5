//! The states that a worker is writing to the replica, most of them in a forked process.

use std::io::{self, PipeReader, Read};
use std::os::fd::{AsRawFd, OwnedFd};

use concoord_protocol::message::{SnapshotId, Written};
use pyo3::prelude::*;

/// Limit for one read of a status, in bytes. It is one sentence at most.
const STATUS_BYTES: usize = 4 << 10;

/// A state that is being written.
pub(super) struct Snapshot {
    pub(super) id: SnapshotId,
    /// Whether it contains the changes of a checkpoint.
    pub(super) has_changes: bool,
    /// The process that writes it; 0 if the worker has done so itself.
    process: i32,
    /// The pipe through which the writer reports its status.
    pub(super) pipe: PipeReader,
    status: Vec<u8>,
    /// Whether the writer has closed the pipe.
    pub(super) is_closed: bool,
}

impl Snapshot {
    /// Calls `write` with the descriptors for the state and for the status. It returns the process.
    pub(super) fn start<'py>(
        id: SnapshotId,
        to: &OwnedFd,
        write: impl FnOnce(i32, i32) -> PyResult<Bound<'py, PyAny>>,
    ) -> PyResult<Self> {
        let (pipe, writer) = io::pipe()?;
        let process = write(to.as_raw_fd(), writer.as_raw_fd())?.extract()?;
        Ok(Self { id, has_changes: false, process, pipe, status: vec![], is_closed: false })
    }

    /// Waits for the next part of the status.
    pub(super) fn read_status(&mut self) -> io::Result<()> {
        let mut buffer = [0; STATUS_BYTES];
        let count = self.pipe.read(&mut buffer)?;
        self.status.extend_from_slice(buffer.get(..count).unwrap_or_default());
        self.is_closed = count == 0 || self.status.len() > STATUS_BYTES;
        Ok(())
    }

    /// Whether it is written without a process, so that its status is there.
    pub(super) const fn is_written(&self) -> bool {
        self.process == 0
    }

    /// Waits for the end, and returns what was written.
    pub(super) fn finish(mut self, host: &Bound<'_, PyAny>) -> PyResult<Result<Written, String>> {
        while !self.is_closed {
            self.read_status()?;
        }
        let is_whole =
            self.is_written() || host.call_method1("reap", (self.process,))?.extract()?;
        Ok(match self.status.split_first() {
            Some((0, [has_sets, bytes @ ..])) if is_whole => {
                let bytes = bytes.try_into().map_or(u64::MAX, u64::from_le_bytes);
                Ok(Written { bytes, has_sets: *has_sets != 0 })
            }
            Some((1, why)) if is_whole => Err(String::from_utf8_lossy(why).into()),
            _ => Err("the process that wrote the state died".into()),
        })
    }
}
