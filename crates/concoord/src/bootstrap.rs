//! Parses the text that tells a client where its cluster is:
//! `"name, host:port?key=FILE&dns=ADDRESS"`.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::net::{IpAddr, Ipv6Addr, SocketAddr, ToSocketAddrs};
use std::os::unix::ffi::OsStringExt;
use std::path::{Path, PathBuf};
use std::str::FromStr;

use concoord_auth::{Credentials, Token, contains_secret};
use concoord_os::variable;
use concoord_protocol::address::Address;

use crate::Error;
use crate::names::message::parse_name;
use crate::names::resolver::DNS_PORT;
use crate::transport::{MemoryConnector, is_folder_address};

/// The port of an address without a port.
pub(crate) const DEFAULT_PORT: u16 = 14000;

/// Maximum number of addresses and names: about twice as many as a cluster has members.
const ENDPOINTS_MAX: usize = 64;

/// Maximum number of DNS servers.
const DNS_SERVERS_MAX: usize = 8;

/// The environment variable with the DNS servers to use if the bootstrap has no `?dns=`.
const DNS_SERVERS_VARIABLE: &str = "CONCOORD_DNS";

/// The addresses and domain names at which a client looks for replicas.
///
/// [`str::parse`] reads it from text such as `"name, host:port"`.
/// [`Client::connect`](crate::Client::connect) describes the syntax.
///
/// ```
/// # fn main() -> Result<(), concoord::Error> {
/// let bootstrap: concoord::Bootstrap = "counterdomain.com, 127.0.0.1:14001".parse()?;
/// assert!(bootstrap.has_names());
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Bootstrap {
    pub(crate) endpoints: Vec<Endpoint>,
    /// The DNS servers to ask. If the list is empty, the DNS servers of this host are used.
    pub(crate) servers: Vec<SocketAddr>,
    pub(crate) credentials: Credentials,
    /// The replica in this process. A client that has one connects to no other.
    pub(crate) local: Option<MemoryConnector>,
    pub(crate) reads_at_followers: bool,
    /// See [`Bootstrap::patient`].
    pub(crate) is_patient: bool,
    /// The data folder of the only replica. `concoord.open` names it with `?folder=`.
    pub(crate) folder: Option<PathBuf>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Endpoint {
    Address(SocketAddr),
    /// A name without a port may have SRV records, which contain the port of each replica.
    Name {
        host: String,
        port: Option<u16>,
    },
}

impl Bootstrap {
    fn parse_with(text: &str, variable: Option<&str>) -> Result<Self, Error> {
        // Messages and pickled proxies contain the bootstrap, so it must contain no secret.
        if contains_secret(text) {
            let what = "`?key=` takes the path of a file, not the key or token itself";
            return Err(Error::Bootstrap(what.into()));
        }
        let (text, options) = match text.split_once('?') {
            Some((text, options)) => (text, Some(options)),
            None => (text, None),
        };
        let endpoints = split_list(text)
            .map(|part| parse_endpoint(part, DEFAULT_PORT))
            .collect::<Result<Vec<_>, _>>()?;
        if endpoints.is_empty() {
            return Err(Error::Bootstrap("no address is given".into()));
        }
        if endpoints.len() > ENDPOINTS_MAX {
            let what =
                format!("{} addresses are given, {ENDPOINTS_MAX} is the maximum", endpoints.len());
            return Err(Error::Bootstrap(what));
        }
        let mut dns = variable.filter(|it| !it.is_empty()).map(|it| (DNS_SERVERS_VARIABLE, it));
        let (mut key_file, mut reads_at_followers) = (None, false);
        let is_folder =
            matches!(endpoints.as_slice(), [Endpoint::Address(it)] if is_folder_address(*it));
        let mut folder = None;
        let options = options.map(split_options).unwrap_or_default();
        for option in &options {
            match option.split_once('=') {
                Some(("dns", list)) => dns = Some(("?dns=", list)),
                Some(("reads", at @ ("leader" | "followers"))) => {
                    reads_at_followers = at == "followers";
                }
                Some(("key", path)) if !path.is_empty() => key_file = Some(Path::new(path)),
                Some(("folder", path)) if is_folder => folder = Some(percent_decoded(path)),
                _ => {
                    let known = "use ?dns=ADDRESS:PORT, ?key=FILE, ?reads=followers, or several \
                                 joined by &, and write && for an & in a path";
                    return Err(Error::Bootstrap(format!("'?{option}' is not an option: {known}")));
                }
            }
        }
        let servers = match dns {
            Some((source, list)) => parse_servers(source, list)?,
            None => Vec::new(),
        };
        // The environment has the token of another cluster. A folder trusts its own user.
        let credentials = match key_file {
            None if is_folder => Credentials::Default,
            _ => Credentials::find(key_file),
        };
        Ok(Self { endpoints, servers, credentials, reads_at_followers, folder, ..Self::default() })
    }

    /// Returns the data folder that has the socket of the replica.
    #[doc(hidden)]
    #[must_use]
    pub fn folder(&self) -> Option<&Path> {
        self.folder.as_deref()
    }

    /// Returns the bootstrap of a replica in this process. Messages call it by its `address`.
    #[must_use]
    pub fn local(address: SocketAddr, connector: MemoryConnector) -> Self {
        let endpoints = vec![Endpoint::Address(address)];
        Self { endpoints, local: Some(connector), ..Self::default() }
    }

    /// Returns where the key or token of the client is.
    #[must_use]
    pub const fn credentials(&self) -> &Credentials {
        &self.credentials
    }

    /// Lets followers and learners run the read-only calls of hosted objects, as `?reads=followers` does.
    /// They stay linearizable.
    #[must_use]
    pub fn with_reads_at_followers(self) -> Self {
        Self { reads_at_followers: true, ..self }
    }

    /// Makes a new client try for its whole timeout. Otherwise it gives up once all addresses have
    /// refused it for five seconds, since they are probably wrong.
    #[must_use]
    pub fn patient(self) -> Self {
        Self { is_patient: true, ..self }
    }

    /// Returns a bootstrap with the same addresses, which uses this token instead of a file.
    #[must_use]
    pub fn with_token(&self, token: Token) -> Self {
        Self { credentials: Credentials::Received(token), ..self.clone() }
    }

    /// Returns a bootstrap with the same options, and only this address.
    #[must_use]
    pub fn with_address(&self, address: &Address) -> Self {
        let endpoint = match address {
            Address::Ip(address) => Endpoint::Address(*address),
            Address::Name(host, port) => {
                Endpoint::Name { host: (**host).into(), port: Some(*port) }
            }
        };
        Self { endpoints: vec![endpoint], local: None, ..self.clone() }
    }

    /// Returns whether the bootstrap contains domain names.
    #[must_use]
    pub fn has_names(&self) -> bool {
        self.names().next().is_some()
    }

    /// Returns the addresses in the bootstrap, without looking up its names.
    #[must_use]
    pub fn addresses(&self) -> Vec<SocketAddr> {
        self.addresses_with(&[])
    }

    /// Returns the addresses and names, sorted and without duplicates. A name without a port gets
    /// the default port.
    #[must_use]
    pub fn entries(&self) -> Vec<Address> {
        let entries = self.endpoints.iter().filter_map(|endpoint| match endpoint {
            Endpoint::Address(address) => Some(Address::Ip(*address)),
            Endpoint::Name { host, port } => {
                format!("{host}:{}", port.unwrap_or(DEFAULT_PORT)).parse().ok()
            }
        });
        entries.collect::<BTreeSet<_>>().into_iter().collect()
    }

    /// Returns the names with their indices, in the given order.
    pub(crate) fn names(&self) -> impl Iterator<Item = (usize, String)> {
        self.endpoints
            .iter()
            .filter_map(|endpoint| match endpoint {
                Endpoint::Name { host, port: Some(port) } => Some(format!("{host}:{port}")),
                Endpoint::Name { host, port: None } => Some(host.clone()),
                Endpoint::Address(_) => None,
            })
            .enumerate()
    }

    /// Returns the error text for a name whose look-up has not ended.
    pub(crate) fn pending_message(&self) -> String {
        if self.servers.is_empty() {
            return "no answer yet from the DNS servers of this host".into();
        }
        let servers: Vec<_> = self.servers.iter().map(ToString::to_string).collect();
        format!("no answer yet from {}", servers.join(", "))
    }

    /// Returns all addresses in the given order, without duplicates. `found[n]` contains the
    /// addresses of the nth name.
    pub(crate) fn addresses_with(&self, found: &[Vec<SocketAddr>]) -> Vec<SocketAddr> {
        let mut found = found.iter();
        let mut seen = BTreeSet::new();
        self.endpoints
            .iter()
            .flat_map(|endpoint| match endpoint {
                Endpoint::Address(address) => vec![*address],
                Endpoint::Name { .. } => found.next().cloned().unwrap_or_default(),
            })
            .filter(|address| seen.insert(*address))
            .collect()
    }
}

impl FromStr for Bootstrap {
    type Err = Error;

    /// Parses the text. Takes DNS servers and key file from the environment if the text has none.
    fn from_str(text: &str) -> Result<Self, Error> {
        Self::parse_with(text, variable(DNS_SERVERS_VARIABLE).as_deref())
    }
}

/// Returns the entries of a list with commas, without empty ones.
fn split_list(list: &str) -> impl Iterator<Item = &str> {
    list.split(',').map(str::trim).filter(|entry| !entry.is_empty())
}

/// Returns the path in which each `%XX` is replaced by its byte. A path need not be UTF-8.
fn percent_decoded(text: &str) -> PathBuf {
    let mut parts = text.split('%');
    let mut bytes = Vec::from(parts.next().unwrap_or_default());
    for part in parts {
        if let Some((digits, rest)) = part.split_at_checked(2)
            && let Ok(byte) = u8::from_str_radix(digits, 16)
        {
            bytes.push(byte);
            bytes.extend(rest.bytes());
        } else {
            bytes.push(b'%');
            bytes.extend(part.bytes());
        }
    }
    OsString::from_vec(bytes).into()
}

/// Splits the options at each single `&`. A double `&&` stands for a literal `&` inside a value.
fn split_options(text: &str) -> Vec<String> {
    let (mut options, mut option) = (Vec::new(), String::new());
    let mut chars = text.chars().peekable();
    while let Some(c) = chars.next() {
        if c == '&' && chars.next_if_eq(&'&').is_none() {
            options.push(std::mem::take(&mut option));
        } else {
            option.push(c);
        }
    }
    options.push(option);
    options
}

/// Parses an address or name. An address without a port gets `default_port`.
fn parse_endpoint(text: &str, default_port: u16) -> Result<Endpoint, Error> {
    let invalid = |what: &str| Error::Bootstrap(format!("'{text}' {what}"));
    // Try this first: an IPv6 address without a port contains colons, too.
    if let Some(address) = parse_ip(text, default_port) {
        return Ok(Endpoint::Address(address));
    }
    // The port of a URL or of a quoted address is not what is wrong with it.
    if text.contains(['/', '@', '"', '\'', ';']) {
        return Err(invalid("is not an address"));
    }
    if text.contains(char::is_whitespace) {
        return Err(invalid("is not an address, since it contains a space"));
    }
    if text.parse::<u16>().is_ok() {
        return Err(invalid("is a port without a host"));
    }
    let (host, port) = match text.rsplit_once(':') {
        Some((host, port)) if !host.contains(':') || host.ends_with(']') => {
            let port = port.parse::<u16>().ok().filter(|port| *port > 0);
            (host, Some(port.ok_or_else(|| invalid("has no port from 1 to 65535"))?))
        }
        _ => (text, None),
    };
    let unbracketed =
        host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host);
    if let Some(address) = parse_ip(unbracketed, port.unwrap_or(default_port)) {
        return Ok(Endpoint::Address(address));
    }
    if !unbracketed.is_ascii() {
        return Err(invalid("is not ASCII: write the name in its ASCII form, xn--…"));
    }
    if unbracketed.contains([':', '[', ']']) || parse_name(unbracketed).is_none() {
        return Err(invalid("is not an address"));
    }
    Ok(Endpoint::Name { host: unbracketed.to_owned(), port })
}

