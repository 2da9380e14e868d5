//! Tokens and their rights. `test_etcd.py` tests certificates.

use concoord_etcd::api::{
    CampaignRequest, CompactionRequest, Compare, DeleteRangeRequest, Empty, GrantRoleRequest,
    HeaderResponse, LeaseId, LeaseTimeToLiveRequest, PutRequest, RangeRequest, RequestOp,
    RoleRequest, TxnRequest, UserRequest, WatchCreateRequest,
};
use concoord_test::{SOON, until};
use tokio::time::timeout;
use tokio_stream::wrappers::UnboundedReceiverStream;

use super::{Etcd, all_keys, put_request, single, start};
use crate::processes::{Host, concoord};
use crate::tls_stream::KEYS;

const DENIED: &str = "etcdserver: permission denied";
const NO_IDENTITY: &str = "etcdserver: user name is empty";

pub(super) async fn with_token(etcd: &Etcd, name: &str, rights: &[&str]) -> Etcd {
    // The clusters of all tests share a key file. No cluster uses the copy, so the token needs no -b.
    let folder = tempfile::tempdir().unwrap();
    let keys = folder.path().join("keys");
    std::fs::copy(KEYS.path(), &keys).unwrap();
    let mut create = concoord(&[&["key", "client", name], rights].concat());
    let token = create.arg("--key").arg(keys).output().unwrap().stdout;
    let mut etcd = etcd.clone();
    etcd.connection.authenticate("any", str::from_utf8(&token).unwrap()).await.unwrap();
    etcd
}

#[tokio::test]
async fn rights_hold_in_nested_transactions_watches_and_locks() {
    let (replica, address) = start(&Host::new(), 2379, &[]);
    let stranger = Etcd::connect(address).await;
    assert_eq!(stranger.range("a/1", "").await.unwrap_err(), NO_IDENTITY);
    assert!(stranger.clone().connection.authenticate("root", "guess").await.is_err());
    let rights = ["--write-keys", "a/", "--read-keys", "r/", "--call", "b*"];
    let etcd = with_token(&stranger, "app", &rights).await;
    etcd.put("a/1", "").await;
    etcd.range("r/", "r0").await.unwrap();
    assert_eq!(etcd.range("a/", "r0").await.unwrap_err(), DENIED);
    for key in ["r/1", "b", "a"] {
        assert_eq!(etcd.try_put(key, "", 0).await.unwrap_err(), DENIED);
    }

    let txn = |txn| RequestOp { request_txn: Some(txn), ..Default::default() };
    let range = RangeRequest { key: "b".into(), ..Default::default() };
    let delete = DeleteRangeRequest { key: "a/".into(), range_end: vec![0], prev_kv: false };
    let compare = vec![Compare { key: "b".into(), ..Default::default() }];
    for forbidden in [
        put_request("r/1"),
        RequestOp { request_range: Some(range), ..Default::default() },
        RequestOp { request_delete_range: Some(delete), ..Default::default() },
        txn(TxnRequest { compare, ..Default::default() }),
    ] {
        let nested = txn(TxnRequest { failure: vec![forbidden], ..Default::default() });
        assert_eq!(etcd.txn(vec![put_request("a/2"), nested]).await.unwrap_err(), DENIED);
    }
    assert_eq!(etcd.range("a/", "a0").await.unwrap().count, 1);

    let mut watch = etcd.stream().await;
    assert!(watch.create(all_keys()).await.cancel_reason.ends_with(DENIED));
    assert!(
        !watch
            .create(WatchCreateRequest { key: "r/1".into(), ..Default::default() })
            .await
            .canceled
    );
    let lock = CampaignRequest { name: "r".into(), ..Default::default() };
    assert_eq!(etcd.call::<Empty>("Lock/Lock", lock).await.unwrap_err(), DENIED);
    let compaction = CompactionRequest { revision: 1 };
    assert_eq!(etcd.call::<Empty>("KV/Compact", compaction).await.unwrap_err(), DENIED);
    assert_eq!(etcd.call::<Empty>("Maintenance/Snapshot", Empty {}).await.unwrap_err(), DENIED);
    for refusal in
        [NO_IDENTITY, "or password", "client app", "denied: KV/Put", "denied: Watch/Watch"]
    {
        until(refusal, || replica.log().contains(refusal));
    }
}

