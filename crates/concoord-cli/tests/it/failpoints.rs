//! Crashes replicas at each fail point above the disk, under load. Every acknowledged call must be
//! there afterwards, once. The fail points of the disk are tested in
//! `src/storage/tests/crashes.rs`.

use std::env;
use std::fmt::Write as _;
use std::fs;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{Ipv4Addr, SocketAddr};
use std::os::unix::process::ExitStatusExt;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::mpsc::{Receiver, channel};
use std::thread::{self, JoinHandle};
use std::time::Instant;

use bytes::BytesMut;
use concoord::{Client, Options, Status, status_of};
use concoord_protocol::message::{CacheLimit, ClientHello, Hello, PREAMBLE, Request, write_frame};
use concoord_protocol::value::{Arguments, Value};
use concoord_server::node::config::{ObjectSpec, ReplicaConfig, WorkerSpec};
use concoord_server::{run, runtime};
use concoord_test::{SOON, fake_worker, until};
use tempfile::TempDir;

use crate::processes::report;
use crate::tls_stream::TlsStream;

/// Configures [`replica_process`]: address, data folder, replicas to join, and the test's folder.
const REPLICA: &str = "CONCOORD_TEST_REPLICA";

/// The signal that ends a process at a fail point: SIGABRT.
const ABORTED: i32 = 6;

/// What makes a replica reach a fail point.
#[derive(Clone, Copy)]
enum Trigger {
    /// Its start, or the calls of clients.
    Load,
    /// A client that connects to this replica.
    Client,
    /// Another replica that joins.
    Newcomer,
    /// Another replica that has lost its folder and needs a snapshot.
    SendSnapshot,
    /// The replica has lost its own folder and needs a snapshot.
    ReceiveSnapshot,
}

/// Every fail point with the fault that is injected there.
const STEPS: [(&str, &str, Trigger); 24] = [
    ("driver::recover", "return(abort)", Trigger::Load),
    ("driver::turn", "100*off->return(abort)", Trigger::Load),
    ("driver::persist", "30*off->return(abort)", Trigger::Load),
    ("driver::stored", "30*off->return(abort)", Trigger::Load),
    ("driver::store", "return(abort)", Trigger::Load),
    ("storage::commit-store", "1*off->return(abort)", Trigger::Load),
    ("storage::commit-store", "return(abort)", Trigger::ReceiveSnapshot),
    ("store::committed", "return(abort)", Trigger::Load),
    ("driver::send", "30*off->return(abort)", Trigger::Load),
    ("driver::answer", "return(abort)", Trigger::Client),
    ("driver::contacts", "return(abort)", Trigger::Load),
    ("driver::contacts", "1*off->return(abort)", Trigger::Newcomer),
    ("driver::view", "1*off->return(abort)", Trigger::Newcomer),
    ("peers::send", "30*off->2*return(EIO)->30*off->return(abort)", Trigger::Load),
    ("peers::hear", "30*off->return(abort)", Trigger::Load),
    ("peers::chunk", "3*off->1*return(EIO)->3*off->return(abort)", Trigger::SendSnapshot),
    ("peers::assemble", "3*off->1*return(EIO)->3*off->return(abort)", Trigger::ReceiveSnapshot),
    ("worker::apply", "30*off->return(abort)", Trigger::Load),
    ("worker::done", "30*off->return(abort)", Trigger::Load),
    ("worker::snapshot", "return(abort)", Trigger::Load),
    ("worker::frozen", "return(abort)", Trigger::Load),
    ("worker::restore", "return(abort)", Trigger::Load),
    ("worker::restored", "return(abort)", Trigger::Load),
    ("worker::restored", "return(abort)", Trigger::ReceiveSnapshot),
];

