//! Errors as problem details (RFC 9457). The schema `Problem` in `openapi.json` lists them.

use std::fmt::Display;

use concoord::{Error, Exception, Refusal, TransactionError, Value};
use concoord_json::{AsJson, Integers, exception_line, shortened};
use concoord_protocol::json_mark::field_errors;
use concoord_protocol::quota::is_quota_error;
use hyper::StatusCode;
use hyper::header::{HeaderValue, WWW_AUTHENTICATE};
use serde::Serialize;

use crate::reply::{self, HttpReply};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ProblemKind {
    BadRequest,
    InvalidToken,
    MissingRight,
    CrossSite,
    NotFound,
    WrongMethod,
    InProgress,
    Cancelled,
    SessionEnded,
    ResultLost,
    EventsLost,
    Fenced,
    TooLarge,
    Compressed,
    UnknownHost,
    Raised,
    KeyReused,
    SessionRequired,
    Quota,
    ObjectCrashed,
    NoHistory,
    Unavailable,
    Overloaded,
    UnknownOutcome,
    Full,
}

#[derive(Debug)]
pub(crate) struct Problem {
    pub(crate) kind: ProblemKind,
    detail: String,
    /// The exception that the method raised.
    exception: Option<Box<Exception>>,
    /// Whether the client may see the traceback of the exception, which has lines of the source.
    shows_traceback: bool,
    /// The position of the call at which a transaction has failed.
    call: Option<usize>,
    /// The name and the value of a header of the reply.
    header: Option<(&'static str, String)>,
    /// The warnings of the call that has raised the exception.
    warnings: Box<[String]>,
}

/// A problem as the client gets it.
#[derive(Serialize)]
struct Details<'a> {
    r#type: String,
    title: &'a str,
    status: u16,
    detail: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    call: Option<usize>,
    #[serde(skip_serializing_if = "Option::is_none")]
    exception: Option<AsJson<'a, Exception>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    errors: Option<AsJson<'a, Value>>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    partly_run: bool,
    #[serde(skip_serializing_if = "<[String]>::is_empty")]
    warnings: &'a [String],
}

impl ProblemKind {
    pub(crate) fn with(self, detail: impl Display) -> Problem {
        let detail = shortened(detail.to_string());
        Problem {
            kind: self,
            detail,
            exception: None,
            shows_traceback: false,
            call: None,
            header: None,
            warnings: Box::default(),
        }
    }

    /// Returns the status, the last part of the type, and the title.
    const fn describe(self) -> (u16, &'static str, &'static str) {
        match self {
            Self::BadRequest => (400, "bad-request", "The request is invalid"),
            Self::InvalidToken => (401, "invalid-token", "The token is missing or invalid"),
            Self::MissingRight => (403, "missing-right", "The token lacks a right"),
            Self::CrossSite => (403, "cross-site", "The request comes from another site"),
            Self::NotFound => (404, "not-found", "The path, class or method does not exist"),
            Self::WrongMethod => (405, "wrong-method", "The path takes other HTTP methods"),
            Self::InProgress => (409, "in-progress", "The first attempt has not ended"),
            Self::Cancelled => (409, "cancelled", "The call was cancelled while it waited"),
            Self::SessionEnded => (410, "session-ended", "The session has ended"),
            Self::ResultLost => (410, "result-lost", "The call has run, but its result is lost"),
            Self::EventsLost => (410, "events-lost", "Events after the position are missing"),
            Self::Fenced => (412, "fenced", "The fencing token is no longer valid"),
            Self::TooLarge => (413, "too-large", "The arguments are too large"),
            Self::Compressed => (415, "compressed", "The body is compressed"),
            Self::UnknownHost => (421, "unknown-host", "The host name is not allowed"),
            Self::Raised => (422, "raised", "The method raised an exception"),
            Self::KeyReused => (422, "key-reused", "Another call has used the idempotency key"),
            Self::SessionRequired => (428, "session-required", "The call needs a session"),
            Self::Quota => (429, "quota", "A limit is reached"),
            Self::ObjectCrashed => (500, "object-crashed", "The call crashed its object"),
            Self::NoHistory => (501, "no-history", "The replica keeps no history"),
            Self::Overloaded => (503, "overloaded", "The cluster has no time for the call"),
            Self::Unavailable => (503, "unavailable", "The cluster can't be reached"),
            Self::UnknownOutcome => (504, "unknown-outcome", "The call may have run"),
            Self::Full => (507, "full", "The cluster is above a quota for its data"),
        }
    }

