//! The services Lock and Election.
//!
//! Each candidate puts the key `NAME/LEASE`. The one with the oldest key leads, and each other one
//! waits for the deletion of the key before its own. Clients that do this themselves, such as
//! `etcdctl lock`, use the same keys.

use concoord_core::builtin::keyspace::prefix_end;
use tokio::task::spawn_local;

use super::{kv, lease};
use crate::api::{
    CampaignRequest, CampaignResponse, Compare, DELETE, DeleteRangeRequest, Event, HeaderResponse,
    KeyValue, LeaderKey, LeaderRequest, LeaderResponse, LeaseGrantRequest, LockResponse,
    ProclaimRequest, PutRequest, RangeRequest, RangeResponse, RequestOp, TxnRequest, TxnResponse,
    UnlockRequest, WatchCreateRequest,
};
use crate::problem::Problem;
use crate::store::Store;
use crate::transport::{Replies, Requests};
use crate::watching::Delivery;

/// The time to live of the lease of a request that names none.
const DEFAULT_TTL_SECONDS: i64 = 60;

/// The `sort_target` and the `target`s of a comparison that mean the revisions of a key.
const SORT_BY_CREATION: i32 = 2;
const COMPARE_CREATION: i32 = 1;
const COMPARE_CHANGE: i32 = 2;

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
    let (leader, _) = lead(store, request, "election: session is expired").await?;
    Ok(CampaignResponse { header: store.header(leader.rev), leader: Some(leader) })
}

pub(crate) async fn proclaim(
    store: &Store,
    ProclaimRequest { leader, value }: ProclaimRequest,
) -> Result<HeaderResponse, Problem> {
    let leader = required(leader)?;
    let put =
        PutRequest { key: leader.key.clone(), value, lease: leader.lease, ..Default::default() };
    let put = RequestOp { request_put: Some(put), ..Default::default() };
    let txn =
        TxnRequest { compare: vec![is_candidate(leader)], success: vec![put], failure: vec![] };
    let TxnResponse { header, succeeded, .. } = kv::txn(store, txn).await?;
    succeeded
        .then_some(HeaderResponse { header })
        .ok_or_else(|| Problem::Recipe("election: not leader".into()))
}

pub(crate) async fn resign(
    store: &Store,
    request: ProclaimRequest,
) -> Result<HeaderResponse, Problem> {
    let own = is_candidate(required(request.leader)?);
    let key = own.key.clone();
    Ok(HeaderResponse { header: delete_if(store, vec![own], key).await?.header })
}

pub(crate) async fn leader(
    store: &Store,
    request: LeaderRequest,
) -> Result<LeaderResponse, Problem> {
    let RangeResponse { header, mut kvs, .. } = kv::range(store, candidates(&request.name)).await?;
    let kv = kvs.pop().ok_or_else(|| Problem::Recipe("election: no leader".into()))?;
    Ok(LeaderResponse { header, kv: Some(kv) })
}

