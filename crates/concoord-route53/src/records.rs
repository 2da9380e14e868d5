//! The records that Route 53 should have, and the changes that are needed for this.
//!
//! ConCoord owns these records of the [zone](concoord_dns::Zone) of a domain `d`:
//!
//! | name | type | |
//! | --- | --- | --- |
//! | `d` | A, AAAA | the replicas |
//! | `d` | TXT | the values about replicas; values of others are preserved |
//! | `_concoord._tcp.d` | SRV | the replicas with their ports |
//! | `….ipaddr.d` | A, AAAA | the host names that SRV records need |
//! | `_concoord.d` | TXT | the [`RecordsVersion`] |

use std::collections::BTreeSet;
use std::fmt;

use concoord_dns::{ClusterState, Zone};
use domain::base::zonefile_fmt::{DisplayKind, ZonefileFmt};
use serde::{Deserialize, Serialize};

use crate::Route53Spec;

/// The records of one name and type.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct RecordSet {
    /// Without the last dot.
    pub name: String,
    /// `A`, `TXT` …
    #[serde(rename = "Type")]
    pub kind: String,
    /// Tells sets of one name and type with a routing policy apart.
    #[serde(skip_serializing)]
    set_identifier: Option<String>,
    /// Set if a traffic policy created the records.
    #[serde(skip_serializing)]
    traffic_policy_instance_id: Option<String>,
    /// Seconds.
    #[serde(rename = "TTL")]
    pub ttl: Option<u32>,
    /// Empty for an alias.
    #[serde(default)]
    resource_records: ResourceRecords,
}

/// Values in the order in which Route 53 lists them, because `DELETE` must repeat it.
#[derive(Clone, Debug, Default, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct ResourceRecords {
    resource_record: Vec<ResourceRecord>,
}

/// For resolvers, the order means nothing.
impl PartialEq for ResourceRecords {
    fn eq(&self, other: &Self) -> bool {
        BTreeSet::from_iter(&self.resource_record) == BTreeSet::from_iter(&other.resource_record)
    }
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct ResourceRecord {
    value: String,
}

impl RecordSet {
    fn new(name: &str, kind: &str, ttl: u32, values: impl IntoIterator<Item = String>) -> Self {
        let values = BTreeSet::from_iter(values).into_iter().map(|value| ResourceRecord { value });
        Self {
            name: name.into(),
            kind: kind.into(),
            set_identifier: None,
            traffic_policy_instance_id: None,
            ttl: Some(ttl),
            resource_records: ResourceRecords { resource_record: values.collect() },
        }
    }

    /// Without the last dot of its name.
    pub(crate) fn normalized(mut self) -> Self {
        self.name.truncate(self.name.trim_end_matches('.').len());
        self
    }

    /// The values, as zone files write them.
    pub fn values(&self) -> impl Iterator<Item = &str> {
        self.resource_records.resource_record.iter().map(|record| record.value.as_str())
    }

    /// Whether it has only values, so that it is not an alias and has no policy.
    fn is_plain(&self) -> bool {
        self.set_identifier.is_none()
            && self.traffic_policy_instance_id.is_none()
            && self.values().next().is_some()
    }

    /// Whether Route 53 would refuse these records, since other ones have their name.
    fn has_conflict(&self, existing: &[Self]) -> bool {
        existing.iter().any(|old| {
            old.name == self.name && old.kind == "CNAME"
                || old.has_same_name_and_type(self) && !old.is_plain()
        })
    }

    fn has_same_name_and_type(&self, other: &Self) -> bool {
        self.name == other.name && self.kind == other.kind
    }

    /// Returns the TXT values that others have added to the domain, if this set has any. They may
    /// prove its ownership, or contain the rules for mail.
    fn foreign_texts(&self, domain: &str) -> Option<Self> {
        let mut foreign = self.clone();
        foreign.resource_records.resource_record.retain(|text| {
            !text.value.starts_with("\"NAMESERVER ") && !text.value.starts_with("\"REPLICA ")
        });
        (self.name == domain && self.kind == "TXT" && foreign.is_plain()).then_some(foreign)
    }
}

/// A part of a batch. Route 53 applies a batch as a whole or not at all.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct Change {
    /// `DELETE` is refused unless the records are exactly these, `CREATE` if there are any of that
    /// name and type.
    pub action: &'static str,
    /// The records to delete or create.
    pub resource_record_set: RecordSet,
}

