//! Replicas as processes that tests kill, stop and restart, and a load of calls.

use std::fs;
use std::io::{BufRead, BufReader};
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU16, AtomicU64, Ordering::Relaxed};
use std::sync::mpsc::{Receiver, channel};
use std::sync::{Arc, LazyLock, OnceLock};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use concoord::proxy::Counter;
use concoord::{Client, Error, Options, Status, status_of};
use concoord_auth::{KeyStore, Place};
use concoord_test::{SOON, fake_worker, until};
use rustix::process::{Pid, Resource, Rlimit, Signal, getrlimit, kill_process, setrlimit};
use tempfile::{NamedTempFile, TempDir};

use crate::tls_stream::KEYS;

/// If this environment variable is set, a [`Host`] limits the memory of each replica to that number
/// of bytes.
pub(crate) const MEMORY_CAP: &str = "TEST_MEMORY_CAP";

/// The session timeout, unless a test sets one. The minimal [client](crate::client) sends no
/// keep-alives, so the default timeout would limit the duration of its tests.
pub(crate) const SESSION_TIMEOUT: Duration = Duration::from_hours(1);

/// A copy of [`KEYS`]. Replicas note their members beside it, and so not in the user's home folder.
pub(crate) static KEY_FILE: LazyLock<PathBuf> = LazyLock::new(|| {
    let file = Path::new(env!("CARGO_TARGET_TMPDIR")).join("replica-keys");
    KeyStore::add(&file, KEYS.ring().primary(), Place::First).unwrap();
    file
});

pub(crate) fn concoord(arguments: &[&str]) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_concoord"));
    command.args(arguments).env_remove("VIRTUAL_ENV").env_remove("CONCOORD_LOG");
    command.env("CONCOORD_KEY_FILE", &*KEY_FILE);
    // The tests must not use the AWS keys of their user.
    command.env("XDG_CONFIG_HOME", env!("CARGO_TARGET_TMPDIR"));
    // Nor may they find or create default data folders in the user's home folder.
    let state = format!("{}/state-{}", env!("CARGO_TARGET_TMPDIR"), std::process::id());
    command.env("XDG_STATE_HOME", state);
    command
}

/// Writes an executable shell script with the name `python`. Returns its path.
pub(crate) fn write_fake_python(folder: &Path, commands: &str) -> String {
    let path = folder.join("python").to_str().unwrap().to_owned();
    // Write from another process. If this one had the file open, a child of another test could
    // inherit the descriptor, and running the script would fail with ETXTBSY.
    let write = r#"printf '#!/bin/sh\n%s\n' "$1" >"$0" && chmod +x "$0""#;
    assert!(Command::new("sh").args(["-c", write, &path, commands]).status().unwrap().success());
    path
}

/// A fake Python interpreter that hosts any class.
pub(crate) fn fake_python(folder: &Path) -> String {
    let worker: Vec<_> = fake_worker::command("fake_worker")
        .iter()
        .map(|word| format!("'{}'", word.to_str().unwrap()))
        .collect();
    write_fake_python(folder, &format!("exec {}", worker.join(" ")))
}

/// A loopback address that belongs to one test. No other test can take the port of a killed
/// replica, and survivors do not connect to replicas of other tests.
pub(crate) struct Host {
    pub(crate) ip: Ipv4Addr,
    port_next: AtomicU16,
    disk: TempDir,
    /// Additional environment variables for the replicas.
    env: Vec<(String, String)>,
}

impl Host {
    pub(crate) fn new() -> Self {
        Self::with(Vec::new())
    }

    pub(crate) fn with(env: Vec<(String, String)>) -> Self {
        static HOSTS: AtomicU8 = AtomicU8::new(2);
        let [_, _, high, low] = std::process::id().to_be_bytes();
        let nth = HOSTS.fetch_add(1, Relaxed);
        assert!(nth >= 2, "the tests have used all 254 addresses of this process");
        let ip = Ipv4Addr::new(127, high, low, nth);
        Self { ip, port_next: AtomicU16::new(14000), disk: TempDir::new().unwrap(), env }
    }

    /// Runs `concoord replica` with these options and waits until it serves.
    pub(crate) fn start(&self, options: &[&str]) -> Replica {
        self.spawn(options).wait_until_serving()
    }

    /// Starts a replica that joins the others.
    pub(crate) fn join(&self, others: &[&Replica]) -> Replica {
        self.start(&["-b", &bootstrap(others)])
    }

    pub(crate) fn three(&self) -> [Replica; 3] {
        let first = self.start(&[]);
        let (second, third) = (self.join(&[&first]), self.join(&[&first]));
        [first, second, third]
    }

