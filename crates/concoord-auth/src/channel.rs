//! Encrypts and decrypts one connection, without owning its socket.
//!
//! The blocking client, the asynchronous client and the server use their sockets in different ways.
//! So they pass what they have read to [`Channel::receive`], and give [`Channel::send`] a function
//! that writes. The TLS handshake happens within these two calls.

use std::fmt;
use std::io::{self, BufRead, ErrorKind, Write};
use std::sync::Arc;

use bytes::{Buf, BufMut, BytesMut};
use rustls::{ClientConnection, Connection, ServerConfig, ServerConnection};

use crate::key::PublicKey;
use crate::tls;
use crate::token::{NO_TOKEN, Token};

/// Maximum bytes that are encrypted before the socket has taken the earlier ones.
const SEND_BYTES_MAX: usize = 64 << 10;

/// Maximum capacity of the output buffer of an idle channel.
const IDLE_BYTES_MAX: usize = 4 << 10;

/// One end of a connection. The default channel passes all bytes unchanged, as the replica's end of
/// a Unix socket does.
#[derive(Default)]
pub struct Channel {
    tls: Option<Box<Connection>>,
    /// The key that the other end must prove, if this is a TLS client.
    expected: Option<PublicKey>,
    /// Bytes for the socket that it has not taken yet.
    output: BytesMut,
}

impl Channel {
    /// Creates the client's end of a Unix socket. It sends the token first.
    #[must_use]
    pub fn unix_client(token: Option<&Token>) -> Self {
        Self { output: token.map_or(&NO_TOKEN[..], Token::wire).into(), ..Self::default() }
    }

    /// Creates the client's end of a TLS connection. It sends the token first, but only after the
    /// replica has proven its key.
    #[must_use]
    pub fn tls_client(token: &Token) -> Self {
        let (config, name) = tls::client_config(token);
        let client = ClientConnection::new(config, name).expect("the configuration is valid");
        let mut channel = Self::tls(client.into(), Some(token.replicas()));
        channel.encrypt(token.wire()).expect("the buffer has no limit");
        channel
    }

    /// Creates the replica's end of a TLS connection, with a [`tls::server_config`].
    #[must_use]
    pub fn tls_server(config: Arc<ServerConfig>) -> Self {
        Self::tls(ServerConnection::new(config).expect("the configuration is valid").into(), None)
    }

    fn tls(mut connection: Connection, expected: Option<PublicKey>) -> Self {
        // `send` passes at most `SEND_BYTES_MAX` at a time, so rustls needs no limit of its own.
        connection.set_buffer_limit(None);
        Self { tls: Some(Box::new(connection)), expected, output: BytesMut::new() }
    }

    /// Returns whether [`Channel::send`] must be called even without new data.
    #[must_use]
    pub fn has_output(&self) -> bool {
        !self.output.is_empty() || self.tls.as_ref().is_some_and(|tls| tls.wants_write())
    }

    /// Does one step of sending `data`, and returns how many of its bytes were taken; that may be
    /// none. Repeat it with the rest, until there is none and [`Channel::has_output`] is false.
    ///
    /// # Errors
    /// If `write`, which writes to the socket, fails. Then nothing of `data` was taken.
    pub fn send(
        &mut self,
        data: &[u8],
        write: impl FnOnce(&[u8]) -> io::Result<usize>,
    ) -> io::Result<usize> {
        // Send the token and the hello in one write: a replica that denies the token closes the
        // socket.
        if self.tls.is_none() && !self.output.is_empty() && !data.is_empty() {
            self.output.extend_from_slice(data);
            return Ok(data.len());
        }
        if !self.output.is_empty() {
            self.output.advance(nonzero(write(&self.output)?)?);
            // `try_reclaim` succeeds if the allocation is at least that large.
            if self.output.is_empty() && self.output.try_reclaim(IDLE_BYTES_MAX + 1) {
                self.output = BytesMut::new();
            }
            return Ok(0);
        }
        if self.tls.is_none() {
            return nonzero(write(data)?);
        }
        let part = data.get(..SEND_BYTES_MAX).unwrap_or(data);
        self.encrypt(part)?;
        Ok(part.len())
    }

    /// Appends the data to the output as TLS records. During the handshake, rustls holds it back.
    fn encrypt(&mut self, data: &[u8]) -> io::Result<()> {
        let Some(tls) = &mut self.tls else { return Ok(()) };
        tls.writer().write_all(data)?;
        while tls.wants_write() {
            tls.write_tls(&mut (&mut self.output).writer())?;
        }
        Ok(())
    }

    /// Decrypts bytes that have arrived at the socket, and appends the result to `data`. Afterwards
    /// there may be output, also after an error.
    ///
    /// # Errors
    /// [`ErrorKind::PermissionDenied`] if the other end is a replica with other keys, or poses as a
    /// replica. Other errors if it violates the protocol or has closed the connection.
    pub fn receive(&mut self, mut arrived: &[u8], data: &mut BytesMut) -> io::Result<()> {
        let Some(tls) = &mut self.tls else {
            data.extend_from_slice(arrived);
            return Ok(());
        };
        while !arrived.is_empty() {
            nonzero(tls.read_tls(&mut arrived)?)?;
            tls.process_new_packets().map_err(|error| tls::explain(&error, self.expected))?;
            let mut reader = tls.reader();
            while let Ok(decrypted @ [_, ..]) = reader.fill_buf() {
                data.extend_from_slice(decrypted);
                let bytes = decrypted.len();
                reader.consume(bytes);
            }
        }
        Ok(())
    }
}

/// Sockets and rustls take no more bytes once the connection is closed.
fn nonzero(bytes: usize) -> io::Result<usize> {
    if bytes == 0 { Err(ErrorKind::BrokenPipe.into()) } else { Ok(bytes) }
}

/// Omits the output, which may contain the token.
impl fmt::Debug for Channel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Channel").field("tls", &self.tls.is_some()).finish_non_exhaustive()
    }
}
