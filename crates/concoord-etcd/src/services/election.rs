//! The services Lock and Election.
//!
//! Each candidate puts the key `NAME/LEASE`. The one with the oldest key leads, and each other one
//! waits for the deletion of the key before its own. Clients that do this themselves, such as
//! `etcdctl lock`, use the same keys.

use concoord_core::builtin::keyspace::prefix_end;

use super::{kv, lease};
use crate::api::{
    CampaignRequest, CampaignResponse, Compare, DELETE, DeleteRangeRequest, Event, HeaderResponse,
    KeyValue, LeaderKey, LeaderRequest, LeaderResponse, LeaseGrantRequest, LockResponse,
    ProclaimRequest, PutRequest, RangeRequest, RangeResponse, RequestOp, TxnRequest, TxnResponse,
    UnlockRequest,
};
use crate::problem::Problem;
use crate::store::Store;
use crate::transport::{Replies, Requests};
use crate::watching::Delivery;

/// The time to live of the lease of a request that names none.
const DEFAULT_TTL_SECONDS: i64 = 60;

/// The `sort_target` and the `target` of a comparison that mean the revision of the creation.
const SORT_BY_CREATION: i32 = 2;
const COMPARE_CREATION: i32 = 1;

pub(crate) async fn lock(store: &Store, request: CampaignRequest) -> Result<LockResponse, Problem> {
    let (leader, revision) = lead(store, request, "mutex: session is expired").await?;
    Ok(LockResponse { header: store.header(revision), key: leader.key })
}

pub(crate) async fn unlock(
    store: &Store,
    request: UnlockRequest,
) -> Result<HeaderResponse, Problem> {
    let request = DeleteRangeRequest { key: request.key, ..Default::default() };
    Ok(HeaderResponse { header: kv::delete_range(store, request).await?.header })
}

pub(crate) async fn campaign(
    store: &Store,
    request: CampaignRequest,
) -> Result<CampaignResponse, Problem> {
    let (leader, revision) = lead(store, request, "election: session is expired").await?;
    Ok(CampaignResponse { header: store.header(revision), leader: Some(leader) })
}

pub(crate) async fn proclaim(
    store: &Store,
    ProclaimRequest { leader, value }: ProclaimRequest,
) -> Result<HeaderResponse, Problem> {
    let leader = required(leader)?;
    let put =
        PutRequest { key: leader.key.clone(), value, lease: leader.lease, ..Default::default() };
    let put = RequestOp { request_put: Some(put), ..Default::default() };
    let TxnResponse { header, succeeded, .. } = if_unchanged(store, leader, put).await?;
    succeeded.then_some(HeaderResponse { header }).ok_or(Problem::Recipe("election: not leader"))
}

pub(crate) async fn resign(
    store: &Store,
    request: ProclaimRequest,
) -> Result<HeaderResponse, Problem> {
    let leader = required(request.leader)?;
    let delete = DeleteRangeRequest { key: leader.key.clone(), ..Default::default() };
    let delete = RequestOp { request_delete_range: Some(delete), ..Default::default() };
    Ok(HeaderResponse { header: if_unchanged(store, leader, delete).await?.header })
}

pub(crate) async fn leader(
    store: &Store,
    request: LeaderRequest,
) -> Result<LeaderResponse, Problem> {
    let RangeResponse { header, mut kvs, .. } = kv::range(store, candidates(&request.name)).await?;
    let kv = kvs.pop().ok_or(Problem::Recipe("election: no leader"))?;
    Ok(LeaderResponse { header, kv: Some(kv) })
}

/// Sends each leader, and each value that it proclaims.
pub(crate) async fn observe(
    store: &Store,
    mut requests: Requests,
    replies: &Replies,
) -> Result<(), Problem> {
    let all = candidates(&requests.single::<LeaderRequest>().await?.name);
    let send = async |revision, kv| {
        replies.send(&LeaderResponse { header: store.header(revision), kv: Some(kv) }).await;
    };
    loop {
        let (first, revision) = first_of(store, all.clone()).await?;
        let Some(leader) = first else {
            follow(store, (&all.key, &all.range_end), revision, async |_| false).await?;
            continue;
        };
        let key = leader.key.clone();
        send(revision, leader).await;
        let proclaimed = async |event: Event| {
            let Some(kv) = event.kv.filter(|_| event.kind != DELETE) else { return false };
            send(kv.mod_revision, kv).await;
            true
        };
        follow(store, (&key, &[]), revision, proclaimed).await?;
    }
}

