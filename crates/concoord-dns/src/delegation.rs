//! Checks that resolvers find the name servers of a domain, and that these agree.
//!
//! 1. A resolver names the servers of the parent zone.
//! 2. One of those names the servers of the domain, with their addresses (the glue).
//! 3. Each of these gives its serial, and its own list of name servers.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use concoord::Recursion;
use domain::base::iana::Rtype;

use super::lookup::{Answer, Data, ask};

/// How many name servers of the parent zone are tried.
const PARENTS_MAX: usize = 4;

/// How many addresses of the domain's name servers are asked.
const SERVERS_MAX: usize = 64;

/// Whom to ask, and how.
#[derive(Clone, Copy, Debug)]
pub struct DelegationCheck {
    /// It finds the parent zone.
    pub resolver: SocketAddr,
    /// The port of the name servers, also of the parent's.
    pub port: u16,
    /// How long each server may take.
    pub timeout: Duration,
}

/// The result of a check.
#[derive(Debug)]
pub struct Delegation {
    /// The zone that contains the domain.
    pub parent: String,
    /// The name servers that it gives, once for each address.
    pub servers: Vec<NameServer>,
    /// Empty if the delegation is right.
    pub problems: Vec<DelegationProblem>,
}

/// One address of a name server.
#[derive(Debug)]
pub struct NameServer {
    /// As in the NS record.
    pub name: String,
    /// From the glue, or else from the resolver.
    pub address: IpAddr,
    /// Its serial of the domain, or why it gives none.
    pub serial: Result<u32, String>,
}

/// Something that an operator has to change.
#[derive(Debug)]
pub enum DelegationProblem {
    /// The parent has no NS records for the domain.
    NotDelegated,
    /// The parent gives no address for this server, whose name is in the domain itself.
    NoGlue(String),
    /// The name of this server is outside of the domain, and has no address.
    NoAddress(String),
    /// This server does not answer at this address, for this reason.
    NoAnswer(String, IpAddr, String),
    /// The servers have different serials.
    SerialsDiffer,
    /// The domain has this server at these addresses, but the parent does not give it.
    NotListed(String, BTreeSet<IpAddr>),
    /// The parent gives the first addresses for this server, and the domain the second ones.
    WrongGlue(String, BTreeSet<IpAddr>, BTreeSet<IpAddr>),
}

/// Name servers, with the addresses that came with them.
type Servers = BTreeMap<String, BTreeSet<IpAddr>>;

impl DelegationCheck {
    /// Checks a domain, as [`parse_domain`](crate::parse_domain) returns it.
    ///
    /// # Errors
    /// A sentence for operators, if the parent zone can't be asked.
    pub async fn run(&self, domain: &str) -> Result<Delegation, String> {
        let (parent, addresses) = self.find_parent(domain).await?;
        let delegated = self.ask_parent(domain, &parent, &addresses).await?;
        let (mut servers, mut problems) = (Vec::new(), Vec::new());
        if delegated.is_empty() {
            problems.push(DelegationProblem::NotDelegated);
        }
        // The name servers that the domain has, by the serial of the servers that give them.
        let mut by_serial = BTreeMap::new();
        for (name, glue) in delegated.iter().take(SERVERS_MAX) {
            let mut addresses = glue.clone();
            if glue.is_empty() {
                addresses = self.resolve_addresses(name).await.unwrap_or_default();
                if format!(".{name}").ends_with(&format!(".{domain}")) {
                    problems.push(DelegationProblem::NoGlue(name.clone()));
                } else if addresses.is_empty() {
                    problems.push(DelegationProblem::NoAddress(name.clone()));
                }
            }
            for address in addresses.into_iter().take(SERVERS_MAX - servers.len()) {
                let answer = self.ask_server(domain, address).await.map_err(|it| it.to_string());
                match &answer {
                    Ok((serial, own)) => drop(by_serial.insert(*serial, own.clone())),
                    Err(why) => {
                        problems.push(DelegationProblem::NoAnswer(
                            name.clone(),
                            address,
                            why.clone(),
                        ));
                    }
                }
                servers.push(NameServer {
                    name: name.clone(),
                    address,
                    serial: answer.map(|it| it.0),
                });
            }
        }
        if by_serial.len() > 1 {
            problems.push(DelegationProblem::SerialsDiffer);
        }
        for (name, own) in by_serial.into_values().next_back().unwrap_or_default() {
            match delegated.get(&name) {
                None => problems.push(DelegationProblem::NotListed(name, own)),
                Some(glue) if glue.is_empty() || own.is_empty() || *glue == own => {}
                Some(glue) => problems.push(DelegationProblem::WrongGlue(name, glue.clone(), own)),
            }
        }
        Ok(Delegation { parent, servers, problems })
    }

