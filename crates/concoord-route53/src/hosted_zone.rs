//! Chooses the hosted zone, and finds out whether clients would see records in it.
//!
//! Route 53 accepts any record below the name of a zone, even a record for which no resolver will
//! ask that zone:
//!
//! - In a VPC with a private zone for the name, resolvers never ask the public zone.
//! - If NS records delegate the name, resolvers ask the name servers of those records.

use std::{fmt, iter};

use crate::Route53Spec;
use crate::api;
use crate::aws::Aws;

/// The zone that gets the records.
#[derive(Debug)]
pub struct HostedZone {
    /// Such as `Z1D633PJN98FT9`.
    pub id: String,
    name: String,
    /// Why clients may not see records of the domain in this zone, with advice.
    pub obstacle: Option<String>,
}

impl HostedZone {
    /// Returns the zone that the operator has named, or else the public one with the longest name
    /// that the domain ends with.
    pub(crate) async fn find(aws: &Aws, spec: &Route53Spec) -> Result<Self, String> {
        let domain = spec.domain.as_str();
        let mut zone = match &spec.hosted_zone {
            Some(id) => {
                let id = api::zone_id(id);
                Self { name: api::zone_name(aws, &id).await?, id, obstacle: None }
            }
            None => Self::find_public(aws, domain).await?,
        };
        if !ancestors(domain).any(|name| name == zone.name) {
            return Err(format!("it is not in {zone}: name another one with --hosted-zone"));
        }
        // The NS records at the name of the zone are its own.
        for name in ancestors(domain).take_while(|name| *name != zone.name) {
            if zone.obstacle.is_none() && api::has_name_servers(aws, &zone.id, name).await? {
                zone.obstacle = Some(format!(
                    "{zone} delegates {name} to other name servers: use the keys of the account \
                     that hosts that name, or choose another domain"
                ));
            }
        }
        Ok(zone)
    }

    async fn find_public(aws: &Aws, domain: &str) -> Result<Self, String> {
        let mut obstacle = None;
        for name in ancestors(domain) {
            let (private, public) = api::private_and_public_zones(aws, name).await?;
            if obstacle.is_none() && !private.is_empty() {
                obstacle = Some(format!(
                    "the private hosted zone {name} ({}) hides public records from its VPCs: name \
                     the zone that your clients see with --hosted-zone",
                    private.join(", ")
                ));
            }
            match public.as_slice() {
                [] => {}
                [id] => return Ok(Self { id: id.clone(), name: name.into(), obstacle }),
                ids => {
                    return Err(format!(
                        "it has several hosted zones named {name} ({}): name one with --hosted-zone",
                        ids.join(", ")
                    ));
                }
            }
        }
        Err(obstacle.unwrap_or_else(|| {
            format!(
                "it has no public hosted zone for {domain}: create one in the AWS console, or name \
                 one with --hosted-zone"
            )
        }))
    }
}

impl fmt::Display for HostedZone {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the hosted zone {} ({})", self.name, self.id)
    }
}

/// Returns a name and all names above it, the longest first.
fn ancestors(name: &str) -> impl Iterator<Item = &str> {
    iter::successors(Some(name), |name| Some(name.split_once('.')?.1))
}
