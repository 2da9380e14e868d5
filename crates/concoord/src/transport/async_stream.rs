//! A connection for tasks: a socket, or one in memory.

use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, ReadBuf};
use tokio::net::TcpStream;
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::task::coop;

use super::memory::{MemoryStream, PipeReader, PipeWriter};
use super::unix_socket::{self, UnixReader, UnixWriter};

/// Both directions of a connection.
#[derive(Debug)]
pub struct AsyncStream {
    /// The bytes that arrive.
    pub reader: ReadHalf,
    /// The bytes that are sent.
    pub writer: WriteHalf,
}

impl AsyncStream {
    /// Takes a Unix socket that does not block, wrapped in a `TcpStream`.
    ///
    /// # Errors
    /// If the runtime can't watch it.
    pub fn of_unix_socket(socket: std::net::TcpStream) -> io::Result<Self> {
        let (reader, writer) = unix_socket::split(socket)?;
        Ok(Self { reader: ReadHalf::Unix(reader), writer: WriteHalf::Unix(writer) })
    }
}

impl From<TcpStream> for AsyncStream {
    fn from(socket: TcpStream) -> Self {
        let (reader, writer) = socket.into_split();
        Self { reader: ReadHalf::Tcp(reader), writer: WriteHalf::Tcp(writer) }
    }
}

impl From<MemoryStream> for AsyncStream {
    fn from(MemoryStream { reader, writer }: MemoryStream) -> Self {
        Self { reader: ReadHalf::Memory(reader), writer: WriteHalf::Memory(writer) }
    }
}

/// The reading end of an [`AsyncStream`].
#[derive(Debug)]
pub enum ReadHalf {
    /// Of a TCP socket.
    Tcp(OwnedReadHalf),
    /// Of a Unix socket.
    Unix(UnixReader),
    /// Of a connection in memory.
    Memory(PipeReader),
}

impl AsyncRead for ReadHalf {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Tcp(socket) => Pin::new(socket).poll_read(cx, buffer),
            Self::Unix(socket) => socket.poll_read(cx, buffer),
            Self::Memory(pipe) => {
                // As with a socket, a task that always finds bytes must let other tasks run.
                let budget = ready!(coop::poll_proceed(cx));
                ready!(pipe.poll_read(cx, buffer.remaining(), |bytes| buffer.put_slice(bytes)));
                budget.made_progress();
                Poll::Ready(Ok(()))
            }
        }
    }
}

/// The writing end of an [`AsyncStream`].
#[derive(Debug)]
pub enum WriteHalf {
    /// Of a TCP socket.
    Tcp(OwnedWriteHalf),
    /// Of a Unix socket.
    Unix(UnixWriter),
    /// Of a connection in memory.
    Memory(PipeWriter),
}

impl WriteHalf {
    /// Writes as many bytes as the connection takes now.
    ///
    /// # Errors
    /// [`io::ErrorKind::WouldBlock`] if it takes none, and other errors if it is broken.
    pub fn try_write(&self, bytes: &[u8]) -> io::Result<usize> {
        match self {
            Self::Tcp(socket) => socket.try_write(bytes),
            Self::Unix(socket) => socket.try_write(bytes),
            Self::Memory(pipe) => pipe.try_write(bytes),
        }
    }

    /// Waits until the connection probably takes bytes.
    ///
    /// # Errors
    /// If the runtime is shutting down.
    pub async fn writable(&self) -> io::Result<()> {
        match self {
            Self::Tcp(socket) => socket.writable().await?,
            Self::Unix(socket) => socket.writable().await?,
            Self::Memory(pipe) => pipe.writable().await,
        }
        Ok(())
    }

    /// Returns the address of the other end. Only a TCP connection has one.
    #[must_use]
    pub fn peer_address(&self) -> Option<SocketAddr> {
        match self {
            Self::Tcp(socket) => socket.peer_addr().ok(),
            Self::Unix(_) | Self::Memory(_) => None,
        }
    }
}
