//! One replica of `concoord dev`, which is started again whenever it ends.

use std::cell::Cell;
use std::io;
use std::net::SocketAddr;
use std::process::{ExitStatus, Stdio};
use std::rc::Rc;
use std::time::Duration;

use concoord_gateway::ReplicaFault;
use concoord_protocol::address::Address;
use concoord_server::observe::logging::FILTER_VARIABLE;
use rustix::process::{Pid, Signal, kill_process};
use tokio::io::{AsyncBufReadExt, AsyncRead, BufReader};
use tokio::sync::watch;
use tokio::task::{JoinSet, spawn_local};
use tokio::time::{sleep, timeout};

use super::dev_cluster::DevCluster;
use super::prints::MARK_VARIABLE;
use crate::exit::Failure;
use crate::output::note;

/// How long a replica stays dead or paused. Users need some seconds to see it in the console.
const FAULT_TIME: Duration = Duration::from_secs(5);

/// How long a replica with lasting data may take for its last checkpoint.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) struct ReplicaProcess {
    shared: Rc<Shared>,
    /// Dropping it ends the task.
    _supervisor: JoinSet<()>,
}

struct Shared {
    address: SocketAddr,
    keeps_data: bool,
    pid: Cell<Option<Pid>>,
    has_served: Cell<bool>,
    is_stopping: Cell<bool>,
    phase: watch::Sender<ProcessPhase>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum ProcessPhase {
    Starting,
    Serving,
    Ended,
}

impl ReplicaProcess {
    pub(super) fn start(cluster: Rc<DevCluster>, address: SocketAddr) -> Self {
        let phase = watch::Sender::new(ProcessPhase::Starting);
        let shared = Rc::new(Shared {
            address,
            keeps_data: cluster.data_dir.is_some(),
            pid: None.into(),
            has_served: false.into(),
            is_stopping: false.into(),
            phase,
        });
        let mut supervisor = JoinSet::new();
        supervisor.spawn_local(Rc::clone(&shared).supervise(cluster));
        Self { shared, _supervisor: supervisor }
    }

    pub(super) async fn wait_until_serving(&self) -> Result<(), Failure> {
        if self.shared.wait_for(|phase| *phase != ProcessPhase::Starting).await {
            return Ok(());
        }
        Err(Failure::failed(format!("the replica at {} could not start", self.shared.address)))
    }

    /// Causes a fault if this replica runs at `address`. Returns whether a process got the signal.
    pub(super) fn inject(&self, address: &Address, fault: ReplicaFault) -> bool {
        if *address != self.shared.address {
            return false;
        }
        match fault {
            ReplicaFault::Kill => self.shared.signal(Signal::KILL),
            ReplicaFault::Pause => {
                let shared = Rc::clone(&self.shared);
                spawn_local(async move {
                    sleep(FAULT_TIME).await;
                    shared.signal(Signal::CONT);
                });
                self.shared.signal(Signal::STOP)
            }
        }
    }

    /// Ends the process, and waits for that.
    pub(super) async fn stop(&self) {
        self.shared.is_stopping.set(true);
        if self.shared.keeps_data && self.shared.signal(Signal::TERM) {
            let ended = self.shared.wait_for(|phase| *phase == ProcessPhase::Ended);
            timeout(STOP_TIMEOUT, ended).await.ok();
        }
        if self.shared.signal(Signal::KILL) {
            self.shared.wait_for(|phase| *phase == ProcessPhase::Ended).await;
        }
    }
}

impl Shared {
    async fn supervise(self: Rc<Self>, cluster: Rc<DevCluster>) {
        while !self.is_stopping.get() {
            let ended = self.run(&cluster).await;
            self.pid.set(None);
            self.phase.send_replace(ProcessPhase::Ended);
            if !self.is_stopping.get() {
                let reason = ended.map_or_else(|error| error.to_string(), |it| it.to_string());
                note(format!(
                    "{} has ended ({reason}), and restarts in {FAULT_TIME:?}.",
                    self.address
                ));
                sleep(FAULT_TIME).await;
            }
        }
    }

    /// Runs one process until it ends.
    async fn run(self: &Rc<Self>, cluster: &Rc<DevCluster>) -> io::Result<ExitStatus> {
        let port = self.address.port().to_string();
        let mut command = cluster.replica(&port);
        // A replica that has served finds its classes in the data folder. They may have changed.
        if !self.has_served.get() {
            command.args(cluster.first_classes.iter().flat_map(|class| ["-o", class]));
        }
        let mut etcd_addresses = cluster.addresses.iter().zip(&cluster.etcd_addresses);
        if let Some((_, etcd)) = etcd_addresses.find(|(own, _)| **own == self.address) {
            command.args(["--etcd", &etcd.to_string(), "--etcd-anonymous"]);
        }
        // A method that depends on more than its object then soon makes the copies differ.
        command.args(["--compare-every", "3s"]);
        if cluster.addresses.len() > 1 && cluster.addresses.last() == Some(&self.address) {
            command.arg("--forgetful");
        }
        command.args(["--slow-call", "100ms", "--parent", &std::process::id().to_string()]);
        if std::env::var_os(FILTER_VARIABLE).is_none() {
            command.env(FILTER_VARIABLE, "warn,worker=info");
        }
        command.env(MARK_VARIABLE, "1");
        let mut child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
        self.pid.set(child.id().and_then(|id| Pid::from_raw(id.cast_signed())));
        self.phase.send_replace(ProcessPhase::Starting);
        spawn_local(
            Rc::clone(self).relay(child.stdout.take().expect("it is piped"), Rc::clone(cluster)),
        );
        spawn_local(
            Rc::clone(self).relay(child.stderr.take().expect("it is piped"), Rc::clone(cluster)),
        );
        child.wait().await
    }

    /// Prints each line of the replica's output after its port. The line `REPLICA-… connected.` is
    /// not printed: it marks the replica as serving.
    async fn relay(self: Rc<Self>, output: impl AsyncRead + Unpin, cluster: Rc<DevCluster>) {
        let connected = format!("REPLICA-{} connected.", self.address);
        let mut lines = BufReader::new(output).split(b'\n');
        while let Ok(Some(line)) = lines.next_segment().await {
            let line = String::from_utf8_lossy(&line);
            if line != connected {
                if let Some(text) = cluster.prints.borrow_mut().shown(&line) {
                    note(format!("[{}] {text}", self.address.port()));
                }
            } else if self.pid.get().is_some() {
                self.has_served.set(true);
                self.phase.send_replace(ProcessPhase::Serving);
            }
        }
    }

    /// Waits for such a phase. Returns whether the replica serves calls then.
    async fn wait_for(&self, is_reached: impl Fn(&ProcessPhase) -> bool) -> bool {
        let mut phases = self.phase.subscribe();
        phases.wait_for(is_reached).await.is_ok_and(|phase| *phase == ProcessPhase::Serving)
    }

    /// Returns whether there was a process.
    fn signal(&self, signal: Signal) -> bool {
        self.pid.get().is_some_and(|pid| kill_process(pid, signal).is_ok())
    }
}
