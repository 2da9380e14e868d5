//! The faults that a cluster must survive while clients call it.

use std::fs;
use std::process::Command;
use std::thread::sleep;
use std::time::{Duration, Instant};

use concoord_auth::{Credentials, KeyStore};
use concoord_test::{Random, until};
use rustix::process::Signal;

use crate::cluster::{Cluster, Replica};
use crate::faulty_disk::{self, Disk, Syncs};
use crate::load::grow_log;
use crate::network::{CLIENTS, NetworkFault, namespace, run};

/// How long a fault lasts, in milliseconds. Short ones go unnoticed; long ones cause members to be
/// removed. No fault lasts longer than the run.
const HOLD_MS: (u64, u64) = (200, 5000);

/// A fault that occurs repeatedly. The seed determines when and where.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fault {
    None,
    Kill,
    KillLeader,
    KillBeside,
    Witness,
    Stop,
    Pause,
    PauseLeader,
    Isolate,
    IsolateLeader,
    Halves,
    OneWay,
    Loss,
    Delay,
    Clock,
    Members,
    KillAll,
    FullDisk,
    DiskError,
    SlowDisk,
    PowerLoss,
    BitFlip,
    RotateKey,
    KillWorker,
    Hang,
    Upgrade,
    SlowWorker,
    SlowLink,
    LargePackets,
}

