//! Compares ConCoord with etcd and Redis under the same load, in the same run on the same machine.
//!
//! Usage: `compare MODE JSON [OPTIONS]`. `JSON` is the file for the results.
//!
//! With `memory` all systems run in memory: etcd on a memory file system, and Redis without a log.
//! Redis is a single process without replicas. With `durable`, all systems persist what they
//! acknowledge, in the folder of the results. With `locks`, many clients compete for one lock of
//! ConCoord, etcd and ZooKeeper in memory. With `etcd`, etcd's client calls both ConCoord and etcd,
//! which are durable.

mod client;
mod cluster;
mod etcd_api;
mod locks;
mod measure;
mod options;
mod watchers;

use std::time::Duration;

use anyhow::{Context, Result};
use serde_json::{Value, json};
use tokio::task::LocalSet;

use cluster::{Cluster, System};
use measure::{
    Call, failover_gap, load, loopback_p50_us, quorum_sync_p50_us, rss_mib, sync_p50_us,
};
use options::{Mode, Options};

/// Numbers of clients, and of the connections that they share.
const LOADS: [(usize, usize); 5] = [(1, 1), (64, 64), (64, 1), (256, 256), (256, 1)];

const ROWS: [(&str, &str); 23] = [
    ("loopback round trip, p50 µs", "/loopback_p50_us"),
    ("4 KiB and fdatasync, p50 µs", "/sync_p50_us"),
    ("two of three such writes, p50 µs", "/quorum_sync_p50_us"),
    ("lone increment, p50 µs", "/increment_1_1/p50_us"),
    ("… / (sync + 2 round trips)", "/lone_to_sync"),
    ("… / (2 of 3 syncs + 2 round trips)", "/lone_to_quorum_sync"),
    ("lone increment, p99 µs", "/increment_1_1/p99_us"),
    ("lone put, p50 µs", "/put_1_1/p50_us"),
    ("64 clients, increments/s", "/increment_64_64/per_second"),
    ("64 clients, increment p99 µs", "/increment_64_64/p99_us"),
    ("64 clients, puts/s", "/put_64_64/per_second"),
    ("64 on one connection, increments/s", "/increment_64_1/per_second"),
    ("64 on one connection, p99 µs", "/increment_64_1/p99_us"),
    ("64 on one connection, puts/s", "/put_64_1/per_second"),
    ("256 clients, increments/s", "/increment_256_256/per_second"),
    ("256 clients, puts/s", "/put_256_256/per_second"),
    ("256 on one connection, puts/s", "/put_256_1/per_second"),
    ("64 clients, CPU s per million", "/increment_64_64/cpu_s_per_million"),
    ("64 clients, CPU s per million puts", "/put_64_64/cpu_s_per_million"),
    ("64 on one, CPU s per million puts", "/put_64_1/cpu_s_per_million"),
    ("failover, ms", "/failover_ms"),
    ("RSS per replica, idle, MiB", "/idle_rss_mib"),
    ("RSS per replica, after load, MiB", "/rss_mib"),
];

const FAILOVER_TIMEOUT: Duration = Duration::from_secs(1);

fn main() -> Result<()> {
    let options = Options::parse()?;
    let Options { mode, programs, place, length, rounds: last, .. } = &options;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let (systems, rows) = match mode {
        Mode::Counters => (&System::ALL[..], &ROWS[..]),
        Mode::EtcdApi => (&etcd_api::SYSTEMS[..], &etcd_api::ROWS[..]),
        Mode::Locks => return save(&options, &locks::compare(&runtime, &options)?),
    };
    let mut results: Vec<_> = systems.iter().map(|system| (*system, Vec::new())).collect();
    for round in 1..=*last {
        for (system, rounds) in &mut results {
            eprintln!("== {}, round {round} of {last}", system.name());
            let measured = LocalSet::new().block_on(&runtime, async {
                match mode {
                    Mode::EtcdApi => etcd_api::measure(*system, programs, place, *length).await,
                    _ => measure(*system, &options).await,
                }
            });
            rounds.push(measured.with_context(|| format!("measuring {}", system.name()))?);
        }
    }
    print(&results, rows);
    let systems: Vec<Value> = results
        .iter()
        .map(|(system, rounds)| json!({ "name": system.name(), "rounds": rounds }))
        .collect();
    save(&options, &json!({ "systems": systems }))
}

