//! Connects to other replicas and exchanges greetings with them, for streams and for snapshots.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::AsFd;
use std::rc::Rc;
use std::time::Duration;

use concoord::tokio::resolve;
use concoord::transport::{AsyncStream, open_unix_socket};
use concoord_auth::{Channel, ClusterKey, Identity, Token};
use concoord_protocol::address::Address;
use concoord_protocol::limits::FRAME_BYTES_MAX;
use concoord_protocol::message::{Hello, PREAMBLE, Purpose, Welcome, read_message};
use tokio::net::{TcpSocket, TcpStream};
use tokio::time::{sleep, timeout};

use crate::access::{Authenticator, ReplicaKeys, Source};
use crate::net::connection::{Connection, FrameBudget, ReadError, Reader};
use crate::net::peer_stream::PIECE_BYTES;
use crate::node::replica_handle::ReplicaHandle;

/// Pause before a connection that broke or failed is tried again.
pub(crate) const REDIAL: Duration = Duration::from_millis(100);

/// How long an attempt may take, from the first packet to the welcome.
const DIAL_TIMEOUT: Duration = Duration::from_secs(2);

/// How long resolving a name may take. The C library waits five seconds for each dead DNS server.
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(15);

/// How long sent data may stay unacknowledged before TCP closes the connection.
const UNACKNOWLEDGED: Duration = Duration::from_secs(5);

#[derive(Debug, thiserror::Error)]
pub(crate) enum DialError {
    #[error(transparent)]
    Socket(#[from] io::Error),
    #[error(transparent)]
    Read(#[from] ReadError),
    #[error("its name has no address: {0}")]
    Name(io::Error),
    #[error("no answer within {DIAL_TIMEOUT:?}")]
    NoAnswer,
    #[error(
        "it has none of this replica's keys; to copy the key of the cluster, run on a member: \
         `concoord key show | ssh HOST concoord key add`"
    )]
    NoCommonKey,
    #[error("it answers as {0:?}")]
    Welcome(Box<Welcome>),
    #[error("it reports that it has received {0} bytes of the snapshot")]
    Partial(u64),
}

impl DialError {
    /// Returns whether the host refused the connection, because no process listens there. Returns
    /// `None` if a replica answered.
    pub(crate) fn is_refusal(&self) -> Option<bool> {
        match self {
            Self::Socket(error) => Some(error.kind() == io::ErrorKind::ConnectionRefused),
            Self::Name(_) | Self::NoAnswer => Some(false),
            Self::Read(_) | Self::NoCommonKey | Self::Welcome(_) | Self::Partial(_) => None,
        }
    }
}

/// Sends a hello to a replica, and returns its welcome with both ends of the connection.
pub async fn greet(
    stream: AsyncStream,
    channel: Channel,
    hello: &Hello,
) -> Result<(Rc<Connection>, Reader, Welcome), ReadError> {
    let (connection, mut reader) = Connection::new(stream, channel);
    connection.push_bytes(&PREAMBLE);
    connection.push(hello);
    connection.drained().await?;
    // The welcome for a new replica contains the cluster's code.
    reader.accept_large_frames(&FrameBudget::new(FRAME_BYTES_MAX));
    let welcome = read_message(&reader.frame(FRAME_BYTES_MAX).await?)?;
    Ok((connection, reader, welcome))
}

/// Connects to other replicas.
pub(crate) struct Dialer {
    /// The local address of the connections. It is the address on which this replica listens. So a
    /// firewall or a test that filters by address treats both directions alike.
    source: IpAddr,
    replica: ReplicaHandle,
    pub(super) keys: Rc<ReplicaKeys>,
    authenticator: Rc<Authenticator>,
}

impl Dialer {
    pub(crate) const fn new(
        source: IpAddr,
        replica: ReplicaHandle,
        keys: Rc<ReplicaKeys>,
        authenticator: Rc<Authenticator>,
    ) -> Self {
        Self { source, replica, keys, authenticator }
    }

    /// Connects to that address and exchanges hello and welcome.
    pub(crate) async fn dial(
        &self,
        address: &Address,
        purpose: Purpose,
    ) -> Result<(Rc<Connection>, Reader, Welcome), DialError> {
        let address = resolve(address, RESOLVE_TIMEOUT).await.map_err(DialError::Name)?;
        match timeout(DIAL_TIMEOUT, self.greet(address, purpose)).await {
            Ok(greeted) => greeted,
            Err(_) => Err(DialError::NoAnswer),
        }
    }

    async fn greet(
        &self,
        address: SocketAddr,
        purpose: Purpose,
    ) -> Result<(Rc<Connection>, Reader, Welcome), DialError> {
        // Try each key: the peer may have missed a key rotation.
        let keys: Vec<ClusterKey> = self.keys.ring().keys().cloned().collect();
        for key in keys {
            let token = Token::sign(&key, &Identity::Replica).expect("this identity is valid");
            let (stream, channel) = match open_unix_socket(address) {
                Ok((stream, _)) => {
                    (AsyncStream::of_unix_socket(stream)?, Channel::unix_client(Some(&token)))
                }
                Err(_) => (self.connect(address).await?.into(), Channel::tls_client(&token)),
            };
            let hello = Hello::Peer(self.replica.hello(purpose));
            let (connection, reader, welcome) = match greet(stream, channel, &hello).await {
                Ok((.., Welcome::Denied(_))) => continue,
                Err(error) if error.is_wrong_key() => continue,
                greeted => greeted?,
            };
            let source = Source::Host(address.ip());
            self.authenticator.track(&connection, Identity::Replica, source, key.public());
            return Ok((connection, reader, welcome));
        }
        Err(DialError::NoCommonKey)
    }

    /// Waits until the other end of a connection accepts no new connections.
    ///
    /// Outside Linux, TCP retransmits to a lost host for minutes, while the peer may already run at
    /// another IP address. On Linux this never returns: TCP closes such a connection in time.
    pub(crate) async fn wait_until_unreachable(&self, connection: &Connection) -> io::Error {
        let Some(to) = connection.peer_address().filter(|_| concoord_os::IS_PORTABLE) else {
            return std::future::pending().await;
        };
        loop {
            sleep(UNACKNOWLEDGED).await;
            if !matches!(timeout(UNACKNOWLEDGED, self.connect(to)).await, Ok(Ok(_))) {
                return io::ErrorKind::TimedOut.into();
            }
        }
    }

    async fn connect(&self, to: SocketAddr) -> io::Result<TcpStream> {
        let socket = if to.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
        if !self.source.is_unspecified() && self.source.is_ipv4() == to.is_ipv4() {
            socket.bind((self.source, 0).into())?;
        }
        let stream = socket.connect(to).await?;
        // If no process listens on a port, TCP may pick this port as the local one and connect the
        // socket to itself.
        if stream.local_addr()? == to {
            return Err(io::ErrorKind::ConnectionRefused.into());
        }
        stream.set_nodelay(true)?;
        concoord_os::set_unacknowledged_timeout(stream.as_fd(), UNACKNOWLEDGED)?;
        concoord_os::limit_unsent(stream.as_fd(), PIECE_BYTES as u32)?;
        Ok(stream)
    }
}
