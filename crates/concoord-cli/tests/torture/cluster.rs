//! Replicas as processes in their own network namespaces, which faults kill, stop and restart.

use std::fs::{self, File};
use std::io::{BufRead, BufReader};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::mpsc::{Receiver, channel};
use std::thread;
use std::time::Duration;

use concoord::{Error, Status, status_of};
use concoord_test::{SOON, holds_soon, until};
use rustix::process::{Pid, Signal, kill_process};

use crate::backup_load::take_backup;
use crate::faulty_disk::Disk;
use crate::load::Kind;
use crate::network::{Network, address, namespace};

const PORT: u16 = 14000;
const ETCD_PORT: u16 = 2379;

/// The settings of a run that all replicas share.
#[derive(Clone, Debug)]
pub(crate) struct Setup {
    pub(crate) kind: Kind,
    pub(crate) python: String,
    /// The folder with the Python classes.
    pub(crate) objects: PathBuf,
    /// The folder for logs and data.
    pub(crate) folder: PathBuf,
    /// The initial number of replicas.
    pub(crate) replicas: u8,
    /// The host of the witness, if there is one.
    pub(crate) witness: Option<u8>,
    /// Whether sessions and memberships end after 2 s of silence, which is shorter than most
    /// faults.
    pub(crate) short_timeouts: bool,
    /// Whether all replicas share a pid namespace, so that they can prove each other's death.
    pub(crate) shared_pids: bool,
    pub(crate) disk: Disk,
    /// Whether replicas run with libfaketime, so that a fault can set their clocks.
    pub(crate) clock: bool,
    pub(crate) has_hanging_calls: bool,
}

/// The hosts and their replicas, starting with host 1.
pub(crate) struct Cluster {
    pub(crate) setup: Setup,
    pub(crate) network: Network,
    pub(crate) replicas: Vec<Replica>,
}

impl Cluster {
    /// Starts as many replicas as the setup says, and prepares one more host for a newcomer.
    pub(crate) fn start(setup: Setup) -> Self {
        let network = Network::new(&setup.python, setup.replicas + 1);
        let mut cluster = Self { replicas: Vec::new(), network, setup };
        for _ in 0..cluster.setup.replicas {
            cluster.add().wait_until_serving();
        }
        cluster
    }

    /// Starts a replica on the next host. The first one creates the cluster; the others join it.
    pub(crate) fn add(&mut self) -> &mut Replica {
        let host = u8::try_from(self.replicas.len() + 1).expect("there are few hosts");
        self.setup.disk.prepare(&self.setup.data(host));
        self.replicas.push(Replica::start(&self.setup, host, &bootstrap(1..host)));
        self.replicas.last_mut().expect("it was added")
    }

    /// The addresses with which a client finds the cluster.
    pub(crate) fn bootstrap(&self) -> String {
        bootstrap(1..=self.setup.replicas)
    }

    /// The URLs of etcd's API. A witness has none.
    pub(crate) fn etcd_urls(&self) -> Vec<String> {
        let hosts = self.others(self.setup.witness.as_slice()).into_iter();
        hosts.map(|host| format!("http://{}:{ETCD_PORT}", address(host))).collect()
    }

    pub(crate) fn hosts(&self) -> Vec<u8> {
        self.replicas.iter().map(|replica| replica.host).collect()
    }

    /// All hosts except these.
    pub(crate) fn others(&self, than: &[u8]) -> Vec<u8> {
        self.hosts().into_iter().filter(|host| !than.contains(host)).collect()
    }

    pub(crate) fn replica(&mut self, host: u8) -> &mut Replica {
        let found = self.replicas.iter_mut().find(|replica| replica.host == host);
        found.expect("there is a replica on each host")
    }

    /// Returns the host of the leader, once there is one.
    pub(crate) fn leader(&self) -> u8 {
        let mut leader = None;
        until("one leads", || {
            leader = self.replicas.iter().find(|replica| replica.leads()).map(|one| one.host);
            leader.is_some()
        });
        leader.expect("one leads")
    }

    /// Waits until each replica with objects gives a backup.
    pub(crate) fn check_stores(&self) {
        for replica in self.replicas.iter().filter(|it| self.setup.witness != Some(it.host)) {
            until(&format!("replica {} gives a backup", replica.host), || replica.gives_backup());
        }
    }

