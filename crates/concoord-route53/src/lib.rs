//! Keeps the DNS records of a cluster up to date in Amazon Route 53.
//!
//! ```text
//! ClusterState ─▶ DesiredRecords ─▶ read · compare · one batch ─▶ Route 53
//! ```
//!
//! `docs/design/dns.md` describes the records and the updates.

mod api;
mod aws;
mod endpoint;
mod hosted_zone;
mod published;
mod publisher;
mod records;
mod refusal;

pub use api::Batch;
pub use concoord_aws::{KEY_ID, KeyFile, SECRET_KEY};
pub use hosted_zone::HostedZone;
pub use published::PublishedRecords;
pub use publisher::start;
pub use records::{Change, DesiredRecords, Plan, RecordSet};

/// The records to keep up to date, and their hosted zone.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Route53Spec {
    /// The domain: lower-case ASCII, without a dot at its end.
    pub domain: String,
    /// The id of the hosted zone; by default the public one of the longest name that the domain
    /// ends with.
    pub hosted_zone: Option<String>,
    /// How long resolvers may cache the records, in seconds.
    pub ttl: u32,
}
