//! Starts the compared systems as child processes.

use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use tempfile::TempDir;
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::{Child, Command};
use tokio::time::timeout;

use crate::client::Client;

/// How long a cluster may take to answer its first call.
const START: Duration = Duration::from_secs(30);

const COUNTER: &str = "concoord.object.counter.Counter";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum System {
    /// Three replicas.
    ConCoord,
    /// Three replicas whose clients use etcd's API.
    EtcdApi,
    /// Three members. etcd always writes a log, so in memory it uses a memory file system.
    Etcd,
    /// Three servers, only for the comparison of locks. They always write a log, like etcd.
    ZooKeeper,
}

impl System {
    pub const fn name(self) -> &'static str {
        match self {
            Self::ConCoord | Self::EtcdApi => "ConCoord",
            Self::Etcd => "etcd",
            Self::ZooKeeper => "ZooKeeper",
        }
    }
}

pub struct Programs {
    pub concoord: PathBuf,
    pub etcd: PathBuf,
}

/// Where the systems store their data.
pub struct Place {
    pub folder: PathBuf,
    /// Whether the systems persist what they acknowledge.
    pub durable: bool,
}

/// The addresses of a cluster for its clients.
#[derive(Clone)]
pub struct Endpoints {
    pub system: System,
    pub places: Vec<String>,
}

/// A running cluster. On drop, its processes end and its data is deleted.
pub struct Cluster {
    pub endpoints: Endpoints,
    processes: Vec<Child>,
    _folder: TempDir,
}

impl Cluster {
    /// Starts a cluster and waits until each of its processes answers a call.
    pub async fn start(system: System, programs: &Programs, place: &Place) -> Result<Self> {
        let folder =
            tempfile::Builder::new().prefix("concoord-compare-").tempdir_in(&place.folder)?;
        let data = place.durable.then_some(folder.path());
        let (places, processes) = match system {
            System::ConCoord => concoord(&programs.concoord, data, &[]).await?,
            System::EtcdApi => {
                let places = free_ports::<3>()?.map(|port| format!("127.0.0.1:{port}"));
                (places.to_vec(), concoord(&programs.concoord, data, &places).await?.1)
            }
            System::Etcd => etcd(&programs.etcd, folder.path())?,
            System::ZooKeeper => zookeeper(folder.path())?,
        };
        let endpoints = Endpoints { system, places };
        timeout(START, endpoints.answer()).await.context("the cluster does not answer")?;
        Ok(Self { endpoints, processes, _folder: folder })
    }

    pub fn pids(&self) -> impl Iterator<Item = u32> {
        self.processes.iter().filter_map(Child::id)
    }

    /// Kills one process, as a crash would.
    pub fn kill(&mut self, nth: usize) -> Result<()> {
        Ok(self.processes.get_mut(nth).context("each endpoint has a process")?.start_kill()?)
    }
}

impl Endpoints {
    /// Waits until each endpoint answers.
    async fn answer(&self) {
        for nth in 0..self.places.len() {
            loop {
                if let Ok(mut client) = Client::connect(self, nth).await
                    && matches!(timeout(Duration::from_secs(2), client.put()).await, Ok(Ok(())))
                {
                    break;
                }
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        }
    }

    /// Returns the position of the leader. The endpoints must serve etcd's API.
    pub async fn leader(&self) -> Result<usize> {
        for (nth, place) in self.places.iter().enumerate() {
            let status = etcd_client::Client::connect([place], None).await?.status().await?;
            if status.header().is_some_and(|header| header.member_id() == status.leader()) {
                return Ok(nth);
            }
        }
        bail!("there is no leader")
    }
}

fn quiet(program: impl AsRef<std::ffi::OsStr>) -> Command {
    let mut command = Command::new(program);
    command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).kill_on_drop(true);
    command
}

