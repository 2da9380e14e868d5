//! The measurements, which are the same for all systems.

use std::cell::RefCell;
use std::fs::{self, File};
use std::io::Write;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::rc::Rc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use hdrhistogram::Histogram;
use serde_json::{Value, json};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::client::Client;
use crate::cluster::{Cluster, Endpoints, Place, Programs, System};

/// How long the load runs before it is measured.
pub const WARM_UP: Duration = Duration::from_millis(500);

/// The result of a load.
pub struct Load {
    pub per_second: f64,
    pub p50_us: f64,
    pub p99_us: f64,
    /// Processor time of the servers in seconds per million calls.
    pub cpu_s_per_million: f64,
    pub failed: u64,
}

impl Load {
    pub fn to_json(&self) -> Value {
        json!({
            "per_second": self.per_second,
            "p50_us": self.p50_us,
            "p99_us": self.p99_us,
            "cpu_s_per_million": self.cpu_s_per_million,
            "failed": self.failed,
        })
    }
}

/// Runs callers in a closed loop: each one sends its next call after the reply.
pub async fn closed_loop(
    cluster: &Cluster,
    callers: impl Iterator<Item = impl AsyncFnMut() -> Result<()> + 'static>,
    length: Duration,
) -> Result<Load> {
    let latency = Rc::new(RefCell::new(histogram()?));
    let mut running = JoinSet::new();
    let start = Instant::now() + WARM_UP;
    for mut call in callers {
        let latency = Rc::clone(&latency);
        running.spawn_local(async move {
            let mut failed = 0_u64;
            loop {
                let before = Instant::now();
                if before >= start + length {
                    return failed;
                }
                match call().await {
                    Ok(()) if before >= start => {
                        let nanos = before.elapsed().as_nanos().try_into().unwrap_or(u64::MAX);
                        latency.borrow_mut().saturating_record(nanos);
                    }
                    Ok(()) => {}
                    Err(_) => failed += 1,
                }
            }
        });
    }
    sleep(start.saturating_duration_since(Instant::now())).await;
    let cpu_before = cpu(cluster)?;
    let mut failed = 0;
    while let Some(ended) = running.join_next().await {
        failed += ended?;
    }
    let (elapsed, used) = (start.elapsed().as_secs_f64(), cpu(cluster)? - cpu_before);
    let latency = latency.borrow();
    let calls = latency.len() as f64;
    Ok(Load {
        per_second: calls / elapsed,
        p50_us: latency.value_at_quantile(0.5) as f64 / 1000.0,
        p99_us: latency.value_at_quantile(0.99) as f64 / 1000.0,
        cpu_s_per_million: used / calls * 1e6,
        failed,
    })
}

/// Kills the leader and returns the longest time without any reply. Six clients are calling; each
/// one connects to the next endpoint when a call fails, or takes longer than `limit`.
pub async fn failover_gap(
    system: System,
    programs: &Programs,
    place: &Place,
    limit: Duration,
) -> Result<Duration> {
    let mut cluster = Cluster::start(system, programs, place).await?;
    let answered = Rc::new(RefCell::new(Vec::new()));
    let mut running = JoinSet::new();
    for first in 0..6 {
        running.spawn_local(call_on(cluster.endpoints.clone(), first, limit, Rc::clone(&answered)));
    }
    let leader = cluster.endpoints.leader().await?;
    sleep(BEFORE_KILL).await;
    let killed = Instant::now();
    cluster.kill(leader)?;
    sleep(AFTER_KILL).await;
    running.abort_all();
    let answered = answered.borrow();
    // Replies that were sent before the kill may arrive after it. So the longest gap counts.
    let from = answered.partition_point(|at| *at < killed).saturating_sub(1);
    let gaps = answered.get(from..).context("calls were answered")?.windows(2);
    let longest = gaps.filter_map(|pair| Some(*pair.get(1)? - *pair.first()?)).max();
    let last = answered.last().context("calls were answered")?;
    anyhow::ensure!(last.elapsed() < AFTER_KILL / 2, "{} did not recover", system.name());
    longest.context("calls were answered")
}

const BEFORE_KILL: Duration = Duration::from_secs(1);
const AFTER_KILL: Duration = Duration::from_secs(6);

async fn call_on(
    endpoints: Endpoints,
    first: usize,
    limit: Duration,
    answered: Rc<RefCell<Vec<Instant>>>,
) {
    for nth in first.. {
        let connected = timeout(limit, Client::connect(&endpoints, nth)).await;
        let Ok(Ok(mut client)) = connected else {
            sleep(Duration::from_millis(5)).await;
            continue;
        };
        while matches!(timeout(limit, client.put()).await, Ok(Ok(()))) {
            answered.borrow_mut().push(Instant::now());
        }
    }
}

/// Creates a histogram for up to one minute in nanoseconds.
pub fn histogram() -> Result<Histogram<u64>> {
    Ok(Histogram::new_with_bounds(1, 60_000_000_000, 3)?)
}

/// Returns the processor time of the servers in seconds.
pub fn cpu(cluster: &Cluster) -> Result<f64> {
    let mut ticks = 0.0;
    for pid in cluster.pids() {
        let stat = fs::read_to_string(format!("/proc/{pid}/stat"))?;
        // The name is in parentheses and may contain anything, so count the fields after it.
        let fields = stat.rsplit_once(')').context("a name in parentheses")?.1;
        let used = fields.split_whitespace().skip(11).take(2);
        ticks += used.filter_map(|field| field.parse::<f64>().ok()).sum::<f64>();
    }
    Ok(ticks / rustix::param::clock_ticks_per_second() as f64)
}

/// Returns the memory of the largest server in MiB.
pub fn rss_mib(cluster: &Cluster) -> Result<f64> {
    let mut most = 0.0_f64;
    for pid in cluster.pids() {
        let status = fs::read_to_string(format!("/proc/{pid}/status"))?;
        let line = status.lines().find(|line| line.starts_with("VmRSS:")).context("VmRSS")?;
        let kib = line.split_whitespace().nth(1).context("VmRSS")?.parse::<f64>()?;
        most = most.max(kib / 1024.0);
    }
    Ok(most)
}

/// Measures writing one block to a file of zeros, with fdatasync. Returns the median in µs. A
/// durable call can't be faster.
pub fn sync_p50_us(folder: &Path) -> Result<f64> {
    let (file, mut times) = (zeros(folder)?, histogram()?);
    for round in 0..SYNCS {
        let start = Instant::now();
        write_and_sync(&file, round)?;
        times.saturating_record(start.elapsed().as_nanos().try_into().unwrap_or(u64::MAX));
    }
    Ok(times.value_at_quantile(0.5) as f64 / 1000.0)
}

const SYNCS: u64 = 1000;
const BLOCK: usize = 4096;

/// Creates a file that is large enough for all syncs.
fn zeros(folder: &Path) -> Result<File> {
    let mut file = tempfile::tempfile_in(folder)?;
    file.write_all(&vec![0; SYNCS as usize * BLOCK])?;
    file.sync_all()?;
    Ok(file)
}

fn write_and_sync(file: &File, nth: u64) -> Result<()> {
    file.write_all_at(&[7; BLOCK], nth * BLOCK as u64)?;
    Ok(file.sync_data()?)
}
