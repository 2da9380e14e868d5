//! The HTTP endpoints of a replica: liveness, readiness and metrics.
//!
//! HTTP clients are not authenticated. So other hosts learn only whether the replica is alive and
//! ready, unless the operator has opened a port for metrics.

use std::convert::Infallible;
use std::net::IpAddr;
use std::time::Duration;

use bytes::Bytes;
use concoord_protocol::message::Status;
use http_body_util::Full;
use hyper::body::Incoming;
use hyper::header::{ALLOW, CACHE_CONTROL, CONTENT_TYPE, HOST, HeaderValue};
use hyper::http::uri::Authority;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::io::{AsyncRead, AsyncWrite};

/// Maximum size of the head of a request.
const HEAD_BYTES_MAX: usize = 16 << 10;

/// How long the head of a request may take, and how long a connection may be idle.
const HEAD_TIMEOUT: Duration = Duration::from_secs(15);

type Reply = Response<Full<Bytes>>;

/// Who is at the other end of an HTTP connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HttpClient {
    /// Another host, at the replica's port.
    OtherHost,
    /// A program of this host, at the replica's port. It may be a browser.
    SameHost,
    /// Any program, at the port of `--metrics`.
    Monitoring,
}

impl HttpClient {
    /// Returns whether a request with this `Host` header may see metrics and reasons.
    fn sees_details(self, host: Option<&HeaderValue>) -> bool {
        match self {
            Self::OtherHost => false,
            // A web page can make its own name resolve to this host (DNS rebinding). The browser then
            // sends that name.
            Self::SameHost => host.is_none_or(is_address_or_localhost),
            Self::Monitoring => true,
        }
    }
}

fn is_address_or_localhost(host: &HeaderValue) -> bool {
    let Ok(authority) = Authority::try_from(host.as_bytes()) else { return false };
    let name = authority.host().trim_matches(['[', ']']);
    name == "localhost" || name.parse::<IpAddr>().is_ok()
}

/// Serves an HTTP connection until it ends. `status` returns the current status, which may lack its
/// digest. `metrics` returns the metrics as text.
pub async fn serve(
    stream: impl AsyncRead + AsyncWrite + Unpin,
    client: HttpClient,
    status: impl Fn() -> Status,
    metrics: impl Fn() -> String,
) {
    let service = service_fn(|request: Request<Incoming>| {
        let sees_details = client.sees_details(request.headers().get(HOST));
        let reply = answer(request.method(), request.uri().path(), sees_details, &status, &metrics);
        async { Ok::<_, Infallible>(reply) }
    });
    let connection = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(HEAD_TIMEOUT)
        .max_buf_size(HEAD_BYTES_MAX)
        .serve_connection(TokioIo::new(stream), service);
    if let Err(error) = connection.await {
        tracing::debug!("an HTTP connection ended: {error}");
    }
}

/// Returns the reply to a request. For HEAD, the server removes the body.
fn answer(
    method: &Method,
    path: &str,
    sees_details: bool,
    status: impl FnOnce() -> Status,
    metrics: impl FnOnce() -> String,
) -> Reply {
    if ![Method::GET, Method::HEAD].contains(method) {
        let mut reply = text(StatusCode::METHOD_NOT_ALLOWED, "only GET and HEAD are allowed\n");
        reply.headers_mut().insert(ALLOW, HeaderValue::from_static("GET, HEAD"));
        return reply;
    }
    match path {
        "/livez" => text(StatusCode::OK, "ok\n"),
        "/readyz" if sees_details => ready(&status()),
        "/readyz" => match status().ready {
            true => text(StatusCode::OK, "ok\n"),
            false => text(StatusCode::SERVICE_UNAVAILABLE, "unavailable\n"),
        },
        "/" | "/metrics" if !sees_details => text(
            StatusCode::FORBIDDEN,
            "forbidden; `--metrics ADDRESS:PORT` opens a port for this\n",
        ),
        "/metrics" => text(StatusCode::OK, metrics()),
        "/" => {
            let Status { class, replica, .. } = status();
            let version = env!("CARGO_PKG_VERSION");
            let line = format!(
                "ConCoord {version}: replica {} of {class}; /readyz, /metrics\n",
                replica.address
            );
            text(StatusCode::OK, line)
        }
        _ => text(StatusCode::NOT_FOUND, "not found; try /livez, /readyz or /metrics\n"),
    }
}

fn ready(status: &Status) -> Reply {
    let mut dns = status.dns_status.clone();
    if !dns.is_empty() {
        dns.push('\n');
    }
    if status.ready {
        text(StatusCode::OK, format!("ok\n{dns}"))
    } else {
        text(StatusCode::SERVICE_UNAVAILABLE, format!("{}\n{dns}", status.reason))
    }
}

fn text(code: StatusCode, body: impl Into<Bytes>) -> Reply {
    let mut reply = Response::new(Full::new(body.into()));
    *reply.status_mut() = code;
    let headers = reply.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static("text/plain; version=0.0.4"));
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    reply
}

#[cfg(test)]
mod tests {
    use concoord_protocol::view::{ClusterId, ForkPoint, Member, ReplicaId, Role, View};

    use super::*;

    fn status(ready: bool) -> Status {
        let replica = Member::new(ReplicaId(7), ([127, 0, 0, 1], 14000).into());
        let view = View {
            cluster: ClusterId(1),
            recovery_epoch: 0,
            fork: ForkPoint::default(),
            number: 3,
            members: vec![(replica.clone(), Role::Voter)],
            removed: Vec::new(),
            ..View::default()
        };
        Status {
            class: "a.B".into(),
            view: Some(view),
            leader: Some(replica.id),
            replica,
            term: 2,
            committed: 9,
            applied: 8,
            digest: 0,
            verified_index: 7,
            divergence: String::new(),
            sessions: 4,
            connections: 5,
            calls: 6,
            calls_per_second: 1,
            ready,
            reason: if ready { "" } else { "no quorum: 1 of 2 voters answers" }.into(),
            uptime_ms: 10,
            dns_status: String::new(),
            latencies: Vec::new(),
        }
    }

    fn code(method: &Method, path: &str) -> u16 {
        answer(method, path, true, || status(true), String::new).status().as_u16()
    }

    #[test]
    fn unknown_paths_and_wrong_methods_have_different_codes() {
        for path in ["/", "/livez", "/readyz", "/metrics"] {
            assert_eq!(code(&Method::GET, path), 200);
            assert_eq!(code(&Method::HEAD, path), 200);
            assert_eq!(code(&Method::POST, path), 405);
        }
        assert_eq!(code(&Method::GET, "/metrics/"), 404);
    }

    #[test]
    fn replica_that_is_not_ready_is_alive() {
        assert_eq!(
            answer(&Method::GET, "/livez", true, || status(false), String::new).status(),
            200
        );
        assert_eq!(
            answer(&Method::GET, "/readyz", true, || status(false), String::new).status(),
            503
        );
    }

    #[test]
    fn only_monitoring_and_programs_of_this_host_see_details() {
        for (host, is_local) in
            [("127.0.0.1:1", true), ("[::1]:1", true), ("localhost", true), ("evil.example", false)]
        {
            let host = HeaderValue::from_static(host);
            assert_eq!(HttpClient::SameHost.sees_details(Some(&host)), is_local);
            assert!(!HttpClient::OtherHost.sees_details(Some(&host)));
            assert!(HttpClient::Monitoring.sees_details(Some(&host)));
        }
    }
}