/// Streams the leader of an election, and each value that the leader proclaims. When that leader is
/// gone, the stream continues with the current leader. So it skips any leader that has come and
/// gone in between.
pub(crate) async fn observe(
    store: &Store,
    mut requests: Requests,
    replies: &Replies,
) -> Result<(), Problem> {
    let all = candidates(&requests.single::<LeaderRequest>().await?.name);
    let send = async |revision, kv| {
        replies.send(LeaderResponse { header: store.header(revision), kv: Some(kv) }).await
    };
    loop {
        let (mut first, mut revision) = first_of(store, all.clone()).await?;
        if first.is_none() {
            // The next change creates the only candidate, which may resign before another read.
            let created = async |event: Event| {
                first = event.kv;
                Ok(false)
            };
            follow(store, (&all.key, &all.range_end), revision, created).await?;
            revision = first.as_ref().map_or(revision, |kv| kv.mod_revision);
        }
        let Some(leader) = first else { continue };
        let key = leader.key.clone();
        send(revision, leader).await?;
        let proclaimed = async |event: Event| {
            let Some(kv) = event.kv.filter(|_| event.kind != DELETE) else { return Ok(false) };
            send(kv.mod_revision, kv).await.map(|()| true)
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
    // In a task of its own, so that the key is deleted also if the client leaves meanwhile.
    let entering = spawn_local(Candidacy::enter(
        store.clone(),
        PutRequest { key, value, lease, ..Default::default() },
    ));
    let mut candidacy = entering.await.expect("a request does not panic")?;
    let (key, rev) = (candidacy.own.key.clone(), candidacy.own.create_revision);
    loop {
        // The newest key up to our own is ours, unless that has expired.
        let newest =
            RangeRequest { max_create_revision: rev, limit: 2, keys_only: true, ..all.clone() };
        let found = kv::range(store, RangeRequest { sort_order: kv::DESCEND, ..newest }).await?;
        let revision = found.header.map_or(0, |header| header.revision);
        if !found.kvs.iter().any(|kv| kv.key == key) {
            return Err(Problem::Recipe(expired.into()));
        }
        let before = found.kvs.iter().find(|kv| kv.key != key);
        candidacy.waits_for(before);
        let Some(before) = before else {
            return Ok((LeaderKey { name, key, rev, lease }, revision));
        };
        follow(store, (&before.key, &[]), revision, async |event| Ok(event.kind != DELETE)).await?;
    }
}

/// Deletes the key of a request that ends before it leads.
///
/// The client may have repeated the request at another replica, and lead there with the same key.
/// So each request writes the key, and deletes it only if no other has written it since. If it has
/// not created the key, an earlier request may lead as well, unless the key before it still exists.
struct Candidacy {
    store: Store,
    own: KeyValue,
    /// What must hold for the deletion; empty if there must be none.
    conditions: Vec<Compare>,
}

impl Candidacy {
    async fn enter(store: Store, put: PutRequest) -> Result<Self, Problem> {
        let own = RangeRequest { key: put.key.clone(), ..Default::default() };
        let success = vec![
            RequestOp { request_put: Some(put), ..Default::default() },
            RequestOp { request_range: Some(own), ..Default::default() },
        ];
        let mut result = kv::txn(&store, TxnRequest { success, ..Default::default() }).await?;
        let own =
            result.responses.pop().and_then(|it| it.response_range?.kvs.pop()).unwrap_or_default();
        let conditions = Vec::from_iter((own.version == 1).then(|| is_unchanged(&own)));
        Ok(Self { store, own, conditions })
    }

    fn waits_for(&mut self, before: Option<&KeyValue>) {
        self.conditions.clear();
        if let Some(before) = before {
            let (key, rev) = (before.key.clone(), before.create_revision);
            let still_waits = is_candidate(LeaderKey { key, rev, ..Default::default() });
            self.conditions.push(is_unchanged(&self.own));
            self.conditions.extend((self.own.version > 1).then_some(still_waits));
        }
    }
}

impl Drop for Candidacy {
    fn drop(&mut self) {
        let (store, conditions) = (self.store.clone(), std::mem::take(&mut self.conditions));
        if !conditions.is_empty() {
            let key = std::mem::take(&mut self.own.key);
            // If this fails, the key ends with its lease.
            spawn_local(async move { delete_if(&store, conditions, key).await });
        }
    }
}

fn is_unchanged(&KeyValue { ref key, mod_revision, .. }: &KeyValue) -> Compare {
    Compare { target: COMPARE_CHANGE, key: key.clone(), mod_revision, ..Default::default() }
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
    mut continues: impl AsyncFnMut(Event) -> Result<bool, Problem>,
) -> Result<(), Problem> {
    let mut watchers = store.watchers();
    let (key, range_end) = (keys.0.into(), keys.1.into());
    let request =
        WatchCreateRequest { key, range_end, start_revision: revision + 1, ..Default::default() };
    watchers.add(0, &request, revision)?;
    loop {
        watchers.due().await?;
        let Some((_, Delivery::Events(events, _))) = watchers.take().await? else { return Ok(()) };
        let _charge = store.answers.count(events.iter().map(Event::memory).sum());
        for event in events {
            if !continues(event).await? {
                return Ok(());
            }
        }
    }
}

/// Returns the comparison that holds while a candidate has its key.
fn is_candidate(LeaderKey { key, rev, .. }: LeaderKey) -> Compare {
    Compare { target: COMPARE_CREATION, key, create_revision: rev, ..Default::default() }
}

async fn delete_if(
    store: &Store,
    compare: Vec<Compare>,
    key: Vec<u8>,
) -> Result<TxnResponse, Problem> {
    let request_delete_range = Some(DeleteRangeRequest { key, ..Default::default() });
    let success = vec![RequestOp { request_delete_range, ..Default::default() }];
    kv::txn(store, TxnRequest { compare, success, failure: Vec::new() }).await
}

fn required(leader: Option<LeaderKey>) -> Result<LeaderKey, Problem> {
    leader.ok_or_else(|| Problem::Recipe("\"leader\" field must be provided".into()))
}
