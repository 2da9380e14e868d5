use concoord_protocol::view::{ClusterId, ForkPoint, Role};

use super::*;

const DOMAIN: &str = "counterdomain.com";

fn member(id: u64, address: &str) -> Member {
    Member::new(ReplicaId(id), address.parse().unwrap())
}

fn server(id: u64, address: &str) -> Member {
    Member { domain: Some(DOMAIN.into()), ..member(id, address) }
}

fn view(members: Vec<(Member, Role)>) -> View {
    let (cluster, fork) = (ClusterId(1), ForkPoint::default());
    View {
        cluster,
        recovery_epoch: 0,
        fork,
        number: 7,
        members,
        removed: Vec::new(),
        ..View::default()
    }
}

fn zone(view: &View, leader: u64) -> Zone {
    let class = Some("concoord.object.counter.Counter");
    Zone::new(view, Some(ReplicaId(leader)), class, DOMAIN, 5).unwrap()
}

fn find<'a>(zone: &'a Zone, name: &str, rtype: Rtype) -> Found<'a> {
    zone.find(&parse_name(name), rtype)
}

fn three() -> View {
    view(vec![
        (server(1, "10.0.0.1:14000"), Role::Voter),
        (server(2, "10.0.0.2:14000"), Role::Voter),
        (member(3, "[2001:db8::3]:14001"), Role::Voter),
    ])
}

#[test]
fn view_is_converted_to_a_zone() {
    let expected = "\
$ORIGIN counterdomain.com.
$TTL 5
counterdomain.com. 5 IN SOA ns1.counterdomain.com. hostmaster.counterdomain.com. 7 60 10 86400 5
counterdomain.com. 5 IN A 10.0.0.2
counterdomain.com. 5 IN A 10.0.0.1
counterdomain.com. 300 IN NS ns1.counterdomain.com.
counterdomain.com. 300 IN NS ns2.counterdomain.com.
counterdomain.com. 5 IN TXT \"NAMESERVER 10.0.0.1:14000;NAMESERVER 10.0.0.2:14000;\
REPLICA 10.0.0.2:14000;REPLICA 10.0.0.1:14000;REPLICA [2001:db8::3]:14001\"
counterdomain.com. 5 IN AAAA 2001:db8::3
counterdomain.com. 5 IN SRV 0 100 14000 10-0-0-2.ipaddr.counterdomain.com.
counterdomain.com. 5 IN SRV 10 100 14000 10-0-0-1.ipaddr.counterdomain.com.
counterdomain.com. 5 IN SRV 10 100 14001 2001-db8-0-0-0-0-0-3.ipaddr.counterdomain.com.
_concoord._tcp.counterdomain.com. 5 IN SRV 0 100 14000 10-0-0-2.ipaddr.counterdomain.com.
_concoord._tcp.counterdomain.com. 5 IN SRV 10 100 14000 10-0-0-1.ipaddr.counterdomain.com.
_concoord._tcp.counterdomain.com. 5 IN SRV 10 100 14001 2001-db8-0-0-0-0-0-3.ipaddr.counterdomain.com.
counter.counterdomain.com. 5 IN A 10.0.0.2
counter.counterdomain.com. 5 IN A 10.0.0.1
counter.counterdomain.com. 5 IN AAAA 2001:db8::3
10.0.0.1.ipaddr.counterdomain.com. 5 IN A 10.0.0.1
10-0-0-1.ipaddr.counterdomain.com. 5 IN A 10.0.0.1
10-0-0-2.ipaddr.counterdomain.com. 5 IN A 10.0.0.2
10.0.0.2.ipaddr.counterdomain.com. 5 IN A 10.0.0.2
2001-db8-0-0-0-0-0-3.ipaddr.counterdomain.com. 5 IN AAAA 2001:db8::3
2001.db8.0.0.0.0.0.3.ipaddr.counterdomain.com. 5 IN AAAA 2001:db8::3
leader.counterdomain.com. 5 IN A 10.0.0.2
ns1.counterdomain.com. 300 IN A 10.0.0.1
ns2.counterdomain.com. 300 IN A 10.0.0.2
";
    assert_eq!(zone(&three(), 2).to_string(), expected);
}

#[test]
fn learners_and_witnesses_are_left_out() {
    let witness = Member { witness: true, ..member(4, "10.0.0.4:14000") };
    let mut more = three();
    more.members.push((witness.clone(), Role::Voter));
    more.members.push((server(5, "10.0.0.5:14000"), Role::Learner));
    let zone = zone(&more, 1).to_string();
    assert!(!zone.contains("10.0.0.4") && !zone.contains("REPLICA 10.0.0.5"), "{zone}");
    assert!(zone.contains("ns3.counterdomain.com. 300 IN A 10.0.0.5"), "it answers: {zone}");

    let nobody = view(vec![(witness, Role::Voter)]);
    assert_eq!(Zone::new(&nobody, None, None, DOMAIN, 5), None);
}