    /// The data folder of the next replica.
    pub(crate) fn folder(&self) -> PathBuf {
        self.disk.path().join(self.port_next.load(Relaxed).to_string())
    }

    /// Starts a durable replica with these options.
    pub(crate) fn start_durable(&self, options: &[&str]) -> Replica {
        let folder = self.folder();
        let durable = ["-w", "--data-dir", folder.to_str().unwrap()];
        self.start(&[&durable[..], options].concat())
    }

    pub(crate) fn three_durable(&self) -> [Replica; 3] {
        let first = self.start_durable(&[]);
        let bootstrap = bootstrap(&[&first]);
        let other = || self.start_durable(&["-b", &bootstrap]);
        let (second, third) = (other(), other());
        [first, second, third]
    }

    /// Starts a replica without waiting. It hosts a counter unless the options name a class, and is in
    /// memory unless they name a data folder.
    pub(crate) fn spawn(&self, options: &[&str]) -> Replica {
        let address = SocketAddr::new(self.ip.into(), self.port_next.fetch_add(1, Relaxed));
        Self::run(&self.env, &["replica"], address, options)
    }

    /// Starts a replica at that address without waiting.
    pub(crate) fn at(address: SocketAddr, options: &[&str]) -> Replica {
        Self::run(&[], &["replica"], address, options)
    }

    /// Starts a new cluster from a backup and waits until it serves.
    pub(crate) fn restore(&self, file: &str, options: &[&str]) -> Replica {
        self.spawn_restore(file, options).wait_until_serving()
    }

    /// Starts a new cluster from a backup without waiting.
    pub(crate) fn spawn_restore(&self, file: &str, options: &[&str]) -> Replica {
        let address = SocketAddr::new(self.ip.into(), self.port_next.fetch_add(1, Relaxed));
        Self::run(&self.env, &["snapshot", "restore", file], address, options)
    }

    fn run(
        env: &[(String, String)],
        command: &[&str],
        address: SocketAddr,
        options: &[&str],
    ) -> Replica {
        let (ip, port) = (address.ip().to_string(), address.port().to_string());
        let mut command = [command, &["-a", &ip, "-p", &port], options].concat();
        if !options.contains(&"-o") {
            command.extend(["-o", Counter::CLASS]);
        }
        if !options.iter().any(|it| *it == "-w" || it.starts_with("--data-dir")) {
            command.push("--in-memory");
        }
        let session_timeout = SESSION_TIMEOUT.as_secs().to_string();
        if !options.contains(&"--session-timeout") && !options.contains(&"--witness") {
            command.extend(["--session-timeout", &session_timeout]);
        }
        let command: Vec<String> = command.into_iter().map(str::to_owned).collect();
        let log = NamedTempFile::new().unwrap();
        let (child, lines) = spawn(env, &command, &log);
        Replica { address, env: env.to_vec(), command, child, lines, log }
    }
}

/// Starts a process. Returns it and the lines of its standard output.
fn spawn(
    env: &[(String, String)],
    command: &[String],
    log: &NamedTempFile,
) -> (Child, Receiver<String>) {
    let arguments: Vec<&str> = command.iter().map(String::as_str).collect();
    let log = fs::File::options().append(true).open(log).unwrap();
    let mut program = concoord(&arguments);
    if let Some((_, bytes)) = env.iter().find(|(name, _)| name == MEMORY_CAP) {
        let plain = std::mem::replace(&mut program, Command::new("prlimit"));
        program.arg(format!("--data={bytes}")).arg(plain.get_program()).args(arguments);
        program.envs(plain.get_envs().filter_map(|(name, value)| Some((name, value?))));
    }
    let mut child = program
        .envs(env.iter().cloned())
        .stdout(Stdio::piped())
        .stderr(Stdio::from(log))
        .spawn()
        .unwrap();
    let (line_tx, lines) = channel();
    let output = BufReader::new(child.stdout.take().unwrap());
    thread::spawn(move || {
        // Ends when the process or the receiver ends.
        output.lines().map_while(Result::ok).try_for_each(|line| line_tx.send(line)).unwrap_or(());
    });
    (child, lines)
}

/// The addresses of these replicas, as clients take them.
pub(crate) fn bootstrap(replicas: &[&Replica]) -> String {
    let addresses: Vec<_> = replicas.iter().map(|replica| replica.address.to_string()).collect();
    addresses.join(", ")
}

