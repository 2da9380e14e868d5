//! The options that say where a replica listens, and which address it advertises.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener};

use concoord::Bootstrap;
use concoord::transport::is_folder_address;
use concoord_protocol::address::Address;
use concoord_server::net::own_address::local_address;

use crate::exit::{Exit, Failure};
use crate::options::listen_address;
use crate::output::note;

/// The ports that are tried if none is given.
pub(crate) const PORTS: std::ops::RangeInclusive<u16> = 14000..=15000;

#[derive(Debug, clap::Args)]
pub(crate) struct AddressOptions {
    /// Address of the replica; 0.0.0.0 listens on all addresses [default: the address of this host]
    #[arg(short, long, value_parser = listen_address::ip)]
    addr: Option<IpAddr>,
    /// Port of the replica [default: the port of its default data folder, or the first free port of
    /// 14000-15000]
    #[arg(short, long, value_parser = crate::options::parse::port)]
    port: Option<u16>,
    /// Name or IP address at which others reach the replica; it may change between starts
    /// [default: this host's entry in -b, or -a and -p]
    ///
    /// With this option, the replica listens on all addresses and on this port, unless -a or -p say
    /// otherwise.
    #[arg(long, value_name = "HOST:PORT", value_parser = |text: &str| text.trim().parse::<Address>())]
    advertise: Option<Address>,
}

/// Where a replica is reached.
pub(crate) struct Endpoint {
    pub(crate) listener: Option<TcpListener>,
    /// The address to advertise.
    pub(crate) address: Address,
    pub(crate) listening: SocketAddr,
}

impl Endpoint {
    /// Returns whether `-b` lists this replica.
    pub(crate) fn is_in(&self, boot: Option<&Bootstrap>) -> bool {
        boot.is_some_and(|boot| boot.entries().contains(&self.address))
    }

    /// Listens at another port of the same address.
    pub(crate) fn move_to(&mut self, port: u16) -> Result<(), Failure> {
        self.listener = Some(listen(self.listening.ip(), Some(port))?);
        self.listening.set_port(port);
        match &mut self.address {
            Address::Ip(address) => address.set_port(port),
            Address::Name(_, own) => *own = port,
        }
        Ok(())
    }
}

impl AddressOptions {
    /// Returns whether an option names the port.
    pub(crate) const fn names_port(&self) -> bool {
        self.port.is_some() || self.advertise.is_some()
    }

    /// Opens the port of the replica, unless it advertises the address of a folder.
    pub(crate) fn open(&self, boot: Option<&Bootstrap>) -> Result<Endpoint, Failure> {
        let advertised = self.advertise.as_ref().and_then(Address::as_ip);
        if let Some(address) = advertised.filter(|it| is_folder_address(*it)) {
            return Ok(Endpoint { listener: None, address: address.into(), listening: address });
        }
        let (listener, address) = self.listen(boot)?;
        let listening = listener.local_addr().map_err(Failure::failed)?;
        Ok(Endpoint { listener: Some(listener), address, listening })
    }

    /// Opens the socket of the replica. Returns it with the address to advertise.
    pub(crate) fn listen(
        &self,
        boot: Option<&Bootstrap>,
    ) -> Result<(TcpListener, Address), Failure> {
        let given_ip = self.addr;
        if let Some(advertise) = &self.advertise {
            let ip = given_ip.unwrap_or_else(|| {
                wildcard(advertise.as_ip().or_else(|| local_address(advertise)))
            });
            let port = self.port.unwrap_or_else(|| advertise.port());
            return Ok((listen(ip, Some(port))?, advertise.clone()));
        }
        // All hosts may run the same command. Take the first entry of -b, in sorted order, that
        // names this host and whose port is free. If -b has only one entry, that entry names
        // another replica.
        let entries = boot.map(Bootstrap::entries).filter(|entries| entries.len() > 1);
        let mut names_only_other_hosts = entries.is_some();
        for entry in entries.unwrap_or_default() {
            let Some(local) = local_address(&entry) else { continue };
            names_only_other_hosts = false;
            // For a name, listen on all addresses: a host may resolve its own name to a loopback
            // address, which other hosts can't reach.
            let default_ip = entry.as_ip().map_or_else(|| wildcard(Some(local)), |it| it.ip());
            let ip = given_ip.unwrap_or(default_ip);
            if (ip.is_unspecified() || ip == local.ip())
                && self.port.is_none_or(|port| port == local.port())
                && let Ok(listener) = listen(ip, Some(local.port()))
            {
                return Ok((listener, entry));
            }
        }
        let ip = given_ip.unwrap_or_else(host_address);
        if names_only_other_hosts && given_ip.is_none() {
            // The address of this host may not be configured yet. After an error, systemd retries.
            if ip.is_loopback() {
                let text = "no entry of -b names this host: correct the list, or use -a";
                return Err(Failure::new(Exit::Bind, text));
            }
            note("No entry of -b names this host, so this replica only joins an existing cluster.");
        }
        let listener = listen(ip, self.port)?;
        let address = reachable(listener.local_addr().map_err(Failure::failed)?);
        Ok((listener, address.into()))
    }
}

