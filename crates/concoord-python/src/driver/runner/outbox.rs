//! Collects the events of hosted objects until their step has ended.
//!
//! The events of a method that raises are dropped, and so are those that a savepoint undoes. The
//! journal passes on the others together with the end of the step. So a step that crashes publishes
//! nothing, and one that a new worker repeats publishes nothing twice.

use bytes::Bytes;
use concoord_protocol::message::Emitted;
use pyo3::prelude::*;
use pyo3::types::PyBytes;

use crate::driver::classes::Key;
use crate::driver::errors::{TooLargeError, grouped};
use crate::value::encode_within;

/// Limits for the events of one unit, with its inner calls.
const EVENTS_MAX: usize = 10_000;
const BYTES_MAX: usize = 4 << 20;

#[derive(Default)]
pub(crate) struct Outbox {
    /// The events of units that have succeeded.
    pub(crate) published: Vec<Emitted>,
    /// Those of the running unit, each with the bytes of all so far.
    pending: Vec<(Emitted, usize)>,
}

impl Outbox {
    /// Encodes the value of an event, in no more memory than the limit.
    pub(crate) fn encode<'py>(value: &Bound<'py, PyAny>) -> PyResult<Bound<'py, PyBytes>> {
        let text = "the events of a call may take at most 4 MiB, and this one alone takes more";
        encode_within(value, BYTES_MAX)?.ok_or_else(|| TooLargeError::new_err(text))
    }

    pub(crate) fn add(&mut self, key: &Key, value: &[u8]) -> PyResult<()> {
        let (place, total) = (self.count(), value.len() + self.pending.last().map_or(0, |it| it.1));
        if place == EVENTS_MAX {
            let text = format!("a call may emit at most {} events", grouped(EVENTS_MAX));
            return Err(TooLargeError::new_err(text));
        }
        if total > BYTES_MAX {
            let total = grouped(total);
            let text = format!("the events of a call may take at most 4 MiB, not {total} bytes");
            return Err(TooLargeError::new_err(text));
        }
        let (object, value) = (key.object_name(), Bytes::copy_from_slice(value));
        self.pending.push((Emitted { object, value, place: place as u32 }, total));
        Ok(())
    }

    /// Returns how many events the running unit has.
    pub(crate) const fn count(&self) -> usize {
        self.pending.len()
    }

    pub(crate) fn truncate(&mut self, count: usize) {
        self.pending.truncate(count);
    }

    pub(crate) fn end_unit(&mut self, has_succeeded: bool) {
        self.published.extend(self.pending.drain(..).filter(|_| has_succeeded).map(|it| it.0));
    }
}
