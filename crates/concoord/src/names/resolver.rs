//! The resolver's configuration: `/etc/hosts` and `/etc/resolv.conf`.

use std::cell::Cell;
use std::fs::File;
use std::io::Read;
use std::net::{IpAddr, SocketAddr, SocketAddrV6};
use std::path::Path;
use std::time::Duration;

use super::message::{Name, name_in_domain, parse_name};

/// The standard port of DNS servers.
pub(crate) const DNS_PORT: u16 = 53;

/// Maximum bytes that are read of either file. `/etc/hosts` may contain a long blocklist.
const FILE_BYTES_MAX: u64 = 8 << 20;

/// Maximum number of DNS servers, as in the C library.
const SERVERS_MAX: usize = 3;

/// Maximum number of search domains, as in older versions of the C library.
const SEARCH_MAX: usize = 6;

/// Maximum time to wait for an answer in the first attempt, whatever `/etc/resolv.conf` says: the
/// next server may answer sooner. Each further attempt waits twice as long.
const TIMEOUT_MAX: Duration = Duration::from_secs(1);

/// The DNS servers to ask, and how to ask them.
#[derive(Clone, Debug)]
pub(super) struct Resolver {
    /// The lines of `/etc/hosts`.
    pub(super) hosts: Vec<(IpAddr, Vec<String>)>,
    pub(super) servers: Vec<SocketAddr>,
    pub(super) search: Vec<Name>,
    /// A name with at least this many dots is tried as it is before the search domains.
    pub(super) ndots: usize,
    pub(super) attempts: u32,
    /// How long the first attempt waits for an answer.
    pub(super) timeout: Duration,
    /// Whether to ask the C library for addresses. It also knows sources other than the DNS.
    pub(super) uses_libc: bool,
    /// The index of the server that answered last. It is asked first, so a dead server costs its
    /// timeout only once.
    pub(super) last_answered: Cell<usize>,
}

impl Resolver {
    /// Uses the configuration of this host. If `servers` is not empty, uses these DNS servers
    /// instead of `/etc/resolv.conf`.
    pub(super) fn new(servers: &[SocketAddr]) -> Self {
        let hosts = parse_hosts(&read_text(Path::new("/etc/hosts")));
        if servers.is_empty() {
            return Self {
                hosts,
                ..Self::from_resolv_conf(&read_text(Path::new("/etc/resolv.conf")))
            };
        }
        Self { hosts, ..Self::with_servers(servers.to_vec()) }
    }

    /// Uses these DNS servers, without `/etc/hosts` and search domains.
    pub(super) fn with_servers(servers: Vec<SocketAddr>) -> Self {
        Self {
            hosts: Vec::new(),
            servers,
            search: Vec::new(),
            ndots: 1,
            attempts: 2,
            timeout: TIMEOUT_MAX,
            uses_libc: false,
            last_answered: Cell::new(0),
        }
    }

    pub(super) fn from_resolv_conf(text: &str) -> Self {
        // Skips lines that it can't parse, as the C library does.
        let (config, _) = resolv_conf::Config::parse_with_errors(text.as_bytes());
        let mut servers: Vec<_> =
            config.nameservers.iter().take(SERVERS_MAX).map(server_at).collect();
        if servers.is_empty() {
            // The C library asks this host then, too.
            servers.push(SocketAddr::from(([127, 0, 0, 1], DNS_PORT)));
        }
        Self {
            search: config
                .get_last_search_or_domain()
                .filter_map(|name| parse_name(name))
                .take(SEARCH_MAX)
                .collect(),
            ndots: usize::try_from(config.ndots).unwrap_or(1),
            attempts: config.attempts.clamp(1, 3),
            timeout: Duration::from_secs(config.timeout.into()).clamp(TIMEOUT_MAX / 2, TIMEOUT_MAX),
            uses_libc: true,
            ..Self::with_servers(servers)
        }
    }

    /// Returns the full names to try for `text`, in this order.
    pub(super) fn candidates(&self, text: &str) -> Vec<Name> {
        let Some(name) = parse_name(text) else { return Vec::new() };
        if text.ends_with('.') {
            return vec![name];
        }
        let mut all: Vec<_> =
            self.search.iter().filter_map(|domain| name_in_domain(&name, domain)).collect();
        // `label_count` includes the root label, so a name has `label_count - 2` dots.
        let at = if name.label_count() >= self.ndots + 2 { 0 } else { all.len() };
        all.insert(at, name);
        all
    }

    /// Returns the addresses of a name in `/etc/hosts`.
    pub(super) fn hosts_file_addresses(&self, name: &str) -> Vec<IpAddr> {
        let name = name.strip_suffix('.').unwrap_or(name);
        self.hosts
            .iter()
            .filter(|(_, names)| names.iter().any(|known| known.eq_ignore_ascii_case(name)))
            .map(|(ip, _)| *ip)
            .collect()
    }
}

/// Returns the socket address of a DNS server. For a link-local address, it includes the index of
/// the network interface.
fn server_at(ip: &resolv_conf::ScopedIp) -> SocketAddr {
    let resolv_conf::ScopedIp::V6(ip, Some(scope)) = ip else {
        return SocketAddr::new(ip.into(), DNS_PORT);
    };
    let scope = scope.parse().ok().or_else(|| nix::net::if_::if_nametoindex(scope.as_str()).ok());
    SocketAddrV6::new(*ip, DNS_PORT, 0, scope.unwrap_or(0)).into()
}

/// Parses the lines of `/etc/hosts`.
pub(super) fn parse_hosts(text: &str) -> Vec<(IpAddr, Vec<String>)> {
    let mut hosts = Vec::new();
    for line in text.lines() {
        let line = line.split('#').next().unwrap_or_default();
        let mut words = line.split_whitespace();
        // Skip lines that are empty or invalid, as the C library does.
        if let Some(ip) = words.next().and_then(|ip| ip.parse().ok()) {
            hosts.push((ip, words.map(str::to_owned).collect()));
        }
    }
    hosts
}

/// Returns the content of a file, or nothing if it can't be read: a host may not have the file.
fn read_text(path: &Path) -> String {
    let mut bytes = Vec::new();
    let read = File::open(path).and_then(|file| file.take(FILE_BYTES_MAX).read_to_end(&mut bytes));
    read.map_or_else(|_| String::new(), |_| String::from_utf8_lossy(&bytes).into_owned())
}