#[tokio::test]
async fn lease_with_the_keys_of_others_can_not_be_used() {
    let (_replica, address) = start(&Host::new(), 2379, &[]);
    let stranger = Etcd::connect(address).await;
    let owner = with_token(&stranger, "owner", &["--write-keys", "a/"]).await;
    let other = with_token(&stranger, "other", &["--write-keys", "b/"]).await;
    let id = owner.grant(600).await;
    owner.try_put("a/1", "", id).await.unwrap();

    let put = PutRequest { key: "b/1".into(), lease: id, ..Default::default() };
    let put = RequestOp { request_put: Some(put), ..Default::default() };
    let keys = LeaseTimeToLiveRequest { id, keys: true };
    for refusal in [
        other.txn(vec![put]).await.unwrap_err(),
        other.call::<Empty>("Lease/LeaseRevoke", LeaseId { id }).await.unwrap_err(),
        other.call::<Empty>("Lease/LeaseKeepAlive", LeaseId { id }).await.unwrap_err(),
        other.call::<Empty>("Lease/LeaseTimeToLive", keys).await.unwrap_err(),
        other.call::<Empty>("Lease/LeaseLeases", Empty {}).await.unwrap_err(),
    ] {
        assert_eq!(refusal, DENIED);
    }
    owner.call::<Empty>("Lease/LeaseRevoke", LeaseId { id }).await.unwrap();
}

#[tokio::test]
async fn revocation_ends_open_streams_and_requests_that_have_begun() {
    let (replica, address) = start(&Host::new(), 2379, &[]);
    let etcd = with_token(&Etcd::connect(address).await, "app", &["--read", "*"]).await;
    let mut watch = etcd.watch(0).await;
    let (late_tx, late_rx) = tokio::sync::mpsc::unbounded_channel();
    let connection = etcd.connection.clone();
    let late = tokio::spawn(async move {
        connection
            .stream::<Empty>("/etcdserverpb.KV/Range", UnboundedReceiverStream::new(late_rx))
            .await
    });
    etcd.range("a", "").await.unwrap();
    let revoke = ["key", "revoke", "app", "-b", &replica.address.to_string()];
    assert!(concoord(&revoke).output().unwrap().status.success());
    let ended = timeout(SOON, watch.responses.next()).await.unwrap().unwrap_err();
    assert_eq!(ended.to_string(), "etcdserver: invalid auth token");
    assert_eq!(etcd.range("a", "").await.unwrap_err(), ended.to_string());
    late_tx.send(RangeRequest { key: "a".into(), ..Default::default() }).unwrap();
    assert_eq!(late.await.unwrap().unwrap_err().to_string(), ended.to_string());
}

#[tokio::test]
async fn password_of_root_closes_anonymous_access() {
    let (_replica, etcd) = single().await;
    let user = |name: &str| UserRequest { name: name.into(), password: "secret".into() };
    let refusal = etcd.call::<Empty>("Auth/UserAdd", user("ann")).await.unwrap_err();
    assert!(refusal.contains("`concoord key client"), "{refusal}");
    let role = RoleRequest { name: "root".into(), ..Default::default() };
    let grant = GrantRoleRequest { user: "root".into(), role: "root".into() };
    etcd.call::<HeaderResponse>("Auth/UserAdd", user("root")).await.unwrap();
    etcd.call::<HeaderResponse>("Auth/RoleAdd", role).await.unwrap();
    etcd.call::<HeaderResponse>("Auth/UserGrantRole", grant).await.unwrap();
    etcd.call::<HeaderResponse>("Auth/AuthEnable", Empty {}).await.unwrap();
    assert_eq!(etcd.range("a", "").await.unwrap_err(), NO_IDENTITY);

    let mut root = etcd.clone();
    assert!(root.connection.authenticate("root", "guess").await.is_err());
    root.connection.authenticate("root", "secret").await.unwrap();

    let change = async |etcd: &Etcd, password: &str| {
        let request = UserRequest { name: "root".into(), password: password.into() };
        etcd.call::<HeaderResponse>("Auth/UserChangePassword", request).await
    };
    let app = with_token(&etcd, "app", &["--write-keys", ""]).await;
    assert_eq!(change(&app, "taken").await.unwrap_err(), DENIED);
    assert_eq!(change(&etcd, "taken").await.unwrap_err(), NO_IDENTITY);
    assert!(change(&root, "").await.is_err());
    change(&root, "new secret").await.unwrap();
    assert_eq!(etcd.range("a", "").await.unwrap_err(), NO_IDENTITY);
    assert_eq!(root.range("a", "").await.unwrap_err(), "etcdserver: invalid auth token");
    assert!(root.connection.authenticate("root", "secret").await.is_err());
    root.connection.authenticate("root", "new secret").await.unwrap();
    root.call::<HeaderResponse>("Auth/AuthDisable", Empty {}).await.unwrap();
    etcd.put("a", "").await;
}

#[test]
fn options_that_would_be_unsafe_or_useless_are_refused() {
    for (options, advice) in [
        (&["--etcd", ":0"][..], "--etcd-cert-file"),
        (&["--etcd-anonymous"], "--etcd <ADDRESS:PORT>"),
        (&["--etcd", "0", "--etcd-advertise", "db1:2379"], "https://db1.example.com:2379"),
    ] {
        let mut replica = Host::new().spawn(options);
        assert_eq!(replica.wait_for_exit(), 2);
        assert!(replica.log().contains(advice), "{}", replica.log());
    }
}