    /// Waits until all replicas have applied the same index and have the same view, which contains
    /// all of them. Then checks that they have the same state.
    pub(crate) fn check_agreement(&self) {
        let mut statuses = Vec::new();
        let mut said = String::new();
        let all = self.replicas.len();
        let check_agreement = || {
            let asked = self.replicas.iter().map(Replica::status).collect::<Result<Vec<_>, _>>();
            said = format!("{asked:#?}");
            statuses = asked.unwrap_or_default();
            let one = |status: &Status| {
                let view = status.view.as_ref()?;
                Some((
                    view.number,
                    view.members.len(),
                    view.recovery_epoch,
                    view.cluster,
                    status.applied,
                ))
            };
            // A worker with calls to run may be ahead of what its replica has applied.
            let idle = |status: &Status| status.digest != 0 || status.replica.witness;
            statuses.len() == all
                && statuses.iter().all(idle)
                && statuses.iter().all(|status| one(status) == one(&statuses[0]))
                && one(&statuses[0]).is_some_and(|(_, members, ..)| members == all)
        };
        assert!(holds_soon(check_agreement), "the replicas do not agree: {said}");
        let with_object = statuses.iter().filter(|status| !status.replica.witness);
        let digests: Vec<_> = with_object.map(|status| status.digest).collect();
        assert!(digests.iter().all(|digest| *digest == digests[0]), "states differ: {statuses:#?}");
        // A repair would hide a difference.
        for replica in &self.replicas {
            let log = replica.log();
            let has_differed = log.contains("diverged") || log.contains("difference at entry");
            assert!(!has_differed, "the copy of replica {} has differed", replica.host);
        }
    }
}

impl Setup {
    /// The folder at which the disk of that host is mounted.
    pub(crate) fn data(&self, host: u8) -> PathBuf {
        self.folder.join(format!("data{host}"))
    }

    /// The folder of the replica's files, inside that one.
    pub(crate) fn replica_folder(&self, host: u8) -> PathBuf {
        self.data(host).join("replica")
    }

    /// The file that sets the clock of a host.
    pub(crate) fn clock_file(&self, host: u8) -> PathBuf {
        self.folder.join(format!("clock{host}"))
    }

    fn command(&self, host: u8, bootstrap: &str) -> Command {
        let mut command = Command::new("nsenter");
        command.arg(format!("--net=/run/netns/{}", namespace(host)));
        if !self.shared_pids {
            // The replica must see when the disk of its data folder is mounted or unmounted.
            command.args(["unshare", "--pid", "--fork", "--kill-child", "--mount-proc"]);
            command.args(["--propagation", "slave"]);
        }
        if self.clock {
            // Only the replica gets the wrong time. With the variables set for the whole command,
            // `unshare` would get it too.
            fs::write(self.clock_file(host), "+0").expect("the folder exists");
            command.arg("env").args([
                format!("LD_PRELOAD={}", libfaketime().display()),
                format!("FAKETIME_TIMESTAMP_FILE={}", self.clock_file(host).display()),
                "FAKETIME_NO_CACHE=1".into(),
                "FAKETIME_DONT_FAKE_MONOTONIC=1".into(),
            ]);
        }
        command.arg(env!("CARGO_BIN_EXE_concoord")).args(["replica", "-o", self.kind.class()]);
        command.args(["-a", &address(host).to_string(), "-p", &PORT.to_string()]);
        // Each host has its own copy of the key.
        let keys = self.folder.join(format!("keys{host}"));
        fs::copy(self.folder.join("keys"), &keys).expect("the run has a key");
        command.arg("--key").arg(keys);
        if self.witness == Some(host) {
            command.arg("--witness");
        } else {
            command.args(["--python", &self.python]);
            // The worker reads its objects from the store again after each checkpoint.
            // Transactions use both cached and evicted ones, and other ones on each host.
            let caches = ["10objects", "0objects", "1000objects"];
            let of_host = caches[usize::from(host) % caches.len()];
            let cache = if self.kind.has_transactions() { of_host } else { "0objects" };
            command.args(["--cache", cache, "--compare-every", "1s"]);
            if self.has_hanging_calls {
                command.args(["--apply-timeout", "2"]);
            }
            if self.kind == Kind::Etcd {
                command.args(["--etcd", &format!("{}:{ETCD_PORT}", address(host))]);
                command.arg("--etcd-anonymous");
            }
        }
        if self.short_timeouts && self.witness != Some(host) {
            command.args(["--dead-timeout", "2", "--session-timeout", "2"]);
        }
        if !bootstrap.is_empty() {
            command.args(["-b", bootstrap]);
        }
        if self.disk == Disk::None {
            command.arg("--in-memory");
        } else {
            command.arg("-w").arg("--data-dir").arg(self.replica_folder(host));
        }
        command.env("PYTHONPATH", &self.objects);
        command.env("PYTHONDONTWRITEBYTECODE", "1");
        command.env_remove("CONCOORD_LOG").current_dir(&self.folder);
        command
    }
}

/// The library of Debian's package faketime.
fn libfaketime() -> PathBuf {
    let found = fs::read_dir("/usr/lib").into_iter().flatten().filter_map(|entry| {
        let library = entry.ok()?.path().join("faketime/libfaketime.so.1");
        library.exists().then_some(library)
    });
    found.last().expect("libfaketime is installed (Debian: faketime)")
}

fn bootstrap(hosts: impl Iterator<Item = u8>) -> String {
    hosts.map(|host| format!("{}:{PORT}", address(host))).collect::<Vec<_>>().join(",")
}

/// A replica's process, running or not.
pub(crate) struct Replica {
    pub(crate) host: u8,
    setup: Setup,
    bootstrap: String,
    child: Child,
    said: Receiver<String>,
}

impl Replica {
    fn start(setup: &Setup, host: u8, bootstrap: &str) -> Self {
        let (child, said) = spawn(setup.command(host, bootstrap), &setup.folder, host);
        Self { host, setup: setup.clone(), bootstrap: bootstrap.into(), child, said }
    }

