//! Accepts connections of clients, peers and HTTP clients.
//!
//! A new connection is a *stranger* until it has sent a valid token and a hello. Then the acceptor
//! passes it to [`Clients`] or [`IncomingPeers`]. HTTP connections remain strangers.
//!
//! Strangers must not be able to use up the connections. If there are too many, the acceptor closes
//! the oldest stranger of the source that has the most.

use std::cmp::Reverse;
use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::os::fd::OwnedFd;
use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

use concoord::transport::{
    AsyncStream, MemoryListener, is_folder_address, listen_in_folder, listen_on_same_host,
};
use concoord_auth::{Channel, Identity};
use concoord_os::SocketFile;
use concoord_protocol::address::Address;
use concoord_protocol::limits::{CONNECTIONS_MAX, HANDSHAKE_TIMEOUT, HELLO_BYTES_MAX};
use concoord_protocol::message::{Hello, PREAMBLE, Welcome, read_message};
use rustix::process::{Resource, geteuid, getrlimit};
use socket2::{SockRef, TcpKeepalive};
use tokio::net::{TcpListener, TcpStream, UnixListener, UnixStream};
use tokio::sync::watch;
use tokio::task::{AbortHandle, JoinError, JoinSet, yield_now};
use tokio::time::{Instant, MissedTickBehavior, interval, timeout_at};

use crate::access::{AuditLog, Authenticator, Denial, ReplicaKeys, Source};
use crate::net::clients::Clients;
use crate::net::connection::{Connection, ReadError, Reader};
use crate::net::own_address::local_address;
use crate::net::peers::IncomingPeers;
use crate::observe::http_endpoints::{self, HttpClient};
use crate::observe::metrics::Metrics;

/// Maximum number of strangers. Each may take about 100 KiB during its TLS handshake.
const STRANGERS_MAX: usize = 2048;

/// How often open connections are checked for revoked tokens and exceeded quotas.
const CHECK_INTERVAL: Duration = Duration::from_millis(200);

/// File descriptors that are not used for accepted connections: they are for files, the worker,
/// connections to peers and the name server.
const SPARE_FILES: usize = 512;

/// Connections that are accepted beyond the maximum. Clients among them learn why they are refused,
/// and peers are served: clients must not be able to cut replicas off.
const SPARE_CONNECTIONS: usize = 128;

/// Pause when no connection can be accepted, because file descriptors or memory have run out.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// When and how often TCP checks whether the other end of an idle connection is still there.
const KEEPALIVE: TcpKeepalive = TcpKeepalive::new()
    .with_time(Duration::from_secs(60))
    .with_interval(Duration::from_secs(10))
    .with_retries(3);

/// The sockets at which a replica accepts connections.
pub(crate) struct Listener {
    /// For clients of this host. They use TCP if there is none. It is dropped before `tcp`, so that
    /// the next replica at this address finds the name free.
    same_host: Option<FileListener>,
    /// `None` if the replica serves only this host.
    tcp: Option<TcpListener>,
    /// For clients that name the data folder, also from other containers.
    in_folder: Option<FileListener>,
    /// For clients of this process.
    same_process: MemoryListener,
    /// For `--metrics`.
    metrics: Option<TcpListener>,
    /// See [`ReplicaConfig::is_public`](crate::node::config::ReplicaConfig::is_public).
    pub(crate) is_public: Option<watch::Receiver<bool>>,
    /// The address that clients know.
    address: SocketAddr,
}

/// A Unix socket with its file.
struct FileListener {
    /// It is deleted while the socket still listens, so no other replica can have replaced it.
    _file: SocketFile,
    socket: UnixListener,
}

impl FileListener {
    fn new((socket, file): (std::os::unix::net::UnixListener, SocketFile)) -> io::Result<Self> {
        Ok(Self { _file: file, socket: UnixListener::from_std(socket)? })
    }
}

