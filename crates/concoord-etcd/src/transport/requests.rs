//! Reads the messages in the body of a request, within limits.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::{Buf, Bytes, BytesMut};
use concoord_core::builtin::keyspace::{ENTRY_BYTES_MAX, KeyspaceError, REQUESTS_MAX};
use http_body_util::BodyExt;
use hyper::body::{Body, Frame};
use tokio::time::timeout;
use tonic::codec::{BufferSettings, DecodeBuf, Decoder};
use tonic::{Code, Status, Streaming};

use super::request_body::RequestBody;
use crate::api::{self, Message};
use crate::budget::{Budget, Charge};
use crate::problem::Problem;

/// Maximum bytes of a gRPC message, as in etcd. A request above [`ENTRY_BYTES_MAX`] is refused as
/// well, but with another error.
const GRPC_BYTES_MAX: usize = 2 << 20;

/// Maximum bytes of a JSON message.
const JSON_BYTES_MAX: usize = 3 << 20;

/// Maximum number of values in a JSON message. Each takes far more memory than its text.
const JSON_VALUES_MAX: usize = 16 * REQUESTS_MAX;

/// How long the only message of a request may take to arrive.
const MESSAGE_TIMEOUT: Duration = Duration::from_secs(30);

/// How often a request is in memory while it runs: as it came, decoded, as arguments, and as a call.
const REQUEST_COPIES: usize = 4;

/// The initial size of the buffer for gRPC messages.
const BUFFER_BYTES: usize = 256;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Encoding {
    Grpc,
    Json,
}

pub(crate) struct Requests {
    source: Source,
    /// The bytes that have arrived since the last message.
    arrived: Arc<AtomicUsize>,
}

enum Source {
    Grpc(Streaming<Bytes>),
    Json(Metered, JsonSplitter),
}

impl Requests {
    pub(crate) fn new(encoding: Encoding, body: RequestBody, budget: &Budget) -> Self {
        let arrived = Arc::default();
        let charge = budget.weighted(100 * REQUEST_COPIES).count(0);
        let body = Metered { body, arrived: Arc::clone(&arrived), charge };
        let source = match encoding {
            Encoding::Grpc => {
                let limit = GRPC_BYTES_MAX.min(budget.limit());
                Source::Grpc(Streaming::new_request(RawDecoder, body, None, Some(limit)))
            }
            Encoding::Json => Source::Json(body, JsonSplitter::default()),
        };
        Self { source, arrived }
    }

    /// Returns the only message. In JSON, an empty body stands for one without fields.
    pub(crate) async fn single<T: Message>(&mut self) -> Result<T, Problem> {
        let message = timeout(MESSAGE_TIMEOUT, self.next()).await.or(Err(Problem::TimedOut))??;
        let empty = matches!(self.source, Source::Json(..)).then(T::default);
        message.or(empty).ok_or_else(|| Problem::Internal("the request has no message".into()))
    }

    /// Returns the next message; `None` after the last one. It may be cancelled.
    pub(crate) async fn next<T: Message>(&mut self) -> Result<Option<T>, Problem> {
        let (encoding, bytes) = self.next_encoded().await?;
        bytes.map(|bytes| decode(encoding, &bytes)).transpose()
    }

    async fn next_encoded(&mut self) -> Result<(Encoding, Option<Bytes>), Problem> {
        let (encoding, bytes) = match &mut self.source {
            Source::Grpc(stream) => (Encoding::Grpc, stream.message().await.map_err(unreadable)?),
            Source::Json(body, splitter) => loop {
                if let Some(bytes) = splitter.next()? {
                    break (Encoding::Json, Some(bytes));
                }
                match body.frame().await.transpose().map_err(unreadable)? {
                    Some(frame) => splitter.buffer.extend(frame.into_data()),
                    None => break (Encoding::Json, splitter.rest()),
                }
            },
        };
        self.arrived.store(0, Relaxed);
        Ok((encoding, bytes))
    }
}

fn unreadable(status: Status) -> Problem {
    if status.code() == Code::OutOfRange {
        Problem::MessageTooLarge
    } else if status.code() == Code::ResourceExhausted {
        Problem::TooManyRequests
    } else {
        Problem::Internal(status.message().into())
    }
}

fn decode<T: Message>(encoding: Encoding, bytes: &[u8]) -> Result<T, Problem> {
    let message = match encoding {
        Encoding::Grpc if T::is_too_complex(bytes) => Err(KeyspaceError::TooManyOperations.into()),
        Encoding::Grpc => T::decode(bytes).map_err(|error| Problem::Internal(error.to_string())),
        Encoding::Json => {
            let json =
                serde_json::from_slice(bytes).map_err(|it| Problem::Invalid(it.to_string()))?;
            T::read(&json, &[]).map_err(|error| Problem::Invalid(error.to_string()))
        }
    }?;
    if message.encoded_len() > ENTRY_BYTES_MAX {
        return Err(KeyspaceError::TooLarge.into());
    }
    Ok(message)
}

/// Reads the bytes as the body of the requests that have the most fields, for the fuzz target.
///
/// # Panics
/// If a message changes on its way through JSON.
#[doc(hidden)]
pub fn decode_for_fuzzing(bytes: &[u8]) {
    fn check<T: Message + std::fmt::Debug>(encoding: Encoding, bytes: &[u8]) {
        let Ok(message) = decode::<T>(encoding, bytes) else { return };
        let mut text = String::new();
        message.write(&mut text, &[]);
        assert_eq!(decode::<T>(Encoding::Json, text.as_bytes()).ok(), Some(message));
    }
    super::authority::filter_for_fuzzing(bytes);
    let mut splitter = JsonSplitter { buffer: bytes.into(), ..JsonSplitter::default() };
    let json = std::iter::from_fn(|| Some((Encoding::Json, splitter.next().ok()??)));
    for (encoding, bytes) in json.chain([(Encoding::Grpc, Bytes::copy_from_slice(bytes))]) {
        check::<api::TxnRequest>(encoding, &bytes);
        check::<api::WatchRequest>(encoding, &bytes);
        check::<api::UserRequest>(encoding, &bytes);
    }
}

