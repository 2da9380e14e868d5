//! Decodes replies, for both clients.

use concoord_protocol::call::Outcome;
use concoord_protocol::history_query::HistoryStatus;
use concoord_protocol::interface::Interface;
use concoord_protocol::message::Status;
use concoord_protocol::quota::QuotaStatus;
use concoord_protocol::value::ValueError;

use crate::session::Reply;
use crate::{Error, Value};

/// Decodes the reply to a call.
///
/// # Errors
/// [`Error::Raised`], [`Error::Refusal`], [`Error::Decode`].
pub fn value(mut reply: Reply) -> Result<Value, Error> {
    if let Reply::Outcome(outcome, _) = &mut reply {
        outcome.make_plain();
    }
    decode(reply)
}

fn decode(reply: Reply) -> Result<Value, Error> {
    let Reply::Outcome(outcome, _) = reply else { return Err(mixed_up()) };
    match outcome {
        Outcome::Returned(bytes) => Value::decode(&bytes).map_err(Error::Decode),
        Outcome::Raised(bytes) => Err(match Value::decode(&bytes) {
            Ok(Value::Exception(exception)) => Error::Raised(*exception),
            Ok(_) => Error::Decode(ValueError::Malformed("what was raised is no exception".into())),
            Err(error) => Error::Decode(error),
        }),
        Outcome::Refused(refusal) => Err(Error::Refusal(refusal)),
    }
}

/// The result of a call, and what it warns of.
#[derive(Debug, PartialEq)]
pub struct WarnedResult {
    /// What the call has returned or raised.
    pub result: Result<Value, Error>,
    /// Each says why the call has probably not run as it was meant.
    pub warnings: Vec<String>,
}

impl WarnedResult {
    pub(crate) fn of(mut reply: Result<Reply, Error>) -> Self {
        let warnings = take_warnings(&mut reply);
        Self { result: reply.and_then(value), warnings }
    }
}

fn take_warnings(reply: &mut Result<Reply, Error>) -> Vec<String> {
    let Ok(Reply::Outcome(outcome, _)) = reply else { return Vec::new() };
    outcome.take_warnings()
}

/// The reply of a call that acquired or took something. If its result can't be delivered to the
/// caller, pass this to [`Client::release_undelivered`](crate::Client::release_undelivered).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReleasableReply(pub(crate) Reply);

/// A reply with all that the Python package reads.
#[doc(hidden)] // Only for that package.
#[derive(Debug)]
pub struct WholeReply {
    /// The result. Its times have the names of their zones.
    pub result: Result<Value, Error>,
    /// The reply for a later release, if the call acquired something.
    pub releasable: Option<ReleasableReply>,
    /// The warnings for the caller.
    pub warnings: Vec<String>,
}

/// Returns the result, and the reply for a later release if the call acquired something.
pub(crate) fn releasable(
    mut reply: Result<Reply, Error>,
) -> (Result<Value, Error>, Option<ReleasableReply>) {
    let releasable = take_releasable(&mut reply);
    (reply.and_then(value), releasable)
}

pub(crate) fn whole(mut reply: Result<Reply, Error>) -> WholeReply {
    let releasable = take_releasable(&mut reply);
    let warnings = take_warnings(&mut reply);
    WholeReply { result: reply.and_then(decode), releasable, warnings }
}

fn take_releasable(reply: &mut Result<Reply, Error>) -> Option<ReleasableReply> {
    let Ok(Reply::Outcome(outcome @ Outcome::Returned(_), given @ Some(_))) = reply else {
        return None;
    };
    Some(ReleasableReply(Reply::Outcome(outcome.clone(), given.take())))
}

pub(crate) fn interface(reply: Reply) -> Result<Interface, Error> {
    if let Reply::Interface(interface) = reply { Ok(interface) } else { Err(mixed_up()) }
}

pub(crate) fn default_class(reply: Reply) -> Result<String, Error> {
    if let Reply::Ready(class) = reply { Ok(class) } else { Err(mixed_up()) }
}

pub(crate) fn status(reply: Reply) -> Result<Status, Error> {
    if let Reply::Status(status) = reply { Ok(*status) } else { Err(mixed_up()) }
}

#[cfg_attr(not(feature = "tokio"), expect(dead_code, reason = "only that client asks for it"))]
pub(crate) fn quotas(reply: Reply) -> Result<Option<QuotaStatus>, Error> {
    if let Reply::Quotas(status) = reply { Ok(status.map(|it| *it)) } else { Err(mixed_up()) }
}

#[cfg_attr(not(feature = "tokio"), expect(dead_code, reason = "only that client asks for it"))]
pub(crate) fn activity(reply: Reply) -> Result<concoord_protocol::activity::Activity, Error> {
    if let Reply::Activity(activity) = reply { Ok(*activity) } else { Err(mixed_up()) }
}

pub(crate) fn history(reply: Reply) -> Result<HistoryStatus, Error> {
    if let Reply::History(status) = reply { Ok(*status) } else { Err(mixed_up()) }
}

/// The session answers each query with a reply of its type, so callers never see this error.
fn mixed_up() -> Error {
    Error::Decode(ValueError::Malformed("the answer is to another question".into()))
}
