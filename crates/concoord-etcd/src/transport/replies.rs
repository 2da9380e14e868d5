//! Writes responses: one message, a stream of them, or an error.

use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use http_body_util::{Full, StreamBody};
use hyper::StatusCode;
use hyper::body::Frame;
use hyper::header::{CONTENT_LENGTH, CONTENT_TYPE, HeaderMap, HeaderValue};
use serde_json::json;
use tokio::sync::mpsc;
use tokio_stream::{Stream, StreamExt};
use tonic::body::Body;
use tonic::{Code, Status};

use super::requests::Encoding;
use crate::api::{Divisible, Message, Pieces};
use crate::budget::{Budget, Charge};
use crate::problem::Problem;

pub(crate) type Response = hyper::Response<Body>;

/// How many messages of a stream may wait for its client. A message takes one more place for each
/// [`PLACE_BYTES`], so large ones wait until the others are gone.
const PLACES: usize = 32;
const PLACE_BYTES: usize = 16 << 10;

/// A piece of a message. It counts towards a budget until the connection has sent it. tonic's
/// encoder would make a copy that counts nowhere.
struct Encoded(Vec<u8>, Charge);

impl AsRef<[u8]> for Encoded {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

impl Encoding {
    /// Returns what 100 bytes of keys and values take once they are encoded.
    pub(crate) const fn percent(self) -> usize {
        match self {
            Self::Grpc => 100,
            Self::Json => 134,
        }
    }

    pub(crate) fn answer(self, message: impl Divisible, budget: &Budget) -> Response {
        self.answer_with(self.encode(message, [b"", b""], budget))
    }

    fn answer_with(self, pieces: Vec<Encoded>) -> Response {
        let length: usize = pieces.iter().map(|piece| piece.0.len()).sum();
        let frames = pieces.into_iter().map(|piece| Ok(Frame::data(Bytes::from_owner(piece))));
        if self == Self::Grpc {
            return grpc_response(tokio_stream::iter(frames.chain([trailers(&Status::ok(""))])));
        }
        let body = Body::new(StreamBody::new(tokio_stream::iter(frames)));
        let mut response = with_type("application/json", body);
        response.headers_mut().insert(CONTENT_LENGTH, length.into());
        response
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
        let (messages_tx, messages_rx) = mpsc::channel(PLACES);
        let mut unsent = Unsent { messages_rx, pieces: Vec::new().into_iter() };
        let response = async move {
            if self == Self::Grpc {
                return grpc_response(GrpcFrames { unsent, problem: None, has_ended: false });
            }
            // Clients that expect one message look only at the status of HTTP.
            let first = unsent.next().await;
            let status =
                if let Some(Err(it)) = &first { http_status(it.code()) } else { StatusCode::OK };
            let messages = tokio_stream::iter(first).chain(unsent);
            let lines = messages.map(|it| it.map_or_else(error_line, Bytes::from_owner));
            let frames = lines.map(|line| Ok::<_, Status>(Frame::data(line)));
            let mut response = with_type("application/json", Body::new(StreamBody::new(frames)));
            *response.status_mut() = status;
            response
        };
        (response, Replies { encoding: self, budget, messages_tx })
    }