fn save(Options { mode, file, .. }: &Options, figures: &Value) -> Result<()> {
    std::fs::write(file, format!("{figures:#}\n"))
        .with_context(|| format!("{}", file.display()))?;
    if *mode == Mode::EtcdApi {
        println!("\nAll clients use gRPC over TCP without TLS.");
    } else {
        println!("\nConCoord and Redis use Unix sockets. Other systems use TCP without TLS.");
    }
    println!("All figures: {}", file.display());
    Ok(())
}

/// Measures all figures of one system.
async fn measure(system: System, options: &Options) -> Result<Value> {
    let Options { programs, place, length, .. } = options;
    let loopback = loopback_p50_us()?;
    let sync = sync_p50_us(&place.folder)?;
    let quorum_sync = quorum_sync_p50_us(&place.folder)?;
    let cluster = Cluster::start(system, programs, place).await?;
    let idle_mib = rss_mib(&cluster)?;
    let mut result = json!({
        "loopback_p50_us": loopback,
        "sync_p50_us": sync,
        "quorum_sync_p50_us": quorum_sync,
        "idle_rss_mib": idle_mib,
    });
    for (what, call) in [("put", Call::Put), ("increment", Call::Increment)] {
        for (clients, connections) in LOADS {
            if system != System::Etcd && call == Call::Put {
                continue;
            }
            let load = load(&cluster, call, clients, connections, *length).await?;
            eprintln!(
                "{what}, {clients} clients, {connections} connections: {:.0}/s, {} failed",
                load.per_second, load.failed
            );
            result[format!("{what}_{clients}_{connections}")] = load.to_json();
        }
    }
    let lone = result.pointer("/increment_1_1/p50_us").and_then(Value::as_f64);
    for (name, sync) in [("lone_to_sync", sync), ("lone_to_quorum_sync", quorum_sync)] {
        result[name] = lone.map(|lone| lone / (sync + 2.0 * loopback)).into();
    }
    result["rss_mib"] = rss_mib(&cluster)?.into();
    drop(cluster);
    if system != System::Redis {
        let gap = failover_gap(system, programs, place, FAILOVER_TIMEOUT).await?;
        let gap_ms = gap.as_secs_f64() * 1000.0;
        eprintln!("failover: {gap_ms:.0} ms");
        result["failover_ms"] = gap_ms.into();
    }
    Ok(result)
}

/// Prints a row for each figure and a column for each system, with its ratio to the first one.
fn print(results: &[(System, Vec<Value>)], rows: &[(&str, &str)]) {
    print!("\n{:<36}", "");
    results.iter().for_each(|(system, _)| print!("{:>24}", system.name()));
    println!();
    for (name, path) in rows {
        let first = results.first().and_then(|(_, rounds)| median(rounds, path));
        print!("{name:<36}");
        for (nth, (_, rounds)) in results.iter().enumerate() {
            let cell = match (median(rounds, path), first) {
                (Some(own), Some(first)) if nth > 0 => {
                    format!("{} ({:.2} x)", figure(own), own / first)
                }
                (Some(own), _) => figure(own),
                (None, _) => "-".to_owned(),
            };
            print!("{cell:>24}");
        }
        println!();
    }
}

/// Formats a figure. Small ones get two digits after the point.
fn figure(value: f64) -> String {
    if value < 10.0 { format!("{value:.2}") } else { format!("{value:.1}") }
}

/// Returns the median of a figure. For a system without a separate put, that of its increments.
fn median(rounds: &[Value], path: &str) -> Option<f64> {
    let figure = |round: &Value| {
        let own = round.pointer(path);
        own.or_else(|| round.pointer(&path.replace("/put_", "/increment_")))?.as_f64()
    };
    let mut figures: Vec<f64> = rounds.iter().filter_map(figure).collect();
    figures.sort_by(f64::total_cmp);
    figures.get(figures.len() / 2).copied()
}