/// A body whose largest message counts towards a budget, since the buffer keeps that size.
struct Metered {
    body: RequestBody,
    arrived: Arc<AtomicUsize>,
    charge: Charge,
}

impl Body for Metered {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        Poll::Ready(ready!(self.body.poll_frame(context)).map(|frame| {
            let frame = frame.map_err(|error| Status::aborted(error.to_string()))?;
            let bytes = frame.data_ref().map_or(0, Bytes::len);
            self.charge.raise_to(self.arrived.fetch_add(bytes, Relaxed) + bytes)?;
            Ok(frame)
        }))
    }
}

/// Leaves a message encoded, so that its limits can be checked first.
pub(super) struct RawDecoder;

impl Decoder for RawDecoder {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, from: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        Ok(Some(from.copy_to_bytes(from.remaining())))
    }

    fn buffer_settings(&self) -> BufferSettings {
        BufferSettings::new(BUFFER_BYTES, BUFFER_BYTES)
    }
}

/// Finds the ends of JSON objects that follow each other. It looks at each byte once.
#[derive(Default)]
struct JsonSplitter {
    buffer: BytesMut,
    scanned: usize,
    depth: usize,
    values: usize,
    place: Place,
}

#[derive(Clone, Copy, Default)]
enum Place {
    #[default]
    Outside,
    String,
    Escape,
}

impl JsonSplitter {
    fn next(&mut self) -> Result<Option<Bytes>, Problem> {
        while let Some(byte) = self.buffer.get(self.scanned) {
            self.scanned += 1;
            match (self.place, byte) {
                (Place::Outside, b'"') | (Place::Escape, _) => self.place = Place::String,
                (Place::String, b'"') => self.place = Place::Outside,
                (Place::String, b'\\') => self.place = Place::Escape,
                (Place::Outside, b',') => self.values += 1,
                (Place::Outside, b'{' | b'[') => {
                    (self.depth, self.values) = (self.depth + 1, self.values + 1);
                }
                (Place::Outside, b'}' | b']') if self.depth > 1 => self.depth -= 1,
                (Place::Outside, b'}' | b']') => {
                    let message = self.buffer.split_to(self.scanned).freeze();
                    *self = Self { buffer: self.buffer.split(), ..Self::default() };
                    return Ok(Some(message));
                }
                _ => {}
            }
            if self.scanned > JSON_BYTES_MAX {
                return Err(KeyspaceError::TooLarge.into());
            }
            if self.values > JSON_VALUES_MAX {
                return Err(KeyspaceError::TooManyOperations.into());
            }
        }
        Ok(None)
    }

    /// Returns what follows the last object, unless that is only white space.
    fn rest(&mut self) -> Option<Bytes> {
        Some(std::mem::take(self).buffer.freeze()).filter(|rest| !rest.trim_ascii().is_empty())
    }
}

#[cfg(test)]
mod tests {
    use prost::Message;

    use super::*;
    use crate::api::{RangeRequest, RequestOp, TxnRequest};

    #[test]
    fn objects_are_split_wherever_the_body_is() {
        let body = br#"{"a":"}\"\\","b":[{}]} {} "#;
        for cut in 0..body.len() {
            let (mut splitter, mut found) = (JsonSplitter::default(), Vec::new());
            for part in <[_; 2]>::from(body.split_at(cut)) {
                splitter.buffer.extend(part);
                found.extend(std::iter::from_fn(|| splitter.next().unwrap()));
            }
            assert_eq!(found, [&body[..22], b" {}"]);
            assert_eq!(splitter.rest(), None);
        }
    }

    #[test]
    fn json_takes_both_spellings_of_names_numbers_and_bytes() {
        let expected = RangeRequest {
            range_end: vec![251, 255],
            limit: 5,
            sort_order: 2,
            ..Default::default()
        };
        for text in [
            r#"{"range_end":"+/8=","limit":"5","sort_order":"DESCEND","key":null}"#,
            r#"{"rangeEnd":"-_8","limit":5,"sortOrder":2,"unknown":1}"#,
        ] {
            assert_eq!(decode::<RangeRequest>(Encoding::Json, text.as_bytes()).unwrap(), expected);
        }
        let refused = decode::<TxnRequest>(Encoding::Json, br#"{"compare":[{"key":"a b"}]}"#);
        assert_eq!(refused.unwrap_err().to_string(), "the field key must be a string in Base64");
    }

    #[test]
    fn too_many_requests_are_refused_before_they_are_decoded() {
        let nest = |txn| {
            let success = vec![RequestOp { request_txn: Some(txn), ..Default::default() }];
            TxnRequest { success, ..Default::default() }
        };
        let wide =
            nest(TxnRequest { failure: vec![RequestOp::default(); 5000], ..Default::default() });
        let deep = (0..17).fold(TxnRequest::default(), |txn, _| nest(txn));
        for txn in [wide, deep] {
            let refused = decode::<TxnRequest>(Encoding::Grpc, &txn.encode_to_vec());
            assert!(matches!(refused, Err(Problem::Keyspace(KeyspaceError::TooManyOperations))));
        }
        let buffer = "[0,".repeat(JSON_VALUES_MAX).as_bytes().into();
        assert!(JsonSplitter { buffer, ..JsonSplitter::default() }.next().is_err());
    }
}