    /// Waits until the replica reports that it serves.
    pub(crate) fn wait_until_serving(&mut self) {
        let host = self.host;
        let line = self.said.recv_timeout(SOON);
        let line = line.unwrap_or_else(|error| panic!("replica {host} does not serve: {error}"));
        let role = if self.setup.witness == Some(host) { "WITNESS" } else { "REPLICA" };
        assert_eq!(line, format!("{role}-{}:{PORT} connected.", address(host)));
    }

    /// Restarts the replica with its original command.
    pub(crate) fn restart(&mut self) {
        let command = self.setup.command(self.host, &self.bootstrap);
        (self.child, self.said) = spawn(command, &self.setup.folder, self.host);
    }

    /// Sets the files of a replica aside that has ended, and lets it join the others again.
    pub(crate) fn rebuild(&mut self) {
        let mut command = Command::new(env!("CARGO_BIN_EXE_concoord"));
        command.args(["rebuild", "--data-dir"]).arg(self.setup.replica_folder(self.host));
        let output = command.output().expect("the program runs");
        assert!(output.status.success(), "{output:?}");
        self.bootstrap = bootstrap((1..=self.setup.replicas).filter(|host| *host != self.host));
        self.restart();
    }

    pub(crate) fn gives_backup(&self) -> bool {
        // The load goes on, so a worker with a small cache may be many seconds behind.
        take_backup(&format!("{}:{PORT}", address(self.host)), "25s")
    }

    pub(crate) fn signal(&self, signal: Signal) {
        kill_process(self.pid(), signal).expect("it lives");
    }

    /// Kills the process with SIGKILL.
    pub(crate) fn kill(&mut self) {
        // It may end by itself at this moment.
        if !self.has_ended()
            && let Some(pid) = self.pid_if_alive()
        {
            kill_process(pid, Signal::KILL).unwrap_or_default();
        }
        self.wait_for_exit();
    }

    pub(crate) fn signal_workers(&self, signal: Signal) {
        let tasks = fs::read_dir(format!("/proc/{}/task", self.pid().as_raw_pid()));
        for task in tasks.expect("it lives").flatten() {
            let children = fs::read_to_string(task.path().join("children")).unwrap_or_default();
            for child in children.split_whitespace() {
                let pid = child.parse().ok().and_then(Pid::from_raw).expect("it is a process id");
                // It may end by itself at this moment.
                kill_process(pid, signal).unwrap_or_default();
            }
        }
    }

    /// Waits until the process ends by itself. Returns its exit status.
    pub(crate) fn wait_for_exit(&mut self) -> ExitStatus {
        until("the replica ends", || self.has_ended());
        self.child.wait().expect("the process is a child")
    }

    pub(crate) fn has_ended(&mut self) -> bool {
        self.child.try_wait().expect("the process is a child").is_some()
    }

    /// The log of the replica, including earlier runs of its process.
    pub(crate) fn log(&self) -> String {
        fs::read_to_string(log_file(&self.setup.folder, self.host)).expect("the log file exists")
    }

    pub(crate) fn status(&self) -> Result<Status, Error> {
        status_of(&format!("{}:{PORT}", address(self.host)), Duration::from_secs(1))
    }

    fn leads(&self) -> bool {
        self.status().is_ok_and(|status| status.ready && status.leader == Some(status.replica.id))
    }

    /// The process id of the replica in the namespace of this process.
    pub(crate) fn pid(&self) -> Pid {
        self.pid_if_alive().expect("unshare has one child, the replica")
    }

    fn pid_if_alive(&self) -> Option<Pid> {
        let child = self.child.id();
        if self.setup.shared_pids {
            return Some(Pid::from_child(&self.child));
        }
        let children = format!("/proc/{child}/task/{child}/children");
        let children = fs::read_to_string(children).expect("the kernel lists child processes");
        children.trim().parse().ok().and_then(Pid::from_raw)
    }
}

impl Drop for Replica {
    fn drop(&mut self) {
        self.child.kill().unwrap_or_default();
        self.child.wait().map(drop).unwrap_or_default();
    }
}

fn log_file(folder: &Path, host: u8) -> PathBuf {
    folder.join(format!("replica{host}.log"))
}

/// Starts a replica. Returns the process and the lines of its standard output; its log goes to a
/// file.
fn spawn(mut command: Command, folder: &Path, host: u8) -> (Child, Receiver<String>) {
    let log = log_file(folder, host);
    let log = File::options().create(true).append(true).open(log).expect("the folder exists");
    // In its own process group, so that Ctrl-C reaches only the test, which then ends its replicas.
    command.process_group(0).stdout(Stdio::piped()).stderr(log);
    let mut child = command.spawn().expect("nsenter is installed");
    let (line_tx, said) = channel();
    let output = BufReader::new(child.stdout.take().expect("the stream is piped"));
    thread::spawn(move || {
        // Ends when the process or the receiver ends.
        output.lines().map_while(Result::ok).try_for_each(|line| line_tx.send(line)).unwrap_or(());
    });
    (child, said)
}