impl Change {
    fn delete(set: &RecordSet) -> Self {
        Self { action: "DELETE", resource_record_set: set.clone() }
    }

    fn create(set: &RecordSet) -> Self {
        Self { action: "CREATE", resource_record_set: set.clone() }
    }
}

impl fmt::Display for Change {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let set = &self.resource_record_set;
        let values: Vec<_> = set.values().collect();
        write!(f, "{} {} {} {}", self.action, set.name, set.kind, values.join(", "))
    }
}

/// The view that the records belong to. Each batch deletes the version that was read and creates
/// the next one. So the batch of a leader that paused between reading and writing, and was replaced
/// meanwhile, changes nothing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct RecordsVersion {
    pub(crate) cluster: String,
    recovery_epoch: u64,
    /// See `ForkPoint` in `concoord_protocol::view`.
    fork: String,
    view: u64,
    term: u64,
}

impl RecordsVersion {
    /// The version of these records.
    pub(crate) fn find(domain: &str, records: &[RecordSet]) -> Option<Self> {
        // Inverts `record` below.
        let text = version_text(domain, records)?;
        let part = |name| {
            text.split(' ')
                .filter_map(|part| part.split_once('='))
                .find_map(|(known, value)| (known == name).then_some(value))
        };
        Some(Self {
            cluster: part("cluster")?.into(),
            recovery_epoch: part("recovery_epoch")?.parse().ok()?,
            fork: part("fork")?.into(),
            view: part("view")?.parse().ok()?,
            term: part("term")?.parse().ok()?,
        })
    }

    fn record(&self, spec: &Route53Spec) -> RecordSet {
        let Self { cluster, recovery_epoch, fork, view, term } = self;
        let text = format!(
            "\"cluster={cluster} recovery_epoch={recovery_epoch} fork={fork} view={view} term={term}\""
        );
        RecordSet::new(&version_name(&spec.domain), "TXT", spec.ttl, [text])
    }

    /// Whether the same cluster wrote the other one later.
    pub(crate) fn is_older_than(&self, other: &Self) -> bool {
        if self.cluster != other.cluster || self.is_fork_of(other) {
            return false;
        }
        let own = (self.recovery_epoch, self.view, self.term);
        own < (other.recovery_epoch, other.view, other.term)
    }

    /// Whether another part of the same cluster wrote the other one, after an operator forced both
    /// parts to continue alone. Neither is older.
    pub(crate) fn is_fork_of(&self, other: &Self) -> bool {
        self.cluster == other.cluster
            && self.recovery_epoch == other.recovery_epoch
            && self.fork != other.fork
    }
}

impl fmt::Display for RecordsVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { cluster, recovery_epoch, view, term, .. } = self;
        write!(f, "view {view} of cluster {cluster}, recovery epoch {recovery_epoch}, term {term}")
    }
}

fn version_name(domain: &str) -> String {
    format!("_concoord.{domain}")
}

/// Returns the text of the version record. That of an earlier release may have other parts.
pub(crate) fn version_text<'a>(domain: &str, records: &'a [RecordSet]) -> Option<&'a str> {
    let name = version_name(domain);
    let record = records.iter().find(|set| set.name == name && set.kind == "TXT")?;
    Some(record.values().next()?.trim_matches('"')).filter(|text| text.starts_with("cluster="))
}

/// Returns the changes that delete ConCoord's records, and keep the texts of others.
pub(crate) fn removal(domain: &str, existing: &[RecordSet]) -> Vec<Change> {
    let kept: Vec<_> = existing.iter().filter_map(|old| old.foreign_texts(domain)).collect();
    differences(domain, existing, &kept)
}

/// Returns a change that Route 53 always refuses.
pub(crate) fn impossible_change(domain: &str) -> Change {
    Change::delete(&RecordSet::new(&version_name(domain), "TXT", 1, ["\"not there\"".into()]))
}

