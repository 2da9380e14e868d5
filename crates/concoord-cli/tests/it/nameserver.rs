//! Replicas as name servers, queried with dig.

use std::fs;
use std::net::{IpAddr, Ipv6Addr, SocketAddr, UdpSocket};
use std::os::unix::net::UnixDatagram;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use concoord_test::{Need, SOON, assert_can_take_less, lacks, until};
use rustix::process::Signal;
use socket2::{Domain, Socket, Type};
use tempfile::TempDir;

use crate::http;
use crate::processes::{Host, Replica, bootstrap, client, concoord, leader};

const DOMAIN: &str = "counterdomain.com";
const PORT: &str = "5353";
const DIG: Need = Need::Program("dig");

/// The limit for a change of the members to appear in the answers.
const SHOWN: Duration = Duration::from_secs(2);

fn run(command: &mut Command) -> String {
    let output = command.stdin(Stdio::null()).output().unwrap();
    let text = String::from_utf8(output.stdout).unwrap();
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{command:?}: {text}{errors}");
    text
}

/// The output of `dig +short`.
fn dig(at: IpAddr, words: &[&str]) -> Vec<String> {
    let at = format!("@{at}");
    let options = ["+short", "+tries=1", "+time=1", &at, "-p", PORT];
    // A server that does not answer counts as an empty answer.
    let output = Command::new("dig").args(options).args(words).output().unwrap();
    let text = String::from_utf8(output.stdout).unwrap();
    text.lines().filter(|line| !line.starts_with(';')).map(str::to_owned).collect()
}

fn addresses(at: IpAddr) -> Vec<String> {
    dig(at, &["-t", "a", DOMAIN])
}

/// Starts a name server on its own address. It joins the cluster of the others, if there are any.
fn start(others: &[&Replica]) -> Replica {
    let names = ["-n", DOMAIN, "--dns-port", PORT];
    let join = bootstrap(others);
    let boot = if others.is_empty() { vec![] } else { vec!["-b", &join] };
    Host::new().start(&[&names[..], &boot].concat())
}

fn three() -> [Replica; 3] {
    let first = start(&[]);
    let (second, third) = (start(&[&first]), start(&[&first]));
    [first, second, third]
}

/// Waits until the server returns these replicas. Returns how long that took.
fn gives(at: IpAddr, replicas: &[&Replica]) -> Duration {
    let mut expected: Vec<_> = replicas.iter().map(|it| it.address.ip().to_string()).collect();
    expected.sort();
    let started = Instant::now();
    until("the answers have changed", || {
        let mut given = addresses(at);
        given.sort();
        given == expected
    });
    started.elapsed()
}

