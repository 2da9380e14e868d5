//! Accepts connections of clients, peers and HTTP clients.
//!
//! The first byte of a connection tells the protocol. Clients and peers then send a hello. With it,
//! the listener passes the connection to [`Clients`] or [`IncomingPeers`]. It owns the tasks that
//! serve the connections.

use std::io;
use std::net::SocketAddr;
use std::os::fd::OwnedFd;
use std::rc::Rc;
use std::time::Duration;

use concoord::listen_on_same_host;
use concoord_core::limits::{CONNECTIONS_MAX, HANDSHAKE_TIMEOUT, HELLO_BYTES_MAX};
use concoord_core::protocol::{Hello, PREAMBLE, Welcome, read_message};
use rustix::process::{Resource, getrlimit};
use socket2::{SockRef, TcpKeepalive};
use tokio::net::{TcpListener, TcpStream, UnixListener};
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::clients::Clients;
use crate::connection::{Connection, ReadError, Reader};
use crate::http_endpoints;
use crate::peers::IncomingPeers;

/// File descriptors that are not used for accepted connections: they are for files, the worker,
/// connections to peers and the name server.
const SPARE_FILES: usize = 512;

/// Connections that are accepted beyond the maximum. Clients among them learn why they are refused,
/// and peers are served: clients must not be able to cut replicas off.
const SPARE_CONNECTIONS: usize = 64;

/// Pause when no connection can be accepted, because file descriptors or memory have run out.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// When and how often TCP checks whether the other end of an idle connection is still there.
const KEEPALIVE: TcpKeepalive = TcpKeepalive::new()
    .with_time(Duration::from_secs(60))
    .with_interval(Duration::from_secs(10))
    .with_retries(3);

/// The sockets at which a replica accepts connections.
pub(crate) struct Listener {
    tcp: TcpListener,
    /// For clients of this host. They use TCP if there is none.
    same_host: Option<UnixListener>,
    /// The address that clients know.
    address: SocketAddr,
}

impl Listener {
    /// Also listens for clients of the same host. If `tcp` listens on all addresses of the host,
    /// these clients use the `advertised` one.
    pub(crate) fn new(tcp: TcpListener, advertised: SocketAddr) -> io::Result<Self> {
        let mut address = tcp.local_addr()?;
        if address.ip().is_unspecified() {
            address = advertised;
        }
        let same_host = listen_on_same_host(address).and_then(UnixListener::from_std);
        if let Err(error) = &same_host {
            tracing::warn!("clients of this host use TCP, which is slower: {error}");
        }
        Ok(Self { tcp, same_host: same_host.ok(), address })
    }

    /// Returns the address at which other hosts connect.
    pub(crate) fn local_addr(&self) -> io::Result<SocketAddr> {
        self.tcp.local_addr()
    }

