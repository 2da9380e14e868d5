//! Sends the requests of the checkers to etcd's API, and converts the responses.

use std::error::Error;
use std::ops::Range;
use std::time::Duration;

use concoord_etcd::api::{
    CompactionRequest, Compare, DELETE, DeleteRangeRequest, DeleteRangeResponse, Empty, Event,
    HeaderResponse, KeyValue, PutRequest, PutResponse, RangeRequest, RangeResponse, RequestOp,
    ResponseHeader, TxnRequest, TxnResponse, WatchCreateRequest, WatchRequest, WatchResponse,
};
use concoord_etcd::{ClientError, Connection, Responses};
use concoord_test::revision_checker::{Action, Change, Entry, Reply, Request};
use concoord_test::watch_checker::Notice;
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};
use tokio::time::timeout;
use tokio_stream::wrappers::UnboundedReceiverStream;

const CONNECT_TIMEOUT: Duration = Duration::from_millis(900);

/// The `target` of a comparison of `mod_revision`.
const MOD_REVISION: i32 = 2;

/// The status code of gRPC.
const UNAVAILABLE: i32 = 14;

/// Returns `None` if the replica can't be reached.
pub(crate) async fn connect(url: &str) -> Option<Connection> {
    timeout(CONNECT_TIMEOUT, Connection::open(url, None)).await.ok()?.ok()
}

/// Whether a fault can cause this error. A status with a source is a broken connection.
pub(crate) fn is_of_fault(error: &ClientError) -> bool {
    match error {
        ClientError::Status(it) => it.code() as i32 == UNAVAILABLE || it.source().is_some(),
        ClientError::Connect(_) | ClientError::Http(_) => true,
        ClientError::Url(_) => false,
    }
}

pub(crate) async fn send(to: &Connection, request: &Request) -> Result<Reply, ClientError> {
    let (key, range_end) = bounds(&request.keys);
    let range = RangeRequest { key, range_end, ..RangeRequest::default() };
    let (header, found) = match request.action {
        Action::Get => {
            let got: RangeResponse = to.call("/etcdserverpb.KV/Range", range).await?;
            (got.header, got.kvs)
        }
        Action::Put(value) => {
            let put = put(request.keys.start, value);
            let got: PutResponse = to.call("/etcdserverpb.KV/Put", put).await?;
            (got.header, Vec::from_iter(got.prev_kv))
        }
        Action::Delete => {
            let RangeRequest { key, range_end, .. } = range;
            let delete = DeleteRangeRequest { key, range_end, prev_kv: true };
            let got: DeleteRangeResponse = to.call("/etcdserverpb.KV/DeleteRange", delete).await?;
            assert_eq!(got.deleted, got.prev_kvs.len() as i64, "{got:?}");
            (got.header, got.prev_kvs)
        }
        Action::Swap { old, new } => {
            let txn = swap(request.keys.clone(), old, new, range);
            let got: TxnResponse = to.call("/etcdserverpb.KV/Txn", txn).await?;
            let found = got.responses.iter().cloned().flat_map(|it| {
                let read = it.response_range.into_iter().flat_map(|range| range.kvs);
                read.chain(it.response_put.and_then(|put| put.prev_kv))
            });
            let found: Vec<_> = found.collect();
            let is_equal = entries(&request.keys, &found)[0] == old;
            assert_eq!(got.succeeded, is_equal, "{request:?}: {got:?}");
            (got.header, found)
        }
        Action::Compact(revision) => {
            let compact = CompactionRequest { revision };
            let got: HeaderResponse = to.call("/etcdserverpb.KV/Compact", compact).await?;
            (got.header, Vec::new())
        }
    };
    Ok(Reply { revision: revision(header), before: entries(&request.keys, &found) })
}

/// A stream with one watcher.
pub(crate) struct Watch {
    requests: UnboundedSender<WatchRequest>,
    responses: Responses<WatchResponse>,
}

