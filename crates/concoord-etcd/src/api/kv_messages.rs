//! The messages of the services KV, Watch and Lease.

use concoord_core::builtin::keyspace::{NESTING_MAX, REQUESTS_MAX};
use prost::encoding::{DecodeContext, WireType, decode_key, decode_varint, skip_field};

/// The `type` of an [`Event`] that deletes its key.
pub const DELETE: i32 = 1;

super::messages! {
    ResponseHeader {
        1 (uint64) cluster_id: u64,
        2 (uint64) member_id: u64,
        3 (int64) revision: i64,
        4 (uint64) raft_term: u64,
    }
    Empty {}
    HeaderResponse {
        1 (message, optional) header: Option<ResponseHeader>,
    }
    KeyValue {
        1 (bytes = "vec") key: Vec<u8>,
        2 (int64) create_revision: i64,
        3 (int64) mod_revision: i64,
        4 (int64) version: i64,
        5 (bytes = "vec") value: Vec<u8>,
        6 (int64) lease: i64,
    }
    RangeRequest {
        1 (bytes = "vec") key: Vec<u8>,
        2 (bytes = "vec") range_end: Vec<u8>,
        3 (int64) limit: i64,
        4 (int64) revision: i64,
        5 (int32) sort_order: i32 [NONE ASCEND DESCEND],
        6 (int32) sort_target: i32 [KEY VERSION CREATE MOD VALUE],
        7 (bool) serializable: bool,
        8 (bool) keys_only: bool,
        9 (bool) count_only: bool,
        10 (int64) min_mod_revision: i64,
        11 (int64) max_mod_revision: i64,
        12 (int64) min_create_revision: i64,
        13 (int64) max_create_revision: i64,
    }
    RangeResponse {
        1 (message, optional) header: Option<ResponseHeader>,
        2 (message, repeated) kvs: Vec<KeyValue>,
        3 (bool) more: bool,
        4 (int64) count: i64,
    }
    PutRequest {
        1 (bytes = "vec") key: Vec<u8>,
        2 (bytes = "vec") value: Vec<u8>,
        3 (int64) lease: i64,
        4 (bool) prev_kv: bool,
        5 (bool) ignore_value: bool,
        6 (bool) ignore_lease: bool,
    }
    PutResponse {
        1 (message, optional) header: Option<ResponseHeader>,
        2 (message, optional) prev_kv: Option<KeyValue>,
    }
    DeleteRangeRequest {
        1 (bytes = "vec") key: Vec<u8>,
        2 (bytes = "vec") range_end: Vec<u8>,
        3 (bool) prev_kv: bool,
    }
    DeleteRangeResponse {
        1 (message, optional) header: Option<ResponseHeader>,
        2 (int64) deleted: i64,
        3 (message, repeated) prev_kvs: Vec<KeyValue>,
    }
    RequestOp {
        1 (message, optional) request_range: Option<RangeRequest>,
        2 (message, optional) request_put: Option<PutRequest>,
        3 (message, optional) request_delete_range: Option<DeleteRangeRequest>,
        4 (message, optional) request_txn: Option<TxnRequest>,
    }
    ResponseOp {
        1 (message, optional) response_range: Option<RangeResponse>,
        2 (message, optional) response_put: Option<PutResponse>,
        3 (message, optional) response_delete_range: Option<DeleteRangeResponse>,
        4 (message, optional) response_txn: Option<TxnResponse>,
    }
    Compare {
        1 (int32) result: i32 [EQUAL GREATER LESS NOT_EQUAL],
        2 (int32) target: i32 [VERSION CREATE MOD VALUE LEASE],
        3 (bytes = "vec") key: Vec<u8>,
        4 (int64) version: i64,
        5 (int64) create_revision: i64,
        6 (int64) mod_revision: i64,
        7 (bytes = "vec") value: Vec<u8>,
        8 (int64) lease: i64,
        64 (bytes = "vec") range_end: Vec<u8>,
    }
    TxnRequest checked by has_too_many_requests {
        1 (message, repeated) compare: Vec<Compare>,
        2 (message, repeated) success: Vec<RequestOp>,
        3 (message, repeated) failure: Vec<RequestOp>,
    }
    TxnResponse {
        1 (message, optional) header: Option<ResponseHeader>,
        2 (bool) succeeded: bool,
        3 (message, repeated) responses: Vec<ResponseOp>,
    }
    CompactionRequest {
        1 (int64) revision: i64,
    }
    Event {
        1 (int32) kind: i32 as "type" [PUT DELETE],
        2 (message, optional) kv: Option<KeyValue>,
        3 (message, optional) prev_kv: Option<KeyValue>,
    }
    WatchRequest {
        1 (message, optional) create_request: Option<WatchCreateRequest>,
        2 (message, optional) cancel_request: Option<WatchCancelRequest>,
        3 (message, optional) progress_request: Option<Empty>,
    }
    WatchCreateRequest {
        1 (bytes = "vec") key: Vec<u8>,
        2 (bytes = "vec") range_end: Vec<u8>,
        3 (int64) start_revision: i64,
        4 (bool) progress_notify: bool,
        5 (int32, repeated) filters: Vec<i32> [NOPUT NODELETE],
        6 (bool) prev_kv: bool,
        7 (int64) watch_id: i64,
        8 (bool) fragment: bool,
    }
    WatchCancelRequest {
        1 (int64) watch_id: i64,
    }
    WatchResponse {
        1 (message, optional) header: Option<ResponseHeader>,
        2 (int64) watch_id: i64,
        3 (bool) created: bool,
        4 (bool) canceled: bool,
        5 (int64) compact_revision: i64,
        6 (string) cancel_reason: String,
        7 (bool) fragment: bool,
        11 (message, repeated) events: Vec<Event>,
    }
    LeaseGrantRequest {
        1 (int64) ttl: i64 as "TTL",
        2 (int64) id: i64 as "ID",
    }
    LeaseId {
        1 (int64) id: i64 as "ID",
    }
    LeaseResponse {
        1 (message, optional) header: Option<ResponseHeader>,
        2 (int64) id: i64 as "ID",
        3 (int64) ttl: i64 as "TTL",
    }
    LeaseTimeToLiveRequest {
        1 (int64) id: i64 as "ID",
        2 (bool) keys: bool,
    }
    LeaseTimeToLiveResponse {
        1 (message, optional) header: Option<ResponseHeader>,
        2 (int64) id: i64 as "ID",
        3 (int64) ttl: i64 as "TTL",
        4 (int64) granted_ttl: i64 as "grantedTTL",
        5 (bytes = "vec", repeated) keys: Vec<Vec<u8>>,
    }
    LeaseLeasesResponse {
        1 (message, optional) header: Option<ResponseHeader>,
        2 (message, repeated) leases: Vec<LeaseId>,
    }
}

