//! The sockets of a name server, bound here or handed over by systemd.

use std::fmt;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener, UdpSocket};
use std::thread;
use std::time::{Duration, Instant};

use concoord::{Recursion, query_server};
use domain::base::iana::{Rcode, Rtype};
use listenfd::ListenFd;
use socket2::{Domain, Protocol, Socket, Type};

use super::lookup::question;

/// Size of the receive buffer, for queries that arrive while the thread is busy.
const RECEIVE_BYTES: usize = 1 << 20;

/// Maximum number of connections that wait to be accepted.
const BACKLOG: i32 = 128;

/// How long another name server at the same port may take to answer for the same domain.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

/// How long it may answer that it has no view yet. Its replica may still be loading the object and
/// joining the cluster.
const JOIN_TIMEOUT: Duration = Duration::from_secs(10);

/// How long to wait for one answer.
const ANSWER_TIMEOUT: Duration = Duration::from_millis(250);

/// Pause before the next query.
const PROBE_INTERVAL: Duration = Duration::from_millis(50);

/// The sockets of a name server.
#[derive(Debug, Default)]
pub struct DnsSockets {
    pub(super) udp: Vec<UdpSocket>,
    pub(super) tcp: Vec<TcpListener>,
}

/// Why a name server can't receive queries, and what to do.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct BindError(String);

impl BindError {
    fn new(address: SocketAddr, error: &io::Error) -> Self {
        let (ip, port) = (address.ip(), address.port());
        Self(if error.kind() == io::ErrorKind::AddrInUse {
            format!(
                "Cannot bind to port {port} on {ip} for DNS: another program uses it. Stop it, \
                 name another address of this host with --dns-addr, or another port with \
                 --dns-port and have port 53 forwarded to it"
            )
        } else if error.kind() == io::ErrorKind::PermissionDenied {
            format!(
                "Cannot bind to port {port} on {ip} for DNS: not allowed. Run it with sudo, give \
                 it CAP_NET_BIND_SERVICE (`setcap cap_net_bind_service+ep` on the program, or \
                 AmbientCapabilities in its systemd unit), let a systemd socket unit pass the \
                 port, or name another port with --dns-port"
            )
        } else if error.kind() == io::ErrorKind::AddrNotAvailable {
            format!(
                "Cannot bind to {ip} for DNS: this is not an address of this host. Name one with \
                 --dns-addr"
            )
        } else {
            format!(
                "Cannot bind to {address} for DNS: {error}. Name another address with --dns-addr, \
                 or another port with --dns-port"
            )
        })
    }

    fn from_systemd(error: &io::Error) -> Self {
        Self(format!(
            "cannot use the sockets from systemd for DNS: {error}. Set ListenDatagram= and \
             ListenStream= in the socket unit"
        ))
    }
}

impl DnsSockets {
    /// Takes the sockets from systemd, if any; otherwise opens UDP and TCP sockets at that port of
    /// each of these addresses. Name servers of the same domain and user may share a port of one
    /// host: the kernel gives each query to one of them, and all give the same answers.
    ///
    /// # Errors
    /// If a socket can't be opened. The message says what to do.
    pub fn open(ips: &[IpAddr], port: u16, domain: &str) -> Result<Self, BindError> {
        if let Some(sockets) =
            Self::from_systemd().map_err(|error| BindError::from_systemd(&error))?
        {
            return Ok(sockets);
        }
        let mut sockets = Self::default();
        if ips.iter().any(IpAddr::is_unspecified) {
            tracing::warn!(
                "if this host has several addresses, UDP replies may leave from an address that \
                 was not queried, and resolvers drop them: list each address with --dns-addr"
            );
        }
        for ip in ips {
            sockets.bind(SocketAddr::new(*ip, port), domain)?;
        }
        Ok(sockets)
    }

    fn from_systemd() -> io::Result<Option<Self>> {
        let mut handed = ListenFd::from_env();
        if handed.len() == 0 {
            return Ok(None);
        }
        let mut sockets = Self::default();
        for at in 0..handed.len() {
            // If the socket is of the other kind, it remains available.
            match handed.take_udp_socket(at) {
                Ok(socket) => sockets.udp.extend(socket),
                Err(_) => sockets.tcp.extend(handed.take_tcp_listener(at)?),
            }
        }
        if sockets.udp.is_empty() || sockets.tcp.is_empty() {
            return Err(io::Error::other("one of each kind is required"));
        }
        sockets.udp.iter().try_for_each(|socket| socket.set_nonblocking(true))?;
        sockets.tcp.iter().try_for_each(|listener| listener.set_nonblocking(true))?;
        Ok(Some(sockets))
    }

    fn bind(&mut self, address: SocketAddr, domain: &str) -> Result<(), BindError> {
        // Programs that share a port share its queries, so the other one must be a name server of
        // this domain. The kernel does not check that.
        if let Err(error) = open_pair(address, false) {
            let is_taken = error.kind() == io::ErrorKind::AddrInUse;
            if !is_taken || !is_served(address, domain) {
                return Err(BindError::new(address, &error));
            }
        }
        let (udp, tcp) =
            open_pair(address, true).map_err(|error| BindError::new(address, &error))?;
        self.udp.push(udp);
        self.tcp.push(tcp);
        Ok(())
    }
}