/// Returns the changes that replace ConCoord's records by the desired ones.
fn differences(domain: &str, existing: &[RecordSet], desired: &[RecordSet]) -> Vec<Change> {
    let is_ours = |old: &&RecordSet| is_owned(domain, &old.name, &old.kind) && old.is_plain();
    let outdated = existing.iter().filter(is_ours).filter(|old| !desired.contains(old));
    let missing = desired.iter().filter(|new| !existing.contains(new));
    // Delete old records before new ones with the same name are created.
    outdated.map(Change::delete).chain(missing.map(Change::create)).collect()
}

/// The records that Route 53 should have.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DesiredRecords {
    pub(crate) version: RecordsVersion,
    sets: Vec<RecordSet>,
}

/// The changes from the existing to the desired records.
#[derive(Debug)]
pub struct Plan {
    /// One batch; empty if nothing differs.
    pub changes: Vec<Change>,
    /// Desired records that are not published, since an alias, a CNAME or a routing policy has
    /// their name.
    conflicts: Vec<RecordSet>,
}

impl Plan {
    /// Names the desired records that the changes leave out, with advice; `None` if there are none.
    #[must_use]
    pub fn omitted(&self) -> Option<String> {
        let names: Vec<_> =
            self.conflicts.iter().map(|it| format!("{} {}", it.name, it.kind)).collect();
        let why = "an alias, a CNAME or a routing policy has that name. Delete it";
        (!names.is_empty()).then(|| format!("{}: {why}", names.join(", ")))
    }
}

impl DesiredRecords {
    /// Returns the records for the state of the cluster. Returns `None` if this replica is not
    /// ready or knows no leader, or if no member serves calls. Then the published records stay.
    #[must_use]
    pub fn new(cluster: &ClusterState, spec: &Route53Spec) -> Option<Self> {
        let view = cluster.view.as_ref().filter(|_| cluster.ready)?;
        let zone = Zone::new(view, Some(cluster.leader?), None, &spec.domain, spec.ttl)?;
        let version = RecordsVersion {
            cluster: view.cluster.to_string(),
            recovery_epoch: view.recovery_epoch,
            fork: format!("{:016x}", view.fork.id),
            view: view.number,
            term: cluster.term,
        };
        let mut sets: Vec<RecordSet> = Vec::new();
        // The zone is sorted by name and type.
        for record in zone.records() {
            let name = record.owner().to_string();
            let kind = record.rtype().to_string();
            // Route 53 has its own NS and SOA records.
            if !is_owned(&spec.domain, &name, &kind) {
                continue;
            }
            // Route 53 writes values as zone files do.
            let mut values = vec![record.data().display_zonefile(DisplayKind::Simple).to_string()];
            if let Some(same) = sets.pop_if(|set| set.name == name && set.kind == kind) {
                values.extend(same.values().map(str::to_owned));
            }
            sets.push(RecordSet::new(&name, &kind, spec.ttl, values));
        }
        sets.push(version.record(spec));
        Some(Self { version, sets })
    }

    /// Fails if the domain already has addresses that ConCoord has not written, such as the
    /// addresses of a website. Once ConCoord has written records for the domain, all its addresses
    /// count as ConCoord's.
    pub(crate) fn check_ownership(
        &self,
        domain: &str,
        existing: &[RecordSet],
    ) -> Result<(), String> {
        if existing.iter().any(|set| set.name == version_name(domain)) {
            return Ok(());
        }
        let foreign: Vec<&str> = existing
            .iter()
            .filter(|set| set.name == domain && ["A", "AAAA"].contains(&set.kind.as_str()))
            .filter(|set| set.is_plain() && !self.sets.contains(set))
            .flat_map(RecordSet::values)
            .collect();
        if foreign.is_empty() {
            return Ok(());
        }
        Err(format!(
            "it has addresses that ConCoord did not write ({}): delete them, or use a domain that \
             has none, such as concoord.{domain}",
            foreign.join(", ")
        ))
    }

