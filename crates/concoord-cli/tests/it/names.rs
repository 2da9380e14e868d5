//! Clients and replicas that find a cluster by its domain name alone, while its replicas are
//! replaced.

use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::process::{Child, Command, Output};
use std::time::{Duration, Instant};

use concoord_test::responder::{Fault, Responder};
use concoord_test::{Need, SOON, assert_can_take_less, lacks, until};
use domain::base::iana::Rtype;
use rustix::process::Signal;
use tempfile::TempDir;

use crate::processes::{Host, Load, Replica, check_agreement, client, concoord, leader, report};

const DOMAIN: &str = "counterdomain.com";

/// The time limit of a failover, as in the other tests. The test prints the actual time.
const GAP_MAX: Duration = Duration::from_secs(5);

fn responder() -> Responder {
    Responder::start((Ipv4Addr::LOCALHOST, 0).into())
}

/// A bootstrap that asks this name server.
fn by_name(dns: SocketAddr) -> String {
    format!("{DOMAIN}?dns={dns}")
}

fn addresses(replicas: &[Replica]) -> Vec<SocketAddr> {
    replicas.iter().map(|replica| replica.address).collect()
}

/// Replaces all replicas one by one, the leader last. In the end, clients can find the replicas
/// only by name, and so can the newcomers.
fn replace_all(host: &Host, replicas: &mut Vec<Replica>, dns: &Responder, boot: &str, load: &Load) {
    let first = leader(replicas);
    let leader = replicas.remove(first);
    replicas.push(leader);
    for _ in 0..replicas.len() {
        replicas.push(host.start(&["-b", boot]));
        let mut oldest = replicas.remove(0);
        dns.set_replicas(DOMAIN, &addresses(replicas));
        until("all are members", || replicas.iter().all(|replica| replica.members() == 4));
        oldest.kill();
        until("the killed replica is removed", || {
            replicas.iter().all(|replica| replica.members() == 3)
        });
        report(&format!("the longest call at a replacement: {:?}", load.wait_for_progress()));
    }
}

#[test]
fn replacing_all_replicas_fails_no_call_of_clients_that_use_the_domain_name() {
    let (host, dns) = (Host::new(), responder());
    let mut replicas = vec![host.start(&[])];
    dns.set_replicas(DOMAIN, &addresses(&replicas));
    let boot = by_name(dns.address);
    for _ in 0..2 {
        replicas.push(host.start(&["-b", &boot]));
        dns.set_replicas(DOMAIN, &addresses(&replicas));
    }
    let load = Load::start(&boot, 4);
    load.wait_for_progress();
    replace_all(&host, &mut replicas, &dns, &boot, &load);
    let tally = load.stop();
    assert_eq!(tally.unknown, 0);
    check_agreement(&replicas);
    tally.accounts_for(client(&boot, SOON).getvalue().unwrap());
}

#[test]
fn failover_does_not_wait_for_a_dead_name_server() {
    let (host, dns) = (Host::new(), responder());
    let mut replicas = Vec::from(host.three());
    dns.set_replicas(DOMAIN, &addresses(&replicas));
    let load = Load::start(&by_name(dns.address), 4);
    load.wait_for_progress();
    dns.set_fault(Fault::Silent);
    let mut leader = replicas.remove(leader(&replicas));
    leader.kill();
    let gap = load.wait_for_progress();
    report(&format!("the longest call: {gap:?}"));
    assert!(gap < GAP_MAX, "{gap:?}");
    assert_eq!(load.stop().unknown, 0);
}

#[test]
fn joining_replica_resolves_the_name_until_it_finds_a_member() {
    let (host, dns) = (Host::new(), responder());
    let boot = by_name(dns.address);
    let joining = host.spawn(&["-b", &boot]);
    until("it reports that", || joining.log().contains("No replica to join yet"));
    let reason = format!("{} knows no such name", dns.address);
    until("it reports the reason", || joining.log().contains(&reason));
    // The name leads to the replica itself, which must not take itself for the cluster.
    dns.set_replicas(DOMAIN, &[joining.address]);
    let asked = dns.with(|state| state.queries.len());
    until("it asks again", || dns.with(|state| state.queries.len()) > asked);
    let first = host.start(&[]);
    dns.set_replicas(DOMAIN, &[joining.address, first.address]);
    let joined = joining.wait_until_serving();
    until("both are in one cluster", || first.members() == 2 && joined.members() == 2);
}

