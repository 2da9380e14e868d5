//! Resolves domain names to the addresses of replicas.
//!
//! # Steps
//!
//! 1. If `/etc/hosts` lists the name, its addresses are used.
//! 2. For a name without a port, the resolver asks the DNS for SRV records at
//!    `_concoord._tcp.<name>`. They contain the host, port and priority of each replica.
//! 3. If there are no SRV records, or if the name has a port, the resolver looks up the addresses
//!    (A and AAAA records) of the name.
//!
//! # DNS messages and the C library
//!
//! The C library has no call for SRV records, so this module sends DNS messages itself. For
//! addresses, the C library also knows other sources (`/etc/nsswitch.conf`, mDNS), so the resolver
//! asks it, unless the user has named DNS servers.
//!
//! # Threads
//!
//! All functions here block, for [`LOOK_UP_MAX`] and the time that the C library takes. So each
//! look-up has its own thread, which no caller waits for. Nothing is cached: DNS servers do that,
//! since they know how long a record is valid.

#[doc(hidden)] // Public only for the fuzzer.
pub mod message;
pub(crate) mod query;
pub(crate) mod resolver;

use std::fmt::Write as _;
use std::io;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs};
use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

use concoord_protocol::address::Address;
use domain::base::iana::Rtype;
use domain::rdata::Srv;
use message::{Data, Name, Question, Record, name_in_domain, parse_name};
use query::{DnsAnswer, ServerFailure, query_servers};
use resolver::Resolver;

use crate::Error;
use crate::bootstrap::{Bootstrap, DEFAULT_PORT, Endpoint};
use crate::route::Route;

/// Maximum time for the DNS queries of one name, including all servers and aliases. It is shorter
/// than the usual timeouts of the callers, so that they can still use the result.
const LOOK_UP_MAX: Duration = Duration::from_secs(8);

/// Maximum number of aliases that are followed from one name.
const ALIASES_MAX: usize = 8;

/// Maximum number of addresses of one name. This is more than a cluster has members.
const ADDRESSES_MAX: usize = 64;

/// The first two labels of the name that has the SRV records of the replicas.
const SERVICE: &str = "_concoord._tcp";

/// Why a name has no address. The message follows the name and a colon.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum LookUpError {
    #[error("not a valid name: a label has at most 63 ASCII characters, the name at most 253")]
    InvalidName,
    #[error(
        "{} (asked for SRV, A and AAAA records): check the name; if no name server delegates \
         to it, give its own name server by ?dns=ADDRESS:PORT",
        .0
    )]
    UnknownName(String),
    #[error("{0}: a name with a port needs an A or AAAA record")]
    NoAddress(String),
    #[error(
        "the SRV records from {} point to {}, which have no address: correct the DNS zone",
        .server, .targets
    )]
    TargetsWithoutAddress { server: SocketAddr, targets: String },
    #[error("{0} answers that the service does not exist (an SRV record of \".\")")]
    NoService(SocketAddr),
    #[error("{0} has a chain of more than {ALIASES_MAX} aliases: correct its CNAME records")]
    AliasLoop(Name),
    #[error("{}: see /etc/resolv.conf, or name another server by ?dns=ADDRESS:PORT", join(.0))]
    NoAnswer(Vec<ServerFailure>),
}

fn join(failures: &[ServerFailure]) -> String {
    failures.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
}

impl Bootstrap {
    /// Looks up all names at the same time, and returns all addresses.
    ///
    /// # Errors
    /// [`Error::Unreachable`] if no address was found within `timeout`.
    pub fn look_up(&self, timeout: Duration) -> Result<Vec<SocketAddr>, Error> {
        let end = Instant::now() + timeout;
        let (results_tx, results_rx) = mpsc::channel();
        look_up_all(self, &move |nth, result| {
            // The receiver is gone after the timeout.
            drop(results_tx.send((nth, result)));
        });
        let mut route = Route::looking_up(self.clone());
        while let Ok((nth, result)) =
            results_rx.recv_timeout(end.saturating_duration_since(Instant::now()))
        {
            route.name_looked_up(nth, result);
        }
        route.into_addresses(timeout)
    }
}

