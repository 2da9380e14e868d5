//! The publishers of the cluster's DNS records: the name server and Amazon Route 53. Each receives
//! changes of the cluster through a watch channel, and the replica never waits for it.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use concoord_dns::ClusterState;
use concoord_protocol::address::Address;
use concoord_protocol::message::Status;
use concoord_protocol::view::View;
use tokio::sync::watch;

use crate::node::config::ReplicaConfig;
use crate::task::Task;

/// How often the names of members are resolved, and how long that may take.
const RESOLVE_INTERVAL: Duration = Duration::from_secs(2);

type ResolvedName = watch::Receiver<Option<SocketAddr>>;

/// The publishers of one replica. They continue when the replica has to join again.
pub(crate) struct DnsPublishers {
    /// The domain that the replica answers DNS queries for. Its peers learn it.
    pub(crate) domain: Option<String>,
    cluster: watch::Sender<ClusterState>,
    /// The status of each publisher, as a sentence for operators; empty if there is nothing to
    /// report.
    statuses: Vec<watch::Receiver<String>>,
    /// For each name that a member advertises: its last IP address, and the task that resolves it.
    names: RefCell<BTreeMap<Address, (ResolvedName, Task)>>,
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
        #[cfg(feature = "route53")]
        if let Some(spec) = config.route53.take() {
            statuses.push(concoord_route53::start(spec, cluster.subscribe())?);
        }
        Ok(Self { domain, cluster, statuses, names: RefCell::default() })
    }

    /// Sends the state of the cluster to the publishers if it has changed. The status may lack its
    /// digest.
    pub(crate) fn publish(&self, status: impl FnOnce() -> Status) {
        if self.statuses.is_empty() {
            return;
        }
        let mut new = ClusterState::from(status());
        if let Some(view) = &mut new.view {
            self.replace_names(view);
        }
        self.cluster.send_if_modified(|state| {
            let is_new = *state != new;
            *state = new;
            is_new
        });
    }

    /// Replaces the names of members by their IP addresses, as far as these are known.
    fn replace_names(&self, view: &mut View) {
        let mut names = self.names.borrow_mut();
        names.retain(|name, _| view.has_member_at(name));
        for (member, _) in view.members.iter_mut().filter(|(it, _)| it.address.as_ip().is_none()) {
            let (resolved, _) =
                names.entry(member.address.clone()).or_insert_with_key(keep_resolving);
            if let Some(address) = *resolved.borrow() {
                member.address = address.into();
            }
        }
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

fn keep_resolving(name: &Address) -> (ResolvedName, Task) {
    let name = name.clone();
    let (resolved_tx, resolved_rx) = watch::channel(None);
    let task = Task::spawn(async move {
        loop {
            if let Ok(address) = concoord::tokio::resolve(&name, RESOLVE_INTERVAL).await {
                resolved_tx.send_replace(Some(address));
            }
            tokio::time::sleep(RESOLVE_INTERVAL).await;
        }
    });
    (resolved_rx, task)
}