#[test]
fn commands_accept_a_domain_name() {
    let (host, dns) = (Host::new(), responder());
    let replica = host.start(&[]);
    dns.set_replicas(DOMAIN, &[replica.address]);
    let boot = by_name(dns.address);
    let output_of = |arguments: &[&str]| run(&mut concoord(arguments));
    assert_eq!(output_of(&["call", "getvalue", "-b", &boot]), "0\n");
    assert!(output_of(&["status", "-b", &boot]).contains(&replica.address.to_string()));
    assert!(output_of(&["members", "-b", &boot]).contains(&replica.address.to_string()));
    let file = TempDir::new().unwrap();
    let file = file.path().join("backup");
    assert!(
        output_of(&["snapshot", "save", "-b", &boot, file.to_str().unwrap()]).contains("Counter")
    );
    // The name server can also be set in the environment.
    let mut command = concoord(&["call", "getvalue", "-b", DOMAIN]);
    assert_eq!(run(command.env("CONCOORD_DNS", dns.address.to_string())), "0\n");
    assert!(
        output_of(&["bench", "-b", &boot, "-c", "2", "-s", "0.1", "--json"]).contains("\"calls\"")
    );

    let output = concoord(&["status", "-b", &format!("gone.{boot}")]).output().unwrap();
    assert_eq!(output.status.code(), Some(5));
    let text = String::from_utf8(output.stderr).unwrap();
    let expected = format!("gone.{DOMAIN}: {} knows no such name", dns.address);
    assert!(text.contains(&expected) && text.contains("?dns=ADDRESS:PORT"), "{text}");
}

/// Runs a command that must succeed. Returns its output.
fn run(command: &mut Command) -> String {
    let Output { status, stdout, stderr } = command.output().unwrap();
    assert!(status.success(), "{command:?}: {}", String::from_utf8_lossy(&stderr));
    String::from_utf8(stdout).unwrap()
}

/// How much longer than an election a call may take. A call made during the election may also have
/// to wait until the client tries another replica.
const HOP_MAX: Duration = Duration::from_secs(2);

/// The connections of a paused leader stay open but silent. Clients and followers must detect that.
#[test]
fn paused_leader_delays_calls_little_longer_than_an_election() {
    let host = Host::new();
    let replicas = Vec::from(host.three());
    let places: Vec<_> = addresses(&replicas).iter().map(ToString::to_string).collect();
    let load = Load::start(&places.join(", "), 8);
    load.wait_for_progress();
    let pause_leader = || {
        let which = leader(&replicas);
        let paused = &replicas[which];
        let others = || replicas.iter().enumerate().filter(|(nth, _)| *nth != which);
        paused.signal(Signal::STOP);
        let start = Instant::now();
        until("another one leads", || others().any(|(_, replica)| replica.leads()));
        let (elected, gap) = (start.elapsed(), load.wait_for_progress());
        report(&format!("another one led after {elected:?}; the longest call: {gap:?}"));
        paused.signal(Signal::CONT);
        until("it follows", || !paused.leads() && paused.status().is_ok_and(|it| it.ready));
        load.wait_for_progress();
        gap.saturating_sub(elected)
    };
    for _ in 0..3 {
        assert_can_take_less(HOP_MAX, pause_leader);
    }
    let tally = load.stop();
    assert_eq!(tally.unknown, 0);
    check_agreement(&replicas);
    tally.accounts_for(client(&places.join(", "), SOON).getvalue().unwrap());
}

/// A recursive resolver between clients and the name server.
struct Unbound {
    child: Child,
    address: SocketAddr,
    _folder: TempDir,
}

