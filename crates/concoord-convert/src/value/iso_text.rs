//! A fast path for the most frequent kinds of `datetime`. It writes the same text as Python's
//! `isoformat`, which takes several times as long.

use pyo3::intern;
use pyo3::prelude::*;
use pyo3::sync::PyOnceLock;

/// Returns the ISO 8601 text of a `datetime` that has no time zone, or has the zone `timezone.utc`.
/// Returns `None` for any other zone.
pub(super) fn of_datetime(time: &Bound<'_, PyAny>) -> PyResult<Option<String>> {
    static UTC: PyOnceLock<Py<PyAny>> = PyOnceLock::new();
    let py = time.py();
    let utc = UTC.get_or_try_init(py, || {
        py.import("datetime")?.getattr("timezone")?.getattr("utc").map(Bound::unbind)
    })?;
    let zone = time.getattr(intern!(py, "tzinfo"))?;
    if !zone.is_none() && !zone.is(utc) {
        return Ok(None);
    }
    let fields = [
        ("", intern!(py, "year"), 4),
        ("-", intern!(py, "month"), 2),
        ("-", intern!(py, "day"), 2),
        ("T", intern!(py, "hour"), 2),
        (":", intern!(py, "minute"), 2),
        (":", intern!(py, "second"), 2),
    ];
    let mut text = String::with_capacity(32);
    for (separator, field, width) in fields {
        text.push_str(separator);
        push_digits(&mut text, time.getattr(field)?.extract()?, width);
    }
    if let microseconds @ 1.. = time.getattr(intern!(py, "microsecond"))?.extract::<u32>()? {
        text.push('.');
        push_digits(&mut text, microseconds, 6);
    }
    if !zone.is_none() {
        text.push_str("+00:00");
    }
    Ok(Some(text))
}

fn push_digits(text: &mut String, number: u32, width: u32) {
    let digit = |place| char::from_digit(number / 10_u32.pow(place) % 10, 10);
    text.extend((0..width).rev().filter_map(digit));
}
