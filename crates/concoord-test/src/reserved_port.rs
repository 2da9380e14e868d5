//! Ports that a test chooses now, and on which a server listens later or never.

use std::net::{Ipv4Addr, SocketAddr};

use socket2::{Domain, Socket, Type};

/// A TCP port that is reserved on all IPv4 addresses until this value is dropped.
///
/// The kernel does not assign the port to other sockets. Connections fail until a server listens on
/// the port. The server must set `SO_REUSEADDR`, as `TcpListener::bind` does.
#[derive(Debug)]
pub struct ReservedPort {
    pub number: u16,
    /// Bound, but not listening.
    _socket: Socket,
}

impl ReservedPort {
    /// Reserves a port that no IPv4 TCP socket uses.
    pub fn pick() -> Self {
        let socket = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
        socket.set_reuse_address(true).unwrap();
        socket.bind(&SocketAddr::from((Ipv4Addr::UNSPECIFIED, 0)).into()).unwrap();
        let number = socket.local_addr().unwrap().as_socket().unwrap().port();
        Self { number, _socket: socket }
    }

    /// The address of this port on 127.0.0.1.
    pub fn on_localhost(&self) -> SocketAddr {
        (Ipv4Addr::LOCALHOST, self.number).into()
    }
}
