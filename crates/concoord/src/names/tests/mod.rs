//! Tests with a DNS server in this process, which can simulate faults.

mod message_tests;

use std::net::UdpSocket;

use concoord_test::responder::{Data as DnsData, Fault, Responder};
use domain::base::iana::Rcode;

use super::*;

const DOMAIN: &str = "counterdomain.example";

/// Longer than any step of these tests.
const LONG: Duration = Duration::from_secs(20);

fn responder() -> Responder {
    Responder::start("127.0.0.1:0".parse().unwrap())
}

/// A resolver that asks these servers, and waits for their answers.
fn resolver(responders: &[&Responder]) -> Resolver {
    let servers = responders.iter().map(|responder| responder.address).collect();
    Resolver { timeout: LONG, ..Resolver::with_servers(servers) }
}

/// A resolver with a short timeout, for tests in which a server does not answer.
fn impatient(responders: &[&Responder]) -> Resolver {
    Resolver { timeout: Duration::from_millis(250), ..resolver(responders) }
}

fn address(text: &str) -> SocketAddr {
    text.parse().unwrap()
}

fn addresses<const N: usize>(texts: [&str; N]) -> Vec<SocketAddr> {
    texts.map(address).to_vec()
}

fn service(priority: u16, port: u16, target: &str) -> DnsData {
    DnsData::Service(priority, 100, port, target.to_owned())
}

fn ip(text: &str) -> DnsData {
    DnsData::Address(text.parse().unwrap())
}

impl Resolver {
    fn find(&self, host: &str, port: Option<u16>) -> Result<Vec<SocketAddr>, LookUpError> {
        self.look_up(host, port, Instant::now() + LONG)
    }

    fn fail(&self, host: &str, port: Option<u16>) -> String {
        self.find(host, port).expect_err("the look-up fails").to_string()
    }
}

#[test]
fn srv_records_are_sorted_by_priority() {
    let dns = responder();
    dns.set_replicas(DOMAIN, &addresses(["10.0.0.2:14001", "10.0.0.3:14002", "10.0.0.1:14000"]));
    let mut found = resolver(&[&dns]).find(DOMAIN, None).unwrap();
    assert_eq!(found.remove(0), address("10.0.0.2:14001"), "the leader comes first");
    found.sort_unstable();
    assert_eq!(found, addresses(["10.0.0.1:14000", "10.0.0.3:14002"]));
    let queries = dns.with(|state| state.queries.clone());
    assert_eq!(
        queries,
        [(format!("_concoord._tcp.{DOMAIN}"), Rtype::SRV)],
        "the answer contains the addresses"
    );
}

#[test]
fn name_without_srv_records_resolves_to_its_addresses() {
    let dns = responder();
    dns.set(DOMAIN, vec![ip("10.0.0.1"), ip("::1"), ip("10.0.0.2")]);
    let expected = addresses(["10.0.0.1:14000", "10.0.0.2:14000", "[::1]:14000"]);
    assert_eq!(resolver(&[&dns]).find(DOMAIN, None), Ok(expected));
}

#[test]
fn name_with_port_needs_no_srv_records() {
    let dns = responder();
    dns.set_replicas(DOMAIN, &addresses(["10.0.0.2:14001"]));
    assert_eq!(resolver(&[&dns]).find(DOMAIN, Some(1)), Ok(addresses(["10.0.0.2:1"])));
    assert!(dns.with(|state| state.queries.iter().all(|(_, kind)| *kind != Rtype::SRV)));
}

#[test]
fn srv_targets_without_address_in_the_answer_are_looked_up() {
    let dns = responder();
    dns.set("_concoord._tcp.a.example", vec![service(0, 14001, "r.example")]);
    // The responder adds only IPv4 addresses.
    dns.set("r.example", vec![ip("::1")]);
    assert_eq!(resolver(&[&dns]).find("a.example", None), Ok(addresses(["[::1]:14001"])));
}

#[test]
fn srv_weights_set_the_chance_of_being_first() {
    let service = |weight, port| Srv::new(0, weight, port, Name::root_vec());
    let mut first = [0; 4];
    for _ in 0..4000 {
        let order =
            sort_services(vec![service(0, 0), service(10, 1), service(30, 2), service(60, 3)]);
        assert_eq!(order.len(), 4);
        first[usize::from(order[0].port())] += 1;
    }
    // Of 101 random numbers, the services get 1, 10, 30 and 60. A deviation of five sigma has a
    // chance of one in a million.
    let expected = [40.0, 396.0, 1188.0, 2376.0];
    for (count, expected) in first.into_iter().zip(expected) {
        let off = (f64::from(count) - expected).abs();
        assert!(off < 6.0 * f64::sqrt(expected), "{first:?}");
    }
}

