//! The thread that serves the port.

use std::io;
use std::net::TcpListener;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use concoord::Bootstrap;
use concoord_core::builtin::keyspace::HISTORY_BYTES_DEFAULT;
use concoord_protocol::quota::PerQuota;
use concoord_server::LocalReplica;
use tokio::sync::{SetOnce, oneshot};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::access::{Access, AccessConfig};
use crate::cluster::{Cluster, Facts, URL_SETTING};
use crate::fields::Keywords;
use crate::problem::Problem;
use crate::routes::Router;
use crate::transport::{self, ServerTls};

/// How often the front end checks its settings.
const SETTINGS_INTERVAL: Duration = Duration::from_millis(100);

/// How long a stopping front end waits for its clients to finish. A client that waits for a lock,
/// or that does not read its responses, uses up this whole time.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(2);

/// The configuration of a front end.
pub struct EtcdConfig {
    /// The port. It must not block.
    pub listener: TcpListener,
    /// The URL at which clients reach it, for the list of members.
    pub url: String,
    /// With it, the port serves only TLS.
    pub tls: Option<ServerTls>,
    /// Who may use it.
    pub access: AccessConfig,
}

/// A front end that runs. It continues if this is dropped.
#[derive(Debug)]
pub struct FrontEnd {
    stopping: Arc<SetOnce<()>>,
    drained_rx: oneshot::Receiver<()>,
}

impl FrontEnd {
    /// Closes the port, sends the clients to other replicas, and lets their open requests finish.
    /// Call it before the replica stops: clients don't repeat a write that they have sent.
    pub async fn drain(self) {
        self.stopping.set(()).unwrap_or_default();
        drop(timeout(DRAIN_TIMEOUT, self.drained_rx).await);
    }
}

/// Serves etcd's API on a new thread, until the process ends. `bootstrap` must reach the same
/// replica through memory.
///
/// # Errors
/// If the system can't provide the thread or its runtime.
pub fn start(config: EtcdConfig, replica: LocalReplica, bootstrap: Bootstrap) -> io::Result<()> {
    spawn(config, replica, bootstrap).map(drop)
}

/// Like [`start`], and returns a handle to stop it.
///
/// # Errors
/// See [`start`].
pub fn spawn(
    config: EtcdConfig,
    replica: LocalReplica,
    bootstrap: Bootstrap,
) -> io::Result<FrontEnd> {
    let (started_tx, started_rx) = std::sync::mpsc::channel();
    let (stopping, (drained_tx, drained_rx)) = (Arc::default(), oneshot::channel());
    let front_end = FrontEnd { stopping: Arc::clone(&stopping), drained_rx };
    let run = move || {
        let EtcdConfig { listener, url, tls, access } = config;
        let opened = concoord_server::runtime().and_then(|runtime| {
            let listener =
                runtime.block_on(async { tokio::net::TcpListener::from_std(listener) })?;
            Ok((runtime, listener))
        });
        let (runtime, listener) = match opened {
            Ok(opened) => opened,
            Err(error) => return drop(started_tx.send(error)),
        };
        drop(started_tx);
        let cluster = Rc::new(Cluster::new(replica, bootstrap, Arc::clone(&stopping)));
        let router = Rc::new(Router::new(Rc::clone(&cluster), Access::new(access, cluster)));
        runtime.block_on(async {
            let (own, feed, mut tasks) =
                (Rc::clone(&router), Rc::clone(&router.feed), JoinSet::new());
            let answer = async move |request, peer: Rc<_>| own.answer(request, &peer).await;
            tasks.spawn_local(async move {
                transport::serve(listener, tls, answer, stopping).await;
                drop(drained_tx);
                std::future::pending::<()>().await;
            });
            tasks.spawn_local(async move { feed.follow().await });
            tasks.spawn_local(async move {
                let cluster = &router.cluster;
                tokio::join!(
                    cluster.follow(),
                    router.access.follow(),
                    keep_settings(cluster, &url)
                );
            });
            // They end only by a panic. Clients must not wait at a port that looks alive.
            tasks.join_next().await;
            std::process::abort();
        });
    };
    std::thread::Builder::new().name("concoord-etcd".into()).spawn(run)?;
    started_rx.recv().map_or(Ok(front_end), Err)
}

/// Keeps the URL of this replica in the settings, and the history within the quotas. It never returns.
async fn keep_settings(cluster: &Cluster, url: &str) {
    loop {
        if let Some(facts) = cluster.facts().filter(|facts| facts.status.ready) {
            let updated = update_urls(cluster, &facts, url).await;
            if let Err(problem) = updated.and(fit_history(cluster, &facts).await) {
                tracing::debug!("--etcd: the settings are not stored yet: {problem}");
            }
        }
        sleep(SETTINGS_INTERVAL).await;
    }
}

/// Keeps the limit of old versions so low that they alone fill no quota, unless an operator has
/// chosen it. The quota for memory counts more for a small version than the limit does.
async fn fit_history(cluster: &Cluster, facts: &Facts) -> Result<(), Problem> {
    let Some(PerQuota { stored, memory }) = facts.quotas.map(|it| it.limits) else { return Ok(()) };
    let fitting = HISTORY_BYTES_DEFAULT.min(stored / 4).min(memory / 8);
    if facts.fitted_limit.is_some_and(|limit| limit != fitting) {
        let size = Keywords::default().with("size", fitting);
        cluster.connect("front end").await?.call("fit_history", &size.into()).await?;
    }
    Ok(())
}

/// Stores the URL of this front end in the cluster, and deletes the URLs of former members. Does
/// nothing if this URL is already stored.
async fn update_urls(cluster: &Cluster, facts: &Facts, url: &str) -> Result<(), Problem> {
    let own = facts.status.replica.address.to_string();
    if facts.settings_of(URL_SETTING).any(|stored| stored == (&own, url)) {
        return Ok(());
    }
    let members = || facts.status.view.iter().flat_map(|view| &view.members);
    let stored = facts.settings_of(URL_SETTING).map(|(address, _)| (address, None));
    let former =
        stored.filter(|(address, _)| members().all(|(it, _)| it.address.to_string() != *address));
    let client = cluster.connect("front end").await?;
    for (address, url) in former.chain([(own.as_str(), Some(url))]) {
        let name = format!("{URL_SETTING}{address}");
        client
            .call("configure", &Keywords::default().with("name", name).with("value", url).into())
            .await?;
    }
    cluster.refresh().await.map(drop)
}
