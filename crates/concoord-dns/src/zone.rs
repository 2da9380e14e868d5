//! The records of a cluster's domain. They depend only on its view and leader, so all replicas with
//! the same view publish the same records.
//!
//! Of a domain `d`:
//!
//! | name | type | value |
//! | --- | --- | --- |
//! | `d` | A, AAAA | the replicas that serve calls, the leader first |
//! | `d`, `_concoord._tcp.d` | SRV | the same with their ports; the leader has priority 0 |
//! | `….ipaddr.d` | A, AAAA | the targets of the SRV records, which must be names |
//! | `d` | TXT | all nodes, as `NAMESERVER address:port;REPLICA address:port` |
//! | `d` | NS, SOA | the replicas that answer for `d`; the serial is the view's number |
//! | `nsN.d` | A, AAAA | the addresses of the name servers, sorted |
//! | `leader.d` | A, AAAA | the leader |
//! | `counter.d` | A, AAAA | the replicas, under the name of the object's class |

use std::fmt;
use std::net::{IpAddr, SocketAddr};

use concoord_protocol::view::{Member, ReplicaId, View};
use domain::base::iana::{Class, Rtype};
use domain::base::name::ToName;
use domain::base::zonefile_fmt::{DisplayKind, ZonefileFmt};
use domain::base::{Serial, Ttl};
use domain::rdata::{A, Aaaa, Ns, Soa, Srv, Txt, ZoneRecordData};

/// How long resolvers may cache NS records and their addresses. They change less often than
/// replicas do.
const NS_TTL: Ttl = Ttl::from_secs(300);

/// How long resolvers may cache that a name or type does not exist.
const NEGATIVE_TTL: Ttl = Ttl::from_secs(5);

/// The service that replicas offer: the first two labels of its SRV records.
const SERVICE: &str = "_concoord._tcp";

/// Length of the longest labels below a domain: `ffff-ffff-…-ffff.ipaddr.`
const LABELS_BYTES_MAX: usize = 47;

/// Maximum length of a domain name (RFC 1035, section 2.3.4), without the dot at its end.
const NAME_BYTES_MAX: usize = 253;

/// A domain name. Comparisons ignore the case.
type Name = domain::base::Name<Vec<u8>>;

/// A record of class IN.
pub type Record = domain::base::Record<Name, ZoneRecordData<Vec<u8>, Name>>;

/// Parses a domain. Returns it in lower case, without a dot at its end.
///
/// # Errors
/// If it is not a valid domain. The message says what to write.
pub fn parse_domain(text: &str) -> Result<String, String> {
    let domain = text.strip_suffix('.').unwrap_or(text).to_ascii_lowercase();
    if !domain.is_ascii() {
        return Err("write it in ASCII, such as xn--…".into());
    }
    let is_label = |label: &str| {
        (1..=63).contains(&label.len())
            && !label.starts_with('-')
            && !label.ends_with('-')
            && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
    };
    if domain.len() > NAME_BYTES_MAX - LABELS_BYTES_MAX || !domain.split('.').all(is_label) {
        return Err("write a domain, such as counterdomain.com".into());
    }
    Ok(domain)
}

/// The records of a domain.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Zone {
    domain: Name,
    ttl: Ttl,
    /// The view's number.
    pub(crate) serial: u32,
    /// In the canonical order of names (RFC 4034, section 6.1): a name comes before all names below
    /// it. Then by type, SOA first. Clients should try records of one name and type in this order.
    records: Vec<Record>,
}

/// The result of a look-up in a zone.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Found<'a> {
    /// All records of that name and type.
    Records(&'a [Record]),
    /// The name exists, but has no records of that type.
    NoData,
    /// The name does not exist in this domain.
    NoName,
    /// The name is outside of this domain.
    Outside,
}

/// A member with an IP address.
#[derive(Clone, Copy)]
struct Node {
    id: ReplicaId,
    address: SocketAddr,
    is_name_server: bool,
}

impl Node {
    fn of(member: &Member) -> Option<Self> {
        Some(Self {
            id: member.id,
            address: member.address.as_ip()?,
            is_name_server: member.domain.is_some(),
        })
    }
}

