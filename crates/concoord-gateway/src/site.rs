//! Keeps the pages of other web sites from using the gateway through a browser, unless the operator
//! allows them.
//!
//! Such a page has no token. These checks are a second defence.

use std::net::IpAddr;
use std::str::FromStr;

use hyper::HeaderMap;
use hyper::header::{
    ACCESS_CONTROL_ALLOW_HEADERS, ACCESS_CONTROL_ALLOW_METHODS, ACCESS_CONTROL_MAX_AGE, HOST,
    HeaderValue, ORIGIN,
};
use hyper::http::uri::Authority;

use crate::problem::{Problem, ProblemKind};
use crate::reply::{self, HttpReply};

/// The origin of a site whose pages may use the gateway, spelled as browsers send it.
#[derive(Clone, Debug)]
pub struct AllowedOrigin(String);

/// A text is no origin.
#[derive(Debug, thiserror::Error)]
#[error(
    "write one origin without a path, such as https://app.example.com or http://localhost:5173"
)]
pub struct OriginError;

impl FromStr for AllowedOrigin {
    type Err = OriginError;

    fn from_str(text: &str) -> Result<Self, OriginError> {
        let text = text.strip_suffix('/').unwrap_or(text).to_ascii_lowercase();
        let (default_port, host) = match text.split_once("://") {
            Some(("http", host)) => (":80", host),
            Some(("https", host)) => (":443", host),
            _ => return Err(OriginError),
        };
        if host.contains(['*', '@']) || host.parse::<Authority>().is_err() {
            return Err(OriginError);
        }
        Ok(Self(text.strip_suffix(default_port).unwrap_or(&text).into()))
    }
}

/// Returns the origin of a request, if it is an allowed one.
pub(crate) fn allowed_origin(
    headers: &HeaderMap,
    allowed: &[AllowedOrigin],
) -> Option<HeaderValue> {
    headers.get(ORIGIN).filter(|origin| allowed.iter().any(|it| **origin == it.0)).cloned()
}

/// Answers the question of a browser which requests the page of an allowed origin may send.
pub(crate) fn preflight() -> HttpReply {
    let mut reply = reply::whole("text/plain", "");
    let headers = "Authorization, Content-Type, Concoord-Session, Idempotency-Key, Last-Event-ID";
    for (name, value) in [
        (ACCESS_CONTROL_ALLOW_METHODS, "GET, POST, PUT, DELETE"),
        (ACCESS_CONTROL_ALLOW_HEADERS, headers),
        (ACCESS_CONTROL_MAX_AGE, "600"),
    ] {
        reply.headers_mut().insert(name, HeaderValue::from_static(value));
    }
    reply
}

/// Refuses unknown host names. A page can make its own name resolve to this host (DNS rebinding).
pub(crate) fn check_host(headers: &HeaderMap, allowed: &[String]) -> Result<(), Problem> {
    let host = headers.get(HOST).and_then(|host| Authority::try_from(host.as_bytes()).ok());
    let name = host.as_ref().map_or("", name_of);
    if name.parse::<IpAddr>().is_ok()
        || name.eq_ignore_ascii_case("localhost")
        || is_among(name, allowed)
    {
        return Ok(());
    }
    let advice = "use an IP address, or allow this name with `concoord gateway --host NAME`";
    Err(ProblemKind::UnknownHost.with(advice))
}

/// Refuses requests that a browser sends for a page of another origin.
///
/// A reverse proxy may change `Host`, so that it differs from the origin of the console. Browsers
/// state themselves whether the origin is the same, but only over HTTPS and to loopback addresses.
/// Otherwise the origin must have one of the allowed names.
pub(crate) fn check_origin(headers: &HeaderMap, allowed: &[String]) -> Result<(), Problem> {
    let is_own = |origin: &HeaderValue| {
        let Some((_, origin)) = origin.to_str().ok().and_then(|it| it.split_once("://")) else {
            return false;
        };
        headers.get(HOST).is_some_and(|host| host == origin)
            || origin.parse().is_ok_and(|origin| is_among(name_of(&origin), allowed))
    };
    match headers.get("sec-fetch-site").map(HeaderValue::as_bytes) {
        Some(b"same-origin") => Ok(()),
        None | Some(b"none") if headers.get(ORIGIN).is_none_or(is_own) => Ok(()),
        _ => Err(ProblemKind::CrossSite.with(
            "pages of other sites need `concoord gateway --allow-origin ORIGIN`. Behind a proxy, \
             allow the name of the proxy with `--host NAME`",
        )),
    }
}

/// Returns the host without its port, and without the brackets of an IPv6 address.
fn name_of(authority: &Authority) -> &str {
    authority.host().trim_matches(['[', ']'])
}

fn is_among(name: &str, names: &[String]) -> bool {
    names.iter().any(|known| known.eq_ignore_ascii_case(name))
}
