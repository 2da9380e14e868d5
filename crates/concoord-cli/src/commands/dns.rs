//! `concoord dns`: prints the DNS records of a cluster, or checks their delegation.

mod check;

use std::time::Duration;

use concoord_dns::{Zone, parse_domain};
use concoord_protocol::message::Status;
use concoord_protocol::view::{Member, View};

use crate::exit::{EXIT_CODES, Exit, Failure};
use crate::member_statuses::{first, reason};
use crate::options::cluster::ClusterOptions;
use crate::options::dns::{DNS_TTL, ttl};
use crate::output::say;

/// How long each replica may take to send its status.
const STATUS_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Debug, clap::Subcommand)]
pub(crate) enum Command {
    /// Print the records of a cluster as a zone file
    Zone(ZoneOptions),
    /// Check that resolvers find the name servers of a domain, and that these agree
    Check(check::Options),
}

#[derive(Debug, clap::Args)]
#[command(after_long_help = EXIT_CODES)]
pub(crate) struct ZoneOptions {
    #[command(flatten)]
    cluster: ClusterOptions,
    /// The domain [default: the domain of the cluster's name servers]
    #[arg(short = 'n', long, value_name = "DOMAIN", value_parser = parse_domain)]
    domainname: Option<String>,
    /// How long resolvers may cache the records; must be the same as at the replicas
    #[arg(long, value_name = "DURATION", value_parser = ttl(), default_value_t = DNS_TTL)]
    dns_ttl: u32,
}

pub(crate) fn run(command: &Command) -> Result<(), Failure> {
    match command {
        Command::Zone(options) => print_zone(options),
        Command::Check(options) => check::run(options),
    }
}

/// Returns the status of a cluster, with IP addresses in place of the names of its members.
pub(crate) fn status_with_addresses(cluster: &ClusterOptions) -> Result<Status, Failure> {
    let mut status = first(&cluster.bootstrap(), STATUS_TIMEOUT)?;
    for (Member { address, .. }, _) in status.view.iter_mut().flat_map(|view| &mut view.members) {
        let found = concoord::resolve(address, STATUS_TIMEOUT);
        *address = found.map_err(|error| Failure::failed(format!("{address}: {error}")))?.into();
    }
    Ok(status)
}

fn print_zone(options: &ZoneOptions) -> Result<(), Failure> {
    let status = status_with_addresses(&options.cluster)?;
    let not_ready = || Failure::new(Exit::NotReady, reason(&status));
    let view = status.view.as_ref().ok_or_else(not_ready)?;
    let domain = match &options.domainname {
        Some(domain) => domain.clone(),
        None => domain_of(view)?,
    };
    let zone = Zone::new(view, status.leader, Some(&status.class), &domain, options.dns_ttl);
    say(zone.ok_or_else(not_ready)?.to_string().trim_end());
    Ok(())
}

/// Returns the domain that the name servers of the cluster answer for.
fn domain_of(view: &View) -> Result<String, Failure> {
    let mut domains: Vec<String> =
        view.members.iter().filter_map(|(member, _)| member.domain.clone()).collect();
    domains.sort();
    domains.dedup();
    match domains.as_slice() {
        [domain] => parse_domain(domain).map_err(Failure::usage),
        [] => Err(Failure::usage("no member is a name server: name the domain with -n")),
        several => {
            let text = format!(
                "the members serve several domains: name one of {} with -n",
                several.join(", ")
            );
            Err(Failure::usage(text))
        }
    }
}
