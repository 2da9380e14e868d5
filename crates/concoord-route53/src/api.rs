//! The four Route 53 requests that ConCoord sends.
//!
//! Source: "Amazon Route 53 API Reference", version 2013-04-01.

use http::Method;
use quick_xml::{de, se};
use serde::Deserialize;
use serde::de::DeserializeOwned;

use crate::aws::Aws;
use crate::records::{Change, RecordSet};
use crate::refusal::RequestError;

/// Maximum number of pages that are read. Each has 300 records.
const PAGES_MAX: usize = 1000;

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct ListHostedZonesByNameResponse {
    hosted_zones: List<HostedZone>,
}

/// An XML element that contains others of one kind.
#[derive(Deserialize)]
struct List<T> {
    #[serde(rename = "$value", default = "Vec::new")]
    items: Vec<T>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct HostedZone {
    id: String,
    name: String,
    #[serde(default)]
    config: HostedZoneConfig,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct HostedZoneConfig {
    private_zone: bool,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct ListResourceRecordSetsResponse {
    resource_record_sets: List<RecordSet>,
    next_record_name: Option<String>,
    next_record_type: Option<String>,
    next_record_identifier: Option<String>,
}

/// The response to `ChangeResourceRecordSets` and to `GetChange`.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct ChangeResponse {
    change_info: Batch,
}

/// Changes that Route 53 has accepted.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Batch {
    id: String,
    status: String,
}

impl Batch {
    /// Whether all servers of Route 53 answer with the new records.
    pub(crate) fn is_in_sync(&self) -> bool {
        self.status == "INSYNC"
    }
}

/// Returns the id of a hosted zone without the prefix that responses have.
pub(crate) fn zone_id(id: &str) -> String {
    id.trim_start_matches("/hostedzone/").to_owned()
}

/// Returns the ids of the private and of the public hosted zones with this name.
pub(crate) async fn private_and_public_zones(
    aws: &Aws,
    name: &str,
) -> Result<(Vec<String>, Vec<String>), String> {
    let query = [("dnsname", name)];
    let found: ListHostedZonesByNameResponse = get(aws, "hostedzonesbyname", &query).await?;
    // The list begins with this name, and continues with those that follow it.
    let named = found.hosted_zones.items.iter().filter(|it| it.name.trim_end_matches('.') == name);
    let ids = |is_private| {
        let zones = named.clone().filter(|zone| zone.config.private_zone == is_private);
        zones.map(|zone| zone_id(&zone.id)).collect()
    };
    Ok((ids(true), ids(false)))
}

/// Returns the name of a hosted zone, which is that of its first record. `GetHostedZone` would need
/// another permission.
pub(crate) async fn zone_name(aws: &Aws, zone: &str) -> Result<String, String> {
    let first = first_record_set(aws, zone, &[]).await?;
    first.map(|set| set.name).ok_or_else(|| format!("the hosted zone {zone} has no SOA record"))
}

/// Returns whether a hosted zone has NS records with this name.
pub(crate) async fn has_name_servers(aws: &Aws, zone: &str, name: &str) -> Result<bool, String> {
    let first = first_record_set(aws, zone, &[("name", name), ("type", "NS")]).await?;
    Ok(first.is_some_and(|set| set.name == name && set.kind == "NS"))
}

/// Returns the records at `start`, or else those that follow it.
async fn first_record_set(
    aws: &Aws,
    zone: &str,
    start: &[(&str, &str)],
) -> Result<Option<RecordSet>, String> {
    let query = [&[("maxitems", "1")], start].concat();
    let page: ListResourceRecordSetsResponse =
        get(aws, &format!("hostedzone/{zone}/rrset"), &query).await?;
    Ok(page.resource_record_sets.items.into_iter().next().map(RecordSet::normalized))
}

/// Returns the records of the domain and of all names below it.
pub(crate) async fn list_record_sets(
    aws: &Aws,
    zone: &str,
    domain: &str,
) -> Result<Vec<RecordSet>, String> {
    let path = format!("hostedzone/{zone}/rrset");
    let below = format!(".{domain}");
    let mut records = Vec::new();
    let mut start = vec![("name", domain.to_owned())];
    for _ in 0..PAGES_MAX {
        let query: Vec<_> = start.iter().map(|(name, value)| (*name, value.as_str())).collect();
        let page: ListResourceRecordSetsResponse = get(aws, &path, &query).await?;
        records.extend(page.resource_record_sets.items.into_iter().map(RecordSet::normalized));
        // Route 53 sorts names by their labels from the right, so those below the domain follow it.
        // The last page may also hold records of other names.
        let Some(next) = page.next_record_name else { return Ok(records) };
        if !format!(".{next}").trim_end_matches('.').ends_with(&below) {
            return Ok(records);
        }
        start = vec![("name", next)];
        start.extend(page.next_record_type.map(|kind| ("type", kind)));
        start.extend(page.next_record_identifier.map(|identifier| ("identifier", identifier)));
    }
    Err(format!("it has more than {PAGES_MAX} pages of records below {domain}"))
}

/// Applies all of these changes, or none.
pub(crate) async fn change_record_sets(
    aws: &Aws,
    zone: &str,
    comment: &str,
    changes: &[Change],
) -> Result<Batch, RequestError> {
    let changes: Result<String, _> = changes.iter().map(se::to_string).collect();
    let body = format!(
        "<ChangeResourceRecordSetsRequest xmlns=\"https://route53.amazonaws.com/doc/2013-04-01/\">\
         <ChangeBatch><Comment>ConCoord: {comment}</Comment><Changes>{}</Changes></ChangeBatch>\
         </ChangeResourceRecordSetsRequest>",
        changes.map_err(|error| RequestError::Lasting(error.to_string()))?
    );
    let body = aws.request(Method::POST, &format!("hostedzone/{zone}/rrset/"), &[], body).await?;
    Ok(parse::<ChangeResponse>(&body)?.change_info)
}

/// Returns the present state of a batch.
pub(crate) async fn get_change(aws: &Aws, batch: &Batch) -> Result<Batch, RequestError> {
    let path = format!("change/{}", batch.id.trim_start_matches("/change/"));
    Ok(get::<ChangeResponse>(aws, &path, &[]).await?.change_info)
}

async fn get<T: DeserializeOwned>(
    aws: &Aws,
    path: &str,
    query: &[(&str, &str)],
) -> Result<T, RequestError> {
    parse(&aws.request(Method::GET, path, query, String::new()).await?)
}

fn parse<T: DeserializeOwned>(body: &str) -> Result<T, RequestError> {
    de::from_str(body).map_err(|error| {
        RequestError::Lasting(format!(
            "the endpoint is not Route 53 ({error}): check AWS_ENDPOINT_URL and proxies"
        ))
    })
}