impl Listener {
    /// Listens only for clients of the same host: in the data folder, and in the user's private
    /// folder. The second serves file systems without sockets, and folders that were moved.
    pub(crate) fn without_port(
        same_process: MemoryListener,
        advertised: &Address,
        folder: Option<&Path>,
    ) -> io::Result<Self> {
        let address = advertised.as_ip().ok_or(io::ErrorKind::InvalidInput)?;
        let in_folder = folder.and_then(|folder| {
            let opened = listen_in_folder(folder, address).and_then(FileListener::new);
            opened
                .inspect_err(|error| tracing::info!("the data folder has no socket: {error}"))
                .ok()
        });
        let same_host = match listen_on_same_host(address).and_then(FileListener::new) {
            Ok(listener) => Some(listener),
            Err(error) if in_folder.is_none() => return Err(error),
            Err(error) => {
                tracing::info!("only the socket in the data folder serves clients: {error}");
                None
            }
        };
        Ok(Self {
            tcp: None,
            same_host,
            in_folder,
            same_process,
            metrics: None,
            is_public: None,
            address,
        })
    }

    /// Also listens for clients of the same host. If `tcp` listens on all addresses of the host,
    /// these clients use the `advertised` one, or 127.0.0.1 if that is not local.
    pub(crate) fn new(
        tcp: TcpListener,
        same_process: MemoryListener,
        metrics: Option<TcpListener>,
        advertised: &Address,
    ) -> io::Result<Self> {
        let mut address = tcp.local_addr()?;
        if address.ip().is_unspecified() {
            address = local_address(advertised)
                .unwrap_or_else(|| (Ipv4Addr::LOCALHOST, address.port()).into());
        }
        let same_host = listen_on_same_host(address).and_then(FileListener::new);
        if let Err(error) = &same_host {
            tracing::warn!("clients of this host use TLS, so they need a key or token: {error}");
        }
        Ok(Self {
            tcp: Some(tcp),
            same_host: same_host.ok(),
            in_folder: None,
            same_process,
            metrics,
            is_public: None,
            address,
        })
    }

    /// Returns the address at which other hosts connect.
    pub(crate) fn local_addr(&self) -> io::Result<SocketAddr> {
        self.tcp.as_ref().map_or(Ok(self.address), TcpListener::local_addr)
    }

    /// Waits for a connection.
    async fn accept(&self) -> io::Result<Accepted> {
        let own = async || Accepted::Local {
            stream: self.same_process.accept().await.into(),
            uid: geteuid().as_raw(),
        };
        if let Some(mut is_public) = self.is_public.clone() {
            tokio::select! {
                Ok(_) = is_public.wait_for(|it| *it) => {}
                accepted = own() => return Ok(accepted),
            }
        }
        let (accepted, is_for_metrics) = tokio::select! {
            Some(accepted) = async { Some(self.tcp.as_ref()?.accept().await) } => (accepted, false),
            Some(accepted) = async { Some(self.metrics.as_ref()?.accept().await) } => (accepted, true),
            Some(accepted) = async { Some(self.same_host.as_ref()?.socket.accept().await) } => {
                return self.admit_local(accepted?.0);
            }
            Some(accepted) = async { Some(self.in_folder.as_ref()?.socket.accept().await) } => {
                return self.admit_local(accepted?.0);
            }
            accepted = own() => return Ok(accepted),
        };
        let (stream, from) = accepted?;
        if let Err(error) = set_options(&stream) {
            tracing::debug!("{from} has closed its connection: {error}");
        }
        Ok(Accepted::Tcp { stream, ip: from.ip().to_canonical(), is_for_metrics })
    }

    /// Finds the user of a connection to a Unix socket.
    fn admit_local(&self, stream: UnixStream) -> io::Result<Accepted> {
        let uid = stream.peer_cred()?.uid();
        // A folder belongs to its user, whatever tokens that user's key has signed.
        if self.tcp.is_none() && uid != 0 && uid != geteuid().as_raw() {
            return Err(io::ErrorKind::ConnectionAborted.into());
        }
        let stream = AsyncStream::of_unix_socket(OwnedFd::from(stream.into_std()?).into())?;
        Ok(Accepted::Local { stream, uid })
    }
}

/// A connection from which nothing was read yet.
enum Accepted {
    /// From a user of this host: by the Unix socket, or from this process.
    Local {
        stream: AsyncStream,
        uid: u32,
    },
    Tcp {
        stream: TcpStream,
        ip: IpAddr,
        is_for_metrics: bool,
    },
}