/// A replica in its own process, which is killed at the end of the test.
pub(crate) struct Replica {
    pub(crate) address: SocketAddr,
    env: Vec<(String, String)>,
    command: Vec<String>,
    child: Child,
    lines: Receiver<String>,
    log: NamedTempFile,
}

impl Replica {
    /// Waits until the replica reports that it serves.
    pub(crate) fn wait_until_serving(self) -> Self {
        let line = self.lines.recv_timeout(SOON).expect("it serves in time");
        let witness = self.command.iter().any(|option| option == "--witness");
        let role = if witness { "WITNESS" } else { "REPLICA" };
        assert_eq!(line, format!("{role}-{} connected.", self.address));
        self
    }

    pub(crate) fn signal(&self, signal: Signal) {
        kill_process(Pid::from_child(&self.child), signal).unwrap();
    }

    /// Kills the process with SIGKILL.
    pub(crate) fn kill(&mut self) {
        self.child.kill().unwrap();
        self.child.wait().unwrap();
    }

    /// Restarts a killed replica with the same command and waits until it serves.
    pub(crate) fn restart(self) -> Self {
        self.respawn().wait_until_serving()
    }

    /// Restarts a killed replica with the same command.
    pub(crate) fn respawn(mut self) -> Self {
        (self.child, self.lines) = spawn(&self.env, &self.command, &self.log);
        self
    }

    pub(crate) fn wait_for_end(&mut self) -> ExitStatus {
        until("it ends", || self.child.try_wait().unwrap().is_some());
        self.child.wait().unwrap()
    }

    /// Waits until the process ends by itself. Returns its exit code.
    pub(crate) fn wait_for_exit(&mut self) -> i32 {
        self.wait_for_end().code().expect("it exits by itself")
    }

    /// The log of the replica so far.
    pub(crate) fn log(&self) -> String {
        fs::read_to_string(&self.log).unwrap()
    }

    pub(crate) fn status(&self) -> Result<Status, Error> {
        status_of(&self.address.to_string(), SOON)
    }

    pub(crate) fn members(&self) -> usize {
        let view = self.status().ok().and_then(|status| status.view);
        view.map_or(0, |view| view.members.len())
    }

    pub(crate) fn voters(&self) -> usize {
        let view = self.status().ok().and_then(|status| status.view);
        view.map_or(0, |view| view.voters().count())
    }

    /// A replica that is silent for two seconds does not lead. Callers ask again.
    pub(crate) fn leads(&self) -> bool {
        let status = status_of(&self.address.to_string(), Duration::from_secs(2));
        status.is_ok_and(|status| status.ready && status.leader == Some(status.replica.id))
    }

    /// The peak memory use of the process, in MiB.
    pub(crate) fn resident_mib_max(&self) -> u64 {
        self.status_kib("VmHWM:") / 1024
    }

    /// The same without mapped files. How much of the program is mapped depends on the page cache.
    pub(crate) fn data_mib_max(&self) -> u64 {
        let files = self.status_kib("RssFile:");
        self.status_kib("VmHWM:").saturating_sub(files) / 1024
    }

    fn status_kib(&self, field: &str) -> u64 {
        let status = fs::read_to_string(format!("/proc/{}/status", self.child.id())).unwrap();
        let amount = status.lines().find_map(|line| line.strip_prefix(field)).unwrap();
        amount.trim().trim_end_matches(" kB").parse().unwrap()
    }
}

impl Drop for Replica {
    fn drop(&mut self) {
        // It may have ended already.
        self.child.kill().unwrap_or_default();
        self.child.wait().map(drop).unwrap_or_default();
        if thread::panicking() {
            report(&format!("{} logged:\n{}", self.address, self.log()));
        }
    }
}

/// Prints a text. `cargo test` shows it if the test fails, or with `--nocapture`.
#[expect(clippy::print_stdout, reason = "it explains why a test failed")]
pub(crate) fn report(text: &str) {
    println!("{text}");
}

/// Waits until each of these replicas knows that all of them vote, and no others.
///
/// [`Replica::restart`] does not show that: the others may learn of the promotion later.
pub(crate) fn wait_until_all_vote<'a>(replicas: impl IntoIterator<Item = &'a Replica>) {
    let replicas: Vec<_> = replicas.into_iter().collect();
    until("all vote", || replicas.iter().all(|replica| replica.voters() == replicas.len()));
}

/// Returns the index of the leader, once there is one.
pub(crate) fn leader(replicas: &[Replica]) -> usize {
    let mut leads = None;
    until("one leads", || {
        leads = replicas.iter().position(Replica::leads);
        leads.is_some()
    });
    leads.unwrap()
}

