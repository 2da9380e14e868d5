//! A Unix socket for tasks, which is watched for writing only while it is full.
//!
//! tokio watches its own sockets for writing all the time. Linux then wakes the sender of each
//! message when the other end has read it.

use std::io::{self, Read, Write};
use std::net::{Shutdown, TcpStream};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::io::unix::AsyncFd;
use tokio::io::{Interest, ReadBuf};

/// How long a writer waits if the process lacks the file descriptor to watch its socket.
const RETRY_AFTER: Duration = Duration::from_millis(10);

/// The reading end.
#[derive(Debug)]
pub struct UnixReader(Arc<AsyncFd<TcpStream>>);

/// The writing end. Dropping it ends the stream.
#[derive(Debug)]
pub struct UnixWriter {
    socket: Arc<AsyncFd<TcpStream>>,
    is_full: AtomicBool,
}

/// Splits a Unix socket that does not block, wrapped in a `TcpStream`.
///
/// # Errors
/// If the runtime can't watch it.
pub fn split(socket: TcpStream) -> io::Result<(UnixReader, UnixWriter)> {
    let socket = Arc::new(watch(socket, Interest::READABLE)?);
    Ok((UnixReader(Arc::clone(&socket)), UnixWriter { socket, is_full: false.into() }))
}

#[expect(unsafe_code, reason = "tokio has no other way to choose the interest of a socket")]
fn watch(socket: TcpStream, interest: Interest) -> io::Result<AsyncFd<TcpStream>> {
    // SAFETY: The socket owns its file descriptor, and this module never replaces the socket.
    Ok(unsafe { AsyncFd::register_with_interest(socket, interest) }?)
}

impl UnixReader {
    pub(super) fn poll_read(
        &self,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        loop {
            let mut readiness = ready!(self.0.poll_read_ready(cx))?;
            let read =
                readiness.try_io(|socket| socket.get_ref().read(buffer.initialize_unfilled()));
            if let Ok(bytes) = read {
                buffer.advance(bytes?);
                // A short read has emptied the socket, so another system call would find nothing.
                if buffer.remaining() > 0 {
                    readiness.clear_ready();
                }
                return Poll::Ready(Ok(()));
            }
        }
    }
}

impl UnixWriter {
    pub(super) fn try_write(&self, bytes: &[u8]) -> io::Result<usize> {
        self.try_send(|mut socket| socket.write(bytes))
    }

    /// Calls `send` until the socket takes some bytes, and returns their number.
    ///
    /// # Errors
    /// Any error of `send` except [`io::ErrorKind::WouldBlock`].
    pub async fn send_with(
        &self,
        send: impl Fn(&TcpStream) -> io::Result<usize>,
    ) -> io::Result<usize> {
        loop {
            self.writable().await?;
            match self.try_send(&send) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                sent => return sent,
            }
        }
    }

    fn try_send(&self, send: impl FnOnce(&TcpStream) -> io::Result<usize>) -> io::Result<usize> {
        let written = send(self.socket.get_ref());
        let is_full = written.as_ref().is_err_and(|it| it.kind() == io::ErrorKind::WouldBlock);
        self.is_full.store(is_full, Relaxed);
        written
    }

    pub(super) async fn writable(&self) -> io::Result<()> {
        if !self.is_full.load(Relaxed) {
            tokio::task::coop::consume_budget().await;
            return Ok(());
        }
        // A file descriptor can be registered only once.
        let copy = self.socket.get_ref().try_clone();
        match copy.and_then(|copy| watch(copy, Interest::WRITABLE)) {
            Ok(watched) => watched.writable().await?.retain_ready(),
            Err(_) => tokio::time::sleep(RETRY_AFTER).await,
        }
        Ok(())
    }
}

impl Drop for UnixWriter {
    fn drop(&mut self) {
        // The other end may have closed the connection.
        drop(self.socket.get_ref().shutdown(Shutdown::Write));
    }
}

#[cfg(test)]
mod tests {
    use std::os::fd::OwnedFd;
    use std::os::unix::net::UnixStream;

    use tokio::io::AsyncReadExt;

    use super::*;
    use crate::transport::{AsyncStream, WriteHalf};

    fn pair() -> [AsyncStream; 2] {
        <[_; 2]>::from(UnixStream::pair().unwrap()).map(|socket| {
            socket.set_nonblocking(true).unwrap();
            AsyncStream::of_unix_socket(OwnedFd::from(socket).into()).unwrap()
        })
    }

    async fn write_all(writer: WriteHalf, mut bytes: &[u8]) -> io::Result<()> {
        while !bytes.is_empty() {
            match writer.try_write(bytes) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    writer.writable().await?;
                }
                written => bytes = &bytes[written?..],
            }
        }
        Ok(())
    }

    #[tokio::test]
    async fn more_than_the_socket_holds_arrives_in_order_and_then_the_end() {
        let [one, mut other] = pair();
        let sent: Vec<u8> = (0..1_000_000_u32).flat_map(u32::to_le_bytes).collect();
        let mut arrived = Vec::new();
        tokio::try_join!(write_all(one.writer, &sent), other.reader.read_to_end(&mut arrived))
            .unwrap();
        assert!(arrived == sent);
    }

    #[tokio::test]
    async fn full_socket_is_not_writable() {
        let [one, _other] = pair();
        while one.writer.try_write(&[0; 4096]).is_ok() {}
        assert!(tokio::time::timeout(RETRY_AFTER * 2, one.writer.writable()).await.is_err());
    }

    #[tokio::test]
    async fn writer_that_waits_fails_when_the_other_end_closes() {
        let ([one, other], sent) = (pair(), vec![0; 4 << 20]);
        let (written, ()) = tokio::join!(write_all(one.writer, &sent), async { drop(other) });
        assert!(written.is_err());
    }
}
