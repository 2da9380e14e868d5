//! The options with which a replica publishes the addresses of its cluster under a domain.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use clap::builder::TypedValueParser;
use concoord_dns::{DnsSockets, DnsSpec, PORT, parse_domain};
use concoord_server::net::own_address::local_address;
use concoord_server::node::config::ReplicaConfig;

use crate::exit::{Exit, Failure};
use crate::options::address::host_address;
use crate::options::cluster::{KeyOption, with_key};
use crate::options::listen_address;
use crate::options::parse::seconds;
use crate::output::note;
use crate::replica_connection::ReplicaConnection;

/// Timeout for looking up the domain of `-n`, and for connecting to each of its addresses.
const DOMAIN_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Debug, clap::Args)]
pub(crate) struct DnsOptions {
    /// Domain under which clients find the replicas; this replica answers DNS queries for it
    #[arg(short = 'n', long, value_name = "DOMAIN", value_parser = parse_domain)]
    domainname: Option<String>,
    /// Update the records of the domain in Amazon Route 53, instead of answering DNS queries
    ///
    /// Give each cluster its own domain. A test cluster with the domain and the AWS keys of
    /// production would take over production's records.
    #[arg(short, long, requires = "domainname")]
    route53: bool,
    /// Id of the hosted zone in Route 53 [default: the public zone that contains the domain]
    #[arg(long, value_name = "ID", requires = "route53")]
    hosted_zone: Option<String>,
    /// How long resolvers may cache the records, up to 1d [default: 5s]
    #[arg(long, value_name = "DURATION", requires = "domainname", value_parser = ttl())]
    dns_ttl: Option<u32>,
    /// Address for DNS queries, or several separated by commas [default: the address of the replica]
    ///
    /// On a host with several addresses, list each one. With 0.0.0.0 or ::, a reply may leave from the
    /// wrong address, and resolvers drop it.
    #[arg(
        long,
        value_name = "ADDRESS",
        requires = "domainname",
        conflicts_with = "route53",
        value_delimiter = ',',
        value_parser = listen_address::ip
    )]
    dns_addr: Vec<IpAddr>,
    /// Port for DNS queries [default: 53]
    #[arg(long, value_name = "PORT", requires = "domainname", conflicts_with = "route53", value_parser = crate::options::parse::port)]
    dns_port: Option<u16>,
}

/// How long resolvers may cache a record, in seconds. It is short, because members change.
pub(crate) const DNS_TTL: u32 = 5;

/// Parses a time to live: at most one day.
pub(crate) fn ttl() -> impl TypedValueParser<Value = u32> {
    |text: &str| {
        let whole = seconds(text).ok().filter(|ttl| ttl.subsec_nanos() == 0);
        let ttl = whole.and_then(|ttl| u32::try_from(ttl.as_secs()).ok());
        ttl.filter(|ttl| *ttl <= 86_400)
            .ok_or("write whole seconds from 1s to 1d, such as 30s or 5m")
    }
}

impl DnsOptions {
    /// Returns the domain of `-n`, if a cluster with the same key answers there. A replica without
    /// `-b` then joins that cluster. Otherwise a restart at a new address would create a second
    /// cluster under the same domain.
    pub(crate) fn running_cluster(&self, key: &KeyOption) -> Option<String> {
        let domain = self.domainname.clone()?;
        ReplicaConnection::open(&with_key(&domain, &key.credentials().path()), DOMAIN_TIMEOUT)
            .ok()?;
        note(format!("A cluster already runs at {domain}, so this replica does not create one."));
        Some(domain)
    }

    /// Adds the name server or Route 53 to the configuration of a replica that is `listening` there.
    pub(crate) fn configure(
        &self,
        config: &mut ReplicaConfig,
        listening: SocketAddr,
    ) -> Result<(), Failure> {
        let Some(domain) = self.domainname.clone() else { return Ok(()) };
        let ttl = self.dns_ttl.unwrap_or(DNS_TTL);
        if self.route53 {
            #[cfg(not(feature = "route53"))]
            return Err(Failure::lacks_feature("--route53", "route53"));
            #[cfg(feature = "route53")]
            {
                let hosted_zone = self.hosted_zone.clone();
                config.route53 = Some(concoord_route53::Route53Spec { domain, hosted_zone, ttl });
                return Ok(());
            }
        }
        let own = Some(listening)
            .filter(|it| !it.ip().is_unspecified())
            .or_else(|| local_address(&config.advertise))
            .map_or_else(host_address, |own| own.ip());
        // Not all addresses of the host: its own resolver may use the port on one of them.
        let ips = if self.dns_addr.is_empty() { &[own][..] } else { &self.dns_addr };
        let sockets = DnsSockets::open(ips, self.dns_port.unwrap_or(PORT), &domain)
            .map_err(|error| Failure::new(Exit::Bind, error))?;
        config.dns = Some(DnsSpec { domain, ttl, sockets });
        Ok(())
    }
}