/// The replicas serve etcd's API at the addresses in `etcd_api`, if there are any.
async fn concoord(
    program: &Path,
    folder: Option<&Path>,
    etcd_api: &[String],
) -> Result<(Vec<String>, Vec<Child>)> {
    let (mut endpoints, mut processes): (Vec<String>, Vec<Child>) = Default::default();
    for nth in 0..3 {
        let mut command = quiet(program);
        command.args(["replica", "-a", "127.0.0.1", "-o", COUNTER]).stdout(Stdio::piped());
        if let Some(first) = endpoints.first() {
            command.args(["-b", first]);
        }
        if let Some(folder) = folder {
            command.arg("-w").arg("--data-dir").arg(folder.join(format!("n{nth}")));
        } else {
            command.arg("--in-memory");
        }
        if let Some(address) = etcd_api.get(nth) {
            command.args(["--etcd", address, "--etcd-anonymous"]);
        }
        let mut process = command.spawn().context("concoord")?;
        let stdout = process.stdout.take().context("its output is piped")?;
        let mut line = String::new();
        timeout(START, BufReader::new(stdout).read_line(&mut line)).await??;
        let address = line.strip_prefix("REPLICA-").and_then(|rest| rest.split(' ').next());
        endpoints.push(address.with_context(|| format!("a replica said {line:?}"))?.to_owned());
        processes.push(process);
    }
    Ok((endpoints, processes))
}

/// Returns ports that were free a moment ago, because etcd and ZooKeeper can't choose their own.
fn free_ports<const N: usize>() -> Result<[u16; N]> {
    let mut held = Vec::new();
    let mut ports = [0; N];
    for port in &mut ports {
        let listener = TcpListener::bind("127.0.0.1:0")?;
        *port = listener.local_addr()?.port();
        held.push(listener);
    }
    Ok(ports)
}

fn etcd(program: &Path, folder: &Path) -> Result<(Vec<String>, Vec<Child>)> {
    let ports = free_ports::<6>()?;
    let (clients, peers) = ports.split_at(3);
    let url = |port: &u16| format!("http://127.0.0.1:{port}");
    let all: Vec<String> =
        peers.iter().enumerate().map(|(n, port)| format!("n{n}={}", url(port))).collect();
    let mut processes = Vec::new();
    for (n, (client, peer)) in clients.iter().zip(peers).enumerate() {
        let data: PathBuf = folder.join(format!("n{n}"));
        let mut command = quiet(program);
        command.arg("--data-dir").arg(data).args(["--name", &format!("n{n}")]);
        command.args(["--listen-client-urls", &url(client), "--listen-peer-urls", &url(peer)]);
        command.args(["--advertise-client-urls", &url(client)]);
        command.args(["--initial-advertise-peer-urls", &url(peer)]);
        command.args(["--initial-cluster", &all.join(","), "--logger", "zap"]);
        processes.push(command.args(["--log-level", "error"]).spawn().context("etcd")?);
    }
    Ok((clients.iter().map(|port| format!("127.0.0.1:{port}")).collect(), processes))
}

/// The path in Debian's package libzookeeper-java. The manifest in this file names its
/// dependencies.
const ZOOKEEPER: &str = "/usr/share/java/zookeeper.jar";

fn zookeeper(folder: &Path) -> Result<(Vec<String>, Vec<Child>)> {
    let ports = free_ports::<9>()?;
    let mut servers = String::new();
    for (n, pair) in (1..).zip(ports[3..].chunks(2)) {
        servers += &format!("server.{n}=127.0.0.1:{}:{}\n", pair[0], pair[1]);
    }
    let mut processes = Vec::new();
    for (n, port) in (1..).zip(&ports[..3]) {
        let data = folder.join(format!("n{n}"));
        std::fs::create_dir(&data)?;
        std::fs::write(data.join("myid"), format!("{n}"))?;
        let configured = data.join("zoo.cfg");
        let (data, place) =
            (data.display(), format!("clientPortAddress=127.0.0.1\nclientPort={port}"));
        let times = "tickTime=2000\ninitLimit=10\nsyncLimit=5\nmaxClientCnxns=0";
        let text = format!("{times}\nadmin.enableServer=false\ndataDir={data}\n{place}\n{servers}");
        std::fs::write(&configured, text)?;
        let mut command = quiet("java");
        command.args(["-Xmx1g", "-cp", ZOOKEEPER]);
        command.arg("org.apache.zookeeper.server.quorum.QuorumPeerMain").arg(configured);
        processes.push(command.spawn().context("java")?);
    }
    Ok((ports[..3].iter().map(|port| format!("127.0.0.1:{port}")).collect(), processes))
}
