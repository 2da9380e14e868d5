//! Writes responses: one message, a stream of them, or an error.

use bytes::{BufMut, Bytes};
use http_body_util::{Full, StreamBody};
use hyper::StatusCode;
use hyper::body::Frame;
use hyper::header::{CONTENT_TYPE, HeaderValue};
use serde_json::json;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tokio_stream::{Stream, StreamExt};
use tonic::body::Body;
use tonic::codec::{BufferSettings, EncodeBody, EncodeBuf, Encoder};
use tonic::{Code, Status};

use super::requests::{Encoding, buffer_settings};
use crate::api::Message;
use crate::budget::{Budget, Charge};
use crate::problem::Problem;

pub(crate) type Response = hyper::Response<Body>;

/// How many messages of a stream may wait for its client. A message takes one more place for each
/// [`PLACE_BYTES`], so large ones wait until the others are gone.
const PLACES: usize = 32;
const PLACE_BYTES: usize = 16 << 10;

/// An encoded message. It counts towards a budget until the connection has taken it.
pub(super) struct Encoded(pub(super) Vec<u8>, pub(super) Option<Charge>);

impl AsRef<[u8]> for Encoded {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

impl Encoding {
    pub(crate) fn answer(self, message: &impl Message, budget: &Budget) -> Response {
        let encoded = self.encode(message, ["", ""], budget);
        match self {
            Self::Grpc => grpc_response(tokio_stream::once(Ok(encoded))),
            Self::Json => json_response(StatusCode::OK, Bytes::from_owner(encoded)),
        }
    }

    pub(crate) fn refuse(self, problem: Problem) -> Response {
        if self == Self::Grpc {
            return Status::from(problem).into_http();
        }
        let (code, text) = (problem.code(), problem.to_string());
        let body = json!({ "error": text, "code": code as i32, "message": text });
        json_response(http_status(code), body.to_string())
    }

    /// Returns the response of a stream, and the end that sends into it.
    pub(crate) fn stream(self, budget: Budget) -> (impl Future<Output = Response>, Replies) {
        let (messages_tx, mut messages_rx) = mpsc::channel::<Result<_, Problem>>(PLACES);
        let response = async move {
            if self == Self::Grpc {
                return grpc_response(ReceiverStream::new(messages_rx).map(|it| Ok(it?)));
            }
            // Clients that expect one message look only at the status of HTTP.
            let first = messages_rx.recv().await;
            let status =
                if let Some(Err(it)) = &first { http_status(it.code()) } else { StatusCode::OK };
            let messages = tokio_stream::iter(first).chain(ReceiverStream::new(messages_rx));
            let lines = messages.map(|it| it.map_or_else(error_line, Bytes::from_owner));
            let frames = lines.map(|line| Ok::<_, Status>(Frame::data(line)));
            let mut response = with_type("application/json", Body::new(StreamBody::new(frames)));
            *response.status_mut() = status;
            response
        };
        (response, Replies { encoding: self, budget, messages_tx })
    }

    /// `around` is what precedes and what follows a JSON message.
    fn encode(self, message: &impl Message, around: [&str; 2], budget: &Budget) -> Encoded {
        let bytes = match self {
            Self::Grpc => message.encode_to_vec(),
            Self::Json => {
                let mut text = String::from(around[0]);
                message.write(&mut text, &[]);
                (text + around[1]).into_bytes()
            }
        };
        let charge = budget.count(bytes.len());
        Encoded(bytes, Some(charge))
    }
}

/// Sends the messages of a stream.
pub(crate) struct Replies {
    encoding: Encoding,
    budget: Budget,
    messages_tx: mpsc::Sender<Result<Encoded, Problem>>,
}

impl Replies {
    /// Waits until the client can take the message. If the client has left, it never returns.
    pub(crate) async fn send(&self, message: &impl Message) -> Result<(), Problem> {
        // Unread messages may have used up the budget.
        self.budget.reserve(message.encoded_len())?;
        let encoded = self.encoding.encode(message, ["{\"result\":", "}\n"], &self.budget);
        let places = PLACES.min(1 + encoded.0.len() / PLACE_BYTES);
        match self.messages_tx.reserve_many(places).await.ok().and_then(|mut it| it.next()) {
            Some(place) => place.send(Ok(encoded)),
            None => std::future::pending().await,
        }
        Ok(())
    }

    /// Waits until the client has left.
    pub(crate) async fn closed(&self) {
        self.messages_tx.closed().await;
    }

    pub(crate) async fn fail(self, problem: Problem) {
        // The client may have left.
        drop(self.messages_tx.send(Err(problem)).await);
    }
}

pub(crate) fn json_response(status: StatusCode, json: impl Into<Bytes>) -> Response {
    let mut response = with_type("application/json", Body::new(Full::new(json.into())));
    *response.status_mut() = status;
    response
}

fn grpc_response(
    messages: impl Stream<Item = Result<Encoded, Status>> + Send + 'static,
) -> Response {
    let body = EncodeBody::new_server(RawEncoder(None), messages, None, Default::default(), None);
    with_type("application/grpc", Body::new(body))
}

fn with_type(content_type: &'static str, body: Body) -> Response {
    let mut response = Response::new(body);
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    response
}

fn error_line(problem: Problem) -> Bytes {
    let status = http_status(problem.code());
    let error = json!({
        "grpc_code": problem.code() as i32,
        "http_code": status.as_u16(),
        "message": problem.to_string(),
        "http_status": status.canonical_reason(),
    });
    format!("{}\n", json!({ "error": error })).into()
}

#[expect(clippy::wildcard_enum_match_arm, reason = "no problem has the other codes")]
const fn http_status(code: Code) -> StatusCode {
    match code {
        Code::InvalidArgument | Code::OutOfRange | Code::FailedPrecondition => {
            StatusCode::BAD_REQUEST
        }
        Code::Unauthenticated => StatusCode::UNAUTHORIZED,
        Code::PermissionDenied => StatusCode::FORBIDDEN,
        Code::NotFound => StatusCode::NOT_FOUND,
        Code::ResourceExhausted => StatusCode::TOO_MANY_REQUESTS,
        Code::Unimplemented => StatusCode::NOT_IMPLEMENTED,
        Code::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
        _ => StatusCode::INTERNAL_SERVER_ERROR,
    }
}

/// Passes encoded messages to tonic. It holds the charge of the last one, whose copy may be unsent.
pub(super) struct RawEncoder(pub(super) Option<Charge>);

impl Encoder for RawEncoder {
    type Item = Encoded;
    type Error = Status;

    fn encode(
        &mut self,
        Encoded(bytes, charge): Encoded,
        to: &mut EncodeBuf<'_>,
    ) -> Result<(), Status> {
        to.put_slice(&bytes);
        self.0 = charge;
        Ok(())
    }

    fn buffer_settings(&self) -> BufferSettings {
        buffer_settings()
    }
}