/// Waits until all replicas have applied the same index, workers included. Then checks that they
/// have the same state.
pub(crate) fn check_agreement(replicas: &[Replica]) {
    until("the same applied index", || {
        let states: Vec<_> = replicas
            .iter()
            .map(|replica| replica.status().map(|status| (status.applied, status.digest)))
            .collect::<Result<_, _>>()
            .unwrap();
        let same_index =
            states.iter().all(|(applied, digest)| *applied == states[0].0 && *digest != 0);
        if same_index {
            assert!(states.iter().all(|state| *state == states[0]), "{states:?}");
        }
        same_index
    });
}

/// A counter client with this timeout for its calls.
pub(crate) fn client(bootstrap: &str, timeout: Duration) -> Counter {
    let options = Options { class: Some(Counter::CLASS.into()), timeout, ..Options::default() };
    Counter::new(Arc::new(Client::connect(bootstrap, options).unwrap()))
}

/// Threads that increment a counter without pauses, each with its own client.
pub(crate) struct Load {
    shared: Arc<Shared>,
    threads: Vec<JoinHandle<()>>,
}

struct Shared {
    stop: AtomicBool,
    failed: OnceLock<Error>,
    unknown: AtomicU64,
    /// Per thread.
    acknowledged: Vec<AtomicU64>,
    longest_us: AtomicU64,
}

/// The results of the increments.
#[derive(Debug)]
pub(crate) struct Tally {
    pub(crate) acknowledged: i64,
    /// Increments that may or may not have taken effect.
    pub(crate) unknown: i64,
}

impl Tally {
    /// Checks that every acknowledged increment was applied exactly once.
    pub(crate) fn accounts_for(&self, value: i64) {
        let all = self.acknowledged + self.unknown;
        assert!((self.acknowledged..=all).contains(&value), "{self:?}, and the counter is {value}");
    }
}

impl Load {
    pub(crate) fn start(bootstrap: &str, threads: usize) -> Self {
        let shared = Arc::new(Shared {
            stop: AtomicBool::new(false),
            failed: OnceLock::new(),
            unknown: AtomicU64::new(0),
            acknowledged: (0..threads).map(|_| AtomicU64::new(0)).collect(),
            longest_us: AtomicU64::new(0),
        });
        let start = |nth| {
            let (shared, counter) = (Arc::clone(&shared), client(bootstrap, SOON));
            thread::spawn(move || shared.increment(&counter, nth))
        };
        let threads = (0..threads).map(start).collect();
        Self { shared, threads }
    }

    /// Waits until each thread has received replies to calls that it made after this moment.
    /// Returns the duration of the longest call since the last check.
    pub(crate) fn wait_for_progress(&self) -> Duration {
        let counts = || self.shared.acknowledged.iter().map(|count| count.load(Relaxed));
        // The first reply may belong to an earlier call.
        let goals: Vec<u64> = counts().map(|count| count + 5).collect();
        until("calls go on", || {
            assert_eq!(self.shared.failed.get(), None);
            counts().zip(&goals).all(|(count, goal)| count >= *goal)
        });
        Duration::from_micros(self.shared.longest_us.swap(0, Relaxed))
    }

    pub(crate) fn stop(self) -> Tally {
        self.shared.stop.store(true, Relaxed);
        for thread in self.threads {
            thread.join().unwrap();
        }
        assert_eq!(self.shared.failed.get(), None);
        let acknowledged = self.shared.acknowledged.iter().map(|count| count.load(Relaxed)).sum();
        let count = |count: u64| i64::try_from(count).unwrap();
        Tally {
            acknowledged: count(acknowledged),
            unknown: count(self.shared.unknown.load(Relaxed)),
        }
    }
}

impl Shared {
    fn increment(&self, counter: &Counter, nth: usize) {
        while !self.stop.load(Relaxed) {
            let start = Instant::now();
            match counter.increment() {
                Ok(()) => self.acknowledged[nth].fetch_add(1, Relaxed),
                Err(error) if error.outcome_unknown() => self.unknown.fetch_add(1, Relaxed),
                Err(error) => {
                    self.failed.set(error).unwrap_or(());
                    return;
                }
            };
            let took = u64::try_from(start.elapsed().as_micros()).unwrap();
            self.longest_us.fetch_max(took, Relaxed);
        }
    }
}

/// Raises the limit of open files to the maximum that the system allows.
pub(crate) fn raise_file_limit() {
    let limit = getrlimit(Resource::Nofile);
    let raised = Rlimit { current: limit.maximum, maximum: limit.maximum };
    setrlimit(Resource::Nofile, raised).unwrap();
}
