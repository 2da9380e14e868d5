//! `concoord route53`: compares, writes or deletes the records of a domain in Amazon Route 53.

use std::time::Duration;

use concoord_dns::{ClusterState, parse_domain};
use concoord_route53::{Change, DesiredRecords, Plan, PublishedRecords, Route53Spec};
use serde_json::{Value, json};
use tokio::time::timeout;

use crate::commands::dns::status_with_addresses;
use crate::exit::{EXIT_CODES, Exit, Failure};
use crate::member_statuses::reason;
use crate::options::cluster::ClusterOptions;
use crate::options::dns::{DNS_TTL, ttl};
use crate::options::parse::seconds;
use crate::output::{note, say, say_json};
use crate::runtime::runtime;

#[derive(Debug, clap::Subcommand)]
pub(crate) enum Command {
    /// Compare the records with the cluster, and test whether the keys may change them
    Check(ClusterAndDomain),
    /// Write the records of the cluster now
    Sync(ClusterAndDomain),
    /// Delete the records of a cluster that is gone
    Clean(DomainOptions),
}

#[derive(Debug, clap::Args)]
pub(crate) struct ClusterAndDomain {
    #[command(flatten)]
    cluster: ClusterOptions,
    /// How long resolvers may cache the records; must be the same as at the replicas
    #[arg(long, value_name = "DURATION", value_parser = ttl(), default_value_t = DNS_TTL)]
    dns_ttl: u32,
    #[command(flatten)]
    domain: DomainOptions,
}

#[derive(Debug, clap::Args)]
#[command(after_long_help = EXIT_CODES)]
pub(crate) struct DomainOptions {
    /// The domain
    #[arg(short = 'n', long, value_name = "DOMAIN", value_parser = parse_domain)]
    domainname: String,
    /// Id of the hosted zone [default: the public zone that contains the domain]
    #[arg(long, value_name = "ID")]
    hosted_zone: Option<String>,
    /// How long to wait until all servers of Route 53 have a change; for `check`, for the records
    #[arg(long, value_name = "DURATION", value_parser = seconds, default_value = "120s")]
    timeout: Duration,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

pub(crate) fn run(command: &Command) -> Result<(), Failure> {
    let runtime = runtime()?;
    let result = match command {
        Command::Check(options) => runtime.block_on(check(options, &options.desired()?)),
        Command::Sync(options) => runtime.block_on(sync(options, &options.desired()?)),
        Command::Clean(options) => runtime.block_on(clean(options)),
    };
    // A name lookup may hang. Don't wait for it.
    runtime.shutdown_background();
    result
}

impl ClusterAndDomain {
    fn desired(&self) -> Result<DesiredRecords, Failure> {
        let status = status_with_addresses(&self.cluster)?;
        let not_ready = Failure::new(Exit::NotReady, reason(&status));
        let spec = self.domain.spec(self.dns_ttl);
        DesiredRecords::new(&ClusterState::from(status), &spec).ok_or(not_ready)
    }
}

impl DomainOptions {
    fn spec(&self, ttl: u32) -> Route53Spec {
        Route53Spec { domain: self.domainname.clone(), hosted_zone: self.hosted_zone.clone(), ttl }
    }

    async fn read(&self, ttl: u32) -> Result<PublishedRecords, Failure> {
        PublishedRecords::read(&self.spec(ttl)).await.map_err(|why| self.failure(&why))
    }

    fn failure(&self, why: &str) -> Failure {
        Failure::failed(format!("{} in Route 53: {why}", self.domainname))
    }

    /// Fails if a plan can't give Route 53 all desired records.
    fn check_complete(&self, plan: &Plan) -> Result<(), Failure> {
        plan.omitted().map_or(Ok(()), |it| Err(self.failure(&format!("can't write {it}"))))
    }

