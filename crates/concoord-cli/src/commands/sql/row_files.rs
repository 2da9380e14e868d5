//! The temporary files that have the rows of the tables, one row in each line.
//!
//! The files have no names, so the kernel frees them when their last process ends, however it ends.
//! Python gets them as descriptors, through a socket.

use std::fs::File;
use std::io::{self, BufWriter, IoSlice, Write};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, BorrowedFd};

use rustix::net::{SendAncillaryBuffer, SendAncillaryMessage, SendFlags, sendmsg};

use crate::backup::transfer::BUFFER_BYTES;

pub(super) struct RowFile {
    /// The longest line. DuckDB needs a buffer of this size.
    pub(super) line_bytes_max: usize,
    writer: BufWriter<File>,
    /// The line that is being written.
    line: Vec<u8>,
}

impl RowFile {
    pub(super) fn new() -> io::Result<Self> {
        let writer = BufWriter::with_capacity(BUFFER_BYTES, tempfile::tempfile()?);
        Ok(Self { line_bytes_max: 0, writer, line: Vec::new() })
    }

    /// Adds the line that `write` creates.
    pub(super) fn add(
        &mut self,
        write: impl FnOnce(&mut Vec<u8>) -> io::Result<()>,
    ) -> io::Result<()> {
        self.line.clear();
        write(&mut self.line)?;
        self.line.push(b'\n');
        self.line_bytes_max = self.line_bytes_max.max(self.line.len());
        self.writer.write_all(&self.line)
    }

    pub(super) fn finish(self) -> io::Result<File> {
        Ok(self.writer.into_inner()?)
    }
}

/// Sends each file with a zero byte. `_client/sql/copied_tables.py` receives them.
pub(super) fn send(files: &[File], socket: BorrowedFd<'_>) -> io::Result<()> {
    for file in files {
        let descriptors = [file.as_fd()];
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
        let mut control = SendAncillaryBuffer::new(&mut space);
        control.push(SendAncillaryMessage::ScmRights(&descriptors));
        sendmsg(socket, &[IoSlice::new(&[0])], &mut control, SendFlags::empty())?;
    }
    Ok(())
}
