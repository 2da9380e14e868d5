//! Reads the records of a domain, decides whether they may be replaced, and changes them. Replicas
//! and the command `concoord route53` both use this.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use crate::Route53Spec;
use crate::api::{self, Batch};
use crate::aws::Aws;
use crate::hosted_zone::HostedZone;
use crate::records::{self, Change, DesiredRecords, Plan, RecordSet, RecordsVersion};
use crate::refusal::RequestError;

/// How often Route 53 is asked whether all of its servers have a batch.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The records that Route 53 had for a domain when they were read. Errors are sentences for
/// operators.
#[derive(Debug)]
pub struct PublishedRecords {
    /// The zone that has them.
    pub zone: HostedZone,
    pub(crate) version: Option<RecordsVersion>,
    sets: Vec<RecordSet>,
    spec: Route53Spec,
    aws: Aws,
}

impl PublishedRecords {
    /// Finds the keys and the hosted zone, and reads the records.
    pub async fn read(spec: &Route53Spec) -> Result<Self, String> {
        let aws = Aws::new().await?;
        let zone = HostedZone::find(&aws, spec).await?;
        let sets = api::list_record_sets(&aws, &zone.id, &spec.domain).await?;
        let version = RecordsVersion::find(&spec.domain, &sets);
        Ok(Self { zone, version, sets, spec: spec.clone(), aws })
    }

    /// Describes the view that ConCoord wrote them for; `None` if it has written none.
    #[must_use]
    pub fn written_by(&self) -> Option<String> {
        let text = records::version_text(&self.spec.domain, &self.sets)?;
        Some(self.version.as_ref().map_or_else(|| text.to_owned(), ToString::to_string))
    }

    /// Compares them with the desired records.
    #[must_use]
    pub fn plan(&self, desired: &DesiredRecords) -> Plan {
        desired.plan(&self.spec, &self.sets)
    }

    /// Returns the changes that delete ConCoord's records; `None` if it has written none.
    #[must_use]
    pub fn removal(&self) -> Option<Vec<Change>> {
        self.written_by().map(|_| records::removal(&self.spec.domain, &self.sets))
    }

    /// Fails if the desired records must not replace these. Returns a warning if another cluster
    /// wrote them.
    pub fn check_replacement(&self, desired: &DesiredRecords) -> Result<Option<String>, String> {
        let Self { zone, version, sets, spec: Route53Spec { domain, .. }, .. } = self;
        // Records that this cluster has written before must not go stale: some clients may use them.
        let is_in_use = version.as_ref().is_some_and(|it| it.cluster == desired.version.cluster);
        if let Some(obstacle) = zone.obstacle.as_ref().filter(|_| !is_in_use) {
            return Err(obstacle.clone());
        }
        desired.check_ownership(domain, sets).map_err(|it| format!("in {zone}, {it}"))?;
        match version {
            Some(published) if desired.version.is_older_than(published) => {
                Err(format!("it has the records of a later leader ({published})"))
            }
            Some(published) if published.is_fork_of(&desired.version) => Ok(Some(format!(
                "{domain} in Route 53 has the records of another fork of this cluster \
                 ({published}): stop the replicas of one fork"
            ))),
            Some(published) if !is_in_use => Ok(Some(format!(
                "{domain} in Route 53 has the records of another cluster ({published}): if it is \
                 still running, use a domain of its own for each cluster"
            ))),
            Some(_) | None => Ok(None),
        }
    }

    /// Fails if the keys may not change the zone. It asks to delete a record that does not exist:
    /// Route 53 checks the permission before it refuses that.
    pub async fn check_permission(&self) -> Result<(), String> {
        let changes = [records::impossible_change(&self.spec.domain)];
        match api::change_record_sets(&self.aws, &self.zone.id, "check", &changes).await {
            Ok(_) | Err(RequestError::InvalidBatch(_)) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    /// Applies all of these changes, or none. The comment appears in the logs of AWS.
    pub async fn change(&self, comment: &str, changes: &[Change]) -> Result<Batch, String> {
        Ok(api::change_record_sets(&self.aws, &self.zone.id, comment, changes).await?)
    }

    /// Waits until all servers of Route 53 have a batch. Returns false if they don't within `limit`.
    pub async fn wait_for(&self, mut batch: Batch, limit: Duration) -> Result<bool, String> {
        let start = Instant::now();
        while !batch.is_in_sync() && start.elapsed() < limit {
            sleep(POLL_INTERVAL.min(limit.saturating_sub(start.elapsed()))).await;
            match api::get_change(&self.aws, &batch).await {
                Ok(now) => batch = now,
                Err(RequestError::Temporary(_)) => {}
                Err(error) => return Err(error.into()),
            }
        }
        Ok(batch.is_in_sync())
    }
}
