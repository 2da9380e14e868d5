//! A blocking TLS stream, and the keys of the tests.

use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::sync::LazyLock;

use bytes::{Buf, BytesMut};
use concoord_auth::{Channel, Credentials, KeyStore, Token};
use concoord_test::SOON;

/// The keys of the user who runs the tests. Tests that change keys use files of their own.
pub(crate) static KEYS: LazyLock<KeyStore> =
    LazyLock::new(|| KeyStore::load_or_create(&Credentials::find(None).path()).unwrap());

/// Signs a text such as `client web; call *` with the primary one of [`KEYS`].
pub(crate) fn token(identity: &str) -> Token {
    Token::sign(KEYS.ring().primary(), &identity.parse().unwrap()).unwrap()
}

pub(crate) struct TlsStream {
    pub(crate) socket: TcpStream,
    channel: Channel,
    decrypted: BytesMut,
    /// The bytes that were written to the socket, if a test records them.
    pub(crate) recorded: Option<Vec<u8>>,
}

impl TlsStream {
    /// Connects as an operator.
    pub(crate) fn connect(address: SocketAddr) -> io::Result<Self> {
        Ok(Self::new(TcpStream::connect(address)?, Channel::tls_client(&token("operator test"))))
    }

    /// The handshake happens during the first read.
    pub(crate) fn new(socket: TcpStream, channel: Channel) -> Self {
        socket.set_read_timeout(Some(SOON)).unwrap();
        socket.set_write_timeout(Some(SOON)).unwrap();
        socket.set_nodelay(true).unwrap();
        Self { socket, channel, decrypted: BytesMut::new(), recorded: None }
    }
}

impl Write for TlsStream {
    fn write(&mut self, data: &[u8]) -> io::Result<usize> {
        let mut rest = data;
        while !rest.is_empty() || self.channel.has_output() {
            rest.advance(self.channel.send(rest, |bytes| {
                self.recorded.iter_mut().for_each(|recorded| recorded.extend(bytes));
                self.socket.write_all(bytes).map(|()| bytes.len())
            })?);
        }
        Ok(data.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.write(&[]).map(drop)
    }
}

impl Read for TlsStream {
    fn read(&mut self, to: &mut [u8]) -> io::Result<usize> {
        let mut arrived = [0; 16 << 10];
        while self.decrypted.is_empty() {
            // If the other end has closed the connection, the read reports it.
            self.flush().unwrap_or(());
            match self.socket.read(&mut arrived)? {
                0 => break,
                bytes => self.channel.receive(&arrived[..bytes], &mut self.decrypted)?,
            }
        }
        (&mut self.decrypted).reader().read(to)
    }
}

/// Sends bytes. Returns what the replica sends until it closes the connection, which it must do.
pub(crate) fn exchange(mut stream: impl Read + Write, bytes: &[u8]) -> Vec<u8> {
    // The replica may close the connection without reading everything.
    stream.write_all(bytes).unwrap_or(());
    let mut back = Vec::new();
    if let Err(error) = stream.read_to_end(&mut back) {
        assert_eq!(error.kind(), io::ErrorKind::ConnectionReset);
    }
    back
}

/// Sends bytes without TLS. The replica must close the connection, after a TLS alert at most.
pub(crate) fn assert_plain_bytes_are_refused(address: SocketAddr, bytes: &[u8]) {
    let back = exchange(TlsStream::connect(address).unwrap().socket, bytes);
    assert!(matches!(back[..], [] | [0x15, _, _, 0, 2, _, _]), "{back:?}");
}

/// Sends bytes after an operator's token. The replica must close the connection without an answer.
pub(crate) fn assert_bytes_are_refused(address: SocketAddr, bytes: &[u8]) {
    assert_eq!(exchange(TlsStream::connect(address).unwrap(), bytes), b"");
}