/// Looks up each name in its own thread, and calls `on_result` with the index of the name and its
/// result.
pub(crate) fn look_up_all<F>(bootstrap: &Bootstrap, on_result: &F)
where
    F: Fn(usize, Result<Vec<SocketAddr>, String>) + Clone + Send + 'static,
{
    let names = bootstrap.endpoints.iter().filter_map(|endpoint| match endpoint {
        Endpoint::Name { host, port } => Some((host.clone(), *port)),
        Endpoint::Address(_) => None,
    });
    for (nth, (host, port)) in names.enumerate() {
        let servers = bootstrap.servers.clone();
        let on_found = on_result.clone();
        let thread = thread::Builder::new().name("concoord-name".into());
        let spawned = thread.spawn(move || {
            let end = Instant::now() + LOOK_UP_MAX;
            let found = Resolver::new(&servers).look_up(&host, port, end);
            on_found(nth, found.map_err(|error| error.to_string()));
        });
        if let Err(error) = spawned {
            on_result(nth, Err(format!("cannot start a thread to look it up: {error}")));
        }
    }
}

/// Resolves an advertised address with the C library. Of several IP addresses, returns the first
/// IPv4 one.
///
/// # Errors
/// If the name has no address, or none was found within `timeout`.
pub fn resolve(address: &Address, timeout: Duration) -> io::Result<SocketAddr> {
    let (result_tx, result_rx) = mpsc::channel();
    start_resolving(address, move |result| drop(result_tx.send(result)))?;
    result_rx.recv_timeout(timeout).map_err(|_| io::ErrorKind::TimedOut)?
}

/// Calls `on_result` with the result of [`resolve`]; for a name, from another thread.
pub(crate) fn start_resolving(
    address: &Address,
    on_result: impl FnOnce(io::Result<SocketAddr>) + Send + 'static,
) -> io::Result<()> {
    match address.clone() {
        Address::Ip(address) => on_result(Ok(address)),
        Address::Name(host, port) => {
            thread::Builder::new().name("concoord-name".into()).spawn(move || {
                on_result((&*host, port).to_socket_addrs().and_then(|found| {
                    found
                        .min_by_key(SocketAddr::is_ipv6)
                        .ok_or_else(|| io::ErrorKind::NotFound.into())
                }));
            })?;
        }
    }
    Ok(())
}

impl Resolver {
    /// Returns the addresses of the replicas behind a name, in the order in which to try them.
    fn look_up(
        &self,
        host: &str,
        port: Option<u16>,
        end: Instant,
    ) -> Result<Vec<SocketAddr>, LookUpError> {
        let in_hosts_file = self.hosts_file_addresses(host);
        if !in_hosts_file.is_empty() {
            let port = port.unwrap_or(DEFAULT_PORT);
            return Ok(in_hosts_file.into_iter().map(|ip| (ip, port).into()).collect());
        }
        let names = self.candidates(host);
        if names.is_empty() {
            return Err(LookUpError::InvalidName);
        }
        let Some(port) = port else { return self.look_up_service(host, &names, end) };
        self.look_up_host(host, port, &names, end).map_err(|failure| match failure {
            Failure::NoAnswer(failures) => LookUpError::NoAnswer(failures),
            Failure::AliasLoop(name) => LookUpError::AliasLoop(name),
            Failure::NoRecord(text) => LookUpError::NoAddress(text),
        })
    }

