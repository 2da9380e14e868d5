//! Copies the keys and the leases of a running etcd.
//!
//! 1. The `Keyspace` advances beyond the revision of the source.
//! 2. It gets the leases, and then the keys of that revision, with all their numbers. The leases
//!    are renewed meanwhile.
//! 3. It advances again, beyond what the source has reached meanwhile. That also ends the watchers
//!    that have connected too early and missed the keys.

use std::collections::BTreeSet;
use std::time::Duration;

use concoord::Value;
use concoord::tokio::Client;
use concoord_core::builtin::keyspace::ENTRY_BYTES_MAX;
use concoord_protocol::interface::INIT;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::api::{
    Empty, KeyValue, LeaseLeasesResponse, LeaseTimeToLiveRequest, LeaseTimeToLiveResponse, Message,
    RangeRequest, RangeResponse, ResponseHeader,
};
use crate::fields::{Fields, Keywords};
use crate::transport::{ClientError, Connection};

/// How long the source may take for an answer.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Bytes after which a call takes no more keys. With the largest key it still fits.
const CALL_FULL_BYTES: usize = 1 << 20;

/// The number of keys in a request to the source doubles up to this, while the answers are small.
const PAGE_KEYS_MAX: i64 = 4096;
const PAGE_BYTES: usize = 8 << 20;

/// How many leases are copied at the same time.
const LEASES_AT_ONCE: usize = 64;

/// What an import has done.
#[derive(Clone, Copy, Debug, Default)]
pub struct Imported {
    /// The number of keys that were copied.
    pub keys: u64,
    /// The number of keys that were not, since their lease had ended.
    pub expired_keys: u64,
    /// The number of leases that were copied.
    pub leases: u64,
    /// The revision of the source that was copied.
    pub copied_revision: i64,
    /// The revision of the source at the end. If it is greater, the copy lacks changes.
    pub source_revision: i64,
    /// The revision of the cluster at the end.
    pub revision: i64,
}