impl Fault {
    pub(crate) const ALL: [Self; 29] = [
        Self::None,
        Self::Kill,
        Self::KillLeader,
        Self::KillBeside,
        Self::Witness,
        Self::Stop,
        Self::Pause,
        Self::PauseLeader,
        Self::Isolate,
        Self::IsolateLeader,
        Self::Halves,
        Self::OneWay,
        Self::Loss,
        Self::Delay,
        Self::Clock,
        Self::Members,
        Self::KillAll,
        Self::FullDisk,
        Self::DiskError,
        Self::SlowDisk,
        Self::PowerLoss,
        Self::BitFlip,
        Self::RotateKey,
        Self::KillWorker,
        Self::Hang,
        Self::Upgrade,
        Self::SlowWorker,
        Self::SlowLink,
        Self::LargePackets,
    ];

    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::None => "none",
            Self::Kill => "kill",
            Self::KillLeader => "kill-leader",
            Self::KillBeside => "kill-beside",
            Self::Witness => "witness",
            Self::Stop => "stop",
            Self::Pause => "pause",
            Self::PauseLeader => "pause-leader",
            Self::Isolate => "isolate",
            Self::IsolateLeader => "isolate-leader",
            Self::Halves => "halves",
            Self::OneWay => "one-way",
            Self::Loss => "loss",
            Self::Delay => "delay",
            Self::Clock => "clock",
            Self::Members => "members",
            Self::KillAll => "kill-all",
            Self::FullDisk => "full-disk",
            Self::DiskError => "disk-error",
            Self::SlowDisk => "slow-disk",
            Self::PowerLoss => "power-loss",
            Self::BitFlip => "bit-flip",
            Self::RotateKey => "rotate-key",
            Self::KillWorker => "kill-worker",
            Self::Hang => "hang",
            Self::Upgrade => "upgrade",
            Self::SlowWorker => "slow-worker",
            Self::SlowLink => "slow-link",
            Self::LargePackets => "large-packets",
        }
    }

    pub(crate) const fn what(self) -> &'static str {
        match self {
            Self::None => "nothing happens",
            Self::Kill => "kill -9 a follower and restart it",
            Self::KillLeader => "kill -9 the leader and restart it",
            Self::KillBeside => "kill -9 a replica whose death the others can prove",
            Self::Witness => "kill -9 one of two replicas and a witness, and restart it",
            Self::Stop => "SIGTERM and restart each replica in turn, as for an upgrade",
            Self::Pause => "SIGSTOP a follower, then SIGCONT",
            Self::PauseLeader => "SIGSTOP the leader, then SIGCONT",
            Self::Isolate => "cut a follower off from its peers, sometimes also from clients",
            Self::IsolateLeader => "cut the leader off from its peers, but not from clients",
            Self::Halves => "split five replicas into two and three",
            Self::OneWay => "cut one direction between the leader and its peers",
            Self::Loss => "lose 10 to 30 % of all frames",
            Self::Delay => "delay each frame by a random time of up to 100 ms",
            Self::Clock => "set a replica's clock forward or back by a second, an hour or 30 days",
            Self::Members => {
                "a fourth replica joins, another one leaves and returns, the fourth leaves"
            }
            Self::KillAll => "kill -9 all replicas at once and restart them in any order",
            Self::FullDisk => "fill a replica's disk, then make room",
            Self::DiskError => "a replica's syncs fail with EIO",
            Self::SlowDisk => "a replica's syncs take up to a second longer",
            Self::PowerLoss => "cut the power of all disks at once, then replay their journals",
            Self::BitFlip => "flip bits in the store of a replica that runs, or was killed",
            Self::RotateKey => "replace the cluster key, and remove the old one; no call may fail",
            Self::KillWorker => "kill -9 the worker of a replica",
            Self::Hang => "call a method that never ends",
            Self::Upgrade => "upgrade the class to a file with another comment",
            Self::SlowWorker => "a worker runs a tenth of the time, and the leader is killed",
            Self::SlowLink => "a replica sends at 4 Mbit/s, and the leader is killed",
            Self::LargePackets => {
                "a replica's packets above 1,200 bytes are lost, and the leader is killed"
            }
        }
    }

    /// Whether this fault needs the classes in `transactions.py`.
    pub(crate) const fn needs_transactions(self) -> bool {
        matches!(self, Self::KillWorker | Self::Hang | Self::Upgrade | Self::SlowWorker)
    }

    /// The kind of disk for this fault.
    pub(crate) const fn disk(self, durable: bool) -> Disk {
        match self {
            Self::FullDisk => Disk::Tmpfs,
            Self::PowerLoss => Disk::Ext4,
            Self::DiskError
            | Self::KillAll
            | Self::SlowDisk
            | Self::BitFlip
            | Self::SlowWorker
            | Self::SlowLink
            | Self::LargePackets => Disk::Folder,
            _ if durable => Disk::Folder,
            _ => Disk::None,
        }
    }

    /// The number of replicas that the fault requires.
    pub(crate) const fn replicas(self) -> u8 {
        if matches!(self, Self::Halves) { 5 } else { 3 }
    }

    /// Causes the fault once and ends it.
    pub(crate) fn inject(self, cluster: &mut Cluster, random: &mut Random, longest: Duration) {
        let hold = between(random, HOLD_MS).min(longest);
        match self {
            Self::None => sleep(hold),
            Self::Kill => kill(cluster, follower(cluster, random), hold),
            Self::KillLeader => kill(cluster, cluster.leader(), hold),
            Self::KillBeside | Self::Witness => {
                kill(cluster, *random.choose(&cluster.hosts()), hold);
            }
            Self::Stop => stop_each(cluster, random),
            Self::Pause => pause(cluster, follower(cluster, random), hold),
            Self::PauseLeader => pause(cluster, cluster.leader(), hold),
            Self::Isolate | Self::IsolateLeader | Self::Halves | Self::OneWay => {
                let fault = self.cut(cluster, random);
                disturb_network(cluster, &fault, hold);
            }
            Self::Loss => {
                let loss = 10 + random.below(21);
                disturb_network(cluster, &NetworkFault { loss, ..NetworkFault::default() }, hold);
            }
            Self::Delay => {
                let shortest = random.below(20);
                let delay_ms = Some((shortest, shortest + random.below(80)));
                disturb_network(
                    cluster,
                    &NetworkFault { delay_ms, ..NetworkFault::default() },
                    hold,
                );
            }
            Self::Clock => jump(cluster, random, hold),
            Self::Members => change_members(cluster, random),
            Self::KillAll => kill_all(cluster, random),
            Self::FullDisk => fill(cluster, *random.choose(&cluster.hosts()), hold),
            Self::DiskError => fail_syncs(cluster, *random.choose(&cluster.hosts())),
            Self::SlowDisk => slow_syncs(cluster, random, hold),
            Self::PowerLoss => cut_power(cluster, random),
            Self::BitFlip => damage_store(cluster, random),
            Self::RotateKey => rotate_key(cluster),
            Self::KillWorker => {
                cluster.replica(*random.choose(&cluster.hosts())).signal_workers(Signal::KILL);
                sleep(hold);
            }
            Self::Hang => call_hanging_method(cluster),
            Self::Upgrade => upgrade(cluster, random),
            Self::SlowWorker => slow_worker(cluster, *random.choose(&cluster.hosts()), hold),
            Self::SlowLink => slow_link(cluster, *random.choose(&cluster.hosts()), hold),
            Self::LargePackets => {
                drop_large_packets(cluster, *random.choose(&cluster.hosts()), hold);
            }
        }
    }

    fn cut(self, cluster: &Cluster, random: &mut Random) -> NetworkFault {
        let leader = cluster.leader();
        let others = cluster.others(&[leader]);
        match self {
            Self::IsolateLeader => NetworkFault::between(&[leader], &others),
            Self::Halves => {
                let first = *random.choose(&cluster.hosts());
                let half = [first, *random.choose(&cluster.others(&[first]))];
                NetworkFault::between(&half, &cluster.others(&half))
            }
            Self::OneWay => {
                let to_leader = random.below(2) == 0;
                let pair = |other: &u8| if to_leader { (*other, leader) } else { (leader, *other) };
                NetworkFault { cut: others.iter().map(pair).collect(), ..NetworkFault::default() }
            }
            _ => {
                let host = *random.choose(&others);
                let mut from = cluster.others(&[host]);
                if random.below(2) == 0 {
                    from.push(CLIENTS);
                }
                NetworkFault::between(&[host], &from)
            }
        }
    }
}

