//! Converts a page of the history of calls for Python. If the leader's history is incomplete, also
//! looks for a better page on other replicas. `_client/history_records.py` has the Python classes.

use std::sync::{Mutex, PoisonError};

use concoord::{Error, history};
use concoord_convert::value::Decoder;
use concoord_protocol::history::{Kept, Record, Status};
use concoord_protocol::history_query::{Page, Query, no_history};
use concoord_protocol::value::Value;
use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;

use super::{Client, interruptible};

/// The arguments of a query of the history, in the order in which [`Query::to_arguments`] writes
/// them.
type Arguments = (Text, Text, Text, Option<u64>, Option<u64>, Text, Text, usize);
type Text = Option<String>;

/// Reads a page from another replica if the history of the leader is off or too short.
#[pyclass(frozen, module = "concoord._concoord")]
pub(crate) struct OtherReplicas(Mutex<history::OtherReplicas>);

#[pymethods]
impl OtherReplicas {
    #[new]
    #[pyo3(signature = (client, /))]
    fn new(client: &Client) -> Self {
        Self(Mutex::new(client.shared().other_replicas()))
    }

    /// Returns whether other replicas may have more records than `page`, the leader's answer.
    /// `page` is `None` if the leader keeps no history.
    #[staticmethod]
    #[pyo3(signature = (arguments, page, /))]
    fn may_help(arguments: Arguments, page: Option<&[u8]>) -> bool {
        history::OtherReplicas::may_help(&query(arguments), &read(page))
    }

    /// Asks the other replicas, and returns the most complete page; `None` if no page could be
    /// read.
    #[pyo3(signature = (arguments, page, /))]
    fn improve<'py>(
        &self,
        py: Python<'py>,
        arguments: Arguments,
        page: Option<&[u8]>,
    ) -> PyResult<Bound<'py, PyAny>> {
        let (query, read) = (query(arguments), read(page));
        let best = interruptible(py, |_| {
            Ok(self.0.lock().unwrap_or_else(PoisonError::into_inner).improve(&query, read).ok())
        })?;
        Decoder::Lenient.object(py, &best.map_or(Value::None, |page| page.to_value()))
    }
}

fn query((class, name, token, since_ms, until_ms, before, after, limit): Arguments) -> Query {
    let [before, after] = [before, after].map(|text| text?.parse().ok());
    Query { class, name, token, since_ms, until_ms, before, after, limit: Some(limit) }
}

fn read(page: Option<&[u8]>) -> Result<Page, Error> {
    page.and_then(Page::decode).ok_or_else(|| Error::Raised(no_history(String::new())))
}

/// Decodes a page of the history to a tuple: its records, `next`, `latest`, `is_lost`,
/// `complete_since_ms`, `complete_until_ms` and `replica`.
#[pyfunction]
#[pyo3(signature = (encoded, /))]
pub(crate) fn history_page<'py>(py: Python<'py>, encoded: &[u8]) -> PyResult<Bound<'py, PyAny>> {
    let page = Page::decode(encoded)
        .ok_or_else(|| PyValueError::new_err("the bytes are not a page of the history"))?;
    let parts = vec![
        Value::List(page.records().map(|record| fields(&record)).collect()),
        page.next.map(|it| it.to_string()).into(),
        page.latest.to_string().into(),
        page.is_lost.into(),
        page.complete_since_ms.into(),
        page.complete_until_ms.into(),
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
