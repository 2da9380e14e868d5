//! Turns the bytes of a body into text.

use hyper::header::CONTENT_ENCODING;
use hyper::http::request::Parts;

use crate::problem::{Problem, ProblemKind};

/// Returns the text of a body, which must not be compressed.
pub(crate) fn text(head: &Parts, bytes: &[u8]) -> Result<String, Problem> {
    if let Some(coding) = compression(head) {
        let text = format!("the body is compressed with {coding}: send it uncompressed");
        return Err(ProblemKind::Compressed.with(text).with_header("accept-encoding", "identity"));
    }
    concoord_os::decode_text(bytes)
        .map_err(|error| ProblemKind::BadRequest.with(format!("the body can't be read: {error}")))
}

/// Returns the header `Content-Encoding` if it names a compression. Some clients name a charset there.
fn compression(head: &Parts) -> Option<&str> {
    let coding = head.headers.get(CONTENT_ENCODING)?.to_str().ok()?;
    let is_compression = ["gzip", "deflate", "compress", "br", "zstd"]
        .iter()
        .any(|name| coding.to_ascii_lowercase().contains(name));
    is_compression.then_some(coding)
}