/// A random duration within this range, in milliseconds.
pub(crate) fn between(random: &mut Random, (shortest, longest): (u64, u64)) -> Duration {
    Duration::from_millis(shortest + random.below(longest - shortest))
}

fn follower(cluster: &Cluster, random: &mut Random) -> u8 {
    *random.choose(&cluster.others(&[cluster.leader()]))
}

fn shuffled(mut hosts: Vec<u8>, random: &mut Random) -> Vec<u8> {
    for end in (1..hosts.len()).rev() {
        let other = random.below(end as u64 + 1);
        hosts.swap(end, usize::try_from(other).expect("an index fits in usize"));
    }
    hosts
}

fn kill(cluster: &mut Cluster, host: u8, hold: Duration) {
    let replica = cluster.replica(host);
    replica.kill();
    sleep(hold);
    replica.restart();
    replica.wait_until_serving();
}

fn stop_each(cluster: &mut Cluster, random: &mut Random) {
    for host in shuffled(cluster.hosts(), random) {
        let replica = cluster.replica(host);
        stop(replica);
        replica.restart();
        replica.wait_until_serving();
    }
}

fn stop(replica: &mut Replica) {
    replica.signal(Signal::TERM);
    let status = replica.wait_for_exit();
    assert!(status.success(), "replica {} ended with {status} after SIGTERM", replica.host);
}

fn pause(cluster: &mut Cluster, host: u8, hold: Duration) {
    let replica = cluster.replica(host);
    replica.signal(Signal::STOP);
    sleep(hold);
    replica.signal(Signal::CONT);
}

fn disturb_network(cluster: &mut Cluster, fault: &NetworkFault, hold: Duration) {
    cluster.network.set_fault(fault);
    sleep(hold);
    cluster.network.heal();
}

fn jump(cluster: &mut Cluster, random: &mut Random, hold: Duration) {
    let host = *random.choose(&cluster.hosts());
    let jump = *random.choose(&["+30d", "-30d", "+3600", "-3600", "+1", "-1"]);
    let set = |to| fs::write(cluster.setup.clock_file(host), to).expect("the folder exists");
    set(jump);
    sleep(hold);
    set("+0");
}

fn change_members(cluster: &mut Cluster, random: &mut Random) {
    cluster.add().wait_until_serving();
    let old = *random.choose(&cluster.hosts());
    let replica = cluster.replica(old);
    stop(replica);
    replica.restart();
    replica.wait_until_serving();
    let mut newest = cluster.replicas.pop().expect("it joined");
    let mut status = None;
    until("the new replica tells its status", || {
        status = newest.status().ok();
        status.is_some()
    });
    let member = status.expect("it has answered").replica;
    // A durable replica would stay a member if it only stopped.
    if member.durable {
        run_command(cluster, &["members", "remove", &member.address.to_string()]);
        assert!(newest.wait_for_exit().success());
        fs::remove_dir_all(cluster.setup.data(newest.host)).expect("the folder exists");
    } else {
        stop(&mut newest);
    }
}