    /// Fails if the desired records must not be written. Prints warnings.
    fn check_replacement(
        &self,
        published: &PublishedRecords,
        desired: &DesiredRecords,
    ) -> Result<(), Failure> {
        let warning = published.check_replacement(desired).map_err(|why| self.failure(&why))?;
        warning
            .iter()
            .chain(&published.zone.obstacle)
            .for_each(|it| note(format!("concoord: {it}")));
        Ok(())
    }
}

async fn check(options: &ClusterAndDomain, desired: &DesiredRecords) -> Result<(), Failure> {
    let ClusterAndDomain { dns_ttl, domain: options, .. } = options;
    let late = |_| options.failure(&format!("no records within {:?}", options.timeout));
    let published = timeout(options.timeout, options.read(*dns_ttl)).await.map_err(late)??;
    let plan = published.plan(desired);
    let permission = published.check_permission().await;
    if options.json {
        say_json(&json!({
            "domain": options.domainname,
            "zone": published.zone.id,
            "written_by": published.written_by(),
            "current": plan.changes.is_empty() && plan.omitted().is_none(),
            "changes": to_json(&plan.changes),
            "may_change": permission.is_ok(),
        }));
    } else {
        let written_by = published.written_by().unwrap_or_else(|| "no records of ConCoord".into());
        say(format!("{} in {}: {written_by}", options.domainname, published.zone));
        say_changes(&plan.changes);
    }
    permission.map_err(|why| options.failure(&why))?;
    options.check_replacement(&published, desired)?;
    options.check_complete(&plan)?;
    if !plan.changes.is_empty() {
        return Err(options.failure(
            "the DNS records don't match the cluster: `concoord route53 sync` changes them, and \
             so does a replica with -r",
        ));
    }
    note("The DNS records match the cluster, and the AWS keys may change them.");
    Ok(())
}

async fn sync(options: &ClusterAndDomain, desired: &DesiredRecords) -> Result<(), Failure> {
    let ClusterAndDomain { dns_ttl, domain: options, .. } = options;
    let published = options.read(*dns_ttl).await?;
    options.check_replacement(&published, desired)?;
    let plan = published.plan(desired);
    apply(options, &published, "sync", &plan.changes).await?;
    options.check_complete(&plan)
}

async fn clean(options: &DomainOptions) -> Result<(), Failure> {
    let published = options.read(DNS_TTL).await?;
    let changes = published.removal().ok_or_else(|| {
        let text =
            format!("{} has no records of ConCoord in {}", options.domainname, published.zone);
        Failure::new(Exit::Refused, text)
    })?;
    apply(options, &published, "clean", &changes).await?;
    note("Replicas with -r that still run will write the records again.");
    Ok(())
}

/// Sends the changes, waits until all servers of Route 53 have them, and prints them.
async fn apply(
    options: &DomainOptions,
    published: &PublishedRecords,
    comment: &str,
    changes: &[Change],
) -> Result<(), Failure> {
    let in_sync = if changes.is_empty() {
        Ok(true)
    } else {
        let batch =
            published.change(comment, changes).await.map_err(|why| options.failure(&why))?;
        published.wait_for(batch, options.timeout).await
    };
    if options.json {
        say_json(&json!({ "changes": to_json(changes), "in_sync": in_sync == Ok(true) }));
    } else {
        say_changes(changes);
    }
    note(match in_sync {
        Ok(true) if changes.is_empty() => "Nothing was changed.",
        Ok(true) => "All servers of Route 53 have the change.",
        Ok(false) => "Route 53 has accepted the change. Some of its servers will have it later.",
        Err(why) => {
            return Err(
                options.failure(&format!("the change is made, but waiting for it failed: {why}"))
            );
        }
    });
    Ok(())
}

fn say_changes(changes: &[Change]) {
    for change in changes {
        say(change.to_string());
    }
}

fn to_json(changes: &[Change]) -> Value {
    let changes = changes.iter().map(|Change { action, resource_record_set: set }| {
        let values = Value::from_iter(set.values());
        json!({ "action": action, "name": set.name, "type": set.kind, "ttl": set.ttl, "values": values })
    });
    changes.collect()
}