#[test]
fn hosts_file_overrides_the_dns() {
    let dns = responder();
    dns.set_replicas(DOMAIN, &addresses(["10.0.0.2:14001"]));
    let hosts =
        resolver::parse_hosts("# none\n10.9.9.9 other Counterdomain.Example # here\n::1 other\n");
    let resolver = Resolver { hosts, ..resolver(&[&dns]) };
    assert_eq!(resolver.find(DOMAIN, None), Ok(addresses(["10.9.9.9:14000"])));
    assert_eq!(resolver.find(DOMAIN, Some(5)), Ok(addresses(["10.9.9.9:5"])));
    assert_eq!(resolver.find("other", Some(5)), Ok(addresses(["10.9.9.9:5", "[::1]:5"])));
    assert_eq!(dns.with(|state| state.queries.len()), 0);
}

#[test]
fn short_name_is_tried_in_the_search_domains() {
    let dns = responder();
    dns.set_replicas("counter.b.example", &addresses(["10.0.0.2:14001"]));
    let config = Resolver::from_resolv_conf("search a.example b.example\noptions ndots:2");
    let resolver = Resolver { search: config.search, ndots: config.ndots, ..resolver(&[&dns]) };
    let found = Ok(addresses(["10.0.0.2:14001"]));
    assert_eq!(resolver.find("counter", None), found);
    assert_eq!(
        resolver.find("counter.b.example", None),
        found,
        "a name with two dots is tried as it is first"
    );
    assert!(resolver.find("counter.", None).is_err(), "a final dot disables the search domains");
    let queries: Vec<_> =
        dns.with(|state| state.queries.iter().map(|(name, _)| name.clone()).collect());
    assert_eq!(
        queries[..3],
        ["a", "b", "b"].map(|domain| {
            let name = if domain == "a" { "counter.a.example" } else { "counter.b.example" };
            format!("_concoord._tcp.{name}")
        })
    );
}

#[test]
fn resolv_conf_is_read_as_by_the_c_library() {
    let resolver = Resolver::from_resolv_conf(
        "nameserver 10.0.0.1\nnameserver ::1\nnameserver 10.0.0.2\nnameserver 10.0.0.3\n\
         search a.example b.example\noptions ndots:3 attempts:9 timeout:30\n",
    );
    assert_eq!(resolver.servers, addresses(["10.0.0.1:53", "[::1]:53", "10.0.0.2:53"]));
    assert_eq!((resolver.ndots, resolver.attempts), (3, 3));
    assert!(resolver.timeout <= Duration::from_secs(1) && resolver.uses_libc);
    let names = |name: &str| {
        let names = resolver.candidates(name);
        names.iter().map(ToString::to_string).collect::<Vec<_>>()
    };
    assert_eq!(names("c"), ["c.a.example", "c.b.example", "c"]);
    assert_eq!(names("a.b.c.d"), ["a.b.c.d", "a.b.c.d.a.example", "a.b.c.d.b.example"]);
    assert_eq!(Resolver::from_resolv_conf("").servers, addresses(["127.0.0.1:53"]));
}

#[test]
fn invalid_lines_of_resolv_conf_are_skipped() {
    let resolver = Resolver::from_resolv_conf(
        "options of-tomorrow ndots:2\nfrobnicate\nnameserver fe80::1%br-lan\nnameserver 10.0.0.1\n\
         nameserver fe80::1%lo\nnameserver fe80::1%7\nsearch a.example\n",
    );
    assert_eq!(resolver.servers[0], address("10.0.0.1:53"), "{:?}", resolver.servers);
    // The loopback interface has index 1 in each network namespace.
    assert_eq!(resolver.servers[1..], addresses(["[fe80::1%1]:53", "[fe80::1%7]:53"]));
    assert_eq!(resolver.search.len(), 1);
}

