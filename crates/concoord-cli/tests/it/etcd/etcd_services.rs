//! Leases, locks, members, and the import.

use concoord_etcd::api::{
    CampaignRequest, Empty, HeaderResponse, LeaseId, LockResponse, MemberListResponse,
    MoveLeaderRequest, UnlockRequest,
};
use concoord_test::until;
use tokio::task::JoinHandle;

use super::{Etcd, single, three};
use crate::processes::{Host, Load, concoord, leader};

#[tokio::test]
async fn lease_outlives_the_replica_that_has_granted_it_and_then_expires() {
    let host = Host::new();
    let (mut replicas, clients) = three(&host).await;
    let (leads, other) = (leader(&replicas), &clients[(leader(&replicas) + 1) % 3]);
    let (short, long) = (clients[leads].grant(2).await, clients[leads].grant(600).await);
    let first = clients[leads].try_put("short", "", short).await.unwrap();
    clients[leads].try_put("long", "", long).await.unwrap();
    let members: MemberListResponse = other.call("Cluster/MemberList", Empty {}).await.unwrap();
    assert_eq!(members.members.len(), 3);
    replicas[leads].kill();
    assert_eq!(other.watch(first).await.revisions_until(first + 2).await.len(), 3);
    let left = other.range("a", "z").await.unwrap().kvs;
    assert_eq!((left.len(), &*left[0].key, left[0].lease), (1, &b"long"[..], long));
}

fn lock(etcd: &Etcd, lease: i64) -> JoinHandle<Result<LockResponse, String>> {
    let (etcd, request) =
        (etcd.clone(), CampaignRequest { name: "l".into(), lease, value: vec![] });
    tokio::spawn(async move { etcd.call("Lock/Lock", request).await })
}

#[tokio::test]
async fn lock_skips_waiters_that_have_left_or_expired() {
    let (_replica, etcd) = single().await;
    let held = lock(&etcd, etcd.grant(600).await).await.unwrap().unwrap();
    let mut watch = etcd.watch(0).await;
    let mut waiters = Vec::new();
    for _ in 0..3 {
        let id = etcd.grant(600).await;
        waiters.push((id, lock(&etcd, id)));
        watch.next().await;
    }
    let [(_, left), (id, expired), (_, last)] = <[_; 3]>::try_from(waiters).unwrap();
    left.abort();
    watch.next().await;
    etcd.call::<HeaderResponse>("Lease/LeaseRevoke", LeaseId { id }).await.unwrap();
    assert_eq!(etcd.range("l/", "l0").await.unwrap().count, 2);
    assert!(!last.is_finished());
    let unlock = UnlockRequest { key: held.key };
    etcd.call::<HeaderResponse>("Lock/Unlock", unlock).await.unwrap();
    assert_eq!(expired.await.unwrap().unwrap_err(), "mutex: session is expired");
    let key = last.await.unwrap().unwrap().key;
    assert_eq!(etcd.range("l/", "l0").await.unwrap().kvs[0].key, key);
}

#[tokio::test]
async fn abandoned_request_does_not_release_the_lock_of_its_repetition() {
    let (_replica, etcd) = single().await;
    let held = lock(&etcd, etcd.grant(600).await).await.unwrap().unwrap();
    let (mut watch, lease) = (etcd.watch(0).await, etcd.grant(600).await);
    let first = lock(&etcd, lease);
    watch.next().await;
    let repetition = lock(&etcd, lease);
    watch.next().await;
    first.abort();
    first.await.unwrap_err();
    etcd.call::<HeaderResponse>("Lock/Unlock", UnlockRequest { key: held.key }).await.unwrap();
    let key = repetition.await.unwrap().unwrap().key;
    assert_eq!(etcd.range("l/", "l0").await.unwrap().kvs[0].key, key);
}

#[tokio::test]
async fn other_requests_name_the_command_that_does_the_job() {
    let (_replica, etcd) = single().await;
    for (method, command) in [
        ("Cluster/MemberAdd", "`concoord members`"),
        ("Auth/RoleList", "`concoord key client"),
        ("Maintenance/HashKV", "`concoord status`"),
        ("KV/RangeStream", "no part of the API"),
    ] {
        let refusal = etcd.call::<Empty>(method, Empty {}).await.unwrap_err();
        assert!(refusal.contains(command), "{refusal}");
    }
}

#[tokio::test]
async fn import_keeps_the_numbers_of_keys_and_never_lowers_the_revision() {
    let ((_source, from), (target, to)) = (single().await, single().await);
    let lease = from.grant(600).await;
    for key in 0..40 {
        from.try_put(&(key % 30).to_string(), &"x".repeat(key * 5000), lease).await.unwrap();
    }
    let import = |options: &[&str]| {
        let url = format!("http://{}", from.address);
        let boot = target.address.to_string();
        concoord(&[&["etcd", "import", &url, "-b", &boot], options].concat()).output().unwrap()
    };
    let source = from.range("\0", "\0").await.unwrap();
    let mut seen = source.header.unwrap().revision;
    for options in [&[][..], &["--replace"]] {
        let mut early = to.watch(0).await;
        let output = import(options);
        assert!(output.stdout.starts_with(b"copied 30 keys and 1 lease "), "{output:?}");
        let copy = to.range("\0", "\0").await.unwrap();
        assert!(copy.kvs == source.kvs && copy.header.unwrap().revision > seen);
        while early.next().await.compact_revision == 0 {}
        seen = to.put("own", "").await;
        assert!(String::from_utf8(import(&[]).stderr).unwrap().contains("add --replace"));
    }
    let (own, boot) = (format!("http://{}", to.address), target.address.to_string());
    for (words, refusal) in [
        (&["etcd", "import", &own, "--replace"][..], "this cluster itself"),
        (&["objects", "remove", "Keyspace", "etcd"], "must not go back"),
    ] {
        let output = concoord(&[words, &["-b", &boot]].concat()).output().unwrap();
        assert!(String::from_utf8_lossy(&output.stderr).contains(refusal), "{output:?}");
    }
    assert_eq!(to.range("\0", "\0").await.unwrap().count, 31);
}

#[tokio::test]
async fn operator_chooses_the_leader_and_no_call_fails() {
    let host = Host::new();
    let (mut replicas, clients) = three(&host).await;
    until("all vote", || replicas[0].status().unwrap().view.unwrap().voters().count() == 3);
    let addresses = Vec::from_iter(replicas.iter().map(|it| it.address.to_string()));
    let load = Load::start(&addresses[0], 2);
    let command = |member: &str| {
        concoord(&["members", "lead", member, "-b", &addresses[0]]).output().unwrap()
    };
    let request = |target_id| {
        clients[0].call::<Empty>("Maintenance/MoveLeader", MoveLeaderRequest { target_id })
    };
    for chosen in [1, 2, 2, 0] {
        let output = command(&addresses[chosen]);
        assert!(output.status.success(), "{output:?}");
        assert_eq!(leader(&replicas), chosen);
    }
    for chosen in [2, 1, 0] {
        request(replicas[chosen].status().unwrap().replica.id.0).await.unwrap();
        assert_eq!(leader(&replicas), chosen);
    }
    assert_eq!(request(1).await.unwrap_err(), "etcdserver: bad leader transferee");
    let learner = host.start(&["-b", &addresses[0], "--learner"]);
    assert_eq!(command(&learner.address.to_string()).status.code(), Some(8));
    replicas[2].kill();
    assert_eq!(command(&addresses[2]).status.code(), Some(8));
    load.wait_for_progress();
    assert_eq!(load.stop().unknown, 0);
}
