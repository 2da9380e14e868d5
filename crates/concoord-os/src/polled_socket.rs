//! A Unix socket for requests that wait for their answers.

use std::io::{self, Read, Write};
use std::os::fd::BorrowedFd;
use std::os::unix::net::UnixStream;
use std::time::Duration;

use rustix::event::{PollFd, PollFlags, Timespec, poll};

/// Waits until a read of the socket would not block. [`PolledSocket`] explains why.
///
/// # Errors
/// [`io::ErrorKind::WouldBlock`] after the timeout, and [`io::ErrorKind::Interrupted`] after a signal.
pub fn wait_readable(socket: BorrowedFd<'_>, timeout: Duration) -> io::Result<()> {
    // A timeout that is too long for the system never ends.
    let timeout = Timespec::try_from(timeout).ok();
    let ready = poll(&mut [PollFd::new(&socket, PollFlags::IN)], timeout.as_ref())?;
    if ready == 0 { Err(io::ErrorKind::WouldBlock.into()) } else { Ok(()) }
}

/// Waits in `poll` before each read. A thread that waits in the read itself is also woken when the other
/// end takes what it has sent, which doubles the wake-ups.
#[derive(Debug)]
pub struct PolledSocket(pub UnixStream);

impl Read for PolledSocket {
    fn read(&mut self, to: &mut [u8]) -> io::Result<usize> {
        poll(&mut [PollFd::new(&self.0, PollFlags::IN)], None)?;
        self.0.read(to)
    }
}

impl Write for PolledSocket {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