impl Event {
    /// Returns the key and the revision.
    #[must_use]
    pub fn place(&self) -> (&[u8], i64) {
        self.kv.as_ref().map_or((&[], 0), |kv| (&kv.key, kv.mod_revision))
    }
}

/// A request takes two bytes in a message, and hundreds once it is decoded.
fn has_too_many_requests(txn: &[u8]) -> bool {
    fn count(txn: &[u8], left: &mut usize, depth: usize) -> Option<()> {
        for (number, part) in parts(txn) {
            *left = left.checked_sub(1).filter(|_| depth < NESTING_MAX)?;
            let mut nested = parts(part).filter(|(inner, _)| number != 1 && *inner == 4);
            nested.try_for_each(|(_, txn)| count(txn, left, depth + 1))?;
        }
        Some(())
    }
    count(txn, &mut { REQUESTS_MAX }, 0).is_none()
}

/// Returns the numbers and the bytes of the fields that have a length, up to the first invalid field.
fn parts(mut message: &[u8]) -> impl Iterator<Item = (u32, &[u8])> {
    std::iter::from_fn(move || {
        loop {
            let (number, wire_type) = decode_key(&mut message).ok()?;
            if wire_type == WireType::LengthDelimited {
                let length = decode_varint(&mut message).ok()?.try_into().ok()?;
                return Some((number, message.split_off(..length)?));
            }
            skip_field(wire_type, number, &mut message, DecodeContext::default()).ok()?;
        }
    })
}
