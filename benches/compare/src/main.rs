//! The parts of the comparisons with other systems that need their Rust clients.
//!
//! | command | does |
//! | --- | --- |
//! | `compare locks JSON [OPTIONS]` | many clients compete for one lock of ConCoord, etcd and ZooKeeper in memory |
//! | `compare etcd JSON [OPTIONS]` | etcd's client calls both ConCoord and etcd, with their data beside `JSON` |
//! | `compare load CLIENTS SECONDS SERVER` | calls etcd or Redis, for `benches/run compare` |
//! | `compare delay SECONDS` | delays packets, for the same |
//!
//! `JSON` is the file for the results.

mod client;
mod cluster;
mod delay;
mod etcd_api;
mod load;
mod locks;
mod measure;
mod options;
mod watchers;

use std::time::Duration;

use anyhow::{Context, Result};
use serde_json::{Value, json};
use tokio::runtime::Runtime;
use tokio::task::LocalSet;

use cluster::System;
use options::{Mode, Options};

fn main() -> Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let words: Vec<String> = std::env::args().skip(1).collect();
    match &words.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        ["delay", seconds] => delay::relay(Duration::try_from_secs_f64(seconds.parse()?)?),
        ["load", words @ ..] => {
            println!("{}", LocalSet::new().block_on(&runtime, load::run(words))?);
            Ok(())
        }
        _ => {
            let options = Options::parse()?;
            let figures = match options.mode {
                Mode::EtcdApi => compare_etcd_api(&runtime, &options)?,
                Mode::Locks => locks::compare(&runtime, &options)?,
            };
            save(&options, &figures)
        }
    }
}

fn compare_etcd_api(runtime: &Runtime, options: &Options) -> Result<Value> {
    let Options { programs, place, length, rounds: last, .. } = options;
    let mut results = etcd_api::SYSTEMS.map(|system| (system, Vec::new()));
    for round in 1..=*last {
        for (system, rounds) in &mut results {
            eprintln!("== {}, round {round} of {last}", system.name());
            let measured = etcd_api::measure(*system, programs, place, *length);
            let measured = LocalSet::new().block_on(runtime, measured);
            rounds.push(measured.with_context(|| format!("measuring {}", system.name()))?);
        }
    }
    print(&results, &etcd_api::ROWS);
    let systems =
        results.map(|(system, rounds)| json!({ "name": system.name(), "rounds": rounds }));
    Ok(json!({ "systems": systems }))
}

fn save(Options { mode, file, .. }: &Options, figures: &Value) -> Result<()> {
    std::fs::write(file, format!("{figures:#}\n"))
        .with_context(|| format!("{}", file.display()))?;
    if *mode == Mode::EtcdApi {
        println!("\nAll clients use gRPC over TCP without TLS.");
    } else {
        println!("\nConCoord uses Unix sockets, or TLS if CONCOORD_FORCE_TLS=1 is set.");
        println!("Other systems use TCP without TLS.");
    }
    println!("All figures: {}", file.display());
    Ok(())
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

/// Returns the median of a figure.
fn median(rounds: &[Value], path: &str) -> Option<f64> {
    let mut figures: Vec<f64> =
        rounds.iter().filter_map(|round| round.pointer(path)?.as_f64()).collect();
    figures.sort_by(f64::total_cmp);
    figures.get(figures.len() / 2).copied()
}
