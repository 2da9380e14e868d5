//! Measures how many events the watchers of one key get through etcd's API.

use std::cell::Cell;
use std::rc::Rc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use etcd_client::{Client, WatchStream};
use tokio::sync::Notify;
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::cluster::Cluster;
use crate::measure::{WARM_UP, cpu};

/// Each stream has a connection of its own.
const STREAMS: u64 = 100;
const WATCHERS_PER_STREAM: u64 = 10;
const WATCHERS: u64 = STREAMS * WATCHERS_PER_STREAM;

/// Counts the events of all watchers.
#[derive(Default)]
struct Received {
    events: Cell<u64>,
    /// Wakes the writer when there were as many more events as a put causes.
    round: Notify,
}

/// One client puts a key, and waits while the watchers lack the events of `behind` puts. Returns the
/// events per second, and the processor seconds of the servers per million events.
pub async fn deliveries(
    cluster: &Cluster,
    behind: u64,
    value: &'static [u8],
    length: Duration,
) -> Result<(f64, f64)> {
    let (key, received) = (format!("watched/{behind}"), Rc::new(Received::default()));
    let (mut running, mut writers) = (JoinSet::new(), Vec::new());
    for place in cluster.endpoints.places.iter().cycle().take(STREAMS as usize) {
        let mut client = Client::connect([place], None).await?;
        let mut stream = client.watch(&*key, None).await?;
        for _ in 1..WATCHERS_PER_STREAM {
            stream.watch(&*key, None).await?;
        }
        for _ in 0..WATCHERS_PER_STREAM {
            let response = stream.message().await?.context("a stream has ended")?;
            ensure!(response.created() && !response.canceled(), "{response:?}");
        }
        running.spawn_local(receive(stream, Rc::clone(&received)));
    }
    for place in &cluster.endpoints.places {
        writers.push(Client::connect([place], None).await?.kv_client());
    }
    let seen = Rc::clone(&received);
    running.spawn_local(async move {
        for (puts, nth) in (0..).zip((0..writers.len()).cycle()) {
            while puts >= seen.events.get() / WATCHERS + behind {
                seen.round.notified().await;
            }
            writers[nth].put(&*key, value, None).await?;
        }
        bail!("there are no members")
    });
    sleep(WARM_UP).await;
    let (start, events, used) = (Instant::now(), received.events.get(), cpu(cluster)?);
    sleep(length).await;
    let (elapsed, events) = (start.elapsed(), (received.events.get() - events) as f64);
    let used = cpu(cluster)? - used;
    if let Some(ended) = running.try_join_next() {
        ended?.context("a client has failed")?;
    }
    running.shutdown().await;
    Ok((events / elapsed.as_secs_f64(), used / events * 1e6))
}

/// Returns only after a failure.
async fn receive(mut stream: WatchStream, received: Rc<Received>) -> Result<()> {
    loop {
        let response = stream.message().await?.context("a stream has ended")?;
        ensure!(!response.canceled(), "{response:?}");
        let before = received.events.get();
        received.events.set(before + response.events().len() as u64);
        if received.events.get() / WATCHERS > before / WATCHERS {
            received.round.notify_one();
        }
    }
}