impl Accepted {
    const fn source(&self) -> Source {
        match self {
            Self::Local { uid, .. } => Source::User(*uid),
            Self::Tcp { ip, .. } => Source::Host(*ip),
        }
    }
}

/// A connection that has sent a valid token and its hello.
struct Authenticated {
    connection: Rc<Connection>,
    reader: Reader,
    identity: Identity,
    source: Source,
    hello: Hello,
}

fn set_options(stream: &TcpStream) -> io::Result<()> {
    stream.set_nodelay(true)?;
    SockRef::from(stream).set_tcp_keepalive(&KEEPALIVE)
}

/// Takes new connections through the handshake, and owns the tasks that serve them.
pub(crate) struct Acceptor {
    pub(crate) listener: Rc<Listener>,
    pub(crate) keys: Rc<ReplicaKeys>,
    pub(crate) authenticator: Rc<Authenticator>,
    pub(crate) audit: Rc<AuditLog>,
    pub(crate) clients: Rc<Clients>,
    pub(crate) metrics: Rc<Metrics>,
    pub(crate) peers: Rc<IncomingPeers>,
}

impl Acceptor {
    /// Accepts connections until it is dropped. Then the accepted connections end, too.
    pub(crate) async fn run(self: Rc<Self>) {
        let mut strangers = Strangers::default();
        let mut served = JoinSet::new();
        let max = connections_max(getrlimit(Resource::Nofile).current);
        let mut checks = interval(CHECK_INTERVAL);
        checks.set_missed_tick_behavior(MissedTickBehavior::Skip);
        loop {
            // The checks of an idle folder wait until its replica wakes.
            let check_is_due = async {
                self.clients.inbox().ticked().await;
                checks.tick().await;
            };
            tokio::select! {
                // New connections come last, so that a flood of them delays nothing else.
                biased;
                () = check_is_due => {
                    self.authenticator.tick();
                    self.clients.tick();
                    self.audit.tick();
                    strangers.forget_finished();
                }
                Some(ended) = served.join_next() => ended.unwrap_or_else(|error| log_panic(&error)),
                Some(ended) = strangers.tasks.join_next() => match ended {
                    Ok(Some(known)) => drop(served.spawn_local(Rc::clone(&self).serve(known, max))),
                    Ok(None) => {}
                    Err(error) => log_panic(&error),
                },
                accepted = self.listener.accept() => match accepted {
                    Ok(accepted) => {
                        let room = (max + SPARE_CONNECTIONS).saturating_sub(served.len());
                        if strangers.tasks.len() >= room.min(STRANGERS_MAX) {
                            strangers.evict_one();
                            // The task closes its socket when it runs next.
                            yield_now().await;
                        }
                        strangers.add(accepted.source(), Rc::clone(&self).handshake(accepted));
                    }
                    Err(error) if error.kind() == io::ErrorKind::ConnectionAborted => {}
                    Err(error) => {
                        tracing::warn!("a connection can't be accepted: {error}");
                        tokio::time::sleep(ACCEPT_PAUSE).await;
                    }
                },
            }
        }
    }

    /// Serves a stranger. Returns the connection if it identifies itself in time.
    async fn handshake(self: Rc<Self>, accepted: Accepted) -> Option<Authenticated> {
        let source = accepted.source();
        let deadline = Instant::now() + HANDSHAKE_TIMEOUT;
        let (stream, channel) = match accepted {
            Accepted::Local { stream, .. } => (stream, Channel::default()),
            Accepted::Tcp { stream, ip, is_for_metrics } => {
                let first = timeout_at(deadline, first_byte(&stream)).await.ok()?.ok()?;
                // All HTTP methods begin with a capital letter. TLS begins with 0x16.
                if is_for_metrics || first.is_ascii_uppercase() {
                    self.serve_http(stream, ip, is_for_metrics).await;
                    return None;
                }
                (stream.into(), self.keys.channel())
            }
        };
        timeout_at(deadline, self.authenticate(stream, channel, source)).await.ok()?
    }