/// Sockets at that address. Other programs of the same user can open the port too if `is_shared`.
fn open_pair(address: SocketAddr, is_shared: bool) -> io::Result<(UdpSocket, TcpListener)> {
    let udp = new_socket(address, Type::DGRAM, Protocol::UDP, is_shared)?;
    let tcp = new_socket(address, Type::STREAM, Protocol::TCP, is_shared)?;
    udp.set_recv_buffer_size(RECEIVE_BYTES)?;
    udp.bind(&address.into())?;
    // Connections that ended a moment ago must not block the port.
    tcp.set_reuse_address(true)?;
    tcp.bind(&address.into())?;
    tcp.listen(BACKLOG)?;
    Ok((udp.into(), tcp.into()))
}

fn new_socket(
    address: SocketAddr,
    kind: Type,
    protocol: Protocol,
    is_shared: bool,
) -> io::Result<Socket> {
    let socket = Socket::new(Domain::for_address(address), kind, Some(protocol))?;
    if address.is_ipv6() {
        // IPv4 has a socket of its own, if it is wanted.
        socket.set_only_v6(true)?;
    }
    socket.set_reuse_port(is_shared)?;
    socket.set_nonblocking(true)?;
    Ok(socket)
}

/// Whether a name server of that domain answers there.
fn is_served(mut address: SocketAddr, domain: &str) -> bool {
    let (any, loopback): (IpAddr, IpAddr) = match address {
        SocketAddr::V4(_) => (Ipv4Addr::UNSPECIFIED.into(), Ipv4Addr::LOCALHOST.into()),
        SocketAddr::V6(_) => (Ipv6Addr::UNSPECIFIED.into(), Ipv6Addr::LOCALHOST.into()),
    };
    // A wildcard address can't be queried.
    if address.ip() == any {
        address.set_ip(loopback);
    }
    let Ok(question) = question(domain, Rtype::SOA) else { return false };
    let start = Instant::now();
    loop {
        let answer =
            query_server(address, &question, Recursion::Off, Instant::now() + ANSWER_TIMEOUT);
        let timeout = match answer.map(|it| it.message) {
            Ok(answer) if answer.header().aa() && answer.header_counts().ancount() > 0 => {
                return true;
            }
            Ok(answer) if answer.header().rcode() == Rcode::SERVFAIL => JOIN_TIMEOUT,
            Ok(_) => return false,
            // The query or its answer may be lost.
            Err(_) => PROBE_TIMEOUT,
        };
        if start.elapsed() > timeout {
            return false;
        }
        thread::sleep(PROBE_INTERVAL);
    }
}

/// The addresses of the sockets.
impl fmt::Display for DnsSockets {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let udp = self.udp.iter().map(UdpSocket::local_addr);
        let tcp = self.tcp.iter().map(TcpListener::local_addr);
        let mut places: Vec<String> =
            udp.chain(tcp).flatten().map(|address| address.to_string()).collect();
        places.sort();
        places.dedup();
        f.write_str(&places.join(", "))
    }
}

#[cfg(test)]
mod tests {
    use concoord_test::ReservedPort;

    use super::*;

    #[test]
    fn port_in_use_is_reported_with_advice() {
        let taken = UdpSocket::bind(("127.0.0.1", 0)).unwrap();
        let address = taken.local_addr().unwrap();
        let error = DnsSockets::open(&[address.ip()], address.port(), "example.com").unwrap_err();
        let text = error.to_string();
        assert!(text.contains("another program uses it"), "{text}");
        assert!(text.contains("--dns-addr") && text.contains("--dns-port"), "{text}");
    }

    #[test]
    fn address_of_another_host_is_refused() {
        // 192.0.2.0/24 is reserved for documentation, so no host has it.
        let error = DnsSockets::open(&[[192, 0, 2, 1].into()], 5353, "example.com").unwrap_err();
        assert!(error.to_string().contains("not an address of this host"), "{error}");
    }

    /// An IPv6 socket that also took IPv4 would collide with the other one.
    #[test]
    fn both_wildcards_share_a_port() {
        let is_free_for_udp = |port| UdpSocket::bind(("0.0.0.0", port)).is_ok();
        let mut ports = std::iter::repeat_with(ReservedPort::pick);
        let port = ports.find(|port| is_free_for_udp(port.number)).unwrap();
        let ips = [Ipv4Addr::UNSPECIFIED.into(), Ipv6Addr::UNSPECIFIED.into()];
        let sockets = DnsSockets::open(&ips, port.number, "example.com").unwrap();
        assert_eq!((sockets.udp.len(), sockets.tcp.len()), (2, 2));
        assert_eq!(sockets.to_string(), format!("0.0.0.0:{0}, [::]:{0}", port.number));
    }
}