    /// Compares these records with the existing ones.
    pub(crate) fn plan(&self, spec: &Route53Spec, existing: &[RecordSet]) -> Plan {
        let domain = spec.domain.as_str();
        let version = self.version.record(spec);
        // The version is never left out: without it, a batch could overwrite newer records. If it
        // has a conflict, Route 53 refuses the batch with a reason.
        let (conflicts, desired): (Vec<_>, Vec<_>) = self
            .with_foreign_texts(domain, existing)
            .into_iter()
            .partition(|new| *new != version && new.has_conflict(existing));
        let mut changes = differences(domain, existing, &desired);
        // Each batch replaces the version, even by an equal one: see [`RecordsVersion`].
        if !changes.is_empty() && existing.contains(&version) {
            changes.insert(0, Change::delete(&version));
            changes.push(Change::create(&version));
        }
        Plan { changes, conflicts }
    }

    /// Returns the desired records, including the TXT values that others have added to the domain.
    fn with_foreign_texts(&self, domain: &str, existing: &[RecordSet]) -> Vec<RecordSet> {
        let mut desired = self.sets.clone();
        for foreign in existing.iter().filter_map(|old| old.foreign_texts(domain)) {
            if let Some(new) = desired.iter_mut().find(|new| new.has_same_name_and_type(&foreign)) {
                new.ttl = foreign.ttl;
                new.resource_records
                    .resource_record
                    .extend(foreign.resource_records.resource_record);
            }
        }
        desired
    }
}

/// Whether ConCoord keeps the records of that name and type.
fn is_owned(domain: &str, name: &str, kind: &str) -> bool {
    let is_address = ["A", "AAAA"].contains(&kind);
    match name.strip_suffix(domain) {
        Some("") => is_address || kind == "TXT",
        Some("_concoord.") => kind == "TXT",
        Some("_concoord._tcp.") => kind == "SRV",
        Some(rest) => is_address && rest.ends_with(".ipaddr."),
        None => false,
    }
}

#[cfg(test)]
mod tests {
    use concoord_protocol::view::{ClusterId, ForkPoint, Member, ReplicaId, Role, View};
    use quick_xml::{de, se};

    use super::*;

    const DOMAIN: &str = "counterdomain.com";

    fn spec() -> Route53Spec {
        Route53Spec { domain: DOMAIN.into(), hosted_zone: None, ttl: 5 }
    }

    fn member(id: u64, address: &str) -> (Member, Role) {
        (Member::new(ReplicaId(id), address.parse().unwrap()), Role::Voter)
    }

    fn cluster(members: Vec<(Member, Role)>) -> ClusterState {
        let view = View::first(ClusterId(0xc0ffee), members[0].0.clone(), ForkPoint::default());
        ClusterState {
            view: Some(View { members, ..view }),
            leader: Some(ReplicaId(1)),
            term: 7,
            ready: true,
            ..ClusterState::default()
        }
    }

    /// Two replicas on one host, whose records are A, TXT, `_concoord`, `_concoord._tcp` and two
    /// below `ipaddr`.
    fn desired() -> DesiredRecords {
        let members = vec![member(1, "192.0.2.1:14000"), member(2, "192.0.2.1:14001")];
        DesiredRecords::new(&cluster(members), &spec()).unwrap()
    }

    fn set(name: &str, kind: &str, values: &[&str]) -> RecordSet {
        let name = if name.is_empty() { DOMAIN.to_owned() } else { format!("{name}.{DOMAIN}") };
        RecordSet::new(&name, kind, 5, values.iter().map(|value| (*value).to_owned()))
    }

    fn alias(name: &str, kind: &str) -> RecordSet {
        RecordSet { ttl: None, ..set(name, kind, &[]) }
    }

    /// The changes as `ACTION name type`, without the domain.
    fn changes(existing: &[RecordSet]) -> Vec<String> {
        let change = |change: &Change| {
            let set = &change.resource_record_set;
            format!("{} {} {}", change.action, set.name.replace(DOMAIN, ""), set.kind)
        };
        desired().plan(&spec(), existing).changes.iter().map(change).collect()
    }