#[test]
fn aliases_are_followed_and_a_loop_is_an_error() {
    let dns = responder();
    let resolver = resolver(&[&dns]);
    let alias = |to: &str| vec![DnsData::Alias(to.to_owned())];
    dns.set_replicas(DOMAIN, &addresses(["10.0.0.2:14001"]));
    dns.set("_concoord._tcp.one.example", alias("two.example"));
    dns.set("two.example", alias(&format!("_concoord._tcp.{DOMAIN}")));
    assert_eq!(resolver.find("one.example", None), Ok(addresses(["10.0.0.2:14001"])));
    dns.set("two.example", alias("_concoord._tcp.one.example"));
    let text = resolver.fail("one.example", None);
    assert!(text.contains("has a chain of more than 8 aliases"), "{text}");
    dns.set("three.example", alias("three.example"));
    assert!(resolver.fail("three.example", Some(1)).contains("more than 8 aliases"));
}

#[test]
fn forged_answers_are_ignored() {
    let dns = responder();
    dns.set_replicas(DOMAIN, &addresses(["10.0.0.2:14001"]));
    dns.set_fault(Fault::Forged);
    assert_eq!(resolver(&[&dns]).find(DOMAIN, None), Ok(addresses(["10.0.0.2:14001"])));
}

#[test]
fn truncated_answer_is_fetched_by_tcp() {
    let dns = responder();
    let replicas: Vec<SocketAddr> =
        (0..31).map(|nth| SocketAddr::from(([10, 0, 0, nth], 14000))).collect();
    dns.set_replicas(DOMAIN, &replicas);
    dns.set_fault(Fault::Truncated);
    let mut found = resolver(&[&dns]).find(DOMAIN, None).unwrap();
    found.sort_unstable();
    assert_eq!(found, replicas);
}

#[test]
fn addresses_of_one_name_are_limited() {
    let dns = responder();
    let many = (0..1800u16).map(|nth| {
        let [high, low] = nth.to_be_bytes();
        DnsData::Address([10, 0, high, low].into())
    });
    dns.set("a.b", many.collect());
    dns.set_fault(Fault::Truncated);
    assert_eq!(resolver(&[&dns]).find("a.b", Some(1)).unwrap().len(), ADDRESSES_MAX);
}

#[test]
fn server_without_edns_is_asked_again_without_it() {
    let dns = responder();
    dns.set_replicas(DOMAIN, &addresses(["10.0.0.2:14001"]));
    dns.set_fault(Fault::WithoutEdns);
    assert_eq!(resolver(&[&dns]).find(DOMAIN, None), Ok(addresses(["10.0.0.2:14001"])));
}

#[test]
fn next_server_is_asked_if_one_fails() {
    for fault in
        [Fault::Silent, Fault::Garbage, Fault::Code(Rcode::SERVFAIL), Fault::Code(Rcode::REFUSED)]
    {
        let (bad, good) = (responder(), responder());
        bad.set_fault(fault);
        good.set_replicas(DOMAIN, &addresses(["10.0.0.2:14001"]));
        let found = impatient(&[&bad, &good]).find(DOMAIN, None);
        assert_eq!(found, Ok(addresses(["10.0.0.2:14001"])), "{fault:?}");
    }
}

#[test]
fn dead_server_costs_its_timeout_once() {
    let (dead, good) = (responder(), responder());
    dead.set_fault(Fault::Silent);
    let replicas = (1..=9).map(|nth| service(0, 14000 + nth, &format!("r{nth}.example")));
    good.set("_concoord._tcp.a.example", replicas.collect());
    // The responder adds only IPv4 addresses, so the resolver queries each target.
    (1..=9).for_each(|nth| good.set(&format!("r{nth}.example"), vec![ip("::1")]));
    assert_eq!(impatient(&[&dead, &good]).find("a.example", None).unwrap().len(), 9);
    assert_eq!(dead.with(|state| state.queries.len()), 1);
}

#[test]
fn failure_of_one_address_type_does_not_hide_the_other() {
    let dns = responder();
    dns.set("_concoord._tcp.a.example", vec![service(0, 14001, "r.example")]);
    dns.set("r.example", vec![ip("::1")]);
    dns.set_fault(Fault::ServfailForType(Rtype::A));
    assert_eq!(resolver(&[&dns]).find("a.example", None), Ok(addresses(["[::1]:14001"])));
    dns.set(DOMAIN, vec![ip("10.0.0.1")]);
    dns.set_fault(Fault::ServfailForType(Rtype::AAAA));
    assert_eq!(resolver(&[&dns]).find(DOMAIN, None), Ok(addresses(["10.0.0.1:14000"])));
    assert!(resolver(&[&dns]).fail("r.example", Some(1)).contains("SERVFAIL"));
}

