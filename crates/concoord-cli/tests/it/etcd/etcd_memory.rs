//! No read ends a replica that has 1 GiB and a full quota.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use concoord_etcd::api::{
    DeleteRangeRequest, Empty, Message, PutRequest, RangeRequest, RequestOp, SnapshotResponse,
    TxnRequest, WatchCreateRequest, WatchRequest,
};
use concoord_test::SOON;
use tokio::task::{JoinSet, spawn_blocking};
use tokio::time::{sleep, timeout};

use super::etcd_access::with_token;
use super::{ANONYMOUS, Etcd, all_keys, start};
use crate::processes::{Host, MEMORY_CAP, Replica, report};

const MIB: usize = 1 << 20;
const REFUSED: &str = "etcdserver: too many requests";

struct Capped {
    replica: Replica,
    etcd: Etcd,
    keys: usize,
    _host: Host,
}

impl Capped {
    async fn start() -> Self {
        let host = Host::with(vec![(MEMORY_CAP.into(), (1024 * MIB).to_string())]);
        let (replica, address) =
            start(&host, 2379, &[ANONYMOUS, "--data-dir", host.folder().to_str().unwrap()]);
        Self { replica, etcd: Etcd::connect(address).await, keys: 0, _host: host }
    }

    /// Adds keys until their number reaches `keys`, or the quota is full.
    async fn fill(&mut self, value_bytes: usize, keys: usize) {
        let batch = (MIB / value_bytes).min(128);
        while self.keys < keys {
            let puts = (self.keys..self.keys + batch).map(|nth| {
                let put =
                    PutRequest { key: key(nth), value: vec![7; value_bytes], ..Default::default() };
                RequestOp { request_put: Some(put), ..Default::default() }
            });
            match self.etcd.txn(puts.collect()).await {
                Ok(_) => self.keys += batch,
                Err(error) => return assert!(error.ends_with("space exceeded"), "{error}"),
            }
        }
    }

    /// Sends `times` copies of a request at once. No client reads before all have got a response,
    /// and a small read must work meanwhile. Returns how many were accepted.
    async fn crowd(
        &self,
        (clients, times): (&[Etcd], usize),
        method: &str,
        request: impl Message + Clone,
    ) -> usize {
        let asking = clients.iter().cycle().take(times).cloned().map(|etcd| {
            let (path, request) =
                (format!("/etcdserverpb.{method}"), tokio_stream::once(request.clone()));
            async move { etcd.connection.stream::<Empty>(&path, request).await }
        });
        let responses = timeout(10 * SOON, JoinSet::from_iter(asking).join_all()).await.unwrap();
        if method.ends_with("Watch") || method.ends_with("Snapshot") {
            // Their responses precede their data.
            sleep(Duration::from_secs(5)).await;
        }
        for error in responses.iter().filter_map(|it| it.as_ref().err()).map(ToString::to_string) {
            let causes = [REFUSED, "timed out", "its answer is incomplete"];
            assert!(causes.iter().any(|cause| error.contains(cause)), "{method}: {error}");
        }
        self.etcd.range("absent", "").await.unwrap();
        let (accepted, peak) =
            (responses.iter().flatten().count(), self.replica.resident_mib_max());
        report(&format!("{method}: {accepted} of {times} accepted, peak {peak} MiB"));
        drop(responses);
        sleep(Duration::from_secs(1)).await;
        accepted
    }

    /// Sends `times` copies of a range request at once, as JSON. Returns the length of the longest
    /// response.
    async fn json(&self, times: usize, request: impl Message) -> u64 {
        let (address, mut body) = (self.etcd.address, String::new());
        request.write(&mut body, &[]);
        let text =
            format!("POST /v3/kv/range HTTP/1.0\r\nContent-Length: {}\r\n\r\n{body}", body.len());
        let lengths = spawn_blocking(move || {
            let mut sockets =
                Vec::from_iter((0..times).map(|_| TcpStream::connect(address).unwrap()));
            sockets.iter_mut().for_each(|it| it.write_all(text.as_bytes()).unwrap());
            for socket in &mut sockets {
                let mut status = [0; 12];
                socket.read_exact(&mut status).unwrap();
                assert!(matches!(&status[9..], b"200" | b"429" | b"503"));
            }
            sockets.iter_mut().filter_map(|it| std::io::copy(it, &mut std::io::sink()).ok()).max()
        });
        lengths.await.unwrap().unwrap()
    }