impl Watch {
    pub(crate) async fn open(
        at: &Connection,
        keys: &Range<usize>,
        start_revision: i64,
        progress_notify: bool,
    ) -> Result<Self, ClientError> {
        let ((key, range_end), (requests, sent)) = (bounds(keys), unbounded_channel());
        let create = WatchCreateRequest { key, range_end, prev_kv: true, ..Default::default() };
        let create_request = Some(WatchCreateRequest { start_revision, progress_notify, ..create });
        drop(requests.send(WatchRequest { create_request, ..WatchRequest::default() }));
        let sent = UnboundedReceiverStream::new(sent);
        Ok(Self { requests, responses: at.stream("/etcdserverpb.Watch/Watch", sent).await? })
    }

    pub(crate) fn request_progress(&self) {
        let request = WatchRequest { progress_request: Some(Empty {}), ..WatchRequest::default() };
        // If the stream has failed, `next` tells.
        drop(self.requests.send(request));
    }

    /// It may be cancelled.
    pub(crate) async fn next(&mut self) -> Result<Notice, ClientError> {
        loop {
            let got = self.responses.next().await?.expect("only an error ends a stream");
            assert_eq!(got.canceled, got.compact_revision != 0, "{got:?}");
            if got.canceled {
                return Ok(Notice::Compacted(got.compact_revision));
            } else if let Some(last) = got.events.last() {
                assert!(last.place().1 <= revision(got.header.clone()), "{got:?}");
                return Ok(Notice::Changes(got.events.iter().map(change).collect()));
            } else if !got.created {
                return Ok(Notice::Progress(revision(got.header)));
            }
        }
    }
}

fn put(key: usize, value: i64) -> PutRequest {
    PutRequest { key: name(key), value: value.to_string().into(), prev_kv: true, ..<_>::default() }
}

fn swap(keys: Range<usize>, old: Entry, new: i64, otherwise: RangeRequest) -> TxnRequest {
    let (key, mod_revision) = (name(keys.start), old.modified);
    let put = |key| RequestOp { request_put: Some(put(key, new)), ..RequestOp::default() };
    TxnRequest {
        compare: vec![Compare { target: MOD_REVISION, key, mod_revision, ..Compare::default() }],
        success: keys.map(put).collect(),
        failure: vec![RequestOp { request_range: Some(otherwise), ..RequestOp::default() }],
    }
}

fn name(key: usize) -> Vec<u8> {
    format!("key{key}").into()
}

/// Returns the first key and the end of a range. A single key has no end.
fn bounds(keys: &Range<usize>) -> (Vec<u8>, Vec<u8>) {
    (name(keys.start), if keys.len() == 1 { Vec::new() } else { name(keys.end) })
}

fn revision(header: Option<ResponseHeader>) -> i64 {
    header.expect("each response has a header").revision
}

fn entries(keys: &Range<usize>, found: &[KeyValue]) -> Vec<Entry> {
    let of = |key| found.iter().find(|it| it.key == name(key)).map(entry).unwrap_or_default();
    let entries: Vec<_> = keys.clone().map(of).collect();
    assert_eq!(entries.iter().filter(|it| it.version > 0).count(), found.len(), "{found:?}");
    entries
}

fn entry(kv: &KeyValue) -> Entry {
    let value = String::from_utf8_lossy(&kv.value).parse().expect("values are numbers");
    Entry { value, created: kv.create_revision, modified: kv.mod_revision, version: kv.version }
}

fn change(event: &Event) -> Change {
    let (key, revision) = event.place();
    let key = String::from_utf8_lossy(key).replace("key", "").parse().expect("keys have numbers");
    let kv = event.kv.as_ref().filter(|_| event.kind != DELETE);
    let [entry, previous] =
        [kv, event.prev_kv.as_ref()].map(|it| it.map(entry).unwrap_or_default());
    Change { revision, key, entry, previous }
}
