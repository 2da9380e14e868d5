//! The methods and paths of the API.

use crate::ReplicaFault;
use crate::problem::{Problem, ProblemKind};

/// What a request asks for. The texts are parts of its path.
#[derive(Clone, Copy)]
pub(crate) enum Endpoint<'a> {
    /// A class and its method.
    Call(&'a str, &'a str),
    Read(&'a str, &'a str),
    Transaction,
    Edit(&'a str),
    /// A class and its index. The index is empty for a search of the whole class.
    Find(&'a str, &'a str),
    Distinct(&'a str, &'a str),
    Events(&'a str),
    Watch(&'a str),
    Metrics,
    OpenApi,
    Json(JsonEndpoint<'a>),
}

/// A request whose reply the gateway builds as JSON.
#[derive(Clone, Copy)]
pub(crate) enum JsonEndpoint<'a> {
    OpenSession,
    RenewSession(&'a str),
    CloseSession(&'a str),
    Objects,
    Count(&'a str, &'a str),
    Exists(&'a str),
    State(&'a str),
    Remove(&'a str),
    Describe(&'a str),
    History,
    Locks,
    HostedLocks,
    Status,
    Classes,
    Quotas,
    Worker,
    FailedTimers,
    Fault(&'a str, ReplicaFault),
}

impl<'a> Endpoint<'a> {
    /// Finds the endpoint for the parts of a path after `/v1/`.
    pub(crate) fn find(method: &str, path: &[&'a str]) -> Result<Self, Problem> {
        Self::of(method, path).ok_or_else(|| {
            let methods = ["GET", "HEAD", "POST", "PUT", "DELETE"].into_iter();
            let allowed: Vec<_> = methods.filter(|it| Self::of(it, path).is_some()).collect();
            if allowed.is_empty() {
                return ProblemKind::NotFound.with("/v1/openapi.json lists all requests");
            }
            let allowed = allowed.join(", ");
            let problem = ProblemKind::WrongMethod.with(format!("this path takes {allowed}"));
            problem.with_header("allow", allowed)
        })
    }

    fn of(method: &str, path: &[&'a str]) -> Option<Self> {
        use JsonEndpoint as Json;

        // hyper drops the body of the reply to a `HEAD`.
        let method = if method == "HEAD" { "GET" } else { method };
        Some(match (method, path) {
            ("POST", ["call", class, method]) => Self::Call(class, method),
            ("GET", ["call", class, method]) => Self::Read(class, method),
            ("POST", ["transaction"]) => Self::Transaction,
            ("GET", ["find", class]) => Self::Find(class, ""),
            ("GET", ["find", class, index]) => Self::Find(class, index),
            ("GET", ["distinct", class, index]) => Self::Distinct(class, index),
            ("GET", ["count", class]) => Self::Json(Json::Count(class, "")),
            ("GET", ["count", class, index]) => Self::Json(Json::Count(class, index)),
            ("GET", ["events", class]) => Self::Events(class),
            ("GET", ["watch", class]) => Self::Watch(class),
            ("GET", ["metrics"]) => Self::Metrics,
            ("GET", ["openapi.json"]) => Self::OpenApi,
            ("POST", ["sessions"]) => Self::Json(Json::OpenSession),
            ("PUT", ["sessions", id]) => Self::Json(Json::RenewSession(id)),
            ("DELETE", ["sessions", id]) => Self::Json(Json::CloseSession(id)),
            ("GET", ["objects"]) => Self::Json(Json::Objects),
            ("GET", ["objects", class, "exists"]) => Self::Json(Json::Exists(class)),
            ("GET", ["objects", class, "state"]) => Self::Json(Json::State(class)),
            ("POST", ["objects", class, "edit"]) => Self::Edit(class),
            ("DELETE", ["objects", class]) => Self::Json(Json::Remove(class)),
            ("GET", ["objects", class]) => Self::Json(Json::Describe(class)),
            ("GET", ["history"]) => Self::Json(Json::History),
            ("GET", ["locks"]) => Self::Json(Json::Locks),
            ("GET", ["locks", "hosted"]) => Self::Json(Json::HostedLocks),
            ("GET", ["status"]) => Self::Json(Json::Status),
            ("GET", ["classes"]) => Self::Json(Json::Classes),
            ("GET", ["worker"]) => Self::Json(Json::Worker),
            ("GET", ["timers", "failed"]) => Self::Json(Json::FailedTimers),
            ("GET", ["quotas"]) => Self::Json(Json::Quotas),
            ("POST", ["members", at, "kill"]) => Self::Json(Json::Fault(at, ReplicaFault::Kill)),
            ("POST", ["members", at, "pause"]) => Self::Json(Json::Fault(at, ReplicaFault::Pause)),
            _ => return None,
        })
    }
}