/// Parses an IP address, also with a network interface: `fe80::1%eth0`.
fn parse_ip(text: &str, port: u16) -> Option<SocketAddr> {
    if let Ok(ip) = text.parse::<IpAddr>() {
        return Some((ip, port).into());
    }
    let (ip, _interface) = text.split_once('%')?;
    ip.parse::<Ipv6Addr>().ok()?;
    // Only the system knows the index of the interface. It does not ask the DNS for an address.
    (text, port).to_socket_addrs().ok()?.next()
}

/// Parses a list of DNS servers. They must be addresses: names could not be looked up without them.
fn parse_servers(source: &str, list: &str) -> Result<Vec<SocketAddr>, Error> {
    let server = |part: &str| match parse_endpoint(part, DNS_PORT) {
        Ok(Endpoint::Address(address)) => Some(address),
        Ok(Endpoint::Name { .. }) | Err(_) => None,
    };
    let servers: Option<Vec<SocketAddr>> = split_list(list).map(server).collect();
    match servers {
        Some(servers) if (1..=DNS_SERVERS_MAX).contains(&servers.len()) => Ok(servers),
        _ => Err(Error::Bootstrap(format!(
            "{source} '{list}' names no DNS server: write its address, as 127.0.0.1:5353, or up \
             to {DNS_SERVERS_MAX} with commas"
        ))),
    }
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddrV6;

    use super::*;

    fn parsed(text: &str) -> Vec<Endpoint> {
        let parsed = Bootstrap::parse_with(text, None);
        parsed.unwrap_or_else(|error| panic!("{text}: {error}")).endpoints
    }

    fn address(text: &str) -> Endpoint {
        Endpoint::Address(text.parse().unwrap())
    }

    fn name(host: &str, port: Option<u16>) -> Endpoint {
        Endpoint::Name { host: host.into(), port }
    }

    #[test]
    fn endpoints_are_separated_by_commas() {
        let expected = vec![address("127.0.0.1:14000"), name("example.org", Some(14001))];
        assert_eq!(parsed("127.0.0.1:14000, example.org:14001"), expected);
        assert_eq!(parsed(" 127.0.0.1 ,example.org:14001 "), expected);
        assert_eq!(parsed("127.0.0.1,,example.org:14001,\r\n"), expected);
        assert_eq!(parsed("counterdomain.com"), [name("counterdomain.com", None)]);
        assert_eq!(parsed("counter_1.example."), [name("counter_1.example.", None)]);
    }

    #[test]
    fn ipv6_address_with_port_needs_brackets() {
        assert_eq!(parsed("[::1]:14002"), [address("[::1]:14002")]);
        assert_eq!(parsed("::1"), [address("[::1]:14000")]);
        assert_eq!(parsed("[::1]"), [address("[::1]:14000")]);
    }

    #[test]
    fn link_local_address_may_name_its_interface() {
        let endpoints = parsed("[fe80::1%lo]:14002");
        let [Endpoint::Address(SocketAddr::V6(address))] = &endpoints[..] else {
            panic!("{endpoints:?}")
        };
        assert!(address.scope_id() > 0 && address.port() == 14002, "{address}");
        assert_eq!(parsed("fe80::1%lo"), [address_with(address, DEFAULT_PORT)]);
        let error = Bootstrap::parse_with("[fe80::1%nowhere]:1", None).unwrap_err().to_string();
        assert!(error.contains("is not an address"), "{error}");
    }

    fn address_with(address: &SocketAddrV6, port: u16) -> Endpoint {
        Endpoint::Address(SocketAddrV6::new(*address.ip(), port, 0, address.scope_id()).into())
    }

    #[test]
    fn dns_servers_come_from_the_text_or_the_environment() {
        let servers = |text, variable| {
            let servers = Bootstrap::parse_with(text, variable).unwrap().servers;
            servers.iter().map(ToString::to_string).collect::<Vec<_>>()
        };
        assert_eq!(servers("a, b:1?dns=127.0.0.1:5353", None), ["127.0.0.1:5353"]);
        assert_eq!(servers("a?dns=[::1]:5353, 10.0.0.1", None), ["[::1]:5353", "10.0.0.1:53"]);
        assert_eq!(servers("a", Some("::1")), ["[::1]:53"]);
        assert_eq!(
            servers("a?dns=10.0.0.2", Some("::1")),
            ["10.0.0.2:53"],
            "the text overrides the environment"
        );
        assert_eq!(servers("a", Some("")), [""; 0]);
    }

    #[test]
    fn doubled_ampersand_is_part_of_the_path() {
        let bootstrap = Bootstrap::parse_with("a?key=/R&&D/&&dns=?&&&dns=::1", None).unwrap();
        assert_eq!(bootstrap.credentials.path(), Path::new("/R&D/&dns=?&"));
        assert_eq!(bootstrap.servers.len(), 1);
    }

    #[test]
    fn addresses_keep_the_given_order() {
        let bootstrap = Bootstrap::parse_with("a, 10.0.0.1, b", None).unwrap();
        let to = |ports: &[u16]| {
            let to = |port: &u16| SocketAddr::from(([10, 0, 0, 1], *port));
            ports.iter().map(to).collect::<Vec<_>>()
        };
        assert_eq!(bootstrap.addresses_with(&[]), to(&[14000]));
        assert_eq!(bootstrap.addresses_with(&[to(&[2, 1]), to(&[3, 2])]), to(&[2, 1, 14000, 3]));
    }

    #[test]
    fn errors_name_the_invalid_part() {
        let many = vec!["a"; 65].join(",");
        for (text, part) in [
            ("", "no address"),
            ("?dns=127.0.0.1", "no address"),
            (" , ", "no address"),
            ("14000", "'14000' is a port without a host"),
            ("a:1/", "'a:1/' is not an address"),
            ("127.0.0.1: 14000", "contains a space"),
            ("tcp://a", "is not an address"),
            ("'a:1'", "is not an address"),
            (r#"["a:1", "b:2"]"#, "is not an address"),
            ("a:1 b", "is not an address"),
            ("a?key=R&D/token", "write && for an & in a path"),
            ("a:port", "'a:port' has no port"),
            ("a:0", "'a:0' has no port"),
            ("a:70000", "'a:70000' has no port"),
            ("http://a:1", "is not an address"),
            ("1:2:3", "is not an address"),
            (":14000", "is not an address"),
            ("a..b", "is not an address"),
            ("a b", "is not an address"),
            ("zähler.example", "is not ASCII"),
            (&many, "64 is the maximum"),
            ("a?dns=here", "?dns= 'here' names no DNS server"),
            ("a?dns=", "names no DNS server"),
            ("a?dns=127.0.0.1:0", "names no DNS server"),
            ("a?port=1", "'?port=1' is not an option"),
        ] {
            let error = Bootstrap::parse_with(text, None).expect_err(text).to_string();
            assert!(error.contains(part), "{text}: {error}");
        }
        let error = Bootstrap::parse_with("a", Some("here")).unwrap_err().to_string();
        assert!(error.contains("CONCOORD_DNS 'here' names no DNS server"), "{error}");
    }

    #[test]
    fn only_the_address_of_a_folder_takes_a_folder() {
        let bootstrap: Bootstrap = "[100::7]:1?folder=/a%20%26%FF%/b&key=k".parse().unwrap();
        let path = OsString::from_vec(b"/a &\xff%/b".into());
        assert_eq!(bootstrap.folder(), Some(Path::new(&path)));
        assert!("127.0.0.1:1?folder=/a".parse::<Bootstrap>().is_err());
    }
}
