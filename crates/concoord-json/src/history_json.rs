//! Records of the history as JSON, for the gateway and the command line.

use concoord_protocol::history::{Caller, Kept, Record, Status};
use jiff::Timestamp;
use serde_json::{Map, Value as Json, json};

use crate::{exception_to_json, to_json};

/// Converts a record of the history to JSON.
#[must_use]
pub fn record_to_json(record: &Record<'_>) -> Json {
    let act = &record.act;
    let arguments = act.arguments.arguments().map(|arguments| {
        let args: Vec<_> = arguments.positional.iter().map(to_json).collect();
        let kwargs = arguments.keyword.iter().map(|(name, value)| (name.clone(), to_json(value)));
        json!({ "args": args, "kwargs": kwargs.collect::<Map<_, _>>() })
    });
    let status = act.outcome.word();
    let (outcome, kept) = match act.outcome {
        Status::Returned(kept) => match kept.value() {
            Some(value) => (json!({ "status": status, "value": to_json(&value) }), kept),
            None => (json!({ "status": status }), kept),
        },
        Status::Raised(.., kept) => {
            let error = act.outcome.exception().as_ref().map(exception_to_json);
            (json!({ "status": status, "error": error }), kept)
        }
        Status::Refused(reason) => (json!({ "status": status, "error": reason }), Kept::Nothing),
        Status::Done | Status::Waiting | Status::Closed | Status::Expired => {
            (json!({ "status": status }), Kept::Nothing)
        }
    };
    let values = [act.arguments, kept];
    json!({
        "position": record.position.to_string(),
        "time": time_to_json(record.time_ms),
        "kind": act.kind.word(),
        "class": act.class,
        "name": act.name,
        "method": act.method,
        "caller": act.caller.map(caller_to_json),
        "arguments": arguments,
        "outcome": outcome,
        "parent": record.parent_position().map(|it| it.to_string()),
        "undone": act.is_undone,
        "cut": values.iter().any(|it| matches!(it, Kept::Cut(_))),
        "unrecorded": values.contains(&Kept::Hidden),
    })
}

fn caller_to_json(caller: Caller<'_>) -> Json {
    let origin = caller.origin().unwrap_or_default();
    json!({
        "token": origin.client_name,
        "host": origin.host,
        "program": origin.program,
        "session": caller.session.0,
        "sequence": caller.sequence,
    })
}

/// Converts milliseconds since 1970: `2026-11-22T23:30:45.120Z`.
#[must_use]
pub fn time_to_json(time_ms: u64) -> Json {
    let time = i64::try_from(time_ms).ok().and_then(|ms| Timestamp::from_millisecond(ms).ok());
    format!("{:.3}", time.unwrap_or(Timestamp::MAX)).into()
}