/// Becomes a candidate, and waits to lead. Returns the key, and a revision at which it has led.
async fn lead(
    store: &Store,
    CampaignRequest { name, mut lease, value }: CampaignRequest,
    expired: &'static str,
) -> Result<(LeaderKey, i64), Problem> {
    let all = candidates(&name);
    store.caller.write.check(&all.key, &all.range_end)?;
    if lease == 0 {
        lease =
            lease::grant(store, LeaseGrantRequest { ttl: DEFAULT_TTL_SECONDS, id: 0 }).await?.id;
    }
    let key = [&all.key, format!("{lease:x}").as_bytes()].concat();
    let leader = LeaderKey { name, key, rev: 0, lease };
    let mut candidacy = Candidacy { store, key: Some(leader.key.clone()) };
    let rev = enter(store, &leader, value).await?;
    loop {
        // The newest key up to our own is ours, unless that has expired.
        let newest = RangeRequest { max_create_revision: rev, limit: 2, ..all.clone() };
        let found = kv::range(store, RangeRequest { sort_order: kv::DESCEND, ..newest }).await?;
        let revision = found.header.map_or(0, |header| header.revision);
        if !found.kvs.iter().any(|kv| kv.key == leader.key) {
            return Err(Problem::Recipe(expired));
        }
        let Some(before) = found.kvs.iter().find(|kv| kv.key != leader.key) else {
            candidacy.key = None;
            return Ok((LeaderKey { rev, ..leader }, revision));
        };
        follow(store, (&before.key, &[]), revision, async |event| event.kind != DELETE).await?;
    }
}

/// Creates the key of a candidate, or gives it a value. Returns the revision of its creation.
async fn enter(store: &Store, leader: &LeaderKey, value: Vec<u8>) -> Result<i64, Problem> {
    let (key, lease) = (leader.key.clone(), leader.lease);
    let own = RangeRequest { key: key.clone(), ..Default::default() };
    let same_value =
        Compare { target: 3, key: key.clone(), value: value.clone(), ..Default::default() };
    let put = PutRequest { key, value, lease, ..Default::default() };
    let put = RequestOp { request_put: Some(put), ..Default::default() };
    let get = RequestOp { request_range: Some(own), ..Default::default() };
    let (success, failure) = (vec![get.clone()], vec![put, get]);
    let mut result =
        kv::txn(store, TxnRequest { compare: vec![same_value], success, failure }).await?;
    let own = result.responses.pop().and_then(|response| response.response_range?.kvs.pop());
    Ok(own.map_or(0, |kv| kv.create_revision))
}

/// Deletes the key of a candidate whose request ends before it leads.
struct Candidacy<'a> {
    store: &'a Store,
    key: Option<Vec<u8>>,
}

impl Drop for Candidacy<'_> {
    fn drop(&mut self) {
        let (store, Some(key)) = (self.store.clone(), self.key.take()) else { return };
        // If this fails, the key ends with its lease.
        tokio::task::spawn_local(async move { unlock(&store, UnlockRequest { key }).await });
    }
}

/// Returns the request for the oldest key of an election.
fn candidates(name: &[u8]) -> RangeRequest {
    let key = [name, b"/"].concat();
    let range_end = prefix_end(&key);
    RangeRequest { key, range_end, limit: 1, sort_target: SORT_BY_CREATION, ..Default::default() }
}

async fn first_of(
    store: &Store,
    request: RangeRequest,
) -> Result<(Option<KeyValue>, i64), Problem> {
    let RangeResponse { header, mut kvs, .. } = kv::range(store, request).await?;
    Ok((kvs.pop(), header.map_or(0, |header| header.revision)))
}

/// Passes the changes of keys after a revision to `continues`, until that returns false or they are
/// compacted.
async fn follow(
    store: &Store,
    keys: (&[u8], &[u8]),
    revision: i64,
    continues: impl AsyncFn(Event) -> bool,
) -> Result<(), Problem> {
    let mut watchers = store.watchers();
    watchers.add(0, keys, revision + 1, revision)?;
    loop {
        watchers.due().await?;
        let Some((_, Delivery::Events(events, _))) = watchers.take().await? else { return Ok(()) };
        for event in events {
            if !continues(event).await {
                return Ok(());
            }
        }
    }
}

async fn if_unchanged(
    store: &Store,
    LeaderKey { key, rev, .. }: LeaderKey,
    request: RequestOp,
) -> Result<TxnResponse, Problem> {
    let same =
        Compare { target: COMPARE_CREATION, key, create_revision: rev, ..Default::default() };
    kv::txn(store, TxnRequest { compare: vec![same], success: vec![request], failure: vec![] })
        .await
}

fn required(leader: Option<LeaderKey>) -> Result<LeaderKey, Problem> {
    leader.ok_or(Problem::Recipe("\"leader\" field must be provided"))
}