    const fn of_refusal(refusal: &Refusal) -> Self {
        match refusal {
            Refusal::Malformed(_) => Self::BadRequest,
            Refusal::Denied(_) => Self::MissingRight,
            Refusal::NoSuchMethod { .. } | Refusal::NoSuchObject(_) => Self::NotFound,
            Refusal::Repeated => Self::InProgress,
            Refusal::Cancelled => Self::Cancelled,
            Refusal::OutcomeLost => Self::ResultLost,
            Refusal::Fenced { .. } => Self::Fenced,
            Refusal::TooLarge { .. } => Self::TooLarge,
            Refusal::KeyReused => Self::KeyReused,
            Refusal::TooManyCalls
            | Refusal::TooManySessions
            | Refusal::SessionQuota(_)
            | Refusal::IdempotencyQuota => Self::Quota,
            Refusal::ObjectCrashed => Self::ObjectCrashed,
            Refusal::SessionExpired | Refusal::Superseded => Self::UnknownOutcome,
        }
    }
}

impl Problem {
    pub(crate) fn at_call(self, call: Option<usize>) -> Self {
        Self { call, ..self }
    }

    pub(crate) fn with_header(self, name: &'static str, value: impl Display) -> Self {
        Self { header: Some((name, value.to_string())), ..self }
    }

    pub(crate) fn with_warnings(self, warnings: Vec<String>) -> Self {
        Self { warnings: warnings.into(), ..self }
    }

    /// Shows the traceback if `is_admin` holds. It gets the position of the failed call, or 0.
    pub(crate) fn with_traceback_if(self, is_admin: impl FnOnce(usize) -> bool) -> Self {
        Self { shows_traceback: is_admin(self.call.unwrap_or_default()), ..self }
    }

    pub(crate) fn to_json(&self, integers: Integers) -> String {
        let mut exception = self.exception.clone();
        if let Some(exception) = exception.as_mut().filter(|_| !self.shows_traceback) {
            exception.traceback.clear();
        }
        let (status, name, title) = self.kind.describe();
        let details = Details {
            r#type: format!("urn:concoord:{name}"),
            title,
            status,
            detail: &self.detail,
            call: self.call,
            exception: exception.as_deref().map(AsJson),
            errors: self.exception.as_deref().and_then(field_errors).map(AsJson),
            partly_run: self.exception.as_deref().is_some_and(Exception::is_partly_run),
            warnings: &self.warnings,
        };
        integers.apply(serde_json::to_string(&details).expect("all keys are texts"))
    }

    pub(crate) fn to_reply(&self, integers: Integers) -> HttpReply {
        let mut reply = reply::whole("application/problem+json", self.to_json(integers) + "\n");
        *reply.status_mut() =
            StatusCode::from_u16(self.kind.describe().0).expect("all codes are valid");
        if self.kind == ProblemKind::InvalidToken {
            reply.headers_mut().insert(WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
        }
        if let Some((name, value)) = &self.header {
            reply.headers_mut().insert(*name, value.parse().expect("the value is plain text"));
        }
        reply
    }
}

impl From<Error> for Problem {
    fn from(error: Error) -> Self {
        let TransactionError { call, error, .. } = error.into();
        Self::of_error(*error).at_call(call)
    }
}

impl Problem {
    fn of_error(error: Error) -> Self {
        let kind = match &error {
            Error::Raised(exception) => {
                let kind =
                    if is_quota_error(exception) { ProblemKind::Full } else { ProblemKind::Raised };
                let header = retry_after(exception).map(|it| ("retry-after", it.to_string()));
                let problem = kind.with(exception_line(exception));
                let exception = Some(Box::new(exception.clone()));
                return Self { exception, header, ..problem };
            }
            Error::Refusal(refusal) => ProblemKind::of_refusal(refusal),
            Error::Encode(_) => ProblemKind::BadRequest,
            Error::Denied(_) => ProblemKind::InvalidToken,
            Error::TooLarge { .. } => ProblemKind::TooLarge,
            Error::Decode(_) => ProblemKind::ResultLost,
            Error::Closed | Error::Lost { .. } => ProblemKind::SessionEnded,
            Error::Bootstrap(_)
            | Error::Unreachable { .. }
            | Error::Refused(_)
            | Error::FolderGone(_) => ProblemKind::Unavailable,
            Error::Overloaded { .. } => {
                return ProblemKind::Overloaded.with(error).with_header("retry-after", "1");
            }
            Error::TimedOut { .. } | Error::SessionExpired | Error::Interrupted => {
                ProblemKind::UnknownOutcome
            }
            _ => ProblemKind::UnknownOutcome,
        };
        kind.with(error)
    }
}

/// Returns the whole seconds after which a `RateLimiter` would grant the request that it has refused.
fn retry_after(exception: &Exception) -> Option<u64> {
    if (&*exception.module, &*exception.name) != ("concoord.exception", "RateLimitedError") {
        return None;
    }
    let attributes = &exception.details.as_ref()?.attributes;
    let (_, seconds) = attributes.iter().find(|(name, _)| name == "retry_after")?;
    if let Value::Float(seconds) = seconds { Some(seconds.ceil() as u64) } else { seconds.to() }
}
