//! Writes a state to the replica, in this process or in a forked one.

use std::io::{self, PipeReader, PipeWriter, Read, Write};
use std::os::fd::OwnedFd;

use bytes::Bytes;
use concoord_protocol::message::{SnapshotId, Written};
use pyo3::prelude::*;

use crate::driver::errors::describe;

/// Limit for the status of a process, in bytes. It is one sentence at most.
const STATUS_BYTES: usize = 4 << 10;

/// A state and its [`Written::has_sets`], or the reason why there is none.
pub(super) type Pickled = Result<(Bytes, bool), String>;

pub(super) fn unpicklable(py: Python<'_>, error: &PyErr) -> String {
    format!("the state can't be pickled: {}", describe(py, error))
}

pub(super) fn write(to: OwnedFd, pickled: Pickled) -> Result<Written, String> {
    let cut =
        |reason: String| reason.split_at(reason.floor_char_boundary(STATUS_BYTES - 1)).0.to_owned();
    let (state, has_sets) = pickled.map_err(cut)?;
    PipeWriter::from(to)
        .write_all(&state)
        .map_err(|it| format!("the state can't be sent: {it}"))?;
    Ok(Written { bytes: state.len() as u64, has_sets })
}

/// A forked process that writes a state.
pub(super) struct Writer {
    pub(super) id: SnapshotId,
    process: i32,
    /// Brings its status: a zero byte, `has_sets` and the size; or a byte 1 and a reason.
    pub(super) pipe: PipeReader,
    status: Vec<u8>,
    pub(super) is_closed: bool,
}

impl Writer {
    pub(super) fn fork(
        py: Python<'_>,
        id: SnapshotId,
        to: OwnedFd,
        pickle: impl FnOnce() -> Pickled,
    ) -> PyResult<Self> {
        let (os, (pipe, mut status)) = (py.import("os")?, io::pipe()?);
        let process = os.call_method0("fork")?.extract()?;
        if process == 0 {
            let sent = status.write_all(&match write(to, pickle()) {
                Ok(it) => [&[0, it.has_sets.into()], &it.bytes.to_le_bytes()[..]].concat(),
                Err(reason) => [&[1], reason.as_bytes()].concat(),
            });
            os.call_method1("_exit", (sent.is_err(),))?;
        }
        Ok(Self { id, process, pipe, status: vec![], is_closed: false })
    }

    /// Waits for the next part of the status.
    pub(super) fn read_status(&mut self) -> io::Result<()> {
        let mut buffer = [0; STATUS_BYTES];
        let count = self.pipe.read(&mut buffer)?;
        self.status.extend_from_slice(buffer.get(..count).unwrap_or_default());
        self.is_closed = count == 0 || self.status.len() > STATUS_BYTES;
        Ok(())
    }

    /// Waits for the end, and returns what was written.
    pub(super) fn finish(mut self, py: Python<'_>) -> PyResult<Result<Written, String>> {
        while !self.is_closed {
            self.read_status()?;
        }
        let (_, code): (i32, i32) =
            py.import("os")?.call_method1("waitpid", (self.process, 0))?.extract()?;
        Ok(match (code, self.status.as_slice()) {
            (0, [0, has_sets, bytes @ ..]) => {
                let bytes = bytes.try_into().map_or(u64::MAX, u64::from_le_bytes);
                Ok(Written { bytes, has_sets: *has_sets != 0 })
            }
            (0, [1, reason @ ..]) => Err(String::from_utf8_lossy(reason).into()),
            _ => Err("the process that wrote the state died".into()),
        })
    }
}
