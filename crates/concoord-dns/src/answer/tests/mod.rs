use std::net::Ipv4Addr;

use concoord_protocol::view::{Change, ClusterId, ForkPoint, Member, ReplicaId, View};
use domain::base::Name;
use domain::rdata::AllRecordData;

use super::*;

const DOMAIN: &str = "counterdomain.com";

fn zone(replicas: u8) -> Zone {
    let member = |id: u8| {
        let address = (Ipv4Addr::new(10, 0, 0, id), 14000).into();
        Member { domain: Some(DOMAIN.into()), ..Member::new(ReplicaId(id.into()), address) }
    };
    let mut view = View::first(ClusterId(1), member(1), ForkPoint::default());
    for id in 2..=replicas {
        view.apply(Change::Add(member(id)));
        view.apply(Change::Promote(ReplicaId(id.into())));
    }
    Zone::new(&view, Some(ReplicaId(1)), Some("a.Counter"), DOMAIN, 5).unwrap()
}

/// A query without EDNS.
fn plain(name: &str, kind: Rtype) -> Vec<u8> {
    let mut query = MessageBuilder::new_vec().question();
    query.header_mut().set_id(0x0709);
    query.header_mut().set_rd(true);
    query.push((Name::vec_from_str(name).unwrap(), kind)).unwrap();
    query.finish()
}

/// A query whose OPT record stands in its last 11 bytes.
fn query(name: &str, kind: Rtype) -> Vec<u8> {
    let mut query = plain(name, kind);
    query[11] = 1;
    query.extend([0, 0, 41, 4, 208, 0, 0, 0, 0, 0, 0]);
    query
}

fn ask(zone: &Zone, packet: &[u8]) -> Message<Vec<u8>> {
    let answer = respond(Some(zone), packet, Transport::Udp).unwrap();
    Message::from_octets(answer).unwrap()
}

/// Answers, authority and additional records without OPT, as `name type value`.
fn sections(message: &Message<Vec<u8>>) -> [Vec<String>; 3] {
    let (_, answer, authority, additional) = message.sections().unwrap();
    [answer, authority, additional].map(|section| {
        let records = section.into_records::<AllRecordData<_, _>>().map(Result::unwrap);
        let records = records.filter(|record| record.rtype() != Rtype::OPT);
        let text = |record: domain::base::Record<_, _>| {
            format!("{} {} {}", record.owner(), record.rtype(), record.data())
        };
        records.map(text).collect()
    })
}

#[test]
fn addresses_are_answered_with_authority() {
    let answer = ask(&zone(3), &query(DOMAIN, Rtype::A));
    let header = answer.header();
    assert!(header.aa() && header.rd() && !header.ra() && !header.tc());
    assert_eq!((header.id(), header.rcode()), (0x0709, Rcode::NOERROR));
    let [answers, ..] = sections(&answer);
    assert_eq!(answers, [1, 2, 3].map(|id| format!("{DOMAIN} A 10.0.0.{id}")));
}

#[test]
fn services_come_with_the_addresses_of_their_targets() {
    for name in [DOMAIN, "_concoord._tcp.counterdomain.com"] {
        let [_, _, additional] = sections(&ask(&zone(3), &query(name, Rtype::SRV)));
        assert_eq!(additional.len(), 3, "{name}");
        assert_eq!(additional[0], "10-0-0-1.ipaddr.counterdomain.com A 10.0.0.1");
    }
}

#[test]
fn name_servers_come_with_their_addresses() {
    let [answers, _, glue] = sections(&ask(&zone(2), &query(DOMAIN, Rtype::NS)));
    assert_eq!((answers.len(), glue.len()), (2, 2));
    assert_eq!(glue[0], "ns1.counterdomain.com A 10.0.0.1");
}

#[test]
fn answer_repeats_the_question_in_its_case() {
    let packet = plain("CouNTerDOmaIn.Com", Rtype::A);
    let answer = ask(&zone(1), &packet);
    assert_eq!(answer.as_slice()[12..packet.len()], packet[12..]);
    assert_eq!(sections(&answer)[0].len(), 1);
}

#[test]
fn negative_answers_contain_the_soa() {
    let cases = [
        ("www", Rtype::A, Rcode::NXDOMAIN),
        ("leader", Rtype::TXT, Rcode::NOERROR),
        ("leader", Rtype::SSHFP, Rcode::NOERROR),
        ("leader", Rtype::from_int(65_280), Rcode::NOERROR),
        ("_tcp", Rtype::SRV, Rcode::NOERROR),
    ];
    for (name, kind, expected) in cases {
        let answer = ask(&zone(1), &query(&format!("{name}.{DOMAIN}"), kind));
        assert_eq!(answer.header().rcode(), expected, "{name}");
        let [answers, authority, _] = sections(&answer);
        assert!(answers.is_empty() && authority.len() == 1, "{name}");
        assert!(authority[0].ends_with(" 60 10 86400 5"), "{authority:?}");
    }
}

#[test]
fn names_outside_of_the_domain_are_refused() {
    let zone = zone(1);
    // The last one is of class CHAOS.
    let mut chaos = plain("version.bind", Rtype::TXT);
    *chaos.last_mut().unwrap() = 3;
    for packet in [
        query("example.org", Rtype::A),
        query(".", Rtype::NS),
        query(DOMAIN, Rtype::AXFR),
        query(DOMAIN, Rtype::IXFR),
        chaos,
    ] {
        assert_eq!(ask(&zone, &packet).header().rcode(), Rcode::REFUSED);
    }
    let answer = respond(None, &plain(DOMAIN, Rtype::A), Transport::Udp).unwrap();
    assert_eq!(Message::from_octets(answer).unwrap().header().rcode(), Rcode::SERVFAIL);
}

