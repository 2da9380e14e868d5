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
    let name = host.as_ref().map_or("", |host| host.host().trim_matches(['[', ']']));
    let mut names = allowed.iter().map(String::as_str).chain(["localhost"]);
    if name.parse::<IpAddr>().is_ok() || names.any(|known| known.eq_ignore_ascii_case(name)) {
        return Ok(());
    }
    let advice = "use an IP address, or allow this name with `concoord gateway --host NAME`";
    Err(ProblemKind::UnknownHost.with(advice))
}

/// Refuses requests that a browser sends for a page of another origin.
pub(crate) fn check_origin(headers: &HeaderMap) -> Result<(), Problem> {
    let site = headers.get("sec-fetch-site").map(HeaderValue::as_bytes);
    let is_own = |origin: &HeaderValue| {
        let authority = origin.to_str().ok().and_then(|origin| origin.split_once("://"));
        authority.zip(headers.get(HOST)).is_some_and(|((_, authority), host)| host == authority)
    };
    if matches!(site, None | Some(b"same-origin" | b"none"))
        && headers.get(ORIGIN).is_none_or(is_own)
    {
        return Ok(());
    }
    Err(ProblemKind::CrossSite.with("pages of other sites may not use the gateway"))
}