#[test]
fn failing_search_domain_does_not_hide_the_next() {
    let dns = responder();
    dns.set_replicas("counter.b.example", &addresses(["10.0.0.2:14001"]));
    dns.set_fault(Fault::ServfailForPrefix("_concoord._tcp.counter.a."));
    let config = Resolver::from_resolv_conf("search a.example b.example");
    let resolver = Resolver { search: config.search, ..resolver(&[&dns]) };
    assert_eq!(resolver.find("counter", None), Ok(addresses(["10.0.0.2:14001"])));
}

#[test]
fn errors_name_the_server_and_its_answer() {
    let dns = responder();
    let resolver = resolver(&[&dns]);
    let text = resolver.fail(DOMAIN, None);
    let expected = format!("{} knows no such name (asked for SRV, A and AAAA", dns.address);
    assert!(text.starts_with(&expected) && text.contains("?dns=ADDRESS:PORT"), "{text}");

    let text = resolver.fail(DOMAIN, Some(5));
    assert!(text.contains("knows no such name: a name with a port needs an A"), "{text}");

    dns.set(&format!("other.{DOMAIN}"), vec![ip("10.0.0.1")]);
    let text = resolver.fail(DOMAIN, None);
    assert!(text.contains("knows the name, but has no address for it"), "{text}");

    let name = format!("_concoord._tcp.{DOMAIN}");
    dns.set(&name, vec![service(0, 14000, "gone.example")]);
    let text = resolver.fail(DOMAIN, None);
    assert!(text.contains("point to gone.example, which have no address"), "{text}");

    dns.set(&name, vec![service(0, 0, "")]);
    assert!(resolver.fail(DOMAIN, None).contains("the service does not exist"));

    dns.set_fault(Fault::Code(Rcode::SERVFAIL));
    let text = resolver.fail(DOMAIN, None);
    assert!(text.contains(&format!("{} answers SERVFAIL: see /etc/resolv.conf", dns.address)));

    dns.set_fault(Fault::Silent);
    let text = impatient(&[&dns]).fail(DOMAIN, None);
    assert!(text.contains(&format!("{} does not answer", dns.address)), "{text}");
}

#[test]
fn error_says_that_no_dns_server_listens() {
    let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
    let gone = socket.local_addr().unwrap();
    // A connected socket keeps its port, and the kernel refuses datagrams from other senders.
    socket.connect("127.0.0.1:1").unwrap();
    let text = Resolver::with_servers(vec![gone]).fail(DOMAIN, None);
    assert!(text.contains(&format!("{gone}: no DNS server listens there")), "{text}");
}

#[test]
fn look_up_ends_at_its_deadline() {
    let dns = responder();
    dns.set_fault(Fault::Silent);
    let start = Instant::now();
    let end = start + Duration::from_millis(300);
    assert!(resolver(&[&dns]).look_up(DOMAIN, None, end).is_err());
    assert!(start.elapsed() < LONG / 4);
}

#[test]
fn look_up_keeps_the_order_and_reports_failed_names() {
    let dns = responder();
    dns.set_replicas(DOMAIN, &addresses(["10.0.0.2:14001"]));
    let look_up = |endpoints: &str, timeout| {
        let text = format!("{endpoints}?dns={}", dns.address);
        text.parse::<Bootstrap>().unwrap().look_up(timeout)
    };
    let found = look_up(&format!("10.0.0.1, {DOMAIN}, gone.example, {DOMAIN}:7"), LONG).unwrap();
    assert_eq!(found, addresses(["10.0.0.1:14000", "10.0.0.2:14001", "10.0.0.2:7"]));
    let error = look_up("gone.example, lost.example", LONG).unwrap_err();
    let text = error.to_string();
    assert!(text.contains("gone.example: ") && text.contains("; lost.example: "), "{text}");
    dns.set_fault(Fault::Silent);
    let error = look_up("a.example", LONG / 100).unwrap_err();
    let expected = format!("a.example: no answer yet from {}", dns.address);
    assert!(error.to_string().contains(&expected), "{error}");
}