fn kill_all(cluster: &mut Cluster, random: &mut Random) {
    for host in shuffled(cluster.hosts(), random) {
        cluster.replica(host).kill();
    }
    restart_all(cluster, random);
}

fn restart_all(cluster: &mut Cluster, random: &mut Random) {
    let hosts = shuffled(cluster.hosts(), random);
    for host in &hosts {
        cluster.replica(*host).restart();
        sleep(between(random, (0, 300)));
    }
    for host in hosts {
        cluster.replica(host).wait_until_serving();
    }
}

/// The replica must report that its disk is full while the others continue. Once there is room it must
/// continue, or do so after a restart.
fn fill(cluster: &mut Cluster, host: u8, hold: Duration) {
    let folder = cluster.setup.data(host);
    // It may log that while the disk is being filled.
    let before = cluster.replica(host).log().len();
    faulty_disk::fill(&folder, cluster.replica(host).pid().as_raw_pid());
    grow_log(cluster.setup.kind, &cluster.bootstrap());
    let replica = cluster.replica(host);
    until("the disk is full", || {
        has_logged(replica, before, "until there is space")
            || replica.status().is_ok_and(|it| it.reason.contains("disk is nearly full"))
    });
    sleep(hold);
    // The space of old segments may be enough.
    if !has_logged(replica, before, "until there is space") {
        return faulty_disk::free(&folder);
    }
    // Deleting its own files may have made room already.
    let log = replica.log();
    let (full, recovered) = match log.rfind("no entries until there is space") {
        Some(full) if full >= before => (full, "the disk has space again"),
        _ => (log.rfind("until there is space").unwrap_or(before), "the store has space again"),
    };
    faulty_disk::free(&folder);
    until("the replica continues", || {
        // After the dead timeout, the others remove it. It then deletes its files and joins again.
        has_logged(replica, full, recovered)
            || has_logged(replica, before, "restarts as a new member")
    });
    restart_if_ended(replica);
}

/// Returns whether the replica has logged the words after position `before`, or has ended.
fn has_logged(replica: &mut Replica, before: usize, words: &str) -> bool {
    replica.has_ended() || replica.log().get(before..).is_some_and(|log| log.contains(words))
}

fn restart_if_ended(replica: &mut Replica) {
    if replica.has_ended() {
        replica.restart();
        replica.wait_until_serving();
    }
}

/// After a failed sync nobody knows what is on the disk. The replica must end, and may return.
fn fail_syncs(cluster: &mut Cluster, host: u8) {
    let log = cluster.setup.folder.join(format!("strace{host}.log"));
    let replica = cluster.replica(host);
    let syncs = Syncs::inject(replica.pid().as_raw_nonzero().get(), "error=EIO", &log);
    let status = replica.wait_for_exit();
    assert!(!status.success(), "a replica whose sync failed ends with {status}");
    drop(syncs);
    replica.restart();
    replica.wait_until_serving();
}

fn slow_syncs(cluster: &mut Cluster, random: &mut Random, hold: Duration) {
    let host = *random.choose(&cluster.hosts());
    let log = cluster.setup.folder.join(format!("strace{host}.log"));
    let by = format!("delay_enter={}ms", 50 + random.below(950));
    let replica = cluster.replica(host);
    let syncs = Syncs::inject(replica.pid().as_raw_nonzero().get(), &by, &log);
    sleep(hold);
    drop(syncs);
    restart_if_ended(replica);
}

fn slow_worker(cluster: &mut Cluster, host: u8, hold: Duration) {
    let replica = cluster.replica(host);
    let end = Instant::now() + hold;
    while Instant::now() < end {
        replica.signal_workers(Signal::STOP);
        sleep(Duration::from_millis(90));
        replica.signal_workers(Signal::CONT);
        sleep(Duration::from_millis(10));
    }
    kill(cluster, cluster.leader(), Duration::ZERO);
}

