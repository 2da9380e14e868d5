//! `concoord dns check`: checks the delegation of a domain to its name servers.

use std::collections::BTreeSet;
use std::fs;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use concoord_dns::{
    Delegation, DelegationCheck, DelegationProblem, NameServer, PORT, parse_domain,
};
use serde_json::{Value, json};

use crate::exit::{EXIT_CODES, Failure};
use crate::options::parse::seconds;
use crate::output::{say_result, table};
use crate::runtime::runtime;

#[derive(Debug, clap::Args)]
#[command(after_long_help = EXIT_CODES)]
pub(crate) struct Options {
    /// The domain
    #[arg(value_name = "DOMAIN", value_parser = parse_domain)]
    domain: String,
    /// IP address of a resolver, with or without a port [default: the first of /etc/resolv.conf]
    #[arg(long, value_name = "ADDRESS", value_parser = resolver)]
    resolver: Option<SocketAddr>,
    /// Port of the name servers, also of the parent domain's
    #[arg(long, value_name = "PORT", value_parser = crate::options::parse::port, default_value_t = PORT)]
    dns_port: u16,
    /// How long each server may take
    #[arg(long, value_name = "DURATION", value_parser = seconds, default_value = "3s")]
    timeout: Duration,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

pub(crate) fn run(options: &Options) -> Result<(), Failure> {
    let resolver = options
        .resolver
        .or_else(|| first_resolver(&fs::read_to_string("/etc/resolv.conf").ok()?))
        .ok_or_else(|| {
            Failure::usage("/etc/resolv.conf has no resolver: name one with --resolver")
        })?;
    let check = DelegationCheck { resolver, port: options.dns_port, timeout: options.timeout };
    let domain = &options.domain;
    let found = runtime()?.block_on(check.run(domain)).map_err(Failure::failed)?;
    let problems: Vec<_> = found.problems.iter().map(|it| describe(it, domain, &found)).collect();
    say_result(
        options.json,
        &to_json(domain, &found, &problems),
        &to_text(domain, &found, &problems),
    );
    match problems.len() {
        0 => Ok(()),
        1 => Err(Failure::failed("the delegation has a problem")),
        count => Err(Failure::failed(format!("the delegation has {count} problems"))),
    }
}

fn describe(problem: &DelegationProblem, domain: &str, found: &Delegation) -> String {
    let parent = &found.parent;
    let list =
        |ips: &BTreeSet<IpAddr>| Vec::from_iter(ips.iter().map(IpAddr::to_string)).join(", ");
    match problem {
        DelegationProblem::NotDelegated => format!(
            "{parent} does not delegate {domain}: enter its name servers at the registrar, or in \
             the zone of {parent}. `concoord dns zone` prints them with their addresses"
        ),
        DelegationProblem::NoGlue(name) => format!(
            "{parent} gives no address for {name}, which is in {domain} itself: enter its glue. \
             `concoord dns zone` prints the address"
        ),
        DelegationProblem::NoAddress(name) => format!(
            "the resolver finds no address for {name}: give it one, or remove it from the \
             delegation at {parent}"
        ),
        DelegationProblem::NoAnswer(name, address, why) => format!(
            "{name} ({address}): {why}. Start a replica there with -n {domain}, or remove {name} \
             from the delegation at {parent}"
        ),
        DelegationProblem::SerialsDiffer => "the name servers do not agree on the serial. If that \
            lasts more than a few seconds, those with a lower one have lost contact with their \
            cluster: see `concoord status`"
            .into(),
        DelegationProblem::NotListed(name, own) => format!(
            "{parent} does not give {name}: add it to the delegation, with the address {}",
            list(own)
        ),
        DelegationProblem::WrongGlue(name, glue, own) => format!(
            "{parent} gives {} for {name}, which is at {}: change its glue",
            list(glue),
            list(own)
        ),
    }
}

fn to_text(domain: &str, found: &Delegation, problems: &[String]) -> String {
    let mut rows = vec![["SERVER", "ADDRESS", "SERIAL"].map(str::to_owned).to_vec()];
    for NameServer { name, address, serial } in &found.servers {
        let serial = serial.as_ref().map_or_else(|_| "-".into(), u32::to_string);
        rows.push(vec![name.clone(), address.to_string(), serial]);
    }
    let mut parts = Vec::new();
    if !found.servers.is_empty() {
        parts.extend([format!("{domain}, delegated by {}", found.parent), table(&rows)]);
    }
    parts.extend(problems.iter().map(|problem| format!("{problem}.")));
    parts.join("\n\n")
}

fn to_json(domain: &str, found: &Delegation, problems: &[String]) -> Value {
    let servers = found.servers.iter().map(|NameServer { name, address, serial }| {
        let (serial, problem) = (serial.as_ref().ok(), serial.as_ref().err());
        json!({ "name": name, "address": address, "serial": serial, "problem": problem })
    });
    json!({
        "domain": domain,
        "parent": found.parent,
        "servers": Value::from_iter(servers),
        "problems": problems,
    })
}

/// Parses an IP address with or without a port.
fn resolver(text: &str) -> Result<SocketAddr, String> {
    let text = text.trim();
    let without_port = || text.trim_matches(['[', ']']).parse().map(|ip| SocketAddr::new(ip, PORT));
    let address = text.parse().or_else(|_| without_port());
    address.map_err(|_| "write an IP address, such as 127.0.0.1 or [::1]:5353".into())
}

/// Returns the first resolver in the text of `/etc/resolv.conf`.
fn first_resolver(text: &str) -> Option<SocketAddr> {
    let mut lines = text.lines().filter_map(|line| line.trim().strip_prefix("nameserver"));
    lines.find_map(|rest| resolver(rest.split_whitespace().next()?).ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn resolver_has_port_53_unless_it_names_one() {
        for (text, expected) in
            [("127.0.0.1", "127.0.0.1:53"), ("[::1]", "[::1]:53"), (" [::1]:5353", "[::1]:5353")]
        {
            assert_eq!(resolver(text).unwrap().to_string(), expected);
        }
        assert!(resolver("localhost").is_err());
        let text = "# nameserver 127.0.0.2\nnameserver\t::1 # ours\nnameserver 127.0.0.3\n";
        assert_eq!(first_resolver(text).unwrap().to_string(), "[::1]:53");
        assert_eq!(first_resolver("search example.com"), None);
    }
}
