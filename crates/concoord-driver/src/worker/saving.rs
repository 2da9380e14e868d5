//! Writes a state or the changed records to a pipe that the replica reads. The worker does this
//! itself, or forks a process for it. A forked process reports its *status*, which says how the
//! writing has ended, through a second pipe.

use std::io::{self, BufWriter, PipeReader, PipeWriter, Read, Write};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};

use bytes::Bytes;
use concoord_protocol::message::{FromWorker, SnapshotId, Written};
use pyo3::prelude::*;

use crate::objects::records::Records;
use crate::objects::saver::Unsaved;
use crate::python::errors::describe;

/// Limit for the status that a forked process reports to the worker, in bytes. A status contains at
/// most one sentence.
const STATUS_BYTES: usize = 4 << 10;

/// The size of the buffer that combines small records into one write.
const BUFFER_BYTES: usize = 64 << 10;

/// The first byte of the status after a success. One byte for `has_sets` and eight bytes for the
/// written size follow.
const WRITTEN: u8 = 0;
/// The first byte of the status after a failure. The text of the reason follows.
const FAILED: u8 = 1;
/// The only byte of the status for [`Unsaved::NoLongerLarge`].
const NO_LONGER_LARGE: u8 = 2;

/// The data to write to the replica, or the reason why there is none.
pub(crate) enum Pickled<'a> {
    /// The records that have changed since the last checkpoint.
    Changes(&'a Records),
    State(Bytes),
    /// A pickled state of cluster version 1 that contains sets, whose order may change when they
    /// are loaded.
    StateWithSets(Bytes),
    Unsaved(Unsaved),
}

impl Pickled<'_> {
    pub(super) fn or_unpicklable(py: Python<'_>, result: PyResult<Self>) -> Self {
        result.unwrap_or_else(|error| {
            let reason = format!("the state can't be pickled: {}", describe(py, &error));
            Self::Unsaved(Unsaved::Failed(reason))
        })
    }
}

/// How the writing has ended: with the size of the written data, or with the reason for a failure.
pub(super) type Ended = Result<Written, Unsaved>;

/// Returns the message that tells the replica how the writing of a state has ended.
pub(super) fn answer(id: SnapshotId, ended: Ended) -> FromWorker {
    let written = match ended {
        Ok(written) => Ok(written),
        // Answer as if the state contained sets. That makes the replica ask for another checkpoint,
        // which is needed here too.
        Err(Unsaved::NoLongerLarge) => Ok(Written { bytes: 0, has_sets: true }),
        Err(Unsaved::Failed(reason)) => Err(shortened(reason).into()),
    };
    FromWorker::Snapshot(id, written)
}

fn shortened(mut reason: String) -> String {
    reason.truncate(reason.floor_char_boundary(STATUS_BYTES - 1));
    reason
}

pub(super) fn write(to: OwnedFd, pickled: Pickled<'_>) -> Ended {
    let has_sets = matches!(pickled, Pickled::StateWithSets(_));
    let mut pipe = PipeWriter::from(to);
    let sent = match pickled {
        Pickled::Changes(records) => {
            let mut buffered = BufWriter::with_capacity(BUFFER_BYTES, pipe);
            records.write_changes(&mut buffered).and_then(|bytes| buffered.flush().map(|()| bytes))
        }
        Pickled::State(state) | Pickled::StateWithSets(state) => {
            pipe.write_all(&state).map(|()| state.len())
        }
        Pickled::Unsaved(unsaved) => return Err(unsaved),
    };
    match sent {
        Ok(bytes) => Ok(Written { bytes: bytes as u64, has_sets }),
        Err(error) => Err(Unsaved::Failed(format!("the state can't be sent: {error}"))),
    }
}

/// A forked process that writes a state.
pub(super) struct Writer {
    id: SnapshotId,
    process: i32,
    /// The pipe through which the process reports whether the writing has succeeded.
    pipe: PipeReader,
    status: Vec<u8>,
    is_closed: bool,
}

impl Writer {
    pub(super) fn fork(
        py: Python<'_>,
        id: SnapshotId,
        write: impl FnOnce() -> Ended,
    ) -> PyResult<Self> {
        let os = py.import("os")?;
        let (pipe, mut status) = io::pipe()?;
        let process = os.call_method0("fork")?.extract()?;
        if process == 0 {
            let sent = status.write_all(&encode_status(write()));
            os.call_method1("_exit", (sent.is_err(),))?;
        }
        Ok(Self { id, process, pipe, status: vec![], is_closed: false })
    }

    pub(super) const fn id(&self) -> SnapshotId {
        self.id
    }

    /// Whether the process has sent its whole status, so that [`Writer::finish`] need not wait for
    /// it.
    pub(super) const fn is_closed(&self) -> bool {
        self.is_closed
    }

    /// Reads the next bytes of the process's status. Blocks until some arrive, or until the process
    /// closes the pipe.
    pub(super) fn read_status(&mut self) -> io::Result<()> {
        let mut buffer = [0; STATUS_BYTES];
        let count = self.pipe.read(&mut buffer)?;
        self.status.extend_from_slice(buffer.get(..count).unwrap_or_default());
        self.is_closed = count == 0 || self.status.len() > STATUS_BYTES;
        Ok(())
    }

    /// Waits until the process has exited, and returns how its writing has ended.
    pub(super) fn finish(mut self, py: Python<'_>) -> PyResult<Ended> {
        while !self.is_closed {
            self.read_status()?;
        }
        let waited = py.import("os")?.call_method1("waitpid", (self.process, 0))?;
        let (_, exit_status): (i32, i32) = waited.extract()?;
        Ok(decode_status(if exit_status == 0 { &self.status } else { &[] }))
    }
}

impl AsFd for Writer {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.pipe.as_fd()
    }
}

fn encode_status(ended: Ended) -> Vec<u8> {
    match ended {
        Ok(Written { bytes, has_sets }) => {
            [&[WRITTEN, has_sets.into()], &bytes.to_le_bytes()[..]].concat()
        }
        Err(Unsaved::Failed(reason)) => [&[FAILED], shortened(reason).as_bytes()].concat(),
        Err(Unsaved::NoLongerLarge) => vec![NO_LONGER_LARGE],
    }
}

fn decode_status(status: &[u8]) -> Ended {
    match status {
        [WRITTEN, has_sets, bytes @ ..] => {
            let bytes = bytes.try_into().map_or(u64::MAX, u64::from_le_bytes);
            Ok(Written { bytes, has_sets: *has_sets != 0 })
        }
        [FAILED, reason @ ..] => Err(Unsaved::Failed(String::from_utf8_lossy(reason).into())),
        [NO_LONGER_LARGE] => Err(Unsaved::NoLongerLarge),
        _ => Err(Unsaved::Failed("the process that wrote the state died".into())),
    }
}
