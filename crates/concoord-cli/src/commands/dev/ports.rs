//! Chooses the ports of the replicas, and reserves them while `concoord dev` runs.
//!
//! A replica listens only some time after its port was chosen, and not at all between its death and
//! its restart. Without a reservation, the kernel could meanwhile assign the port to any socket.
//! A server that asks for the port by its number still gets it.

use std::io;
use std::iter;
use std::net::{Ipv4Addr, SocketAddr, UdpSocket};

use tokio::net::TcpSocket;

use crate::exit::{Exit, Failure};
use crate::options::address::PORTS;

/// A port that the kernel assigns for TCP may be in use for UDP.
const ATTEMPTS: usize = 100;

/// A loopback port for each replica.
pub(super) struct Ports {
    pub(super) addresses: Vec<SocketAddr>,
    _reservations: Vec<Reservation>,
}

struct Reservation {
    address: SocketAddr,
    /// Bound, but not listening, so that a replica can listen on the same port. Outside Linux, it
    /// would keep the replica out.
    _tcp: Option<TcpSocket>,
    /// Keeps out other reservations, which the TCP socket allows.
    _udp: UdpSocket,
}

impl Ports {
    /// Takes the first free ports of those that `concoord replica` tries.
    pub(super) fn usual(count: usize, option: &str) -> Result<Self, Failure> {
        Self::take(PORTS.flat_map(reserve), count, option)
    }

    /// Takes this port and the next free ones, or with 0 any free ports. Errors name the `option`.
    pub(super) fn starting_at(port: u16, count: usize, option: &str) -> Result<Self, Failure> {
        if port == 0 {
            return Self::take(iter::repeat_n(0, ATTEMPTS).flat_map(reserve), count, option);
        }
        let first = reserve(port).map_err(|error| {
            let text = format!("Cannot bind to port {port}: {error}. Try {option}=PORT");
            Failure::new(Exit::Bind, text)
        })?;
        let later = (port..=u16::MAX).skip(1);
        Self::take(iter::once(first).chain(later.flat_map(reserve)), count, option)
    }

    fn take(
        free: impl Iterator<Item = Reservation>,
        count: usize,
        option: &str,
    ) -> Result<Self, Failure> {
        let reservations: Vec<_> = free.take(count).collect();
        if reservations.len() < count {
            let text = format!("Cannot find {count} free ports. Try {option}=0");
            return Err(Failure::new(Exit::Bind, text));
        }
        let addresses = reservations.iter().map(|it| it.address).collect();
        Ok(Self { addresses, _reservations: reservations })
    }
}

/// Fails if the port is reserved, or a server listens on it.
fn reserve(port: u16) -> io::Result<Reservation> {
    let tcp = TcpSocket::new_v4()?;
    tcp.set_reuseaddr(true)?;
    tcp.bind((Ipv4Addr::LOCALHOST, port).into())?;
    let address = tcp.local_addr()?;
    let tcp = (!concoord_os::IS_PORTABLE).then_some(tcp);
    Ok(Reservation { address, _tcp: tcp, _udp: UdpSocket::bind(address)? })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn port_is_reserved_only_once() {
        let first = Ports::starting_at(0, 3, "").ok().unwrap();
        assert!(first.addresses.iter().all(|it| Ports::starting_at(it.port(), 3, "").is_err()));
    }
}