impl Zone {
    /// The records of a cluster with that view, leader and class of its object. `domain` is as
    /// [`parse_domain`] returns it; `ttl` is how long resolvers may cache records that change with
    /// the view, in seconds. Members that advertise a name are omitted, so resolve names first.
    ///
    /// Returns `None` if no member serves calls: then keep the previous zone.
    ///
    /// # Panics
    /// If `domain` is not a domain.
    #[must_use]
    pub fn new(
        view: &View,
        leader: Option<ReplicaId>,
        class: Option<&str>,
        domain: &str,
        ttl: u32,
    ) -> Option<Self> {
        let mut replicas: Vec<Node> = view.voters_with_objects().filter_map(Node::of).collect();
        replicas.sort_by_key(|member| (Some(member.id) != leader, member.address));
        if replicas.is_empty() {
            return None;
        }
        let mut name_servers: Vec<Node> = view
            .members
            .iter()
            .map(|(member, _)| member)
            .filter(|member| member.domain.as_deref() == Some(domain))
            .filter_map(Node::of)
            .collect();
        if name_servers.is_empty() {
            // A zone must have name servers. The view does not list them yet if a replica was only
            // now started with this domain.
            name_servers.clone_from(&replicas);
        }
        name_servers.sort_by_key(|member| member.address);

        #[expect(clippy::cast_possible_truncation, reason = "serials wrap around (RFC 1982)")]
        let serial = view.number as u32;
        let mut zone = Self {
            domain: parse_name(domain),
            ttl: Ttl::from_secs(ttl),
            serial,
            records: Vec::new(),
        };
        zone.add_name_servers(&name_servers);
        zone.add_replicas(&replicas, leader);
        let text = nodes(&name_servers, &replicas);
        let text = Txt::build_from_slice(text.as_bytes()).expect("a view's text is below 64 KiB");
        zone.add(zone.domain.clone(), zone.ttl, text);
        if let Some(label) = class.and_then(label) {
            let name = zone.below(&label);
            if zone.records.iter().all(|record| *record.owner() != name) {
                zone.add_addresses(&name, zone.ttl, &replicas);
            }
        }
        // The sort is stable and keeps the order of records of one name and type.
        let kind = |record: &Record| (record.rtype() != Rtype::SOA, record.rtype().to_int());
        zone.records.sort_by(|one, two| {
            one.owner().cmp(two.owner()).then_with(|| kind(one).cmp(&kind(two)))
        });
        Some(zone)
    }

    /// The name with these labels before the domain.
    fn below(&self, labels: &str) -> Name {
        parse_name(&format!("{labels}.{}", self.domain))
    }

    fn add(&mut self, name: Name, ttl: Ttl, data: impl Into<ZoneRecordData<Vec<u8>, Name>>) {
        let record = Record::new(name, Class::IN, ttl, data.into());
        if !self.records.contains(&record) {
            self.records.push(record);
        }
    }

    fn add_addresses(&mut self, name: &Name, ttl: Ttl, members: &[Node]) {
        for member in members {
            match member.address.ip().to_canonical() {
                IpAddr::V4(ip) => self.add(name.clone(), ttl, A::new(ip)),
                IpAddr::V6(ip) => self.add(name.clone(), ttl, Aaaa::new(ip)),
            }
        }
    }

    fn add_name_servers(&mut self, name_servers: &[Node]) {
        let soa = Soa::new(
            self.below("ns1"),
            self.below("hostmaster"),
            Serial(self.serial),
            // Refresh, retry and expire are for secondary servers, and zone transfers are refused.
            Ttl::from_secs(60),
            Ttl::from_secs(10),
            Ttl::from_secs(86_400),
            NEGATIVE_TTL,
        );
        self.add(self.domain.clone(), NEGATIVE_TTL, soa);
        // Several replicas may run on one host.
        let mut hosts = name_servers.to_vec();
        hosts.dedup_by_key(|member| member.address.ip());
        for (index, member) in hosts.into_iter().enumerate() {
            let name = self.below(&format!("ns{}", index + 1));
            self.add(self.domain.clone(), NS_TTL, Ns::new(name.clone()));
            self.add_addresses(&name, NS_TTL, &[member]);
        }
    }

