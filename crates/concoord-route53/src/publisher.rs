//! Keeps the records up to date. This happens in a thread of its own, so that the replica never
//! waits for AWS.
//!
//! The leader writes. A follower with `-r` waits, then writes if the records are still out of date:
//! the leader may run without `-r` or have no access to AWS. The [`RecordsVersion`] prevents
//! replicas from overwriting newer records.
//!
//! A leader may pause between reading and writing, while another one is elected. So each batch
//! deletes the version that was read and creates the next one, and Route 53 refuses the whole batch
//! if the version has changed. The other records are replaced in the same way, so a text that
//! another program adds meanwhile is not lost.

use std::io;
use std::thread;
use std::time::Duration;

use concoord_dns::ClusterState;
use tokio::runtime::Builder;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use crate::Route53Spec;
use crate::hosted_zone::HostedZone;
use crate::published::PublishedRecords;
use crate::records::{DesiredRecords, RecordsVersion};

/// Changes of the view that follow each other within this time are published together.
const DEBOUNCE: Duration = Duration::from_millis(300);

/// How long a follower leaves the records to the leader.
const FOLLOWER_DELAY: Duration = Duration::from_secs(15);

/// How often the records are checked again. Others may have changed them.
const RECHECK_INTERVAL: Duration = Duration::from_secs(600);

/// Pause after the first failure. It doubles with each further one.
const RETRY: Duration = Duration::from_secs(1);

/// The longest pause after a failure.
const RETRY_MAX: Duration = Duration::from_secs(60);

/// Publishes the records of a cluster until `clusters` closes.
///
/// Returns the state of the records, as a sentence for operators; empty if there is nothing to
/// report.
///
/// # Errors
/// If the thread can't be started.
pub fn start(
    spec: Route53Spec,
    clusters: watch::Receiver<ClusterState>,
) -> io::Result<watch::Receiver<String>> {
    let (status, status_rx) = watch::channel(String::new());
    let runtime = Builder::new_current_thread().enable_all().build()?;
    thread::Builder::new().name("route53".into()).spawn(move || {
        runtime.block_on(Publisher { spec, status }.run(clusters));
        // A name lookup may hang. Don't wait for it.
        runtime.shutdown_background();
    })?;
    Ok(status_rx)
}

struct Publisher {
    spec: Route53Spec,
    status: watch::Sender<String>,
}

impl Publisher {
    async fn run(self, mut clusters: watch::Receiver<ClusterState>) {
        loop {
            // Wait until the cluster has not changed for a moment.
            while let Ok(changed) = timeout(DEBOUNCE, clusters.changed()).await {
                if changed.is_err() {
                    return;
                }
            }
            let cluster = clusters.borrow_and_update().clone();
            tokio::select! {
                () = self.reconcile(&cluster) => {}
                changed = clusters.changed() => if changed.is_err() { return },
            }
        }
    }

    /// Keeps the DNS records in Route 53 in line with this state of the cluster. Never returns.
    async fn reconcile(&self, cluster: &ClusterState) {
        let Some(desired) = DesiredRecords::new(cluster, &self.spec) else {
            return std::future::pending().await;
        };
        let is_leader = cluster.leader == cluster.replica;
        if !is_leader {
            self.status.send_replace(String::new());
            sleep(with_jitter(FOLLOWER_DELAY)).await;
        }
        let mut retry = RETRY;
        loop {
            match self.sync(&desired, is_leader).await {
                Ok(()) => {
                    retry = RETRY;
                    sleep(with_jitter(RECHECK_INTERVAL)).await;
                }
                Err(problem) => {
                    let domain = &self.spec.domain;
                    self.warn(format!("{domain} is not up to date in Route 53: {problem}"));
                    sleep(with_jitter(retry)).await;
                    retry = RETRY_MAX.min(2 * retry);
                }
            }
        }
    }

    /// Reads the records, compares them, and changes those that differ in one batch.
    async fn sync(&self, desired: &DesiredRecords, is_leader: bool) -> Result<(), String> {
        // This reads the keys again, so that changed keys need no restart of the replica.
        let published = PublishedRecords::read(&self.spec).await?;
        if let Some(warning) = published.check_replacement(desired)? {
            tracing::warn!("{warning}");
        }
        // The leader checks all records, since others may have changed them.
        if !is_leader && published.version.as_ref() == Some(&desired.version) {
            self.report(&desired.version, &published.zone, None);
            return Ok(());
        }
        let plan = published.plan(desired);
        if !plan.changes.is_empty() {
            published.change(&desired.version.to_string(), &plan.changes).await?;
            plan.changes.iter().for_each(|change| tracing::info!("Route 53: {change}"));
        }
        self.report(&desired.version, &published.zone, plan.omitted().as_deref());
        Ok(())
    }

    /// Shows in the replica's status which records the zone has, and logs that if it is new.
    fn report(&self, version: &RecordsVersion, zone: &HostedZone, omitted: Option<&str>) {
        let mut text = format!("Route 53 has the records of {version} in {zone}");
        if let Some(omitted) = omitted {
            text += &format!(", except {omitted}");
        }
        if let Some(obstacle) = &zone.obstacle {
            self.warn(format!("{text}. But {obstacle}"));
        } else if omitted.is_some() {
            self.warn(text);
        } else if *self.status.borrow() != text {
            tracing::info!("{text}");
            self.status.send_replace(text);
        }
    }

    /// Shows a problem in the replica's status, and logs it if it is new.
    fn warn(&self, text: String) {
        if *self.status.borrow() != text {
            tracing::warn!("{text}");
            self.status.send_replace(text);
        }
    }
}

/// Returns a random duration between 0.5 and 1.5 times this one, so that replicas don't act at the
/// same time.
fn with_jitter(time: Duration) -> Duration {
    let random = getrandom::u32().unwrap_or(u32::MAX / 2);
    time.mul_f64(0.5 + f64::from(random) / f64::from(u32::MAX))
}