    /// Returns the closest zone above the domain, and addresses of its name servers.
    async fn find_parent(&self, domain: &str) -> Result<(String, Vec<IpAddr>), String> {
        let mut parent = domain;
        while let Some((_, rest)) = parent.split_once('.') {
            parent = rest;
            let mut addresses = Vec::new();
            let servers = name_servers(parent, &self.resolve(parent, Rtype::NS).await?);
            for name in servers.keys().take(PARENTS_MAX) {
                addresses.extend(self.resolve_addresses(name).await?);
            }
            if !addresses.is_empty() {
                return Ok((parent.into(), addresses));
            }
        }
        Err(format!("the resolver {} knows no zone that {domain} could be in", self.resolver))
    }

    /// Returns the domain's name servers, as the first server of the parent that answers has them.
    async fn ask_parent(
        &self,
        domain: &str,
        parent: &str,
        addresses: &[IpAddr],
    ) -> Result<Servers, String> {
        let mut failures = Vec::new();
        for &address in addresses.iter().take(2 * PARENTS_MAX) {
            match self.ask_directly(address, domain, Rtype::NS).await {
                Ok(answer) => return Ok(name_servers(domain, &answer)),
                Err(why) => failures.push(format!("{address}: {why}")),
            }
        }
        Err(format!("no name server of {parent} answers ({})", failures.join("; ")))
    }

    /// Returns the serial and the name servers that one server of the domain has.
    async fn ask_server(&self, domain: &str, address: IpAddr) -> io::Result<(u32, Servers)> {
        let answer = self.ask_directly(address, domain, Rtype::SOA).await?;
        let serial = answer.records.iter().find_map(|(owner, data)| match data {
            Data::Serial(serial) if owner == domain && answer.is_authoritative => Some(*serial),
            Data::Serial(_) | Data::Address(_) | Data::NameServer(_) => None,
        });
        let serial =
            serial.ok_or_else(|| io::Error::other(format!("does not answer for {domain}")))?;
        Ok((serial, name_servers(domain, &self.ask_directly(address, domain, Rtype::NS).await?)))
    }

    async fn ask_directly(&self, server: IpAddr, name: &str, rtype: Rtype) -> io::Result<Answer> {
        ask((server, self.port).into(), (name, rtype), Recursion::Off, self.timeout).await
    }

    async fn resolve_addresses(&self, name: &str) -> Result<BTreeSet<IpAddr>, String> {
        let mut found = addresses(name, &self.resolve(name, Rtype::A).await?);
        found.extend(addresses(name, &self.resolve(name, Rtype::AAAA).await?));
        Ok(found)
    }

    async fn resolve(&self, name: &str, rtype: Rtype) -> Result<Answer, String> {
        let Self { resolver, timeout, .. } = *self;
        ask(resolver, (name, rtype), Recursion::Desired, timeout).await.map_err(|why| {
            format!("the resolver {resolver} does not answer for {name} ({why}): name one with --resolver")
        })
    }
}

fn name_servers(zone: &str, answer: &Answer) -> Servers {
    let servers = answer.records.iter().filter_map(|(owner, data)| match data {
        Data::NameServer(name) if owner == zone => Some((name.clone(), addresses(name, answer))),
        Data::NameServer(_) | Data::Address(_) | Data::Serial(_) => None,
    });
    servers.collect()
}

fn addresses(name: &str, answer: &Answer) -> BTreeSet<IpAddr> {
    let addresses = answer.records.iter().filter_map(|(owner, data)| match data {
        Data::Address(address) if owner == name => Some(*address),
        Data::Address(_) | Data::NameServer(_) | Data::Serial(_) => None,
    });
    addresses.collect()
}