#[test]
#[ignore = "it belongs to `make test-long`"]
fn crash_at_any_fail_point_loses_no_call() {
    let mut cluster = Cluster::start();
    let load = Load::start(&cluster.addresses());
    let mut table = String::from("\n");
    for (nth, (step, what, by)) in STEPS.into_iter().enumerate() {
        let start = Instant::now();
        let failpoints = format!("{step}={what}");
        let aborted = cluster.die_at(nth % 3, &failpoints, by);
        assert!(aborted > 0, "{failpoints}: no replica reached the fail point");
        load.wait_for_progress();
        let took = start.elapsed();
        writeln!(table, "{step:<18} {what:<46} aborted {aborted}, went on {took:>8.2?}").unwrap();
    }
    let (acknowledged, unknown) = load.stop();
    cluster.check_agreement();
    let value = total(&cluster.addresses());
    writeln!(table, "{acknowledged} acknowledged, {unknown} unknown, {value} there").unwrap();
    report(&table);
    assert!((acknowledged..=acknowledged + unknown).contains(&value));
}

#[test]
#[ignore = "it is a process of the other test"]
fn replica_process() {
    let Ok(what) = env::var(REPLICA) else { return };
    let [address, folder, bootstrap, scratch] = what.split('|').collect::<Vec<_>>()[..] else {
        panic!("{what}")
    };
    let address: SocketAddr = address.parse().unwrap();
    let worker = WorkerSpec {
        classes: vec![scratch.into()],
        packages: None,
        cache: CacheLimit::default(),
        is_forgetful: false,
        spool_folder: None,
        breakpoint_lock: None,
        commands: vec![fake_worker::command("fake_worker")],
        load_timeout: SOON,
        apply_timeout: SOON,
        slow_call: std::time::Duration::MAX,
    };
    let bootstrap = bootstrap.split(',').filter(|address| !address.is_empty());
    let config = ReplicaConfig {
        bootstrap: bootstrap.map(|address| address.parse().unwrap()).collect(),
        data_dir: (!folder.is_empty()).then(|| folder.into()),
        snapshot_bytes: 1 << 20,
        notes_members: false,
        ..ReplicaConfig::new(address.into(), ObjectSpec::of(&worker.classes.clone(), |_| worker))
    };
    let ended = runtime().unwrap().block_on(async {
        let listener = tokio::net::TcpListener::bind(address).await.unwrap();
        run(listener, config, || print_line("serves"), std::future::pending()).await
    });
    panic!("{ended:?}");
}

/// The test harness may have begun a line.
fn print_line(text: &str) {
    writeln!(std::io::stdout().lock(), "\n{text}").unwrap();
}

/// The address and folder of a replica, and its current process.
struct Instance {
    address: SocketAddr,
    folder: Option<PathBuf>,
    scratch: PathBuf,
    child: Child,
    lines: Receiver<String>,
}

impl Instance {
    fn start(
        address: SocketAddr,
        folder: Option<PathBuf>,
        scratch: PathBuf,
        bootstrap: &[SocketAddr],
        failpoints: &str,
    ) -> Self {
        let bootstrap: Vec<_> = bootstrap.iter().map(SocketAddr::to_string).collect();
        let path = folder.as_ref().map_or("", |folder| folder.to_str().unwrap());
        let what = [&address.to_string(), path, &bootstrap.join(","), scratch.to_str().unwrap()];
        let mut child = Command::new(env::current_exe().unwrap())
            .args(["--exact", "failpoints::replica_process", "--ignored", "--nocapture"])
            .env(REPLICA, what.join("|"))
            .env("FAILPOINTS", failpoints)
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .spawn()
            .unwrap();
        let (line_tx, lines) = channel();
        let output = BufReader::new(child.stdout.take().unwrap());
        thread::spawn(move || {
            let mut lines = output.lines().map_while(Result::ok);
            lines.try_for_each(|line| line_tx.send(line)).unwrap_or(());
        });
        Self { address, folder, scratch, child, lines }
    }

    /// Restarts the replica.
    fn restart(&mut self, bootstrap: &[SocketAddr], failpoints: &str) {
        self.kill();
        let (folder, scratch) = (self.folder.clone(), self.scratch.clone());
        *self = Self::start(self.address, folder, scratch, bootstrap, failpoints);
    }

    fn kill(&mut self) {
        self.child.kill().unwrap();
        self.child.wait().unwrap();
    }

