//! Chooses the ports of the replicas, and reserves them while `concoord dev` runs.
//!
//! A replica listens only some time after its port was chosen, and not at all between its death and
//! its restart. Without a reservation, the kernel could meanwhile assign the port to any socket.
//! A server that asks for the port by its number still gets it.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};

use tokio::net::TcpSocket;

use crate::address_options::PORTS;
use crate::exit::{Exit, Failure};

const REPLICAS: usize = 3;

/// A loopback port for each replica.
pub(super) struct Ports {
    pub(super) addresses: Vec<SocketAddr>,
    /// Bound, but not listening, so that a replica can listen on the same port.
    _reservations: Vec<TcpSocket>,
}

impl Ports {
    /// Takes the first free ports of those that `concoord replica` tries.
    pub(super) fn usual(option: &str) -> Result<Self, Failure> {
        Self::take(PORTS.flat_map(reserve), option)
    }

    /// Takes this port and the next free ones, or with 0 any free ports. Those in `taken` are not
    /// free. Errors name the `option`.
    pub(super) fn starting_at(
        port: u16,
        taken: &[SocketAddr],
        option: &str,
    ) -> Result<Self, Failure> {
        let reserve = |port| {
            let is_taken = taken.iter().any(|address| address.port() == port);
            if is_taken { Err(io::ErrorKind::AddrInUse.into()) } else { reserve(port) }
        };
        let first = reserve(port).map_err(|error| {
            let text = format!("Cannot bind to port {port}: {error}. Try {option}=PORT");
            Failure::new(Exit::Bind, text)
        })?;
        let later = (port..u16::MAX).map(|before| if port == 0 { 0 } else { before + 1 });
        Self::take([first].into_iter().chain(later.flat_map(reserve)), option)
    }

    fn take(free: impl Iterator<Item = TcpSocket>, option: &str) -> Result<Self, Failure> {
        let mut sockets: Vec<_> = free.take(REPLICAS).collect();
        if sockets.len() < REPLICAS {
            let text = format!("Cannot find {REPLICAS} free ports. Try {option}=0");
            return Err(Failure::new(Exit::Bind, text));
        }
        let addresses: io::Result<_> = sockets.iter().map(TcpSocket::local_addr).collect();
        // Outside Linux, a reservation would keep the replica out, too.
        if concoord_os::IS_PORTABLE {
            sockets.clear();
        }
        Ok(Self { addresses: addresses.map_err(Failure::failed)?, _reservations: sockets })
    }
}

/// Fails if a server listens on the port.
fn reserve(port: u16) -> io::Result<TcpSocket> {
    let socket = TcpSocket::new_v4()?;
    socket.set_reuseaddr(true)?;
    socket.bind((Ipv4Addr::LOCALHOST, port).into())?;
    Ok(socket)
}
