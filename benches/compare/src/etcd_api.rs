//! Compares ConCoord with etcd through etcd's API: the same client sends the same requests to three
//! durable members of each.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use etcd_client::{Client, Compare, CompareOp, GetOptions, KvClient, Txn, TxnOp};
use serde_json::{Value, json};
use tokio::task::JoinSet;

use crate::cluster::{Cluster, Place, Programs, System};
use crate::measure::{Load, closed_loop, failover_gap, rss_mib, sync_p50_us};
use crate::watchers::deliveries;

/// The ratios of the table are to the first one.
pub const SYSTEMS: [System; 2] = [System::Etcd, System::EtcdApi];

pub const ROWS: [(&str, &str); 19] = [
    ("4 KiB and fdatasync, p50 µs", "/sync_p50_us"),
    ("1 client, puts/s", "/put_1/per_second"),
    ("1 client, put p50 µs", "/put_1/p50_us"),
    ("1 client, put p99 µs", "/put_1/p99_us"),
    ("64 clients, puts/s", "/put_64/per_second"),
    ("64 clients, put p99 µs", "/put_64/p99_us"),
    ("64 clients, CPU s per million puts", "/put_64/cpu_s_per_million"),
    ("64 clients, ranges of 1 key/s", "/range_1/per_second"),
    ("64 clients, ranges of 100 keys/s", "/range_100/per_second"),
    ("64 clients, transactions/s", "/txn/per_second"),
    ("1,000 watchers in step, events/s", "/watch_1/per_second"),
    ("… CPU s per million", "/watch_1/cpu_s_per_million"),
    ("1,000 watchers 64 behind, events/s", "/watch_64/per_second"),
    ("… CPU s per million", "/watch_64/cpu_s_per_million"),
    ("RSS per member, idle, MiB", "/idle_rss_mib"),
    ("RSS per member, 10,000 keys, MiB", "/filled_rss_mib"),
    ("RSS per member, after load, MiB", "/rss_mib"),
    ("revisions after load", "/revisions"),
    ("failover, ms", "/failover_ms"),
];

const KEYS: usize = 10_000;
const VALUE: [u8; 256] = [b'v'; 256];
const CLIENTS: usize = 64;

/// etcd loses the requests that it forwards to a dead leader, so a longer wait would add to its gap.
const FAILOVER_TIMEOUT: Duration = Duration::from_millis(100);

#[derive(Clone, Copy)]
enum Request {
    Put,
    /// A linearizable read of so many keys.
    Range(usize),
    /// Replaces a key if it has the `mod_revision` that its only writer knows.
    Txn,
}

/// Measures all figures of one system. Each load runs for `length`.
pub async fn measure(
    system: System,
    programs: &Programs,
    place: &Place,
    length: Duration,
) -> Result<Value> {
    let mut result = json!({ "sync_p50_us": sync_p50_us(&place.folder)? });
    let cluster = Cluster::start(system, programs, place).await?;
    result["idle_rss_mib"] = rss_mib(&cluster)?.into();
    let mut clients = Vec::new();
    for place in cluster.endpoints.places.iter().cycle().take(CLIENTS) {
        clients.push(Client::connect([place], None).await?.kv_client());
    }
    fill(&clients).await?;
    result["filled_rss_mib"] = rss_mib(&cluster)?.into();
    // The reads come first, so that both systems have the same number of revisions then.
    for (name, request, count) in [
        ("range_1", Request::Range(1), CLIENTS),
        ("range_100", Request::Range(100), CLIENTS),
        ("put_1", Request::Put, 1),
        ("put_64", Request::Put, CLIENTS),
        ("txn", Request::Txn, CLIENTS),
    ] {
        let load = load(&cluster, &clients, request, count, length).await?;
        eprintln!("{name}: {:.0}/s, {} failed", load.per_second, load.failed);
        result[name] = load.to_json();
    }
    for behind in [1, 64] {
        let (per_second, cpu) = deliveries(&cluster, behind, &VALUE, length).await?;
        eprintln!("watch_{behind}: {per_second:.0}/s");
        result[format!("watch_{behind}")] =
            json!({ "per_second": per_second, "cpu_s_per_million": cpu });
    }
    result["rss_mib"] = rss_mib(&cluster)?.into();
    let last = clients[0].get(key(0), None).await?;
    result["revisions"] = last.header().context("a response has a header")?.revision().into();
    drop((clients, cluster));
    let gap = failover_gap(system, programs, place, FAILOVER_TIMEOUT).await?;
    eprintln!("failover: {} ms", gap.as_millis());
    result["failover_ms"] = (gap.as_secs_f64() * 1000.0).into();
    Ok(result)
}

async fn fill(clients: &[KvClient]) -> Result<()> {
    let mut running = JoinSet::new();
    for (first, mut client) in clients.iter().cloned().enumerate() {
        running.spawn_local(async move {
            for nth in (first..KEYS).step_by(CLIENTS) {
                client.put(key(nth), VALUE, None).await?;
            }
            anyhow::Ok(())
        });
    }
    running.join_all().await.into_iter().collect()
}

async fn load(
    cluster: &Cluster,
    clients: &[KvClient],
    request: Request,
    count: usize,
    length: Duration,
) -> Result<Load> {
    // A lone client uses the members in turn. Otherwise its figure would depend on which one leads.
    let each = if count == 1 { cluster.endpoints.places.len() } else { 1 };
    let caller = |(own, clients): (usize, &[KvClient])| {
        let (mut clients, mut turn, mut revision) = (clients.to_vec(), 0, 0);
        async move || {
            turn += 1;
            let (client, nth) = (&mut clients[turn % each], own + turn * CLIENTS);
            match request {
                Request::Put => drop(client.put(key(nth % KEYS), VALUE, None).await?),
                Request::Range(keys) => range(client, nth % (KEYS - keys), keys).await?,
                Request::Txn => revision = replace(client, format!("own/{own}"), revision).await?,
            }
            Ok(())
        }
    };
    closed_loop(cluster, clients.chunks(each).take(count).enumerate().map(caller), length).await
}

async fn range(client: &mut KvClient, first: usize, keys: usize) -> Result<()> {
    let options = (keys > 1).then(|| GetOptions::new().with_range(key(first + keys)));
    let found = client.get(key(first), options).await?;
    ensure!(found.kvs().len() == keys, "a range lacks keys");
    Ok(())
}

/// Returns the new revision of the key.
async fn replace(client: &mut KvClient, key: String, revision: i64) -> Result<i64> {
    let txn = Txn::new()
        .when([Compare::mod_revision(&*key, CompareOp::Equal, revision)])
        .and_then([TxnOp::put(&*key, VALUE, None)])
        .or_else([TxnOp::get(key, None)]);
    let done = client.txn(txn).await?;
    ensure!(done.succeeded(), "the key has another revision");
    Ok(done.header().context("a response has a header")?.revision())
}

fn key(nth: usize) -> String {
    format!("keys/{nth:05}")
}
