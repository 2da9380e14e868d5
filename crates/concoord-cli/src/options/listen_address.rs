//! Parses the addresses that commands listen on.

use std::net::{IpAddr, Ipv4Addr, SocketAddr, ToSocketAddrs};

/// Parses `HOST:PORT`. A port alone is one of 127.0.0.1, and `:PORT` stands for all addresses.
pub(crate) fn host_and_port(text: &str) -> Result<SocketAddr, &'static str> {
    let text = text.trim();
    let parse = || {
        let (mut address, port) = match text.rsplit_once(':') {
            None => ((Ipv4Addr::LOCALHOST, 0).into(), text),
            Some(("", port)) => ((Ipv4Addr::UNSPECIFIED, 0).into(), port),
            // In `fd00::1:80`, the last number may be a part of the address.
            Some((name, _)) if name.contains(':') && !name.ends_with(']') => return None,
            Some((name, port)) => (look_up(name)?, port),
        };
        address.set_port(port.parse().ok()?);
        Some(address)
    };
    parse().ok_or("write an address of this host and a port, such as localhost:8140 or [::1]:8140")
}

/// Parses an IP address or a name. The result has the port 0.
pub(crate) fn host(text: &str) -> Result<SocketAddr, &'static str> {
    look_up(text.trim())
        .ok_or("write an address of this host without a port, such as 127.0.0.1, ::1 or localhost")
}

/// Like [`host`], for options that have no use for the interface of an IPv6 address.
pub(crate) fn ip(text: &str) -> Result<IpAddr, &'static str> {
    host(text).map(|address| address.ip())
}

/// Resolves a name to its first IPv4 address, or to its first address if there is none.
fn look_up(name: &str) -> Option<SocketAddr> {
    let name = name.strip_prefix('[').and_then(|it| it.strip_suffix(']')).unwrap_or(name);
    let found: Vec<SocketAddr> = (name, 0).to_socket_addrs().ok()?.collect();
    found.iter().find(|it| it.is_ipv4()).or_else(|| found.first()).copied()
}