    fn look_up_service(
        &self,
        host: &str,
        names: &[Name],
        end: Instant,
    ) -> Result<Vec<SocketAddr>, LookUpError> {
        let service = parse_name(SERVICE).expect("a constant");
        let mut service_failure = None;
        let mut no_service = String::new();
        for name in names.iter().filter_map(|name| name_in_domain(&service, name)) {
            match self.query_services(name, end) {
                Ok((services, answer)) if !services.is_empty() => {
                    return self.look_up_targets(services, &answer, end);
                }
                Ok((_, answer)) => {
                    no_service = format!("{} has no such SRV record, and ", answer.server);
                }
                // The servers of one search domain may be down. Another domain may have the name.
                Err(failure @ Failure::NoAnswer(_)) => {
                    _ = service_failure.get_or_insert(failure);
                }
                Err(failure) => {
                    service_failure = Some(failure);
                    break;
                }
            }
        }
        // Without SRV records the name may still have addresses, also from another source than the
        // DNS.
        self.look_up_host(host, DEFAULT_PORT, names, end).map_err(|failure| {
            match (failure, service_failure) {
                (_, Some(Failure::AliasLoop(name))) | (Failure::AliasLoop(name), _) => {
                    LookUpError::AliasLoop(name)
                }
                (_, Some(Failure::NoAnswer(failures))) | (Failure::NoAnswer(failures), _) => {
                    LookUpError::NoAnswer(failures)
                }
                (Failure::NoRecord(text), _) if self.uses_libc => {
                    LookUpError::UnknownName(no_service + &text)
                }
                (Failure::NoRecord(text), _) => LookUpError::UnknownName(text),
            }
        })
    }

    /// Returns the addresses of the hosts that SRV records point to.
    fn look_up_targets(
        &self,
        mut services: Vec<Srv<Name>>,
        &DnsAnswer { server, ref response, .. }: &DnsAnswer,
        end: Instant,
    ) -> Result<Vec<SocketAddr>, LookUpError> {
        services.truncate(ADDRESSES_MAX);
        if services.iter().all(|service| service.target().is_root()) {
            return Err(LookUpError::NoService(server));
        }
        let mut found = Vec::new();
        let mut without_address = String::new();
        for service in sort_services(services) {
            let target = service.target();
            if target.is_root() {
                continue;
            }
            // The answer usually contains the addresses as additional records.
            let mut ips = addresses_of(&response.additional, target);
            if ips.is_empty() {
                ips = self.look_up_ips(std::slice::from_ref(target), end).unwrap_or_default();
            }
            if ips.is_empty() {
                let comma = if without_address.is_empty() { "" } else { ", " };
                write!(without_address, "{comma}{target}").expect("a String takes all");
            }
            for address in ips.into_iter().map(|ip| SocketAddr::new(ip, service.port())) {
                if !found.contains(&address) && found.len() < ADDRESSES_MAX {
                    found.push(address);
                }
            }
        }
        if found.is_empty() {
            return Err(LookUpError::TargetsWithoutAddress { server, targets: without_address });
        }
        Ok(found)
    }

    fn look_up_host(
        &self,
        host: &str,
        port: u16,
        names: &[Name],
        end: Instant,
    ) -> Result<Vec<SocketAddr>, Failure> {
        let mut found: Vec<SocketAddr> = if self.uses_libc {
            (host, port)
                .to_socket_addrs()
                .map_err(|error| Failure::NoRecord(error.to_string()))?
                .collect()
        } else {
            let ips = self.look_up_ips(names, end)?;
            ips.into_iter().map(|ip| SocketAddr::new(ip, port)).collect()
        };
        found.truncate(ADDRESSES_MAX);
        Ok(found)
    }

    /// Returns the DNS addresses of the first of these names that has any.
    fn look_up_ips(&self, names: &[Name], end: Instant) -> Result<Vec<IpAddr>, Failure> {
        let mut no_record = String::new();
        for name in names {
            let mut ips = Vec::new();
            let mut failure = None;
            for kind in [Rtype::A, Rtype::AAAA] {
                match self.query_addresses(name, kind, end) {
                    Ok((addresses, text)) => {
                        ips.extend(addresses);
                        no_record = text;
                    }
                    // Some servers answer A queries but fail on AAAA queries (RFC 4074).
                    Err(error) => _ = failure.get_or_insert(error),
                }
            }
            if !ips.is_empty() {
                return Ok(ips);
            }
            // The name may have an address that is unknown for now. A host with the next name could
            // be another one.
            if let Some(failure) = failure {
                return Err(failure);
            }
        }
        Err(Failure::NoRecord(no_record))
    }