#[test]
fn a_query_for_all_types_gets_one() {
    let [answers, ..] = sections(&ask(&zone(3), &query(DOMAIN, Rtype::ANY)));
    assert!(answers.len() == 1 && answers[0].contains(" SOA "), "{answers:?}");
    let answer = ask(&zone(3), &query("x.counterdomain.com", Rtype::ANY));
    assert_eq!(answer.header().rcode(), Rcode::NXDOMAIN);
}

#[test]
fn edns_is_answered_and_bounds_a_datagram() {
    let zone = zone(31);
    let mut packet = query(DOMAIN, Rtype::SRV);
    let at = packet.len() - 5;
    packet[at + 1] = 0x80;
    let answer = ask(&zone, &packet);
    assert!(answer.as_slice().len() <= 1232 && answer.header().tc());
    let edns = answer.opt().unwrap();
    assert_eq!((edns.udp_payload_size(), edns.version(), edns.dnssec_ok()), (1232, 0, true));
    let whole = respond(Some(&zone), &packet, Transport::Tcp).unwrap();
    let whole = Message::from_octets(whole).unwrap();
    assert!(!whole.header().tc() && sections(&whole)[2].len() == 31);
    packet[at] = 1;
    assert_eq!(ask(&zone, &packet).opt_rcode(), OptRcode::BADVERS);
}

#[test]
fn without_edns_an_answer_is_at_most_six_times_its_question() {
    let zone = zone(31);
    let kinds = [Rtype::A, Rtype::NS, Rtype::SOA, Rtype::TXT, Rtype::AAAA, Rtype::SRV, Rtype::ANY];
    for name in [DOMAIN, "_concoord._tcp.counterdomain.com", "leader.counterdomain.com", "x", "."] {
        for kind in kinds {
            let packet = plain(name, kind);
            let length = ask(&zone, &packet).as_slice().len();
            assert!(length <= 6 * packet.len(), "{name} {kind}: {length}");
            assert!(truncated(&packet).unwrap().len() <= packet.len());
        }
    }
    assert!(ask(&zone, &plain(DOMAIN, Rtype::TXT)).header().tc());
}

#[test]
fn only_queries_are_answered_and_invalid_ones_get_an_error() {
    let zone = zone(1);
    let rcode = |packet: &[u8]| {
        let answer = respond(Some(&zone), packet, Transport::Udp)?;
        Some(Message::from_octets(answer).unwrap().header().rcode())
    };
    assert_eq!(rcode(&[]), None);
    assert_eq!(rcode(&[0; 11]), None);
    let mut packet = plain(DOMAIN, Rtype::A);
    packet[2] = 0x80;
    assert_eq!(rcode(&packet), None, "an answer");
    packet[2] = 0x28;
    assert_eq!(rcode(&packet), Some(Rcode::NOTIMP), "an update");
    packet[2] = 0;
    packet[5] = 2;
    assert_eq!(rcode(&packet), Some(Rcode::FORMERR), "two questions");
    packet[5] = 1;
    packet[12] = 0xC0;
    assert_eq!(rcode(&packet), None, "a name that points forward");
    let mut packet = query(DOMAIN, Rtype::A);
    packet.extend_from_within(packet.len() - 11..);
    packet[11] = 2;
    assert_eq!(rcode(&packet), Some(Rcode::FORMERR), "two OPT records");
}

#[test]
fn error_has_an_opt_record_if_its_query_has_one() {
    for (packet, has_opt) in [(query(DOMAIN, Rtype::A), true), (plain(DOMAIN, Rtype::A), false)] {
        let question = &plain(DOMAIN, Rtype::A)[12..];
        let with_questions = |count: u8| {
            let rest = &packet[12 + question.len()..];
            [&packet[..5], &[count], &packet[6..12], &question.repeat(count.into()), rest].concat()
        };
        let mut update = packet.clone();
        update[2] = 0x28;
        for (packet, code) in [
            (update, Rcode::NOTIMP),
            (with_questions(0), Rcode::FORMERR),
            (with_questions(2), Rcode::FORMERR),
        ] {
            let answer = ask(&zone(1), &packet);
            assert_eq!((answer.header().rcode(), answer.opt().is_some()), (code, has_opt));
        }
    }
}

/// Random bytes, and queries with some bytes changed: none panics, and no answer is large enough to
/// help to flood others.
#[test]
fn damaged_queries_cause_no_panic() {
    let zone = zone(31);
    let mut state = 0x2545_F491_4F6C_DD1D_u64;
    let mut random = |below: usize| {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        usize::try_from(state % below as u64).unwrap()
    };
    let mut answered = 0;
    for round in 0..20_000 {
        let mut packet = match round % 3 {
            0 => (0..random(600)).map(|_| u8::try_from(random(256)).unwrap()).collect(),
            1 => plain("_concoord._tcp.counterdomain.com", Rtype::SRV),
            _ => query(DOMAIN, Rtype::TXT),
        };
        for _ in 0..random(6).min(packet.len()) {
            let at = random(packet.len());
            packet[at] = u8::try_from(random(256)).unwrap();
        }
        packet.truncate(packet.len() - random(4).min(packet.len()));
        if let Some(answer) = respond(Some(&zone), &packet, Transport::Udp) {
            answered += 1;
            let answer = Message::from_octets(answer).unwrap();
            let limit = if answer.opt().is_some() { 1232 } else { 6 * packet.len() };
            assert!(answer.as_slice().len() <= limit);
            assert_eq!(answer.header().id().to_be_bytes(), packet[..2]);
        }
    }
    assert!(answered > 5000, "{answered}");
}
