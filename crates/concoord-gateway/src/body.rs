//! Turns the bytes of a body into text.

use hyper::header::CONTENT_ENCODING;
use hyper::http::request::Parts;

use crate::problem::{Problem, ProblemKind};

const GZIP_MAGIC: [u8; 2] = [0x1f, 0x8b];

/// Returns the text of a body, without a byte order mark.
pub(crate) fn text(head: &Parts, mut bytes: Vec<u8>) -> Result<String, Problem> {
    if bytes.starts_with("\u{feff}".as_bytes()) {
        bytes.drain(..3);
    }
    if let Some(coding) = compression(head, &bytes) {
        let text = format!("the body is compressed with {coding}: send it uncompressed");
        return Err(ProblemKind::Compressed.with(text).with_header("accept-encoding", "identity"));
    }
    if let [0xff, 0xfe, ..] | [0xfe, 0xff, ..] | [0, _, ..] | [_, 0, ..] = *bytes {
        return Err(ProblemKind::BadRequest.with("the body is UTF-16 or UTF-32: send it as UTF-8"));
    }
    String::from_utf8(bytes).map_err(|error| {
        let at = error.utf8_error().valid_up_to();
        ProblemKind::BadRequest.with(format!("the body is not UTF-8 at byte {at}: convert it"))
    })
}

/// Returns how a body is compressed. Some clients name a charset in the header, so the header counts
/// only for a body that is no JSON.
fn compression<'a>(head: &'a Parts, bytes: &[u8]) -> Option<&'a str> {
    if bytes.starts_with(&GZIP_MAGIC) {
        return Some("gzip");
    }
    let coding = head.headers.get(CONTENT_ENCODING)?.to_str().ok()?;
    let is_compression = ["gzip", "deflate", "compress", "br", "zstd"]
        .iter()
        .any(|name| coding.to_ascii_lowercase().contains(name));
    let may_be_json = str::from_utf8(bytes)
        .is_ok_and(|text| matches!(text.trim_start().bytes().next(), None | Some(b'[' | b'{')));
    (is_compression && !may_be_json).then_some(coding)
}