#[test]
fn replicas_of_one_host_have_one_address_and_two_ports() {
    let view = view(vec![
        (server(1, "127.0.0.1:14000"), Role::Voter),
        (server(2, "127.0.0.1:14001"), Role::Voter),
    ]);
    let zone = zone(&view, 1);
    let records = |name, rtype| {
        let found = find(&zone, name, rtype);
        let Found::Records(records) = found else { panic!("{name} {rtype}: {found:?}") };
        records
    };
    let counts = [Rtype::A, Rtype::NS, Rtype::SRV].map(|rtype| records(DOMAIN, rtype).len());
    assert_eq!(counts, [1, 1, 2]);
    let services = records("_concoord._tcp.counterdomain.com", Rtype::SRV);
    assert_eq!(zone.addresses_for(services).len(), 1);
}

#[test]
fn missing_name_differs_from_missing_type() {
    let zone = zone(&three(), 1);
    for name in ["_tcp", "ipaddr", "ns1", "leader", "0.1.ipaddr"] {
        assert_eq!(find(&zone, &format!("{name}.{DOMAIN}"), Rtype::TXT), Found::NoData, "{name}");
    }
    for name in ["www", "0.0.9.ipaddr", "x.ns1"] {
        assert_eq!(find(&zone, &format!("{name}.{DOMAIN}"), Rtype::A), Found::NoName, "{name}");
    }
    for name in [".", "com", "xcounterdomain.com", "counterdomain.com.org"] {
        assert_eq!(find(&zone, name, Rtype::A), Found::Outside, "{name}");
    }
}

#[test]
fn the_text_of_many_nodes_has_several_strings() {
    let members = (1..=31).map(|id| (server(id, &format!("10.20.30.{id}:14000")), Role::Voter));
    let zone = zone(&view(members.collect()), 1);
    let Found::Records([record]) = find(&zone, DOMAIN, Rtype::TXT) else { panic!("one record") };
    let ZoneRecordData::Txt(text) = record.data() else { panic!("{record:?}") };
    assert!(text.iter().count() > 4);
    let text: Vec<u8> = text.text();
    assert_eq!(String::from_utf8(text).unwrap().matches("REPLICA 10.20.30.").count(), 31);
}

#[test]
fn class_name_is_a_host_name_unless_it_is_taken() {
    assert_eq!(label("concoord.object.counter.Counter").as_deref(), Some("counter"));
    assert_eq!(label("app.My_Map_").as_deref(), Some("my-map"));
    assert_eq!(label("app.Größe"), None);
    assert_eq!(label(&"a".repeat(47)), None);
    let zone = |class| Zone::new(&three(), Some(ReplicaId(1)), class, DOMAIN, 5);
    assert_eq!(zone(Some("app.Leader")), zone(None));
}

#[test]
fn domain_is_normalized() {
    assert_eq!(parse_domain("CounterDomain.COM.").unwrap(), "counterdomain.com");
    assert_eq!(parse_domain("xn--bcher-kva.example").unwrap(), "xn--bcher-kva.example");
    let long = format!("{}.com", "a.".repeat(120));
    for text in ["", ".", "a..b", "-a.com", "a b.com", "bücher.example", "a/b", &long] {
        assert!(parse_domain(text).is_err(), "{text}");
    }
}

/// The name of a replica with the longest address fits below the longest domain.
#[test]
fn the_longest_domain_has_a_zone() {
    let domain = format!("{}{}", "a.".repeat(102), "bc");
    assert_eq!(domain.len(), 206);
    let address = "[2001:1db8:1111:2222:3333:4444:5555:6666]:14000";
    let view = view(vec![(member(1, address), Role::Voter)]);
    let class = "c".repeat(46);
    let zone =
        Zone::new(&view, Some(ReplicaId(1)), Some(&class), &parse_domain(&domain).unwrap(), 5);
    assert!(zone.unwrap().to_string().contains(&class));
}

#[test]
fn without_name_servers_the_zone_names_the_replicas() {
    let zone = zone(&view(vec![(member(1, "10.0.0.1:14000"), Role::Voter)]), 1).to_string();
    assert!(
        zone.contains("IN NS ns1.counterdomain.com.") && !zone.contains("NAMESERVER"),
        "{zone}"
    );
}
