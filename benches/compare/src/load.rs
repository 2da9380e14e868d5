//! The equivalent of `concoord bench --json` for etcd and Redis, which another program has started.
//!
//! Each client has a connection of its own, and sends its next call after the reply. Redis increments
//! a counter. etcd has no increment, so it gets its fastest write: a put, sent to the leader.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use etcd_client::{Certificate, Client, ConnectOptions, KvClient, TlsOptions};
use redis::aio::MultiplexedConnection;
use serde_json::{Value, json};
use tokio::task::JoinSet;

use crate::measure::histogram;

const USAGE: &str = "usage: compare load CLIENTS SECONDS redis SOCKET\n       \
                     compare load CLIENTS SECONDS etcd URL,URL,URL [CERTIFICATE]";

/// Runs the load of a command line. A line on the standard error marks its start.
pub async fn run(words: &[&str]) -> Result<Value> {
    let [clients, seconds, server @ ..] = words else { bail!(USAGE) };
    let length = Duration::try_from_secs_f64(seconds.parse().context(USAGE)?)?;
    let server = match server {
        ["redis", socket] => Server::Redis(redis::Client::open(format!("redis+unix://{socket}"))?),
        ["etcd", urls] => etcd_leader(urls, ConnectOptions::new()).await?,
        ["etcd", urls, file] => {
            let tls = TlsOptions::new().ca_certificate(Certificate::from_pem(std::fs::read(file)?));
            etcd_leader(urls, ConnectOptions::new().with_tls(tls)).await?
        }
        _ => bail!(USAGE),
    };
    let mut connections = Vec::new();
    for _ in 0..clients.parse::<u16>().context(USAGE)? {
        let mut connection = server.connect().await?;
        connection.call().await?;
        connections.push(connection);
    }
    eprintln!("{clients} clients call for {length:?}");
    let latency = Rc::new(RefCell::new(histogram()?));
    let (start, mut running) = (Instant::now(), JoinSet::new());
    for mut connection in connections {
        let latency = Rc::clone(&latency);
        running.spawn_local(async move {
            loop {
                let before = Instant::now();
                if before >= start + length {
                    return anyhow::Ok(());
                }
                connection.call().await?;
                latency.borrow_mut().saturating_record(before.elapsed().as_nanos().try_into()?);
            }
        });
    }
    running.join_all().await.into_iter().collect::<Result<()>>()?;
    let (elapsed, latency) = (start.elapsed().as_secs_f64(), latency.borrow());
    Ok(json!({
        "calls": latency.len(),
        "calls_per_second": latency.len() as f64 / elapsed,
        "p50_us": latency.value_at_quantile(0.5) as f64 / 1000.0,
        "p99_us": latency.value_at_quantile(0.99) as f64 / 1000.0,
    }))
}

enum Server {
    Etcd(String, Box<ConnectOptions>),
    Redis(redis::Client),
}

impl Server {
    async fn connect(&self) -> Result<Connection> {
        Ok(match self {
            Self::Etcd(url, options) => {
                let client = Client::connect([url], Some(*options.clone())).await?;
                Connection::Etcd(Box::new(client.kv_client()))
            }
            Self::Redis(client) => {
                Connection::Redis(client.get_multiplexed_async_connection().await?)
            }
        })
    }
}

async fn etcd_leader(urls: &str, options: ConnectOptions) -> Result<Server> {
    for url in urls.split(',') {
        let status = Client::connect([url], Some(options.clone())).await?.status().await?;
        if status.header().is_some_and(|header| header.member_id() == status.leader()) {
            return Ok(Server::Etcd(url.into(), Box::new(options)));
        }
    }
    bail!("etcd has no leader")
}

enum Connection {
    Etcd(Box<KvClient>),
    Redis(MultiplexedConnection),
}

impl Connection {
    async fn call(&mut self) -> Result<()> {
        match self {
            Self::Etcd(client) => drop(client.put("put", "0123456789abcdef", None).await?),
            Self::Redis(connection) => {
                redis::cmd("INCR").arg("counter").query_async::<i64>(connection).await?;
            }
        }
        Ok(())
    }
}
