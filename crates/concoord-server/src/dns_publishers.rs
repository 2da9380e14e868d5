//! The publishers of the cluster's DNS records: the name server and Amazon Route 53. Each receives
//! changes of the cluster through a watch channel, and the replica never waits for it.

use std::io;

use concoord_core::protocol::Status;
use concoord_dns::ClusterState;
use tokio::sync::watch;

use crate::config::ReplicaConfig;

/// The publishers of one replica. They continue when the replica has to join again.
pub(crate) struct DnsPublishers {
    /// The domain that the replica answers DNS queries for. Its peers learn it.
    pub(crate) domain: Option<String>,
    cluster: watch::Sender<ClusterState>,
    /// The status of each publisher, as a sentence for operators; empty if there is nothing to
    /// report.
    statuses: Vec<watch::Receiver<String>>,
}

impl DnsPublishers {
    /// Starts the publishers that the configuration asks for.
    pub(crate) fn start(config: &mut ReplicaConfig) -> io::Result<Self> {
        let cluster = watch::Sender::new(ClusterState::default());
        let mut domain = None;
        let mut statuses = Vec::new();
        if let Some(spec) = config.dns.take() {
            domain = Some(spec.domain.clone());
            statuses.push(concoord_dns::start(spec, cluster.subscribe())?);
        }
        if let Some(spec) = config.route53.take() {
            statuses.push(concoord_route53::start(spec, cluster.subscribe())?);
        }
        Ok(Self { domain, cluster, statuses })
    }

    /// Sends the state of the cluster to the publishers if it has changed. The status may lack its
    /// digest.
    pub(crate) fn publish(&self, status: impl FnOnce() -> Status) {
        if self.statuses.is_empty() {
            return;
        }
        let new = ClusterState::from(status());
        self.cluster.send_if_modified(|state| {
            let is_new = *state != new;
            *state = new;
            is_new
        });
    }

    /// Returns the reports of all publishers as a sentence for operators; empty if there is none.
    pub(crate) fn status(&self) -> String {
        self.statuses
            .iter()
            .map(|status| status.borrow().clone())
            .filter(|status| !status.is_empty())
            .collect::<Vec<_>>()
            .join("; ")
    }
}