fn slow_link(cluster: &mut Cluster, host: u8, hold: Duration) {
    let shape = |words: &str| {
        let words = format!("-n {} qdisc {words}", namespace(host));
        run("tc", &words.split(' ').collect::<Vec<_>>());
    };
    shape("add dev eth0 root tbf rate 4mbit burst 64kb latency 50ms");
    sleep(hold);
    kill(cluster, cluster.leader(), Duration::ZERO);
    shape("del dev eth0 root");
}

fn drop_large_packets(cluster: &mut Cluster, host: u8, hold: Duration) {
    let leader = cluster.leader();
    cluster.network.set_fault(&NetworkFault { narrow: Some(host), ..NetworkFault::default() });
    sleep(hold);
    cluster.replica(leader).kill();
    cluster.network.heal();
    restart_if_ended(cluster.replica(leader));
}

fn cut_power(cluster: &mut Cluster, random: &mut Random) {
    let hosts = shuffled(cluster.hosts(), random);
    for host in &hosts {
        faulty_disk::cut_power(&cluster.setup.python, &cluster.setup.data(*host));
    }
    for host in &hosts {
        cluster.replica(*host).kill();
        faulty_disk::restore_power(&cluster.setup.data(*host));
    }
    restart_all(cluster, random);
}

/// The replica must go on, copy the state from the others, or stop and name the command that helps.
fn damage_store(cluster: &mut Cluster, random: &mut Random) {
    let host = *random.choose(&cluster.hosts());
    let folder = cluster.setup.replica_folder(host);
    let replica = cluster.replica(host);
    let is_killed = random.below(2) == 0;
    if is_killed {
        replica.kill();
    }
    for _ in 0..=random.below(8) {
        faulty_disk::flip_bits(&folder, random);
    }
    if is_killed {
        replica.restart();
    }
    // A backup reads all records. So two replicas never lose their state at the same time.
    until("the replica has a whole store again", || {
        if replica.has_ended() {
            let log = replica.log();
            let last = log.lines().last().unwrap_or_default();
            assert!(last.contains("is damaged") && last.contains("concoord rebuild"), "{last}");
            replica.rebuild();
        }
        replica.gives_backup()
    });
}

fn rotate_key(cluster: &Cluster) {
    let keys = KeyStore::load(&Credentials::find(None).path()).expect("the run has a key");
    let old = keys.ring().primary().public().id();
    run_command(cluster, &["key", "rotate"]);
    run_command(cluster, &["key", "remove", &old]);
}

fn call_hanging_method(cluster: &Cluster) {
    let mut command = Command::new(env!("CARGO_BIN_EXE_concoord"));
    let output = command.args(["call", "hang", "-b", &cluster.bootstrap()]).output();
    let output = output.expect("the program runs");
    assert!(String::from_utf8_lossy(&output.stderr).contains("crash"), "{output:?}");
    // Otherwise the third call would find the method blocked.
    run_command(cluster, &["calls", "unblock", &format!("{}.hang", cluster.setup.kind.class())]);
}

fn upgrade(cluster: &Cluster, random: &mut Random) {
    let source = fs::read_to_string(cluster.setup.objects.join("transactions.py"));
    let source = format!("{}EDITION = {}\n", source.expect("the file exists"), random.number());
    let folder = cluster.setup.folder.join("upgrade");
    fs::create_dir_all(&folder).expect("the folder of the run exists");
    fs::write(folder.join("transactions.py"), source).expect("the folder exists");
    let mut command = Command::new(env!("CARGO_BIN_EXE_concoord"));
    command.args(["upgrade", cluster.setup.kind.class()]);
    command.args(["--python", &cluster.setup.python, "-b", &cluster.bootstrap()]);
    let output = command.current_dir(folder).output().expect("the program runs");
    assert!(output.status.success(), "{output:?}");
}

fn run_command(cluster: &Cluster, words: &[&str]) {
    let mut command = Command::new(env!("CARGO_BIN_EXE_concoord"));
    let output = command.args(words).args(["-b", &cluster.bootstrap()]).output();
    let output = output.expect("the program runs");
    assert!(output.status.success(), "{output:?}");
}
