//! The cluster that the gateway serves.
//!
//! A restored cluster has a new id. Clients refuse it, since they hold state of the old one. The
//! gateway has only sessions, which end, so it follows. But it never serves two clusters at once: it
//! stays with the old one while a member of that answers. Nor does it follow a new cluster, whose
//! fencing tokens start again.

use std::cell::{Cell, RefCell};
use std::time::Duration;

use concoord::tokio::status_of;
use concoord::{Bootstrap, Error};
use concoord_protocol::view::{ClusterId, View};
use tokio::task::JoinSet;

use crate::problem::{Problem, ProblemKind};

/// How long a member of the old cluster may take to show that it still runs.
const STATUS_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(crate) struct KnownCluster {
    /// The last view that the gateway has seen when it connected.
    view: RefCell<Option<View>>,
    /// The last other cluster that was new. Its epoch rises, too, if a member continues alone.
    new: Cell<Option<ClusterId>>,
}

impl KnownCluster {
    /// Makes the cluster of this view the served one, if it is the first, or may replace that.
    pub(crate) async fn follow(&self, found: View, bootstrap: &Bootstrap) -> Result<(), Problem> {
        let known = self.view.borrow().clone();
        if let Some(old) = known.filter(|it| it.cluster != found.cluster) {
            // A restore always raises the epoch.
            if found.recovery_epoch == 0 {
                self.new.set(Some(found.cluster));
            }
            if is_running(&old, bootstrap).await {
                return Err(two_clusters(old.cluster, found.cluster));
            }
            if self.new.get() == Some(found.cluster) {
                return Err(ProblemKind::Unavailable.with(format!(
                    "cluster {} is new, and lacks the data of cluster {}: restart the gateway to \
                     serve it",
                    found.cluster, old.cluster
                )));
            }
            tracing::warn!("cluster {} has replaced cluster {}", found.cluster, old.cluster);
        }
        self.view.replace(Some(found));
        Ok(())
    }
}

async fn is_running(view: &View, bootstrap: &Bootstrap) -> bool {
    let members = view.members.iter().map(|(member, _)| bootstrap.with_address(&member.address));
    let requests: JoinSet<_> = members.map(|it| status_of(it, STATUS_TIMEOUT)).collect();
    requests.join_all().await.into_iter().any(|answer| match answer {
        Ok(status) => status.view.is_some_and(|it| it.cluster == view.cluster),
        // A member that has another key runs, too.
        Err(error) => matches!(error, Error::Denied(_)),
    })
}

pub(crate) fn two_clusters(own: ClusterId, found: ClusterId) -> Problem {
    ProblemKind::Unavailable.with(format!(
        "a replica belongs to cluster {found}, and this gateway to {own}: stop the replicas of one \
         of them, or correct --boot"
    ))
}
