//! etcd's API over gRPC. `tests/long/etcd` compares it with etcd, and runs programs that use it.

mod etcd_access;
mod etcd_bursts;
#[cfg(target_os = "linux")]
mod etcd_memory;
mod etcd_restarts;
mod etcd_services;
mod etcd_watches;

use std::net::SocketAddr;

use concoord_etcd::api::{
    CompactionRequest, DeleteRangeRequest, DeleteRangeResponse, Empty, HeaderResponse,
    LeaseGrantRequest, LeaseResponse, MemberListResponse, Message, PutRequest, PutResponse,
    RangeRequest, RangeResponse, RequestOp, TxnRequest, TxnResponse, WatchCreateRequest,
    WatchRequest, WatchResponse,
};
use concoord_etcd::{Connection, Responses};
use concoord_test::SOON;
use tokio::sync::mpsc;
use tokio::time::timeout;
use tokio_stream::wrappers::UnboundedReceiverStream;

use crate::processes::{Host, Replica};

const ANONYMOUS: &str = "--etcd-anonymous";

/// Starts a replica with etcd's API on a port of its own.
fn start(host: &Host, port: u16, options: &[&str]) -> (Replica, SocketAddr) {
    let address = SocketAddr::new(host.ip.into(), port);
    (host.start(&[&["--etcd", &address.to_string()], options].concat()), address)
}

/// Starts one replica for anonymous clients.
async fn single() -> (Replica, Etcd) {
    let (replica, address) = start(&Host::new(), 2379, &[ANONYMOUS]);
    (replica, Etcd::connect(address).await)
}

/// Starts three durable replicas for anonymous clients, and connects to each.
async fn three(host: &Host) -> (Vec<Replica>, Vec<Etcd>) {
    let (mut replicas, mut clients) = (Vec::<Replica>::new(), Vec::new());
    for port in 2379..2382 {
        let (folder, first) = (host.folder(), replicas.first().map(|it| it.address.to_string()));
        let mut options = vec![ANONYMOUS, "--data-dir", folder.to_str().unwrap()];
        options.extend(first.iter().flat_map(|address| ["-b", address]));
        let (replica, address) = start(host, port, &options);
        replicas.push(replica);
        clients.push(Etcd::connect(address).await);
    }
    (replicas, clients)
}

#[derive(Clone)]
struct Etcd {
    connection: Connection,
    address: SocketAddr,
}

impl Etcd {
    async fn connect(address: SocketAddr) -> Self {
        Self {
            connection: Connection::open(&format!("http://{address}"), None).await.unwrap(),
            address,
        }
    }

    /// Returns the response, or the text of the error.
    async fn call<T: Message>(&self, method: &str, request: impl Message) -> Result<T, String> {
        let path = format!("/etcdserverpb.{method}");
        let response = timeout(SOON, self.connection.call(&path, request)).await.unwrap();
        response.map_err(|error| error.to_string())
    }

    /// Waits until a replica has stored its URL.
    async fn wait_until_listed(&self) {
        let list = async || self.call::<MemberListResponse>("Cluster/MemberList", Empty {}).await;
        let listed = async { while list().await.unwrap().members[0].client_urls.is_empty() {} };
        timeout(SOON, listed).await.unwrap();
    }

    async fn try_put(&self, key: &str, value: &str, lease: i64) -> Result<i64, String> {
        let request =
            PutRequest { key: key.into(), value: value.into(), lease, ..Default::default() };
        Ok(self.call::<PutResponse>("KV/Put", request).await?.header.unwrap().revision)
    }

    async fn put(&self, key: &str, value: &str) -> i64 {
        self.try_put(key, value, 0).await.unwrap()
    }

    async fn range(&self, key: &str, end: &str) -> Result<RangeResponse, String> {
        let request = RangeRequest { key: key.into(), range_end: end.into(), ..Default::default() };
        self.call("KV/Range", request).await
    }

    async fn delete(&self, key: &str, end: &str) -> DeleteRangeResponse {
        let request = DeleteRangeRequest { key: key.into(), range_end: end.into(), prev_kv: true };
        self.call("KV/DeleteRange", request).await.unwrap()
    }

    async fn txn(&self, success: Vec<RequestOp>) -> Result<TxnResponse, String> {
        self.call("KV/Txn", TxnRequest { success, ..Default::default() }).await
    }

    async fn compact(&self, revision: i64) {
        self.call::<HeaderResponse>("KV/Compact", CompactionRequest { revision }).await.unwrap();
    }

    async fn grant(&self, ttl: i64) -> i64 {
        let request = LeaseGrantRequest { ttl, id: 0 };
        self.call::<LeaseResponse>("Lease/LeaseGrant", request).await.unwrap().id
    }

    async fn stream(&self) -> Watch {
        let (requests_tx, requests_rx) = mpsc::unbounded_channel();
        let requests = UnboundedReceiverStream::new(requests_rx);
        let responses =
            self.connection.stream("/etcdserverpb.Watch/Watch", requests).await.unwrap();
        Watch { requests_tx, responses }
    }

    /// Watches all keys from a revision on.
    async fn watch(&self, start_revision: i64) -> Watch {
        let mut watch = self.stream().await;
        assert!(!watch.create(WatchCreateRequest { start_revision, ..all_keys() }).await.canceled);
        watch
    }
}

fn all_keys() -> WatchCreateRequest {
    WatchCreateRequest { range_end: vec![0], prev_kv: true, ..Default::default() }
}

fn put_request(key: &str) -> RequestOp {
    let put = PutRequest { key: key.into(), ..Default::default() };
    RequestOp { request_put: Some(put), ..Default::default() }
}

struct Watch {
    requests_tx: mpsc::UnboundedSender<WatchRequest>,
    responses: Responses<WatchResponse>,
}

impl Watch {
    async fn create(&mut self, request: WatchCreateRequest) -> WatchResponse {
        let request = WatchRequest { create_request: Some(request), ..Default::default() };
        self.requests_tx.send(request).unwrap();
        let response = self.next().await;
        assert!(response.created, "{response:?}");
        response
    }

    fn request_progress(&self) {
        let request = WatchRequest { progress_request: Some(Empty {}), ..Default::default() };
        self.requests_tx.send(request).unwrap();
    }

    async fn next(&mut self) -> WatchResponse {
        timeout(SOON, self.responses.next()).await.unwrap().unwrap().unwrap()
    }

    /// Returns the revisions of the events up to one. There must be no other response.
    async fn revisions_until(&mut self, last: i64) -> Vec<i64> {
        let mut revisions = Vec::new();
        while revisions.last().is_none_or(|revision| *revision < last) {
            let response = self.next().await;
            assert!(!response.events.is_empty(), "{response:?}");
            revisions.extend(response.events.iter().map(|event| event.place().1));
        }
        revisions
    }
}
