//! `concoord dns check`, with a resolver, a parent zone and name servers on loopback.

use std::io::{Read, Write};
use std::net::{IpAddr, SocketAddr, TcpListener, UdpSocket};
use std::sync::atomic::AtomicU8;
use std::sync::atomic::Ordering::Relaxed;
use std::thread;

use domain::base::iana::{Rcode, Rtype};
use domain::base::{Message, MessageBuilder, Name, Serial, Ttl};
use domain::rdata::{A, Ns, Soa};
use serde_json::{Value, json};

use crate::processes::{Host, concoord};

const DOMAIN: &str = "counterdomain.com";
const NS1: &str = "ns1.counterdomain.com";
const NS2: &str = "ns2.counterdomain.com";
const PORT: u16 = 5353;

/// What a fake server does.
#[derive(Clone)]
enum Fake {
    /// Answers with these name servers of a zone and their glue, and with this serial.
    Zone(&'static str, Vec<(&'static str, Option<IpAddr>)>, u32),
    /// Gives the answers of the other one only by TCP.
    Truncated(Box<Self>),
    Error(Rcode),
    Silent,
}

impl Fake {
    /// Serves at this address until the tests end.
    fn start(self, ip: IpAddr) -> IpAddr {
        let socket = UdpSocket::bind((ip, PORT)).unwrap();
        if let Self::Truncated(whole) = self.clone() {
            let listener = TcpListener::bind((ip, PORT)).unwrap();
            thread::spawn(move || {
                for mut stream in listener.incoming().map_while(Result::ok) {
                    let mut packet = [0; 512];
                    let length = stream.read(&mut packet).unwrap();
                    let answer = whole.answer(&packet[2..length]).unwrap();
                    let length = u16::try_from(answer.len()).unwrap().to_be_bytes();
                    stream.write_all(&[&length, &answer[..]].concat()).unwrap();
                }
            });
        }
        thread::spawn(move || {
            let mut packet = [0; 512];
            while let Ok((length, sender)) = socket.recv_from(&mut packet) {
                if let Some(answer) = self.answer(&packet[..length]) {
                    socket.send_to(b"this is no answer", sender).unwrap();
                    socket.send_to(&answer, sender).unwrap();
                }
            }
        });
        ip
    }

    fn answer(&self, packet: &[u8]) -> Option<Vec<u8>> {
        let query = Message::from_slice(packet).unwrap();
        let name = |text: &str| Name::vec_from_str(&text.to_uppercase()).unwrap();
        let mut answer = MessageBuilder::new_vec().start_answer(query, Rcode::NOERROR).unwrap();
        match self {
            Self::Silent => return None,
            Self::Error(code) => answer.header_mut().set_rcode(*code),
            Self::Truncated(_) => answer.header_mut().set_tc(true),
            Self::Zone(zone, _, serial) if query.qtype() == Some(Rtype::SOA) => {
                let ttl = Ttl::from_secs(5);
                let soa = Soa::new(name(zone), name(zone), Serial(*serial), ttl, ttl, ttl, ttl);
                answer.header_mut().set_aa(true);
                answer.push((name(zone), 5, soa)).unwrap();
            }
            Self::Zone(zone, servers, _) => {
                for (server, glue) in servers {
                    answer.push((name(zone), 5, Ns::new(name(server)))).unwrap();
                    if let Some(IpAddr::V4(ip)) = glue {
                        answer.push((name(server), 5, A::new(*ip))).unwrap();
                    }
                }
            }
        }
        Some(answer.finish())
    }
}

/// Returns addresses that no other test uses.
fn addresses<const COUNT: usize>() -> [IpAddr; COUNT] {
    static NEXT: AtomicU8 = AtomicU8::new(1);
    let [.., process] = std::process::id().to_be_bytes();
    // The address of a `Host` never ends with 1.
    std::array::from_fn(|_| [127, NEXT.fetch_add(1, Relaxed), process, 1].into())
}

/// Starts a resolver that gives these addresses for the name servers of `com`.
fn resolver(ip: IpAddr, parents: &[IpAddr]) -> IpAddr {
    Fake::Zone("com", parents.iter().map(|ip| ("a.gtld", Some(*ip))).collect(), 1).start(ip)
}