    fn lose_folder(&mut self) {
        self.kill();
        fs::remove_dir_all(self.folder.as_ref().unwrap()).unwrap();
    }

    /// Whether the process has ended. It must have ended at a fail point.
    fn has_aborted(&mut self) -> bool {
        let Some(status) = self.child.try_wait().unwrap() else { return false };
        assert_eq!(status.signal(), Some(ABORTED), "{status}");
        true
    }

    fn has_served(&self) -> bool {
        self.lines.try_iter().any(|line| line == "serves")
    }

    fn status(&self) -> Option<Status> {
        status_of(&self.address.to_string(), SOON).ok()
    }
}

impl Drop for Instance {
    fn drop(&mut self) {
        // It may have ended already.
        self.child.kill().unwrap_or_default();
        self.child.wait().map(drop).unwrap_or_default();
    }
}

struct Cluster {
    instances: Vec<Instance>,
    disk: TempDir,
    ip: Ipv4Addr,
}

impl Cluster {
    fn start() -> Self {
        let [_, _, high, low] = std::process::id().to_be_bytes();
        let ip = Ipv4Addr::new(127, high, low, 1);
        let mut this = Self { instances: Vec::new(), disk: TempDir::new().unwrap(), ip };
        for port in 14000..14003 {
            let address = SocketAddr::new(ip.into(), port);
            let (scratch, folder) = (this.disk.path(), this.disk.path().join(port.to_string()));
            let others: Vec<_> = this.instances.iter().map(|instance| instance.address).collect();
            let instance = Instance::start(address, Some(folder), scratch.into(), &others, "");
            this.instances.push(instance);
            until("it serves", || this.instances.last().unwrap().has_served());
        }
        this
    }

    fn addresses(&self) -> String {
        let all: Vec<_> =
            self.instances.iter().map(|instance| instance.address.to_string()).collect();
        all.join(",")
    }

    fn restart(&mut self, which: usize, failpoints: &str) {
        let others =
            |(nth, instance): (usize, &Instance)| (nth != which).then_some(instance.address);
        let others: Vec<_> = self.instances.iter().enumerate().filter_map(others).collect();
        self.instances[which].restart(&others, failpoints);
    }

    /// Waits until the replica serves or has crashed.
    fn ready(&mut self, which: usize) {
        let instance = &mut self.instances[which];
        until("it serves or dies", || instance.has_served() || instance.has_aborted());
    }

    /// Crashes one or more replicas at a fail point, and restarts them. Returns how many crashed.
    fn die_at(&mut self, which: usize, failpoints: &str, by: Trigger) -> usize {
        let others = [(which + 1) % 3, (which + 2) % 3];
        match by {
            Trigger::Load => {
                self.restart(which, failpoints);
                self.recover(failpoints, &[which], |_| true)
            }
            Trigger::Client => {
                self.restart(which, failpoints);
                self.ready(which);
                request_session(self.instances[which].address);
                self.recover(failpoints, &[which], |_| true)
            }
            Trigger::Newcomer => {
                self.restart(which, failpoints);
                self.ready(which);
                self.join(failpoints, which)
            }
            Trigger::ReceiveSnapshot => {
                self.instances[which].lose_folder();
                self.restart(which, failpoints);
                self.recover(failpoints, &[which], |_| true)
            }
            Trigger::SendSnapshot => {
                for other in others {
                    self.restart(other, failpoints);
                    self.ready(other);
                }
                self.instances[which].lose_folder();
                self.restart(which, "");
                let aborted = self
                    .recover(failpoints, &others, |cluster| cluster.instances[which].has_served());
                for other in others {
                    self.restart(other, "");
                    until("it serves", || self.instances[other].has_served());
                }
                aborted
            }
        }
    }

    /// Adds a replica in memory, and removes it once the crash has happened.
    fn join(&mut self, failpoints: &str, which: usize) -> usize {
        let all: Vec<_> = self.instances.iter().map(|instance| instance.address).collect();
        let address = SocketAddr::new(self.ip.into(), 14003);
        let newcomer = Instance::start(address, None, self.disk.path().into(), &all, "");
        let aborted = self.recover(failpoints, &[which], |_| true);
        until("the newcomer serves", || newcomer.has_served());
        drop(newcomer);
        until("it is removed", || {
            let view = self.instances[which].status().and_then(|status| status.view);
            view.is_some_and(|view| view.members.len() == 3)
        });
        aborted
    }

