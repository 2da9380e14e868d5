//! The HTTP endpoints of a replica: liveness, readiness and metrics.
//!
//! HTTP clients are not authenticated. So other hosts learn only whether the replica is alive and
//! ready, unless the operator has opened a port for metrics.

use std::convert::Infallible;
use std::fs;
use std::net::IpAddr;
use std::time::Duration;

use bytes::Bytes;
use concoord_core::protocol::Status;
use concoord_core::view::RemovalReason;
use http_body_util::Full;
use hyper::body::Incoming;
use hyper::header::{ALLOW, CACHE_CONTROL, CONTENT_TYPE, HOST, HeaderValue};
use hyper::http::uri::Authority;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::{TokioIo, TokioTimer};
use rustix::param::page_size;
use rustix::time::{ClockId, clock_gettime};
use tokio::io::{AsyncRead, AsyncWrite};

use crate::date::is_recent;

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
/// digest.
pub async fn serve(
    stream: impl AsyncRead + AsyncWrite + Unpin,
    client: HttpClient,
    status: impl Fn() -> Status,
) {
    let service = service_fn(|request: Request<Incoming>| {
        let sees_details = client.sees_details(request.headers().get(HOST));
        let reply = answer(request.method(), request.uri().path(), sees_details, &status);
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
        "/metrics" => text(StatusCode::OK, metrics(&status())),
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

/// Returns the resident memory of this process, according to proc_pid_statm(5).
fn resident_bytes() -> Option<usize> {
    let statm = fs::read_to_string("/proc/self/statm").ok()?;
    let pages: usize = statm.split(' ').nth(1)?.parse().ok()?;
    Some(pages * page_size())
}

/// Metrics in the text format of Prometheus, version 0.0.4.
#[derive(Default)]
struct Metrics(String);

impl Metrics {
    fn add(&mut self, kind: &str, name: &str, help: &str, value: impl std::fmt::Display) {
        self.0 += &format!("# HELP {name} {help}\n# TYPE {name} {kind}\n{name} {value}\n");
    }

    fn gauge(&mut self, name: &str, help: &str, value: impl std::fmt::Display) {
        self.add("gauge", name, help, value);
    }

    fn counter(&mut self, name: &str, help: &str, value: impl std::fmt::Display) {
        self.add("counter", name, help, value);
    }

    /// Adds a constant metric whose labels describe the replica.
    fn info(&mut self, name: &str, help: &str, labels: &[(&str, &str)]) {
        let mut quoted = Vec::new();
        for (label, value) in labels {
            let value = value.replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n");
            quoted.push(format!("{label}=\"{value}\""));
        }
        let labels = quoted.join(",");
        self.0 += &format!("# HELP {name} {help}\n# TYPE {name} gauge\n{name}{{{labels}}} 1\n");
    }
}

fn metrics(status: &Status) -> String {
    let mut to = Metrics::default();
    let replica = status.replica.id.to_string();
    let labels =
        [("version", env!("CARGO_PKG_VERSION")), ("class", &status.class), ("replica", &replica)];
    to.info("concoord_info", "The replica and what it runs.", &labels);
    if let Some(view) = &status.view {
        to.gauge("concoord_members", "Members of the view.", view.members.len());
        to.gauge("concoord_voters", "Members that count in quorums.", view.voters().count());
        to.gauge("concoord_view_number", "Changes of the membership so far.", view.number);
        let failed = view
            .removed_unreplaced()
            .filter(|it| is_recent(it.at_ms))
            // Operators removed the others, or stopped them.
            .filter(|it| !matches!(it.reason, RemovalReason::Left | RemovalReason::Dismissed))
            .count();
        let help = "Members that failed, were removed within the last day, and are not back.";
        to.gauge("concoord_failed_members", help, failed);
        let diverged = view
            .removed
            .iter()
            .filter(|it| it.reason == RemovalReason::Diverged && is_recent(it.at_ms))
            .count();
        let help = "Replicas removed within the last day because they had diverged.";
        to.gauge("concoord_diverged_removals", help, diverged);
    }
    let leads = status.leader == Some(status.replica.id);
    to.gauge("concoord_leader", "1 if this replica leads.", u8::from(leads));
    to.gauge(
        "concoord_ready",
        "1 if this replica serves calls, or, for a witness, if it votes.",
        u8::from(status.ready),
    );
    let diverged = u8::from(!status.divergence.is_empty());
    to.gauge("concoord_diverged", "1 if this replica has diverged.", diverged);
    let help = "The last entry up to which all replicas returned the same results.";
    to.gauge("concoord_verified_index", help, status.verified_index);
    let witness = u8::from(status.replica.witness);
    to.gauge("concoord_witness", "1 if this replica is a witness.", witness);
    to.gauge("concoord_term", "The current term.", status.term);
    to.gauge("concoord_committed_index", "The last entry that is committed.", status.committed);
    to.gauge("concoord_applied_index", "The last entry that is applied.", status.applied);
    to.gauge("concoord_sessions", "Open sessions of the cluster.", status.sessions);
    to.gauge("concoord_connections", "Connections of clients to this replica.", status.connections);
    to.counter(
        "concoord_calls_total",
        "Calls that the cluster has applied since it was created.",
        status.calls,
    );
    let cpu = clock_gettime(ClockId::ProcessCPUTime);
    let cpu_seconds = cpu.tv_sec as f64 + cpu.tv_nsec as f64 / 1e9;
    to.counter("process_cpu_seconds_total", "Processor time, user and system.", cpu_seconds);
    if let Some(bytes) = resident_bytes() {
        to.gauge("process_resident_memory_bytes", "Resident memory.", bytes);
    }
    if let Ok(files) = fs::read_dir("/proc/self/fd") {
        to.gauge("process_open_fds", "Open file descriptors.", files.count());
    }
    to.0
}

#[cfg(test)]
mod tests {
    use concoord_core::view::{ClusterId, ForkPoint, Member, ReplicaId, Role, View};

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
        }
    }

    fn code(method: &Method, path: &str) -> u16 {
        answer(method, path, true, || status(true)).status().as_u16()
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
        assert_eq!(answer(&Method::GET, "/livez", true, || status(false)).status(), 200);
        assert_eq!(answer(&Method::GET, "/readyz", true, || status(false)).status(), 503);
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

    #[test]
    fn every_metric_has_help_type_and_value() {
        let text = metrics(&status(true));
        let lines: Vec<_> = text.lines().collect();
        assert_eq!(lines.len() % 3, 0);
        for metric in lines.chunks(3) {
            let name = metric[2].split(['{', ' ']).next().unwrap();
            assert!(metric[0].starts_with(&format!("# HELP {name} ")), "{metric:?}");
            assert!(metric[1].starts_with(&format!("# TYPE {name} ")), "{metric:?}");
            let value = metric[2].rsplit(' ').next().unwrap();
            assert!(value.parse::<f64>().is_ok(), "{metric:?}");
        }
        assert!(text.contains("\nconcoord_calls_total 6\n"));
        assert!(text.contains("\nconcoord_leader 1\n"));
        assert!(text.contains("\nprocess_cpu_seconds_total "));
        assert!(text.contains("\nprocess_open_fds "));
    }

    #[test]
    fn labels_are_quoted() {
        let mut to = Metrics::default();
        to.info("i", "h", &[("l", "a\"b\\c\nd")]);
        assert!(to.0.ends_with("i{l=\"a\\\"b\\\\c\\nd\"} 1\n"));
    }
}