    async fn serve_http(&self, stream: TcpStream, ip: IpAddr, is_for_metrics: bool) {
        let client = if is_for_metrics {
            HttpClient::Monitoring
        } else if ip.is_loopback() || ip == self.listener.address.ip() {
            HttpClient::SameHost
        } else {
            HttpClient::OtherHost
        };
        let status = || self.clients.status();
        let metrics = || self.metrics.to_text(&status(), &self.authenticator.token_report());
        http_endpoints::serve(stream, client, status, metrics).await;
    }

    async fn authenticate(
        &self,
        stream: AsyncStream,
        channel: Channel,
        source: Source,
    ) -> Option<Authenticated> {
        let (connection, mut reader) = Connection::new(stream, channel);
        let identity = self.authenticator.authenticate(&connection, &mut reader, source).await?;
        match read_hello(&mut reader).await {
            Ok(hello) => {
                return Some(Authenticated { connection, reader, identity, source, hello });
            }
            Err(HelloError::Version(version)) => {
                tracing::debug!("{source} uses version {version} of the handshake");
                connection.send(&Welcome::Refused(other_version(version)));
            }
            Err(error) => tracing::debug!("{source} sent no valid hello: {error}"),
        }
        None
    }

    /// Serves a client or a peer.
    async fn serve(self: Rc<Self>, authenticated: Authenticated, connections_max: usize) {
        let Authenticated { connection, reader, identity, source, hello } = authenticated;
        match hello {
            Hello::Client(mut hello) => {
                hello.origin.address = match source {
                    Source::Host(ip) => Some(ip),
                    Source::User(_) if is_folder_address(self.listener.address) => None,
                    Source::User(_) => Some(self.listener.address.ip()),
                };
                self.clients
                    .serve(connection, reader, hello, (identity, source), connections_max)
                    .await;
            }
            Hello::Peer(hello) if identity == Identity::Replica => {
                self.peers.serve(connection, reader, hello).await;
            }
            Hello::Peer(_) => {
                let reason = Denial::NotReplica.to_string();
                self.audit.refusal("connection_refused", Some(&identity), source, &reason);
                connection.send(&Welcome::Denied(reason));
            }
        }
    }
}

/// Logs the panic of a connection's task. It must not end the other connections.
fn log_panic(error: &JoinError) {
    if error.is_panic() {
        tracing::error!("a connection's task failed, please report this: {error}");
    }
}

/// The tasks of the connections that have not identified themselves.
#[derive(Default)]
struct Strangers {
    tasks: JoinSet<Option<Authenticated>>,
    /// The oldest task of each source comes first.
    by_source: BTreeMap<Source, VecDeque<(Instant, AbortHandle)>>,
}

impl Strangers {
    fn add(&mut self, source: Source, task: impl Future<Output = Option<Authenticated>> + 'static) {
        let task = (Instant::now(), self.tasks.spawn_local(task));
        self.by_source.entry(source).or_default().push_back(task);
    }

    fn forget_finished(&mut self) {
        self.by_source.retain(|_, tasks| {
            tasks.retain(|(_, task)| !task.is_finished());
            !tasks.is_empty()
        });
    }

    fn evict_one(&mut self) {
        self.forget_finished();
        // An attacker may have an address for each connection. Then the oldest one goes.
        let most = self
            .by_source
            .values_mut()
            .max_by_key(|tasks| (tasks.len(), tasks.front().map(|(since, _)| Reverse(*since))));
        if let Some((_, oldest)) = most.and_then(VecDeque::pop_front) {
            oldest.abort();
        }
    }
}

/// Returns the maximum number of connections if this process may open this many files.
fn connections_max(files: Option<u64>) -> usize {
    let files = files.map_or(usize::MAX, |files| usize::try_from(files).unwrap_or(usize::MAX));
    files.saturating_sub(SPARE_FILES).max(files / 2).min(CONNECTIONS_MAX)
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
    #[error("its first bytes don't match the protocol of ConCoord")]
    Preamble,
    #[error("it uses version {0} of the handshake")]
    Version(u8),
    #[error(transparent)]
    Read(#[from] ReadError),
}

async fn read_hello(reader: &mut Reader) -> Result<Hello, HelloError> {
    while reader.pending.len() < PREAMBLE.len() {
        reader.fill().await?;
    }
    // The preamble consists of a name of 7 bytes, and of one byte with the version of the handshake.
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
        "this replica uses version {own} of the handshake, and you use version {version}: install \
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
}