    fn add_replicas(&mut self, replicas: &[Node], leader: Option<ReplicaId>) {
        let domain = self.domain.clone();
        let ttl = self.ttl;
        self.add_addresses(&domain, ttl, replicas);
        for &member in replicas {
            let is_leader = Some(member.id) == leader;
            if is_leader {
                self.add_addresses(&self.below("leader"), ttl, &[member]);
            }
            let names =
                address_labels(member.address.ip()).map(|it| self.below(&format!("{it}.ipaddr")));
            for name in &names {
                self.add_addresses(name, ttl, &[member]);
            }
            let [target, _] = names;
            let priority = if is_leader { 0 } else { 10 };
            let service = Srv::new(priority, 100, member.address.port(), target);
            self.add(domain.clone(), ttl, service.clone());
            self.add(self.below(SERVICE), ttl, service);
        }
    }

    /// All records.
    #[must_use]
    pub fn records(&self) -> &[Record] {
        &self.records
    }

    /// Returns the records with this name and type. For the type ANY, it is enough to return the
    /// records of a single type (RFC 8482).
    pub(crate) fn find(&self, name: &impl ToName, rtype: Rtype) -> Found<'_> {
        if !name.ends_with(&self.domain) {
            return Found::Outside;
        }
        // The records are sorted by name, and then by type.
        let start = self.records.partition_point(|record| record.owner().name_cmp(name).is_lt());
        let rest = self.records.get(start..).unwrap_or_default();
        let count = rest.partition_point(|record| record.owner().name_eq(name));
        let of_name = rest.get(..count).unwrap_or_default();
        for records in of_name.chunk_by(|one, two| one.rtype() == two.rtype()) {
            let is_wanted = records.first().is_some_and(|record| record.rtype() == rtype);
            if is_wanted || rtype == Rtype::ANY {
                return Found::Records(records);
            }
        }
        // A name without records exists if there are records below it, which would come next.
        if rest.first().is_some_and(|next| next.owner().ends_with(name)) {
            return Found::NoData;
        }
        Found::NoName
    }

    /// The SOA record, which says how long resolvers may cache that a name does not exist.
    pub(crate) fn soa(&self) -> Option<&Record> {
        self.records.first()
    }

    /// The addresses of the names that these records contain, each once.
    pub(crate) fn addresses_for(&self, records: &[Record]) -> Vec<&Record> {
        let mut targets: Vec<&Name> = Vec::new();
        for record in records {
            let target = if let ZoneRecordData::Ns(ns) = record.data() {
                ns.nsdname()
            } else if let ZoneRecordData::Srv(srv) = record.data() {
                srv.target()
            } else {
                continue;
            };
            if !targets.contains(&target) {
                targets.push(target);
            }
        }
        let mut addresses = Vec::new();
        for target in targets {
            for rtype in [Rtype::A, Rtype::AAAA] {
                if let Found::Records(records) = self.find(target, rtype) {
                    addresses.extend(records);
                }
            }
        }
        addresses
    }
}

/// Parses a domain, or a name below one.
fn parse_name(text: &str) -> Name {
    Name::vec_from_str(text).expect("`parse_domain` leaves room for labels")
}

/// Labels for an address: the one in SRV records, and the one of the first `ConCoord` release.
fn address_labels(ip: IpAddr) -> [String; 2] {
    match ip.to_canonical() {
        IpAddr::V4(ip) => [ip.to_string().replace('.', "-"), ip.to_string()],
        IpAddr::V6(ip) => {
            let parts: Vec<String> = ip.segments().map(|part| format!("{part:x}")).to_vec();
            [parts.join("-"), parts.join(".")]
        }
    }
}

/// The name of a class as a label, if it can be one.
fn label(class: &str) -> Option<String> {
    let name = class.rsplit('.').next()?.to_ascii_lowercase().replace('_', "-");
    let label = name.trim_matches('-');
    let is_label = (1..LABELS_BYTES_MAX).contains(&label.len())
        && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-');
    is_label.then(|| label.to_owned())
}

/// All nodes, in the format of the first `ConCoord` release.
fn nodes(name_servers: &[Node], replicas: &[Node]) -> String {
    let mut nodes = Vec::new();
    for member in name_servers {
        // Without a name server, these are replicas that answer no queries.
        if member.is_name_server {
            nodes.push(format!("NAMESERVER {}", member.address));
        }
    }
    for member in replicas {
        nodes.push(format!("REPLICA {}", member.address));
    }
    nodes.join(";")
}

/// A zone file (RFC 1035, section 5).
impl fmt::Display for Zone {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "$ORIGIN {}.\n$TTL {}", self.domain, self.ttl.as_secs())?;
        for record in &self.records {
            writeln!(f, "{}", record.display_zonefile(DisplayKind::Simple))?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests;
