//! A Unix socket for requests that wait for their answers.

use std::io::{self, Read, Write};
use std::os::unix::net::UnixStream;

use rustix::event::{PollFd, PollFlags, poll};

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