    /// Returns the addresses of one type, and the text for the error message if there are none.
    fn query_addresses(
        &self,
        name: &Name,
        kind: Rtype,
        end: Instant,
    ) -> Result<(Vec<IpAddr>, String), Failure> {
        let (name, answer) = self.follow_aliases(name.clone(), kind, end)?;
        let no_record = if answer.is_name_unknown() {
            format!("{} knows no such name", answer.server)
        } else {
            format!("{} knows the name, but has no address for it", answer.server)
        };
        Ok((addresses_of(&answer.response.answers, &name), no_record))
    }

    /// Returns the SRV records of a name, possibly none, and the rest of the answer.
    fn query_services(
        &self,
        name: Name,
        end: Instant,
    ) -> Result<(Vec<Srv<Name>>, DnsAnswer), Failure> {
        let (name, mut answer) = self.follow_aliases(name, Rtype::SRV, end)?;
        let mut services = Vec::new();
        for (owner, data) in std::mem::take(&mut answer.response.answers) {
            if let Data::Service(service) = data
                && owner == name
            {
                services.push(service);
            }
        }
        Ok((services, answer))
    }

    /// Queries a name. If the answer contains only an alias, queries the name that the alias points
    /// to (RFC 1034, 3.6.2). Returns the last name and its answer.
    fn follow_aliases(
        &self,
        first: Name,
        kind: Rtype,
        end: Instant,
    ) -> Result<(Name, DnsAnswer), Failure> {
        let mut name = first.clone();
        let mut aliases = 0;
        loop {
            let question = Question::new_in(name.clone(), kind);
            let answer = query_servers(self, &question, end).map_err(Failure::NoAnswer)?;
            // One answer may contain a chain of aliases.
            while let Some(alias) = alias_of(&answer.response.answers, &name) {
                aliases += 1;
                if aliases > ALIASES_MAX {
                    return Err(Failure::AliasLoop(first));
                }
                name = alias;
            }
            let has_record = answer
                .response
                .answers
                .iter()
                .any(|(owner, data)| *owner == name && !matches!(data, Data::Alias(_)));
            if has_record || name == *question.qname() || answer.is_name_unknown() {
                return Ok((name, answer));
            }
        }
    }
}

/// Why a query found no address.
enum Failure {
    /// No server answered.
    NoAnswer(Vec<ServerFailure>),
    AliasLoop(Name),
    /// A server, or the C library, answered that there is no record. The text names the source.
    NoRecord(String),
}

/// Sorts SRV records into the order in which to try them (RFC 2782): by priority, and at random
/// within one priority, in proportion to their weights.
fn sort_services(mut services: Vec<Srv<Name>>) -> Vec<Srv<Name>> {
    // Records of weight 0 must come first. Otherwise they would only be drawn last.
    services.sort_by_key(|service| (service.priority(), service.weight()));
    let mut sorted = Vec::new();
    while let Some(priority) = services.first().map(Srv::priority) {
        let sum: u32 = services
            .iter()
            .take_while(|service| service.priority() == priority)
            .map(|service| u32::from(service.weight()))
            .sum();
        // If the system has no random numbers, the order is valid but always the same.
        let mut random = getrandom::u32().unwrap_or_default() % (sum + 1);
        let mut drawn = 0;
        for (at, service) in services.iter().enumerate() {
            let weight = u32::from(service.weight());
            if random <= weight {
                drawn = at;
                break;
            }
            random -= weight;
        }
        sorted.push(services.remove(drawn));
    }
    sorted
}

fn addresses_of(records: &[Record], name: &Name) -> Vec<IpAddr> {
    let mut ips = Vec::new();
    for (owner, data) in records {
        if let Data::Address(ip) = data
            && owner == name
        {
            ips.push(*ip);
        }
    }
    ips
}

fn alias_of(records: &[Record], name: &Name) -> Option<Name> {
    records.iter().find_map(|(owner, data)| match data {
        Data::Alias(alias) if owner == name => Some(alias.clone()),
        Data::Alias(_) | Data::Address(_) | Data::Service(_) => None,
    })
}

#[cfg(test)]
mod tests;