    /// `around` is what precedes and what follows a JSON message.
    fn encode(self, message: impl Divisible, around: [&[u8]; 2], budget: &Budget) -> Vec<Encoded> {
        let (prefix, is_json) = (grpc_prefix(&message), self == Self::Json);
        let pieces = Pieces::of(message, is_json, if is_json { around } else { [&prefix, &[]] });
        pieces
            .map(|piece| {
                let charge = budget.count(piece.len());
                Encoded(piece, charge)
            })
            .collect()
    }
}

/// Sends the messages of a stream.
pub(crate) struct Replies {
    encoding: Encoding,
    budget: Budget,
    messages_tx: mpsc::Sender<Result<Vec<Encoded>, Problem>>,
}

impl Replies {
    /// Waits until the client can take the message. If the client has left, it never returns.
    pub(crate) async fn send(&self, message: impl Divisible) -> Result<(), Problem> {
        // Unread messages may have used up the budget.
        self.budget.reserve(message.encoded_len())?;
        let mut pieces = self.encoding.encode(message, [b"{\"result\":", b"}\n"], &self.budget);
        let length: usize = pieces.iter().map(|piece| piece.0.len()).sum();
        // Some clients of JSON take each chunk of HTTP for a message.
        if self.encoding == Encoding::Json
            && pieces.len() > 1
            && let Ok(charge) = self.budget.reserve(length)
        {
            let whole = Vec::from_iter(pieces.iter().map(Encoded::as_ref)).concat();
            pieces = vec![Encoded(whole, charge)];
        }
        let places = PLACES.min(1 + length / PLACE_BYTES);
        match self.messages_tx.reserve_many(places).await.ok().and_then(|mut it| it.next()) {
            Some(place) => place.send(Ok(pieces)),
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

pub(crate) fn plain_error(status: StatusCode, text: &str) -> Response {
    json_response(status, json!({ "error": text, "message": text }).to_string())
}

fn grpc_response(
    frames: impl Stream<Item = Result<Frame<Bytes>, Status>> + Send + 'static,
) -> Response {
    with_type("application/grpc", Body::new(StreamBody::new(frames)))
}

/// Returns what precedes a message: the flag for compression, and its length.
fn grpc_prefix(message: &impl prost::Message) -> [u8; 5] {
    let length = u32::try_from(message.encoded_len()).expect("a budget is less than 4 GiB");
    let [a, b, c, d] = length.to_be_bytes();
    [0, a, b, c, d]
}

pub(super) fn with_grpc_prefix(message: &impl Message) -> Vec<u8> {
    [&grpc_prefix(message)[..], &message.encode_to_vec()].concat()
}

fn trailers(status: &Status) -> Result<Frame<Bytes>, Status> {
    let mut headers = HeaderMap::new();
    status.add_header(&mut headers)?;
    Ok(Frame::trailers(headers))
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

/// The pieces of the messages of a stream. Messages are queued whole, so that no error cuts one.
struct Unsent {
    messages_rx: mpsc::Receiver<Result<Vec<Encoded>, Problem>>,
    pieces: std::vec::IntoIter<Encoded>,
}

impl Stream for Unsent {
    type Item = Result<Encoded, Problem>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        if self.pieces.len() == 0 {
            self.pieces =
                ready!(self.messages_rx.poll_recv(context)?).unwrap_or_default().into_iter();
        }
        Poll::Ready(self.pieces.next().map(Ok))
    }
}

/// The body of a gRPC stream.
struct GrpcFrames {
    unsent: Unsent,
    /// The error that follows the last frame.
    problem: Option<Problem>,
    has_ended: bool,
}

impl Stream for GrpcFrames {
    type Item = Result<Frame<Bytes>, Status>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let next = match self.problem.take() {
            Some(problem) => Some(Err(problem)),
            None if self.has_ended => return Poll::Ready(None),
            None => ready!(Pin::new(&mut self.unsent).poll_next(context)),
        };
        self.has_ended = !matches!(next, Some(Ok(_)));
        Poll::Ready(Some(match next {
            Some(Ok(first)) => {
                Ok(Frame::data(Bytes::from_owner(self.join_waiting(first, context))))
            }
            Some(Err(problem)) => trailers(&problem.into()),
            None => trailers(&Status::ok("")),
        }))
    }
}

impl GrpcFrames {
    /// Appends waiting messages to a small one, since each frame may take a system call.
    fn join_waiting(
        &mut self,
        Encoded(mut bytes, charge): Encoded,
        context: &mut Context<'_>,
    ) -> Encoded {
        while bytes.len() < PLACE_BYTES && self.problem.is_none() {
            match Pin::new(&mut self.unsent).poll_next(context) {
                Poll::Ready(Some(Ok(next))) => {
                    bytes.extend(next.0);
                    charge.take_over(&next.1);
                }
                Poll::Ready(Some(Err(problem))) => self.problem = Some(problem),
                Poll::Ready(None) | Poll::Pending => break,
            }
        }
        Encoded(bytes, charge)
    }
}

#[cfg(test)]
mod tests {
    use http_body_util::BodyExt;

    use super::*;
    use crate::api::PutRequest;

    #[tokio::test]
    async fn answer_counts_until_its_bytes_are_dropped() {
        let message = PutRequest { value: vec![0; 600], ..Default::default() };
        for encoding in [Encoding::Grpc, Encoding::Json] {
            let budget = Budget::of(1000);
            let unsent = encoding.answer(message.clone(), &budget).frame().await;
            assert!(budget.reserve(500).is_err());
            drop(unsent);
            assert!(budget.reserve(1000).is_ok());
        }
    }

    #[tokio::test]
    async fn waiting_messages_share_a_frame_that_counts_for_all_and_precedes_the_error() {
        let message = PutRequest { value: vec![0; 300], ..Default::default() };
        let budget = Budget::of(1000);
        let (response, replies) = Encoding::Grpc.stream(budget.clone());
        for _ in 0..3 {
            replies.send(message.clone()).await.unwrap();
        }
        let problem = replies.send(message.clone()).await.unwrap_err();
        replies.fail(problem).await;
        let mut body = response.await;
        let unsent = body.frame().await.unwrap().unwrap().into_data().unwrap();
        let end = body.frame().await.unwrap().unwrap().into_trailers().unwrap();
        assert!(body.frame().await.is_none());
        assert_eq!(unsent, with_grpc_prefix(&message).repeat(3));
        assert_eq!(Status::from_header_map(&end).unwrap().code(), Code::ResourceExhausted);
        assert!(budget.reserve(100).is_err());
        drop(unsent);
        assert!(budget.reserve(1000).is_ok());
    }
}
