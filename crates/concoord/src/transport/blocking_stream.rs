//! A connection for threads: a socket, or one in memory.

use std::future::poll_fn;
use std::io::{self, ErrorKind, Read, Write};
use std::net::{Shutdown, TcpStream};
use std::os::fd::AsFd;
use std::time::Duration;

use super::memory::{MemoryStream, block_on};

/// A connection whose reads and writes wait for a limited time. Then they fail with
/// [`ErrorKind::WouldBlock`] or [`ErrorKind::TimedOut`].
#[derive(Debug)]
pub(crate) enum BlockingStream {
    Socket { socket: TcpStream, timeout: Duration },
    Memory { stream: MemoryStream, timeout: Duration },
}

impl BlockingStream {
    pub(crate) fn of_socket(socket: TcpStream, timeout: Duration) -> io::Result<Self> {
        socket.set_nonblocking(false)?;
        socket.set_read_timeout(Some(timeout))?;
        socket.set_write_timeout(Some(timeout))?;
        Ok(Self::Socket { socket, timeout })
    }

    pub(crate) fn read(&self, buffer: &mut [u8]) -> io::Result<usize> {
        match self {
            Self::Socket { socket, timeout } => {
                concoord_os::wait_readable(socket.as_fd(), *timeout)?;
                (&*socket).read(buffer)
            }
            Self::Memory { stream, timeout } => read_memory(stream, buffer, *timeout),
        }
    }

    /// Reads without waiting. No other thread may use the stream meanwhile.
    pub(crate) fn try_read(&self, buffer: &mut [u8]) -> io::Result<usize> {
        match self {
            Self::Socket { socket, .. } => {
                let read = socket.set_nonblocking(true).and_then(|()| (&*socket).read(buffer));
                socket.set_nonblocking(false).and(read)
            }
            Self::Memory { stream, .. } => read_memory(stream, buffer, Duration::ZERO),
        }
    }

    pub(crate) fn write(&self, bytes: &[u8]) -> io::Result<usize> {
        match self {
            Self::Socket { socket, .. } => (&*socket).write(bytes),
            Self::Memory { stream, timeout } => {
                block_on(*timeout, stream.writer.writable());
                stream.writer.try_write(bytes)
            }
        }
    }

    /// Closes the connection, also for a thread in a read and for a forked child.
    pub(crate) fn shut_down(&self) {
        match self {
            // An error means that the connection is already closed.
            Self::Socket { socket, .. } => drop(socket.shutdown(Shutdown::Both)),
            Self::Memory { stream, .. } => stream.shut_down(),
        }
    }
}

fn read_memory(stream: &MemoryStream, buffer: &mut [u8], timeout: Duration) -> io::Result<usize> {
    let reading = poll_fn(|cx| {
        stream.reader.poll_read(cx, buffer.len(), |bytes| {
            buffer.split_at_mut(bytes.len()).0.copy_from_slice(bytes);
        })
    });
    block_on(timeout, reading).ok_or_else(|| ErrorKind::WouldBlock.into())
}