    #[test]
    fn records_are_those_of_serving_replicas() {
        let mut witness = member(4, "192.0.2.4:14000");
        witness.0.witness = true;
        let learner = (member(5, "192.0.2.5:14000").0, Role::Learner);
        let members = vec![
            member(1, "192.0.2.1:14000"),
            member(2, "[2001:db8::2]:14000"),
            member(3, "192.0.2.1:14001"),
            witness,
            learner.clone(),
        ];
        let desired = DesiredRecords::new(&cluster(members), &spec()).unwrap();
        assert_eq!(
            desired.version.to_string(),
            "view 1 of cluster 0000000000c0ffee, recovery epoch 0, term 7"
        );
        let six = "2001-db8-0-0-0-0-0-2.ipaddr";
        let target = format!("10 100 14000 {six}.{DOMAIN}.");
        let text =
            "\"REPLICA 192.0.2.1:14000;REPLICA 192.0.2.1:14001;REPLICA [2001:db8::2]:14000\"";
        for expected in [
            set("", "A", &["192.0.2.1"]),
            set("", "AAAA", &["2001:db8::2"]),
            set("", "TXT", &[text]),
            set(six, "AAAA", &["2001:db8::2"]),
            set(
                "_concoord._tcp",
                "SRV",
                &[
                    "0 100 14000 192-0-2-1.ipaddr.counterdomain.com.",
                    "10 100 14001 192-0-2-1.ipaddr.counterdomain.com.",
                    &target,
                ],
            ),
        ] {
            assert!(desired.sets.contains(&expected), "{expected:?} is not in {desired:?}");
        }
        assert!(desired.sets.iter().all(|set| !["NS", "SOA"].contains(&set.kind.as_str())));
        // While no replica serves calls, the records of the last view stay.
        assert_eq!(DesiredRecords::new(&cluster(vec![learner]), &spec()), None);
    }

    #[test]
    fn correct_and_foreign_records_stay() {
        let mut existing = desired().sets;
        existing.push(set("www", "A", &["198.51.100.1"]));
        existing.push(set("", "NS", &["ns-1.awsdns-1.com."]));
        existing.push(alias("www", "AAAA"));
        assert_eq!(changes(&existing), [""; 0]);
    }

    #[test]
    fn each_batch_replaces_the_version() {
        let mut existing = desired().sets;
        existing.push(set("", "AAAA", &["2001:db8::1"]));
        existing.push(set("192-0-2-9.ipaddr", "A", &["192.0.2.9"]));
        // That name is not below `ipaddr`.
        existing.push(set("xipaddr", "A", &["192.0.2.9"]));
        let expected = [
            "DELETE _concoord. TXT",
            "DELETE  AAAA",
            "DELETE 192-0-2-9.ipaddr. A",
            "CREATE _concoord. TXT",
        ];
        assert_eq!(changes(&existing), expected);
        let old = RecordsVersion { view: 0, ..desired().version };
        let mut existing = desired().sets;
        *existing.last_mut().unwrap() = old.record(&spec());
        assert_eq!(changes(&existing), ["DELETE _concoord. TXT", "CREATE _concoord. TXT"]);
    }

    #[test]
    fn versions_are_read_as_written_and_compared() {
        let version = desired().version;
        assert_eq!(RecordsVersion::find(DOMAIN, &[version.record(&spec())]), Some(version.clone()));
        let next = RecordsVersion { view: 2, ..version.clone() };
        assert!(
            version.is_older_than(&next)
                && !next.is_older_than(&version)
                && !version.is_older_than(&version)
        );
        assert!(version.is_older_than(&RecordsVersion { term: 8, ..version.clone() }));
        assert!(next.is_older_than(&RecordsVersion { recovery_epoch: 1, ..version.clone() }));
        assert!(
            !version.is_older_than(&RecordsVersion { cluster: "other".into(), ..next.clone() })
        );
        let fork = RecordsVersion { fork: "1".into(), ..next };
        assert!(
            version.is_fork_of(&fork)
                && !version.is_older_than(&fork)
                && !fork.is_older_than(&version)
        );
        let later = RecordsVersion { recovery_epoch: 1, ..fork };
        assert!(!version.is_fork_of(&later) && version.is_older_than(&later));
        for text in ["", "\"\"", "\"cluster=a recovery_epoch=0 fork=1 view=x term=2\""] {
            assert_eq!(
                RecordsVersion::find(DOMAIN, &[set("_concoord", "TXT", &[text])]),
                None,
                "{text}"
            );
        }
    }