/// The commands come from the tutorial of the original ConCoord, and must keep working.
#[test]
fn queries_of_the_tutorial_are_answered() {
    if lacks(&[Need::Namespaces, DIG, Need::Program("ip")]) {
        return;
    }
    let replica = "concoord replica -o concoord.object.counter.Counter -a 127.0.0.1";
    let replicas = [
        format!("{replica} -n counterdomain.com"),
        format!("{replica} -b 127.0.0.1:14000 -n counterdomain.com"),
    ];
    let queries = [
        "dig -t a counterdomain.com",
        "dig -t srv _concoord._tcp.counterdomain.com",
        "dig -t txt counterdomain.com",
        "dig -t ns counterdomain.com",
        "dig -t txt counterdomain.com @127.0.0.1",
    ];
    let folder = TempDir::new().unwrap();
    fs::write(folder.path().join("resolv.conf"), "nameserver 127.0.0.1\n").unwrap();
    let mut script =
        "set -e\nip link set lo up\nmount --bind resolv.conf /etc/resolv.conf\n".to_owned();
    for (at, replica) in replicas.iter().enumerate() {
        script += &format!("mkfifo said{at}\n{replica} > said{at} & read line < said{at}\n");
    }
    // The view must contain the second replica, too.
    script += "until dig +short _concoord._tcp.counterdomain.com srv | grep -q 14001; do sleep 0.1; done\n";
    for query in &queries {
        script += &format!("echo '== {query}'\n{query}\n");
    }
    // The processes run on a separate host with its own port 53 and resolver, and end with it.
    let mut own = Command::new("unshare");
    own.args(["--net", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc"]);
    own.args(["--map-root-user", "timeout", "60", "sh", "-c", &script]);
    let programs = std::path::Path::new(env!("CARGO_BIN_EXE_concoord")).parent().unwrap();
    let path = format!("{}:{}", programs.display(), std::env::var("PATH").unwrap());
    own.env("XDG_STATE_HOME", folder.path());
    own.env("XDG_CONFIG_HOME", folder.path());
    let printed = run(own.env("PATH", path).env_remove("VIRTUAL_ENV").current_dir(&folder));

    let text = "\"NAMESERVER 127.0.0.1:14000;NAMESERVER 127.0.0.1:14001;\
                REPLICA 127.0.0.1:14000;REPLICA 127.0.0.1:14001\"";
    let expected = [
        &["A\t127.0.0.1"][..],
        &[
            "SRV\t0 100 14000 127-0-0-1.ipaddr.counterdomain.com.",
            "SRV\t10 100 14001 127-0-0-1.ipaddr.counterdomain.com.",
        ],
        &[text],
        &["NS\tns1.counterdomain.com.", "A\t127.0.0.1"],
        &[text],
    ];
    let answers: Vec<&str> = printed.split("== ").skip(1).collect();
    assert_eq!(answers.len(), expected.len(), "{printed}");
    for (answer, expected) in answers.iter().zip(expected) {
        assert!(
            answer.contains("status: NOERROR") && answer.contains("flags: qr aa rd"),
            "{answer}"
        );
        assert!(expected.iter().all(|record| answer.contains(record)), "{expected:?}: {answer}");
    }
}

#[test]
fn joins_leaves_and_deaths_appear_in_the_answers_of_all_name_servers() {
    if lacks(&[DIG]) {
        return;
    }
    assert_can_take_less(SHOWN, || {
        let [first, second, mut third] = three();
        for replica in [&first, &second, &third] {
            gives(replica.address.ip(), &[&first, &second, &third]);
        }
        third.kill();
        let death = gives(first.address.ip(), &[&first, &second]);
        gives(second.address.ip(), &[&first, &second]);
        let serial = |at: IpAddr| dig(at, &["-t", "soa", DOMAIN]);
        until("one serial", || serial(first.address.ip()) == serial(second.address.ip()));

        let fourth = start(&[&first]);
        let join = gives(first.address.ip(), &[&first, &second, &fourth]);
        fourth.signal(Signal::TERM);
        let leave = gives(first.address.ip(), &[&first, &second]);
        death.max(join).max(leave)
    });
}

#[test]
fn leader_comes_first_and_has_its_own_name() {
    if lacks(&[DIG]) {
        return;
    }
    let replicas = three();
    let all: Vec<&Replica> = replicas.iter().collect();
    gives(replicas[0].address.ip(), &all);
    let leads = replicas[leader(&replicas)].address.ip().to_string();
    until("the leader is first", || addresses(replicas[1].address.ip())[0] == leads);
    let at = replicas[2].address.ip();
    assert_eq!(dig(at, &["-t", "a", "leader.counterdomain.com"]), [leads]);
    assert_eq!(dig(at, &["-t", "a", "counter.counterdomain.com"]).len(), 3);
    assert_eq!(dig(at, &["+tcp", "-t", "srv", DOMAIN]).len(), 3);
}

#[test]
fn name_server_without_a_quorum_serves_the_last_view_and_reports_it() {
    if lacks(&[DIG]) {
        return;
    }
    let replicas = three();
    let all: Vec<&Replica> = replicas.iter().collect();
    let at = replicas[0].address;
    gives(at.ip(), &all);
    assert!(http::ask(at, &["GET /readyz"]).contains("name server of counterdomain.com"));
    replicas[1].signal(Signal::STOP);
    replicas[2].signal(Signal::STOP);
    until("it reports that", || {
        let response = http::ask(at, &["GET /readyz"]);
        response.starts_with("HTTP/1.1 503") && response.contains("may be out of date: no quorum")
    });
    gives(at.ip(), &all);
}

#[test]
fn bind_accepts_the_zone_file() {
    if lacks(&[DIG, Need::Program("named-checkzone")]) {
        return;
    }
    let [first, second, third] = three();
    gives(first.address.ip(), &[&first, &second, &third]);
    let zone = run(&mut concoord(&["dns", "zone", "-b", &first.address.to_string()]));
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, &zone).unwrap();
    run(Command::new("named-checkzone").arg("-q").arg(DOMAIN).arg(file.path()));
    assert!(zone.contains(&format!("IN A {}", third.address.ip())), "{zone}");
}

#[test]
fn dns_port_is_not_shared_between_domains() {
    if lacks(&[DIG]) {
        return;
    }
    let host = Host::new();
    let first = host.start(&["-n", DOMAIN, "--dns-port", PORT]);
    gives(first.address.ip(), &[&first]);
    let mut other = host.spawn(&["-n", "example.com", "--dns-port", PORT]);
    assert_eq!(other.wait_for_exit(), 3);
    assert!(other.log().contains("another program uses it"), "{}", other.log());
}

/// Binds the sockets and passes them as descriptors from 3 on, as systemd does.
const PASS_SOCKETS: &str = "
import os, socket, sys
udp = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
tcp = socket.socket(socket.AF_INET, socket.SOCK_STREAM)
for s in (udp, tcp):
    s.bind((sys.argv[1], 5353))
tcp.listen()
for fd, s in ((13, udp), (14, tcp)):
    os.dup2(s.fileno(), fd)
udp.close(), tcp.close()
for fd in (3, 4):
    os.dup2(fd + 10, fd)
os.environ.update(LISTEN_PID=str(os.getpid()), LISTEN_FDS='2')
os.execv(sys.argv[2], sys.argv[2:])
";

#[test]
fn privileged_dns_port_is_reported_with_solutions() {
    if lacks(&[Need::Namespaces, Need::Program("ip")]) {
        return;
    }
    // On a separate host, where port 53 is privileged.
    let replica = "ip link set lo up && exec setpriv --bounding-set=-net_bind_service \"$0\" replica \
                   -o concoord.object.counter.Counter -a 127.0.0.1 -n counterdomain.com";
    let mut own = Command::new("unshare");
    own.args(["--net", "--map-root-user", "timeout", "20", "sh", "-c", replica]);
    let output = own.arg(env!("CARGO_BIN_EXE_concoord")).stdin(Stdio::null()).output().unwrap();
    let errors = String::from_utf8(output.stderr).unwrap();
    assert_eq!(errors.trim().lines().count(), 1, "{errors}");
    for words in
        ["port 53 on 127.0.0.1", "not allowed", "sudo", "CAP_NET_BIND_SERVICE", "--dns-port"]
    {
        assert!(errors.contains(words), "{words}: {errors}");
    }
    assert_eq!(output.status.code(), Some(3), "{errors}");
}

#[test]
fn name_server_answers_over_ipv6() {
    if lacks(&[Need::Ipv6, DIG]) {
        return;
    }
    let ip = IpAddr::V6(Ipv6Addr::LOCALHOST);
    let names = ["-n", DOMAIN, "--dns-port", PORT];
    let _replica = Host::at(SocketAddr::new(ip, 14000), &names).wait_until_serving();
    for way in ["+notcp", "+tcp"] {
        let asked = |kind| dig(ip, &[way, "-t", kind, DOMAIN]);
        until("it answers", || asked("aaaa") == ["::1"]);
        assert_eq!(asked("a"), [""; 0], "{way}");
        let services = dig(ip, &[way, "-t", "srv", &format!("_concoord._tcp.{DOMAIN}")]);
        assert_eq!(services, ["0 100 14000 0-0-0-0-0-0-0-1.ipaddr.counterdomain.com."], "{way}");
    }
}

#[test]
fn systemd_sockets_are_used_and_readiness_is_notified() {
    if lacks(&[DIG]) {
        return;
    }
    let folder = TempDir::new().unwrap();
    let notified = folder.path().join("notify");
    let notify = UnixDatagram::bind(&notified).unwrap();
    notify.set_read_timeout(Some(SOON)).unwrap();
    let ip = Host::new().ip;
    let text = ip.to_string();
    let program = env!("CARGO_BIN_EXE_concoord");
    let class = "concoord.object.counter.Counter";
    let options = ["replica", "-o", class, "-a", &text, "-p", "14000", "-n", DOMAIN];
    let mut python = Command::new("python3");
    python.args(["-c", PASS_SOCKETS, &text, program]).args(options);
    python.env("NOTIFY_SOCKET", &notified);
    let mut child = python.stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap();
    let mut message = [0; 64];
    let length = notify.recv(&mut message).unwrap();
    until("it has a view", || addresses(ip.into()) == [text.clone()]);
    let by_tcp = dig(ip.into(), &["+tcp", "-t", "a", DOMAIN]);
    child.kill().unwrap();
    child.wait().unwrap();
    assert_eq!((&message[..length], by_tcp), (&b"READY=1"[..], vec![text]));
}

#[test]
fn query_is_answered_beside_300_idle_connections() {
    if lacks(&[DIG]) {
        return;
    }
    let replica = start(&[]);
    let at = SocketAddr::new(replica.address.ip(), PORT.parse().unwrap());
    gives(at.ip(), &[&replica]);
    let connect = |from: [u8; 4]| {
        let socket = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
        socket.bind(&SocketAddr::from((from, 0)).into()).unwrap();
        socket.connect(&at.into()).unwrap();
        socket
    };
    let from = (1..=20).flat_map(|host| [[127, 77, 0, host]; 15]);
    let idle: Vec<Socket> = from.map(connect).collect();
    assert_eq!(dig(at.ip(), &["+tcp", "-t", "a", DOMAIN]), [at.ip().to_string()]);
    drop(idle);
}

/// Sends 10 000 invalid or unusual packets while clients call.
#[test]
fn invalid_packets_do_not_grow_the_memory() {
    if lacks(&[DIG]) {
        return;
    }
    let replica = start(&[]);
    let at = SocketAddr::new(replica.address.ip(), PORT.parse().unwrap());
    gives(at.ip(), &[&replica]);
    let socket = UdpSocket::bind((at.ip(), 0)).unwrap();
    let counter = client(&replica.address.to_string(), SOON);
    let mut state = 7_u32;
    let mut garbage = |count: usize| {
        for round in 0..count {
            let mut packet =
                b"\0\x01\0\0\0\x01\0\0\0\0\0\0\x0dcounterdomain\x03com\0\0\x01\0\x01".to_vec();
            for _ in 0..=round % 40 {
                state = state.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
                let at = (state as usize >> 8) & 31;
                packet[at] = state.to_be_bytes()[0];
            }
            socket.send_to(&packet, at).unwrap();
        }
    };
    garbage(1000);
    counter.increment().unwrap();
    let before = replica.resident_mib_max();
    garbage(10_000);
    counter.increment().unwrap();
    gives(at.ip(), &[&replica]);
    let grown = replica.resident_mib_max() - before;
    assert!(grown <= 1, "{grown} MiB");
}
