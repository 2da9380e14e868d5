//! Which addresses belong to this host.

use std::collections::BTreeSet;
use std::net::{SocketAddr, ToSocketAddrs, UdpSocket};

use concoord::Bootstrap;
use concoord_protocol::address::Address;

/// Returns whether all addresses and names belong to this host. This blocks like [`local_address`].
#[must_use]
pub fn names_only_this_host(bootstrap: &Bootstrap) -> bool {
    bootstrap.entries().iter().all(|entry| local_address(entry).is_some())
}

/// Resolves an address. Returns `None` unless all its IP addresses belong to this host. If a name
/// has IPv4 addresses, its IPv6 addresses are ignored. This blocks while the C library looks up a
/// name.
pub fn local_address(address: &Address) -> Option<SocketAddr> {
    let mut found: BTreeSet<SocketAddr> = address.to_string().to_socket_addrs().ok()?.collect();
    // Connections prefer IPv4, which is sorted first.
    let first = found.pop_first()?;
    found.retain(|other| other.is_ipv4() == first.is_ipv4());
    // Only an address of this host can be bound.
    let mut all = found.iter().chain([&first]);
    all.all(|address| UdpSocket::bind((address.ip(), 0)).is_ok()).then_some(first)
}
