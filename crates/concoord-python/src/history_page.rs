//! Converts a page of the history. `_client/history_records.py` has the classes.

use concoord_protocol::history::{Kept, Record, Status};
use concoord_protocol::history_query::Page;
use concoord_protocol::value::Value;
use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;

use crate::value::Decoder;

/// Returns the records of a page, and `next`, `latest`, `is_lost`, `complete_since_ms`, `replica`.
#[pyfunction]
#[pyo3(signature = (encoded, /))]
pub(crate) fn history_page<'py>(py: Python<'py>, encoded: &[u8]) -> PyResult<Bound<'py, PyAny>> {
    let page = Page::decode(encoded).ok_or_else(|| PyValueError::new_err("this is no page"))?;
    let parts = vec![
        Value::List(page.records().map(|record| fields(&record)).collect()),
        page.next.map(|it| it.to_string()).into(),
        page.latest.to_string().into(),
        page.is_lost.into(),
        page.complete_since_ms.into(),
        page.replica.into(),
    ];
    Decoder::Lenient.object(py, &Value::Tuple(parts))
}

/// Returns the fields of a `HistoryRecord`, in their order.
fn fields(record: &Record<'_>) -> Value {
    let act = &record.act;
    let caller = act.caller.map(|caller| {
        let origin = caller.origin().unwrap_or_default();
        Value::Tuple(vec![
            origin.client_name.into(),
            origin.host.into(),
            origin.program.into(),
            caller.session.0.into(),
            caller.sequence.into(),
        ])
    });
    let arguments = act.arguments.arguments().unwrap_or_default();
    let named = arguments.keyword.into_iter().map(|(name, value)| (name.into(), value));
    let (value, kept) = match act.outcome {
        Status::Returned(kept) => (kept.value(), kept),
        Status::Raised(.., kept) => {
            (act.outcome.exception().map(|it| Value::Exception(Box::new(it))), kept)
        }
        Status::Refused(reason) => (Some(reason.into()), Kept::Nothing),
        Status::Done | Status::Waiting | Status::Closed | Status::Expired => (None, Kept::Nothing),
    };
    let values = [act.arguments, kept];
    Value::Tuple(vec![
        record.position.to_string().into(),
        record.time_ms.into(),
        caller.into(),
        act.kind.word().into(),
        act.class.into(),
        act.name.into(),
        act.method.into(),
        Value::Tuple(arguments.positional),
        Value::Map(named.collect()),
        act.outcome.word().into(),
        value.into(),
        record.parent_position().map(|it| it.to_string()).into(),
        act.is_undone.into(),
        values.iter().any(|it| matches!(it, Kept::Cut(_))).into(),
        values.contains(&Kept::Hidden).into(),
    ])
}