    async fn read_in_all_ways(&self, crowd: usize) {
        let (one, mut many) = ([Etcd::connect(self.etcd.address).await], Vec::new());
        for nth in 0..crowd {
            let etcd = Etcd::connect(self.etcd.address).await;
            many.push(with_token(&etcd, &format!("client{nth}"), &["--write-keys", ""]).await);
        }
        let read = |keys| RequestOp { request_range: Some(first(keys)), ..Default::default() };
        let txn = |success| TxnRequest { success, ..Default::default() };
        let absent = DeleteRangeRequest { key: "absent".into(), ..Default::default() };
        let write = RequestOp { request_delete_range: Some(absent), ..Default::default() };
        let from_start = WatchCreateRequest { start_revision: 1, ..all_keys() };
        let watch = WatchRequest { create_request: Some(from_start), ..Default::default() };
        let page = self.keys / 300;

        self.crowd((&one, 1), "KV/Range", first(self.keys)).await;
        self.crowd((&one, 1), "Maintenance/Hash", Empty {}).await;
        self.crowd((&one, 1), "KV/Txn", txn(vec![read(6 * page); 128])).await;
        self.json(1, first(self.keys)).await;
        self.json(40, first(10 * page)).await;
        for clients in [&one[..], &many] {
            for serializable in [false, true] {
                let range = RangeRequest { serializable, ..first(page) };
                assert!(self.crowd((clients, 5 * crowd), "KV/Range", range).await > 0);
            }
            self.crowd((clients, 3 * crowd), "KV/Txn", txn(vec![write.clone(), read(page)])).await;
            self.crowd((clients, 3 * crowd), "Watch/Watch", watch.clone()).await;
            self.crowd((clients, 8), "Maintenance/Snapshot", Empty {}).await;
        }

        let _watch = many[0].watch(0).await;
        let all = DeleteRangeRequest { key: vec![0], range_end: vec![0], prev_kv: true };
        self.crowd((&one, 1), "KV/DeleteRange", all).await;
        self.crowd((&many, 8), "Watch/Watch", watch).await;
        assert_eq!(self.etcd.range("\0", "\0").await.unwrap().count, 0);
    }
}

fn key(nth: usize) -> Vec<u8> {
    format!("{nth:08}").into()
}

fn first(keys: usize) -> RangeRequest {
    RangeRequest { key: key(0), range_end: key(keys), ..Default::default() }
}

#[tokio::test]
async fn transaction_whose_answer_exceeds_the_memory_is_refused() {
    let mut capped = Capped::start().await;
    capped.fill(MIB, 12).await;
    let read = RequestOp { request_range: Some(first(12)), ..Default::default() };
    assert_eq!(capped.etcd.txn(vec![read; 128]).await.err().unwrap(), REFUSED);
    assert_eq!(capped.etcd.range("0", "1").await.unwrap().kvs.len(), 12);
}

#[tokio::test]
#[ignore = "it belongs to `make test-long`"]
async fn replica_that_is_full_of_large_values_survives_all_reads() {
    let mut capped = Capped::start().await;
    capped.fill(MIB, 200).await;
    assert!(capped.json(1, first(200)).await > 266 * MIB as u64);
    capped.fill(MIB, 280).await;
    assert_eq!(capped.etcd.range("0", "1").await.unwrap().kvs.len(), 280);
    let path = "/etcdserverpb.Maintenance/Snapshot";
    let snapshot =
        capped.etcd.connection.stream::<SnapshotResponse>(path, tokio_stream::once(Empty {}));
    let mut snapshot = snapshot.await.unwrap();
    while snapshot.next().await.unwrap().unwrap().remaining_bytes > 0 {}
    capped.fill(MIB, usize::MAX).await;
    capped.read_in_all_ways(200).await;
}

#[tokio::test]
#[ignore = "it belongs to `make test-long`"]
async fn replica_that_is_full_of_small_values_survives_all_reads() {
    let mut capped = Capped::start().await;
    capped.fill(100, usize::MAX).await;
    capped.read_in_all_ways(50).await;
}

#[tokio::test]
#[ignore = "it belongs to `make test-long`"]
async fn large_change_reaches_more_watchers_than_fit_at_once() {
    let (capped, mut watching) = (Capped::start().await, JoinSet::new());
    for _ in 0..800 {
        let mut watch = Etcd::connect(capped.etcd.address).await.watch(0).await;
        watching.spawn(async move { watch.next().await.events.len() });
    }
    capped.etcd.put("a", &"x".repeat(1_500_000)).await;
    assert_eq!(watching.join_all().await, [1; 800]);
}
