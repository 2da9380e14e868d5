//! Responses: whole ones, and streams.

use std::convert::Infallible;
use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::Bytes;
use http_body_util::{Either, Full};
use hyper::Response;
use hyper::body::{Body, Frame};
use hyper::header::{
    CACHE_CONTROL, CONTENT_SECURITY_POLICY, CONTENT_TYPE, HeaderValue, X_CONTENT_TYPE_OPTIONS,
};
use tokio::sync::mpsc;

/// The console loads only its own files, runs no inline code, and can't be put into a frame.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; \
                      connect-src 'self'; base-uri 'none'; form-action 'none'; \
                      frame-ancestors 'none'; require-trusted-types-for 'script'";

pub(crate) type HttpReply = Response<ReplyBody>;

type ReplyBody = Either<Full<Bytes>, EventStream>;

pub(crate) struct EventStream(mpsc::Receiver<Bytes>);

pub(crate) fn whole(content_type: &'static str, body: impl Into<Bytes>) -> HttpReply {
    reply(content_type, Either::Left(Full::new(body.into())))
}

/// Returns a stream of server-sent events. The channel is closed when the client disconnects.
pub(crate) fn events(events_rx: mpsc::Receiver<Bytes>) -> HttpReply {
    let mut reply = reply("text/event-stream", Either::Right(EventStream(events_rx)));
    // Otherwise nginx holds the events back until its buffer is full.
    reply.headers_mut().insert("x-accel-buffering", HeaderValue::from_static("no"));
    reply
}

fn reply(content_type: &'static str, body: ReplyBody) -> HttpReply {
    Response::builder()
        .header(CONTENT_TYPE, content_type)
        .header(CACHE_CONTROL, "no-store")
        .header(CONTENT_SECURITY_POLICY, POLICY)
        .header(X_CONTENT_TYPE_OPTIONS, "nosniff")
        .body(body)
        .expect("the headers are valid")
}

impl Body for EventStream {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        self.0.poll_recv(cx).map(|event| event.map(|bytes| Ok(Frame::data(bytes))))
    }
}