impl Unbound {
    /// Needs root, because `/etc/resolv.conf` supports only port 53.
    fn start(ip: Ipv4Addr, dns: &Responder) -> Self {
        let folder = TempDir::new().unwrap();
        let file = folder.path().join("unbound.conf");
        let (upstream, port) = (dns.address.ip(), dns.address.port());
        let config = format!(
            "server:\n  interface: {ip}\n  port: 53\n  access-control: 127.0.0.0/8 allow\n\
             \x20 chroot: \"\"\n  username: \"\"\n  pidfile: \"\"\n  use-syslog: no\n\
             \x20 directory: \"{}\"\n  do-daemonize: no\n  do-not-query-localhost: no\n\
             \x20 module-config: \"iterator\"\n\
             remote-control:\n  control-enable: no\n\
             stub-zone:\n  name: \"{DOMAIN}\"\n  stub-addr: {upstream}@{port}\n",
            folder.path().display()
        );
        fs::write(&file, config).unwrap();
        let child = Command::new("unbound").arg("-d").arg("-c").arg(&file).spawn();
        let child = child.expect("Debian's package unbound is installed");
        Self { child, address: (ip, 53).into(), _folder: folder }
    }
}

impl Drop for Unbound {
    fn drop(&mut self) {
        self.child.kill().unwrap();
        self.child.wait().unwrap();
    }
}

#[test]
#[ignore = "it needs unbound, and belongs to `make test-long`"]
fn replaced_replicas_are_found_through_a_recursive_resolver() {
    if lacks(&[Need::Root, Need::Program("unbound")]) {
        return;
    }
    let (host, dns) = (Host::new(), responder());
    let mut replicas = Vec::from(host.three());
    dns.set_replicas(DOMAIN, &addresses(&replicas));
    let unbound = Unbound::start(host.ip, &dns);
    let boot = by_name(unbound.address);
    let bootstrap: concoord::Bootstrap = boot.parse().unwrap();
    until("unbound answers", || bootstrap.look_up(SOON).is_ok());
    let load = Load::start(&boot, 4);
    load.wait_for_progress();

    // The resolver caches records and asks again only after they have expired.
    let services =
        || dns.with(|state| state.queries.iter().filter(|(_, kind)| *kind == Rtype::SRV).count());
    let (before, start, mut look_ups) = (services(), Instant::now(), 0);
    while services() == before {
        bootstrap.look_up(SOON).unwrap();
        look_ups += 1;
        assert!(start.elapsed() < SOON, "records with a TTL of one second do not expire");
    }
    report(&format!("{look_ups} look-ups for each that reached the name server"));
    assert!(look_ups > 1);

    replace_all(&host, &mut replicas, &dns, &boot, &load);
    let tally = load.stop();
    assert_eq!(tally.unknown, 0);
    check_agreement(&replicas);
    tally.accounts_for(client(&boot, SOON).getvalue().unwrap());

    // The usual sources of a host: the resolver in /etc/resolv.conf, a search domain, and
    // /etc/hosts.
    let folder = TempDir::new().unwrap();
    let (resolv, hosts) = (folder.path().join("resolv.conf"), folder.path().join("hosts"));
    fs::write(&resolv, format!("nameserver {}\nsearch com\n", unbound.address.ip())).unwrap();
    let found = replicas[0].address;
    fs::write(&hosts, format!("{} counterhost\n", found.ip())).unwrap();
    let call = |name: &str| {
        let script = format!(
            "mount --bind {} /etc/resolv.conf && mount --bind {} /etc/hosts && exec \"$@\"",
            resolv.display(),
            hosts.display()
        );
        let program = env!("CARGO_BIN_EXE_concoord");
        let mut command = Command::new("unshare");
        command.args(["--mount", "sh", "-c", &script, "sh", program, "call", "getvalue"]);
        run(command.args(["-b", name]))
    };
    let value = call(DOMAIN);
    assert_eq!(call("counterdomain"), value);
    assert_eq!(call(&format!("counterhost:{}", found.port())), value);
    assert_eq!(call(&format!("{DOMAIN}:{}", found.port())), value);
}