/// Returns the wildcard address of the same family; that of IPv4 by default.
fn wildcard(like: Option<SocketAddr>) -> IpAddr {
    if like.is_some_and(|it| it.is_ipv6()) {
        Ipv6Addr::UNSPECIFIED.into()
    } else {
        Ipv4Addr::UNSPECIFIED.into()
    }
}

/// Returns the address to which the name of this host resolves, or the loopback address.
pub(crate) fn host_address() -> IpAddr {
    let name = concoord_os::host_name();
    let address = listen_address::ip(&name).unwrap_or(IpAddr::V4(Ipv4Addr::LOCALHOST));
    if address.is_loopback() {
        note(format!(
            "The name of this host, {name}, does not resolve to an address that other hosts reach, \
             so the replica uses {address}. If there are other hosts, name its address with -a."
        ));
    }
    address
}

/// Replaces a wildcard address by that of this host, so that others can use it.
fn reachable(mut listening: SocketAddr) -> SocketAddr {
    if listening.ip().is_unspecified() {
        listening.set_ip(host_address());
    }
    listening
}

/// Listens on the port, or on the first free one. The listener is passed on, so that no other
/// program can take the port in between.
fn listen(ip: IpAddr, port: Option<u16>) -> Result<TcpListener, Failure> {
    for candidate in port.map_or(PORTS, |port| port..=port) {
        match TcpListener::bind((ip, candidate)) {
            Ok(listener) => {
                listener.set_nonblocking(true).map_err(Failure::failed)?;
                return Ok(listener);
            }
            Err(error) if port.is_none() && error.kind() == io::ErrorKind::AddrInUse => {}
            Err(error) => return Err(cannot_bind(ip, candidate, &error)),
        }
    }
    let message = format!("Cannot bind to any port of 14000-15000 on {ip}: name one with -p");
    Err(Failure::new(Exit::Bind, message))
}

fn cannot_bind(ip: IpAddr, port: u16, error: &io::Error) -> Failure {
    let advice = if error.kind() == io::ErrorKind::AddrInUse {
        "another program uses it. Name another port with -p, or omit -p to take the first free one \
         of 14000-15000"
            .to_owned()
    } else if error.kind() == io::ErrorKind::AddrNotAvailable {
        "this is not an address of this host. Name one with -a".to_owned()
    } else {
        format!("{error}. Name another port with -p, or another address with -a")
    };
    Failure::new(Exit::Bind, format!("Cannot bind to port {port} on {ip}: {advice}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_replicas_without_a_port_get_two_ports() {
        let ip = Ipv4Addr::LOCALHOST.into();
        let (first, second) = (listen(ip, None).unwrap(), listen(ip, None).unwrap());
        let port = |listener: &TcpListener| listener.local_addr().unwrap().port();
        assert!(PORTS.contains(&port(&first)) && PORTS.contains(&port(&second)));
        assert_ne!(port(&first), port(&second));
    }

    #[test]
    fn port_in_use_is_reported_with_advice() {
        let ip = Ipv4Addr::LOCALHOST.into();
        let taken = TcpListener::bind((ip, 0)).unwrap();
        let port = taken.local_addr().unwrap().port();
        let failure = listen(ip, Some(port)).unwrap_err();
        assert_eq!(failure.exit, Exit::Bind);
        assert!(failure.message.starts_with(&format!("Cannot bind to port {port}")));
        assert!(failure.message.contains("-p"), "{}", failure.message);
    }

    #[test]
    fn address_of_another_host_is_refused() {
        // 192.0.2.0/24 is reserved for documentation, so no host has it.
        let failure = listen([192, 0, 2, 1].into(), None).unwrap_err();
        assert_eq!(failure.exit, Exit::Bind);
        assert!(failure.message.contains("not an address of this host"), "{}", failure.message);
    }

    #[test]
    fn wildcard_address_is_replaced_by_that_of_the_host() {
        for any in ["0.0.0.0:14000", "[::]:14000"] {
            let address = reachable(any.parse().unwrap());
            assert!(!address.ip().is_unspecified(), "{address}");
            assert_eq!((address.ip(), address.port()), (host_address(), 14000));
        }
        let one = SocketAddr::from(([127, 0, 0, 1], 14000));
        assert_eq!(reachable(one), one);
    }
}
