//! Compares locks under contention: how often one lock changes its holder, and how much processor
//! time the servers need for that.

use std::cell::Cell;
use std::rc::Rc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use concoord::{Arguments, CallOptions, ObjectName, Value};
use etcd_client::LockOptions;
use serde_json::json;
use tokio::task::{JoinSet, LocalSet};
use tokio::time::sleep;
use zookeeper_client::{Acls, LockPrefix};

use crate::client::Client;
use crate::cluster::{Cluster, Endpoints, System};
use crate::measure::cpu;
use crate::options::Options;

const SYSTEMS: [System; 3] = [System::ConCoord, System::Etcd, System::ZooKeeper];
const CLIENTS: [usize; 3] = [64, 256, 1000];

/// The maximum number of clients for the other systems, which are slow enough with these.
const OTHERS_MOST: usize = 256;

const WARM_UP: Duration = Duration::from_secs(1);

/// Longer than any run, so that the clients need not renew their leases.
const LEASE_SECONDS: i64 = 600;

/// Prints a row for each system and number of clients.
pub fn compare(runtime: &tokio::runtime::Runtime, options: &Options) -> Result<serde_json::Value> {
    let mut rows = Vec::new();
    println!(
        "{:12}{:>8}{:>16}{:>14}{:>14}",
        "", "clients", "acquisitions/s", "CPU ms each", "entries each"
    );
    for clients in CLIENTS {
        for system in SYSTEMS {
            if system != System::ConCoord && clients > OTHERS_MOST {
                continue;
            }
            let measured = measure(system, options, clients);
            let Measured { per_second, cpu_ms, entries } =
                LocalSet::new().block_on(runtime, measured)?;
            let shown = entries.map_or("-".to_owned(), |entries| format!("{entries:.2}"));
            let name = system.name();
            println!("{name:12}{clients:>8}{per_second:>16.0}{cpu_ms:>14.3}{shown:>14}");
            rows.push(json!({
                "system": name,
                "clients": clients,
                "per_second": per_second,
                "cpu_ms": cpu_ms,
                "entries": entries,
            }));
        }
    }
    Ok(json!({ "locks": rows }))
}

struct Measured {
    per_second: f64,
    /// Processor time of all servers for each acquisition.
    cpu_ms: f64,
    /// Log entries for each acquisition. Only ConCoord reports them.
    entries: Option<f64>,
}

/// Makes each client acquire and release the lock in a loop, so that all except one wait.
async fn measure(system: System, options: &Options, clients: usize) -> Result<Measured> {
    let cluster = Cluster::start(system, &options.programs, &options.place).await?;
    let acquired = Rc::new(Cell::new(0_u64));
    let mut running = JoinSet::new();
    for nth in 0..clients {
        let mut locker = Locker::connect(&cluster.endpoints, nth).await?;
        let acquired = Rc::clone(&acquired);
        running.spawn_local(async move {
            loop {
                if let Err(error) = locker.hold(&acquired).await {
                    return error;
                }
            }
        });
    }
    sleep(WARM_UP).await;
    let now = async || anyhow::Ok((acquired.get(), cpu(&cluster)?, entries(&cluster).await?));
    let (start, before) = (Instant::now(), now().await?);
    sleep(options.length).await;
    let (elapsed, after) = (start.elapsed(), now().await?);
    if let Some(ended) = running.try_join_next() {
        return Err(ended?.context("a client ended"));
    }
    // Stop the clients while the cluster is running, because that of ZooKeeper releases its lock.
    running.shutdown().await;
    let count = (after.0 - before.0) as f64;
    Ok(Measured {
        per_second: count / elapsed.as_secs_f64(),
        cpu_ms: (after.1 - before.1) * 1000.0 / count,
        entries: after.2.zip(before.2).map(|(after, before)| (after - before) as f64 / count),
    })
}

/// Returns the number of log entries, if the system is ConCoord.
async fn entries(cluster: &Cluster) -> Result<Option<u64>> {
    match Client::connect(&cluster.endpoints, 0).await? {
        Client::ConCoord(client) => Ok(Some(client.status().await?.committed)),
        _ => Ok(None),
    }
}

enum Locker {
    ConCoord(concoord::tokio::Client),
    Etcd(Box<etcd_client::LockClient>, i64),
    /// With the lock recipe of ZooKeeper's documentation, as in Curator: each client waits for the
    /// one before it.
    ZooKeeper(zookeeper_client::Client),
}

impl Locker {
    async fn connect(endpoints: &Endpoints, nth: usize) -> Result<Self> {
        Ok(match Client::connect(endpoints, nth).await? {
            Client::ConCoord(client) => Self::ConCoord(client),
            Client::ZooKeeper(client) => Self::ZooKeeper(client),
            Client::Etcd(_) => {
                let place = &endpoints.places[nth % endpoints.places.len()];
                let client = etcd_client::Client::connect([place], None).await?;
                let lease = client.lease_client().grant(LEASE_SECONDS, None).await?;
                Self::Etcd(Box::new(client.lock_client()), lease.id())
            }
        })
    }

    /// Acquires the lock and releases it at once.
    async fn hold(&mut self, acquired: &Cell<u64>) -> Result<()> {
        let count = || acquired.set(acquired.get() + 1);
        match self {
            Self::ConCoord(client) => {
                let object = ObjectName {
                    class: "concoord.object.lock.Lock".into(),
                    name: "compared".into(),
                };
                let call_options = CallOptions { object: Some(object), ..CallOptions::default() };
                let none = Arguments::default();
                let token = client.call_as(&call_options, "acquire", &none, Duration::MAX).await?;
                anyhow::ensure!(matches!(token, Value::Int(_)), "{token:?}");
                count();
                client.call_as(&call_options, "release", &none, Duration::MAX).await?;
            }
            Self::Etcd(client, lease) => {
                let options = LockOptions::new().with_lease(*lease);
                let held = client.lock("compared", Some(options)).await?;
                count();
                client.unlock(held.key()).await?;
            }
            Self::ZooKeeper(client) => {
                let prefix = LockPrefix::new_curator("/compared", "lock-")?;
                let held = client.lock(prefix, b"", Acls::anyone_all()).await?;
                count();
                let path = held.lock_path().to_owned();
                // On drop, the client would release it in the background. Wait for the release
                // instead.
                std::mem::forget(held);
                client.delete(&path, None).await.context("release")?;
            }
        }
        Ok(())
    }
}