/// Why an import has not finished.
#[derive(Debug, thiserror::Error)]
pub enum ImportError {
    /// Nothing has changed.
    #[error("the cluster has keys or leases already: add --replace to delete them")]
    NotEmpty,
    /// Nothing has changed.
    #[error("that URL belongs to this cluster itself, not to an etcd")]
    SameCluster,
    /// A request to the source has failed.
    #[error("etcd: {0}")]
    Source(#[from] ClientError),
    /// The first request has failed.
    #[error("the connection to etcd has failed ({0}). With TLS it needs https, and perhaps --cert")]
    Unreachable(hyper::Error),
    /// The source has not answered.
    #[error("etcd has not answered within {TIMEOUT:?}")]
    Silent,
    /// The import has stalled for most of the time of a lease.
    #[error("the lease {0:x} has expired during the import: repeat it with --replace")]
    LeaseExpired(i64),
    /// A call has failed.
    #[error(transparent)]
    Target(#[from] concoord::Error),
    /// The source allows larger requests than its default.
    #[error("the key {0:?} and its value take more than {ENTRY_BYTES_MAX} bytes")]
    TooLarge(String),
}

/// Copies the source into the `Keyspace` of a client.
///
/// # Errors
/// See [`ImportError`]. The target may then have a part of the keys.
pub async fn import(
    source: &Connection,
    target: &Client,
    replaces: bool,
) -> Result<Imported, ImportError> {
    let ResponseHeader { revision: copied_revision, cluster_id, .. } =
        header_of(source).await.map_err(|error| {
            if let ImportError::Source(ClientError::Http(cause)) = error {
                ImportError::Unreachable(cause)
            } else {
                error
            }
        })?;
    if target.status().await?.view.is_some_and(|view| view.cluster.0 == cluster_id) {
        return Err(ImportError::SameCluster);
    }
    let call = async |method, keywords: Keywords| target.call(method, &keywords.into()).await;
    let has_keys = call("__len__", Keywords::default()).await? != Value::Int(0);
    if has_keys || !Fields::from(call("leases", Keywords::default()).await?).0.is_empty() {
        if !replaces {
            return Err(ImportError::NotEmpty);
        }
        call(INIT, Keywords::default()).await?;
    }
    let advance = async |past: i64| {
        call("advance", Keywords::default().with("revision", past.saturating_add(1))).await
    };
    advance(copied_revision).await?;
    let (leases, mut renewals) = copy_leases(source, target).await?;
    let mut imported =
        Imported { copied_revision, leases: leases.len() as u64, ..Imported::default() };
    let rest = async {
        copy_keys(source, target, &mut imported).await?;
        imported.source_revision = header_of(source).await?.revision;
        imported.revision = advance(imported.source_revision).await?.to().unwrap_or(0);
        // After a stall, the renewal that would fail may not have run yet.
        check_leases(target, leases).await?;
        Ok(imported)
    };
    tokio::select! {
        biased;
        Some(error) = renewals.join_next() => Err(error.expect("a renewal does not panic")),
        imported = rest => imported,
    }
}

async fn ask<T: Message>(
    source: &Connection,
    method: &str,
    request: impl Message,
) -> Result<T, ImportError> {
    let path = format!("/etcdserverpb.{method}");
    Ok(timeout(TIMEOUT, source.call(&path, request)).await.or(Err(ImportError::Silent))??)
}

/// It asks for all keys, so that a lack of rights shows before anything changes.
async fn header_of(source: &Connection) -> Result<ResponseHeader, ImportError> {
    let all =
        RangeRequest { key: vec![0], range_end: vec![0], count_only: true, ..Default::default() };
    let response: RangeResponse = ask(source, "KV/Range", all).await?;
    Ok(response.header.unwrap_or_default())
}

/// Returns the ids of the copied leases, and the tasks that renew them.
async fn copy_leases(
    source: &Connection,
    target: &Client,
) -> Result<(BTreeSet<i64>, JoinSet<ImportError>), ImportError> {
    let listed: LeaseLeasesResponse = ask(source, "Lease/LeaseLeases", Empty {}).await?;
    let (mut ids, mut renewals) = (BTreeSet::new(), JoinSet::new());
    for group in listed.leases.chunks(LEASES_AT_ONCE) {
        let mut copies: JoinSet<_> =
            group.iter().map(|it| copy_lease(source.clone(), target.clone(), it.id)).collect();
        while let Some(copied) = copies.join_next().await {
            if let Some((id, ttl)) = copied.expect("a copy does not panic")? {
                ids.insert(id);
                renewals.spawn(renew(target.clone(), id, ttl));
            }
        }
    }
    Ok((ids, renewals))
}

/// Fails unless the target has all of these leases.
async fn check_leases(target: &Client, mut unseen: BTreeSet<i64>) -> Result<(), ImportError> {
    while let Some(&first) = unseen.first() {
        let after = Keywords::default().with("after", first.checked_sub(1));
        let Fields(page) = target.call("leases", &after.into()).await?.into();
        for id in page.iter().filter_map(|(id, _)| id.to::<i64>()) {
            unseen.remove(&id);
        }
        if unseen.contains(&first) {
            return Err(ImportError::LeaseExpired(first));
        }
    }
    Ok(())
}

/// Returns the id and the time of the lease, unless it has ended.
async fn copy_lease(
    source: Connection,
    target: Client,
    id: i64,
) -> Result<Option<(i64, Duration)>, ImportError> {
    let request = LeaseTimeToLiveRequest { id, keys: false };
    let lease: LeaseTimeToLiveResponse = ask(&source, "Lease/LeaseTimeToLive", request).await?;
    if lease.ttl < 0 {
        return Ok(None);
    }
    let keywords = Keywords::default().with("ttl", lease.granted_ttl).with("lease", id);
    target.call("grant", &keywords.into()).await?;
    Ok(Some((id, Duration::from_secs(lease.granted_ttl.unsigned_abs()))))
}

/// Renews a lease until that fails. Its holder always has about two thirds of its time to move.
async fn renew(target: Client, id: i64, ttl: Duration) -> ImportError {
    loop {
        sleep(ttl / 3).await;
        let renewed = target.call("renew", &Keywords::default().with("lease", id).into()).await;
        match renewed.map(|fields| Fields::from(fields).int("ttl")) {
            Ok(1..) => {}
            Ok(_) => return ImportError::LeaseExpired(id),
            Err(error) => return error.into(),
        }
    }
}

async fn copy_keys(
    source: &Connection,
    target: &Client,
    imported: &mut Imported,
) -> Result<(), ImportError> {
    let (revision, mut key, mut limit) = (imported.copied_revision, vec![0], 16);
    loop {
        let request =
            RangeRequest { key, range_end: vec![0], revision, limit, ..Default::default() };
        let page: RangeResponse = ask(source, "KV/Range", request).await?;
        let Some(last) = page.kvs.last() else { return Ok(()) };
        key = [&last.key[..], &[0]].concat();
        let is_small = page.kvs.iter().map(KeyValue::memory).sum::<usize>() < PAGE_BYTES;
        limit = if is_small { limit * 2 } else { limit / 2 }.clamp(1, PAGE_KEYS_MAX);

        let mut kvs = page.kvs.into_iter().peekable();
        while kvs.peek().is_some() {
            let (mut entries, mut bytes) = (Vec::new(), 0);
            while let Some(kv) = kvs.next_if(|_| bytes < CALL_FULL_BYTES) {
                if kv.key.len() + kv.value.len() > ENTRY_BYTES_MAX {
                    return Err(ImportError::TooLarge(String::from_utf8_lossy(&kv.key).into()));
                }
                bytes += kv.memory();
                entries.push(kv.into_entry());
            }
            let count = entries.len() as u64;
            let loaded =
                target.call("load", &Keywords::default().with("entries", entries).into()).await;
            let loaded: u64 = loaded?.to().unwrap_or(0);
            imported.keys += loaded;
            imported.expired_keys += count - loaded;
        }
    }
}