    /// Restarts each of these replicas that crashes, until one has and `is_over` returns true. Then
    /// waits until they serve.
    fn recover(
        &mut self,
        failpoints: &str,
        armed: &[usize],
        mut is_over: impl FnMut(&Self) -> bool,
    ) -> usize {
        let mut aborted = Vec::new();
        until(failpoints, || {
            for which in armed {
                if !aborted.contains(which) && self.instances[*which].has_aborted() {
                    aborted.push(*which);
                    self.restart(*which, "");
                }
            }
            !aborted.is_empty() && is_over(self)
        });
        for which in &aborted {
            until("it serves again", || self.instances[*which].has_served());
        }
        aborted.len()
    }

    /// Waits until all replicas have applied the same index, workers included. Then checks that
    /// they have the same state.
    fn check_agreement(&self) {
        until("the same applied index", || {
            let status = |instance: &Instance| instance.status().map(|it| (it.applied, it.digest));
            let states: Vec<_> = self.instances.iter().filter_map(status).collect();
            let same_index =
                states.iter().all(|(applied, digest)| *applied == states[0].0 && *digest != 0);
            if same_index && states.len() == 3 {
                assert!(states.iter().all(|state| *state == states[0]), "{states:?}");
            }
            same_index && states.len() == 3
        });
    }
}

/// Requests a session from this replica, which may crash or be dead.
fn request_session(address: SocketAddr) {
    let mut bytes = BytesMut::from(&PREAMBLE[..]);
    write_frame(&Hello::Client(ClientHello::default()), &mut bytes);
    write_frame(&Request::Open, &mut bytes);
    if let Ok(mut stream) = TlsStream::connect(address) {
        stream.write_all(&bytes).unwrap_or(());
        stream.read_to_end(&mut Vec::new()).map(drop).unwrap_or(());
    }
}

fn client_of(addresses: &str) -> Client {
    Client::connect(addresses, Options { timeout: SOON, ..Options::default() }).unwrap()
}

fn total(addresses: &str) -> u64 {
    match client_of(addresses).call("total", &Arguments::default()).unwrap() {
        Value::Int(total) => total.try_into().unwrap(),
        other => panic!("{other:?}"),
    }
}

/// Threads that call without pauses, each with its own client.
struct Load {
    shared: Arc<Shared>,
    threads: Vec<JoinHandle<()>>,
}

#[derive(Default)]
struct Shared {
    stop: AtomicBool,
    acknowledged: AtomicU64,
    unknown: AtomicU64,
}

impl Load {
    fn start(addresses: &str) -> Self {
        let shared = Arc::new(Shared::default());
        let start = |_| {
            let (shared, client) = (Arc::clone(&shared), client_of(addresses));
            thread::spawn(move || shared.add(&client))
        };
        let threads = (0..3).map(start).collect();
        Self { shared, threads }
    }

    fn wait_for_progress(&self) {
        let goal = self.shared.acknowledged.load(Relaxed) + 20;
        until("calls go on", || self.shared.acknowledged.load(Relaxed) > goal);
    }

    fn stop(self) -> (u64, u64) {
        self.shared.stop.store(true, Relaxed);
        for thread in self.threads {
            thread.join().unwrap();
        }
        (self.shared.acknowledged.load(Relaxed), self.shared.unknown.load(Relaxed))
    }
}

impl Shared {
    fn add(&self, client: &Client) {
        while !self.stop.load(Relaxed) {
            match client.call("add", &Arguments::default()) {
                Ok(_) => self.acknowledged.fetch_add(1, Relaxed),
                Err(error) if error.outcome_unknown() => self.unknown.fetch_add(1, Relaxed),
                Err(error) => panic!("{error}"),
            };
        }
    }
}