    /// Waits for a connection. Returns it with the address of the other end.
    async fn accept(&self) -> io::Result<(TcpStream, SocketAddr)> {
        let same_host = async {
            match &self.same_host {
                Some(listener) => listener.accept().await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            accepted = self.tcp.accept() => {
                let (stream, from) = accepted?;
                if let Err(error) = set_options(&stream) {
                    tracing::debug!("{from} has closed its connection: {error}");
                }
                Ok((stream, from))
            }
            accepted = same_host => {
                let (stream, _) = accepted?;
                // All streams are read and written alike, so the rest needs only one type.
                let stream = OwnedFd::from(stream.into_std()?);
                let stream = TcpStream::from_std(stream.into())?;
                Ok((stream, self.address))
            }
        }
    }
}

fn set_options(stream: &TcpStream) -> io::Result<()> {
    stream.set_nodelay(true)?;
    SockRef::from(stream).set_tcp_keepalive(&KEEPALIVE)
}

/// Accepts connections until it is dropped. Then the accepted connections end, too.
pub(crate) async fn accept(listener: Rc<Listener>, clients: Rc<Clients>, peers: Rc<IncomingPeers>) {
    let mut connections = JoinSet::new();
    let max = connections_max(getrlimit(Resource::Nofile).current);
    loop {
        tokio::select! {
            accepted = listener.accept() => match accepted {
                Ok((stream, from)) if connections.len() < max + SPARE_CONNECTIONS => {
                    let is_full = connections.len() >= max;
                    let clients = Rc::clone(&clients);
                    let peers = Rc::clone(&peers);
                    connections.spawn_local(serve(clients, peers, stream, from, is_full));
                }
                Ok((_, from)) => tracing::debug!("{from} is refused: too many connections"),
                Err(error) => {
                    tracing::warn!("a connection can't be accepted: {error}");
                    tokio::time::sleep(ACCEPT_PAUSE).await;
                }
            },
            Some(ended) = connections.join_next() => {
                // The panic of one task must not end the other connections.
                if let Err(error) = ended {
                    tracing::error!("a connection's task failed, please report this: {error}");
                }
            }
        }
    }
}

/// Returns the maximum number of connections if this process may open this many files.
fn connections_max(files: Option<u64>) -> usize {
    let files = files.map_or(usize::MAX, |files| usize::try_from(files).unwrap_or(usize::MAX));
    files.saturating_sub(SPARE_FILES).max(files / 2).min(CONNECTIONS_MAX)
}

/// The protocol of a connection, according to its first byte.
#[derive(Debug, PartialEq, Eq)]
enum Protocol {
    Frames,
    Http,
    Unknown,
}

impl Protocol {
    fn of(first: u8) -> Self {
        match first {
            first if first == PREAMBLE[0] => Self::Frames,
            // All HTTP methods begin with a capital letter. TLS begins with 0x16.
            b'A'..=b'Z' => Self::Http,
            _ => Self::Unknown,
        }
    }
}

/// Serves a connection. The client has limited time to identify itself. `is_full` means that there
/// are too many connections for another client.
async fn serve(
    clients: Rc<Clients>,
    peers: Rc<IncomingPeers>,
    stream: TcpStream,
    from: SocketAddr,
    is_full: bool,
) {
    let protocol = match timeout(HANDSHAKE_TIMEOUT, first_byte(&stream)).await {
        Ok(Ok(first)) => Protocol::of(first),
        Ok(Err(error)) => return tracing::debug!("{from} left without sending data: {error}"),
        Err(_) => return tracing::debug!("{from} sent no data in time"),
    };
    match protocol {
        Protocol::Http if !is_full => http_endpoints::serve(stream, || clients.status()).await,
        Protocol::Http => {}
        Protocol::Unknown => tracing::debug!("{from} speaks neither ConCoord nor HTTP"),
        Protocol::Frames => {
            let (connection, mut reader) = Connection::new(stream);
            match timeout(HANDSHAKE_TIMEOUT, read_hello(&mut reader)).await {
                Ok(Ok(Hello::Client(_))) if is_full => {
                    let reason = "this replica has reached its maximum number of connections";
                    connection.send(&Welcome::NotYet(reason.into()));
                }
                Ok(Ok(Hello::Client(mut hello))) => {
                    hello.origin.address = Some(from.ip().to_canonical());
                    clients.serve(connection, reader, hello).await;
                }
                Ok(Ok(Hello::Peer(hello))) => peers.serve(connection, reader, hello).await,
                Ok(Err(HelloError::Version(version))) => {
                    tracing::debug!("{from} uses version {version} of the protocol");
                    connection.send(&Welcome::Refused(other_version(version)));
                }
                Ok(Err(error)) => tracing::debug!("{from} sent no valid hello: {error}"),
                Err(_) => tracing::debug!("{from} did not complete its hello in time"),
            }
        }
    }
}

async fn first_byte(stream: &TcpStream) -> io::Result<u8> {
    let mut first = [0];
    match stream.peek(&mut first).await? {
        0 => Err(io::ErrorKind::UnexpectedEof.into()),
        _ => Ok(first[0]),
    }
}

#[derive(Debug, thiserror::Error)]
enum HelloError {
    #[error("its first bytes are not those of ConCoord")]
    Preamble,
    #[error("it uses version {0} of the protocol")]
    Version(u8),
    #[error(transparent)]
    Read(#[from] ReadError),
}

async fn read_hello(reader: &mut Reader) -> Result<Hello, HelloError> {
    while reader.pending.len() < PREAMBLE.len() {
        reader.fill().await?;
    }
    // The preamble consists of a name of 7 bytes, and of one byte with the version of the protocol.
    let preamble = reader.pending.split_to(PREAMBLE.len());
    if preamble.get(..7) != PREAMBLE.get(..7) {
        return Err(HelloError::Preamble);
    }
    let version = preamble.last().copied().unwrap_or_default();
    if Some(&version) != PREAMBLE.last() {
        return Err(HelloError::Version(version));
    }
    let frame = reader.frame(HELLO_BYTES_MAX).await?;
    Ok(read_message(&frame).map_err(ReadError::Frame)?)
}

fn other_version(version: u8) -> String {
    let own = PREAMBLE.last().copied().unwrap_or_default();
    format!(
        "this replica uses version {own} of the protocol, and you use version {version}: install \
         the same release on both sides"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connections_leave_file_descriptors_for_the_disk() {
        assert_eq!(connections_max(None), CONNECTIONS_MAX);
        assert_eq!(connections_max(Some(1 << 20)), CONNECTIONS_MAX);
        assert_eq!(connections_max(Some(4096)), 4096 - SPARE_FILES);
        assert_eq!(connections_max(Some(256)), 128);
    }

    #[test]
    fn first_byte_tells_the_protocol() {
        assert_eq!(Protocol::of(PREAMBLE[0]), Protocol::Frames);
        for method in ["GET", "HEAD", "POST", "OPTIONS", "DELETE"] {
            assert_eq!(Protocol::of(method.as_bytes()[0]), Protocol::Http);
        }
        // TLS begins with 0x16.
        for first in [0x16, 0x00, 0xff, b'g', b'\n'] {
            assert_eq!(Protocol::of(first), Protocol::Unknown);
        }
    }
}
