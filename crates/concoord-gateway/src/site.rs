//! Keeps the pages of other web sites from using the gateway through a browser.
//!
//! Such a page has no token. These checks are a second defence.

use std::net::IpAddr;

use hyper::HeaderMap;
use hyper::header::{HOST, HeaderValue, ORIGIN};
use hyper::http::uri::Authority;

use crate::problem::{Problem, ProblemKind};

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
            "pages of other sites may not use the gateway. Behind a proxy, allow the name of the \
             proxy with `concoord gateway --host NAME`",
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