/// Returns the exit code, and the output followed by the errors.
fn check(resolver: IpAddr, arguments: &[&str]) -> (i32, String) {
    let (resolver, port) = (SocketAddr::new(resolver, PORT).to_string(), PORT.to_string());
    let mut command = concoord(&["dns", "check", "--resolver", &resolver, "--dns-port", &port]);
    let output = command.args(arguments).output().unwrap();
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    (output.status.code().unwrap(), text)
}

#[test]
fn right_delegation_to_a_replica_has_no_problem() {
    let replica = Host::new().start(&["-n", DOMAIN, "--dns-port", &PORT.to_string()]);
    let (ip, [own, refuses, parent]) = (replica.address.ip(), addresses());
    Fake::Error(Rcode::REFUSED).start(refuses);
    Fake::Truncated(Box::new(Fake::Zone(DOMAIN, vec![(NS1, Some(ip))], 1))).start(parent);
    let resolver = resolver(own, &[refuses, parent]);
    concoord_test::until("the replica has its zone", || check(resolver, &[DOMAIN]).0 == 0);
    let (_, text) = check(resolver, &["CounterDomain.com."]);
    assert!(text.starts_with("counterdomain.com, delegated by com\n\nSERVER "), "{text}");
    let json: Value = serde_json::from_str(&check(resolver, &[DOMAIN, "--json"]).1).unwrap();
    let serial = replica.status().unwrap().view.unwrap().number;
    let server = json!({ "name": NS1, "address": ip, "serial": serial, "problem": null });
    assert_eq!(
        json,
        json!({ "domain": DOMAIN, "parent": "com", "servers": [server], "problems": [] })
    );
}

#[test]
fn each_problem_of_a_delegation_comes_with_advice() {
    let [own, parent, first, second, moved, other] = addresses();
    let servers =
        vec![(NS1, Some(first)), (NS2, Some(moved)), ("ns3.counterdomain.com", Some(moved))];
    Fake::Zone(DOMAIN, servers, 8).start(first);
    Fake::Zone(DOMAIN, vec![], 7).start(second);
    Fake::Zone("other.com", vec![], 1).start(other);
    let delegated = vec![
        (NS1, Some(first)),
        (NS2, Some(second)),
        ("ns4.counterdomain.com", Some(other)),
        ("ns5.counterdomain.com", None),
        ("ns.other.com", None),
    ];
    Fake::Zone(DOMAIN, delegated, 1).start(parent);
    let resolver = resolver(own, &[parent]);
    let (code, text) = check(resolver, &[DOMAIN]);
    assert_eq!(code, 1);
    for expected in [
        &format!("ns4.counterdomain.com ({other}): does not answer for counterdomain.com. Start"),
        "com gives no address for ns5.counterdomain.com, which is in counterdomain.com itself",
        "the resolver finds no address for ns.other.com",
        "the name servers do not agree on the serial",
        &format!("com gives {second} for ns2.counterdomain.com, which is at {moved}: change its"),
        &format!(
            "not give ns3.counterdomain.com: add it to the delegation, with the address {moved}"
        ),
        "the delegation has 6 problems",
    ] {
        assert!(text.contains(expected), "{expected} is not in {text}");
    }
    let (code, text) = check(resolver, &["another.com"]);
    assert!(code == 1 && text.starts_with("com does not delegate another.com"), "{text}");
}

#[test]
fn failure_of_the_resolver_or_the_parent_is_no_missing_delegation() {
    let [own, refuses, fails, silent] = addresses();
    let resolver = resolver(own, &[Fake::Error(Rcode::REFUSED).start(refuses)]);
    for (resolver, arguments, expected) in [
        (resolver, &[DOMAIN][..], &*format!("of com answers ({refuses}: it answers REFUSED)")),
        (resolver, &["counterdomain.org"], "knows no zone that counterdomain.org could be in"),
        (Fake::Error(Rcode::SERVFAIL).start(fails), &[DOMAIN], "for com (it answers SERVFAIL)"),
        (Fake::Silent.start(silent), &[DOMAIN, "--timeout", "0.05"], "for com (timed out)"),
    ] {
        let (code, text) = check(resolver, arguments);
        assert!(code == 1 && text.contains(expected), "{expected} is not in {text}");
    }
}