    #[test]
    fn foreign_texts_stay() {
        let spf = "\"v=spf1 -all\"";
        let with_ttl = |values: &[&str]| RecordSet { ttl: Some(3600), ..set("", "TXT", values) };
        let existing = [with_ttl(&[spf, "\"REPLICA 192.0.2.9:14000\""])];
        let Plan { changes, .. } = desired().plan(&spec(), &existing);
        // Route 53 refuses this if another program adds a text meanwhile.
        assert_eq!(changes[0], Change::delete(&existing[0]));
        let text = "\"REPLICA 192.0.2.1:14000;REPLICA 192.0.2.1:14001\"";
        assert!(changes.contains(&Change::create(&with_ttl(&[text, spf]))), "{changes:?}");
    }

    #[test]
    fn values_are_deleted_in_the_listed_order_and_compared_in_any() {
        let mut existing = desired().sets;
        existing.iter_mut().for_each(|set| set.resource_records.resource_record.reverse());
        assert_eq!(changes(&existing), [""; 0]);
        let mut texts = set("", "TXT", &["\"a\"", "\"b\""]);
        texts.resource_records.resource_record.reverse();
        let Plan { changes, .. } = desired().plan(&spec(), &[texts.normalized()]);
        assert_eq!(changes[0].to_string(), "DELETE counterdomain.com TXT \"b\", \"a\"");
    }

    #[test]
    fn removal_keeps_the_records_and_texts_of_others() {
        let spf = "\"v=spf1 -all\"";
        let others =
            [set("www", "A", &["198.51.100.1"]), alias("", "AAAA"), set("", "TXT", &[spf])];
        assert_eq!(removal(DOMAIN, &others), []);
        let ours = desired().with_foreign_texts(DOMAIN, &others);
        let mut expected: Vec<_> = ours.iter().map(Change::delete).collect();
        expected.push(Change::create(&others[2]));
        assert_eq!(removal(DOMAIN, &[&ours, &others[..2]].concat()), expected);
    }

    #[test]
    fn addresses_of_a_website_stay() {
        let website = set("", "A", &["198.51.100.1"]);
        let check = |existing: &[RecordSet]| desired().check_ownership(DOMAIN, existing);
        let error = check(std::slice::from_ref(&website)).unwrap_err();
        assert!(error.contains("(198.51.100.1)"), "{error}");
        assert_eq!(check(&desired().sets[..1]), Ok(()));
        // A text that this release can't read is a version, too.
        assert_eq!(check(&[website, set("_concoord", "TXT", &["\"cluster=1\""])]), Ok(()));
    }

    #[test]
    fn an_alias_or_cname_stays_and_all_others_are_published() {
        let existing = [set("_concoord._tcp", "CNAME", &["elsewhere.example"]), alias("", "A")];
        let Plan { changes, conflicts } = desired().plan(&spec(), &existing);
        assert_eq!(conflicts.len(), 2);
        assert_eq!(changes.len(), desired().sets.len() - 2);
        assert!(changes.iter().all(|change| change.action == "CREATE"));
    }

    #[test]
    fn records_have_the_xml_format_of_route_53() {
        let xml = "<ResourceRecordSet><Name>counterdomain.com.</Name><Type>TXT</Type><TTL>5</TTL>\
                   <ResourceRecords><ResourceRecord><Value>\"a &amp; b\"</Value></ResourceRecord>\
                   </ResourceRecords></ResourceRecordSet>";
        let read = de::from_str::<RecordSet>(xml).unwrap().normalized();
        assert_eq!(read, set("", "TXT", &["\"a & b\""]));
        let written = se::to_string_with_root("ResourceRecordSet", &read).unwrap();
        assert_eq!(de::from_str::<RecordSet>(&written).unwrap(), read);
        let alias = "<ResourceRecordSet><Name>counterdomain.com.</Name><Type>A</Type><AliasTarget>\
                     <DNSName>b.com.</DNSName></AliasTarget></ResourceRecordSet>";
        assert!(!de::from_str::<RecordSet>(alias).unwrap().is_plain());
    }
}
